//! IO: `give-back` returns all handed-over pods to their ReplicaSets. Afterwards, nothing depends on stewards any more.

use std::process::ExitCode;

use clap::Command;

use crate::read::installation::handed_over_path;
use crate::terminal::print;
use detector_k8s::call::{Call, build_request};
use detector_k8s::change::PodChange;
use detector_k8s::http;
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::view::{Page, PodView};
use detector_support::operator::OperatorApi;

/// The help text of `detector give-back` and of `kubectl detector give-back`.
pub const ABOUT: &str = "Give all handed-over pods back to their ReplicaSets, also those of nodes that are still dead. Use it while no steward runs.";

pub(super) fn command() -> Command {
    Command::new("give-back").about(ABOUT)
}

pub(super) async fn show(api: &impl OperatorApi) -> anyhow::Result<ExitCode> {
    print(&format!("{}\n", text(&run(api).await?)))?;
    Ok(ExitCode::SUCCESS)
}

/// What both commands print, from the lines of [`run`].
#[must_use]
pub fn text(lines: &[String]) -> String {
    if lines.is_empty() {
        "no pod is handed over".to_owned()
    } else {
        lines.join("\n")
    }
}

/// Gives the pods back. Returns one line for each pod.
///
/// # Errors
/// The pods cannot be listed, or some could not be given back.
pub async fn run(api: &impl OperatorApi) -> anyhow::Result<Vec<String>> {
    let reply = api.exchange(&http::get(handed_over_path())).await;
    let reply = reply.map_err(|reason| anyhow::anyhow!("cannot list the pods: {reason}"))?;
    anyhow::ensure!(reply.code == 200, "cannot list the pods: status {}", reply.code);
    let pods: Page<PodView> = serde_json::from_slice(&reply.body)?;
    let (mut lines, mut failures) = (Vec::new(), Vec::new());
    for pod in pods.items.iter().map(PodView::pod) {
        let Some(change) = PodChange::undo(&pod) else {
            continue;
        };
        let call = Call::ChangePod {
            pod: pod.id.clone(),
            resource_version: pod.resource_version,
            change,
        };
        let result = match api.exchange(&build_request(&call, "")).await {
            Ok(reply) => reply::read(&call, reply.code, &reply.body, &Scope::default()),
            Err(error) => TryResult::Again(error.to_string()),
        };
        match result {
            TryResult::Final(Outcome::Done(_)) => lines.push(format!("{}: given back", pod.id)),
            TryResult::Final(Outcome::Missing) => lines.push(format!("{}: does not exist any more", pod.id)),
            TryResult::Final(outcome) => failures.push(format!("{}: {}", pod.id, outcome.describe())),
            TryResult::Again(reason) => failures.push(format!("{}: {reason}", pod.id)),
        }
    }
    anyhow::ensure!(
        failures.is_empty(),
        "{} pods given back; run this command again for the others:\n{}",
        lines.len(),
        failures.join("\n")
    );
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::answers::Answers;
    use detector_core::names;
    use serde_json::json;

    /// A list with one pod that was handed over, and one that has returned and is kept.
    fn pods() -> String {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-1", "uid": "set"});
        let handover = json!({"owner": owner, "boot": "0000000000000001", "incident": "0000000000000002"});
        json!({"items": [
            {"metadata": {"name": "a", "namespace": "shop", "annotations": {names::HANDED_OVER: handover.to_string()},
                "ownerReferences": [{"kind": "Deployment", "uid": "web", "controller": true}]}},
            {"metadata": {"name": "b", "namespace": "shop", "annotations": {names::DELETION_COST: names::KEEP_COST}}},
            {"metadata": {"name": "label-of-somebody-else", "namespace": "shop"}},
        ]})
        .to_string()
    }

    #[tokio::test]
    async fn all_pods_are_given_back() {
        let done = (200, "{}".into());
        let server = Answers::new(vec![(200, pods()), done]);
        let lines = run(&server).await;
        assert_eq!(
            lines.unwrap_or_default(),
            ["shop/a: given back", "shop/b: given back"]
        );
        assert_eq!(
            server.requests(),
            [
                "GET /api/v1/pods?labelSelector=node-failure-detector.io%2Fhanded-over",
                "PATCH /api/v1/namespaces/shop/pods/a",
                "PATCH /api/v1/namespaces/shop/pods/b",
            ]
        );
    }

    #[tokio::test]
    async fn refused_pod_is_named_in_the_error() {
        let refused = (403, "{\"message\":\"no\"}".into());
        let server = Answers::new(vec![(200, pods()), refused]);
        let error = run(&server).await.map_err(|error| error.to_string());
        let error = error.err().unwrap_or_default();
        assert!(error.contains("shop/a: refused: 403 no"), "{error}");
    }
}
