//! Watches the pods and ReplicaSets of a namespace, and writes their [`History`].

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::scope;

use anyhow::{Result, anyhow};
use detector_core::names::HANDED_OVER;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1;
use kube::api::WatchParams;
use kube::{Api, ResourceExt as _};
use tokio::sync::oneshot;

use super::history::{History, Pod, Set, World, time};
use super::workloads::{FIRST_VERSION, Workload};
use crate::api::{Cluster, PodState};
use crate::failover::watcher::follow;
use crate::lab::Lab;
use crate::moment::Moment;

/// A history that is still being written.
#[derive(Debug, Default)]
pub(super) struct Recorder(Mutex<History>);

impl Recorder {
    /// Runs `work` while the watches run.
    pub(super) fn during<T>(lab: &Lab, namespace: &str, work: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let recorder = &Self::default();
        scope(|scope| {
            let (leash, stop) = oneshot::channel::<()>();
            let watches = scope.spawn(move || {
                lab.with_cluster(|cluster| {
                    recorder.watch(cluster, namespace, stop);
                    Ok(())
                })
            });
            let result = work(recorder);
            drop(leash);
            watches
                .join()
                .map_err(|_| anyhow!("the recorder has panicked"))??;
            result
        })
    }

    /// The history so far. The watches wait while the caller holds it.
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The present world.
    pub(super) fn world(&self) -> World {
        self.history().at(time(Moment::now())).clone()
    }

    fn watch(&self, cluster: &Cluster, namespace: &str, stop: oneshot::Receiver<()>) {
        let note_pod = |pod: v1::Pod, is_gone: bool| {
            let name = pod.name_any();
            self.note(|world| match of_pod(pod).filter(|_| !is_gone) {
                Some(pod) => drop(world.pods.insert(name, pod)),
                None => drop(world.pods.remove(&name)),
            });
        };
        let note_set = |set: ReplicaSet, is_gone: bool| {
            self.note(|world| match of_set(&set).filter(|_| !is_gone) {
                Some(found) => _ = world.sets.insert(set.name_any(), found),
                None => _ = world.sets.remove(&set.name_any()),
            });
        };
        cluster.run_without_limit(async {
            tokio::select! {
                () = follow(Api::namespaced(cluster.client(), namespace), WatchParams::default(), note_pod) => {}
                () = follow(Api::namespaced(cluster.client(), namespace), WatchParams::default(), note_set) => {}
                _ = stop => {}
            }
        });
    }

    fn note(&self, change: impl FnOnce(&mut World)) {
        self.history().change(time(Moment::now()), change);
    }
}

/// Returns nothing for a pod that is terminating.
fn of_pod(pod: v1::Pod) -> Option<Pod> {
    let workload = Workload::named(pod.labels().get("app")?)?;
    let set = pod.metadata.generate_name.as_ref()?.strip_suffix('-')?.to_owned();
    let is_running = pod.status.as_ref()?.phase.as_deref() == Some("Running");
    let is_handed_over = pod.annotations().contains_key(HANDED_OVER);
    let state = PodState::of(pod);
    (!state.leaving).then_some(Pod {
        workload,
        set,
        node: state.node,
        is_running,
        is_ready: state.ready,
        is_handed_over,
    })
}

fn of_set(set: &ReplicaSet) -> Option<Set> {
    Some(Set {
        workload: Workload::named(set.labels().get("app")?)?,
        is_first: set.labels().get("version")? == FIRST_VERSION,
        wanted: set.spec.as_ref()?.replicas?.try_into().ok()?,
    })
}
