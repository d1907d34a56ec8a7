//! The fields of a ResourceClaim that `plan` needs. They are the same in all versions of `resource.k8s.io`.

use serde::Deserialize;

use crate::objects::selector::NodeSelector;

/// `resource.k8s.io/v1/ResourceClaim`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ResourceClaimView {
    status: Status,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    allocation: Allocation,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Allocation {
    node_selector: NodeSelector,
}

impl ResourceClaimView {
    /// The Nodes that can use its devices.
    #[must_use]
    pub fn nodes(self) -> NodeSelector {
        self.status.allocation.node_selector
    }
}
