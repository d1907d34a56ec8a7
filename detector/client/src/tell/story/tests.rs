#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use serde_json::{Value, json};

use super::*;
use crate::read::incident_list::tests::{incident, observed};

fn story(report: Value) -> Story {
    let report = incident(report).report;
    Story::new(&report, is_back(&report, None, None), true)
}

fn verdict(at_ms: u64, verdict: &str, reports: &Value) -> Value {
    let evidence = json!({"observers": 8, "quorum": 5, "silent": 7, "unable": 1, "losses": 84, "span_us": 121_000, "weight": 40.0});
    json!({"at_ms": at_ms, "step": "verdict", "verdict": verdict, "evidence": evidence, "reports": reports})
}

fn decided(at_ms: u64, write: &str, enforced: bool) -> Value {
    json!({"at_ms": at_ms, "step": "decided", "write": write, "object": "node-2", "enforced": enforced})
}

#[test]
fn time_spans_are_written_as_people_say_them() {
    let spans = [
        0,
        999,
        1_000,
        9_949,
        9_950,
        119_999,
        342_000,
        7_300_000,
        400_000_000,
        u64::MAX,
    ];
    let wanted = [
        "0 ms",
        "999 ms",
        "1.0 s",
        "9.9 s",
        "10 s",
        "120 s",
        "5 min 42 s",
        "2 h 1 min",
        "4 days",
        "213503982334 days",
    ];
    assert_eq!(spans.map(duration), wanted);
    assert_eq!(date(1_798_000_000_000), "2026-12-23 04:26:40 UTC");
    assert_eq!(date(u64::MAX), "an unknown time");
}

#[test]
fn summary_tells_a_death_from_a_mistake() {
    let summary = |fields: Value| {
        let mut report = json!({"node": "node-2", "verdict": "Dead", "mode": "enforce", "podsMoved": 1});
        for (name, value) in fields.as_object().into_iter().flatten() {
            report[name] = value.clone();
        }
        story(report).summary.join(" ")
    };
    assert!(summary(json!({})).starts_with("node-2 died, and no other host has heard it since."));
    assert!(summary(json!({"heardAgainMs": 41_000})).contains("It was back after 41 s."));
    let mistaken = summary(json!({"heardAgainMs": 900, "mistaken": true}));
    assert!(mistaken.contains("the verdict was mistaken"), "{mistaken}");
    assert!(summary(json!({"drill": true})).starts_with("This was a drill"));
    assert!(summary(json!({"verdict": "Partial"})).contains("did not declare it dead"));
    assert!(summary(json!({"mode": "observe"})).contains("they would have replaced 1 pod."));
}

#[test]
fn votes_are_those_of_the_worst_verdict() {
    let vote = |name: &str, ability: &str| json!([{"observer": name, "ability": ability, "losses": 9, "heard_ms": 140}]);
    let timeline = json!([
        verdict(1, "Partial", &vote("a", "able")),
        verdict(2, "Dead", &vote("b", "link_down")),
        verdict(3, "Partial", &vote("c", "able")),
    ]);
    let story = story(json!({"verdict": "Dead", "timeline": timeline}));
    let [[observer, _, heard, silence]] = story.observers.as_slice() else {
        panic!("{:?}", story.observers);
    };
    assert_eq!((observer.as_str(), heard.as_str()), ("b", "140 ms before"));
    assert_eq!(silence, "does not count: its own network link was down");
}

#[test]
fn each_write_is_one_line_with_its_answer() {
    let timeline = json!([
        decided(61, "taint", true),
        decided(61, "slice", true),
        {"at_ms": 67, "step": "written", "write": "taint", "object": "node-2", "tries": 1},
        {"at_ms": 90, "step": "failed", "write": "slice", "object": "node-2", "reason": "refused: no"},
        decided(95, "untaint", true),
        decided(99, "taint", false),
    ]);
    let story = story(json!({"mode": "enforce", "timeline": timeline}));
    let lines: Vec<_> = story
        .timeline
        .iter()
        .map(|line| (line.at_ms, line.text.as_str()))
        .collect();
    assert_eq!(
        lines,
        [
            (
                61,
                "Asked Kubernetes to keep new pods away from the node (taint): done at 67 ms."
            ),
            (
                61,
                "Asked Kubernetes to send no more clients to its pods (EndpointSlice node-2): failed at 90 ms: refused: no."
            ),
            (
                95,
                "Asked Kubernetes to remove our taint from the node: no answer is recorded."
            ),
            (99, "Would keep new pods away from the node (taint)."),
        ]
    );
    assert_eq!(story.limits.len(), 1, "{:?}", story.limits);
}

#[test]
fn repeated_write_is_one_line_with_a_count_whoever_sent_it() {
    let failed = |at_ms: u64, repeats: usize, reason: &str| json!({"at_ms": at_ms, "repeats": repeats, "step": "failed", "write": "taint", "object": "node-2", "reason": reason});
    let mut first = decided(61, "taint", true);
    first["repeats"] = json!(2);
    let timeline = json!([
        first,
        failed(560, 2, "no answer"),
        decided(4_000, "taint", true),
        failed(4_500, 0, "webhook"),
        decided(5_000, "taint", true),
        {"at_ms": 5_600, "step": "written", "write": "taint", "object": "node-2", "tries": 1},
    ]);
    let story = story(json!({"mode": "enforce", "timeline": timeline}));
    let lines: Vec<_> = story.timeline.iter().map(|line| line.text.as_str()).collect();
    assert_eq!(
        lines,
        [
            "Asked Kubernetes 5 times to keep new pods away from the node (taint): done at 5.6 s; 4 requests failed: webhook."
        ]
    );
    assert_eq!(story.limits, [], "it succeeded in the end");
}

#[test]
fn accepted_handover_is_no_result() {
    let told = |fields: Value| {
        let pods = json!({"shop/web-5d-a": {"outcome": "moved", "decidedMs": 220, "writtenMs": 227}});
        let mut report = json!({"mode": "enforce", "podsMoved": 1, "pods": pods});
        for (name, value) in fields.as_object().into_iter().flatten() {
            report[name] = value.clone();
        }
        let story = story(report);
        (
            story.summary.last().cloned().unwrap_or_default(),
            story.workloads.join(" "),
        )
    };
    assert!(
        told(json!({}))
            .0
            .ends_with("The incident does not say what came of it.")
    );
    let pending = json!({"deployment": "web", "pods": 1, "state": "pending", "sinceMs": 310, "reason": "unschedulable", "message": "0/4 nodes."});
    let (summary, workloads) = told(json!({"workloads": {"shop/web-5d": pending}}));
    assert_eq!(summary, "0 of 1 moved pods have a Ready replacement.");
    assert!(
        workloads.starts_with(
            "shop/web: 0 of 1 replacements Ready. Pending since 310 ms. The scheduler says: 0/4 nodes. "
        ),
        "{workloads}"
    );
    let ready = json!({"pods": 1, "ready": 1, "state": "ready", "sinceMs": 19_000, "delayedBy": "no_leader"});
    let (summary, workloads) = told(json!({"recoveredMs": 19_000, "workloads": {"shop/web-5d": ready}}));
    assert_eq!(
        summary,
        "1 pod was replaced, and its replacement was Ready after 19 s."
    );
    assert_eq!(
        workloads,
        "shop/web-5d: 1 of 1 replacements Ready after 19 s. Earlier, the delay came from the election of a new leader."
    );
}

#[test]
fn each_lease_says_whether_it_was_released() {
    let leases = json!({
        "a/kept": {"holder": "node-2_1"},
        "a/refused": {"decidedMs": 1_100, "why": "refused: no"},
        "a/released": {"decidedMs": 1_100, "releasedMs": 1_200},
    });
    assert_eq!(
        story(json!({"mode": "enforce", "leases": leases})).leases,
        [
            "a/kept: not released, so another candidate can take it only after it has expired.",
            "a/refused: a steward could not release it: refused: no.",
            "a/released: a steward released it after 1.2 s.",
        ]
    );
}

#[test]
fn pods_with_the_same_fate_are_together() {
    let stayed = |why: &str| json!({"outcome": "stayed", "decidedMs": 70, "why": why});
    let pods = json!({
        "shop/a": {"outcome": "moved", "decidedMs": 70, "writtenMs": 76},
        "shop/b": {"outcome": "moved", "decidedMs": 70, "writtenMs": 90},
        "shop/c": {"outcome": "deleted", "decidedMs": 1_200, "why": "refused: no"},
        "shop/db-0": stayed("StatefulSet: it may still run under its name"),
        "shop/db-1": stayed("StatefulSet: it may still run under its name"),
        "shop/x": stayed("something new"),
    });
    let story = story(json!({"mode": "enforce", "pods": pods}));
    let groups: Vec<_> = story
        .pods
        .iter()
        .map(|group| (group.title, group.pods.len()))
        .collect();
    assert_eq!(
        groups,
        [
            (
                "Handed over to their Deployment, so that it creates replacements",
                2
            ),
            ("The API server has not confirmed their handover or delete", 1),
            ("Left to Kubernetes", 2),
            ("Left to Kubernetes", 1),
        ]
    );
    assert_eq!(story.timeline.len(), 1);
    let text = &story.timeline[0].text;
    assert_eq!(
        text,
        "Asked Kubernetes to replace 2 pods at once: the last request was accepted at 90 ms."
    );
}

#[test]
fn each_hold_is_one_reason_with_a_cure() {
    let held = |hold: &str| json!({"at_ms": 1, "step": "held", "hold": hold});
    let holds = [
        "storm",
        "minority",
        "late_tick",
        "too_few_observers",
        "answered",
        "budget",
        "control_plane",
        "opted_out",
        "own_node",
        "ledger",
        "shared_identity",
    ];
    let timeline: Vec<Value> = holds.iter().chain(&holds).map(|hold| held(hold)).collect();
    let limits = story(json!({"timeline": timeline})).limits;
    assert_eq!(limits.len(), holds.len());
    assert!(
        limits
            .iter()
            .all(|advice| advice.why.ends_with('.') && advice.cure.ends_with('.')),
        "{limits:?}"
    );
}

#[test]
fn kubernetes_own_steps_are_in_the_timeline_of_a_real_death() {
    let list = observed();
    let death = list
        .incidents
        .last()
        .map(|incident| Story::new(&incident.report, false, true));
    let lines = death.map(|story| story.timeline).unwrap_or_default();
    let first = lines.iter().position(|line| line.is_kubernetes);
    let verdict = lines
        .iter()
        .position(|line| line.text.starts_with("Verdict Dead: "));
    assert!(verdict.is_some() && first > verdict, "{lines:#?}");
}
