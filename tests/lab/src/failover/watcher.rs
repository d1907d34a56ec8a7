//! Records changes of Nodes, EndpointSlices and pods as a watch of the API delivers them. Each has the time
//! of its arrival, as Kubernetes' own times have whole seconds.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{WatchEvent, WatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config, Resource};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::api::PodState;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::wait::runtime;

/// Delay before an ended watch is started again.
const AGAIN: Duration = Duration::from_millis(100);

/// A change that a watch delivered.
#[derive(Debug, Clone, PartialEq)]
pub struct Change {
    /// Time at which the watch delivered it.
    pub at: Moment,
    /// The changed object, after the change.
    pub object: ObjectState,
}

/// The part of an object that is needed here.
#[derive(Debug, Clone, PartialEq)]
pub enum ObjectState {
    /// A Node.
    Node {
        /// Its name.
        name: String,
        /// The keys of its taints.
        taints: Vec<String>,
        /// Whether its condition Ready is True.
        ready: bool,
    },
    /// An EndpointSlice of the watched Service.
    Slice {
        /// Its name.
        name: String,
        /// Number of ready endpoints on each node.
        ready: BTreeMap<String, usize>,
    },
    /// A pod of the watched workload.
    Pod(PodState),
}

/// What a watcher follows.
enum Subject {
    /// All Nodes, and pods and slices of the namespace. The text follows the name of the label in both selectors.
    Apps(String),
    /// The pods of all other namespaces.
    OtherPods,
}

/// A thread that watches the API until it is stopped or dropped.
#[derive(Debug)]
pub struct Watcher {
    changes: Arc<Mutex<Vec<Change>>>,
    /// The thread ends when this is dropped.
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<()>>,
}

impl Watcher {
    /// Starts to watch all Nodes, and in `default` the pods with the label `app=…` and the slices of the
    /// Service of that name.
    pub fn start(lab: &Lab, app: &str) -> Result<Self> {
        Self::in_namespace(lab, "default", app)
    }

    /// The same for the pods and slices of another namespace.
    pub fn in_namespace(lab: &Lab, namespace: &'static str, app: &str) -> Result<Self> {
        Self::selecting(lab, namespace, Subject::Apps(format!("={app}")))
    }

    /// The same for all Services of a namespace, and its pods with any label `app`.
    pub(crate) fn of_all_apps(lab: &Lab, namespace: &'static str) -> Result<Self> {
        Self::selecting(lab, namespace, Subject::Apps(String::new()))
    }

    /// Starts to watch only pods: those of all namespaces but this one.
    pub(crate) fn of_other_pods(lab: &Lab, namespace: &'static str) -> Result<Self> {
        Self::selecting(lab, namespace, Subject::OtherPods)
    }

    fn selecting(lab: &Lab, namespace: &'static str, subject: Subject) -> Result<Self> {
        let changes = Arc::default();
        let (stop, stopped) = oneshot::channel();
        let hub = lab.hub()?;
        let kubeconfig = lab.layout().kubeconfig("admin");
        let to = Arc::clone(&changes);
        let thread = std::thread::spawn(move || watch(&hub, kubeconfig, namespace, &subject, &to, stopped));
        Ok(Self {
            changes,
            stop,
            thread,
        })
    }

    /// Returns all changes so far.
    #[must_use]
    pub fn changes(&self) -> Vec<Change> {
        self.changes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Stops the watcher and returns all changes.
    pub fn stop(self) -> Result<Vec<Change>> {
        drop(self.stop);
        self.thread
            .join()
            .map_err(|_| anyhow!("the watcher's thread panicked"))??;
        Ok(std::mem::take(
            &mut *self.changes.lock().unwrap_or_else(PoisonError::into_inner),
        ))
    }
}

fn watch(
    hub: &Namespace,
    kubeconfig: PathBuf,
    namespace: &str,
    subject: &Subject,
    changes: &Mutex<Vec<Change>>,
    stopped: oneshot::Receiver<()>,
) -> Result<()> {
    hub.enter(|| {
        runtime()?.block_on(async {
            let file = Kubeconfig::read_from(kubeconfig)?;
            let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
            config.proxy_url = None;
            let client = Client::try_from(config)?;
            let all = WatchParams::default();
            let note = |object| {
                let at = Moment::now();
                changes.lock().unwrap_or_else(PoisonError::into_inner).push(Change { at, object });
            };
            let Subject::Apps(condition) = subject else {
                let others = all.fields(&format!("metadata.namespace!={namespace}"));
                tokio::select! {
                    () = follow(Api::<Pod>::all(client), others, |pod, gone| note(of_pod(pod, gone))) => {}
                    _ = stopped => {}
                }
                return Ok(());
            };
            let pods = all.clone().labels(&format!("app{condition}"));
            let slices = all.clone().labels(&format!("kubernetes.io/service-name{condition}"));
            tokio::select! {
                () = follow(Api::<Node>::all(client.clone()), all, |node, _| note(of_node(&node))) => {}
                () = follow(Api::<Pod>::namespaced(client.clone(), namespace), pods, |pod, gone| note(of_pod(pod, gone))) => {}
                () = follow(Api::<EndpointSlice>::namespaced(client, namespace), slices, |slice, gone| note(of_slice(slice, gone))) => {}
                _ = stopped => {}
            }
            anyhow::Ok(())
        })
    })?
}

/// Watches one kind of objects. An ended watch is started again. Each watch first delivers all objects that
/// exist. `note` also learns whether the object is gone.
pub(crate) async fn follow<K>(api: Api<K>, parameters: WatchParams, note: impl Fn(K, bool))
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug,
{
    loop {
        if let Ok(events) = api.watch(&parameters, "0").await {
            let mut events = std::pin::pin!(events);
            while let Ok(Some(event)) = events.try_next().await {
                match event {
                    WatchEvent::Added(object) | WatchEvent::Modified(object) => note(object, false),
                    WatchEvent::Deleted(object) => note(object, true),
                    WatchEvent::Bookmark(_) | WatchEvent::Error(_) => {}
                }
            }
        }
        tokio::time::sleep(AGAIN).await;
    }
}

fn of_node(node: &Node) -> ObjectState {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    ObjectState::Node {
        name: node.metadata.name.clone().unwrap_or_default(),
        taints: taints
            .into_iter()
            .flatten()
            .map(|taint| taint.key.clone())
            .collect(),
        ready: crate::api::is_ready(node, None),
    }
}

fn of_slice(slice: EndpointSlice, gone: bool) -> ObjectState {
    let mut ready = BTreeMap::new();
    for endpoint in slice.endpoints.iter().filter(|_| !gone) {
        let is_ready = endpoint
            .conditions
            .as_ref()
            .and_then(|conditions| conditions.ready);
        if is_ready != Some(false) {
            *ready
                .entry(endpoint.node_name.clone().unwrap_or_default())
                .or_insert(0) += 1;
        }
    }
    ObjectState::Slice {
        name: slice.metadata.name.unwrap_or_default(),
        ready,
    }
}

fn of_pod(pod: Pod, gone: bool) -> ObjectState {
    let pod = PodState::of(pod);
    ObjectState::Pod(PodState {
        ready: pod.ready && !gone,
        leaving: pod.leaving || gone,
        ..pod
    })
}
