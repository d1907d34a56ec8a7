//! Clusters that differ from the usual one: global IPv6 addresses of pods, and the ports of OpenShift.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::failover::callers::{Route, Task};
use detector_lab::failover::gate::host;
use detector_lab::failover::networks::{END_AFTER, cut_under_calls};
use detector_lab::failover::sickness::{Sickness, diagnoses};
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::netns::Namespace;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::topology::{POD_SUBNET_V6, Stack};
use detector_lab::workload::{NGINX_PODS, deploy_nginx};
use serde_json::Value;

use crate::evacuation::await_elsewhere;
use crate::{LIMIT, detector, up};

const VICTIM: &str = "node-2";

/// An agent looks for its pods every ten seconds, and its pings follow a second later.
const LEARNING: Duration = Duration::from_secs(12);

/// A lab with nginx, and with the chart in mode `enforce`.
fn start(stack: Stack, values: &[&str]) -> Result<Lab> {
    let values = values.iter().copied().chain(["mode=enforce"]);
    let lab = up(&Options {
        stack,
        detector: Some(DetectorOptions {
            chart: Some(values.map(str::to_owned).collect()),
            ..DetectorOptions::new(&detector(), "lan", "enforce")
        }),
        ..Options::unique("platforms")
    })?;
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    Ok(lab)
}

/// A field of the finding of `check` about the addresses of the pods.
fn pod_addresses(lab: &Lab, field: &str) -> Result<String> {
    // Its exit code is 1 if it has found a problem.
    let output = lab
        .kubectl_command()?
        .args(["detector", "check", "--output=json"])
        .output()?;
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout)?;
    let finding = findings
        .iter()
        .find(|finding| finding["check"] == "pod addresses");
    let text = finding.and_then(|finding| finding.get(field)?.as_str());
    Ok(text.context("no finding about pod addresses")?.to_owned())
}

/// Cuts a node. New connections to each address of its pods must be rejected, open ones must end, and the pods must be replaced.
/// Returns for each called address whether it is IPv6.
fn cut(lab: &Lab) -> Result<Vec<bool>> {
    let death = cut_under_calls(lab, VICTIM, Duration::ZERO)?;
    let mut are_v6 = Vec::new();
    for calls in &death.calls {
        let (task, route) = (calls.task, calls.route);
        let ended = calls.ended.map(|at| at.ms_since(death.cut.started));
        ensure!(!calls.gave_up, "{task:?} {route:?}: the open connection hung");
        ensure!(
            ended >= Some(death.verdict) && ended < Some(END_AFTER.as_secs_f64() * 1e3),
            "{task:?} {route:?}: ended after {ended:?} ms"
        );
        if let (Task::Connect, Route::Pod(address)) = (task, route) {
            let rejected = calls.first_refused_ms(death.cut.started);
            let rejected =
                rejected.with_context(|| format!("no new connection to {address} was rejected"))?;
            eprintln!(
                "{address}: verdict after {:.0} ms, rejected after {rejected:.0} ms",
                death.verdict
            );
            are_v6.push(address.is_ipv6());
        }
    }
    assert_eq!(death.false_verdicts, 0);
    await_elsewhere(lab, "nginx-", NGINX_PODS, VICTIM)?;
    are_v6.sort_unstable();
    are_v6.dedup();
    Ok(are_v6)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn connections_end_with_only_ipv6() -> Result<()> {
    let lab = start(Stack::V6, &[])?;
    assert_eq!(
        pod_addresses(&lab, "found")?,
        "global; agents and stewards learn their ranges, except on nodes without pods of their own"
    );
    std::thread::sleep(LEARNING);
    assert_eq!(cut(&lab)?, [true]);
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn connections_end_in_both_families_of_a_dual_stack() -> Result<()> {
    let lab = start(Stack::Dual, &[&format!("options.pod-ranges={{{POD_SUBNET_V6}}}")])?;
    assert_eq!(cut(&lab)?, [false, true]);
    lab.down()
}

/// The stewards alone cannot make an agent reject a global address.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn check_prints_the_range_that_agents_need_too() -> Result<()> {
    let lab = start(
        Stack::V6,
        &[
            &format!("steward.options.pod-ranges={POD_SUBNET_V6}"),
            "agent.options.pod-ranges=192.0.2.0/24",
        ],
    )?;
    let fix = pod_addresses(&lab, "cure")?;
    ensure!(
        fix.contains(&format!("options.pod-ranges={{{POD_SUBNET_V6}}}")),
        "{fix}"
    );
    let death = cut_under_calls(&lab, VICTIM, Duration::ZERO)?;
    ensure!(death.end_ordered.is_some(), "the stewards have sent no list");
    for calls in &death.calls {
        ensure!(
            calls.gave_up && calls.first_refused_ms(death.cut.started).is_none(),
            "{calls:?}"
        );
    }
    await_elsewhere(&lab, "nginx-", NGINX_PODS, VICTIM)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn node_that_forwards_no_ipv6_loses_its_pods() -> Result<()> {
    let lab = start(Stack::V6, &["options.evacuate=pods"])?;
    std::thread::sleep(LEARNING);
    Sickness::Pods.settle();
    let began = Moment::now();
    Namespace::of_process(host(&lab, VICTIM)?.init)?.sysctl("net.ipv6.conf.all.forwarding", "0")?;
    await_elsewhere(&lab, "nginx-", NGINX_PODS, VICTIM)?;
    let found = diagnoses(&lab, began)?;
    let is_right = |(cause, evidence): &(&str, String)| *cause == "pods" && evidence.starts_with(VICTIM);
    ensure!(!found.is_empty() && found.iter().all(is_right), "{found:?}");
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn death_is_found_on_the_ports_for_openshift() -> Result<()> {
    let lab = start(
        Stack::V4,
        &["options.port=9273", "steward.options.steward-port=9274"],
    )?;
    assert_eq!(cut(&lab)?, [false]);
    lab.down()
}
