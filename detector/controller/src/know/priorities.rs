//! Which replacements could preempt other pods, and the room that this steward has counted on for them.

use std::collections::BTreeMap;

use detector_core::time::Instant;
use detector_k8s::objects::Pod;

/// The PriorityClasses, and the replacements that no list may show yet.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    classes: BTreeMap<String, i32>,
    /// By UID of the old pod: until when its replacement counts, the node that has room for it, and the old pod.
    pub(crate) expected: BTreeMap<String, (Instant, String, Pod)>,
}

impl Priorities {
    /// Stores the value of a class. None: it was deleted.
    pub(crate) fn set_class(&mut self, name: String, value: Option<i32>) {
        match value {
            Some(value) => self.classes.insert(name, value),
            None => self.classes.remove(&name),
        };
    }

    /// Whether a pod like this one may preempt, and one of a lower priority can exist. A pod without a class has priority 0.
    pub(crate) fn can_preempt(&self, pod: &Pod) -> bool {
        !pod.demands.never_preempts
            && self
                .classes
                .values()
                .chain([&0])
                .any(|value| *value < pod.priority)
    }
}
