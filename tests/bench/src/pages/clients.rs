//! The figures of real clients, in `deploy/clients.md`.

use anyhow::Result;

use self::Figure::{Events, Failed, LastFailure, Time};
use super::samples::Samples;
use super::samples::Statistic::{Happened, Seconds, SecondsAndMax, SumFor};
use super::table;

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

/// Each fault, its scene, and its rows.
const FAULTS: [(&str, &str, &[Row]); 6] = [
    (
        "Two of six pods die.",
        "pools",
        &[GRPC, FAILED_CALLS, WITH_RETRIES, GETS, NGINX, POSTS],
    ),
    (
        "An API server dies with etcd's leader.",
        "api_server",
        &[
            ("client-go hangs for", Time("client_go/unblocked")),
            ("Failed new connections", Failed("connect")),
            ("Lost Leases", Failed("lease")),
        ],
    ),
    (
        "CoreDNS dies with a control-plane node.",
        "control_plane_dns",
        &[("Lookups fail for", LastFailure("pod"))],
    ),
    (
        "A lock's holder dies.",
        "locks",
        &[
            ("Free after", Time("plain_lock/freed")),
            ("With the annotation at 1", Time("annotated_lock/freed")),
        ],
    ),
    (
        "A node pauses for 0.8 s.",
        "short_gap",
        &[FAILED_CALLS, STREAMS, LOCKS],
    ),
    (
        "A node pauses for 3 s.",
        "long_gap",
        &[FAILED_CALLS, WITH_RETRIES, POSTS, STREAMS, LOCKS],
    ),
];

impl Figure {
    fn cell(self, samples: &Samples, scene: &str, variant: &str) -> Result<String> {
        let part = format!("connections/{scene}/{variant}");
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
    let mut lines = Vec::new();
    for (mut fault, scene, rows) in FAULTS {
        for &(title, figure) in rows {
            let mut line = vec![std::mem::take(&mut fault).to_owned(), title.to_owned()];
            for variant in ["ours", "observe"] {
                line.push(figure.cell(&samples, scene, variant)?);
            }
            lines.push(line);
        }
    }
    let header = ["Fault", "Figure", "With the detector", "Kubernetes alone"];
    Ok(format!(
        "These are from {}\n\n{}\nWith API servers that list all members of etcd, **client-go hung for {}**, because \
         connections to etcd are not reset.\n",
        samples.origin("an idle machine"),
        table(&header, lines),
        Time("client_go/unblocked").cell(&samples, "all_etcd_members", "ours")?
    ))
}
