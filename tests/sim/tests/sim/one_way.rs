//! Packet loss in one direction. A host that is heard is not dead. A host that hears nobody cannot serve
//! clients.

use detector_core::verdict::Verdict;
use detector_k8s::objects::OwnTaint;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::network::Rule;
use detector_sim::scenario::{SETTLED, assert_none_dead, assert_none_dead_or_deaf, settled};
use detector_sim::seeds;

const VICTIM: u32 = 2;

/// A cluster whose stewards run on separate hosts, with this packet loss.
fn cluster(seed: u64, nodes: u32, loss: f64) -> Cluster {
    let setup = Setup {
        replicas: Some(18),
        ..Setup::with_separate_stewards(seed, nodes)
    };
    settled(setup, loss)
}

/// The hosts that each steward declared `Deaf`: host, steward, and time since [`SETTLED`] in milliseconds.
fn deaf(cluster: &Cluster) -> Vec<(u32, usize, u64)> {
    let mut deaf: Vec<_> = cluster
        .results()
        .with_verdict(Verdict::Deaf)
        .map(|record| (record.subject, record.steward, (record.at - SETTLED) / MS))
        .collect();
    deaf.sort_unstable();
    deaf
}

fn is_tainted(cluster: &Cluster, host: u32) -> bool {
    let node = cluster.api().node(&format!("n{host}")).expect("a node");
    node.own_taint(OwnTaint::Dead).is_some()
}

/// All packets between one host and half of the others are lost, in one direction only.
#[test]
fn host_is_partial_when_some_links_lose_one_direction() {
    seeds::each(3, |seed| {
        for towards in [true, false] {
            let mut cluster = settled(Setup::new(seed, 9), 0.0);
            for other in 4..8 {
                let (from, to) = if towards { (other, 8) } else { (8, other) };
                cluster.at(SETTLED, Fault::LinkRule(from, to, Rule { loss: 1.0, delay: 0 }));
            }
            cluster.run(SETTLED + 4 * SECOND);
            assert_none_dead_or_deaf(&cluster);
            let partial = cluster
                .results()
                .with_verdict(Verdict::Partial)
                .any(|record| record.subject == 8);
            assert!(partial, "the host must be `Partial`");
        }
    });
}

/// All packets that the host sends are lost: its echoes and its own messages. So it is silent for all others,
/// and its `Dead` is mistaken.
#[test]
fn host_is_dead_when_all_its_packets_are_lost() {
    seeds::each(2, |seed| {
        let mut cluster = settled(Setup::new(seed, 9), 0.0);
        cluster.at(SETTLED, Fault::HostLoss(8, 1.0, 0.0));
        cluster.at(SETTLED + 3 * SECOND, Fault::HostLoss(8, 0.0, 0.0));
        cluster.run(SETTLED + 14 * SECOND);
        assert!(cluster.results().first_dead(8, SETTLED).is_some());
        assert_eq!(cluster.results().mistaken_count(), cluster.results().dead_count());
        for steward in 0..3 {
            assert_eq!(
                cluster.results().last_verdict(steward, 8),
                Some(Verdict::Alive),
                "undone"
            );
        }
    });
}

/// The host receives nothing, not even from the API server, but its packets arrive. It gets no clients and no
/// new pods, but its running pods stay. The fault lasts longer than the observers probe without a rest.
#[test]
fn host_is_deaf_until_it_receives_packets_again() {
    seeds::each(1, |seed| {
        for (nodes, loss) in seeds::cases([(9, 0.0), (3, 0.0), (9, 0.2), (30, 0.0)]) {
            let mut cluster = cluster(seed, nodes, loss);
            let back = SETTLED + 45 * SECOND;
            cluster.at(SETTLED, Fault::HostLoss(VICTIM, 0.0, 1.0));
            cluster.at(back, Fault::HostLoss(VICTIM, 0.0, 0.0));
            cluster.run(SETTLED + 2 * SECOND);
            assert!(
                is_tainted(&cluster, VICTIM),
                "{nodes} nodes: {:?}",
                deaf(&cluster)
            );
            cluster.run(back);
            assert_none_dead(&cluster);
            assert!(is_tainted(&cluster, VICTIM));
            let verdicts = deaf(&cluster);
            let by: Vec<_> = verdicts
                .iter()
                .map(|(subject, steward, _)| (*subject, *steward))
                .collect();
            assert_eq!(
                by,
                [(VICTIM, 0), (VICTIM, 1), (VICTIM, 2)],
                "{nodes} nodes: each steward reports it once"
            );
            let late = verdicts
                .iter()
                .find(|(.., after)| !(1_000..1_500).contains(after));
            assert_eq!(late, None, "{nodes} nodes");
            cluster.run(back + 20 * SECOND);
            assert_eq!(cluster.results().last_verdict(0, VICTIM), Some(Verdict::Alive));
            assert!(!is_tainted(&cluster, VICTIM));
            assert_eq!(cluster.api().deletions(), []);
        }
    });
}

/// A short fault, a pause, and a return after a cut. Each time, the host is heard a moment before its echoes
/// arrive.
#[test]
fn returning_host_is_not_deaf() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 9, 0.0);
        cluster.at(SETTLED, Fault::HostLoss(VICTIM, 0.0, 1.0));
        cluster.at(SETTLED + 900 * MS, Fault::HostLoss(VICTIM, 0.0, 0.0));
        cluster.at(SETTLED + 5 * SECOND, Fault::Pause(VICTIM, 3 * SECOND));
        cluster.at(SETTLED + 15 * SECOND, Fault::CutUplink(VICTIM, true));
        cluster.at(SETTLED + 25 * SECOND, Fault::CutUplink(VICTIM, false));
        cluster.run(SETTLED + 40 * SECOND);
        assert_eq!(deaf(&cluster), []);
    });
}

/// More than a third of the hosts at once. The cause is then the network, or a new firewall rule on many
/// hosts.
#[test]
fn no_host_is_declared_deaf_during_a_storm() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 9, 0.0);
        for host in 0..4 {
            cluster.at(SETTLED, Fault::HostLoss(host, 0.0, 1.0));
        }
        cluster.run(SETTLED + 15 * SECOND);
        assert_none_dead_or_deaf(&cluster);
    });
}
