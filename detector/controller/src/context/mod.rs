//! `Context` holds everything that the rules share: settings, the roster, stores of API objects, the cache of reads and the
//! queue of writes. Each rule gets it with each step, and keeps no copy.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::decide::candidates::Candidates;
use crate::decide::policy::hold_of_node;
use crate::know::cache::{Cache, Fresh, Reading};
use crate::know::group_wait::GroupWait;
use crate::know::ledger::budget::{ClusterSize, DegradedLimit};
use crate::know::ledger::store::{LedgerCall, LedgerStore};
use crate::know::nodes::Nodes;
use crate::know::outage::{ALONE_WAIT, DIED_APART, LEASES_AWAITED, Outage};
use crate::know::pace::Pace;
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
use crate::write::queue::{Event, Level, Purpose, Queue, Write};
use detector_core::agent::alive::Announcement;
use detector_core::caps::CapCounts;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::mode::Mode;
use detector_core::profile::OBSERVERS;
use detector_core::roster::{Member, Roster, StewardEntry};
use detector_core::time::{Instant, Wall};
use detector_core::verdict::Hold;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::reachable_condition;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{EventObject, OwnTaint};
use detector_k8s::read::Read;
use detector_k8s::tries::Latency;

/// Everything that the rules share.
pub(crate) struct Context {
    pub(crate) config: Config,
    /// Time of the current input.
    pub(crate) now: Instant,
    /// Until then, verdicts may date from before a pause of this steward.
    pub(crate) stale_until: Instant,
    /// Until then, this steward hears too few members to know which are healthy.
    pub(crate) deaf_until: Instant,
    /// The members that only the API server hears, each with the time at which its word expires.
    vouched: Vec<(MemberId, Instant)>,
    /// The announcements that rules have found, and that are not handled yet.
    pub(crate) announced: Vec<(MemberId, Announcement)>,
    /// The rule that runs now.
    rule: RuleId,
    /// The earliest time that a rule has waited for since [`Self::take_timer`].
    timer: Cell<Instant>,
    /// The event of the judge, if that is the current input.
    pub(crate) judge_event: Option<JudgeEvent>,
    /// The degraded nodes, if they were counted in this turn.
    pub(crate) degraded: Option<DegradedLimit>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// Addresses of all Nodes.
    pub(crate) node_addresses: BTreeSet<IpAddr>,
    pub(crate) size: ClusterSize,
    stewards: Vec<StewardEntry>,
    /// Rank of this steward in the takeover order.
    pub(crate) rank: u32,
    /// The members that are suspected or worse, each with the time of its suspicion or verdict.
    pub(crate) suspected: Vec<(MemberId, Instant)>,
    /// When the judge last began to suspect each member.
    pub(crate) suspected_at: BTreeMap<MemberId, Instant>,
    /// How long the API server takes for the calls that no webhook sees.
    pub(crate) latency: Latency,
    pub(crate) outage: Outage,
    pub(crate) sick: SickNodes,
    pub(crate) group_wait: GroupWait,
    pub(crate) pace: Pace,
    pub(crate) verdicts: Verdicts,
    pub(crate) nodes: Nodes,
    pub(crate) slices: SliceIndex,
    pub(crate) watches: Watches,
    pub(crate) cache: Cache,
    pub(crate) webhooks: Webhooks,
    pub(crate) ledger: LedgerStore,
    pub(crate) queue: Queue,
    pub(crate) caps: CapCounts,
    draws: u64,
}

impl Context {
    pub(crate) fn new(config: Config, wall: Wall) -> Self {
        Self {
            queue: Queue::new(config.own_node.clone(), wall),
            config,
            now: wall.at,
            stale_until: Instant(0),
            deaf_until: Instant(0),
            vouched: Vec::new(),
            announced: Vec::new(),
            rule: RuleId::Remediation,
            timer: Cell::new(Instant::NEVER),
            judge_event: None,
            degraded: None,
            members: BTreeMap::new(),
            node_addresses: BTreeSet::new(),
            size: ClusterSize::default(),
            stewards: Vec::new(),
            rank: u32::MAX,
            suspected: Vec::new(),
            suspected_at: BTreeMap::new(),
            latency: Latency::default(),
            outage: Outage::default(),
            sick: SickNodes::default(),
            group_wait: GroupWait::default(),
            pace: Pace::default(),
            verdicts: Verdicts::default(),
            nodes: Nodes::default(),
            slices: SliceIndex::default(),
            watches: Watches::default(),
            cache: Cache::default(),
            webhooks: Webhooks::default(),
            ledger: LedgerStore::default(),
            caps: CapCounts::default(),
            draws: 0,
        }
    }

    /// The date and time at `at`, in ms since the epoch.
    pub(crate) fn wall_ms(&self, at: Instant) -> u64 {
        self.queue.wall.ms_of(at)
    }

    /// Handles a change of members or stewards.
    pub(crate) fn set_roster(&mut self, roster: &Roster) {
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
        self.suspected_at
            .retain(|subject, _| members.contains_key(subject));
        self.verdicts.keep(|subject| members.contains_key(&subject));
    }

    /// Stores the members that are suspected or worse, and calculates the rank of this steward.
    pub(crate) fn set_suspected(&mut self, suspected: impl Iterator<Item = (MemberId, Instant)>) {
        self.suspected = suspected.collect();
        self.vouched = self.verdicts.vouched(self.now);
        self.rank = schedule::takeover_rank(self.config.own, &self.stewards, &self.last_nodes());
    }

    /// The nodes whose stewards come last in the takeover order.
    fn last_nodes(&self) -> BTreeSet<&str> {
        let vouched = self
            .vouched
            .iter()
            .filter_map(|(member, _)| self.members.get(member));
        let mut last = self.suspected_nodes();
        last.extend(vouched.map(|member| member.name.as_str()));
        last
    }

    /// Whether a firewall may keep this steward from the others. It then only ends its own remediations, because its verdicts
    /// are no reason to undo the work of stewards that see more.
    pub(crate) fn is_cut_off(&self) -> bool {
        let vouched_until = |node: &str| {
            let is_there = |member| self.members.get(member).is_some_and(|member| member.name == node);
            self.vouched
                .iter()
                .find(|(member, _)| is_there(member))
                .map(|(_, until)| *until)
        };
        // If all stewards are on such hosts, none sees more than this one.
        let has_better = || {
            self.stewards
                .iter()
                .any(|steward| vouched_until(&steward.node).is_none())
        };
        let own = vouched_until(&self.config.own_node).filter(|_| has_better());
        !self.reached(self.deaf_until.max(own.unwrap_or_default()))
    }

    /// Whether the API server hears this member, although its observers do not.
    pub(crate) fn is_vouched(&self, subject: MemberId) -> bool {
        self.vouched.iter().any(|(member, _)| *member == subject)
    }

    fn suspected_nodes(&self) -> BTreeSet<&str> {
        let members = self
            .suspected
            .iter()
            .filter_map(|(subject, _)| self.members.get(subject));
        members.map(|member| member.name.as_str()).collect()
    }

    /// The rank of this steward if those on this node come last too.
    pub(crate) fn rank_beside(&self, node: &str) -> u32 {
        let mut last = self.last_nodes();
        last.insert(node);
        schedule::takeover_rank(self.config.own, &self.stewards, &last)
    }

    /// The nodes that are suspected or still in the ledger. A pod there is no substitute for another, as a write may be about
    /// to take it away too.
    pub(crate) fn doubtful_nodes(&self) -> BTreeSet<&str> {
        let mut doubtful = self.suspected_nodes();
        doubtful.extend(self.ledger.entries().iter().map(|entry| entry.node.as_str()));
        doubtful
    }

    /// The endpoints of this node that are the last ones of their Services.
    pub(crate) fn last_endpoints(&self, node: &str) -> LastEndpoints {
        self.slices.last_on(node, &self.doubtful_nodes())
    }

    /// Until when the verdict on the newest suspicion of this member is to be expected, unless it waits for a report.
    pub(crate) fn verdict_expected_until(&self, subject: MemberId) -> Instant {
        let suspected_at = self.suspected_at.get(&subject);
        suspected_at.map_or(Instant(0), |at| {
            *at + self.config.profile.window + schedule::VERDICT_SPREAD
        })
    }

    /// The time that a slow API server adds to a wait for this number of calls in a row.
    pub(crate) fn slowness(&self, calls: u32) -> Duration {
        schedule::slowness(self.latency.at(self.now)) * calls
    }

    /// Runs a step of this rule.
    pub(crate) fn run<T>(&mut self, rule: RuleId, step: impl FnOnce(&mut Self) -> T) -> T {
        let outer = std::mem::replace(&mut self.rule, rule);
        let result = step(self);
        self.rule = outer;
        result
    }

    /// The work of the present rule on the node of this incident.
    pub(crate) const fn task(&self, incident: &Incident) -> Task {
        let (subject, rule) = (incident.subject, self.rule);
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
            self.timer.set(self.timer.get().min(at));
        }
    }

    /// When the steps since the last call must run again.
    pub(crate) fn take_timer(&self) -> Instant {
        self.timer.replace(Instant::NEVER)
    }

    /// Now, and after all calls so far.
    pub(crate) const fn moment(&self) -> Moment {
        self.queue.moment(self.now)
    }

    /// Whether the roster has this member, and the watch its Node.
    pub(crate) fn is_known(&self, member: MemberId) -> bool {
        self.members.contains_key(&member) && self.nodes.get(member).is_some()
    }

    /// Whether the Node is deleted, and the roster does not contain it any more. Then nothing can recover.
    pub(crate) fn is_gone(&self, subject: MemberId) -> bool {
        let is_known = self.members.contains_key(&subject) || self.nodes.get(subject).is_some();
        !self.members.is_empty() && !is_known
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

    /// Whether lost members are missing in the quorum that judged this node. They may be back before Kubernetes shows
    /// it, and hear the node. So its pods are deleted only if Kubernetes does not hear it either.
    pub(crate) fn is_quorum_reduced(&self, subject: MemberId) -> bool {
        let with_key = self.members.values().filter(|member| member.key.is_some());
        with_key.count() <= OBSERVERS
            && self.nodes.get(subject).is_some_and(|node| !node.is_lost)
            && self.lost_members().any(|lost| lost != subject)
    }

    /// Whether pods of this dead node may be deleted after a confirmation. Hosts behind the same firewall still probe each
    /// other, so none of them says that it lives, and neither does a host without an agent. Only the Lease of its kubelet shows
    /// that.
    pub(crate) fn may_delete(&self, subject: MemberId) -> bool {
        if !self.outage.is_small() || self.is_quorum_reduced(subject) {
            return false;
        }
        let outage = &self.outage;
        let is_lost = |member: MemberId| self.nodes.get(member).is_none_or(|node| node.is_lost);
        let is_silent =
            |member| outage.silent_kubelets.contains_key(&member) && self.now < outage.listed_until;
        let own_sign = outage.members.get(&subject);
        let mut others = outage.members.iter().filter(|(member, _)| **member != subject);
        // A kubelet can be down on a living host. So only an earlier death shows that the other host is not probing this one.
        let is_alone = others.clone().all(|(member, sign)| {
            is_lost(*member) && own_sign.is_none_or(|own| own.since(*sign) > DIED_APART)
        });
        if is_lost(subject) {
            return true;
        }
        if self.verdicts.is_doubted(subject) && !is_silent(subject) {
            self.wake_at(self.now + schedule::RETRY);
            return false;
        }
        if is_alone {
            return self.reached(outage.changed_at + ALONE_WAIT);
        }
        outage.awaited_until.set(self.now + LEASES_AWAITED);
        match own_sign {
            Some(_) => is_silent(subject),
            // It has said goodbye, so its Lease is not followed.
            None => others.all(|(member, _)| is_silent(*member) || is_lost(*member)),
        }
    }

    /// Whether each steward in the roster lets nodes lose their traffic and their pods without a place in the budget, and knows
    /// evacuations.
    pub(crate) fn are_all_stewards_current(&self) -> bool {
        !self.stewards.is_empty() && self.stewards.iter().all(StewardEntry::is_current)
    }

    pub(crate) fn has_other_stewards(&self) -> bool {
        self.stewards.iter().any(|steward| steward.id != self.config.own)
    }

    /// Whether no steward in the roster would remove our taint from a fenced host.
    pub(crate) fn do_all_stewards_keep_fences(&self) -> bool {
        !self.stewards.is_empty() && self.stewards.iter().all(|steward| steward.id.keeps_fences())
    }

    /// Whether each steward in the roster would delete a pod that another one has set to `Failed`.
    pub(crate) fn do_all_stewards_finish_failed_pods(&self) -> bool {
        let mut stewards = self.stewards.iter();
        stewards.all(|steward| steward.id.finishes_failed_pods())
    }

    /// Why this steward does not act on this node.
    pub(crate) fn hold_of(&self, subject: MemberId) -> Option<Hold> {
        let member = self.members.get(&subject)?;
        if member.name == self.config.own_node {
            return Some(Hold::OwnNode);
        }
        self.hold_of_node(subject)
    }

    /// Why all stewards leave this node alone. Before its Node is known, the roster decides.
    pub(crate) fn hold_of_node(&self, subject: MemberId) -> Option<Hold> {
        let Some(node) = self.nodes.get(subject) else {
            let member = self.members.get(&subject)?;
            return member.control_plane.then_some(Hold::ControlPlane);
        };
        hold_of_node(node, self.config.settings.force.as_ref())
            .or_else(|| self.is_left_out(subject).then_some(Hold::OptedOut))
    }

    /// Creates an incident. Its node is named as far as the name is known.
    pub(crate) fn incident(&self, id: IncidentId, subject: MemberId, boot: BootId) -> Incident {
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

    /// Sends a write, unless the same one is in flight or waits for its retry. Returns whether it does.
    pub(crate) fn ensure(&mut self, incident: &Incident, write: Write) -> bool {
        let is_dry_run = match self.rule {
            // These pods were handed over for real.
            RuleId::Handovers => self.is_dry_run(),
            _ => self.is_dry_run_on(incident.subject),
        };
        let later = self
            .queue
            .ensure(self.task(incident), incident, write, is_dry_run, self.now);
        later.inspect(|&at| self.wake_at(at)).is_none()
    }

    /// Whether [`Self::ensure`] would send such a write now.
    pub(crate) fn is_due(&self, incident: &Incident, kind: WriteKind, object: &str) -> bool {
        self.reached(self.queue.due_at(self.task(incident), kind, object))
    }

    /// Sends a call of the ledger.
    pub(crate) fn call_ledger(&mut self, call: Call, purpose: LedgerCall) {
        let (purpose, is_dry_run) = (Purpose::Ledger(purpose), call.is_write() && self.is_dry_run());
        self.queue
            .send(&Incident::default(), (call, None), purpose, is_dry_run, self.now);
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
            return Some(Arc::clone(reading));
        }
        let reader = (self.task(incident), write);
        let is_early = matches!(fresh, Fresh::After(moment) if !self.reached(moment.at));
        if !is_early && !self.cache.join(read, fresh, reader) {
            if let Read::Node { .. } = read {
                self.nodes.start_reading(incident.subject);
            }
            let (call, purpose) = (Call::Read(read.clone()), Purpose::Read(read.clone(), write));
            self.queue.send(incident, (call, None), purpose, false, self.now);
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
        self.timer.set(self.timer.get().min(moment.at));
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
        self.queue.cancel(self.task(incident), |_, _| true);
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
        let is_dry_run = self.is_dry_run_on(incident.subject);
        self.queue
            .send(incident, (call, None), Purpose::Event, is_dry_run, self.now);
    }

    /// Records why nothing is done about a node. The first steward also creates an Event with this note.
    pub(crate) fn report_hold(&mut self, incident: &Incident, hold: Hold, note: String) {
        self.record(incident, Step::Held { hold });
        if self.rank == 0 {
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

    /// Sends a request to the judge.
    pub(crate) fn ask(&mut self, request: JudgeRequest) {
        self.queue.commands.push_back(Command::Ask(request));
    }

    /// Returns a random number. It is never 0 and never repeats.
    pub(crate) fn nonce(&mut self) -> u64 {
        self.draws += 1;
        // SplitMix64: each draw from one seed gives a different number.
        let mut value = (self.config.seed).wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (value ^ (value >> 31)).max(1)
    }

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

    /// Whether an option leaves out this node, but something that a steward has written about it is still there. Stewards
    /// undo it, and add nothing.
    pub(crate) fn is_left_out(&self, subject: MemberId) -> bool {
        let node = self.nodes.get(subject);
        node.is_some_and(|node| node.is_observed) && !self.is_dry_run_on(subject)
    }

    /// The members with results of a dry run whose writes are real by now, as another steward has written about them.
    pub(crate) fn ended_dry_runs(&self) -> BTreeSet<MemberId> {
        let members = self.nodes.members_in_dry_run();
        let members = members.chain(self.ledger.members_in_dry_run());
        members.filter(|&subject| !self.is_dry_run_on(subject)).collect()
    }

    /// Lets the stores show the result of a write that a dry run has only recorded. The ledger has its own method for this:
    /// [`LedgerStore::handle_dry_run`].
    pub(crate) fn apply_dry_run(&mut self, subject: MemberId, kind: WriteKind, call: &Call) {
        match call {
            Call::Taints { taints, .. } => {
                let written: &[OwnTaint] = match kind {
                    WriteKind::DegradedTaint | WriteKind::DegradedUntaint => {
                        &[OwnTaint::Degraded, OwnTaint::Evacuation]
                    }
                    _ => &[OwnTaint::Dead],
                };
                for &own in written {
                    self.nodes
                        .note_dry_run_taint(subject, own, taints.iter().any(|taint| own.is(taint)));
                }
            }
            Call::Condition { verdict, .. } => {
                let (reason, _) = reachable_condition(*verdict);
                self.nodes.note_dry_run_condition(subject, reason);
            }
            Call::Slice {
                namespace,
                name,
                endpoints,
                ..
            } => {
                self.slices
                    .note_dry_run(&(namespace.clone(), name.clone()), endpoints.keys().copied());
            }
            // No store shows the result of the others.
            _ => {}
        }
    }

    /// Drops the results of a dry run about one node. The labels of the node, or the options, have changed.
    pub(crate) fn forget_dry_run_on(&mut self, subject: MemberId) {
        self.nodes.forget_dry_run_on(subject);
        self.slices.forget_dry_run();
        self.ledger.forget_dry_run_on(subject);
    }

    /// Drops all results of a dry run.
    pub(crate) fn forget_dry_run(&mut self) {
        self.nodes.forget_dry_run();
        self.slices.forget_dry_run();
        self.ledger.forget_dry_run();
    }
}
