//! The figures of real clients, in `tests/lab/measured/scenarios.md`.

use anyhow::Result;

use self::Figure::{Events, Failed, LastFailure, Time};
use super::faults::{Fault, fault_table};
use super::samples::Samples;
use super::samples::Statistic::{Happened, Seconds, SecondsAndMax, SumFor};

const FILE: &str = "clients.json";

/// What a cell shows.
#[derive(Clone, Copy)]
enum Figure {
    /// The failed calls of this client, with those that were in flight, for each fault.
    Failed(&'static str),
    /// When its last failed call began.
    LastFailure(&'static str),
    /// The times of this series.
    Time(&'static str),
    /// In how many of the rounds the event of this series happened.
    Events(&'static str),
}

/// A title, and its figure.
type Row = (&'static str, Figure);

const GRPC: Row = ("gRPC calls fail for", LastFailure("grpc"));
const FAILED_CALLS: Row = ("Failed gRPC calls", Failed("grpc"));
const WITH_RETRIES: Row = ("Failed with a retry policy", Failed("grpc_retry"));
const GETS: Row = ("Failed GETs", Failed("get"));
const NGINX: Row = ("Failed through nginx", Failed("nginx"));
const POSTS: Row = ("Failed POSTs", Failed("post"));
const STREAMS: Row = ("Lost streams", Failed("stream"));
const LOCKS: Row = ("Lost locks", Events("plain_lock/freed"));
const HANGS: Row = ("client-go hangs for", Time("client_go/unblocked"));
const CONNECTS: Row = ("Failed new connections", Failed("connect"));
const LEASES: Row = ("Lost Leases", Failed("lease"));
const LOOKUPS: Row = ("Lookups fail for", LastFailure("pod"));
const FREED_EARLY: Row = ("Free with the annotation at 1", Time("annotated_lock/freed"));

#[rustfmt::skip]
const FAULTS: [Fault<Figure, 2>; 6] = [
    ("Two of six pods die.", ["pools/ours", "pools/observe"], &[GRPC, FAILED_CALLS, WITH_RETRIES, GETS, NGINX, POSTS]),
    ("An API server dies with etcd's leader.", ["api_server/ours", "api_server/observe"], &[HANGS, CONNECTS, LEASES]),
    ("CoreDNS dies with a control-plane node.", ["control_plane_dns/ours", "control_plane_dns/observe"], &[LOOKUPS]),
    ("A lock's holder dies.", ["locks/ours", "locks/observe"], &[FREED_EARLY]),
    ("A node pauses for 0.8 s.", ["short_gap/ours", "short_gap/observe"], &[FAILED_CALLS, STREAMS, LOCKS]),
    ("A node pauses for 3 s.", ["long_gap/ours", "long_gap/observe"], &[FAILED_CALLS, WITH_RETRIES, POSTS, STREAMS, LOCKS]),
];

impl Figure {
    fn cell(self, samples: &Samples, part: &str) -> Result<String> {
        let part = format!("connections/{part}");
        match self {
            Failed(client) => {
                let faults = samples.series(&format!("{part}/pods"))?.samples.len();
                samples.cell(&format!("{part}/{client}/failed*"), SumFor(faults))
            }
            Time(series) => samples.cell(&format!("{part}/{series}"), SecondsAndMax),
            Events(series) => samples.cell(&format!("{part}/{series}"), Happened),
            LastFailure(client) => last_failure(samples, &format!("{part}/{client}")),
        }
    }
}

/// If the calls of a client failed until the end of a round, the last failure shows only the length of that round.
fn last_failure(samples: &Samples, client: &str) -> Result<String> {
    let last = format!("{client}/last_failed");
    if samples.series(&format!("{client}/recovered"))?.p50().is_none() {
        return Ok(format!("over {}", samples.cell(&last, Seconds)?));
    }
    samples.cell(&last, SecondsAndMax)
}

pub(super) fn section() -> Result<String> {
    let samples = Samples::of_long_bench(FILE)?;
    let sides = ["With the detector", "Kubernetes alone"];
    Ok(format!(
        "These are from {}\n\n{}\nWith API servers that list all members of etcd, **client-go hung for {}**, because \
         connections to etcd are not reset.\n",
        samples.origin("an idle machine"),
        fault_table(sides, &FAULTS, |part, figure| figure.cell(&samples, part))?,
        HANGS.1.cell(&samples, "all_etcd_members/ours")?
    ))
}
