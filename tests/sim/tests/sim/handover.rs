//! Pods that are handed over to their Deployment: a host that was only paused keeps them, a dead one loses them, and one
//! that reboots gets some back.

use detector_core::message::GoodbyeReason;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const VICTIM: u32 = 7;
const REPLICAS: usize = 18;

fn cluster(seed: u64) -> Cluster {
    let setup = Setup {
        replicas: Some(REPLICAS),
        ..Setup::with_separate_stewards(seed, 9)
    };
    settled(setup, 0.0)
}

/// Checks that the wanted number of pods serves, and that none still belongs to its Deployment.
fn assert_settled(cluster: &Cluster, label: &str) {
    let api = cluster.api();
    assert_eq!(api.serving("web"), REPLICAS, "{label}");
    let left: Vec<_> = api
        .pods()
        .filter(|pod| pod.handover.is_some() || pod.deletion_cost.is_some())
        .collect();
    assert!(left.is_empty(), "{label}: {left:?}");
}

#[test]
fn host_that_was_only_paused_keeps_its_pods() {
    seeds::each(2, |seed| {
        for length in seeds::cases([400 * MS, 3 * SECOND, 20 * SECOND]) {
            let label = format!("{} ms", length / MS);
            let mut cluster = cluster(seed);
            let before = cluster.api().pods_of_node("n7");
            cluster.at(SETTLED, Fault::Pause(VICTIM, length));
            cluster.run(SETTLED + length + 60 * SECOND);
            assert_eq!(cluster.api().deletions(), [], "{label}");
            assert_eq!(cluster.api().pods_of_node("n7"), before, "{label}");
            assert_settled(&cluster, &label);
        }
    });
}

#[test]
fn rebooted_host_runs_pods_again() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed);
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.at(SETTLED + 25 * SECOND, Fault::Boot(VICTIM));
        cluster.run(SETTLED + 90 * SECOND);
        assert!(!cluster.api().pods_of_node("n7").is_empty());
        assert_settled(&cluster, "after the reboot");
    });
}

#[test]
fn dead_host_loses_its_pods_when_kubernetes_misses_it_too() {
    seeds::each(1, |seed| {
        for (goodbye, after) in [(None, 60), (Some(GoodbyeReason::Reboot), 135)] {
            let mut cluster = cluster(seed);
            if let Some(reason) = goodbye {
                cluster.at(SETTLED - 100 * MS, Fault::Goodbye(VICTIM, reason));
            }
            cluster.at(SETTLED, Fault::Crash(VICTIM));
            cluster.run(SETTLED + 38 * SECOND);
            assert_eq!(cluster.api().deletions(), []);
            assert_eq!(cluster.api().serving("web"), REPLICAS);
            cluster.run(SETTLED + after * SECOND);
            assert_eq!(cluster.api().deletions().len(), 2, "{goodbye:?}");
            assert_settled(&cluster, "given up");
        }
    });
}

/// A host is silent for a random time, while stewards fail and the API server is away for a while. None of its pods is
/// deleted by us as long as it lives, and in the end none is forgotten.
#[test]
fn living_host_never_loses_a_pod_that_was_handed_over() {
    seeds::each(12, |seed| {
        let mut rng = Rng::new(seed, 0x6861);
        let mut cluster = cluster(seed);
        let length = rng.below(90_000) * MS;
        if rng.below(2) == 0 {
            cluster.at(SETTLED, Fault::Pause(VICTIM, length));
        } else {
            cluster.at(SETTLED, Fault::CutUplink(VICTIM, true));
            cluster.at(SETTLED + length, Fault::CutUplink(VICTIM, false));
        }
        let faults = [
            StewardFault::Kill,
            StewardFault::Stop(rng.below(20_000) * MS),
            StewardFault::Pause(rng.below(20_000) * MS),
        ];
        let steward = usize::from(rng.below(2) == 0);
        let fault = *rng.pick(&faults);
        cluster.after_write(steward, 1 + rng.below(12), fault);
        if rng.below(3) == 0 {
            let outage = SETTLED + rng.below(60_000) * MS;
            cluster.at(outage, Fault::Api(false));
            cluster.at(outage + rng.below(20_000) * MS, Fault::Api(true));
        }
        cluster.run(SETTLED + length + 90 * SECOND);
        let label = format!("{} ms, steward {steward}: {fault:?}", length / MS);
        let wrong = cluster.api().deletions().iter().find(|deletion| deletion.alive);
        assert!(wrong.is_none(), "{label}: {wrong:?}");
        assert_settled(&cluster, &label);
    });
}

/// Two of five hosts were shut down, so they are no storm. The next death is found when they are lost for Kubernetes, too.
#[test]
fn earlier_deaths_do_not_hide_the_next_one() {
    seeds::each(2, |seed| {
        let setup = Setup {
            replicas: Some(10),
            is_never_suspect: true,
            ..Setup::with_separate_stewards(seed, 5)
        };
        let mut cluster = settled(setup, 0.0);
        for (host, at) in [(1, SETTLED), (2, SETTLED + 20 * SECOND)] {
            cluster.at(at, Fault::Goodbye(host, GoodbyeReason::PowerOff));
            cluster.at(at + SECOND, Fault::Crash(host));
        }
        let third = SETTLED + 75 * SECOND;
        cluster.at(third, Fault::Crash(3));
        cluster.run(third + 3 * SECOND);
        let found = cluster.results().dead_after(3, third);
        assert!(found.is_some_and(|after| after < 400), "found after {found:?} ms");
        assert_eq!(cluster.api().serving("web"), 10);
    });
}

/// Hosts move between the sides of a partition again and again. The API server is on one side. The other side never acts,
/// and no host that reaches the API server loses a pod.
#[test]
fn no_sequence_of_partitions_lets_a_minority_act() {
    seeds::each(6, |seed| {
        let mut rng = Rng::new(seed, 0x7061);
        let setup = Setup {
            replicas: Some(10),
            ..Setup::with_separate_stewards(seed, 5)
        };
        let mut cluster = settled(setup, 0.0);
        let mut at = SETTLED;
        for _ in 0..6 {
            let host = *rng.pick(&[0, 1, 2, 3, 4]);
            cluster.at(at, Fault::Partition(vec![host], *rng.pick(&[0, 1])));
            at += (5 + rng.below(60)) * SECOND;
        }
        cluster.at(at, Fault::Partition(vec![0, 1, 2, 3, 4], 0));
        cluster.run(at + 60 * SECOND);
        let wrong = cluster.api().deletions().iter().find(|deletion| deletion.alive);
        assert!(wrong.is_none(), "{wrong:?}");
        assert_eq!(cluster.api().serving("web"), 10);
    });
}
