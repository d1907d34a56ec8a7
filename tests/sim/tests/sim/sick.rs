//! The option `evacuate` with links that lose packets. Only a host whose own link is bad loses its pods.

use detector_k8s::objects::OwnTaint;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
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
