//! Watches a round from outside: the Nodes and pods, the power and the packets of each host, and the databases' pods.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use detector_core::identity::BootId;
use detector_core::names::{FENCED, HANDED_OVER, REASON};
use detector_k8s::objects::fence::{Fence, Proof};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use kube::api::WatchParams;
use kube::{Api, ResourceExt as _};
use serde::Serialize;

use crate::control::HostState;
use crate::failover::watcher::follow;
use crate::lab::Lab;
use crate::netns::{Namespace, udp_socket};
use crate::power::Power;
use crate::topology::CLIENT;

/// Interval of each host's packets, and of the handshakes with each database. It is also their time limit.
const PACE: Duration = Duration::from_millis(50);
/// A packet that has not arrived after this time is lost. The lab's links have no delay.
const LOST: Duration = Duration::from_secs(1);
const DISRUPTION: &str = "DisruptionTarget";

/// Something that happened to a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Event {
    /// Stewards committed a fence.
    Fenced { boot: BootId, proof: Proof },
    /// Stewards marked this pod, or handed it over.
    Marked(String),
    /// This database has another pod than before.
    Replaced(&'static str),
    /// The host is off, or in another boot.
    Off,
    /// A packet from the host did not reach the client.
    LostPacket,
    /// The pod of this database accepted a connection, in this boot of its host.
    Answered { database: &'static str, boot: BootId },
}

/// An event, with its first and last time in ms from the start of the round.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Seen {
    pub(super) host: String,
    pub(super) event: Event,
    pub(super) first: u64,
    pub(super) last: u64,
}

/// The clock and the events of a round.
#[derive(Debug)]
pub(super) struct Log {
    start: Instant,
    seen: Mutex<Vec<Seen>>,
}

/// The pod that a database has at the start of a round.
#[derive(Debug)]
pub(super) struct OldPod {
    pub(super) database: &'static str,
    pub(super) uid: String,
    pub(super) host: String,
    pub(super) address: SocketAddr,
}

impl Log {
    pub(super) fn start() -> Self {
        Self {
            start: Instant::now(),
            seen: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Vec<Seen>> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When the first fence of a host was seen.
    pub(super) fn commit(&self, host: &str) -> Option<u64> {
        let is_it = |seen: &&Seen| seen.host == host && matches!(seen.event, Event::Fenced { .. });
        self.seen().iter().find(is_it).map(|seen| seen.first)
    }

    pub(super) fn note(&self, host: &str, event: Event, at: u64) {
        let mut all = self.seen();
        match all
            .iter_mut()
            .find(|seen| seen.host == host && seen.event == event)
        {
            Some(seen) => seen.last = at,
            None => all.push(Seen {
                host: host.to_owned(),
                event,
                first: at,
                last: at,
            }),
        }
    }

    /// Notes all events while `meanwhile` runs.
    pub(super) fn watch<T>(
        &self,
        lab: &Lab,
        pods: &[OldPod],
        meanwhile: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let (client, hosts) = (lab.client()?, lab.state()?.hosts);
        let is_over = &AtomicBool::new(false);
        let goes_on = &|| !is_over.load(Ordering::Relaxed);
        std::thread::scope(|scope| {
            let (client, hosts) = (&client, &hosts);
            let mut threads = vec![
                scope.spawn(move || self.watch_objects(lab, goes_on)),
                scope.spawn(move || self.watch_hosts(lab, client, hosts, goes_on)),
            ];
            let knock = |pod| scope.spawn(move || client.enter(|| self.knock(lab, pod, goes_on))?);
            threads.extend(pods.iter().map(knock));
            let result = meanwhile();
            is_over.store(true, Ordering::Relaxed);
            for thread in threads {
                thread.join().map_err(|_| anyhow!("a witness panicked"))??;
            }
            result
        })
    }

    fn watch_objects(&self, lab: &Lab, goes_on: &(impl Fn() -> bool + Sync)) -> Result<()> {
        let on_node = |node: Node, _| {
            if let Some(Fence { boot, proof }) =
                node.annotations().get(FENCED).and_then(|text| Fence::parse(text))
            {
                self.note(&node.name_any(), Event::Fenced { boot, proof }, self.now());
            }
        };
        // Conditions have whole seconds.
        let began = Timestamp::now().as_second();
        let on_pod = |pod: Pod, _| {
            if let Some(host) = pod
                .spec
                .as_ref()
                .and_then(|spec| spec.node_name.as_ref())
                .filter(|_| is_disrupted_since(&pod, began) || is_marked(&pod))
            {
                self.note(host, Event::Marked(pod.name_any()), self.now());
            }
        };
        lab.with_cluster(|cluster| {
            while goes_on() {
                // This ends after the time limit of calls, and begins again with all objects.
                let _ = cluster.run(async {
                    tokio::select! {
                        () = follow(Api::all(cluster.client()), WatchParams::default(), on_node) => {}
                        () = follow(Api::all(cluster.client()), WatchParams::default(), on_pod) => {}
                        () = async { while goes_on() { tokio::time::sleep(PACE).await; } } => {}
                    }
                    anyhow::Ok(())
                });
            }
            Ok(())
        })
    }

    /// Sends numbered packets from each host to the client, for as long as its first boot lasts.
    fn watch_hosts(
        &self,
        lab: &Lab,
        client: &Namespace,
        hosts: &[HostState],
        goes_on: impl Fn() -> bool,
    ) -> Result<()> {
        let receiver = udp_socket(client, &format!("{CLIENT}:0"))?;
        receiver.set_nonblocking(true)?;
        let mut senders: Vec<(&HostState, UdpSocket)> = Vec::new();
        for host in hosts {
            let socket = udp_socket(&Namespace::open(&host.network)?, "0.0.0.0:0")?;
            socket.set_nonblocking(true)?;
            senders.push((host, socket));
        }
        let (mut under_way, mut number) = (BTreeMap::new(), 0_u64);
        while goes_on() {
            let state = lab.state()?;
            senders.retain(|(host, _)| {
                let runs = state
                    .hosts
                    .iter()
                    .any(|now| now.boot_id == host.boot_id && now.power == Power::On);
                if !runs {
                    self.note(&host.name, Event::Off, self.now());
                }
                runs
            });
            for (host, socket) in &senders {
                number += 1;
                // A packet that cannot be sent is lost too.
                let _ = socket.send_to(&number.to_be_bytes(), receiver.local_addr()?);
                under_way.insert(number, (&host.name, self.now()));
            }
            std::thread::sleep(PACE);
            let (now, mut bytes) = (self.now(), [0; 8]);
            while receiver.recv(&mut bytes).is_ok() {
                under_way.remove(&u64::from_be_bytes(bytes));
            }
            under_way.retain(|_, (host, sent)| {
                let is_lost = Duration::from_millis(now - *sent) > LOST;
                if is_lost {
                    self.note(host, Event::LostPacket, *sent);
                }
                !is_lost
            });
        }
        Ok(())
    }

    /// Connects to a pod's own address again and again. An answer has the time at which its handshake began.
    fn knock(&self, lab: &Lab, pod: &OldPod, goes_on: impl Fn() -> bool) -> Result<()> {
        while goes_on() {
            let began = self.now();
            if TcpStream::connect_timeout(&pod.address, PACE).is_ok() {
                let mut hosts = lab.state()?.hosts.into_iter();
                let boot = BootId::of(
                    &hosts
                        .find(|host| host.name == pod.host)
                        .context("no such host")?
                        .boot_id,
                );
                self.note(
                    &pod.host,
                    Event::Answered {
                        database: pod.database,
                        boot,
                    },
                    began,
                );
            }
            std::thread::sleep(PACE * 2);
        }
        Ok(())
    }
}

/// Whether a steward's mark keeps a pod from being ready, or the pod is handed over. A surplus pod has only the label.
pub(super) fn is_marked(pod: &Pod) -> bool {
    pod.annotations().contains_key(HANDED_OVER)
        || own_conditions(pod).any(|condition| condition.type_ != DISRUPTION && condition.status != "True")
}

/// When a steward has set the pod's `DisruptionTarget`. A kubelet that makes the pod ready again leaves this part of the
/// mark, and Kubernetes resets it two minutes after this time.
pub(super) fn disrupted_at(pod: &Pod) -> Option<Timestamp> {
    let condition = own_conditions(pod).find(|own| own.type_ == DISRUPTION && own.status == "True")?;
    let time = condition.last_transition_time.as_ref();
    Some(time.map_or(Timestamp::UNIX_EPOCH, |time| time.0))
}

/// Whether a steward has set the pod's `DisruptionTarget` in this second or later.
///
/// A kubelet that ends a deleted pod can write an earlier one again, with a new time, after Kubernetes has reset it. That
/// hides no mark, because stewards mark a pod before they delete it.
fn is_disrupted_since(pod: &Pod, second: i64) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let has_ended =
        pod.metadata.deletion_timestamp.is_some() && matches!(phase, Some("Succeeded" | "Failed"));
    !has_ended && disrupted_at(pod).is_some_and(|at| at.as_second() >= second)
}

fn own_conditions(pod: &Pod) -> impl Iterator<Item = &PodCondition> {
    let conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.filter(|condition| condition.reason.as_deref() == Some(REASON))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn condition_that_a_kubelet_repeats_at_the_end_of_a_pod_is_no_new_mark() -> Result<()> {
        const TIME: &str = "1970-01-01T00:01:00Z";
        let is_new = |phase: &str, deleted: Option<&str>, second| {
            let condition =
                json!({"type": DISRUPTION, "status": "True", "reason": REASON, "lastTransitionTime": TIME});
            let pod = json!({"metadata": {"deletionTimestamp": deleted}, "status": {"phase": phase, "conditions": [condition]}});
            anyhow::Ok(is_disrupted_since(&from_value(pod)?, second))
        };
        assert!(is_new("Running", None, 60)?);
        assert!(!is_new("Running", None, 61)?);
        assert!(is_new("Running", Some(TIME), 60)?);
        assert!(is_new("Failed", None, 60)?);
        assert!(!is_new("Succeeded", Some(TIME), 60)?);
        assert!(!is_new("Failed", Some(TIME), 60)?);
        Ok(())
    }
}
