//! Firewalls drop the packets to the sockets of the mesh, but the kernels still send echoes. Stewards report
//! this, and do nothing else.

use detector_core::verdict::{Cause, Verdict};
use detector_k8s::objects::OwnTaint;
use detector_sim::cluster::{Cluster, Fault, SECOND, Setup};
use detector_sim::network::ProcessId;
use detector_sim::scenario::{SETTLED, assert_none_dead_or_deaf, settled};
use detector_sim::seeds;

const VICTIM: u32 = 8;
/// Time until a closed port is reported: ten requests without an answer, the next report of heard subjects,
/// and the steward's next check of each member.
const REPORT_TIME: u64 = 13 * SECOND;

/// A cluster whose stewards run on separate hosts, with this packet loss.
fn cluster(seed: u64, nodes: u32, loss: f64) -> Cluster {
    let setup = Setup {
        replicas: Some(18),
        ..Setup::with_separate_stewards(seed, nodes)
    };
    settled(setup, loss)
}

/// The hosts that were reported to have lost their control path, each with the steward that reported it.
fn reported(cluster: &Cluster) -> Vec<(u32, usize)> {
    let degraded = cluster.results().with_verdict(Verdict::Degraded);
    let mut reported: Vec<_> = degraded
        .filter(|record| record.causes.iter().any(|cause| cause == Cause::ControlPath))
        .map(|record| (record.subject, record.steward))
        .collect();
    reported.sort_unstable();
    reported
}

fn by_each_steward(subject: u32) -> Vec<(u32, usize)> {
    (0..3).map(|steward| (subject, steward)).collect()
}

fn assert_only_reports(cluster: &Cluster) {
    assert_eq!(cluster.api().deletions(), []);
    let mut nodes = cluster.api().nodes();
    assert!(nodes.all(|node| node.taints.is_empty()));
    assert_none_dead_or_deaf(cluster);
}

#[test]
fn each_steward_reports_only_the_host_with_the_closed_port() {
    seeds::each(2, |seed| {
        for nodes in [3, 9, 30] {
            let victim = VICTIM.min(nodes - 1);
            let mut cluster = cluster(seed, nodes, 0.0);
            cluster.at(SETTLED, Fault::InputClosed(victim, true));
            cluster.run(SETTLED + REPORT_TIME);
            assert_eq!(reported(&cluster), by_each_steward(victim), "{nodes} nodes");
            let name = format!("n{victim}");
            let reason =
                |cluster: &Cluster| cluster.api().node(&name).and_then(|node| node.reachable.clone());
            cluster.run(SETTLED + REPORT_TIME + 5 * SECOND);
            assert_eq!(reason(&cluster).as_deref(), Some("Degraded"));
            cluster.at(
                SETTLED + REPORT_TIME + 5 * SECOND,
                Fault::InputClosed(victim, false),
            );
            cluster.run(SETTLED + REPORT_TIME + 15 * SECOND);
            assert_eq!(cluster.results().last_verdict(0, victim), Some(Verdict::Alive));
            assert_eq!(reason(&cluster).as_deref(), Some("Heard"));
            assert_only_reports(&cluster);
        }
    });
}

/// A firewall rule on all hosts. Each steward reports each host.
#[test]
fn each_host_is_reported_when_all_ports_are_closed() {
    seeds::each(1, |seed| {
        let mut cluster = cluster(seed, 9, 0.0);
        for host in 0..9 {
            cluster.at(SETTLED, Fault::InputClosed(host, true));
        }
        cluster.run(SETTLED + 60 * SECOND);
        let everybody: Vec<_> = (0..9).flat_map(by_each_steward).collect();
        assert_eq!(reported(&cluster), everybody);
        assert_only_reports(&cluster);
    });
}

/// A host dies while a port is closed: this host or another one. The death is found as fast as always, and
/// once by each steward.
#[test]
fn death_is_found_in_time_when_a_port_is_closed() {
    seeds::each(2, |seed| {
        for victim in [VICTIM, 2] {
            let mut cluster = cluster(seed, 9, 0.0);
            let died = SETTLED + REPORT_TIME;
            cluster.at(SETTLED, Fault::InputClosed(VICTIM, true));
            cluster.at(died, Fault::Crash(victim));
            cluster.run(died + SECOND);
            let found = cluster.results().dead_after(victim, died);
            assert!(
                found.is_some_and(|after| (100..170).contains(&after)),
                "{victim}: found after {found:?} ms"
            );
            assert_eq!(cluster.results().dead_count(), 3);
            assert_eq!(cluster.results().mistaken_count(), 0);
        }
    });
}

#[test]
fn packet_loss_is_not_reported_as_a_closed_port() {
    seeds::each(8, |seed| {
        for nodes in seeds::cases([4, 9]) {
            let mut lossy = cluster(seed, nodes, 0.3);
            lossy.run(SETTLED + 30 * SECOND);
            assert_eq!(reported(&lossy), [], "{nodes} nodes");
        }
    });
}

#[test]
fn stopped_agents_are_not_reported_as_closed_ports() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 9, 0.0);
        cluster.at(SETTLED, Fault::StopProcess(ProcessId::agent(VICTIM), 20 * SECOND));
        cluster.at(SETTLED + 30 * SECOND, Fault::Pause(VICTIM, 20 * SECOND));
        cluster.at(SETTLED + 30 * SECOND, Fault::KillAgent(2));
        cluster.at(SETTLED + 50 * SECOND, Fault::StartAgent(2));
        cluster.at(
            SETTLED + 70 * SECOND,
            Fault::StopProcess(
                ProcessId {
                    host: 9,
                    port: detector_sim::network::Port::Steward,
                },
                20 * SECOND,
            ),
        );
        cluster.run(SETTLED + 110 * SECOND);
        assert_eq!(reported(&cluster), []);
        let degraded = cluster.results().with_verdict(Verdict::Degraded).count();
        assert!(
            degraded >= 6,
            "each steward reports that both agents are down: {degraded}"
        );
        assert!(
            cluster
                .api()
                .nodes()
                .all(|node| node.own_taint(OwnTaint::Degraded).is_none())
        );
    });
}
