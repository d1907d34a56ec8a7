//! The EndpointSlice controller. It computes each slice from the pods, and so undoes the patches of other clients.

use std::collections::BTreeMap;

use detector_controller::double::key;
use detector_k8s::objects::{Endpoint, EndpointSlice, PodRef, Port};

use super::controllers::Work;
use super::{Api, MS, set_of};

/// Time from the change of a pod to the update of its slice (15–35 ms).
const SLICE_DELAY: u64 = 25 * MS;

/// Time after which a slice is computed again if another client changed it
/// (`endpointSliceChangeMinSyncDelay`).
pub(super) const SLICE_RECHECK: u64 = 1_000 * MS;

/// The controller manager lets each controller send 20 requests a second, and 30 in a burst.
const REQUEST_PERIOD: u64 = 50 * MS;
const BURST: u64 = 30;

/// The state of the controller.
#[derive(Default)]
pub(super) struct SliceController {
    /// When its request limit allows a whole burst again.
    rested_at: u64,
    /// The updates on their way, by workload: the slice that was read, and the wanted one.
    updates: BTreeMap<String, (EndpointSlice, EndpointSlice)>,
}

impl Api {
    /// The controller sees a change of this pod.
    pub(super) fn update_slice_soon(&mut self, pod: &PodRef, now: u64) {
        self.work
            .push(now + SLICE_DELAY, Work::Slice(set_of(pod).to_owned()));
    }

    /// Sends an update if the slice differs from the pods. It waits for the request limit, and for the API server.
    pub(super) fn sync_slice(&mut self, set: &str, now: u64) {
        let (stored, wanted) = (self.slice(set), self.wanted_slice(set));
        if *stored == wanted || self.slice_controller.updates.contains_key(set) {
            return;
        }
        let (stored, rested_at) = (
            stored.clone(),
            self.slice_controller.rested_at.max(now) + REQUEST_PERIOD,
        );
        self.slice_controller.rested_at = rested_at;
        let arrives_at = now.max(rested_at.saturating_sub(BURST * REQUEST_PERIOD)) + self.serve(1, now);
        if arrives_at == now {
            self.server.put_slice(wanted);
        } else {
            (self.slice_controller.updates).insert(set.to_owned(), (stored, wanted));
            self.work.push(arrives_at, Work::SliceUpdate(set.to_owned()));
        }
    }

    /// Writes what the pods were when the update was sent, unless the slice has changed since.
    pub(super) fn finish_slice_update(&mut self, set: &str, now: u64) {
        let (read, wanted) = (self.slice_controller.updates.remove(set)).expect("an update");
        if *self.slice(set) == read {
            self.server.put_slice(wanted);
        }
        self.sync_slice(set, now);
    }

    /// Brings the slice of this workload up to date at once.
    pub(super) fn recompute_slice(&mut self, set: &str) {
        self.server.put_slice(self.wanted_slice(set));
    }

    pub(super) fn slice(&self, set: &str) -> &EndpointSlice {
        &self.server.slices[&key(self.workload(set).namespace, set)]
    }

    fn wanted_slice(&self, set: &str) -> EndpointSlice {
        let endpoints = self
            .pods()
            .filter(|pod| set_of(&pod.id) == set && !pod.node.is_empty())
            .map(|pod| {
                Some(Endpoint {
                    node: pod.node.clone(),
                    pod: Some(pod.id.uid.clone()),
                    addresses: pod.addresses.clone(),
                    ready: pod.ready && !pod.terminating,
                    serving: pod.ready,
                    ending: pod.terminating,
                })
            })
            .collect();
        EndpointSlice {
            namespace: self.workload(set).namespace.to_owned(),
            name: set.to_owned(),
            endpoints,
            service: set.to_owned(),
            port: Some(80),
            tcp_ports: vec![Port {
                name: String::new(),
                number: 80,
            }],
            has_hostnames: false,
        }
    }
}
