//! A healthy host that is silent for a while. At worst, its `Dead` is mistaken, and is undone when the host
//! returns. It loses no pod.

use detector_core::verdict::Verdict;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const VICTIM: u32 = 7;

fn serving(seed: u64) -> Cluster {
    let setup = Setup {
        replicas: Some(18),
        ..Setup::new(seed, 9)
    };
    settled(setup, 0.0)
}

fn blackout(seed: u64, length: u64, begin: impl Fn(&mut Cluster, u64)) -> Cluster {
    let mut cluster = serving(seed);
    begin(&mut cluster, length);
    cluster.run(SETTLED + length + 20 * SECOND);
    cluster
}

fn cut(cluster: &mut Cluster, length: u64) {
    cluster.at(SETTLED, Fault::CutUplink(VICTIM, true));
    cluster.at(SETTLED + length, Fault::CutUplink(VICTIM, false));
}

fn assert_undone(cluster: &Cluster, length: u64) {
    let label = format!("after {} ms", length / MS);
    assert_eq!(
        cluster.results().mistaken_count(),
        cluster.results().dead_count(),
        "{label}"
    );
    for steward in 0..3 {
        let last = cluster.results().last_verdict(steward, VICTIM);
        assert_eq!(last, Some(Verdict::Alive), "{label}, steward {steward}");
    }
    let node = cluster.api().node("n7").expect("a Node");
    assert!(node.taints.is_empty(), "{label}: {:?}", node.taints);
    assert_eq!(cluster.api().endpoints("web"), (18, 0), "{label}");
    assert_eq!(cluster.api().serving("web"), 18, "{label}");
}

#[test]
fn short_cut_is_undone_without_pod_deletes() {
    seeds::each(2, |seed| {
        for length in [100, 130, 150, 200, 300, 500, 800, 1_000, 1_100] {
            let length = length * MS;
            let cluster = blackout(seed, length, cut);
            assert_undone(&cluster, length);
            assert_eq!(cluster.api().deletions(), [], "after {} ms", length / MS);
            let verdicts: Vec<_> = cluster
                .results()
                .verdicts
                .iter()
                .filter(|verdict| verdict.at > SETTLED)
                .collect();
            assert!(
                length < 200 * MS || cluster.results().dead_count() > 0,
                "{} ms: {verdicts:?}",
                length / MS
            );
        }
    });
}

#[test]
fn long_cut_is_undone_without_pod_deletes() {
    seeds::each(2, |seed| {
        for length in [1_500, 2_000, 3_000] {
            let length = length * MS;
            let cluster = blackout(seed, length, cut);
            assert_undone(&cluster, length);
            assert_eq!(cluster.api().deletions(), [], "after {} ms", length / MS);
        }
    });
}

#[test]
fn pause_by_the_hypervisor_is_undone() {
    seeds::each(2, |seed| {
        for length in [100, 150, 300, 700, 1_000] {
            let length = length * MS;
            let cluster = blackout(seed, length, |cluster, length| {
                cluster.at(SETTLED, Fault::Pause(VICTIM, length));
            });
            assert_undone(&cluster, length);
            assert_eq!(cluster.api().deletions(), [], "after {} ms", length / MS);
        }
    });
}

/// After a silence that a host survived, the confirmation waits five times as long as this silence.
#[test]
fn confirmation_waits_longer_after_a_survived_silence() {
    seeds::each(2, |seed| {
        let mut cluster = serving(seed);
        let second = SETTLED + 12 * SECOND;
        for (begin, length) in [(SETTLED, 900 * MS), (second, 3 * SECOND)] {
            cluster.at(begin, Fault::CutUplink(VICTIM, true));
            cluster.at(begin + length, Fault::CutUplink(VICTIM, false));
        }
        cluster.run(second + 23 * SECOND);
        assert_eq!(cluster.api().deletions(), []);
        assert_undone(&cluster, 3 * SECOND);
    });
}
