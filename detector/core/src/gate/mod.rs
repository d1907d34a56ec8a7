//! The gate: a proof that a silent host's own kernel has stopped its traffic.
//!
//! ```text
//!                 echo: epoch, time                ballot
//!  Gate (kernel) ──────────────────▶ Guard ◀──────────────── Votes (steward)
//!    ▲           ◀──────────────────       ────────────────▶   │
//!    │ set        probe: grant, release             vote       │ commit
//!  Keeper (agent) ─────── record ───────▶ Node ◀───────────────┘
//! ```
//!
//! A host names two or three of its observers as *guards*, in a [`Record`] on its Node. Each record begins an *epoch*.
//! The *grant* of **one** guard keeps the [`Gate`](detector_common::gate::Gate) open for 2 s. Each guard decides at most
//! once in an epoch: it *votes*, or it *releases*. One release switches the gate off. The votes of **all** guards are the
//! proof, which a steward *commits* to the Node.
//!
//! **After a commit, the gate is shut, and stays shut for this boot**, because nothing that opens it is left:
//!
//! | What opens a gate | Why it cannot |
//! |---|---|
//! | A grant | The last grant of each voter has expired, and a voter never grants again ([`Guard`]). |
//! | A release | No voter has released, or ever will. |
//! | A new record | The host's write and the commit name a version of the Node, so only one of them wins. The host writes nothing to a fenced Node ([`Keeper`], [`Votes`]). |
//!
//! The tests search all orders of events for a violation, and find one when a rule is broken.
//!
//! In mode `observe`, everything runs the same way, but the kernel only counts packets, and no steward asks for votes.
//! [`GateHost`] connects the keeper with the rest of the agent.
//!
//! It rests on these assumptions:
//!
//! - A guard's clock runs at most a quarter faster than the host's, apart from the [declared pause](Terms::pause).
//! - A packet that has passed the gate leaves the host within 0.8 s.
//! - One agent runs on a host at a time, and nobody else changes or removes a gate that is on.
//! - Nobody takes the fence off the Node during that boot, and only the host writes its record.

mod guard;
mod host;
mod keeper;
mod node;
mod status;
mod votes;

use std::time::Duration;

use detector_common::gate::GuardId;

use crate::identity::{BootId, MemberId};
use crate::mode::Mode;

pub use guard::{Guard, silence_before_vote};
pub use host::{GateCommand, GateHost, GateInput, GateNotice, GateObserver, HookOrder};
pub use keeper::{Candidate, Command, Conditions, Keeper, epoch_at};
pub use node::{Label, NodeState, Record};
pub use status::{GateState, GateStatus, LapseStatus, Obstacle};
pub use votes::{Step, Votes};

/// Fewest guards of an armed gate. With a single one, its death would shut the gate of a healthy host.
const MIN_GUARDS: usize = 2;

/// A host's guards, and the rules of one epoch. The default means off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Terms {
    /// The guards. None: the gate is off.
    pub guards: Vec<GuardId>,
    /// The longest time for which a hypervisor stops the host's clock. A lease lasts that much longer.
    pub pause: Duration,
    /// Whether the gate drops packets. Only then can it be a proof.
    pub mode: Mode,
}

impl Terms {
    /// Whether there are enough guards for a gate.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.guards.len() >= MIN_GUARDS
    }
}

/// A steward's request for a vote. The guard votes by returning it unchanged, so a vote names all that it depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The guard that is asked.
    pub guard: GuardId,
    /// The silent host.
    pub host: MemberId,
    /// The boot in its record.
    pub boot: BootId,
    /// The epoch in its record.
    pub epoch: u32,
    /// The pause in its record.
    pub pause: Duration,
}

#[cfg(test)]
mod tests;
