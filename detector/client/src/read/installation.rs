//! IO: reads the objects of the installation. Their names may be those of another tool, so their labels find them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::api::ClusterApi;
use detector_controller::Settings;
use detector_controller::node_incident::PATH;
use detector_controller::verdicts;
use detector_core::mesh_status::{MeshStatus, write_interval};
use detector_core::names;
use detector_k8s::http::config_map;
use detector_k8s::objects::Toleration;
use detector_k8s::view::{ConfigMapView, Meta};
use detector_options::raw::{OptionSpec, RawOptions, Role, variable};
use detector_options::{TABLE, steward, table};

/// Time that the state of the mesh may be late, as a steward may just have been replaced.
const LATE: Duration = Duration::from_secs(20);

/// The part of the system that a workload runs. It is the value of the label `app.kubernetes.io/component`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Component {
    /// The DaemonSet of the agents.
    Agent,
    /// The Deployment of the stewards.
    Steward,
    /// The DaemonSet that removes the agents' files during `uninstall`.
    Cleanup,
}

impl Component {
    /// The value of the label.
    #[must_use]
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Steward => "steward",
            Self::Cleanup => "cleanup",
        }
    }

    fn selector(self) -> String {
        format!("labelSelector=app.kubernetes.io%2Fcomponent%3D{}", self.label())
    }

    /// Path of the list of its workloads.
    #[must_use]
    pub(crate) fn workloads_path(self) -> String {
        let kind = match self {
            Self::Agent | Self::Cleanup => "daemonsets",
            Self::Steward => "deployments",
        };
        format!(
            "/apis/apps/v1/namespaces/{}/{kind}?{}",
            names::NAMESPACE,
            self.selector()
        )
    }

    /// Path of the list of its pods.
    #[must_use]
    pub(crate) fn pods_path(self) -> String {
        format!("/api/v1/namespaces/{}/pods?{}", names::NAMESPACE, self.selector())
    }
}

/// An object of any kind.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Named {
    /// Its metadata.
    pub(crate) metadata: Meta,
}

/// A DaemonSet or Deployment.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Workload {
    /// Its metadata.
    pub(crate) metadata: Meta,
    spec: WorkloadSpec,
    status: WorkloadStatus,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct WorkloadSpec {
    replicas: Option<usize>,
    template: Value,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WorkloadStatus {
    observed_generation: i64,
    desired_number_scheduled: usize,
    number_ready: usize,
    ready_replicas: usize,
}

impl Workload {
    /// The value of an environment variable of its pods. The chart and `kubectl set env` write options in this way.
    #[must_use]
    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        let entries = self.spec.template.pointer("/spec/containers/0/env")?.as_array()?;
        entries
            .iter()
            .rfind(|entry| entry["name"] == name)?
            .get("value")?
            .as_str()
    }

    /// The tolerations of its pods.
    #[must_use]
    pub(crate) fn tolerations(&self) -> Vec<Toleration> {
        let list = self.spec.template.pointer("/spec/tolerations");
        list.and_then(|list| Vec::deserialize(list).ok())
            .unwrap_or_default()
    }

    /// Number of pods that should run.
    #[must_use]
    pub(crate) fn wanted(&self) -> usize {
        self.spec.replicas.unwrap_or(self.status.desired_number_scheduled)
    }

    /// Number of pods that are ready.
    #[must_use]
    pub(crate) fn ready(&self) -> usize {
        self.status.number_ready.max(self.status.ready_replicas)
    }

    /// Whether the numbers are about the present specification.
    #[must_use]
    pub(crate) fn is_current(&self) -> bool {
        self.status.observed_generation >= self.metadata.generation
    }
}

/// The text of a workload's option, or else our default. A version from before that option may behave differently.
pub(crate) fn option_text<'a, T>(workload: Option<&'a Workload>, option: &OptionSpec<T>) -> &'a str {
    let text = workload.and_then(|workload| workload.variable(&variable(option.name)));
    text.unwrap_or(option.default).trim()
}

/// The value of that text. None: it is invalid, or only a later version knows it.
pub(crate) fn option_value<T>(workload: Option<&Workload>, option: &OptionSpec<T>) -> Option<T> {
    (option.parse)(option_text(workload, option)).ok()
}

/// What a user should know about the installation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Installation {
    /// The agents. None: there is no DaemonSet.
    pub(crate) agents: Option<Workload>,
    /// The stewards. None: there is no Deployment.
    pub(crate) stewards: Option<Workload>,
    /// The reason in the pause switch, if it is on.
    pub(crate) paused: Option<String>,
    /// Whether the ConfigMap of the pause switch is missing.
    pub(crate) lacks_switch: bool,
    /// Whether the resource `NodeIncident` exists.
    pub(crate) has_incidents: bool,
}

impl Installation {
    /// Reads the objects.
    ///
    /// # Errors
    /// The API server does not answer, or refuses a request.
    pub(crate) async fn read(api: &ClusterApi) -> anyhow::Result<Self> {
        let (agent, steward) = (
            Component::Agent.workloads_path(),
            Component::Steward.workloads_path(),
        );
        let (settings, incidents) = (config_map(names::SETTINGS), format!("{PATH}?limit=1"));
        let (agents, stewards, settings, incidents) = tokio::try_join!(
            api.list(&agent),
            api.list(&steward),
            api.get::<ConfigMapView>(&settings),
            api.get::<Value>(&incidents),
        )?;
        let lacks_switch = settings.is_none();
        let paused = settings.and_then(|mut map| map.data.remove(verdicts::PAUSED));
        Ok(Self {
            agents: agents.into_iter().next(),
            stewards: stewards.into_iter().next(),
            paused: paused.filter(|text| verdicts::is_paused(Some(text))),
            lacks_switch,
            has_incidents: incidents.is_some(),
        })
    }

    /// The [`option_value`] of the stewards.
    pub(crate) fn option<T>(&self, option: &OptionSpec<T>) -> Option<T> {
        option_value(self.stewards.as_ref(), option)
    }

    /// Whether the stewards evacuate nodes, if only for a cause that this version does not know.
    pub(crate) fn evacuates(&self) -> bool {
        self.option(table::EVACUATE)
            .is_none_or(|value| !value.causes.is_empty())
    }

    /// The stewards' scope and their options of the forced move. All others have their defaults, as a later version may
    /// allow other values.
    ///
    /// # Errors
    /// One of them is invalid.
    pub(crate) fn settings(&self) -> Result<Settings, String> {
        let environment = |name: &str| Some(self.stewards.as_ref()?.variable(name)?.to_owned());
        RawOptions::collect(TABLE, Role::Steward, &BTreeMap::new(), environment, None)
            .and_then(|raw| {
                Ok(Settings {
                    scope: steward::scope(&raw)?,
                    force: steward::force(&raw)?,
                    ..Settings::default()
                })
            })
            .map_err(|error| format!("an option of the stewards is invalid: {error}"))
    }
}

/// Path of the list of the pods with our label.
pub(crate) fn handed_over_path() -> String {
    format!(
        "/api/v1/pods?labelSelector={}",
        names::HANDED_OVER.replace('/', "%2F")
    )
}

pub(crate) fn age(mesh: &MeshStatus, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(mesh.written_ms))
}

/// Whether the stewards have stopped to write the state of the mesh.
pub(crate) fn is_stale(mesh: &MeshStatus, now_ms: u64) -> bool {
    age(mesh, now_ms) > write_interval(mesh.members) + LATE
}

#[cfg(test)]
mod tests {
    use super::{Installation, WorkloadStatus, table};
    use crate::tests::fixture::stewards;

    fn installed(options: &[(&str, &str)]) -> Installation {
        Installation {
            stewards: Some(stewards(options)),
            ..Installation::default()
        }
    }

    #[test]
    fn option_has_its_value_or_its_default() {
        let installation = installed(&[("port", " 9273\n"), ("rebalance", "later")]);
        assert_eq!(installation.option(table::PORT), Some(9273));
        assert_eq!(installation.option(table::STEWARD_PORT), Some(274));
        assert_eq!(installation.option(table::REBALANCE), None);
        assert_eq!(Installation::default().option(table::PORT), Some(273));
    }

    #[test]
    fn cause_of_a_later_version_counts_as_an_evacuation() {
        for (text, expected) in [("", false), ("link", true), ("A=True", true), ("later", true)] {
            assert_eq!(installed(&[("evacuate", text)]).evacuates(), expected, "{text}");
        }
        assert!(!Installation::default().evacuates());
    }

    #[test]
    fn status_has_only_fields_of_daemon_sets_and_deployments() {
        use detector_test_support::shape::decoder_faults;
        use k8s_openapi::api::apps::v1::{DaemonSetStatus, DeploymentStatus};

        let missing = decoder_faults::<WorkloadStatus, DaemonSetStatus>();
        assert_eq!(missing, ["/readyReplicas"]);
        let missing = decoder_faults::<WorkloadStatus, DeploymentStatus>();
        assert_eq!(missing, ["/desiredNumberScheduled", "/numberReady"]);
    }
}
