//! Whether the writer may still send a request. It asks before each try, and during a long one.

use crate::know::verdicts::Verdicts;
use crate::model::api::{Precondition, Request};
use detector_core::time::Instant;

/// Whether a try of this request may start now. The pause switch stops each write that undoes nothing, also one without a
/// precondition.
pub(crate) fn may_start(request: &Request, verdicts: &Verdicts, now: Instant) -> bool {
    is_allowed(request, request.precondition, verdicts, now)
}

/// Whether a running try may go on. The time limit of a precondition is only for its start.
pub(super) fn may_go_on(request: &Request, verdicts: &Verdicts, now: Instant) -> bool {
    let precondition = request.precondition.map(|precondition| Precondition {
        not_after: Instant::NEVER,
        ..precondition
    });
    is_allowed(request, precondition, verdicts, now)
}

fn is_allowed(
    request: &Request,
    precondition: Option<Precondition>,
    verdicts: &Verdicts,
    now: Instant,
) -> bool {
    match precondition {
        Some(precondition) if request.undoes => verdicts.fulfil(&precondition, now),
        Some(precondition) => verdicts.allow(&precondition, now),
        None => request.undoes || !(request.call.is_write() && verdicts.is_paused()),
    }
}
