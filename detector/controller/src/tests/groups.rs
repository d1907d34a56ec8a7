//! Several nodes die together, and the budget has one place.

use super::judge::{BOOT, INCIDENT};
use super::slow_api::handed_over;
use super::webhooks::{add_backend, add_webhook};
use super::world::{RemediationHarness, SET, START, id, kind, ms};
use crate::double::{ApiFault, Effect, Resource, key};
use detector_core::judge::{Extent, JudgeEvent, Roll};
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::Labels;
use detector_k8s::objects::webhook::Phase;
use detector_k8s::objects::{OwnTaint, TEMPLATE_HASH};
use detector_k8s::read::Read;

const GROUP: [&str; 3] = ["n0", "n1", "n2"];

/// Nine nodes with pods of a Deployment. Its Service has one EndpointSlice.
fn cluster() -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.set_deployment();
    harness.add_slice("web", "web", &["n0-web-a", "n1-web-a", "n2-web-a", "n3-web-a"]);
    harness.run(ms(100));
    harness
}

impl RemediationHarness {
    /// Reports the suspicions of these nodes, and then their verdicts, 25 ms apart.
    pub(super) fn kill_together(&mut self, names: &[&str]) {
        for name in names {
            self.judge(&JudgeEvent::Suspected {
                subject: id(name),
                boot: BOOT,
                incident: INCIDENT,
                at: self.now,
            });
        }
        self.run(ms(35));
        for name in names {
            self.run(ms(25));
            self.verdict(name, Verdict::Dead, None);
        }
    }

    /// Gives `n1` and `n2` each 40 pods of a Deployment in the namespace `big`. No replacement starts by itself.
    fn add_big_workload(&mut self) {
        for node in ["n1", "n2"] {
            self.add_workload("big", node, 40);
        }
        self.api.replica_sets.get_mut(&key("big", SET)).unwrap().replicas = 80;
        self.label_pods();
    }

    pub(super) fn label_pods(&mut self) {
        for pod in self.api.pods.values_mut() {
            pod.labels = [(TEMPLATE_HASH.to_owned(), pod.id.namespace.clone())].into();
        }
    }

    fn handed_over_in(&self, namespace: &str) -> usize {
        let pods = self.api.pods.values();
        pods.filter(|pod| pod.id.namespace == namespace && pod.handover.is_some())
            .count()
    }
}

#[test]
fn all_taints_come_before_the_first_handover_and_one_patch_has_all_nodes() {
    let mut harness = cluster();
    harness.kill_together(&GROUP);
    harness.run(ms(50));
    assert_eq!(harness.tainted(OwnTaint::Dead), GROUP);
    let kinds = harness.kinds();
    let last_taint = kinds.iter().rposition(|kind| *kind == "taint");
    assert!(
        last_taint < kinds.iter().position(|kind| *kind == "hand over"),
        "{kinds:?}"
    );
    assert_eq!(GROUP.map(|node| handed_over(&harness, node).len()), [2; 3]);
    let patches = harness.writes.iter().filter_map(|(.., call)| match call {
        Call::Slice { name, endpoints, .. } if name == "web" => Some(Vec::from_iter(endpoints.values())),
        _ => None,
    });
    assert_eq!(Vec::from_iter(patches), [GROUP]);
}

#[test]
fn taint_that_hangs_delays_the_others_by_two_seconds() {
    let mut harness = cluster();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Nodes, Effect::Hang).named("n2"));
    harness.kill_together(&GROUP);
    harness.run(ms(1_900));
    assert_eq!(harness.count("hand over"), 0);
    harness.run(ms(150));
    assert_eq!(GROUP.map(|node| handed_over(&harness, node).len()), [2, 2, 0]);
}

#[test]
fn last_endpoints_of_a_group_stay_until_the_confirmation() {
    let mut harness = cluster();
    harness.add_slice("search", "search", &["n0-web-b", "n1-web-b"]);
    harness.kill_together(&GROUP);
    harness.run(ms(900));
    assert_eq!(
        (harness.endpoint("web"), harness.endpoint("search")),
        ((false, false), (true, true))
    );
    harness.run(ms(300));
    assert_eq!(harness.endpoint("search"), (false, false));
}

#[test]
fn handovers_go_on_as_replacements_start() {
    let mut harness = cluster();
    harness.add_big_workload();
    harness.kill_together(&GROUP);
    harness.run(ms(2_000));
    // The window has four places for each of nine members.
    assert_eq!(harness.handed_over_in("big"), 36);
    harness.add_workload("big", "n5", 20);
    harness
        .api
        .replica_sets
        .get_mut(&key("big", SET))
        .unwrap()
        .replicas = 80;
    harness.label_pods();
    harness.run(ms(1_000));
    assert_eq!(harness.handed_over_in("big"), 56);
    // Without further replacements, the nodes take turns.
    harness.run(ms(12_000));
    assert_eq!(harness.handed_over_in("big"), 80);
    assert!(
        harness
            .api
            .pods
            .values()
            .all(|pod| pod.marked == GROUP.contains(&pod.node.as_str()))
    );
}

#[test]
fn last_endpoints_and_pinned_pods_do_not_wait_behind_the_others() {
    let mut harness = cluster();
    harness.add_big_workload();
    harness.add_slice("search", "search", &["n2-web-b"]);
    harness.add_workload("zonal", "n2", 50);
    harness.label_pods();
    for node in GROUP {
        harness.api.update_node(node, |node| {
            node.labels = Labels::from([("zone".to_owned(), "b".to_owned())]).into();
        });
    }
    harness.show_changes();
    let spread =
        serde_json::json!({"topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}});
    for pod in harness
        .api
        .pods
        .values_mut()
        .filter(|pod| pod.id.namespace == "zonal")
    {
        pod.placement.topology_spread_constraints = vec![serde_json::from_value(spread.clone()).unwrap()];
    }
    harness.kill_together(&GROUP);
    harness.run(ms(100));
    assert_eq!(
        (harness.handed_over_in("big"), harness.handed_over_in("zonal")),
        (36, 50)
    );
    assert!(handed_over(&harness, "n2").contains(&"n2-web-b"));
}

#[test]
fn pods_of_a_webhook_do_not_wait_behind_the_others() {
    let handed_over = [false, true].map(|is_webhook| {
        let mut harness = cluster();
        for node in ["n2", "n5"] {
            harness.add_workload("tools", node, 1);
            add_backend(&mut harness, node);
        }
        harness.add_big_workload();
        if is_webhook {
            add_webhook(&mut harness, Phase::Validating, "CREATE", "Ignore");
        }
        harness.kill_together(&GROUP);
        harness.run(ms(100));
        harness.handed_over_in("tools")
    });
    assert_eq!(handed_over, [0, 1]);
}

#[test]
fn node_that_dies_soon_after_another_loses_its_traffic_at_once_and_its_pods_later() {
    let mut harness = cluster();
    harness.kill_node("n0");
    harness.run(ms(1_000));
    harness.kill_node("n1");
    harness.run(ms(50));
    assert_eq!(harness.endpoint("web-n1"), (false, false));
    assert_eq!(
        (
            harness.tainted(OwnTaint::Dead).len(),
            handed_over(&harness, "n1").len()
        ),
        (2, 0)
    );
    harness.run(ms(1_000));
    assert_eq!(handed_over(&harness, "n1").len(), 2);
}

#[test]
fn handed_over_pods_of_a_group_are_deleted_within_the_budget() {
    let mut harness = cluster();
    harness.kill_together(&GROUP);
    harness.run(ms(39_000));
    GROUP.into_iter().for_each(|node| harness.lose_node(node));
    for deleted in [2, 4, 6] {
        harness.run(ms(6_000));
        assert_eq!(harness.count("delete"), deleted);
    }
}

/// The pods are listed at the suspicion, 60 ms before the verdict. Their owners are read after that list.
#[test]
fn taint_takes_one_round_trip_and_mark_and_handover_follow_the_reads() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.set_deployment();
    let set = harness.replica_set().clone();
    harness.api.replica_sets.insert(key("shop", "web-shop"), set);
    harness.label_pods();
    for owner in harness.api.pods.values_mut().filter_map(|pod| pod.owner.as_mut()) {
        owner.name = "web-shop".into();
    }
    harness.latency = ms(100);
    harness.run(ms(500));
    harness.kill_node("n0");
    let verdict = harness.now - START;
    harness.run(ms(1_000));
    let answered = |wanted| {
        let write = harness
            .writes
            .iter()
            .find(|(.., call)| kind(call) == Some(wanted));
        write.map(|(at, ..)| *at + ms(50) - verdict)
    };
    assert_eq!(
        ["taint", "mark", "hand over"].map(answered),
        [Some(ms(100)), Some(ms(240)), Some(ms(340))]
    );
}

/// The judge reports such Nodes until the next roster is written.
#[test]
fn nobody_waits_for_the_leases_of_deleted_nodes() {
    for (silent, is_listed) in [(["n0", "n1"], true), (["deleted-a", "deleted-b"], false)] {
        let mut harness = cluster();
        harness.judge(&JudgeEvent::Outage {
            members: silent.map(|name| (id(name), START)).into(),
            extent: Extent::UpToHalf,
            roll: Roll::default(),
        });
        harness.run(ms(1_000));
        let mut calls = harness.tries.iter().map(|(.., call)| call);
        assert_eq!(
            calls.any(|call| *call == Call::Read(Read::KubeletLeases)),
            is_listed
        );
    }
}

/// The survivors miss the probes of their dead observers, and so tell the API server that they live.
#[test]
fn survivor_of_half_the_nodes_is_not_cut_off_and_keeps_its_rank() {
    for (silent, is_cut_off) in [(["n0", "n1", "n2"], false), (["n0", "n1", "n5"], true)] {
        let mut harness = RemediationHarness::new(6, 3, Mode::Enforce);
        harness.verdict("n5", Verdict::Partial, None);
        harness.judge(&JudgeEvent::Outage {
            members: silent.map(|node| (id(node), START)).into(),
            extent: Extent::UpToHalf,
            roll: Roll::default(),
        });
        harness.run(ms(100));
        harness.change_node("n5", |node| node.alive = Some(format!("{BOOT} 1")));
        harness.run(ms(100));
        let steward = &harness.stewards[0].remediator;
        assert_eq!(
            (steward.is_cut_off(), steward.is_first()),
            (is_cut_off, !is_cut_off)
        );
    }
}
