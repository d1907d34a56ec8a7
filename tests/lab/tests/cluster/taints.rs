//! What our taints and our label make other programs do.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::names::{
    DEAD_TAINT, DEGRADED_TAINT, HANDED_OVER, NO_SCHEDULE, PREFER_NO_SCHEDULE, WITHDRAWN,
};
use detector_lab::add_on::descheduler::Descheduler;
use detector_lab::add_on::{self, AddOn, metallb};
use detector_lab::client::{Outcome, request};
use detector_lab::failover::all_in_one::outside::await_announcer;
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::round::await_recovery;
use detector_lab::failover::sickness::{Sickness, evacuating};
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::wait::until;
use detector_lab::workload::{self, await_returned_pods, crowd_nginx, deploy_nginx};
use serde_json::{Value, json};

use crate::failover::taints;
use crate::pause::set_move_after;
use crate::{LIMIT, agents_and_stewards, up};

const VICTIM: &str = "node-2";

/// Runs an action, and returns the effects that the taint `dead` has had on the victim until the end of its recovery.
fn effects_of(lab: &Lab, action: impl FnOnce() -> Result<()>) -> Result<Vec<String>> {
    await_alive(lab, LIMIT)?;
    let nodes: Value = serde_json::from_str(&lab.kubectl(&["get", "--raw", "/api/v1/nodes"])?)?;
    let version = nodes.pointer("/metadata/resourceVersion").and_then(Value::as_str);
    let watch = format!(
        "/api/v1/nodes?watch=1&timeoutSeconds=2&fieldSelector=metadata.name%3D{VICTIM}&resourceVersion={}",
        version.context("no version")?
    );
    action()?;
    await_recovery(lab, VICTIM, LIMIT)?;
    let mut effects = Vec::new();
    for line in lab.kubectl(&["get", "--raw", &watch])?.lines() {
        let event: Value = serde_json::from_str(line)?;
        let taints = event.pointer("/object/spec/taints").and_then(Value::as_array);
        let ours = taints
            .into_iter()
            .flatten()
            .filter(|taint| taint["key"] == DEAD_TAINT);
        effects.extend(ours.filter_map(|taint| Some(taint["effect"].as_str()?.to_owned())));
    }
    effects.dedup();
    Ok(effects)
}

/// Makes a gap of 0.4 s, and checks that it gets only a soft taint.
fn short_gap(lab: &Lab) -> Result<()> {
    // At the usual priority, a busy machine could stretch the gap to `move-after`.
    let gap = || {
        rustix::process::nice(-20)?;
        let gap = Gap::make(lab, VICTIM, |_| {
            std::thread::sleep(Duration::from_millis(400));
            Ok(())
        });
        gap.map(drop)
    };
    let mut effects = Vec::new();
    // On such a machine, the node can also be back before the taint is written.
    until("a gap gets a taint", LIMIT, || {
        effects = effects_of(lab, || lab.hub()?.enter(gap)?)?;
        Ok(!effects.is_empty())
    })?;
    ensure!(effects == [PREFER_NO_SCHEDULE], "a gap of 0.4 s: {effects:?}");
    Ok(())
}

pub(crate) fn are_hard_only_while_pods_move(lab: &Lab) -> Result<()> {
    // New stewards know of no earlier silence, and this value lets them learn none. Two gaps do not add up to it.
    set_move_after(lab, Some("2"))?;
    crowd_nginx(lab, VICTIM, 2, LIMIT)?;
    short_gap(lab)?;
    let has_handover = || {
        Ok(!lab
            .kubectl(&["get", "pods", "-l", HANDED_OVER, "-o=name"])?
            .is_empty())
    };
    let long_gap = || {
        Gap::make(lab, VICTIM, |_| {
            until("a pod is handed over", LIMIT, has_handover)
        })
        .map(drop)
    };
    // On a slow machine, a recovery of 2 s can end while a replacement still waits for a node. Each further one is twice as long.
    let mut effects = Vec::new();
    for _ in 0..3 {
        effects = effects_of(lab, long_gap)?;
        if effects != [PREFER_NO_SCHEDULE, NO_SCHEDULE] {
            break;
        }
        await_returned_pods(lab, LIMIT)?;
        // A node that flaps loses its pods to their replacements, and the next gap would have none to hand over.
        crowd_nginx(lab, VICTIM, 2, LIMIT)?;
    }
    ensure!(
        effects == [PREFER_NO_SCHEDULE, NO_SCHEDULE, PREFER_NO_SCHEDULE],
        "a long gap: {effects:?}"
    );
    await_returned_pods(lab, LIMIT)?;
    set_move_after(lab, None)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn short_gap_gives_the_descheduler_no_reason_to_evict() -> Result<()> {
    let lab = up(&Options::unique("descheduler").with_detector(agents_and_stewards("enforce")))?;
    deploy_nginx(&lab, LIMIT)?;
    crowd_nginx(&lab, VICTIM, 2, LIMIT)?;
    let mut descheduler = Descheduler::start(&lab)?;
    let gap = short_gap(&lab);
    let evicted = descheduler.evicted()?;
    ensure!(evicted.is_empty(), "it evicts {evicted:?}; {gap:?}");
    gap?;
    lab.kubectl(&["taint", "node", VICTIM, "lab.local/control:NoSchedule"])?;
    until("it evicts on a hard taint", LIMIT, || {
        Ok(!descheduler.evicted()?.is_empty())
    })?;
    drop(descheduler);
    lab.down()
}

/// Stewards leave the pod of a StatefulSet on a sick node if it is the last endpoint of a Service.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn evacuated_node_announces_the_local_address_of_its_last_endpoint() -> Result<()> {
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 103);
    let detector = evacuating(agents_and_stewards("enforce"));
    let lab = up(&Options::unique("local").with_nodes(4).with_detector(detector))?;
    add_on::install(&lab, AddOn::Metallb)?;
    metallb::follow_label(&lab)?;
    workload::create(&lab, "StatefulSet", "only", 1, json!({}))?;
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "selector": {"app": "only"}, "ports": [{"port": 80}]});
    lab.apply(
        &json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "only"}, "spec": spec})
            .to_string(),
    )?;
    metallb::assign(&lab, "only", ADDRESS)?;
    let victim = await_announcer(&lab, ADDRESS, |_| true)?;
    await_alive(&lab, LIMIT)?;
    let client = lab.client()?;
    Sickness::Condition.during(&lab, &victim, || {
        until("it is evacuated", LIMIT, || {
            Ok(taints(&lab, &victim)?.contains(DEGRADED_TAINT))
        })?;
        let mut failed = 0;
        for _ in 0..20 {
            std::thread::sleep(Duration::from_millis(250));
            // A client that still knows the node's MAC address would need no announcer.
            client.exec(&["ip", "neighbour", "flush", "to", &ADDRESS.to_string()])?;
            failed += usize::from(request(&client, (ADDRESS, 80).into())?.outcome != Outcome::Answered);
        }
        let withdrawn = lab.kubectl(&["get", "nodes", "-l", WITHDRAWN, "-o=name"])?;
        ensure!(
            failed == 0 && withdrawn.is_empty(),
            "{failed} of 20 calls failed; withdrawn: {withdrawn:?}"
        );
        Ok(())
    })?;
    lab.down()
}
