//! How the annotation `alive` is written. An agent has one such write in flight, and repeats a failed one as the
//! [limit](crate::limit) allows. The daemon and the simulation follow these rules.

use std::time::Duration;

use crate::limit::{FIRST_PAUSE, Flow, Priority};
use crate::profile::{ALIVE_BY_API_VALID, LONGEST_TRY, WRITE_TIMEOUT};

/// The tries end if the agent has announced nothing for this time, because probes then arrive again.
pub const GIVE_UP_AFTER: Duration = ALIVE_BY_API_VALID;

/// The flow of these writes. No other request shares it, so no other can make it back off.
#[must_use]
pub fn flow() -> Flow {
    Flow::named(Priority::Urgent, "alive")
}

/// Time limit of a try, while the flow has this pause.
///
/// The first tries are short, because the API server may be dead or frozen, and a new connection may lead to another.
/// Later ones wait: a slow webhook that lets the stewards' taint pass must let this write pass too, and a busy server
/// gains nothing from a client that hangs up and asks again.
#[must_use]
pub fn time_limit(pause: Duration) -> Duration {
    match pause {
        Duration::ZERO => WRITE_TIMEOUT,
        pause if pause <= FIRST_PAUSE => LONGEST_TRY / 4,
        _ => LONGEST_TRY,
    }
}
