//! IO: the watches of a steward. Each watch has a task, which sends all changes to the steward's loop.
#![expect(clippy::disallowed_methods, reason = "an IO file: watches are tasks")]

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::kube::client::Servers;
use crate::kube::incident_objects::IncidentAnswer;
use crate::kube::steward::progress::RosterPart;
use crate::kube::view::{
    ConfigMapView, MANAGED_BY, NodeView, Object, PodView, SLICE_CONTROLLER, SliceView, WebhooksView,
};
use crate::kube::watch::{WatchEvent, WatchTarget, follow};
use detector_core::names;
use detector_core::remediation::api::ApiEvent;
use detector_core::remediation::api::objects::Pod;
use detector_core::remediation::api::webhook::Phase;

/// News for the steward's loop: a change that a watch has shown, or the end of a write.
pub(in crate::kube) enum WatchUpdate {
    Node(Box<NodeView>),
    NodeGone(String),
    /// The list of Nodes is complete.
    Synced,
    /// All changes of this part of the roster up to this version were shown.
    KnownAt(RosterPart, u64),
    Api(ApiEvent),
    Map(&'static str, Option<ConfigMapView>),
    /// A write of this ConfigMap ended. The flag says whether it succeeded.
    Published(&'static str, bool),
    /// A request about a `NodeIncident` ended.
    Incident(IncidentAnswer),
}

/// The API server was restored from a backup. Each watch notices it by itself.
const RESTORED: WatchUpdate = WatchUpdate::Api(ApiEvent::Restored);

/// Starts one task for each watch.
pub(super) fn watch_all(servers: &Arc<Servers>, seen: &mpsc::Sender<WatchUpdate>) -> Vec<JoinHandle<()>> {
    let nodes = WatchTarget {
        path: String::from("/api/v1/nodes"),
        selectors: String::new(),
        known: None,
    };
    let slices = WatchTarget {
        path: String::from("/apis/discovery.k8s.io/v1/endpointslices"),
        selectors: format!(
            "labelSelector={}%3D{SLICE_CONTROLLER}",
            MANAGED_BY.replace('/', "%2F")
        ),
        known: None,
    };
    let handed_over = WatchTarget {
        path: String::from("/api/v1/pods"),
        selectors: format!("labelSelector={}", names::HANDED_OVER.replace('/', "%2F")),
        known: None,
    };
    let mut tasks = Vec::new();
    let mut known = BTreeSet::new();
    let sender = seen.clone();
    tasks.push(tokio::spawn(follow(Arc::clone(servers), nodes, move |change| {
        let events = node_events(change, &mut known);
        send_all(sender.clone(), events)
    })));
    let mut known = BTreeSet::new();
    let sender = seen.clone();
    tasks.push(tokio::spawn(follow(Arc::clone(servers), slices, move |change| {
        let events = slice_events(change, &mut known);
        send_all(sender.clone(), events)
    })));
    let mut known = BTreeSet::new();
    let sender = seen.clone();
    tasks.push(tokio::spawn(follow(
        Arc::clone(servers),
        handed_over,
        move |change| {
            let events = pod_events(change, &mut known);
            send_all(sender.clone(), events)
        },
    )));
    for phase in [Phase::Mutating, Phase::Validating] {
        let target = WatchTarget {
            path: format!("/apis/admissionregistration.k8s.io/v1/{}", phase.resource()),
            selectors: String::new(),
            known: None,
        };
        let (sender, mut known) = (seen.clone(), BTreeSet::new());
        tasks.push(tokio::spawn(follow(Arc::clone(servers), target, move |change| {
            send_all(sender.clone(), webhook_events(phase, change, &mut known))
        })));
    }
    let maps = [names::LEDGER, names::SETTINGS, names::STEWARDS];
    for name in maps.into_iter().chain(names::ROSTER_SHARDS) {
        let sender = seen.clone();
        tasks.push(tokio::spawn(follow(
            Arc::clone(servers),
            WatchTarget::config_map(name),
            move |change| {
                let update = match change {
                    WatchEvent::Restored => Some(RESTORED),
                    WatchEvent::Complete(version) if name == names::STEWARDS => {
                        Some(WatchUpdate::KnownAt(RosterPart::Stewards, version))
                    }
                    WatchEvent::Complete(_) => None,
                    WatchEvent::All(maps) => Some(WatchUpdate::Map(name, maps.into_iter().next())),
                    WatchEvent::Applied(map) => Some(WatchUpdate::Map(name, Some(map))),
                    WatchEvent::Gone(_) => Some(WatchUpdate::Map(name, None)),
                };
                send_all(sender.clone(), update.into_iter().collect())
            },
        )));
    }
    tasks
}

async fn send_all(sender: mpsc::Sender<WatchUpdate>, events: Vec<WatchUpdate>) -> bool {
    for event in events {
        if sender.send(event).await.is_err() {
            return false;
        }
    }
    true
}

/// Turns a change of Nodes into news for the steward. `known` has the UIDs of all Nodes so far. A Node that
/// is missing in a new list was deleted.
fn node_events(change: WatchEvent<NodeView>, known: &mut BTreeSet<String>) -> Vec<WatchUpdate> {
    match change {
        WatchEvent::Restored => vec![RESTORED],
        WatchEvent::Complete(version) => vec![WatchUpdate::KnownAt(RosterPart::Nodes, version)],
        WatchEvent::All(nodes) => {
            let now: BTreeSet<String> = nodes.iter().map(|node| node.metadata.uid.clone()).collect();
            let gone = known.difference(&now).cloned().map(WatchUpdate::NodeGone);
            let mut events: Vec<WatchUpdate> = gone.collect();
            events.extend(nodes.into_iter().map(|node| WatchUpdate::Node(Box::new(node))));
            events.push(WatchUpdate::Synced);
            *known = now;
            events
        }
        WatchEvent::Applied(node) => {
            known.insert(node.metadata.uid.clone());
            vec![WatchUpdate::Node(Box::new(node))]
        }
        WatchEvent::Gone(node) => {
            known.remove(&node.metadata.uid);
            vec![WatchUpdate::NodeGone(node.metadata.uid)]
        }
    }
}

/// The same as [`node_events`], for EndpointSlices. `known` has their namespaces and names.
fn slice_events(change: WatchEvent<SliceView>, known: &mut BTreeSet<(String, String)>) -> Vec<WatchUpdate> {
    let key = |slice: &SliceView| (slice.meta().namespace.clone(), slice.meta().name.clone());
    let gone = |(namespace, name)| WatchUpdate::Api(ApiEvent::SliceGone { namespace, name });
    match change {
        WatchEvent::Restored => vec![RESTORED],
        WatchEvent::Complete(_) => vec![],
        WatchEvent::All(slices) => {
            let now: BTreeSet<_> = slices.iter().map(key).collect();
            let mut events: Vec<WatchUpdate> = known.difference(&now).cloned().map(gone).collect();
            events.extend(
                slices
                    .iter()
                    .map(|slice| WatchUpdate::Api(ApiEvent::Slice(slice.slice()))),
            );
            *known = now;
            events
        }
        WatchEvent::Applied(slice) => {
            known.insert(key(&slice));
            vec![WatchUpdate::Api(ApiEvent::Slice(slice.slice()))]
        }
        WatchEvent::Gone(slice) => {
            known.remove(&key(&slice));
            vec![gone(key(&slice))]
        }
    }
}

/// The same as [`node_events`], for pods that were handed over. `known` has their nodes and UIDs.
fn pod_events(change: WatchEvent<PodView>, known: &mut BTreeSet<(String, String)>) -> Vec<WatchUpdate> {
    let key = |pod: &Pod| (pod.node.clone(), pod.id.uid.clone());
    let gone = |(node, uid)| WatchUpdate::Api(ApiEvent::HandedOverPodGone { node, uid });
    match change {
        WatchEvent::Restored => vec![RESTORED],
        WatchEvent::Complete(_) => vec![],
        WatchEvent::All(pods) => {
            let pods: Vec<Pod> = pods.iter().map(PodView::pod).collect();
            let now: BTreeSet<_> = pods.iter().map(key).collect();
            let mut events: Vec<WatchUpdate> = known.difference(&now).cloned().map(gone).collect();
            events.extend(
                pods.into_iter()
                    .map(|pod| WatchUpdate::Api(ApiEvent::HandedOverPod(Box::new(pod)))),
            );
            *known = now;
            events
        }
        WatchEvent::Applied(pod) => {
            let pod = pod.pod();
            known.insert(key(&pod));
            vec![WatchUpdate::Api(ApiEvent::HandedOverPod(Box::new(pod)))]
        }
        WatchEvent::Gone(pod) => {
            let key = key(&pod.pod());
            known.remove(&key);
            vec![gone(key)]
        }
    }
}

/// The same as [`node_events`], for the configurations of webhooks. `known` has their names.
fn webhook_events(
    phase: Phase,
    change: WatchEvent<WebhooksView>,
    known: &mut BTreeSet<String>,
) -> Vec<WatchUpdate> {
    let event = |name, webhooks| {
        WatchUpdate::Api(ApiEvent::Webhooks {
            phase,
            name,
            webhooks,
        })
    };
    match change {
        WatchEvent::Restored => vec![RESTORED],
        WatchEvent::Complete(_) => vec![],
        WatchEvent::All(all) => {
            let now: BTreeSet<_> = all.iter().map(|view| view.metadata.name.clone()).collect();
            let gone = known.difference(&now).map(|name| event(name.clone(), Vec::new()));
            let events = gone
                .chain(
                    all.into_iter()
                        .map(|view| event(view.metadata.name, view.webhooks)),
                )
                .collect();
            *known = now;
            events
        }
        WatchEvent::Applied(view) => {
            known.insert(view.metadata.name.clone());
            vec![event(view.metadata.name, view.webhooks)]
        }
        WatchEvent::Gone(view) => {
            known.remove(&view.metadata.name);
            vec![event(view.metadata.name, Vec::new())]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(uid: &str) -> NodeView {
        let mut view = NodeView::default();
        view.metadata.uid = uid.into();
        view
    }

    fn words(events: Vec<WatchUpdate>) -> Vec<String> {
        let word = |seen| match seen {
            WatchUpdate::Node(node) => format!("node {}", node.metadata.uid),
            WatchUpdate::NodeGone(uid) => format!("gone {uid}"),
            WatchUpdate::Synced => String::from("synced"),
            WatchUpdate::KnownAt(part, version) => format!("{part:?} known at {version}"),
            WatchUpdate::Api(event) => format!("{event:?}"),
            WatchUpdate::Map(name, _) | WatchUpdate::Published(name, _) => name.to_owned(),
            WatchUpdate::Incident(_) => String::from("incident"),
        };
        events.into_iter().map(word).collect()
    }

    #[test]
    fn pod_is_gone_when_it_has_lost_its_label() {
        let pod = |uid: &str| {
            let json = format!("{{\"metadata\":{{\"uid\":\"{uid}\"}},\"spec\":{{\"nodeName\":\"n\"}}}}");
            serde_json::from_str::<PodView>(&json).unwrap_or_default()
        };
        let mut known = BTreeSet::new();
        let mut gone = |change| {
            let words = words(pod_events(change, &mut known));
            words
                .into_iter()
                .filter(|word| word.contains("Gone"))
                .collect::<Vec<_>>()
        };
        let a = "HandedOverPodGone { node: \"n\", uid: \"a\" }";
        let b = "HandedOverPodGone { node: \"n\", uid: \"b\" }";
        assert!(gone(WatchEvent::All(vec![pod("a")])).is_empty());
        assert!(gone(WatchEvent::Applied(pod("b"))).is_empty());
        assert_eq!(gone(WatchEvent::Gone(pod("a"))), [a]);
        assert_eq!(gone(WatchEvent::All(vec![])), [b]);
    }

    #[test]
    fn node_is_gone_when_it_is_missing_in_a_new_list() {
        let mut known = BTreeSet::new();
        let mut show = |change| words(node_events(change, &mut known));
        assert_eq!(
            show(WatchEvent::All(vec![node("a"), node("b")])),
            ["node a", "node b", "synced"]
        );
        assert_eq!(show(WatchEvent::Applied(node("c"))), ["node c"]);
        assert_eq!(show(WatchEvent::Gone(node("a"))), ["gone a"]);
        assert_eq!(
            show(WatchEvent::All(vec![node("c"), node("d")])),
            ["gone b", "node c", "node d", "synced"]
        );
    }
}
