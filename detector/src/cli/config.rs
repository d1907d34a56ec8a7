//! The configuration that results from the options of agents and stewards.
//!
//! A new option needs a row in [`TABLE`], a field in the configuration of its role or in the remediation's settings,
//! and the line in `validate` that fills this field.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tracing_subscriber::filter::Targets;

use super::parse::{self, SWITCH, one_of, optional};
use super::raw::{ConfigError, RawOptions};
use super::warnings;
pub use crate::datapath::EchoChoice;
use crate::doctor;
use crate::host::rules::{Problem, Rule};
use crate::host::user_rules::UserRules;
use crate::kube::conditions::ConditionNames;
use crate::refusals::RefusalChoice;
use crate::softirq::fix::SoftirqMode;
use detector_controller::Settings;
use detector_core::mode::Mode;
use detector_core::pod_ranges::PodRanges;
use detector_core::profile::Profile;
pub use detector_options::TABLE;
use detector_options::evacuate::Evacuate;
use detector_options::steward::{force, kubeconfig, scope};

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

const ECHOES: [(&str, EchoChoice); 4] = [
    ("auto", EchoChoice::Auto),
    ("tc", EchoChoice::Tc),
    ("xdp", EchoChoice::Xdp),
    ("user", EchoChoice::User),
];

const SOFTIRQ_MODES: [(&str, SoftirqMode); 4] = [
    ("auto", SoftirqMode::Auto),
    ("leave", SoftirqMode::Leave),
    ("fifo", SoftirqMode::Fifo),
    ("threaded", SoftirqMode::Threaded),
];

const CONDITION_NAMES: [(&str, Option<ConditionNames>); 3] = [
    ("own", Some(ConditionNames::Own)),
    ("shared", Some(ConditionNames::Shared)),
    ("off", None),
];

const MODES: [(&str, Mode); 2] = [("observe", Mode::Observe), ("enforce", Mode::Enforce)];

const REFUSALS: [(&str, RefusalChoice); 3] = [
    ("auto", RefusalChoice::Auto),
    ("on", RefusalChoice::On),
    ("off", RefusalChoice::Off),
];

const REALTIME: [(&str, bool); 2] = [("fifo", true), ("normal", false)];

const LOG_FORMATS: [(&str, bool); 2] = [("text", false), ("json", true)];

/// Reads the path of the unix socket for `detector status`. The default depends on the role.
pub(super) fn status_socket(raw: &RawOptions, role: &str) -> Result<PathBuf, ConfigError> {
    let socket = raw.get("status-socket", |text| optional(text, parse::path))?;
    Ok(socket.unwrap_or_else(|| PathBuf::from(format!("/run/node-failure-detector/{role}.sock"))))
}

/// Reads the path of a static roster. It may be relative, as it is for labs and trials.
fn roster_file(raw: &RawOptions) -> Result<Option<PathBuf>, ConfigError> {
    raw.get("roster", |text| optional(text, |text| Ok(PathBuf::from(text))))
}

fn refusals(raw: &RawOptions) -> Result<RefusalChoice, ConfigError> {
    raw.get("refuse-connections", |text| one_of(text, &REFUSALS))
}

impl Common {
    fn validate(raw: &RawOptions, role: &str) -> Result<Self, ConfigError> {
        let status_socket = status_socket(raw, role)?;
        let (roster, node_name) = match roster_file(raw)? {
            Some(file) => (
                RosterConfig::File(file),
                raw.get("node-name", parse::member_name)?,
            ),
            None => {
                let kubeconfig = kubeconfig(raw)?;
                (
                    RosterConfig::Kubernetes { kubeconfig },
                    raw.get("node-name", parse::node_name)?,
                )
            }
        };
        Ok(Self {
            node_name,
            profile: raw.get("profile", Profile::parse)?,
            port: raw.get("port", parse::port)?,
            pod_ranges: raw.get("pod-ranges", PodRanges::parse)?,
            redraws: raw.get("redraw", |text| one_of(text, &SWITCH))?,
            roster,
            state_dir: raw.get("state-dir", parse::path)?,
            status_socket,
            metrics: raw.get("metrics", parse::address_or_off)?,
            realtime: raw.get("realtime", |text| one_of(text, &REALTIME))?,
            log_json: raw.get("log-format", |text| one_of(text, &LOG_FORMATS))?,
            log_filter: raw.get("log", parse::log_filter)?,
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
            echo: raw.get("echo", |text| one_of(text, &ECHOES))?,
            bpffs: raw.get("bpffs", parse::path)?,
            softirq: raw.get("softirq", |text| one_of(text, &SOFTIRQ_MODES))?,
            health,
            conditions: raw.get("conditions", |text| one_of(text, &CONDITION_NAMES))?,
            refusals: refusals(raw)?,
            kubelet_port: raw.get("kubelet-port", parse::port_or_off)?,
            pings_pods: Evacuate::validate(raw)?
                .causes
                .contains(&detector_controller::Sickness::Pods),
            kubelet_healthz: raw.get("kubelet-healthz", parse::address_or_off)?,
            kubelet_down_after: raw.get("kubelet-down-after", parse::seconds)?,
            kube_proxy_healthz: raw.get("kube-proxy-healthz", parse::address_or_off)?,
        })
    }
}

impl HealthConfig {
    fn validate(raw: &RawOptions) -> Result<Self, ConfigError> {
        let runtime = Problem::ContainerRuntimeNotRunning;
        let rule = Rule {
            lasts: raw.get("runtime-down-after", parse::seconds)?,
            ..runtime.rule()
        };
        let rules = BTreeMap::from_iter((rule != runtime.rule()).then_some((runtime, rule)));
        Ok(Self {
            container_runtimes: raw.get("container-runtimes", parse::process_names)?,
            network_agents: raw.get("network-agents", parse::process_names)?,
            rules: raw.get("problem-rules", |text| parse::change_rules(rules, text))?,
            kernel_log_rules: raw.get("kernel-log-rules", UserRules::parse)?,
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
        let refusals = refusals(raw)?;
        let steward_port = raw.get("steward-port", parse::port)?;
        let address = raw.get("address", |text| optional(text, parse::ip_address))?;
        let remediation = Settings {
            mode: raw.get("mode", |text| {
                let mode = one_of(text, &MODES)?;
                if is_static && mode == Mode::Enforce {
                    return Err(format!(
                        "{text:?} needs Kubernetes, but --roster gives a static roster; allowed: observe"
                    ));
                }
                Ok(mode)
            })?,
            scope: scope(raw)?,
            rebalances: raw.get("rebalance", |text| one_of(text, &SWITCH))?,
            holds_storms: raw.get("hold-storms", |text| one_of(text, &SWITCH))?,
            evacuate: Evacuate::validate(raw)?.causes,
            move_after: raw.get("move-after", detector_options::parse::move_delay)?,
            end_connections_after: Some(raw.get("end-connections-after", parse::seconds)?)
                .filter(|_| refusals != RefusalChoice::Off),
            delays_early_ends: raw.is_set("end-connections-after"),
            redraws: common.redraws && refusals != RefusalChoice::Off,
            pod_ranges: common.pod_ranges.clone(),
            release_leases: raw.get("release-leases", parse::leases)?,
            release_after: detector_options::steward::release_after(raw)?,
            shutdown_grace: raw.get("shutdown-grace", parse::seconds)?,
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
        node_name: raw.get("node-name", |text| optional(text, parse::member_name))?,
        port: raw.get("port", parse::port)?,
        echo: raw.get("echo", |text| one_of(text, &ECHOES))?,
        bpffs: raw.get("bpffs", parse::path)?,
        state_dir: raw.get("state-dir", parse::path)?,
        socket: status_socket(raw, "agent")?,
        roster: roster_file(raw)?,
        realtime: raw.get("realtime", |text| one_of(text, &REALTIME))?,
    })
}

#[cfg(test)]
mod chart;
#[cfg(test)]
mod tests;
