//! Hands out rosters to agents and stewards.

use std::rc::Rc;

use detector_core::agent::AgentRoster;
use detector_core::identity::MemberId;
use detector_core::rings::Rings;
use detector_core::roster::Roster;
use detector_core::steward::StewardRoster;

use super::{Cluster, Program};
use crate::host::MESH_PORT;
use crate::members;
use crate::network::ProcessId;

impl Cluster {
    /// Gives the current roster to all agents and stewards.
    pub(super) fn give_all_rosters(&mut self) {
        let roster = Rc::clone(&self.roster);
        for host in 0..self.setup.nodes {
            self.give_roster(host, &roster);
        }
        for steward in 0..self.stewards.len() {
            self.give_steward_roster(steward);
        }
    }

    /// Publishes a roster without the key of this member, or with it again.
    pub(super) fn set_retired(&mut self, id: MemberId, is_retired: bool) {
        let key = self
            .host_of(id)
            .filter(|_| !is_retired)
            .map(|host| self.keys[host as usize]);
        if let Some(member) = Rc::make_mut(&mut self.roster).members.get_mut(&id) {
            (member.key, member.leaving) = (key, is_retired);
        }
        self.rings = Rc::new(Rings::new(&self.roster));
        self.give_all_rosters();
    }

    /// Gives the current roster to this steward.
    pub(super) fn give_steward_roster(&mut self, steward: usize) {
        let roster = Rc::clone(&self.roster);
        let (process, id) = (self.stewards[steward].process(), self.stewards[steward].id);
        let pairs = members::steward_pairs(self.setup.seed, id, &roster);
        self.world.with_process(process, |program, now| {
            if let Program::Steward(steward) = program {
                steward.handle_roster(StewardRoster::new(id, MESH_PORT, &roster, &pairs), now);
            }
        });
        let now = self.world.clock(self.stewards[steward].host);
        if let Some(remediator) = &mut self.stewards[steward].remediator {
            remediator.set_roster(&roster, now);
        }
        self.execute_commands(steward);
    }

    /// Gives this roster to the agent of a host.
    pub(super) fn give_roster(&mut self, host: u32, roster: &Roster) {
        let is_current = std::ptr::eq(roster, &*self.roster) || *roster == *self.roster;
        let rings = if is_current {
            Rc::clone(&self.rings)
        } else {
            Rc::new(Rings::new(roster))
        };
        let agent_roster = self.agent_roster(host, roster, &rings);
        self.world.with_process(ProcessId::agent(host), |program, now| {
            if let Program::Agent(agent) = program {
                agent.handle_agent_roster(agent_roster, now);
            }
        });
    }

    /// The part of a roster that the agent of a host needs.
    pub(super) fn agent_roster(&self, host: u32, roster: &Roster, rings: &Rings) -> AgentRoster {
        let (own, key) = (members::agent_id(host), self.keys[host as usize]);
        let pairs = members::agent_pairs(self.setup.seed, own, key, roster, rings);
        if !self.setup.has_small_rosters {
            return AgentRoster::new(own, MESH_PORT, roster, rings, &pairs);
        }
        let steward_hosts = self
            .stewards
            .iter()
            .map(|steward| members::agent_id(steward.host));
        let needed = pairs.keys().copied().chain(steward_hosts).chain([own]);
        let members = needed.filter_map(|id| Some((id, roster.members.get(&id)?.clone())));
        let small = Roster {
            members: members.collect(),
            stewards: roster.stewards.clone(),
        };
        let mut part = AgentRoster::new(own, MESH_PORT, &small, rings, &pairs);
        part.members = roster.members.len();
        part
    }
}
