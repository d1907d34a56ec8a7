//! The EndpointSlices of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use detector_k8s::call::Lane;
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{Endpoint, EndpointSlice, Routing, Tie};

/// Namespace and name of an EndpointSlice.
pub(crate) type SliceKey = (String, String);

/// Index of EndpointSlices by node. The watch keeps it current, so remediation starts without a LIST request.
/// It has all EndpointSlices of the EndpointSlice controller.
#[derive(Clone, Debug, Default)]
pub(crate) struct SliceIndex {
    slices: BTreeMap<SliceKey, EndpointSlice>,
    nodes: BTreeMap<String, BTreeSet<SliceKey>>,
    services: BTreeMap<ServiceName, BTreeSet<SliceKey>>,
    /// The Services whose routing is not the default.
    routing: BTreeMap<ServiceName, Routing>,
    default_routing: Routing,
    /// The EndpointSlices that were patched, and that the watch has not shown since.
    patched: BTreeSet<SliceKey>,
    /// The endpoints of the Service `kubernetes`. They are in none of these EndpointSlices, so nothing patches them.
    pub(crate) api_servers: Vec<SocketAddr>,
}

/// The endpoints of one node whose clients have no ready endpoint elsewhere.
#[derive(Debug, Default)]
pub(crate) struct LastEndpoints {
    pub(crate) slices: BTreeSet<SliceKey>,
    /// UIDs of their pods.
    pub(crate) pods: BTreeSet<String>,
}

impl LastEndpoints {
    /// Adds the endpoints that this node has in an EndpointSlice.
    pub(crate) fn add(&mut self, slice: &EndpointSlice, node: &str) {
        self.slices.insert((slice.namespace.clone(), slice.name.clone()));
        let own = slice
            .endpoints
            .iter()
            .flatten()
            .filter(|endpoint| endpoint.node == node);
        self.pods.extend(own.filter_map(|endpoint| endpoint.pod.clone()));
    }
}

impl SliceIndex {
    /// Stores the new state of an EndpointSlice.
    pub(crate) fn insert(&mut self, slice: EndpointSlice) {
        let key = (slice.namespace.clone(), slice.name.clone());
        self.forget(&key);
        for endpoint in slice.endpoints.iter().flatten() {
            self.nodes
                .entry(endpoint.node.clone())
                .or_default()
                .insert(key.clone());
        }
        let of_service = self.services.entry(slice.service_name()).or_default();
        of_service.insert(key.clone());
        self.slices.insert(key, slice);
    }

    /// Notes that a patch of this EndpointSlice is sent.
    pub(crate) fn start_patching(&mut self, slice: &SliceKey) {
        self.patched.insert(slice.clone());
    }

    /// Stores the answer to a patch, unless the watch has shown the EndpointSlice meanwhile. That state may be newer.
    pub(crate) fn insert_patched(&mut self, slice: EndpointSlice) {
        if self
            .patched
            .contains(&(slice.namespace.clone(), slice.name.clone()))
        {
            self.insert(slice);
        }
    }

    /// Stores how a Service uses its endpoints.
    pub(crate) fn set_service(&mut self, service: ServiceName, routing: Routing) {
        if routing == self.default_routing {
            self.routing.remove(&service);
        } else {
            self.routing.insert(service, routing);
        }
    }

    /// How the Service of this EndpointSlice uses it.
    pub(crate) fn routing_of(&self, slice: &EndpointSlice) -> &Routing {
        self.routing
            .get(&slice.service_name())
            .unwrap_or(&self.default_routing)
    }

    /// What the clients of this EndpointSlice lose for good with one of its endpoints.
    pub(crate) fn tie_of(&self, slice: &EndpointSlice) -> Option<Tie> {
        self.routing_of(slice).tie_of(slice)
    }

    /// Removes an EndpointSlice that was deleted.
    pub(crate) fn remove(&mut self, namespace: &str, name: &str) {
        self.forget(&(namespace.to_owned(), name.to_owned()));
    }

    fn forget(&mut self, key: &SliceKey) {
        self.patched.remove(key);
        let Some(old) = self.slices.remove(key) else {
            return;
        };
        remove_from(&mut self.services, &old.service_name(), key);
        for endpoint in old.endpoints.iter().flatten() {
            remove_from(&mut self.nodes, &endpoint.node, key);
        }
    }

    /// The EndpointSlices with an endpoint on this node.
    pub(crate) fn on<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a EndpointSlice> + use<'a> {
        let keys = self.nodes.get(node).into_iter().flatten();
        keys.filter_map(|key| self.slices.get(key))
    }

    /// Whether this node is in more EndpointSlices than one namespace patches at once. Its writes can then slow the API server.
    pub(crate) fn has_many_on(&self, node: &str) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|slices| slices.len() > Lane::Slices(String::new()).width())
    }

    /// The EndpointSlices of a Service.
    pub(crate) fn of<'a>(
        &'a self,
        service: &ServiceName,
    ) -> impl Iterator<Item = &'a EndpointSlice> + use<'a> {
        let keys = self.services.get(service).into_iter().flatten();
        keys.filter_map(|key| self.slices.get(key))
    }

    /// The endpoints of this node that are the last ones of their Services. Those on the nodes in `doubtful` do not
    /// count as others.
    pub(crate) fn last_on(&self, node: &str, doubtful: &BTreeSet<&str>) -> LastEndpoints {
        let mut last = LastEndpoints::default();
        for slice in self.on(node) {
            if !self.is_ready_beside(&slice.service_name(), node, doubtful) {
                last.add(slice, node);
            }
        }
        last
    }

    fn is_ready_beside(&self, service: &ServiceName, node: &str, doubtful: &BTreeSet<&str>) -> bool {
        let mut endpoints = self
            .of(service)
            .flat_map(|slice| slice.endpoints.iter().flatten());
        endpoints.any(|other| other.ready && other.node != node && !doubtful.contains(other.node.as_str()))
    }

    /// Whether a client of this Service would get a pod on another node. One with `publishNotReadyAddresses` keeps its dead pods.
    pub(crate) fn offers_alternative(
        &self,
        service: &ServiceName,
        node: &str,
        doubtful: &BTreeSet<&str>,
    ) -> bool {
        self.routing
            .get(service)
            .is_none_or(|routing| !routing.publishes_unready)
            && self.is_ready_beside(service, node, doubtful)
    }

    /// Whether this new state of an EndpointSlice belongs to a Service that has, or gets, an endpoint on this node.
    pub(crate) fn concerns(&self, slice: &EndpointSlice, node: &str) -> bool {
        let all = self.of(&slice.service_name()).chain([slice]);
        all.flat_map(|slice| slice.endpoints.iter().flatten())
            .any(|endpoint| endpoint.node == node)
    }

    /// Whether this new state of an EndpointSlice has a ready pod that the known one lacks. Pods on the nodes for which
    /// `is_dead` holds do not count.
    pub(crate) fn gains_ready_pod(&self, slice: &EndpointSlice, is_dead: impl Fn(&str) -> bool) -> bool {
        let old = self.slices.get(&(slice.namespace.clone(), slice.name.clone()));
        let was_ready = |new: &Endpoint| {
            let mut old = old.into_iter().flat_map(|old| old.endpoints.iter().flatten());
            old.any(|old| old.ready && old.pod == new.pod)
        };
        let mut endpoints = slice.endpoints.iter().flatten();
        endpoints.any(|endpoint| endpoint.ready && !was_ready(endpoint) && !is_dead(&endpoint.node))
    }

    /// The positions of the endpoints of this node that `selects` chooses, in one EndpointSlice. There are none if its
    /// Service has `publishNotReadyAddresses`: its clients want all addresses, and its controller would restore them.
    pub(crate) fn positions(
        &self,
        slice: &EndpointSlice,
        node: &str,
        selects: impl Fn(&Endpoint) -> bool,
    ) -> Vec<usize> {
        if self.routing_of(slice).publishes_unready {
            return Vec::new();
        }
        let endpoints = slice.endpoints.iter().enumerate();
        endpoints
            .filter(|(_, endpoint)| {
                endpoint
                    .as_ref()
                    .is_some_and(|endpoint| endpoint.node == node && selects(endpoint))
            })
            .map(|(position, _)| position)
            .collect()
    }

    /// UIDs of the pods on this node that have an endpoint which `selects` chooses.
    pub(crate) fn pods_on(&self, node: &str, selects: fn(&Endpoint) -> bool) -> BTreeSet<String> {
        self.on(node)
            .flat_map(|slice| slice.endpoints.iter().flatten())
            .filter(|endpoint| endpoint.node == node && selects(endpoint))
            .filter_map(|endpoint| endpoint.pod.clone())
            .collect()
    }

    /// Those of these addresses that an endpoint of another pod has. `pods` has the UID of the pod of each address.
    pub(crate) fn reused(&self, pods: &BTreeMap<IpAddr, String>) -> BTreeSet<IpAddr> {
        self.slices
            .values()
            .flat_map(|slice| reused_in(slice, pods))
            .collect()
    }

    /// Pods that are being deleted and still exist, each as name of its node and UID.
    pub(crate) fn ending(&self) -> impl Iterator<Item = (String, String)> {
        let endpoints = self
            .slices
            .values()
            .flat_map(|slice| slice.endpoints.iter().flatten());
        let ending = endpoints.filter(|endpoint| endpoint.ending);
        ending.filter_map(|endpoint| Some((endpoint.node.clone(), endpoint.pod.clone()?)))
    }
}

/// The same for one EndpointSlice.
pub(crate) fn reused_in(slice: &EndpointSlice, pods: &BTreeMap<IpAddr, String>) -> BTreeSet<IpAddr> {
    let is_reused = |endpoint: &Endpoint, address: &IpAddr| {
        let owner = pods.get(address);
        owner.is_some_and(|uid| endpoint.pod.as_ref().is_some_and(|pod| pod != uid))
    };
    let endpoints = slice.endpoints.iter().flatten();
    let reused = endpoints.flat_map(|endpoint| {
        let addresses = endpoint.addresses.iter();
        addresses.filter(|address| is_reused(endpoint, address))
    });
    reused.copied().collect()
}

/// Removes an EndpointSlice from one group of an index.
fn remove_from<K: Ord>(index: &mut BTreeMap<K, BTreeSet<SliceKey>>, group: &K, key: &SliceKey) {
    if let Some(keys) = index.get_mut(group) {
        keys.remove(key);
        if keys.is_empty() {
            index.remove(group);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(name: &str, endpoints: &[(&str, &str, bool)]) -> EndpointSlice {
        EndpointSlice {
            namespace: "d".into(),
            name: name.into(),
            port: None,
            tcp_ports: Vec::new(),
            has_hostnames: false,
            service: String::new(),
            endpoints: endpoints
                .iter()
                .map(|&(node, pod, ready)| {
                    (!node.is_empty()).then(|| Endpoint {
                        node: node.into(),
                        pod: Some(pod.into()),
                        addresses: Vec::new(),
                        ready,
                        serving: ready,
                        ending: false,
                    })
                })
                .collect(),
        }
    }

    fn ready(index: &SliceIndex, node: &str, except: &[&str]) -> Vec<(String, Vec<usize>)> {
        let selects = |endpoint: &Endpoint| {
            endpoint.ready && !except.contains(&endpoint.pod.as_deref().unwrap_or_default())
        };
        let found = index
            .on(node)
            .map(|slice| (slice.name.clone(), index.positions(slice, node, selects)));
        found.filter(|(_, positions)| !positions.is_empty()).collect()
    }

    #[test]
    fn answer_to_a_patch_does_not_hide_what_the_watch_has_shown_since() {
        let key = ("d".to_owned(), "s".to_owned());
        for is_undone in [false, true] {
            let mut index = SliceIndex::default();
            index.insert(slice("s", &[("a", "p", true)]));
            index.start_patching(&key);
            if is_undone {
                index.insert(slice("s", &[("a", "p", true)]));
            }
            index.insert_patched(slice("s", &[("a", "p", false)]));
            assert_eq!(ready(&index, "a", &[]).len(), usize::from(is_undone));
        }
    }

    #[test]
    fn positions_are_only_endpoints_of_the_node() {
        let mut index = SliceIndex::default();
        index.insert(slice(
            "s",
            &[
                ("", "x", true),
                ("a", "p", true),
                ("b", "q", true),
                ("a", "r", true),
            ],
        ));
        assert_eq!(ready(&index, "a", &[]), [("s".to_owned(), vec![1, 3])]);
        assert_eq!(ready(&index, "a", &["p"]), [("s".to_owned(), vec![3])]);
        assert_eq!(ready(&index, "a", &["p", "r"]), []);
        assert_eq!(ready(&index, "c", &[]), []);
    }

    #[test]
    fn insert_replaces_the_old_state_of_a_slice() {
        let mut index = SliceIndex::default();
        index.insert(slice("s", &[("a", "p", true)]));
        index.insert(slice("s", &[("b", "p", true), ("a", "r", false)]));
        assert_eq!(ready(&index, "a", &[]), []);
        assert_eq!(
            index.pods_on("a", |endpoint| !endpoint.ready),
            ["r".to_owned()].into()
        );
        index.remove("d", "s");
        assert!(index.slices.is_empty() && index.nodes.is_empty() && index.services.is_empty());
    }
}
