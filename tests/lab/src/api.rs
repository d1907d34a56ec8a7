//! Client of the lab's API server. It has the administrator's rights and runs inside the lab's network.

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _};
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Node, Pod, ServiceAccount};
use kube::api::{ListParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::wait::runtime;

/// Time limit of calls to the API.
const CALL_LIMIT: Duration = Duration::from_secs(10);
/// Validity of a token. No lab runs for longer.
const TOKEN_SECONDS: i64 = 30 * 24 * 3600;

/// A client with its runtime. Both run in the thread that uses them, and so in the network namespace of that
/// thread.
pub struct Cluster {
    runtime: Runtime,
    client: Client,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Cluster")
    }
}

impl Cluster {
    /// Creates a client from this kubeconfig, and reads no other one.
    pub fn new(kubeconfig: &Path) -> Result<Self> {
        let runtime = runtime()?;
        let client = runtime.block_on(async {
            let file = Kubeconfig::read_from(kubeconfig)?;
            let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
            config.connect_timeout = Some(Duration::from_secs(2));
            // The caller's environment may name a proxy. A lab cannot be reached through it.
            config.proxy_url = None;
            anyhow::Ok(Client::try_from(config)?)
        });
        let client = client.with_context(|| format!("kubeconfig {}", kubeconfig.display()))?;
        Ok(Self { runtime, client })
    }

    /// The client, for calls inside [`Cluster::run`].
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Runs calls to the API, for ten seconds at most.
    pub fn run<T, E>(&self, calls: impl Future<Output = Result<T, E>>) -> Result<T>
    where
        E: Into<anyhow::Error>,
    {
        let limited = async { tokio::time::timeout(CALL_LIMIT, calls).await };
        self.runtime
            .block_on(limited)
            .context("the API server did not answer within 10 s")?
            .map_err(Into::into)
    }

    /// Runs calls that need not end, such as watches.
    pub(crate) fn run_without_limit<T>(&self, calls: impl Future<Output = T>) -> T {
        self.runtime.block_on(calls)
    }

    /// Whether the API server reports that it is ready.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let Ok(request) = http::Request::get("/readyz").body(Vec::new()) else {
            return false;
        };
        self.run(self.client.request_text(request)).is_ok()
    }

    /// Whether the controllers have created the service account of the default namespace.
    pub fn has_service_account(&self) -> Result<bool> {
        let api: Api<ServiceAccount> = Api::namespaced(self.client(), "default");
        Ok(self.run(async { api.get_opt("default").await })?.is_some())
    }

    /// Sends one request with this method, path with query, and body. Returns the body of the answer.
    ///
    /// # Errors
    /// Fails for each status except 2xx. The error holds the API server's message.
    pub fn request(&self, method: &str, path: &str, content: &str, body: &Value) -> Result<Value> {
        let answer = self.run(self.client.request_text(request(method, path, content, body)?))?;
        Ok(serde_json::from_str(&answer)?)
    }

    /// Sends many requests, at most `together` at once. Returns the bodies of the answers, in the order of the requests.
    ///
    /// # Errors
    /// Fails at the first status except 2xx, and if all requests together take more than ten seconds.
    pub fn request_all(&self, requests: Vec<http::Request<Vec<u8>>>, together: usize) -> Result<Vec<String>> {
        let answers = requests
            .into_iter()
            .map(|request| self.client.request_text(request));
        self.run(futures::stream::iter(answers).buffered(together).try_collect())
    }

    /// All Nodes, except virtual ones. A bench creates thousands of these, and no lab waits for them.
    pub fn nodes(&self) -> Result<Vec<Node>> {
        let api: Api<Node> = Api::all(self.client());
        let real = ListParams::default().labels("type!=virtual-kubelet");
        Ok(self.run(async { api.list(&real).await })?.items)
    }

    /// All pods of a namespace.
    pub fn pods(&self, namespace: &str) -> Result<Vec<PodState>> {
        let api: Api<Pod> = Api::namespaced(self.client(), namespace);
        let pods = self.run(async { api.list(&ListParams::default()).await })?;
        Ok(pods.items.into_iter().map(PodState::of).collect())
    }

    /// Creates a token of a service account. If a Node is given, the token is bound to it, like a pod's
    /// token: it carries the name of the Node and ends with the Node.
    pub fn token(&self, namespace: &str, account: &str, node: Option<&Node>) -> Result<String> {
        let bound = node.map(|node| BoundObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: node.metadata.name.clone(),
            uid: node.metadata.uid.clone(),
        });
        let spec = TokenRequestSpec {
            audiences: Vec::new(),
            bound_object_ref: bound,
            expiration_seconds: Some(TOKEN_SECONDS),
        };
        let request = TokenRequest {
            spec,
            ..TokenRequest::default()
        };
        let api: Api<ServiceAccount> = Api::namespaced(self.client(), namespace);
        let call = async {
            api.create_subresource::<_, TokenRequest>("token", account, &PostParams::default(), &request)
                .await
        };
        let answer = self
            .run(call)
            .with_context(|| format!("a token for service account {account}"))?;
        Ok(answer.status.context("a TokenRequest without an answer")?.token)
    }
}

/// Creates a request with this method, path with query, type of content, and body.
pub fn request(method: &str, path: &str, content: &str, body: &Value) -> Result<http::Request<Vec<u8>>> {
    let bytes = if body.is_null() {
        Vec::new()
    } else {
        serde_json::to_vec(body)?
    };
    let request = http::Request::builder().method(method).uri(path);
    Ok(request.header("content-type", content).body(bytes)?)
}

/// The part of a pod that labs need.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PodState {
    /// Its UID. Another pod with the same name has another UID.
    pub uid: String,
    /// Its name.
    pub name: String,
    /// Its node, once it has one.
    pub node: Option<String>,
    /// Whether its condition Ready is True.
    pub ready: bool,
    /// Whether it is being deleted, or gone.
    pub leaving: bool,
}

impl PodState {
    /// The state of a pod that still exists.
    #[must_use]
    pub fn of(pod: Pod) -> Self {
        let conditions = pod.status.and_then(|status| status.conditions);
        Self {
            uid: pod.metadata.uid.unwrap_or_default(),
            name: pod.metadata.name.unwrap_or_default(),
            node: pod.spec.and_then(|spec| spec.node_name),
            ready: conditions
                .into_iter()
                .flatten()
                .any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            leaving: pod.metadata.deletion_timestamp.is_some(),
        }
    }
}

/// Whether a Node is Ready. If a boot id is given, the Node must be Ready in that boot.
#[must_use]
pub fn is_ready(node: &Node, boot_id: Option<&str>) -> bool {
    let Some(status) = &node.status else { return false };
    let ready = |conditions: &Vec<k8s_openapi::api::core::v1::NodeCondition>| {
        conditions
            .iter()
            .any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    let boot = status.node_info.as_ref().map(|info| info.boot_id.as_str());
    status.conditions.as_ref().is_some_and(ready) && (boot_id.is_none() || boot_id == boot)
}
