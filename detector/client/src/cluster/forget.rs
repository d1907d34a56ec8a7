//! `detector cluster forget`: removes the pauses from which a node has learned its `move-after`.

use std::process::ExitCode;

use anyhow::ensure;
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};

use crate::read::api::{ClusterApi, has_code};
use crate::tell::story::duration;
use crate::terminal::print;
use detector_core::move_after::{KEY, Pauses};
use detector_core::names;
use detector_k8s::http::{MERGE, config_map, node_path, patch};
use detector_k8s::view::{ConfigMapView, NodeView};

/// Number of tries while stewards change the ConfigMap too.
const TRIES: usize = 10;

pub(super) fn command() -> Command {
    Command::new("forget")
        .about("Forget the pauses that a node has survived, so that its pods move as early as before")
        .arg(
            Arg::new("node")
                .value_name("NODE")
                .required(true)
                .help("Name of the Node"),
        )
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    let node = options.get_one::<String>("node").cloned().unwrap_or_default();
    let mut result = forget(api, &node).await;
    for _ in 1..TRIES {
        if result.as_ref().is_err_and(|error| has_code(error, 409)) {
            result = forget(api, &node).await;
        }
    }
    print(&result?)?;
    Ok(ExitCode::SUCCESS)
}

async fn forget(api: &ClusterApi, node: &str) -> anyhow::Result<String> {
    let path = config_map(names::SILENCES);
    let map: ConfigMapView = api.get(&path).await?.unwrap_or_default();
    let mut pauses = Pauses::decode(&map.data).unwrap_or_default();
    let longest_ms = u64::try_from(pauses.longest(node).as_millis())?;
    if longest_ms == 0 {
        ensure!(
            api.get::<NodeView>(&node_path(node)).await?.is_some(),
            "there is no Node {node:?}; `kubectl get nodes` lists the names"
        );
        return Ok(format!("the stewards know no pause of {node}\n"));
    }
    pauses.forget(node);
    let body = json!({"metadata": {"resourceVersion": map.metadata.resource_version}, "data": {KEY: pauses.encode()}});
    api.send::<Value>(&patch(path, MERGE, body)).await?;
    Ok(format!(
        "the pauses of {node} are forgotten; the longest lasted {}\n",
        duration(longest_ms)
    ))
}
