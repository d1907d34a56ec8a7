//! The section "Pauses" of the page of figures. Its cells compare the variants of a scene.

use std::iter::once;

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, N, P50, Sum};
use super::table;

/// A label, a scene, and its variants.
type Row = (&'static str, &'static str, &'static [&'static str]);
/// A title, the end of the name of a series, and what is shown of it.
type Column = (&'static str, &'static str, Statistic);

const FILE: &str = "pauses.json";

const NOT_MEASURED: &str = "?";

const BOTH: &[&str] = &["ours", "previous"];
const WITH_OBSERVE: &[&str] = &["ours", "previous", "observe"];

const PAUSES: [Row; 4] = [
    ("0.2–0.8 s, no spare CPU", "packed_gaps", WITH_OBSERVE),
    ("0.2–0.8 s, 30 Services", "full_gaps", WITH_OBSERVE),
    ("0.2–0.8 s, Cilium's double", "bypass_gaps", WITH_OBSERVE),
    ("5 s in QEMU, `move-after: 8`", "paused_guest", BOTH),
];
const PODS: [Column; 2] = [
    ("Pods created", "pods_created", Sum),
    ("Pods ended", "pods_ended", Sum),
];

const DEATHS: [Row; 7] = [
    ("Six pods", "quiet", BOTH),
    ("`move-after: 0`", "quiet", &["at_once", "previous"]),
    ("`move-after: 40`", "late_move", BOTH),
    ("30 Services", "full", BOTH),
    ("`PreferClose`", "prefer_close", BOTH),
    ("Cilium's double", "bypass", BOTH),
    ("Behind Traefik", "traefik", BOTH),
];
const TIMES: [Column; 2] = [("Endpoints gone", "endpoints", P50), ("All Ready", "ready", P50)];

const FAILED: Column = ("Failed new connections", "*/failed", Sum);
const FAILED_OPEN: Column = ("Failed open ones", "*/failed_open", Sum);

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench(FILE)?;
    let cell = |scene: &str, variants: &[&str], series: &str, statistic| -> Result<String> {
        let each = variants.iter().map(|variant| {
            let part = format!("connections/{scene}/{variant}");
            match samples.report().get(&format!("{part}/pods")) {
                Some(_) => samples.cell(&format!("{part}/{series}"), statistic),
                None => Ok(NOT_MEASURED.to_owned()),
            }
        });
        Ok(each.collect::<Result<Vec<_>>>()?.join("/"))
    };
    let grid = |subject, rows: &[Row], [first, second]: [Column; 2]| -> Result<String> {
        let columns = [first, second, FAILED, FAILED_OPEN, ("n", "pods", N)];
        let header = Vec::from_iter(once(subject).chain(columns.map(|(title, ..)| title)));
        let rows = rows.iter().map(|&(label, scene, variants)| {
            let cells = columns.map(|(_, series, statistic)| cell(scene, variants, series, statistic));
            once(Ok(label.to_owned())).chain(cells).collect()
        });
        Ok(table(&header, rows.collect::<Result<Vec<_>>>()?))
    };
    Ok(format!(
        "These are from {}\n\n{}\n{}\nAlerts in twenty gaps of 0.3 s: {}. All Ready after the following death: {}. \
         All Ready for a node heard 0.2 s in each second: {}.\n",
        samples.origin("a machine"),
        grid("Pause", &PAUSES, PODS)?,
        grid("Death", &DEATHS, TIMES)?,
        cell("many_gaps", BOTH, "gaps/alerts", Sum)?,
        cell("many_gaps", &["ours"], "ready", P50)?,
        cell("flapping", BOTH, "ready", P50)?,
    ))
}
