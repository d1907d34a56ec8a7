//! The fields of ReplicaSets, Deployments and Argo Rollouts that decide about their pods.

use std::time::Duration;

use serde::Deserialize;

use super::address::TemplateMeta;
use super::{ConditionView, Meta};
use crate::objects::placement::Placement;
use crate::objects::{Deployment, ReplicaSet, WorkloadKind};
use detector_core::names;

/// Annotation with the revision of a Deployment, also on its ReplicaSets.
const REVISION: &str = "deployment.kubernetes.io/revision";

/// Annotation of a ReplicationController of OpenShift: its DeploymentConfig as JSON. Stewards thus need no right to read that.
const ENCODED_CONFIG: &str = "openshift.io/encoded-deployment-config";

/// `apps/v1/ReplicaSet`, or `v1/ReplicationController`, which has the same fields.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ReplicaSetView {
    metadata: Meta,
    spec: Spec,
    status: Status,
}

/// `apps/v1/Deployment`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct DeploymentView {
    metadata: Meta,
    spec: Spec,
    status: Status,
}

/// `argoproj.io/v1alpha1/Rollout`. Its status has other types than that of a Deployment.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct RolloutView {
    metadata: Meta,
    spec: Spec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    replicas: u32,
    min_ready_seconds: u64,
    paused: bool,
    strategy: Strategy,
    template: Template,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Template {
    metadata: TemplateMeta,
    spec: Box<Placement>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Strategy {
    r#type: String,
    rolling_update: Option<RollingUpdate>,
    /// The same in a DeploymentConfig.
    rolling_params: Option<RollingUpdate>,
    /// The same in a Rollout.
    canary: Option<RollingUpdate>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RollingUpdate {
    max_surge: Option<IntOrString>,
    max_unavailable: Option<IntOrString>,
}

/// A number of pods, or a share such as `25%`.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
enum IntOrString {
    Int(i32),
    String(String),
}

/// `apps.openshift.io/v1/DeploymentConfig`.
#[derive(Debug, Deserialize)]
struct DeploymentConfig {
    spec: ConfigSpec,
}

#[derive(Debug, Deserialize)]
struct ConfigSpec {
    strategy: Strategy,
}

impl DeploymentConfig {
    /// Whether a new pod may run beside an old one. Nobody knows that of the strategy `Custom`.
    fn surges(self) -> bool {
        let strategy = self.spec.strategy;
        let limits = strategy.rolling_params.unwrap_or_default();
        // Without `maxSurge`, a rollout that may take pods away need not add any.
        let surges = (limits.max_surge.as_ref()).map_or_else(
            || !limits.max_unavailable.as_ref().is_some_and(is_above_zero),
            is_above_zero,
        );
        strategy.r#type == "Rolling" && surges
    }
}

fn is_above_zero(pods: &IntOrString) -> bool {
    match pods {
        IntOrString::Int(pods) => *pods > 0,
        IntOrString::String(share) => share.trim_end_matches('%') != "0",
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    replicas: u32,
    updated_replicas: u32,
    ready_replicas: u32,
    observed_generation: i64,
    conditions: Vec<ConditionView>,
}

impl Status {
    /// The condition of a ReplicaSet that cannot create a pod. Its Deployment has a copy.
    fn create_failure(&self) -> Option<&ConditionView> {
        self.conditions.iter().find(|condition| {
            condition.r#type == "ReplicaFailure"
                && condition.status == "True"
                && condition.reason == "FailedCreate"
        })
    }
}

impl ReplicaSetView {
    /// The ReplicaSet for the remediation.
    #[must_use]
    pub fn replica_set(&self) -> ReplicaSet {
        ReplicaSet {
            uid: self.metadata.uid.clone(),
            owner: self.metadata.controller(),
            replicas: self.spec.replicas,
            ready: self.status.ready_replicas,
            create_failure: self
                .status
                .create_failure()
                .map(|failure| failure.message.clone()),
            revision: revision(&self.metadata),
            moves_with_volumes: self.metadata.moves_with_volumes(),
            forbids_surge: self.forbids_surge(),
            template: self.spec.template.spec.clone(),
            fixed_address: self.spec.template.metadata.fixed_address(),
        }
    }

    /// A DeploymentConfig whose strategy cannot be read may forbid it, too.
    fn forbids_surge(&self) -> bool {
        let allows = |text: &String| serde_json::from_str(text).is_ok_and(DeploymentConfig::surges);
        let owner = self.metadata.controller();
        owner.is_some_and(|owner| owner.is(WorkloadKind::DeploymentConfig))
            && !self.metadata.annotations.get(ENCODED_CONFIG).is_some_and(allows)
    }
}

impl DeploymentView {
    /// The Deployment for the remediation.
    #[must_use]
    pub fn deployment(&self) -> Deployment {
        let status = &self.status;
        // A saved manifest may lack the defaults, by which a Deployment surges.
        let (strategy, surge) = (
            &self.spec.strategy.r#type,
            self.spec.strategy.rolling_update.as_ref(),
        );
        let surge = surge.and_then(|update| update.max_surge.as_ref());
        Deployment {
            uid: self.metadata.uid.clone(),
            operator: self.metadata.controller(),
            surges: strategy != "Recreate" && surge.is_none_or(is_above_zero),
            // Not the copy on the ReplicaSet: that one stays when the user removes the annotation.
            moves_early: self.metadata.allows(names::MOVE_EARLY) == Some(true),
            revision: revision(&self.metadata),
            is_complete: status.observed_generation >= self.metadata.generation
                && status.updated_replicas == status.replicas,
            is_halted: self.spec.paused || status.create_failure().is_some(),
            min_ready: Duration::from_secs(self.spec.min_ready_seconds),
        }
    }
}

impl RolloutView {
    /// The Rollout for the remediation. Its pods are never handed over, so its progress does not matter.
    #[must_use]
    pub fn deployment(&self) -> Deployment {
        // A canary surges by 25 % unless it says otherwise, and a blue-green Rollout always runs two versions.
        let canary = self.spec.strategy.canary.as_ref();
        Deployment {
            uid: self.metadata.uid.clone(),
            surges: canary
                .and_then(|canary| canary.max_surge.as_ref())
                .is_none_or(is_above_zero),
            moves_early: self.metadata.allows(names::MOVE_EARLY) == Some(true),
            ..Deployment::default()
        }
    }
}

fn revision(metadata: &Meta) -> String {
    metadata.annotations.get(REVISION).cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::read;
    use serde_json::json;

    #[test]
    fn deployment_without_surge_wants_no_second_pod() {
        for (strategy, surges) in [
            (
                json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}}),
                true,
            ),
            (
                json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}),
                true,
            ),
            (
                json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0}}),
                false,
            ),
            (
                json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "0%"}}),
                false,
            ),
            (json!({"type": "Recreate"}), false),
            (json!({"type": "RollingUpdate"}), true),
            (json!({}), true),
        ] {
            let deployment: DeploymentView = read(&json!({"spec": {"strategy": strategy}}));
            assert_eq!(deployment.deployment().surges, surges, "{strategy}");
        }
    }

    #[test]
    fn rollout_is_complete_when_all_pods_are_new() {
        let is_complete = |generation: i64, updated: u32, all: u32| {
            let deployment: DeploymentView = read(&json!({
                "metadata": {"generation": generation, "annotations": {"deployment.kubernetes.io/revision": "3"}},
                "spec": {"replicas": 6, "minReadySeconds": 5},
                "status": {"observedGeneration": 2, "updatedReplicas": updated, "replicas": all},
            }));
            let deployment = deployment.deployment();
            assert_eq!(
                (deployment.revision.as_str(), deployment.min_ready.as_secs()),
                ("3", 5)
            );
            deployment.is_complete
        };
        assert!(is_complete(2, 6, 6));
        assert!(!is_complete(3, 6, 6), "the controller has not seen the change");
        assert!(!is_complete(2, 4, 7));
        assert!(is_complete(2, 4, 4), "a quota may allow no more");
    }

    #[test]
    fn rollout_is_halted_by_a_pause_or_a_refused_pod() {
        let failure = |reason| json!({"status": {"conditions": [{"type": "ReplicaFailure", "status": "True", "reason": reason}]}});
        for (object, is_halted) in [
            (json!({"spec": {"paused": true}}), true),
            (failure("FailedCreate"), true),
            (failure("FailedDelete"), false),
        ] {
            let deployment: DeploymentView = read(&object);
            assert_eq!(deployment.deployment().is_halted, is_halted, "{object}");
        }
    }

    #[test]
    fn replica_set_has_counts_and_an_owner() {
        let set: ReplicaSetView = read(&json!({
            "metadata": {"uid": "u", "annotations": {"node-failure-detector.io/move-with-volumes": "yes"},
                "ownerReferences": [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "d", "controller": true}]},
            "spec": {"replicas": 2}, "status": {"replicas": 3, "readyReplicas": 1},
        }));
        let set = set.replica_set();
        assert_eq!((set.replicas, set.ready), (2, 1));
        assert!(set.owner.is_some_and(|owner| owner.name == "web"));
        assert_eq!(set.moves_with_volumes, Some(false), "only `true` allows it");
    }
}
