//! Whether the writer may still send a request. It asks before each try, and during a long one.

use crate::know::verdicts::Verdicts;
use crate::model::api::{Precondition, Request};
use detector_core::time::Instant;
use detector_k8s::call::Call;

/// Whether a try of this request may start now. The pause switch stops each write, also one without a precondition.
pub(super) fn may_start(request: &Request, verdicts: &Verdicts, now: Instant) -> bool {
    is_allowed(&request.call, request.precondition, verdicts, now)
}

/// Whether a running try may go on. The time limit of a precondition is only for its start.
pub(super) fn may_go_on(request: &Request, verdicts: &Verdicts, now: Instant) -> bool {
    let precondition = request.precondition.map(|precondition| Precondition {
        not_after: Instant::NEVER,
        ..precondition
    });
    is_allowed(&request.call, precondition, verdicts, now)
}

fn is_allowed(call: &Call, precondition: Option<Precondition>, verdicts: &Verdicts, now: Instant) -> bool {
    match precondition {
        Some(precondition) => verdicts.allow(&precondition, now),
        None => !(call.is_write() && verdicts.is_paused()),
    }
}
