//! IO: reads what an incident reports besides the steward's own records: the pods and Leases of the host, the
//! replacements, and what Kubernetes does by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::mpsc;

use super::TIMEOUT;
use super::pod_view::WatchedPodView;
use crate::clock;
use crate::kube::client::Servers;
use crate::kube::watch::{WatchEvent, WatchTarget, follow};
use detector_controller::node_incident::{
    Finding, HostState, KubernetesState, LabelSelector, OwnerState, PodChange, Query,
};
use detector_k8s::call::{Call, build_request};
use detector_k8s::http::{self, Http};
use detector_k8s::objects::lease;
use detector_k8s::read::Read;
use detector_k8s::scope::Scope;
use detector_k8s::view::{LeaseView, NodeView, Page, milliseconds};

/// Answers a query. None: it has failed, and the log says why.
pub(super) async fn read(servers: &Servers, query: Query) -> Option<Finding> {
    match query {
        Query::Kubernetes(node) => {
            let object = get(servers, &read_node(&node)).await?;
            let pods = get(servers, &list_pods(&node)).await?;
            let now_ms = servers.correct_clock(clock::wall()).ms;
            Some(Finding::Kubernetes(kubernetes_state(&object, &pods, now_ms)))
        }
        Query::Host { node, with_leases } => read_host(servers, &node, with_leases).await.map(Finding::Host),
        Query::Owners(names) => {
            let mut owners = Vec::new();
            for name in names {
                let Some(owner) = read_owner(servers, &name).await else {
                    break;
                };
                owners.push((name, owner));
            }
            Some(Finding::Owners(owners))
        }
    }
}

fn read_node(node: &str) -> Http {
    http::get(http::node_path(node))
}

fn list_pods(node: &str) -> Http {
    build_request(
        &Call::Read(Read::PodsOn {
            node: node.to_owned(),
        }),
        "",
    )
}

/// Reads an object or a list. An object that does not exist has no fields.
async fn get<T: DeserializeOwned>(servers: &Servers, request: &Http) -> Option<T> {
    let reply = servers.pick(0).send_within(request, TIMEOUT).await;
    let object = reply.and_then(|reply| match reply.code {
        200 => serde_json::from_slice(&reply.body).map_err(|error| error.to_string()),
        404 => serde_json::from_str("{}").map_err(|error| error.to_string()),
        code => Err(format!("status {code}")),
    });
    let log = |reason: &String| {
        tracing::warn!(
            path = request.path,
            reason,
            "a read for a NodeIncident failed; the object may stay incomplete"
        );
    };
    object.inspect_err(log).ok()
}

async fn read_host(servers: &Servers, node: &str, with_leases: bool) -> Option<HostState> {
    let pods: Page<WatchedPodView> = get(servers, &list_pods(node)).await?;
    let mut host = HostState {
        pods: pods.items.iter().map(WatchedPodView::pod).collect(),
        ..HostState::default()
    };
    if with_leases {
        // The API server answers from its cache, also while etcd elects a new leader.
        let list = http::get(format!("{}&resourceVersion=0", lease::LIST_PATH));
        let node = read_node(node);
        let (node, list) = tokio::join!(
            get::<NodeView>(servers, &node),
            get::<Page<LeaseView>>(servers, &list)
        );
        host.hostname = node.and_then(|node| node.node(&Scope::default()).hostname);
        host.leases = list.map(|list| list.items.iter().map(LeaseView::lease).collect());
    }
    Some(host)
}

async fn read_owner(servers: &Servers, name: &str) -> Option<OwnerState> {
    let (namespace, name) = name.split_once('/')?;
    let call = Call::Read(Read::ReplicaSet {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    });
    let set: Value = get(servers, &build_request(&call, "")).await?;
    let replicas = set
        .pointer("/spec/replicas")
        .and_then(Value::as_u64)
        .unwrap_or_default();
    let conditions = set.pointer("/status/conditions").and_then(Value::as_array);
    let mut conditions = conditions.into_iter().flatten();
    let failure = conditions.find(|condition| {
        condition["type"] == "ReplicaFailure"
            && condition["status"] == "True"
            && condition["reason"] == "FailedCreate"
    });
    Some(OwnerState {
        replicas: usize::try_from(replicas).unwrap_or(usize::MAX),
        failure: failure
            .and_then(|failure| failure["message"].as_str())
            .map(str::to_owned),
    })
}

/// Sends each change of the selected pods as a message, until the receiver is closed.
pub(super) async fn watch_pods<T: Send>(
    servers: Arc<Servers>,
    selector: LabelSelector,
    sender: mpsc::Sender<T>,
    message: impl Fn(PodChange) -> T + Send + Sync,
) {
    // The pod's view accepts only labels in which nothing but the slash needs an escape.
    let values: Vec<&str> = selector.values.iter().map(String::as_str).collect();
    let target = WatchTarget {
        path: String::from("/api/v1/pods"),
        selectors: format!(
            "labelSelector={}%20in%20({})",
            selector.key.replace('/', "%2F"),
            values.join("%2C")
        ),
        known: None,
    };
    let sender = &sender;
    follow(servers, target, |event: WatchEvent<WatchedPodView>| {
        let change = match event {
            WatchEvent::All(pods) => Some(PodChange::All(
                selector.clone(),
                pods.iter().map(WatchedPodView::pod).collect(),
            )),
            WatchEvent::Applied(pod) => Some(PodChange::Applied(pod.pod())),
            WatchEvent::Gone(pod) => Some(PodChange::Gone(pod.pod())),
            WatchEvent::Restored | WatchEvent::Complete(_) => None,
        };
        let message = change.map(&message);
        async move {
            match message {
                Some(message) => sender.send(message).await.is_ok(),
                None => true,
            }
        }
    })
    .await;
}

/// Reads a Node and the list of its pods.
fn kubernetes_state(node: &Value, pods: &Value, read_at_ms: u64) -> KubernetesState {
    let text =
        |object: &Value, pointer: &str| object.pointer(pointer).and_then(Value::as_str).map(str::to_owned);
    let conditions = node.pointer("/status/conditions").and_then(Value::as_array);
    let mut conditions = conditions.into_iter().flatten();
    let ready = conditions.find(|condition| condition["type"] == "Ready" && condition["status"] != "True");
    let not_ready_at_ms = ready.and_then(|ready| milliseconds(&text(ready, "/lastTransitionTime")?));
    let mut states = BTreeMap::new();
    for pod in pods["items"].as_array().into_iter().flatten() {
        let (Some(namespace), Some(name)) = (text(pod, "/metadata/namespace"), text(pod, "/metadata/name"))
        else {
            continue;
        };
        // Kubernetes stores when the grace period ends.
        let grace = pod
            .pointer("/metadata/deletionGracePeriodSeconds")
            .and_then(Value::as_u64);
        let ends_at = text(pod, "/metadata/deletionTimestamp").and_then(|time| milliseconds(&time));
        let evicted_at = ends_at.map(|at| at.saturating_sub(grace.unwrap_or_default() * 1_000));
        states.insert(format!("{namespace}/{name}"), evicted_at);
    }
    KubernetesState {
        not_ready_at_ms,
        pods: states,
        read_at_ms,
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kube::fake_api::{FakeApiServer, Scenario};

    #[test]
    fn eviction_is_the_start_of_the_grace_period() {
        let node = json!({"status": {"conditions": [
            {"type": "Reachable", "status": "False", "lastTransitionTime": "1970-01-01T00:00:01Z"},
            {"type": "Ready", "status": "Unknown", "lastTransitionTime": "1970-01-01T00:00:45Z"},
        ]}});
        let pods = json!({"items": [
            {"metadata": {"namespace": "shop", "name": "a", "deletionTimestamp": "1970-01-01T00:06:15Z", "deletionGracePeriodSeconds": 30}},
            {"metadata": {"namespace": "shop", "name": "b"}},
        ]});
        let state = kubernetes_state(&node, &pods, 400_000);
        assert_eq!(state.not_ready_at_ms, Some(45_000));
        let wanted = [("shop/a".to_owned(), Some(345_000)), ("shop/b".to_owned(), None)];
        assert_eq!(state.pods, BTreeMap::from(wanted));
    }

    #[test]
    fn ready_node_without_pods_has_no_reaction() {
        let node = json!({"status": {"conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "1970-01-01T00:00:45Z"}]}});
        let state = kubernetes_state(&node, &json!({}), 7);
        assert_eq!((state.not_ready_at_ms, state.pods.len()), (None, 0));
    }

    #[tokio::test]
    async fn replica_set_says_why_it_creates_no_pod_and_a_deleted_one_wants_none() {
        let set = json!({"spec": {"replicas": 3}, "status": {"conditions": [
            {"type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": "exceeded quota"},
        ]}});
        let answers = [
            (200, set.to_string()),
            (404, "gone".to_owned()),
            (403, String::new()),
        ];
        let server =
            FakeApiServer::start(answers.map(|(code, body)| Scenario::Answer(code, body)).into()).await;
        let names = ["shop/a", "shop/b", "shop/c", "shop/d"].map(str::to_owned);
        let blocked = OwnerState {
            replicas: 3,
            failure: Some("exceeded quota".to_owned()),
        };
        let owners = vec![
            ("shop/a".to_owned(), blocked),
            ("shop/b".to_owned(), OwnerState::default()),
        ];
        assert_eq!(
            read(&server.servers, Query::Owners(names.into())).await,
            Some(Finding::Owners(owners))
        );
        assert_eq!(server.requests().len(), 3, "a failure ends the round");
    }

    #[tokio::test]
    async fn pods_of_the_host_count_without_the_right_to_list_leases() {
        let pods = json!({"items": [{"metadata": {"namespace": "shop", "name": "a"}}]});
        let answers = vec![
            Scenario::Answer(200, pods.to_string()),
            Scenario::Answer(403, String::new()),
        ];
        let server = FakeApiServer::start(answers).await;
        let host = read_host(&server.servers, "n1", true).await.unwrap();
        assert_eq!((host.pods.len(), host.leases), (1, None));
    }
}
