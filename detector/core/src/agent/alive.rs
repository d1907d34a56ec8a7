//! The annotation `alive`, and how it is written. An agent has one such write in flight, and repeats a failed one as the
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
            Self::Unknown => "unknown",
        }
    }
}

/// The statement that a boot lives, although its observers do not hear it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// The boot.
    pub boot: BootId,
    /// Why they do not.
    pub blocked: Blocked,
}

impl Announcement {
    /// The value of the annotation. `nonce` must differ each time, as stewards react only to a change.
    #[must_use]
    pub fn annotation(self, nonce: u64) -> String {
        format!("{} {nonce} {}", self.boot, self.blocked.name())
    }

    /// Reads the annotation. Earlier agents write no direction, and earlier stewards read only the boot.
    #[must_use]
    pub fn parse(annotation: &str) -> Option<Self> {
        let mut words = annotation.split_whitespace();
        let (boot, direction) = (words.next()?.parse().ok()?, words.nth(1));
        let mut known = [Blocked::Inbound, Blocked::Outbound].into_iter();
        let blocked = known.find(|blocked| Some(blocked.name()) == direction);
        let blocked = blocked.unwrap_or(Blocked::Unknown);
        Some(Self { boot, blocked })
    }
}

/// The tries end if the agent has announced nothing for this time, because its observers then hear it again.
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

#[cfg(test)]
mod tests {
    use super::{Announcement, Blocked, BootId};

    #[test]
    fn annotation_of_any_version_names_its_boot() {
        let boot = BootId(0xb007);
        for blocked in [Blocked::Inbound, Blocked::Outbound, Blocked::Unknown] {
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
