//! The agent as the keeper of its own [gate](crate::gate), and as a guard of others. Whatever silences the host on purpose waits
//! until its gate is off.

use std::num::NonZeroU64;
use std::time::Duration;

use super::{Agent, AgentEvent};
use crate::gate::GateInput;
use crate::message::{Drill, GoodbyeReason, Message};
use crate::peer_states::PeerStates;
use crate::time::Instant;

/// A drill waits this long for the gate. Stewards would take a later one for a real death.
const DRILL_PATIENCE: Duration = Duration::from_secs(2);

impl Agent {
    /// Lets this agent guard the gates of its subjects. `run` is random and new at each call.
    #[must_use]
    pub fn with_guard(mut self, run: NonZeroU64) -> Self {
        self.observer.start_guard(run);
        self
    }

    /// Gives the agent the facts about its own gate, see [`crate::gate::GateHost::start`].
    #[must_use]
    pub fn with_gate(mut self, may_be_virtual: bool, is_left: bool, now: Instant) -> Self {
        self.gate.start(may_be_virtual, is_left, now);
        self
    }

    /// Handles the result of an [`AgentCommand::Gate`](super::AgentCommand::Gate).
    pub fn handle_gate_input(&mut self, input: GateInput, kernel: &impl PeerStates, now: Instant) {
        self.gate.handle_input(input, kernel, now);
    }

    /// Releases the gates of all subjects, and guards none any more. Call it before any end of the process.
    pub fn release_gates(&mut self, now: Instant) {
        if self.observer.end_guard(now) {
            self.execute_commands(now);
        }
    }

    /// Whether the agent is about to leave a host that stays, and its gate is not off yet.
    #[must_use]
    pub fn waits_for_gate(&self) -> bool {
        self.is_withdrawn() && !self.gate.is_off()
    }

    /// A host that goes down keeps its gate, because its pods may still write.
    fn is_withdrawn(&self) -> bool {
        let goes_down = |reason| matches!(reason, GoodbyeReason::PowerOff | GoodbyeReason::Reboot);
        self.heartbeats.goodbye.is_some_and(|reason| !goes_down(reason))
            || self.drill.waiting.is_some()
            || self.drill.is_silent()
    }

    /// Starts a drill, or lets it wait for the gate.
    pub(super) fn handle_drill(&mut self, drill: Drill, now: Instant) {
        if !self.gate.is_off() {
            self.drill.waiting.get_or_insert((drill, now));
        } else if self.drill.start(&drill, now) {
            self.update_silence(AgentEvent::DrillStarted, now);
        }
    }

    pub(super) fn tick_gate(&mut self, kernel: &impl PeerStates, now: Instant) {
        self.gate.handle_timeout(kernel, self.is_withdrawn(), now);
        if let Some(status) = self.gate.take_report(now) {
            self.send_to_stewards(&Message::GateStatus(status), now);
        }
        self.drill
            .waiting
            .take_if(|(_, asked_at)| now.since(*asked_at) >= DRILL_PATIENCE);
        if let Some((drill, asked_at)) = self.drill.waiting.take_if(|_| self.gate.is_off()) {
            // It ends when the stewards expect it to.
            let length = drill.length.saturating_sub(now.since(asked_at));
            self.handle_drill(Drill { length, ..drill }, now);
        }
    }
}
