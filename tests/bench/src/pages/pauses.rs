//! The section "Pauses" of the page of figures.

use std::iter::once;

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, P50, Sum};
use super::table;

/// A title, the end of the name of a series, and what is shown of it.
type Column = (&'static str, &'static str, Statistic);

const FILE: &str = "pauses.json";

/// Labels, each with a scene and its variant.
const PAUSES: &[(&str, &str)] = &[
    ("0.2–0.8 s, no spare CPU", "packed_gaps/ours"),
    ("0.2–0.8 s, 30 Services", "full_gaps/ours"),
    ("5 s in QEMU, `move-after: 8`", "paused_guest/ours"),
];
const PODS: [Column; 2] = [
    ("Pods created", "pods_created", Sum),
    ("Pods ended", "pods_ended", Sum),
];

const DEATHS: &[(&str, &str)] = &[
    ("`move-after: 0`", "quiet/at_once"),
    ("`move-after: 40`", "late_move/ours"),
    ("`PreferClose`", "prefer_close/ours"),
    ("Behind Traefik", "traefik/ours"),
];
const TIMES: [Column; 2] = [("Endpoints gone", "endpoints", P50), ("All Ready", "ready", P50)];

const FAILED: Column = ("Failed new connections", "*/failed", Sum);
const FAILED_OPEN: Column = ("Failed open ones", "*/failed_open", Sum);

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench(FILE)?;
    let cell = |part: &str, series: &str, statistic| {
        samples.cell(&format!("connections/{part}/{series}"), statistic)
    };
    let grid = |subject, rows: &[(&str, &str)], [first, second]: [Column; 2]| -> Result<String> {
        let columns = [first, second, FAILED, FAILED_OPEN];
        let header = Vec::from_iter(once(subject).chain(columns.map(|(title, ..)| title)));
        let rows = rows.iter().map(|&(label, part)| {
            let cells = columns.map(|(_, series, statistic)| cell(part, series, statistic));
            once(Ok(label.to_owned())).chain(cells).collect()
        });
        Ok(table(&header, rows.collect::<Result<Vec<_>>>()?))
    };
    Ok(format!(
        "These are from {}\n\n{}\n{}\nTwenty gaps of 0.3 s fired {} alerts, and after the following death all pods were Ready in {} ms. \
         That took {} ms for a node that was heard for 0.2 s in each second.\n",
        samples.origin("a machine"),
        grid("Pause", PAUSES, PODS)?,
        grid("Death", DEATHS, TIMES)?,
        cell("many_gaps/ours", "gaps/alerts", Sum)?,
        cell("many_gaps/ours", "ready", P50)?,
        cell("flapping/ours", "ready", P50)?,
    ))
}
