//! How a pod of a fenced Node ends: it fails first, and whoever finds it later deletes it.

use super::{BOOT, DISKS, NEXT_BOOT, cluster};
use crate::double::{ApiFault, Effect, Resource};
use crate::model::api::ApiEvent;
use crate::tests::world::{RemediationHarness, kind, ms, uid};
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::reply::Outcome;

type Change = fn(&mut RemediationHarness);

impl RemediationHarness {
    /// The writes of the phase and the forced deletes that have arrived for the pod `n0-NAME`, in their order.
    pub(super) fn endings_of(&self, name: &str) -> Vec<&'static str> {
        let name = format!("n0-{name}");
        let is_ending = |call: &&Call| matches!(call, Call::FailPod { pod, .. } | Call::Force { pod, .. } if pod.name == name);
        let calls = self.writes.iter().map(|(.., call)| call);
        calls.filter(is_ending).filter_map(kind).collect()
    }

    fn count_tries(&self, selects: fn(&Call) -> bool) -> usize {
        self.tries.iter().filter(|(.., call)| selects(call)).count()
    }
}

const fn is_delete(call: &Call) -> bool {
    matches!(call, Call::Force { .. })
}

/// No delete has arrived for the pods of a fenced Node.
fn without_deletes() -> RemediationHarness {
    let mut harness = cluster(DISKS);
    harness.fault = |call, _| is_delete(call).then(|| Outcome::GaveUp("503".into()));
    harness.kill_for(ms(5_000));
    harness.fault = |_, _| None;
    harness
}

/// The API server has written the deletion of the database's pod, and not removed it. Only one steward is left.
fn half_deleted() -> RemediationHarness {
    let mut harness = cluster(DISKS);
    let pod = harness.db().clone();
    harness.kill_for(ms(10_000));
    harness.api.pods.insert(pod.id.uid.clone(), pod);
    let pod = harness.db();
    (pod.ready, pod.marked, pod.terminating, pod.is_forced) = (false, true, true, true);
    for steward in &mut harness.stewards[1..] {
        steward.alive = false;
    }
    harness.tries.clear();
    harness
}

#[test]
fn waiting_pod_fails_first_and_is_deleted_with_the_answer() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(60_000));
    assert_eq!(harness.endings_of("db"), ["fail", "force"]);
    assert_eq!(harness.endings_of("web-a"), ["force"], "it has a replacement");
    assert_eq!(
        harness.times_of("force").last(),
        Some(&(harness.times_of("fail")[0] + harness.latency))
    );
    assert!(!harness.has_pod("db"));
}

#[test]
fn new_boot_finds_no_pod_to_start_if_the_api_server_is_too_slow_for_deletes() {
    let mut harness = without_deletes();
    assert!(harness.db().finished);
}

#[test]
fn pod_is_deleted_all_the_same_if_the_policy_refuses_its_failure() {
    for (has_finalizer, endings) in [
        (false, &["fail", "force"][..]),
        (true, &["fail", "force", "fail"]),
    ] {
        let mut harness = cluster(DISKS);
        harness.api.refuses_early_failure = true;
        harness.api.finalizers.extend(has_finalizer.then(|| uid("n0-db")));
        harness.kill_for(ms(3_800));
        assert_eq!(harness.has_pod("db"), has_finalizer);
        harness.run(ms(60_000));
        assert_eq!(harness.endings_of("db"), endings);
        assert!(!has_finalizer || harness.db().finished);
        assert_eq!(harness.stewards[0].alarms.len(), 1, "the refusal, and no stall");
    }
}

#[test]
fn next_steward_deletes_the_pod_that_the_first_has_failed() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(5_000));
    let mut writes = harness.writes.iter();
    let failure = writes.position(|(.., call)| kind(call) == Some("fail"));

    let mut harness = cluster(DISKS);
    harness.kill_after = Some(failure.unwrap() + 1);
    harness.kill_for(ms(5_000));
    assert!(harness.db().finished);
    harness.run(ms(1_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn new_steward_deletes_a_failed_pod_whatever_has_become_of_its_host() {
    let cases: [Change; 4] = [
        |harness| harness.verdict("n0", Verdict::Dead, None),
        RemediationHarness::hear,
        RemediationHarness::boot,
        |harness| {
            harness.boot();
            harness.hear_next_boot();
        },
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut harness = without_deletes();
        assert!(harness.db().finished, "case {case}");
        for steward in &mut harness.stewards {
            steward.alive = false;
        }
        harness.add_steward();
        change(&mut harness);
        // The three dead stewards have their turns first.
        harness.run(ms(10_000));
        assert!(!harness.has_pod("db"), "case {case}");
    }
}

#[test]
fn fence_waits_for_the_delete_of_a_failed_pod_but_not_for_ever() {
    for deletes_fail in [false, true] {
        let mut harness = without_deletes();
        let effect = if deletes_fail {
            Effect::Fail
        } else {
            Effect::Slow(ms(400))
        };
        harness.api.faults.add(ApiFault::new(Resource::Pods, effect));
        harness.boot();
        harness.hear_next_boot();
        harness.recover();
        let node = harness.n0();
        assert_eq!((node.boot, node.fence), (Some(NEXT_BOOT), None));
        assert_eq!(harness.has_pod("db"), deletes_fail);
    }
}

#[test]
fn pods_that_have_finished_by_themselves_stay() {
    let mut harness = cluster(DISKS);
    for (name, kind, marked) in [
        ("old", "StatefulSet", false),
        ("step", "Workflow", true),
        ("task", "Job", true),
        ("daemon", "DaemonSet", true),
    ] {
        let pod = harness.add_pod("n0", name, kind);
        (pod.finished, pod.ready, pod.marked) = (true, false, marked);
        if kind == "Job" {
            pod.owner.as_mut().unwrap().api_version = "batch/v1".into();
        }
    }
    harness.kill_for(ms(10_000));
    harness.hear();
    harness.recover();
    assert_eq!(harness.n0().fence.map(|fence| fence.boot), Some(BOOT));
    assert_eq!(
        ["db", "old", "step", "task", "daemon"].map(|pod| harness.has_pod(pod)),
        [false, true, true, true, true]
    );
}

#[test]
fn slow_api_server_gets_each_unfinished_delete_once() {
    let mut harness = half_deleted();
    let slow = ApiFault::new(Resource::Pods, Effect::Slow(ms(1_900)));
    harness.api.faults.add(slow);
    harness.hear();
    harness.run(ms(30_000));
    assert_eq!(
        (harness.has_pod("db"), harness.count_tries(is_delete)),
        (false, 1)
    );
}

#[test]
fn pause_ends_the_tries_of_an_unfinished_delete() {
    let mut harness = half_deleted();
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Pods, Effect::Hang));
    harness.hear();
    harness.run(ms(50));
    assert_eq!(harness.count_tries(is_delete), 1);
    harness.show(&ApiEvent::Paused(Some("true".into())));
    harness.run(ms(60_000));
    assert_eq!(harness.count_tries(is_delete), 1);

    harness.api.faults.clear();
    harness.show(&ApiEvent::Paused(None));
    harness.run(ms(100));
    assert!(!harness.has_pod("db"));
}
