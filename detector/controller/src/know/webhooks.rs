//! The admission webhooks of the cluster. Their pods can die with a node, and the replacements of all other pods must
//! pass them.

use std::collections::{BTreeMap, BTreeSet};

use crate::know::slices::SliceIndex;
use detector_core::names::NAMESPACE;
use detector_k8s::objects::gate_webhooks::blocking_webhooks;
use detector_k8s::objects::webhook::{Admission, Phase, Webhook};
use detector_k8s::objects::{Endpoint, EndpointSlice, Labels, Node};

/// All webhooks, by the kind and the name of their configuration.
#[derive(Debug, Default)]
pub(crate) struct Webhooks(BTreeMap<(Phase, String), Vec<Webhook>>);

impl Webhooks {
    /// Stores the webhooks of one configuration. A configuration that was deleted has none.
    pub(crate) fn set(&mut self, phase: Phase, name: String, webhooks: Vec<Webhook>) {
        if webhooks.is_empty() {
            self.0.remove(&(phase, name));
        } else {
            self.0.insert((phase, name), webhooks);
        }
    }

    /// Whether a webhook could block the write by which this Node's gate opens.
    pub(crate) fn could_keep_gate_shut(&self, node: &Node) -> bool {
        !blocking_webhooks(self.0.values().flatten(), &node.labels.to_map()).is_empty()
    }

    /// Whether a webhook that fails closed would refuse the pod of a new steward, because it has no ready endpoint outside the
    /// nodes that are `down`. Of the labels of that pod and of its namespace, only those that name them are known here.
    pub(crate) fn refuse_stewards(&self, down: &BTreeSet<&str>, slices: &SliceIndex) -> bool {
        let is_up = |endpoint: &Endpoint| endpoint.ready && !down.contains(endpoint.node.as_str());
        // Even a Service without pods has a slice. Without one, the watch is behind, or the endpoints are not those of pods.
        let is_down = |service| {
            slices.of(service).next().is_some()
                && !slices
                    .of(service)
                    .any(|slice| slice.endpoints.iter().flatten().any(is_up))
        };
        let named = |key: &str| Labels::from([(key.to_owned(), NAMESPACE.to_owned())]);
        let (pod, namespace) = (
            named("app.kubernetes.io/name"),
            named("kubernetes.io/metadata.name"),
        );
        self.0.values().flatten().any(|webhook| {
            !webhook.is_optional()
                && webhook.matches(Admission::NEW_POD, Some(&pod), Some(&namespace))
                && webhook.service().is_some_and(is_down)
        })
    }

    /// Whether the endpoints of this EndpointSlice serve a webhook.
    pub(crate) fn are_served_by(&self, slice: &EndpointSlice) -> bool {
        let mut services = self.0.values().flatten().filter_map(Webhook::service);
        services.any(|service| slice.belongs_to(service))
    }

    /// The ports on which they do, each with whether one of its webhooks can hold up the writes of stewards.
    pub(crate) fn ports_in(&self, slice: &EndpointSlice, slices: &SliceIndex) -> BTreeMap<u16, bool> {
        let mut ports = BTreeMap::new();
        for webhook in self.0.values().flatten() {
            if webhook.service().is_some_and(|service| slice.belongs_to(service))
                && let Some(port) = webhook.service_port()
                && let Some(target) = slices.routing_of(slice).target_of(port, slice)
            {
                *ports.entry(target).or_default() |= webhook.can_hold_up_stewards();
            }
        }
        ports
    }

    /// UIDs of the pods on this node that serve a webhook.
    pub(crate) fn backends_on(&self, node: &str, slices: &SliceIndex) -> BTreeSet<String> {
        slices
            .on(node)
            .filter(|slice| self.are_served_by(slice))
            .flat_map(|slice| slice.endpoints.iter().flatten())
            .filter(|endpoint| endpoint.node == node)
            .filter_map(|endpoint| endpoint.pod.clone())
            .collect()
    }

    /// The webhooks with a backend on one of the `silent` nodes for which new pods should wait. If such a webhook is not reached,
    /// the API server either skips its mutation for good, or rejects the pod, and the ReplicaSet backs off for minutes.
    /// Backends (UIDs) in `left_alone` do not count, as no wait changes their endpoints.
    pub(crate) fn needed_on<'a>(
        &'a self,
        silent: &BTreeSet<&str>,
        left_alone: &BTreeSet<String>,
        slices: &'a SliceIndex,
    ) -> Vec<NeededWebhook<'a>> {
        let all = self.0.iter();
        all.flat_map(|((phase, _), webhooks)| webhooks.iter().map(move |webhook| (*phase, webhook)))
            .filter(|(phase, webhook)| *phase == Phase::Mutating || !webhook.is_optional())
            .filter_map(|(_, webhook)| {
                let service = webhook.service()?;
                let endpoints = slices
                    .of(service)
                    .flat_map(|slice| slice.endpoints.iter().flatten())
                    .filter(|endpoint| !endpoint.pod.as_ref().is_some_and(|pod| left_alone.contains(pod)));
                let (lost, others): (Vec<&Endpoint>, Vec<_>) =
                    endpoints.partition(|endpoint| silent.contains(endpoint.node.as_str()));
                let is_ready = |endpoint: &&Endpoint| endpoint.ready;
                let has_spare = others.iter().any(is_ready);
                let is_up = has_spare && !lost.iter().any(is_ready);
                (!lost.is_empty()).then_some(NeededWebhook {
                    webhook,
                    has_spare,
                    is_up,
                    lost,
                })
            })
            .collect()
    }
}

/// A webhook that has lost a backend.
#[derive(Debug)]
pub(crate) struct NeededWebhook<'a> {
    pub(crate) webhook: &'a Webhook,
    /// Whether it has a ready endpoint on a node that is heard.
    pub(crate) has_spare: bool,
    /// Whether it has ready endpoints, and none of them is on a silent node.
    pub(crate) is_up: bool,
    /// Its endpoints on silent nodes.
    pub(crate) lost: Vec<&'a Endpoint>,
}
