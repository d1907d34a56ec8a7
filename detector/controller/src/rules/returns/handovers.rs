//! The end of each handover. **The return settles the pods; the recovery only keeps new pods away.** When a node is heard in the
//! same boot, each of its ReplicaSets gets its pods back in a [settlement](super::settlement). After a reboot, the pods must
//! start first, so they wait for the recovery. If the node stays dead, this steward deletes the pod, but not
//! before Kubernetes itself has noticed the death. Until then, the node may only be paused. Only two kinds of pods go
//! after 10 s: those that their ReplicaSet no longer wants, and those that a cloud load balancer keeps until they are deleted.
//!
//! This needs no ledger entry. All stewards see these pods by a watch, and act one after the other. Each only does
//! what those before it have not done. So pods also return if the steward that handed them over is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::decide::owner::PodOwner;
use crate::decide::surplus::Keep;
use crate::know::cache::Fresh;
use crate::know::ledger::budget;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::ANSWER_VALID;
use crate::model::schedule::{BUDGET_KEPT, CONFIRMATION_GIVEN_UP, KUBERNETES_NOTICES_AFTER, SLOW_TURN};
use crate::model::task::Incident;
use crate::rules::returns::handover_steps::{
    LONGEST_WAIT, NextStep, NodeState, has_its_only_pod, is_failing, is_sick, is_starting_again, is_unwanted,
    next_after_reboot, outcome_as_of, paused_boot, state_of,
};
use crate::rules::returns::surplus::Surplus;
use crate::rules::rule::{Change, ClusterRule};
use crate::rules::shared::confirmation::Confirmation;
use crate::rules::shared::deletes::may_delete;
use crate::rules::shared::failure::silence::Stage;
use crate::rules::shared::planned;
use crate::rules::shared::pod_writes::{self, MarkForm};
use crate::write::queue::retry::End;
use crate::write::queue::{Event, Write};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::profile::{CONFIRMATION_WAIT_MAX, REBOOT_GRACE, WRITE_TIMEOUT};
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::PodChange;
use detector_k8s::objects::{EventObject, Owner, Pod, WorkloadKind};

/// Interval at which all these pods are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A pod that has our deletion cost for so long has stayed. A ReplicaSet deletes its surplus within seconds.
const COST_LASTS: Duration = Duration::from_secs(30);

/// Delay from one steward to the next for returns. The third must still be in time.
const SETTLE_TURN: Duration = Duration::from_millis(300);

/// The kinds of the writes to these pods. One pod gets one at a time.
const KINDS: [WriteKind; 3] = [WriteKind::GiveBack, WriteKind::Mark, WriteKind::Delete];

/// Delay from one steward to the next for deletes. Each one marks the pods anew, which would stop the deletes of
/// another.
const DELETE_TURN: Duration = Duration::from_secs(10);

/// The pods of one node with our label.
#[derive(Debug, Default)]
struct NodeHandovers {
    subject: Option<MemberId>,
    pods: BTreeMap<String, Pod>,
    /// The state of the node, and since when this steward sees it.
    state: (NodeState, Instant),
    /// When this steward last saw the node fail, or first saw these pods.
    back_at: Instant,
    /// The boot that the observers heard at the last step, and the [`paused_boot`].
    heard: Option<BootId>,
    paused: Option<BootId>,
    /// The next step of each pod, and when it is due.
    next: BTreeMap<String, (NextStep, Instant)>,
    surplus: Surplus,
    confirmation: Option<Confirmation>,
    /// Since when no confirmation has found the node dead.
    unconfirmed_since: Option<Instant>,
    /// The returns that no Event about their Deployment has told yet: UID of the pod, and its incident.
    returns: BTreeMap<EventObject, Vec<(String, Incident)>>,
    /// When its next step is due.
    timer: Instant,
}

/// All pods with our label, by the name of their node.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    by_node: BTreeMap<String, NodeHandovers>,
    /// The nodes to check again.
    dirty: BTreeSet<String>,
    /// The nodes whose pods are being deleted, and since when. They share a budget, like those in the ledger.
    deleting: BTreeMap<String, Instant>,
    /// When all nodes are checked.
    check_at: Instant,
}

impl ClusterRule for Handovers {
    fn note(&mut self, change: Change<'_>, _: &Context) {
        match change {
            Change::HandedOverPod(pod) => self.handle_pod(pod.clone()),
            Change::HandedOverPodGone { node, uid } => self.handle_pod_gone(node, uid),
            Change::Slice(slice) => self.touch(|node| node.surplus.handle_slice(slice)),
            Change::Answered(member) => self.touch(|node| node.subject.unwrap_or_default() == member),
            Change::Node(..) | Change::NodeGone(_) | Change::Switched => {}
        }
    }

    fn step(&mut self, context: &mut Context) {
        let dirty = std::mem::take(&mut self.dirty);
        let checks_all = !self.by_node.is_empty() && context.now >= self.check_at;
        if checks_all {
            self.check_at = context.now + CHECK_INTERVAL;
        }
        self.deleting
            .retain(|_, since| context.now.since(*since) < BUDGET_KEPT);
        self.by_node.retain(|name, node| {
            if checks_all || dirty.contains(name) || node.has_news(context) || context.now >= node.timer {
                let has_place = self.deleting.contains_key(name)
                    || self.deleting.len() < budget::limit(context.mesh.size.members);
                if node.advance(name, has_place, context) {
                    self.deleting.entry(name.clone()).or_insert(context.now);
                }
                node.timer = context.take_timer();
            }
            !node.pods.is_empty() || !node.returns.is_empty() || node.surplus.is_open()
        });
        for node in self.by_node.values() {
            context.wake_at(node.timer.min(self.check_at));
        }
    }
}

impl Handovers {
    /// Handles a new state of a pod.
    fn handle_pod(&mut self, pod: Pod) {
        if pod.handover.is_none() && !pod.has_our_cost() {
            // Somebody else has set the label.
            self.handle_pod_gone(&pod.node, &pod.id.uid);
            return;
        }
        self.dirty.insert(pod.node.clone());
        let node = self.by_node.entry(pod.node.clone()).or_default();
        node.pods.insert(pod.id.uid.clone(), pod);
    }

    /// Handles that a pod was deleted or has lost our label.
    fn handle_pod_gone(&mut self, name: &str, uid: &str) {
        if let Some(node) = self.by_node.get_mut(name) {
            node.pods.remove(uid);
            self.dirty.insert(name.to_owned());
        }
    }

    /// Schedules the pods of these nodes to be checked.
    fn touch(&mut self, mut selects: impl FnMut(&mut NodeHandovers) -> bool) {
        let nodes = self.by_node.iter_mut();
        self.dirty
            .extend(nodes.filter_map(|(name, node)| selects(node).then(|| name.clone())));
    }
}

impl NodeHandovers {
    /// Whether the node has come back or has failed again since the last step. Neither can wait for the next check.
    fn has_news(&self, context: &Context) -> bool {
        let subject = self.subject.unwrap_or_default();
        (self.surplus.is_open() && is_failing(subject, context))
            || self.heard != context.verdicts.heard_boot(subject)
            || self.paused != paused_boot(subject, context)
    }

    /// Does what is due, but deletes pods only with `has_place`. Returns whether it uses that place.
    fn advance(&mut self, name: &str, has_place: bool, context: &mut Context) -> bool {
        if self
            .subject
            .is_none_or(|subject| context.nodes.get(subject).is_none())
        {
            self.subject = context.nodes.find(name);
        }
        let subject = self.subject.unwrap_or_default();
        if self.back_at == Instant(0) || is_failing(subject, context) {
            self.back_at = context.now;
        }
        let handovers = self.pods.values().filter_map(|pod| pod.handover.as_ref());
        let state = state_of(subject, handovers, self.back_at, context);
        if self.state.0 != state {
            self.state = (state, context.now);
            (self.confirmation, self.unconfirmed_since) = (None, None);
            self.next.retain(|_, (step, _)| {
                matches!(step, NextStep::Settle(_)) && matches!(state, NodeState::Recovered(_))
            });
        }
        let was_paused = self.paused.is_some();
        (self.heard, self.paused) = (
            context.verdicts.heard_boot(subject),
            paused_boot(subject, context),
        );
        if was_paused && self.paused.is_none() && self.pods.values().any(|pod| pod.handover.is_some()) {
            // Its old pods may not be able to serve after all.
            self.surplus.stop(context);
        }
        self.observe_confirmation(context);
        self.read_owners(subject, context);
        self.update_next_steps(subject, context);
        self.settle(name, subject, context);
        self.give_back(context);
        let is_deleting = has_place && self.delete(context);
        self.report_returns(name, context);
        is_deleting
    }

    fn observe_confirmation(&mut self, context: &mut Context) {
        let incident = self.pods.values().next().map(|pod| self.incident(pod, context));
        if let (Some(confirmation), Some(incident)) = (&mut self.confirmation, incident)
            && let Some(is_dead) = confirmation.observe(&incident, context)
        {
            self.unconfirmed_since = (!is_dead).then(|| self.unconfirmed_since.unwrap_or(context.now));
        }
    }

    /// Creates an Event about each Deployment whose pods have returned, when no other pod of the node is about to.
    fn report_returns(&mut self, name: &str, context: &mut Context) {
        let mut all = self.returns.values().flatten();
        if all.any(|(uid, incident)| {
            context
                .queue
                .is_in_flight(context.task(incident), WriteKind::GiveBack, uid)
        }) {
            return;
        }
        for (deployment, mut returns) in std::mem::take(&mut self.returns) {
            returns.retain(|(uid, incident)| {
                let last = context
                    .queue
                    .last(context.task(incident), WriteKind::GiveBack, uid);
                last.is_some_and(|last| last.end == End::Done)
            });
            if let Some((_, incident)) = returns.first() {
                let note = format!(
                    "{name} is back, and {} of its pods belong to their ReplicaSet again",
                    returns.len()
                );
                context.create_event(
                    incident,
                    Event::normal("PodsGivenBack", note)
                        .about(deployment)
                        .undoing(true),
                );
            }
        }
    }

    /// The incident of the handover, with the present boot of the node.
    fn incident(&self, pod: &Pod, context: &Context) -> Incident {
        let handover = pod.handover.as_ref();
        let id = handover.map_or(IncidentId(0), |handover| handover.incident);
        let boot = match self.state.0 {
            NodeState::Dead(boot) | NodeState::Heard(boot) | NodeState::Recovered(boot) => boot,
            NodeState::Other => BootId(0),
        };
        let mut incident = context.incident(id, self.subject.unwrap_or_default(), boot);
        incident.node.clone_from(&pod.node);
        incident
    }

    /// The time between two reads of an owner. While the node is dead, owners only tell which pods are unwanted. These go after
    /// 10 s, so each steward reads in its turn for deletes.
    fn reading_period(&self, context: &Context) -> Duration {
        match self.state.0 {
            NodeState::Dead(_) => DELETE_TURN * context.mesh.rank.saturating_add(1),
            NodeState::Heard(_) | NodeState::Recovered(_) | NodeState::Other => ANSWER_VALID,
        }
    }

    /// Reads the ReplicaSets that decide about these pods, as users may change them at any time. A settlement has its own reads.
    fn read_owners(&self, subject: MemberId, context: &mut Context) {
        let period = self.reading_period(context);
        // A settlement usually follows as soon as the ledger entry is revoked, and these reads would delay that write.
        let is_just_heard = self.heard.is_some() && !context.reached(self.state.1 + WRITE_TIMEOUT);
        let settled = if is_just_heard { self.heard } else { self.paused };
        for pod in self.pods.values() {
            let Some(handover) = pod
                .handover
                .as_ref()
                .filter(|handover| Some(handover.boot) != settled)
            else {
                continue;
            };
            let age = match self.state {
                (_, since) if is_starting_again(pod, subject, context) || is_living(subject, context) => {
                    ANSWER_VALID.min(context.now.since(since))
                }
                (NodeState::Recovered(_), _) => period,
                (NodeState::Dead(_), since) if context.reached(since + period) => period,
                _ => continue,
            };
            let (incident, of) = (self.incident(pod, context), context.now);
            PodOwner::of(&pod.id.namespace, &handover.owner, |read| {
                context.read(
                    read,
                    Fresh::Within { age, of },
                    Some(WriteKind::HandOver),
                    &incident,
                );
                outcome_as_of(read, of.before(ANSWER_VALID), context)
            });
        }
    }

    fn update_next_steps(&mut self, subject: MemberId, context: &Context) {
        let is_lost = context.nodes.get(subject).is_some_and(|node| node.is_lost);
        let dead_for = context.now.since(self.state.1);
        // Without an entry, this steward does not know yet whether the host announced a reboot.
        let entry = context.ledger.get(subject);
        let has_time = |reboots| {
            dead_for
                < if reboots {
                    REBOOT_GRACE
                } else {
                    KUBERNETES_NOTICES_AFTER
                }
        };
        let is_lost_for_good = is_lost && entry.is_some_and(|entry| !has_time(entry.reboot));
        // An earlier silence may have handed these pods over.
        let may_be_pause = dead_for + context.config.profile.window
            < Stage::GivenUp.silence(subject, context)
            && !planned::of(subject, context).is_shutdown();
        let state = self.state.0;
        let back_for = context.now.since(self.back_at);
        // The recovery of a flapping node takes minutes itself.
        let is_overdue = context.now.since(self.back_at.max(self.state.1)) >= LONGEST_WAIT;
        // No owner counts that was read long before this state began.
        let as_of = context.now.before(self.reading_period(context)).max(self.state.1);
        // None: the owner is not known now, so the last step stays.
        let next = |pod: &Pod| -> Option<Option<(NextStep, Duration)>> {
            let owner = |owner: &Owner| {
                PodOwner::of(&pod.id.namespace, owner, |read| {
                    outcome_as_of(read, as_of, context)
                })
            };
            let Some(handover) = &pod.handover else {
                return Some((!pod.terminating).then_some((NextStep::RemoveCost, COST_LASTS)));
            };
            let at_once = |step| Some(Some((step, Duration::ZERO)));
            if pod.terminating || (pod.finished && is_living(subject, context)) {
                // Otherwise the ReplicaSet could wait for its deletion for five minutes, and create nothing.
                return at_once(NextStep::GiveBackUnready);
            }
            if is_overdue && state != NodeState::Other {
                return at_once(NextStep::GiveBackUnready);
            }
            if Some(handover.boot) == self.paused {
                return at_once(NextStep::Settle(if handover.flaps {
                    Keep::Replacements
                } else {
                    Keep::Oldest
                }));
            }
            if is_living(subject, context) && owner(&handover.owner).is_some_and(|known| is_unwanted(&known))
            {
                return at_once(if pod.ready {
                    NextStep::Settle(Keep::Spread)
                } else {
                    NextStep::GiveBackUnready
                });
            }
            if is_starting_again(pod, subject, context)
                && owner(&handover.owner).is_some_and(|known| has_its_only_pod(&known))
            {
                // Its ReplicaSet deletes the pod that is not ready, so the two do not run side by side until the recovery.
                return at_once(NextStep::GiveBackUnready);
            }
            if matches!(state, NodeState::Heard(_) | NodeState::Other) {
                return Some(None);
            }
            let is_harmful = |is_so| is_so && dead_for >= CONFIRMATION_WAIT_MAX;
            let delete = (!may_be_pause).then_some((NextStep::Delete, Duration::ZERO));
            if matches!(state, NodeState::Dead(_)) && (is_lost_for_good || is_harmful(pod.has_balancer_gate))
            {
                return Some(delete);
            }
            let known = owner(&handover.owner).filter(|known| *known != PodOwner::Unreadable)?;
            Some(match state {
                NodeState::Dead(_) => delete.filter(|_| is_harmful(is_unwanted(&known))),
                NodeState::Recovered(_) => next_after_reboot(pod, &known, back_for),
                NodeState::Heard(_) | NodeState::Other => None,
            })
        };
        let mut old = std::mem::take(&mut self.next);
        for (uid, pod) in &self.pods {
            let old = old.remove(uid);
            let next = match next(pod) {
                None => old,
                Some(next) => next.map(|(step, wait)| {
                    let same = old.filter(|(old, _)| *old == step);
                    (
                        step,
                        same.map_or(Instant::NEVER, |(_, at)| at).min(context.now + wait),
                    )
                }),
            };
            if let Some(next) = next {
                self.next.insert(uid.clone(), next);
            }
        }
    }

    /// The pods whose next step is due for this steward, and whose last write has ended and had its pause.
    fn due(&self, context: &Context) -> Vec<(Pod, NextStep)> {
        let due = self.next.iter().filter(|(_, (step, due_at))| {
            let turn = match step {
                NextStep::Delete => DELETE_TURN,
                NextStep::RemoveCost => SLOW_TURN,
                NextStep::Settle(_) | NextStep::GiveBackUnready => SETTLE_TURN,
            };
            context.now >= *due_at + turn * context.mesh.rank
        });
        let due = due.filter_map(|(uid, (step, _))| Some((self.pods.get(uid)?.clone(), *step)));
        due.filter(|(pod, _)| {
            let incident = self.incident(pod, context);
            KINDS
                .iter()
                .all(|&kind| context.is_due(&incident, kind, &pod.id.uid))
        })
        .collect()
    }

    /// Continues the settlements of all pods that are due for one.
    fn settle(&mut self, name: &str, subject: MemberId, context: &mut Context) {
        if is_failing(subject, context) {
            return self.surplus.stop(context);
        }
        // The steward on this node has been cut off too, and its watches can lag for as long again.
        let turn = (SETTLE_TURN + context.slowness(2)) * context.mesh.rank_beside(name);
        let entry = context.ledger.get(subject);
        let has_revoked = entry.is_none_or(|entry| entry.steward == context.config.own);
        let mut pods = Vec::new();
        for (uid, (step, due_at)) in &self.next {
            if let (NextStep::Settle(keep), Some(pod)) = (step, self.pods.get(uid)) {
                let mut due_at = *due_at;
                if *keep != Keep::Spread {
                    context.mesh.returned_at.insert(subject, context.now);
                    if has_revoked {
                        // This steward may have waited for its turn already, to do that.
                        due_at = due_at.min(self.state.1);
                    }
                }
                pods.extend(context.reached(due_at + turn).then_some((pod, *keep)));
            }
        }
        let incident = pods
            .first()
            .map(|(pod, _)| self.incident(pod, context))
            .unwrap_or_default();
        for (pod, cost) in self.surplus.step(&pods, turn, &incident, context) {
            // The ReplicaSet would delete the replacements while the node falls silent again.
            if context.reached(context.verdict_expected_until(subject))
                && let Some(change) = PodChange::give_back(&pod, cost)
            {
                self.change(pod, change, context);
            }
        }
    }

    /// Undoes all changes of the pods that need no settlement.
    fn give_back(&mut self, context: &mut Context) {
        for (pod, step) in self.due(context) {
            if matches!(step, NextStep::GiveBackUnready | NextStep::RemoveCost)
                && let Some(change) = PodChange::undo(&pod)
            {
                self.change(pod, change, context);
            }
        }
    }

    fn change(&mut self, pod: Pod, change: PodChange, context: &mut Context) {
        let incident = &self.incident(&pod, context);
        // A pod that is being deleted returns in any case.
        let is_return = !pod.terminating && pod.handover.is_some();
        // The write may be repeated for seconds. Meanwhile nobody may reach the node any more.
        let verdict = context.verdicts.get(incident.subject);
        let unchanged =
            verdict.map(|(_, verdict)| incident.requires(RequiredVerdict::Exactly(verdict), Instant::NEVER));
        let call = Call::ChangePod {
            pod: pod.id.clone(),
            resource_version: pod.resource_version,
            change,
        };
        let mut write = Write::new(WriteKind::GiveBack, call).undoing(true);
        if is_return {
            if let Some(deployment) = pod.owner.filter(|owner| owner.is(WorkloadKind::Deployment)) {
                let deployment = EventObject::controller(pod.id.namespace.clone(), deployment);
                let returns = self.returns.entry(deployment).or_default();
                returns.retain(|(uid, _)| *uid != pod.id.uid);
                returns.push((pod.id.uid.clone(), incident.clone()));
            }
            let note = format!(
                "{} is back: this pod belongs to its ReplicaSet again",
                incident.node
            );
            write = write
                .only_if(unchanged)
                .then(Event::normal("GivenBack", note).about(EventObject::pod(pod.id)));
        }
        context.ensure(incident, write);
    }

    /// A pod as this steward's mark has left it, unless a delete has used that mark or the node's state has changed since.
    fn marked(&self, uid: &str, incident: &Incident, context: &Context) -> Option<Pod> {
        let last = |kind| context.queue.last(context.task(incident), kind, uid);
        let mark = last(WriteKind::Mark).filter(|mark| mark.moment.at >= self.state.1)?;
        let is_used = last(WriteKind::Delete).is_some_and(|delete| delete.moment > mark.moment);
        mark.written_pod().filter(|_| !is_used).cloned()
    }

    /// Marks the pods once more, waits for a confirmation, and deletes them. Returns whether it is at work.
    fn delete(&mut self, context: &mut Context) -> bool {
        let mut doomed = self.due(context);
        doomed.retain(|(_, step)| *step == NextStep::Delete);
        let Some((first, _)) = doomed.first() else {
            self.confirmation = None;
            return false;
        };
        let incident = self.incident(first, context);
        let is_given_up = |since: Instant| context.now.since(since) >= CONFIRMATION_GIVEN_UP;
        let is_left_alone =
            context.hold_of(incident.subject).is_some() || !context.enforces_on(incident.subject);
        if is_left_alone || self.unconfirmed_since.is_some_and(is_given_up) {
            // Kubernetes deletes these pods later.
            return false;
        }
        if !may_delete(incident.subject, context) {
            self.confirmation = None;
            return false;
        }
        let mut marked = Vec::new();
        for (pod, _) in &doomed {
            match self.marked(&pod.id.uid, &incident, context) {
                Some(pod) => marked.push(pod),
                None => pod_writes::mark(pod, MarkForm::Undoable, RequiredVerdict::Dead, &incident, context),
            }
        }
        if context.queue.is_writing(context.task(&incident), &KINDS) {
            return true;
        }
        let confirmation = self
            .confirmation
            .get_or_insert(Confirmation::new(WriteKind::Delete));
        let Some(not_after) = confirmation.step(true, &incident, context) else {
            return true;
        };
        self.confirmation = None;
        let may_be_late = context.has_kubernetes_noticed(incident.subject, self.state.1);
        for pod in marked {
            pod_writes::delete(&pod, may_be_late, not_after, &incident, context);
        }
        true
    }
}

/// Whether the observers or the API server hear the node, and no evacuation decides about its pods.
fn is_living(subject: MemberId, context: &Context) -> bool {
    context.verdicts.living_boot(subject, context.now).is_some() && !is_sick(subject, context)
}
