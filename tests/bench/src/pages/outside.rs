//! The figures of outside clients and leaders, in `deploy/all-in-one.md`.

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, P50AndMax, SecondsAndMax, Sum};
use super::table;

/// A title, its series, and what its cells show.
type Row = (&'static str, &'static str, Statistic);

const MOVED: Row = ("Address moves", "moved", SecondsAndMax);
const FAILED: Row = ("Failed new connections", "new/failed", P50AndMax);
const GRPC: Row = ("Failed gRPC calls, with retries", "grpc_retry/failed", P50AndMax);
const READY: Row = ("Replacements Ready", "ready", SecondsAndMax);
const ELECTED: Row = ("kube-vip's Lease taken", "elected", SecondsAndMax);

/// Each fault, its scene, and its rows.
const FAULTS: [(&str, &str, &[Row]); 8] = [
    ("The announcer dies.", "announcer", &[MOVED, FAILED, GRPC]),
    (
        "It also holds all Leases, and leads etcd.",
        "leaders",
        &[MOVED, FAILED, GRPC, READY],
    ),
    (
        "The same, with only the retry period",
        "quick_polls",
        &[READY, FAILED, GRPC],
    ),
    ("With all three flags", "short_elections", &[READY, FAILED]),
    (
        "With `release-leases` too",
        "short_elections_released",
        &[READY, FAILED, ELECTED],
    ),
    ("The announcer is drained and rebooted.", "reboot", &[FAILED]),
    (
        "It is silent for 0.6 s.",
        "gap",
        &[("Moves of the address", "moves", Sum)],
    ),
    (
        "keepalived's holder dies.",
        "keepalived",
        &[
            ("Its address answers", "api_address", SecondsAndMax),
            ("Replacements get traffic", "forwarded", SecondsAndMax),
        ],
    ),
];

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench("outside.json")?;
    let mut lines = Vec::new();
    for (mut fault, scene, rows) in FAULTS {
        for &(title, series, statistic) in rows {
            let [ours, stock] = ["ours", "stock"].map(|side| format!("all_in_one/{scene}/{side}/{series}"));
            // Kubernetes alone plays only some scenes, and nobody waits for its replacements.
            let stock = if samples
                .series(&stock)
                .is_ok_and(|series| !series.samples.is_empty())
            {
                samples.cell(&stock, statistic)?
            } else {
                String::new()
            };
            lines.push(vec![
                std::mem::take(&mut fault).to_owned(),
                title.to_owned(),
                samples.cell(&ours, statistic)?,
                stock,
            ]);
        }
    }
    Ok(format!(
        "These are from {}\n\n{}",
        samples.origin("an idle machine"),
        table(
            &["Fault", "Figure", "With the detector", "Kubernetes alone"],
            lines
        ),
    ))
}
