//! The evacuation of a sick node: its causes, the order of its writes, and all that stops it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::judge::{BOOT, changed};
use super::world::{Post, RemediationHarness, SET, START, WALL, id, kind, ms, steps, uid};
use crate::double::{ApiFault, Effect, Resource, Verb, key};
use crate::model::incident::Step;
use crate::{Sickness, Stop};
use detector_core::judge::JudgeEvent;
use detector_core::message::LossCount;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Causes, Verdict};
use detector_k8s::call::Call;
use detector_k8s::objects::{
    AddressRequest, HostContent, OwnTaint, Pod, Releases, SickCondition, TEMPLATE_HASH, Toleration, Volume,
};
use detector_k8s::read::Read;

/// Twenty nodes, so that two can have the taint. `n0` and `n1` have two pods of the Deployment, and no other node has any.
/// The stewards run on the last nodes.
struct Cluster {
    harness: RemediationHarness,
    /// The nodes whose kubelets do not renew their Leases.
    frozen: BTreeSet<&'static str>,
    tenths: u64,
}

impl Cluster {
    fn new() -> Self {
        Self::with(Mode::Enforce, |_| {})
    }

    fn with(mode: Mode, change: impl FnOnce(&mut RemediationHarness)) -> Self {
        let mut harness = RemediationHarness::new(20, 0, mode);
        (harness.evacuate, harness.reschedules) = (Sickness::BUILT_IN.into(), false);
        harness.set_deployment();
        harness.replica_set().replicas = 4;
        let api = &mut harness.api;
        api.pods.retain(|_, pod| ["n0", "n1"].contains(&&*pod.node));
        api.slices
            .retain(|_, slice| ["web-n0", "web-n1"].contains(&&*slice.name));
        api.heartbeats = api.nodes.keys().map(|name| (name.clone(), 0)).collect();
        for pod in api.pods.values_mut() {
            pod.labels.insert(TEMPLATE_HASH.into(), "h".into());
        }
        change(&mut harness);
        for _ in 0..3 {
            harness.add_steward();
        }
        for name in Vec::from_iter(harness.api.nodes.keys().cloned()) {
            harness.verdict(&name, Verdict::Alive, None);
        }
        let mut cluster = Self {
            harness,
            frozen: BTreeSet::new(),
            tenths: 0,
        };
        cluster.run(10_000);
        cluster
    }

    /// Lets time pass, in which the kubelets renew their Leases every 10 s.
    fn run(&mut self, milliseconds: u64) {
        for _ in 0..milliseconds / 100 {
            self.tenths += 1;
            for (node, renewed) in &mut self.harness.api.heartbeats {
                if self.tenths.is_multiple_of(100) && !self.frozen.contains(node.as_str()) {
                    *renewed = self.tenths;
                }
            }
            self.harness.run(ms(100));
        }
    }

    fn sicken(&mut self, node: &str, cause: Cause, milliseconds: u64) {
        self.harness.degrade(node, &[cause]);
        self.run(milliseconds);
    }

    /// The agent reports this cause at once, before its wait is over.
    fn restart_service(&mut self, node: &str, cause: Cause, milliseconds: u64) {
        let causes = Causes::NONE.with(cause);
        let mut event = changed(node, BOOT, Verdict::Degraded, causes, None, self.harness.now);
        if let JudgeEvent::Changed { lasting, .. } = &mut event {
            *lasting = Causes::NONE;
        }
        self.harness.judge(&event);
        self.run(milliseconds);
    }

    fn freeze(&mut self, node: &'static str, milliseconds: u64) {
        self.frozen.insert(node);
        self.sicken(node, Cause::Agent, milliseconds);
    }

    fn set_condition(&mut self, node: &str, wait_s: Option<u64>) {
        let condition = wait_s.map(|wait_s| SickCondition {
            name: "GPUHealthy".into(),
            status: "False",
            wait: Duration::from_secs(wait_s),
        });
        let change = self
            .harness
            .api
            .update_node(node, |node| node.sick_condition = condition.map(Box::new));
        assert!(change.is_some());
        self.harness.show_changes();
    }

    /// Adds a ready pod that was created now.
    fn start(&mut self, node: &str, name: &str, kind: &str) -> &mut Pod {
        let created_ms = WALL.ms_of(self.harness.now);
        let pod = self.harness.add_pod(node, name, kind);
        pod.created_ms = created_ms;
        pod.labels.insert(TEMPLATE_HASH.into(), "h".into());
        pod
    }

    /// Starts a replacement on each of these nodes, and lets the time of a mark and an eviction pass.
    fn replace_on(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.start(node, "new", "ReplicaSet");
        }
        self.run(3_000);
    }

    fn evacuated(&self) -> Vec<&str> {
        self.harness.tainted(OwnTaint::Evacuation)
    }

    /// The numbers of handovers, evictions and marks.
    fn counts(&self) -> [usize; 3] {
        ["hand over", "evict", "mark"].map(|kind| self.harness.count(kind))
    }

    fn notes(&self, of: &str) -> Vec<&str> {
        let notes = self.harness.writes.iter().filter_map(|(.., call)| match call {
            Call::Event { reason, note, .. } if *reason == of => note.split(": incident ").next(),
            _ => None,
        });
        notes.collect()
    }

    /// The stops that the first steward has recorded about this node.
    fn stops(&self, node: &str) -> Vec<Option<Stop>> {
        let records = self.harness.stewards[0].records.iter();
        let stops = records.filter_map(|record| match record.step {
            Step::Sick { stop, .. } if record.node == node => Some(stop),
            _ => None,
        });
        stops.collect()
    }

    /// The pods that the first steward has left, with the reasons.
    fn stays(&self) -> Vec<String> {
        let stays = steps(&self.harness.stewards[0])
            .into_iter()
            .filter_map(|step| match step {
                Step::Spared { pod, reason } => Some(format!("{pod}: {reason}")),
                _ => None,
            });
        stays.collect()
    }
}

/// A cluster in which `n0` has only these pods of a StatefulSet, and `n5` has a further one.
fn with_stateful(names: &[&str], change: impl FnOnce(&mut RemediationHarness)) -> Cluster {
    Cluster::with(Mode::Enforce, |harness| {
        harness.api.pods.retain(|_, pod| pod.node != "n0");
        for name in names {
            harness.add_pod("n0", name, "StatefulSet");
        }
        harness.add_pod("n5", "db", "StatefulSet");
        change(harness);
    })
}

#[test]
fn each_pod_is_evicted_only_when_a_replacement_is_ready() {
    for cause in [Cause::Runtime, Cause::Kernel, Cause::Storage, Cause::Network] {
        let mut cluster = Cluster::new();
        cluster.sicken("n0", cause, 100);
        assert_eq!((cluster.evacuated(), cluster.counts()), (vec!["n0"], [2, 0, 0]));
        cluster.start("n2", "new", "ReplicaSet").ready = false;
        cluster.run(3_000);
        assert_eq!(cluster.counts(), [2, 0, 0]);
        cluster.replace_on(&["n2"]);
        assert_eq!(cluster.harness.terminating("n0"), ["n0-web-b"]);
        cluster.replace_on(&["n3"]);
        cluster.run(60_000);
        assert_eq!(cluster.counts(), [2, 2, 2], "no other steward writes");
        assert_eq!(cluster.harness.count("degraded"), 1);
        assert_eq!(
            cluster.notes("NodeEvacuating"),
            [format!("the node is sick ({cause}), so its pods are moved")]
        );
        assert_eq!(
            cluster.notes("NodeEvacuated"),
            ["pods that run elsewhere now: 2; that stay: none"]
        );
        assert!(cluster.harness.entries().is_empty());
        assert!(
            cluster
                .harness
                .stewards
                .iter()
                .all(|steward| steward.alarms.is_empty())
        );
    }
}

#[test]
fn pod_leaves_its_services_before_it_is_evicted() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.start("n2", "new", "ReplicaSet");
    cluster.run(1_500);
    assert_eq!(cluster.counts(), [2, 0, 1]);
    cluster.run(1_500);
    assert_eq!(cluster.counts(), [2, 1, 1]);
}

#[test]
fn lossy_link_counts_while_the_judge_repeats_it() {
    let mut cluster = Cluster::new();
    let (subject, count) = (
        id("n0"),
        LossCount {
            probes: 256,
            lost: 77,
            lost_lately: 20,
        },
    );
    for _ in 0..30 {
        cluster.harness.judge(&JudgeEvent::Lossy { subject, count });
        cluster.run(1_000);
    }
    assert_eq!(
        cluster.notes("NodeEvacuating"),
        ["the node is sick (its observers have lost 77 of 256 probes), so its pods are moved"]
    );
    cluster.run(11_500);
    assert_eq!((cluster.evacuated(), cluster.counts()), (vec!["n0"], [2, 0, 0]));
    cluster.run(1_000);
    assert_eq!(cluster.evacuated(), [""; 0]);
}

#[test]
fn drill_fakes_each_listed_cause_and_blames_no_pod() {
    for cause in Sickness::all() {
        let mut cluster = Cluster::new();
        let now = cluster.harness.now;
        for steward in &mut cluster.harness.stewards {
            steward
                .remediator
                .handle_drill(id("n0"), cause, now + ms(20_000), now);
        }
        // The harness executes their commands with its next input.
        cluster.harness.verdict("n1", Verdict::Alive, None);
        cluster.run(100);
        // The harness does not list conditions.
        assert_eq!(
            cluster.evacuated().is_empty(),
            cause == Sickness::Condition,
            "{cause:?}"
        );
        cluster.replace_on(&["n2", "n3"]);
        cluster.run(30_000);
        cluster.sicken("n2", Cause::Storage, 100);
        assert_eq!(cluster.evacuated(), ["n2"], "{cause:?}");
    }
}

#[test]
fn agent_that_does_not_report_ends_no_evacuation() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.harness.verdict("n0", Verdict::Away, None);
    cluster.run(60_000);
    // Its kubelet renews its Lease, as that of a thrashing host does now and then.
    cluster.sicken("n0", Cause::Agent, 60_000);
    assert_eq!(
        (cluster.evacuated(), cluster.harness.count("give back")),
        (vec!["n0"], 0)
    );
}

#[test]
fn pods_that_their_replica_set_does_not_want_go_during_a_stop() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.sicken("n1", Cause::Storage, 10_000);
    cluster.harness.replica_set().replicas = 0;
    cluster.run(20_000);
    assert_eq!(cluster.harness.terminating("n0"), ["n0-web-a", "n0-web-b"]);
    assert_eq!(cluster.stops("n0"), [None, Some(Stop::SameCause)]);
}

#[test]
fn kubelet_may_restart_long_after_the_agent_has_crashed() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Agent, 39_900);
    // It misses one renewal.
    cluster.frozen.insert("n0");
    cluster.run(1_000);
    cluster.frozen.clear();
    cluster.run(60_000);
    assert_eq!(cluster.stops("n0"), []);
    cluster.frozen.insert("n0");
    cluster.run(30_000);
    assert_eq!(cluster.evacuated(), ["n0"]);
}

#[test]
fn cause_that_is_not_listed_moves_nothing() {
    let mut cluster = Cluster::with(Mode::Enforce, |harness| {
        harness.evacuate = [Sickness::Kernel].into();
    });
    cluster.sicken("n0", Cause::Storage, 0);
    cluster.freeze("n1", 60_000);
    assert_eq!(cluster.harness.kinds(), [""; 0]);
    let mut reads = cluster.harness.tries.iter();
    assert!(!reads.any(|(.., call)| matches!(call, Call::Read(Read::Heartbeat { .. }))));
}

#[test]
fn named_condition_must_last_for_its_wait() {
    let mut cluster = Cluster::new();
    for wait_s in [Some(10), None, Some(10)] {
        cluster.set_condition("n0", wait_s);
        cluster.run(9_900);
        assert_eq!(cluster.evacuated(), [""; 0]);
    }
    cluster.run(300);
    assert_eq!(cluster.counts(), [2, 0, 0]);
    cluster.run(60_000);
    assert_eq!(
        cluster.harness.count("give back"),
        0,
        "although the verdict is Alive"
    );
    assert_eq!(
        cluster.notes("NodeEvacuating"),
        ["the node is sick (GPUHealthy is False), so its pods are moved"]
    );
}

#[test]
fn frozen_host_gets_marks_and_its_pods_back_when_it_recovers() {
    let mut cluster = Cluster::new();
    cluster.freeze("n0", 11_900);
    assert_eq!(cluster.evacuated(), [""; 0]);
    cluster.run(300);
    assert_eq!(cluster.counts(), [2, 0, 0]);
    cluster.replace_on(&["n2", "n3"]);
    cluster.run(30_000);
    assert_eq!(cluster.counts(), [2, 0, 2]);

    cluster.frozen.clear();
    cluster.harness.verdict("n0", Verdict::Alive, None);
    for pod in ["n0-web-a", "n0-web-b"] {
        cluster
            .harness
            .api
            .update_pod(&uid(pod), |pod| (pod.ready, pod.ready_in) = (true, None));
    }
    cluster.harness.show_changes();
    cluster.run(9_900);
    assert_eq!(
        (cluster.evacuated(), cluster.harness.count("give back")),
        (vec!["n0"], 0)
    );
    cluster.run(2_000);
    assert_eq!(cluster.harness.tainted(OwnTaint::Degraded), [""; 0]);
    assert_eq!(cluster.harness.count("give back"), 2);
    assert_eq!(cluster.harness.terminating("n0"), [""; 0]);
}

#[test]
fn crashed_agent_and_restarting_kubelet_move_nothing() {
    let mut cluster = Cluster::new();
    cluster.sicken("n1", Cause::Agent, 6_900);
    // Its last renewal is almost a period old. It is missed after 3 s, and back after 13 s.
    cluster.frozen.insert("n0");
    cluster.run(6_000);
    cluster.sicken("n0", Cause::Kubelet, 9_900);
    cluster.harness.api.heartbeats.insert("n0".into(), 1);
    cluster.frozen.clear();
    cluster.run(3_000);
    cluster.harness.verdict("n0", Verdict::Alive, None);
    cluster.run(120_000);
    assert_eq!((cluster.stops("n0"), cluster.stops("n1")), (vec![], vec![]));
    assert_eq!(cluster.counts(), [0; 3]);
}

#[test]
fn time_without_the_api_server_does_not_count_against_a_kubelet() {
    let mut cluster = Cluster::new();
    cluster.freeze("n0", 3_000);
    let fault = ApiFault::new(Resource::Leases, Effect::Hang).on(Verb::Read);
    cluster.harness.api.faults.add(fault);
    cluster.run(20_000);
    cluster.harness.api.faults.clear();
    cluster.run(11_000);
    assert_eq!(cluster.evacuated(), [""; 0]);
    cluster.run(30_000);
    assert_eq!(cluster.evacuated(), ["n0"]);
}

#[test]
fn dead_kubelet_turns_the_plain_taint_into_an_evacuation() {
    let mut cluster = Cluster::new();
    cluster.frozen.insert("n0");
    cluster.sicken("n0", Cause::Kubelet, 11_000);
    assert_eq!(
        (cluster.harness.count("degraded"), cluster.evacuated()),
        (1, vec![])
    );
    cluster.run(60_000);
    assert_eq!(
        (cluster.harness.count("degraded"), cluster.evacuated()),
        (2, vec!["n0"])
    );
    assert_eq!(cluster.harness.api.nodes["n0"].taints.len(), 2);
}

#[test]
fn pending_replacements_cost_no_pod_and_raise_one_alarm() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 600_000);
    assert_eq!(cluster.counts(), [2, 0, 0]);
    assert_eq!(cluster.notes("EvacuationStalled").len(), 1);
    assert_eq!(cluster.harness.stewards[0].alarms.len(), 1);
    let lists = cluster.harness.tries.iter();
    let lists = lists.filter(|(_, steward, call)| *steward == 0 && *call == Call::Read(Read::pods_on("n0")));
    assert!(lists.count() < 100, "the pauses grow");
}

#[test]
fn disruption_budget_and_last_endpoint_hold() {
    let mut cluster = Cluster::new();
    cluster.harness.add_slice("only", "only", &["n0-web-a"]);
    cluster.harness.api.disruption_budgets.insert(key("shop", SET), 6);
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.replace_on(&["n2", "n3"]);
    assert_eq!(cluster.harness.terminating("n0"), [""; 0]);
    cluster.harness.api.disruption_budgets.clear();
    cluster.run(30_000);
    assert_eq!(cluster.harness.terminating("n0"), ["n0-web-b"]);
    cluster.harness.add_slice("only", "only", &["n0-web-a", "n2-new"]);
    cluster.run(12_000);
    assert_eq!(cluster.harness.terminating("n0"), ["n0-web-a", "n0-web-b"]);
}

#[test]
fn second_node_with_the_same_cause_stops_both_until_it_is_opted_out() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.sicken("n1", Cause::Storage, 0);
    cluster.replace_on(&["n2", "n3"]);
    cluster.run(1_200_000);
    assert_eq!((cluster.evacuated(), cluster.counts()), (vec!["n0"], [2, 0, 0]));
    assert_eq!(cluster.stops("n0"), [None, Some(Stop::SameCause)]);
    assert_eq!(cluster.stops("n1"), [Some(Stop::SameCause)]);
    assert_eq!(cluster.notes("EvacuationStopped").len(), 2);
    assert!(
        cluster
            .harness
            .stewards
            .iter()
            .all(|steward| steward.alarms.len() == 2)
    );

    cluster
        .harness
        .api
        .update_node("n1", |node| node.spared = Some("opted out"));
    cluster.harness.show_changes();
    cluster.run(24_000);
    assert_eq!((cluster.evacuated(), cluster.counts()), (vec!["n0"], [2, 2, 2]));
}

#[test]
fn same_cause_long_after_an_evacuation_is_another_fault_within_the_budget() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.replace_on(&["n2", "n3"]);
    cluster.run(600_000);
    cluster.sicken("n7", Cause::Storage, 602_000);
    cluster.sicken("n8", Cause::Storage, 10_000);
    assert_eq!(cluster.evacuated(), ["n0", "n7"]);
    assert_eq!(cluster.stops("n8"), [Some(Stop::Budget)]);
}

#[test]
fn withheld_evacuation_allows_no_real_one_for_the_same_cause() {
    let mut cluster = Cluster::with(Mode::Enforce, |harness| {
        harness.api.update_node("n0", |node| node.is_observed = true);
    });
    cluster.sicken("n0", Cause::Storage, 610_000);
    cluster.sicken("n1", Cause::Storage, 10_000);
    assert_eq!(cluster.stops("n1"), [Some(Stop::SameCause)]);
    assert_eq!(cluster.evacuated(), [""; 0]);
}

#[test]
fn nodes_with_different_causes_take_turns() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 0);
    cluster.sicken("n1", Cause::Kernel, 5_000);
    assert_eq!(
        (cluster.evacuated(), cluster.stops("n1")),
        (vec!["n0"], vec![Some(Stop::Turn)])
    );
    cluster.replace_on(&["n2", "n3"]);
    cluster.run(3_000);
    assert_eq!(cluster.evacuated(), ["n0", "n1"]);
    assert_eq!(cluster.counts(), [4, 2, 2]);
}

#[test]
fn replacement_on_another_sick_node_replaces_nothing() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.sicken("n7", Cause::Kernel, 100);
    cluster.replace_on(&["n2", "n7"]);
    cluster.run(30_000);
    assert_eq!(cluster.counts(), [2, 1, 1]);
}

#[test]
fn node_that_fails_after_it_got_a_pod_stops_the_evacuation() {
    for dies in [false, true] {
        let mut cluster = Cluster::new();
        cluster.sicken("n0", Cause::Storage, 100);
        cluster.replace_on(&["n2"]);
        if dies {
            cluster.harness.kill_node("n2");
        } else {
            cluster.sicken("n2", Cause::Kernel, 0);
        }
        cluster.replace_on(&["n3", "n4"]);
        cluster.run(30_000);
        assert_eq!(
            (cluster.evacuated(), cluster.harness.count("evict")),
            (vec!["n0"], 1)
        );
        assert_eq!(cluster.stops("n0"), [None, Some(Stop::Spreading)]);
    }
}

#[test]
fn pod_that_froze_one_host_is_not_moved_from_the_next() {
    let mut cluster = Cluster::new();
    cluster.freeze("n0", 13_000);
    cluster.replace_on(&["n2", "n3"]);
    cluster.frozen.clear();
    cluster.harness.verdict("n0", Verdict::Alive, None);
    cluster.run(60_000);
    cluster.freeze("n2", 60_000);
    assert_eq!(
        (cluster.evacuated(), cluster.stops("n2")),
        (vec![], vec![Some(Stop::Spreading)])
    );
}

#[test]
fn opt_out_stops_the_evacuation() {
    let mut cluster = Cluster::with(Mode::Enforce, |harness| {
        harness
            .api
            .update_node("n0", |node| node.spared = Some("opted out"));
    });
    cluster.sicken("n0", Cause::Storage, 30_000);
    assert_eq!(
        (cluster.harness.kinds(), cluster.stops("n0")),
        (vec![], vec![Some(Stop::LeftAlone)])
    );
}

#[test]
fn any_steward_continues_after_any_write() {
    for kill_after in 1..=10 {
        let mut cluster = Cluster::new();
        cluster.harness.kill_after = Some(cluster.harness.writes.len() + kill_after);
        cluster.sicken("n0", Cause::Storage, 10_000);
        cluster.replace_on(&["n2", "n3"]);
        cluster.run(10_000);
        assert_eq!(cluster.counts(), [2, 2, 2], "killed after write {kill_after}");
    }
}

#[test]
fn steward_on_the_sick_host_writes_nothing_and_delays_nobody() {
    let mut cluster = Cluster::new();
    cluster.sicken("n19", Cause::Storage, 100);
    assert_eq!(cluster.evacuated(), ["n19"]);
    let writes = cluster.harness.writes.iter();
    let writers = writes.filter_map(|(_, steward, call)| kind(call).map(|_| *steward));
    assert_eq!(Vec::from_iter(writers), [1]);
}

#[test]
fn steward_that_starts_keeps_the_taint_of_a_frozen_host() {
    let mut cluster = Cluster::new();
    cluster.freeze("n0", 13_000);
    for steward in &mut cluster.harness.stewards {
        steward.alive = false;
    }
    cluster.harness.add_steward();
    cluster.freeze("n0", 60_000);
    assert_eq!(
        (cluster.evacuated(), cluster.harness.count("give back")),
        (vec!["n0"], 0)
    );
}

#[test]
fn mode_observe_records_each_write_once() {
    let mut cluster = Cluster::with(Mode::Observe, |_| {});
    cluster.sicken("n0", Cause::Storage, 300_000);
    cluster.harness.verdict("n0", Verdict::Alive, None);
    cluster.run(30_000);
    assert_eq!(cluster.harness.writes, []);
    let dry_runs = cluster.harness.stewards[0].dry_runs.iter();
    assert_eq!(
        Vec::from_iter(dry_runs.filter_map(|(_, call)| kind(call))),
        ["degraded", "hand over", "hand over", "untaint"]
    );
    assert_eq!(cluster.stops("n0"), [None]);
}

#[test]
fn withheld_evictions_raise_no_alarm_and_stand_for_no_successor() {
    let mut cluster = with_stateful(&["db-0", "db-1"], |_| {});
    cluster
        .harness
        .change_node("n0", |node| (node.is_observed, node.is_cordoned) = (true, true));
    cluster.run(100);
    cluster.sicken("n0", Cause::Network, 200_000);
    let steward = &cluster.harness.stewards[0];
    let recorded = Vec::from_iter(steward.dry_runs.iter().filter_map(|(_, call)| kind(call)));
    assert_eq!((recorded, steward.alarms.len()), (vec!["evict"; 2], 0));
    assert_eq!(cluster.harness.writes, []);
    cluster.harness.change_node("n0", |node| node.is_observed = false);
    for wait in [2_000, 20_000] {
        cluster.run(wait);
        assert_eq!(cluster.harness.terminating("n0"), ["n0-db-0"]);
    }
}

#[test]
fn withheld_evacuation_does_not_stall() {
    let mut cluster = with_stateful(&["db"], |harness| {
        harness.api.nodes.get_mut("n0").unwrap().is_observed = true;
        harness.api.pods.get_mut(&uid("n5-db")).unwrap().ready = false;
    });
    cluster.sicken("n0", Cause::Network, 200_000);
    assert_eq!(cluster.stops("n0"), [None]);
    assert_eq!(cluster.harness.stewards[0].alarms, [""; 0]);
}

#[test]
fn pause_switch_interrupts_the_evacuation() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    let pause = |value: &str| crate::model::api::ApiEvent::Paused(Some(value.into()));
    cluster.harness.show(&pause("true"));
    cluster.replace_on(&["n2", "n3"]);
    cluster.run(30_000);
    assert_eq!(cluster.counts(), [2, 0, 0]);
    cluster.harness.show(&pause("false"));
    cluster.run(3_500);
    assert_eq!(cluster.counts(), [2, 2, 2]);
}

#[test]
fn pods_that_cannot_move_are_reported_once() {
    let mut cluster = Cluster::with(Mode::Enforce, |harness| {
        harness.deployment().surges = false;
        harness.api.pods.get_mut(&uid("n0-web-b")).unwrap().opted_out = true;
        harness.add_pod("n0", "job", "Job");
        harness
            .add_pod("n0", "tolerant", "ReplicaSet")
            .tolerations
            .push(Toleration {
                key: Some(OwnTaint::Degraded.key().into()),
                ..Toleration::default()
            });
        harness.add_pod("n0", "db", "StatefulSet");
    });
    cluster.sicken("n0", Cause::Storage, 300_000);
    assert_eq!(cluster.counts(), [0; 3]);
    assert_eq!(
        cluster.stays(),
        [
            "shop/n0-db: StatefulSet: its host may be unable to end it",
            "shop/n0-job: Job: it may fail if its pod is deleted",
            "shop/n0-tolerant: tolerates our taint: its replacement would return to this node",
            "shop/n0-web-a: it can get no replacement while it runs",
            "shop/n0-web-b: opted out by its annotation",
        ]
    );
    let [note] = cluster.notes("NodeEvacuated")[..] else {
        panic!("{:?}", cluster.notes("NodeEvacuated"));
    };
    assert!(
        note.starts_with("pods that run elsewhere now: 0; that stay: shop/n0-db (")
            && note.ends_with(" and 2 more")
    );
}

#[test]
fn pods_of_a_stateful_set_go_one_after_the_other() {
    let mut cluster = with_stateful(&["db-0", "db-1"], |_| {});
    cluster.sicken("n0", Cause::Network, 20_000);
    assert_eq!(cluster.harness.terminating("n0"), ["n0-db-0"]);
    // Its successor has the same name.
    let mut successor = cluster.harness.api.pods.remove(&uid("n0-db-0")).unwrap();
    cluster.run(20_000);
    assert_eq!(cluster.harness.count("evict"), 1, "there is no successor yet");
    (successor.id.uid, successor.node) = ("successor".into(), "n2".into());
    (successor.terminating, successor.ready) = (false, false);
    cluster.harness.api.pods.insert("successor".into(), successor);
    cluster.run(20_000);
    assert_eq!(cluster.harness.count("evict"), 1);
    cluster
        .harness
        .api
        .update_pod("successor", |pod| pod.ready = true);
    cluster.run(10_000);
    assert_eq!(cluster.harness.terminating("n0"), ["n0-db-1"]);
    assert_eq!(cluster.harness.count("evict"), 2);
}

#[test]
fn pod_of_a_stateful_set_stays_if_its_eviction_could_do_harm() {
    fn db(harness: &mut RemediationHarness) -> &mut Pod {
        harness.api.pods.get_mut(&uid("n0-db")).unwrap()
    }
    type Change = fn(&mut RemediationHarness);
    let changes: [(Change, usize); 8] = [
        (|_| {}, 1),
        (
            |harness| harness.api.pods.get_mut(&uid("n5-db")).unwrap().ready = false,
            0,
        ),
        (|harness| _ = harness.add_pod("n0", "web", "ReplicaSet"), 0),
        (|harness| harness.add_slice("db", "db", &["n0-db"]), 0),
        (|harness| db(harness).host_content = HostContent::Data, 0),
        (|harness| db(harness).tolerations.clear(), 0),
        (|harness| db(harness).claims.push("disk".into()), 0),
        (
            |harness| {
                db(harness).claims.push("disk".into());
                harness.api.volumes.insert(key("shop", "disk"), Volume::default());
            },
            1,
        ),
    ];
    for (nth, (change, evictions)) in changes.into_iter().enumerate() {
        let mut cluster = with_stateful(&["db"], change);
        cluster.set_condition("n0", Some(0));
        cluster.run(30_000);
        assert_eq!(cluster.harness.count("evict"), evictions, "case {nth}");
    }
    // The option need not list what keeps a host from ending its pods.
    let mut cluster = with_stateful(&["db"], |harness| harness.evacuate.clear());
    cluster.set_condition("n0", Some(0));
    cluster.sicken("n0", Cause::Storage, 30_000);
    assert_eq!((cluster.evacuated(), cluster.counts()), (vec!["n0"], [0; 3]));
}

#[test]
fn fixed_address_moves_only_after_its_pod_has_ended() {
    let fix = |harness: &mut RemediationHarness| {
        for pod in harness.api.pods.values_mut() {
            pod.address_request = AddressRequest::Fixed("ip".into());
        }
    };
    for (mut cluster, evictions) in [
        (Cluster::with(Mode::Enforce, fix), 0),
        (with_stateful(&["db"], fix), 1),
    ] {
        cluster.set_condition("n0", Some(0));
        cluster.run(30_000);
        assert_eq!(cluster.counts()[..2], [0, evictions]);
    }
}

#[test]
fn death_during_an_evacuation_is_remediated() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Storage, 100);
    cluster.harness.kill_node("n0");
    let died_at = cluster.harness.now - START;
    cluster.replace_on(&["n2", "n3"]);
    cluster.run(30_000);
    assert_eq!(cluster.harness.tainted(OwnTaint::Dead), ["n0"]);
    let later = cluster.harness.writes.iter().filter(|(at, ..)| *at >= died_at);
    let kinds: BTreeSet<&str> = later.filter_map(|(.., call)| kind(call)).collect();
    assert_eq!(kinds, ["ledger", "mark", "slice", "taint"].into());
}

#[test]
fn released_pod_keeps_its_grace_period_on_a_host_that_cannot_end_it() {
    for (due_ms, endings) in [(0, 1), (u64::MAX, 0)] {
        let mut cluster = Cluster::with(Mode::Enforce, |harness| {
            harness.set_releases(Releases::AnnotatedPods);
            let pod = harness.add_job(true);
            (pod.release, pod.terminating, pod.due_ms) = (Some(true), true, Some(due_ms));
        });
        cluster.sicken("n0", Cause::Storage, 5_000);
        assert_eq!(cluster.harness.count("fail"), endings);
    }
}

#[test]
fn released_pod_leaves_a_sick_node_and_is_blamed_if_the_next_one_turns_sick() {
    for (cause, evictions, endings) in [(Cause::Network, 1, 0), (Cause::Storage, 0, 1)] {
        let mut cluster = Cluster::with(Mode::Enforce, |harness| {
            harness.set_releases(Releases::AnnotatedPods);
            harness.add_job(true).release = Some(true);
        });
        cluster.sicken("n0", cause, 5_000);
        let counts = ["evict", "fail", "force"].map(|kind| cluster.harness.count(kind));
        assert_eq!(counts, [evictions, endings, endings], "{cause}");
        assert_eq!(cluster.notes("PodReleased").len(), endings, "{cause}");
        cluster.start("n5", "train", "Job");
        cluster.run(5_000);
        cluster.sicken("n5", Cause::Kernel, 2_000);
        assert_eq!(cluster.stops("n5"), [Some(Stop::Spreading)]);
    }
}

#[test]
fn restart_of_a_service_evacuates_nothing_until_the_agent_has_waited() {
    for cause in [Cause::Runtime, Cause::Network] {
        let mut cluster = Cluster::new();
        let is_evacuated = |cluster: &Cluster| {
            cluster.harness.api.nodes["n0"]
                .own_taint(OwnTaint::Evacuation)
                .is_some()
        };
        cluster.restart_service("n0", cause, 14_000);
        assert!(!is_evacuated(&cluster), "{cause:?}");
        cluster.sicken("n0", cause, 1_000);
        assert!(is_evacuated(&cluster), "{cause:?}");
    }
}

impl Cluster {
    fn cordon(&mut self, name: &str, is_cordoned: bool) {
        self.harness
            .change_node(name, |node| node.is_cordoned = is_cordoned);
        self.run(2_000);
    }
}

#[test]
fn cordon_stands_in_for_the_taint_and_gives_no_pod_back() {
    let mut cluster = Cluster::new();
    cluster.set_condition("n0", Some(0));
    cluster.run(2_000);
    for is_cordoned in [true, false, true] {
        cluster.cordon("n0", is_cordoned);
        assert_eq!(cluster.evacuated().is_empty(), is_cordoned);
        cluster.run(30_000);
    }
    cluster.set_condition("n0", None);
    cluster.run(9_000);
    assert_eq!(
        ["hand over", "give back"].map(|kind| cluster.harness.count(kind)),
        [2, 0]
    );
    cluster.run(5_000);
    assert_eq!(cluster.harness.count("give back"), 2);
}

#[test]
fn stopped_kubelet_of_a_cordoned_node_releases_a_job_only_after_minutes() {
    let mut cluster = Cluster::with(Mode::Enforce, |harness| {
        harness.set_releases(Releases::AnnotatedPods);
        harness.add_job(true).release = Some(true);
    });
    cluster.cordon("n0", true);
    cluster.frozen.insert("n0");
    cluster.sicken("n0", Cause::Kubelet, 180_000);
    assert_eq!(
        ["hand over", "fail", "degraded"].map(|kind| cluster.harness.count(kind)),
        [2, 0, 0]
    );
    cluster.run(45_000);
    assert_eq!(cluster.harness.count("force"), 1);
}

#[test]
fn repair_of_one_node_stops_no_evacuation_of_another() {
    let mut cluster = Cluster::new();
    for node in ["n5", "n6"] {
        cluster.cordon(node, true);
        cluster.sicken(node, Cause::Runtime, 15_000);
    }
    cluster.sicken("n0", Cause::Runtime, 2_000);
    cluster.replace_on(&["n7"]);
    cluster.harness.verdict("n7", Verdict::Leaving, None);
    cluster.run(5_000);
    assert_eq!(
        (cluster.evacuated(), cluster.stops("n0")),
        (vec!["n0"], vec![None])
    );
    assert_eq!(cluster.harness.stewards[0].alarms, [""; 0]);
}

#[test]
fn evacuation_ends_on_a_ready_node_whose_agent_never_returns() {
    let mut cluster = Cluster::with(Mode::Enforce, |harness| {
        harness.change_node("n0", |node| node.boot = Some(BOOT));
    });
    cluster.sicken("n0", Cause::Network, 2_000);
    cluster.sicken("n0", Cause::Agent, 290_000);
    assert_eq!(cluster.evacuated(), ["n0"]);
    cluster.run(20_000);
    assert_eq!(
        (cluster.evacuated().len(), cluster.harness.count("give back")),
        (0, 2)
    );
}

#[test]
fn stewards_that_are_cut_off_end_the_taint_of_a_ready_node_once() {
    for (cause, own, cut_off, stays) in [
        (Cause::Network, OwnTaint::Evacuation, 3, false),
        (Cause::Kubelet, OwnTaint::Degraded, 3, false),
        (Cause::Network, OwnTaint::Evacuation, 1, true),
    ] {
        let mut cluster = Cluster::with(Mode::Enforce, |harness| {
            harness.change_node("n0", |node| node.boot = Some(BOOT));
        });
        cluster.sicken("n0", cause, 20_000);
        let mut is_tainted_after = |seconds| {
            for _ in 0..seconds {
                for steward in 0..cut_off {
                    cluster
                        .harness
                        .post(steward, ms(0), Post::Judgement(JudgeEvent::CutOff(true)));
                }
                cluster.run(1_000);
            }
            cluster.harness.tainted(own) == ["n0"]
        };
        assert_eq!(
            [295, 15, 620].map(&mut is_tainted_after),
            [true, stays, stays],
            "{own:?}, {cut_off}"
        );
        assert_eq!(cluster.harness.count("untaint"), 1);
        let mut pods = cluster.harness.api.pods.values();
        assert_eq!(pods.any(|pod| pod.handover.is_some()), stays);
    }
}

#[test]
fn upgrade_of_a_cordoned_pool_evacuates_no_further_node_and_raises_no_alarm() {
    let mut cluster = Cluster::new();
    for node in ["n5", "n0", "n1"] {
        cluster.cordon(node, true);
        cluster.frozen.insert(node);
        cluster.sicken(node, Cause::Kubelet, 30_000);
    }
    cluster.run(90_000);
    assert_eq!(cluster.stops("n0"), [Some(Stop::SameCause)]);
    assert_eq!(cluster.harness.count("hand over"), 0);
    assert_eq!(cluster.harness.stewards[0].alarms, [""; 0]);
}

#[test]
fn evacuation_behind_a_cordon_takes_a_place_in_the_budget() {
    let mut cluster = Cluster::new();
    for (node, cause) in [
        ("n5", Cause::Storage),
        ("n6", Cause::Kernel),
        ("n0", Cause::Network),
    ] {
        cluster.cordon(node, true);
        cluster.sicken(node, cause, 30_000);
    }
    assert_eq!(cluster.stops("n0"), [Some(Stop::Budget)]);
    assert_eq!(cluster.harness.count("hand over"), 0);
}

#[test]
fn tainted_control_plane_is_not_evacuated() {
    let mut cluster = Cluster::new();
    cluster.harness.reserve_n0();
    cluster.sicken("n0", Cause::Storage, 30_000);
    assert_eq!(cluster.harness.kinds(), [""; 0]);
    assert_eq!(cluster.stops("n0"), [Some(Stop::LeftAlone)]);
}

#[test]
fn evacuated_node_is_withdrawn_while_all_others_are_well() {
    let mut cluster = Cluster::new();
    cluster.sicken("n0", Cause::Runtime, 1_000);
    assert_eq!(cluster.evacuated(), ["n0"]);
    assert_eq!(cluster.harness.withdrawn_after(0), ["n0"]);
    cluster.harness.kill_node("n5");
    assert_eq!(cluster.harness.withdrawn_after(1_100), ["n5"]);
}

#[test]
fn evacuated_node_is_not_withdrawn_while_it_has_the_last_endpoint_of_a_local_address() {
    let mut cluster = Cluster::new();
    cluster.harness.add_local_address(&["n0-agent"]);
    cluster.sicken("n0", Cause::Runtime, 1_000);
    assert_eq!(cluster.evacuated(), ["n0"]);
    assert_eq!(cluster.harness.withdrawn_after(3_000), [""; 0]);
    cluster.harness.add_local_address(&["n0-agent", "n1-agent"]);
    assert_eq!(cluster.harness.withdrawn_after(1_100), ["n0"]);
    cluster.harness.add_local_address(&["n0-agent"]);
    assert_eq!(cluster.harness.withdrawn_after(1_100), [""; 0]);
}

/// `n0` is evacuated and has the label `withdrawn`. From then on, the writes about `n1` are withheld: once because it is outside
/// `enforce-nodes`, and once because of the pause switch.
fn withdrawn_beside_dry_run() -> [Cluster; 2] {
    [false, true].map(|is_paused| {
        let mut cluster = Cluster::new();
        cluster.sicken("n0", Cause::Storage, 100);
        cluster.replace_on(&["n2", "n3"]);
        assert_eq!(cluster.harness.withdrawn_after(10_000), ["n0"]);
        if is_paused {
            let pause = crate::model::api::ApiEvent::Paused(Some("true".into()));
            cluster.harness.show(&pause);
        } else {
            cluster.harness.change_node("n1", |node| node.is_observed = true);
        }
        cluster.run(100);
        cluster
    })
}

#[test]
fn withheld_evacuation_takes_the_label_from_no_other_node() {
    let labels = withdrawn_beside_dry_run().map(|mut cluster| {
        cluster.sicken("n1", Cause::Kernel, 10_000);
        let mut withheld = cluster.harness.stewards[0].dry_runs.iter();
        assert!(withheld.any(|(_, call)| kind(call) == Some("degraded")));
        cluster.harness.withdrawn_after(0).join(" ")
    });
    assert_eq!(labels, ["n0"; 2]);
}

#[test]
fn withheld_remediation_takes_the_label_from_no_other_node() {
    let labels = withdrawn_beside_dry_run().map(|mut cluster| {
        cluster.harness.add_local_address(&["n0-agent", "n1-agent"]);
        // The gap falls between two looks of `n0` at the others. It leaves a withheld taint and a withheld entry behind.
        cluster.harness.kill_node("n1");
        assert_eq!(cluster.harness.withdrawn_after(50), ["n0"]);
        let mut withheld = cluster.harness.stewards[0].dry_runs.iter();
        assert!(withheld.any(|(_, call)| kind(call) == Some("taint")));
        cluster.harness.verdict("n1", Verdict::Alive, None);
        cluster.harness.withdrawn_after(3_000).join(" ")
    });
    assert_eq!(labels, ["n0"; 2]);
}

#[test]
fn evacuated_node_announces_again_when_an_observed_one_is_dead() {
    for mut cluster in withdrawn_beside_dry_run() {
        cluster.harness.kill_node("n1");
        assert_eq!(cluster.harness.withdrawn_after(1_100), [""; 0]);
    }
}
