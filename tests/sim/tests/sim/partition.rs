//! Partitions of the network. A side that does not reach the API server does nothing.

use detector_core::verdict::Verdict;
use detector_sim::cluster::{Cluster, Fault, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

fn split(seed: u64, nodes: u32, stewards: Vec<u32>, far: Vec<u32>) -> Cluster {
    let mut setup = Setup::new(seed, nodes);
    setup.stewards = stewards;
    setup.replicas = Some(nodes as usize * 2);
    let mut cluster = settled(setup, 0.0);
    cluster.at(SETTLED, Fault::Partition(far.clone(), 1));
    cluster.at(SETTLED + 5 * SECOND, Fault::Partition(far, 0));
    cluster.run(SETTLED + 25 * SECOND);
    cluster
}

fn assert_no_remediation(cluster: &Cluster, nodes: u32) {
    assert_eq!(cluster.api().deletions(), []);
    assert!(cluster.api().nodes().all(|node| node.taints.is_empty()));
    assert_eq!(cluster.api().endpoints("web"), (nodes as usize * 2, 0));
}

#[test]
fn even_partition_is_judged_only_by_the_side_with_the_api_server_and_undone() {
    seeds::each(3, |seed| {
        let cluster = split(seed, 12, vec![0, 1, 6], (6..12).collect());
        let mut dead = cluster.results().with_verdict(Verdict::Dead);
        assert!(cluster.results().dead_count() > 0 && dead.all(|dead| dead.steward < 2 && dead.subject >= 6));
        assert_no_remediation(&cluster, 12);
    });
}

#[test]
fn smaller_side_declares_no_host_dead() {
    seeds::each(3, |seed| {
        let cluster = split(seed, 12, vec![0, 1, 2], vec![0, 1, 2, 3]);
        assert_eq!(
            cluster.results().dead_count(),
            0,
            "all stewards are in the minority"
        );
        assert_no_remediation(&cluster, 12);
    });
}

/// Two of twelve hosts are cut off. The larger side declares them dead by mistake. The budget allows one
/// remediation at a time.
#[test]
fn larger_side_undoes_its_mistaken_verdicts() {
    seeds::each(3, |seed| {
        let mut setup = Setup::new(seed, 12);
        setup.stewards = vec![0, 1, 2];
        setup.replicas = Some(24);
        let mut cluster = settled(setup, 0.0);
        cluster.at(SETTLED, Fault::Partition(vec![10, 11], 1));
        cluster.at(SETTLED + SECOND, Fault::Partition(vec![10, 11], 0));
        cluster.run(SETTLED + 25 * SECOND);
        for host in [10, 11] {
            assert!(
                cluster.results().first_dead(host, SETTLED).is_some(),
                "no verdict about n{host}"
            );
        }
        assert_eq!(cluster.results().mistaken_count(), cluster.results().dead_count());
        assert!(
            cluster
                .results()
                .with_verdict(Verdict::Dead)
                .all(|dead| dead.subject >= 10)
        );
        assert_no_remediation(&cluster, 12);
    });
}

#[test]
fn steward_declares_no_host_dead_when_it_is_alone() {
    seeds::each(3, |seed| {
        let cluster = split(seed, 9, vec![0, 1, 2], vec![2]);
        let by_the_lone_steward = cluster
            .results()
            .with_verdict(Verdict::Dead)
            .filter(|dead| dead.steward == 2)
            .count();
        assert_eq!(by_the_lone_steward, 0);
    });
}
