//! The world of the search: one host, its guards, a steward and the Node, all with their real state machines.
//!
//! Any step can come at any time or never, which covers lost packets, partitions and slow processes. The steward thinks
//! that the host is dead throughout. Each ballot can reach its guard at any later time, and each vote is replayed for ever.
//! The guards' clocks run a quarter faster than the host's.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use detector_common::gate::{Echo, Gate, GuardId, Order, Permit, Setting};
use detector_common::packet::{Be64, Packet};

use super::{CONDITIONS, candidate};
use crate::gate::{Ballot, Command, Conditions, Guard, Keeper, Label, NodeState, Record, Step, Votes};
use crate::identity::{BootId, MemberId};
use crate::mode::Mode;
use crate::time::Instant;

/// The host's time at the start of each boot, so epochs and times repeat.
const START: Instant = Instant(10_000_000_000);
const FIRST_EPOCH: u32 = 100;

/// The host's queues may hold a packet this long.
const QUEUE_TIME: Duration = Duration::from_millis(800);

/// The bounds of one search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// Number of observers. Of three, the host may also choose two.
    pub guards: u8,
    /// How often the host writes to its Node.
    pub writes: u8,
    /// How often time passes.
    pub ticks: u8,
    /// Number of ticks in the 3.5 s before a vote. With two, a lease outlasts a tick.
    pub ticks_per_vote: u32,
    pub faults: &'static [Fault],
    pub max_faults: usize,
    pub flaw: Option<Flaw>,
}

impl Scope {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// One tick on the guards' clocks.
    fn guard_tick(&self) -> Duration {
        Duration::from_millis(3_500) / self.ticks_per_vote
    }

    /// One tick on the host's clock.
    fn host_tick(&self) -> Duration {
        self.guard_tick() * if self.has(Flaw::VoteComesEarly) { 799 } else { 800 } / 1_000
    }
}

/// An event that the protocol must survive. Their number is limited, because each multiplies the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The network keeps a probe or an echo, and delivers it at any time and any number of times.
    Delay,
    /// A guard stops probing the host, and may resume.
    RosterChange,
    GuardRestart,
    AgentRestart,
    /// The agent gives up on a write, which may still be applied and answered.
    Timeout,
    /// The agent stops between two stores to the kernel, for any time.
    Interrupt,
    Reboot,
    /// Somebody deletes the Node, and it is created anew.
    NewNode,
    /// The host's clock misses a tick, as its label declares.
    Pause,
    /// The stewards change from `enforce` to `observe`, or back.
    ModeChange,
}

impl Fault {
    /// All but the pause, whose label would make each vote wait for another tick.
    pub(super) const ALL: &[Self] = &[
        Self::Delay,
        Self::RosterChange,
        Self::GuardRestart,
        Self::AgentRestart,
        Self::Timeout,
        Self::Interrupt,
        Self::Reboot,
        Self::NewNode,
        Self::ModeChange,
    ];
}

/// A broken rule. The state machines have no switches, so the world falsifies their input or output to the same effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    GrantCountsFromArrival,
    GrantOfAnyRun,
    GrantOfAnyBoot,
    GrantForAnyMember,
    ReleaseOfAnyRun,
    ReleaseOfAnyBoot,
    ReleaseOfAnyEpoch,
    EchoIsTorn,
    EarlierEpochIsTaken,
    /// The guards' clocks gain another thousandth.
    VoteComesEarly,
    VoteIgnoresPause,
    VoterGrants,
    VoterReleases,
    ReleaserVotes,
    RosterChangeForgets,
    RestartKeepsRun,
    KeeperIgnoresFence,
    KeeperIgnoresUid,
    WriteNamesNoVersion,
    EpochIsReused,
    FailedWriteSetsKernel,
    EpochIsStoredFirst,
    OneVoteIsMissing,
    VoteOfAnyRun,
    VoteOfAnyBoot,
    VoteOfAnyEpoch,
    CommitNamesNoVersion,
    CommitIgnoresMode,
}

/// One step. A number is an index into the list that the name suggests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Tick,
    /// An echo reaches this guard at once.
    Echo(u8),
    /// This guard's probe for this boot reaches the host at once.
    Probe(u8, u8),
    /// A delayed packet arrives. An echo arrives at this guard.
    Replay(u8, u8),
    /// A ballot reaches its guard.
    Ask(u8),
    /// The steward's commit reaches the API server.
    Commit,
    /// The keeper looks, and finds the observers in this bit set. A read of the Node is answered at once, because an old
    /// read has the effect of a slow write.
    Look(u8),
    /// A write of the host reaches the API server.
    Write(u8),
    /// Its answer reaches the keeper.
    Answer(u8),
    /// The interrupted agent makes its other stores.
    Resume,
    /// The agent takes the member id of the new Node, even if its gate is on.
    Rejoin,
    /// A fault, and its guard, write or number of stores.
    Fault(Fault, u8),
}

#[derive(Clone, Copy, PartialEq, Hash)]
enum Delayed {
    Probe(Permit),
    Echo(Echo),
}

/// A write of the host that has no answer yet.
#[derive(Clone, Hash)]
struct Write {
    /// The epoch in the answer. None: the agent has ended.
    epoch: Option<u32>,
    record: Record,
    resource_version: String,
    has_succeeded: Option<bool>,
}

#[derive(Clone, Default)]
struct Kernel(Gate);

impl Hash for Kernel {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.to_words().hash(state);
    }
}

#[derive(Clone, Default, Hash)]
struct Steward {
    votes: Votes,
    asked: BTreeSet<Ballot>,
    cast: BTreeSet<Ballot>,
    /// The newest commit on its way: the boot, and the version of the Node.
    commit: Option<(BootId, String)>,
}

/// One state. Its larger parts are copied only when they change.
#[derive(Clone, Hash)]
pub(super) struct World {
    ticks: u8,
    writes_left: u8,
    faults_left: usize,
    was_paused: bool,
    is_observed: bool,
    /// Whether a commit has named the running boot. A new Node would forget it.
    is_fenced: bool,
    member: MemberId,
    boot: BootId,
    now: Instant,
    kernel: Kernel,
    keeper: Rc<Keeper>,
    /// The arguments of an interrupted [`Gate::set`], and the number of stores that it has made.
    interrupted: Option<Rc<(Setting, Instant, usize)>>,
    writes: Vec<Rc<Write>>,
    guards: Vec<Rc<Guard>>,
    delayed: Vec<Delayed>,
    node: Rc<NodeState>,
    steward: Rc<Steward>,
}

impl World {
    pub(super) fn new(scope: &Scope) -> Self {
        let (member, boot) = (MemberId(100), BootId(1));
        let ids = (1..=scope.guards.into()).map(|member| GuardId { member, run: 1 });
        Self {
            ticks: 0,
            writes_left: scope.writes,
            faults_left: scope.max_faults,
            was_paused: false,
            is_observed: false,
            is_fenced: false,
            member,
            boot,
            now: START,
            kernel: Kernel::default(),
            keeper: Keeper::new(member, boot, Instant(0)).into(),
            interrupted: None,
            writes: Vec::new(),
            guards: ids.map(|id| Guard::new(id).into()).collect(),
            delayed: Vec::new(),
            node: Rc::new(NodeState {
                member,
                resource_version: String::new(),
                label: Label::On,
                record: None,
                fenced: None,
            }),
            steward: Rc::default(),
        }
    }

    pub(super) const fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// Whether a packet can leave the host, including one from its queues.
    pub(super) fn can_send(&self) -> bool {
        !self.kernel.0.is_shut(self.now.before(QUEUE_TIME).0)
    }

    /// All steps that are possible now.
    pub(super) fn actions(&self, scope: &Scope) -> Vec<Action> {
        let indices = |len: usize| (0..).take(len);
        let guards = 0..scope.guards;
        let is_running = self.interrupted.is_none();
        let sets = [0b011, 0b110, 0b111].into_iter();
        let looks = sets.filter(|set| set >> scope.guards == 0).map(Action::Look);
        // Anything before the first write would only be another start.
        if self.writes_left == scope.writes {
            return looks.collect();
        }
        let mut actions = Vec::with_capacity(32);
        actions.extend((self.ticks < scope.ticks).then_some(Action::Tick));
        for guard in guards.clone() {
            actions.push(Action::Echo(guard));
            actions.extend((1..=self.boot.0 as u8).map(|boot| Action::Probe(guard, boot)));
            actions.extend(indices(self.delayed.len()).map(|packet| Action::Replay(packet, guard)));
        }
        actions.extend(indices(self.steward.asked.len()).map(Action::Ask));
        actions.extend(self.steward.commit.as_ref().map(|_| Action::Commit));
        for (index, write) in (0..).zip(&self.writes) {
            match write.has_succeeded {
                None => actions.push(Action::Write(index)),
                Some(_) => actions.extend(is_running.then_some(Action::Answer(index))),
            }
        }
        if !is_running {
            actions.push(Action::Resume);
        } else if self.writes_left > 0 {
            actions.extend(looks.chain([Action::Look(0)]));
        } else if !self.writes.is_empty() {
            actions.push(Action::Look(0));
        }
        actions.extend((self.member != self.node.member).then_some(Action::Rejoin));
        let last_write = self
            .writes
            .last()
            .filter(|write| is_running && write.epoch.is_some());
        for &fault in scope.faults.iter().filter(|_| self.faults_left > 0) {
            let choices = match fault {
                // The probe of a guard, or else the echo.
                Fault::Delay => 0..scope.guards + 1,
                Fault::RosterChange | Fault::GuardRestart => guards.clone(),
                Fault::Timeout => 0..last_write.is_some().into(),
                Fault::Interrupt if last_write.is_some_and(|write| write.has_succeeded == Some(true)) => {
                    1..Gate::WORDS as u8
                }
                Fault::Interrupt => 0..0,
                Fault::Pause => 0..(!self.was_paused && self.ticks < scope.ticks).into(),
                Fault::AgentRestart | Fault::Reboot | Fault::NewNode | Fault::ModeChange => 0..1,
            };
            actions.extend(choices.map(|choice| Action::Fault(fault, choice)));
        }
        actions
    }

    /// The state after this step.
    pub(super) fn after(&self, action: Action, scope: &Scope) -> Self {
        let mut next = self.clone();
        match action {
            Action::Tick => (next.ticks, next.now) = (self.ticks + 1, self.now + scope.host_tick()),
            Action::Echo(guard) => next.deliver_echo(guard, self.echo(), scope),
            Action::Probe(guard, boot) => {
                if let Some(permit) = self.permit(guard, BootId(boot.into())) {
                    next.deliver_probe(permit, scope);
                }
            }
            Action::Replay(packet, guard) => match self.delayed[usize::from(packet)] {
                Delayed::Probe(permit) => next.deliver_probe(permit, scope),
                Delayed::Echo(echo) => next.deliver_echo(guard, echo, scope),
            },
            Action::Ask(ballot) => next.ask(ballot, scope),
            Action::Commit => next.commit(scope),
            Action::Look(set) => next.look(set, scope),
            Action::Write(write) => next.write(write.into(), scope),
            Action::Answer(write) => next.answer(write.into(), usize::MAX, scope),
            Action::Resume => {
                let (setting, now, made) = *next.interrupted.take().unwrap();
                next.store(setting, now, made..usize::MAX, scope);
            }
            Action::Rejoin => {
                next.member = self.node.member;
                next.restart_agent(self.now);
            }
            Action::Fault(fault, choice) => next.suffer(fault, choice, scope),
        }
        next
    }

    fn suffer(&mut self, fault: Fault, choice: u8, scope: &Scope) {
        self.faults_left -= 1;
        match fault {
            Fault::Delay if choice == scope.guards => self.delayed.push(Delayed::Echo(self.echo())),
            Fault::Delay => self
                .delayed
                .extend(self.permit(choice, self.boot).map(Delayed::Probe)),
            Fault::RosterChange => self.leave(choice, scope),
            Fault::GuardRestart => {
                let guard = self.guard(choice);
                let mut id = guard.id();
                id.run += u64::from(!scope.has(Flaw::RestartKeepsRun));
                *guard = Guard::new(id);
            }
            Fault::AgentRestart => self.restart_agent(self.now),
            Fault::Timeout => {
                let epoch = self.writes.last().unwrap().epoch.unwrap();
                Rc::make_mut(&mut self.keeper).handle_written(epoch, false, self.now);
            }
            Fault::Interrupt => self.answer(self.writes.len() - 1, choice.into(), scope),
            Fault::Reboot => {
                (self.boot, self.now) = (BootId(self.boot.0 + 1), START);
                (self.kernel, self.is_fenced) = (Kernel::default(), false);
                self.restart_agent(Instant(0));
            }
            Fault::NewNode => self.change_node(scope, |node| {
                (node.member, node.record, node.fenced) = (MemberId(node.member.0 + 1), None, None);
            }),
            Fault::Pause => (self.ticks, self.was_paused) = (self.ticks + 1, true),
            Fault::ModeChange => self.is_observed = !self.is_observed,
        }
    }

    // The host's kernel.

    fn echo(&self) -> Echo {
        let mut packet = Packet::default();
        packet.subject = Be64::new(self.member.0);
        packet.boot = Be64::new(self.boot.0);
        packet.subject_time = Be64::new(self.now.0);
        self.kernel.0.stamp(&mut packet);
        Echo::of(&packet)
    }

    fn deliver_probe(&mut self, mut permit: Permit, scope: &Scope) {
        // The checks of the echo program come first.
        if permit.host != self.member.0 {
            return;
        }
        let gate = &self.kernel.0;
        match (scope.flaw, permit.order) {
            (Some(Flaw::GrantCountsFromArrival), Order::Grant) => permit.time = self.now.0,
            (Some(Flaw::GrantOfAnyRun), Order::Grant) | (Some(Flaw::ReleaseOfAnyRun), Order::Release) => {
                permit.guard.run = 1;
            }
            (Some(Flaw::GrantOfAnyBoot), Order::Grant) | (Some(Flaw::ReleaseOfAnyBoot), Order::Release) => {
                permit.boot = self.boot.0;
            }
            (Some(Flaw::GrantForAnyMember), Order::Grant) => permit.host = gate.host(),
            (Some(Flaw::ReleaseOfAnyEpoch), Order::Release) => permit.epoch = gate.epoch(),
            (Some(Flaw::VoterGrants), Order::None) => permit.order = Order::Grant,
            _ => {}
        }
        gate.obey(&permit, self.now.0);
    }

    /// Makes these stores of [`Gate::set`].
    fn store(&mut self, setting: Setting, now: Instant, range: Range<usize>, scope: &Scope) {
        let mut stores: Vec<_> = self.kernel.0.stores(&setting, now.0).collect();
        if scope.has(Flaw::EpochIsStoredFirst) {
            stores.reverse();
        }
        for (index, (word, value)) in stores.into_iter().enumerate().skip(range.start) {
            // A stop before a store that changes nothing is the same as one after it.
            if index >= range.end && word.get() != value {
                self.interrupted = Some(Rc::new((setting, now, index)));
                return;
            }
            word.set(value);
        }
    }

    // The guards.

    fn guard(&mut self, index: u8) -> &mut Guard {
        Rc::make_mut(&mut self.guards[usize::from(index)])
    }

    fn guard_time(&self, scope: &Scope) -> Instant {
        Instant(0) + scope.guard_tick() * self.ticks.into()
    }

    fn permit(&self, guard: u8, boot: BootId) -> Option<Permit> {
        self.guards[usize::from(guard)].permit(self.member, boot)
    }

    fn deliver_echo(&mut self, guard: u8, mut echo: Echo, scope: &Scope) {
        if scope.has(Flaw::EchoIsTorn) {
            echo.boot = self.boot.0;
        }
        let is_earlier =
            (self.permit(guard, self.boot)).is_some_and(|permit| (1..permit.epoch).contains(&echo.epoch));
        let now = self.guard_time(scope);
        let guard = self.guard(guard);
        if is_earlier && scope.has(Flaw::EarlierEpochIsTaken) {
            *guard = Guard::new(guard.id());
        }
        guard.handle_echo(&echo, now);
    }

    fn leave(&mut self, guard: u8, scope: &Scope) {
        let (member, permit) = (self.member, self.permit(guard, self.boot));
        match (scope.flaw, permit.map(|permit| permit.order).zip(permit)) {
            (Some(Flaw::RosterChangeForgets), _) => *self.guard(guard) = Guard::new(self.guard(guard).id()),
            (Some(Flaw::VoterReleases), Some((Order::None, permit)))
            | (Some(Flaw::ReleaserVotes), Some((Order::Grant, permit))) => {
                let order = Order::Release;
                self.deliver_probe(Permit { order, ..permit }, scope);
            }
            _ => self.guard(guard).release(member),
        }
    }

    fn ask(&mut self, index: u8, scope: &Scope) {
        let ballot = *self.steward.asked.iter().nth(index.into()).unwrap();
        let (mut seen, now) = (ballot, self.guard_time(scope));
        let guard = self.guard(ballot.guard.member as u8 - 1);
        match scope.flaw {
            Some(Flaw::VoteIgnoresPause) => seen.pause = Duration::ZERO,
            Some(Flaw::VoteOfAnyRun) => seen.guard = guard.id(),
            _ => {}
        }
        if guard.vote(&seen, now) && !self.steward.cast.contains(&ballot) {
            Rc::make_mut(&mut self.steward).cast.insert(ballot);
            self.run_steward(scope);
        }
    }

    // The steward and the Node.

    fn run_steward(&mut self, scope: &Scope) {
        let Some(boot) = self.node.record.as_ref().map(|record| record.boot) else {
            return;
        };
        let steward = Rc::make_mut(&mut self.steward);
        if let Step::Ask(ballots) = steward.votes.step(&self.node, boot, false) {
            steward.asked.extend(&ballots);
            for mut vote in steward.cast.iter().copied() {
                match scope.flaw {
                    Some(Flaw::VoteOfAnyBoot) => vote.boot = boot,
                    Some(Flaw::VoteOfAnyEpoch) => vote.epoch = ballots[0].epoch,
                    _ => {}
                }
                steward.votes.handle_vote(MemberId(vote.guard.member), &vote);
            }
            if let Some(forged) = ballots.iter().find(|ballot| ballot.guard.member == 1)
                && scope.has(Flaw::OneVoteIsMissing)
            {
                steward.votes.handle_vote(MemberId(1), forged);
            }
        }
        if let Step::Commit { resource_version } = steward.votes.step(&self.node, boot, false) {
            steward.commit = Some((boot, resource_version));
        }
    }

    fn commit(&mut self, scope: &Scope) {
        let (boot, resource_version) = self.steward.commit.clone().unwrap();
        let is_current =
            resource_version == self.node.resource_version || scope.has(Flaw::CommitNamesNoVersion);
        if is_current && self.node.fenced != Some(boot) {
            self.is_fenced |= boot == self.boot;
            self.change_node(scope, |node| node.fenced = Some(boot));
        }
    }

    fn change_node(&mut self, scope: &Scope, change: impl FnOnce(&mut NodeState)) {
        let node = Rc::make_mut(&mut self.node);
        change(node);
        node.resource_version.push('+');
        self.run_steward(scope);
    }

    // The host's agent.

    fn restart_agent(&mut self, now: Instant) {
        (self.keeper, self.interrupted) = (Keeper::new(self.member, self.boot, now).into(), None);
        self.writes.retain(|write| write.has_succeeded.is_none());
        self.writes
            .iter_mut()
            .for_each(|write| Rc::make_mut(write).epoch = None);
    }

    /// The keeper finds no grants, so it replaces each epoch that has lasted for a tick.
    fn look(&mut self, set: u8, scope: &Scope) {
        let present = self
            .guards
            .iter()
            .enumerate()
            .filter(|(index, _)| set >> index & 1 == 1);
        let candidates: Vec<_> = present
            .map(|(_, guard)| candidate(guard.id(), self.boot, self.now))
            .collect();
        let may_pause = scope.faults.contains(&Fault::Pause);
        let conditions = Conditions {
            label: Some(scope.host_tick() * may_pause.into()),
            mode: if self.is_observed {
                Mode::Observe
            } else {
                Mode::Enforce
            },
            ..CONDITIONS
        };
        Rc::make_mut(&mut self.keeper).handle_tick(&self.kernel.0, &conditions, &candidates, self.now);
        self.execute(usize::MAX, scope);
    }

    fn write(&mut self, index: usize, scope: &Scope) {
        let write = Rc::make_mut(&mut self.writes[index]);
        let succeeds =
            write.resource_version == self.node.resource_version || scope.has(Flaw::WriteNamesNoVersion);
        write.has_succeeded = Some(succeeds);
        let mut record = write.record.clone();
        if scope.has(Flaw::CommitIgnoresMode) {
            record.terms.mode = Mode::Enforce;
        }
        if write.epoch.is_none() {
            self.writes.remove(index);
        }
        if succeeds {
            self.change_node(scope, |node| node.record = Some(record));
        }
    }

    fn answer(&mut self, index: usize, stores: usize, scope: &Scope) {
        let write = self.writes.remove(index);
        let has_succeeded = write.has_succeeded.unwrap() || scope.has(Flaw::FailedWriteSetsKernel);
        Rc::make_mut(&mut self.keeper).handle_written(write.epoch.unwrap(), has_succeeded, self.now);
        self.execute(stores, scope);
    }

    /// Executes the keeper's commands, with at most this many stores of a [`Gate::set`].
    fn execute(&mut self, stores: usize, scope: &Scope) {
        let reuse = |epoch: &mut u32| {
            if scope.has(Flaw::EpochIsReused) {
                *epoch = FIRST_EPOCH.min(*epoch);
            }
        };
        while let Some(command) = Rc::make_mut(&mut self.keeper).poll_command() {
            match command {
                Command::Quit(epoch) => self.kernel.0.quit(epoch),
                Command::ReadNode => {
                    let (mut node, mut gate) = (NodeState::clone(&self.node), self.kernel.0.clone());
                    match scope.flaw {
                        Some(Flaw::KeeperIgnoresFence) => node.fenced = None,
                        Some(Flaw::KeeperIgnoresUid) => gate = Gate::default(),
                        _ => {}
                    }
                    let node = (self.writes_left > 0).then_some(&node);
                    Rc::make_mut(&mut self.keeper).handle_node(node, &gate, self.now);
                }
                Command::WriteNode {
                    mut record,
                    resource_version,
                } => {
                    let epoch = Some(record.epoch);
                    reuse(&mut record.epoch);
                    self.writes_left -= 1;
                    self.writes.push(Rc::new(Write {
                        epoch,
                        record,
                        resource_version,
                        has_succeeded: None,
                    }));
                }
                Command::Set(mut setting) => {
                    reuse(&mut setting.epoch);
                    self.store(setting, self.now, 0..stores, scope);
                }
                // The property must hold without it.
                Command::Reboot => {}
            }
        }
    }
}
