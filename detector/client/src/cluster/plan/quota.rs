//! The replacements that a ResourceQuota forbids. This file does no IO.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use detector_controller::decide::room::TOLERANCE;
use detector_controller::plan::{Cause, Replacement};
use detector_k8s::objects::demands::Demands;
use detector_k8s::objects::{Pod, PodRef};
use detector_k8s::view::{Meta, ResourceList};

/// `v1/ResourceQuota`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Quota {
    pub(super) metadata: Meta,
    spec: Value,
    status: BTreeMap<String, ResourceList>,
}

impl Quota {
    /// A resource that is too short for these new pods. None: they fit, or the quota is only for some pods.
    fn shortage(&self, pods: &[&Demands]) -> Option<String> {
        let entries = |path| self.spec.pointer(path).and_then(Value::as_array);
        let scopes = ["/scopes", "/scopeSelector/matchExpressions"].map(entries);
        // Each pod of a ReplicaSet has this scope, because its template can have no deadline.
        let covers_all = (scopes.into_iter().flatten().flatten()).all(|scope| scope == "NotTerminating");
        let used = self.status.get("used").filter(|_| covers_all)?.amounts();
        let mut limits = self.status.get("hard")?.amounts().into_iter();
        let (name, _) = limits.find(|(name, limit)| {
            let amounts = pods.iter().filter_map(|pod| match name.split_once(['.', '/']) {
                Some(("limits", resource)) => pod.limits.get(resource),
                Some(("requests" | "count", resource)) => pod.requests.get(resource),
                _ => pod.requests.get(name),
            });
            let added: f64 = amounts.sum();
            added > 0.0 && used.get(name).unwrap_or(&0.0) + added > limit + TOLERANCE
        })?;
        Some(format!("{name} in the ResourceQuota {}", self.metadata.name))
    }
}

/// Why a replacement is not created, by namespace and name of the old pod. A released or forced pod frees its own share.
pub(super) fn check(
    quotas: &BTreeMap<String, Vec<Quota>>,
    old: &BTreeMap<&PodRef, &Pod>,
    new: &[Replacement],
) -> Vec<(String, String)> {
    let mut admitted = BTreeMap::<_, Vec<_>>::new();
    let mut moves = Vec::from_iter(new.iter().filter(|new| new.cause == Cause::Move));
    moves.sort_by_key(|new| new.after);
    let refused = moves.into_iter().filter_map(|Replacement { of, .. }| {
        let quotas = quotas.get(&of.namespace)?;
        let pods = admitted.entry(&of.namespace).or_default();
        pods.push(&*old.get(of)?.demands);
        let why = quotas.iter().find_map(|quota| quota.shortage(pods))?;
        pods.pop();
        Some((of.to_string(), format!("beside the old pod, it exceeds {why}")))
    });
    refused.collect()
}
