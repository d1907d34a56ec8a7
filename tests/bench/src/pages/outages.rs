//! The figures of deaths about which the observers cannot decide alone.

use anyhow::Result;

use super::samples::Samples;
use super::samples::Statistic::{self, Seconds, SecondsAndMax, Sum, SumFor};

const SCENES: [(&str, &str); 4] = [
    ("One of two", "one_of_two"),
    ("The second of three, 20 s after the first", "second_of_three"),
    ("Two of four together", "two_of_four"),
    ("Three of five together", "three_of_five"),
];

/// Each scene has five faults, and one with Kubernetes alone.
const COLUMNS: [(&str, &str, Statistic); 5] = [
    ("Declared dead", "connections/{}/ours/verdict", Seconds),
    ("Ready", "connections/{}/ours/ready", SecondsAndMax),
    ("The same, alone", "connections/{}/observe/ready", Seconds),
    ("Failed connections", "connections/{}/ours/*/failed", SumFor(5)),
    ("The same, alone", "connections/{}/observe/*/failed", Sum),
];

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench("outages.json")?;
    Ok(format!(
        "These are from {}\n\n{}",
        samples.origin("an idle machine"),
        samples.grid("Nodes that die", &SCENES, &COLUMNS)?
    ))
}
