//! One thing that users would lose, and for how long. This file does no IO.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// What is lost. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    ControlPlane,
    Webhook,
    FileServer,
    Address,
    Service,
    DeadEndpoint,
    /// A Lease that replacements wait for.
    Leader,
    /// Any other. Only the work of its holder waits.
    Lease,
}

/// For how long something is lost.
#[derive(Clone, Copy)]
pub(super) enum Outage {
    /// The usual range, in seconds.
    Between(u64, u64),
    /// Until a replacement has started. It is caused after the first time, and may wait for its creation for the second.
    UntilStart(Duration, Duration),
    /// No end is known.
    Open,
}

impl Outage {
    /// The shortest time.
    fn time(self) -> Option<Duration> {
        match self {
            Self::Between(seconds, _) => Some(Duration::from_secs(seconds)),
            Self::UntilStart(time, _) => Some(time),
            Self::Open => None,
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Between(from, to) => write!(f, "for about {from} to {to} s"),
            Self::UntilStart(time, backlog) => {
                write!(f, "for {}", time.as_secs_f32())?;
                if !backlog.is_zero() {
                    write!(f, " to {}", (*time + *backlog).as_secs_f32())?;
                }
                write!(f, " s plus the start of a pod")
            }
            Self::Open => write!(f, "for an unknown time"),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Loss {
    pub(super) kind: Kind,
    /// `NAMESPACE/NAME` of its Service or Lease.
    pub(super) object: String,
    /// The shortest outage. None: no end is known.
    seconds: Option<f64>,
    /// Sentences for people.
    pub(super) text: String,
    #[serde(skip)]
    pub(super) time: Duration,
}

impl Loss {
    pub(super) fn new(kind: Kind, object: &str, outage: Outage, text: String) -> Self {
        Self {
            kind,
            object: object.to_owned(),
            seconds: outage.time().map(|time| time.as_secs_f64()),
            text,
            time: outage.time().unwrap_or(Duration::MAX),
        }
    }
}
