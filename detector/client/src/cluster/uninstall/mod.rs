//! `detector cluster uninstall`: removes all that agents and stewards have left in a cluster and on its hosts.
//!
//! The order matters. Nothing may write again what was removed, and the hosts are cleaned while pods can still start:
//! stewards, pods and taints, agents, hosts, Nodes, cluster objects, namespace. Each step can be repeated.

pub(super) mod hosts;
mod nodes;
mod objects;

use std::collections::BTreeSet;
use std::process::ExitCode;

use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::api::ClusterApi;
use super::fence::untaint_command;
use super::installation::Component;
use super::{confirm, print, print_error, yes};
use crate::kube::give_back;
use detector_controller::verdicts::PAUSED;
use detector_core::names;
use detector_k8s::http::{MERGE, config_map, patch};
use detector_k8s::view::NodeView;
use detector_support::text::list;
use nodes::{name, opted_out};

pub(super) fn command() -> Command {
    Command::new("uninstall")
        .about("Remove the detector and all its traces from the cluster and its hosts")
        .arg(yes())
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    let all: Vec<NodeView> = api.list(nodes::PATH).await?;
    for node in nodes::fenced(&all) {
        print_error(&format!(
            "{node} is fenced and has not rebooted, so it will keep its taint {}.",
            names::OUT_OF_SERVICE
        ));
    }
    let question = format!(
        "This removes node-failure-detector, its namespace with all objects, its incidents, and its files on {} Nodes. Go on?",
        all.len()
    );
    if !confirm(options, &question)? {
        print_error("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    let opted_out: Vec<&str> = all.iter().filter(|node| opted_out(node)).map(name).collect();
    let question = format!(
        "You have set the annotation {} on {}. Remove it too?",
        names::REMEDIATION,
        list(&opted_out)
    );
    let removes_opt_outs = !opted_out.is_empty() && confirm(options, &question)?;
    let lost: BTreeSet<String> = all
        .iter()
        .filter(|node| !node.is_ready())
        .map(|node| name(node).to_owned())
        .collect();

    let pause = json!({"data": {PAUSED: "uninstall"}});
    api.send::<Value>(&patch(config_map(names::SETTINGS), MERGE, pause))
        .await?;
    if objects::remove_workloads(api, Component::Steward, &lost).await? {
        print("stopped the stewards\n")?;
    }
    for line in give_back::run(api).await? {
        print(&format!("{line}\n"))?;
    }
    let fenced = nodes::remove_taints(api).await?;

    let left = hosts::clean(api, &lost).await?;
    if !left.is_empty() {
        // Now, as a later run does not know these hosts any more.
        print_error(&left);
    }
    // Agents have written to their Nodes until now.
    nodes::remove_records(api, removes_opt_outs).await?;
    // After an interruption before this line, the next run finds the temporary DaemonSet, and does not need the agents'.
    objects::remove_workloads(api, Component::Cleanup, &lost).await?;
    objects::remove_all(api).await?;
    for node in &fenced {
        print_error(&format!(
            "{node} stays out of service, as it may still have old mounts. Reset it without a clean reboot, then run {}",
            untaint_command(node)
        ));
    }
    let taints = if fenced.is_empty() {
        ""
    } else {
        " except the taints of fenced nodes"
    };
    let hosts = if left.is_empty() {
        ""
    } else {
        ", but some hosts are not clean: see above"
    };
    print(&format!("nothing is left in the cluster{taints}{hosts}\n"))?;
    Ok(ExitCode::from(u8::from(!fenced.is_empty() || !left.is_empty())))
}
