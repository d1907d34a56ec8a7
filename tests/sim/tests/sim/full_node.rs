//! A node dies with a pod of each of many Services, and its remediation is more than the API server can handle at once.

use std::collections::BTreeSet;
use std::time::Duration;

use detector_sim::api::Workload;
use detector_sim::cluster::{Fault, MS, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const VICTIM: u32 = 4;

/// The time of a request in the lab, whose control plane shares two cores with all nodes. It handles about 100 a second.
const SERVICE_TIME: u64 = 10 * MS;

#[test]
#[ignore = "required: .ci/run"]
fn no_dead_endpoint_becomes_ready_again() {
    for (services, gone_within) in [(30, 4 * SECOND), (110, 14 * SECOND)] {
        let workloads = Vec::from_iter((0..services).map(|number| Workload {
            namespace: "shop",
            hosts: &[VICTIM, 5],
            ..Workload::new(format!("shop{number}").leak(), 2)
        }));
        seeds::each(2, |seed| {
            let setup = Setup {
                replicas: Some(2),
                other_workloads: workloads.clone(),
                move_after: Duration::from_secs(1),
                ..Setup::new(seed, 6)
            };
            let mut cluster = settled(setup, 0.0);
            cluster.at(SETTLED, Fault::ServiceTime(SERVICE_TIME));
            cluster.at(SETTLED, Fault::Crash(VICTIM));
            cluster.run(SETTLED);
            let (mut gone, mut gone_at) = (BTreeSet::new(), 0);
            cluster.run_checked(SETTLED + 15 * SECOND, |cluster| {
                let after = cluster.world().now() - SETTLED;
                for Workload { name, .. } in &workloads {
                    let mut ready = cluster.api().ready_endpoints(name);
                    if ready.any(|endpoint| endpoint.node == "n4") {
                        assert!(
                            !gone.contains(name),
                            "{name} of {services} is back after {} ms",
                            after / MS
                        );
                    } else if gone.insert(name) {
                        gone_at = after;
                    }
                }
            });
            assert_eq!(gone.len(), services);
            assert!(
                gone_at < gone_within,
                "{services}: gone after {} ms",
                gone_at / MS
            );
            assert!(
                workloads
                    .iter()
                    .all(|workload| cluster.api().serving(workload.name) == 2)
            );
        });
    }
}
