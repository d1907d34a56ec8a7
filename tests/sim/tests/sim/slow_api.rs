//! The control plane is slow after a death, as it is when it has lost members too.

use std::time::Duration;

use detector_controller::double::{ApiFault, Effect, Resource, Verb};
use detector_sim::bench::groups::{cluster, zone};
use detector_sim::cluster::{Fault, MS, SECOND};
use detector_sim::scenario::SETTLED;
use detector_sim::seeds;

const RESOURCES: [Resource; 11] = [
    Resource::ConfigMaps,
    Resource::Nodes,
    Resource::NodeStatus,
    Resource::Slices,
    Resource::Pods,
    Resource::PodStatus,
    Resource::Events,
    Resource::Namespaces,
    Resource::ReplicaSets,
    Resource::Deployments,
    Resource::Leases,
];

/// Each request takes 1 s from the death on, and is lost if its sender hangs up.
#[test]
fn dead_endpoints_are_ready_again_for_less_than_a_second_in_all() {
    for hosts in [vec![4], zone(9)] {
        seeds::each(8, |seed| {
            let mut cluster = cluster(seed, 9);
            for resource in RESOURCES {
                let fault = ApiFault::new(resource, Effect::Slow(Duration::from_secs(1)));
                for fault in [fault.clone().on(Verb::Read), fault] {
                    cluster.at(SETTLED, Fault::ApiFault(Box::new(fault)));
                }
            }
            for &host in &hosts {
                cluster.at(SETTLED, Fault::Crash(host));
            }
            cluster.run(SETTLED);
            // When the number of dead endpoints last changed, the lowest one so far, and the time above it.
            let (mut last, mut fewest, mut again) = ((SETTLED, usize::MAX), usize::MAX, 0);
            let mut gone_at = None;
            cluster.run_checked(SETTLED + 30 * SECOND, |cluster| {
                let (now, dead) = (cluster.world().now(), cluster.api().endpoints("web").1);
                again += if last.1 > fewest { now - last.0 } else { 0 };
                (last, fewest) = ((now, dead), fewest.min(dead));
                gone_at = (dead == 0).then(|| gone_at.unwrap_or(now - SETTLED));
            });
            assert!(again <= SECOND, "{hosts:?}: ready again for {} ms", again / MS);
            assert!(
                gone_at.is_some_and(|after| after < 7 * SECOND),
                "{hosts:?}: gone after {gone_at:?} ns"
            );
            assert_eq!(cluster.api().serving("web"), 18);
        });
    }
}
