//! Tests of the plan for a node that is still alive.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::world::{RemediationHarness, ms};
use crate::know::cache::Cache;
use crate::report::plan::{DecidingKind, NodePlan, PlannedAction};
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::change::PodChange;
use detector_k8s::objects::{Handover, Pod, Releases, Taint, Toleration};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

type Change = fn(&mut Pod);

/// Chooses some reads.
type Choice = fn(&Call) -> bool;

/// A cluster with many kinds of pods on `n0`. Its ReplicaSet has a Deployment.
fn cluster(surges: bool) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness.set_deployment();
    harness.deployment().surges = surges;
    let changes: [(&str, &str, Change); 11] = [
        ("database", "StatefulSet", |_| ()),
        ("job", "Job", |_| ()),
        ("old", "ReplicationController", |_| ()),
        ("alone", "ReplicaSet", |pod| pod.owner = None),
        ("opted-out", "ReplicaSet", |pod| pod.opted_out = true),
        ("finished", "ReplicaSet", |pod| pod.finished = true),
        ("ending", "ReplicaSet", |pod| pod.terminating = true),
        ("disk", "ReplicaSet", |pod| pod.claims = vec!["disk".into()]),
        ("files", "ReplicaSet", |pod| pod.claims = vec!["shared".into()]),
        ("quiet", "ReplicaSet", |pod| pod.id.namespace = "quiet".into()),
        ("tolerant", "ReplicaSet", |pod| {
            pod.tolerations.push(Toleration {
                operator: Some("Exists".into()),
                ..Toleration::default()
            });
        }),
    ];
    for (name, kind, change) in changes {
        change(harness.add_pod("n0", name, kind));
    }
    harness
}

/// Makes the plan for `n0`. The reads that `refuses` names get no answer.
fn plan(harness: &mut RemediationHarness, refuses: Choice) -> NodePlan {
    let mut cache = Cache::default();
    loop {
        let missing = match NodePlan::new("n0", None, &cache) {
            Ok(mut plan) => {
                plan.set_nodes(Arc::new(harness.api.nodes.values().cloned().collect()));
                return plan;
            }
            Err(missing) => missing,
        };
        for read in missing {
            assert_eq!(cache.last(&read), None, "{read:?} is read twice");
            let call = Call::Read(read.clone());
            let outcome = if refuses(&call) {
                Outcome::Refused("403".into())
            } else {
                harness.carry_out(0, &call)
            };
            cache.insert(read, outcome);
        }
    }
}

fn actions(plan: &NodePlan) -> BTreeMap<String, PlannedAction> {
    let pods = plan.pods().unwrap().into_iter();
    pods.map(|row| (row.pod, row.action)).collect()
}

/// Action and reason for this pod.
fn row(plan: &NodePlan, pod: &str) -> (PlannedAction, String) {
    let mut pods = plan.pods().unwrap().into_iter();
    let row = pods.find(|row| row.pod == format!("shop/n0-{pod}")).unwrap();
    (row.action, row.why)
}

#[test]
fn plan_agrees_with_the_writes_of_a_remediation() {
    for (surges, of_web) in [(true, PlannedAction::Move), (false, PlannedAction::Delete)] {
        let mut harness = cluster(surges);
        let planned = actions(&plan(&mut harness, |_| false));
        assert_eq!(planned["shop/n0-web-a"], of_web);
        assert_eq!(planned["shop/n0-database"], PlannedAction::Stay);
        assert_eq!(planned["shop/n0-opted-out"], PlannedAction::Ignore);

        let none = |name: &String| (name.clone(), PlannedAction::Ignore);
        let mut done: BTreeMap<String, PlannedAction> = planned.keys().map(none).collect();
        harness.run(ms(100));
        harness.kill_node("n0");
        harness.run(ms(4_000));
        for (.., call) in &harness.writes {
            let (pod, action) = match call {
                Call::Mark { pod, .. } => (pod, PlannedAction::Stay),
                Call::Delete { pod, .. } => (pod, PlannedAction::Delete),
                Call::ChangePod {
                    pod,
                    change: PodChange::HandOver { .. },
                    ..
                } => (pod, PlannedAction::Move),
                _ => continue,
            };
            let last = done.get_mut(&pod.to_string()).unwrap();
            // A pod that is handed over or deleted is also marked.
            if action != PlannedAction::Stay || *last == PlannedAction::Ignore {
                *last = action;
            }
        }
        assert_eq!(planned, done, "surges: {surges}");
    }
}

#[test]
fn pod_with_a_replacement_stays() {
    let mut harness = cluster(true);
    let pod = harness.api.pods.get_mut("uid-n0-web-a").unwrap();
    pod.handover = pod.owner.clone().map(|owner| Handover {
        owner,
        boot: detector_core::identity::BootId(1),
        incident: detector_core::identity::IncidentId(1),
        flaps: false,
    });
    let plan = plan(&mut harness, |_| false);
    assert_eq!(row(&plan, "web-a").0, PlannedAction::Stay);
}

#[test]
fn object_that_decides_and_is_not_read_is_named() {
    use PlannedAction::{Delete, Ignore, Stay};
    let cases: [(Choice, &str, PlannedAction, &str); 7] = [
        (
            |call| matches!(call, Call::Read(Read::Namespace { .. })),
            "web-a",
            Ignore,
            "(not read: Namespace shop)",
        ),
        (
            |call| matches!(call, Call::Read(Read::Claim { .. })),
            "files",
            Stay,
            "(not read: PersistentVolumeClaim shared)",
        ),
        (
            |call| matches!(call, Call::Read(Read::ReplicaSet { .. })),
            "web-a",
            Delete,
            "(not read: ReplicaSet web-h)",
        ),
        (
            |call| matches!(call, Call::Read(Read::ReplicaSet { .. })),
            "files",
            Stay,
            "(not read: ReplicaSet web-h)",
        ),
        (
            |call| matches!(call, Call::Read(Read::Deployment { .. })),
            "web-a",
            Delete,
            "(not read: Deployment web)",
        ),
        (
            |call| matches!(call, Call::Read(Read::Node { .. })),
            "web-a",
            Ignore,
            "(not read: Node n0)",
        ),
        // Nothing else decides about this pod.
        (
            |call| {
                !matches!(
                    call,
                    Call::Read(Read::Node { .. }) | Call::Read(Read::PodsOn { .. })
                )
            },
            "opted-out",
            Ignore,
            "annotation",
        ),
    ];
    for (refuses, pod, action, end) in cases {
        let plan = plan(&mut cluster(true), refuses);
        let (planned, why) = row(&plan, pod);
        assert_eq!(planned, action, "{pod}: {why}");
        assert!(why.ends_with(end), "{pod}: {why}");
        assert!(!plan.unreadable_kinds().is_empty());
    }
}

#[test]
fn object_that_decides_nothing_is_not_missed() {
    let mut harness = cluster(true);
    harness.api.pods.retain(|_, pod| pod.terminating || pod.opted_out);
    let all = plan(&mut harness, |call| {
        matches!(call, Call::Read(Read::ReplicaSet { .. }))
    });
    assert_eq!(all.unreadable_kinds(), [].into());
    let some = plan(&mut harness, |call| {
        matches!(call, Call::Read(Read::Namespace { .. }))
    });
    assert_eq!(some.unreadable_kinds(), [DecidingKind::Namespace].into());
}

#[test]
fn pods_of_a_node_that_is_left_alone_are_ignored() {
    let mut harness = cluster(true);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.spared = Some("opted out by its annotation");
    let spared = plan(&mut harness, |_| false);
    assert_eq!(spared.left_alone(), Some("opted out by its annotation"));
    assert!(
        actions(&spared)
            .values()
            .all(|action| *action == PlannedAction::Ignore)
    );
    assert!(row(&spared, "web-a").1.contains("opted out by its annotation"));
}

#[test]
fn tainted_control_plane_moves_deployments_but_releases_nothing() {
    let mut harness = cluster(true);
    harness.api.nodes.get_mut("n0").unwrap().control_plane = true;
    harness.add_pod("n0", "etcd", "Node").is_static = true;
    harness.set_releases(Releases::AnnotatedPods);
    harness.add_job(true).release = Some(true);
    let planned = |harness: &mut RemediationHarness| {
        let plan = plan(harness, |_| false);
        ["web-a", "etcd", "train"].map(|pod| row(&plan, pod).0.word())
    };
    assert_eq!(planned(&mut harness), ["move", "ignore", "stay"]);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.taints.retain(Taint::is_ours);
    assert_eq!(planned(&mut harness), ["move", "stay", "delete"]);
}
