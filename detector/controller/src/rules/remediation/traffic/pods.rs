//! The pods of a silent node that have addresses of their own. It keeps the facts for the [rule](super::fate) up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::context::Context;
use crate::decide::policy::is_control_plane;
use crate::know::slices::reused_in;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::traffic::fate::{Served, SilentPod};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::failure::silence::{Shift, Stage};
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{ConnectionsEnd, EndpointSlice, Pod};

/// The pods of one node.
#[derive(Debug, Default)]
pub(super) struct SilentPods {
    /// By UID.
    pods: BTreeMap<String, SilentPod>,
    /// UID of the pod of each address.
    addresses: BTreeMap<IpAddr, String>,
}

impl SilentPods {
    /// Each address with the UID of its pod, and the pod.
    pub(super) fn iter<'a>(
        &'a self,
        context: &'a Context,
    ) -> impl Iterator<Item = (IpAddr, &'a str, &'a SilentPod)> {
        let own = self.addresses.iter();
        own.filter(|(address, _)| context.is_of_pod(**address))
            .filter_map(|(address, uid)| Some((*address, uid.as_str(), self.pods.get(uid)?)))
    }

    fn add(&mut self, uid: &str, namespace: &str, addresses: &[IpAddr]) -> &mut SilentPod {
        self.addresses
            .extend(addresses.iter().map(|address| (*address, uid.to_owned())));
        let pod = self.pods.entry(uid.to_owned()).or_default();
        namespace.clone_into(&mut pod.namespace);
        pod
    }

    /// Adds the pods that serve a Service with an endpoint elsewhere, and returns their UIDs.
    pub(super) fn add_serving(&mut self, node: &str, context: &Context) -> BTreeSet<String> {
        let last = context.slices.last_on(node, &BTreeSet::new()).slices;
        let (slices, mut serving) = (context.slices.on(node), BTreeSet::new());
        for slice in slices.filter(|slice| !last.contains(&(slice.namespace.clone(), slice.name.clone()))) {
            let endpoints = slice.endpoints.iter().flatten();
            for endpoint in endpoints.filter(|endpoint| endpoint.node == node && endpoint.serving) {
                if let Some(uid) = &endpoint.pod
                    && endpoint
                        .addresses
                        .iter()
                        .any(|address| context.is_of_pod(*address))
                {
                    self.add(uid, &slice.namespace, &endpoint.addresses);
                    serving.insert(uid.clone());
                }
            }
        }
        serving
    }

    /// Handles a list of the pods. Of those that it lacks, only the ones for which `is_kept` holds keep their addresses.
    pub(super) fn handle_list(
        &mut self,
        pods: &[Pod],
        is_kept: impl Fn(&str) -> bool,
        node: &FailedNode,
        context: &Context,
    ) {
        // A forced pod has left the API, but its connections are still there.
        for (uid, pod) in &mut self.pods {
            pod.is_listed &= node.has_forced(uid);
        }
        self.addresses
            .retain(|_, uid| node.has_forced(uid) || is_kept(uid));
        let is_reserved = context.nodes.is_reserved(node.subject());
        let is_left_out = |pod: &Pod| pod.finished || pod.opted_out || is_control_plane(pod, is_reserved);
        for pod in pods.iter().filter(|pod| !is_left_out(pod)) {
            let known = self.add(&pod.id.uid, &pod.id.namespace, &pod.addresses);
            known.is_listed = true;
            known.is_handed_over |= pod.handover.is_some();
            known.ports.clone_from(&pod.ports);
            known.fail_over = pod.fail_over();
            known.annotation = pod.connections_end.clone().and_then(Result::ok);
        }
        for address in context.slices.reused(&self.addresses) {
            self.addresses.remove(&address);
        }
    }

    /// Handles a new state of an EndpointSlice. Returns whether another pod uses one of the addresses now, or may have taken over.
    pub(super) fn handle_slice(&mut self, slice: &EndpointSlice) -> bool {
        let reused = reused_in(slice, &self.addresses);
        self.addresses.retain(|address, _| !reused.contains(address));
        let mut orphaned = self.pods.values().flat_map(|pod| &pod.served.as_last);
        !reused.is_empty() || orphaned.any(|service| slice.belongs_to(service))
    }

    /// Handles that this pod (UID) was handed over, perhaps by another steward.
    pub(super) fn note_handover(&mut self, uid: &str) {
        if let Some(pod) = self.pods.get_mut(uid) {
            pod.is_handed_over = true;
        }
    }

    /// Forgets the replacements that only this steward's own writes have shown.
    pub(super) fn forget_own_moves(&mut self) {
        self.pods.values_mut().for_each(|pod| pod.is_replaced = false);
    }

    /// Forgets whom the pods have served in an earlier silence.
    pub(super) fn forget_clients(&mut self) {
        self.pods
            .values_mut()
            .for_each(|pod| pod.served = Served::default());
    }

    /// Adds the ties that the EndpointSlices show now.
    pub(super) fn note_ties(&mut self, node: &str, context: &Context) {
        for slice in context.slices.on(node) {
            let tie = context.slices.tie_of(slice);
            self.for_each_in(slice, node, |served| served.tie = served.tie.max(tie));
        }
    }

    /// Adds what the EndpointSlices and the work on the pods show now.
    pub(super) fn note_death(&mut self, node: &FailedNode, work: &NodePods, context: &Context) {
        let (name, slices) = (&node.incident().node, &context.slices);
        let doubtful = context.doubtful_nodes(node.subject());
        let last = slices.last_on(name, &doubtful);
        for slice in slices.on(name) {
            let (service, webhooks) = (slice.service_name(), context.webhooks.ports_in(slice, slices));
            let is_last = last
                .slices
                .contains(&(slice.namespace.clone(), slice.name.clone()));
            self.for_each_in(slice, name, |served| {
                served
                    .ports
                    .extend(slice.tcp_ports.iter().map(|port| port.number));
                if served.services.insert(service.clone()) && is_last {
                    served.as_last.insert(service.clone());
                }
                for (&port, &holds_up_stewards) in &webhooks {
                    let stage = Stage::of(Shift::WebhookReset { holds_up_stewards }, slices.tie_of(slice));
                    served
                        .webhooks
                        .insert((service.clone(), port), (!is_last).then_some(stage));
                }
            });
        }
        let allows_early_ends = node.allows_early_ends(context);
        let have_alternatives = |services: &BTreeSet<ServiceName>| {
            let has_alternative = |service| slices.offers_alternative(service, name, &doubtful);
            allows_early_ends && !services.is_empty() && services.iter().all(has_alternative)
        };
        // A steward that was cut off itself a moment ago may still see endpoints that have ended meanwhile.
        let may_lag = doubtful.contains(context.config.own_node.as_str());
        let replaced = work.replaced();
        for (uid, pod) in &mut self.pods {
            pod.is_open = pod.is_open || work.facts.survey.is_open(&pod.namespace);
            pod.is_replaced |= replaced.contains(uid.as_str());
            pod.is_likely_moved = work.facts.likely_moved().contains(uid);
            pod.is_forced = node.has_forced(uid);
            pod.is_failing_over = context.reached(node.fail_over_at(pod.fail_over, context));
            pod.served.is_last = may_lag || last.pods.contains(uid);
            pod.served.has_alternatives = have_alternatives(&pod.served.services);
            pod.served.has_failed_over = have_alternatives(&pod.served.as_last);
            if let Some(ConnectionsEnd::After(time)) = pod.annotation {
                context.wake_at(node.failed_at() + time);
            }
        }
    }

    /// Changes the clients of each pod that this node has in an EndpointSlice.
    fn for_each_in(&mut self, slice: &EndpointSlice, node: &str, mut change: impl FnMut(&mut Served)) {
        let endpoints = slice.endpoints.iter().flatten();
        for endpoint in endpoints.filter(|endpoint| endpoint.node == node) {
            if let Some(uid) = &endpoint.pod {
                change(&mut self.pods.entry(uid.clone()).or_default().served);
            }
        }
    }
}
