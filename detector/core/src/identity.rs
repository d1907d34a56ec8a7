//! Ids of members, stewards, boots and incidents. An id is a hash, so packets have a fixed size, and no name
//! must be trusted.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The first eight bytes (big-endian) of the SHA-256 of a domain and a text.
pub(crate) fn hash64(domain: &str, text: &str) -> u64 {
    let digest = Sha256::new()
        .chain_update(domain)
        .chain_update([0])
        .chain_update(text)
        .finalize();
    digest
        .iter()
        .take(8)
        .fold(0, |word, byte| (word << 8) | u64::from(*byte))
}

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "String", try_from = "String")]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> Self {
                id.to_string()
            }
        }

        impl FromStr for $name {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                if text.len() != 16 {
                    return Err(format!("{text:?} is not an id; allowed: 16 hexadecimal digits"));
                }
                let word = u64::from_str_radix(text, 16);
                word.map(Self).map_err(|_| format!("{text:?} is not an id; allowed: 16 hexadecimal digits"))
            }
        }

        impl TryFrom<String> for $name {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }
    };
}

hex_id! {
    /// Id of a member or a steward, never 0. The id of a member is the hash of its Node's UID, or of its name
    /// in a static roster.
    MemberId
}

hex_id! {
    /// Id of one boot of a host: the hash of `/proc/sys/kernel/random/boot_id`. 0: never heard.
    BootId
}

hex_id! {
    /// Id of one incident: a suspicion and all that follows. It connects records and messages. No decision
    /// depends on it.
    IncidentId
}

/// The bits of a steward's id that are fixed, and their value. Stewards of 0.5.0 neither fence nor evacuate while one in the roster
/// has another value.
const MARK_BITS: u64 = 0x0000_ff00_ffff_ffff;
const MARKS: u64 = 0x0000_fa00_fe9c_e001;

impl MemberId {
    /// The id of the member whose Node has this UID.
    #[must_use]
    pub fn of_node(uid: &str) -> Self {
        Self(hash64("node", uid).max(1))
    }

    /// The id of the steward with this name in a static roster.
    #[must_use]
    pub fn of_steward(instance: &str) -> Self {
        Self(hash64("steward", instance).max(1))
    }

    /// This id of a steward, with the fixed bits that other stewards expect.
    #[must_use]
    pub const fn with_marks(self) -> Self {
        Self(self.0 & !MARK_BITS | MARKS)
    }
}

impl BootId {
    /// The id of the boot with this text from the kernel. White space around it is ignored.
    #[must_use]
    pub fn of(text: &str) -> Self {
        Self(hash64("boot", text.trim()).max(1))
    }

    /// The boot that a Node shows with this `bootID`. None: the field is empty.
    #[must_use]
    pub fn shown(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self::of(text))
    }
}

impl IncidentId {
    /// Makes the id of a new incident. The observer that starts the suspicion calls this with its first lost
    /// probe.
    #[must_use]
    pub fn mint(observer: MemberId, boot: BootId, sequence: u64) -> Self {
        Self(hash64("incident", &format!("{observer} {boot} {sequence}")).max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_stewards_keep_their_bits() {
        let own = MemberId(0x1234_5678_9abc_def0).with_marks();
        assert_eq!(own, MemberId(0x1234_fa78_fe9c_e001));
    }
}
