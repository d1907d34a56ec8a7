//! How the calls of the remediation pass the limit: which go first, and what is checked after the wait.

use crate::limit::Priority;
use crate::remediation::api::tries::Lane;
use crate::remediation::api::{Call, Precondition, Request};
use crate::remediation::stores::verdicts::Verdicts;
use crate::time::Instant;

/// The priority of a call. Each write to a pod waits for the ledger or the taint, and the taint for a read of its Node.
#[must_use]
pub fn priority(call: &Call) -> Priority {
    if matches!(call, Call::ReadNode { .. }) || matches!(Lane::of(call), Lane::Ledger | Lane::Taints) {
        Priority::Urgent
    } else {
        Priority::Normal
    }
}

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
