//! Asks observers for [pings to pods](crate::message::pod_ping), and gives their results to each host's
//! [`PodNetwork`]. Each steward gets all results, but asks only for its share of the hosts. So a host gets one ping a second.

use std::collections::BTreeMap;
use std::time::Duration;

use super::pod_network::PodNetwork;
use super::{Command, Judge, JudgeEvent, PodTargets};
use crate::identity::MemberId;
use crate::message::{Message, PodPing, PodPingResult};
use crate::time::Instant;

/// A second has this number of phases, and each host is pinged in one of them. 5,000 hosts at once would delay the next tick.
const PHASES: u64 = 20;
const PHASE: Duration = Duration::from_millis(1_000 / PHASES);

/// The hosts whose pods a steward knows. It is empty unless the option `evacuate` lists the cause.
#[derive(Debug)]
pub(super) struct PodPings {
    pub(super) hosts: BTreeMap<MemberId, PodNetwork>,
    /// The place of this steward among those that it hears, and their number.
    share: (u64, u64),
    phase: u64,
    pub(super) due_at: Instant,
}

impl PodPings {
    pub(super) const fn new() -> Self {
        Self {
            hosts: BTreeMap::new(),
            share: (0, 1),
            phase: 0,
            due_at: Instant::NEVER,
        }
    }

    const fn is_own(&self, subject: MemberId) -> bool {
        subject.0 / PHASES % self.share.1 == self.share.0
    }
}

impl Judge {
    /// Sets the other stewards that this one hears. They share the pings to pods.
    pub fn set_other_stewards(&mut self, others: impl Iterator<Item = MemberId>) {
        let count = |(place, all), other| (place + u64::from(other < self.own), all + 1);
        self.pod_pings.share = others.fold((0, 1), count);
    }

    pub(super) fn set_pod_targets(&mut self, targets: &[(MemberId, PodTargets)], now: Instant) {
        for (subject, targets) in targets.iter().filter(|(id, _)| self.members.contains_key(id)) {
            self.pod_pings
                .hosts
                .entry(*subject)
                .or_default()
                .set_targets(targets, now);
        }
        self.pod_pings.due_at = self.pod_pings.due_at.min(now + PHASE);
    }

    fn observers_of(&self, subject: MemberId) -> Vec<MemberId> {
        let entry = self.members.get(&subject).into_iter();
        let records = entry.flat_map(|entry| entry.subject.records.iter());
        records.map(|record| record.observer).collect()
    }

    /// Asks for the pings that are due, and reports the hosts whose pods are unreachable.
    pub(super) fn ping_pods(&mut self, now: Instant) {
        let pings = &mut self.pod_pings;
        if now < pings.due_at {
            return;
        }
        // A late wake-up shortens the next phase, but only by half.
        pings.due_at = (pings.due_at + PHASE).max(now + PHASE / 2);
        pings.phase = (pings.phase + 1) % PHASES;
        if pings.phase == 0 {
            pings.hosts.retain(|host, _| self.members.contains_key(host));
        }
        let due = pings
            .hosts
            .iter()
            .filter(|(host, network)| host.0 % PHASES == pings.phase && network.is_in_use());
        for subject in Vec::from_iter(due.map(|(host, _)| *host)) {
            let is_heard = |id: &MemberId| self.members.get(id).is_some_and(|entry| entry.peer.is_heard(now));
            let mut observers = Vec::new();
            if self.pod_pings.is_own(subject) && is_heard(&subject) {
                observers = self.observers_of(subject);
                observers.retain(is_heard);
            }
            let Some(network) = self.pod_pings.hosts.get_mut(&subject) else {
                continue;
            };
            if let Some((to, ping)) = network.next_ping(subject, &observers, now) {
                let message = Message::PodPing(ping);
                self.commands.push_back(Command::Send { to, message });
            }
            self.commands.extend(event(subject, network, now));
        }
    }

    pub(super) fn handle_pod_ping_result(&mut self, from: MemberId, result: PodPingResult, now: Instant) {
        let PodPingResult { subject, pod, answer } = result;
        let observers = self.observers_of(subject);
        let Some(network) = self.pod_pings.hosts.get_mut(&subject) else {
            return;
        };
        if from == subject {
            network.handle_own_result(pod, answer, observers.len(), now);
            self.commands.extend(event(subject, network, now));
        } else if observers.contains(&from) && network.handle_result(from, pod, answer, &observers, now) {
            // Each steward asks, as the one that asks the observers may not know that the pod has answered before.
            let message = Message::PodPing(PodPing {
                subject,
                pod,
                control: None,
            });
            self.commands.push_back(Command::Send { to: subject, message });
        }
    }
}

fn event(subject: MemberId, network: &mut PodNetwork, now: Instant) -> Option<Command> {
    let silence = network.silence(now)?;
    Some(Command::Event(JudgeEvent::PodsUnreachable { subject, silence }))
}
