//! The end of a try that meets a fault: the writer hangs up at its time limit, and the server may still execute the call.

use std::time::Duration;

use crate::double::Effect;
use detector_k8s::call::Call;
use detector_k8s::reply::TryResult;
use detector_k8s::tries::time_limit;

/// The end of one try. Times count from its arrival at the server.
#[derive(Clone, Debug, PartialEq)]
pub struct TryEnd {
    /// Time until the try ends.
    pub takes: Duration,
    /// None: the server executes the call then, and its answer ends the call.
    pub result: Option<TryResult>,
    /// Time at which the server executes the call although the writer has hung up. Nobody gets this answer.
    pub late: Option<Duration>,
}

impl TryEnd {
    /// The end of a try that meets this effect, after `tried` failed ones. `latency` is what the writer has measured.
    /// The double is stricter than a steward, whose limit also grows during a try.
    #[must_use]
    pub fn of(call: &Call, tried: u32, latency: Duration, effect: Option<&Effect>) -> Self {
        let limit = time_limit(call, tried, latency);
        let ends = |takes, result| Self {
            takes,
            result,
            late: None,
        };
        let fails = |after, reason: &str| ends(after, Some(TryResult::Again(reason.to_owned())));
        match effect {
            None => ends(Duration::ZERO, None),
            Some(Effect::Slow(time) | Effect::Late(time)) if *time < limit => ends(*time, None),
            Some(Effect::Slow(_) | Effect::Hang) => fails(limit, "no answer"),
            Some(Effect::Late(time)) => Self {
                late: Some(*time),
                ..fails(limit, "no answer")
            },
            Some(Effect::Fail) => fails(Duration::ZERO, "500 failed calling webhook"),
            Some(Effect::Answer(outcome)) => ends(Duration::ZERO, Some(TryResult::Final(outcome.clone()))),
        }
    }
}
