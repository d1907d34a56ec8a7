//! Checks that must hold in each run: the rule for `Dead`, and the limits.

use std::ops::Range;

use detector_controller::ledger::budget;
use detector_core::identity::BootId;
use detector_core::profile::{OBSERVERS, ROLL_CALL, quorum};
use detector_core::time::nanos;
use detector_core::verdict::Evidence;
use detector_k8s::objects::OwnTaint;
use detector_k8s::objects::ledger::Ledger;

use super::{Cluster, MS};
use crate::members;
use crate::oracle::{Claim, Truth};

/// Limit of packets that an agent sends in a second for each subject. It applies if all subjects are silent.
/// The agent then probes every 5 ms and reports each loss to three stewards. Every 20 ms it sends hints to
/// seven other observers.
const AGENT_RATE_PER_SUBJECT: u32 = 200 + 200 * 3 + 50 * 7;

/// Limit of its other packets in a second: heartbeats, answers to pings and confirmations, handshakes.
const AGENT_RATE: u32 = 400;

/// Limit of packets that a steward sends in a second for each member: pings, confirmations and
/// acknowledgements.
const STEWARD_RATE_PER_MEMBER: u32 = 300;

impl Cluster {
    /// Asks the oracle about a verdict `Dead`.
    pub(super) fn find_truth(&self, steward: usize, subject: u32, boot: BootId, at: u64) -> Truth {
        let steward_host = self.stewards[steward].host;
        let host = self.world.host(subject);
        let able = |observer: u32, time: Range<u64>| {
            // The reports from before a cut still count, as do those from before a pause.
            let has_reported = self.world.network.is_open(observer, steward_host)
                || self.world.host(observer).cut_at > time.end;
            has_reported && self.world.was_undisturbed(observer, time)
        };
        // Hosts that Kubernetes does not hear either are no observers any more.
        let is_lost = |host: &u32| {
            let node = self.api.as_ref().and_then(|api| api.node(&members::name(*host)));
            node.is_some_and(|node| node.is_lost)
        };
        let all = self.observers_of(subject);
        let left = all.iter().filter(|host| !is_lost(host)).count();
        let observers = if all.len() >= OBSERVERS { all.len() } else { left };
        // Fewer observers suffice for a host that has not reached the API server for a roll call, if the others cannot decide.
        let silence = |host: u32| {
            let api = self.api.as_ref();
            api.map_or(0, |api| api.kubelet_silence(&members::name(host), at))
        };
        let silent = (0..self.setup.nodes).filter(|host| silence(*host) > 0);
        let left = all
            .iter()
            .filter(|host| able(**host, at - silence(subject)..at))
            .count();
        let is_gone = silence(subject) >= nanos(ROLL_CALL)
            && (silent.count() * 3 > self.setup.nodes as usize || left < quorum(observers).max(2));
        self.world.oracle.judge(&Claim {
            subject,
            at,
            profile: &self.setup.profile,
            quorum: if is_gone {
                left.clamp(1, 2)
            } else {
                quorum(observers)
            },
            // A steward knows the clocks of others to within the least delay. They drift a little until the
            // next ping.
            tolerance: self.setup.delay.base + MS,
            runs: host.on && host.boot == boot,
            able: &able,
        })
    }

    /// Panics if a verdict breaks the rule for `Dead`, and the setup is strict.
    pub(super) fn check_rule(
        &self,
        truth: Option<&Truth>,
        steward: usize,
        subject: u32,
        at: u64,
        evidence: &Evidence,
    ) {
        if let Some(Truth::False(broken)) = truth
            && self.setup.is_strict
        {
            panic!(
                "FALSE `Dead` at {:.3} ms by steward {steward} about n{subject}: {broken}; {evidence:?}",
                at as f64 / MS as f64
            );
        }
    }

    /// Checks the budget: at most a tenth of the nodes, but at least one, has a place in it.
    pub(super) fn check_budget(&self) {
        let Some(api) = &self.api else {
            return;
        };
        let ledger =
            Ledger::parse(api.ledger().text.as_deref()).expect("each ledger of a steward can be parsed");
        let open = ledger
            .entries
            .iter()
            .filter(|entry| budget::needs_death_budget(entry))
            .count();
        let allowed = (self.setup.nodes as usize / 10).max(1);
        assert!(
            open <= allowed,
            "{open} nodes are in remediation, {allowed} are allowed: {ledger:?}"
        );
    }

    /// Checks that at most a tenth of the nodes, but at least one, has the taint `degraded`.
    pub(super) fn check_degraded(&self) {
        let Some(api) = &self.api else {
            return;
        };
        let tainted = api
            .nodes()
            .filter_map(|node| node.own_taint(OwnTaint::Degraded))
            .count();
        let allowed = (self.setup.nodes as usize / 10).max(1);
        assert!(
            tainted <= allowed,
            "{tainted} nodes have the taint `degraded`, {allowed} are allowed"
        );
    }

    /// Checks the rates of all processes.
    pub(super) fn check_bounds(&self) {
        for process in self.world.process_ids() {
            let Some(running) = self.world.process(process) else {
                continue;
            };
            let bound = match running.machine {
                super::Program::Agent(_) => {
                    let subjects = self.subjects_of(process.host).len() as u32;
                    AGENT_RATE + subjects.max(1) * AGENT_RATE_PER_SUBJECT
                }
                super::Program::Steward(_) => STEWARD_RATE_PER_MEMBER * self.setup.nodes.max(3),
            };
            assert!(
                running.most_sent_in_a_second <= bound,
                "{process:?} sent {} packets in one second, {bound} are allowed",
                running.most_sent_in_a_second
            );
        }
    }
}
