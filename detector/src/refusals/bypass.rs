//! IO: covers the pods whose network plugin bypasses nftables, with eBPF programs at the exits of this host.
//!
//! The real-time thread gives the programs their addresses, and the [worker](super::worker) attaches them. Lists wait for that.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use detector_core::message::refusal_list::{REFUSED_FOR, RefusalScope};
use detector_core::port_tries::PortTries;
use detector_core::refusals::Refused;
use detector_core::time::Instant;

use super::listed::Listed;
use super::namespaces::check_access;
use super::network::PodNetwork;
use super::{Coverage, RefusalStatus};
use crate::datapath::RejectPrograms;
use crate::netlink::plugin::NetworkPlugin;

/// Interval between two tries to load the programs, or to enter a pod. Both are costly, and rarely mend by themselves.
const RETRY: Duration = Duration::from_mins(2);

/// Interval at which the programs follow interfaces that come and go.
const LINK_INTERVAL: Duration = Duration::from_secs(1);

/// That interval while they reject an address. nftables then learns as often of the pods that only they have heard.
const HEARD_INTERVAL: Duration = Duration::from_millis(100);

/// The pod network of this host, and its programs.
#[derive(Default)]
pub(super) struct Bypass {
    pub(super) network: PodNetwork,
    /// None: no plugin needs them. An error says why they cannot be loaded.
    programs: Option<Result<RejectPrograms, String>>,
    /// The addresses of the last change, and when they expire.
    pub(super) listed: Listed,
    until: Instant,
    /// Names of the interfaces that have the programs.
    interfaces: Vec<String>,
    /// Whether the agent can enter the namespaces of pods. None: there was no pod to try.
    access: Option<Result<(), String>>,
    /// When the loading and the access are tried again, if they have failed.
    retry_at: Instant,
    /// Why some pods are not covered.
    gap: Option<String>,
}

impl Bypass {
    /// Attaches or removes the programs, as this network needs them.
    pub(super) fn follow(&mut self, network: PodNetwork, now: Instant) {
        self.network = network;
        if now >= self.retry_at {
            self.retry_at = now + RETRY;
            self.programs.take_if(|programs| programs.is_err());
            self.access.take_if(|access| access.is_err());
        }
        self.interfaces.clear();
        self.gap = match self.network.bypassed_by {
            None => {
                self.programs = None;
                None
            }
            // Its tunnels need Geneve options, which an answer would lack.
            Some(NetworkPlugin::OpenVswitch) => {
                self.programs = None;
                Some("new connections through Open vSwitch are not rejected".to_owned())
            }
            Some(_) => self.attach().and(self.check_access()).err(),
        };
    }

    /// Attaches the programs to all exits. Returns the first problem, but tries all.
    fn attach(&mut self) -> Result<(), String> {
        if self.programs.is_none() {
            self.programs = Some(RejectPrograms::load().map_err(|error| error.reason()));
            self.store_in_programs();
        }
        let programs = match &mut self.programs {
            Some(Ok(programs)) => programs,
            Some(Err(reason)) => return Err(reason.clone()),
            None => return Err(NO_MEMORY.to_owned()),
        };
        programs.keep_only(&self.network.exits);
        let mut result = Ok(());
        for link in &self.network.exits {
            match programs.attach(link) {
                Ok(()) => self.interfaces.push(link.name.clone()),
                Err(error) => result = result.and(Err(format!("{}: {}", link.name, error.reason()))),
            }
        }
        if self.network.exits.is_empty() {
            return Err("the host has no tunnel or uplink for the eBPF programs".to_owned());
        }
        result
    }

    fn check_access(&mut self) -> Result<(), String> {
        if self.access.is_none() && !self.network.pods.is_empty() {
            self.access = Some(check_access(self.network.pods.clone()).map_err(|error| {
                format!(
                    "cannot enter the network namespaces of pods, so their idle connections stay (it needs hostPID, \
                     CAP_SYS_PTRACE and CAP_SYS_ADMIN): {error}"
                )
            }));
        }
        self.access.clone().unwrap_or(Ok(()))
    }

    /// Rejects exactly these addresses from now on.
    pub(super) fn replace(&mut self, refused: &Refused, tries: &PortTries, now: Instant) {
        self.listed.update(refused, |port| tries.contains(port), now);
        self.until = now + REFUSED_FOR;
        self.store_in_programs();
    }

    /// Removes programs that cannot take the addresses, because they could reject a living pod.
    fn store_in_programs(&mut self) {
        if let Some(Ok(programs)) = &mut self.programs
            && let Err(error) = programs.replace(&self.listed.refused, self.until)
        {
            tracing::warn!(error = error.reason(), "{NO_MEMORY}; loading them again");
            self.programs = None;
            self.interfaces.clear();
            self.gap = Some(NO_MEMORY.to_owned());
        }
    }

    /// The addresses from which a program has seen a packet. nftables may still reject them.
    pub(super) fn heard(&self) -> BTreeSet<IpAddr> {
        match &self.programs {
            Some(Ok(programs)) => programs.heard(),
            _ => BTreeSet::new(),
        }
    }

    /// Whether the programs are attached to any interface.
    pub(super) fn has_programs(&self) -> bool {
        !self.interfaces.is_empty()
    }

    /// Whether the packets of pods can bypass nftables.
    pub(super) const fn is_bypassed(&self) -> bool {
        self.network.bypassed_by.is_some()
    }

    /// The longest wait until a thread looks at what sends it no message.
    pub(super) fn poll_interval(&self) -> Duration {
        if self.has_programs() && !self.listed.refused.is_empty() {
            HEARD_INTERVAL
        } else if self.is_bypassed() {
            LINK_INTERVAL
        } else {
            Duration::MAX
        }
    }

    /// The status, while nftables has all this.
    pub(super) fn status(&self, applied: &Refused) -> RefusalStatus {
        let count = |least| {
            applied
                .addresses
                .values()
                .filter(|scope| **scope >= least)
                .count()
        };
        RefusalStatus {
            works: true,
            reason: String::new(),
            coverage: match (self.network.bypassed_by, &self.gap) {
                (None, _) => Coverage::Fully,
                (Some(_), None) => Coverage::Ebpf,
                (Some(_), Some(_)) => Coverage::Partly,
            },
            bypassed_by: self.network.bypassed_by,
            ebpf_interfaces: self.interfaces.clone(),
            gap: self.gap.clone(),
            refused: count(RefusalScope::New),
            ended: count(RefusalScope::All),
            ended_ports: applied.ports.keys().filter(|port| applied.ends(**port)).count(),
        }
    }
}

const NO_MEMORY: &str = "the eBPF programs cannot store the addresses";
