//! The packet filter of each host: at which addresses of dead pods it refuses connections.

use std::net::IpAddr;

use detector_core::identity::MemberId;
use detector_core::message::RefusalList;
use detector_core::message::refusal_list::{REFUSED_FOR, RefusalScope};
use detector_core::refusals::{Refusals, Refused, RefusedAddresses};
use detector_core::time::{Instant, nanos};
use detector_k8s::objects::Endpoint;

use super::Cluster;

/// The refusals of one host. The agent can end, and the table of its kernel stays.
#[derive(Clone, Debug, Default)]
pub(super) struct HostRefusals {
    agent: Refusals,
    table: Refused,
    expires_at: u64,
}

impl HostRefusals {
    /// A new agent starts. It knows nothing.
    pub(super) fn restart_agent(&mut self) {
        self.agent = Refusals::default();
    }

    fn refused(&self, now: u64) -> Refused {
        if now < self.expires_at {
            self.table.clone()
        } else {
            Refused::default()
        }
    }
}

impl Cluster {
    /// The addresses at which this host refuses connections now, and in which scope.
    #[must_use]
    pub fn refused_by(&self, host: u32) -> RefusedAddresses {
        self.refusals[host as usize].refused(self.world.now()).addresses
    }

    /// Whether the agent of this host was last told to end any open connection.
    #[must_use]
    pub fn ends_connections(&self, host: u32) -> bool {
        let applied = self.refusals[host as usize].agent.applied();
        !applied.with_scope(RefusalScope::All).is_empty()
    }

    /// Whether a client on this host gets a connection to the endpoint.
    #[must_use]
    pub fn may_connect(&self, host: u32, endpoint: &Endpoint) -> bool {
        let refused = self.refused_by(host);
        let mut scopes = endpoint
            .addresses
            .iter()
            .filter_map(|address| refused.get(address));
        scopes.all(|scope| *scope <= RefusalScope::Redraw)
    }

    /// A packet from this address arrives at all hosts.
    pub fn hear_address(&mut self, address: IpAddr) {
        for host in &mut self.refusals {
            host.table.ports.retain(|port, _| port.ip() != address);
            host.table
                .addresses
                .retain(|known, scope| *known != address || *scope == RefusalScope::Surplus);
        }
    }

    /// Gives the agent of this host a list of a steward.
    pub fn refuse_connections(&mut self, host: u32, steward: MemberId, sent_at: Instant, list: RefusalList) {
        let (now, local) = (self.world.now(), self.world.clock(host));
        let state = &mut self.refusals[host as usize];
        state.agent.set_can_redraw(true);
        if state.agent.handle_list(steward, sent_at, list, local) {
            let remaining = state.refused(now).all_addresses();
            state.agent.handle_remaining(&remaining, local);
            let wanted = state.agent.wanted(local);
            state.table.clone_from(&wanted);
            let _new = state.agent.note_applied(wanted, local);
            state.expires_at = now + nanos(REFUSED_FOR);
            self.has_changed = true;
        }
    }
}
