//! A firewall closes the mesh port of a healthy host, which still reaches the API server. The host announces
//! there that it is alive. Until the stewards read this, the other ports of the host answer TCP pings.

use detector_core::verdict::Verdict;
use detector_sim::cluster::{Cluster, Fault, SECOND, Setup};
use detector_sim::scenario::{SETTLED, assert_none_dead_or_deaf, settled};
use detector_sim::seeds;

fn cluster(seed: u64, loss: f64) -> Cluster {
    let setup = Setup {
        replicas: Some(18),
        ..Setup::new(seed, 9)
    };
    settled(setup, loss)
}

/// Number of announcements through the API after `since`.
fn announcements(cluster: &Cluster, since: u64) -> usize {
    cluster
        .results()
        .announcements
        .iter()
        .filter(|(at, _)| *at > since)
        .count()
}

#[test]
fn host_keeps_its_pods_when_it_announces_that_it_is_alive() {
    seeds::each(3, |seed| {
        let mut cluster = cluster(seed, 0.0);
        cluster.at(SETTLED, Fault::MeshClosed(8, true));
        cluster.run(SETTLED + 30 * SECOND);
        assert!(
            cluster.results().announcements.iter().any(|(_, host)| *host == 8),
            "the host announces that it is alive"
        );
        assert_eq!(cluster.api().deletions(), []);
        assert_eq!(cluster.api().endpoints("web"), (18, 0));
        assert!(cluster.api().node("n8").expect("a Node").taints.is_empty());
        assert_none_dead_or_deaf(&cluster);
        assert_eq!(cluster.results().with_verdict(Verdict::Deaf).count(), 0);
        assert_eq!(cluster.results().last_verdict(0, 8), Some(Verdict::Partial));
    });
}

/// The first announcements do not reach the API server. When it is back, the writes of the stewards reach it
/// at once too.
#[test]
fn host_keeps_its_pods_when_an_outage_delays_its_announcement() {
    seeds::each(3, |seed| {
        let mut cluster = cluster(seed, 0.0);
        cluster.at(SETTLED, Fault::Api(false));
        cluster.at(
            SETTLED + SECOND,
            Fault::Partition(vec![8], detector_sim::network::FIREWALLED),
        );
        cluster.at(SETTLED + 7 * SECOND / 2, Fault::Api(true));
        cluster.run(SETTLED + 30 * SECOND);
        assert!(
            cluster.results().dead_count() > 0,
            "the host is declared dead during the outage"
        );
        assert_eq!(cluster.api().deletions(), []);
    });
}

#[test]
fn hosts_with_an_open_mesh_port_announce_nothing() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.05);
        cluster.at(SETTLED, Fault::Crash(8));
        cluster.run(SETTLED + 10 * SECOND);
        assert_eq!(announcements(&cluster, SETTLED), 0);
    });
}

/// Dead observers leave gaps between the probes of the others. A host must not take these gaps for a closed
/// port.
#[test]
fn dead_observers_cause_no_announcement() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        for host in 6..9 {
            cluster.at(SETTLED, Fault::KillAgent(host));
        }
        cluster.run(SETTLED + 10 * SECOND);
        assert_eq!(announcements(&cluster, SETTLED), 0);
    });
}

/// An announcement is valid until the host is heard again. It must not hide a later death.
#[test]
fn death_is_found_after_an_announcement() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 0.0);
        cluster.at(SETTLED, Fault::MeshClosed(8, true));
        cluster.at(SETTLED + SECOND, Fault::MeshClosed(8, false));
        let died = SETTLED + 2 * SECOND;
        cluster.at(died, Fault::Crash(8));
        cluster.run(died + SECOND);
        assert!(announcements(&cluster, SETTLED) > 0);
        let found = cluster.results().dead_after(8, died);
        assert!(found.is_some_and(|after| after < 170), "found after {found:?} ms");
    });
}
