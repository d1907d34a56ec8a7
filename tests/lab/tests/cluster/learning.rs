//! Without the option `move-after`, each node has its own time: by its kind of machine, and by the pauses that it has survived.
#![expect(clippy::indexing_slicing, reason = "a missing field of an object is null")]

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_controller::incident::Step;
use detector_core::names::{self, NAMESPACE};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::round::{await_recovery, heal};
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::wait::until;
use detector_lab::workload::{await_returned_pods, crowd_nginx, deploy_nginx, nginx_on};
use serde_json::{Value, json};

use crate::{LIMIT, agents_and_stewards, eventually, up};

const VICTIM: &str = "node-2";

/// Silences that lie closer together add up.
const CALM: Duration = Duration::from_secs(4);

fn start(name: &str, mode: &str) -> Result<Lab> {
    let lab = up(&Options::unique(name).with_detector(agents_and_stewards(mode).learning()))?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    Ok(lab)
}

fn pods(lab: &Lab) -> Result<BTreeSet<(String, bool)>> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?;
    Ok(pods.into_iter().map(|pod| (pod.name, pod.leaving)).collect())
}

/// Lets the network lose a node for so many seconds, and waits for its recovery. Returns whether the stewards have given its
/// pods up.
fn pause(lab: &Lab, node: &str, seconds: u64) -> Result<bool> {
    await_returned_pods(lab, LIMIT)?;
    // The replacements stay if a node flaps, and a node without pods would prove nothing.
    if nginx_on(lab, node)?.is_empty() {
        crowd_nginx(lab, node, 2, LIMIT)?;
    }
    let before = pods(lab)?;
    let mut during = BTreeSet::new();
    let gap = Gap::make(lab, node, |_| {
        std::thread::sleep(Duration::from_secs(seconds));
        during = pods(lab)?;
        Ok(())
    })?;
    await_recovery(lab, node, LIMIT)?;
    await_returned_pods(lab, LIMIT)?;
    until("the surplus pods are gone", LIMIT, || {
        Ok(pods(lab)?.len() == before.len())
    })?;
    await_alive(lab, LIMIT)?;
    std::thread::sleep(CALM);
    let reaction = gap.reaction(lab)?;
    ensure!(reaction.timeline.verdict.is_some(), "no verdict in {seconds} s");
    let ends_connections = |step: &Step| {
        matches!(
            step,
            Step::Connections {
                ended: 1..,
                enforced: true,
                ..
            }
        )
    };
    let has_reset = reaction
        .records
        .iter()
        .any(|record| ends_connections(&record.step));
    Ok(has_reset || during != before || pods(lab)? != before)
}

/// The node's own time, as the stewards publish it. Null: it has none.
fn own_time(lab: &Lab, node: &str) -> Result<Value> {
    let status: Value = serde_json::from_str(&lab.detector_cluster(&["status", "--output=json"])?)?;
    Ok(status["mesh"]["nodes"][node]["move_after"].clone())
}

fn await_reason(lab: &Lab, node: &str, reason: &Value) -> Result<()> {
    eventually(|| {
        let time = own_time(lab, node)?;
        ensure!(time["reason"] == *reason, "{node} has the time {time}");
        Ok(())
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn pause_that_was_observed_moves_nothing_until_it_is_forgotten() -> Result<()> {
    let lab = start("learns", "observe")?;
    pause(&lab, VICTIM, 3)?;
    lab.reconfigure(&agents_and_stewards("enforce").learning())?;
    await_alive(&lab, LIMIT)?;
    ensure!(!pause(&lab, VICTIM, 3)?, "the second pause has moved pods");

    await_reason(&lab, VICTIM, &json!("pause"))?;
    ensure!(own_time(&lab, "node-3")?.is_null());
    for command in [&["status"][..], &["plan", VICTIM], &["explain", VICTIM]] {
        eventually(|| {
            let text = lab.detector_cluster(command)?;
            let words = Vec::from_iter(text.split_whitespace()).join(" ");
            ensure!(words.contains(" s, because it has survived a pause"), "{text}");
            Ok(())
        })?;
    }
    lab.detector_cluster(&["forget", VICTIM])?;
    ensure!(pause(&lab, VICTIM, 3)?, "the forgotten pause still counts");
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn only_the_first_pause_of_each_length_moves_pods() -> Result<()> {
    let lab = start("repeats", "enforce")?;
    for seconds in [3, 8, 19] {
        let moved = [(); 3].map(|()| pause(&lab, VICTIM, seconds));
        let moved = moved.into_iter().collect::<Result<Vec<_>>>()?;
        await_reason(&lab, VICTIM, &json!("pause"))?;
        eprintln!(
            "pauses of {seconds} s moved pods: {moved:?}; {}",
            own_time(&lab, VICTIM)?
        );
        ensure!(moved == [true, false, false], "pauses of {seconds} s");
    }
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn first_pause_on_vmware_or_azure_moves_nothing() -> Result<()> {
    let lab = start("floors", "enforce")?;
    for (node, provider, seconds) in [("node-2", "vsphere://4237", 6), ("node-3", "azure:///vms/3", 15)] {
        let patch = json!({"spec": {"providerID": provider}}).to_string();
        lab.kubectl(&["patch", "node", node, "--type=merge", "--patch", &patch])?;
        ensure!(!pause(&lab, node, seconds)?, "{seconds} s on {provider}");
    }
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn drill_and_crash_teach_nothing() -> Result<()> {
    let lab = start("crashes", "enforce")?;
    // A drill needs the state of the mesh, which the stewards publish 10 s after their start.
    eventually(|| lab.detector_cluster(&["status"]).map(drop))?;
    lab.detector_cluster(&["drill", VICTIM, "--seconds=3", "--yes"])?;
    await_recovery(&lab, VICTIM, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    lab.cut(VICTIM)?;
    std::thread::sleep(Duration::from_secs(3));
    heal(&lab, VICTIM, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    // The stewards save their silences in order, so the earlier ones would be there before this one.
    pause(&lab, "node-3", 2)?;
    await_reason(&lab, "node-3", &json!("pause"))?;
    let path = r"jsonpath={.data.pauses\.json}";
    let stored = lab.kubectl(&["-n", NAMESPACE, "get", "configmap", names::SILENCES, "-o", path])?;
    ensure!(!stored.contains(VICTIM), "{stored}");
    lab.down()
}
