//! The table of retries: how long the next write of a kind to an object waits, by how the last one has ended.

use std::time::Duration;

use crate::model::schedule::{RETRY, conflict_wait, retry_pause};
use detector_core::backoff::Backoff;
use detector_core::profile::WRITE_TIMEOUT;
use detector_k8s::call::WriteKind as Kind;
use detector_k8s::objects::OwnTaint;
use detector_k8s::read::Answer;
use detector_k8s::reply::Outcome;

/// The pause after a refusal that lasts until somebody acts, for example repairs a role or a policy.
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_mins(1);

/// The pauses between patches of an EndpointSlice that Kubernetes keeps undoing.
const PATCHES: Backoff = Backoff::new(Duration::from_millis(20), WRITE_TIMEOUT);

/// How a write has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Done,
    Conflict,
    Missing,
    Refused,
    /// It has had no answer, was not tried, or a mutating webhook has undone it.
    Failed,
}

impl End {
    pub(super) fn of(kind: Kind, outcome: &Outcome) -> Self {
        let taint = match kind {
            Kind::Taint => Some(OwnTaint::Dead),
            Kind::DegradedTaint => Some(OwnTaint::Degraded),
            _ => None,
        };
        match outcome {
            Outcome::Done(Answer::Node(node)) if taint.is_some_and(|own| node.own_taint(own).is_none()) => {
                Self::Failed
            }
            Outcome::Done(_) => Self::Done,
            Outcome::Conflict => Self::Conflict,
            Outcome::Missing => Self::Missing,
            Outcome::Refused(_) => Self::Refused,
            Outcome::GaveUp(_) | Outcome::Stale => Self::Failed,
        }
    }

    /// Whether one of so many tries may have been executed. A rejection speaks only for the last of them.
    pub(super) const fn may_have_arrived(self, tries: u32) -> bool {
        match self {
            Self::Done | Self::Failed => tries > 0,
            Self::Conflict | Self::Missing | Self::Refused => tries > 1,
        }
    }
}

/// The numbers of writes of one kind to one object that have ended: all, and those since the last success.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counts {
    all: u32,
    conflicts: u32,
    failures: u32,
}

impl Counts {
    /// Counts one more write, and returns the pause after it. None: the write is not repeated.
    pub(super) fn pause_after(&mut self, kind: Kind, end: End) -> Option<Duration> {
        use End::{Conflict, Done, Failed, Missing, Refused};
        self.all = self.all.saturating_add(1);
        match end {
            Done => (self.conflicts, self.failures) = (0, 0),
            Conflict => self.conflicts = self.conflicts.saturating_add(1),
            Missing | Refused | Failed => self.failures = self.failures.saturating_add(1),
        }
        let growing = retry_pause(self.failures.saturating_add(self.conflicts));
        Some(match (kind, end) {
            // After a conflict, the holder of a Lease lives or has a successor. The kubelet restores a pod too.
            (Kind::Lease, Done | Conflict | Missing | Refused)
            | (Kind::Restore, Refused)
            | (Kind::Condition, Done | Missing | Refused) => return None,
            (Kind::Lease | Kind::Restore, _) => growing,
            // A list paces the first two, and a delete follows the mark.
            (Kind::Force | Kind::FailPod, _) | (Kind::Taint | Kind::Untaint | Kind::Mark, Done) => {
                Duration::ZERO
            }
            (Kind::Taint | Kind::Soften | Kind::Untaint | Kind::Withdraw, Conflict) => {
                conflict_wait(self.conflicts)
            }
            // A soft taint that a policy has refused is followed by a hard one.
            (Kind::Taint | Kind::DegradedTaint, Refused) if self.failures == 1 => Duration::ZERO,
            (Kind::Taint | Kind::Untaint, _) => retry_pause(self.failures).max(RETRY),
            (Kind::Slice, Done | Conflict) => PATCHES.pause(self.all),
            (Kind::Slice, _) => retry_pause(self.failures).max(WRITE_TIMEOUT),
            // Each success counts too, as a mutating webhook may undo it.
            (Kind::FenceWanted | Kind::Unfence, _) | (Kind::Withdraw | Kind::Reinstate, Done) => {
                retry_pause(self.all).max(RETRY)
            }
            (Kind::DegradedTaint | Kind::DegradedUntaint, Missing) | (_, Refused) => REFUSED_PAUSE,
            (Kind::DegradedTaint | Kind::DegradedUntaint | Kind::Condition, _) => RETRY,
            // After a success, the watch shows the result by then.
            _ => growing.max(RETRY),
        })
    }
}
