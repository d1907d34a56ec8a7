//! The EndpointSlices of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::remediation::api::objects::{Endpoint, EndpointSlice};
use crate::remediation::api::webhook::ServiceName;

/// Namespace and name of an EndpointSlice.
pub(crate) type SliceKey = (String, String);

/// Index of EndpointSlices by node. The watch keeps it current, so remediation starts without a LIST request.
/// It has all EndpointSlices of the EndpointSlice controller.
#[derive(Clone, Debug, Default)]
pub(crate) struct SliceIndex {
    slices: BTreeMap<SliceKey, EndpointSlice>,
    nodes: BTreeMap<String, BTreeSet<SliceKey>>,
    /// Positions that a dry run has set to not ready. They count until the EndpointSlice changes.
    dry_run_positions: BTreeMap<SliceKey, BTreeSet<usize>>,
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
        self.slices.insert(key, slice);
    }

    /// Notes that a dry run has set these positions to not ready.
    pub(crate) fn note_dry_run(&mut self, slice: &SliceKey, positions: &[usize]) {
        self.dry_run_positions
            .entry(slice.clone())
            .or_default()
            .extend(positions);
    }

    /// Drops the results of a dry run.
    pub(crate) fn forget_dry_run(&mut self) {
        self.dry_run_positions.clear();
    }

    /// Removes an EndpointSlice that was deleted.
    pub(crate) fn remove(&mut self, namespace: &str, name: &str) {
        self.forget(&(namespace.to_owned(), name.to_owned()));
    }

    fn forget(&mut self, key: &SliceKey) {
        self.dry_run_positions.remove(key);
        let Some(old) = self.slices.remove(key) else {
            return;
        };
        for endpoint in old.endpoints.iter().flatten() {
            if let Some(keys) = self.nodes.get_mut(&endpoint.node) {
                keys.remove(key);
                if keys.is_empty() {
                    self.nodes.remove(&endpoint.node);
                }
            }
        }
    }

    /// The EndpointSlices with an endpoint on this node.
    pub(crate) fn on<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a EndpointSlice> + use<'a> {
        let keys = self.nodes.get(node).into_iter().flatten();
        keys.filter_map(|key| self.slices.get(key))
    }

    /// The EndpointSlices of a Service.
    pub(crate) fn of<'a>(&'a self, service: &'a ServiceName) -> impl Iterator<Item = &'a EndpointSlice> {
        let from_namespace = self.slices.range((service.namespace.clone(), String::new())..);
        from_namespace
            .map(|(_, slice)| slice)
            .take_while(|slice| slice.namespace == service.namespace)
            .filter(|slice| slice.belongs_to(service))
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

    /// The EndpointSlices with ready endpoints of this node, and the positions of these endpoints. Endpoints
    /// of the pods (UIDs) in `except` are left out.
    pub(crate) fn ready_on<'a>(
        &'a self,
        node: &'a str,
        except: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = (&'a EndpointSlice, Vec<usize>)> {
        self.nodes.get(node).into_iter().flatten().filter_map(move |key| {
            let slice = self.slices.get(key)?;
            let mut positions = ready_positions(slice, node, except);
            if let Some(dry_run_positions) = self.dry_run_positions.get(key) {
                positions.retain(|position| !dry_run_positions.contains(position));
            }
            (!positions.is_empty()).then_some((slice, positions))
        })
    }

    /// UIDs of the pods on this node that have an endpoint which is not ready.
    pub(crate) fn unready_pods(&self, node: &str) -> BTreeSet<String> {
        self.on(node)
            .flat_map(|slice| slice.endpoints.iter().flatten())
            .filter(|endpoint| endpoint.node == node && !endpoint.ready)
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

fn ready_positions(slice: &EndpointSlice, node: &str, except: &BTreeSet<String>) -> Vec<usize> {
    let is_due = |endpoint: &Endpoint| {
        endpoint.ready
            && endpoint.node == node
            && !endpoint.pod.as_ref().is_some_and(|pod| except.contains(pod))
    };
    let endpoints = slice.endpoints.iter().enumerate();
    endpoints
        .filter(|(_, endpoint)| endpoint.as_ref().is_some_and(is_due))
        .map(|(position, _)| position)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slice(name: &str, endpoints: &[(&str, &str, bool)]) -> EndpointSlice {
        EndpointSlice {
            namespace: "d".into(),
            name: name.into(),
            service: String::new(),
            endpoints: endpoints
                .iter()
                .map(|&(node, pod, ready)| {
                    (!node.is_empty()).then(|| Endpoint {
                        node: node.into(),
                        pod: Some(pod.into()),
                        addresses: Vec::new(),
                        ready,
                        ending: false,
                    })
                })
                .collect(),
        }
    }

    fn ready(index: &SliceIndex, node: &str, except: &[&str]) -> Vec<(String, Vec<usize>)> {
        let except = except.iter().map(|&uid| uid.to_owned()).collect();
        let found = index.ready_on(node, &except);
        found.map(|(slice, at)| (slice.name.clone(), at)).collect()
    }

    #[test]
    fn ready_on_returns_only_endpoints_of_the_node() {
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
    fn dry_run_patch_counts_until_the_slice_changes() {
        let mut index = SliceIndex::default();
        index.insert(slice("s", &[("a", "p", true), ("a", "r", true)]));
        index.note_dry_run(&("d".into(), "s".into()), &[0]);
        assert_eq!(ready(&index, "a", &[]), [("s".to_owned(), vec![1])]);
        index.insert(slice("s", &[("a", "p", true)]));
        assert_eq!(ready(&index, "a", &[]), [("s".to_owned(), vec![0])]);
    }

    #[test]
    fn insert_replaces_the_old_state_of_a_slice() {
        let mut index = SliceIndex::default();
        index.insert(slice("s", &[("a", "p", true)]));
        index.insert(slice("s", &[("b", "p", true), ("a", "r", false)]));
        assert_eq!(ready(&index, "a", &[]), []);
        assert_eq!(index.unready_pods("a"), ["r".to_owned()].into());
        index.remove("d", "s");
        assert!(index.slices.is_empty() && index.nodes.is_empty());
    }
}
