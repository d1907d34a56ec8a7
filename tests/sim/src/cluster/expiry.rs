//! The check of each run that all which stewards put on a healthy node ends, within the times of `detector/controller/README.md`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, SECOND};
use detector_controller::needed_rounds;
use detector_core::identity::MemberId;
use detector_core::time::nanos;
use detector_core::verdict::Verdict;
use detector_k8s::objects::ledger::Ledger;
use detector_k8s::objects::{Node, OwnTaint};

/// The alert `Alarm` fires for this time after each alarm.
const ALERT_MINUTES: u64 = 10;

/// Something of ours on a Node or on one of its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trace {
    TaintOfEarlierBoot,
    Taint,
    DegradedTaint,
    Mark,
    Handover,
    DeletionCost,
    /// Some host rejects connections to one of its pods.
    Rejection,
    /// An alarm about it keeps the alert firing.
    Alarm,
}

impl Trace {
    /// How long it may outlast the recovery time of its node.
    const fn limit(self) -> u64 {
        let minutes = match self {
            Self::TaintOfEarlierBoot => 0,
            Self::Rejection => 1,
            Self::Taint | Self::DegradedTaint | Self::Mark => 5,
            Self::Handover | Self::DeletionCost => 15,
            // The last alarm follows the removal of the taint.
            Self::Alarm => 6 + ALERT_MINUTES,
        };
        (minutes * 60 + 30) * SECOND
    }
}

/// Since when each host has had each trace, while it was healthy and a steward could write.
#[derive(Debug, Default)]
pub(super) struct Traces {
    since: BTreeMap<(u32, Trace), u64>,
    /// When the alert about each Node ends.
    alerts: BTreeMap<String, u64>,
    check_at: u64,
}

impl Traces {
    /// An alarm about a Node begins with its name.
    fn note_alarm(&mut self, text: &str, now: u64) {
        if let Some((node, _)) = text.split_once([':', ' ']) {
            self.alerts
                .insert(node.to_owned(), now + ALERT_MINUTES * 60 * SECOND);
        }
    }
}

impl Cluster {
    /// Handles an alarm of a steward.
    pub fn raise_alarm(&mut self, text: String) {
        self.traces.note_alarm(&text, self.world.now());
        self.results.alarms.push(text);
    }

    /// Panics if a trace has lasted too long. It looks once a second.
    pub(super) fn check_expiry(&mut self) {
        let now = self.world.now();
        if now < self.traces.check_at {
            return;
        }
        self.traces.check_at = now + SECOND;
        let known = std::mem::take(&mut self.traces.since);
        let is_served = self.api.as_mut().is_some_and(|api| api.faults().is_empty());
        let mut stewards = self.stewards.iter();
        if !is_served
            || !stewards.any(|steward| steward.remediator.is_some() && self.reaches_api(steward.host))
        {
            return;
        }
        for (host, trace) in self.find_traces() {
            let since = known.get(&(host, trace)).copied().unwrap_or(now);
            self.traces.since.insert((host, trace), since);
            assert!(
                now - since <= trace.limit() || now <= self.recovered_at(host, since) + trace.limit(),
                "n{host} is healthy, and has had {trace:?} for {} s",
                (now - since) / SECOND
            );
        }
    }

    /// The end of a recovery time that runs from `since`. Each death starts it again, and makes it longer.
    fn recovered_at(&self, host: u32, since: u64) -> u64 {
        let deaths = || {
            self.results
                .with_verdict(Verdict::Dead)
                .filter(|death| death.subject == host)
        };
        let counts =
            (0..self.stewards.len()).map(|steward| deaths().filter(|death| death.steward == steward).count());
        let rounds = needed_rounds(counts.max().unwrap_or(0));
        let round = nanos(self.setup.profile.slot) * self.observers_of(host).len() as u64;
        deaths().map(|death| death.at).fold(since, u64::max) + round * u64::from(rounds)
    }

    fn find_traces(&self) -> BTreeSet<(u32, Trace)> {
        let api = self.api();
        let ledger = Ledger::parse(api.ledger().text.as_deref()).unwrap_or_default();
        let of_nodes = api.nodes().flat_map(|node| {
            let is_tainted = node.own_taint(OwnTaint::Dead).is_some();
            let mut entries = ledger.entries.iter();
            let has_rebooted =
                is_tainted && entries.any(|entry| entry.node == node.name && Some(entry.boot) != node.boot);
            [
                (has_rebooted, Trace::TaintOfEarlierBoot),
                (is_tainted, Trace::Taint),
                (node.own_taint(OwnTaint::Degraded).is_some(), Trace::DegradedTaint),
            ]
            .map(|(has, trace)| has.then_some((&node.name, trace)))
        });
        let rejected: BTreeSet<_> = (0..self.setup.nodes)
            .flat_map(|host| self.refused_by(host).into_keys())
            .collect();
        let of_pods = api.pods().flat_map(|pod| {
            [
                (pod.marked, Trace::Mark),
                (pod.handover.is_some(), Trace::Handover),
                (pod.has_our_cost(), Trace::DeletionCost),
                (
                    pod.addresses.iter().any(|address| rejected.contains(address)),
                    Trace::Rejection,
                ),
            ]
            .map(|(has, trace)| has.then_some((&pod.node, trace)))
        });
        let alerts = self.traces.alerts.iter();
        let alerts = alerts.map(|(node, end)| (self.world.now() < *end).then_some((node, Trace::Alarm)));
        let traces = of_nodes.chain(of_pods).chain(alerts).flatten();
        traces
            .filter_map(|(name, trace)| Some((self.healthy_host(api.node(name)?)?, trace)))
            .collect()
    }

    /// The host of a Node that Kubernetes finds healthy, and that is neither fenced nor evacuated.
    pub(super) fn healthy_host(&self, node: &Node) -> Option<u32> {
        let host = self.host_of(MemberId::of_node(&node.uid))?;
        let is_exempt = node.fence.is_some() || node.own_taint(OwnTaint::Evacuation).is_some();
        (self.is_connected(host) && !node.is_lost && !node.is_not_ready && !is_exempt).then_some(host)
    }
}
