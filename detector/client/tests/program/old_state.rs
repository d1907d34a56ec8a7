//! `explain` and `check` tell the present from what stewards wrote earlier.

use serde_json::{Value, json};

use super::Laptop;
use super::servers::{Server, not_found};

/// The time of the API server, in ms since the epoch.
const NOW_MS: u64 = 1_767_225_600_000;

/// Runs a command during a storm in which `n1` is silent. Stewards wrote that `age_s` ago. Returns all output as one line.
fn in_storm(arguments: &[&str], age_s: u64, incidents: Value) -> String {
    let mesh = json!({
        "v": 1, "steward": "n0", "written_ms": NOW_MS - age_s * 1_000, "mode": "enforce", "paused": false,
        "hold": "storm", "stewards": ["n0"], "members": 5,
        "nodes": {"n1": {"verdict": "Partial", "observers": 4, "heard_by": 0}},
    });
    let api = Server::https(move |request| {
        let (path, _) = request.target.split_once('?').unwrap_or((&request.target, ""));
        match path.rsplit('/').next() {
            Some("node-failure-detector-status") => (200, json!({"data": {"status.json": mesh.to_string()}})),
            Some("nodeincidents") => (200, json!({"items": incidents})),
            Some("deployments") => (200, json!({"items": [{}]})),
            _ => not_found(),
        }
    });
    let laptop = Laptop::new(&api, json!({}), &json!({}));
    let output = laptop.program().args(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn death_of_last_week() -> Value {
    json!([{
        "metadata": {"name": "n1.1"}, "node": "n1", "verdict": "Dead", "mode": "enforce",
        "startedMs": NOW_MS - 7 * 86_400_000, "heardAgainMs": 41_000,
    }])
}

#[test]
fn earlier_incident_does_not_hide_the_present_silence() {
    let text = in_storm(&["explain", "n1"], 5, death_of_last_week());
    for part in [
        "It was back after 41 s.",
        "THE NODE NOW - n1 is Partial: 0 of 4 observers hear it, and no node is declared dead while more than a third",
    ] {
        assert!(text.contains(part), "{part} is not in\n{text}");
    }
}

#[test]
fn old_state_of_the_mesh_is_not_told_as_the_present() {
    let text = in_storm(&["explain", "n1"], 236, death_of_last_week());
    assert!(
        text.contains("It was back") && !text.contains("Partial"),
        "{text}"
    );
    assert!(in_storm(&["explain", "n1"], 5, json!([])).contains("it is Partial"));
    let text = in_storm(&["explain", "n1"], 236, json!([]));
    assert!(
        text.contains("no incident of") && !text.contains("Partial"),
        "{text}"
    );
}

#[test]
fn missing_incident_does_not_deny_a_suspicion() {
    let text = in_storm(&["explain", "n2"], 5, json!([]));
    assert!(
        text.contains("A short suspicion, or one during a storm, is only in their logs"),
        "{text}"
    );
}

#[test]
fn check_takes_the_age_of_the_state_from_the_api_server() {
    let text = in_storm(&["check"], 236, json!([]));
    assert!(
        text.contains("state of the mesh DEGRADED it is 236 s old"),
        "{text}"
    );
}

/// A large cluster's state leaves out the healthy nodes.
#[test]
fn node_that_was_created_anew_is_not_told_as_dead() {
    for (ready_since, is_back) in [("2025-12-31T23:59:30Z", true), ("2025-12-01T00:00:00Z", false)] {
        let api = Server::https(move |request| {
            let (path, _) = request.target.split_once('?').unwrap_or((&request.target, ""));
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": ready_since});
            let db = json!({"outcome": "stayed", "decidedMs": 1, "why": "StatefulSet: it may still run under its name"});
            let death = json!({"metadata": {"name": "n1.1"}, "node": "n1", "verdict": "Dead", "mode": "enforce",
                "startedMs": NOW_MS - 40_000, "pods": {"shop/db-0": db}});
            match path.rsplit('/').next() {
                Some("n1") => (
                    200,
                    json!({"metadata": {"name": "n1"}, "status": {"conditions": [ready]}}),
                ),
                Some("nodeincidents") => (200, json!({"items": [death]})),
                _ => not_found(),
            }
        });
        let laptop = Laptop::new(&api, json!({}), &json!({}));
        let output = laptop.program().arg("explain").output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        assert_eq!(
            text.contains("n1 was declared dead, but has come back"),
            is_back,
            "{text}"
        );
        assert_eq!(text.contains("delete its Node"), !is_back, "{text}");
    }
}
