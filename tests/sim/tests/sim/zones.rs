//! All hosts of a zone fail at one instant. By chance, many living observers then miss most of their subjects.

use detector_core::verdict::Verdict;
use detector_sim::cluster::{Fault, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

/// The longest time in ms until these hosts are `Dead`, after they have lost their power together.
fn slowest_verdict(seed: u64, nodes: u32, hosts: &[u32]) -> u64 {
    let mut cluster = settled(Setup::new(seed, nodes), 0.0);
    for host in hosts {
        cluster.at(SETTLED, Fault::Crash(*host));
    }
    cluster.run(SETTLED + SECOND);
    let results = cluster.results();
    let others = results
        .with_verdict(Verdict::Dead)
        .find(|dead| !hosts.contains(&dead.subject));
    assert!(others.is_none(), "{others:?}");
    let times: Vec<u64> = hosts
        .iter()
        .filter_map(|host| results.dead_after(*host, SETTLED))
        .collect();
    assert_eq!(times.len(), hosts.len(), "hosts with a verdict, of {nodes} nodes");
    times.into_iter().max().unwrap_or_default()
}

#[expect(clippy::print_stdout, reason = "the manual quotes these times")]
fn check_lost_zone(nodes: u32, seed_count: u64) {
    seeds::each(seed_count, |seed| {
        let zone: Vec<u32> = (2..nodes).step_by(3).collect();
        let (single, all) = (
            slowest_verdict(seed, nodes, &[2]),
            slowest_verdict(seed, nodes, &zone),
        );
        println!("{nodes} nodes: one host after {single} ms, a zone after {all} ms");
        assert!(
            all <= 2 * single,
            "{nodes} nodes: {all} ms, and {single} ms for one host"
        );
    });
}

#[test]
fn each_host_of_a_lost_zone_is_dead_within_twice_the_time_of_one() {
    check_lost_zone(9, 2);
    check_lost_zone(30, 4);
    check_lost_zone(90, 1);
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn each_host_of_a_lost_zone_of_a_hundred_is_dead() {
    check_lost_zone(300, 1);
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
