//! The hook that `helm uninstall` runs first. It undoes what agents and stewards have done, and leaves the objects of the
//! release to Helm. It succeeds even if something stays, because the release could otherwise not be removed.
#![expect(clippy::disallowed_methods, reason = "an IO file: the hook has a time limit")]

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::Value;

use super::{hosts, nodes, objects, undo};
use crate::read::api::ClusterApi;
use crate::terminal::{pause, print, print_error};
use detector_core::names;
use detector_support::text::failure;

/// Helm waits for five minutes, in which the pod must start too.
const LIMIT: Duration = Duration::from_secs(210);

/// Pause after an error. Each step can be repeated.
const RETRY: Duration = Duration::from_secs(2);

pub(super) async fn run(api: &ClusterApi) -> anyhow::Result<ExitCode> {
    let mut lost = BTreeSet::new();
    let tries = async {
        while let Err(error) = clean(api, &mut lost).await {
            print_error(&failure(error.as_ref()));
            pause(RETRY).await;
        }
    };
    if tokio::time::timeout(LIMIT, tries).await.is_err() {
        let dirty = hosts::unfinished(api, &lost).await.unwrap_or_default();
        print_error(&format!(
            "{dirty}\nthe time is up; `kubectl detector uninstall` does the rest"
        ));
    }
    Ok(ExitCode::SUCCESS)
}

async fn clean(api: &ClusterApi, lost: &mut BTreeSet<String>) -> anyhow::Result<()> {
    let path = format!("/apis/batch/v1/namespaces/{}/jobs/uninstall", names::NAMESPACE);
    if !api.get(&path).await?.is_some_and(|job| is_from_helm(&job)) {
        return print("nothing was changed, because it was not Helm that started this Job\n");
    }
    lost.extend(nodes::lost(&api.list(nodes::PATH).await?));
    undo(api, lost, false).await?;
    objects::remove_config_maps(api).await
}

/// Helm creates the Job only for an uninstall, under the name of the program that embeds it. kubectl creates it along with all
/// other objects, if they were rendered with `--dry-run=server`.
fn is_from_helm(job: &Value) -> bool {
    let entries = job.pointer("/metadata/managedFields").and_then(Value::as_array);
    let mut managers = entries
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.get("manager")?.as_str());
    !managers.any(|manager| manager.starts_with("kubectl"))
}
