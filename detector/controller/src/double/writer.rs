//! What the steward's writer makes of a fault: it hangs up at its time limit, tries again, and gives up.

use std::time::Duration;

use crate::double::Effect;
use detector_k8s::call::Call;
use detector_k8s::reply::Outcome;
use detector_k8s::tries::{MAX_TRIES, pause_before, time_limit};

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
    Answer(Box<Outcome>),
    /// The next try starts, if the precondition still holds.
    Again,
}

impl Try {
    /// The try of a call that meets this effect, after `tried` failed ones. `latency` is what the writer has measured, and
    /// `random` varies the pause after a failure.
    #[must_use]
    pub fn new(call: &Call, tried: u32, latency: Duration, effect: Option<&Effect>, random: u64) -> Self {
        let limit = time_limit(call, tried, latency);
        let ends = |takes, end| Self {
            takes,
            end,
            late: None,
        };
        let fails = |after: Duration, reason: &str| {
            if tried + 1 < MAX_TRIES {
                ends(after + pause_before(tried + 1, random), TryEnd::Again)
            } else {
                ends(after, TryEnd::Answer(Outcome::GaveUp(reason.to_owned()).into()))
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
            Some(Effect::Answer(outcome)) => ends(Duration::ZERO, TryEnd::Answer(outcome.clone().into())),
        }
    }
}
