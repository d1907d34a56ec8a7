//! Connections to the pods of a dead host are refused on all other hosts, and never for long after its return.

use std::collections::BTreeSet;
use std::net::IpAddr;

use detector_core::message::refusal_list::RefusalScope;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup, StewardFault};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::seeds;

const VICTIM: u32 = 7;
const NODES: u32 = 9;

fn cluster(seed: u64, loss: f64) -> Cluster {
    let setup = Setup {
        replicas: Some(18),
        ..Setup::with_separate_stewards(seed, NODES)
    };
    settled(setup, loss)
}

fn addresses(cluster: &Cluster, node: &str) -> BTreeSet<IpAddr> {
    let pods = cluster.api().pods();
    let pods = pods.filter(|pod| pod.node == node);
    pods.flat_map(|pod| pod.addresses.clone()).collect()
}

/// Checks the refusals of all hosts but the dead one.
#[track_caller]
fn assert_refused(cluster: &Cluster, expected: &BTreeSet<IpAddr>, scope: RefusalScope) {
    for host in (0..NODES).filter(|host| *host != VICTIM) {
        let refused = cluster.refused_by(host);
        assert!(refused.keys().eq(expected), "host {host}: {refused:?}");
        assert!(
            refused.values().all(|value| *value == scope),
            "host {host}: {refused:?}"
        );
    }
}

/// Checks that they reset only the connections to single ports, which leaves those that the pods have opened.
#[track_caller]
fn assert_ports_end(cluster: &Cluster, pods: &BTreeSet<IpAddr>) {
    assert_refused(cluster, pods, RefusalScope::New);
    assert!((0..NODES).all(|host| host == VICTIM || cluster.ends_connections(host)));
}

#[test]
fn dead_pods_are_refused_at_once_and_their_connections_end_later() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        let pods = addresses(&cluster, "n7");
        assert_eq!(pods.len(), 2);
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + 300 * MS);
        assert_refused(&cluster, &pods, RefusalScope::New);
        cluster.run(SETTLED + 9 * SECOND);
        assert_refused(&cluster, &pods, RefusalScope::New);
        cluster.run(SETTLED + 11 * SECOND);
        assert_ports_end(&cluster, &pods);
        cluster.run(SETTLED + 60 * SECOND);
        assert_ports_end(&cluster, &pods);
        cluster.at(SETTLED + 60 * SECOND, Fault::Boot(VICTIM));
        cluster.run(SETTLED + 65 * SECOND);
        assert_refused(&cluster, &BTreeSet::new(), RefusalScope::New);
    });
}

#[test]
fn paused_host_is_refused_only_while_it_stands_still() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        let pods = addresses(&cluster, "n7");
        cluster.at(SETTLED, Fault::Pause(VICTIM, 3 * SECOND));
        cluster.run(SETTLED + 2 * SECOND);
        assert_refused(&cluster, &pods, RefusalScope::New);
        cluster.run(SETTLED + 3_500 * MS);
        assert_refused(&cluster, &BTreeSet::new(), RefusalScope::New);
    });
}

#[test]
fn address_of_another_pod_is_free_again() {
    seeds::each(1, |seed| {
        let mut cluster = cluster(seed, 0.0);
        let mut pods = addresses(&cluster, "n7");
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.run(SETTLED + 5 * SECOND);
        let reused = pods.pop_first().expect("the host has pods");
        cluster.at(SETTLED + 5 * SECOND, Fault::ReuseAddress(reused));
        cluster.run(SETTLED + 5_500 * MS);
        assert_refused(&cluster, &pods, RefusalScope::New);
        // The other pod has no Service, so nobody but the packet filter notices it.
        let silent = pods.pop_first().expect("the host has two pods");
        cluster.hear_address(silent);
        cluster.run(SETTLED + 30 * SECOND);
        assert_refused(&cluster, &pods, RefusalScope::All);
    });
}

/// The steward that works on the host dies when its work is done, and before connections end. The others go on.
#[test]
fn refusals_need_no_takeover_when_a_steward_dies() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        let pods = addresses(&cluster, "n7");
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.at(SETTLED + 8 * SECOND, Fault::KillSteward(0));
        cluster.run(SETTLED + 11 * SECOND);
        assert_ports_end(&cluster, &pods);
        cluster.run(SETTLED + 50 * SECOND);
        assert_ports_end(&cluster, &pods);
        cluster.at(SETTLED + 50 * SECOND, Fault::Boot(VICTIM));
        cluster.run(SETTLED + 55 * SECOND);
        assert_refused(&cluster, &BTreeSet::new(), RefusalScope::New);
    });
}

/// Messages get lost, an agent restarts, and a steward fails between two writes. Nevertheless, all hosts refuse the
/// dead pods, and none of them for long after the return.
#[test]
fn refusals_survive_faults_and_end_with_the_return() {
    seeds::each(8, |seed| {
        let mut rng = Rng::new(seed, 0x7265);
        let mut cluster = cluster(seed, 0.2);
        let pods = addresses(&cluster, "n7");
        let stop = StewardFault::Stop(rng.below(5_000) * MS);
        let fault = *rng.pick(&[StewardFault::Kill, stop]);
        cluster.after_write(0, 1 + rng.below(8), fault);
        let restart = SETTLED + rng.below(12_000) * MS;
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        cluster.at(restart, Fault::KillAgent(3));
        cluster.at(restart + 500 * MS, Fault::StartAgent(3));
        cluster.run(SETTLED + 25 * SECOND);
        assert_ports_end(&cluster, &pods);
        cluster.at(SETTLED + 25 * SECOND, Fault::Boot(VICTIM));
        cluster.run(SETTLED + 30 * SECOND);
        assert_refused(&cluster, &BTreeSet::new(), RefusalScope::New);
    });
}

#[test]
fn agents_only_redraw_while_the_api_server_is_down() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        let pods = addresses(&cluster, "n7");
        cluster.at(SETTLED, Fault::Api(false));
        cluster.at(SETTLED, Fault::Crash(VICTIM));
        for time in [150 * MS, 8 * SECOND] {
            cluster.run(SETTLED + time);
            assert_refused(&cluster, &pods, RefusalScope::Redraw);
        }
        cluster.at(SETTLED + 8 * SECOND, Fault::Api(true));
        cluster.run(SETTLED + 20 * SECOND);
        assert_ports_end(&cluster, &pods);
    });
}

#[test]
fn agents_redraw_for_a_group_while_stewards_wait_for_its_leases() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        let pods: BTreeSet<_> = (5..NODES)
            .flat_map(|host| addresses(&cluster, &format!("n{host}")))
            .collect();
        (5..NODES).for_each(|host| cluster.at(SETTLED, Fault::Crash(host)));
        for time in [1_500 * MS, 9 * SECOND] {
            cluster.run(SETTLED + time);
            assert!(
                cluster.refused_by(0).keys().eq(&pods),
                "{:?}",
                cluster.refused_by(0)
            );
        }
    });
}

/// The others then lose most of their subjects. They raise no suspicion, and tell the API server that they live.
#[test]
fn agents_redraw_without_a_break_for_exactly_half_of_the_nodes() {
    seeds::each(16, |seed| {
        let setup = Setup {
            replicas: Some(12),
            ..Setup::new(seed, 6)
        };
        let mut cluster = settled(setup, 0.0);
        let pods: BTreeSet<_> = (3..6)
            .flat_map(|host| addresses(&cluster, &format!("n{host}")))
            .collect();
        (3..6).for_each(|host| cluster.at(SETTLED, Fault::Crash(host)));
        for ms in (500..12_000).step_by(20) {
            cluster.run(SETTLED + ms * MS);
            let refused = cluster.refused_by(0);
            assert!(refused.keys().eq(&pods), "after {ms} ms: {refused:?}");
        }
    });
}
