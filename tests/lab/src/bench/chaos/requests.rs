//! Counts the requests of each agent and steward in the API server's audit log, and compares them with their limit.
//!
//! The log cannot show the requests in flight, because the server goes on with one after its client has hung up.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::path::Path;

use anyhow::{Context, Result};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde::Deserialize;

use super::faults::Caused;
use super::schedule::{Kind, Program};

/// Burst and requests a second, as the manual states them for each process.
const AGENT: (u64, u64) = (30, 2);
const STEWARD: (u64, u64) = (3_000, 500);

/// The times at which the server received the requests of each pod, in ms.
pub(super) type Requests = BTreeMap<String, Vec<u64>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    stage: String,
    verb: String,
    user: User,
    request_received_timestamp: MicroTime,
}

#[derive(Deserialize)]
struct User {
    extra: BTreeMap<String, Vec<String>>,
}

/// Reads the log from `offset` on, and moves that to its end.
pub(super) fn read(log: &Path, offset: &mut u64) -> Result<Requests> {
    let mut file = File::open(log).with_context(|| log.display().to_string())?;
    if file.metadata()?.len() < *offset {
        // The server has begun a new file.
        *offset = 0;
    }
    file.seek(SeekFrom::Start(*offset))?;
    let (mut file, mut line, mut requests) = (BufReader::new(file), String::new(), Requests::new());
    while file.read_line(&mut line)? > 0 && line.ends_with('\n') {
        *offset += line.len() as u64;
        // A server that is killed can leave half a line.
        if let Some((pod, at)) = parse(&line) {
            requests.entry(pod).or_default().push(at);
        }
        line.clear();
    }
    requests.values_mut().for_each(|times| times.sort_unstable());
    Ok(requests)
}

fn parse(line: &str) -> Option<(String, u64)> {
    let mut entry: Entry = serde_json::from_str(line).ok()?;
    // A watch has a second entry at its end.
    if entry.verb == "watch" && entry.stage != "ResponseStarted" {
        return None;
    }
    let pod = entry
        .user
        .extra
        .remove("authentication.kubernetes.io/pod-name")?
        .pop()?;
    Some((
        pod,
        entry
            .request_received_timestamp
            .0
            .as_millisecond()
            .try_into()
            .ok()?,
    ))
}

/// In any span of time, a process starts at most its burst and its rate. Each restart allows another burst, and a server
/// that was frozen or had no CPU stamps the requests of that time together.
pub(super) fn judge(requests: &Requests, faults: &[Caused], restarts: impl Fn(&str) -> u64) -> Vec<String> {
    let stalls = faults
        .iter()
        .filter(|fault| [Kind::Freeze(Program::ApiServer), Kind::BusyCpus].contains(&fault.kind));
    let stalled_ms: u64 = stalls.map(|fault| fault.until - fault.from).sum();
    let excess = |(pod, times): (&String, &Vec<u64>)| {
        let (burst, rate) = if pod.starts_with("agent-") { AGENT } else { STEWARD };
        let allowed = burst * (1 + restarts(pod)) + (rate * stalled_ms).div_ceil(1_000);
        let needed = needed_burst(times, rate);
        (needed > allowed)
            .then(|| format!("{pod} sent {needed} requests above its {rate} a second; {allowed} are allowed"))
    };
    requests.iter().filter_map(excess).collect()
}

/// The smallest token bucket with this rate that lets requests at these times pass.
fn needed_burst(times: &[u64], rate: u64) -> u64 {
    // In thousandths of a request.
    let (mut debt, mut highest, mut last) = (0_u64, 0, 0);
    for &at in times {
        debt = debt.saturating_sub((at - last).saturating_mul(rate)) + 1_000;
        (highest, last) = (highest.max(debt), at);
    }
    highest / 1_000
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Number of violations if an agent sends this number of requests at this interval.
    fn violations(count: u64, interval_ms: u64, faults: &[Caused], restarts: u64) -> usize {
        let times = (0..count).map(|number| number * interval_ms).collect();
        judge(&Requests::from([("agent-x".to_owned(), times)]), faults, |_| {
            restarts
        })
        .len()
    }

    #[test]
    fn agent_may_use_its_burst_and_its_rate_and_no_more() {
        assert_eq!(violations(30, 0, &[], 0), 0);
        assert_eq!(violations(31, 0, &[], 0), 1);
        assert_eq!(violations(1_000, 500, &[], 0), 0);
        assert_eq!(violations(100, 200, &[], 0), 1);
    }

    #[test]
    fn restart_and_frozen_server_allow_only_what_they_explain() {
        let frozen = [Caused {
            kind: Kind::Freeze(Program::ApiServer),
            hosts: Vec::new(),
            from: 1_000,
            until: 6_000,
        }];
        assert_eq!([40, 41].map(|count| violations(count, 0, &frozen, 0)), [0, 1]);
        assert_eq!([60, 61].map(|count| violations(count, 0, &[], 1)), [0, 1]);
    }

    #[test]
    fn watch_counts_once() {
        let of = |verb, stage| {
            let user = json!({"extra": {"authentication.kubernetes.io/pod-name": ["agent-x"]}});
            let at = "1970-01-01T00:00:01.500000Z";
            parse(
                &json!({"verb": verb, "stage": stage, "user": user, "requestReceivedTimestamp": at})
                    .to_string(),
            )
        };
        let request = Some(("agent-x".to_owned(), 1_500));
        assert_eq!(of("patch", "ResponseComplete"), request);
        assert_eq!(of("watch", "ResponseStarted"), request);
        assert_eq!(of("watch", "ResponseComplete"), None);
    }
}
