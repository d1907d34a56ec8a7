//! What an operator has chosen for the remediation, and who this steward is.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::model::sickness::Sickness;
use detector_core::identity::MemberId;
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::pod_ranges::PodRanges;
use detector_core::profile::Profile;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::scope::Scope;

/// The options of the remediation. With the default, it changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Whether this steward writes its decisions.
    pub mode: Mode,
    /// The nodes and namespaces that belong to the remediation.
    pub scope: Scope,
    /// Whether pods are moved back to a node that has lost them.
    pub rebalances: bool,
    /// Whether nothing is done while more than a third of the members are silent, whatever their kubelets show.
    pub holds_storms: bool,
    /// The causes for which a living node is evacuated. The scope has the conditions that the user names.
    pub evacuate: BTreeSet<Sickness>,
    /// The silence after which a node's pods are given up. None: each node has [its own](detector_core::move_after).
    pub move_after: Option<Duration>,
    /// After this time, existing connections to the pods of a dead node end. None: agents refuse no connections at all.
    pub end_connections_after: Option<Duration>,
    /// Whether the operator has set that time. It then also holds for the clients that have another pod.
    pub delays_early_ends: bool,
    /// Whether agents are asked to redraw before a node has its entry in the ledger.
    pub redraws: bool,
    /// The addresses that agents are asked to reject or to ping.
    pub pod_ranges: PodRanges,
    /// The Leases whose holder is emptied if it ran on a dead node.
    pub release_leases: Vec<LeaseName>,
    /// After this silence, pods are released on request. None: none is, and the scope says so too.
    pub release_after: Option<Duration>,
    /// For this time after a shutdown, no fence is asked for, and no pod counts as stranded.
    pub shutdown_grace: Duration,
    /// The options of the forced move. None: no pod is ever forced.
    pub force: Option<Force>,
}

/// The options of the forced move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Force {
    /// Nothing is forced, and no fence is asked for, until the host has been silent for this time.
    pub after: Duration,
    /// The CSI drivers whose detach takes a host's access away.
    pub drivers: Vec<String>,
    /// The namespaces in which the Leases of a host that is off are released.
    pub lease_namespaces: Vec<String>,
    /// Keys of the taints that prove Off, beside [`names::OUT_OF_SERVICE`].
    pub off_taints: Vec<String>,
}

impl Force {
    /// Whether the detach of this driver revokes.
    #[must_use]
    pub fn lists(&self, driver: &str) -> bool {
        self.drivers.iter().any(|listed| listed == driver)
    }

    /// Whether this driver is known to attach a volume while the old host can still write to it. Rook puts its namespace
    /// before the names of ceph-csi's drivers.
    #[must_use]
    pub fn is_unsafe_driver(driver: &str) -> bool {
        driver.ends_with(".csi.ceph.com")
            || matches!(driver, "driver.longhorn.io" | "csi.proxmox.sinextra.dev")
    }

    /// Whether a taint with this key says that a host is off.
    #[must_use]
    pub fn says_off(&self, key: &str) -> bool {
        key == names::OUT_OF_SERVICE || self.off_taints.iter().any(|listed| listed == key)
    }
}

/// Everything that does not change while the process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Id of this steward.
    pub own: MemberId,
    /// Name of the Node that this steward runs on. This steward never acts on it, because that host is alive.
    pub own_node: String,
    /// Sets when the confirmation starts.
    pub profile: Profile,
    /// The options.
    pub settings: Settings,
    /// Random seed of the nonces.
    pub seed: u64,
}
