//! The gate, with real probes, verdicts and votes. Each run checks that a fenced host's gate is shut, and stays shut.

use std::time::Duration;

use detector_core::message::GoodbyeReason;
use detector_core::profile::Profile;
use detector_sim::cluster::GateEvent::{Asked, Fenced, Leaked, Proven, Rebooted, Written};
use detector_sim::cluster::{Cluster, Fault, GateEvent, MS, SECOND, Setup};
use detector_sim::network::{ProcessId, Rule};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const NODES: u32 = 10;
const VICTIM: u32 = 2;
const NONE: [u32; 0] = [];

const UPGRADE: GoodbyeReason = GoodbyeReason::Restart {
    ttl: Duration::from_secs(60),
};

/// Each host has a gate, and each clock drifts as much as NTP allows.
fn setup(seed: u64, nodes: u32) -> Setup {
    Setup {
        gated: 0..nodes,
        drift_ppm: 500,
        ..Setup::with_separate_stewards(seed, nodes)
    }
}

fn armed_with(setup: Setup) -> Cluster {
    let mut hosts = setup.gated.clone();
    let cluster = settled(setup, 0.0);
    assert!(hosts.all(|host| cluster.is_armed(host)));
    cluster
}

fn armed(seed: u64) -> Cluster {
    armed_with(setup(seed, NODES))
}

/// Causes these faults now, and runs for this time.
fn after(cluster: &mut Cluster, faults: impl IntoIterator<Item = Fault>, ms: u64) {
    let now = cluster.world().now();
    faults.into_iter().for_each(|fault| cluster.at(now, fault));
    cluster.run(now + ms * MS);
}

/// Host and time of each such event, in ms since the cluster has settled.
fn events(cluster: &Cluster, wanted: GateEvent) -> Vec<(u32, u64)> {
    let all = cluster.results().gates.iter();
    let found = all.filter(|(at, _, event)| *at >= SETTLED && *event == wanted);
    found.map(|(at, host, _)| (*host, (at - SETTLED) / MS)).collect()
}

fn hosts_where(cluster: &Cluster, test: fn(&Cluster, u32) -> bool) -> Vec<u32> {
    (0..cluster.world().hosts())
        .filter(|host| test(cluster, *host))
        .collect()
}

fn first_guard(cluster: &Cluster) -> u32 {
    *cluster.guards_of(VICTIM).first().expect("the victim is armed")
}

fn all_hosts() -> Vec<u32> {
    (0..NODES).collect()
}

#[track_caller]
fn assert_no_harm(cluster: &Cluster) {
    assert_eq!(hosts_where(cluster, Cluster::was_shut), NONE);
    assert_eq!(events(cluster, Fenced), []);
}

#[test]
fn healthy_hosts_keep_their_epochs_under_loss() {
    seeds::each(4, |seed| {
        for profile in [Profile::LAN, Profile::CLOUD] {
            let mut cluster = armed_with(Setup {
                profile,
                ..setup(seed, NODES)
            });
            after(&mut cluster, [Fault::Loss(0.05)], 30_000);
            assert_eq!(events(&cluster, Written), []);
            assert_no_harm(&cluster);
            assert!((0..NODES).all(|host| cluster.guards_of(host).len() == 3));
        }
    });
}

#[test]
fn power_cut_or_pulled_cable_is_proven_after_three_and_a_half_seconds() {
    seeds::each(8, |seed| {
        for fault in [Fault::Crash(VICTIM), Fault::CutUplink(VICTIM, true)] {
            let mut cluster = armed(seed);
            after(&mut cluster, [fault], 5_000);
            let fenced = events(&cluster, Fenced);
            assert!(matches!(fenced[..], [(VICTIM, 3_400..3_900)]), "{fenced:?}");
            assert!(
                (0..NODES).all(|host| host == VICTIM || (cluster.is_armed(host) && !cluster.was_shut(host)))
            );
        }
    });
}

#[test]
fn fenced_host_reboots_when_its_cable_is_back_and_arms_again() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        after(&mut cluster, [Fault::CutUplink(VICTIM, true)], 5_000);
        after(&mut cluster, [Fault::CutUplink(VICTIM, false)], 8_000);
        assert!(matches!(events(&cluster, Rebooted)[..], [(VICTIM, _)]));
        assert!(cluster.is_armed(VICTIM) && !cluster.was_shut(VICTIM));
    });
}

#[test]
fn cable_that_is_back_before_the_votes_opens_the_gate_without_the_api_server() {
    seeds::each(8, |seed| {
        let mut cluster = armed(seed);
        after(&mut cluster, [Fault::CutUplink(VICTIM, true)], 3_000);
        assert!(cluster.is_shut(VICTIM));
        after(
            &mut cluster,
            [Fault::Api(false), Fault::CutUplink(VICTIM, false)],
            100,
        );
        assert!(!cluster.is_shut(VICTIM));
    });
}

#[test]
fn all_gates_open_without_the_api_server_after_a_reboot_of_the_central_switch() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        let switch = |is_cut| (0..NODES + 3).map(move |host| Fault::CutUplink(host, is_cut));
        after(&mut cluster, switch(true), 30_000);
        assert_eq!(hosts_where(&cluster, Cluster::is_shut), all_hosts());
        after(&mut cluster, switch(false).chain([Fault::Api(false)]), 500);
        assert_eq!(hosts_where(&cluster, Cluster::is_shut), NONE);
        after(&mut cluster, [Fault::Api(true)], 5_000);
        assert_eq!(hosts_where(&cluster, Cluster::is_armed), all_hosts());
        assert_eq!(events(&cluster, Proven), []);
    });
}

#[test]
fn cable_that_is_back_after_all_votes_opens_the_gate_only_by_a_write() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        after(&mut cluster, [Fault::CutUplink(VICTIM, true)], 3_000);
        while events(&cluster, Proven).is_empty() {
            assert!(cluster.world().now() < SETTLED + 5 * SECOND);
            after(&mut cluster, [], 1);
        }
        after(
            &mut cluster,
            [Fault::Api(false), Fault::CutUplink(VICTIM, false)],
            5_000,
        );
        assert!(cluster.is_shut(VICTIM));
        after(&mut cluster, [Fault::Api(true)], 4_500);
        assert!(cluster.is_armed(VICTIM) && !cluster.is_shut(VICTIM));
        assert_eq!(events(&cluster, Fenced), []);
    });
}

#[test]
fn without_the_api_server_grants_and_releases_go_on_and_nobody_arms_or_asks() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        let mut unaffected = all_hosts();
        unaffected.retain(|host| *host != VICTIM && !cluster.guards_of(*host).contains(&VICTIM));
        after(&mut cluster, [Fault::Api(false), Fault::Crash(VICTIM)], 10_000);
        assert_eq!(hosts_where(&cluster, Cluster::is_armed), unaffected);
        assert_eq!(events(&cluster, Asked), []);
        assert_no_harm(&cluster);
    });
}

#[test]
fn gate_of_a_dead_agent_is_released_and_proves_nothing() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        after(&mut cluster, [Fault::KillAgent(VICTIM)], 1_400);
        assert!(!cluster.is_armed(VICTIM));
        after(&mut cluster, [Fault::CutUplink(VICTIM, true)], 8_000);
        assert_ne!(events(&cluster, Asked), []);
        assert_no_harm(&cluster);
    });
}

#[test]
fn upgrade_of_one_agent_after_the_other_shuts_no_gate() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        for host in 0..NODES {
            after(&mut cluster, [Fault::Goodbye(host, UPGRADE)], 500);
            assert!(!cluster.is_armed(host));
            after(&mut cluster, [Fault::KillAgent(host)], 500);
            after(&mut cluster, [Fault::StartAgent(host)], 500);
        }
        after(&mut cluster, [], 4_000);
        assert_eq!(hosts_where(&cluster, Cluster::is_armed), all_hosts());
        assert_no_harm(&cluster);
    });
}

#[test]
fn uninstall_of_all_agents_at_once_switches_off_without_the_api_server() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        let ends =
            (0..NODES).flat_map(|host| [Fault::Goodbye(host, GoodbyeReason::Left), Fault::KillAgent(host)]);
        after(&mut cluster, ends.chain([Fault::Api(false)]), 5_000);
        assert_eq!(hosts_where(&cluster, Cluster::is_armed), NONE);
        assert_no_harm(&cluster);
    });
}

#[test]
fn guard_that_gets_other_subjects_releases_at_once() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        let guard = first_guard(&cluster);
        let others = (0..NODES).filter(|host| *host != VICTIM).collect();
        after(
            &mut cluster,
            [Fault::Api(false), Fault::OldRoster(guard, others)],
            10,
        );
        assert!(!cluster.is_armed(VICTIM));
    });
}

#[test]
fn host_whose_mesh_port_closes_switches_off_by_a_write() {
    seeds::each(8, |seed| {
        let mut cluster = armed(seed);
        after(&mut cluster, [Fault::MeshClosed(VICTIM, true)], 8_000);
        assert_eq!(
            (cluster.is_armed(VICTIM), cluster.guards_of(VICTIM)),
            (false, vec![])
        );
        assert_no_harm(&cluster);
    });
}

#[test]
fn host_whose_guards_all_die_takes_others() {
    seeds::each(8, |seed| {
        let mut cluster = armed(seed);
        let guards = cluster.guards_of(VICTIM);
        after(&mut cluster, guards.iter().copied().map(Fault::Crash), 5_000);
        assert!(cluster.is_armed(VICTIM) && !cluster.was_shut(VICTIM));
        assert!(
            cluster
                .guards_of(VICTIM)
                .iter()
                .all(|guard| !guards.contains(guard))
        );
    });
}

#[test]
fn guard_that_no_longer_hears_the_host_is_replaced_once() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        let guard = first_guard(&cluster);
        after(
            &mut cluster,
            [Fault::LinkRule(VICTIM, guard, Rule { loss: 1.0, delay: 0 })],
            10_000,
        );
        assert!(cluster.is_armed(VICTIM) && !cluster.guards_of(VICTIM).contains(&guard));
        let writes = events(&cluster, Written);
        assert_eq!(
            writes.iter().filter(|(host, _)| *host == VICTIM).count(),
            1,
            "{writes:?}"
        );
        assert_no_harm(&cluster);
    });
}

#[test]
fn survivors_of_three_nodes_are_off_within_a_second() {
    seeds::each(8, |seed| {
        for is_api_up in [true, false] {
            let mut cluster = armed_with(setup(seed, 3));
            after(&mut cluster, [Fault::Api(is_api_up), Fault::Crash(VICTIM)], 1_000);
            assert_eq!(hosts_where(&cluster, Cluster::is_armed), NONE);
            after(&mut cluster, [Fault::Crash(1)], 5_000);
            assert!(!cluster.is_armed(0) && !cluster.was_shut(0));
        }
    });
}

#[test]
fn guard_that_dies_with_the_host_prevents_the_proof() {
    seeds::each(4, |seed| {
        let mut cluster = armed(seed);
        let guard = first_guard(&cluster);
        after(&mut cluster, [Fault::Crash(VICTIM), Fault::Crash(guard)], 2_000);
        after(&mut cluster, [Fault::Boot(guard)], 10_000);
        let is_about_victim = |event| events(&cluster, event).iter().any(|(host, _)| *host == VICTIM);
        assert_eq!([Asked, Proven].map(is_about_victim), [true, false]);
    });
}

#[test]
fn killing_all_agents_shuts_all_gates_until_they_reach_the_api_server() {
    seeds::each(2, |seed| {
        let mut cluster = armed(seed);
        after(&mut cluster, (0..NODES).map(Fault::KillAgent), 3_000);
        after(
            &mut cluster,
            (0..NODES).map(Fault::StartAgent).chain([Fault::Api(false)]),
            3_000,
        );
        assert_eq!(hosts_where(&cluster, Cluster::is_shut), all_hosts());
        after(&mut cluster, [Fault::Api(true)], 4_500);
        assert_eq!(hosts_where(&cluster, Cluster::is_shut), NONE);
        assert_eq!(events(&cluster, Fenced), []);
    });
}

#[test]
fn agents_without_a_guard_are_never_chosen() {
    seeds::each(2, |seed| {
        for (gated, armed) in [(0..2, vec![]), (0..3, vec![0, 1, 2])] {
            let cluster = settled(
                Setup {
                    gated,
                    ..setup(seed, 9)
                },
                0.0,
            );
            assert_eq!(hosts_where(&cluster, Cluster::is_armed), armed);
            assert_no_harm(&cluster);
        }
    });
}

#[test]
fn paused_host_leaks_only_if_its_pause_is_longer_than_declared() {
    seeds::each(4, |seed| {
        for (declared, leaks) in [(5, false), (0, true)] {
            let mut cluster = armed_with(Setup {
                declared_pause: Duration::from_secs(declared),
                is_strict: !leaks,
                ..setup(seed, NODES)
            });
            after(
                &mut cluster,
                [Fault::Pause(VICTIM, 5 * SECOND), Fault::CutUplink(VICTIM, true)],
                11_000,
            );
            assert!(matches!(events(&cluster, Fenced)[..], [(VICTIM, _)]));
            assert_eq!(!events(&cluster, Leaked).is_empty(), leaks);
            assert!(cluster.is_shut(VICTIM));
        }
    });
}

/// The cable is back near the commit, while probes are late or lost, and a guard, the agent or a steward fails.
#[test]
fn host_is_open_again_or_has_rebooted_whenever_its_cable_is_back() {
    seeds::each(32, |seed| {
        let mut rng = Rng::new(seed, 0x6761);
        let mut cluster = armed(seed);
        let guard = *rng.pick(&cluster.guards_of(VICTIM));
        let (loss, delay) = (0.0, rng.below(6 * SECOND));
        let faults = [
            Fault::LinkRule(guard, VICTIM, Rule { loss, delay }),
            Fault::LinkRule(VICTIM, guard, Rule { loss, delay }),
            Fault::StartAgent(guard),
            Fault::StartAgent(VICTIM),
            Fault::StopProcess(ProcessId::agent(guard), delay),
            Fault::StopProcess(ProcessId::agent(VICTIM), delay),
            Fault::StopProcess(ProcessId::steward(NODES), delay),
            Fault::Loss(0.1),
        ];
        let cut = SETTLED + 300 * MS;
        for _ in 0..2 {
            cluster.at(SETTLED + rng.below(5 * SECOND), rng.pick(&faults).clone());
        }
        cluster.at(cut, Fault::CutUplink(VICTIM, true));
        cluster.at(
            cut + (3_300 + rng.below(900)) * MS,
            Fault::CutUplink(VICTIM, false),
        );
        cluster.run(SETTLED + 20 * SECOND);
        assert_eq!(hosts_where(&cluster, Cluster::is_shut), NONE);
        assert_eq!(events(&cluster, Rebooted).len(), events(&cluster, Fenced).len());
    });
}
