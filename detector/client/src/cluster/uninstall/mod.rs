//! `detector cluster uninstall`: removes all that agents and stewards have left in a cluster and on its hosts.
//!
//! The order matters. Nothing may write again what was removed, and the hosts are cleaned while pods can still start:
//! stewards, pods and taints, agents, hosts, Nodes, cluster objects, namespace. Each step can be repeated.

mod hook;
pub(super) mod hosts;
mod nodes;
mod objects;

use std::collections::BTreeSet;
use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches, Command};
use serde_json::{Value, json};

use super::fence::untaint_command;
use super::give_back;
use crate::read::api::ClusterApi;
use crate::read::installation::Component;
use crate::terminal::{confirm, print, print_error, yes};
use detector_controller::verdicts::PAUSED;
use detector_core::names;
use detector_k8s::http::{MERGE, config_map, patch};
use detector_k8s::view::NodeView;
use detector_support::text::list;
use nodes::{name, opted_out};

/// The flag with which the chart's hook runs this command.
const HOOK: &str = "helm-hook";

pub(super) fn command() -> Command {
    Command::new("uninstall")
        .about("Remove the detector and all its traces from the cluster and its hosts")
        .arg(yes())
        .arg(Arg::new(HOOK).long(HOOK).action(ArgAction::SetTrue).hide(true))
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    if options.get_flag(HOOK) {
        return hook::run(api).await;
    }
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
    let Left { fenced, has_hosts } = undo(api, &mut nodes::lost(&all), removes_opt_outs).await?;
    objects::remove_all(api).await?;
    let taints = if fenced.is_empty() {
        ""
    } else {
        " except the taints of fenced nodes"
    };
    let hosts = if has_hosts {
        ", but some hosts are not clean: see above"
    } else {
        ""
    };
    print(&format!("nothing is left in the cluster{taints}{hosts}\n"))?;
    Ok(ExitCode::from(u8::from(!fenced.is_empty() || has_hosts)))
}

/// What could not be undone. It has been printed.
struct Left {
    /// The Nodes that stay out of service.
    fenced: Vec<String>,
    /// Whether some hosts are not clean.
    has_hosts: bool,
}

/// Ends stewards and agents, and removes their traces from pods, Nodes and hosts. `lost` are the Nodes without a kubelet.
async fn undo(api: &ClusterApi, lost: &mut BTreeSet<String>, removes_opt_outs: bool) -> anyhow::Result<Left> {
    let pause = json!({"data": {PAUSED: "uninstall"}});
    api.send::<Value>(&patch(config_map(names::SETTINGS), MERGE, pause))
        .await?;
    if objects::remove_workloads(api, Component::Steward, lost).await? {
        print("stopped the stewards\n")?;
    }
    for line in give_back::run(api).await? {
        print(&format!("{line}\n"))?;
    }
    let fenced = nodes::remove_taints(api).await?;

    let dirty = hosts::clean(api, lost).await?;
    if !dirty.is_empty() {
        // Now, as a later run does not know these hosts any more.
        print_error(&dirty);
    }
    // Agents have written to their Nodes until now.
    nodes::remove_records(api, removes_opt_outs).await?;
    // After an interruption before this line, the next run finds the temporary DaemonSet, and does not need the agents'.
    objects::remove_workloads(api, Component::Cleanup, lost).await?;
    for node in &fenced {
        print_error(&format!(
            "{node} stays out of service, as it may still have old mounts. Reset it without a clean reboot, then run {}",
            untaint_command(node)
        ));
    }
    let has_hosts = !dirty.is_empty();
    Ok(Left { fenced, has_hosts })
}
