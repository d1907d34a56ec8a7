//! The records of a forced move on a Node. Stewards and client commands write and read them, and
//! the controller decides when.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::objects::{Attachment, Pod, Taint, Volume};
use detector_core::identity::{BootId, IncidentId};
use detector_core::names;

/// Why the old pods of a silent host can do no harm beside their replacements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// Somebody says by a taint that the machine is off.
    Off,
    /// The driver of each volume takes the host's access away before it attaches the volume elsewhere.
    Storage,
    /// The host's own kernel has stopped its traffic, see [`detector_core::gate`].
    Gate,
    /// A proof of a later version. Its host stays fenced, and this version forces no pod on it.
    #[serde(other)]
    Unknown,
}

impl Proof {
    /// All that this version knows.
    pub const KNOWN: [Self; 3] = [Self::Off, Self::Storage, Self::Gate];

    /// The word in annotations and in JSON.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Storage => "storage",
            Self::Gate => "gate",
            Self::Unknown => "unknown",
        }
    }
}

/// Whether a record about a boot still holds on a Node that shows this one. Only another boot ends it: a Node without a
/// `bootID` says nothing about a reboot.
fn holds(recorded: BootId, shown: Option<BootId>) -> bool {
    shown.is_none_or(|shown| shown == recorded)
}

/// The content of the annotation [`names::FENCED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The boot that the proof is about.
    pub boot: BootId,
    /// The proof.
    pub proof: Proof,
}

impl Fence {
    /// Reads the annotation. None: it names no boot, so no steward has written it.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (boot, word) = text.split_once('/')?;
        let mut known = Proof::KNOWN.into_iter();
        Some(Self {
            boot: boot.parse().ok()?,
            proof: known.find(|proof| proof.word() == word).unwrap_or(Proof::Unknown),
        })
    }

    /// Whether a Node with this record is fenced, if it shows this boot.
    #[must_use]
    pub fn holds_in(self, shown: Option<BootId>) -> bool {
        holds(self.boot, shown)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.boot, self.proof.word())
    }
}

/// A taint [`names::OUT_OF_SERVICE`] that is about one boot. Stewards remove it at the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootTaint {
    /// A steward has fenced this boot.
    Steward(BootId),
    /// An operator says that this boot has ended.
    Operator(BootId),
}

impl BootTaint {
    /// None: the taint is somebody else's.
    #[must_use]
    pub fn of(taint: &Taint) -> Option<Self> {
        if taint.key != names::OUT_OF_SERVICE || taint.effect != names::NO_SCHEDULE {
            return None;
        }
        match taint.value.as_deref()?.split_once('.')? {
            ("steward", boot) => boot.parse().ok().map(Self::Steward),
            ("operator", boot) => boot.parse().ok().map(Self::Operator),
            _ => None,
        }
    }

    /// The boot that it is about.
    #[must_use]
    pub const fn boot(self) -> BootId {
        match self {
            Self::Steward(boot) | Self::Operator(boot) => boot,
        }
    }

    /// Whether it must stay on a Node that shows this boot.
    #[must_use]
    pub fn holds_in(self, shown: Option<BootId>) -> bool {
        holds(self.boot(), shown)
    }

    /// The taint in the API's format.
    #[must_use]
    pub fn taint(self) -> Taint {
        Taint {
            key: names::OUT_OF_SERVICE.into(),
            value: Some(match self {
                Self::Steward(boot) => format!("steward.{boot}"),
                Self::Operator(boot) => format!("operator.{boot}"),
            }),
            effect: names::NO_SCHEDULE.into(),
            time_added: None,
        }
    }
}

/// Why the condition [`names::FENCE_WANTED`] is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceRequest {
    /// Pods wait for a proof since this death. The Node had no taint that proves Off when this was written.
    PodsWait(IncidentId),
    /// The host is fenced, and runs the same boot.
    NeedsReboot,
}

impl FenceRequest {
    /// Reason and message of the condition. Its message is the only place for the incident.
    #[must_use]
    pub fn describe(self) -> (&'static str, String) {
        match self {
            Self::PodsWait(incident) => (
                "PodsWait",
                format!("pods wait for a proof that this host is off; incident {incident}"),
            ),
            Self::NeedsReboot => (
                "NeedsReboot",
                String::from(
                    "this host is fenced, and gets no pods until it is reset without a clean shutdown",
                ),
            ),
        }
    }

    /// Reads a condition that is true.
    #[must_use]
    pub fn parse(message: &str) -> Self {
        let incident = message.rsplit(' ').next().and_then(|word| word.parse().ok());
        incident.map_or(Self::NeedsReboot, Self::PodsWait)
    }
}

impl Attachment {
    /// Whether it is about a PersistentVolume, and a fence could start its detach.
    #[must_use]
    pub const fn can_wait(&self) -> bool {
        !self.is_ending && !self.volume.is_empty()
    }
}

/// The claim of a volume that is attached to a dead node, if none of the node's pods uses it any more. Another node gets
/// it only after a detach, which a fence starts six minutes earlier.
#[must_use]
pub fn left_claim<'a>(volume: &'a Volume, pods: &[Pod]) -> Option<&'a (String, String)> {
    let claim @ (namespace, name) = volume.claim.as_ref().filter(|_| volume.is_for_one_node)?;
    // The claim of a generic ephemeral volume is named `POD-VOLUME`.
    let is_named_after = |pod: &Pod| {
        name.strip_prefix(&pod.id.name)
            .is_some_and(|rest| rest.starts_with('-'))
    };
    let mut running = pods
        .iter()
        .filter(|pod| !pod.finished && pod.id.namespace == *namespace);
    (!running.any(|pod| pod.claims.contains(name) || is_named_after(pod))).then_some(claim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_keep_their_text() {
        let boot = BootId(0xb007);
        for (text, proof) in [
            ("off", Proof::Off),
            ("storage", Proof::Storage),
            ("gate", Proof::Gate),
        ] {
            let (text, fence) = (format!("000000000000b007/{text}"), Fence { boot, proof });
            assert_eq!((Fence::parse(&text), fence.to_string()), (Some(fence), text));
        }
        let later = Fence::parse("000000000000b007/watchdog");
        assert_eq!(later.map(|fence| fence.proof), Some(Proof::Unknown));
        assert_eq!(Fence::parse("yes/off"), None);
        for (taint, value) in [
            (BootTaint::Steward(boot), "steward.000000000000b007"),
            (BootTaint::Operator(boot), "operator.000000000000b007"),
        ] {
            assert_eq!(taint.taint().value.as_deref(), Some(value));
            assert_eq!(BootTaint::of(&taint.taint()), Some(taint));
        }
        for request in [FenceRequest::PodsWait(IncidentId(7)), FenceRequest::NeedsReboot] {
            assert_eq!(FenceRequest::parse(&request.describe().1), request);
        }
    }
}
