//! [`Context`] is all that a rule gets with each step: what this steward knows, its reads and its timer. Whatever the rule does
//! to the cluster passes [`effects`].

mod effects;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::decide::candidates::Candidates;
use crate::decide::policy::why_spared;
use crate::know::cache::{Cache, Fresh, Reading};
use crate::know::group_wait::GroupWait;
use crate::know::ledger::budget::DegradedLimit;
use crate::know::ledger::store::LedgerStore;
use crate::know::mesh::Mesh;
use crate::know::nodes::Nodes;
use crate::know::outage::Outage;
use crate::know::pace::Pace;
use crate::know::priorities::Priorities;
use crate::know::sick::SickNodes;
use crate::know::slices::{LastEndpoints, SliceIndex};
use crate::know::verdicts::Verdicts;
use crate::know::watches::Watches;
use crate::know::webhooks::Webhooks;
use crate::model::api::Command;
use crate::model::incident::Step;
use crate::model::schedule;
use crate::model::settings::Config;
use crate::model::task::{Incident, Moment, RuleId, Task};
use crate::write::agent_lists::AgentLists;
use crate::write::queue::{Delivery, Event, Purpose, Queue};
use detector_core::agent::alive::Announcement;
use detector_core::caps::CapCounts;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeEvent;
use detector_core::move_after::{MoveAfter, Pauses};
use detector_core::time::{Instant, Wall};
use detector_core::verdict::Hold;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{EndpointSlice, OwnTaint};
use detector_k8s::read::Read;

/// Everything that the rules share.
pub(crate) struct Context {
    pub(crate) config: Config,
    /// Time of the current input.
    pub(crate) now: Instant,
    pub(crate) turn: Turn,

    // From the roster and the judge.
    pub(crate) mesh: Mesh,
    pub(crate) verdicts: Verdicts,
    pub(crate) outage: Outage,
    pub(crate) sick: SickNodes,

    // From the API server.
    pub(crate) nodes: Nodes,
    pub(crate) slices: SliceIndex,
    pub(crate) watches: Watches,
    pub(crate) webhooks: Webhooks,
    pub(crate) priorities: Priorities,
    pub(crate) ledger: LedgerStore,
    pub(crate) pauses: Pauses,
    pub(crate) cache: Cache,

    // What this steward has done.
    pub(crate) queue: Queue,
    pub(crate) pace: Pace,
    pub(crate) counts: Counts,
    lists: AgentLists,
}

/// What the rules and their loop tell each other.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// The rule that runs now.
    rule: RuleId,
    /// The earliest time that a rule has waited for since [`Context::take_timer`].
    timer: Cell<Instant>,
    /// The event of the judge, if that is the current input.
    pub(crate) judge_event: Option<JudgeEvent>,
    /// The announcements that rules have found, and that are not handled yet.
    pub(crate) announced: Vec<(MemberId, Announcement)>,
    /// The degraded nodes, if they were counted in this turn.
    pub(crate) degraded: Option<DegradedLimit>,
    pub(crate) group_wait: GroupWait,
    /// Whether a rule about the cluster has found something that all remediations must look at.
    pub(crate) has_news: bool,
}

/// What the rules have counted.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) caps: CapCounts,
    /// The pods that dead nodes keep from running elsewhere.
    pub(crate) unreplaced_pods: usize,
    nonces: u64,
}

impl Context {
    pub(crate) fn new(config: Config, wall: Wall) -> Self {
        Self {
            queue: Queue::new(config.own_node.clone(), wall),
            mesh: Mesh::new(config.own),
            config,
            now: wall.at,
            turn: Turn {
                timer: Cell::new(Instant::NEVER),
                ..Turn::default()
            },
            verdicts: Verdicts::default(),
            outage: Outage::default(),
            sick: SickNodes::default(),
            nodes: Nodes::default(),
            slices: SliceIndex::default(),
            watches: Watches::default(),
            webhooks: Webhooks::default(),
            priorities: Priorities::default(),
            ledger: LedgerStore::default(),
            pauses: Pauses::default(),
            cache: Cache::default(),
            pace: Pace::default(),
            counts: Counts::default(),
            lists: AgentLists::default(),
        }
    }

    /// The date and time at `at`, in ms since the epoch.
    pub(crate) fn wall_ms(&self, at: Instant) -> u64 {
        self.queue.wall.ms_of(at)
    }

    /// Whether a firewall may keep this steward from the others. It then only ends its own remediations, because its verdicts
    /// are no reason to undo the work of stewards that see more.
    pub(crate) fn is_cut_off(&self) -> bool {
        !self.reached(self.mesh.cut_off_until(&self.config.own_node))
    }

    /// Whether this member may live on the larger side of a split, until Kubernetes has lost it too. Its traffic shifts, but only
    /// the most urgent of its pods are replaced.
    pub(crate) fn is_outnumbered_by(&self, member: MemberId) -> bool {
        !self.reached(self.outage.outnumbered_until())
            && self.nodes.get(member).is_some_and(|node| !node.is_lost)
    }

    /// The nodes that are suspected or still in the ledger, as the rules about `viewer` may see it. A pod there is no substitute
    /// for another, as a write may be about to take it away too.
    pub(crate) fn doubtful_nodes(&self, viewer: MemberId) -> BTreeSet<&str> {
        let mut doubtful = self.mesh.suspected_nodes();
        let entries = &self.ledger.basis(self.sees_overlays(viewer)).entries;
        doubtful.extend(entries.iter().map(|entry| entry.node.as_str()));
        doubtful
    }

    /// Learns the ranges of the pods from the addresses in an EndpointSlice.
    pub(crate) fn learn_pod_ranges(&mut self, slice: &EndpointSlice) {
        for endpoint in slice.endpoints.iter().flatten() {
            let addresses = endpoint.addresses.iter();
            for address in addresses.filter(|address| !self.mesh.node_addresses.contains(address)) {
                self.config
                    .settings
                    .pod_ranges
                    .learn_from(&endpoint.node, *address);
            }
        }
    }

    /// Whether agents may be told about this address. A pod with `hostNetwork` has that of its Node.
    pub(crate) fn is_of_pod(&self, address: IpAddr) -> bool {
        self.config.settings.pod_ranges.covers(address) && !self.mesh.node_addresses.contains(&address)
    }

    /// The endpoints of this incident's node that are the last ones of their Services.
    pub(crate) fn last_endpoints(&self, incident: &Incident) -> LastEndpoints {
        self.slices
            .last_on(&incident.node, &self.doubtful_nodes(incident.subject))
    }

    /// Until when the verdict on the newest suspicion of this member is to be expected, unless it waits for a report.
    pub(crate) fn verdict_expected_until(&self, subject: MemberId) -> Instant {
        let suspected_at = self.mesh.suspected_at.get(&subject);
        suspected_at.map_or(Instant(0), |at| {
            *at + self.config.profile.window + schedule::VERDICT_SPREAD
        })
    }

    /// The silence after which the pods of this member are given up.
    pub(crate) fn move_after(&self, subject: MemberId) -> MoveAfter {
        let node = self.nodes.get(subject);
        let (name, floor) = node.map_or(("", None), |node| (node.name.as_str(), node.floor));
        MoveAfter::of(self.config.settings.move_after, name, floor, &self.pauses)
    }

    /// The time that a slow API server adds to a wait for this number of calls in a row.
    pub(crate) fn slowness(&self, calls: u32) -> Duration {
        schedule::slowness(self.queue.latency.at(self.now)) * calls
    }

    /// Runs a step of this rule.
    pub(crate) fn run<T>(&mut self, rule: RuleId, step: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.turn.rule, rule);
        let result = step(self);
        self.turn.rule = outer;
        result
    }

    /// The work of the present rule on the node of this incident.
    pub(crate) const fn task(&self, incident: &Incident) -> Task {
        let (subject, rule) = (incident.subject, self.turn.rule);
        Task { subject, rule }
    }

    /// Whether this time has come. If it has not, the rule runs again when it does.
    pub(crate) fn reached(&self, at: Instant) -> bool {
        self.wake_at(at);
        self.now >= at
    }

    /// Lets the rule run again at this time, if that is in the future.
    pub(crate) fn wake_at(&self, at: Instant) {
        if at > self.now {
            self.turn.timer.set(self.turn.timer.get().min(at));
        }
    }

    /// When the steps since the last call must run again.
    pub(crate) fn take_timer(&self) -> Instant {
        self.turn.timer.replace(Instant::NEVER)
    }

    /// Now, and after all calls so far.
    pub(crate) const fn moment(&self) -> Moment {
        self.queue.moment(self.now)
    }

    /// Whether the roster has this member, and the watch its Node.
    pub(crate) fn is_known(&self, member: MemberId) -> bool {
        self.mesh.members.contains_key(&member) && self.nodes.get(member).is_some()
    }

    /// Whether the Node is deleted, and the roster does not contain it any more. Then nothing can recover.
    pub(crate) fn is_gone(&self, subject: MemberId) -> bool {
        let is_known = self.mesh.members.contains_key(&subject) || self.nodes.get(subject).is_some();
        !self.mesh.members.is_empty() && !is_known
    }

    /// The members whose pods have had their remediation, and that Kubernetes does not hear either.
    pub(crate) fn lost_members(&self) -> impl Iterator<Item = MemberId> {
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

    /// Why this steward does not act on this node.
    pub(crate) fn hold_of(&self, subject: MemberId) -> Option<Hold> {
        let member = self.mesh.members.get(&subject)?;
        if member.name == self.config.own_node {
            return Some(Hold::OwnNode);
        }
        self.hold_of_node(subject)
    }

    /// Why all stewards leave this node alone. Before its Node is known, the roster decides.
    pub(crate) fn hold_of_node(&self, subject: MemberId) -> Option<Hold> {
        let Some(node) = self.nodes.get(subject) else {
            let member = self.mesh.members.get(&subject)?;
            return member.control_plane.then_some(Hold::ControlPlane);
        };
        let is_spared = why_spared(node, self.config.settings.force.as_ref()).is_some();
        (is_spared || self.is_left_out(subject)).then_some(Hold::OptedOut)
    }

    /// Creates an incident. Its node is named as far as the name is known.
    pub(crate) fn incident(&self, id: IncidentId, subject: MemberId, boot: BootId) -> Incident {
        let node = self.nodes.get(subject).map(|node| &node.name);
        let member = || self.mesh.members.get(&subject).map(|member| &member.name);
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

    /// Whether [`Self::ensure`] would send such a write now.
    pub(crate) fn is_due(&self, incident: &Incident, kind: WriteKind, object: &str) -> bool {
        self.reached(self.queue.due_at(self.task(incident), kind, object))
    }

    /// Whether Kubernetes has noticed this death of a node, too.
    pub(crate) fn has_kubernetes_noticed(&self, subject: MemberId, dead_since: Instant) -> bool {
        self.reached(dead_since + schedule::KUBERNETES_NOTICES_AFTER)
            && self.nodes.get(subject).is_some_and(|node| node.is_lost)
    }

    /// Whether Kubernetes has found this member healthy for all of [`schedule::PATIENCE`], since our doubt began.
    pub(crate) fn has_outlasted(&self, subject: MemberId, doubted_since: Instant) -> bool {
        self.nodes
            .ready(subject)
            .is_some_and(|(_, since)| self.reached(since.max(doubted_since) + schedule::PATIENCE))
    }

    /// Whether the pods of this member are being evacuated, behind our taint or behind a cordon.
    pub(crate) fn is_evacuated(&self, subject: MemberId) -> bool {
        self.nodes.has_taint(subject, OwnTaint::Evacuation) || self.sick.evacuated.contains(&subject)
    }

    /// Handles that the API server was restored from a backup.
    pub(crate) fn handle_restored_api(&mut self) {
        self.nodes.handle_restored_api();
        // The backup may lack a word of life.
        self.outage.has_doubts = true;
        self.cache.clear();
        self.ledger.read_again();
    }

    /// A reading that is fresh enough, if the cache has one. Otherwise the rule runs again when it has. `write` is the kind of
    /// write that stalls while the read fails.
    pub(crate) fn read(
        &mut self,
        read: &Read,
        fresh: Fresh,
        write: Option<WriteKind>,
        incident: &Incident,
    ) -> Option<Arc<Reading>> {
        if let Some(reading) = self.cache.get(read, fresh) {
            let overlay = self.nodes.overlays.get_mut(&incident.subject);
            let shadow = overlay.and_then(|overlay| overlay.shadows.get_mut(&self.turn.rule));
            return Some(shadow.map_or_else(|| Arc::clone(reading), |shadow| shadow.show_in(read, reading)));
        }
        let reader = (self.task(incident), write);
        let is_early = matches!(fresh, Fresh::After(moment) if !self.reached(moment.at));
        if !is_early && !self.cache.join(read, fresh, reader) {
            if let Read::Node { .. } = read {
                self.nodes.start_reading(incident.subject);
            }
            let (call, purpose) = (Call::Read(read.clone()), Purpose::Read(read.clone(), write));
            self.queue
                .send(incident, (call, None), purpose, Delivery::Sent, self.now);
            self.cache.start(read.clone(), self.moment(), reader);
        }
        None
    }

    /// Reads once after the moment `due`, if there is one. It clears `due` when it returns the reading.
    pub(crate) fn poll(
        &mut self,
        due: &mut Option<Moment>,
        read: &Read,
        write: Option<WriteKind>,
        incident: &Incident,
    ) -> Option<Arc<Reading>> {
        let reading = self.read(read, Fresh::After((*due)?), write, incident)?;
        *due = None;
        Some(reading)
    }

    /// The moment after this pause, at which the rule runs again.
    pub(crate) fn after(&self, pause: Duration) -> Moment {
        let moment = self.moment() + pause;
        // Also without a pause, as the present step may be over.
        self.turn.timer.set(self.turn.timer.get().min(moment.at));
        moment
    }

    /// Whether the rule waits for this read.
    pub(crate) fn is_reading(&self, incident: &Incident, read: &Read, write: Option<WriteKind>) -> bool {
        self.cache.is_awaited(read, (self.task(incident), write))
    }

    /// Ends those waits of the rule that `selects` chooses. A request that nobody waits for any more is cancelled.
    pub(crate) fn stop_reading(
        &mut self,
        incident: &Incident,
        selects: impl Fn(&Read, Option<WriteKind>) -> bool,
    ) {
        let task = self.task(incident);
        let unwanted = self
            .cache
            .leave(|read, (of, write)| of == task && selects(read, write));
        self.queue.cancel_calls(unwanted);
    }

    /// Cancels and forgets all reads and writes of the rule about this node.
    pub(crate) fn stop(&mut self, incident: &Incident) {
        let task = self.task(incident);
        self.queue.cancel(task, |_, _| true);
        if let Some(overlay) = self.nodes.overlays.get_mut(&task.subject) {
            overlay.shadows.remove(&task.rule);
        }
        self.stop_reading(incident, |_, _| true);
    }

    /// The Nodes on which replacements for the pods of this one could run. None: its own Node is not known.
    pub(crate) fn candidates(&self, subject: MemberId) -> Option<Candidates<'_>> {
        Candidates::new(subject, &self.nodes, &self.verdicts)
    }

    /// Records the start and the end of each stall. The start also gets an alarm and an Event.
    pub(crate) fn report_stalls(&mut self) {
        let (changes, next_at) = self.queue.take_stalls(self.now);
        self.wake_at(next_at);
        for change in changes {
            let (incident, write, reason) = (change.incident, change.write, change.reason);
            if let Some(reason) = &reason {
                let note = format!("the step {write:?} makes no progress: {reason}");
                self.create_event(&incident, Event::alarm("RemediationStalled", note));
            }
            self.record(&incident, Step::Stalled { write, reason });
        }
    }

    /// Records why nothing is done about a node. The first steward also creates an Event with this note.
    pub(crate) fn report_hold(&mut self, incident: &Incident, hold: Hold, note: String) {
        self.record(incident, Step::Held { hold });
        if self.mesh.rank == 0 {
            self.create_event(incident, Event::warning("RemediationHeld", note));
        }
    }

    /// Writes a record of this moment to the incident log.
    pub(crate) fn record(&mut self, incident: &Incident, step: Step) {
        self.queue.record(incident, step, self.now);
    }

    /// Tells the operator that something is broken.
    pub(crate) fn alarm(&mut self, text: String) {
        self.queue.commands.push_back(Command::Alarm(text));
    }

    /// Returns a random number. It is never 0 and never repeats.
    pub(crate) fn nonce(&mut self) -> u64 {
        self.counts.nonces += 1;
        // SplitMix64: each draw from one seed gives a different number.
        let mut value =
            (self.config.seed).wrapping_add(self.counts.nonces.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (value ^ (value >> 31)).max(1)
    }
}
