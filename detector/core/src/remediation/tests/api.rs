//! The fake API server of these tests. It executes the calls of the stewards, and panics if a call breaks an
//! invariant.
//!
//! There are no controllers. If a test needs their work, it does this work itself at the right moment. The
//! simulation in tests/sim has controllers.

use super::world::{RemediationHarness, START, id};
use crate::names;
use crate::profile::CONFIRMATION_VALID;
use crate::remediation::api::http::reachable_condition;
use crate::remediation::api::objects::{Node, OwnTaint, PodRef, Taint};
use crate::remediation::api::{Answer, ApiEvent, Call, CostChange, LedgerObject, Outcome, PodChange};
use crate::remediation::ledger::Ledger;
use crate::remediation::ledger::budget;
use crate::verdict::Verdict;

impl RemediationHarness {
    pub(super) fn carry_out(&mut self, n: usize, call: &Call) -> Outcome {
        if call.is_write() {
            self.writes.push((self.now - START, n, call.clone()));
        }
        match call {
            Call::ReadLedger => {
                self.reads_of_ledger += 1;
                Outcome::Done(Answer::Ledger(self.ledger.clone()))
            }
            Call::ReadNode { name } => match self.nodes.get(name) {
                Some(node) => Outcome::Done(Answer::Node(node.clone())),
                None => Outcome::Missing,
            },
            Call::ListPods { node } => {
                let pods = self.pods.values().filter(|(on, _)| on == node);
                Outcome::Done(Answer::Pods(pods.map(|(_, pod)| pod.clone()).collect()))
            }
            Call::ListNamespace { .. } => {
                let pods = self.pods.values().map(|(_, pod)| pod.clone());
                Outcome::Done(Answer::Pods(pods.collect()))
            }
            Call::Evict { pod } => self.evict(pod),
            Call::ReadNamespace { name } => Outcome::Done(Answer::Namespace {
                opted_out: name == "quiet",
                is_observed: name == "observed",
            }),
            Call::ReadClaim { name, .. } => Outcome::Done(Answer::Claim {
                shared: name == "shared",
            }),
            Call::ReadReplicaSet { .. } => Outcome::Done(Answer::ReplicaSet(self.replica_set.clone())),
            Call::ReadDeployment { .. } => Outcome::Done(Answer::Deployment(self.deployment.clone())),
            Call::Ledger {
                resource_version,
                ledger,
            } => self.write_ledger(resource_version, ledger),
            Call::Taints {
                node,
                uid,
                resource_version,
                taints,
            } => self.write_taints(node, uid, resource_version, taints),
            Call::Slice {
                name,
                node,
                positions,
                ..
            } => self.write_slice(name, node, positions),
            Call::Mark { pod, .. } => self.write_mark(pod),
            Call::ChangePod {
                pod,
                resource_version,
                change,
            } => self.change_pod(pod, resource_version, change),
            Call::Delete {
                pod,
                resource_version,
                ..
            } => self.write_delete(pod, resource_version),
            Call::Condition { node, verdict, .. } => self.write_condition(node, *verdict),
            Call::Event { .. } => Outcome::Done(Answer::Nothing),
        }
    }

    fn write_ledger(&mut self, resource_version: &str, ledger: &Ledger) -> Outcome {
        if self.ledger.resource_version != resource_version {
            return Outcome::Conflict;
        }
        let counted = ledger
            .entries
            .iter()
            .filter(|entry| budget::needs_death_budget(entry))
            .count();
        assert!(
            counted <= budget::limit(self.members.len()),
            "over budget: {ledger:?}"
        );
        self.ledger = LedgerObject {
            resource_version: self.next_version(),
            text: Some(ledger.text()),
        };
        let event = ApiEvent::Ledger(self.ledger.clone());
        self.show(&event);
        Outcome::Done(Answer::Ledger(self.ledger.clone()))
    }

    /// Checks an invariant: the remediation of a node writes nothing before the node is in the ledger.
    fn assert_listed(&self, node: &str, what: &str) {
        assert!(
            self.entries().iter().any(|entry| entry.node == node),
            "{what} of {node} without an entry in the ledger"
        );
    }

    /// Checks an invariant: at most a tenth of the nodes have our taint `degraded`, but at least one may.
    fn assert_room(&self, node: &str) {
        let tainted = self.tainted(OwnTaint::Degraded);
        assert!(
            tainted.len() < budget::limit(self.members.len()),
            "{node} is tainted in addition to {tainted:?}"
        );
    }

    /// Names of the nodes that have this taint of ours.
    pub(super) fn tainted(&self, own: OwnTaint) -> Vec<&str> {
        let nodes = self.nodes.values().filter(|node| node.own_taint(own).is_some());
        nodes.map(|node| node.name.as_str()).collect()
    }

    fn write_taints(&mut self, name: &str, uid: &str, version: &str, taints: &[Taint]) -> Outcome {
        let has = |taints: &[Taint], own: OwnTaint| taints.iter().any(|taint| own.is(taint));
        let old = self.nodes.get(name).map_or(&[][..], |node| &node.taints);
        let adds = |own| has(taints, own) && !has(old, own);
        if adds(OwnTaint::Dead) {
            self.assert_listed(name, "taint");
        }
        if adds(OwnTaint::Degraded) {
            self.assert_room(name);
        }
        let next = self.next_version();
        let Some(node) = self.nodes.get_mut(name) else {
            return Outcome::Missing;
        };
        if node.uid != uid || node.resource_version != version {
            return Outcome::Conflict;
        }
        assert!(
            taints.iter().any(|taint| taint.key == "other"),
            "taints of others must stay"
        );
        node.taints = taints.to_vec();
        node.resource_version = next;
        let node = node.clone();
        self.show(&ApiEvent::Node(node.clone()));
        Outcome::Done(Answer::Node(node))
    }

    fn write_slice(&mut self, name: &str, node: &str, positions: &[usize]) -> Outcome {
        self.assert_listed(node, "slice");
        let Some(slice) = self.slices.get_mut(name) else {
            return Outcome::Missing;
        };
        let of_node = |position: &usize| {
            let endpoint = slice.endpoints.get(*position).and_then(Option::as_ref);
            endpoint.is_some_and(|endpoint| endpoint.node == node)
        };
        if !positions.iter().all(of_node) {
            return Outcome::Conflict;
        }
        for &position in positions {
            slice.endpoints[position].as_mut().unwrap().ready = false;
        }
        let slice = slice.clone();
        self.show(&ApiEvent::Slice(slice.clone()));
        Outcome::Done(Answer::Slice(slice))
    }

    fn is_tainted(&self, node: &str) -> bool {
        self.nodes.get(node).is_some_and(Node::is_tainted)
    }

    fn write_mark(&mut self, pod: &PodRef) -> Outcome {
        if let Some((name, outcome)) = &self.answer_marks_of
            && *name == pod.name
        {
            return outcome.clone();
        }
        let next = self.next_version();
        let Some((node, _)) = self.pods.get(&pod.uid) else {
            return Outcome::Missing;
        };
        let node = node.clone();
        self.assert_listed(&node, "mark");
        assert!(self.is_tainted(&node), "{pod} marked, but {node} is not tainted");
        if let Some((_, pod)) = self.pods.get_mut(&pod.uid) {
            (pod.marked, pod.ready) = (true, false);
            pod.resource_version.clone_from(&next);
        }
        self.show_pod(&pod.uid);
        Outcome::Done(Answer::Version(next))
    }

    /// Shows a pod to the stewards, if it has our label or has just lost it.
    pub(super) fn show_pod(&mut self, uid: &str) {
        let (node, pod) = self.pods[uid].clone();
        let is_kept = pod.deletion_cost.as_deref() == Some(names::KEEP_COST);
        let event = if pod.handover.is_some() || is_kept {
            ApiEvent::HandedOverPod(Box::new(pod))
        } else {
            let uid = uid.to_owned();
            ApiEvent::HandedOverPodGone { node, uid }
        };
        self.show(&event);
    }

    fn change_pod(&mut self, pod: &PodRef, version: &str, change: &PodChange) -> Outcome {
        let next = self.next_version();
        let Some((node, found)) = self.pods.get_mut(&pod.uid) else {
            return Outcome::Missing;
        };
        if found.resource_version != version {
            return Outcome::Conflict;
        }
        found.resource_version.clone_from(&next);
        match change {
            PodChange::HandOver { deployment, handover } => {
                let is_tainted = self.nodes.get(node).is_some_and(Node::is_tainted);
                assert!(is_tainted, "{pod} handed over, but {node} is not tainted");
                assert_eq!(found.owner.as_ref(), Some(&handover.owner));
                (found.owner, found.handover) = (Some(deployment.clone()), Some(handover.clone()));
            }
            PodChange::GiveBack { owner, cost, .. } => {
                found.owner = Some(owner.clone());
                found.handover = None;
                match cost {
                    CostChange::None => {}
                    CostChange::Keep => found.deletion_cost = Some(names::KEEP_COST.into()),
                    CostChange::Remove => found.deletion_cost = None,
                }
            }
            PodChange::EndKeeping => found.deletion_cost = None,
        }
        self.show_pod(&pod.uid);
        Outcome::Done(Answer::Version(next))
    }

    fn write_delete(&mut self, pod: &PodRef, version: &str) -> Outcome {
        let Some((node, found)) = self.pods.get(&pod.uid) else {
            return Outcome::Missing;
        };
        assert!(self.is_tainted(node), "{pod} deleted, but {node} is not tainted");
        assert!(found.marked, "{pod} deleted, but not marked");
        let kind = found.owner.as_ref().map(|owner| owner.kind.as_str());
        assert!(
            kind == Some("ReplicaSet") || found.handover.is_some(),
            "{pod} deleted"
        );
        let confirmed_at = self.confirmations.get(&id(node)).copied().unwrap_or_default();
        assert!(
            confirmed_at <= self.now && self.now - confirmed_at <= CONFIRMATION_VALID,
            "{pod} deleted without a valid confirmation"
        );
        if found.resource_version != version {
            return Outcome::Conflict;
        }
        let next = self.next_version();
        if let Some((_, pod)) = self.pods.get_mut(&pod.uid) {
            pod.terminating = true;
            pod.resource_version = next;
        }
        self.show_pod(&pod.uid);
        Outcome::Done(Answer::Nothing)
    }

    /// Moves the pod to the node with the fewest pods, as ReplicaSet and scheduler do.
    fn evict(&mut self, pod: &PodRef) -> Outcome {
        let count = |name: &String| self.pods.values().filter(|(node, _)| node == name).count();
        let emptiest = self.nodes.keys().min_by_key(|name| count(name)).cloned();
        if let (Some(to), Some((node, pod))) = (emptiest, self.pods.get_mut(&pod.uid)) {
            node.clone_from(&to);
            pod.node = to;
        }
        Outcome::Done(Answer::Nothing)
    }

    fn write_condition(&mut self, name: &str, verdict: Verdict) -> Outcome {
        let version = self.next_version();
        let Some(node) = self.nodes.get_mut(name) else {
            return Outcome::Missing;
        };
        node.reachable = Some(reachable_condition(verdict).0.into());
        node.resource_version = version;
        let event = ApiEvent::Node(node.clone());
        self.show(&event);
        Outcome::Done(Answer::Nothing)
    }
}
