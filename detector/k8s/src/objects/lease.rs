//! Leases of leader elections, and the host on which their holder runs.

use std::fmt;
use std::time::Duration;

/// Namespace of the Leases that kubelets renew. They are heartbeats, and no elections.
pub const NODE_LEASES: &str = "kube-node-lease";

/// Start of the names of the Leases that API servers renew. They are no elections either.
pub const API_SERVER_LEASES: &str = "apiserver-";

/// Path that lists all Leases but those of the kubelets.
pub const LIST_PATH: &str =
    "/apis/coordination.k8s.io/v1/leases?fieldSelector=metadata.namespace%21%3Dkube-node-lease";

/// Namespace and name of a Lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseName {
    /// Namespace of the Lease.
    pub namespace: String,
    /// Name of the Lease.
    pub name: String,
}

impl LeaseName {
    /// Whether candidates compete for this Lease. Otherwise it is the heartbeat of one process.
    #[must_use]
    pub fn is_election(&self) -> bool {
        self.namespace != NODE_LEASES && !self.name.starts_with(API_SERVER_LEASES)
    }
}

impl fmt::Display for LeaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// The Lease of a kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Its last renewal, by the kubelet's wall clock, in ms since the epoch.
    pub renewed_ms: u64,
    /// `leaseDurationSeconds`. 0: it does not say.
    pub duration_s: u64,
}

impl Heartbeat {
    /// The time between two renewals. A kubelet renews four times within the duration. None: that is missing, or absurd.
    #[must_use]
    pub fn period(self) -> Option<Duration> {
        (1..=86_400)
            .contains(&self.duration_s)
            .then(|| Duration::from_secs(self.duration_s) / 4)
    }
}

/// A `coordination.k8s.io/v1` Lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// Namespace and name.
    pub id: LeaseName,
    /// Version of this state. Each renewal changes it.
    pub resource_version: String,
    /// `holderIdentity`. Empty: nobody holds the Lease.
    pub holder: String,
    /// Whether it has a `strategy`. The API server then chooses the holder (coordinated leader election).
    pub is_coordinated: bool,
}

impl Lease {
    /// Whether this is an election whose leader has one of these names: those of a host, or of its pods.
    ///
    /// The control plane and most operators call themselves `HOSTNAME_UUID`, others use the bare name. No name of a
    /// host or pod contains `_`.
    #[must_use]
    pub fn is_held_by<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> bool {
        let holder = self.holder.split('_').next().unwrap_or_default();
        let mut names = names.into_iter();
        self.id.is_election() && !holder.is_empty() && names.any(|name| name.eq_ignore_ascii_case(holder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_is_matched_by_its_whole_host_name() {
        for (namespace, name, holder, is_held) in [
            ("kube-system", "kube-scheduler", "node-1_5c0e", true),
            ("kube-system", "kube-scheduler", "Node-1_5c0e", true),
            ("kube-system", "plndr-cp-lock", "node-1", true),
            ("kube-system", "kube-scheduler", "node-10_5c0e", false),
            ("kube-system", "kube-scheduler", "node-1.example_5c0e", false),
            ("kube-system", "kube-scheduler", "", false),
            ("kube-system", "apiserver-abc", "node-1_5c0e", false),
            (NODE_LEASES, "node-1", "node-1", false),
        ] {
            let lease = Lease {
                id: LeaseName {
                    namespace: namespace.into(),
                    name: name.into(),
                },
                holder: holder.into(),
                ..Lease::default()
            };
            assert_eq!(lease.is_held_by(["", "node-1"]), is_held, "{lease:?}");
        }
    }
}
