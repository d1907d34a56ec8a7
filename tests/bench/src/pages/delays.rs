//! The figures of what delays a failover: a learned pause, Cilium, and a full quota.

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, N, P50, Seconds, Sum};
use super::table;

const FILE: &str = "delays.json";

/// A cell of a series in `connections/`.
fn cell(samples: &Samples, series: &str, statistic: Statistic) -> Result<String> {
    samples.cell(&format!("connections/{series}"), statistic)
}

pub(super) fn learned() -> Result<String> {
    let samples = Samples::of_long_bench(FILE)?;
    let cell = |series, statistic| cell(&samples, series, statistic);
    Ok(format!(
        "When a node died that had survived a pause of 8 s, its replacements were created after {}, and {} new connections failed. \
         For another node of that cluster, they were created after {}. The times are medians of {} deaths each, \
         from {}\n",
        cell("learned/ours/created", Seconds)?,
        cell("learned/ours/*/failed", Sum)?,
        cell("beside_learned/ours/created", Seconds)?,
        cell("learned/ours/created", N)?,
        samples.origin("a machine"),
    ))
}

pub(super) fn cilium() -> Result<String> {
    const ROWS: [(&str, &str); 4] = [
        ("In `connect`", "bypass/ours"),
        ("The same with Kubernetes alone", "bypass/observe"),
        ("In each packet", "bypass_per_packet/ours"),
        ("The same with Kubernetes alone", "bypass_per_packet/observe"),
    ];
    const COLUMNS: [(&str, &str, Statistic); 4] = [
        ("Endpoints gone", "endpoints", P50),
        ("Failed new connections", "pod/failed", P50),
        ("Delayed ones", "pod/delayed", P50),
        ("n", "endpoints", N),
    ];
    let samples = Samples::of_long_bench(FILE)?;
    let header = Vec::from_iter(
        ["Translation"]
            .into_iter()
            .chain(COLUMNS.map(|(title, ..)| title)),
    );
    let rows = ROWS.map(|(label, part)| {
        let cells =
            COLUMNS.map(|(_, series, statistic)| cell(&samples, &format!("{part}/{series}"), statistic));
        [Ok(label.to_owned())].into_iter().chain(cells).collect()
    });
    let rows = rows.into_iter().collect::<Result<Vec<_>>>()?;
    Ok(format!(
        "These are from {}\n\n{}",
        samples.origin("a machine"),
        table(&header, rows)
    ))
}

pub(super) fn quota() -> Result<String> {
    let samples = Samples::of_long_bench("quota.json")?;
    Ok(format!(
        "When two of six pods died under a quota for seven, both replacements were Ready after {}, and after {} with Kubernetes alone. \
         That is one death each. Both are from {}\n",
        cell(&samples, "quota/ours/ready", Seconds)?,
        cell(&samples, "quota/observe/ready", Seconds)?,
        samples.origin("an idle machine"),
    ))
}
