//! What the death of a full node costs the API server and the stewards.

use std::collections::BTreeMap;
use std::fs;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_controller::incident::Step;
use detector_k8s::call::WriteKind;
use jiff::Timestamp;
use rustix::process::Pid;
use serde_json::Value;

use crate::audit::use_of;
use crate::failover::timeline::ms;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::pods::incidents;
use crate::proc::Process;
use crate::processes::find_role;

/// Requests count for this time from the cut.
const WINDOW_MS: f64 = 15_000.0;

/// The work for one death.
#[derive(Debug)]
pub struct Effort {
    /// The requests of all agents and stewards in the first 15 s, by verb and resource.
    pub requests: BTreeMap<String, usize>,
    /// The CPU time of the busiest steward in the whole round, which takes at least as long.
    pub steward_cpu_ms: f64,
    /// When the last handover was answered, in ms from the cut.
    pub handed_over: Option<f64>,
}

/// The CPU time that each steward had used before the cut, in ns.
pub(super) struct Meter(Vec<(Pid, u64)>);

impl Meter {
    pub(super) fn start(lab: &Lab) -> Result<Self> {
        let mut stewards = Vec::new();
        for host in lab.state()?.hosts {
            for steward in find_role(host.init, "detector", "steward")? {
                stewards.push((steward, cpu_ns(steward)?));
            }
        }
        Ok(Self(stewards))
    }

    /// Waits for the end of the window first.
    pub(super) fn stop(self, lab: &Lab, cut: Moment) -> Result<Effort> {
        let left_ms = WINDOW_MS - Moment::now().ms_since(cut);
        sleep(Duration::from_secs_f64(left_ms.max(0.0) / 1e3));
        // The steward of the victim has ended.
        let used = |&(steward, before): &(Pid, u64)| cpu_ns(steward).ok()?.checked_sub(before);
        let busiest = self.0.iter().filter_map(used).max().context("no steward runs")?;
        let mut requests = BTreeMap::new();
        for (after_ms, event) in audit_events(lab, cut)? {
            if let Some((used, _)) = use_of(&event).filter(|_| after_ms < WINDOW_MS) {
                *requests
                    .entry(format!("{} {}", used.verb, used.resource))
                    .or_default() += 1;
            }
        }
        let records = incidents(lab, &lab.state()?, cut)?;
        let is_handover = |step: &Step| {
            matches!(
                step,
                Step::Written {
                    write: WriteKind::HandOver,
                    ..
                }
            )
        };
        Ok(Effort {
            requests,
            steward_cpu_ms: busiest as f64 / 1e6,
            handed_over: (records.iter().rfind(|record| is_handover(&record.step))).map(|last| ms(cut, last)),
        })
    }
}

/// The requests of our accounts since a moment, each with its time from then in ms.
pub(super) fn audit_events(lab: &Lab, since: Moment) -> Result<Vec<(f64, Value)>> {
    let (log, mut events) = (fs::read_to_string(lab.layout().audit_log(1))?, Vec::new());
    // The server may be in the middle of the last line.
    for event in log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
    {
        let received = event.get("requestReceivedTimestamp").and_then(Value::as_str);
        let received: Timestamp = received.context("an audit event without its time")?.parse()?;
        let after_ms = (received.as_nanosecond() - i128::from(since.unix_ns)) as f64 / 1e6;
        events.extend((after_ms >= 0.0).then_some((after_ms, event)));
    }
    Ok(events)
}

fn cpu_ns(process: Pid) -> Result<u64> {
    Process::new(process).threads()?.iter().map(Process::run_ns).sum()
}
