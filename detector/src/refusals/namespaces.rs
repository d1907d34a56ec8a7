//! IO: finds the network namespaces of this host's pods, and opens sockets in them.
//!
//! With `hostPID`, `/proc` shows a process of each pod, so the agent needs no mount of `/run/netns`. It may also show processes
//! that are not of this node. A namespace therefore counts only if it holds the peer of one of the host's interfaces.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::thread::{self, Builder};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::netlink::Netlink;
use crate::netlink::namespace::NamespaceId;

/// Network namespaces that are still to be visited. They are not held open, so a pod that ends leaves nothing behind.
#[derive(Debug)]
pub(super) struct PodNamespaces {
    /// A process in each namespace that `/proc` shows. The last one is next.
    processes: Vec<u32>,
    pods: BTreeSet<NamespaceId>,
}

impl PodNamespaces {
    /// Looks for these namespaces.
    pub(super) fn find(pods: BTreeSet<NamespaceId>) -> io::Result<Self> {
        let mut by_namespace = BTreeMap::new();
        let entries = fs::read_dir("/proc")?.filter_map(Result::ok);
        for process in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            // The first process of a pod usually lives as long as the pod. Any process can end at any time.
            if let Ok(namespace) = fs::read_link(path(process)) {
                by_namespace.entry(namespace).or_insert(process);
            }
        }
        Ok(Self {
            processes: by_namespace.into_values().collect(),
            pods,
        })
    }

    /// Leaves out the namespaces without a TCP connection, and puts those with the most first.
    pub(super) fn busiest_first(mut self) -> Self {
        let counted = self
            .processes
            .iter()
            .map(|process| (connections(*process).unwrap_or(1), *process));
        let busy: BTreeSet<_> = counted.filter(|(connections, _)| *connections > 0).collect();
        self.processes = busy.into_iter().map(|(_, process)| process).collect();
        self
    }

    /// Whether all have been visited.
    pub(super) fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }

    /// Calls `visit` inside of one namespace after the other, until it returns false. It runs on a thread of its own, so that
    /// no thread of the agent can stay in a pod. Returns the number of visits.
    #[expect(clippy::disallowed_methods, reason = "this file does IO: it starts a thread")]
    pub(super) fn visit(&mut self, mut visit: impl FnMut() -> bool + Send) -> io::Result<usize> {
        let mut host = Netlink::open()?;
        let visit_all = || {
            let mut visits = 0;
            while let Some(process) = self.processes.pop() {
                // The ID is that of the open file, so it does not matter if another process has got this PID.
                let Ok(namespace) = File::open(path(process)) else {
                    continue;
                };
                let id = host.namespace_id(namespace.as_fd())?;
                if !id.is_some_and(|id| self.pods.contains(&id)) {
                    continue;
                }
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
                visits += 1;
                if !visit() {
                    break;
                }
            }
            Ok(visits)
        };
        thread::scope(|scope| {
            let visitor = Builder::new()
                .name("pod-sockets".to_owned())
                .spawn_scoped(scope, visit_all)?;
            visitor
                .join()
                .map_err(|_| io::Error::other("the thread in the pods' namespaces panicked"))?
        })
    }
}

fn path(process: u32) -> PathBuf {
    format!("/proc/{process}/ns/net").into()
}

/// Number of established TCP connections of both families in the namespace of a process.
fn connections(process: u32) -> Option<u64> {
    let counters = fs::read_to_string(format!("/proc/{process}/net/snmp")).ok()?;
    let mut tcp = counters.lines().filter(|line| line.starts_with("Tcp:"));
    let mut named = tcp.next()?.split(' ').zip(tcp.next()?.split(' '));
    named.find(|(name, _)| *name == "CurrEstab")?.1.parse().ok()
}

/// Checks that the agent can enter at least one of these namespaces.
pub(super) fn check_access(pods: BTreeSet<NamespaceId>) -> io::Result<()> {
    match PodNamespaces::find(pods)?.visit(|| false)? {
        0 => Err(io::Error::other("/proc shows none of them")),
        _ => Ok(()),
    }
}
