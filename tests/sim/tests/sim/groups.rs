//! More than a third of the hosts are silent, at once or one after the other. If their agents answer no [roll
//! call](super::roll_call), only the Leases of their kubelets tell a death from a firewall.

use detector_core::verdict::Verdict;
use detector_sim::api::{Controller, NodeWrites, Workload};
use detector_sim::bench::groups::lose;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::members::name;
use detector_sim::network::FIREWALLED;
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, run_until_undone, settled};
use detector_sim::seeds;

/// Two pods of `web` on each node, and one that is deleted after a confirmation.
fn setup(seed: u64, nodes: u32) -> Setup {
    let eager = Workload {
        controller: Controller::MovedEarly,
        is_never_suspect: true,
        ..Workload::new("eager", nodes as usize)
    };
    Setup {
        replicas: Some(nodes as usize * 2),
        is_never_suspect: true,
        other_workloads: vec![eager],
        released: 0..nodes,
        ..Setup::new(seed, nodes)
    }
}

fn writes(cluster: &Cluster, hosts: impl IntoIterator<Item = u32>) -> Vec<NodeWrites> {
    let of_host = |host| cluster.api().node_writes(&name(host));
    hosts.into_iter().map(of_host).collect()
}

/// Starts these hosts and their stewards again.
fn boot(cluster: &mut Cluster, hosts: &[u32]) {
    let now = cluster.world().now();
    for &host in hosts {
        cluster.at(now, Fault::Boot(host));
        if host < 3 {
            cluster.at(now + SECOND, Fault::StartSteward(host as usize));
        }
    }
}

#[test]
#[ignore = "required: .ci/run"]
fn up_to_half_of_the_hosts_are_replaced_after_a_period_of_the_leases_and_lose_no_pod() {
    for (nodes, zones, hosts) in [
        (5, 3, vec![0, 3]),
        (6, 2, vec![0, 2, 4]),
        (20, 2, (0..20).step_by(2).collect()),
    ] {
        seeds::each(8, |seed| {
            let mut cluster = settled(
                Setup {
                    zones,
                    ..setup(seed, nodes)
                },
                0.0,
            );
            let at = SETTLED + Rng::new(seed, 1).below(10 * SECOND);
            let loss = lose(&mut cluster, &hosts, at, 14 * SECOND);
            let is_between = |ms: Option<u64>, latest| ms.is_some_and(|ms| (11_000..latest).contains(&ms));
            assert!(
                is_between(loss.out_of_services_ms, 12_000) && is_between(loss.replaced_ms, 13_000),
                "{loss:?}"
            );
            assert_eq!(
                (loss.judged, loss.misplaced_pods, loss.wrong_verdicts),
                (hosts.len(), 0, 0)
            );
            // Kubernetes notices the deaths meanwhile.
            cluster.run(at + 65 * SECOND);
            assert_eq!(cluster.api().deletions(), []);
            assert_eq!(cluster.results().alarms, [""; 0]);
            boot(&mut cluster, &hosts);
            run_until_undone(&mut cluster, at + 130 * SECOND, |_| {});
        });
    }
}

#[test]
fn more_than_half_keep_the_pods_of_workloads_that_have_a_heard_one() {
    seeds::each(2, |seed| {
        let mut cluster = settled(setup(seed, 9), 0.0);
        let loss = lose(&mut cluster, &[3, 4, 5, 6, 7], SETTLED, 30 * SECOND);
        assert!(loss.judged == 5 && loss.verdict_ms >= Some(11_000), "{loss:?}");
        let moved = writes(&cluster, 0..9)
            .into_iter()
            .map(|writes| writes.handed_over + writes.deleted);
        assert_eq!((moved.sum::<usize>(), cluster.api().endpoints("web").1), (0, 0));
    });
}

/// The new steward holds until it has watched the Leases for a whole period itself.
#[test]
fn steward_that_starts_during_the_outage_undoes_nothing() {
    seeds::each(4, |seed| {
        let mut cluster = settled(setup(seed, 5), 0.0);
        lose(&mut cluster, &[3, 4], SETTLED, 13 * SECOND);
        cluster.at(SETTLED + 13 * SECOND, Fault::KillSteward(2));
        cluster.at(SETTLED + 14 * SECOND, Fault::StartSteward(2));
        cluster.run_checked(SETTLED + 40 * SECOND, |cluster| {
            assert!(
                !cluster
                    .api()
                    .ledger()
                    .text
                    .as_ref()
                    .is_some_and(|text| text.contains("revoked"))
            );
        });
        assert_eq!(cluster.results().last_verdict(2, 4), Some(Verdict::Dead));
    });
}

/// Each host joins the others behind a firewall, where they still probe each other.
#[test]
fn rolling_firewall_stops_at_a_third_and_costs_no_pod() {
    seeds::each(8, |seed| {
        let mut cluster = settled(setup(seed, 15), 0.0);
        let step = (400 + Rng::new(seed, 1).below(1_500)) * MS;
        for (nth, hosts) in (0..).zip([&[3, 4, 5, 6][..], &[7], &[8], &[9], &[10], &[11], &[12]]) {
            cluster.at(SETTLED + nth * step, Fault::Partition(hosts.to_vec(), FIREWALLED));
        }
        cluster.run(SETTLED + 40 * SECOND);
        assert!(writes(&cluster, 3..7).iter().any(|writes| writes.handed_over > 0));
        assert_eq!(writes(&cluster, 8..15), [NodeWrites::default(); 7]);
        cluster.at(SETTLED + 40 * SECOND, Fault::Partition((3..13).collect(), 0));
        run_until_undone(&mut cluster, SETTLED + 200 * SECOND, |_| {});
        assert_eq!(cluster.api().deletions(), []);
    });
}

#[test]
#[ignore = "required: .ci/run"]
fn rolling_power_cut_waits_for_the_leases_beyond_a_third() {
    seeds::each(4, |seed| {
        let mut cluster = settled(setup(seed, 12), 0.0);
        for (nth, host) in (0..).zip(3..10) {
            let at = SETTLED + nth * 14 * SECOND;
            cluster.at(at, Fault::Crash(host));
            cluster.run(at + 14 * SECOND);
            let wanted = if nth < 4 { 0..2_500 } else { 11_000..11_500 };
            let after = cluster.results().dead_after(host, at);
            assert!(
                after.is_some_and(|ms| wanted.contains(&ms)),
                "death {nth}: {after:?} ms"
            );
        }
        let last_delete = cluster.api().deletions().iter().map(|deletion| deletion.at).max();
        assert!(
            last_delete.is_some_and(|at| at < SETTLED + 56_300 * MS),
            "{last_delete:?}"
        );
    });
}

/// A random group is behind a firewall for a random time, with any of the stewards. The API server may be down meanwhile.
/// `largest` gives the limit of its size, for a number of nodes.
fn check_random_firewall(seed: u64, largest: fn(usize) -> usize) {
    let mut rng = Rng::new(seed, 0x6677);
    let nodes = *rng.pick(&[5, 6, 8, 9, 12, 15]);
    let size = *rng.pick(&Vec::from_iter(2..=largest(nodes as usize)));
    let group = rng.choose(size, nodes);
    let mut cluster = settled(
        Setup {
            zones: *rng.pick(&[1, 2, 3]),
            released: 0..*rng.pick(&[0, 0, 2, nodes]),
            ..setup(seed, nodes)
        },
        0.0,
    );
    let start = SETTLED + rng.below(10 * SECOND);
    let end = start + 15 * SECOND + rng.below(45 * SECOND);
    // Either the hosts of the group still reach each other, or each has a firewall of its own.
    let is_partition = rng.chance(0.7);
    for (at, is_closed) in [(start, true), (end, false)] {
        for &host in &group {
            let side = if is_closed { FIREWALLED } else { 0 };
            cluster.at(
                at,
                if is_partition {
                    Fault::Partition(vec![host], side)
                } else {
                    Fault::MeshClosed(host, is_closed)
                },
            );
        }
    }
    let outage = rng.chance(0.5).then(|| {
        (
            start - SECOND + rng.below(10 * SECOND),
            SECOND + rng.below(15 * SECOND),
        )
    });
    if let Some((at, length)) = outage {
        cluster.at(at.max(SETTLED), Fault::Api(false));
        cluster.at(at.max(SETTLED) + length, Fault::Api(true));
    }
    cluster.run(end + 10 * SECOND);
    run_until_undone(&mut cluster, end + 300 * SECOND, |_| {});
    let case = format!("{group:?} of {nodes}, partition: {is_partition}, API outage: {outage:?}");
    assert_eq!(cluster.api().deletions(), [], "{case}");
    // A firewall between a large group and a few other hosts is the same as one around those few.
    let are_others_few = is_partition && (nodes as usize - size) * 3 <= nodes as usize;
    let safe = (0..nodes).filter(|host| !are_others_few || group.contains(host));
    let handed_over: usize = writes(&cluster, safe)
        .iter()
        .map(|writes| writes.handed_over)
        .sum();
    assert!(
        size * 3 <= nodes as usize || handed_over == 0,
        "{handed_over} pods were handed over: {case}"
    );
}

#[test]
#[ignore = "required: .ci/run"]
fn firewall_costs_no_pod_and_beyond_a_third_no_handover() {
    seeds::each(24, |seed| check_random_firewall(seed, |nodes| nodes / 2));
    seeds::each(8, |seed| check_random_firewall(100 + seed, |nodes| nodes));
}

/// A firewall lasts for 37 s on average.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn hour_of_firewalls_costs_no_pod() {
    seeds::each(104, |seed| check_random_firewall(1_000 + seed, |nodes| nodes / 2));
    seeds::each(40, |seed| check_random_firewall(2_000 + seed, |nodes| nodes));
}
