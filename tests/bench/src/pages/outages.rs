//! The figures of deaths about which the observers cannot decide alone.

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, Seconds, SecondsAndMax, Sum, SumFor};
use super::table;

const SCENES: [(&str, &str); 4] = [
    ("One of two", "one_of_two"),
    ("The second of three, 20 s after the first", "second_of_three"),
    ("Two of four together", "two_of_four"),
    ("Three of five together", "three_of_five"),
];

/// Each scene has five faults, and one with Kubernetes alone.
const COLUMNS: [(&str, &str, Statistic); 5] = [
    ("Declared dead", "ours/verdict", Seconds),
    ("Ready", "ours/ready", SecondsAndMax),
    ("The same, alone", "observe/ready", Seconds),
    ("Failed connections", "ours/*/failed", SumFor(5)),
    ("The same, alone", "observe/*/failed", Sum),
];

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench("outages.json")?;
    let header = Vec::from_iter(
        ["Nodes that die"]
            .into_iter()
            .chain(COLUMNS.map(|(title, ..)| title)),
    );
    let row = |(label, scene): &(&str, &str)| {
        let cells = COLUMNS
            .map(|(_, series, statistic)| samples.cell(&format!("connections/{scene}/{series}"), statistic));
        [Ok((*label).to_owned())].into_iter().chain(cells).collect()
    };
    let rows: Vec<Vec<String>> = SCENES.iter().map(row).collect::<Result<_>>()?;
    Ok(format!(
        "These are from {}\n\n{}",
        samples.origin("an idle machine"),
        table(&header, rows)
    ))
}
