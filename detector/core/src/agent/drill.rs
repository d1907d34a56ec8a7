//! A drill: on the request of an operator, this host is silent for some seconds. So the operator sees how fast the
//! stewards find a dead host in this network.

use std::collections::BTreeMap;

use crate::agent::AgentCommand;
use crate::message::{DRILL_PAUSE, Drill};
use crate::time::Instant;

/// The state of the drill.
#[derive(Debug)]
pub(super) struct DrillState {
    /// The last drill. Each steward sends the request.
    last: u64,
    /// When the drill ends. [`Instant::NEVER`]: there is none.
    pub(super) until: Instant,
    /// When the next drill may start. So a stolen key of a steward cannot silence this host for long.
    allowed_at: Instant,
    /// Whether the real link of this host has failed.
    pub(super) is_link_down: bool,
    /// A drill that waits until the gate is off, and when it was asked for.
    pub(super) waiting: Option<(Drill, Instant)>,
}

impl Default for DrillState {
    fn default() -> Self {
        Self {
            last: 0,
            until: Instant::NEVER,
            allowed_at: Instant(0),
            is_link_down: false,
            waiting: None,
        }
    }
}

impl DrillState {
    /// Starts a drill. Returns false if this host does not take part.
    pub(super) fn start(&mut self, drill: &Drill, now: Instant) -> bool {
        if drill.id == self.last || now < self.allowed_at {
            return false;
        }
        self.last = drill.id;
        self.until = now + drill.length;
        self.allowed_at = now + DRILL_PAUSE;
        true
    }

    /// Ends the drill. Returns false if there is none.
    pub(super) fn end(&mut self) -> bool {
        std::mem::replace(&mut self.until, Instant::NEVER) != Instant::NEVER
    }

    pub(super) fn is_silent(&self) -> bool {
        self.until != Instant::NEVER
    }

    /// Drops what would show that this host lives. Without keys, nobody gets an echo.
    pub(super) fn filter(&self, command: AgentCommand) -> Option<AgentCommand> {
        if !self.is_silent() {
            return Some(command);
        }
        match command {
            AgentCommand::Probe { .. }
            | AgentCommand::Datagram(_)
            | AgentCommand::TcpPing { .. }
            | AgentCommand::PingPod { .. }
            | AgentCommand::AnnounceAlive(_) => None,
            AgentCommand::Peers(_) => Some(AgentCommand::Peers(BTreeMap::new())),
            AgentCommand::Health(_)
            | AgentCommand::Incarnation(_)
            | AgentCommand::RefuseConnections { .. }
            | AgentCommand::ProvokeOwnPods
            | AgentCommand::AllowOutage
            | AgentCommand::Gate(_)
            | AgentCommand::Roster(_)
            | AgentCommand::RosterRevision(_)
            | AgentCommand::Event(_) => Some(command),
        }
    }
}
