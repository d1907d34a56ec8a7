//! Brings one ReplicaSet back to the pods that it wants, when a node with handed-over pods is back.
//!
//! 1. A list shows its pods, and stewards [choose](surplus::choose) those that go. These get the lowest deletion cost, and the old
//!    pods that stay lose their marks.
//! 2. When kube-proxy knows all pods that stay, agents redraw for those that go. A pod without a `preStop` sleep would
//!    otherwise exit while it still gets connections.
//! 3. The old pods return to the ReplicaSet, which deletes the chosen ones. Stewards delete nothing on a living node.
//!
//! During the first step, agents redraw for the pod that is to *stay* if it will be the only one. Its clients thus change
//! sides at one moment, and not whenever kube-proxy learns of a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::decide::surplus::{self, Choice, Keep};
use crate::know::cache::Fresh;
use crate::model::task::{Incident, Moment};
use crate::rules::returns::handover_steps::heard_boot;
use crate::rules::returns::restore;
use crate::write::queue::Write;
use crate::write::queue::retry::End;
use detector_core::names;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::{CostChange, PodChange};
use detector_k8s::objects::{EndpointSlice, Pod, is_older};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

const KIND: WriteKind = WriteKind::GiveBack;

/// kube-proxy uses a pod so long after it has become ready. By default, it changes its rules once a second, and each change takes time.
const PROXY_SYNC: Duration = Duration::from_millis(1_500);

/// A return waits so long after the redraws have begun. By then, short requests to the pods that go have ended.
const LEAD: Duration = Duration::from_millis(300);

/// A return waits at most so long for a marked pod to be ready. Its kubelet removes a mark within 10 s, if no steward does.
const MARK_WAIT: Duration = Duration::from_secs(12);

/// The reads of one round.
pub(super) struct Round<'a> {
    pub(super) start: Moment,
    /// The list that has the pods of this ReplicaSet.
    pub(super) list: &'a Read,
    /// The delay of this steward. Those before it have done all that they can by then.
    pub(super) turn: Duration,
}

/// The work on one ReplicaSet.
#[derive(Debug, Default)]
pub(super) struct Settlement {
    /// The start of the last round whose reads are over.
    round: Option<Moment>,
    /// Its numbers of wanted and of ready pods. None: no round has succeeded.
    counts: Option<(u32, u32)>,
    /// Its pods in the last list, by their UIDs, with what the watches have shown since.
    pods: BTreeMap<String, Pod>,
    is_waiting: bool,
    /// UIDs of the pods that go, and of those that stay and that kube-proxy may not know yet.
    going: Vec<String>,
    newcomers: BTreeSet<String>,
    /// Since when a pod that stays has a mark, and since when none is waited for.
    marked_since: Option<Instant>,
    ready_at: Option<Instant>,
    /// When the clients leave the pods that go. None: not before the others are ready.
    switch_at: Option<Instant>,
    /// Since when this steward tells the agents. They join the lists of all stewards, so one that only follows would undo the switch.
    leads_since: Option<Instant>,
    /// Since when one of its pods is ending.
    ending_since: Option<Instant>,
    /// The last result of [`Self::avoided`].
    avoided: Vec<IpAddr>,
}

impl Settlement {
    /// Does what is due, and returns those of the `old` pods that return now, each with the change of its deletion cost.
    pub(super) fn step(
        &mut self,
        old: &[&Pod],
        keep: Keep,
        round: &Round<'_>,
        incident: &Incident,
        context: &mut Context,
    ) -> Vec<(Pod, CostChange)> {
        if round.turn.is_zero() {
            self.leads_since.get_or_insert(context.now);
        }
        if !self.read(old, round, incident, context) {
            // Without a choice, no pod should lack its traffic.
            self.restore(old, incident, context);
            return Vec::new();
        }
        for pod in old {
            if let Some(known) = self.pods.get_mut(&pod.id.uid)
                && is_older(&known.resource_version, &pod.resource_version)
            {
                known.clone_from(pod);
            }
        }
        let Some((replicas, _)) = self.counts else {
            return Vec::new();
        };
        let pods = std::mem::take(&mut self.pods);
        let is_old = |pod: &&Pod| pod.handover.is_some() && old.iter().any(|old| old.id == pod.id);
        let counted = pods.values().filter(|pod| !pod.terminating && !pod.finished);
        let (old, mut others): (Vec<_>, Vec<_>) = counted.partition(is_old);
        others.retain(|pod| pod.handover.is_none() || is_about_to_return(pod, context));
        let choice = surplus::choose(&old, &others, replicas, keep, &context.mesh.suspected_nodes());
        let is_due = !old.is_empty()
            && self.prepare(&choice, &old, round.turn, incident, context)
            && self.knows_all_marks(&pods, context);
        let cost = |pod: &Pod| cost_change(pod, self.going.contains(&pod.id.uid));
        let returning = old.iter().filter(|_| is_due);
        let returning = returning.map(|pod| (Pod::clone(pod), cost(pod))).collect();
        self.pods = pods;
        returning
    }

    /// Continues the reads of a round. Returns false if they have failed.
    fn read(&mut self, old: &[&Pod], round: &Round<'_>, incident: &Incident, context: &mut Context) -> bool {
        let set = old
            .first()
            .and_then(|pod| Some((pod.id.namespace.clone(), pod.own_controller()?)));
        let Some((namespace, set)) = set.filter(|_| self.round != Some(round.start)) else {
            return true;
        };
        let mut read = |read: &Read| context.read(read, Fresh::After(round.start), Some(KIND), incident);
        let name = set.name.clone();
        let counts = read(&Read::ReplicaSet { namespace, name }).map(|reading| match &reading.outcome {
            Outcome::Done(Answer::ReplicaSet(found)) if found.uid == set.uid => {
                Some((found.replicas, found.ready))
            }
            Outcome::Done(_) | Outcome::Missing => Some((0, 0)),
            _ => None,
        });
        // A replacement can take minutes, and a list costs the API server much more than one ReplicaSet.
        if self.is_waiting && counts.is_none_or(|counts| counts == self.counts) {
            self.round = counts.map(|_| round.start);
            return true;
        }
        let (Some(counts), Some(list)) = (counts, read(round.list)) else {
            return true;
        };
        self.round = Some(round.start);
        let (Some(counts), Some(pods)) = (counts, list.pods()) else {
            return false;
        };
        let is_of_set = |pod: &&Pod| pod.own_controller().is_some_and(|owner| owner.uid == set.uid);
        // The address of a pod that has been ending for long may soon belong to another.
        let is_recent = |pod: &&Pod| !pod.terminating || self.pods.contains_key(&pod.id.uid);
        let pods = pods.iter().filter(is_of_set).filter(is_recent);
        self.pods = pods.map(|pod| (pod.id.uid.clone(), pod.clone())).collect();
        self.counts = Some(counts);
        true
    }

    /// Whether the reads of this round are over.
    pub(super) fn has_read(&self, round: Moment) -> bool {
        self.round == Some(round)
    }

    /// Sends the writes that the return of the `old` pods needs, and returns whether it is due.
    fn prepare(
        &mut self,
        choice: &Choice<'_>,
        old: &[&Pod],
        turn: Duration,
        incident: &Incident,
        context: &mut Context,
    ) -> bool {
        let Choice { going, staying, .. } = choice;
        self.is_waiting = choice.awaits_replacement;
        self.going = going.iter().map(|pod| pod.id.uid.clone()).collect();
        let is_old = |pod: &Pod| old.iter().any(|old| old.id == pod.id);
        let (kept, others): (Vec<&Pod>, Vec<&Pod>) = staying.iter().partition(|pod| is_old(pod));
        self.restore(&kept, incident, context);
        let unready = others.iter().filter(|pod| !pod.ready);
        let newcomers = kept.iter().filter(|_| !self.is_waiting).chain(unready);
        self.newcomers.extend(newcomers.map(|pod| pod.id.uid.clone()));
        self.newcomers.retain(|uid| !self.going.contains(uid));

        // The ReplicaSet would delete a marked pod first.
        let has_mark = staying.iter().any(|pod| pod.works() && !pod.ready);
        self.marked_since = has_mark.then(|| self.marked_since.unwrap_or(context.now));
        let is_ready = !self.is_waiting
            && self
                .marked_since
                .is_none_or(|since| context.reached(since + MARK_WAIT));
        self.ready_at = is_ready.then(|| self.ready_at.unwrap_or(context.now));
        let has_clients = going.iter().any(|pod| pod.ready && has_endpoint(pod, context));
        let wait = |time, is_needed| {
            if has_clients && is_needed {
                time
            } else {
                Duration::ZERO
            }
        };
        // A pod that is ready in the first list may have become so only a moment before.
        self.switch_at = self.ready_at.map(|at| at + wait(PROXY_SYNC, !staying.is_empty()));
        if self.is_waiting {
            return false;
        }

        let mut have_costs = true;
        for pod in going.iter().filter(|pod| !is_old(pod)) {
            have_costs &= lower_cost(pod, incident, context);
        }
        let Some(switch_at) = self.switch_at else {
            return false;
        };
        if self.leads_since.is_none() && !context.reached(switch_at + turn) {
            return false;
        }
        let told_at = switch_at.max(*self.leads_since.get_or_insert(context.now));
        context.reached(switch_at) && context.reached(told_at + wait(LEAD, true)) && have_costs
    }

    /// False: the node of one of these pods has fallen silent, and the last list is too old to show its mark.
    fn knows_all_marks(&self, pods: &BTreeMap<String, Pod>, context: &mut Context) -> bool {
        let silent = context.mesh.suspected_nodes();
        let nodes = pods.values().filter(|pod| silent.contains(pod.node.as_str()));
        let nodes = nodes.filter_map(|pod| context.nodes.find(&pod.node));
        let marked_at = nodes.map(|node| context.verdict_expected_until(node)).max();
        marked_at.is_none_or(|at| context.reached(at) && self.round.is_some_and(|round| round.at > at))
    }

    fn restore(&mut self, pods: &[&Pod], incident: &Incident, context: &mut Context) {
        if let Some(boot) = heard_boot(incident.subject, context) {
            for pod in pods.iter().filter(|pod| pod.is_restorable_in(boot)) {
                if context.ensure(incident, restore::write(pod, boot, incident, context)) {
                    self.leads_since.get_or_insert(context.now);
                }
            }
        }
    }

    /// Takes in what an EndpointSlice shows of these pods. Returns whether that is new.
    pub(super) fn handle_slice(&mut self, slice: &EndpointSlice, node: &str) -> bool {
        let mut is_new = false;
        for endpoint in slice.endpoints.iter().flatten() {
            if let Some(pod) = endpoint.pod.as_ref().and_then(|uid| self.pods.get_mut(uid)) {
                let before = (pod.ready, pod.terminating, pod.addresses.len());
                // The watch of pods knows better about the old pods of this node.
                pod.ready |= endpoint.ready && (pod.handover.is_none() || pod.node != node);
                pod.terminating |= endpoint.ending;
                let addresses = endpoint
                    .addresses
                    .iter()
                    .filter(|address| !pod.addresses.contains(address));
                let addresses = Vec::from_iter(addresses.filter(|_| !pod.host_network).copied());
                pod.addresses.extend(addresses);
                is_new |= before != (pod.ready, pod.terminating, pod.addresses.len());
            }
        }
        is_new
    }

    /// Handles that no old pod is left, perhaps because another steward was faster.
    pub(super) fn finish(&mut self, now: Instant) {
        self.switch_at = Some(self.switch_at.unwrap_or(now).min(now));
    }

    /// The addresses that should get no new connections now. The pods of the `exempt` nodes are left alone.
    pub(super) fn avoided(&mut self, exempt: &BTreeSet<&str>, context: &Context) -> &[IpAddr] {
        let Some((replicas, _)) = self.counts.filter(|_| self.leads_since.is_some()) else {
            return &[];
        };
        let has_switched = self
            .switch_at
            .is_some_and(|at| self.newcomers.is_empty() || context.reached(at));
        let (ending, living): (Vec<&Pod>, Vec<&Pod>) = self.pods.values().partition(|pod| pod.terminating);
        self.ending_since = (!ending.is_empty()).then(|| self.ending_since.unwrap_or(context.now));
        let is_syncing = |since| replicas <= 1 && !context.reached(since + PROXY_SYNC);
        if self.ending_since.is_some_and(is_syncing)
            || living.is_empty()
            || (replicas == 0 && !self.avoided.is_empty())
        {
            // A rollout ends these pods one after the other. Until kube-proxy knows the new version, the clients stay where they are.
            return &self.avoided;
        }
        let going = self.going.iter().filter_map(|uid| self.pods.get(uid));
        let going = going.filter(|pod| has_switched || !pod.ready);
        let newcomers = self.newcomers.iter().filter_map(|uid| self.pods.get(uid));
        let newcomers = newcomers.filter(|_| replicas == 1 && !has_switched);
        // If the ReplicaSet has deleted another pod than the chosen one, that one must get its clients back.
        let spare = living.len().saturating_sub(replicas as usize);
        let chosen = going.filter(|pod| !pod.terminating).chain(newcomers).take(spare);
        let pods = chosen
            .chain(ending)
            .filter(|pod| is_in_scope(pod, exempt, context));
        self.avoided = pods.flat_map(|pod| &pod.addresses).copied().collect();
        &self.avoided
    }
}

/// Whether this handed-over pod returns in these same seconds, because its node was paused too.
fn is_about_to_return(pod: &Pod, context: &Context) -> bool {
    let node = context
        .nodes
        .find(&pod.node)
        .filter(|node| !context.is_evacuated(*node));
    let boot = node.and_then(|node| context.verdicts.heard_boot(node));
    (pod.handover.as_ref()).is_some_and(|handover| !handover.flaps && Some(handover.boot) == boot)
}

fn is_in_scope(pod: &Pod, exempt: &BTreeSet<&str>, context: &Context) -> bool {
    !pod.opted_out && !exempt.contains(pod.node.as_str()) && context.watches.is_open(&pod.id.namespace)
}

fn has_endpoint(pod: &Pod, context: &Context) -> bool {
    let mut endpoints = context
        .slices
        .on(&pod.node)
        .flat_map(|slice| slice.endpoints.iter().flatten());
    endpoints.any(|endpoint| endpoint.pod.as_ref() == Some(&pod.id.uid))
}

/// Gives our deletion cost to a pod of the ReplicaSet. Returns whether that is over.
///
/// No settlement takes it back, because that of another node may rely on it.
fn lower_cost(pod: &Pod, incident: &Incident, context: &mut Context) -> bool {
    let last = context.queue.last(context.task(incident), KIND, &pod.id.uid);
    let is_over = last.is_some_and(|last| matches!(last.end, End::Done | End::Missing | End::Refused));
    // A handed-over pod gets its cost when it returns.
    let is_needed = pod.handover.is_none() && cost_change(pod, true) != CostChange::None;
    if is_over || !is_needed || !is_in_scope(pod, &context.exempt_nodes(), context) {
        return true;
    }
    let call = Call::ChangePod {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        change: PodChange::LowerCost,
    };
    context.ensure(incident, Write::new(KIND, call).undoing(true));
    false
}

/// A pod without a node goes first in any case. A cost that the owner has set stays.
fn cost_change(pod: &Pod, goes: bool) -> CostChange {
    let is_free = pod
        .deletion_cost
        .as_deref()
        .is_none_or(|cost| cost == names::KEEP_COST);
    match goes {
        true if is_free && !pod.opted_out && !pod.node.is_empty() => CostChange::Lower,
        false if pod.has_our_cost() => CostChange::Remove,
        _ => CostChange::None,
    }
}
