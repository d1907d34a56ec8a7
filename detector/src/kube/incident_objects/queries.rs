//! IO: reads what an incident reports besides the steward's own records: the pods and Leases of the host, the
//! replacements, and what Kubernetes does by itself.

use std::sync::Arc;

use tokio::sync::{Mutex, mpsc};

use super::TIMEOUT;
use crate::kube::client::Servers;
use crate::kube::watch::{WatchEvent, WatchTarget, follow};
use detector_controller::cache::Cache;
use detector_controller::node_incident::{LabelSelector, PodChange};
use detector_k8s::call::Call;
use detector_k8s::http;
use detector_k8s::read::Read;
use detector_k8s::reply::{self, Outcome, TryResult};
use detector_k8s::scope::Scope;
use detector_k8s::view::PodView;

/// Sends each read once, in turn. A failure ends the round, and the log says why.
pub(super) async fn read(servers: &Servers, reads: Vec<Read>) -> Cache {
    let mut answers = Cache::default();
    for read in reads {
        let (request, call) = (http::get(read.path()), Call::Read(read.clone()));
        let sent = servers.pick(0).send_within(&request, TIMEOUT).await;
        let reason = match sent.map(|sent| reply::read(&call, sent.code, &sent.body, &Scope::default())) {
            Ok(TryResult::Final(outcome @ (Outcome::Done(_) | Outcome::Missing))) => {
                answers.insert(read, outcome);
                continue;
            }
            Ok(TryResult::Final(outcome)) => outcome.describe(),
            Ok(TryResult::Again(reason)) => reason,
            Err(error) => error.to_string(),
        };
        tracing::warn!(
            path = request.path,
            reason,
            "a read for a NodeIncident failed; the object may stay incomplete"
        );
        break;
    }
    answers
}

/// Sends each change of the selected pods as a message, until the receiver is closed.
pub(super) async fn watch_pods<T: Send>(
    servers: Arc<Servers>,
    selector: LabelSelector,
    list_lock: Arc<Mutex<()>>,
    sender: mpsc::Sender<T>,
    message: impl Fn(PodChange) -> T + Send + Sync,
) {
    // The reporter chooses only labels in which nothing but the slash needs an escape.
    let values: Vec<&str> = selector.values.iter().map(String::as_str).collect();
    let target = WatchTarget {
        path: String::from("/api/v1/pods"),
        selectors: format!(
            "labelSelector={}%20in%20({})",
            selector.key.replace('/', "%2F"),
            values.join("%2C")
        ),
        list_lock,
        ..WatchTarget::default()
    };
    let sender = &sender;
    follow(servers, target, |event: WatchEvent<PodView>| {
        let change = match event {
            WatchEvent::All(pods) => Some(PodChange::All(
                selector.clone(),
                pods.iter().map(PodView::pod).collect(),
            )),
            WatchEvent::Applied(pod) => Some(PodChange::Applied(Box::new(pod.pod()))),
            WatchEvent::Gone(pod) => Some(PodChange::Gone(Box::new(pod.pod()))),
            WatchEvent::Restored | WatchEvent::Running(_) | WatchEvent::Complete(_) => None,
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kube::fake_api::{FakeApiServer, Scenario};
    use detector_k8s::objects::ReplicaSet;
    use detector_k8s::read::Answer;

    #[tokio::test]
    async fn replica_set_says_why_it_creates_no_pod_and_a_deleted_one_is_no_failure() {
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
        let reads = ["a", "b", "c", "d"].map(|name| Read::ReplicaSet {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
        });
        let blocked = Outcome::Done(Answer::ReplicaSet(ReplicaSet {
            replicas: 3,
            create_failure: Some("exceeded quota".to_owned()),
            ..ReplicaSet::default()
        }));
        let answers = read(&server.servers, reads.to_vec()).await;
        assert_eq!(
            reads.each_ref().map(|read| answers.last(read)),
            [Some(&blocked), Some(&Outcome::Missing), None, None]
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
        let answers = read(&server.servers, vec![Read::pods_on("n1"), Read::CachedLeases]).await;
        let pods = answers.last(&Read::pods_on("n1"));
        assert!(
            matches!(pods, Some(Outcome::Done(Answer::Pods(pods))) if pods.len() == 1),
            "{pods:?}"
        );
        assert_eq!(answers.last(&Read::CachedLeases), None);
        let requests = server.requests();
        assert!(
            requests
                .last()
                .is_some_and(|list| list.ends_with("&resourceVersion=0")),
            "{requests:?}"
        );
    }
}
