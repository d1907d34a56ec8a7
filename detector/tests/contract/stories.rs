//! What `explain`, `score` and `report` tell about saved incidents.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use detector_controller::decide::action::{DeleteWait, StayReason};
use detector_core::names;
use serde_json::{Value, json};

use crate::saved_files::{assert_has, run};

fn death(node: &str, started_ms: u64) -> Value {
    json!({"kind": "NodeIncident", "metadata": {"name": format!("{node}.{started_ms}")}, "node": node,
        "startedMs": started_ms, "verdict": "Dead", "mode": "enforce"})
}

/// The output of a command, as one line.
fn ask(command: &str, objects: &Value) -> String {
    let (code, output, errors) = run(&format!("cluster {command} --from"), &json!({"items": objects}));
    assert_eq!(code, 0, "{errors}");
    Vec::from_iter(output.split_whitespace()).join(" ")
}

#[test]
fn nobody_is_told_to_switch_off_a_node_that_is_back() {
    let mut lost = death("n1", 5_000);
    let reasons = StayReason::ALL.map(StayReason::text).into_iter();
    for (number, why) in reasons.chain([DeleteWait::IN_STORM]).enumerate() {
        lost["pods"][format!("shop/p{number}")] = json!({"outcome": "stayed", "decidedMs": 1, "why": why});
    }
    lost["force"] = json!({"waiting": ["shop/p1"], "missing": ["no proof"]});
    let mut heard = lost.clone();
    heard["heardAgainMs"] = json!(3_000);
    let mesh = |verdict: &str, written_ms: u64| {
        let mesh = json!({"v": 1, "steward": "n9", "written_ms": written_ms, "mode": "enforce", "paused": false,
            "stewards": [], "members": 3, "nodes": {"n1": {"verdict": verdict, "observers": 2, "heard_by": 2}}});
        json!({"kind": "ConfigMap", "metadata": {"name": names::STATUS}, "data": {"status.json": mesh.to_string()}})
    };
    for (objects, is_back) in [
        (json!([lost]), false),
        (json!([lost, mesh("Dead", 9_000)]), false),
        (json!([lost, mesh("Alive", 4_000)]), false),
        (json!([lost, mesh("Alive", 9_000)]), true),
        (json!([heard]), true),
    ] {
        for command in ["explain n1", "explain n1 --all", "report --html=/dev/stdout"] {
            let text = ask(command, &objects);
            for part in [
                "machine is off",
                "delete its Node",
                "Delete the Nodes",
                "detector fence",
                "Bring the host back",
                "no other host has heard it since",
            ] {
                assert_eq!(text.contains(part), !is_back, "{command}: {part:?} in {text}");
            }
            assert_has(&text, "Read the kernel logs");
        }
    }
}

#[test]
fn death_of_a_full_node_fits_on_one_screen_and_a_flag_shows_all() {
    let mut report = death("n1", 1);
    let evidence = json!({"observers": 2, "quorum": 2, "silent": 2, "unable": 0, "losses": 42, "span_us": 120_000, "weight": 40.0});
    let mut timeline = vec![
        json!({"at_ms": 120, "step": "verdict", "verdict": "Dead", "evidence": evidence, "reports": [{"observer": "n2", "losses": 21}]}),
        json!({"at_ms": 125, "step": "decided", "write": "taint", "object": "n1", "enforced": true}),
    ];
    for n in 10..40 {
        timeline.push(json!({"at_ms": 130 + n, "step": "decided", "write": "slice", "object": format!("shop/s{n}"), "enforced": true}));
        timeline.push(
            json!({"at_ms": 130 + n, "step": "connections", "refused": n, "ended": 0, "enforced": true}),
        );
        report["pods"][format!("shop/web{n}-a")] =
            json!({"outcome": "moved", "decidedMs": 1_000, "writtenMs": 1_010});
        report["workloads"][format!("shop/web{n}")] =
            json!({"pods": 1, "ready": 1, "state": "ready", "sinceMs": 2_000});
    }
    report["timeline"] = json!(timeline);
    report["workloads"]["shop/web39"] = json!({"pods": 1, "state": "pending", "sinceMs": 1_100});
    for (pod, reason) in [
        ("shop/db-0", StayReason::StatefulSet),
        ("shop/logs", StayReason::DaemonSet),
    ] {
        report["pods"][pod] = json!({"outcome": "stayed", "decidedMs": 1, "why": reason.text()});
    }
    let short = run("cluster explain n1 --from", &report).1;
    assert!(short.lines().count() <= 40, "{short}");
    for part in [
        "Verdict Dead",
        "(taint)",
        "replace 30 pods",
        "shop/web39: 0 of 1",
        "and 26 more",
        "and 28 more",
        "shop/db-0",
        "--all",
    ] {
        assert_has(&short, part);
    }
    let whole = run("cluster explain n1 --all --from", &report).1;
    for detail in [
        "LOST PROBES",
        "shop/s39",
        "39 addresses",
        "shop/web38-a",
        "shop/logs",
    ] {
        assert!(whole.contains(detail) && !short.contains(detail), "{detail}");
    }
    let objects = json!([report]);
    assert_eq!(
        ask("explain n1 -o json", &objects),
        ask("explain n1 -o json --all", &objects)
    );
}

#[test]
fn explain_without_a_name_tells_the_newest_incident() {
    let objects = json!([death("n1", 1), death("n2", 3), death("n3", 2)]);
    assert!(ask("explain", &objects).starts_with("n2.3 "));
    let (code, _, error) = run("cluster explain --from", &json!({"items": []}));
    assert_eq!(code, 1);
    assert_has(&error, "no incident to explain");
}

#[test]
fn delete_before_kubernetes_has_lost_the_node_is_no_gain() {
    for seen in [json!({"checkedMs": 20_000}), json!({"notReadyMs": 45_000})] {
        let mut report = death("n1", 1);
        report["mode"] = json!("observe");
        report["kubernetes"] = seen;
        report["pods"] = json!({"shop/web": {"outcome": "moved", "decidedMs": 1_000, "kubernetesMs": 2_200}});
        let objects = json!([report]);
        let score: Value = serde_json::from_str(&ask("score -o json", &objects)).unwrap();
        assert_eq!(
            (&score["evictedPods"], &score["medianSavedMs"]),
            (&json!(0), &Value::Null)
        );
        for command in ["score", "explain --all", "report --html=/dev/stdout"] {
            let text = ask(command, &objects);
            assert!(
                !text.contains("2.2 s") && !text.contains("earlier than Kubernetes"),
                "{text}"
            );
        }
    }
}

#[test]
fn damaged_number_is_named() {
    let step = json!({"at_ms": 1, "step": "failed", "write": "taint", "object": "n".repeat(200), "reason": "a", "repeats": -7});
    for (field, value, named) in [
        ("podsMoved", Value::Null, "podsMoved: null"),
        ("heardAgainMs", json!([]), "heardAgainMs: []"),
        ("detectedMs", json!({}), "detectedMs: {}"),
        ("endedMs", json!("9x"), "endedMs: \"9x\""),
        ("timeline", json!([step]), "-7"),
    ] {
        let mut report = death("n1", 1);
        report[field] = value;
        for words in ["cluster explain n1 --from", "cluster score -o json --from"] {
            let warning = run(words, &report).2;
            assert_has(&warning, "damaged");
            assert_has(&warning, named);
        }
    }
    let mut report = death("n1", 1);
    report["pods"] = Value::Null;
    report["timeline"] = json!([]);
    assert_eq!(run("cluster explain n1 --from", &report).2, "");
}
