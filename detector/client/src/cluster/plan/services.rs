//! The Services of a cluster, and what the loss of some nodes does to their endpoints. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::loss::{Kind, Loss, Outage};
use crate::terminal::paragraph::section;
use detector_k8s::objects::webhook::Webhook;
use detector_k8s::objects::{Endpoint, EndpointSlice, Tie};
use detector_k8s::view::{ServiceView, ShareView, SliceView};

/// A Service and its EndpointSlices. A user may have saved only one of the two.
#[derive(Default)]
pub(super) struct Service {
    pub(super) view: Option<ServiceView>,
    slices: Vec<EndpointSlice>,
    /// The webhooks that it serves, and whose failure rejects a request.
    pub(super) webhooks: Vec<Webhook>,
    /// The claims whose files it serves, as `NAMESPACE/NAME`.
    pub(super) claims: BTreeSet<String>,
}

/// All Services, by `NAMESPACE/NAME`.
pub(super) type Services = BTreeMap<String, Service>;

/// A Service that keeps an endpoint on a lost node until `move-after`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct WaitingService {
    service: String,
    tie: Tie,
}

/// MetalLB's `ServiceL2Status`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Announcement {
    pub(super) status: AnnouncementStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct AnnouncementStatus {
    pub(super) node: String,
    pub(super) service_namespace: String,
    pub(super) service_name: String,
}

/// The nodes from which PureLB announces a Service.
pub(super) fn announcers(service: &Service) -> impl Iterator<Item = &str> {
    let annotations = service.view.iter().flat_map(|view| &view.metadata.annotations);
    let own = annotations.filter(|(key, _)| key.starts_with("purelb.io/announcing-"));
    // Each word is NODE,INTERFACE.
    let words = own.flat_map(|(_, value)| value.split(' '));
    words.filter_map(|word| Some(word.split_once(',')?.0))
}

pub(super) fn join(views: Vec<ServiceView>, slices: &[SliceView]) -> Services {
    let mut all = Services::new();
    for view in views {
        let name = format!("{}/{}", view.metadata.namespace, view.metadata.name);
        all.entry(name).or_default().view = Some(view);
    }
    for slice in slices
        .iter()
        .map(SliceView::slice)
        .filter(|slice| !slice.service.is_empty())
    {
        let name = format!("{}/{}", slice.namespace, slice.service);
        all.entry(name).or_default().slices.push(slice);
    }
    all
}

/// Gives each Service its webhooks and its claims.
pub(super) fn add_users(all: &mut Services, webhooks: impl Iterator<Item = Webhook>, volumes: &[ShareView]) {
    for webhook in webhooks.filter(|webhook| !webhook.is_optional()) {
        let name = webhook
            .service()
            .map(|service| format!("{}/{}", service.namespace, service.name));
        if let Some(service) = name.and_then(|name| all.get_mut(&name)) {
            service.webhooks.push(webhook);
        }
    }
    let (mut by_host, mut by_name) = (BTreeMap::new(), BTreeMap::new());
    for (key, service) in &*all {
        let (namespace, name) = key.split_once('/').unwrap_or_default();
        let address = service.view.as_ref().and_then(ServiceView::cluster_address);
        by_host.extend(address.map(|address| (address.to_owned(), key.clone())));
        by_host.insert(format!("{name}.{namespace}"), key.clone());
        by_name.insert(name.to_owned(), key.clone());
    }
    for volume in volumes {
        let key = match volume.longhorn_service() {
            Some(name) => by_name.get(name),
            None => volume
                .server()
                .and_then(|host| by_host.get(host.split(".svc").next()?)),
        };
        if let Some(service) = key.and_then(|key| all.get_mut(key)) {
            service.claims.extend(volume.claim());
        }
    }
}

fn ready(slice: &EndpointSlice) -> impl Iterator<Item = &Endpoint> {
    slice.endpoints.iter().flatten().filter(|endpoint| endpoint.ready)
}

impl Service {
    /// Its ready endpoints that have a node.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.slices.iter().flat_map(ready)
    }

    pub(super) fn outside_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.view.iter().flat_map(ServiceView::outside_addresses)
    }

    /// The tie of its endpoints on these nodes. None: they leave at the verdict, or never.
    fn tie_on(&self, nodes: &BTreeSet<String>) -> Option<Tie> {
        let routing = self.view.as_ref()?.routing();
        let tied = self
            .slices
            .iter()
            .filter_map(|slice| Some((slice, routing.tie_of(slice)?)));
        let tied = tied.filter(|(slice, _)| ready(slice).any(|endpoint| nodes.contains(&endpoint.node)));
        let tie = tied.map(|(_, tie)| tie).max();
        tie.filter(|_| !routing.publishes_unready)
    }
}

/// Those of the Services whose endpoints on these nodes wait for `move-after`.
pub(super) fn waiting(services: &[(&String, &Service)], nodes: &BTreeSet<String>) -> Vec<WaitingService> {
    let tied = services.iter().filter_map(|&(name, service)| {
        Some(WaitingService {
            tie: service.tie_on(nodes)?,
            service: name.clone(),
        })
    });
    tied.collect()
}

/// The Services that go on sending clients to these nodes. A headless one sends none, as its clients choose for themselves.
pub(super) fn keeping(
    services: &[(&String, &Service)],
    nodes: &BTreeSet<String>,
    has_cilium: bool,
) -> Vec<Loss> {
    let losses = services.iter().filter_map(|&(name, service)| {
        let view = service.view.as_ref().filter(|view| view.cluster_address() != Some("None"))?;
        let routing = view.routing();
        let (clients, cause) = if routing.publishes_unready {
            ("sends clients to", "it has publishNotReadyAddresses")
        } else if has_cilium && routing.tie == Some(Tie::Flows) {
            ("can keep its open UDP or SCTP flows at", "Cilium moves no flow from a pod that is only unready")
        } else {
            return None;
        };
        let dead = service.endpoints().filter(|one| nodes.contains(&one.node));
        let (dead, all) = (dead.count(), service.endpoints().count());
        (dead > 0).then(|| {
            let text = format!(
                "The Service {name} {clients} dead pods ({dead} of {all} endpoints) for as long as their objects exist, because {cause}."
            );
            Loss::new(Kind::DeadEndpoint, name, Outage::Open, text)
        })
    });
    losses.collect()
}

/// Lists them for people. Empty: there is none.
pub(super) fn describe(waiting: &[WaitingService]) -> String {
    let lines = waiting.iter().map(|WaitingService { service, tie }| {
        let harm = match tie {
            Tie::Hostname => "make DNS deny the name of a pod, and caches would keep that answer",
            Tie::LocalAddress => {
                "move its outside address (externalTrafficPolicy: Local), and end the connections to it"
            }
            Tie::Affinity => "send its clients to another pod for good (sessionAffinity: ClientIP)",
            Tie::Flows => "send its UDP or SCTP flows to another pod for good",
        };
        format!("{service}: otherwise a short pause would {harm}")
    });
    section(
        "\nThese Services keep a silent endpoint until move-after (deploy/docs/traffic.md#endpoints-that-wait):",
        lines,
    )
}
