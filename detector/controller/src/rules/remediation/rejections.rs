//! The addresses of the pods on a dead node, at which agents reject connections. Without that, clients of
//! these pods wait for an answer until their own limit.
//!
//! New connections are refused as the [stage](Stage) of the silence allows. The last endpoints of a Service also wait for the
//! confirmation, as their clients have nowhere else to go. Existing connections have [their own times](super::resets).
//!
//! All stewards that find the node dead send the list, and not only the one that works on the node. So the rejections need
//! no takeover if one of them dies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::decide::policy::is_control_plane;
use crate::know::slices::{LastEndpoints, reused_in};
use crate::model::task::Incident;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::resets::{DeadPod, Ended, Resets, Served};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::failure::silence::Stage;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::time::Instant;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{EndpointSlice, Pod};

/// After this time, rejections end. TCP has given up all connections with waiting data by then.
pub(super) const TCP_GIVES_UP: Duration = Duration::from_mins(15);

/// Shortest time between two changes of the resets. A slow API server decides pod by pod, and each change makes all agents
/// read their conntrack tables.
const RESET_PACE: Duration = Duration::from_millis(250);

/// The pods of one dead node with addresses of their own.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeRejections {
    /// By UID.
    pods: BTreeMap<String, DeadPod>,
    /// UID of the pod of each address.
    addresses: BTreeMap<IpAddr, String>,
    /// By UID, for the verdict at `served_at`.
    served: BTreeMap<String, Served>,
    served_at: Instant,
    /// The last list of resets, and when it may change.
    resets: (Vec<RefusedAddress>, Instant),
}

impl NodeRejections {
    /// Handles a list of the pods. It leaves out addresses that other pods use by now.
    pub(crate) fn handle_list(&mut self, pods: &[Pod], node: &FailedNode, context: &Context) {
        if context.config.settings.end_connections_after.is_none() {
            return;
        }
        // A forced pod has left the API, but its connections are still there.
        self.addresses.retain(|_, uid| node.forced_pods.contains(uid));
        let is_reserved = context.nodes.is_reserved(node.incident.subject);
        let is_left_out = |pod: &Pod| pod.finished || pod.opted_out || is_control_plane(pod, is_reserved);
        for pod in pods.iter().filter(|pod| !is_left_out(pod)) {
            let uid = &pod.id.uid;
            let known = self.pods.entry(uid.clone()).or_default();
            known.namespace.clone_from(&pod.id.namespace);
            known.is_handed_over |= pod.handover.is_some();
            known.annotation = pod.connections_end.clone().and_then(Result::ok);
            let ranges = &context.config.settings.pod_ranges;
            let covered = pod.addresses.iter().filter(|address| ranges.covers(**address));
            self.addresses
                .extend(covered.map(|address| (*address, uid.clone())));
        }
        for address in context.slices.reused(&self.addresses) {
            self.addresses.remove(&address);
        }
    }

    /// Forgets the replacements that only this steward's own writes have shown.
    pub(crate) fn forget_own_moves(&mut self) {
        self.pods.values_mut().for_each(|pod| pod.is_replaced = false);
    }

    /// Handles that this pod (UID) was handed over, perhaps by another steward.
    pub(crate) fn note_handover(&mut self, uid: &str) {
        if let Some(pod) = self.pods.get_mut(uid) {
            pod.is_handed_over = true;
        }
    }

    /// Handles a new state of an EndpointSlice. Returns whether another pod uses one of the addresses now, or may have taken over.
    pub(crate) fn handle_slice(&mut self, slice: &EndpointSlice) -> bool {
        let reused = reused_in(slice, &self.addresses);
        self.addresses.retain(|address, _| !reused.contains(address));
        let mut orphaned = self.served.values().flat_map(|served| &served.as_last);
        !reused.is_empty() || orphaned.any(|service| slice.belongs_to(service))
    }

    /// Adds what the EndpointSlices show now.
    fn note_served(&mut self, last: &LastEndpoints, node: &FailedNode, context: &Context) {
        if std::mem::replace(&mut self.served_at, node.failed_at) != node.failed_at {
            self.served.clear();
        }
        for slice in context.slices.on(&node.incident.node) {
            let is_last = last
                .slices
                .contains(&(slice.namespace.clone(), slice.name.clone()));
            let endpoints = slice.endpoints.iter().flatten();
            for endpoint in endpoints.filter(|endpoint| endpoint.node == node.incident.node) {
                let Some(uid) = &endpoint.pod else { continue };
                let served = self.served.entry(uid.clone()).or_default();
                served
                    .ports
                    .extend(slice.tcp_ports.iter().map(|port| port.number));
                if served.services.insert(slice.service_name()) && is_last {
                    served.as_last.insert(slice.service_name());
                }
            }
        }
    }

    /// Tells the agents at which addresses they refuse connections, if this has changed or must be repeated.
    pub(crate) fn update(&mut self, node: &FailedNode, pods: &NodePods, context: &mut Context) {
        let Some(end_after) = context.config.settings.end_connections_after else {
            return;
        };
        if !node.is_dead() || context.reached(node.failed_at + TCP_GIVES_UP) {
            end(&node.incident, context);
            return;
        }
        if !context.reached(context.mesh.stale_until) {
            // The node may be back, and agents would keep this list for long if this steward died next.
            return;
        }
        let backends = context.webhooks.backends_on(&node.incident.node, &context.slices);
        let (replaced, to_hand_over) = (pods.replaced(), pods.chosen_for_handover());
        for (uid, pod) in &mut self.pods {
            pod.serves_webhook |= backends.contains(uid);
            pod.is_open = pod.is_open || pods.facts.survey.is_open(&pod.namespace);
            pod.is_replaced |= replaced.contains(uid.as_str());
            pod.is_to_be_handed_over = to_hand_over.contains(uid.as_str());
            pod.is_forced = node.forced_pods.contains(uid);
        }
        let subject = node.incident.subject;
        // Only the steward that works on the node learns of the confirmation. The others see the marks that follow it.
        let entry = context.ledger.get(subject);
        let is_marked =
            node.tainted_at.is_some() && entry.is_some_and(|entry| entry.progress >= Progress::Marked);
        let spares_last = !node.is_confirmed() && !is_marked;
        let doubtful = context.doubtful_nodes();
        let last = context.slices.last_on(&node.incident.node, &doubtful);
        self.note_served(&last, node, context);
        let (resets, nothing) = (Resets::new(end_after, doubtful, node, context), Served::default());
        let (mut rejected, mut reset) = (Vec::new(), Vec::new());
        for (&address, uid) in &self.addresses {
            let (Some(pod), served) = (self.pods.get(uid), self.served.get(uid)) else {
                continue;
            };
            let stage = match (last.pods.contains(uid), served) {
                (true, _) if spares_last => continue,
                (true, _) | (_, None) => Stage::GivenUp,
                (false, Some(_)) if pod.serves_webhook => Stage::Verdict,
                (false, Some(_)) => Stage::Rejected,
            };
            if !pod.is_open || !node.silence.allows(stage) || context.mesh.node_addresses.contains(&address) {
                continue;
            }
            let served = served.unwrap_or(&nothing);
            let ended = resets.of(pod, served);
            let scope = if ended >= Ended::ToPod {
                RefusalScope::All
            } else {
                RefusalScope::New
            };
            rejected.push(RefusedAddress::whole(address, scope));
            let to_port = |&port| RefusedAddress::port((address, port).into(), RefusalScope::All);
            match ended {
                Ended::ToServingPorts => reset.extend(served.ports.iter().map(to_port)),
                Ended::BothWays => reset.push(RefusedAddress::whole(address, RefusalScope::BothWays)),
                Ended::Nothing | Ended::ToPod => {}
            }
        }
        context.tell_agents(ListKind::Reject, &node.incident, rejected);
        self.tell_resets(reset, &node.incident, context);
    }

    fn tell_resets(&mut self, wanted: Vec<RefusedAddress>, incident: &Incident, context: &mut Context) {
        let (told, may_change_at) = &mut self.resets;
        if wanted.is_empty() {
            told.clear();
        } else if wanted != *told && context.reached(*may_change_at) {
            (*told, *may_change_at) = (wanted, context.now + RESET_PACE);
        }
        context.tell_agents(ListKind::Reset, incident, told.clone());
    }
}

/// Tells the agents that they reject no connections any more, if they do.
pub(super) fn end(incident: &Incident, context: &mut Context) {
    context.tell_agents(ListKind::Reject, incident, Vec::new());
    context.tell_agents(ListKind::Reset, incident, Vec::new());
}
