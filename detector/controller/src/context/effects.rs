//! The one layer between the rules and the cluster. It withholds their effects in a *dry run*: in mode `observe`, during a
//! pause, and on a node outside `enforce-nodes`. The rules run as ever.
//!
//! | Effect | In a dry run |
//! |---|---|
//! | A write | It is recorded and answered at once. The [overlay](crate::know::overlay) of its member shows the result. |
//! | A list for the agents | It is not sent, and one that they have is taken back. |
//! | The arming of a gate | The gate only counts, and its guards are not asked for votes. |
//! | A replacement | None comes, so nothing waits for it, and it leaves no history. |
//!
//! **Undoing never stops.** A write that [takes back](Write::undoing) a real one is sent in a dry run too, and so is the list of
//! surplus pods that goes with it.
//!
//! **No withheld write causes a real one.** `nodes` and `ledger` show each member with its overlay, so a rule that looks at other
//! members filters them, for example with [`Context::has_taint_for`].
//!
//! When a dry run ends, its results are dropped, and the rules about its nodes start again.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::context::Context;
use crate::know::ledger::history::Visit;
use crate::know::ledger::store::{LedgerCall, LedgerChange, LedgerNews};
use crate::know::overlay::Shadow;
use crate::know::sick::SickNode;
use crate::know::slices::SliceKey;
use crate::model::api::{Command, RequestId};
use crate::model::task::{Incident, RuleId};
use crate::write::agent_lists::AgentList;
use crate::write::queue::{Delivery, Event, Level, Pending, Purpose, Write};
use detector_core::identity::MemberId;
use detector_core::judge::JudgeRequest;
use detector_core::message::refusal_list::{ListKind, RefusedAddress};
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::reachable_condition;
use detector_k8s::objects::ledger::LedgerEntry;
use detector_k8s::objects::{EventObject, Node, OwnTaint};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// Only nodes in the same batch can share a write: a withheld one must not take a real one with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Batch(bool);

/// What rules call.
impl Context {
    /// Sends a write, unless the same one is in flight or waits for its retry. Returns whether it does.
    pub(crate) fn ensure(&mut self, incident: &Incident, write: Write) -> bool {
        let mut all = std::iter::once(incident).chain(&write.others);
        let is_dry_run = all.any(|incident| self.is_dry_run_on(incident.subject));
        let later = self
            .queue
            .ensure(self.task(incident), incident, write, is_dry_run, self.now);
        later.inspect(|&at| self.wake_at(at)).is_none()
    }

    pub(crate) fn batch_of(&self, member: MemberId) -> Batch {
        Batch(self.is_dry_run_on(member))
    }

    /// Creates an Event.
    pub(crate) fn create_event(&mut self, incident: &Incident, event: Event) {
        if event.level == Level::Alarm {
            self.alarm(format!("{}: {}", incident.node, event.note));
        }
        let node = || {
            self.nodes
                .get(incident.subject)
                .map(|node| EventObject::node(&node.name, &node.uid))
        };
        let Some(object) = event.object.or_else(node) else {
            return;
        };
        let call = Call::Event {
            object,
            warning: event.level != Level::Normal,
            reason: event.reason,
            note: event.note,
            at_ms: self.wall_ms(self.now),
        };
        let delivery = Delivery::of(event.undoes, self.is_dry_run_on(incident.subject));
        self.queue
            .send(incident, (call, None), Purpose::Event, delivery, self.now);
    }

    /// The Node of this incident, as the present rule has left it.
    pub(crate) fn node_of(&self, incident: &Incident) -> Option<Cow<'_, Node>> {
        let mut node = Cow::Borrowed(self.nodes.get(incident.subject)?);
        if self.is_dry_run_on(incident.subject) {
            if let Some(shadow) = self.shadow(incident) {
                shadow.show_on(node.to_mut());
            }
            if let Some(gate) = &mut node.to_mut().gate {
                gate.terms.mode = Mode::Enforce;
            }
        }
        Some(node)
    }

    /// Tells the agents these addresses, if they have changed or must be renewed.
    pub(crate) fn tell_agents(
        &mut self,
        kind: ListKind,
        incident: &Incident,
        mut addresses: Vec<RefusedAddress>,
    ) {
        if kind == ListKind::Surplus {
            addresses = self
                .lists
                .join_surplus((incident.subject, self.turn.rule), addresses);
        }
        let list = AgentList {
            kind,
            incident: incident.clone(),
            addresses,
            is_sent: kind == ListKind::Surplus || !self.is_dry_run_on(incident.subject),
        };
        let renew_at = self.lists.set(list, &mut self.queue, self.now);
        self.wake_at(renew_at);
    }

    /// Forgets the lists of a remediation that is over.
    pub(crate) fn forget_lists(&mut self, member: MemberId) {
        self.lists.forget_death(member);
    }

    /// Whether the present rule has patched this endpoint in a dry run, so that the EndpointSlice does not show it.
    pub(crate) fn is_patched(&self, incident: &Incident, slice: &SliceKey, position: usize) -> bool {
        let patched = self.shadow(incident).and_then(|shadow| shadow.patched.get(slice));
        patched.is_some_and(|positions| positions.contains(&position))
    }

    fn shadow(&self, incident: &Incident) -> Option<&Shadow> {
        let overlay = self.nodes.overlays.get(&incident.subject)?;
        overlay.shadows.get(&self.turn.rule)
    }

    /// Whether the rules about this member see the overlays of others. They do not if that could cause a real write: the member
    /// is in no dry run, or it has a real label `withdrawn`, which is removed when others are in trouble.
    pub(super) fn sees_overlays(&self, viewer: MemberId) -> bool {
        self.is_dry_run_on(viewer) && !self.nodes.get(viewer).is_some_and(|node| node.is_withdrawn)
    }

    /// Whether another member has this taint, as the rules about `viewer` may see it.
    pub(crate) fn has_taint_for(&self, viewer: MemberId, other: MemberId, own: OwnTaint) -> bool {
        if self.sees_overlays(viewer) {
            return self.nodes.has_taint(other, own);
        }
        let real = self.nodes.get(other);
        real.is_some_and(|node| own.effect_in(&node.taints).is_some())
    }

    /// Sends a request to the judge. Lists and votes have methods of their own.
    pub(crate) fn ask(&mut self, mut request: JudgeRequest) {
        if let JudgeRequest::SendGateNotices(notices) = &mut request {
            for (_, notice) in notices
                .iter_mut()
                .filter(|(member, _)| self.is_dry_run_on(*member))
            {
                notice.mode = Mode::Observe;
            }
        }
        self.queue.commands.push_back(Command::Ask(request));
    }

    /// Asks the guards of a gate for their votes. Returns true if none is needed, because the commit will be withheld.
    pub(crate) fn ask_guards(&mut self, node: &Node, incident: &Incident) -> bool {
        let is_dry_run = self.is_dry_run_on(incident.subject);
        if !is_dry_run {
            let (node, boot) = (node.gate_state(), incident.boot);
            self.ask(JudgeRequest::ProveGate { node, boot });
        }
        is_dry_run
    }

    /// Takes the key of a member out of the roster. That concerns only the mesh, so it is never withheld.
    pub(crate) fn retire(&mut self, member: MemberId) {
        self.queue.commands.push_back(Command::Retire(member));
    }

    /// Whether the budget allows this entry of the ledger.
    pub(crate) fn has_budget_for(&self, entry: &LedgerEntry) -> bool {
        self.ledger
            .allows(&self.mesh.size, entry, self.is_dry_run_on(entry.subject))
    }

    /// Whether the taints of this member count for the limit on the taint `degraded`. Withheld ones do not count for real ones.
    pub(crate) fn is_taint_counted(&self, member: MemberId) -> bool {
        self.is_dry_run() || !self.is_dry_run_on(member)
    }

    /// Renews an entry at this time, so that the stewards that see it do not take over.
    pub(crate) fn renew_entry(&mut self, entry: &LedgerEntry, at: Instant) {
        if !self.is_dry_run_on(entry.subject) && self.reached(at) {
            let mut renewed = entry.clone();
            renewed.renew();
            self.ledger.queue(entry.subject, LedgerChange::Put(renewed));
        }
    }

    /// Adds the visit of a workload to this member to the history.
    pub(crate) fn store_visit(&mut self, member: MemberId, visit: Visit) {
        if !self.is_dry_run_on(member) {
            self.ledger.history.put(visit, self.now);
        }
    }

    /// Shows a sick node to the evacuations of the others. A withheld evacuation neither delays nor allows a real one.
    pub(crate) fn store_sick_node(&mut self, member: MemberId, mut node: SickNode) {
        node.has_turn &= !self.is_dry_run_on(member);
        node.evacuated_at = node.evacuated_at.filter(|_| self.is_taint_counted(member));
        self.sick.insert(member, node);
    }

    /// Whether Kubernetes will start replacements for the pods that a rule moves from this node. No shadow can stand in for them.
    pub(crate) fn expects_replacements(&self, member: MemberId) -> bool {
        !self.is_dry_run_on(member)
    }

    /// Whether stewards may take new steps. A rule asks if it would otherwise record the same step again and again.
    pub(crate) fn enforces(&self) -> bool {
        !self.is_dry_run()
    }

    /// The same for one node.
    pub(crate) fn enforces_on(&self, member: MemberId) -> bool {
        !self.is_dry_run_on(member)
    }

    /// The nodes whose pods the work on another node must not touch: they are only observed, protected, or have opted out.
    pub(crate) fn exempt_nodes(&self) -> BTreeSet<&str> {
        let nodes = self.nodes.iter().map(|(_, node)| node);
        let exempt = nodes.filter(|node| node.is_observed || node.spared.is_some());
        exempt.map(|node| node.name.as_str()).collect()
    }

    /// Whether an option leaves out this node, but something that a steward has written about it is still there. Stewards
    /// undo it, and add nothing.
    pub(crate) fn is_left_out(&self, subject: MemberId) -> bool {
        let node = self.nodes.get(subject);
        node.is_some_and(|node| node.is_observed) && !self.is_dry_run_on(subject)
    }
}

/// What only the loop calls.
impl Context {
    /// Whether writes are only recorded: in mode `observe`, and during a pause.
    pub(crate) fn is_dry_run(&self) -> bool {
        self.config.settings.mode == Mode::Observe || self.verdicts.is_paused()
    }

    /// Whether writes about this node are only recorded: in a dry run, and if an option limits the remediation to other
    /// nodes. What a steward has already written is undone in any case.
    pub(crate) fn is_dry_run_on(&self, subject: MemberId) -> bool {
        let is_observed = self.nodes.get(subject).is_some_and(|node| {
            let is_tainted = [OwnTaint::Dead, OwnTaint::Degraded]
                .iter()
                .any(|own| node.own_taint(*own).is_some());
            node.is_observed && !is_tainted
        });
        self.is_dry_run() || (is_observed && !self.ledger.has_written(subject))
    }

    /// Sends a call of the ledger.
    pub(crate) fn call_ledger(&mut self, call: Call, purpose: LedgerCall, delivery: Delivery) {
        self.queue.send(
            &Incident::default(),
            (call, None),
            Purpose::Ledger(purpose),
            delivery,
            self.now,
        );
    }

    /// Takes back the lists of the nodes whose dry run has begun, whether their rules run or not.
    pub(crate) fn take_back_lists(&mut self) {
        let lists = self
            .lists
            .sent()
            .filter(|list| list.kind != ListKind::Surplus && self.is_dry_run_on(list.incident.subject));
        for list in Vec::from_iter(lists.cloned()) {
            self.tell_agents(list.kind, &list.incident, list.addresses);
        }
    }

    /// Notes the result of a rule's withheld write, and returns its answer.
    pub(crate) fn apply_dry_run(&mut self, id: RequestId, call: &Call) -> Answer {
        let Some(Pending {
            purpose: Purpose::Write {
                task, kind, others, ..
            },
            incident,
            is_cancelled,
            ..
        }) = self.queue.pending(id)
        else {
            return Answer::Nothing;
        };
        match call {
            Call::Taints { taints, .. } => {
                let written: &[OwnTaint] = match kind {
                    WriteKind::DegradedTaint | WriteKind::DegradedUntaint => {
                        &[OwnTaint::Degraded, OwnTaint::Evacuation]
                    }
                    _ => &[OwnTaint::Dead],
                };
                self.nodes.note_withheld_taints(task.subject, written, taints);
            }
            Call::Condition { verdict, .. } => {
                let (reason, _) = reachable_condition(*verdict);
                self.nodes.overlays.entry(task.subject).or_default().reachable = Some(reason);
            }
            _ if *is_cancelled => {}
            Call::Slice {
                namespace,
                name,
                endpoints,
                ..
            } => {
                for task in task.and_for(others) {
                    let patched = self
                        .nodes
                        .shadow_mut(task)
                        .patched
                        .entry((namespace.clone(), name.clone()));
                    patched.or_default().extend(endpoints.keys());
                }
            }
            // A remediation keeps the result for each pod itself. The other rules about a node look again in each round.
            _ if matches!(task.rule, RuleId::Node(_)) => {
                let listed = match self.cache.last(&Read::pods_on(&incident.node)) {
                    Some(Outcome::Done(Answer::Pods(pods))) => &pods[..],
                    _ => &[],
                };
                return self.nodes.shadow_mut(*task).apply(call, listed);
            }
            _ => {}
        }
        Answer::Nothing
    }

    /// Notes withheld changes of the ledger, as if they had been written.
    pub(crate) fn withhold_entries(
        &mut self,
        changes: impl IntoIterator<Item = (MemberId, LedgerChange)>,
    ) -> LedgerNews {
        let mut news = LedgerNews {
            is_new: true,
            ..LedgerNews::default()
        };
        for (subject, change) in changes {
            self.nodes.overlays.entry(subject).or_default().entry = change.entry().cloned();
            news.written.extend(change.entry().cloned());
        }
        news
    }

    /// Prepares a real write of the ledger during a dry run, if a queued change undoes a real entry. Returns whether one does.
    /// The other changes are decided again after that write.
    pub(crate) fn keep_only_undoing(&mut self) -> bool {
        let mut undoing = self.ledger.members_queued();
        undoing.retain(|&subject| self.ledger.is_undoing(subject));
        if undoing.is_empty() {
            return false;
        }
        self.ledger.take_queued(|subject| !undoing.contains(&subject));
        // A withheld entry would hide the result.
        self.withhold_entries(undoing.into_iter().map(|subject| (subject, LedgerChange::Remove)));
        self.ledger.show(&self.nodes.overlays);
        true
    }

    /// Drops the withheld patches of an EndpointSlice that has changed.
    pub(crate) fn forget_patches(&mut self, slice: &SliceKey) {
        let overlays = self.nodes.overlays.values_mut();
        for shadow in overlays.flat_map(|overlay| overlay.shadows.values_mut()) {
            shadow.patched.remove(slice);
        }
    }

    /// The members with results of a dry run whose writes are real by now, as another steward has written about them.
    pub(crate) fn ended_dry_runs(&self) -> Vec<MemberId> {
        let members = self.nodes.overlays.keys().copied();
        members.filter(|&subject| !self.is_dry_run_on(subject)).collect()
    }

    /// Drops the results of a dry run about these members, and the changes of the ledger that rest on them.
    pub(crate) fn forget_dry_run(&mut self, selects: impl Fn(MemberId) -> bool) {
        self.nodes.overlays.retain(|&subject, _| !selects(subject));
        self.ledger.take_queued(selects);
        self.ledger.show(&self.nodes.overlays);
    }
}
