//! Whether the watches are current, and what they show of namespaces and our policy. With that, a steward can act without a request.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::model::api::Watch;
use detector_core::time::Instant;

/// A watch counts as current for this time after its end, because the API server may have died with the node.
const VALID: Duration = Duration::from_secs(5);

/// A watch that ends sooner may not have caught up. The API server accepts one from an expired version, and ends it at once.
const CAUGHT_UP: Duration = Duration::from_secs(1);

/// The state of the watches.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    running_since: BTreeMap<Watch, Instant>,
    valid_until: BTreeMap<Watch, Instant>,
    open_namespaces: BTreeSet<String>,
}

impl Watches {
    /// Notes that a watch has started or ended.
    pub(crate) fn set_running(&mut self, watch: Watch, is_running: bool, now: Instant) {
        if self.has_caught_up(watch, now) {
            self.valid_until.insert(watch, now + VALID);
        }
        if is_running {
            self.running_since.insert(watch, now);
        } else {
            self.running_since.remove(&watch);
        }
    }

    fn has_caught_up(&self, watch: Watch, now: Instant) -> bool {
        self.running_since
            .get(&watch)
            .is_some_and(|since| now >= *since + CAUGHT_UP)
    }

    /// Whether all watches are current, or were so a moment ago.
    pub(crate) fn are_current(&self, now: Instant) -> bool {
        Watch::ALL.into_iter().all(|watch| self.is_current(watch, now))
    }

    /// The same for one watch.
    pub(crate) fn is_current(&self, watch: Watch, now: Instant) -> bool {
        self.has_caught_up(watch, now) || self.valid_until.get(&watch).is_some_and(|until| now < *until)
    }

    /// Stores whether a namespace allows remediation. Returns whether that has changed.
    pub(crate) fn set_namespace(&mut self, name: String, is_open: bool) -> bool {
        if is_open {
            self.open_namespaces.insert(name)
        } else {
            self.open_namespaces.remove(&name)
        }
    }

    /// Whether this namespace is known to allow remediation.
    pub(crate) fn is_open(&self, namespace: &str) -> bool {
        self.open_namespaces.contains(namespace)
    }
}
