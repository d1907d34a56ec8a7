//! The annotation `alive`, and how it is written. An agent writes one value at a time, and repeats a failed write as the
//! [limit](crate::limit) allows. The daemon and the simulation follow these rules.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::identity::BootId;
use crate::limit::{FIRST_PAUSE, Flow, Priority};
use crate::profile::{ALIVE_BY_API_VALID, LONGEST_TRY, WRITE_TIMEOUT};

/// The packets that are lost between a living host and its observers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Blocked {
    /// No probe arrives. The host cannot tell whether its own packets do.
    Inbound,
    /// Probes arrive, but the echoes do not.
    Outbound,
    /// None. The host only answers a roll call.
    Nothing,
    /// Nobody can tell, as when only its kubelet says that the host lives.
    #[serde(other)]
    Unknown,
}

impl Blocked {
    /// Its word in the annotation.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Inbound => "inbound",
            Self::Outbound => "outbound",
            Self::Nothing => "nothing",
            Self::Unknown => "unknown",
        }
    }
}

/// Begins an answer to a roll call. Stewards of 0.5.0 cannot read such a value, or they would take the host for firewalled.
const PRESENT: &str = "present ";

/// The statement that a boot lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The boot.
    pub boot: BootId,
    /// Why its observers do not hear it.
    pub blocked: Blocked,
}

impl Announcement {
    /// The value of the annotation. `nonce` must differ each time, as stewards react only to a change.
    #[must_use]
    pub fn annotation(self, nonce: u64) -> String {
        match self.blocked {
            Blocked::Nothing => format!("{PRESENT}{} {nonce}", self.boot),
            blocked => format!("{} {nonce} {}", self.boot, blocked.name()),
        }
    }

    /// Reads the annotation. Earlier agents write no direction, and earlier stewards read only the boot.
    #[must_use]
    pub fn parse(annotation: &str) -> Option<Self> {
        let present = annotation.strip_prefix(PRESENT);
        let mut words = present.unwrap_or(annotation).split_whitespace();
        let (boot, direction) = (words.next()?.parse().ok()?, words.nth(1));
        let mut known = [Blocked::Inbound, Blocked::Outbound].into_iter();
        let blocked = known.find(|blocked| Some(blocked.name()) == direction);
        let blocked = blocked.or(present.map(|_| Blocked::Nothing));
        let blocked = blocked.unwrap_or(Blocked::Unknown);
        Some(Self { boot, blocked })
    }
}

/// The tries end if the agent has announced nothing for this time, because its observers then hear it again.
pub const GIVE_UP_AFTER: Duration = ALIVE_BY_API_VALID;

/// If the first try has no answer after this time, it is also sent over a new connection. The fault that has silenced the
/// host may have frozen the open ones.
pub const NEW_CONNECTION_AFTER: Duration = Duration::from_millis(150);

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

#[cfg(test)]
mod tests {
    use super::{Announcement, Blocked, BootId};

    #[test]
    fn annotation_of_any_version_names_its_boot() {
        let boot = BootId(0xb007);
        for blocked in [
            Blocked::Inbound,
            Blocked::Outbound,
            Blocked::Nothing,
            Blocked::Unknown,
        ] {
            let announcement = Announcement { boot, blocked };
            assert_eq!(
                Announcement::parse(&announcement.annotation(7)),
                Some(announcement)
            );
        }
        for rest in ["", "7", "7 sideways 8"] {
            let blocked = Blocked::Unknown;
            let parsed = Announcement::parse(&format!("{boot} {rest}"));
            assert_eq!(parsed, Some(Announcement { boot, blocked }));
        }
        assert_eq!(["", "no-boot 7"].map(Announcement::parse), [None, None]);
    }
}
