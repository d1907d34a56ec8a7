//! The kinds of which `plan` reads all objects. This file does no IO.

use detector_core::names::{NAMESPACE, SILENCES};
use detector_k8s::objects::lease::LIST_PATH;

const ADMISSION: &str = "admissionregistration.k8s.io/v1";

/// One such kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listed {
    /// Its name for kubectl and in paths.
    pub(crate) resource: &'static str,
    pub(crate) kind: &'static str,
    api_version: &'static str,
}

#[rustfmt::skip]
impl Listed {
    pub(crate) const NODES: Self = Self::new("v1", "Node", "nodes");
    pub(crate) const PODS: Self = Self::new("v1", "Pod", "pods");
    pub(crate) const SERVICES: Self = Self::new("v1", "Service", "services");
    pub(crate) const SLICES: Self = Self::new("discovery.k8s.io/v1", "EndpointSlice", "endpointslices");
    pub(crate) const LEASES: Self = Self::new("coordination.k8s.io/v1", "Lease", "leases");
    pub(crate) const VOLUMES: Self = Self::new("v1", "PersistentVolume", "persistentvolumes");
    pub(crate) const MUTATING: Self = Self::new(ADMISSION, "MutatingWebhookConfiguration", "mutatingwebhookconfigurations");
    pub(crate) const VALIDATING: Self = Self::new(ADMISSION, "ValidatingWebhookConfiguration", "validatingwebhookconfigurations");
    pub(crate) const ANNOUNCEMENTS: Self = Self::new("metallb.io/v1beta1", "ServiceL2Status", "servicel2statuses");
    pub(crate) const QUOTAS: Self = Self::new("v1", "ResourceQuota", "resourcequotas");
    /// Only the ConfigMap with the pauses of the nodes.
    pub(crate) const SILENCES: Self = Self::new("v1", "ConfigMap", "configmaps");

    const ALL: [Self; 11] = [
        Self::NODES, Self::PODS, Self::SERVICES, Self::SLICES, Self::LEASES, Self::VOLUMES,
        Self::MUTATING, Self::VALIDATING, Self::ANNOUNCEMENTS, Self::QUOTAS, Self::SILENCES,
    ];
}

impl Listed {
    const fn new(api_version: &'static str, kind: &'static str, resource: &'static str) -> Self {
        Self {
            resource,
            kind,
            api_version,
        }
    }

    pub(crate) fn find(api_version: &str, kind: &str) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|listed| (listed.api_version, listed.kind) == (api_version, kind))
    }

    /// The path of the first page. The Nodes of a large cluster would not arrive within the time limit of one request.
    pub(crate) fn path(self) -> String {
        match self.api_version {
            _ if self == Self::LEASES => LIST_PATH.to_owned(),
            _ if self == Self::SILENCES => {
                format!("/api/v1/namespaces/{NAMESPACE}/configmaps?fieldSelector=metadata.name%3D{SILENCES}")
            }
            "v1" => format!("/api/v1/{}?limit=500", self.resource),
            group => format!("/apis/{group}/{}?limit=500", self.resource),
        }
    }

    /// Whether the actions depend on it. A plan goes on without any other kind that it fails to list.
    pub(crate) fn decides(self) -> bool {
        self == Self::NODES || self == Self::PODS
    }
}
