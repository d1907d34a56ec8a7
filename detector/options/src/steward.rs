//! Validates the options of a steward that also decide a plan. An error is the first invalid value.

use std::path::PathBuf;
use std::time::Duration;

use super::evacuate::Evacuate;
use super::parse::{self, SWITCH, one_of, optional};
use super::raw::{ConfigError, RawOptions};
use detector_controller::Force;
use detector_k8s::scope::{Labels, Scope};

/// The kubeconfig file. None: the service account of the pod.
pub fn kubeconfig(raw: &RawOptions) -> Result<Option<PathBuf>, ConfigError> {
    raw.get("kubeconfig", |text| optional(text, parse::path))
}

/// The options of the forced move. They are validated even if it is off.
pub fn force(raw: &RawOptions) -> Result<Option<Force>, ConfigError> {
    let force = Force {
        after: raw.get("force-after", parse::force_delay)?,
        drivers: raw.get("force-drivers", parse::drivers)?,
        lease_namespaces: raw.get("force-lease-namespaces", parse::lease_namespaces)?,
        off_taints: raw.get("force-off-taints", parse::off_taints)?,
    };
    Ok(raw.get("force", |text| one_of(text, &SWITCH))?.then_some(force))
}

/// The time of silence after which pods are released on request. None: none is.
pub fn release_after(raw: &RawOptions) -> Result<Option<Duration>, ConfigError> {
    let after = raw.get("force-after", parse::force_delay)?;
    Ok(raw
        .get("release-pods", |text| one_of(text, &SWITCH))?
        .then_some(after))
}

/// The options that select nodes and namespaces for the remediation.
pub fn scope(raw: &RawOptions) -> Result<Scope, ConfigError> {
    Ok(Scope {
        protected_nodes: raw.get("protect-nodes", Labels::parse)?,
        protects_removed: raw.get("protect-removed-nodes", |text| one_of(text, &SWITCH))?,
        enforced_nodes: raw.get("enforce-nodes", Labels::parse)?,
        enforced_namespaces: raw.get("enforce-namespaces", Labels::parse)?,
        sick_conditions: Evacuate::validate(raw)?.conditions,
        releases_pods: release_after(raw)?.is_some(),
    })
}
