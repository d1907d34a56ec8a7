//! A pod that crashes the kernel of each host that runs it.

use std::collections::BTreeSet;

use detector_sim::api::Workload;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::{members, seeds};

const NODES: u32 = 30;
const FIRST_HOST: u32 = 7;

const KILLER: Workload = Workload {
    hosts: &[FIRST_HOST],
    ..Workload::new("killer", 1)
};

/// A pod starts this long after its binding. It is Ready 50 ms later, so a crash at its start is never reported.
const START: u64 = 650 * MS;

/// The number of hosts that the pod takes in this time, if it crashes each one `delay` after its start.
fn victims(mut cluster: Cluster, delay: u64, time: u64) -> usize {
    let (end, mut visited, mut victims) = (SETTLED + time, BTreeSet::new(), 0);
    let mut crashes = vec![(SETTLED + START + delay, FIRST_HOST)];
    visited.insert(members::name(FIRST_HOST));
    while cluster.world().now() < end {
        for (at, host) in crashes.drain(..).filter(|(at, _)| *at < end) {
            cluster.at(at, Fault::Crash(host));
            victims += 1;
        }
        cluster.run_checked(cluster.world().now() + START, |cluster| {
            let pods = cluster.api().pods();
            for pod in pods.filter(|pod| pod.id.namespace == KILLER.namespace) {
                if visited.insert(pod.node.clone()) {
                    let host = (0..NODES).find(|&host| members::name(host) == pod.node);
                    crashes.extend(host.map(|host| (cluster.world().now() + START + delay, host)));
                }
            }
        });
    }
    victims
}

fn assert_at_most_two_more_victims(seed: u64, delay: u64, time: u64) {
    let [alone, with_stewards] = [false, true].map(|has_stewards| {
        let setup = Setup {
            replicas: Some(NODES as usize),
            other_workloads: vec![KILLER],
            ..Setup::with_separate_stewards(seed, NODES)
        };
        let mut cluster = settled(setup, 0.0);
        for steward in (0..3).filter(|_| !has_stewards) {
            cluster.at(SETTLED, Fault::KillSteward(steward));
        }
        victims(cluster, delay, time)
    });
    eprintln!(
        "crash after {} s: {with_stewards} hosts, and {alone} under Kubernetes alone",
        delay / SECOND
    );
    assert!((alone..=alone + 2).contains(&with_stewards) && with_stewards > 1);
}

#[test]
fn pod_that_kills_its_host_at_once_is_moved_once() {
    seeds::each(1, |seed| {
        for delay in [0, 2 * SECOND] {
            assert_at_most_two_more_victims(seed, delay, 30 * SECOND);
        }
    });
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn in_half_an_hour_it_takes_at_most_two_hosts_more_than_under_kubernetes_alone() {
    seeds::each(1, |seed| {
        for delay in [0, 2 * SECOND, 90 * SECOND] {
            assert_at_most_two_more_victims(seed, delay, 1_800 * SECOND);
        }
    });
}
