//! Connections to the pods of a node that dies, and of one that only stands still.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::names::END_CONNECTIONS_AFTER;
use detector_lab::failover::await_alive;
use detector_lab::failover::callers::{Callers, Route, Task};
use detector_lab::failover::networks::END_AFTER;
use detector_lab::failover::round::heal;
use detector_lab::failover::standstill::stand_still;
use detector_lab::lab::Lab;
use detector_lab::options::{ProxyMode, ProxyOptions};
use detector_lab::wait::until;
use detector_lab::workload::{await_returned_pods, spread_nginx};

use crate::LIMIT;

/// Clients of a dead pod get refusals. A client with an open connection does not wait for its own limit. This is so in both
/// modes of kube-proxy. Both come at the same time, unless the pods ask for a delay.
pub(crate) fn end_with_the_node(lab: &Lab) -> Result<()> {
    for (mode, is_delayed) in [(ProxyMode::Iptables, true), (ProxyMode::Nftables, false)] {
        lab.set_proxy(ProxyOptions {
            mode,
            ..ProxyOptions::default()
        })?;
        end_in_mode(lab, is_delayed).with_context(|| format!("{mode:?}"))?;
    }
    Ok(())
}

/// Sets the annotation of the pods of nginx on this node with `=VALUE`, or removes it with `-`.
fn annotate(lab: &Lab, node: &str, change: &str) -> Result<()> {
    let (on_node, change) = (
        format!("--field-selector=spec.nodeName={node}"),
        format!("{END_CONNECTIONS_AFTER}{change}"),
    );
    lab.kubectl(&[
        "annotate",
        "pods",
        "--overwrite",
        "-l",
        "app=nginx",
        &on_node,
        &change,
    ])
    .map(drop)
}

fn end_in_mode(lab: &Lab, is_delayed: bool) -> Result<()> {
    spread_nginx(lab, LIMIT)?;
    let victim = "node-2";
    annotate(lab, victim, if is_delayed { "=4" } else { "-" })?;
    let callers = Callers::start(lab, victim, &[Task::Connect])?;
    let cut = lab.cut(victim)?.started;
    until("all open connections have ended", LIMIT, || {
        Ok(callers.have_ended())
    })?;
    for calls in callers.stop()?.0 {
        let refused = calls.refused.first().map(|at| at.ms_since(cut));
        let ended = calls.ended.map(|at| at.ms_since(cut));
        eprintln!(
            "{:?}: new connections refused after {refused:.0?} ms, open one ended after {ended:.0?} ms",
            calls.route
        );
        ensure!(!calls.gave_up && ended.is_some(), "{calls:?}");
        // Only a client that calls the pod itself can meet a refusal. A Service leads to living pods.
        let is_direct = matches!(calls.route, Route::Pod(_));
        ensure!(!is_direct || refused.is_some(), "{calls:?}");
        ensure!(
            !is_delayed || (refused < ended && ended > Some(4_000.0)),
            "{calls:?}"
        );
        ensure!(ended < Some(END_AFTER.as_secs_f64() * 1e3), "{calls:?}");
    }
    heal(lab, victim, LIMIT)?;
    await_returned_pods(lab, LIMIT)?;
    await_alive(lab, LIMIT)
}

/// A machine stands still for three seconds. New connections are refused after the first one, and open ones go on if their
/// pods ask for that.
pub(crate) fn survive_a_standstill(lab: &Lab) -> Result<()> {
    // An earlier scenario has paused this node. To stewards that remember it, the node flaps, and its old pods must go.
    lab.restart_stewards()?;
    await_alive(lab, LIMIT)?;
    spread_nginx(lab, LIMIT)?;
    let victim = "node-3";
    annotate(lab, victim, "=10")?;
    let callers = Callers::start(lab, victim, &[Task::Connect])?;
    stand_still(lab, victim, || {
        std::thread::sleep(Duration::from_secs(3));
        Ok(())
    })?;
    await_alive(lab, LIMIT)?;
    for calls in callers.stop()?.0 {
        let is_direct = matches!(calls.route, Route::Pod(_));
        ensure!(
            calls.ended.is_none() && is_direct != calls.refused.is_empty(),
            "{calls:?}"
        );
    }
    annotate(lab, victim, "-")?;
    await_returned_pods(lab, LIMIT)
}
