//! What surrounds the state machines of the gate: the keeper's task, the stewards' commits, and the Nodes' records.
//!
//! The remediation takes no part. Each steward asks as soon as its verdict is `Dead`, and commits without a confirmation,
//! so only the gate's own rules protect the host.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::gate::{OFF, Permit};
use detector_core::gate::{Candidate, Command, Conditions, Keeper, Label, NodeState, Record, Step};
use detector_core::identity::{BootId, MemberId};
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::profile::{Profile, STAMP_INTERVAL};
use detector_core::time::{Instant, nanos};

use super::processes::stopped_until;
use super::{Cluster, Fault, MS, Program, SECOND, ScheduledAction};
use crate::kernel::GateMaps;
use crate::members;
use crate::network::ProcessId;

/// Longest way to or from the API server.
const MAX_API_DELAY: u64 = 20 * MS;

/// The keeper gives up on a call after this time.
const API_TIMEOUT: u64 = SECOND;

/// A host's queues may hold a packet this long.
const QUEUE_TIME: Duration = Duration::from_millis(800);

/// Something that happened to the gate of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateEvent {
    /// The keeper has written to its Node.
    Written,
    /// A steward has asked for votes.
    Asked,
    /// A steward has all votes, and sends its commit.
    Proven,
    /// The API server has accepted a commit.
    Fenced,
    /// A packet could leave the host after its commit. This ends the run if it is [strict](super::Setup::is_strict).
    Leaked,
    /// The keeper has rebooted its host.
    Rebooted,
}

/// A step of the gate's work about one host.
pub(super) struct GateAction(u32, Action);

enum Action {
    Tick,
    /// A call of the keeper with this number reaches the API server. It is a read, or a write that names this version.
    Call(u32, Option<(Record, String)>),
    /// An answer reaches the keeper with this number.
    Answer(u32, Answer),
    /// A commit of the steward on this host reaches the API server.
    Commit(u32, BootId, String),
}

enum Answer {
    Node(Option<NodeState>),
    Written(u32, bool),
}

/// A host with a gate.
pub(super) struct GatedHost {
    node: NodeState,
    /// Its newest keeper. It runs while the agent does.
    keeper: Option<Keeper>,
    /// Number of that keeper.
    starts: u32,
    is_withdrawn: bool,
    /// The boot that each steward finds dead.
    dead: BTreeMap<usize, BootId>,
    /// The host's time at the commit.
    fenced_at: Instant,
}

impl GatedHost {
    pub(super) fn new(host: u32) -> Self {
        Self {
            node: NodeState {
                member: members::agent_id(host),
                resource_version: String::new(),
                label: Label::On,
                record: None,
                fenced: None,
            },
            keeper: None,
            starts: 0,
            is_withdrawn: false,
            dead: BTreeMap::new(),
            fenced_at: Instant(0),
        }
    }
}

impl Cluster {
    /// The guards that the Node of this host names.
    #[must_use]
    pub fn guards_of(&self, host: u32) -> Vec<u32> {
        let record = self.gated[&host].node.record.iter();
        let guards = record.flat_map(|record| &record.terms.guards);
        guards
            .filter_map(|guard| self.host_of(MemberId(guard.member)))
            .collect()
    }

    /// Whether the gate of this host is on.
    #[must_use]
    pub fn is_armed(&self, host: u32) -> bool {
        self.gate_maps(host).is_some_and(|maps| maps.gate.epoch() != OFF)
    }

    /// Whether the gate of this host is shut.
    #[must_use]
    pub fn is_shut(&self, host: u32) -> bool {
        let now = self.world.clock(host).0;
        self.gate_maps(host).is_some_and(|maps| maps.gate.is_shut(now))
    }

    /// Whether the gate of this host was shut at any time of this boot.
    #[must_use]
    pub fn was_shut(&self, host: u32) -> bool {
        let now = self.world.clock(host).0;
        self.gate_maps(host).is_some_and(|maps| maps.note_shut(now))
    }

    fn gate_maps(&self, host: u32) -> Option<&GateMaps> {
        self.world.host(host).kernel.gate.as_ref()
    }

    pub(super) fn start_gate_ticks(&mut self) {
        for host in self.setup.gated.clone() {
            let phase = self.rng.below(nanos(STAMP_INTERVAL));
            self.schedule_gate(host, phase, Action::Tick);
        }
    }

    pub(super) fn start_keeper(&mut self, host: u32) {
        self.world.load_gate(host);
        let state = self.world.host(host);
        let keeper = Keeper::new(state.id, state.boot, self.world.clock(host));
        let gated = self.gated_mut(host);
        (gated.keeper, gated.is_withdrawn) = (Some(keeper), false);
        gated.starts += 1;
    }

    /// An agent that ends switches off, unless its host goes down.
    pub(super) fn tell_keeper_goodbye(&mut self, host: u32, reason: GoodbyeReason) {
        if let Some(gated) = self.gated.get_mut(&host) {
            gated.is_withdrawn |= matches!(reason, GoodbyeReason::Restart { .. } | GoodbyeReason::Left);
        }
    }

    pub(super) fn note_gate_verdict(&mut self, steward: usize, host: u32, dead: Option<BootId>) {
        if let Some(gated) = self.gated.get_mut(&host) {
            gated.dead.remove(&steward);
            gated.dead.extend(dead.map(|boot| (steward, boot)));
        }
    }

    pub(super) fn run_gate_action(&mut self, GateAction(host, action): GateAction) {
        match action {
            Action::Tick => {
                self.schedule_gate(host, nanos(STAMP_INTERVAL), Action::Tick);
                self.check_fence(host);
                self.tick_keeper(host);
                for (steward, boot) in self.gated[&host].dead.clone() {
                    self.tick_steward(steward, host, boot);
                }
            }
            Action::Call(keeper, write) => self.serve_keeper(host, keeper, write),
            Action::Answer(keeper, _) if keeper != self.gated[&host].starts => {}
            Action::Answer(..) if !self.agent_runs(host) => {
                self.schedule_gate(host, nanos(STAMP_INTERVAL), action);
            }
            Action::Answer(_, answer) => self.call_keeper(host, |keeper, maps, now| match answer {
                Answer::Node(node) => keeper.handle_node(node.as_ref(), &maps.gate, now),
                Answer::Written(epoch, has_succeeded) => keeper.handle_written(epoch, has_succeeded, now),
            }),
            Action::Commit(from, boot, version) => {
                if self.reaches_api(from) && self.patch_node(host, &version, |node| node.fenced = Some(boot))
                {
                    self.gated_mut(host).fenced_at = self.world.clock(host);
                    self.note_gate(host, GateEvent::Fenced);
                    self.check_fence(host);
                }
            }
        }
    }

    /// The gate of a fenced boot must have been shut since before the commit. A lease is never shortened, so this also finds
    /// one that has ended since the last check.
    fn check_fence(&mut self, host: u32) {
        let (state, gated) = (self.world.host(host), &self.gated[&host]);
        let since = gated.fenced_at.before(QUEUE_TIME);
        let is_shut = self
            .gate_maps(host)
            .is_some_and(|maps| maps.gate.is_shut(since.0));
        if state.on && gated.node.fenced == Some(state.boot) && !is_shut {
            assert!(
                !self.setup.is_strict,
                "host {host} is fenced, and can send at {} ms",
                self.world.now() / MS
            );
            self.note_gate(host, GateEvent::Leaked);
        }
    }

    fn agent_runs(&self, host: u32) -> bool {
        let now = self.world.now();
        let agent = self.world.process(ProcessId::agent(host));
        agent.is_some_and(|agent| !agent.stopped.contains(&now))
            && !self.world.host(host).paused.contains(&now)
    }

    fn tick_keeper(&mut self, host: u32) {
        let Some(maps) = self.gate_maps(host).filter(|_| self.agent_runs(host)) else {
            return;
        };
        let (state, roster) = (self.world.host(host), self.roster.clone());
        let zone = |member| roster.members[&member].zone.as_str();
        let candidate = |permit: Permit| {
            Some(Candidate {
                permit,
                heard_at: Instant(state.kernel.peer_state(permit.guard.member)?.heard_at.get()),
                zone: zone(MemberId(permit.guard.member)),
                is_control_plane: roster.members[&MemberId(permit.guard.member)].control_plane,
            })
        };
        let candidates: Vec<_> = maps
            .probes()
            .iter()
            .map(Permit::of)
            .filter_map(candidate)
            .collect();
        let conditions = Conditions {
            label: Some(self.setup.declared_pause),
            mode: Mode::Enforce,
            has_good_hooks: true,
            has_waiting_pod: true,
            is_wan: self.setup.profile == Profile::WAN,
            is_withdrawn: self.gated[&host].is_withdrawn,
            zone: zone(state.id),
        };
        self.call_keeper(host, |keeper, maps, now| {
            keeper.handle_tick(&maps.gate, &conditions, &candidates, now);
        });
    }

    /// Calls the keeper of a running agent, and executes its commands.
    fn call_keeper(&mut self, host: u32, call: impl FnOnce(&mut Keeper, &GateMaps, Instant)) {
        let (now, maps) = (self.world.clock(host), self.world.host(host).kernel.gate.as_ref());
        let gated = self.gated.get_mut(&host).expect("a gated host");
        let (keeper, maps) = gated.keeper.as_mut().zip(maps).expect("a running agent");
        call(keeper, maps, now);
        let (mut next_call, mut reboots) = (None, false);
        while let Some(command) = keeper.poll_command() {
            match command {
                Command::Quit(epoch) => maps.gate.quit(epoch),
                Command::Set(setting) => {
                    maps.note_shut(now.0);
                    maps.gate.set(&setting, now.0);
                }
                Command::ReadNode => next_call = Some(Action::Call(gated.starts, None)),
                Command::WriteNode {
                    record,
                    resource_version,
                } => {
                    next_call = Some(Action::Call(gated.starts, Some((record, resource_version))));
                }
                Command::Reboot => reboots = true,
            }
        }
        if let Some(call) = next_call {
            self.send_over_api(host, call);
        }
        if reboots {
            self.check_fence(host);
            self.note_gate(host, GateEvent::Rebooted);
            self.cause_fault(Fault::Crash(host));
            self.at(self.world.now() + SECOND, Fault::Boot(host));
        }
    }

    fn serve_keeper(&mut self, host: u32, keeper: u32, write: Option<(Record, String)>) {
        let arrives = self.reaches_api(host);
        let answer = match write {
            None => Answer::Node(arrives.then(|| self.gated[&host].node.clone())),
            Some((record, version)) => {
                let epoch = record.epoch;
                let succeeds = arrives && self.patch_node(host, &version, |node| node.record = Some(record));
                if succeeds {
                    self.note_gate(host, GateEvent::Written);
                }
                Answer::Written(epoch, succeeds)
            }
        };
        if arrives {
            self.send_over_api(host, Action::Answer(keeper, answer));
        } else {
            self.schedule_gate(host, API_TIMEOUT, Action::Answer(keeper, answer));
        }
    }

    fn tick_steward(&mut self, steward: usize, host: u32, boot: BootId) {
        let (state, node) = (&self.stewards[steward], &self.gated[&host].node);
        if node.fenced == Some(boot) || stopped_until(&self.world, state).is_some() {
            return;
        }
        let (from, is_held) = (state.host, !self.reaches_api(state.host));
        let step = self
            .world
            .with_process(state.process(), |program, now| match program {
                Program::Steward(steward) => steward.step_gate(node, boot, is_held, now),
                Program::Agent(_) => Step::Off,
            });
        match step {
            Some(Step::Ask(_)) => self.note_gate(host, GateEvent::Asked),
            Some(Step::Commit { resource_version }) => {
                self.note_gate(host, GateEvent::Proven);
                self.send_over_api(host, Action::Commit(from, boot, resource_version));
            }
            Some(Step::Off | Step::Wait) | None => {}
        }
    }

    /// Changes the Node if it still has this version, and returns whether it had.
    fn patch_node(&mut self, host: u32, version: &str, change: impl FnOnce(&mut NodeState)) -> bool {
        let node = &mut self.gated_mut(host).node;
        let is_current = node.resource_version == version;
        if is_current {
            change(node);
            node.resource_version.push('+');
        }
        is_current
    }

    fn send_over_api(&mut self, host: u32, action: Action) {
        let delay = 2 * MS + self.rng.below(MAX_API_DELAY - 2 * MS);
        self.schedule_gate(host, delay, action);
    }

    fn schedule_gate(&mut self, host: u32, delay: u64, action: Action) {
        let action = ScheduledAction::Gate(GateAction(host, action));
        self.schedule.push(self.world.now() + delay, action);
    }

    fn note_gate(&mut self, host: u32, event: GateEvent) {
        self.results.gates.push((self.world.now(), host, event));
    }

    fn gated_mut(&mut self, host: u32) -> &mut GatedHost {
        self.gated.get_mut(&host).expect("a gated host")
    }
}
