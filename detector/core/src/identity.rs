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

/// The part of a steward's id that says what it can do, and its value for [`MemberId::keeps_fences`].
const MARK_BITS: u64 = 0xffff_ffff;
const KEEPS_FENCES: u64 = 0xfe9c_e001;

/// The same for [`MemberId::finishes_failed_pods`]. Older stewards compare all of [`MARK_BITS`], so this mark needs other
/// bits. It is short, because the 24 that remain must keep the ids of stewards apart.
const SECOND_MARK_BITS: u64 = 0xff << 40;
const FINISHES_FAILED_PODS: u64 = 0xfa << 40;
/// Some builds of 0.2.0 have this value instead, and work on groups only among themselves.
const ALSO_FINISHES_FAILED_PODS: u64 = 0xfb << 40;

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

    /// This id of a steward, with the marks of this version: [`Self::keeps_fences`] and [`Self::finishes_failed_pods`].
    #[must_use]
    pub const fn with_marks(self) -> Self {
        Self(self.0 & !(MARK_BITS | SECOND_MARK_BITS) | KEEPS_FENCES | FINISHES_FAILED_PODS)
    }

    /// Whether the steward with this id leaves the taint on a fenced host. A build without the forced move removes it.
    ///
    /// The mark is in the id because older stewards drop each other field when they write the list of stewards, and
    /// because all versions must compute the same hash of a roster. One in 2³² of their random ids has it by chance.
    #[must_use]
    pub const fn keeps_fences(self) -> bool {
        self.0 & MARK_BITS == KEEPS_FENCES
    }

    /// Whether the steward with this id deletes a pod that another one has set to `Failed`. Older ones skip it.
    ///
    /// One in 128 of their ids has this mark by chance. Such a pod then stays until its owner or a newer steward deletes
    /// it, and no kubelet starts it meanwhile.
    #[must_use]
    pub const fn finishes_failed_pods(self) -> bool {
        self.keeps_fences()
            && matches!(
                self.0 & SECOND_MARK_BITS,
                FINISHES_FAILED_PODS | ALSO_FINISHES_FAILED_PODS
            )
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
        let released = MemberId(0x1234_5678_fe9c_e001);
        assert!(released.keeps_fences() && !released.finishes_failed_pods());
        let own = MemberId(0x1234_5678_9abc_def0).with_marks();
        assert_eq!(own, MemberId(0x1234_fa78_fe9c_e001));
        assert!(own.keeps_fences() && own.finishes_failed_pods());
        assert!(MemberId(0x1234_fb78_fe9c_e001).finishes_failed_pods());
    }
}
