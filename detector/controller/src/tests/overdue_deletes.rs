//! Tests of pods that should be gone, but still exist.

use super::world::{RemediationHarness, id, ms, uid};
use crate::model::api::ApiEvent;
use detector_core::judge::JudgeRequest;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;

/// Start of the stewards' wall clock, in ms since the epoch.
const WALL_CLOCK_START: u64 = 1_767_225_600_000;

/// Deletes a pod of this node. It should end after `grace` ms, but does not.
fn hang(harness: &mut RemediationHarness, node: &str, grace: u64) {
    let pod = harness.api.pods.get_mut(&uid(&format!("{node}-web-a"))).unwrap();
    (pod.terminating, pod.due_ms) = (true, Some(WALL_CLOCK_START + grace));
    let slice = harness.api.slices.get_mut(&format!("shop/web-{node}")).unwrap();
    let endpoint = slice.endpoints[0].as_mut().unwrap();
    (endpoint.ready, endpoint.ending) = (false, true);
    let slice = slice.clone();
    harness.show(&ApiEvent::Slice(slice));
}

/// The messages about stuck pods that this steward has sent to agents.
fn stuck_messages(harness: &RemediationHarness, steward: usize) -> Vec<JudgeRequest> {
    let asks = harness.stewards[steward].asks.iter();
    asks.filter(|request| matches!(request, JudgeRequest::SendStuckPods { .. }))
        .cloned()
        .collect()
}

#[test]
fn one_steward_reports_stuck_pods_until_they_are_gone() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    for node in ["n0", "n1", "n2", "n3"] {
        harness.verdict(node, Verdict::Alive, None);
    }
    hang(&mut harness, "n0", 30_000);
    // A grace period of one hour is no fault. The pods of a dead node stay for another reason.
    hang(&mut harness, "n1", 3_600_000);
    hang(&mut harness, "n2", 30_000);
    // If a finalizer keeps a finished pod, this is no fault of the node.
    hang(&mut harness, "n3", 30_000);
    harness.api.pods.get_mut(&uid("n3-web-a")).unwrap().finished = true;
    harness.verdict("n2", Verdict::Dead, None);
    harness.run(ms(130_000));
    assert_eq!(stuck_messages(&harness, 0), [], "not yet");
    harness.run(ms(180_000));
    let stuck = JudgeRequest::SendStuckPods {
        subject: id("n0"),
        pods: 1,
    };
    assert_eq!(stuck_messages(&harness, 0), [stuck.clone(), stuck.clone(), stuck]);
    assert_eq!(stuck_messages(&harness, 1), []);
    let events = harness.writes.iter().filter_map(|(.., call)| match call {
        Call::Event { reason, note, .. } if *reason == "PodStuckTerminating" => Some(note.as_str()),
        _ => None,
    });
    let events: Vec<&str> = events.collect();
    assert_eq!(events, ["1 pods are to be gone and are not: shop/n0-web-a"]);

    let pod = harness.api.pods.get_mut(&uid("n0-web-a")).unwrap();
    (pod.terminating, pod.due_ms) = (false, None);
    harness.run(ms(300_000));
    assert_eq!(stuck_messages(&harness, 0).len(), 3, "the pod is gone");
}
