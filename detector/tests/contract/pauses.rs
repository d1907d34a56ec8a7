//! A silence that is shorter than `move-after`: its record, its field, its metrics, and what the client says about it.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic")]

use detector::metrics::steward::StewardMetrics;
use detector_controller::incident::IncidentRecord;
use detector_controller::node_incident::{Draft, IncidentReporter, ReportCommand, StoredIncident};
use detector_core::names;
use detector_core::time::Instant;
use detector_core::verdict::Evidence;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

use crate::metrics::SILENCES;
use crate::saved_files::{assert_has, run};

const PAUSE: &str = "Dead paused revoked Alive";
const MISTAKE: &str = "Dead revoked Alive";

/// The records of an incident. A word is a step or a verdict. `decided` is a handover, and `Unknown` is about a new boot.
fn records(incident: u64, words: &str) -> impl Iterator<Item = IncidentRecord> {
    (incident * 100..).zip(words.split(' ')).map(move |(ms, word)| {
        let step = if word.starts_with(char::is_uppercase) { "verdict" } else { word };
        let record = json!({"v": 2, "incident": format!("{incident:016x}"), "node": "n1", "steward": "n9",
            "boot": format!("{:016x}", 1 + u8::from(word == "Unknown")), "at_us": ms * 1_000, "wall_ms": ms, "step": step,
            "verdict": word, "evidence": Evidence::default(), "write": "hand_over", "object": "shop/a", "enforced": false});
        serde_json::from_value(record).unwrap()
    })
}

fn next_draft(reporter: &mut IncidentReporter, now: Instant) -> Box<Draft> {
    let draft = std::iter::from_fn(|| reporter.poll(now)).find_map(|command| match command {
        ReportCommand::Write(draft) => Some(draft),
        _ => None,
    });
    draft.unwrap()
}

/// The object after each steward in turn has seen its records, and has written after each one.
fn object(stewards: &[&str]) -> Value {
    let mut stored = Vec::new();
    for words in stewards {
        let (mut reporter, mut now) = (IncidentReporter::default(), Instant(0));
        for record in records(1, words) {
            reporter.handle_record(&record, true, now);
            now.0 += 10_000_000_000;
            let draft = next_draft(&mut reporter, now);
            let plan = draft.plan(&stored).unwrap();
            let (name, report, version) = (plan.name.to_owned(), plan.report, String::new());
            reporter.handle_written(Some((name.clone(), report.clone())), now);
            stored = vec![StoredIncident {
                name,
                version,
                report,
            }];
        }
    }
    json!(stored[0].report)
}

#[test]
fn incident_is_a_short_pause_only_if_no_steward_gave_its_pods_up() {
    assert_eq!(object(&[PAUSE])["mistaken"], true);
    for (stewards, expected) in [
        (&[PAUSE][..], Some(true)),
        (&[PAUSE, PAUSE], Some(true)),
        (&[PAUSE, "Dead"], Some(true)),
        (
            &["Dead paused revoked Partial Dead paused revoked Alive"],
            Some(true),
        ),
        (&["Dead paused revoked Partial Dead"], None),
        (&["Dead paused revoked Partial Dead revoked Alive"], Some(false)),
        (&["Dead paused revoked Partial Unknown"], Some(false)),
        (&[MISTAKE], Some(false)),
        (&[PAUSE, MISTAKE], Some(false)),
        (&[MISTAKE, PAUSE], Some(false)),
        (&[PAUSE, "Dead decided"], Some(false)),
    ] {
        assert_eq!(object(stewards)["shortPause"], json!(expected), "{stewards:?}");
    }
}

#[test]
fn death_is_written_first_although_many_pauses_wait() {
    let mut reporter = IncidentReporter::default();
    let pauses = (1..300).flat_map(|incident| records(incident, PAUSE));
    for record in pauses.chain(records(300, "Dead")) {
        reporter.handle_record(&record, true, Instant(0));
    }
    let draft = next_draft(&mut reporter, Instant(1_000_000_000));
    assert_eq!(draft.plan(&[]).unwrap().name, "n1.000000000000012c");
}

#[test]
fn short_pause_is_a_mistaken_verdict_but_no_mistaken_move() {
    for (words, verdicts, moves) in [
        (PAUSE, 1, 0),
        (MISTAKE, 1, 1),
        (
            "Dead paused revoked Partial Dead paused revoked Partial Alive",
            1,
            0,
        ),
        ("Dead paused revoked Partial Dead revoked Alive", 1, 1),
        ("Dead revoked Partial Dead paused revoked Alive", 1, 1),
        ("Dead revoked Alive Dead paused revoked Alive", 2, 1),
        ("Dead revoked Unknown", 0, 0),
    ] {
        let mut registry = Registry::default();
        let mut metrics = StewardMetrics::new(&mut registry);
        records(1, words).for_each(|record| metrics.handle_record(&record));
        let text = detector::metrics::encode(&registry);
        for line in [
            format!("_mistaken_verdicts_total {verdicts}\n"),
            format!("_mistaken_moves_total {moves}\n"),
        ] {
            assert!(text.contains(&line), "{words}: no {line}");
        }
    }
}

/// The output of a command for a death and a later pause. The longest silence lasted 2.1 s.
fn ask(command: &str, move_after_ms: Option<u64>) -> String {
    let mesh = json!({"v": 1, "steward": "n9", "written_ms": 1, "mode": "enforce", "paused": false, "stewards": [],
        "members": 3, "nodes": {}, "move_after_ms": move_after_ms});
    let objects = json!([
        {"kind": "NodeIncident", "metadata": {"name": "n1.death"}, "node": "n1", "startedMs": 1, "verdict": "Dead"},
        {"kind": "NodeIncident", "metadata": {"name": "n1.pause"}, "node": "n1", "startedMs": 2, "verdict": "Dead",
            "mode": "enforce", "mistaken": true, "shortPause": true, "heardAgainMs": 700, "leases": {"a/b": {}},
            "pods": {"shop/db": {"outcome": "stayed", "decidedMs": 150}}},
        {"kind": "ConfigMap", "metadata": {"name": names::STATUS}, "data": {"status.json": mesh.to_string()}},
        {"kind": "ConfigMap", "metadata": {"name": names::SILENCES}, "data": {"silences.json": SILENCES.replace('\n', "")}},
    ]);
    let (code, output, errors) = run(&format!("cluster {command} --from"), &json!({"items": objects}));
    assert_eq!(code, 0, "{errors}");
    output
}

#[test]
fn explain_misses_nothing_after_a_pause_and_names_the_death_before_it() {
    let text = ask("explain n1", None).replace('\n', " ");
    assert_has(&text, "a pause that moved nothing");
    assert_has(&text, "kubectl detector explain n1.death");
    for complaint in [
        "mistaken",
        "did not replace",
        "not released",
        "Left to Kubernetes",
    ] {
        assert!(!text.contains(complaint), "{text}");
    }
}

#[test]
fn score_counts_pauses_and_names_the_command_that_covers_them() {
    const COMMAND: &str = " helm upgrade node-failure-detector deploy/chart --reset-then-reuse-values --set steward.options.move-after=5\n";
    let text = ask("score", Some(1_000));
    assert_has(&text, "1 pause that moved nothing");
    assert_has(&text, COMMAND);
    assert!(!text.contains("Mistaken:"), "{text}");
    assert!(!ask("score", Some(4_200)).contains("helm upgrade"));
    assert_has(&ask("score", None), "move-after is not known");
    let score: Value = serde_json::from_str(&ask("score --output=json", Some(1_000))).unwrap();
    assert_eq!(
        json!([
            score["mistaken"][0]["shortPause"],
            score["moveAfterMs"],
            score["safeMoveAfterMs"]
        ]),
        json!([true, 1_000, 5_000])
    );
}

#[test]
fn score_covers_each_pause_up_to_the_limit_of_move_after() {
    let history = json!({"kind": "ConfigMap", "metadata": {"name": names::SILENCES}, "data": {"silences.json": SILENCES.replace('\n', "")}});
    for (field, value, seconds) in [
        ("heardAgainMs", json!(10_000), 20),
        ("heardAgainMs", json!(30_000), 40),
        ("heardAgainMs", json!(55_000), 60),
        // The history alone needs 5 s.
        ("heardAgainMs", json!(61_000), 5),
        ("mistaken", json!(false), 5),
        ("drill", json!(true), 5),
        ("startedMs", json!(999), 5),
    ] {
        let mut incident = json!({"kind": "NodeIncident", "metadata": {"name": "n2.1"}, "node": "n2", "startedMs": 7_000,
            "verdict": "Dead", "mistaken": true, "heardAgainMs": 30_000});
        incident[field] = value;
        let list = json!({"items": [history, incident]});
        assert_has(
            &run("cluster score --from", &list).1,
            &format!("move-after={seconds}\n"),
        );
        let score: Value = serde_json::from_str(&run("cluster score --output=json --from", &list).1).unwrap();
        assert_eq!(score["safeMoveAfterMs"], seconds * 1_000, "{incident}");
    }
}
