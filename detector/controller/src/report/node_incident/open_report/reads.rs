//! Says which watches and reads an incident needs, and adds what they show to its object.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{CHECK_INTERVAL, OpenReport, Query, due};
use crate::know::cache::Cache;
use crate::report::node_incident::replacements::{LabelSelector, Places, PodChange};
use crate::report::node_incident::{KubernetesReaction, MAX_TEXT, ReplacementState, cut};
use detector_core::backoff::Backoff;
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{Node, Pod};
use detector_k8s::read::{Answer, Read};

/// Pauses between the reads of the same kind.
const READ_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Maximum number of tries to list the Leases. Later, they have other holders.
const LEASE_TRIES: u32 = 3;

/// Maximum number of ReplicaSets that are read before the next pause.
const MAX_OWNER_READS: usize = 16;

/// Incidents that begin within this time, in ms, share their replacements. A pod's age has whole seconds.
const TOGETHER_MS: u64 = 1_000;

/// Replacements are still followed for this time after the node is back, in ms.
const FOLLOW_AFTER_RETURN_MS: u64 = 30_000;

impl OpenReport {
    /// Until when the replacements are followed. They are not if nothing is open.
    fn follow_until(&self) -> Instant {
        let report = &self.report;
        if !self.is_own || report.mode != Some(Mode::Enforce) || report.is_settled() {
            return Instant(0);
        }
        report.heard_again_ms.map_or(self.quiet_at, |heard_ms| {
            let end_ms = report
                .started_ms
                .saturating_add(heard_ms)
                .saturating_add(FOLLOW_AFTER_RETURN_MS);
            self.clock.at + Duration::from_millis(end_ms.saturating_sub(self.clock.ms))
        })
    }

    /// The watches that must run now.
    pub(crate) fn wanted_watches(&self, now: Instant) -> &[LabelSelector] {
        if now < self.follow_until() {
            &self.selectors
        } else {
            &[]
        }
    }

    /// When the running watches end.
    pub(crate) fn unwatch_at(&self) -> Instant {
        due(!self.watches.is_empty(), self.follow_until())
    }

    pub(crate) fn handle_pod_change(&mut self, change: PodChange, now: Instant) {
        self.replacements
            .handle_change(change, &self.report, self.clock.ms_of(now));
        self.must_evaluate = true;
    }

    /// Whether both nodes fell silent together, so that the same new pods are younger than both incidents.
    pub(crate) const fn began_with(&self, other: &Self) -> bool {
        self.report.started_ms.abs_diff(other.report.started_ms) < TOGETHER_MS
    }

    /// The workload of each moved pod, and when its move was decided.
    pub(crate) fn moves(&self) -> impl Iterator<Item = (&str, u64)> {
        self.replacements.moves(&self.report)
    }

    /// Brings the workloads in the report up to date. Returns the time to recovery of those that have become Ready.
    pub(crate) fn evaluate(&mut self, places: &Places, now: Instant) -> Vec<Duration> {
        let mut recovered = Vec::new();
        self.must_evaluate = false;
        self.selectors = self.replacements.selectors(&self.report);
        for (name, workload) in self
            .replacements
            .changes(&self.report, places, self.clock.ms_of(now))
        {
            // The pods of a sick node serve until they are replaced, so there is no outage to recover from.
            if workload.state == ReplacementState::Ready && !self.is_sickness() {
                recovered.push(Duration::from_millis(workload.since_ms));
            }
            self.report.workloads.insert(name, workload);
            self.has_changed = true;
        }
        if !self.replacements.has_owners_to_read(&self.report) {
            self.read_owners.at = Instant::NEVER;
        } else if self.read_owners.at == Instant::NEVER {
            self.read_owners.advance(READ_PAUSES, now);
        }
        recovered
    }

    fn wants_leases(&self) -> bool {
        self.is_own
            && self.report.verdict == Some(Verdict::Dead)
            && !self.is_back()
            && !self.has_leases
            && self.read_host.tries < LEASE_TRIES
    }

    fn read_host_at(&self) -> Instant {
        let wants_pods =
            self.read_host.at < self.follow_until() && self.replacements.has_unknown_pods(&self.report);
        due(
            wants_pods || self.must_read_host || self.wants_leases(),
            self.read_host.at,
        )
    }

    fn read_owners_at(&self) -> Instant {
        due(!self.watches.is_empty() && !self.is_back(), self.read_owners.at)
    }

    /// When this steward looks what Kubernetes does by itself.
    fn check_at(&self) -> Instant {
        let report = &self.report;
        let seen = report.kubernetes.as_ref();
        let checked_ms = seen.and_then(|seen| seen.checked_ms);
        // One check follows the return of the host, as Kubernetes may have acted just before.
        let is_last_check_done = self.is_back() && checked_ms >= report.heard_again_ms;
        let is_needed = self.is_own
            && report.mode == Some(Mode::Observe)
            && report.verdict == Some(Verdict::Dead)
            && !is_last_check_done
            && (report.moving_pods().any(|(_, pod)| pod.kubernetes_ms.is_none())
                || seen.is_none_or(|seen| seen.not_ready_ms.is_none()));
        due(is_needed, self.check_at)
    }

    /// When the next read is due.
    pub(crate) fn read_at(&self) -> Instant {
        self.read_host_at()
            .min(self.read_owners_at())
            .min(self.check_at())
    }

    /// Returns the round of reads that is due.
    pub(crate) fn take_query(&mut self, now: Instant) -> Option<(Query, Vec<Read>)> {
        if now >= self.read_host_at() {
            let mut reads = vec![Read::pods_on(self.node())];
            if self.wants_leases() {
                // The Node only adds a name that a holder may have, so the Leases do not wait for it.
                reads.extend([Read::CachedLeases, Read::node(self.node())]);
            }
            self.must_read_host = false;
            self.read_host.advance(READ_PAUSES, now);
            Some((Query::Host, reads))
        } else if now >= self.read_owners_at() {
            self.read_owners.advance(READ_PAUSES, now);
            let now_ms = self.clock.ms_of(now);
            let reads = self
                .replacements
                .take_owners_to_read(&self.report, MAX_OWNER_READS, now_ms);
            Some((Query::Owners, reads))
        } else if now >= self.check_at() {
            self.check_at = now + CHECK_INTERVAL;
            let reads = vec![Read::node(self.node()), Read::pods_on(self.node())];
            Some((Query::Kubernetes, reads))
        } else {
            None
        }
    }

    /// Handles the outcomes of a round of reads. It has ended at `now_ms`, by the API server's clock.
    pub(crate) fn handle_answers(&mut self, query: Query, answers: &Cache, now_ms: u64) {
        let answer = |read| answers.last(&read)?.answer();
        let node = match answer(Read::node(self.node())) {
            Some(Answer::Node(node)) => Some(&**node),
            _ => None,
        };
        match (query, answer(Read::pods_on(self.node()))) {
            (Query::Owners, _) => self.replacements.handle_owners(answers),
            (Query::Kubernetes, Some(Answer::Pods(pods))) => self.handle_kubernetes(node, pods, now_ms),
            (Query::Host, Some(Answer::Pods(pods))) => {
                self.replacements.handle_host_pods(pods, &self.report);
                if let Some(Answer::Leases(leases)) = answer(Read::CachedLeases) {
                    self.handle_leases(node, pods, leases);
                }
            }
            (Query::Kubernetes | Query::Host, _) => return,
        }
        self.must_evaluate = true;
    }

    fn handle_leases(&mut self, node: Option<&Node>, pods: &[Pod], leases: &[Lease]) {
        let name = self.report.node.clone();
        let hostname = node.and_then(|node| node.hostname.as_deref());
        let pods = pods.iter().map(|pod| pod.id.name.as_str());
        let names = pods.chain([name.as_str()]).chain(hostname);
        self.has_leases = true;
        for held in leases.iter().filter(|lease| lease.is_held_by(names.clone())) {
            if let Some(lease) = self.lease(&held.id.to_string()) {
                lease.holder = Some(cut(&held.holder, MAX_TEXT));
                self.has_changed = true;
            }
        }
    }

    fn handle_kubernetes(&mut self, node: Option<&Node>, pods: &[Pod], now_ms: u64) {
        let started_ms = self.report.started_ms;
        let since_start = |at_ms: u64| at_ms.saturating_sub(started_ms);
        let before = self.report.clone();
        // An old value is from an earlier failure.
        let not_ready_ms = node
            .and_then(|node| node.not_ready_ms)
            .filter(|at| *at >= started_ms)
            .map(since_start);
        let seen = self
            .report
            .kubernetes
            .get_or_insert_with(KubernetesReaction::default);
        seen.not_ready_ms = seen.not_ready_ms.or(not_ready_ms);
        let deleted: BTreeMap<_, _> = pods
            .iter()
            .map(|pod| (pod.id.to_string(), pod.deleted_ms))
            .collect();
        let others = pods.iter().filter(|pod| pod.terminating && !pod.is_evicted);
        (self.deleted_by_others).extend(others.map(|pod| pod.id.to_string()));
        let recorded = self.report.pods.iter_mut();
        for (name, pod) in recorded.filter(|(name, _)| !self.deleted_by_others.contains(*name)) {
            let evicted_at = deleted.get(name).copied().unwrap_or(Some(now_ms));
            pod.kubernetes_ms = pod.kubernetes_ms.or(evicted_at.map(since_start));
        }
        if self.report != before {
            self.has_changed = true;
        }
        if let Some(seen) = &mut self.report.kubernetes {
            seen.checked_ms = Some(since_start(now_ms));
        }
    }
}
