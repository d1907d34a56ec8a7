//! The option `evacuate` with links that lose packets, and with pods that cannot be reached. Only the host that is at fault loses
//! its pods.

use detector_k8s::objects::OwnTaint;
use detector_sim::cluster::{Cluster, Fault, MS, PodReach, SECOND, Setup};
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const VICTIM: u32 = 3;

fn cluster(seed: u64, nodes: u32, loss: f64) -> Cluster {
    let setup = Setup {
        replicas: Some(nodes as usize * 2),
        evacuates: true,
        ..Setup::new(seed, nodes)
    };
    settled(setup, loss)
}

fn evacuated(cluster: &Cluster) -> Vec<&str> {
    let nodes = cluster.api().nodes();
    let nodes = nodes.filter(|node| node.own_taint(OwnTaint::Evacuation).is_some());
    nodes.map(|node| node.name.as_str()).collect()
}

/// The time from now until this holds, in ms. None: it does not within this number of seconds.
fn time_until(cluster: &mut Cluster, seconds: u64, holds: impl Fn(&Cluster) -> bool) -> Option<u64> {
    let start = cluster.world().now();
    (1..=seconds * 10).map(|tenths| tenths * 100).find(|ms| {
        cluster.run(start + ms * MS);
        holds(cluster)
    })
}

#[test]
fn host_with_a_lossy_link_is_evacuated_and_recovers() {
    for (nodes, out, into) in [(4, 0.3, 0.0), (9, 0.0, 0.3), (9, 0.3, 0.3)] {
        seeds::each(2, |seed| {
            let mut cluster = cluster(seed, nodes, 0.002);
            cluster.at(SETTLED, Fault::HostLoss(VICTIM, out, into));
            let tainted = time_until(&mut cluster, 9, |cluster| evacuated(cluster) == ["n3"]);
            assert!(tainted > Some(3_000), "{nodes} nodes: {tainted:?}");
            let is_out = |cluster: &Cluster| {
                let (ready, on_victim) = (cluster.api().endpoints("web").0, cluster.api().pods_of_node("n3"));
                assert!(
                    ready >= nodes as usize * 2,
                    "a pod has gone before its replacement came"
                );
                on_victim.is_empty()
            };
            assert!(time_until(&mut cluster, 40, is_out).is_some());
            assert_eq!(evacuated(&cluster), ["n3"]);
            cluster.at(cluster.world().now(), Fault::HostLoss(VICTIM, 0.0, 0.0));
            assert!(time_until(&mut cluster, 25, |cluster| evacuated(cluster).is_empty()).is_some());
        });
    }
}

fn assert_none_evacuated(cluster: &mut Cluster, seconds: u64) {
    let found = time_until(cluster, seconds, |cluster| !evacuated(cluster).is_empty());
    assert_eq!(found, None, "{:?}", evacuated(cluster));
}

#[test]
fn loss_everywhere_evacuates_nobody() {
    for loss in [0.02, 0.15] {
        seeds::each(1, |seed| {
            for nodes in [4, 9] {
                assert_none_evacuated(&mut cluster(seed, nodes, loss), 30);
            }
        });
    }
}

#[test]
fn pause_and_burst_of_loss_evacuate_nobody() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 9, 0.002);
        cluster.at(SETTLED, Fault::CutUplink(VICTIM, true));
        cluster.at(SETTLED + 450 * MS, Fault::CutUplink(VICTIM, false));
        cluster.at(SETTLED, Fault::HostLoss(VICTIM + 1, 0.5, 0.0));
        cluster.at(SETTLED + 2 * SECOND, Fault::HostLoss(VICTIM + 1, 0.0, 0.0));
        assert_none_evacuated(&mut cluster, 15);
    });
}

/// A cluster in which each observer has reached the pods of each host.
fn pinged_cluster(seed: u64, nodes: u32, loss: f64) -> Cluster {
    let mut cluster = cluster(seed, nodes, loss);
    cluster.run(SETTLED + 12 * SECOND);
    cluster
}

fn set_reach(cluster: &mut Cluster, after: u64, host: u32, reach: PodReach) {
    cluster.at(cluster.world().now() + after, Fault::PodReach(host, reach));
}

#[test]
fn host_that_alone_reaches_its_pods_is_evacuated_until_its_agent_restarts() {
    for nodes in [4, 9] {
        seeds::each(2, |seed| {
            let mut cluster = pinged_cluster(seed, nodes, 0.0);
            set_reach(&mut cluster, 0, VICTIM, PodReach::OwnHost);
            let tainted = time_until(&mut cluster, 6, |cluster| evacuated(cluster) == ["n3"]);
            assert!(tainted > Some(4_000), "{nodes} nodes: {tainted:?}");
            let is_empty = |cluster: &Cluster| cluster.api().pods_of_node("n3").is_empty();
            assert!(time_until(&mut cluster, 40, is_empty).is_some());
            // No pod is left to ping, and a new steward has not seen the fault.
            let now = cluster.world().now();
            cluster.at(now, Fault::KillSteward(0));
            cluster.at(now + SECOND, Fault::StartSteward(0));
            assert_eq!(
                time_until(&mut cluster, 25, |cluster| evacuated(cluster) != ["n3"]),
                None
            );
            let now = cluster.world().now();
            cluster.at(now, Fault::KillAgent(VICTIM));
            cluster.at(now + SECOND, Fault::StartAgent(VICTIM));
            assert!(time_until(&mut cluster, 25, |cluster| evacuated(cluster).is_empty()).is_some());
        });
    }
}

#[test]
fn new_policy_and_overloaded_pods_evacuate_nobody() {
    seeds::each(2, |seed| {
        let mut cluster = pinged_cluster(seed, 5, 0.02);
        set_reach(&mut cluster, 0, VICTIM, PodReach::Nobody);
        assert_none_evacuated(&mut cluster, 15);
        // The policy reaches the other hosts 3 s after the first.
        let mut cluster = pinged_cluster(seed, 5, 0.02);
        for host in 0..5 {
            let after = if host == VICTIM { 0 } else { 3 * SECOND };
            set_reach(&mut cluster, after, host, PodReach::OwnHost);
        }
        assert_none_evacuated(&mut cluster, 15);
    });
}

#[test]
fn each_host_gets_one_ping_a_second_and_only_with_the_option() {
    let pings_in_ten_seconds = |cluster: &mut Cluster| {
        let before = cluster.results().pod_pings.len();
        cluster.run(cluster.world().now() + 10 * SECOND);
        let pings = cluster.results().pod_pings.iter().skip(before);
        Vec::from_iter((0..9).map(|host| pings.clone().filter(|to| **to == host).count()))
    };
    let mut cluster = pinged_cluster(1, 9, 0.0);
    assert_eq!(pings_in_ten_seconds(&mut cluster), [10; 9]);
    cluster.at(cluster.world().now(), Fault::KillSteward(0));
    cluster.run(cluster.world().now() + 5 * SECOND);
    assert_eq!(
        pings_in_ten_seconds(&mut cluster),
        [10; 9],
        "two stewards share them"
    );
    let setup = Setup {
        replicas: Some(18),
        ..Setup::new(1, 9)
    };
    assert_eq!(pings_in_ten_seconds(&mut settled(setup, 0.0)), [0; 9]);
}
