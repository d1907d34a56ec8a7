//! A host firewall drops our packets, in each combination of direction, port and hook. The host reaches the API server, so
//! it loses no pod, and a steward on it does not fight the others.

use detector_controller::incident::Step;
use detector_core::agent::alive::{Announcement, Blocked};
use detector_core::profile::Profile;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{OwnTaint, PodRef};
use detector_sim::api::{Controller, Workload};
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::network::{FIREWALLED, Firewall, Ingress, Port, Rule};
use detector_sim::scenario::{SETTLED, assert_keeps_pods, run_until_undone, settled};
use detector_sim::seeds;

/// It runs the first steward.
const VICTIM: u32 = 0;

/// What Calico's eBPF mode does.
const CALICO: Firewall = Firewall {
    ingress: Ingress::BehindHook,
    egress: true,
    only: None,
    drops_pings: false,
};

/// The same, but it also closes the kubelet's port.
const TIGHT: Firewall = Firewall {
    drops_pings: true,
    ..CALICO
};

/// The pods of `web` are handed over, and those of `early` are deleted after the first confirmation.
fn cluster(seed: u64) -> Cluster {
    cluster_of(6, seed)
}

fn cluster_of(nodes: u32, seed: u64) -> Cluster {
    let early = Workload {
        controller: Controller::MovedEarly,
        ..Workload::new("early", nodes as usize)
    };
    let setup = Setup {
        replicas: Some(2 * nodes as usize),
        other_workloads: vec![early],
        ..Setup::new(seed, nodes)
    };
    settled(setup, 0.0)
}

fn firewalls() -> impl Iterator<Item = Firewall> {
    let ingresses = [Ingress::Open, Ingress::BehindHook, Ingress::BeforeHook];
    let directions = ingresses
        .into_iter()
        .flat_map(|ingress| [(ingress, false), (ingress, true)]);
    directions.skip(1).flat_map(|(ingress, egress)| {
        let ports = [None, Some(Port::Agent), Some(Port::Steward)].into_iter();
        ports.flat_map(move |only| {
            [false, true].map(|drops_pings| Firewall {
                ingress,
                egress,
                only,
                drops_pings,
            })
        })
    })
}

/// Whether each of these pods has a ready endpoint.
fn all_serve(cluster: &Cluster, pods: &[PodRef]) -> bool {
    pods.iter().all(|pod| {
        let sets = ["web", "early"].into_iter();
        let mut ready = sets.flat_map(|set| cluster.api().ready_endpoints(set));
        ready.any(|endpoint| endpoint.pod.as_ref() == Some(&pod.uid))
    })
}

/// Checks that a host keeps its pods behind a firewall that goes up now, and that they serve again after `limit`.
fn assert_survives(cluster: &mut Cluster, host: u32, firewall: Firewall, limit: u64) {
    let (pods, began) = (
        cluster.api().pods_of_node(&format!("n{host}")),
        cluster.world().now(),
    );
    cluster.at(began, Fault::Firewall(host, firewall));
    cluster.run_checked(began + limit, |cluster| assert_keeps_pods(cluster, &pods));
    assert!(all_serve(cluster, &pods), "{firewall:?}");
    cluster.run_checked(began + limit + 14 * SECOND, |cluster| {
        assert_keeps_pods(cluster, &pods);
        let after = (cluster.world().now() - began) / MS;
        assert!(all_serve(cluster, &pods), "after {after} ms: {firewall:?}");
    });
}

/// The writes that the steward on the victim has decided on since this time.
fn writes_of_victim(cluster: &Cluster, since: u64) -> Vec<String> {
    let records = cluster.results().incident_records.iter();
    let own = records.filter(|(at, steward, _)| *at >= since && *steward == 0);
    own.filter(|(.., record)| matches!(record.step, Step::Decided { .. }))
        .map(|(at, _, record)| format!("{} ms: {:?}", at / MS, record.step))
        .collect()
}

#[test]
fn host_with_an_agent_has_its_endpoints_back_within_two_seconds() {
    seeds::each(1, |seed| {
        for firewall in firewalls() {
            let mut cluster = cluster(seed);
            assert_survives(&mut cluster, VICTIM, firewall, 2 * SECOND);
            // An announcement every 2 s, after a burst of three.
            assert!(cluster.results().announcements.len() <= 11, "{firewall:?}");
        }
    });
}

#[test]
fn announcement_names_the_direction() {
    let inbound = Firewall {
        ingress: Ingress::BeforeHook,
        ..CALICO
    };
    for (firewall, blocked) in [(CALICO, Blocked::Outbound), (inbound, Blocked::Inbound)] {
        let mut cluster = cluster(1);
        cluster.at(SETTLED, Fault::Firewall(VICTIM, firewall));
        cluster.run(SETTLED + SECOND);
        let annotation = cluster.api().node("n0").and_then(|node| node.alive.as_deref());
        let announcement = annotation.and_then(Announcement::parse);
        assert_eq!(announcement.map(|said| said.blocked), Some(blocked));
        assert_eq!(cluster.results().dead_count(), 0);
    }
}

/// The firewall goes up at each phase of the kubelet's period. If a steward runs on the host, one of its packets may pass.
/// That ends the silence, and the next one needs a renewal of its own.
#[test]
fn host_without_an_agent_has_its_endpoints_back_within_twelve_seconds() {
    seeds::each(1, |seed| {
        for (nth, firewall) in (0..).zip(firewalls()) {
            let with_steward = (
                VICTIM,
                if firewall.egress && firewall.only.is_none() {
                    12
                } else {
                    24
                },
            );
            for (host, limit) in seeds::cases([(5, 12), with_steward]) {
                let mut cluster = cluster(seed);
                cluster.at(SETTLED, Fault::KillAgent(host));
                cluster.run(SETTLED + 5 * SECOND + nth * 1_370 * MS % (10 * SECOND));
                assert_survives(&mut cluster, host, firewall, limit * SECOND);
            }
        }
    });
}

#[test]
fn host_without_an_agent_is_not_dead_while_its_kubelet_accepts_connections() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed);
        cluster.at(SETTLED, Fault::KillAgent(5));
        cluster.at(SETTLED + 5 * SECOND, Fault::Firewall(5, CALICO));
        let died = SETTLED + 90 * SECOND + seed * 3 * SECOND;
        cluster.run(died);
        assert_eq!(cluster.results().dead_count(), 0);
        cluster.at(died, Fault::Crash(5));
        // The observers may be resting.
        cluster.run(died + 8 * SECOND);
        assert_eq!(cluster.results().last_verdict(0, 5), Some(Verdict::Dead));
    });
}

/// They still probe each other, so only their kubelets tell that they live.
#[test]
fn hosts_behind_one_firewall_have_their_endpoints_back_after_a_renewal() {
    seeds::each(4, |seed| {
        let (mut cluster, hosts) = (cluster_of(15, seed), vec![3, 4, 5, 6]);
        let pods = Vec::from_iter(
            hosts
                .iter()
                .flat_map(|host| cluster.api().pods_of_node(&format!("n{host}"))),
        );
        let began = SETTLED + seed * 2_730 * MS % (10 * SECOND);
        cluster.at(began, Fault::Partition(hosts, FIREWALLED));
        let mut were_out = false;
        cluster.run_checked(began + 12 * SECOND, |cluster| {
            assert_keeps_pods(cluster, &pods);
            were_out |= !all_serve(cluster, &pods);
        });
        assert!(were_out && all_serve(&cluster, &pods), "{were_out}");
        cluster.run_checked(began + 40 * SECOND, |cluster| assert!(all_serve(cluster, &pods)));
    });
}

#[test]
fn host_keeps_its_pods_if_its_agent_ends_behind_the_firewall() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed);
        let pods = cluster.api().pods_of_node("n0");
        cluster.at(SETTLED, Fault::Firewall(VICTIM, TIGHT));
        cluster.at(SETTLED + 3 * SECOND, Fault::KillAgent(VICTIM));
        cluster.run_checked(SETTLED + 40 * SECOND, |cluster| assert_keeps_pods(cluster, &pods));
        assert!(cluster.results().dead_count() > 0 && all_serve(&cluster, &pods));
        cluster.at(
            SETTLED + 40 * SECOND,
            Fault::Firewall(VICTIM, Firewall::default()),
        );
        cluster.at(SETTLED + 40 * SECOND, Fault::StartAgent(VICTIM));
        run_until_undone(&mut cluster, SETTLED + 150 * SECOND, |_| {});
        assert_eq!(cluster.results().last_verdict(1, VICTIM), Some(Verdict::Alive));
    });
}

#[test]
fn host_is_alive_again_once_a_quorum_hears_it() {
    let mut cluster = settled(
        Setup {
            replicas: Some(6),
            profile: Profile::WAN,
            ..Setup::new(1, 6)
        },
        0.0,
    );
    cluster.at(15 * SECOND, Fault::KillAgent(5));
    cluster.at(20 * SECOND, Fault::Firewall(5, TIGHT));
    cluster.run(40 * SECOND);
    assert!(cluster.results().dead_count() > 0);
    assert_eq!(cluster.results().last_verdict(0, 5), Some(Verdict::Partial));
    cluster.at(40 * SECOND, Fault::Firewall(5, Firewall::default()));
    cluster.at(40 * SECOND, Fault::StartAgent(5));
    cluster.run(60 * SECOND);
    assert_eq!(cluster.results().last_verdict(0, 5), Some(Verdict::Alive));
}

#[test]
fn host_announces_if_few_probes_arrive_and_no_echo() {
    let mut cluster = settled(
        Setup {
            replicas: Some(9),
            ..Setup::new(1, 9)
        },
        0.0,
    );
    for observer in 0..5 {
        cluster.at(
            SETTLED,
            Fault::LinkRule(observer, 8, Rule { loss: 1.0, delay: 0 }),
        );
    }
    cluster.at(SETTLED, Fault::Firewall(8, TIGHT));
    cluster.run(SETTLED + 2 * SECOND);
    assert_eq!(cluster.results().last_verdict(0, 8), Some(Verdict::Partial));
}

/// Their judges still get all reports.
#[test]
fn stewards_work_if_all_their_hosts_have_the_firewall() {
    let mut cluster = settled(
        Setup {
            replicas: Some(15),
            ..Setup::new(1, 15)
        },
        0.0,
    );
    let firewall = Firewall {
        ingress: Ingress::BeforeHook,
        only: Some(Port::Agent),
        ..Firewall::default()
    };
    for host in 0..3 {
        cluster.at(SETTLED, Fault::Firewall(host, firewall));
    }
    cluster.at(SETTLED + 5 * SECOND, Fault::Crash(9));
    cluster.run(SETTLED + 9 * SECOND);
    assert!(
        cluster
            .api()
            .node("n9")
            .is_some_and(|node| node.own_taint(OwnTaint::Dead).is_some())
    );
}

#[test]
fn death_behind_a_firewall_is_found() {
    for (has_agent, limit) in [(true, 12 * SECOND), (false, 35 * SECOND)] {
        let mut cluster = cluster(1);
        if !has_agent {
            cluster.at(SETTLED, Fault::KillAgent(VICTIM));
        }
        cluster.at(SETTLED + 5 * SECOND, Fault::Firewall(VICTIM, CALICO));
        let died = SETTLED + 20 * SECOND;
        cluster.at(died, Fault::Crash(VICTIM));
        cluster.run(died);
        assert_eq!(cluster.results().last_verdict(1, VICTIM), Some(Verdict::Partial));
        cluster.run(died + limit);
        assert_eq!(cluster.results().last_verdict(1, VICTIM), Some(Verdict::Dead));
        let mut ready = cluster.api().ready_endpoints("web");
        assert!(ready.all(|endpoint| endpoint.node != "n0"));
    }
}

/// The kubelet of the new boot renews the Lease, while no agent answers for it.
#[test]
fn renewal_revives_no_old_boot() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed);
        let old = cluster.world().host(5).boot;
        cluster.at(SETTLED, Fault::Crash(5));
        cluster.at(SETTLED, Fault::Firewall(5, CALICO));
        cluster.at(SETTLED + 2 * SECOND, Fault::Boot(5));
        cluster.at(SETTLED + 2_301 * MS, Fault::Cleanup(5));
        cluster.run(SETTLED + 30 * SECOND);
        assert_eq!(cluster.api().kubelet_silence("n5", SETTLED + 30 * SECOND), 0);
        let last_about = |boot| {
            let mut verdicts = cluster.results().verdicts.iter();
            Some(
                verdicts
                    .rfind(|record| (record.steward, record.boot) == (0, boot))?
                    .verdict,
            )
        };
        assert_eq!(last_about(old), Some(Verdict::Dead));
        assert_eq!(last_about(cluster.world().host(5).boot), Some(Verdict::Unknown));
    });
}

/// Another host dies while the first steward is behind the firewall, and so has old verdicts or none.
#[test]
fn steward_behind_a_firewall_leaves_the_work_to_the_others() {
    let is_closed = |firewall: &Firewall| match firewall.only {
        None => true,
        Some(Port::Agent) => firewall.egress || firewall.ingress == Ingress::BeforeHook,
        Some(Port::Steward) => firewall.ingress != Ingress::Open,
    };
    let firewalls = Vec::from_iter(
        firewalls()
            .filter(|firewall| !firewall.drops_pings)
            .filter(is_closed),
    );
    seeds::each(1, |seed| {
        for firewall in seeds::cases(&firewalls).chain([&CALICO]) {
            let mut cluster = settled(
                Setup {
                    replicas: Some(18),
                    ..Setup::new(seed, 9)
                },
                0.0,
            );
            cluster.at(SETTLED, Fault::Firewall(VICTIM, *firewall));
            let died = SETTLED + 15 * SECOND;
            cluster.at(died, Fault::Crash(5));
            cluster.run(died + 5 * SECOND);
            let node = cluster.api().node("n5").expect("a Node");
            assert!(node.own_taint(OwnTaint::Dead).is_some(), "{firewall:?}");
            assert_eq!(cluster.api().serving("web"), 18, "{firewall:?}");
            cluster.run(died + 15 * SECOND);
            assert_eq!(writes_of_victim(&cluster, SETTLED), [""; 0], "{firewall:?}");
        }
    });
}
