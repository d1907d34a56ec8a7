//! The alert rules and the dashboard in `deploy/` use only metrics and labels that exist. `cargo xtask lint` also runs
//! their queries.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;

use detector::metrics::table::{Kind, Metric, TABLE};
use serde_json::Value;

/// Prometheus adds this label to each series.
const INSTANCE: &str = "instance";

/// Labels of the metrics that kubelets offer. Their names begin with `container_`.
const KUBELET: [&str; 2] = ["namespace", "container"];

/// A query, and the text that shows its result.
struct Query {
    expression: String,
    text: String,
}

fn queries_of_alerts() -> Vec<Query> {
    let rules = include_str!("../../../deploy/alerts.yaml");
    let rules = rules.split("- alert: ").skip(1);
    rules
        .map(|rule| {
            let (_, rest) = rule.split_once("expr: ").unwrap();
            let (expression, text) = rest.split_once('\n').unwrap();
            Query {
                expression: expression.to_owned(),
                text: text.replace("$labels.", ""),
            }
        })
        .collect()
}

fn queries_of_dashboard() -> Vec<Query> {
    let dashboard: Value = serde_json::from_str(include_str!("../../../deploy/dashboard.json")).unwrap();
    let panels = dashboard.pointer("/panels").and_then(Value::as_array).unwrap();
    let targets = panels
        .iter()
        .flat_map(|panel| panel["targets"].as_array().unwrap());
    targets
        .map(|target| Query {
            expression: target["expr"].as_str().unwrap().to_owned(),
            text: target["legendFormat"].as_str().unwrap_or_default().to_owned(),
        })
        .collect()
}

/// The texts between these two marks.
fn between<'a>(text: &'a str, start: &'a str, end: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(start)
        .skip(1)
        .filter_map(move |rest| Some(rest.split_once(end)?.0))
}

/// Names of the labels in selectors such as `{role="steward"}`, and after `by`.
fn labels(expression: &str) -> BTreeSet<&str> {
    let selectors = between(expression, "{", "}").flat_map(|selector| selector.split(','));
    let names = selectors.filter_map(|matcher| matcher.split(['=', '!']).next());
    let groups = between(expression, "by (", ")").flat_map(|group| group.split(','));
    names.chain(groups).map(str::trim).collect()
}

/// The metric of a series. A histogram has several.
fn metric(series: &str) -> Option<&'static Metric> {
    TABLE.iter().find(|metric| {
        let suffix = series.strip_prefix(metric.name);
        suffix == Some("")
            || (metric.kind == Kind::Histogram && matches!(suffix, Some("_bucket" | "_sum" | "_count")))
    })
}

fn check(query: &Query) {
    let expression = &query.expression;
    let mut known = BTreeSet::from([INSTANCE]);
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut metrics = 0;
    for word in expression.split(|c| !is_part(c)) {
        if word.starts_with("container_") {
            known.extend(KUBELET);
        } else if word.starts_with("node_failure_detector_") {
            let metric = metric(word).unwrap_or_else(|| panic!("no metric {word}: {expression}"));
            known.extend(metric.labels);
            known.extend((metric.kind == Kind::Histogram).then_some("le"));
        } else {
            continue;
        }
        metrics += 1;
    }
    assert!(metrics > 0, "{expression}");
    for label in labels(expression) {
        assert!(known.contains(label), "no label {label}: {expression}");
    }
    // `{{ $value }}` is no label, nor is the end of an `if`. Functions follow after `|`.
    let shown = between(&query.text, "{{", "}}").map(|shown| shown.trim().trim_start_matches("if "));
    for label in shown.filter(|shown| !shown.starts_with("$value") && *shown != "end") {
        assert!(known.contains(label), "no label {label}: {expression}");
    }
}

#[test]
fn alert_rules_use_existing_metrics_and_labels() {
    let queries = queries_of_alerts();
    assert!(queries.len() > 5);
    queries.iter().for_each(check);
}

#[test]
fn dashboard_uses_existing_metrics_and_labels() {
    let queries = queries_of_dashboard();
    assert!(queries.len() > 10);
    queries.iter().for_each(check);
}

#[test]
#[should_panic(expected = "no label colour")]
fn unknown_label_is_found() {
    check(&Query {
        expression: "sum by (colour) (node_failure_detector_members)".to_owned(),
        text: String::new(),
    });
}
