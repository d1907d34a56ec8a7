//! The return from a long gap. Each run checks its deadline of 3 s. These scenes add users who change their workloads meanwhile.

use std::cell::RefCell;

use detector_k8s::objects::PodRef;
use detector_sim::api::Workload;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, assert_keeps_pods, run_until_undone, settled};
use detector_sim::seeds;

const VICTIM: u32 = 2;
const CLIENT: u32 = 8;

/// With an even seed, a steward runs on the victim.
fn cluster(seed: u64) -> Cluster {
    let setup = if seed.is_multiple_of(2) {
        Setup::new(seed, 9)
    } else {
        Setup::with_separate_stewards(seed, 9)
    };
    let single = Workload {
        hosts: &[VICTIM],
        ..Workload::new("single", 1)
    };
    let setup = Setup {
        replicas: Some(18),
        other_workloads: vec![single],
        ..setup
    };
    settled(setup, 0.0)
}

/// Plans a gap of the victim that begins now, and returns its end.
fn gap(cluster: &mut Cluster, rng: &mut Rng, length: u64) -> u64 {
    let now = cluster.world().now();
    if rng.chance(0.5) {
        cluster.at(now, Fault::Pause(VICTIM, length));
    } else {
        cluster.at(now, Fault::CutUplink(VICTIM, true));
        cluster.at(now + length, Fault::CutUplink(VICTIM, false));
    }
    now + length
}

fn pods_of(cluster: &Cluster, workload: &str) -> Vec<PodRef> {
    let pods = cluster.api().pods().filter(|pod| !pod.terminating);
    let ids = pods.map(|pod| pod.id.clone());
    ids.filter(|id| id.namespace == workload).collect()
}

#[test]
fn clients_of_a_single_pod_go_to_the_replacement_and_back_once() {
    seeds::each(16, |seed| {
        let (mut cluster, mut rng) = (cluster(seed), Rng::new(seed, 0x7265));
        let old = pods_of(&cluster, "single").pop().expect("a pod");
        let length = (2_000 + rng.below(33_000)) * MS;
        let end = gap(&mut cluster, &mut rng, length);
        cluster.run(end);
        let replacement = pods_of(&cluster, "single").into_iter().find(|pod| *pod != old);
        let replacement = replacement.expect("a replacement");
        let seen = RefCell::new(Vec::new());
        let check = |cluster: &Cluster| {
            assert_keeps_pods(cluster, std::slice::from_ref(&old));
            let avoided = cluster.refused_by(CLIENT);
            let ready = cluster.api().ready_endpoints("single");
            let used =
                ready.filter(|endpoint| endpoint.addresses.iter().all(|one| !avoided.contains_key(one)));
            let used = Vec::from_iter(used.filter_map(|endpoint| endpoint.pod.clone()));
            assert_eq!(used.len(), 1, "{used:?} at {} ms", cluster.world().now() / MS);
            seen.borrow_mut().extend(used);
            seen.borrow_mut().dedup();
        };
        cluster.run_checked(end + 15 * SECOND, check);
        assert_eq!(seen.take(), [replacement.uid, old.uid]);
    });
}

#[test]
fn flapping_host_lets_a_slow_replacement_start_only_twice() {
    seeds::each(8, |seed| {
        let (mut cluster, mut rng) = (cluster(seed), Rng::new(seed, 0x666c));
        cluster.at(SETTLED, Fault::StartTime(40 * SECOND));
        let mut all = pods_of(&cluster, "single");
        for _ in 0..6 {
            let end = gap(&mut cluster, &mut rng, 6 * SECOND);
            cluster.run_checked(end + (4_000 + rng.below(6_000)) * MS, |cluster| {
                let pods = pods_of(cluster, "single").into_iter();
                all.extend(Vec::from_iter(pods.filter(|pod| !all.contains(pod))));
            });
            assert!(cluster.api().serving("single") > 0);
        }
        assert_eq!(all.len(), 3, "{all:?}");
        assert_eq!(pods_of(&cluster, "single"), all.split_off(2));
        assert_eq!(cluster.api().deletions(), []);
    });
}

#[test]
fn workloads_have_what_their_owners_want_whatever_users_do() {
    seeds::each(16, |seed| {
        let (mut cluster, mut rng) = (cluster(seed), Rng::new(seed, 0x7573));
        let mut wanted = [("web", 18), ("single", 1)];
        for _ in 0..3 {
            let (begin, length) = (cluster.world().now(), (2_000 + rng.below(20_000)) * MS);
            let end = gap(&mut cluster, &mut rng, length);
            let mut during = || begin + 500 * MS + rng.below(length - 500 * MS);
            let (paused_at, scaled_at) = (during(), during());
            cluster.at(paused_at, Fault::PauseSwitch(rng.chance(0.5)));
            for ((name, replicas), sizes) in wanted.iter_mut().zip([[0, 9, 18, 24], [0, 1, 1, 2]]) {
                *replicas = *rng.pick(&sizes);
                cluster.at(scaled_at, Fault::Scale(name, *replicas));
            }
            cluster.run(end + 5 * SECOND + rng.below(10 * SECOND));
            for (name, replicas) in wanted {
                assert_eq!(cluster.api().serving(name), replicas, "{name}");
            }
        }
        let limit = cluster.world().now() + 60 * SECOND;
        run_until_undone(&mut cluster, limit, |_| {});
    });
}
