//! The objects about which we create Events.

use crate::objects::{Owner, PodRef};

/// The object of an Event.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventObject {
    /// `v1`, …
    pub api_version: String,
    /// `Node`, …
    pub kind: String,
    /// Namespace of the object. Empty: it has none.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
    /// UID of the object.
    pub uid: String,
}

impl EventObject {
    /// A Node.
    #[must_use]
    pub fn node(name: &str, uid: &str) -> Self {
        Self {
            api_version: "v1".into(),
            kind: "Node".into(),
            namespace: String::new(),
            name: name.into(),
            uid: uid.into(),
        }
    }

    /// A pod.
    #[must_use]
    pub fn pod(pod: PodRef) -> Self {
        Self {
            api_version: "v1".into(),
            kind: "Pod".into(),
            namespace: pod.namespace,
            name: pod.name,
            uid: pod.uid,
        }
    }

    /// A controller of pods in this namespace.
    #[must_use]
    pub fn controller(namespace: String, controller: Owner) -> Self {
        Self {
            api_version: controller.api_version,
            kind: controller.kind,
            namespace,
            name: controller.name,
            uid: controller.uid,
        }
    }
}
