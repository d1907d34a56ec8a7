//! The figures of a full node, on the page of figures and in the README.

use std::iter::once;

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, P50, Seconds, SecondsAndMax, Sum};
use super::table;

const FILE: &str = "full-node.json";

/// A title, and the scene and variant of its column.
const COLUMNS: [(&str, &str); 5] = [
    ("30 pods", "full/ours"),
    ("Their floor", "full/floor"),
    ("110 pods", "crowded/ours"),
    ("Their floor", "crowded/floor"),
    ("110, higher limit", "crowded/high_limit"),
];

const ROWS: [(&str, &str, Statistic); 8] = [
    ("Endpoints gone for good", "endpoints", SecondsAndMax),
    ("Dead endpoints that were ready again", "endpoint_returns", Sum),
    ("Replacements created", "created", SecondsAndMax),
    ("All Ready", "ready", SecondsAndMax),
    ("New connections", "*/sent", Sum),
    ("Failed", "*/failed", Sum),
    ("Our requests in 15 s", "requests", P50),
    ("A steward's CPU time", "steward_cpu", Seconds),
];

/// Whether a part lacks a series by its design: no node dies in the floor, and no pod starts beside 110.
fn lacks(part: &str, series: &str) -> bool {
    match series {
        "endpoints" | "endpoint_returns" | "requests" | "steward_cpu" => part.ends_with("floor"),
        "ready" => part.starts_with("crowded"),
        _ => false,
    }
}

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench(FILE)?;
    let rows = ROWS.iter().map(|&(title, series, statistic)| {
        let cells = COLUMNS.map(|(_, part)| {
            if lacks(part, series) {
                return Ok(String::new());
            }
            samples.cell(&format!("connections/{part}/{series}"), statistic)
        });
        once(Ok(title.to_owned())).chain(cells).collect()
    });
    let header = Vec::from_iter(once("Figure").chain(COLUMNS.map(|(title, _)| title)));
    let failed = |client| samples.cell(&format!("connections/full_pools/ours/{client}/failed*"), Sum);
    Ok(format!(
        "These are from {}\n\n{}\nOn open connections to 30 pods, gRPC with a retry policy lost {} calls, Go's GETs {}, and nginx {}.\n",
        samples.origin("an idle machine"),
        table(&header, rows.collect::<Result<Vec<_>>>()?),
        failed("grpc_retry")?,
        failed("get")?,
        failed("nginx")?,
    ))
}

/// The README's sentence.
pub(super) fn headline() -> Result<String> {
    let samples = Samples::of_long_bench(FILE)?;
    let ready = |variant| samples.cell(&format!("connections/full/{variant}/ready"), Seconds);
    Ok(format!(
        "With 30 pods on the node, all are Ready after {}. Kubernetes needs {} just to start so many.",
        ready("ours")?,
        ready("floor")?
    ))
}
