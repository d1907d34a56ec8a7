//! The Services of a cluster, and what the loss of some nodes does to their endpoints. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::report::section;
use detector_k8s::objects::{Endpoint, EndpointSlice, Tie};
use detector_k8s::view::{ServiceView, SliceView};

/// A Service and its EndpointSlices. A user may have saved only one of the two.
#[derive(Default)]
pub(super) struct Service {
    pub(super) view: Option<ServiceView>,
    slices: Vec<EndpointSlice>,
}

/// All Services, by `NAMESPACE/NAME`.
pub(super) type Services = BTreeMap<String, Service>;

/// A Service that keeps an endpoint on a lost node until `move-after`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct WaitingService {
    service: String,
    tie: Tie,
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

fn ready(slice: &EndpointSlice) -> impl Iterator<Item = &Endpoint> {
    slice.endpoints.iter().flatten().filter(|endpoint| endpoint.ready)
}

impl Service {
    /// Its ready endpoints that have a node.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.slices.iter().flat_map(ready)
    }

    /// The tie of its endpoints on these nodes. None: they leave at the verdict, or never.
    fn tie_on(&self, nodes: &BTreeSet<String>) -> Option<Tie> {
        let routing = self.view.as_ref()?.routing();
        let slices = self.slices.iter();
        let slices = slices.filter(|slice| ready(slice).any(|endpoint| nodes.contains(&endpoint.node)));
        let tie = slices.filter_map(|slice| routing.tie_of(slice)).max();
        tie.filter(|_| !routing.publishes_unready)
    }
}

/// The Services whose endpoints on these nodes wait for `move-after`.
pub(super) fn waiting(services: &Services, nodes: &BTreeSet<String>) -> Vec<WaitingService> {
    let tied = services.iter().filter_map(|(name, service)| {
        Some(WaitingService {
            tie: service.tie_on(nodes)?,
            service: name.clone(),
        })
    });
    tied.collect()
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
        "\nThese Services keep a silent endpoint until move-after (deploy/reference/remediation.md#endpoints-that-wait):",
        lines,
    )
}
