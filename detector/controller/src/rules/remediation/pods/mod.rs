//! The pods of a dead node. Once they are given up, each one is handed over to its Deployment, deleted after a confirmation, or stays for a named
//! reason. All that may be changed are marked: those that are likely to get a replacement at once, the others [later](PodWork::mark_allowed_at).
//! A leaving node gets the handovers and the marks too, as both can be undone.
//!
//! A list shows the pods, and each step sends the writes that they still need. After a failed write, the next list
//! shows what has come of it. The pauses between these lists grow. When each pod has its result, two more lists find
//! the pods that Kubernetes has assigned late.

pub(super) mod facts;
mod preemption;
mod summary;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::context::Context;
use crate::decide::action::{DeleteWait, PodAction, StayReason};
use crate::decide::candidates::Fit;
use crate::decide::owner::PodOwner;
use crate::decide::{moves, policy};
use crate::know::group_wait::HANDOVERS_WAIT;
use crate::know::webhooks::NeededWebhook;
use crate::model::api::RequiredVerdict;
use crate::model::incident::Step;
use crate::model::schedule::{self, BUDGET_KEPT};
use crate::model::task::Moment;
use crate::rules::remediation::pods::facts::{LIST_VALID, PodFacts};
use crate::rules::remediation::pods::summary::Summary;
use crate::rules::remediation::pods::work::{Offer, PodWork, Preemption, Write};
use crate::rules::shared::deletes::may_delete;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::pod_writes;
use crate::rules::shared::suspects;
use crate::write::queue::retry::End;
use crate::write::queue::{Ended, Event};
use detector_core::profile::{CONFIRMATION_WAIT_MAX, LATE_PODS};
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::webhook::Admission;
use detector_k8s::objects::{Endpoint, Node, Pod};

/// No pod is handed over or deleted on the basis of an older list. A normal wait for a confirmation is shorter.
const DECISION_VALID: Duration = Duration::from_secs(15);

/// Longest time after `move-after` for which replacements wait for a dead webhook that fails closed. The wait for one that fails
/// open has no limit, because a pod would miss its mutation for good.
const WEBHOOK_WAIT: Duration = Duration::from_secs(30);

/// A webhook that still has other backends is safe to call after this time. By then, the agents have ended the API
/// server's connections to the dead one. It only delays pods that would silently miss a mutation.
const CONNECTIONS_END: Duration = Duration::from_millis(200);

/// The same where no agent ends them. An API server drops a connection that has been idle for 90 s, which is the default of Go's
/// HTTP client. Until then, each such connection makes one pod miss the webhook.
const CONNECTIONS_EXPIRE: Duration = Duration::from_secs(91);

/// A node without a place in the budget hands over no pod for this time after another one has died apart from it. The fault
/// may be rolling from host to host.
const ROLLING_WAIT: Duration = Duration::from_secs(2);

/// A write waits for an earlier one until the API server has answered none about these pods for this time. It is short, because
/// a write may hang in a webhook that only a replacement brings back.
const PATIENCE: Duration = Duration::from_millis(300);

/// The pods of one node, and this steward's work on them.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodePods {
    pub(crate) facts: PodFacts,
    /// UIDs of the pods that are known to have opted out, now or in an earlier list. Their endpoints are left alone.
    opted_out: BTreeSet<String>,
    /// In the order of the list.
    pods: Vec<PodWork>,
    /// The last list that `pods` has taken in.
    list: Option<Moment>,
    /// When the pods are listed again, as something has failed.
    retry_at: Option<Instant>,
    /// Number of such lists since nothing was left to do.
    retries: u32,
    /// When the work on the pods of the dead node began.
    started_at: Option<Instant>,
    /// When the node first had a place in the budget.
    placed_at: Option<Instant>,
    /// When the API server last accepted a mark or a handover.
    answered_at: Instant,
    /// When each pod first had its result or only waited, and the number of [`LATE_PODS`] that were listed since.
    settled: Option<(Instant, usize)>,
    /// How far this steward itself has come.
    progress: Progress,
    summary: Summary,
}

impl NodePods {
    /// How far this steward itself has come.
    pub(super) const fn progress(&self) -> Progress {
        self.progress
    }

    /// Notes that it has come at least so far.
    pub(super) fn reach(&mut self, progress: Progress) {
        self.progress = self.progress.max(progress);
    }

    fn is_finished(&self) -> bool {
        self.progress == Progress::Done
    }

    /// UIDs of the pods whose endpoints are left alone.
    pub(crate) const fn opted_out(&self) -> &BTreeSet<String> {
        &self.opted_out
    }

    /// UIDs of the pods for which this steward has got a replacement.
    pub(crate) fn replaced(&self) -> BTreeSet<&str> {
        let replaced = self.pods.iter().filter(|work| work.replace == Write::Done);
        replaced.map(|work| work.pod.id.uid.as_str()).collect()
    }

    /// UIDs of the pods that get an early mark, which Kubernetes may not have seen yet. Marks that hang do not count. Answers that
    /// have taken long since the work began show a busy server, whose answers come in bursts.
    pub(crate) fn awaiting_marks(&self, since: Instant, context: &Context) -> BTreeSet<&str> {
        let last = self.answered_at.max(since);
        let is_patient = is_patient(last + last.since(since) + PATIENCE, context);
        let likely = self.facts.likely_moved().iter().map(String::as_str);
        let mut pods = BTreeSet::from_iter(likely.filter(|_| is_patient));
        for work in &self.pods {
            if !context.reached(work.mark_seen_at) {
                pods.insert(&work.pod.id.uid);
            } else if work.marked_at.is_some() || !matches!(work.mark, Write::Due | Write::Sent(_)) {
                pods.remove(work.pod.id.uid.as_str());
            }
        }
        pods
    }

    /// Whether this write is in flight, and does not hang. While other answers arrive, it only waits in a queue.
    fn is_awaited(&self, write: Write, context: &Context) -> bool {
        matches!(write, Write::Sent(at) if is_patient(at.max(self.answered_at), context))
    }

    /// Whether the pods were listed, and no mark is missing.
    pub(crate) fn are_marked(&self) -> bool {
        self.is_finished() || (self.list.is_some() && self.pods.iter().all(|work| work.mark.is_over()))
    }

    /// Whether a mark waits for the confirmation, for `move-after`, or for the time that an operator gets.
    pub(crate) fn has_deferred_marks(&self, node: &FailedNode, context: &Context) -> bool {
        self.pods.iter().any(|work| work.is_mark_deferred(node, context))
    }

    /// Handles that the node has become dead, or is heard again. Its pods are read again.
    pub(crate) fn reconsider(&mut self, now: Instant) {
        if self.list.is_some() {
            self.facts.forget_list();
            (self.retry_at, self.started_at) = (Some(now), None);
            self.placed_at = None;
        }
    }

    /// Repeats the writes that have failed or hang, without a pause.
    pub(crate) fn try_again(&mut self, node: &FailedNode, context: &mut Context) {
        for work in &mut self.pods {
            if context.queue.cancel_hanging(
                context.task(node.incident()),
                WriteKind::HandOver,
                &work.pod.id.uid,
                context.now,
            ) {
                (work.replace, work.known_since) = (Write::Failed, context.moment());
            }
        }
        if self.retry_at.is_some() || self.pods.iter().any(PodWork::has_failed) {
            (self.retry_at, self.retries) = (Some(context.now), 0);
        }
    }

    /// Sends all that is due, except deletes. The node has the taint. `spared` are the UIDs of the pods that must stay
    /// in their Services.
    pub(crate) fn step(&mut self, spared: &BTreeSet<String>, node: &FailedNode, context: &mut Context) {
        let subject = node.subject();
        let is_entered = context
            .ledger
            .get(subject)
            .is_some_and(|entry| entry.progress >= Progress::Condemned && !entry.deaf);
        if node.is_dead()
            && is_entered
            && self.started_at.is_none()
            && context.reached(
                context
                    .turn
                    .group_wait
                    .handovers
                    .min(node.group_wait_end(HANDOVERS_WAIT, context)),
            )
        {
            self.started_at = Some(context.now);
            self.reach(Progress::Tainted);
        }
        if self.started_at.is_some() && self.placed_at.is_none() && context.ledger.has_death_budget(subject) {
            // A turn has the same length for a node that has waited for it.
            (self.placed_at, self.settled) = (Some(context.now), None);
            if self.list.is_some() && !self.facts.has_fresh_list(context.now) {
                self.facts.forget_list();
                self.retry_at = Some(context.now);
            }
        }
        let is_dead = node.is_dead() && self.started_at.is_some();
        if self.is_finished() || !(is_dead || node.is_leaving() || node.verdict() == Some(Verdict::Deaf)) {
            return;
        }
        self.take_in_list(node, context);
        self.decide(is_dead && node.is_given_up(), node, context);
        self.check_preemption(node, context);
        let has_lost_place = has_lost_place(node, context);
        for work in &mut self.pods {
            work.is_spared = spared.contains(&work.pod.id.uid);
            work.mark_held_until = node.mark_held_until(&work.pod, context);
            work.is_likely_moved = self.facts.likely_moved().contains(&work.pod.id.uid);
            if has_lost_place && work.needs_delete() {
                work.replace = Write::Unneeded;
                record_stay(work, "an older steward has left it to Kubernetes", node, context);
            }
        }
        let is_replacing = (is_dead && self.has_replacements_due(node, context))
            || (node.is_leaving() && !self.due_handovers(node, context).is_empty());
        if is_replacing && !self.is_list_valid(context.now) {
            self.retry_at.get_or_insert(context.now);
        } else if is_replacing {
            self.hand_over(node, context);
        }
        self.mark(is_dead, node, context);
        self.list_if_due(node, context);
        if is_dead {
            self.note_progress(node, context);
        }
    }

    fn is_list_valid(&self, now: Instant) -> bool {
        self.facts
            .listed_as()
            .is_some_and(|(_, at)| now.since(at) < DECISION_VALID)
    }

    /// Brings `pods` up to date with a new list.
    fn take_in_list(&mut self, node: &FailedNode, context: &Context) {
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

    /// Decides about each pod whose facts are there, and notes the results that need no write. Without `is_death`, the silence may
    /// still be a pause, which has no results and counts against no workload.
    fn decide(&mut self, is_death: bool, node: &FailedNode, context: &mut Context) {
        if is_death {
            let open = self.pods.iter().filter(|work| work.replace == Write::Due);
            suspects::note_death(open.map(|work| &work.pod), node, context);
        }
        for work in &mut self.pods {
            if work.is_undecided()
                && let Some(candidates) = context.candidates(node.subject())
                && let Some(action) = moves::action(
                    &work.pod,
                    work.offer != Offer::Refused,
                    &self.facts.survey,
                    candidates,
                )
            {
                work.decide(action);
            }
            let may_move = is_death || (node.is_leaving() && work.needs_handover());
            // The next mark would hide this sign of life.
            let is_ready_again =
                node.is_dead() && work.action == Some(PodAction::Stay(StayReason::ReadyAgain));
            if !(may_move || is_ready_again) || work.replace != Write::Due {
                continue;
            }
            if policy::has_replacement(&work.pod) {
                work.replace = Write::Done;
                let was_offered = work.offer != Offer::NotSent;
                if was_offered {
                    // The handover has arrived, and only its answer was lost.
                    let deployment = work.pod.owner.clone().unwrap_or_default();
                    self.summary.note_handover(work.pod.id.clone(), deployment);
                }
                // The steward that handed it over may have died before it could report that.
                let of_this_death = context.ledger.get(node.subject()).map(|entry| entry.incident);
                let handover = work.pod.handover.as_ref();
                if was_offered || handover.map(|handover| handover.incident) == of_this_death {
                    context.queue.record_unanswered(
                        node.incident(),
                        WriteKind::HandOver,
                        work.pod.id.to_string(),
                        context.now,
                    );
                    suspects::note_move(&work.pod, node, context);
                }
            } else if let Some(suspect) = work
                .is_open()
                .then(|| suspects::held(&work.pod, node, context))
                .flatten()
            {
                (work.replace, work.action) = (Write::Unneeded, Some(PodAction::Stay(StayReason::Suspect)));
                let reason = format!("{}: {suspect}", StayReason::Suspect.text());
                record_stay(work, &reason, node, context);
                self.summary.note_suspect(work.pod.id.clone(), suspect);
            } else if work.cannot_be_deleted() {
                work.replace = Write::Refused;
            } else if let Some(PodAction::Stay(reason)) = work.action {
                work.replace = Write::Unneeded;
                self.summary.note_spared(reason);
                record_stay(work, reason.text(), node, context);
            } else if let Some(PodAction::Delete(reason)) = &work.action
                // The row of a refused handover has the more useful reason.
                && work.offer != Offer::Refused
                && let Some(text) = (!context.outage.is_small()).then_some(DeleteWait::IN_STORM).or(reason.wait().text())
                && !std::mem::replace(&mut work.is_wait_reported, true)
            {
                record_stay(work, text, node, context);
            }
        }
    }

    /// The webhooks for which replacements wait now.
    fn awaited_webhooks<'a>(&self, node: &FailedNode, context: &'a Context) -> Vec<NeededWebhook<'a>> {
        if !context.expects_replacements(node.subject()) {
            return Vec::new();
        }
        // A leaving host closes its connections itself.
        let are_connections_over = node.is_leaving()
            || self
                .started_at
                .is_some_and(|at| context.reached(at.max(node.given_up_at()) + CONNECTIONS_END));
        let has_waited = context.reached(node.given_up_at() + WEBHOOK_WAIT);
        // A node can be `Partial` for days, and the API server may reach it all the while.
        let suspected = context.mesh.suspected.iter().map(|(member, _)| *member);
        let suspected =
            suspected.filter(|member| !matches!(context.verdicts.get(*member), Some((_, Verdict::Partial))));
        let names = suspected.filter_map(|member| Some(context.nodes.get(member)?.name.as_str()));
        let mut silent: BTreeSet<&str> = names.collect();
        silent.insert(&node.incident().node);
        let mut needed = (context.webhooks).needed_on(&silent, &self.opted_out, &context.slices);
        needed.retain(|needed| {
            if needed.webhook.is_optional() {
                !needed.is_up || !are_connections_over || self.may_keep_connections(needed, node, context)
            } else {
                !needed.is_up && !has_waited
            }
        });
        if silent.len() > 1 && !needed.is_empty() {
            // The return of another node runs no step for this one.
            context.wake_at(context.now + schedule::RETRY);
        }
        needed
    }

    /// Whether an API server may still have connections to a lost backend, because no agent ends them.
    fn may_keep_connections(&self, needed: &NeededWebhook<'_>, node: &FailedNode, context: &Context) -> bool {
        let has_agent = |server: &SocketAddr| {
            let mut members = context.mesh.members.values();
            members.any(|member| member.key.is_some() && member.addresses.contains(&server.ip()))
        };
        let agents_reset = context.config.settings.end_connections_after.is_some()
            && context.slices.api_servers.iter().all(has_agent);
        let is_kept = |lost: &&&Endpoint| {
            let is_annotated =
                |pod: &Pod| lost.pod.as_ref() == Some(&pod.id.uid) && pod.connections_end.is_some();
            !agents_reset
                || !lost.addresses.iter().all(|address| context.is_of_pod(*address))
                || self.facts.listed().iter().any(is_annotated)
        };
        let is_recent = |lost: &Endpoint| {
            let member = context.nodes.find(&lost.node);
            let mut suspected = context.mesh.suspected.iter();
            suspected.any(|&(other, at)| member == Some(other) && !context.reached(at + CONNECTIONS_EXPIRE))
        };
        !node.is_leaving() && needed.lost.iter().filter(is_kept).any(|lost| is_recent(lost))
    }

    /// Whether the replacement of this pod must pass one of these webhooks. A backend does not wait for a webhook whose own
    /// backends wait for it in turn, unless that fails open and has a spare one. Those on other nodes are not known, and may do so.
    fn waits_for(&self, webhooks: &[NeededWebhook<'_>], work: &PodWork) -> bool {
        let must_pass = |needed: &NeededWebhook<'_>, pod: Option<&Pod>| {
            let namespace = pod.and_then(|pod| self.facts.survey.labels_of(&pod.id.namespace));
            (needed.webhook).matches(Admission::NEW_POD, pod.map(|pod| &pod.labels), namespace)
        };
        let is_pod = |endpoint: &Endpoint, pod: &Pod| endpoint.pod.as_ref() == Some(&pod.id.uid);
        let is_own = |needed: &&NeededWebhook<'_>| needed.lost.iter().any(|lost| is_pod(lost, &work.pod));
        let waits_in_turn = |lost: &&Endpoint| {
            let backend = || {
                self.pods
                    .iter()
                    .map(|work| &work.pod)
                    .find(|pod| is_pod(lost, pod))
            };
            let mut own = webhooks.iter().filter(is_own);
            own.any(|own| own.webhook.can_hold_up_stewards() || must_pass(own, backend()))
        };
        let mut needed = webhooks
            .iter()
            .filter(|needed| must_pass(needed, Some(&work.pod)));
        needed.any(|needed| {
            (needed.has_spare && needed.webhook.is_optional()) || !needed.lost.iter().any(waits_in_turn)
        })
    }

    /// Positions of the pods whose handover is due. Beyond a third, an earlier verdict also waits for the kubelets.
    fn due_handovers(&self, node: &FailedNode, context: &Context) -> Vec<usize> {
        let subject = node.subject();
        if context.outage.holds(subject) && !context.outage.gone.contains_key(&subject) {
            return Vec::new();
        }
        self.due(PodWork::needs_handover, node, context)
    }

    /// Positions of the pods that are deleted if a confirmation finds the node dead now.
    fn due_deletes(&self, node: &FailedNode, context: &Context) -> Vec<usize> {
        let mut due = self.due(
            |work| work.needs_delete() && context.reached(delete_due(work, node, context)),
            node,
            context,
        );
        if !due.is_empty() && !may_delete(node.subject(), context) {
            due.clear();
        }
        due
    }

    fn due(&self, is_due: impl Fn(&PodWork) -> bool, node: &FailedNode, context: &Context) -> Vec<usize> {
        let mut due: Vec<_> = self
            .pods
            .iter()
            .enumerate()
            .filter(|(_, work)| node.is_given_up() && work.preemption == Preemption::Harmless && is_due(work))
            .collect();
        if !due.is_empty() {
            let webhooks = self.awaited_webhooks(node, context);
            due.retain(|(_, work)| !self.waits_for(&webhooks, work));
        }
        due.into_iter().map(|(position, _)| position).collect()
    }

    fn has_replacements_due(&self, node: &FailedNode, context: &Context) -> bool {
        !self.due_handovers(node, context).is_empty() || !self.due_deletes(node, context).is_empty()
    }

    /// Whether the node has work that only a place in the budget allows: handovers that the pace has left, deletes, or the
    /// forced move.
    pub(crate) fn needs_place(&self, node: &FailedNode, context: &Context) -> bool {
        let is_started = self.started_at.is_some() && !self.is_finished();
        let may_force = awaits_forced_move(node, context) && context.outage.is_small();
        is_started && (may_force || self.has_replacements_due(node, context))
    }

    /// Sends the handovers that are due. Without a place in the budget, they follow the pace of the cluster.
    fn hand_over(&mut self, node: &FailedNode, context: &mut Context) {
        let (subject, mut due) = (node.subject(), self.due_handovers(node, context));
        // A mark in flight changes the version that the handover names.
        let follows_mark =
            |work: &PodWork| work.needs_mark_first(node, context.now) || self.is_awaited(work.mark, context);
        due.retain(|position| !self.pods.get(*position).is_some_and(follows_mark));
        let has_place = context.ledger.has_death_budget(subject);
        if due.is_empty()
            || !(has_place || (context.mesh.are_all_stewards_current() && !is_rolling(node, context)))
        {
            return;
        }
        let required = if node.is_leaving() {
            RequiredVerdict::NeedsRemediation
        } else {
            RequiredVerdict::Dead
        };
        let last = if has_place {
            BTreeSet::new()
        } else {
            context.last_endpoints(node.incident()).pods
        };
        for position in due {
            if let Some(work) = self.pods.get_mut(position)
                && let Some(PodAction::HandOver(deployment)) = &work.action
            {
                // A replacement that may have no node, as with a hard spread over zones, says nothing about the others.
                let fit = context
                    .candidates(subject)
                    .map(|candidates| moves::fit(&work.pod, &self.facts.survey, candidates));
                let is_urgent = work.serves_webhook || last.contains(&work.pod.id.uid);
                if let Some(PodOwner::Known(set, _)) = self.facts.survey.owner(&work.pod)
                    && fit == Some(Fit::OtherNode)
                    && context.expects_replacements(subject)
                {
                    let (pace, now) = (&mut context.pace, context.now);
                    if !has_place && !pace.has_room(is_urgent, context.mesh.size.members, now) {
                        continue;
                    }
                    pace.note_handover(&work.pod, set.replicas as usize, now);
                }
                suspects::note_move(&work.pod, node, context);
                pod_writes::hand_over(&work.pod, deployment.clone(), required, node.incident(), context);
                (work.replace, work.offer) = (Write::Sent(context.now), Offer::Sent);
            }
        }
    }

    /// Sends the marks that are due. Without them, Kubernetes would set the endpoints to ready again after a second.
    fn mark(&mut self, is_dead: bool, node: &FailedNode, context: &mut Context) {
        let required = if is_dead {
            RequiredVerdict::Dead
        } else {
            RequiredVerdict::NeedsRemediation
        };
        let is_fenced = context.nodes.get(node.subject()).is_some_and(Node::is_fenced);
        let is_complete = node.is_confirmed() && node.is_given_up();
        // Second marks would only delay the handovers.
        let is_handing_over = self.pods.iter().any(|work| {
            self.is_awaited(work.replace, context)
                || (work.needs_handover() && self.is_awaited(work.mark, context))
        });
        for work in &mut self.pods {
            if is_fenced && work.is_mark_deferred(node, context) {
                // The forced move has marked the pod. By the end of the wait, its name may be that of its successor.
                work.waive_mark();
            }
            if is_complete && !is_handing_over {
                work.complete_mark();
            }
            if context.reached(work.mark_due(self.answered_at, node)) {
                let form = work.start_mark(is_complete, context.now);
                pod_writes::mark(&work.pod, form, required, node.incident(), context);
            }
        }
    }

    /// Whether pods wait only for a confirmation.
    pub(crate) fn may_delete(&self, node: &FailedNode, context: &Context) -> bool {
        !self.is_finished()
            && self.is_list_valid(context.now)
            && context.ledger.has_death_budget(node.subject())
            && !self.due_deletes(node, context).is_empty()
    }

    /// Sends the deletes that are due. A confirmation allows them until `not_after`.
    pub(crate) fn delete(&mut self, not_after: Instant, node: &FailedNode, context: &mut Context) {
        let may_be_late = context.has_kubernetes_noticed(node.subject(), node.failed_at());
        for position in self.due_deletes(node, context) {
            if let Some(work) = self.pods.get_mut(position) {
                work.replace = Write::Sent(context.now);
                suspects::note_move(&work.pod, node, context);
                pod_writes::delete(&work.pod, may_be_late, not_after, node.incident(), context);
            }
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
    fn late_list_at(&self) -> Option<Instant> {
        let (since, lists) = self.settled?;
        LATE_PODS.get(lists).map(|&wait| since + wait)
    }

    fn list_if_due(&mut self, node: &FailedNode, context: &mut Context) {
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
    fn retry_later(&mut self, now: Instant) {
        self.retry_at
            .get_or_insert(now + schedule::retry_pause(self.retries.saturating_add(1)));
    }

    fn note_progress(&mut self, node: &FailedNode, context: &mut Context) {
        if self.list.is_none() || self.facts.is_listing() {
            return;
        }
        if !self.pods.iter().any(PodWork::is_busy) {
            self.summary.report_handovers(node.incident(), context);
        }
        if node.is_confirmed() {
            self.summary.report_suspects(node.incident(), context);
        }
        let now = context.now;
        // Until then, only this steward's patches keep the endpoints out. So the next steward must take over quickly.
        let are_marked = self
            .pods
            .iter()
            .all(|work| work.mark.is_over() || work.mark == Write::Failed);
        if are_marked {
            self.reach(Progress::Marked);
        }
        if !node.is_given_up()
            || self.retry_at.is_some()
            || !self.pods.iter().all(|work| is_settled(work, node, context))
        {
            return;
        }
        self.retries = 0;
        self.settled.get_or_insert((now, 0));
        context.wake_at(self.late_list_at().unwrap_or_default());
        if self.pods.iter().all(|work| work.replace.is_over()) {
            self.summary.report_once(node.incident(), context);
        }
        if !are_marked || !node.is_confirmed() {
            return;
        }
        self.reach(Progress::Deleted);
        if self.late_list_at().is_none()
            && !awaits_forced_move(node, context)
            && self.pods.iter().all(PodWork::is_finished)
        {
            self.reach(Progress::Done);
            context.record(node.incident(), Step::Closed);
        }
    }

    /// Gives up the deletes, as no confirmation succeeds. The pods keep their marks, and other dead nodes can use the
    /// budget.
    pub(crate) fn leave_to_kubernetes(&mut self, node: &FailedNode, context: &mut Context) {
        if self.pods.iter().any(PodWork::needs_delete) {
            let note =
                "too few of its observers can confirm that it is silent: its pods are left to Kubernetes";
            context.create_event(node.incident(), Event::alarm("PodsLeft", note));
            for work in self.pods.iter_mut().filter(|work| work.needs_delete()) {
                work.replace = Write::Unneeded;
            }
        }
    }

    /// Until when the node keeps its place in the budget, even if no write is due. The wait for `move-after` does not use up
    /// its turn.
    fn budget_kept_until(&self, node: &FailedNode) -> Option<Instant> {
        let settled_at = self.settled.map(|(since, _)| since).max(self.placed_at);
        self.started_at.map(|started_at| {
            started_at
                .max(node.given_up_at())
                .max(settled_at.unwrap_or_default())
                + BUDGET_KEPT
        })
    }

    /// Whether no handover or delete is due or under way, so that another node can have the place in the budget.
    pub(crate) fn is_waiting(&self, node: &FailedNode, context: &Context) -> bool {
        let waits_for_reboot = node.is_in_reboot_grace(context) && self.progress >= Progress::Marked;
        self.budget_kept_until(node)
            .is_some_and(|until| context.reached(until) || waits_for_reboot)
            && !self.pods.iter().any(|work| {
                work.needs_budget_until()
                    .is_some_and(|until| !context.reached(until))
            })
            && !self.has_replacements_due(node, context)
    }

    /// Takes in the writes and reads that have ended, and asks for the reads that follow from them. The next list repeats a call
    /// that has failed. Returns whether there is a new list.
    pub(crate) fn observe(&mut self, node: &FailedNode, context: &mut Context) -> bool {
        let kinds = [WriteKind::HandOver, WriteKind::Mark, WriteKind::Delete];
        for write in context.queue.take_ended(context.task(node.incident()), &kinds) {
            self.observe_write(&write, node, context);
        }
        let is_listed = self.facts.poll_list(node.incident(), context);
        if is_listed == Some(false) {
            self.retry_later(context.now);
        }
        if is_listed == Some(true) || !self.facts.survey.is_over() {
            self.read_facts(node, context);
        }
        is_listed == Some(true)
    }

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

    fn read_facts(&mut self, node: &FailedNode, context: &mut Context) {
        let had_failed = self.facts.survey.has_failed();
        self.facts.read(node, context);
        if self.facts.survey.has_failed() && !had_failed {
            self.retry_later(context.now);
        }
        self.opted_out.extend(self.facts.opted_out());
    }

    fn observe_write(&mut self, write: &Ended, node: &FailedNode, context: &mut Context) {
        // A later list may have shown that the pod is gone.
        let Some(work) = self
            .pods
            .iter_mut()
            .find(|work| Some(&work.pod.id) == write.pod.as_ref())
        else {
            return;
        };
        work.known_since = write.moment;
        match (write.kind, write.end) {
            (_, End::Missing) => {
                if work.replace != Write::Done {
                    work.replace = Write::Unneeded;
                }
                work.waive_mark();
            }
            (WriteKind::Mark, End::Done) => {
                work.handle_written_mark(context.now);
                self.answered_at = context.now;
                if let Some(pod) = write.written_pod() {
                    work.has_own_mark |= node.is_dead();
                    if matches!(work.replace, Write::Sent(_)) && pod.handover.is_none() {
                        // The mark has overtaken the handover, which can only end in a conflict now.
                        let is_handover = |kind, uid: &str| kind == WriteKind::HandOver && uid == pod.id.uid;
                        context.queue.cancel(context.task(node.incident()), is_handover);
                        work.replace = Write::Due;
                    }
                    work.set_state(pod.clone());
                }
            }
            (WriteKind::Mark, End::Refused) => work.handle_refused_mark(),
            (WriteKind::Mark, End::Conflict | End::Failed) => work.mark = Write::Failed,
            (WriteKind::HandOver, End::Done) => {
                (work.replace, self.answered_at) = (Write::Done, context.now);
                let deployment = match &work.action {
                    Some(PodAction::HandOver(deployment)) => Some(deployment.clone()),
                    _ => write.written_pod().and_then(|pod| pod.owner.clone()),
                };
                self.summary
                    .note_handover(work.pod.id.clone(), deployment.unwrap_or_default());
            }
            (WriteKind::HandOver, End::Refused) => {
                (work.replace, work.action, work.offer) = (Write::Due, None, Offer::Refused);
            }
            (_, End::Done) => {
                work.replace = Write::Done;
                work.waive_mark();
                self.summary.note_delete();
            }
            (_, End::Refused) => work.replace = Write::Refused,
            // The pod has changed, or its state is not known. A handover that got no answer never turns into a delete.
            (_, End::Conflict | End::Failed) => work.replace = Write::Failed,
        }
    }
}

/// Whether a wait for an answer goes on that began at this time.
fn is_patient(since: Instant, context: &Context) -> bool {
    !context.reached(since + PATIENCE + context.slowness(1))
}

/// Whether a steward of 0.3.0, which holds each reserved node, has ended its entry. It would end a new one too, so the work goes
/// on without a place in the budget. Only deletes need one.
fn has_lost_place(node: &FailedNode, context: &Context) -> bool {
    let entry = context.ledger.get(node.subject());
    entry.is_some_and(|entry| entry.progress == Progress::Done && context.nodes.is_reserved(entry.subject))
}

/// Whether the forced move is on, and waits for the node's first place in the budget.
fn awaits_forced_move(node: &FailedNode, context: &Context) -> bool {
    let entry = context.ledger.get(node.subject());
    context.config.settings.force.is_some() && entry.is_some_and(|entry| entry.awaits_turn)
}

/// Whether another node has just died, and not together with this one.
fn is_rolling(node: &FailedNode, context: &Context) -> bool {
    let together = context.config.profile.settling_time() * 3;
    let is_apart = |at: Instant| at.since(node.failed_at()).max(node.failed_at().since(at)) > together;
    let is_dead = |member| {
        context
            .verdicts
            .get(member)
            .is_some_and(|(_, verdict)| verdict == Verdict::Dead)
    };
    let others = context
        .mesh
        .suspected
        .iter()
        .filter(|&&(member, at)| is_apart(at) && is_dead(member));
    others
        .map(|&(_, at)| at)
        .max()
        .is_some_and(|at| !context.reached(at + ROLLING_WAIT))
}

/// Records why a pod gets no replacement, or none yet.
fn record_stay(work: &PodWork, reason: &str, node: &FailedNode, context: &mut Context) {
    let step = Step::Spared {
        pod: work.pod.id.to_string(),
        reason: reason.to_owned(),
    };
    context.record(node.incident(), step);
}

/// Whether a pod has its result, or only waits: for the time of its mark, for room, or for a delete that comes later than the
/// first confirmation.
fn is_settled(work: &PodWork, node: &FailedNode, context: &Context) -> bool {
    let is_deleted_late = || {
        let first = node.confirmation_due(&context.config.profile);
        work.replace == Write::Due
            && matches!(work.action, Some(PodAction::Delete(_)))
            && delete_due(work, node, context) > first.max(context.now)
    };
    (work.mark.is_over() || work.is_mark_deferred(node, context))
        && (work.replace.is_over() || work.preemption == Preemption::Possible || is_deleted_late())
}

/// When the confirmation for the delete of this pod may start.
fn delete_due(work: &PodWork, node: &FailedNode, context: &Context) -> Instant {
    let due = node.confirmation_due(&context.config.profile);
    let Some(PodAction::Delete(reason)) = &work.action else {
        return Instant::NEVER;
    };
    match reason.wait() {
        DeleteWait::Confirmation => due,
        DeleteWait::TenSeconds => due.max(node.failed_at() + CONFIRMATION_WAIT_MAX),
        DeleteWait::Kubernetes if context.has_kubernetes_noticed(node.subject(), node.failed_at()) => due,
        DeleteWait::Kubernetes | DeleteWait::ForceAfter => Instant::NEVER,
    }
}
