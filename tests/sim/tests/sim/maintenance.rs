//! Reboots, shutdowns and scale-downs, with real verdicts.

use std::time::Duration;

use detector_controller::Force;
use detector_core::identity::IncidentId;
use detector_core::message::GoodbyeReason;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Node, OwnTaint, Taint};
use detector_sim::api::{Controller, DISKS, Volume, Workload};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::scenario::{SETTLED, assert_keeps_pods, run_until_undone, settled};
use detector_sim::seeds;

fn setup(seed: u64, nodes: u32) -> Setup {
    Setup {
        replicas: Some(2 * nodes as usize),
        ..Setup::with_separate_stewards(seed, nodes)
    }
}

/// Causes these faults now, and lets this time pass.
fn cause(cluster: &mut Cluster, faults: impl IntoIterator<Item = Fault>, time: u64) {
    let now = cluster.world().now();
    for fault in faults {
        cluster.at(now, fault);
    }
    cluster.run(now + time);
}

fn shut_down(cluster: &mut Cluster, host: u32, reason: GoodbyeReason) {
    cause(cluster, [Fault::Goodbye(host, reason)], 500 * MS);
    cause(cluster, [Fault::Crash(host)], 2 * SECOND);
}

#[track_caller]
fn assert_undone_within(cluster: &mut Cluster, seconds: u64) {
    run_until_undone(cluster, cluster.world().now() + seconds * SECOND, |_| {});
}

fn tainted(cluster: &Cluster) -> Vec<&str> {
    let tainted = cluster
        .api()
        .nodes()
        .filter(|node| node.own_taint(OwnTaint::Dead).is_some());
    tainted.map(|node| node.name.as_str()).collect()
}

fn taint_for_removal(node: &mut Node) {
    node.taints.push(Taint {
        key: "ToBeDeletedByClusterAutoscaler".into(),
        value: None,
        effect: "NoSchedule".into(),
        time_added: None,
    });
}

#[test]
fn rolling_reboot_leaves_nothing_although_no_agent_returns() {
    seeds::each(2, |seed| {
        let mut cluster = settled(setup(seed, 5), 0.0);
        for host in 0..5 {
            shut_down(&mut cluster, host, GoodbyeReason::Reboot);
            assert!(host > 1 || tainted(&cluster) == [format!("n{host}")]);
            cause(&mut cluster, [Fault::BootWithoutAgent(host)], SECOND);
            assert_undone_within(&mut cluster, 34);
        }
        cause(&mut cluster, [], 120 * SECOND);
        assert!(
            cluster
                .results()
                .alarms
                .iter()
                .any(|alarm| alarm.contains("check its agent"))
        );
        cause(&mut cluster, (0..5).map(Fault::StartAgent), 10 * SECOND);
        cause(&mut cluster, [Fault::Crash(2)], SECOND);
        assert_eq!(tainted(&cluster), ["n2"], "the late agents protect their hosts");
    });
}

#[test]
fn flapping_host_without_an_agent_waits_for_its_recovery_time() {
    seeds::each(1, |seed| {
        let mut cluster = settled(setup(seed, 5), 0.0);
        for _ in 0..4 {
            cause(&mut cluster, [Fault::Pause(2, 500 * MS)], 3 * SECOND);
        }
        cause(&mut cluster, [Fault::Crash(2)], 2 * SECOND);
        // The fifth death needs 16 times 4 s.
        cause(&mut cluster, [Fault::BootWithoutAgent(2)], 63 * SECOND);
        assert_eq!(tainted(&cluster), ["n2"]);
        assert_undone_within(&mut cluster, 10);
    });
}

#[test]
fn planned_reboots_do_not_lengthen_the_recovery() {
    seeds::each(1, |seed| {
        let mut cluster = settled(setup(seed, 5), 0.0);
        for nth in 1..=6 {
            shut_down(&mut cluster, 2, GoodbyeReason::Reboot);
            assert_eq!(tainted(&cluster), ["n2"]);
            cause(&mut cluster, [Fault::Boot(2)], 10 * SECOND);
            assert!(tainted(&cluster).is_empty(), "reboot {nth}");
        }
    });
}

#[test]
fn cluster_recovers_from_a_cold_start_without_its_last_node() {
    seeds::each(1, |seed| {
        for boot in [Fault::Boot, Fault::BootWithoutAgent] {
            let mut cluster = settled(setup(seed, 4), 0.0);
            for host in 0..4 {
                shut_down(&mut cluster, host, GoodbyeReason::PowerOff);
            }
            cause(&mut cluster, (0..3).map(Fault::KillSteward), 60 * SECOND);
            assert_eq!(tainted(&cluster), [""; 0]);
            // Older stewards leave their taints.
            let taint = |node: &mut Node| node.taints = OwnTaint::Dead.add_to(&node.taints, IncidentId(1));
            cause(
                &mut cluster,
                (0..4).map(|host| Fault::ChangeNode(host, taint)),
                SECOND,
            );
            cause(
                &mut cluster,
                (0..3).map(boot).chain((0..3).map(Fault::StartSteward)),
                33 * SECOND,
            );
            assert_eq!(tainted(&cluster), [""; 0]);
            let closed = cluster.api().nodes().filter(|node| !node.taints.is_empty());
            assert!(
                closed.map(|node| &node.name).eq(["n3"]),
                "Kubernetes keeps pods off the last node"
            );
            assert!(cluster.api().serving("web") >= 8);
        }
    });
}

#[test]
fn shutdown_that_the_kubelet_reports_and_cancels_is_undone() {
    seeds::each(2, |seed| {
        let mut cluster = settled(setup(seed, 5), 0.0);
        let pods = cluster.api().pods_of_node("n2");
        cause(
            &mut cluster,
            [Fault::ChangeNode(2, |node| {
                (node.reports_shutdown, node.is_not_ready) = (true, true);
            })],
            200 * MS,
        );
        assert_eq!(cluster.results().last_verdict(0, 2), Some(Verdict::Leaving));
        // The kubelet overwrites the marks within 10 s.
        for tenth in 1..=300 {
            cluster.run(SETTLED + 200 * MS + tenth * 100 * MS);
            let serves = |cluster: &Cluster| {
                cluster
                    .api()
                    .ready_endpoints("web")
                    .any(|endpoint| endpoint.node == "n2")
            };
            if serves(&cluster) {
                cause(&mut cluster, [], 50 * MS);
                assert!(!serves(&cluster), "after {tenth}00 ms");
            }
        }
        assert_eq!(
            cluster
                .api()
                .pods()
                .filter(|pod| pod.ready && pod.node != "n2")
                .count(),
            10
        );
        cause(
            &mut cluster,
            [Fault::ChangeNode(2, |node| {
                (node.reports_shutdown, node.is_not_ready) = (false, false);
            })],
            SECOND,
        );
        assert_undone_within(&mut cluster, 40);
        assert_keeps_pods(&cluster, &pods);
    });
}

#[test]
fn host_that_stays_ready_loses_all_of_ours_after_five_minutes() {
    seeds::each(1, |seed| {
        for fault in [
            Fault::Goodbye(2, GoodbyeReason::Reboot),
            Fault::Partition(vec![2], detector_sim::network::FIREWALLED),
        ] {
            let mut cluster = settled(setup(seed, 3), 0.0);
            let is_firewall = matches!(fault, Fault::Partition(..));
            cause(&mut cluster, is_firewall.then_some(Fault::KillAgent(2)), 0);
            cause(&mut cluster, [fault], 100 * MS);
            cause(&mut cluster, [Fault::KillAgent(2)], 290 * SECOND);
            assert_eq!(tainted(&cluster), ["n2"]);
            assert_undone_within(&mut cluster, 70);
            // The verdict becomes `Degraded` in these seconds.
            cause(&mut cluster, [], 10 * SECOND);
            let writes = cluster.api().writes();
            cause(&mut cluster, [], 30 * SECOND);
            assert_eq!(cluster.api().writes(), writes);
        }
    });
}

#[test]
#[ignore = "required: .ci/run"]
fn rest_of_the_cluster_is_protected_after_half_of_it_was_removed() {
    seeds::each(1, |seed| {
        for nodes in [6, 20] {
            let workload = Workload {
                hosts: &[0, 1],
                ..Workload::new("shop", 2)
            };
            let setup = Setup {
                replicas: Some(1),
                other_workloads: vec![workload],
                ..setup(seed, nodes)
            };
            let (mut cluster, removed) = (settled(setup, 0.0), nodes / 2..nodes);
            cause(
                &mut cluster,
                removed
                    .clone()
                    .map(|host| Fault::ChangeNode(host, taint_for_removal)),
                SECOND,
            );
            cause(&mut cluster, removed.clone().map(Fault::Crash), 5 * SECOND);
            assert!(tainted(&cluster).is_empty(), "so far, this is a storm");
            cause(&mut cluster, [], 75 * SECOND);
            let mut observers = (0..removed.start).flat_map(|host| cluster.observers_of(host));
            assert!(observers.all(|observer| !removed.contains(&observer)));
            cause(&mut cluster, [Fault::Crash(1)], 3 * SECOND);
            assert!(tainted(&cluster).contains(&"n1"), "{nodes}");
            assert_eq!(cluster.api().serving("shop"), 2);
            // A machine was only stopped.
            cause(&mut cluster, [Fault::Boot(removed.start)], 20 * SECOND);
            assert_eq!(
                cluster.results().last_verdict(0, removed.start),
                Some(Verdict::Alive)
            );
        }
    });
}

#[test]
fn database_moves_off_a_node_that_has_left_with_many_others() {
    seeds::each(1, |seed| {
        let database = Workload {
            controller: Controller::StatefulSet,
            hosts: &[5],
            volume: Some(Volume::ExclusiveClaim),
            ..Workload::new("db", 1)
        };
        let force = Force {
            after: Duration::from_millis(3_500),
            drivers: vec![DISKS.to_owned()],
            ..Force::default()
        };
        let mut cluster = settled(
            Setup {
                other_workloads: vec![database],
                force: Some(force),
                ..setup(seed, 6)
            },
            0.0,
        );
        cause(
            &mut cluster,
            (3..6).map(|host| Fault::ChangeNode(host, taint_for_removal)),
            SECOND,
        );
        cause(&mut cluster, (3..6).map(Fault::Crash), 35 * SECOND);
        assert_eq!(cluster.api().forced(), []);
        cause(&mut cluster, [], 55 * SECOND);
        assert_eq!(cluster.api().serving("db"), 1);
    });
}
