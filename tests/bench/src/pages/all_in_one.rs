//! The figures of all-in-one machines, in `tests/lab/measured/scenarios.md`.

use anyhow::Result;

use super::faults::{Fault, fault_table};
use super::samples::Samples;
use super::samples::Statistic::{self, Each, P50AndMax, SecondsAndMax, Sum};

/// A series, and what its cells show.
type Figure = (&'static str, Statistic);
/// A title, and its figure.
type Row = (&'static str, Figure);

const MOVED: Row = ("Address moves", ("moved", SecondsAndMax));
const FAILED: Row = ("Failed new connections", ("new/failed", P50AndMax));
const GRPC: Row = (
    "Failed gRPC calls, with retries",
    ("grpc_retry/failed", P50AndMax),
);
const READY: Row = ("Replacements Ready", ("ready", SecondsAndMax));
const ELECTED: Row = ("kube-vip's Lease taken", ("elected", SecondsAndMax));
const MOVES: Row = ("Moves of the address", ("moves", Sum));
const API: Row = ("Its address answers", ("api_address", SecondsAndMax));
const FORWARDED: Row = ("Replacements get traffic", ("forwarded", SecondsAndMax));
const RESUMED: Row = ("Commits resume", ("resumed", Each));
const LOST: Row = ("Lost commits", ("lost", Each));

#[rustfmt::skip]
const OUTSIDE: [Fault<Figure, 2>; 9] = [
    ("The announcer dies.", ["announcer/ours", "announcer/stock"], &[MOVED, FAILED, GRPC]),
    ("It also holds all Leases, and leads etcd.", ["leaders/ours", "leaders/stock"], &[MOVED, FAILED, GRPC]),
    ("", ["leaders/ours", ""], &[READY]),
    ("The same, with only the retry period", ["quick_polls/ours", ""], &[READY, FAILED, GRPC]),
    ("With all three flags", ["short_elections/ours", ""], &[READY, FAILED]),
    ("With `release-leases` too", ["short_elections_released/ours", ""], &[READY, FAILED, ELECTED]),
    ("The announcer is drained and rebooted.", ["reboot/ours", "reboot/stock"], &[FAILED]),
    ("It is silent for 0.6 s.", ["gap/ours", "gap/stock"], &[MOVES]),
    ("keepalived's holder dies.", ["keepalived/ours", ""], &[API, FORWARDED]),
];

#[rustfmt::skip]
const DATABASE: [Fault<Figure, 3>; 7] = [
    ("The primary's node dies.", ["recipe_death/ours", "death/ours", "death/stock"], &[RESUMED, LOST]),
    ("The operator dies too.", ["recipe_death_with_operator/ours", "", ""], &[RESUMED]),
    ("A proof replaces the annotation.", ["proof/ours", "", ""], &[RESUMED]),
    ("A cut of 5 s", ["recipe_cut_5/ours", "cut_5/ours", "cut_5/stock"], &[RESUMED, LOST]),
    ("15 s", ["recipe_cut_15/ours", "cut_15/ours", "cut_15/stock"], &[LOST]),
    ("30 s", ["recipe_cut_30/ours", "cut_30/ours", "cut_30/stock"], &[LOST]),
    ("30 s, and the operator restarts.", ["", "cut_30_new_operator/ours", "cut_30_new_operator/stock"], &[LOST]),
];

pub(super) fn outside() -> Result<String> {
    section(
        "outside.json",
        ["With the detector", "Kubernetes alone"],
        &OUTSIDE,
    )
}

pub(super) fn database() -> Result<String> {
    section(
        "operator.json",
        ["Recipe", "Defaults", "Kubernetes alone"],
        &DATABASE,
    )
}

fn section<const SIDES: usize>(
    file: &str,
    sides: [&str; SIDES],
    faults: &[Fault<Figure, SIDES>],
) -> Result<String> {
    let samples = Samples::of_long_bench(file)?;
    let table = fault_table(sides, faults, |part, (series, statistic)| {
        samples.cell(&format!("all_in_one/{part}/{series}"), statistic)
    })?;
    Ok(format!(
        "These are from {}\n\n{table}",
        samples.origin("an idle machine")
    ))
}
