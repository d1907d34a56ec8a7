//! The observers cannot decide, and the API server is the witness: two nodes, a second death, half of a cluster and more.

use std::time::Duration;

use detector_controller::double::{ApiFault, Effect, Resource};
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Node, Taint};
use detector_sim::api::{NodeWrites, Workload};
use detector_sim::bench::groups::lose;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::members::name;
use detector_sim::network::FIREWALLED;
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, assert_keeps_pods, assert_none_dead, run_until_undone, settled};
use detector_sim::seeds;

/// Two pods of `web` on each node, and the default of `move-after`.
fn setup(seed: u64, nodes: u32) -> Setup {
    Setup {
        replicas: Some(nodes as usize * 2),
        is_never_suspect: true,
        move_after: Duration::from_secs(1),
        ..Setup::new(seed, nodes)
    }
}

/// A time with any phase of the heartbeats and Leases.
fn start(seed: u64) -> u64 {
    SETTLED + Rng::new(seed, 1).below(10 * SECOND)
}

fn assert_untouched(cluster: &Cluster, nodes: u32) {
    let writes = Vec::from_iter((0..nodes).map(|host| cluster.api().node_writes(&name(host))));
    assert_eq!(writes, vec![NodeWrites::default(); nodes as usize]);
}

/// Cuts the power of these hosts, and expects a roll call to replace all their pods.
fn assert_replaced(cluster: &mut Cluster, hosts: &[u32], at: u64) {
    let loss = lose(cluster, hosts, at, 5 * SECOND);
    let is_in = |ms: Option<u64>, range: std::ops::Range<u64>| ms.is_some_and(|ms| range.contains(&ms));
    assert!(
        is_in(loss.verdict_ms, 1_500..1_700)
            && is_in(loss.out_of_services_ms, 0..2_800)
            && is_in(loss.replaced_ms, 0..2_800),
        "{loss:?}"
    );
    assert_eq!((loss.judged, loss.misplaced_pods), (hosts.len(), 0));
}

fn boot(cluster: &mut Cluster, hosts: &[u32]) {
    let now = cluster.world().now();
    for &host in hosts {
        cluster.at(now, Fault::Boot(host));
        if host < 3 {
            cluster.at(now + SECOND, Fault::StartSteward(host as usize));
        }
    }
}

fn reserve(node: &mut Node) {
    node.control_plane = true;
    node.taints.push(Taint {
        key: "node-role.kubernetes.io/control-plane".into(),
        effect: "NoSchedule".into(),
        value: None,
        time_added: None,
    });
}

#[test]
#[ignore = "required: .ci/run"]
fn up_to_half_of_the_hosts_are_replaced_after_a_roll_call() {
    let cases = [
        (2, vec![0]),
        (2, vec![1]),
        (4, vec![0, 3]),
        (5, vec![0, 3]),
        (20, (0..20).step_by(2).collect()),
    ];
    for (nodes, hosts) in cases {
        seeds::each(8, |seed| {
            let mut cluster = settled(
                Setup {
                    zones: 2,
                    ..setup(seed, nodes)
                },
                0.0,
            );
            assert_replaced(&mut cluster, &hosts, start(seed));
            cluster.run(start(seed) + 65 * SECOND);
            assert_eq!(cluster.api().deletions(), []);
            assert_eq!(cluster.results().alarms, [""; 0]);
            boot(&mut cluster, &hosts);
            run_until_undone(&mut cluster, start(seed) + 130 * SECOND, |_| {});
        });
    }
}

#[test]
fn second_death_of_three_is_replaced_after_a_roll_call() {
    seeds::each(16, |seed| {
        let mut cluster = settled(setup(seed, 3), 0.0);
        let (first, second) = ((seed % 3) as u32, ((seed + 1) % 3) as u32);
        let pause = (20 + seed / 3 % 2 * 40) * SECOND;
        lose(&mut cluster, &[first], SETTLED, pause);
        assert_replaced(&mut cluster, &[second], start(seed) + pause);
        boot(&mut cluster, &[first, second]);
        run_until_undone(&mut cluster, start(seed) + 200 * SECOND, |_| {});
    });
}

/// The rebooted observer has never heard the second host, so one observer is left.
#[test]
fn second_death_is_noticed_although_the_first_host_has_rebooted() {
    seeds::each(4, |seed| {
        let released = if seed % 2 == 0 { 0..3 } else { 0..0 };
        let mut cluster = settled(
            Setup {
                released,
                ..setup(seed, 3)
            },
            0.0,
        );
        cluster.at(SETTLED, Fault::Crash(0));
        cluster.at(SETTLED + 8 * SECOND, Fault::Crash(1));
        cluster.run(SETTLED + 9 * SECOND);
        boot(&mut cluster, &[0]);
        cluster.run(SETTLED + 25 * SECOND);
        assert_eq!(cluster.results().last_verdict(2, 1), Some(Verdict::Dead));
        assert_eq!(cluster.api().serving("web"), 6);
    });
}

#[test]
fn hosts_whose_agents_would_not_answer_wait_for_their_leases() {
    seeds::each(4, |seed| {
        let is_crashed = seed % 2 == 0;
        let released = if is_crashed { 0..0 } else { 1..2 };
        let mut cluster = settled(
            Setup {
                released,
                ..setup(seed, 2)
            },
            0.0,
        );
        if is_crashed {
            cluster.at(SETTLED, Fault::KillAgent(1));
        }
        let loss = lose(&mut cluster, &[1], start(seed) + 2 * SECOND, 15 * SECOND);
        assert!(
            loss.verdict_ms >= Some(11_000) && loss.replaced_ms.is_some(),
            "{loss:?}"
        );
    });
}

#[test]
fn hold_storms_allows_no_roll_call() {
    let mut cluster = settled(
        Setup {
            holds_storms: true,
            ..setup(1, 2)
        },
        0.0,
    );
    lose(&mut cluster, &[1], SETTLED, 20 * SECOND);
    assert_untouched(&cluster, 2);
}

#[test]
fn pause_of_one_of_two_hosts_moves_no_pod_before_move_after() {
    seeds::each(8, |seed| {
        let move_after = Duration::from_secs(8);
        let mut cluster = settled(
            Setup {
                move_after,
                ..setup(seed, 2)
            },
            0.0,
        );
        let pods = cluster.api().pods_of_node(&name(1));
        cluster.at(
            start(seed),
            Fault::Pause(1, (500 + Rng::new(seed, 2).below(7_000)) * MS),
        );
        cluster.run(start(seed) + 10 * SECOND);
        run_until_undone(&mut cluster, start(seed) + 60 * SECOND, |_| {});
        assert_keeps_pods(&cluster, &pods);
        assert_eq!(cluster.api().node_writes(&name(1)).handed_over, 0);
        assert_eq!(cluster.api().node_writes(&name(0)), NodeWrites::default());
    });
}

/// `web`, and workloads of a single pod, of which one is on each host.
fn with_single_pods(seed: u64, nodes: u32) -> (Setup, Vec<&'static str>) {
    let names = vec!["a", "b", "c", "d", "e"];
    let hosts: [&[u32]; 5] = [&[0], &[1], &[2], &[3], &[4]];
    let single = |(name, hosts): (&&'static str, &'static [u32])| Workload {
        hosts,
        ..Workload::new(name, 1)
    };
    let other_workloads = names.iter().zip(hosts).map(single).collect();
    (
        Setup {
            other_workloads,
            ..setup(seed, nodes)
        },
        names,
    )
}

#[test]
fn beyond_half_each_workload_gets_one_pod_and_the_rest_follows_kubernetes() {
    seeds::each(8, |seed| {
        let (setup, singles) = with_single_pods(seed, 5);
        let (mut cluster, at) = (settled(setup, 0.0), start(seed));
        let lost = |cluster: &Cluster| {
            singles
                .iter()
                .filter(|name| cluster.api().serving(name) == 0)
                .count()
        };
        lose(&mut cluster, &[0, 1, 3], at, 100 * MS);
        let (lost_singles, web) = (lost(&cluster), cluster.api().serving("web"));
        assert!(lost_singles == 3 && web == 4, "{lost_singles}, {web}");
        cluster.run(at + 2_800 * MS);
        assert_eq!((lost(&cluster), cluster.api().endpoints("web").1), (0, 0));
        cluster.run(at + 35 * SECOND);
        let handed_over = [0, 1, 3].map(|host| cluster.api().node_writes(&name(host)).handed_over);
        assert_eq!(handed_over.iter().sum::<usize>(), lost_singles);
        cluster.run(at + 60 * SECOND);
        assert_eq!(cluster.api().serving("web"), 10);
        boot(&mut cluster, &[0, 1, 3]);
        run_until_undone(&mut cluster, at + 200 * SECOND, |_| {});
    });
}

/// The API server runs on host 0. With a worker beside it, this looks like the death of all others.
#[test]
fn control_plane_that_is_cut_off_costs_no_pod_and_overloads_no_node() {
    seeds::each(16, |seed| {
        let (has_worker, nodes) = (seed % 2 == 0, if seed % 4 < 2 { 6 } else { 14 });
        let names = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
        let other_workloads = names.map(|name| Workload::new(name, 1)).into();
        let (mut cluster, at) = (
            settled(
                Setup {
                    other_workloads,
                    ..setup(seed, nodes)
                },
                0.0,
            ),
            start(seed),
        );
        cluster.at(SETTLED, Fault::ChangeNode(0, reserve));
        let far = Vec::from_iter((1 + u32::from(has_worker))..nodes);
        let pods = Vec::from_iter((0..nodes).flat_map(|host| cluster.api().pods_of_node(&name(host))));
        let on_worker = cluster.api().pods_of_node(&name(1)).len();
        cluster.at(at, Fault::Partition(far.clone(), 1));
        let mut rng = Rng::new(seed, 3);
        for host in far {
            cluster.at(
                at + 20 * SECOND + rng.below(SECOND),
                Fault::Partition(vec![host], 0),
            );
        }
        let check = |cluster: &Cluster| {
            assert!(cluster.api().pods().count() <= pods.len() + on_worker * usize::from(has_worker));
            for workload in names {
                assert!(cluster.api().ready_endpoints(workload).count() > 0, "{workload}");
            }
        };
        cluster.run_checked(at + 20 * SECOND, check);
        if !has_worker {
            assert_untouched(&cluster, nodes);
        }
        cluster.run_checked(at + 25 * SECOND, check);
        cluster.at(at + 25 * SECOND, Fault::ChangeNode(0, |node| node.taints.clear()));
        run_until_undone(&mut cluster, at + 200 * SECOND, check);
        assert_keeps_pods(&cluster, &pods);
    });
}

/// Cuts all traffic between two sides for 30 s, while both reach the API server. Each side has more than a third of the hosts,
/// or all stewards are on the smaller one. `worsen` adds faults to the hosts of the other side.
fn check_firewall(
    seed: u64,
    change: fn(&mut Setup, &mut Rng),
    worsen: fn(&mut Cluster, &[u32], u64, &mut Rng),
) {
    let mut rng = Rng::new(seed, 0x7263);
    let (nodes, near) = *rng.pick(&[(2, 1), (2, 1), (4, 2), (5, 2), (5, 1), (7, 2), (12, 3), (16, 8)]);
    let mut setup = setup(seed, nodes);
    if near * 3 <= nodes {
        setup.stewards = (0..near).collect();
    }
    change(&mut setup, &mut rng);
    let (mut cluster, at) = (settled(setup, 0.0), start(seed) + 2 * SECOND);
    let far = Vec::from_iter(near..nodes);
    cluster.at(at, Fault::Partition(far.clone(), FIREWALLED));
    worsen(&mut cluster, &far, at, &mut rng);
    cluster.at(at + 30 * SECOND, Fault::Partition(far, 0));
    cluster.run(at + 35 * SECOND);
    assert_none_dead(&cluster);
    assert_untouched(&cluster, nodes);
}

#[test]
fn firewall_between_two_sides_causes_no_write() {
    seeds::each(24, |seed| check_firewall(seed, |_, _| {}, |_, _, _, _| {}));
}

#[test]
fn firewall_that_freezes_connections_causes_no_write_although_the_watch_lags() {
    seeds::each(24, |seed| {
        check_firewall(
            seed,
            |_, _| {},
            |cluster, far, at, rng| {
                far.iter()
                    .for_each(|host| cluster.at(at, Fault::FreezeConnections(*host)));
                // The controls are seen at once, and only the reads show the later words.
                cluster.at(at + (350 + rng.below(150)) * MS, Fault::WatchLag(5 * SECOND));
            },
        );
    });
}

#[test]
#[ignore = "required: .ci/run"]
fn firewall_causes_no_write_while_the_api_server_is_slow_or_down() {
    seeds::each(64, |seed| {
        check_firewall(
            seed,
            |_, _| {},
            |cluster, _, at, rng| {
                let (from, length) = (at - SECOND + rng.below(3 * SECOND), (100 + rng.below(8_000)) * MS);
                let time = Duration::from_millis(rng.below(3_000));
                let effects = [Effect::Slow(time), Effect::Late(time), Effect::Hang, Effect::Fail];
                if rng.chance(0.3) {
                    cluster.at(from, Fault::Api(false));
                    cluster.at(from + length, Fault::Api(true));
                } else {
                    let fault = ApiFault::new(Resource::Nodes, rng.pick(&effects).clone());
                    cluster.at(from, Fault::ApiFault(Box::new(fault)));
                    cluster.at(from + length, Fault::EndApiFaults);
                }
            },
        );
    });
}

#[test]
fn firewall_causes_no_write_if_agents_are_crashed_or_of_the_last_release() {
    seeds::each(16, |seed| {
        let released = |setup: &mut Setup, rng: &mut Rng| setup.released = *rng.pick(&[0, 1])..setup.nodes;
        check_firewall(seed, released, |_, _, _, _| {});
        check_firewall(
            seed,
            |_, _| {},
            |cluster, far, at, _| {
                far.iter()
                    .for_each(|host| cluster.at(at - 1_300 * MS, Fault::KillAgent(*host)));
            },
        );
    });
}

/// An agent that crashes with the cut cannot be told from a dead host, until its kubelet renews its Lease.
#[test]
fn renewed_lease_undoes_a_mistaken_roll_call() {
    seeds::each(8, |seed| {
        let (mut cluster, at) = (settled(setup(seed, 2), 0.0), start(seed));
        let pods = cluster.api().pods_of_node(&name(1));
        cluster.at(at, Fault::KillAgent(1));
        cluster.at(at, Fault::Partition(vec![1], FIREWALLED));
        cluster.run(at + 14 * SECOND);
        assert_eq!(cluster.results().last_verdict(0, 1), Some(Verdict::Partial));
        cluster.at(at + 14 * SECOND, Fault::Partition(vec![1], 0));
        cluster.at(at + 14 * SECOND, Fault::StartAgent(1));
        run_until_undone(&mut cluster, at + 120 * SECOND, |_| {});
        assert_keeps_pods(&cluster, &pods);
    });
}

#[test]
#[ignore = "required: .ci/run"]
fn half_of_a_large_cluster_behind_a_firewall_causes_few_requests() {
    let (seconds, verdicts) = detector_sim::bench::firewall::measure(1, 100, 2);
    assert!(
        verdicts == 0 && seconds.iter().sum::<u64>() <= 2 * 20,
        "{seconds:?}, {verdicts}"
    );
}
