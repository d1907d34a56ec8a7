//! The writes of the steward that the ledger names, in their order: taint, marks, endpoints, handovers, and after a confirmation
//! deletes and Leases.

use std::time::Duration;

use crate::context::Context;
use crate::know::group_wait::PATCHES_WAIT;
use crate::know::slices::LastEndpoints;
use crate::model::schedule::{BUDGET_KEPT, CONFIRMATION_GIVEN_UP};
use crate::rules::cold_start;
use crate::rules::remediation::effect;
use crate::rules::remediation::endpoints::{EndpointPatches, Patches};
use crate::rules::remediation::leases::NodeLeases;
use crate::rules::remediation::ownership::Activity;
use crate::rules::remediation::pods::NodePods;
use crate::rules::shared::confirmation::Confirmation;
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::failure::silence::{Shift, Stage};
use crate::rules::shared::planned::{self, Planned};
use crate::rules::shared::taints::{self, TaintChange};
use crate::write::queue::retry::End;
use detector_core::profile::CONFIRMATION_WAIT_MAX;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::ledger::{LedgerEntry, Progress};
use detector_k8s::objects::{Node, OwnTaint, TaintEffect};

/// Longest wait of a repeated patch before the start of the first confirmation, and after it.
const PATCH_PAUSE: Duration = Duration::from_millis(20);

/// This steward's work on a node since the ledger names it.
#[derive(Clone, Debug)]
pub(super) struct Work {
    since: Instant,
    /// Whether the taint was written for this death. One from an earlier death does not count, as its removal may
    /// still be on its way. While ours is [waived](cold_start), that of Kubernetes counts.
    pub(super) is_taint_written: bool,
    /// Whether a patch [waits for marks](Self::put_marks_first).
    pub(super) awaits_marks: bool,
    endpoints: EndpointPatches,
    pub(super) leases: NodeLeases,
    /// The confirmation, while one is due or valid.
    confirmation: Option<Confirmation>,
}

impl Work {
    pub(super) fn new(entry: &LedgerEntry, node: &FailedNode, context: &Context) -> Self {
        Self {
            since: context.now,
            // After a takeover, the entry says whether the other steward has got past the taint.
            is_taint_written: entry.progress >= Progress::Tainted
                && node.tainted_at().is_some()
                && context.nodes.has_taint(entry.subject, OwnTaint::Dead),
            awaits_marks: false,
            endpoints: EndpointPatches::new(context.now),
            leases: NodeLeases::Unread(None),
            confirmation: None,
        }
    }

    /// Takes in the end of the taint's write, and the result of a confirmation.
    pub(super) fn observe(&mut self, pods: &mut NodePods, node: &mut FailedNode, context: &mut Context) {
        let task = context.task(node.incident());
        let taint = context.queue.last(task, WriteKind::Taint, &node.incident().node);
        if let Some(taint) = taint.filter(|taint| taint.end == End::Done && !self.is_taint_written) {
            self.is_taint_written = true;
            node.handle_written_taint(taint.moment.at);
        }
        let incident = node.incident();
        // The first steward may have set the taint, and lost the race for the ledger.
        self.is_taint_written |=
            node.has_new_taint(context) && !taints::is_busy(OwnTaint::Dead, incident, context);
        if cold_start::is_waived(incident.subject, context) {
            context.queue.cancel(task, |kind, _| kind == WriteKind::Taint);
            self.is_taint_written = context.nodes.get(incident.subject).is_some_and(Node::is_unready);
        }
        let confirmation = self.confirmation.as_mut().filter(|_| node.is_dead());
        let Some(is_dead) = confirmation.and_then(|confirmation| confirmation.observe(incident, context))
        else {
            return;
        };
        node.handle_confirmation(is_dead, context.now);
        let has_lasted = |since| context.now.since(since) >= CONFIRMATION_GIVEN_UP;
        if node.unconfirmed_since().is_some_and(has_lasted) && node.is_given_up() {
            // The verdict has stood for so long that marks are right, although no delete is.
            node.confirm();
            self.leases.give_up();
            pods.leave_to_kubernetes(node, context);
        }
    }

    /// Writes what is missing, and returns what this steward is doing then.
    pub(super) fn step(
        &mut self,
        pods: &mut NodePods,
        patches: &mut Patches,
        node: &mut FailedNode,
        context: &mut Context,
    ) -> Activity {
        if node.is_dead() && context.outage.gone.contains_key(&node.subject()) {
            // A silence that has outlasted the wait at the API server is no gap.
            node.confirm();
            if !context.outage.is_small() {
                node.handle_confirmation(true, context.now);
            }
        }
        self.write(pods, patches, node, context);
        if node.is_dead() && !context.nodes.is_reserved(node.subject()) {
            self.leases.read(node.incident(), context);
        }
        let was_confirmed = node.is_confirmed();
        self.confirm(pods, node, context);
        if node.is_confirmed() && !was_confirmed {
            self.write(pods, patches, node, context);
        }
        self.activity(pods, node, context)
    }

    fn activity(&self, pods: &NodePods, node: &FailedNode, context: &Context) -> Activity {
        let is_waiting = if self.is_taint_written {
            pods.is_waiting(node, context)
        } else {
            context.reached(self.since + BUDGET_KEPT)
        };
        if self.confirmation.is_some() && node.unconfirmed_since().is_some() {
            Activity::Failing
        } else if is_waiting {
            Activity::Waiting
        } else {
            Activity::Working
        }
    }

    /// Sends the patches, the taint, the handovers and the marks that are due.
    fn write(
        &mut self,
        pods: &mut NodePods,
        patches: &mut Patches,
        node: &FailedNode,
        context: &mut Context,
    ) {
        let mut spared = spared_endpoints(node, context);
        let is_drained = matches!(
            planned::of(node.subject(), context),
            Planned::Cordoned | Planned::Removal
        );
        if is_drained && !node.is_given_up() {
            // A drain may evict a pod that is not ready, whatever its disruption budget says. Patches and redraws suffice.
            spared
                .pods
                .extend(pods.facts.listed().iter().map(|pod| pod.id.uid.clone()));
        }
        self.awaits_marks = self.put_marks_first(&mut spared, pods, node, context);
        let is_lost = context
            .nodes
            .get(node.subject())
            .is_some_and(|object| object.is_lost);
        // The kubelet of a leaving node may undo our marks. The pods of a lost one have the marks of Kubernetes.
        if !is_lost && (node.is_leaving() || self.awaits_marks || !pods.are_marked()) {
            self.endpoints.prolong(context.now);
        }
        // The work on the pods repeats failed reads, but it starts only after the taint.
        let must_list = !self.is_taint_written;
        self.endpoints
            .note_facts(&mut pods.facts, must_list, node.incident(), context);
        let may_repeat = node.is_confirmed() || !self.are_patches_paused(node, context);
        if context.reached(
            context
                .turn
                .group_wait
                .patches
                .min(node.group_wait_end(PATCHES_WAIT, context)),
        ) {
            let due = self
                .endpoints
                .due(&spared.slices, pods, may_repeat, node.incident(), context);
            if due.is_empty()
                && !self.awaits_marks
                && !context
                    .queue
                    .is_writing(context.task(node.incident()), &[WriteKind::Slice])
            {
                pods.handle_patched(node, context);
            }
            patches.add(due, node.incident());
        }
        let change = effect::due_change(node, context);
        let is_too_soft = change == TaintChange::Add
            && context.nodes.effect(node.subject(), OwnTaint::Dead) == Some(TaintEffect::Soft);
        if (!self.is_taint_written || is_too_soft) && !cold_start::is_waived(node.subject(), context) {
            // Without the taint, Kubernetes would assign replacement pods to the dead node.
            taints::write((OwnTaint::Dead, change), None, node.incident(), context);
        }
        if self.may_change_pods(node, context) {
            pods.step(&spared.pods, node, context);
        }
    }

    /// Marks need only the taint. Once the pods are given up, it must be hard too.
    fn may_change_pods(&self, node: &FailedNode, context: &Context) -> bool {
        self.is_taint_written && (!node.is_given_up() || taints::allows_moves(node, context))
    }

    /// Spares the EndpointSlices that wait for the marks of their pods, and returns whether there are any. Kubernetes undoes the
    /// patch for an unmarked pod when it sees the mark of another pod of that Service, or after 1 s. A webhook's slice
    /// does not wait, because the marks may hang in that webhook. Nor does a slice whose patch was undone.
    fn put_marks_first(
        &self,
        spared: &mut LastEndpoints,
        pods: &NodePods,
        node: &FailedNode,
        context: &Context,
    ) -> bool {
        let (name, before) = (&node.incident().node, spared.slices.len());
        let (awaiting, task) = (
            pods.awaiting_marks(self.since, context),
            context.task(node.incident()),
        );
        for slice in context.slices.on(name) {
            let mut uids = slice
                .endpoints
                .iter()
                .flatten()
                .filter_map(|endpoint| endpoint.pod.as_deref());
            let key = (slice.namespace.clone(), slice.name.clone());
            if uids.any(|uid| awaiting.contains(uid) && !spared.pods.contains(uid))
                && !context.webhooks.are_served_by(slice)
                && context
                    .queue
                    .last(task, WriteKind::Slice, &format!("{}/{}", key.0, key.1))
                    .is_none()
            {
                spared.slices.insert(key);
            }
        }
        spared.slices.len() > before
    }

    /// When the confirmation starts that ends a gap. Its wait counts from the taint, unless that keeps failing.
    fn first_confirmation_due(&self, node: &FailedNode, context: &Context) -> Instant {
        if self.is_taint_written {
            node.confirmation_due(&context.config.profile)
        } else {
            self.since + CONFIRMATION_WAIT_MAX
        }
    }

    /// Whether repeated patches wait for the result of the first confirmation. In `lan`, Kubernetes undoes the first
    /// patches at that very moment, and new ones would cost a host that is just back another second.
    fn are_patches_paused(&self, node: &FailedNode, context: &Context) -> bool {
        let due = self.first_confirmation_due(node, context);
        context.now >= due.before(PATCH_PAUSE) && !context.reached(due + PATCH_PAUSE)
    }

    /// Runs a confirmation if marks, deletes or Leases wait for one. After it, deletes the pods and releases the Leases.
    fn confirm(&mut self, pods: &mut NodePods, node: &mut FailedNode, context: &mut Context) {
        let now = context.now;
        let may_delete = self.may_change_pods(node, context) && pods.may_delete(node, context);
        let may_vacate = self.leases.may_vacate(node, context);
        let is_first = !node.is_confirmed() && context.reached(self.first_confirmation_due(node, context));
        if !node.is_dead() || !(is_first || may_delete || may_vacate) {
            // The deletes follow the marks, and can use the same confirmation.
            let is_useless = |confirmation: &mut Confirmation| !node.is_dead() || !confirmation.is_valid(now);
            if self.confirmation.take_if(is_useless).is_some() {
                context.stop_reading(node.incident(), |_, write| write == Some(WriteKind::Delete));
            }
            return;
        }
        let confirmation = self
            .confirmation
            .get_or_insert_with(|| Confirmation::new(WriteKind::Delete));
        if confirmation.has_found_dead() {
            // The answer of a slow API server is too old for a delete, but not for a mark.
            node.confirm();
        }
        if let Some(not_after) = confirmation.step(true, node.incident(), context) {
            if may_vacate {
                self.leases.vacate(not_after, node.incident(), context);
            }
            if may_delete {
                pods.delete(not_after, node, context);
            }
        }
    }
}

/// The endpoints that stay in their Services: they may still serve clients that have no others, or that are tied to them.
fn spared_endpoints(node: &FailedNode, context: &Context) -> LastEndpoints {
    if !node.may_serve() {
        return LastEndpoints::default();
    }
    let (name, slices) = (&node.incident().node, &context.slices);
    let mut spared = context.last_endpoints(node.incident());
    for slice in slices.on(name) {
        let is_tied = node.stage() < Stage::of(Shift::Removal, slices.tie_of(slice));
        if is_tied || (node.is_leaving() && slices.routing_of(slice).is_node_local) {
            spared.add(slice, name);
        }
    }
    spared
}
