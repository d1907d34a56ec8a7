//! Tests of the pods that stay or wait, because an early move would not help or could do harm.

use serde_json::{Value, json};

use super::world::{RemediationHarness, kind, ms, steps};
use crate::decide::action::StayReason;
use crate::know::ledger::budget::needs_budget;
use crate::model::incident::Step;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{AddressRequest, Labels, Pod, Toleration, Volume};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

const WEB: [&str; 2] = ["n0-web-a", "n0-web-b"];
const NONE: [&str; 0] = [];

/// Nine nodes, of which `n0` and `n1` are in the zone `a`. `surges`: None if the pods have no Deployment. `change` applies
/// to the pods of the ReplicaSet on `n0`, which have no annotation.
fn cluster(surges: Option<bool>, stewards: usize, change: impl Fn(&mut Pod)) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    for (n, node) in harness.api.nodes.values_mut().enumerate() {
        let zone = if n < 2 { "a" } else { "b" };
        node.labels = Labels::from([("zone".to_owned(), zone.to_owned())]).into();
    }
    if let Some(surges) = surges {
        harness.set_deployment();
        harness.deployment().surges = surges;
    }
    for name in WEB {
        let pod = harness.api.pods.get_mut(&format!("uid-{name}")).unwrap();
        pod.moves_early = None;
        change(pod);
    }
    for _ in 0..stewards {
        harness.add_steward();
    }
    harness.run(ms(100));
    harness
}

fn place(pod: &mut Pod, spec: Value) {
    pod.placement = serde_json::from_value(spec).unwrap();
}

fn in_zone_a(pod: &mut Pod) {
    place(pod, json!({"nodeSelector": {"zone": "a"}}));
}

fn fits_nowhere(pod: &mut Pod) {
    place(pod, json!({"nodeSelector": {"zone": "c"}}));
}

fn tolerate(pod: &mut Pod, seconds: i64) {
    pod.tolerations = vec![Toleration {
        key: Some("node.kubernetes.io/unreachable".into()),
        operator: Some("Exists".into()),
        value: None,
        effect: Some("NoExecute".into()),
        toleration_seconds: Some(seconds),
    }];
}

/// The pods belong to an Argo Rollout.
fn rollout(surges: bool) -> RemediationHarness {
    let mut harness = cluster(Some(surges), 1, |_| ());
    let owner = harness.replica_set().owner.as_mut().unwrap();
    (owner.api_version, owner.kind) = ("argoproj.io/v1alpha1".into(), "Rollout".into());
    harness
}

fn spread(pod: &mut Pod) {
    let spread = json!({"topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}});
    place(pod, json!({"topologySpreadConstraints": [spread]}));
}

fn cordon(harness: &mut RemediationHarness, name: &str) {
    harness.api.update_node(name, |node| node.is_cordoned = true);
    harness.show_changes();
}

/// Kills `n0`. Its pods must be marked, and deleted only when Kubernetes has noticed the death.
fn assert_wait_for_kubernetes(harness: &mut RemediationHarness) {
    harness.kill_node("n0");
    harness.run(ms(50_000));
    assert_eq!(harness.terminating("n0"), NONE);
    assert!(harness.api.pods["uid-n0-web-a"].marked);
    harness.lose_node("n0");
    harness.run(ms(500));
    assert_eq!(harness.terminating("n0"), WEB);
}

#[test]
fn pod_whose_spec_forbids_a_twin_is_only_marked() {
    let mut unreadable = rollout(true);
    unreadable.fault =
        |call, _| matches!(call, Call::Read(Read::Rollout { .. })).then(|| Outcome::Refused("403".into()));
    for (mut harness, reason) in [
        (cluster(Some(false), 1, |_| ()), StayReason::NoSurge),
        (rollout(false), StayReason::NoSurge),
        (unreadable, StayReason::OwnerUnreadable),
        (
            cluster(Some(true), 1, |pod| tolerate(pod, 301)),
            StayReason::ToleratesLong,
        ),
        (
            cluster(None, 1, |pod| tolerate(pod, 3_600)),
            StayReason::ToleratesLong,
        ),
    ] {
        harness.kill_node("n0");
        harness.run(ms(45_000));
        harness.lose_node("n0");
        harness.run(ms(15_000));
        assert_eq!(
            (harness.count("hand over"), harness.count("delete")),
            (0, 0),
            "{reason:?}"
        );
        assert!(harness.api.pods["uid-n0-web-a"].marked);
        let spared = Step::Spared {
            pod: "shop/n0-web-a".into(),
            reason: reason.text().into(),
        };
        assert!(steps(&harness.stewards[0]).contains(&spared), "{reason:?}");
    }
}

#[test]
fn usual_toleration_or_the_annotation_allows_the_handover() {
    let mut annotated = cluster(Some(true), 1, |pod| tolerate(pod, 3_600));
    annotated.deployment().moves_early = true;
    for mut harness in [annotated, cluster(Some(true), 1, |pod| tolerate(pod, 300))] {
        harness.kill_node("n0");
        harness.run(ms(30));
        assert_eq!(harness.count("hand over"), 2);
    }
}

#[test]
fn incident_says_once_that_a_delete_waits() {
    let mut harness = cluster(None, 1, fits_nowhere);
    assert_wait_for_kubernetes(&mut harness);
    let waits = Step::Spared {
        pod: "shop/n0-web-a".into(),
        reason: "its delete waits until Kubernetes has noticed the death".into(),
    };
    let steps = steps(&harness.stewards[0]);
    assert_eq!(steps.iter().filter(|step| **step == waits).count(), 1);
}

#[test]
fn node_that_was_lost_before_its_death_does_not_end_the_wait() {
    let mut harness = cluster(None, 1, fits_nowhere);
    harness.lose_node("n0");
    harness.kill_node("n0");
    harness.run(ms(39_900));
    assert_eq!(harness.terminating("n0"), NONE);
    harness.run(ms(500));
    assert_eq!(harness.terminating("n0"), WEB);
}

#[test]
fn pod_is_deleted_after_a_wait_that_outlasts_its_mark() {
    let mut harness = cluster(None, 1, fits_nowhere);
    harness.kill_node("n0");
    harness.run(ms(130_000));
    for pod in harness.api.pods.values_mut() {
        pod.marked = false;
    }
    harness.lose_node("n0");
    harness.run(ms(500));
    assert_eq!(harness.terminating("n0"), WEB);
}

#[test]
fn annotation_of_the_deployment_allows_the_delete_after_the_confirmation() {
    let mut harness = cluster(Some(false), 1, |_| ());
    harness.deployment().moves_early = true;
    harness.kill_node("n0");
    harness.run(ms(1_100));
    assert_eq!(harness.terminating("n0"), WEB);
}

#[test]
fn pod_without_a_deployment_waits_ten_seconds() {
    for mut harness in [cluster(None, 3, |_| ()), rollout(true)] {
        harness.kill_node("n0");
        harness.run(ms(9_900));
        assert_eq!(
            (harness.count("hand over"), harness.terminating("n0")),
            (0, vec![])
        );
        harness.run(ms(300));
        assert_eq!(harness.terminating("n0"), WEB);
    }
}

#[test]
fn pause_within_the_wait_costs_no_pod() {
    for (mut harness, pause) in [
        (cluster(None, 3, |_| ()), 9_000),
        (cluster(None, 3, fits_nowhere), 39_000),
    ] {
        harness.kill_node("n0");
        harness.run(ms(pause));
        harness.verdict("n0", Verdict::Alive, None);
        harness.good("n0", 50);
        harness.run(ms(60_000));
        assert_eq!((harness.count("delete"), harness.entries()), (0, Vec::new()));
    }
}

#[test]
fn wait_holds_no_budget_is_no_stall_and_causes_no_takeover() {
    let mut harness = cluster(None, 3, fits_nowhere);
    harness.kill_node("n0");
    harness.run(ms(8_000));
    assert!(!harness.entries().iter().any(needs_budget));
    harness.kill_node("n1");
    harness.run(ms(1_200));
    assert_eq!(harness.terminating("n1").len(), 2);
    harness.run(ms(90_000));
    harness.lose_node("n0");
    harness.run(ms(1_000));
    assert!(
        harness
            .entries()
            .iter()
            .all(|entry| entry.progress == Progress::Done)
    );
    let mut writes = harness.writes.iter().filter(|(.., call)| kind(call).is_some());
    assert!(writes.all(|(_, steward, _)| *steward == 0));
    for steward in &harness.stewards {
        assert_eq!(steward.alarms, NONE);
        assert!(
            !steps(steward)
                .iter()
                .any(|step| matches!(step, Step::Stalled { .. }))
        );
    }
}

#[test]
fn next_steward_ends_the_wait() {
    let mut harness = cluster(None, 2, fits_nowhere);
    harness.kill_node("n0");
    harness.run(ms(20_000));
    harness.stewards[0].alive = false;
    harness.run(ms(25_000));
    assert_eq!(harness.terminating("n0"), NONE);
    harness.lose_node("n0");
    harness.run(ms(1_000));
    assert_eq!(harness.terminating("n0"), WEB);
}

#[test]
fn wait_does_not_delay_a_pod_that_is_assigned_late() {
    let mut harness = cluster(None, 1, fits_nowhere);
    harness.kill_node("n0");
    harness.run(ms(500));
    harness.add_workload("blog", "n0", 1);
    harness.run(ms(2_000));
    assert!(harness.api.pods["uid-n0-blog-0"].handover.is_some());
}

#[test]
fn pod_that_fits_nowhere_is_handed_over_but_not_deleted_early() {
    let mut harness = cluster(Some(true), 1, in_zone_a);
    cordon(&mut harness, "n1");
    harness.kill_node("n0");
    harness.run(ms(30));
    assert_eq!(harness.count("hand over"), 2);

    let mut refused = cluster(Some(true), 1, in_zone_a);
    refused.fault =
        |call, _| matches!(call, Call::ChangePod { .. }).then(|| Outcome::Refused("policy".into()));
    let mut annotated = cluster(Some(false), 1, in_zone_a);
    annotated.deployment().moves_early = true;
    for mut harness in [refused, annotated, cluster(None, 1, in_zone_a)] {
        cordon(&mut harness, "n1");
        assert_wait_for_kubernetes(&mut harness);
    }
}

#[test]
fn hard_spread_turns_the_handover_into_a_delete_while_the_zone_has_a_living_node() {
    let mut harness = cluster(Some(true), 1, spread);
    harness.kill_node("n0");
    harness.run(ms(1_100));
    assert_eq!(
        (harness.count("hand over"), harness.terminating("n0")),
        (0, WEB.to_vec())
    );

    // The taint of `n1` never arrives, so only its verdict says that it takes no pod.
    let mut harness = cluster(Some(true), 1, spread);
    harness.fault = |call, _| {
        matches!(call, Call::Taints { node, .. } if node == "n1").then(|| Outcome::Refused("policy".into()))
    };
    harness.verdict("n1", Verdict::Deaf, None);
    harness.kill_node("n0");
    harness.run(ms(5_000));
    assert_eq!((harness.count("hand over"), harness.count("delete")), (2, 0));
}

#[test]
fn pod_that_is_bound_to_its_host_is_only_marked() {
    let mut named = cluster(Some(true), 1, |_| ());
    named.replica_set().template.node_name = "n0".into();
    let mut local = cluster(Some(true), 1, |pod| pod.claims = vec!["shared".into()]);
    let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n0"]}]});
    let nodes = serde_json::from_value(json!({"nodeSelectorTerms": [term]})).unwrap();
    local.api.volumes.insert(
        "shop/shared".into(),
        Volume {
            nodes,
            ..Volume::default()
        },
    );
    for (mut harness, reason) in [
        (named, StayReason::BoundToHost),
        (local, StayReason::VolumeOnHost),
    ] {
        harness.kill_node("n0");
        harness.run(ms(45_000));
        harness.lose_node("n0");
        harness.run(ms(15_000));
        assert_eq!((harness.count("hand over"), harness.count("delete")), (0, 0));
        assert!(harness.api.pods["uid-n0-web-a"].marked);
        let spared = Step::Spared {
            pod: "shop/n0-web-a".into(),
            reason: reason.text().into(),
        };
        assert!(steps(&harness.stewards[0]).contains(&spared), "{reason:?}");
    }
}

/// Its pods on `n0` have a shared claim with a volume.
fn with_volume(surges: Option<bool>) -> RemediationHarness {
    let mut harness = cluster(surges, 1, |pod| pod.claims = vec!["shared".into()]);
    harness.api.volumes.entry("shop/shared".into()).or_default();
    harness
}

#[test]
fn without_the_right_to_read_volumes_pods_are_handed_over_but_not_deleted_early() {
    let [mut surging, mut bare] = [Some(true), None].map(|surges| {
        let mut harness = with_volume(surges);
        harness.fault =
            |call, _| matches!(call, Call::Read(Read::Volume { .. })).then(|| Outcome::Refused("403".into()));
        harness
    });
    surging.kill_node("n0");
    surging.run(ms(30));
    assert_eq!(surging.count("hand over"), 2);
    assert_wait_for_kubernetes(&mut bare);
    let stalls = steps(&bare.stewards[0]);
    assert!(!stalls.iter().any(|step| matches!(step, Step::Stalled { .. })));
}

#[test]
fn volume_without_an_answer_delays_only_its_own_pods() {
    let mut harness = with_volume(Some(true));
    harness.add_workload("blog", "n0", 1);
    harness.fault =
        |call, _| matches!(call, Call::Read(Read::Volume { .. })).then(|| Outcome::GaveUp("503".into()));
    harness.kill_node("n0");
    harness.run(ms(30));
    assert_eq!(harness.count("hand over"), 1);
    harness.fault = |_, _| None;
    harness.run(ms(3_000));
    assert_eq!(harness.count("hand over"), 3);
}

#[test]
fn pod_with_a_fixed_address_is_only_marked() {
    for surges in [Some(true), Some(false), None] {
        let mut harness = cluster(surges, 1, |pod| {
            pod.address_request = AddressRequest::Fixed("ip".into());
        });
        harness.kill_node("n0");
        harness.run(ms(50_000));
        harness.lose_node("n0");
        harness.run(ms(500));
        assert_eq!(
            (harness.count("hand over"), harness.terminating("n0").len()),
            (0, 0)
        );
        assert!(harness.api.pods["uid-n0-web-a"].marked);
    }
}
