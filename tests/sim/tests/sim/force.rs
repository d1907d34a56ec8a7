//! The forced move, with real verdicts. The simulated API server checks each forced delete against the truth about its pod.

use std::time::Duration;

use detector_controller::Force;
use detector_sim::api::{Controller, DISKS, Volume, Workload};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const VICTIM: u32 = 7;

const DATABASE: Workload = Workload {
    controller: Controller::StatefulSet,
    hosts: &[VICTIM],
    volume: Some(Volume::ExclusiveClaim),
    ..Workload::new("db", 1)
};

/// A single pod on NFS. No detach takes that away.
const FILES: Workload = Workload {
    hosts: &[VICTIM],
    volume: Some(Volume::SharedClaim),
    ..Workload::new("files", 1)
};

fn cluster(seed: u64, workloads: &[Workload]) -> Cluster {
    let force = Force {
        after: Duration::from_millis(3_500),
        drivers: vec![DISKS.to_owned()],
        ..Force::default()
    };
    let setup = Setup {
        replicas: Some(18),
        other_workloads: workloads.to_vec(),
        force: Some(force),
        ..Setup::with_separate_stewards(seed, 9)
    };
    settled(setup, 0.0)
}

fn is_free(cluster: &Cluster) -> bool {
    let node = cluster.api().node("n7").expect("the victim");
    node.taints.is_empty() && node.fence.is_none() && node.fence_wanted.is_none()
}

#[test]
fn database_is_forced_within_four_seconds_and_its_host_returns_after_a_reboot() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, &[DATABASE]);
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.at(SETTLED + 20 * SECOND, Fault::Boot(VICTIM));
        cluster.run(SETTLED + 5 * SECOND);
        let forced = cluster
            .api()
            .forced()
            .first()
            .map(|deletion| (deletion.at - SETTLED) / MS);
        assert!(
            forced.is_some_and(|ms| (3_500..3_700).contains(&ms)),
            "{forced:?}"
        );
        assert_eq!(cluster.api().serving("db"), 1);
        cluster.run(SETTLED + 40 * SECOND);
        assert!(is_free(&cluster), "{:?}", cluster.api().node("n7"));
    });
}

#[test]
fn pod_on_nfs_keeps_the_database_beside_it_waiting_for_the_operator() {
    seeds::each(1, |seed| {
        let mut cluster = cluster(seed, &[DATABASE, FILES]);
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.at(SETTLED + 90 * SECOND, Fault::Fence(VICTIM));
        cluster.run(SETTLED + 89 * SECOND);
        assert_eq!(cluster.api().forced(), []);
        assert!(
            cluster
                .api()
                .node("n7")
                .is_some_and(|node| node.fence_wanted.is_some())
        );
        cluster.run(SETTLED + 92 * SECOND);
        assert_eq!(["db", "files"].map(|set| cluster.api().serving(set)), [1, 1]);
    });
}

#[test]
fn gap_of_three_seconds_costs_no_reboot() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, &[DATABASE]);
        cluster.at(SETTLED, Fault::CutUplink(VICTIM, true));
        cluster.at(SETTLED + 3_300 * MS, Fault::CutUplink(VICTIM, false));
        cluster.run(SETTLED + 30 * SECOND);
        assert!(cluster.api().forced().is_empty() && is_free(&cluster));
    });
}

/// The host is cut off or loses its power, and is back near the commit, while a steward fails after one of its writes.
#[test]
fn no_pod_runs_twice_whenever_the_host_returns() {
    seeds::each(16, |seed| {
        let mut rng = Rng::new(seed, 0x666f);
        let workloads: [&[Workload]; 2] = [&[DATABASE], &[DATABASE, FILES]];
        let workloads = *rng.pick(&workloads);
        let mut cluster = cluster(seed, workloads);
        let back = SETTLED + (2_500 + rng.below(4_000)) * MS;
        let is_reboot = rng.below(2) == 0;
        if is_reboot {
            cluster.at(SETTLED, Fault::Crash(VICTIM));
            cluster.at(SETTLED + rng.below(5_000) * MS, Fault::Fence(VICTIM));
            cluster.at(back, Fault::Boot(VICTIM));
        } else {
            cluster.at(SETTLED, Fault::CutUplink(VICTIM, true));
            cluster.at(back, Fault::CutUplink(VICTIM, false));
        }
        let faults = [
            StewardFault::Kill,
            StewardFault::Stop(rng.below(10_000) * MS),
            StewardFault::Pause(rng.below(10_000) * MS),
        ];
        cluster.after_write(0, 1 + rng.below(30), *rng.pick(&faults));
        cluster.run(back + 45 * SECOND);
        let node = cluster.api().node("n7").expect("the victim");
        if node.is_fenced() {
            assert!(
                !is_reboot && node.taints.len() == 2 && node.fence_wanted.is_some(),
                "{node:?}"
            );
        } else {
            assert!(
                is_free(&cluster) && (is_reboot || cluster.api().forced().is_empty()),
                "{node:?}"
            );
        }
        assert_eq!(cluster.api().serving("db"), 1);
    });
}
