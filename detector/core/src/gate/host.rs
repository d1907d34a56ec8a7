//! Connects the [`Keeper`] with the rest of the agent. It collects the conditions from stewards, Node and hooks, and says why the
//! gate is off.
//!
//! On most hosts it is dormant: it wakes for a steward's notice, or if an earlier agent has left a gate.

use std::collections::VecDeque;
use std::time::Duration;

use detector_common::gate::{Gate, GateMap, OFF, Permit};
use detector_common::state::PeerKey;

use crate::gate::{
    Candidate, Command, Conditions, GateState, GateStatus, Keeper, Label, LapseStatus, MIN_GUARDS, NodeState,
    Obstacle, Record,
};
use crate::identity::{BootId, MemberId};
use crate::mode::Mode;
use crate::peer_states::PeerStates;
use crate::profile::{Profile, STAMP_INTERVAL};
use crate::time::Instant;

/// A notice that says `enforce` counts for this time, which outlasts the restart of a steward.
const ENFORCE_VALID: Duration = Duration::from_secs(15);

/// One that says `observe` overrules the other stewards for this time, which outlasts two lost notices.
const OBSERVE_VALID: Duration = Duration::from_secs(7);

/// Interval of the checks of the hooks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which stewards get an unchanged status.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// A call to the API server has failed if its result has not come after this time. A full mailbox can lose it.
const CALL_LIMIT: Duration = Duration::from_secs(12);

/// A steward's regular message to the agent of a Node with a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateNotice {
    /// `Enforce` only if this steward may force the pods of this Node.
    pub mode: Mode,
    /// Whether a pod runs there that could be forced. None: this steward has not looked.
    pub has_waiting_pod: Option<bool>,
    /// [`NodeState::digest`], as the steward sees the Node.
    pub digest: u64,
}

/// An observer of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateObserver {
    /// Its id.
    pub id: MemberId,
    /// Its zone.
    pub zone: String,
    /// Whether it belongs to the control plane.
    pub is_control_plane: bool,
    /// The key of its probes.
    pub key: PeerKey,
}

/// Work for the thread that may wait for the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookOrder {
    /// Attach the gate's hooks where they are missing, check them, and answer by [`GateInput::Hooks`] with this number.
    Check(u32),
    /// Remove them. The gate is off.
    Detach,
    /// Empty the queues behind them. The gate has shut.
    Flush,
    /// Reboot the host without a sync.
    Reboot,
}

/// An output, for the daemon to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateCommand {
    /// Read the Node, and answer by [`GateInput::Node`].
    ReadNode,
    /// Write to the Node, and answer by [`GateInput::Written`].
    WriteNode {
        /// The new record.
        record: Record,
        /// The patch must name this version.
        resource_version: String,
    },
    /// Pass this on.
    Hooks(HookOrder),
    /// The state or the obstacle has changed.
    Changed(GateStatus),
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GateInput {
    /// None: the read has failed.
    Node(Option<NodeState>),
    /// The write of the record with this epoch has ended.
    Written {
        /// The epoch.
        epoch: u32,
        /// False also if that is unknown.
        has_succeeded: bool,
    },
    /// The result of the check with this number.
    Hooks(u32, Result<(), Obstacle>),
}

/// The agent's part of its own gate.
#[derive(Debug)]
pub struct GateHost {
    own: MemberId,
    boot: BootId,
    is_wan: bool,
    may_be_virtual: bool,
    zone: String,
    observers: Vec<GateObserver>,
    /// None: the gate is dormant.
    keeper: Option<Keeper>,
    tick_at: Instant,
    /// The last read of the Node, with this agent's write since then.
    node: Option<NodeState>,
    /// The call in flight: when it fails, and the record if it is a write.
    call: Option<(Instant, Option<Record>)>,
    enforce_until: Instant,
    observe_until: Instant,
    has_waiting_pod: bool,
    /// Whether a notice has shown another Node than the last read.
    is_node_outdated: bool,
    /// Whether a notice was valid at the last tick.
    has_notices: bool,
    hooks: HookState,
    is_off: bool,
    status: GateStatus,
    report_at: Instant,
    commands: VecDeque<GateCommand>,
}

/// The state of the gate's hooks.
#[derive(Debug)]
struct HookState {
    /// Whether any may be attached.
    may_exist: bool,
    /// Number of detaches. It keeps the result of an earlier check from counting after one.
    detaches: u32,
    check_at: Instant,
    result: Result<(), Obstacle>,
}

impl GateHost {
    /// Creates a dormant gate.
    #[must_use]
    pub fn new(own: MemberId, boot: BootId, profile: &Profile) -> Self {
        Self {
            own,
            boot,
            is_wan: profile.window > Profile::CLOUD.window,
            may_be_virtual: true,
            zone: String::new(),
            observers: Vec::new(),
            keeper: None,
            tick_at: Instant::NEVER,
            node: None,
            call: None,
            enforce_until: Instant(0),
            observe_until: Instant(0),
            has_waiting_pod: false,
            is_node_outdated: false,
            has_notices: false,
            hooks: HookState {
                may_exist: false,
                detaches: 0,
                check_at: Instant(0),
                result: Err(Obstacle::Hooks),
            },
            is_off: true,
            status: GateStatus::default(),
            report_at: Instant(0),
            commands: VecDeque::new(),
        }
    }

    /// Takes the facts about the host at the agent's start. `is_left`: an earlier agent has left hooks, or a gate that is on.
    pub fn start(&mut self, may_be_virtual: bool, is_left: bool, now: Instant) {
        self.may_be_virtual = may_be_virtual;
        if is_left {
            (self.hooks.may_exist, self.is_off, self.tick_at) = (true, false, now);
        }
    }

    /// Sets the host's zone and its observers.
    pub fn set_observers(&mut self, zone: String, observers: Vec<GateObserver>) {
        (self.zone, self.observers) = (zone, observers);
    }

    /// Handles a notice. The caller has checked that a steward sent it.
    pub fn handle_notice(&mut self, notice: GateNotice, now: Instant) {
        match notice.mode {
            Mode::Enforce => self.enforce_until = now + ENFORCE_VALID,
            Mode::Observe => self.observe_until = now + OBSERVE_VALID,
        }
        self.has_waiting_pod = notice.has_waiting_pod.unwrap_or(self.has_waiting_pod);
        self.is_node_outdated |= self.node.as_ref().map(NodeState::digest) != Some(notice.digest);
        self.tick_at = self.tick_at.min(now + STAMP_INTERVAL);
    }

    /// Handles the result of a command.
    pub fn handle_input(&mut self, input: GateInput, kernel: &impl PeerStates, now: Instant) {
        let (Some(keeper), unloaded) = (&mut self.keeper, GateMap::default()) else {
            return;
        };
        let (gate, time) = (&kernel.gate_map().unwrap_or(&unloaded).gate, kernel.gate_now(now));
        match input {
            GateInput::Node(node) if self.call.take_if(|(_, write)| write.is_none()).is_some() => {
                keeper.handle_node(node.as_ref(), gate, time);
                self.node = node.or(self.node.take());
            }
            GateInput::Node(_) => {}
            GateInput::Written { epoch, has_succeeded } => {
                let is_it = |write: &Record| write.epoch == epoch;
                let call = self.call.take_if(|(_, write)| write.as_ref().is_some_and(is_it));
                keeper.handle_written(epoch, has_succeeded, time);
                if let (Some((_, record)), Some(node), true) = (call, &mut self.node, has_succeeded) {
                    node.record = record;
                }
            }
            GateInput::Hooks(number, result) if number == self.hooks.detaches => self.hooks.result = result,
            GateInput::Hooks(..) => {}
        }
        self.execute(gate, time, now);
    }

    /// Does what is due. `is_withdrawn`: see [`Conditions::is_withdrawn`].
    pub fn handle_timeout(&mut self, kernel: &impl PeerStates, is_withdrawn: bool, now: Instant) {
        if now < self.tick_at {
            return;
        }
        self.tick_at = now + STAMP_INTERVAL;
        if let Some((_, write)) = self.call.clone().filter(|(limit, _)| now >= *limit) {
            let failure = write.map_or(GateInput::Node(None), |record| GateInput::Written {
                epoch: record.epoch,
                has_succeeded: false,
            });
            self.handle_input(failure, kernel, now);
        }
        let unloaded = GateMap::default();
        let (map, time) = (kernel.gate_map().unwrap_or(&unloaded), kernel.gate_now(now));
        let (label, is_enforced) = (
            self.label(),
            now < self.enforce_until && now >= self.observe_until,
        );
        let conditions = Conditions {
            label: label.ok(),
            mode: if is_enforced { Mode::Enforce } else { Mode::Observe },
            has_good_hooks: self.hooks.result.is_ok(),
            has_waiting_pod: self.has_waiting_pod,
            is_wan: self.is_wan,
            is_withdrawn,
            zone: &self.zone,
        };
        let observers = self.observers.iter();
        let candidates: Vec<_> = observers
            .filter_map(|observer| observer.candidate(kernel))
            .collect();
        let keeper = self
            .keeper
            .get_or_insert_with(|| Keeper::new(self.own, self.boot, time));
        // The notices also end when the label is removed.
        let has_notices = now < self.enforce_until.max(self.observe_until);
        let have_notices_ended = std::mem::replace(&mut self.has_notices, has_notices) && !has_notices;
        if std::mem::take(&mut self.is_node_outdated) || have_notices_ended {
            keeper.handle_node_change();
        }
        keeper.handle_tick(&map.gate, &conditions, &candidates, time);
        let is_settled = keeper.is_settled();
        let present = candidates.iter().filter(|guard| guard.can_grant(self.boot, time));
        let of_guards = (!keeper.wants_to_be_on()).then(|| match present.count() {
            ..MIN_GUARDS => Obstacle::FewGuards,
            _ => Obstacle::OneZone,
        });
        self.is_off = keeper.is_off(&map.gate);
        self.execute(&map.gate, time, now);
        self.keep_hooks(label.is_ok() && !self.is_wan, now);
        self.update_status(map, self.obstacle(&map.gate, of_guards, is_withdrawn), time, now);
        if is_settled && !has_notices && !self.hooks.may_exist {
            (self.keeper, self.tick_at) = (None, Instant::NEVER);
        }
    }

    /// The pause that the label declares. The error is None without a label.
    fn label(&self) -> Result<Duration, Option<Obstacle>> {
        match self.node.as_ref().ok_or(Obstacle::NodeUnwritten)?.label {
            Label::Off => Err(None),
            Label::Invalid => Err(Some(Obstacle::InvalidLabel)),
            Label::On if self.may_be_virtual => Err(Some(Obstacle::Hypervisor)),
            Label::On => Ok(Duration::ZERO),
            Label::Pause(pause) => Ok(pause),
        }
    }

    /// Executes the keeper's commands. Those for the kernel take effect at once.
    fn execute(&mut self, gate: &Gate, time: Instant, now: Instant) {
        while let Some(command) = self.keeper.as_mut().and_then(Keeper::poll_command) {
            match command {
                Command::Quit(epoch) => gate.quit(epoch),
                Command::Set(setting) => gate.set(&setting, time.0),
                Command::ReadNode => {
                    self.call = Some((now + CALL_LIMIT, None));
                    self.commands.push_back(GateCommand::ReadNode);
                }
                Command::WriteNode {
                    record,
                    resource_version,
                } => {
                    self.call = Some((now + CALL_LIMIT, Some(record.clone())));
                    self.commands.push_back(GateCommand::WriteNode {
                        record,
                        resource_version,
                    });
                }
                Command::Reboot => self.order(HookOrder::Reboot),
            }
        }
    }

    /// Has the hooks checked while they are wanted or the gate is on, and removed afterwards.
    fn keep_hooks(&mut self, are_wanted: bool, now: Instant) {
        if are_wanted || !self.is_off {
            if now >= self.hooks.check_at {
                (self.hooks.may_exist, self.hooks.check_at) = (true, now + CHECK_INTERVAL);
                self.order(HookOrder::Check(self.hooks.detaches));
            }
        } else if std::mem::take(&mut self.hooks.may_exist) {
            (self.hooks.detaches, self.hooks.result) =
                (self.hooks.detaches.wrapping_add(1), Err(Obstacle::Hooks));
            self.order(HookOrder::Detach);
        }
    }

    fn order(&mut self, order: HookOrder) {
        self.commands.push_back(GateCommand::Hooks(order));
    }

    /// The first reason against the gate. Those that an operator must correct come first.
    fn obstacle(&self, gate: &Gate, of_guards: Option<Obstacle>, is_withdrawn: bool) -> Option<Obstacle> {
        if let Err(obstacle) = self.label() {
            return obstacle;
        }
        let is_fenced = self
            .node
            .as_ref()
            .is_some_and(|node| node.fenced == Some(self.boot));
        let first = [
            is_fenced.then_some(Obstacle::Fenced),
            self.is_wan.then_some(Obstacle::WanProfile),
            self.hooks.result.err(),
            is_withdrawn.then_some(Obstacle::Withdrawn),
            (!self.has_waiting_pod).then_some(Obstacle::NoWaitingPod),
            of_guards,
            (gate.epoch() == OFF).then_some(Obstacle::NodeUnwritten),
        ];
        first.into_iter().flatten().next()
    }

    fn update_status(&mut self, map: &GateMap, obstacle: Option<Obstacle>, time: Instant, now: Instant) {
        let state = match (map.gate.epoch(), map.gate.drops()) {
            (OFF, _) => GateState::Off,
            (_, false) => GateState::Observing,
            _ if map.gate.is_shut(time.0) => GateState::Shut,
            _ => GateState::Armed,
        };
        let status = GateStatus {
            state,
            obstacle,
            observed: LapseStatus::of(&map.observed),
            enforced: LapseStatus::of(&map.enforced),
        };
        let before = std::mem::replace(&mut self.status, status);
        if state == GateState::Shut && before.state != state {
            self.order(HookOrder::Flush);
        }
        if (state, obstacle) != (before.state, before.obstacle) {
            self.report_at = now;
            self.commands.push_back(GateCommand::Changed(status));
        }
    }

    /// Whether the gate was off at the last tick, and was to stay off.
    #[must_use]
    pub const fn is_off(&self) -> bool {
        self.is_off
    }

    /// None: the gate is dormant.
    #[must_use]
    pub fn status(&self) -> Option<GateStatus> {
        self.keeper.as_ref().map(|_| self.status)
    }

    /// Returns the status if it is due for the stewards.
    pub fn take_report(&mut self, now: Instant) -> Option<GateStatus> {
        let status = self.status().filter(|_| now >= self.report_at)?;
        self.report_at = now + REPORT_INTERVAL;
        Some(status)
    }

    /// Returns the next command.
    pub fn poll_command(&mut self) -> Option<GateCommand> {
        self.commands.pop_front()
    }

    /// When [`Self::handle_timeout`] is due next.
    #[must_use]
    pub const fn poll_timeout(&self) -> Instant {
        self.tick_at
    }
}

impl GateObserver {
    /// The kernel may be writing the next probe, so a copy with a wrong tag is read once more.
    fn candidate(&self, kernel: &impl PeerStates) -> Option<Candidate<'_>> {
        let read = || {
            let probe = kernel.last_probe(self.id)?;
            (probe.tag.get() == probe.expected_tag(self.key.key())).then_some(probe)
        };
        Some(Candidate {
            permit: Permit::of(&read().or_else(read)?),
            heard_at: kernel.gate_now(Instant(kernel.state(self.id)?.heard_at.get())),
            zone: &self.zone,
            is_control_plane: self.is_control_plane,
        })
    }
}
