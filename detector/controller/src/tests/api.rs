//! The invariants of the writes that reach the API double. A write that breaks one panics.
//!
//! There are no controllers. If a test needs their work, it does this work itself at the right moment. The
//! simulation in tests/sim has controllers.

use std::time::Duration;

use super::world::{RemediationHarness, START, id, uid};
use crate::double::{ApiServer, key};
use crate::know::ledger::budget;
use detector_core::profile::{CONFIRMATION_VALID, LONGEST_TRY};
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::ledger::Ledger;
use detector_k8s::objects::{Endpoint, EndpointSlice, Node, OwnTaint, Pod, PodRef, Port, Taint, TaintEffect};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

impl RemediationHarness {
    /// Checks a call of steward `n`, executes it, and shows the change to all stewards.
    pub(super) fn carry_out(&mut self, n: usize, call: &Call) -> Outcome {
        if call.is_write() {
            self.writes.push((self.now - START, n, call.clone()));
        }
        self.reads_of_ledger += usize::from(*call == Call::Read(Read::Ledger));
        self.check(call);
        let outcome = self.api.execute(call);
        if let (Call::Evict { pod }, Outcome::Done(_)) = (call, &outcome)
            && self.reschedules
        {
            self.reschedule(pod);
        }
        self.show_changes();
        outcome
    }

    /// Shows the stewards what the methods of the API double have changed.
    pub(super) fn show_changes(&mut self) {
        for event in self.api.take_events() {
            self.show(&event);
        }
    }

    /// Shows the stewards a pod that a test has changed directly.
    pub(super) fn show_pod(&mut self, uid: &str) {
        self.show(&ApiServer::pod_event(&self.api.pods[uid]));
    }

    /// Adds an EndpointSlice of the Service with this name, in which these pods (`NODE-NAME`) are ready.
    pub(super) fn add_slice(&mut self, service: &str, name: &str, pods: &[&str]) {
        self.api.put_slice(self.slice_of(service, name, pods));
        self.show_changes();
    }

    pub(super) fn slice_of(&self, service: &str, name: &str, pods: &[&str]) -> EndpointSlice {
        let endpoint = |name: &&str| {
            let pod = &self.api.pods[&uid(name)];
            Some(Endpoint {
                node: pod.node.clone(),
                pod: Some(pod.id.uid.clone()),
                addresses: pod.addresses.clone(),
                ready: true,
                serving: true,
                ending: false,
            })
        };
        EndpointSlice {
            namespace: "shop".into(),
            name: name.into(),
            port: None,
            tcp_ports: vec![Port {
                name: String::new(),
                number: 80,
            }],
            has_hostnames: false,
            service: service.into(),
            endpoints: pods.iter().map(endpoint).collect(),
        }
    }

    /// The conditions `ready` and `serving` of the first endpoint in an EndpointSlice of `shop`.
    pub(super) fn endpoint(&self, slice: &str) -> (bool, bool) {
        let endpoint = self.api.slices[&key("shop", slice)].endpoints[0]
            .as_ref()
            .unwrap();
        (endpoint.ready, endpoint.serving)
    }

    /// Names of the nodes that have this taint of ours.
    pub(super) fn tainted(&self, own: OwnTaint) -> Vec<&str> {
        let nodes = self
            .api
            .nodes
            .values()
            .filter(|node| node.own_taint(own).is_some());
        nodes.map(|node| node.name.as_str()).collect()
    }

    /// The effect of this taint of ours on a node.
    pub(super) fn effect(&self, node: &str, own: OwnTaint) -> Option<TaintEffect> {
        own.effect_in(&self.api.nodes.get(node)?.taints)
    }

    fn check(&self, call: &Call) {
        let find = |pod: &PodRef| self.api.pods.get(&pod.uid);
        match call {
            Call::Ledger {
                resource_version,
                ledger,
                ..
            } if *resource_version == self.api.ledger.resource_version => self.check_budget(ledger),
            Call::Taints {
                node,
                resource_version,
                taints,
                ..
            } => self.check_taints(node, resource_version, taints),
            Call::Slice { endpoints, .. } => endpoints
                .values()
                .for_each(|node| self.assert_listed(node, "slice")),
            Call::Mark { pod, .. }
            | Call::ChangePod {
                pod,
                change: PodChange::HandOver { .. },
                ..
            } if find(pod).is_some_and(|pod| self.may_be_evacuated(&pod.node)) => {}
            Call::Mark { pod, .. } if let Some(pod) = find(pod) => {
                self.assert_listed(&pod.node, "mark");
                self.assert_tainted(pod, "marked");
            }
            Call::ChangePod {
                pod,
                resource_version,
                change: PodChange::HandOver { handover, .. },
            } if let Some(pod) = find(pod).filter(|pod| pod.resource_version == *resource_version) => {
                self.assert_tainted(pod, "handed over");
                assert_eq!(pod.owner.as_ref(), Some(&handover.owner));
            }
            Call::Force { pod, .. } | Call::FailPod { pod, .. } if let Some(pod) = find(pod) => {
                let is_soft = self.effect(&pod.node, OwnTaint::Dead) == Some(TaintEffect::Soft);
                assert!(
                    !is_soft || !self.silent.contains(&id(&pod.node)),
                    "{} ended behind a soft taint",
                    pod.id
                );
            }
            Call::Restore { pod, .. } if let Some(pod) = find(pod) => {
                assert!(!pod.has_unready_part, "{} restored", pod.id);
            }
            Call::Delete { pod, may_be_late, .. } if let Some(pod) = find(pod) => {
                self.check_delete(pod, *may_be_late);
            }
            _ => {}
        }
    }

    fn check_budget(&self, ledger: &Ledger) {
        let counted = ledger
            .entries
            .iter()
            .filter(|entry| budget::needs_death_budget(entry));
        assert!(
            counted.count() <= budget::limit(self.members.len()),
            "over budget: {ledger:?}"
        );
    }

    fn check_taints(&self, name: &str, version: &str, taints: &[Taint]) {
        let has = |taints: &[Taint], own: OwnTaint| taints.iter().any(|taint| own.is(taint));
        let old = self.api.nodes.get(name).map_or(&[][..], |node| &node.taints);
        let adds = |own| has(taints, own) && !has(old, own);
        // A softening that arrives after the removal ends in a conflict.
        let is_late = OwnTaint::Dead.effect_in(taints) == Some(TaintEffect::Soft)
            && self
                .api
                .nodes
                .get(name)
                .is_some_and(|node| node.resource_version != version);
        if adds(OwnTaint::Dead) && !is_late {
            // That of a dead node is sent together with its entry, which may fail or arrive later.
            if !self.silent.contains(&id(name)) {
                self.assert_listed(name, "taint");
            }
        }
        if adds(OwnTaint::Degraded) {
            // At most a tenth of the nodes have this taint, but at least one may.
            let tainted = self.tainted(OwnTaint::Degraded);
            assert!(
                tainted.len() < budget::limit(self.members.len()),
                "{name} is tainted in addition to {tainted:?}"
            );
        }
        assert!(
            taints.iter().any(|taint| taint.key == "other"),
            "taints of others must stay"
        );
    }

    fn check_delete(&self, pod: &Pod, may_be_late: bool) {
        let name = &pod.id;
        self.assert_tainted(pod, "deleted");
        assert!(pod.marked, "{name} deleted, but not marked");
        let kind = pod.owner.as_ref().map(|owner| owner.kind.as_str());
        assert!(
            kind == Some("ReplicaSet") || pod.handover.is_some(),
            "{name} deleted"
        );
        let confirmed_at = self
            .confirmations
            .get(&id(&pod.node))
            .copied()
            .unwrap_or_default();
        assert!(
            !may_be_late || self.api.nodes[&pod.node].is_lost,
            "{name}: Kubernetes has not seen the death"
        );
        let on_its_way = if may_be_late { LONGEST_TRY } else { Duration::ZERO };
        assert!(
            confirmed_at <= self.now && self.now - confirmed_at <= CONFIRMATION_VALID + on_its_way,
            "{name} deleted without a valid confirmation"
        );
    }

    /// Whether this node has the taint of an evacuation, or a cordon in its place.
    fn may_be_evacuated(&self, node: &str) -> bool {
        self.tainted(OwnTaint::Evacuation).contains(&node)
            || (!self.evacuate.is_empty() && self.api.nodes.get(node).is_some_and(|node| node.is_cordoned))
    }

    /// The remediation of a node writes nothing but the taint before the node is in the ledger.
    fn assert_listed(&self, node: &str, what: &str) {
        assert!(
            self.entries().iter().any(|entry| entry.node == node),
            "{what} of {node} without an entry in the ledger"
        );
    }

    fn assert_tainted(&self, pod: &Pod, what: &str) {
        // Kubernetes taints a Node that is not Ready. Only that may stand in for a waived taint.
        let keeps_pods_away = |node: &Node| node.is_tainted() || (self.waives_taints && node.is_unready());
        let is_tainted = self.api.nodes.get(&pod.node).is_some_and(keeps_pods_away);
        assert!(is_tainted, "{} {what}, but {} is not tainted", pod.id, pod.node);
        let is_soft = self.effect(&pod.node, OwnTaint::Dead) == Some(TaintEffect::Soft);
        assert!(
            what == "marked" || !is_soft,
            "{} {what} behind a soft taint",
            pod.id
        );
    }

    /// Moves an evicted pod to the node with the fewest pods, as ReplicaSet and scheduler do.
    fn reschedule(&mut self, pod: &PodRef) {
        let count = |name: &&String| self.api.pods.values().filter(|pod| pod.node == **name).count();
        let emptiest = self.api.nodes.keys().min_by_key(count).unwrap().clone();
        self.api
            .update_pod(&pod.uid, |pod| (pod.node, pod.terminating) = (emptiest, false));
    }
}
