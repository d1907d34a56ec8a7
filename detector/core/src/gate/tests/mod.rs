//! Tests of each state machine, and a search over all of them together.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]
#![expect(
    clippy::cast_possible_truncation,
    reason = "the search counts its few guards, boots and stores in bytes"
)]

mod guard;
mod host;
mod keeper;
mod search;
mod votes;
mod world;

use std::time::Duration;

use detector_common::gate::{GuardId, OFF, Order, Permit};

use crate::gate::{Candidate, Conditions};
use crate::identity::{BootId, MemberId};
use crate::mode::Mode;
use crate::time::Instant;

const HOST: MemberId = MemberId(100);
const BOOT: BootId = BootId(0xb007);

const fn at(ms: u64) -> Instant {
    Instant(ms * 1_000_000)
}

const fn guard_id(member: u64) -> GuardId {
    GuardId { member, run: 1 }
}

/// Conditions under which a host arms.
const CONDITIONS: Conditions = Conditions {
    label: Some(Duration::ZERO),
    mode: Mode::Enforce,
    has_good_hooks: true,
    has_waiting_pod: true,
    is_wan: false,
    is_withdrawn: false,
    zone: "a",
};

/// An observer that has taken an echo at `time`, and grants nothing.
const fn candidate(guard: GuardId, boot: BootId, time: Instant) -> Candidate<'static> {
    let permit = Permit {
        guard,
        host: HOST.0,
        boot: boot.0,
        epoch: OFF,
        time: time.0,
        order: Order::None,
    };
    Candidate {
        permit,
        heard_at: time,
        zone: "a",
        is_control_plane: false,
    }
}
