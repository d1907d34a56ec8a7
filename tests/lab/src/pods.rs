//! Finds the agents and stewards that run as pods, by their files on the hosts. Tests and benches read their status and
//! their incidents in this way, without a call to the API.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use detector_controller::incident::IncidentRecord;
use serde_json::Value;

use crate::control::{HostState, State};
use crate::detector::copy_of_binary;
use crate::incident_file::IncidentFile;
use crate::lab::Lab;
use crate::machine::Power;
use crate::moment::Moment;
use crate::process;

/// Time limit for a status. A paused agent does not answer.
const STATUS_LIMIT: Duration = Duration::from_secs(5);

/// The folders of a volume of the type `emptyDir` in all pods of a host. The kubelet keeps them below `/var/lib`, which
/// is on the host's disk.
fn volumes(lab: &Lab, host: &str, volume: &str) -> Vec<PathBuf> {
    let pods = fs::read_dir(lab.layout().disk(host).join("lib/kubelet/pods"));
    let folders = pods
        .into_iter()
        .flatten()
        .filter_map(Result::ok)
        .map(|pod| pod.path().join("volumes/kubernetes.io~empty-dir").join(volume));
    folders.filter(|folder| folder.is_dir()).collect()
}

/// Returns the output of `detector status --json` for the socket in this folder.
fn ask(lab: &Lab, folder: &Path, socket: &str) -> Result<Value> {
    let mut command = Command::new(copy_of_binary(lab.layout()));
    // The whole path would be too long for a socket.
    command
        .current_dir(folder)
        .args(["status", "--json", "--socket", socket]);
    let answer = process::output(&mut command, STATUS_LIMIT)?;
    Ok(serde_json::from_str(&answer)?)
}

/// Returns the status of the agent on a host.
pub fn agent_status(lab: &Lab, host: &HostState) -> Result<Value> {
    let folder = format!("/proc/{}/root/run/node-failure-detector", host.init);
    ask(lab, Path::new(&folder), "agent.sock")
}

/// Returns the status of each steward on the running hosts, or the reason why it does not answer.
#[must_use]
pub fn steward_statuses(lab: &Lab, state: &State) -> Vec<Result<Value>> {
    let on = state.hosts.iter().filter(|host| host.power == Power::On);
    on.flat_map(|host| volumes(lab, &host.name, "run"))
        .filter(|folder| folder.join("steward.sock").exists())
        .map(|folder| ask(lab, &folder, "steward.sock"))
        .collect()
}

/// Returns all incident records of all stewards since a moment, sorted by time. All hosts of a lab share the kernel's
/// clock.
pub fn incidents(lab: &Lab, state: &State, since: Moment) -> Result<Vec<IncidentRecord>> {
    let mut entries = Vec::new();
    for folder in state
        .hosts
        .iter()
        .flat_map(|host| volumes(lab, &host.name, "state"))
    {
        entries.extend(IncidentFile::new(folder.join("incidents.jsonl")).poll()?);
    }
    entries.retain(|entry| entry.at_us >= since.monotonic_ns / 1_000);
    entries.sort_by_key(|entry| entry.at_us);
    Ok(entries)
}
