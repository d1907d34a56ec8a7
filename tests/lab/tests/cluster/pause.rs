//! A silence that is shorter than `move-after` shifts traffic, and moves no pod.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_controller::incident::Step;
use detector_core::names::{DEAD_TAINT, HANDED_OVER, NAMESPACE, REASON};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::{Gap, ServiceWatch};
use detector_lab::failover::round::await_recovery;
use detector_lab::lab::Lab;
use detector_lab::options::EnvVar;
use detector_lab::wait::until;
use detector_lab::workload::spread_nginx;

use crate::failover::taints;
use crate::{LIMIT, agents_and_stewards, eventually};

const VICTIM: &str = "node-2";
const MOVE_AFTER: &str = "DETECTOR_MOVE_AFTER";
/// Time for which the gap goes on after the marks. By default, handovers and a steward's delete would come in it.
const REST_OF_GAP: Duration = Duration::from_secs(2);

pub(crate) fn moves_no_pod(lab: &Lab) -> Result<()> {
    // The longest value, so that a slow machine changes no result.
    set_move_after(lab, Some("60"))?;
    spread_nginx(lab, LIMIT)?;
    let before = pods(lab)?;
    let check_pods = || {
        let now = pods(lab)?;
        ensure!(now == before, "the pods were {before:?}, and are {now:?}");
        let handed_over = lab.kubectl(&["get", "pods", "-A", "-l", HANDED_OVER, "-o", "name"])?;
        ensure!(handed_over.is_empty(), "handed over: {handed_over}");
        Ok(())
    };

    let watch = ServiceWatch::start(lab, "default", "nginx", VICTIM, LIMIT)?;
    let gap = Gap::make(lab, VICTIM, |_| {
        until("the node is tainted, and nginx is marked", LIMIT, || {
            Ok(taints(lab, VICTIM)?.contains(DEAD_TAINT) && is_marked(lab)?)
        })?;
        std::thread::sleep(REST_OF_GAP);
        check_pods()
    })?;
    until("the marks are gone", LIMIT, || Ok(!is_marked(lab)?))?;
    await_recovery(lab, VICTIM, LIMIT)?;
    gap.settle(std::slice::from_ref(&watch), LIMIT)?;
    ensure!(
        watch.stop(&gap)?.out_of_service_ms > 0.0,
        "the silent pods have kept their traffic"
    );
    check_pods()?;
    let records = gap.reaction(lab)?.records;
    ensure!(
        records.iter().any(|record| record.step == Step::Paused),
        "no steward calls it a pause: {records:#?}"
    );
    set_move_after(lab, None)
}

/// Waits until all stewards have this value. None: that of all labs.
pub(crate) fn set_move_after(lab: &Lab, seconds: Option<&str>) -> Result<()> {
    let mut options = agents_and_stewards("enforce");
    options
        .steward_env
        .extend(seconds.map(|seconds| EnvVar::new(MOVE_AFTER, seconds)));
    lab.reconfigure(&options)?;
    // A rollout does not wait for the end of the old pods.
    eventually(|| {
        let pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?;
        ensure!(pods.iter().all(|pod| !pod.leaving), "{pods:#?}");
        Ok(())
    })?;
    await_alive(lab, LIMIT)
}

/// Names of the pods of nginx and of the stewards that are not being deleted.
fn pods(lab: &Lab) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for (namespace, prefix) in [("default", "nginx-"), (NAMESPACE, "steward-")] {
        let mut pods = lab.with_cluster(|cluster| cluster.pods(namespace))?;
        pods.retain(|pod| pod.name.starts_with(prefix) && !pod.leaving);
        names.extend(pods.into_iter().map(|pod| pod.name));
    }
    Ok(names)
}

/// Whether a steward keeps a pod of nginx from being ready.
fn is_marked(lab: &Lab) -> Result<bool> {
    let path = r#"jsonpath={range .items[*].status.conditions[?(@.type=="Ready")]}{.status}={.reason} {end}"#;
    let conditions = lab.kubectl(&["get", "pods", "-l", "app=nginx", "-o", path])?;
    Ok(conditions.contains(&format!("False={REASON}")))
}
