//! The replacements that this steward has caused, and that have not started yet.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use detector_core::time::Instant;
use detector_k8s::objects::Pod;

/// The window has this many places for each member. A kubelet starts a few pods at once without getting slower.
const PLACES_PER_MEMBER: usize = 4;

/// Limits of the window. The scheduler binds about a hundred pods a second, so a larger one would only fill its queue.
const WINDOW: (usize, usize) = (32, 256);

/// Without a new handover for this time, all earlier ones are forgotten.
const MEMORY: Duration = Duration::from_secs(60);

/// The handovers from one ReplicaSet.
#[derive(Debug, Default)]
struct Handovers {
    /// Its label `pod-template-hash`.
    hash: String,
    /// Number of pods that it wants.
    replicas: usize,
    /// UIDs of the pods. A list may still show them as its own.
    pods: BTreeSet<String>,
    /// Number of replacements that do not run yet.
    open: usize,
}

/// A window on the replacements that do not run yet. Nodes without a place in the budget hand over pods while it has room.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// By UID of the ReplicaSet.
    sets: BTreeMap<String, Handovers>,
    handed_over_at: Instant,
    /// Whether a pod waits for room.
    pub(crate) is_awaited: Cell<bool>,
}

impl Pace {
    /// Whether one more pod may be handed over. Urgent ones have twice the room, so they are the first to get more.
    pub(crate) fn has_room(&self, is_urgent: bool, members: usize, now: Instant) -> bool {
        let window = (members * PLACES_PER_MEMBER).clamp(WINDOW.0, WINDOW.1);
        let open: usize = self.sets.values().map(|set| set.open).sum();
        let has_room = now.since(self.handed_over_at) >= MEMORY || open < window << u8::from(is_urgent);
        self.is_awaited.set(self.is_awaited.get() || !has_room);
        has_room
    }

    /// Notes the handover of a pod whose ReplicaSet wants so many.
    pub(crate) fn note_handover(&mut self, pod: &Pod, replicas: usize, now: Instant) {
        if now.since(std::mem::replace(&mut self.handed_over_at, now)) >= MEMORY {
            self.sets.clear();
        }
        if let (Some(owner), Some(hash)) = (&pod.owner, pod.template_hash()) {
            let set = self.sets.entry(owner.uid.clone()).or_default();
            (set.hash, set.replicas) = (hash.to_owned(), replicas);
            set.open += usize::from(set.pods.insert(pod.id.uid.clone()));
        }
    }

    /// The labels by which a list finds the replacements. Its length is bounded, as they are part of a URL.
    pub(crate) fn hashes(&self) -> BTreeSet<String> {
        let sets = self.sets.values().take(2 * WINDOW.1);
        sets.map(|set| set.hash.clone()).collect()
    }

    /// Handles a list of running pods.
    pub(crate) fn note_running(&mut self, pods: &[Pod]) {
        let mut running: BTreeMap<&str, usize> = BTreeMap::new();
        for pod in pods.iter().filter(|pod| !pod.terminating) {
            if let Some(owner) = &pod.owner
                && self
                    .sets
                    .get(&owner.uid)
                    .is_some_and(|set| !set.pods.contains(&pod.id.uid))
            {
                *running.entry(&owner.uid).or_default() += 1;
            }
        }
        self.sets.retain(|uid, set| {
            let running = running.get(uid.as_str()).copied().unwrap_or(0);
            set.open = set.open.min(set.replicas.saturating_sub(running));
            set.open > 0
        });
    }
}
