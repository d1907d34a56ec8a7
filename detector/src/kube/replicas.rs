//! IO: fits the number of stewards to a cluster with one or two nodes.
//!
//! Each steward needs a node of its own, and a manifest cannot count the nodes. A steward without a node would stay Pending, and
//! would stop each rollout. A node that is dead or drained still counts, so that its steward returns with it.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::kube::client::Server;
use crate::kube::error::{RequestError, accepted};
use detector_core::names::NAMESPACE;
use detector_k8s::http::{self, Http, MERGE};

/// The replicas in the manifests.
const USUAL: usize = 3;

const TIMEOUT: Duration = Duration::from_secs(2);

fn path() -> String {
    format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments/steward")
}

/// Whether the Deployment may have the wrong size. A cluster with enough nodes and stewards needs no request.
pub(super) const fn may_differ(nodes: usize, stewards: usize) -> bool {
    nodes > 0 && (nodes < USUAL || stewards < USUAL)
}

/// The write that gives the Deployment its size. An operator who has set none or more than three keeps that number.
fn scale(deployment: &Value, nodes: usize) -> Option<Http> {
    let replicas = usize::try_from(deployment.pointer("/spec/replicas")?.as_u64()?).ok()?;
    let (wanted, version) = (nodes.min(USUAL), deployment.pointer("/metadata/resourceVersion")?);
    let body = json!({"metadata": {"resourceVersion": version}, "spec": {"replicas": wanted}});
    ((1..=USUAL).contains(&replicas) && replicas != wanted)
        .then(|| http::patch(path() + "/scale", MERGE, body))
}

/// Reads the Deployment, and scales it if necessary. After a failure, the next status of the steward causes another try.
pub(super) async fn fit(server: Arc<Server>, nodes: usize) {
    let fitted = async {
        let read = http::get(path());
        let body = accepted(&read, server.send_within(&read, TIMEOUT).await?)?;
        if let Some(write) = scale(&serde_json::from_slice(&body)?, nodes) {
            accepted(&write, server.send_within(&write, TIMEOUT).await?)?;
            tracing::info!(nodes, "scaled the stewards to one for each node, up to three");
        }
        Ok::<_, RequestError>(())
    };
    if let Err(error) = fitted.await {
        tracing::warn!(%error, "cannot fit the number of stewards to the nodes; trying again later");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_gets_a_steward_up_to_three_unless_an_operator_has_chosen_none_or_more() {
        for (replicas, nodes, wanted) in [
            (3, 2, Some(2)),
            (3, 1, Some(1)),
            (1, 2, Some(2)),
            (2, 50, Some(3)),
            (2, 2, None),
            (3, 50, None),
            (0, 2, None),
            (5, 50, None),
        ] {
            let deployment = json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": replicas}});
            assert_eq!(
                scale(&deployment, nodes).map(|write| write.body),
                wanted.map(
                    |wanted| json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": wanted}})
                ),
                "{replicas} for {nodes} nodes"
            );
        }
    }

    #[test]
    fn deployment_is_read_only_while_nodes_or_stewards_are_few() {
        let cases = [(0, 1), (2, 2), (2, 3), (50, 2), (3, 3)];
        assert_eq!(
            cases.map(|(nodes, stewards)| may_differ(nodes, stewards)),
            [false, true, true, true, false]
        );
    }
}
