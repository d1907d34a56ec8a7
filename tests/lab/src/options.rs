//! Options of a lab. The supervisor gets them in a file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use xtask_options::MAX_API_DELAY_MS;

use crate::lab::has_kubernetes;
use crate::network::{self, Network};
use crate::progress::Progress;
use crate::topology::{Host, MAX_HOLLOW, MAX_REAL, STACKED, Stack};

/// Size and parts of a lab.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// Name of the lab, unique on this machine.
    pub name: String,
    /// Real nodes: kubelet, containerd, kube-proxy, agent; 0 to 30.
    pub real: u8,
    /// The number of real nodes that the caller boots, as guests with kernels of their own. They are the last ones, and join
    /// by [`crate::kubeadm`].
    pub guests: u8,
    /// Hollow nodes: kubelets without containers, which only fill the API; 0 to 500.
    pub hollow: u16,
    /// Number of API servers: 1 or 2. The second one runs on the last real node and dies with it. Both have
    /// the same service address.
    pub api_servers: u8,
    /// Whether the first three nodes run the control plane beside their pods, with leader election. Otherwise it
    /// runs in the hub, which never fails.
    pub stacked: bool,
    /// Whether each stacked API server lists all members of etcd. Otherwise it uses only that of its node, as with kubeadm.
    pub all_etcd_members: bool,
    /// Whether API servers call a webhook at an endpoint of its Service. By Kubernetes' default they call the Service, which
    /// works only on a node, because the hub has no kube-proxy.
    pub aggregator_routing: bool,
    /// Round-trip time between the hub and the nodes, as with a managed control plane. Controller manager,
    /// scheduler and the lab's own API clients run in the hub, so they are not delayed. With any value, even
    /// zero, [`crate::lab::Lab::set_api_delay`] can change it.
    pub api_delay: Option<Duration>,
    /// A release of Kubernetes, set by [`Options::with_kubernetes`]. `None`: the compiled control plane.
    pub kubernetes: Option<String>,
    /// Agents and stewards, if the lab runs any.
    pub detector: Option<DetectorOptions>,
    /// The network between the pods of different nodes.
    #[serde(with = "network::by_name")]
    pub network: Network,
    /// The IP versions of nodes, pods and Services.
    pub stack: Stack,
    /// Settings of every kube-proxy.
    pub proxy: ProxyOptions,
    /// Whether the nodes can mount the volumes of a [`crate::storage::Storage`].
    pub csi_driver: bool,
    /// Whether kubelets check their status every second, instead of every ten. A kubelet mounts an attached volume only
    /// after its status has listed it.
    pub quick_node_status: bool,
    /// Further flags of the controller manager.
    pub controller_flags: Vec<String>,
    /// Flags for the elections of the controller manager and the scheduler.
    pub election_flags: Vec<String>,
    /// Whether the kubelets and kube-proxies of a stacked control plane call an address that keepalived moves. The last
    /// stacked node holds it while it runs.
    pub keepalived: bool,
}

/// Settings of kube-proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyOptions {
    /// How it forwards clients to pods.
    pub mode: ProxyMode,
    /// Its `minSyncPeriod` in ms.
    pub min_sync_ms: u64,
}

/// How kube-proxy forwards clients to pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyMode {
    /// By nf_tables.
    Nftables,
    /// By iptables.
    Iptables,
}

impl Default for ProxyOptions {
    fn default() -> Self {
        Self {
            mode: ProxyMode::Nftables,
            // The default of Kubernetes.
            min_sync_ms: 1_000,
        }
    }
}

/// Program and settings of agents and stewards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DetectorOptions {
    /// The static program. The lab copies it, so that a later build changes nothing.
    pub binary: PathBuf,
    /// Environment of every agent, in addition to that in `deploy/`.
    pub agent_env: Vec<EnvVar>,
    /// Environment of every steward, for example `DETECTOR_MODE=enforce`.
    pub steward_env: Vec<EnvVar>,
    /// Values such as `mode=enforce`, if helm installs the chart. `None`: kubectl applies `deploy/base`, with the
    /// variables above.
    pub chart: Option<Vec<String>>,
}

/// A variable in the environment of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvVar {
    /// For example `DETECTOR_MODE`.
    pub name: String,
    /// For example `enforce`.
    pub value: String,
}

impl EnvVar {
    /// A variable with this value.
    #[must_use]
    pub fn new(name: &str, value: &str) -> Self {
        Self {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    }
}

const MOVE_AFTER: &str = "DETECTOR_MOVE_AFTER";

impl DetectorOptions {
    /// Agents and stewards with a profile (`lan`, `fast`), and stewards in a mode. Their `move-after` is set, so that
    /// neither an earlier fault nor the kind of this machine delays a handover.
    #[must_use]
    pub fn new(binary: &Path, profile: &str, mode: &str) -> Self {
        let profile = EnvVar::new("DETECTOR_PROFILE", profile);
        Self {
            binary: binary.to_owned(),
            agent_env: vec![profile.clone()],
            steward_env: vec![
                profile,
                EnvVar::new("DETECTOR_MODE", mode),
                EnvVar::new(MOVE_AFTER, "1"),
            ],
            chart: None,
        }
    }

    /// The same with the default, by which each node has its own `move-after`.
    #[must_use]
    pub fn learning(mut self) -> Self {
        self.steward_env.retain(|variable| variable.name != MOVE_AFTER);
        self
    }
}

/// Returns the detector that `--detector` names.
pub fn required_detector(given: Option<&Path>) -> Result<&Path> {
    given.context("--detector PATH is missing: `cargo xtask` builds the detector and adds this flag")
}

impl Options {
    /// A lab with three real nodes, one API server and no detector.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            real: 3,
            guests: 0,
            hollow: 0,
            api_servers: 1,
            stacked: false,
            all_etcd_members: false,
            aggregator_routing: true,
            api_delay: None,
            kubernetes: None,
            detector: None,
            network: Network::Routes,
            stack: Stack::V4,
            proxy: ProxyOptions::default(),
            csi_driver: false,
            quick_node_status: false,
            controller_flags: Vec::new(),
            election_flags: Vec::new(),
            keepalived: false,
        }
    }

    /// The same with a name that no other process has.
    #[must_use]
    pub fn unique(purpose: &str) -> Self {
        Self::new(&format!("{purpose}-{}", std::process::id()))
    }

    /// These options with so many real nodes.
    #[must_use]
    pub fn with_nodes(self, real: u8) -> Self {
        Self { real, ..self }
    }

    /// These options with agents and stewards.
    #[must_use]
    pub fn with_detector(mut self, detector: DetectorOptions) -> Self {
        self.detector = Some(detector);
        self
    }

    /// These options with a release of Kubernetes, such as `1.30`, and a mode of kube-proxy that it has.
    #[must_use]
    pub fn with_kubernetes(mut self, version: &str) -> Self {
        self.kubernetes = Some(version.to_owned());
        if !self.has_nftables() {
            self.proxy.mode = ProxyMode::Iptables;
        }
        self
    }

    /// These options with the release that the user asked for, if the lab can run it. Otherwise it says why not.
    pub(crate) fn prefer_kubernetes(self, wanted: Option<&str>, progress: &mut Progress) -> Self {
        let Some(version) = wanted else { return self };
        let reason = if self.hollow > 0 {
            "has no hollow nodes"
        } else if !has_kubernetes(version) {
            "needs micromamba, mamba or conda on the PATH"
        } else {
            return self.with_kubernetes(version);
        };
        progress.print(format!(
            "Kubernetes {version} {reason}: the lab runs the compiled version instead"
        ));
        self
    }

    /// Whether kube-proxy has the mode nftables without a feature gate, as it has since 1.31.
    fn has_nftables(&self) -> bool {
        let minor = self
            .kubernetes
            .as_ref()
            .and_then(|version| version.split('.').nth(1));
        minor != Some("30")
    }

    /// Checks that these options are allowed.
    pub fn check(&self) -> Result<()> {
        if self.real > MAX_REAL {
            bail!("--real {}: 0 to {MAX_REAL} are allowed", self.real);
        }
        if self.hollow > MAX_HOLLOW {
            bail!("--hollow {}: 0 to {MAX_HOLLOW} are allowed", self.hollow);
        }
        if !(1..=2).contains(&self.api_servers) {
            bail!("--api-servers {}: 1 or 2 are allowed", self.api_servers);
        }
        if self.api_servers == 2 && self.guests > 0 {
            bail!("--api-servers 2: a lab with guests can have only one");
        }
        if self.api_servers == 2 && self.real == 0 {
            bail!("--api-servers 2: the second one runs on a real node, so --real must be at least 1");
        }
        if self.stacked && self.real < STACKED {
            bail!(
                "--stacked with --real {}: at least {STACKED} are needed",
                self.real
            );
        }
        if self.stacked && (self.guests > 0 || self.api_servers == 2) {
            bail!("--stacked: it has three API servers, and allows neither --api-servers 2 nor guests");
        }
        if self.network != Network::Routes && self.guests > 0 {
            bail!(
                "--network {}: a lab with guests has only routes",
                self.network.name()
            );
        }
        let is_plain =
            self.network == Network::Routes && self.guests == 0 && self.hollow == 0 && !self.csi_driver;
        let has_plain_hub = self.api_servers == 1 && !self.stacked && self.api_delay.is_none();
        if self.stack != Stack::V4 && !(is_plain && has_plain_hub) {
            bail!(
                "stack {:?}: IPv6 needs plain routes, real nodes without volumes, and one API server in the hub",
                self.stack
            );
        }
        if let Some(version) = &self.kubernetes {
            if self.hollow > 0 {
                bail!("--kubernetes {version}: hollow nodes need the compiled control plane");
            }
            if self.proxy.mode == ProxyMode::Nftables && !self.has_nftables() {
                bail!("--kubernetes {version}: its kube-proxy has no mode nftables; use iptables");
            }
        }
        if let Some(delay) = self.api_delay {
            if delay > Duration::from_millis(MAX_API_DELAY_MS) {
                bail!(
                    "--api-delay {}: 0 to {MAX_API_DELAY_MS} ms are allowed",
                    delay.as_millis()
                );
            }
            if self.stacked || self.api_servers == 2 {
                bail!(
                    "--api-delay: no API server may run on a node, so leave out --stacked and --api-servers 2"
                );
            }
        }
        Ok(())
    }

    /// The real nodes.
    pub fn nodes(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=self.real).map(Host)
    }

    /// The node that runs the second API server.
    #[must_use]
    pub fn second_api_server(&self) -> Option<Host> {
        (self.api_servers == 2).then_some(Host(self.real))
    }

    /// The nodes that run a stacked control plane. There are none if it runs in the hub.
    pub fn stacked_nodes(&self) -> impl Iterator<Item = Host> + use<> {
        (1..=if self.stacked { STACKED } else { 0 }).map(Host)
    }

    /// Whether this node runs a stacked control plane.
    pub(crate) fn is_stacked(&self, host: Host) -> bool {
        self.stacked_nodes().any(|node| node == host)
    }

    /// The number of real nodes that are no guests.
    pub(crate) const fn booted_by_lab(&self) -> u8 {
        self.real.saturating_sub(self.guests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error for the default options after this change.
    fn error(change: impl FnOnce(&mut Options)) -> String {
        let mut options = Options::new("test");
        change(&mut options);
        options
            .check()
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn stacked_control_plane_needs_three_nodes_and_no_other_api_server() {
        assert_eq!(error(|lab| lab.stacked = true), "");
        assert!(error(|lab| (lab.stacked, lab.real) = (true, 2)).contains("--real 2: at least 3"));
        assert!(error(|lab| (lab.stacked, lab.api_servers) = (true, 2)).contains("--api-servers 2"));
    }

    #[test]
    fn only_kubernetes_1_30_falls_back_to_iptables() {
        let mode = |version| Options::new("test").with_kubernetes(version).proxy.mode;
        assert_eq!([mode("1.30"), mode("1.30.3")], [ProxyMode::Iptables; 2]);
        assert_eq!(mode("1.34.30"), ProxyMode::Nftables);
        assert!(error(|lab| lab.kubernetes = Some("1.30".to_owned())).contains("no mode nftables"));
    }

    #[test]
    fn delay_is_limited_and_needs_the_control_plane_in_the_hub() {
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(error(|lab| lab.api_delay = ms(1_000)), "");
        assert!(error(|lab| lab.api_delay = ms(1_001)).contains("1001: 0 to 1000 ms"));
        assert!(error(|lab| (lab.api_delay, lab.stacked) = (ms(0), true)).contains("leave out --stacked"));
    }
}
