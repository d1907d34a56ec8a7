//! Names, types and labels of the Prometheus metrics. Dashboards and alert rules of users rely on them. Also the stored
//! history of silences, and the advice that follows from it.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use detector::metrics::steward::StewardMetrics;
use detector::metrics::table::TABLE;
use detector_core::names;
use detector_core::steward::silences::{KEY, SilenceHistory, WindowAdvice};
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

use crate::documents::{Files, Role, free_port, until};

/// Each metric with its type and labels.
const METRICS: [(&str, &str, &[&str]); 31] = [
    ("build_info", "gauge", &["role", "version"]),
    ("members", "gauge", &[]),
    ("capped_total", "counter", &["cap"]),
    ("echo_info", "gauge", &["mode"]),
    ("round_trip_seconds", "gauge", &["node"]),
    ("probe_loss_ratio", "gauge", &["node"]),
    ("receive_stalls_total", "counter", &[]),
    ("redraws_total", "counter", &["result"]),
    ("redraw_overloads_total", "counter", &[]),
    ("longest_receive_stall_seconds", "gauge", &[]),
    ("unreachable_agents", "gauge", &[]),
    ("key_alarm", "gauge", &[]),
    ("verdicts_total", "counter", &["verdict"]),
    ("detection_seconds", "histogram", &[]),
    ("mistaken_verdicts_total", "counter", &[]),
    ("mistaken_moves_total", "counter", &[]),
    ("move_after_seconds", "gauge", &[]),
    ("silence_seconds", "histogram", &[]),
    ("holds_total", "counter", &["reason"]),
    ("budget_used", "gauge", &[]),
    ("budget_limit", "gauge", &[]),
    ("fenced_nodes", "gauge", &[]),
    ("fence_wanted_nodes", "gauge", &[]),
    ("stranded_pods", "gauge", &[]),
    ("outage_nodes", "gauge", &["lost_zones"]),
    ("suspect_workload", "gauge", &["workload", "hosts"]),
    ("writes_total", "counter", &["write", "result"]),
    ("write_duration_seconds", "histogram", &["write"]),
    ("recovery_seconds", "histogram", &[]),
    ("stalled_nodes", "gauge", &["write"]),
    ("alarms_total", "counter", &[]),
];

#[test]
fn metrics_keep_their_names_types_and_labels() {
    for (name, kind, labels) in METRICS {
        let name = format!("node_failure_detector_{name}");
        let metric = TABLE.iter().find(|metric| metric.name == name);
        let metric = metric.unwrap_or_else(|| panic!("{name} is missing"));
        assert_eq!((metric.kind.word(), metric.labels), (kind, labels), "{name}");
    }
}

/// A stored history: `n2` was silent for 70 ms, for 2.1 s and for a minute.
pub(crate) const SILENCES: &str = include_str!("stored/0.1.0-cff910b/silences");

#[test]
fn history_of_silences_and_its_advice_keep_their_fields() {
    assert_eq!(
        [names::SILENCES, KEY],
        ["node-failure-detector-silences", "silences.json"]
    );
    let history = SilenceHistory::decode(SILENCES).unwrap();
    assert_eq!(history.encode().unwrap(), SILENCES.replace('\n', ""));
    let row = |window_ms: u64, verdicts: u64, nodes: Value| json!({"windowMs": window_ms, "watchedMs": 8_000, "mistakenVerdicts": verdicts, "nodes": nodes});
    let expected = json!({
        "sinceMs": 1_000, "watchedMs": 8_000, "windowMs": 2_000, "resolutionMs": 2_000, "outages": 1, "safeWindowMs": 5_000,
        "longest": {"node": "n2", "lengthMs": 2_100, "beganMs": 3_000},
        "windows": [row(2_000, 1, json!({"n2": 1})), row(3_000, 0, json!({})), row(5_000, 0, json!({})), row(10_000, 0, json!({}))],
    });
    assert_eq!(json!(WindowAdvice::new(&history)), expected);
}

#[test]
fn stored_history_of_silences_is_the_metric() {
    let mut registry = Registry::default();
    let metric = StewardMetrics::new(&mut registry).silences();
    metric.set(&SilenceHistory::decode(SILENCES).unwrap());
    let text = detector::metrics::encode(&registry);
    for line in [
        "bucket{le=\"0.06\"} 0",
        "bucket{le=\"0.08\"} 1",
        "bucket{le=\"3\"} 2",
        "bucket{le=\"+Inf\"} 3",
        "count 3",
        "sum 62.17",
    ] {
        assert!(
            text.contains(&format!("_silence_seconds_{line}\n")),
            "{line}: {text}"
        );
    }
}

/// The answer to a scrape. None: no process listens there yet.
fn scrape(port: u16) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: n1\r\n\r\n")
        .ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}

#[test]
fn running_roles_offer_their_metrics() {
    let files = Files::new();
    let [port, steward_port] = [free_port(), free_port()];
    let [n1, n2, s1] = ["n1", "n2", "s1"].map(|name| files.key(name));
    let address = format!("127.0.0.1:{steward_port}");
    files.roster(
        &[("n1", "127.0.0.1", n1), ("n2", "127.0.0.2", n2)],
        &[("s1", &address, s1)],
    );
    // Both ports are free while the other one is taken, so they differ.
    let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [agent_metrics, steward_metrics] = free.each_ref().map(|free| free.local_addr().unwrap().port());
    drop(free);
    let options: [&str; 2] = [
        &format!("--steward-port={steward_port}"),
        &format!("--metrics=127.0.0.1:{steward_metrics}"),
    ];
    let _steward = Role::start(&files, "steward", "s1", port, &options);
    let options = [
        "--echo=user",
        "--softirq=leave",
        "--bpffs=/proc/no-such-place",
        "--kubelet-healthz=off",
        "--kube-proxy-healthz=off",
        "--kubelet-port=off",
        &format!("--metrics=127.0.0.1:{agent_metrics}"),
    ];
    let _agent = Role::start(&files, "agent", "n1", port, &options);
    for (port, lines) in [
        (
            agent_metrics,
            &["echo_info{mode=\"user\"} 1", "receive_stalls_total 0"][..],
        ),
        (
            steward_metrics,
            &[
                "budget_limit 1",
                "mistaken_verdicts_total 0",
                "move_after_seconds 1",
                "silence_seconds_count 0",
            ],
        ),
    ] {
        until("the metrics of a process that knows its roster", || {
            let text = scrape(port)?;
            let is_complete = text.contains("\nnode_failure_detector_members 2\n");
            let has = |line: &&str| text.contains(&format!("\nnode_failure_detector_{line}"));
            (is_complete && lines.iter().all(has)).then_some(())
        });
    }
}
