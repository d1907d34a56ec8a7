//! IO: reads the pods of the affected nodes, and their ReplicaSets. Each list has a selector and comes from the API server's
//! cache, and a healthy cluster costs one request.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::de::DeserializeOwned;

use super::seen::Seen;
use super::{Impact, handovers, nodes, workloads};
use crate::read::api::ClusterApi;
use crate::read::incident_list::IncidentList;
use crate::read::installation::handed_over_path;
use crate::tell::taints::Situation;
use crate::terminal::pause;
use detector_k8s::http::node_path;
use detector_k8s::objects::{Pod, TEMPLATE_HASH};
use detector_k8s::read::Read;
use detector_k8s::view::{NodeView, PodView, ReplicaSetView};

/// Number of nodes whose pods are looked at. Each costs one request.
const MAX_NODES: usize = 50;

/// Number of ReplicaSets in one selector. Only so many are asked why their pods do not run.
const HASHES: usize = 100;

/// Number of requests in flight.
const PARALLEL: usize = 10;

/// An overdue pod counts only if it still is one after this time. Stewards need up to 3 s for a return, and an incident may
/// not have the latest death or return yet.
const SECOND_LOOK: Duration = Duration::from_secs(4);

/// Reads and judges. This only adds to an answer, so a failure becomes a note.
pub(crate) async fn read(api: &ClusterApi, situation: &Situation<'_>) -> Impact {
    let first = look(api, situation).await;
    if first.overdue().is_none() {
        return first;
    }
    pause(SECOND_LOOK).await;
    look(api, situation).await
}

async fn look(api: &ClusterApi, situation: &Situation<'_>) -> Impact {
    let mut seen = Seen::default();
    let labelled = pods(api, [handed_over_path()]).await;
    let listed = labelled.map(|pods| seen.handed_over = pods);
    (seen.handed_over).retain(|pod| pod.handover.is_some() && !pod.terminating && !pod.finished);
    seen.others
        .extend(seen.handed_over.iter().map(|pod| pod.node.clone()));
    let mut unread = None;
    if !seen.others.is_empty() || !nodes::failed(&seen, situation).is_empty() {
        // Without incidents, only times and the reasons of pods that stay are missing.
        let list = IncidentList::from_cluster(api).await.unwrap_or_default();
        unread = list.remark(&list.incidents).lines().last().map(str::to_owned);
        let reports = list.incidents.into_iter().map(|incident| incident.report);
        seen.incidents = reports.map(|one| (one.node.clone(), one)).collect();
    }
    seen.failed = nodes::failed(&seen, situation);
    seen.others = &seen.others - &seen.failed;
    let result = match listed {
        Ok(()) => read_objects(api, &mut seen).await,
        Err(error) => Err(error),
    };
    let names = seen.failed.iter().chain(&seen.others);
    let mut impact = Impact {
        affected_nodes: names
            .map(|name| nodes::describe(name, &seen, situation))
            .collect(),
        ..Impact::default()
    };
    if let Err(error) = result {
        let cause = error.root_cause();
        impact.unchecked = vec![format!("workloads and handed-over pods are not checked: {cause}")];
        return impact;
    }
    impact.handed_over = handovers::judge(&seen, &impact.affected_nodes, situation.now_ms);
    impact.workloads = workloads::count(&seen, &impact, situation);
    let count = impact.affected_nodes.len();
    let note = format!("the pods of only {MAX_NODES} of these {count} nodes are counted");
    impact.unchecked.extend((count > MAX_NODES).then_some(note));
    impact.unchecked.extend(unread);
    impact
}

async fn read_objects(api: &ClusterApi, seen: &mut Seen) -> anyhow::Result<()> {
    // Only a node that has not failed can have an overdue pod, so the others come first.
    let names = Vec::from_iter(seen.others.iter().chain(&seen.failed).take(MAX_NODES));
    seen.handed_over.retain(|pod| names.contains(&&pod.node));
    let (failed, others): (Vec<_>, Vec<_>) = names.iter().partition(|name| seen.failed.contains(**name));
    let nodes = stream::iter(others).map(async |name: &&String| api.get(&node_path(name)).await);
    let (nodes, mut lost): (Vec<Option<NodeView>>, _) = tokio::try_join!(
        nodes.buffered(PARALLEL).try_collect(),
        pods(api, failed.iter().map(|name| Read::pods_on(name).path())),
    )?;
    lost.retain(|pod| pod.handover.is_none() && !pod.finished);
    (seen.nodes, seen.lost) = (nodes.into_iter().flatten().collect(), lost);

    let old = || seen.handed_over.iter().chain(&seen.lost);
    let sets = lists(api, by_hash("/apis/apps/v1/replicasets", old())).await?;
    let sets = sets.iter().map(ReplicaSetView::replica_set);
    seen.sets = sets.map(|set| (set.uid.clone(), set)).collect();
    let short = old().filter(|pod| seen.set_of(pod).is_some_and(|set| set.ready < set.replicas));
    let mut new = pods(api, by_hash("/api/v1/pods", short).into_iter().take(1)).await?;
    new.retain(|pod| !pod.ready && !pod.terminating && !pod.finished);
    new.retain(|pod| pod.handover.is_none() && !seen.failed.contains(&pod.node));
    seen.unready = new;
    Ok(())
}

/// The paths that select the objects with the template hashes of these pods.
fn by_hash<'a>(path: &str, pods: impl Iterator<Item = &'a Pod>) -> Vec<String> {
    let hashes = Vec::from_iter(BTreeSet::from_iter(pods.filter_map(Pod::template_hash)));
    let select = |hashes: &[&str]| {
        let selector = format!("{TEMPLATE_HASH} in ({})", hashes.join(","));
        let encoded = String::from_iter(form_urlencoded::byte_serialize(selector.as_bytes()));
        format!("{path}?labelSelector={encoded}")
    };
    hashes.chunks(HASHES).map(select).collect()
}

async fn pods(api: &ClusterApi, paths: impl IntoIterator<Item = String>) -> anyhow::Result<Vec<Pod>> {
    Ok(lists(api, paths).await?.iter().map(PodView::pod).collect())
}

async fn lists<T: DeserializeOwned>(
    api: &ClusterApi,
    paths: impl IntoIterator<Item = String>,
) -> anyhow::Result<Vec<T>> {
    let lists =
        stream::iter(paths).map(async |path| api.list_once(&format!("{path}&resourceVersion=0")).await);
    lists.buffered(PARALLEL).try_concat().await
}
