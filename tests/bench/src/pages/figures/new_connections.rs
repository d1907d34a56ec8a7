//! The tables of `bench failover --connections`, and the README's.

use anyhow::Result;

use super::{MAX, N, P50, P99, Run, SUM, Source, number, table, whole_number};

const LABS: Source = Source("failover-connections", "failover --connections");

impl Run {
    /// The sum of a count over all rounds and clients of a part, such as `busy/ours`.
    fn total(&self, part: &str, count: &str) -> Result<String> {
        let of = |client| self.figure(&format!("connections/{part}/{client}/{count}"), SUM);
        Ok(whole_number(of("node_port")? + of("pod")? + of("host")?))
    }
}

/// A row with this label, and one cell for each column.
fn row(label: &str, columns: &[&str], cell: impl Fn(&str) -> Result<String>) -> Result<Vec<String>> {
    let cells = columns.iter().copied().map(cell);
    [Ok(label.to_owned())].into_iter().chain(cells).collect()
}

pub(in crate::pages) fn headline() -> Result<String> {
    const PARTS: &[&str] = &["quiet/ours", "full/ours"];
    let run = Run::load(LABS)?;
    let seconds = |label, step| {
        row(label, PARTS, |part| {
            Ok(number(run.figure(&format!("connections/{part}/{step}"), P50)? / 1e3) + " s")
        })
    };
    let failed = |part: &str| {
        Ok(format!(
            "{} of {}",
            run.total(part, "failed")?,
            run.total(part, "sent")?
        ))
    };
    let rows = [
        seconds("Node declared dead", "verdict")?,
        row("Failed new connections", PARTS, failed)?,
        seconds("No endpoint on it is ready", "endpoints")?,
        seconds("All replacement pods Ready", "ready")?,
    ];
    Ok(table(
        &["From a power cut", "Two of six pods", "Pods of 30 Services"],
        rows,
    ))
}

pub(super) fn failures() -> Result<String> {
    let run = Run::load(LABS)?;
    let scenes = [
        ("Six pods", "quiet"),
        ("Another Service changes every 0.4 s", "busy"),
        ("30 Services", "full"),
        ("The API server is stopped for 8 s", "without_api"),
        ("Gaps of 0.2, 0.5, 1, 1.5 and 2 s", "gaps"),
    ];
    let counts = |label, part: &str| {
        row(label, &["sent", "failed", "delayed", "failed_open"], |count| {
            run.total(part, count)
        })
    };
    let mut rows = Vec::new();
    for (label, scene) in scenes {
        let mut cells = counts(label, &format!("{scene}/ours"))?;
        cells.push(run.total(&format!("{scene}/previous"), "failed")?);
        rows.push(cells);
    }
    rows.push(
        [
            counts("The gaps in mode `observe`", "gaps/observe")?,
            vec![String::new()],
        ]
        .concat(),
    );
    let header = [
        "Scene",
        "New connections",
        "Failed",
        "Took over 250 ms",
        "Open ones that failed",
        "Failed with 0.2.0",
    ];
    Ok(table(&header, rows) + &run.method())
}

pub(super) fn redraws() -> Result<String> {
    let run = Run::load(LABS)?;
    let scenes = [
        ("Six pods", "quiet"),
        ("Another Service changes", "busy"),
        ("30 Services", "full"),
        ("The API server is stopped", "without_api"),
    ];
    let delays = scenes.into_iter().map(|(label, scene)| {
        let figure = |of| run.figure(&format!("connections/{scene}/ours/node_port/added_delay"), of);
        Ok(vec![
            label.to_owned(),
            number(figure(P50)?),
            number(figure(P99)?),
            whole_number(figure(N)?),
        ])
    });
    Ok(table(
        &["Added delay, ms", "p50", "p99", "n"],
        delays.collect::<Result<Vec<_>>>()?,
    ))
}

pub(super) fn lookups() -> Result<String> {
    let run = Run::load(LABS)?;
    let counts = |label, part| {
        row(label, &["sent", "failed", "failed_once_known"], |count| {
            run.total(part, count)
        })
    };
    let rows = [
        counts("This version", "dns/ours")?,
        counts("0.2.0", "dns/previous")?,
    ];
    Ok(table(
        &[
            "DNS queries",
            "Sent",
            "Failed",
            "Of these, sent once the agent knew",
        ],
        rows,
    ))
}

pub(super) fn full_node() -> Result<String> {
    let run = Run::load(LABS)?;
    let steps = [
        ("No endpoint is ready, for good", "endpoints"),
        ("Dead endpoints that were ready again", "endpoint_returns"),
        ("Replacements created", "created"),
        ("Replacements Ready", "ready"),
    ];
    let rows = steps.into_iter().map(|(label, step)| {
        row(
            label,
            &["quiet/ours", "quiet/previous", "full/ours", "full/previous"],
            |part| {
                let figure = |of| {
                    run.figure(&format!("connections/{part}/{step}"), of)
                        .map(whole_number)
                };
                Ok(format!("{} ({})", figure(P50)?, figure(MAX)?))
            },
        )
    });
    let header = ["p50 (max)", "Six pods", "With 0.2.0", "30 Services", "With 0.2.0"];
    Ok(table(&header, rows.collect::<Result<Vec<_>>>()?))
}
