//! `Context` holds everything that the parts of the remediation share: settings, the roster, stores of API
//! objects, calls in flight, and the output. Each part gets it with each call. No part keeps a copy.
//!
//! In a dry run, a write is only recorded and counts as done at once, so the remediation continues as if it were real.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};

use crate::api::{Command, Precondition, Request, RequestId, RequiredVerdict};
use crate::cache::{Cache, Fresh, Reader};
use crate::decide::candidates::Candidates;
use crate::decide::policy::hold_of_node;
use crate::incident::{CANCELLED, IncidentRecord, SCHEMA, Step};
use crate::ledger::budget::ClusterSize;
use crate::ledger::store::LedgerStore;
use crate::purpose::{NodeCall, Purpose, TaintChange};
use crate::schedule;
use crate::settings::Config;
use crate::stalls::{CallEnd, STALL_AFTER, StallChange, Stalls};
use crate::stores::nodes::Nodes;
use crate::stores::slices::{LastEndpoints, SliceIndex};
use crate::stores::verdicts::Verdicts;
use crate::stores::webhooks::Webhooks;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeRequest;
use detector_core::mode::Mode;
use detector_core::profile::{OBSERVERS, WRITE_TIMEOUT};
use detector_core::roster::{Member, Roster, StewardEntry};
use detector_core::time::{Instant, Wall};
use detector_core::verdict::Hold;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::reachable_condition;
use detector_k8s::http;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{EventObject, Node, OwnTaint, Taint};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Why a call has failed whose precondition ended while a try had no answer.
const NO_ANSWER: &str = "no answer in time";

/// One suspicion and all that follows, and the node that it is about. Each call and each record belongs to
/// one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Incident {
    /// 0: a call or record without an incident.
    pub(super) id: IncidentId,
    pub(super) subject: MemberId,
    pub(super) boot: BootId,
    /// Name of the Node.
    pub(super) node: String,
}

impl Incident {
    /// For calls and records that concern no single node.
    pub(super) const fn none() -> Self {
        Self {
            id: IncidentId(0),
            subject: MemberId(0),
            boot: BootId(0),
            node: String::new(),
        }
    }

    /// Creates a precondition: this node must have the given verdict.
    pub(super) const fn guard(&self, standing: RequiredVerdict, not_after: Instant) -> Precondition {
        Precondition {
            subject: self.subject,
            boot: self.boot,
            standing,
            not_after,
        }
    }
}

/// A call that has not ended yet.
#[derive(Debug)]
pub(super) struct PendingCall {
    pub(super) id: RequestId,
    pub(super) incident: Incident,
    pub(super) purpose: Purpose,
    /// Name of the object, for logs.
    object: String,
    sent_at: Instant,
    /// Whether the part that asked has cancelled it, and expects no answer.
    pub(super) is_cancelled: bool,
}

/// Everything that the parts share.
pub(super) struct Context {
    pub(super) config: Config,
    /// Time of the current input.
    pub(super) now: Instant,
    /// Until then, verdicts may date from before a pause of this steward.
    pub(super) stale_until: Instant,
    wall: Wall,
    pub(super) members: BTreeMap<MemberId, Member>,
    /// Addresses of all Nodes.
    pub(super) node_addresses: BTreeSet<IpAddr>,
    pub(super) size: ClusterSize,
    stewards: Vec<StewardEntry>,
    /// Rank of this steward in the takeover order.
    pub(super) rank: u32,
    /// The members that are suspected or worse, each with the time of its suspicion or verdict.
    pub(super) suspected: Vec<(MemberId, Instant)>,
    pub(super) verdicts: Verdicts,
    pub(super) nodes: Nodes,
    pub(super) slices: SliceIndex,
    pub(super) cache: Cache,
    pub(super) webhooks: Webhooks,
    pub(super) ledger: LedgerStore,
    pub(super) stalls: Stalls,
    last_call: RequestId,
    /// The last call that has been found without an answer for [`STALL_AFTER`].
    last_overdue: RequestId,
    pub(super) pending: BTreeMap<RequestId, PendingCall>,
    pub(super) dry_run_writes: Vec<(RequestId, Call)>,
    draws: u64,
    commands: VecDeque<Command>,
}

impl Context {
    pub(super) fn new(config: Config, wall: Wall) -> Self {
        Self {
            config,
            now: wall.at,
            stale_until: Instant(0),
            wall,
            members: BTreeMap::new(),
            node_addresses: BTreeSet::new(),
            size: ClusterSize::default(),
            stewards: Vec::new(),
            rank: u32::MAX,
            suspected: Vec::new(),
            verdicts: Verdicts::default(),
            nodes: Nodes::default(),
            slices: SliceIndex::default(),
            cache: Cache::default(),
            webhooks: Webhooks::default(),
            ledger: LedgerStore::default(),
            stalls: Stalls::default(),
            last_call: RequestId(0),
            last_overdue: RequestId(0),
            pending: BTreeMap::new(),
            dry_run_writes: Vec::new(),
            draws: 0,
            commands: VecDeque::new(),
        }
    }

    /// Takes a new reading of both clocks.
    pub(super) const fn set_wall(&mut self, wall: Wall) {
        self.wall = wall;
    }

    /// The date and time at `at`, in ms since the epoch.
    pub(super) fn wall_ms(&self, at: Instant) -> u64 {
        self.wall.ms_of(at)
    }

    /// Handles a change of members or stewards.
    pub(super) fn set_roster(&mut self, roster: &Roster) {
        self.members.clone_from(&roster.members);
        self.stewards.clone_from(&roster.stewards);
        let addresses = roster.members.values().flat_map(|member| &member.addresses);
        self.node_addresses = addresses.copied().collect();
        self.size = ClusterSize {
            members: roster.members.len(),
            zones: BTreeMap::new(),
        };
        for member in roster.members.values() {
            *self.size.zones.entry(member.zone.clone()).or_default() += 1;
        }
        let members = &self.members;
        self.verdicts.keep(|subject| members.contains_key(&subject));
    }

    /// Stores the members that are suspected or worse, and calculates the rank of this steward.
    pub(super) fn set_suspected(&mut self, suspected: impl Iterator<Item = (MemberId, Instant)>) {
        self.suspected = suspected.collect();
        self.rank = schedule::takeover_rank(self.config.own, &self.stewards, &self.suspected_nodes());
    }

    fn suspected_nodes(&self) -> BTreeSet<&str> {
        let members = self
            .suspected
            .iter()
            .filter_map(|(subject, _)| self.members.get(subject));
        members.map(|member| member.name.as_str()).collect()
    }

    /// The endpoints of this node that are the last ones of their Services. An endpoint on a node that is suspected or
    /// still in the ledger is no substitute, as a write may be about to take it away too.
    pub(super) fn last_endpoints(&self, node: &str) -> LastEndpoints {
        let mut doubtful = self.suspected_nodes();
        doubtful.extend(self.ledger.entries().iter().map(|entry| entry.node.as_str()));
        self.slices.last_on(node, &doubtful)
    }

    /// The time for a timer. Times up to now need none, as this turn does what is due.
    pub(super) fn timer(&self, at: Instant) -> Instant {
        if at > self.now { at } else { Instant::NEVER }
    }

    /// The earliest [`Self::timer`] for these times.
    pub(super) fn first_timer(&self, times: impl IntoIterator<Item = Instant>) -> Instant {
        times
            .into_iter()
            .map(|at| self.timer(at))
            .min()
            .unwrap_or(Instant::NEVER)
    }

    /// Whether the Node is deleted, and the roster does not contain it any more. Then nothing can recover.
    pub(super) fn is_gone(&self, subject: MemberId) -> bool {
        let is_known = self.members.contains_key(&subject) || self.nodes.get(subject).is_some();
        !self.members.is_empty() && !is_known
    }

    /// The members whose pods have had their remediation, and that Kubernetes does not hear either.
    pub(super) fn lost_members(&self) -> impl Iterator<Item = MemberId> {
        let done = self.ledger.entries().iter();
        let done = done.filter(|entry| match entry.progress {
            // Writes that fail are repeated for minutes in this state.
            Progress::Deleted => !entry.deaf,
            progress => progress == Progress::Done,
        });
        let is_lost = |subject: MemberId| self.nodes.get(subject).is_some_and(|node| node.is_lost);
        done.map(|entry| entry.subject)
            .filter(move |&subject| is_lost(subject))
    }

    /// Whether lost members are missing in the quorum that judged this node. They may be back before Kubernetes shows
    /// it, and hear the node. So its pods are deleted only if Kubernetes does not hear it either.
    pub(super) fn is_quorum_reduced(&self, subject: MemberId) -> bool {
        let with_key = self.members.values().filter(|member| member.key.is_some());
        with_key.count() <= OBSERVERS
            && self.nodes.get(subject).is_some_and(|node| !node.is_lost)
            && self.lost_members().any(|lost| lost != subject)
    }

    /// Whether no steward in the roster would remove our taint from a fenced host.
    pub(super) fn do_all_stewards_keep_fences(&self) -> bool {
        !self.stewards.is_empty() && self.stewards.iter().all(|steward| steward.id.keeps_fences())
    }

    /// Whether each steward in the roster would delete a pod that another one has set to `Failed`.
    pub(super) fn do_all_stewards_finish_failed_pods(&self) -> bool {
        let mut stewards = self.stewards.iter();
        stewards.all(|steward| steward.id.finishes_failed_pods())
    }

    /// Why this steward does not act on this node.
    pub(super) fn hold_of(&self, subject: MemberId) -> Option<Hold> {
        let member = self.members.get(&subject)?;
        if member.name == self.config.own_node {
            return Some(Hold::OwnNode);
        }
        self.hold_of_node(subject)
    }

    /// Why all stewards leave this node alone. Before its Node is known, the roster decides.
    pub(super) fn hold_of_node(&self, subject: MemberId) -> Option<Hold> {
        let Some(node) = self.nodes.get(subject) else {
            let member = self.members.get(&subject)?;
            return member.control_plane.then_some(Hold::ControlPlane);
        };
        hold_of_node(node, self.config.settings.force.as_ref())
            .or_else(|| self.is_left_out(subject).then_some(Hold::OptedOut))
    }

    /// Creates an incident. Its node is named as far as the name is known.
    pub(super) fn incident(&self, id: IncidentId, subject: MemberId, boot: BootId) -> Incident {
        let node = self.nodes.get(subject).map(|node| &node.name);
        let member = || self.members.get(&subject).map(|member| &member.name);
        let in_ledger = || self.ledger.get(subject).map(|entry| &entry.node);
        Incident {
            id,
            subject,
            boot,
            node: node
                .or_else(member)
                .or_else(in_ledger)
                .cloned()
                .unwrap_or_default(),
        }
    }

    /// Sends a call. In a dry run, a write is only recorded.
    pub(super) fn send(
        &mut self,
        incident: &Incident,
        guard: Option<Precondition>,
        call: Call,
        purpose: impl Into<Purpose>,
    ) {
        let purpose = purpose.into();
        self.last_call.0 += 1;
        let id = self.last_call;
        let is_dry_run = match purpose {
            _ if !call.is_write() => false,
            // These pods were handed over for real.
            Purpose::EndHandover(_) => self.is_dry_run(),
            _ => self.is_dry_run_on(incident.subject),
        };
        let object = call.object_name();
        if let Some(write) = purpose.write_kind() {
            let step = Step::Decided {
                write,
                object: object.clone(),
                enforced: !is_dry_run,
            };
            self.record(incident, step, self.now);
        }
        if is_dry_run {
            self.dry_run_writes.push((id, call.clone()));
        }
        if let Call::Read(Read::Node { .. }) = call {
            self.nodes.start_reading(incident.subject);
        }
        let request = Request {
            id,
            incident: incident.id,
            guard,
            call,
        };
        self.commands.push_back(if is_dry_run {
            Command::DryRun(request)
        } else {
            Command::Call(request)
        });
        let pending = PendingCall {
            id,
            incident: incident.clone(),
            purpose,
            object,
            sent_at: self.now,
            is_cancelled: false,
        };
        self.pending.insert(id, pending);
    }

    /// Cancels those calls of the remediation of a node that `selects` chooses. Their end is still recorded.
    pub(super) fn cancel(&mut self, subject: MemberId, selects: impl Fn(&NodeCall) -> bool) {
        for (&id, pending) in &mut self.pending {
            if pending.incident.subject == subject
                && matches!(&pending.purpose, Purpose::Node(call) if selects(call))
                && !std::mem::replace(&mut pending.is_cancelled, true)
            {
                self.commands.push_back(Command::Cancel(id));
            }
        }
    }

    /// Cancels this call of the remediation of a node, if it has had no answer for long. Returns whether it does.
    pub(super) fn cancel_hanging(&mut self, subject: MemberId, call: &NodeCall) -> bool {
        let hangs = self.pending.values().any(|pending| {
            pending.incident.subject == subject
                && matches!(&pending.purpose, Purpose::Node(sent) if sent == call)
                && !pending.is_cancelled
                && self.now >= pending.sent_at + WRITE_TIMEOUT
        });
        if hangs {
            self.cancel(subject, |sent| sent == call);
        }
        hangs
    }

    /// Whether Kubernetes has noticed this death of a node, too.
    pub(super) fn has_kubernetes_noticed(&self, subject: MemberId, dead_since: Instant) -> bool {
        self.now >= dead_since + schedule::KUBERNETES_NOTICES_AFTER
            && self.nodes.get(subject).is_some_and(|node| node.is_lost)
    }

    /// Handles that the API server was restored from a backup.
    pub(super) fn handle_restored_api(&mut self) {
        self.nodes.handle_restored_api();
        self.cache.clear();
        self.ledger.read_again();
    }

    /// The last call so far.
    pub(super) const fn last_call(&self) -> RequestId {
        self.last_call
    }

    /// The outcome of a read, if the cache has one that is fresh enough. Otherwise a request is on its way, and the reader
    /// runs again when it has ended.
    pub(super) fn read(
        &mut self,
        read: &Read,
        fresh: Fresh,
        reader: Reader,
        incident: &Incident,
    ) -> Option<Outcome> {
        if let Some(outcome) = self.cache.get(read, fresh) {
            return Some(outcome.clone());
        }
        let waiter = (incident.subject, reader);
        if !self.cache.join(read, fresh, waiter) {
            self.send(
                incident,
                None,
                Call::Read(read.clone()),
                Purpose::Cached(read.clone(), reader),
            );
            self.cache.start(read.clone(), self.last_call, waiter);
        }
        None
    }

    /// Cancels the reads for which only this reader waits.
    pub(super) fn stop_reading(&mut self, subject: MemberId, reader: Reader) {
        for id in self.cache.leave((subject, reader)) {
            if let Some(pending) = self.pending.get_mut(&id) {
                pending.is_cancelled = true;
                self.commands.push_back(Command::Cancel(id));
            }
        }
    }

    /// Cancels all calls and reads of the remediation of a node.
    pub(super) fn cancel_all(&mut self, subject: MemberId) {
        self.cancel(subject, |_| true);
        self.stop_reading(subject, Reader::Pods);
        self.stop_reading(subject, Reader::Force);
    }

    /// The Nodes on which replacements for the pods of this one could run. None: its own Node is not known.
    pub(super) fn candidates(&self, subject: MemberId) -> Option<Candidates<'_>> {
        Candidates::new(subject, &self.nodes, &self.verdicts)
    }

    /// Takes a call that has ended, and records how a write ended.
    pub(super) fn end_call(&mut self, id: RequestId, tries: u32, outcome: &Outcome) -> Option<PendingCall> {
        let pending = self.pending.remove(&id)?;
        let end = match outcome {
            Outcome::Done(_) | Outcome::Missing => Some(CallEnd::Over),
            _ if pending.is_cancelled => None,
            Outcome::Conflict => Some(CallEnd::Conflict),
            Outcome::Refused(reason) | Outcome::GaveUp(reason) => Some(CallEnd::Failed(reason.clone())),
            Outcome::Stale => (tries > 0).then(|| CallEnd::Failed(NO_ANSWER.to_owned())),
        };
        let is_repetition = pending.purpose.blocks().zip(end).is_some_and(|(write, end)| {
            self.stalls.note(
                &pending.incident,
                (write, &pending.object),
                end,
                (pending.sent_at, self.now),
            )
        });
        if let Some(write) = pending.purpose.write_kind() {
            let object = pending.object.clone();
            let step = match outcome {
                Outcome::Done(_) => Step::Written { write, object, tries },
                other => Step::Failed {
                    write,
                    object,
                    reason: match other {
                        _ if pending.is_cancelled => CANCELLED.to_owned(),
                        // The API server may have executed a try, so the record must not say that there was none.
                        Outcome::Stale if tries > 0 => NO_ANSWER.to_owned(),
                        _ => other.describe(),
                    },
                },
            };
            self.record(&pending.incident, step, self.now);
            if let Outcome::GaveUp(reason) | Outcome::Refused(reason) = outcome
                && !is_repetition
            {
                self.alarm(format!("{write:?} of {} failed: {reason}", pending.object));
            }
        }
        Some(pending)
    }

    /// Records that a write has arrived, although this steward has no answer that says so.
    pub(super) fn record_unanswered(&mut self, incident: &Incident, write: WriteKind, object: String) {
        self.stalls
            .note(incident, (write, &object), CallEnd::Over, (self.now, self.now));
        self.record(
            incident,
            Step::Written {
                write,
                object,
                tries: 1,
            },
            self.now,
        );
    }

    /// When [`Self::report_stalls`] has something to do.
    pub(super) fn stalls_due(&self) -> Instant {
        let oldest = self
            .pending
            .range((Excluded(self.last_overdue), Unbounded))
            .next();
        let overdue_at = oldest.map_or(Instant::NEVER, |(_, call)| call.sent_at + STALL_AFTER);
        overdue_at.min(self.stalls.deadline())
    }

    /// Records the start and the end of each stall. The start also gets an alarm and an Event.
    pub(super) fn report_stalls(&mut self) {
        let unseen = self.pending.range((Excluded(self.last_overdue), Unbounded));
        for (&id, call) in unseen.take_while(|(_, call)| self.now >= call.sent_at + STALL_AFTER) {
            self.last_overdue = id;
            if let Some(write) = call.purpose.blocks().filter(|_| !call.is_cancelled) {
                self.stalls.note(
                    &call.incident,
                    (write, &call.object),
                    CallEnd::Overdue,
                    (call.sent_at, self.now),
                );
            }
        }
        for StallChange {
            incident,
            write,
            reason,
        } in self.stalls.take_changes(self.now)
        {
            if let Some(reason) = &reason {
                let note = format!("the step {write:?} makes no progress: {reason}");
                self.alarm(format!("{}: {note}", incident.node));
                self.create_event(&incident, true, "RemediationStalled", note);
            }
            self.record(&incident, Step::Stalled { write, reason }, self.now);
        }
    }

    /// Adds this taint of ours to the Node, or writes it anew. Returns false if the Node is not known.
    pub(super) fn add_taint(&mut self, incident: &Incident, own: OwnTaint) -> bool {
        let Some(node) = self.nodes.get(incident.subject) else {
            return false;
        };
        let standing = match own {
            OwnTaint::Dead => RequiredVerdict::NeedsRemediation,
            OwnTaint::Degraded => RequiredVerdict::StartsNoPod,
        };
        let mut taints = own.add_to(&node.taints, incident.id);
        // Only a write that changes the Node gives it a new version, and so stops a removal that is still on its way.
        if taints == node.taints
            && let Some(taint) = taints.last_mut()
        {
            taint.time_added = Some(http::time(self.wall_ms(self.now)));
        }
        let call = write_taints(node, taints);
        let guard = incident.guard(standing, Instant::NEVER);
        self.send(incident, Some(guard), call, taint_purpose(own, TaintChange::Add));
        true
    }

    /// Removes this taint of ours from the Node. Returns false if the Node is not known.
    pub(super) fn remove_taint(&mut self, incident: &Incident, own: OwnTaint) -> bool {
        let Some(node) = self.nodes.get(incident.subject) else {
            return false;
        };
        let standing = match own {
            OwnTaint::Dead => RequiredVerdict::Back,
            OwnTaint::Degraded => RequiredVerdict::StartsPods,
        };
        let call = write_taints(node, own.remove_from(&node.taints));
        if let Some(taint) = node
            .own_taint(own)
            .filter(|_| self.is_dry_run_on(incident.subject))
        {
            // The mode has changed from `enforce` to `observe`, or there is a pause. Without this alarm,
            // nobody would notice that the node never gets new pods.
            let (name, key) = (&node.name, &taint.key);
            let alarm = format!(
                "{name} is back and still has our taint; this steward writes nothing, so remove it: kubectl taint node {name} {key}-"
            );
            self.alarm(alarm);
        }
        let guard = incident.guard(standing, Instant::NEVER);
        self.send(
            incident,
            Some(guard),
            call,
            taint_purpose(own, TaintChange::Remove),
        );
        true
    }

    /// Creates an Event about the Node.
    pub(super) fn create_event(
        &mut self,
        incident: &Incident,
        warning: bool,
        reason: &'static str,
        note: String,
    ) {
        if let Some(node) = self.nodes.get(incident.subject) {
            let object = EventObject::node(&node.name, &node.uid);
            self.create_event_about(object, incident, warning, reason, note);
        }
    }

    /// Creates an Event about this object.
    pub(super) fn create_event_about(
        &mut self,
        object: EventObject,
        incident: &Incident,
        warning: bool,
        reason: &'static str,
        note: String,
    ) {
        let call = Call::Event {
            object,
            warning,
            reason,
            note,
            at_ms: self.wall_ms(self.now),
        };
        self.send(incident, None, call, Purpose::Event);
    }

    /// Records why nothing is done about a node. The first steward also creates an Event with this note.
    pub(super) fn report_hold(&mut self, incident: &Incident, hold: Hold, note: String) {
        self.record(incident, Step::Held { hold }, self.now);
        if self.rank == 0 {
            self.create_event(incident, true, "RemediationHeld", note);
        }
    }

    /// Writes a record to the incident log.
    pub(super) fn record(&mut self, incident: &Incident, step: Step, at: Instant) {
        self.commands.push_back(Command::Record(IncidentRecord {
            v: SCHEMA,
            incident: incident.id,
            node: incident.node.clone(),
            boot: incident.boot,
            steward: self.config.own_node.clone(),
            at_us: at.0 / 1_000,
            wall_ms: self.wall_ms(at),
            step,
        }));
    }

    /// Tells the operator that something is broken.
    pub(super) fn alarm(&mut self, text: String) {
        self.commands.push_back(Command::Alarm(text));
    }

    /// Sends a request to the judge.
    pub(super) fn ask(&mut self, request: JudgeRequest) {
        self.commands.push_back(Command::Ask(request));
    }

    /// Takes the next command.
    pub(super) fn take_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }

    /// Returns a random number. It is never 0 and never repeats.
    pub(super) fn nonce(&mut self) -> u64 {
        self.draws += 1;
        // SplitMix64: each draw from one seed gives a different number.
        let mut value = (self.config.seed).wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (value ^ (value >> 31)).max(1)
    }

    /// Whether writes are only recorded: in mode `observe`, and during a pause.
    pub(super) fn is_dry_run(&self) -> bool {
        self.config.settings.mode == Mode::Observe || self.verdicts.is_paused()
    }

    /// Whether writes about this node are only recorded: in a dry run, and if an option limits the remediation to other
    /// nodes. What a steward has already written is undone in any case.
    pub(super) fn is_dry_run_on(&self, subject: MemberId) -> bool {
        let is_observed = self.nodes.get(subject).is_some_and(|node| {
            let is_tainted = [OwnTaint::Dead, OwnTaint::Degraded]
                .iter()
                .any(|own| node.own_taint(*own).is_some());
            node.is_observed && !is_tainted
        });
        self.is_dry_run() || (is_observed && !self.ledger.has_written(subject))
    }

    /// Whether an option leaves out this node, but something that a steward has written about it is still there. Stewards
    /// undo it, and add nothing.
    pub(super) fn is_left_out(&self, subject: MemberId) -> bool {
        let node = self.nodes.get(subject);
        node.is_some_and(|node| node.is_observed) && !self.is_dry_run_on(subject)
    }

    /// The members with results of a dry run whose writes are real by now, as another steward has written about them.
    pub(super) fn ended_dry_runs(&self) -> BTreeSet<MemberId> {
        let members = self.nodes.members_in_dry_run();
        let members = members.chain(self.ledger.members_in_dry_run());
        members.filter(|&subject| !self.is_dry_run_on(subject)).collect()
    }

    /// Takes the writes that a dry run has only recorded.
    pub(super) fn take_dry_run_writes(&mut self) -> Vec<(RequestId, Call)> {
        std::mem::take(&mut self.dry_run_writes)
    }

    /// Ends a write of a dry run, as if the API server had done it. From now on, the stores show its result.
    /// The ledger has its own method for this: [`crate::ledger::store::LedgerStore::handle_dry_run`].
    pub(super) fn end_dry_run_write(&mut self, id: RequestId, call: &Call) -> Option<PendingCall> {
        let pending = self.pending.remove(&id)?;
        let subject = pending.incident.subject;
        match call {
            Call::Taints { taints, .. } => {
                let is_degraded = matches!(pending.purpose, Purpose::DegradedTaint(_));
                let own = if is_degraded {
                    OwnTaint::Degraded
                } else {
                    OwnTaint::Dead
                };
                self.nodes
                    .note_dry_run_taint(subject, own, taints.iter().any(|taint| own.is(taint)));
            }
            Call::Condition { verdict, .. } => {
                let (reason, _) = reachable_condition(*verdict);
                self.nodes.note_dry_run_condition(subject, reason);
            }
            Call::Slice {
                namespace,
                name,
                positions,
                ..
            } => {
                self.slices
                    .note_dry_run(&(namespace.clone(), name.clone()), positions);
            }
            // No store shows the result of the others.
            _ => {}
        }
        Some(pending)
    }

    /// Drops the results of a dry run about one node. The labels of the node, or the options, have changed.
    pub(super) fn forget_dry_run_on(&mut self, subject: MemberId) {
        self.nodes.forget_dry_run_on(subject);
        self.slices.forget_dry_run();
        self.ledger.forget_dry_run_on(subject);
    }

    /// Drops all results of a dry run.
    pub(super) fn forget_dry_run(&mut self) {
        self.nodes.forget_dry_run();
        self.slices.forget_dry_run();
        self.ledger.forget_dry_run();
    }
}

const fn taint_purpose(own: OwnTaint, change: TaintChange) -> Purpose {
    match own {
        OwnTaint::Dead => Purpose::Node(NodeCall::Taint(change)),
        OwnTaint::Degraded => Purpose::DegradedTaint(change),
    }
}

/// A write of the whole list of taints. The API server refuses it if the Node has changed since it was read.
fn write_taints(node: &Node, taints: Vec<Taint>) -> Call {
    Call::Taints {
        node: node.name.clone(),
        uid: node.uid.clone(),
        resource_version: node.resource_version.clone(),
        taints,
    }
}
