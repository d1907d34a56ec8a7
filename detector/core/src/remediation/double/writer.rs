//! What the steward's writer makes of a fault: it hangs up at its time limit, tries again, and gives up.

use std::time::Duration;

use crate::profile::WRITE_TIMEOUT;
use crate::remediation::api::{Call, Outcome};
use crate::remediation::double::Effect;
use crate::time::nanos;

const MAX_TRIES: u32 = 6;

/// The course of one try. Times count from its arrival at the server.
#[derive(Clone, Debug, PartialEq)]
pub struct Try {
    /// Time until [`Self::end`].
    pub takes: Duration,
    /// What happens then.
    pub end: TryEnd,
    /// Time at which the server executes the call although the writer has hung up. Nobody gets this answer.
    pub late: Option<Duration>,
}

/// The end of a try.
#[derive(Clone, Debug, PartialEq)]
pub enum TryEnd {
    /// The server executes the call, and its answer ends the call.
    Execute,
    /// The call ends with this outcome.
    Answer(Outcome),
    /// The next try starts, if the precondition still holds.
    Again,
}

impl Try {
    /// The try of a call that meets this effect, after `tried` failed ones. `random` varies the pause after a failure.
    #[must_use]
    pub fn new(call: &Call, tried: u32, effect: Option<&Effect>, random: u64) -> Self {
        let limit = time_limit(call, tried);
        let ends = |takes, end| Self {
            takes,
            end,
            late: None,
        };
        let fails = |after: Duration, reason: &str| {
            if tried + 1 < MAX_TRIES {
                ends(after + pause(tried, random), TryEnd::Again)
            } else {
                ends(after, TryEnd::Answer(Outcome::GaveUp(reason.to_owned())))
            }
        };
        match effect {
            None => ends(Duration::ZERO, TryEnd::Execute),
            Some(Effect::Slow(time) | Effect::Late(time)) if *time < limit => ends(*time, TryEnd::Execute),
            Some(Effect::Slow(_) | Effect::Hang) => fails(limit, "no answer"),
            Some(Effect::Late(time)) => Self {
                late: Some(*time),
                ..fails(limit, "no answer")
            },
            Some(Effect::Fail) => fails(Duration::ZERO, "500 failed calling webhook"),
            Some(Effect::Answer(outcome)) => ends(Duration::ZERO, TryEnd::Answer(outcome.clone())),
        }
    }
}

fn time_limit(call: &Call, tried: u32) -> Duration {
    let may_be_late = !call.is_write()
        || matches!(
            call,
            Call::Event { .. } | Call::Condition { .. } | Call::Ledger { .. }
        );
    WRITE_TIMEOUT * if may_be_late { 1 << tried.min(3) } else { 1 }
}

/// The pause after a failed try. The second try follows at once.
fn pause(tried: u32, random: u64) -> Duration {
    if tried == 0 {
        return Duration::ZERO;
    }
    let half = Duration::from_millis(10 << tried);
    half + Duration::from_nanos(random % nanos(half))
}
