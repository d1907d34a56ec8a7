//! All hosts of a zone fail at one instant. By chance, many living observers then miss most of their subjects.

use detector_core::verdict::Verdict;
use detector_sim::bench::groups::{cluster, lose, measure, zone};
use detector_sim::cluster::{Fault, SECOND, Setup};
use detector_sim::members::name;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

fn check_lost_zone(nodes: u32, seed_count: u64) {
    seeds::each(seed_count, |seed| {
        let (single, all) = measure(seed, nodes);
        let case = format!("{nodes} nodes: {all:?}, and for one host {single:?}");
        assert_eq!((all.judged, single.judged), (all.hosts, 1), "{case}");
        assert_eq!(
            (all.wrong_verdicts + single.wrong_verdicts, all.misplaced_pods),
            (0, 0),
            "{case}"
        );
        assert!(all.verdict_ms <= single.verdict_ms.map(|ms| 2 * ms), "{case}");
        assert!(all.out_of_services_ms.is_some_and(|ms| ms <= 1_000), "{case}");
        assert!(all.replaced_ms.is_some_and(|ms| ms <= 2_500), "{case}");
    });
}

#[test]
#[ignore = "required: .ci/run"]
fn lost_zone_is_handled_nearly_as_fast_as_one_host() {
    check_lost_zone(9, 8);
    check_lost_zone(30, 4);
    check_lost_zone(90, 1);
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn lost_zone_of_a_hundred_is_handled_nearly_as_fast_as_one_host() {
    check_lost_zone(300, 1);
}

#[test]
fn one_patch_takes_a_whole_zone_out_of_its_service() {
    seeds::each(8, |seed| {
        let mut cluster = cluster(seed, 30);
        for host in zone(30) {
            cluster.at(SETTLED, Fault::Crash(host));
        }
        cluster.run_checked(SETTLED + SECOND, |cluster| {
            assert!(cluster.api().patches() != 1 || matches!(cluster.api().endpoints("web").1, 0 | 20));
        });
        assert!(cluster.api().patches() > 0);
    });
}

/// The other nodes are full.
#[test]
fn handovers_slow_down_while_replacements_stay_pending() {
    seeds::each(2, |seed| {
        let setup = Setup {
            replicas: Some(12 * 40),
            ..Setup::new(seed, 12)
        };
        let mut cluster = settled(setup, 0.0);
        cluster.at(SETTLED, Fault::Capacity(Some(40)));
        let loss = lose(&mut cluster, &zone(12), SETTLED, 4 * SECOND);
        assert!(loss.out_of_services_ms.is_some_and(|ms| ms <= 1_000), "{loss:?}");
        let handed_over = zone(12)
            .into_iter()
            .map(|host| cluster.api().node_writes(&name(host)).handed_over);
        // The window has 48 places, and the node with the place in the budget does not wait for them.
        let handed_over: usize = handed_over.sum();
        assert!((48..=88).contains(&handed_over), "{handed_over} of 160");
        cluster.at(SETTLED + 4 * SECOND, Fault::Capacity(None));
        cluster.run(SETTLED + 11 * SECOND);
        assert_eq!(cluster.api().serving("web"), 12 * 40);
    });
}

/// The observers miss nearly all their subjects, and agree about one of them. They are too few to show a storm.
#[test]
fn steward_that_is_cut_off_with_the_observers_of_a_host_declares_nobody_dead() {
    seeds::each(2, |seed| {
        let mut cluster = settled(Setup::new(seed, 120), 0.0);
        let host = 40;
        let mut side = cluster.observers_of(host);
        side.push(0);
        cluster.at(SETTLED, Fault::Partition(side, 1));
        cluster.run(SETTLED + 3 * SECOND);
        let mut verdicts = cluster.results().with_verdict(Verdict::Dead);
        assert_eq!(
            verdicts.find(|dead| dead.subject == host).map(|dead| dead.at),
            None
        );
    });
}
