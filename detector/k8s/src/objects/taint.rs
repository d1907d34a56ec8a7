//! Taints of Nodes, and the tolerations of pods.

use serde::{Deserialize, Serialize};

use crate::objects::milliseconds;
use detector_core::identity::IncidentId;
use detector_core::names;

/// A taint of a Node, in the API's format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Taint {
    /// Key of the taint.
    pub key: String,
    /// Value of the taint. Ours holds the number of the incident.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
    /// Kept as it was, because our merge patch replaces the whole list of taints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_added: Option<String>,
}

/// The taints that stewards write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnTaint {
    /// For a node that is `Dead`, `Leaving` or `Deaf`.
    Dead,
    /// For a degraded node that can start no pod.
    Degraded,
    /// For a sick node whose pods are moved. It is the taint [`Self::Degraded`] with another value, so all that knows or
    /// removes that one does the same with this.
    Evacuation,
}

/// The end of the value of [`OwnTaint::Evacuation`], after the number of the incident.
const EVACUATION: &str = ".evacuation";

/// The same for a soft taint. Stewards of 0.5.0 ignore the effect, but find no incident in such a value. They therefore replace
/// the taint by their own before they move a pod.
const SOFT: &str = ".soft";

/// How strictly one of our taints keeps new pods away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaintEffect {
    /// [`names::PREFER_NO_SCHEDULE`].
    Soft,
    /// [`names::NO_SCHEDULE`].
    Hard,
}

impl OwnTaint {
    /// Key of this taint.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Dead => names::DEAD_TAINT,
            Self::Degraded | Self::Evacuation => names::DEGRADED_TAINT,
        }
    }

    /// Whether this is the key of this taint, or the one of an earlier version.
    #[must_use]
    pub fn has_key(self, key: &str) -> bool {
        let old = match self {
            Self::Dead => names::OLD_DEAD_TAINT,
            Self::Degraded | Self::Evacuation => names::OLD_DEGRADED_TAINT,
        };
        [self.key(), old].contains(&key)
    }

    /// Whether `taint` is this taint.
    #[must_use]
    pub fn is(self, taint: &Taint) -> bool {
        self.has_key(&taint.key)
            && taint
                .value
                .as_deref()
                .unwrap_or_default()
                .ends_with(self.suffix())
    }

    const fn suffix(self) -> &'static str {
        match self {
            Self::Dead | Self::Degraded => "",
            Self::Evacuation => EVACUATION,
        }
    }

    /// The effect of this taint, if the list has it.
    #[must_use]
    pub fn effect_in(self, taints: &[Taint]) -> Option<TaintEffect> {
        Some(
            match taints.iter().find(|taint| self.is(taint))?.effect.as_str() {
                names::PREFER_NO_SCHEDULE => TaintEffect::Soft,
                _ => TaintEffect::Hard,
            },
        )
    }

    /// The list of taints, with this taint in it exactly once, and hard.
    #[must_use]
    pub fn add_to(self, taints: &[Taint], incident: IncidentId) -> Vec<Taint> {
        let mut all = self.remove_from(taints);
        all.push(Taint {
            key: self.key().into(),
            value: Some(format!("{incident}{}", self.suffix())),
            effect: names::NO_SCHEDULE.into(),
            time_added: None,
        });
        all
    }

    /// The list of taints, without those that have the key of this taint.
    #[must_use]
    pub fn remove_from(self, taints: &[Taint]) -> Vec<Taint> {
        let others = taints.iter().filter(|taint| !self.has_key(&taint.key));
        others.cloned().collect()
    }
}

impl Taint {
    /// Whether stewards write this taint.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        OwnTaint::Dead.is(self) || OwnTaint::Degraded.is(self)
    }

    /// Whether a Node with this taint may have the label [`names::WITHDRAWN`].
    #[must_use]
    pub fn allows_withdrawal(&self) -> bool {
        OwnTaint::Dead.is(self) || OwnTaint::Evacuation.is(self)
    }

    /// The incident whose number is in this taint, if it is one of ours.
    #[must_use]
    pub fn incident(&self) -> Option<IncidentId> {
        self.value.as_deref()?.split('.').next()?.parse().ok()
    }

    /// Makes this taint of ours soft.
    pub fn soften(&mut self) {
        self.value = Some(format!("{}{SOFT}", self.incident().unwrap_or_default()));
        self.effect = names::PREFER_NO_SCHEDULE.into();
    }

    /// When it was added, if it says so: wall clock in ms since the epoch, rounded down to seconds.
    #[must_use]
    pub fn added_ms(&self) -> Option<u64> {
        milliseconds(self.time_added.as_deref()?)
    }
}

/// A toleration, in the API's format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Toleration {
    /// Key of the tolerated taint. None means each key, with the operator `Exists`.
    #[serde(default)]
    pub key: Option<String>,
    /// `Exists` or `Equal`. None means `Equal`.
    #[serde(default)]
    pub operator: Option<String>,
    /// Value that `Equal` requires.
    #[serde(default)]
    pub value: Option<String>,
    /// Tolerated effect. None means each effect.
    #[serde(default)]
    pub effect: Option<String>,
    /// How long the pod stays on a Node with this `NoExecute` taint. None means for ever.
    #[serde(default)]
    pub toleration_seconds: Option<i64>,
}
