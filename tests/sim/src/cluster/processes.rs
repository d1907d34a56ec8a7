//! Starts and ends the agents and the stewards.

use std::num::NonZeroU64;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use detector_controller::verdicts::Verdicts;
use detector_controller::{Config, Remediator, Settings, Sickness};
use detector_core::agent::Agent;
use detector_core::mode::Mode;
use detector_core::steward::{Steward, StewardRoster};
use detector_core::time::{Instant, Wall};

use super::writer::OpenCalls;
use super::{Cluster, MS, Program, StewardHost};
use crate::api::EPOCH_MS;
use crate::host::MESH_PORT;
use crate::members;
use crate::network::ProcessId;
use crate::world::World;

impl Cluster {
    /// Starts a new agent, if the host has power.
    pub(super) fn start_agent(&mut self, host: u32) {
        let state = self.world.host(host);
        if !state.on {
            return;
        }
        let (id, boot, now) = (state.id, state.boot, self.world.clock(host));
        let incarnation = self.rng.word();
        let mut machine = Agent::new(id, boot, incarnation, MESH_PORT, self.setup.profile, now);
        if self.setup.gated.contains(&host) {
            machine = machine.with_guard(NonZeroU64::MIN | self.rng.word());
            self.start_keeper(host);
        }
        machine.handle_health(self.usual_health(host), now);
        if let Some(key) = self.roster.members.get(&id).and_then(|member| member.key) {
            self.keys[host as usize] = key;
        }
        self.refusals[host as usize].restart_agent();
        let agent_roster = self.agent_roster(host, &self.roster, &self.rings);
        machine.handle_agent_roster(agent_roster, now);
        self.world
            .set_local_node(host, incarnation as u32, self.setup.can_stall);
        self.world
            .start(ProcessId::agent(host), Program::Agent(Box::new(machine)));
    }

    /// Starts both parts of a steward, if its host has power.
    pub(super) fn start_steward(&mut self, steward: usize) {
        let (host, id) = (self.stewards[steward].host, self.stewards[steward].id);
        if !self.world.host(host).on {
            return;
        }
        let now = self.world.clock(host);
        let mut machine = Steward::new(id, self.rng.word(), self.setup.profile, now);
        let pairs = members::steward_pairs(self.setup.seed, id, &self.roster);
        machine.handle_roster(StewardRoster::new(id, MESH_PORT, &self.roster, &pairs), now);
        let process = self.stewards[steward].process();
        self.world.start(process, Program::Steward(Box::new(machine)));
        if self.api.is_some() {
            self.start_remediation(steward, now);
        }
    }

    fn start_remediation(&mut self, steward: usize, now: Instant) {
        let config = Config {
            own: self.stewards[steward].id,
            own_node: members::name(self.stewards[steward].host),
            profile: self.setup.profile,
            settings: Settings {
                mode: Mode::Enforce,
                end_connections_after: Some(Duration::from_secs(10)),
                move_after: Some(self.setup.move_after),
                redraws: true,
                holds_storms: self.setup.holds_storms,
                evacuate: Sickness::BUILT_IN
                    .into_iter()
                    .filter(|_| self.setup.evacuates)
                    .collect(),
                force: self.setup.force.clone(),
                ..Settings::default()
            },
            seed: self.rng.word(),
        };
        let wall = Wall {
            at: now,
            ms: EPOCH_MS + self.world.now() / MS,
        };
        let mut remediator = Remediator::new(config, wall);
        remediator.set_roster(&self.roster, now);
        self.stewards[steward].calls = OpenCalls::new(remediator.verdicts().clone());
        self.stewards[steward].remediator = Some(remediator);
        for event in self.api().snapshot() {
            self.queue_watch_event(steward, event);
        }
        self.execute_commands(steward);
    }

    pub(super) fn kill_stewards_of(&mut self, host: u32) {
        for steward in 0..self.stewards.len() {
            if self.stewards[steward].host == host {
                self.kill_steward(steward);
            }
        }
    }

    pub(super) fn kill_steward(&mut self, steward: usize) {
        let process = self.stewards[steward].process();
        self.world.kill(process);
        let state = &mut self.stewards[steward];
        state.remediator = None;
        state.restarts += 1;
        state.wake = u64::MAX;
        state.pending_fault = None;
        state.pending_events.clear();
        state.calls = OpenCalls::new(Verdicts::default());
    }

    /// Starts a steward with a new id in the place of this one, and gives all processes the new roster.
    pub(super) fn replace_steward(&mut self, steward: usize) {
        let state = &mut self.stewards[steward];
        state.id = members::steward_id(state.host, state.restarts);
        state.writes = 0;
        let entries: Vec<_> = self
            .stewards
            .iter()
            .map(|steward| (steward.host, steward.id))
            .collect();
        Rc::make_mut(&mut self.roster).stewards = members::stewards(&entries);
        self.start_steward(steward);
        self.give_all_rosters();
    }
}

/// End of the time in which the steward's host or process is stopped. None if both run.
pub(super) fn stopped_until(world: &World<Program>, steward: &StewardHost) -> Option<u64> {
    let now = world.now();
    let end_after_now = |time: &Range<u64>| time.contains(&now).then_some(time.end);
    let host = end_after_now(&world.host(steward.host).paused);
    let process = world.process(steward.process());
    host.max(process.and_then(|running| end_after_now(&running.stopped)))
}
