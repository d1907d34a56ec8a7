//! Kubelets that are down on living hosts. A taint keeps new pods away, on few nodes at once. Nothing else
//! changes.

use detector_controller::incident::Step;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::objects::OwnTaint;
use detector_sim::cluster::{Cluster, Fault, MS, SECOND, Setup};
use detector_sim::network::Rule;
use detector_sim::scenario::{SETTLED, fail_after_each_write, settled};
use detector_sim::seeds;

const VICTIM: u32 = 8;
const REPLICAS: usize = 18;

/// A cluster whose stewards run on separate hosts.
fn cluster(seed: u64, nodes: u32) -> Cluster {
    let setup = Setup {
        replicas: Some(REPLICAS),
        ..Setup::with_separate_stewards(seed, nodes)
    };
    settled(setup, 0.0)
}

/// The nodes with this taint of ours.
fn tainted(cluster: &Cluster, own: OwnTaint) -> Vec<String> {
    let nodes = cluster.api().nodes();
    let tainted_nodes = nodes.filter(|node| node.own_taint(own).is_some());
    tainted_nodes.map(|node| node.name.clone()).collect()
}

/// Time from `since` until our taint appears, or until it is removed, in milliseconds. The check runs every
/// 10 ms for one minute.
fn time_until_taint(cluster: &mut Cluster, since: u64, wanted: bool) -> Option<u64> {
    for _ in 0..6_000 {
        let now = cluster.world().now();
        if tainted(cluster, OwnTaint::Degraded).is_empty() != wanted {
            return Some((now - since) / MS);
        }
        cluster.run(now + 10 * MS);
    }
    None
}

/// Checks that no pod was changed, and that no node was declared dead.
fn assert_no_other_change(cluster: &Cluster) {
    assert_eq!(cluster.api().deletions(), []);
    assert_eq!(cluster.api().endpoints("web"), (REPLICAS, 0));
    assert_eq!(cluster.results().dead_count(), 0);
    assert_eq!(tainted(cluster, OwnTaint::Dead), [""; 0]);
}

#[test]
fn short_kubelet_outage_sets_no_taint() {
    seeds::each(3, |seed| {
        let mut cluster = cluster(seed, 9);
        cluster.at(SETTLED, Fault::Kubelet(VICTIM, false));
        cluster.at(SETTLED + 5 * SECOND, Fault::Kubelet(VICTIM, true));
        cluster.run(SETTLED + 3 * SECOND);
        assert_eq!(cluster.results().last_verdict(0, VICTIM), Some(Verdict::Degraded));
        assert_eq!(time_until_taint(&mut cluster, SETTLED, true), None);
        assert_no_other_change(&cluster);
    });
}

#[test]
fn kubelet_outage_of_15_s_sets_a_taint_until_the_recovery() {
    seeds::each(3, |seed| {
        let mut cluster = cluster(seed, 9);
        let back = SETTLED + 15 * SECOND;
        cluster.at(SETTLED, Fault::Kubelet(VICTIM, false));
        cluster.at(back, Fault::Kubelet(VICTIM, true));
        let on = time_until_taint(&mut cluster, SETTLED, true);
        assert!(on.is_some_and(|on| (10_000..10_100).contains(&on)), "{on:?}");
        assert_eq!(tainted(&cluster, OwnTaint::Degraded), [format!("n{VICTIM}")]);
        let off = time_until_taint(&mut cluster, back, false);
        assert!(off.is_some_and(|off| (10_000..10_100).contains(&off)), "{off:?}");
        cluster.run(back + 30 * SECOND);
        assert_eq!(tainted(&cluster, OwnTaint::Degraded), [""; 0]);
        assert_no_other_change(&cluster);
    });
}

/// If a third of the kubelets are down at once, a tenth of the nodes gets the taint. If one more is down, no
/// node gets it.
#[test]
fn shared_kubelet_fault_taints_few_nodes() {
    seeds::each(1, |seed| {
        for (down, wanted, hold) in [(10, 3, Hold::Budget), (11, 0, Hold::Storm)] {
            let mut cluster = cluster(seed, 30);
            for host in 0..down {
                cluster.at(SETTLED, Fault::Kubelet(host, false));
            }
            cluster.run(SETTLED + 20 * SECOND);
            assert_eq!(tainted(&cluster, OwnTaint::Degraded).len(), wanted, "{down} down");
            let held = cluster.results().incident_records.iter();
            let held = held.filter(|(.., entry)| entry.step == Step::Held { hold });
            assert!(held.count() >= down as usize - wanted, "{down} down");
            assert_no_other_change(&cluster);
        }
    });
}

/// The steward that must act hears no member any more, but reaches the API server. Its last reports may be
/// out of date.
#[test]
fn steward_sets_no_taint_when_it_hears_no_member() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 9);
        cluster.at(SETTLED, Fault::Kubelet(VICTIM, false));
        let cut = Rule { loss: 1.0, delay: 0 };
        for other in (0..9).chain([10, 11]) {
            cluster.at(SETTLED + 2 * SECOND, Fault::LinkRule(9, other, cut));
            cluster.at(SETTLED + 2 * SECOND, Fault::LinkRule(other, 9, cut));
        }
        cluster.at(SETTLED + 5 * SECOND, Fault::Kubelet(VICTIM, true));
        assert_eq!(time_until_taint(&mut cluster, SETTLED, true), None);
        assert_no_other_change(&cluster);
    });
}

/// A steward fails right after a write, for example of the taint or of its removal. The next steward does the
/// rest.
#[test]
fn next_steward_continues_after_any_write() {
    seeds::each(1, |seed| {
        fail_after_each_write(
            4,
            || cluster(seed, 9),
            |cluster, label| {
                let back = SETTLED + 14 * SECOND;
                cluster.at(SETTLED, Fault::Kubelet(VICTIM, false));
                cluster.at(back, Fault::Kubelet(VICTIM, true));
                cluster.run(back);
                assert_eq!(tainted(cluster, OwnTaint::Degraded).len(), 1, "{label}");
                cluster.run(back + 15 * SECOND);
                assert_eq!(tainted(cluster, OwnTaint::Degraded), [""; 0], "{label}");
                assert_no_other_change(cluster);
            },
        );
    });
}

/// No steward is left that knows of the taint. The new stewards find it on the Node.
#[test]
fn new_stewards_remove_the_taint() {
    seeds::each(1, |seed| {
        let mut cluster = cluster(seed, 9);
        cluster.at(SETTLED, Fault::Kubelet(VICTIM, false));
        let killed = SETTLED + 12 * SECOND;
        for steward in 0..3 {
            cluster.at(killed, Fault::KillSteward(steward));
            cluster.at(killed + 5 * SECOND, Fault::StartSteward(steward));
        }
        cluster.at(killed + SECOND, Fault::Kubelet(VICTIM, true));
        cluster.run(killed + 5 * SECOND);
        assert_eq!(tainted(&cluster, OwnTaint::Degraded).len(), 1);
        cluster.run(killed + 22 * SECOND);
        assert_eq!(tainted(&cluster, OwnTaint::Degraded), [""; 0]);
        assert_no_other_change(&cluster);
    });
}

/// A node with the taint `degraded` dies. Its pods are replaced as those of any other node. After its return,
/// it has neither taint.
#[test]
fn degraded_node_gets_the_whole_remediation_when_it_dies() {
    seeds::each(2, |seed| {
        let mut cluster = cluster(seed, 9);
        let died = SETTLED + 12 * SECOND;
        cluster.at(SETTLED, Fault::Kubelet(VICTIM, false));
        cluster.at(died, Fault::Crash(VICTIM));
        cluster.run(died);
        assert_eq!(tainted(&cluster, OwnTaint::Degraded).len(), 1);
        cluster.run(died + 2_300 * MS);
        assert_eq!(cluster.api().serving("web"), REPLICAS);
        assert_eq!(tainted(&cluster, OwnTaint::Dead).len(), 1);
        let back = died + 10 * SECOND;
        cluster.at(back, Fault::Boot(VICTIM));
        cluster.run(back + 30 * SECOND);
        assert_eq!(tainted(&cluster, OwnTaint::Dead), [""; 0]);
        assert_eq!(tainted(&cluster, OwnTaint::Degraded), [""; 0]);
    });
}
