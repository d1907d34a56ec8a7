//! When the pods of a dead node are listed, and what each list changes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::model::schedule;
use crate::model::task::Moment;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::pods::facts::LIST_VALID;
use crate::rules::remediation::pods::work::PodWork;
use crate::rules::shared::failure::FailedNode;
use detector_core::profile::LATE_PODS;
use detector_core::time::Instant;

/// No pod is handed over or deleted on the basis of an older list. A normal wait for a confirmation is shorter.
const DECISION_VALID: Duration = Duration::from_secs(15);

impl NodePods {
    /// Handles that the ledger names this steward.
    pub(crate) fn start_work(&mut self, node: &FailedNode, context: &mut Context) {
        self.facts.need_all(node, context);
        if self.facts.has_fresh_list(context.now) {
            self.read_facts(node, context);
        } else {
            self.facts.list(node.incident(), context);
        }
    }

    /// Handles that no patch of an EndpointSlice is due, in flight, or waiting for a mark.
    pub(crate) fn handle_patched(&mut self, node: &FailedNode, context: &mut Context) {
        if self.facts.deferred_until(context).is_some() && self.facts.knows_opt_outs() {
            self.facts.handle_patched(context.now);
            self.read_facts(node, context);
        }
    }

    /// Handles that the node has become dead, or is heard again. Its pods are read again.
    pub(crate) fn reconsider(&mut self, now: Instant) {
        if self.list.is_some() {
            self.facts.forget_list();
            (self.retry_at, self.started_at) = (Some(now), None);
            self.placed_at = None;
        }
    }

    pub(super) fn is_list_valid(&self, now: Instant) -> bool {
        self.facts
            .listed_as()
            .is_some_and(|(_, at)| now.since(at) < DECISION_VALID)
    }

    /// Brings `pods` up to date with a new list.
    pub(super) fn take_in_list(&mut self, node: &FailedNode, context: &Context) {
        let is_new =
            |&(list, at): &(Moment, Instant)| self.list != Some(list) && context.now.since(at) < LIST_VALID;
        let Some((list, _)) = self.facts.listed_as().filter(is_new) else {
            return;
        };
        self.list = Some(list);
        let backends = context
            .webhooks
            .backends_on(&node.incident().node, &context.slices);
        let endpoints = context.slices.pods_on(&node.incident().node, |_| true);
        let known = std::mem::take(&mut self.pods).into_iter();
        let mut known: BTreeMap<_, _> = known.map(|work| (work.pod.id.uid.clone(), work)).collect();
        for pod in self.facts.listed() {
            self.pods.push(match known.remove(&pod.id.uid) {
                Some(mut work) => {
                    work.handle_listed(pod, list, context.now);
                    work
                }
                None => PodWork {
                    serves_webhook: backends.contains(&pod.id.uid),
                    has_endpoint: endpoints.contains(&pod.id.uid),
                    ..PodWork::new(pod.clone(), context.now)
                },
            });
        }
    }

    /// When a list asks again for the facts that are still missing.
    fn undecided_until(&self) -> Option<Instant> {
        let (_, listed_at) = self.facts.listed_as()?;
        let pause = schedule::retry_pause(self.retries).max(LIST_VALID);
        self.pods
            .iter()
            .any(PodWork::is_undecided)
            .then(|| listed_at + pause)
    }

    /// When the next of the lists for late pods is due.
    pub(super) fn late_list_at(&self) -> Option<Instant> {
        let (since, lists) = self.settled?;
        LATE_PODS.get(lists).map(|&wait| since + wait)
    }

    pub(super) fn list_if_due(&mut self, node: &FailedNode, context: &mut Context) {
        if self.facts.is_listing() {
            return;
        }
        if self.pods.iter().any(PodWork::has_failed) {
            self.retry_later(context.now);
        }
        if self.undecided_until().is_some_and(|at| context.reached(at)) {
            self.retry_at.get_or_insert(context.now);
        }
        let is_first = self.list.is_none() && self.retry_at.is_none();
        let is_retry = self.retry_at.take_if(|at| context.reached(*at)).is_some();
        let is_late = self.late_list_at().is_some_and(|at| context.reached(at));
        self.retries = self.retries.saturating_add(is_retry.into());
        if let Some((_, lists)) = self.settled.as_mut().filter(|_| is_late) {
            *lists += 1;
        }
        if is_first || is_retry || is_late {
            self.facts.list(node.incident(), context);
        }
    }

    /// Schedules the list after which failed calls are repeated.
    pub(super) fn retry_later(&mut self, now: Instant) {
        self.retry_at
            .get_or_insert(now + schedule::retry_pause(self.retries.saturating_add(1)));
    }

    pub(super) fn read_facts(&mut self, node: &FailedNode, context: &mut Context) {
        let had_failed = self.facts.survey.has_failed();
        self.facts.read(node, context);
        if self.facts.survey.has_failed() && !had_failed {
            self.retry_later(context.now);
        }
        self.opted_out.extend(self.facts.opted_out());
    }
}
