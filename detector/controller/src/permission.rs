//! Whether the writer may still send a request. It asks before each try, and during a long one.

use crate::api::{Precondition, Request};
use crate::stores::verdicts::Verdicts;
use detector_core::time::Instant;
use detector_k8s::call::Call;

/// Whether a try of this request may start now. The pause switch stops each write, also one without a precondition.
#[must_use]
pub fn may_start(request: &Request, verdicts: &Verdicts, now: Instant) -> bool {
    is_allowed(&request.call, request.guard, verdicts, now)
}

/// Whether a running try may go on. The time limit of a precondition is only for its start.
#[must_use]
pub fn may_go_on(request: &Request, verdicts: &Verdicts, now: Instant) -> bool {
    let guard = request.guard.map(|guard| Precondition {
        not_after: Instant::NEVER,
        ..guard
    });
    is_allowed(&request.call, guard, verdicts, now)
}

fn is_allowed(call: &Call, guard: Option<Precondition>, verdicts: &Verdicts, now: Instant) -> bool {
    match guard {
        Some(guard) => verdicts.allow(&guard, now),
        None => !(call.is_write() && verdicts.is_paused()),
    }
}
