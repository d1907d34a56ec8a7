//! The fields that are read of each object. JSON is parsed directly into these types, and all other fields
//! are dropped.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::objects::Owner;
use crate::objects::ledger::{self, LedgerObject};
use crate::objects::webhook::Webhook;
use detector_core::names;

macro_rules! object {
    ($name:ident) => {
        impl Object for $name {
            fn meta(&self) -> &Meta {
                &self.metadata
            }
        }
    };
}

mod address;
mod host_path;
mod job;
mod lease;
mod node;
mod pod;
mod resource_claim;
mod resources;
mod share;
mod slice;
mod storage;
mod workload;

pub use crate::objects::demands::Amounts;
pub use crate::objects::milliseconds;
pub use job::JobView;
pub use lease::LeaseView;
pub use node::ZONE;
pub use node::{ManagedNodeView, NodeView};
pub use pod::PodView;
pub use resource_claim::ResourceClaimView;
pub use resources::ResourceList;
pub use share::ShareView;
pub use slice::{MANAGED_BY, SLICE_CONTROLLER, ServiceView, SliceView};
pub use storage::{AttachmentView, ClaimView, VolumeView};
pub use workload::{DeploymentView, ReplicaSetView, RolloutView};

/// Metadata of any object.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Meta {
    /// Name.
    pub name: String,
    /// Namespace. Empty for objects without one.
    pub namespace: String,
    /// UID.
    pub uid: String,
    /// Resource version of this state.
    pub resource_version: String,
    /// Version of the specification.
    pub generation: i64,
    /// When the object was created.
    pub creation_timestamp: Option<String>,
    /// Set if the object is being deleted.
    pub deletion_timestamp: Option<String>,
    /// Grace period of the delete.
    pub deletion_grace_period_seconds: Option<i64>,
    /// Finalizers.
    pub finalizers: Vec<String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Annotations.
    pub annotations: BTreeMap<String, String>,
    /// Owners.
    pub owner_references: Vec<OwnerReference>,
}

/// One owner.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnerReference {
    api_version: String,
    kind: String,
    name: String,
    uid: String,
    controller: bool,
}

impl Meta {
    /// The resource version as a number, or 0 if it is none. See [`is_older`](crate::objects::is_older).
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.resource_version.parse().unwrap_or(0)
    }

    fn opted_out(&self) -> bool {
        self.says(names::REMEDIATION, names::OFF)
    }

    /// Whether an annotation has this value. `Off` must protect an object as `off` does.
    fn says(&self, annotation: &str, word: &str) -> bool {
        let value = self.annotations.get(annotation);
        value.is_some_and(|value| value.trim().eq_ignore_ascii_case(word))
    }

    /// The owner that controls this object.
    fn controller(&self) -> Option<Owner> {
        let mut owners = self.owner_references.iter();
        let owner = owners.find(|owner| owner.controller)?;
        Some(Owner {
            api_version: owner.api_version.clone(),
            kind: owner.kind.clone(),
            name: owner.name.clone(),
            uid: owner.uid.clone(),
        })
    }

    /// Whether an annotation allows or forbids to move pods that can write to a persistent volume.
    fn moves_with_volumes(&self) -> Option<bool> {
        self.allows(names::MOVE_WITH_VOLUMES)
    }

    /// Whether this annotation is `true`. Any other text protects the pod and its data.
    fn allows(&self, annotation: &str) -> Option<bool> {
        let value = self.annotations.get(annotation)?;
        Some(value.trim().eq_ignore_ascii_case("true"))
    }
}

/// An object that a watch can follow.
pub trait Object {
    /// Its metadata.
    fn meta(&self) -> &Meta;
}

/// A condition of a Node, a pod or a ReplicaSet.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConditionView {
    /// `Ready`, …
    pub r#type: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
    /// The cause, as one word.
    pub reason: String,
    /// The cause, for people.
    pub message: String,
    /// When the status last changed, in the API's format.
    pub last_transition_time: Option<String>,
}

impl ConditionView {
    /// When the status last changed, in ms since the epoch and rounded down to seconds.
    #[must_use]
    pub fn since_ms(&self) -> Option<u64> {
        milliseconds(self.last_transition_time.as_deref()?)
    }
}

/// `v1/ConfigMap`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ConfigMapView {
    /// Metadata.
    pub metadata: Meta,
    /// Data.
    pub data: BTreeMap<String, String>,
}
object!(ConfigMapView);

impl ConfigMapView {
    /// The content as a ledger.
    #[must_use]
    pub fn ledger(&self) -> LedgerObject {
        LedgerObject {
            resource_version: self.metadata.resource_version.clone(),
            text: self.data.get(ledger::KEY).cloned(),
            history: self.data.get(ledger::HISTORY_KEY).cloned(),
        }
    }
}

/// `v1/Namespace`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NamespaceView {
    /// Metadata.
    pub metadata: Meta,
}
object!(NamespaceView);

impl NamespaceView {
    /// Whether an annotation protects the pods of this namespace from the remediation.
    #[must_use]
    pub fn opted_out(&self) -> bool {
        self.metadata.opted_out()
    }

    /// Whether it has the annotation `release: "true"`.
    #[must_use]
    pub fn releases_pods(&self) -> bool {
        self.metadata.allows(names::RELEASE) == Some(true)
    }

    /// Its labels.
    #[must_use]
    pub const fn labels(&self) -> &BTreeMap<String, String> {
        &self.metadata.labels
    }
}

/// A `MutatingWebhookConfiguration` or `ValidatingWebhookConfiguration`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct WebhooksView {
    /// Metadata.
    pub metadata: Meta,
    /// Its webhooks.
    pub webhooks: Vec<Webhook>,
}
object!(WebhooksView);

/// `scheduling.k8s.io/v1/PriorityClass`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct PriorityClassView {
    /// Metadata.
    pub metadata: Meta,
    /// The priority of its pods.
    pub value: i32,
}
object!(PriorityClassView);

/// One page of a list.
#[derive(Clone, Debug, Deserialize)]
pub struct Page<T> {
    /// Metadata of the list.
    #[serde(default)]
    pub metadata: PageMeta,
    /// The objects.
    #[serde(default = "Vec::new")]
    pub items: Vec<T>,
}

/// Metadata of a list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PageMeta {
    /// Resource version of the collection.
    pub resource_version: String,
    /// Token for the next page. Empty if this is the last page.
    pub r#continue: String,
}

/// Parses JSON text, as a watch does.
#[cfg(test)]
fn read<T: serde::de::DeserializeOwned>(value: &serde_json::Value) -> T {
    serde_json::from_str(&value.to_string()).unwrap()
}

#[cfg(test)]
mod tests {
    use super::{ClaimView, NamespaceView, NodeView, PodView, SliceView, read};
    use crate::objects::Pod;
    use serde_json::json;

    #[test]
    fn missing_field_or_invalid_key_is_none() {
        let node: NodeView = read(&json!({"metadata": {"annotations":
            {"node-failure-detector.io/public-key": "ä".repeat(32)}}}));
        assert_eq!(node.member().key, None);
        let slice: SliceView = read(&json!({"endpoints": null}));
        assert!(slice.slice().endpoints.is_empty());
        let pod: PodView = read(&json!({}));
        assert_eq!(pod.pod(), Pod::default());
    }

    #[test]
    fn capital_letters_do_not_end_the_protection() {
        for (value, protects) in [
            ("off", true),
            ("Off", true),
            ("OFF\n", true),
            ("on", false),
            ("", false),
        ] {
            let off = json!({"metadata": {"annotations": {"node-failure-detector.io/remediation": value}}});
            assert_eq!(read::<NamespaceView>(&off).opted_out(), protects, "{value:?}");
        }
    }

    #[test]
    fn claim_is_shared_when_each_mode_allows_several_nodes() {
        for (modes, shared) in [
            (json!(["ReadWriteMany"]), true),
            (json!(["ReadWriteOnce"]), false),
            (json!(["ReadWriteMany", "ReadWriteOnce"]), false),
            (json!(["ReadWriteMany", "ReadOnlyMany"]), true),
            (json!([]), false),
        ] {
            let claim: ClaimView = read(&json!({"spec": {"accessModes": modes}}));
            assert_eq!(claim.shared(), shared, "{modes}");
        }
    }
}
