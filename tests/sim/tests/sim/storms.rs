//! More than a third of the hosts are silent at once. Stewards then hold every `Dead`, and a verdict that came before the
//! storm was seen costs little.

use detector_core::profile::{MIN_WINDOW, Profile};
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::objects::PodRef;
use detector_sim::api::{Controller, NodeWrites};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::members::name;
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, assert_keeps_pods, run_until_undone, settled};
use detector_sim::seeds;

const NODES: u32 = 30;
const REPLICAS: usize = 60;

/// A write that was sent before the storm was seen arrives within this time.
const IN_FLIGHT: u64 = 5 * MS;

/// Stewards hold each `Dead` while more than a third of the members are silent. This also works if most
/// observers of a silent host are silent themselves. (Just above a third, the first verdict can come before
/// the last silence is counted.)
fn check_storm_guard(cases: &[(u32, usize)]) {
    for (nodes, silent) in cases.iter().copied() {
        seeds::each(2, |seed| {
            let mut cluster = settled(Setup::new(seed, nodes), 0.0);
            let mut rng = Rng::new(seed, 1);
            // The stewards run on the first three hosts.
            let victims = rng.choose(silent, nodes - 3);
            for victim in victims.into_iter().map(|host| host + 3) {
                cluster.at(SETTLED, Fault::CutUplink(victim, true));
                cluster.at(SETTLED + 1_500 * MS, Fault::CutUplink(victim, false));
            }
            cluster.run(SETTLED + 4 * SECOND);
            let dead = cluster.results().with_verdict(Verdict::Dead).next();
            assert!(
                dead.is_none(),
                "{silent} of {nodes} hosts are silent, so each `Dead` must be held: {dead:?}"
            );
            let is_reported = cluster
                .results()
                .holds
                .iter()
                .any(|(_, _, hold)| *hold == Some(Hold::Storm));
            assert!(
                is_reported,
                "{silent} of {nodes} hosts are silent: the hold must be reported"
            );
        });
    }
}

#[test]
fn dead_is_held_when_more_than_a_third_are_silent() {
    check_storm_guard(&[(9, 4), (30, 11), (30, 24)]);
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn dead_is_held_in_a_large_cluster_during_a_storm() {
    check_storm_guard(&[(30, 15), (60, 22), (100, 38)]);
}

/// A cluster, and `count` of its hosts without a steward. The silence of their kubelets ends no hold.
fn cluster(seed: u64, profile: Profile, controller: Controller, count: usize) -> (Cluster, Vec<u32>) {
    let setup = Setup {
        profile,
        controller,
        replicas: Some(REPLICAS),
        holds_storms: true,
        ..Setup::new(seed, NODES)
    };
    let hosts = Rng::new(seed, 1).choose(count, NODES - 3);
    (settled(setup, 0.0), hosts.iter().map(|host| host + 3).collect())
}

fn pods(cluster: &Cluster) -> Vec<PodRef> {
    cluster.api().pods().map(|pod| pod.id.clone()).collect()
}

fn writes(cluster: &Cluster, hosts: &[u32]) -> Vec<NodeWrites> {
    hosts
        .iter()
        .map(|host| cluster.api().node_writes(&name(*host)))
        .collect()
}

/// Runs until each steward has seen the storm, and the writes from before have arrived.
fn run_until_held(cluster: &mut Cluster) {
    let is_held = |cluster: &Cluster, steward| {
        let mut holds = cluster.results().holds.iter();
        holds.any(|(at, by, hold)| *at > SETTLED && *by == steward && *hold == Some(Hold::Storm))
    };
    let limit = cluster.world().now() + 400 * MS;
    while !(0..3).all(|steward| is_held(cluster, steward)) {
        assert!(cluster.world().now() < limit, "the storm is not seen");
        cluster.run(cluster.world().now() + MS);
    }
    cluster.run(cluster.world().now() + IN_FLIGHT);
}

/// With a short window, the first verdicts come before the last silence is counted. They must not end the storm. The rests
/// of the observers must not end it either, and a new steward must see it too.
#[test]
#[ignore = "required: .ci/run"]
fn storm_costs_no_pod_when_verdicts_come_before_it() {
    check_verdicts_before_the_storm(Profile::FAST);
}

#[test]
#[ignore = "required: .ci/run"]
fn storm_costs_no_pod_with_the_shortest_window() {
    check_verdicts_before_the_storm(Profile::with_window(MIN_WINDOW).expect("a window"));
}

fn check_verdicts_before_the_storm(profile: Profile) {
    seeds::each(16, |seed| {
        let controller = if seed.is_multiple_of(2) {
            Controller::MovedEarly
        } else {
            Controller::Deployment
        };
        let (mut cluster, far) = cluster(seed, profile, controller, 11);
        let before = pods(&cluster);
        for host in &far {
            cluster.at(SETTLED, Fault::CutUplink(*host, true));
            cluster.at(SETTLED + 17 * SECOND, Fault::CutUplink(*host, false));
        }
        run_until_held(&mut cluster);
        let early = writes(&cluster, &far);
        // A taint needs no place in the budget, so each early verdict can cause one. All else waits for the other suspects.
        for (host, writes) in far.iter().zip(&early) {
            let was_dead = cluster.results().first_dead(*host, SETTLED).is_some();
            let only_taint = NodeWrites {
                taints: writes.taints.min(was_dead.into()),
                ..NodeWrites::default()
            };
            assert_eq!(*writes, only_taint, "host {host}");
        }
        cluster.run(SETTLED + 13 * SECOND);
        let holds = cluster.results().holds.iter();
        let mut late_changes = holds.filter(|(at, ..)| *at > SETTLED + SECOND);
        assert_eq!(late_changes.next(), None, "the hold lasts");
        cluster.at(SETTLED + 13 * SECOND + MS, Fault::KillSteward(0));
        cluster.at(SETTLED + 13_100 * MS, Fault::StartSteward(0));
        cluster.run(SETTLED + 17 * SECOND);
        assert_eq!(writes(&cluster, &far), early, "writes during the storm");
        cluster.run(SETTLED + 35 * SECOND);
        assert!(cluster.api().nodes().all(|node| node.taints.is_empty()));
        assert_keeps_pods(&cluster, &before);
        assert_eq!(cluster.api().deletions(), []);
    });
}

/// A fault spreads. Its first hosts are handed over before it is a storm, and are heard again while the storm still lasts.
#[test]
fn storm_stops_the_writes_and_each_host_recovers_when_it_is_heard() {
    seeds::each(8, |seed| {
        let (mut cluster, mut far) = cluster(seed, Profile::LAN, Controller::Deployment, 14);
        // The budget of a zone has one place, so the first two hosts are in different zones.
        let zones = Setup::new(seed, NODES).zones;
        let zone = far.first().map(|host| host % zones);
        let in_other_zone = far.iter().position(|host| Some(host % zones) != zone);
        far.swap(1, in_other_zone.unwrap_or(1));
        let (first, others) = far.split_at(2);
        let before = pods(&cluster);
        let spreads = SETTLED + (170 + Rng::new(seed, 2).below(600)) * MS;
        for (hosts, at) in [(first, SETTLED), (others, spreads)] {
            for host in hosts {
                cluster.at(at, Fault::CutUplink(*host, true));
            }
        }
        cluster.run(spreads);
        run_until_held(&mut cluster);
        let early = writes(&cluster, &far);
        let (of_first, of_others) = early.split_at(first.len());
        assert!(of_first.iter().all(|writes| writes.handed_over == 2), "{early:?}");
        assert!(
            of_others.iter().all(|writes| *writes == NodeWrites::default()),
            "{early:?}"
        );
        let heard = SETTLED + 12 * SECOND;
        cluster.run(heard);
        assert_eq!(writes(&cluster, &far), early, "writes during the storm");

        for host in first {
            cluster.at(heard, Fault::CutUplink(*host, false));
        }
        cluster.run(heard + SECOND);
        for node in first.iter().copied().map(name) {
            let serving = cluster.api().ready_endpoints("web");
            let serving =
                serving.filter(|endpoint| endpoint.node == node && cluster.may_connect(0, endpoint));
            assert_eq!(serving.count(), 2, "{node}, 1 s after it was heard");
        }
        assert_eq!(writes(&cluster, others), of_others, "writes during the storm");

        for host in others {
            cluster.at(heard + 2 * SECOND, Fault::CutUplink(*host, false));
        }
        run_until_undone(&mut cluster, heard + 40 * SECOND, |cluster| {
            assert_keeps_pods(cluster, &before);
        });
        assert_eq!(cluster.api().serving("web"), REPLICAS);
        assert_eq!(writes(&cluster, others), of_others, "writes after the storm");
    });
}
