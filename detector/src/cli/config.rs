//! The configuration that results from the options of agents and stewards.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tracing_subscriber::filter::Targets;

use super::raw::{ConfigError, RawOptions};
use super::{parse, warnings};
use crate::doctor;
use crate::host::rules::{Problem, Rule};
use crate::host::user_rules::UserRules;
use detector_controller::Settings;
use detector_core::mode::Mode;
use detector_core::pod_ranges::PodRanges;
use detector_core::profile::Profile;
pub use detector_options::TABLE;
pub use detector_options::choices::EchoChoice;
use detector_options::choices::{ConditionNames, RefusalChoice, SoftirqMode};
use detector_options::parse::{member_name, node_name, optional};
use detector_options::steward::{force, release_after, scope};
use detector_options::table;

/// Source of the roster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RosterConfig {
    /// A static TOML file. Kubernetes is not used at all.
    File(PathBuf),
    /// Watches of the API server.
    Kubernetes {
        /// Kubeconfig file. `None` means the service account of the pod.
        kubeconfig: Option<PathBuf>,
    },
}

/// Options of both roles.
#[derive(Clone, Debug)]
pub struct Common {
    /// Name of the Node on which this process runs.
    pub node_name: String,
    /// Times of the chosen profile, such as window and confirmation.
    pub profile: Profile,
    /// UDP port of all agents.
    pub port: u16,
    /// The addresses that may belong to pods.
    pub pod_ranges: PodRanges,
    /// Whether new connections through a Service get another pod in place of a dead one.
    pub redraws: bool,
    /// Source of the roster.
    pub roster: RosterConfig,
    /// Directory of the key, the copy of the roster and the incidents.
    pub state_dir: PathBuf,
    /// Unix socket for `detector status`.
    pub status_socket: PathBuf,
    /// Address for Prometheus metrics. `None` means no metrics.
    pub metrics: Option<SocketAddr>,
    /// Whether the thread that sends and receives packets should get SCHED_FIFO.
    pub realtime: bool,
    /// Whether logs are JSON lines.
    pub log_json: bool,
    /// Log levels by module.
    pub log_filter: Targets,
    /// Warnings about values that are valid, but probably wrong.
    pub warnings: Vec<String>,
}

/// Configuration of `detector agent`.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// Options of both roles.
    pub common: Common,
    /// The part of the agent that answers probes.
    pub echo: EchoChoice,
    /// Mount point of the BPF file system.
    pub bpffs: PathBuf,
    /// Address of the kubelet's health check. `None` means no check.
    pub kubelet_healthz: Option<SocketAddr>,
    /// The kubelet is down after its health check has failed for this time.
    pub kubelet_down_after: Duration,
    /// Address of kube-proxy's health check. `None` means no check.
    pub kube_proxy_healthz: Option<SocketAddr>,
    /// TCP port of all kubelets, for TCP pings to silent hosts. `None` means no TCP pings.
    pub kubelet_port: Option<u16>,
    /// Whether stewards may ask for pings to pods.
    pub pings_pods: bool,
    /// The agent's change of the kernel's threads if this kernel can stall.
    pub softirq: SoftirqMode,
    /// Health checks of the host's own parts.
    pub health: HealthConfig,
    /// Names of the Node's health conditions. `None` means that the agent writes none.
    pub conditions: Option<ConditionNames>,
    /// Whether this host refuses connections to dead pods.
    pub refusals: RefusalChoice,
}

/// Options for the health checks of the host's own parts.
#[derive(Clone, Debug)]
pub struct HealthConfig {
    /// Names of processes, systemd units or cgroups. At least one of those that ever ran here must run.
    pub container_runtimes: Vec<String>,
    /// The same for programs that serve the network of the pods.
    pub network_agents: Vec<String>,
    /// Those of them that are each expected once they have run for long. It is empty if the option is set.
    pub each_of: Vec<String>,
    /// Rules that replace [`Problem::rule`] for single problems.
    pub rules: BTreeMap<Problem, Rule>,
    /// The user's rules for the kernel's log.
    pub kernel_log_rules: UserRules,
}

/// Configuration of `detector steward`.
#[derive(Clone, Debug)]
pub struct StewardConfig {
    /// Options of both roles.
    pub common: Common,
    /// UDP port of this steward.
    pub steward_port: u16,
    /// Address at which agents reach this steward. `None` means the address of its Node.
    pub address: Option<IpAddr>,
    /// Options of the remediation.
    pub remediation: Settings,
}

/// Reads the path of the unix socket for `detector status`. The default depends on the role.
pub(super) fn status_socket(raw: &RawOptions, role: &str) -> Result<PathBuf, ConfigError> {
    let socket = raw.get(table::STATUS_SOCKET)?;
    Ok(socket.unwrap_or_else(|| PathBuf::from(format!("/run/node-failure-detector/{role}.sock"))))
}

impl Common {
    fn validate(raw: &RawOptions, role: &str) -> Result<Self, ConfigError> {
        let status_socket = status_socket(raw, role)?;
        let (roster, node_name) = match raw.get(table::ROSTER)? {
            Some(file) => (RosterConfig::File(file), raw.get(table::NODE_NAME)?),
            None => {
                let kubeconfig = raw.get(table::KUBECONFIG)?;
                (
                    RosterConfig::Kubernetes { kubeconfig },
                    raw.get_with(table::NODE_NAME, node_name)?,
                )
            }
        };
        Ok(Self {
            node_name,
            profile: raw.get(table::PROFILE)?,
            port: raw.get(table::PORT)?,
            pod_ranges: raw.get(table::POD_RANGES)?,
            redraws: raw.get(table::REDRAW)?,
            roster,
            state_dir: raw.get(table::STATE_DIR)?,
            status_socket,
            metrics: raw.get(table::METRICS)?,
            realtime: raw.get(table::REALTIME)?,
            log_json: raw.get(table::LOG_FORMAT)?,
            log_filter: raw.get_with(table::LOG, parse::log_filter)?,
            warnings: warnings::of_common(raw)?,
        })
    }
}

impl AgentConfig {
    /// Validates the options of `detector agent`.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn validate(raw: &RawOptions) -> Result<Self, ConfigError> {
        let mut common = Common::validate(raw, "agent")?;
        let health = HealthConfig::validate(raw)?;
        common
            .warnings
            .extend(warnings::of_log_rules(health.kernel_log_rules.clone()));
        common.warnings.extend(warnings::of_problem_rules(&health.rules));
        Ok(Self {
            common,
            echo: raw.get(table::ECHO)?,
            bpffs: raw.get(table::BPFFS)?,
            softirq: raw.get(table::SOFTIRQ)?,
            health,
            conditions: raw.get(table::CONDITIONS)?,
            refusals: raw.get(table::REFUSE_CONNECTIONS)?,
            kubelet_port: raw.get(table::KUBELET_PORT)?,
            pings_pods: raw
                .get(table::EVACUATE)?
                .causes
                .contains(&detector_controller::Sickness::Pods),
            kubelet_healthz: raw.get(table::KUBELET_HEALTHZ)?,
            kubelet_down_after: raw.get(table::KUBELET_DOWN_AFTER)?,
            kube_proxy_healthz: raw.get(table::KUBE_PROXY_HEALTHZ)?,
        })
    }
}

impl HealthConfig {
    fn validate(raw: &RawOptions) -> Result<Self, ConfigError> {
        let runtime = Problem::ContainerRuntimeNotRunning;
        let rule = Rule {
            lasts: raw.get(table::RUNTIME_DOWN_AFTER)?,
            ..runtime.rule()
        };
        let rules = BTreeMap::from_iter((rule != runtime.rule()).then_some((runtime, rule)));
        let network_agents = raw.get(table::NETWORK_AGENTS)?;
        let each_of = (!raw.is_set(table::NETWORK_AGENTS)).then(|| network_agents.clone());
        Ok(Self {
            container_runtimes: raw.get(table::CONTAINER_RUNTIMES)?,
            each_of: each_of.unwrap_or_default(),
            network_agents,
            rules: raw.get_with(table::PROBLEM_RULES, |text| parse::change_rules(rules, text))?,
            kernel_log_rules: raw.get_with(table::KERNEL_LOG_RULES, UserRules::parse)?,
        })
    }
}

impl StewardConfig {
    /// Validates the options of `detector steward`.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn validate(raw: &RawOptions) -> Result<Self, ConfigError> {
        let common = Common::validate(raw, "steward")?;
        let is_static = matches!(common.roster, RosterConfig::File(_));
        let refusals = raw.get(table::REFUSE_CONNECTIONS)?;
        let steward_port = raw.get(table::STEWARD_PORT)?;
        let address = raw.get(table::ADDRESS)?;
        let remediation = Settings {
            mode: raw.get_with(table::MODE, |text| {
                let mode = (table::MODE.parse)(text)?;
                if is_static && mode == Mode::Enforce {
                    return Err(format!(
                        "{text:?} needs Kubernetes, but --roster gives a static roster; allowed: observe"
                    ));
                }
                Ok(mode)
            })?,
            scope: scope(raw)?,
            rebalances: raw.get(table::REBALANCE)?,
            holds_storms: raw.get(table::HOLD_STORMS)?,
            evacuate: raw.get(table::EVACUATE)?.causes,
            move_after: raw.get(table::MOVE_AFTER)?,
            end_connections_after: Some(raw.get(table::END_CONNECTIONS_AFTER)?)
                .filter(|_| refusals != RefusalChoice::Off),
            delays_early_ends: raw.is_set(table::END_CONNECTIONS_AFTER),
            redraws: common.redraws && refusals != RefusalChoice::Off,
            pod_ranges: common.pod_ranges.clone(),
            release_leases: raw.get(table::RELEASE_LEASES)?,
            release_after: release_after(raw)?,
            shutdown_grace: raw.get(table::SHUTDOWN_GRACE)?,
            force: force(raw)?,
        };
        Ok(Self {
            common,
            steward_port,
            address,
            remediation,
        })
    }
}

/// Validates the options of `detector doctor`. They are options of an agent, but the name of the Node may be missing.
pub(super) fn doctor(raw: &RawOptions) -> Result<doctor::Config, ConfigError> {
    Ok(doctor::Config {
        node_name: raw.get_with(table::NODE_NAME, |text| optional(text, member_name))?,
        port: raw.get(table::PORT)?,
        echo: raw.get(table::ECHO)?,
        bpffs: raw.get(table::BPFFS)?,
        state_dir: raw.get(table::STATE_DIR)?,
        socket: status_socket(raw, "agent")?,
        roster: raw.get(table::ROSTER)?,
        realtime: raw.get(table::REALTIME)?,
    })
}

#[cfg(test)]
mod chart;
#[cfg(test)]
mod tests;
