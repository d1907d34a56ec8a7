//! TCP pings to pods. The kernel of a pod answers, if the network carries the SYN and its answer.

use std::net::SocketAddr;

use detector_core::identity::MemberId;

use super::{Cluster, MS, Program, ScheduledAction};
use crate::members;
use crate::network::ProcessId;

/// An agent waits this long for an answer.
const TIMEOUT: u64 = 300 * MS;

/// Who reaches the pods of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodReach {
    /// All hosts.
    All,
    /// Only their own host. A broken route does that, and so does a NetworkPolicy.
    OwnHost,
    /// No host, because their queues of connections are full.
    Nobody,
}

/// The end of a ping.
#[derive(Clone, Copy)]
pub(super) struct PodPingEnd {
    /// The host that has sent it.
    from: u32,
    subject: MemberId,
    to: SocketAddr,
    is_answered: bool,
}

impl Cluster {
    /// Sends a ping now.
    pub(super) fn ping_pod(&mut self, from: u32, subject: MemberId, to: SocketAddr) {
        let now = self.world.now();
        let pod = self.api().pods().find(|pod| pod.addresses.contains(&to.ip()));
        let host = pod.and_then(|pod| (0..self.setup.nodes).find(|host| members::name(*host) == pod.node));
        self.results.pod_pings.extend(host);
        let host = host.filter(|host| self.world.host(*host).receives(now));
        let answered_at = host.and_then(|host| match self.pod_reach.get(&host) {
            Some(PodReach::Nobody) => None,
            _ if host == from => Some(now),
            Some(PodReach::OwnHost) => None,
            Some(PodReach::All) | None => {
                let (observer, subject) = (ProcessId::agent(from), ProcessId::agent(host));
                let there = self.world.network.carry(observer, subject, now)?;
                self.world.network.carry(subject, observer, there)
            }
        });
        let end = PodPingEnd {
            from,
            subject,
            to,
            is_answered: answered_at.is_some(),
        };
        self.schedule.push(
            answered_at.unwrap_or(now + TIMEOUT),
            ScheduledAction::PodPingEnd(end),
        );
    }

    /// Tells the agent how its ping has ended.
    pub(super) fn end_pod_ping(&mut self, end: PodPingEnd) {
        self.world
            .with_process(ProcessId::agent(end.from), |program, now| {
                if let Program::Agent(agent) = program {
                    agent.handle_pod_ping(end.subject, end.to, end.is_answered, now);
                }
            });
    }
}
