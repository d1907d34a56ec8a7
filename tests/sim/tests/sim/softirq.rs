//! Kernels that can stall: received packets wait while CPUs are busy. Such a host receives and echoes nothing
//! for seconds, while its clock and its agent run. It announces this before, and stewards judge it by a
//! longer window.

use detector_core::profile::{Profile, STALL_WINDOW};
use detector_core::time::nanos;
use detector_core::verdict::Verdict;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, assert_none_dead, assert_none_dead_or_deaf, settled};
use detector_sim::seeds;

fn cluster_that_can_stall(seed: u64, nodes: u32) -> Cluster {
    let setup = Setup {
        can_stall: true,
        ..Setup::new(seed, nodes)
    };
    settled(setup, 0.0)
}

/// The agent still runs, and its heartbeats leave the host.
#[test]
fn stalled_host_stays_alive_by_its_heartbeats() {
    seeds::each(1, |seed| {
        for (nodes, length) in [(3, 10 * SECOND), (9, 20 * SECOND)] {
            let mut cluster = cluster_that_can_stall(seed, nodes);
            cluster.at(SETTLED, Fault::StallReceivePath(nodes - 1, length));
            cluster.run(SETTLED + length + 12 * SECOND);
            assert_none_dead_or_deaf(&cluster);
            assert_eq!(cluster.results().last_verdict(0, nodes - 1), Some(Verdict::Alive));
        }
    });
}

/// The host sends no heartbeats, so only the window protects it. The window is long enough for each shorter
/// stall.
#[test]
fn short_stall_causes_no_dead_verdict_without_an_agent() {
    seeds::each(1, |seed| {
        for nodes in [3, 9] {
            let mut cluster = cluster_that_can_stall(seed, nodes);
            cluster.at(SETTLED, Fault::KillAgent(nodes - 1));
            let longest = nanos(STALL_WINDOW) - 100 * MS;
            cluster.at(SETTLED + SECOND, Fault::StallReceivePath(nodes - 1, longest));
            cluster.run(SETTLED + 6 * SECOND);
            assert_none_dead_or_deaf(&cluster);
        }
    });
}

/// The opposite case: a host that does not announce stalls is declared dead after W.
#[test]
fn stall_causes_a_mistaken_verdict_when_it_is_not_announced() {
    seeds::each(1, |seed| {
        let mut cluster = settled(Setup::new(seed, 9), 0.0);
        // The host sends neither heartbeats nor probes.
        cluster.at(SETTLED, Fault::KillAgent(8));
        cluster.at(SETTLED, Fault::StallReceivePath(8, SECOND));
        cluster.run(SETTLED + 5 * SECOND);
        assert!(cluster.results().mistaken_count() > 0);
    });
}

#[test]
fn death_is_found_after_the_longer_window() {
    seeds::each(1, |seed| {
        for nodes in [3, 9] {
            let mut cluster = cluster_that_can_stall(seed, nodes);
            cluster.at(SETTLED, Fault::Crash(nodes - 1));
            cluster.run(SETTLED + 6 * SECOND);
            let dead = cluster.results().first_dead(nodes - 1, SETTLED);
            let after = dead.map(|record| record.at - SETTLED);
            let wide = nanos(STALL_WINDOW);
            let wanted = wide..wide + nanos(Profile::LAN.window) * 2;
            assert!(after.is_some_and(|after| wanted.contains(&after)), "{after:?}");
        }
    });
}

/// A stall in the last minutes makes the window longer.
#[test]
fn window_is_a_multiple_of_the_longest_stall() {
    seeds::each(1, |seed| {
        let mut cluster = cluster_that_can_stall(seed, 9);
        cluster.at(SETTLED, Fault::StallReceivePath(8, 4 * SECOND));
        cluster.run(SETTLED + 8 * SECOND);
        let died = SETTLED + 8 * SECOND;
        cluster.at(died, Fault::Crash(8));
        cluster.run(died + 11 * SECOND);
        assert_none_dead(&cluster);
        cluster.run(died + 14 * SECOND);
        assert!(cluster.results().first_dead(8, died).is_some());
    });
}

/// The receive paths of all hosts stall, again and again.
#[test]
fn stalled_observers_cause_no_dead_verdict() {
    seeds::each(1, |seed| {
        for nodes in [3, 9] {
            let mut cluster = cluster_that_can_stall(seed, nodes);
            let mut rng = Rng::new(seed, 1);
            for host in 0..nodes {
                let mut at = SETTLED;
                while at < SETTLED + 10 * SECOND {
                    let length = 20 * MS + rng.below(2 * SECOND);
                    cluster.at(at, Fault::StallReceivePath(host, length));
                    at += length + rng.below(200 * MS);
                }
            }
            cluster.run(SETTLED + 14 * SECOND);
            assert_none_dead_or_deaf(&cluster);
        }
    });
}
