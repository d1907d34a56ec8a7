//! Tests of the settlement of a ReplicaSet whose old pods return: which pods go, and when their clients leave them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::judge::changed;
use super::world::{RemediationHarness, ms, uid};
use crate::model::api::ApiEvent;
use detector_core::identity::BootId;
use detector_core::judge::JudgeRequest;
use detector_core::message::refusal_list::ListKind;
use detector_core::mode::Mode;
use detector_core::names::KEEP_COST;
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::{Pod, TEMPLATE_HASH, WorkloadKind};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

pub(super) type Change = fn(&mut RemediationHarness);

/// A cluster with three stewards, whose only ReplicaSet has these pods (`NODE-NAME`) behind a Service.
pub(super) fn cluster(pods: &[&str]) -> RemediationHarness {
    cluster_with(pods, |_| {})
}

/// The same with other options.
pub(super) fn cluster_with(pods: &[&str], change: Change) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    change(&mut harness);
    harness.set_deployment();
    let is_of_set = |pod: &Pod| {
        pod.owner
            .as_ref()
            .is_some_and(|owner| owner.is(WorkloadKind::ReplicaSet))
    };
    harness.api.pods.retain(|_, pod| !is_of_set(pod));
    harness.api.slices.clear();
    harness.replica_set().replicas = pods.len().try_into().unwrap();
    for pod in pods {
        harness.create(pod, true);
    }
    for _ in 0..3 {
        harness.add_steward();
    }
    harness.run(ms(100));
    harness
}

/// The only pod `n0-old` is handed over, and has the replacement `n1-new`.
pub(super) fn single_pod(is_replacement_ready: bool) -> RemediationHarness {
    let mut harness = cluster(&["n0-old"]);
    harness.gap("n0", &["n1-new"], is_replacement_ready);
    harness
}

/// The same for a node that has had a gap before.
fn flapping(is_replacement_ready: bool) -> RemediationHarness {
    let mut harness = single_pod(true);
    harness.come_back("n0", 3_000);
    harness.api.remove_pod(&uid("n1-new"));
    harness.pass(20_000);
    harness
        .stewards
        .iter_mut()
        .for_each(|steward| steward.asks.clear());
    harness.gap("n0", &["n1-new"], is_replacement_ready);
    harness
}

impl RemediationHarness {
    /// The ReplicaSet creates a pod, which is younger than all others.
    pub(super) fn create(&mut self, name: &str, is_ready: bool) {
        let (node, name) = name.split_once('-').unwrap();
        let number = u8::try_from(self.api.pods.len()).unwrap();
        let pod = self.add_pod(node, name, "ReplicaSet");
        pod.labels.insert(TEMPLATE_HASH.into(), "h".into());
        (pod.ready, pod.created_ms) = (is_ready, u64::from(number) * 1_000);
        pod.addresses = vec![IpAddr::from([10, 1, 0, number])];
    }

    /// A node is silent for 12 s, and its pods get these replacements.
    pub(super) fn gap(&mut self, node: &str, replacements: &[&str], are_ready: bool) {
        self.pass(100);
        self.kill_node(node);
        self.pass(500);
        for pod in replacements {
            self.create(pod, are_ready);
        }
        self.pass(11_500);
    }

    /// The node is heard again, and so many ms pass. Its recovery does not end.
    pub(super) fn come_back(&mut self, node: &str, time: u64) {
        self.verdict(node, Verdict::Alive, None);
        self.pass(time);
    }

    /// So many ms pass, while Kubernetes keeps the EndpointSlice and the status of the ReplicaSet up to date.
    pub(super) fn pass(&mut self, time: u64) {
        for _ in 0..time / 20 {
            let pods = self.api.pods.values().filter(|pod| pod.template_hash().is_some());
            let pods = Vec::from_iter(pods.cloned());
            let is_counted = |pod: &&Pod| pod.ready && !pod.terminating && pod.handover.is_none();
            let ready = pods.iter().filter(is_counted).count().try_into().unwrap();
            self.api
                .replica_sets
                .values_mut()
                .for_each(|set| set.ready = ready);
            let mut slice = self.slice_of(
                "web",
                "web",
                &Vec::from_iter(pods.iter().map(|pod| pod.id.name.as_str())),
            );
            for (endpoint, pod) in slice.endpoints.iter_mut().flatten().zip(&pods) {
                (endpoint.serving, endpoint.ending) = (pod.ready, pod.terminating);
                endpoint.ready = pod.ready && !pod.terminating;
            }
            self.api.put_slice(slice);
            self.show_changes();
            self.run(ms(20));
        }
    }

    pub(super) fn pod(&self, name: &str) -> &Pod {
        &self.api.pods[&uid(name)]
    }

    pub(super) fn change_pod(&mut self, name: &str, change: impl FnOnce(&mut Pod)) {
        self.api.update_pod(&uid(name), change).unwrap();
        self.show_changes();
    }

    fn names(&self, selects: impl Fn(&Pod) -> bool) -> Vec<&str> {
        let pods = self.api.pods.values().filter(|pod| selects(pod));
        pods.map(|pod| pod.id.name.as_str()).collect()
    }

    pub(super) fn handed_over(&self) -> Vec<&str> {
        self.names(|pod| pod.handover.is_some())
    }

    /// The pods that their ReplicaSet would delete first.
    pub(super) fn chosen(&self) -> Vec<&str> {
        self.names(Pod::is_chosen)
    }

    /// The addresses that agents redraw for now. They join the last lists of all stewards.
    pub(super) fn avoided_addresses(&self) -> BTreeSet<IpAddr> {
        let stewards = 0..self.stewards.len();
        stewards.flat_map(|steward| self.avoided_by(steward)).collect()
    }

    /// The last list of one steward.
    pub(super) fn avoided_by(&self, steward: usize) -> BTreeSet<IpAddr> {
        let last = self.stewards[steward]
            .asks
            .iter()
            .rev()
            .find_map(|ask| match ask {
                JudgeRequest::SendRefusalList {
                    kind: ListKind::Surplus,
                    addresses,
                    ..
                } => Some(addresses),
                _ => None,
            });
        last.into_iter().flatten().map(|entry| entry.address).collect()
    }

    /// The pods that have these addresses.
    pub(super) fn avoided(&self) -> Vec<&str> {
        let addresses = self.avoided_addresses();
        self.names(|pod| pod.addresses.iter().any(|address| addresses.contains(address)))
    }
}

const NONE: [&str; 0] = [];

#[test]
fn clients_of_a_single_pod_change_sides_once_and_before_the_replacement_goes() {
    let mut harness = single_pod(true);
    harness.come_back("n0", 40);
    assert!(harness.pod("n0-old").ready);
    assert_eq!(harness.chosen(), ["n1-new"]);
    for _ in 0..73 {
        assert_eq!(harness.avoided(), ["n0-old"], "kube-proxy may not know it yet");
        harness.pass(20);
    }
    harness.pass(40);
    assert_eq!(harness.avoided(), ["n1-new"]);
    harness.pass(260);
    assert_eq!(harness.handed_over(), ["n0-old"]);
    harness.pass(40);
    assert_eq!(harness.handed_over(), NONE);
    assert!(harness.api.nodes["n0"].is_tainted(), "the recovery goes on");
    assert_eq!(harness.pod("n0-old").deletion_cost, None);
    harness.pass(9_900);
    assert_eq!(harness.avoided(), ["n1-new"]);
    harness.pass(200);
    assert_eq!(harness.avoided(), NONE);
    assert_eq!(
        ["restore", "lower cost", "give back"].map(|kind| harness.count(kind)),
        [2, 1, 1]
    );
}

#[test]
fn replacement_that_still_starts_goes_at_once() {
    let mut harness = single_pod(false);
    harness.come_back("n0", 60);
    assert_eq!(harness.handed_over(), NONE);
    assert!(harness.pod("n0-old").ready);
    assert_eq!([harness.chosen(), harness.avoided()], [["n1-new"]; 2]);
}

#[test]
fn third_steward_is_still_in_time() {
    let mut harness = single_pod(true);
    harness.stewards[..2]
        .iter_mut()
        .for_each(|steward| steward.alive = false);
    harness.come_back("n0", 2_900);
    assert_eq!(harness.handed_over(), NONE);
    assert_eq!([harness.chosen(), harness.avoided()], [["n1-new"]; 2]);
}

/// The same writes of two stewards would conflict, and make a busy API server slower still.
#[test]
fn first_steward_works_alone_although_the_api_server_is_slow() {
    for latency in [5, 120, 200] {
        let mut harness = single_pod(true);
        harness.latency = ms(latency);
        harness.pass(3_000);
        harness.tries.clear();
        harness.come_back("n0", 3_000);
        assert_eq!(harness.handed_over(), NONE, "{latency} ms");
        let is_settling = |call: &Call| match call {
            Call::Restore { pod, .. } | Call::ChangePod { pod, .. } => {
                ["n0-old", "n1-new"].contains(&pod.name.as_str())
            }
            _ => false,
        };
        let writes = harness.tries.iter().filter(|(.., call)| is_settling(call));
        let writers = Vec::from_iter(writes.map(|(_, steward, _)| *steward));
        assert_eq!(writers, [0; 3], "{latency} ms");
    }
}

/// They would delay the write to the ledger, for which the settlement waits.
#[test]
fn return_begins_without_reads_of_the_owners() {
    let mut harness = single_pod(true);
    harness.tries.clear();
    harness.come_back("n0", 200);
    let is_owner = |call: &Call| {
        matches!(
            call,
            Call::Read(Read::ReplicaSet { .. } | Read::Deployment { .. })
        )
    };
    let reads = harness.tries.iter().filter(|(.., call)| is_owner(call));
    assert_eq!(reads.count(), 1, "only that of the settlement");
}

/// Without our cost, the ReplicaSet would take the pods of `n2`, which has most.
#[test]
fn replacements_go_whatever_the_spread_is() {
    let mut harness = cluster(&["n2-a", "n2-b", "n2-c", "n0-a", "n0-b"]);
    harness.gap("n0", &["n1-new", "n3-new"], true);
    harness.come_back("n0", 1_000);
    assert_eq!(harness.avoided(), NONE);
    harness.pass(900);
    assert_eq!([harness.chosen(), harness.avoided()], [["n1-new", "n3-new"]; 2]);
    assert_eq!(harness.handed_over(), NONE);
}

#[test]
fn surplus_is_what_the_replica_set_does_not_want_now() {
    for (replicas, chosen) in [(1, vec!["n0-a", "n1-new"]), (2, vec!["n1-new"]), (3, vec![])] {
        let mut harness = cluster(&["n2-a", "n0-a"]);
        harness.gap("n0", &["n1-new"], true);
        harness.replica_set().replicas = replicas;
        harness.come_back("n0", 1_900);
        assert_eq!((harness.chosen(), harness.handed_over()), (chosen, vec![]));
    }
}

#[test]
fn pod_without_a_place_ends_at_once_and_gets_no_traffic() {
    let ends: [Change; 3] = [
        |harness| harness.replica_set().replicas = 0,
        |harness| harness.replica_set().uid = "another".into(),
        |harness| harness.api.replica_sets.clear(),
    ];
    for (end, boot) in ends
        .into_iter()
        .flat_map(|end| [(end, super::judge::BOOT), (end, BootId(2))])
    {
        let mut harness = single_pod(true);
        harness.api.remove_pod(&uid("n1-new"));
        end(&mut harness);
        harness.judge(&changed(
            "n0",
            boot,
            Verdict::Alive,
            Causes::NONE,
            None,
            harness.now,
        ));
        harness.pass(100);
        assert_eq!(harness.handed_over(), NONE, "{boot}");
        assert!(!harness.pod("n0-old").ready);
    }
}

#[test]
fn old_replica_set_gets_its_pod_back_in_a_stuck_rollout() {
    let mut harness = single_pod(false);
    let rollout = harness.deployment();
    (rollout.is_complete, rollout.revision) = (false, "new".into());
    harness.pass(23_000);
    assert_eq!(harness.count("delete"), 0, "the node may only be paused");
    harness.come_back("n0", 100);
    assert!(harness.pod("n0-old").ready);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec!["n1-new"], vec![])
    );
}

#[test]
fn old_pod_that_does_not_work_goes_instead_of_its_replacement() {
    let mut harness = single_pod(true);
    harness.come_back("n0", 500);
    harness.change_pod("n0-old", |pod| (pod.ready, pod.has_unready_part) = (false, true));
    harness.pass(1_500);
    // Both have our cost, and the ReplicaSet takes the one that is not ready.
    assert_eq!(harness.chosen(), ["n0-old", "n1-new"]);
    assert_eq!(harness.avoided(), ["n0-old"]);
    assert_eq!(harness.handed_over(), NONE);
}

#[test]
fn flapping_node_leaves_a_slow_replacement_its_time() {
    let mut harness = flapping(false);
    harness.come_back("n0", 5_000);
    let lists = |harness: &RemediationHarness| {
        let calls = harness.tries.iter();
        calls
            .filter(|(.., call)| matches!(call, Call::Read(Read::PodsIn { .. })))
            .count()
    };
    let before = lists(&harness);
    harness.pass(60_000);
    assert_eq!(lists(&harness), before, "the wait costs no lists");
    assert!(harness.pod("n0-old").ready);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec![], vec!["n0-old"])
    );
    harness.change_pod("n1-new", |pod| pod.ready = true);
    harness.pass(1_400);
    assert_eq!(harness.avoided(), ["n1-new"]);
    harness.pass(500);
    assert_eq!([harness.chosen(), harness.avoided()], [["n0-old"]; 2]);
    assert_eq!(harness.handed_over(), NONE);
    assert_eq!(["delete", "evict"].map(|kind| harness.count(kind)), [0; 2]);
}

/// The later stewards have never seen it unready, and must not hurry.
#[test]
fn replacement_that_gets_ready_just_after_the_return_has_its_time_too() {
    let mut harness = flapping(false);
    harness.come_back("n0", 200);
    harness.change_pod("n1-new", |pod| pod.ready = true);
    for _ in 0..74 {
        harness.pass(20);
        assert_eq!(
            [harness.avoided(), harness.handed_over()],
            [["n1-new"], ["n0-old"]]
        );
    }
    harness.pass(400);
    assert_eq!([harness.chosen(), harness.avoided()], [["n0-old"]; 2]);
}

#[test]
fn old_pod_of_a_flapping_node_gets_no_traffic_beside_a_ready_replacement() {
    let mut harness = flapping(true);
    harness.come_back("n0", 40);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec!["n0-old"], vec![])
    );
    harness.pass(900);
    assert!(!harness.pod("n0-old").ready, "its ReplicaSet needs a moment");
}

#[test]
fn flapping_node_keeps_a_pod_whose_replacement_has_no_node() {
    let mut harness = flapping(false);
    harness.change_pod("n1-new", |pod| pod.node.clear());
    harness.come_back("n0", 100);
    assert!(harness.pod("n0-old").ready);
    assert_eq!([harness.chosen(), harness.handed_over()], [NONE; 2]);
}

#[test]
fn replacement_that_never_gets_ready_is_given_up() {
    let mut harness = flapping(false);
    harness.come_back("n0", 1_000);
    harness.run(ms(589_000));
    assert_eq!(harness.handed_over(), ["n0-old"]);
    harness.pass(20_000);
    assert_eq!(harness.handed_over(), NONE);
}

#[test]
fn pause_after_five_calm_minutes_is_a_single_one() {
    for (calm, chosen) in [(290_000, "n0-old"), (310_000, "n1-next")] {
        let mut harness = single_pod(true);
        harness.come_back("n0", 3_000);
        harness.api.remove_pod(&uid("n1-new"));
        harness.pass(100);
        harness.run(ms(calm));
        harness.gap("n0", &["n1-next"], true);
        harness.come_back("n0", 2_000);
        assert_eq!(harness.chosen(), [chosen]);
    }
}

#[test]
fn nodes_that_return_together_choose_all_replacements() {
    let mut harness = cluster(&["n0-a", "n1-a", "n2-a"]);
    harness.gap("n0", &["n3-new"], true);
    harness.gap("n1", &["n4-new"], true);
    harness.verdict("n0", Verdict::Alive, None);
    harness.come_back("n1", 2_000);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec!["n3-new", "n4-new"], vec![])
    );
}

/// The second node with a gap runs the replacement for the first.
#[test]
fn replacement_that_was_handed_over_too_goes_when_its_node_is_back() {
    let mut harness = single_pod(true);
    harness.gap("n1", &["n2-next"], true);
    harness.come_back("n0", 2_000);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec!["n2-next"], vec!["n1-new"])
    );
    harness.api.remove_pod(&uid("n2-next"));
    harness.come_back("n1", 2_000);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec!["n1-new"], vec![])
    );
    let mut lists = harness.tries.iter().filter_map(|(.., call)| match call {
        Call::Read(Read::PodsIn { hashes, .. }) => Some(hashes),
        _ => None,
    });
    assert!(
        lists.all(|hashes| hashes.iter().eq(["h"])),
        "a list has other pods"
    );
}

#[test]
fn pod_that_is_deleted_against_the_choice_takes_its_place_at_once() {
    let mut harness = cluster(&["n2-a", "n0-a"]);
    harness.gap("n0", &["n1-new"], true);
    harness.come_back("n0", 1_900);
    harness.change_pod("n2-a", |pod| pod.terminating = true);
    harness.pass(20);
    assert_eq!(harness.avoided(), ["n2-a"]);
    harness.pass(30_000);
    assert_eq!(harness.chosen(), NONE, "it has stayed");
}

#[test]
fn clients_stay_with_their_pod_when_a_rollout_ends_both() {
    let mut harness = single_pod(true);
    harness.come_back("n0", 1_900);
    for pod in ["n1-new", "n0-old"] {
        harness.change_pod(pod, |pod| pod.terminating = true);
        harness.pass(100);
        assert_eq!(harness.avoided(), ["n1-new"]);
    }
}

#[test]
fn clients_do_not_visit_the_old_pod_when_a_rollout_ends_the_replacement_first() {
    for ends_after in [200, 1_400] {
        let mut harness = single_pod(true);
        harness.come_back("n0", ends_after);
        harness.replica_set().replicas = 0;
        for pod in ["n1-new", "n0-old"] {
            harness.change_pod(pod, |pod| pod.terminating = true);
            for _ in 0..40 {
                harness.pass(20);
                assert_eq!(harness.avoided(), ["n0-old"], "{ends_after} {pod}");
            }
        }
    }
}

#[test]
fn old_pod_has_its_clients_when_kube_proxy_has_dropped_a_deleted_replacement() {
    let mut harness = single_pod(true);
    harness.come_back("n0", 200);
    harness.change_pod("n1-new", |pod| pod.terminating = true);
    harness.pass(1_600);
    assert_eq!(
        (harness.avoided(), harness.handed_over()),
        (vec!["n1-new"], vec![])
    );
}

#[test]
fn settlement_ends_with_another_death() {
    let mut harness = single_pod(true);
    harness.come_back("n0", 1_550);
    assert_eq!(harness.avoided(), ["n1-new"]);
    harness.kill_node("n0");
    harness.run(ms(5));
    assert_eq!(harness.avoided(), NONE);
    harness.pass(5_000);
    assert_eq!(harness.handed_over(), ["n0-old"]);
}

#[test]
fn clients_are_not_sent_to_a_node_that_only_some_hear() {
    let mut harness = single_pod(true);
    harness.come_back("n0", 500);
    harness.verdict("n0", Verdict::Partial, None);
    harness.pass(5_000);
    assert_eq!(
        (harness.avoided(), harness.handed_over()),
        (vec![], vec!["n0-old"])
    );
}

#[test]
fn pod_outside_the_scope_keeps_its_traffic_and_gets_no_deletion_cost() {
    let exemptions: [Change; 3] = [
        |harness| harness.change_node("n3", |node| node.is_observed = true),
        |harness| harness.change_node("n3", |node| node.spared = Some("opt-out")),
        |harness| harness.change_pod("n3-new", |pod| pod.opted_out = true),
    ];
    for exempt in exemptions {
        let mut harness = cluster(&["n0-a", "n0-b"]);
        harness.gap("n0", &["n1-new", "n3-new"], true);
        exempt(&mut harness);
        harness.come_back("n0", 1_900);
        assert!(harness.chosen().contains(&"n1-new") && !harness.chosen().contains(&"n3-new"));
        harness.change_pod("n3-new", |pod| pod.terminating = true);
        harness.pass(100);
        assert!(harness.avoided().contains(&"n1-new") && !harness.avoided().contains(&"n3-new"));
        assert_eq!(harness.handed_over(), NONE);
    }
}

#[test]
fn deletion_cost_of_the_owner_decides_and_stays() {
    let mut harness = cluster(&["n2-a", "n0-a"]);
    harness.gap("n0", &["n1-new"], true);
    harness.change_pod("n2-a", |pod| pod.deletion_cost = Some("-5".into()));
    harness.come_back("n0", 1_900);
    assert_eq!((harness.avoided(), harness.handed_over()), (vec!["n2-a"], vec![]));
    assert_eq!(harness.count("lower cost"), 0);
}

#[test]
fn old_pod_has_its_traffic_although_nothing_else_can_be_done() {
    let faults: [fn(&Call, usize) -> Option<Outcome>; 2] = [
        |call, _| matches!(call, Call::Read(Read::ReplicaSet { .. })).then(|| Outcome::GaveUp("down".into())),
        |call, _| {
            matches!(
                call,
                Call::ChangePod {
                    change: PodChange::LowerCost,
                    ..
                }
            )
            .then(|| Outcome::GaveUp("down".into()))
        },
    ];
    for fault in faults {
        let mut harness = single_pod(true);
        harness.fault = fault;
        harness.come_back("n0", 40);
        assert!(harness.pod("n0-old").ready);
        harness.pass(5_000);
        assert_eq!(harness.handed_over(), ["n0-old"]);
        harness.fault = |_, _| None;
        harness.pass(10_000);
        assert_eq!(
            (harness.chosen(), harness.handed_over()),
            (vec!["n1-new"], vec![])
        );
    }
}

#[test]
fn cost_that_the_last_release_has_left_is_removed() {
    let mut harness = cluster(&["n0-a"]);
    harness.change_pod("n0-a", |pod| pod.deletion_cost = Some(KEEP_COST.into()));
    harness.show(&ApiEvent::Paused(Some("true".into())));
    harness.pass(32_000);
    assert_eq!(harness.pod("n0-a").deletion_cost, None);
}

#[test]
fn pods_of_a_rebooted_node_stay_where_they_spread_the_load() {
    let mut harness = cluster(&["n1-a", "n2-a", "n0-a", "n0-b"]);
    harness.gap("n0", &["n1-new", "n1-next"], true);
    let boot = BootId(2);
    harness.judge(&changed(
        "n0",
        boot,
        Verdict::Alive,
        Causes::NONE,
        None,
        harness.now,
    ));
    for pod in ["n0-a", "n0-b"] {
        harness.change_pod(pod, |pod| {
            (pod.ready, pod.marked, pod.ready_in) = (true, false, None);
        });
    }
    harness.pass(5_000);
    assert_eq!(harness.handed_over().len(), 2, "they wait for the recovery");
    harness.good("n0", 50);
    harness.pass(3_000);
    assert_eq!(
        (harness.chosen(), harness.handed_over()),
        (vec!["n0-b", "n1-next"], vec![])
    );
}
