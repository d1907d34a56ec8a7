//! Tests with records as stewards write them.

use std::time::Duration;

use detector_controller::incident::{IncidentRecord, SCHEMA, Step};
use detector_controller::ledger::history::Suspect;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::roster::{Member, Roster};
use detector_core::verdict::{Causes, Evidence, Hold, Verdict};
use detector_k8s::call::WriteKind;
use prometheus_client::registry::Registry;

use super::{Cap, CapCounts, MAX_OPEN, StewardMetrics};
use crate::cli::raw::Role;
use crate::metrics::encode;
use crate::metrics::tests::{assert_documented, assert_sample};

struct Harness {
    registry: Registry,
    metrics: StewardMetrics,
}

impl Harness {
    fn new() -> Self {
        let mut registry = Registry::default();
        let metrics = StewardMetrics::new(&mut registry);
        Self { registry, metrics }
    }

    /// Records a step of the incident about this boot of the Node `n1`.
    fn record(&mut self, boot: u64, at_ms: u64, step: Step) {
        self.metrics.handle_record(&IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(7),
            node: "n1".to_owned(),
            boot: BootId(boot),
            steward: "n9".to_owned(),
            at_us: at_ms * 1_000,
            wall_ms: 0,
            step,
        });
    }

    fn judge(&mut self, boot: u64, at_ms: u64, verdict: Verdict) {
        let evidence = Evidence::default();
        self.record(boot, at_ms, verdict_step(verdict, evidence));
    }

    /// The value of a series without the common prefix of its name.
    fn value(&self, series: &str) -> f64 {
        let text = encode(&self.registry);
        let start = format!("node_failure_detector_{series} ");
        let value = text.lines().find_map(|line| line.strip_prefix(&start));
        let value = value.unwrap_or_else(|| panic!("no {series} in {text}"));
        value.parse().unwrap()
    }
}

fn verdict_step(verdict: Verdict, evidence: Evidence) -> Step {
    Step::Verdict {
        verdict,
        causes: Causes::NONE,
        evidence,
        heard_by: None,
        reports: Vec::new(),
        move_after: None,
    }
}

fn roster(names: &[&str]) -> Roster {
    let member = |name: &&str| {
        let member = Member {
            name: (*name).to_owned(),
            uid: (*name).to_owned(),
            addresses: Vec::new(),
            zone: String::new(),
            key: None,
            control_plane: false,
            leaving: false,
        };
        (MemberId::of_node(name), member)
    };
    Roster {
        members: names.iter().map(member).collect(),
        stewards: Vec::new(),
    }
}

/// These lines have each step of schema 2, as files of earlier stewards have them.
#[test]
fn lines_of_the_incident_file_become_metrics() {
    let mut harness = Harness::new();
    let lines = include_str!("../../../tests/contract/stored/0.1.0-89207b5/incident-log");
    for line in lines.lines() {
        let record = IncidentRecord::decode(line.as_bytes()).unwrap();
        harness.metrics.handle_record(&record);
    }
    for (series, value) in [
        ("verdicts_total{verdict=\"Dead\"}", 1.0),
        ("verdicts_total{verdict=\"Alive\"}", 0.0),
        ("detection_seconds_sum", 0.15),
        ("detection_seconds_bucket{le=\"0.15\"}", 1.0),
        ("holds_total{reason=\"storm\"}", 1.0),
        ("writes_total{write=\"delete\",result=\"written\"}", 1.0),
        ("writes_total{write=\"slice\",result=\"failed\"}", 1.0),
    ] {
        assert!((harness.value(series) - value).abs() < 1e-9, "{series}");
    }
    harness.record(1, 0, Step::Held { hold: Hold::Budget });
    assert!(harness.value("holds_total{reason=\"budget\"}") > 0.0);
    harness.metrics.set_roster(&roster(&["n1", "n2", "n3"]));
    harness.record(1, 0, stalled(Some("no answer")));
    harness.metrics.count_recovery(Duration::from_millis(1_250));
    assert!((harness.value("recovery_seconds_sum") - 1.25).abs() < 1e-9);
    harness.metrics.set_suspects(vec![suspect()]);
    harness.metrics.set_outage(10, &["b".to_owned()]);
    assert_sample(&encode(&harness.registry), "steward");
}

fn suspect() -> Suspect {
    Suspect {
        workload: "Deployment shop/web".into(),
        hosts: vec!["n1".into(), "n2".into()],
    }
}

#[test]
fn series_of_a_suspect_ends_with_the_suspicion() {
    let mut harness = Harness::new();
    let series = r#"suspect_workload{workload="Deployment shop/web",hosts="n1, n2"} 1"#;
    harness.metrics.set_suspects(vec![suspect()]);
    assert!(encode(&harness.registry).contains(series));
    harness.metrics.set_suspects(Vec::new());
    assert!(!encode(&harness.registry).contains(series));
}

#[test]
fn series_of_an_outage_ends_with_it() {
    let harness = Harness::new();
    harness.metrics.set_outage(10, &["b".to_owned()]);
    assert!(encode(&harness.registry).contains(r#"outage_nodes{lost_zones="b"} 10"#));
    harness.metrics.set_outage(1, &[]);
    assert!(!encode(&harness.registry).contains("outage_nodes{"));
}

#[test]
fn cancelled_write_has_not_failed() {
    let mut harness = Harness::new();
    let cancelled = Step::Failed {
        write: WriteKind::HandOver,
        object: "shop/a".to_owned(),
        reason: "cancelled".to_owned(),
    };
    harness.record(1, 0, cancelled);
    let count = |result: &str| {
        harness.value(&format!(
            "writes_total{{write=\"hand_over\",result=\"{result}\"}}"
        ))
    };
    assert_eq!([count("failed"), count("outdated")], [0.0, 1.0]);
}

fn stalled(reason: Option<&str>) -> Step {
    Step::Stalled {
        write: WriteKind::HandOver,
        reason: reason.map(str::to_owned),
    }
}

#[test]
fn stalled_node_counts_once_until_the_stall_ends_or_the_node_is_gone() {
    let mut harness = Harness::new();
    let is_stalled = |harness: &Harness| harness.value("stalled_nodes{write=\"hand_over\"}");
    let mut values = vec![is_stalled(&harness)];
    for reason in [Some("first"), Some("second"), None, None, Some("third")] {
        harness.record(1, 0, stalled(reason));
        values.push(is_stalled(&harness));
    }
    harness.metrics.set_roster(&roster(&["n2"]));
    values.push(is_stalled(&harness));
    assert_eq!(values, [0.0, 1.0, 1.0, 0.0, 0.0, 1.0, 0.0]);
}

#[test]
fn steward_offers_each_documented_metric() {
    let mut harness = Harness::new();
    harness.metrics.set_suspects(vec![suspect()]);
    harness.metrics.set_outage(2, &[]);
    assert_documented(&encode(&harness.registry), Role::Steward);
}

#[test]
fn detection_starts_with_the_first_loss_without_a_sign_of_life() {
    let mut harness = Harness::new();
    let evidence = Evidence {
        last_echo_us: None,
        first_loss_us: Some(130_000),
        ..Evidence::default()
    };
    harness.record(1, 0, verdict_step(Verdict::Dead, evidence));
    assert!((harness.value("detection_seconds_sum") - 0.13).abs() < 1e-9);
}

#[test]
fn dead_verdict_is_mistaken_only_if_the_same_boot_is_heard() {
    let mut harness = Harness::new();
    let mut mistaken_after = |steps: &[(u64, Verdict)]| {
        let before = harness.value("mistaken_verdicts_total");
        for (at, &(boot, verdict)) in (0..).zip(steps) {
            harness.judge(boot, at, verdict);
        }
        harness.value("mistaken_verdicts_total") - before
    };
    let one = |value: f64| (value - 1.0).abs() < f64::EPSILON;
    assert!(one(mistaken_after(&[(1, Verdict::Dead), (1, Verdict::Alive)])));
    assert!(
        one(mistaken_after(&[
            (1, Verdict::Dead),
            (1, Verdict::Deaf),
            (1, Verdict::Partial),
            (1, Verdict::Alive)
        ])),
        "it is counted once"
    );
    let rebooted = mistaken_after(&[(1, Verdict::Dead), (2, Verdict::Alive)]);
    assert!(rebooted.abs() < f64::EPSILON, "the host has started again");
    let leaves = mistaken_after(&[(2, Verdict::Leaving), (2, Verdict::Alive)]);
    assert!(leaves.abs() < f64::EPSILON, "it was never dead");
}

#[test]
fn verdict_in_two_incidents_counts_once() {
    let mut harness = Harness::new();
    harness.judge(1, 5, Verdict::Degraded);
    harness.judge(1, 5, Verdict::Degraded);
    assert!((harness.value("verdicts_total{verdict=\"Degraded\"}") - 1.0).abs() < f64::EPSILON);
}

#[test]
fn write_time_lasts_from_decision_to_answer() {
    let mut harness = Harness::new();
    let (write, object) = (WriteKind::Taint, "n1".to_owned());
    let decided = |enforced| Step::Decided {
        write,
        object: object.clone(),
        enforced,
    };
    harness.record(1, 100, decided(false));
    harness.record(1, 200, decided(true));
    let written = Step::Written {
        write,
        object: object.clone(),
        tries: 1,
    };
    harness.record(1, 230, written);
    for (series, value) in [
        ("writes_total{write=\"taint\",result=\"dry_run\"}", 1.0),
        ("writes_total{write=\"taint\",result=\"written\"}", 1.0),
        ("write_duration_seconds_count{write=\"taint\"}", 1.0),
        ("write_duration_seconds_sum{write=\"taint\"}", 0.03),
    ] {
        assert!((harness.value(series) - value).abs() < 1e-9, "{series}");
    }
}

#[test]
fn forced_move_has_its_series_from_the_start() {
    let mut harness = Harness::new();
    for word in [
        "fence_wanted",
        "fence",
        "node_lost",
        "force",
        "fail_pod",
        "unfence",
    ] {
        let series = format!("writes_total{{write=\"{word}\",result=\"written\"}}");
        let before = harness.value(&series);
        let step = Step::Written {
            write: serde_json::from_value(word.into()).unwrap(),
            object: "n1".to_owned(),
            tries: 1,
        };
        harness.record(1, 0, step);
        assert_eq!([before, harness.value(&series)], [0.0, 1.0], "{word}");
    }
    harness.metrics.set_fences(2, 3);
    let nodes = ["fenced_nodes", "fence_wanted_nodes"].map(|series| harness.value(series));
    assert_eq!(nodes, [2.0, 3.0]);
}

#[test]
fn memory_is_bounded() {
    let mut harness = Harness::new();
    for number in 0..=MAX_OPEN {
        let step = Step::Decided {
            write: WriteKind::Mark,
            object: number.to_string(),
            enforced: true,
        };
        harness.record(1, 0, step);
    }
    assert!(harness.metrics.open_writes.len() <= MAX_OPEN);
    harness.judge(1, 0, Verdict::Dead);
    harness.metrics.set_roster(&roster(&["n1", "n2"]));
    assert_eq!(harness.metrics.last_verdicts.len(), 1);
    harness.metrics.set_roster(&roster(&["n2"]));
    assert!(harness.metrics.last_verdicts.is_empty(), "its Node was deleted");
}

#[test]
fn budget_follows_the_number_of_members() {
    let mut harness = Harness::new();
    let names: Vec<String> = (0..25).map(|number| format!("n{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    harness.metrics.set_roster(&roster(&names));
    harness.metrics.set_budget_used(1);
    harness.metrics.count_alarm();
    for (series, value) in [
        ("members", 25.0),
        ("budget_limit", 2.0),
        ("budget_used", 1.0),
        ("alarms_total", 1.0),
    ] {
        assert!((harness.value(series) - value).abs() < f64::EPSILON, "{series}");
    }
}

#[test]
fn caps_follow_the_counts_of_all_parts() {
    let mut registry = Registry::default();
    let metrics = StewardMetrics::new(&mut registry);
    let mut counts = CapCounts::default();
    counts.note(Cap::LedgerEntries);
    metrics.set_caps(&counts);
    metrics.set_caps(&counts.clone().and(&counts));
    let text = encode(&registry);
    for series in [r#"{cap="ledger_entries"} 2"#, r#"{cap="open_calls"} 0"#] {
        assert!(text.contains(&format!("_capped_total{series}\n")), "{text}");
    }
}
