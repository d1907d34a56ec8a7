//! The fields of a Lease that show its holder.

use serde::Deserialize;

use super::{Meta, milliseconds};
use crate::objects::lease::{Heartbeat, Lease, LeaseName};

/// `coordination.k8s.io/v1/Lease`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct LeaseView {
    /// Metadata.
    pub metadata: Meta,
    spec: LeaseSpec,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LeaseSpec {
    holder_identity: Option<String>,
    renew_time: Option<String>,
    lease_duration_seconds: Option<u64>,
    strategy: Option<String>,
}

impl LeaseView {
    /// When its holder renewed it last, in ms since the epoch. 0: never.
    #[must_use]
    pub fn renewed_ms(&self) -> u64 {
        self.spec
            .renew_time
            .as_deref()
            .and_then(milliseconds)
            .unwrap_or_default()
    }

    /// How long candidates wait for a renewal, in seconds. 0: it does not say.
    #[must_use]
    pub fn duration_s(&self) -> u64 {
        self.spec.lease_duration_seconds.unwrap_or_default()
    }

    /// The Lease of a kubelet.
    #[must_use]
    pub fn heartbeat(&self) -> Heartbeat {
        Heartbeat {
            renewed_ms: self.renewed_ms(),
            duration_s: self.duration_s(),
        }
    }

    /// The Lease for the core.
    #[must_use]
    pub fn lease(&self) -> Lease {
        Lease {
            id: LeaseName {
                namespace: self.metadata.namespace.clone(),
                name: self.metadata.name.clone(),
            },
            resource_version: self.metadata.resource_version.clone(),
            holder: self.spec.holder_identity.clone().unwrap_or_default(),
            is_coordinated: self.spec.strategy.is_some(),
        }
    }
}
