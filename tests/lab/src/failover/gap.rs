//! The network loses a healthy node for a while. The bench measures what this costs the node's pods, and the tests check
//! what the stewards may do to them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_controller::incident::{IncidentRecord, Step};

use super::watcher::{Change, ObjectState};
use super::{Timeline, Watcher};
use crate::bridge_port::{BridgePort, PortState};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::pods::incidents;
use crate::wait::until;

/// Time for which a watch goes on after a gap. The EndpointSlice controller and kube-proxy each wait up to 1 s.
const TAIL: Duration = Duration::from_secs(2);

/// Manifests of a StatefulSet of one pod and of its NodePort Service. The pod runs on the only node of this zone.
#[must_use]
pub fn single_pod(namespace: &str, name: &str, zone: &str) -> String {
    include_str!("../../manifests/single.yaml")
        .replace("$NAMESPACE", namespace)
        .replace("$NAME", name)
        .replace("$ZONE", zone)
}

/// A time in which no packet passed between a node and the others.
#[derive(Debug, Clone)]
pub struct Gap {
    /// The node.
    pub victim: String,
    /// Just before the first lost packet.
    pub began: Moment,
    /// Just after the last one.
    pub ended: Moment,
}

/// What the stewards have done about a gap or another fault.
#[derive(Debug)]
pub struct Reaction {
    /// Their records since the gap or the round began.
    pub records: Vec<IncidentRecord>,
    /// Times of verdict, taint and confirmation, from the start of the fault.
    pub timeline: Timeline,
}

/// Watches a Service, and the pods that have its name as their label `app`.
#[derive(Debug)]
pub struct ServiceWatch {
    watcher: Watcher,
    victim: String,
}

/// What a gap has cost a Service. Times are in ms from the start of the gap.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Cost {
    /// Sum of the times in which an endpoint on the victim was not ready.
    pub out_of_service_ms: f64,
    /// End of the last of these times.
    pub back: Option<f64>,
    /// First time at which a pod was not Ready.
    pub marked: Option<f64>,
}

impl Gap {
    /// Disables the node's port on the bridge while `meanwhile` runs, which gets the start of the gap. The node keeps
    /// its carrier and its neighbours, as it does when a switch further away loses its packets.
    ///
    /// # Errors
    /// Fails if there is no such node, or if `meanwhile` fails. The gap ends in any case.
    pub fn make(lab: &Lab, victim: &str, meanwhile: impl FnOnce(Moment) -> Result<()>) -> Result<Self> {
        let port = BridgePort::open(&lab.hub()?, victim)?;
        let began = Moment::now();
        port.set(PortState::Disabled)?;
        let result = meanwhile(began);
        port.set(PortState::Forwarding).and(result)?;
        Ok(Self {
            victim: victim.to_owned(),
            began,
            ended: Moment::now(),
        })
    }

    /// The same for a fixed time.
    pub(crate) fn lasting(lab: &Lab, victim: &str, length: Duration) -> Result<Self> {
        Self::make(lab, victim, |_| {
            std::thread::sleep(length);
            Ok(())
        })
    }

    /// Waits until all these Services have their endpoints again, and long enough for late effects.
    pub fn settle(&self, watches: &[ServiceWatch], limit: Duration) -> Result<()> {
        until("all endpoints are ready again, and stay so", limit, || {
            let now = Moment::now();
            let is_old = |at: Moment| now.ms_since(at) >= TAIL.as_secs_f64() * 1e3;
            let is_settled = |watch: &ServiceWatch| {
                let outages = watch.outages();
                outages.last().is_none_or(|(_, end)| end.is_some_and(is_old))
            };
            Ok(is_old(self.ended) && watches.iter().all(is_settled))
        })
    }

    /// Reads the stewards' records.
    pub fn reaction(&self, lab: &Lab) -> Result<Reaction> {
        Reaction::since(lab, &self.victim, self.began)
    }
}

impl Reaction {
    /// Reads the stewards' records of a gap that may still last.
    pub fn since(lab: &Lab, victim: &str, began: Moment) -> Result<Self> {
        let records = incidents(lab, &lab.state()?, began)?;
        let timeline = Timeline::new(victim, began, &records, &[], &[]);
        Ok(Self { records, timeline })
    }

    /// The highest number of addresses at which the agents rejected connections.
    #[must_use]
    pub fn refused_addresses(&self) -> usize {
        let counts = self.records.iter().filter_map(|record| match record.step {
            Step::Connections {
                refused,
                enforced: true,
                ..
            } => Some(refused),
            _ => None,
        });
        counts.max().unwrap_or_default()
    }

    /// The writes that were sent for objects whose `namespace/name` starts like this, whatever came of them.
    #[must_use]
    pub fn writes_to(&self, prefix: &str) -> Vec<&IncidentRecord> {
        let is_write = |record: &&IncidentRecord| matches!(&record.step, Step::Decided { object, enforced: true, .. } if object.starts_with(prefix));
        self.records.iter().filter(is_write).collect()
    }
}

impl ServiceWatch {
    /// Starts the watch, and waits until the Service has a ready endpoint on the victim.
    pub fn start(
        lab: &Lab,
        namespace: &'static str,
        name: &str,
        victim: &str,
        limit: Duration,
    ) -> Result<Self> {
        let watcher = Watcher::in_namespace(lab, namespace, name)?;
        until(
            &format!("{namespace}/{name} has an endpoint on {victim}"),
            limit,
            || {
                let changes = watcher.changes();
                Ok(ready_endpoints(victim, &changes)
                    .last()
                    .is_some_and(|(_, ready)| ready > 0))
            },
        )?;
        Ok(Self {
            watcher,
            victim: victim.to_owned(),
        })
    }

    /// Whether the pod that has changed last is Ready. None: no pod was seen yet.
    #[must_use]
    pub fn is_pod_ready(&self) -> Option<bool> {
        readiness(&self.watcher.changes()).last().map(|(_, ready)| ready)
    }

    /// Stops the watch.
    pub fn stop(self, gap: &Gap) -> Result<Cost> {
        Cost::of(gap, &self.watcher.stop()?)
    }

    fn outages(&self) -> Vec<(Moment, Option<Moment>)> {
        outages(&self.victim, &self.watcher.changes())
    }
}

impl Cost {
    fn of(gap: &Gap, changes: &[Change]) -> Result<Self> {
        let mut unready = readiness(changes).filter(|(_, ready)| !ready);
        let mut cost = Self {
            marked: unready.next().map(|(at, _)| at.ms_since(gap.began)),
            ..Self::default()
        };
        for (start, end) in outages(&gap.victim, changes) {
            let end = end.context("an endpoint is still not ready")?;
            cost.out_of_service_ms += end.ms_since(start);
            cost.back = Some(end.ms_since(gap.began));
        }
        Ok(cost)
    }
}

/// Whether a pod was Ready after each of its changes.
fn readiness(changes: &[Change]) -> impl Iterator<Item = (Moment, bool)> {
    changes.iter().filter_map(|change| match &change.object {
        ObjectState::Pod(pod) => Some((change.at, pod.ready)),
        ObjectState::Node { .. } | ObjectState::Slice { .. } => None,
    })
}

/// The number of ready endpoints on a node after each change of a slice.
fn ready_endpoints(node: &str, changes: &[Change]) -> impl Iterator<Item = (Moment, usize)> {
    let mut slices = BTreeMap::new();
    changes.iter().filter_map(move |change| {
        let ObjectState::Slice { name, ready } = &change.object else {
            return None;
        };
        slices.insert(name, ready.get(node).copied().unwrap_or_default());
        Some((change.at, slices.values().sum()))
    })
}

/// Start and end of each time in which a node had fewer ready endpoints than before.
fn outages(node: &str, changes: &[Change]) -> Vec<(Moment, Option<Moment>)> {
    let (mut outages, mut all) = (Vec::new(), 0);
    for (at, ready) in ready_endpoints(node, changes) {
        all = ready.max(all);
        match (outages.last_mut(), ready == all) {
            (Some((_, end @ None)), true) => *end = Some(at),
            (None | Some((_, Some(_))), false) => outages.push((at, None)),
            (Some((_, None)), false) | (None | Some((_, Some(_))), true) => {}
        }
    }
    outages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(ms: u64) -> Moment {
        Moment {
            monotonic_ns: ms * 1_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        }
    }

    /// The cost of a gap from 1 to 4 s, if its node has these numbers of ready endpoints from these times on.
    fn cost(endpoints: &[(u64, usize)]) -> Option<(f64, Option<f64>)> {
        let gap = Gap {
            victim: "node-1".to_owned(),
            began: moment(1_000),
            ended: moment(4_000),
        };
        let changes = endpoints.iter().map(|&(ms, ready)| Change {
            at: moment(ms),
            object: ObjectState::Slice {
                name: "s".to_owned(),
                ready: BTreeMap::from([("node-1".to_owned(), ready), ("node-2".to_owned(), 1)]),
            },
        });
        let cost = Cost::of(&gap, &changes.collect::<Vec<_>>()).ok()?;
        Some((cost.out_of_service_ms, cost.back))
    }

    #[test]
    fn cost_adds_up_all_times_in_which_an_endpoint_is_missing() {
        assert_eq!(cost(&[(0, 0), (500, 1), (2_000, 1)]), Some((0.0, None)));
        let twice = [
            (500, 2),
            (2_000, 0),
            (2_500, 1),
            (3_000, 2),
            (3_100, 1),
            (4_200, 2),
        ];
        assert_eq!(cost(&twice), Some((2_100.0, Some(3_200.0))));
        assert_eq!(cost(&[(500, 1), (2_000, 0)]), None);
    }
}
