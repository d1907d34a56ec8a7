//! IO: the watches of a steward. Each watch has a task, which sends all changes to the steward's loop.
#![expect(clippy::disallowed_methods, reason = "an IO file: watches are tasks")]

use std::collections::BTreeSet;
use std::mem::replace;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::kube::client::Servers;
use crate::kube::incident_objects::IncidentAnswer;
use crate::kube::steward::progress::RosterPart;
use crate::kube::watch::{WatchEvent, WatchTarget, follow_with, witness};
use detector_controller::api::{ApiEvent, Watch};
use detector_core::limit::Priority;
use detector_core::names;
use detector_k8s::objects::Routing;
use detector_k8s::objects::lease::NODE_LEASES;
use detector_k8s::objects::webhook::{Phase, ServiceName};
use detector_k8s::view::{
    ConfigMapView, MANAGED_BY, NamespaceView, NodeView, Object, PodView, PriorityClassView, SLICE_CONTROLLER,
    ServiceView, SliceView, WebhooksView,
};

/// News for the steward's loop: a change that a watch has shown, or the end of a write.
pub(super) enum WatchUpdate {
    Node(Box<NodeView>),
    NodeGone(String),
    Namespace(Box<NamespaceView>),
    /// The list of Nodes is complete.
    Synced,
    /// All changes of this part of the roster up to this version were shown.
    KnownAt(RosterPart, u64),
    /// etcd was restored, and one more watch must list its objects again.
    Restored,
    /// One of these has done so.
    Relisted,
    Api(ApiEvent),
    Map(&'static str, Option<ConfigMapView>),
    /// A write of this ConfigMap ended. The flag says whether it succeeded.
    Published(&'static str, bool),
    /// A request about a `NodeIncident` ended.
    Incident(IncidentAnswer),
}

const fn watching(watch: Watch, is_running: bool) -> WatchUpdate {
    WatchUpdate::Api(ApiEvent::Watching { watch, is_running })
}

/// A kind of object of which the steward knows all. A known object that is missing in a new list was deleted.
trait Mirrored: Object + DeserializeOwned + Send + 'static {
    /// What must be remembered to report the end of an object.
    type Key: Ord + Clone + Send;
    /// What tells the watches of one type apart.
    type Kind: Copy + Send + 'static;

    /// Its name, if the remediation must know whether the watch runs.
    const WATCH: Option<Watch> = None;

    fn key(&self) -> Self::Key;
    fn applied(self, kind: Self::Kind) -> WatchUpdate;
    fn gone(key: Self::Key, kind: Self::Kind) -> WatchUpdate;

    /// The news that follows a whole list.
    fn listed() -> Option<WatchUpdate> {
        None
    }

    /// The news that all changes up to this version were shown.
    fn known_at(_version: u64) -> Option<WatchUpdate> {
        None
    }
}

/// The running watches of a steward, and the channels that they share.
struct Watches<'a> {
    servers: &'a Arc<Servers>,
    seen: &'a mpsc::Sender<WatchUpdate>,
    restores: watch::Sender<()>,
    tasks: Vec<JoinHandle<()>>,
}

impl Watches<'_> {
    /// Starts a watch. It is urgent, because watches show the pause switch and the hosts that say they live.
    fn start<T: Object + DeserializeOwned + Send + 'static>(
        &mut self,
        target: WatchTarget,
        mut updates: impl FnMut(WatchEvent<T>) -> Vec<WatchUpdate> + Send + 'static,
    ) {
        let (sender, restores, mut is_sound) = (self.seen.clone(), self.restores.clone(), true);
        let sink = move |change: WatchEvent<T>| {
            let soundness = match change {
                WatchEvent::Restored => replace(&mut is_sound, false).then_some(WatchUpdate::Restored),
                WatchEvent::All(_) => (!replace(&mut is_sound, true)).then_some(WatchUpdate::Relisted),
                _ => None,
            };
            let mut updates = updates(change);
            updates.extend(soundness);
            send_all(sender.clone(), updates)
        };
        let (servers, target) = (Arc::clone(self.servers), WatchTarget { restores, ..target });
        self.tasks
            .push(tokio::spawn(follow_with(Priority::Urgent, servers, target, sink)));
    }

    /// Starts the watch of a kind of object.
    fn mirror<T: Mirrored>(&mut self, kind: T::Kind, path: &str, label: Option<&str>) {
        let selector =
            |label: &str| format!("labelSelector={}", label.replace('/', "%2F").replace('=', "%3D"));
        let target = WatchTarget {
            path: path.to_owned(),
            selectors: label.map(selector).unwrap_or_default(),
            ..WatchTarget::default()
        };
        let mut known = BTreeSet::new();
        self.start(target, move |change| updates::<T>(kind, change, &mut known));
    }

    fn config_map(&mut self, name: &'static str) {
        let shard = names::ROSTER_SHARDS.iter().position(|shard| *shard == name);
        let part = shard
            .map(RosterPart::Shard)
            .or((name == names::STEWARDS).then_some(RosterPart::Stewards));
        self.start(WatchTarget::config_map(name), move |change| {
            Vec::from_iter(match change {
                WatchEvent::Complete(version) => part.map(|part| WatchUpdate::KnownAt(part, version)),
                WatchEvent::Running(is_running) if name == names::SETTINGS => {
                    Some(watching(Watch::Settings, is_running))
                }
                change => state(change).map(|map| WatchUpdate::Map(name, map)),
            })
        });
    }
}

/// Starts one task for each watch.
pub(super) fn watch_all(
    servers: &Arc<Servers>,
    seen: &mpsc::Sender<WatchUpdate>,
    own_node: &str,
    redraws: bool,
) -> Vec<JoinHandle<()>> {
    let mut watches = Watches {
        servers,
        seen,
        restores: watch::Sender::default(),
        tasks: Vec::new(),
    };
    let managed = format!("{MANAGED_BY}={SLICE_CONTROLLER}");
    watches.mirror::<NodeView>((), "/api/v1/nodes", None);
    watches.mirror::<ServiceView>((), "/api/v1/services", None);
    watches.mirror::<SliceView>((), "/apis/discovery.k8s.io/v1/endpointslices", Some(&managed));
    watches.mirror::<PodView>((), "/api/v1/pods", Some(names::HANDED_OVER));
    watches.mirror::<PriorityClassView>((), "/apis/scheduling.k8s.io/v1/priorityclasses", None);
    if redraws {
        watches.mirror::<NamespaceView>((), "/api/v1/namespaces", None);
    }
    for phase in [Phase::Mutating, Phase::Validating] {
        let path = format!("/apis/admissionregistration.k8s.io/v1/{}", phase.resource());
        watches.mirror::<WebhooksView>(phase, &path, None);
    }
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    watches.start(WatchTarget::named(slices.to_owned(), "kubernetes"), |change| {
        Vec::from_iter(state(change).map(api_servers).map(WatchUpdate::Api))
    });
    let maps = [names::LEDGER, names::SETTINGS, names::SILENCES, names::STEWARDS];
    for name in maps.into_iter().chain(names::ROSTER_SHARDS) {
        watches.config_map(name);
    }
    let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{NODE_LEASES}/leases");
    for target in [
        WatchTarget::named(leases, own_node),
        WatchTarget::config_map(names::SETTINGS),
    ] {
        let restores = watches.restores.clone();
        let witness = witness(Arc::clone(servers), WatchTarget { restores, ..target });
        watches.tasks.push(tokio::spawn(witness));
    }
    watches.tasks
}

/// The new state of the only object of a watch, if this change has one.
#[expect(clippy::option_option, reason = "the object may not exist")]
fn state<T>(change: WatchEvent<T>) -> Option<Option<T>> {
    match change {
        WatchEvent::All(all) => Some(all.into_iter().next()),
        WatchEvent::Applied(object) => Some(Some(object)),
        WatchEvent::Gone(_) => Some(None),
        WatchEvent::Restored | WatchEvent::Running(_) | WatchEvent::Complete(_) => None,
    }
}

fn api_servers(slice: Option<SliceView>) -> ApiEvent {
    ApiEvent::ApiServers(
        slice
            .into_iter()
            .flat_map(|slice| slice.sockets())
            .map(Into::into)
            .collect(),
    )
}

async fn send_all(sender: mpsc::Sender<WatchUpdate>, events: Vec<WatchUpdate>) -> bool {
    for event in events {
        if sender.send(event).await.is_err() {
            return false;
        }
    }
    true
}

/// Turns a change into news for the steward. `known` has the keys of all objects so far.
fn updates<T: Mirrored>(
    kind: T::Kind,
    change: WatchEvent<T>,
    known: &mut BTreeSet<T::Key>,
) -> Vec<WatchUpdate> {
    match change {
        WatchEvent::Restored => Vec::new(),
        WatchEvent::Running(is_running) => Vec::from_iter(T::WATCH.map(|watch| watching(watch, is_running))),
        WatchEvent::Complete(version) => T::known_at(version).into_iter().collect(),
        WatchEvent::All(all) => {
            let before = replace(known, all.iter().map(T::key).collect());
            let gone = before.difference(known).map(|key| T::gone(key.clone(), kind));
            let applied = all.into_iter().map(|object| object.applied(kind));
            gone.chain(applied).chain(T::listed()).collect()
        }
        WatchEvent::Applied(object) => {
            known.insert(object.key());
            vec![object.applied(kind)]
        }
        WatchEvent::Gone(object) => {
            known.remove(&object.key());
            vec![T::gone(object.key(), kind)]
        }
    }
}

impl Mirrored for NodeView {
    type Key = String;
    type Kind = ();

    const WATCH: Option<Watch> = Some(Watch::Nodes);

    fn key(&self) -> String {
        self.metadata.uid.clone()
    }

    fn applied(self, (): ()) -> WatchUpdate {
        WatchUpdate::Node(Box::new(self))
    }

    fn gone(uid: String, (): ()) -> WatchUpdate {
        WatchUpdate::NodeGone(uid)
    }

    fn listed() -> Option<WatchUpdate> {
        Some(WatchUpdate::Synced)
    }

    fn known_at(version: u64) -> Option<WatchUpdate> {
        Some(WatchUpdate::KnownAt(RosterPart::Nodes, version))
    }
}

impl Mirrored for NamespaceView {
    type Key = String;
    type Kind = ();

    const WATCH: Option<Watch> = Some(Watch::Namespaces);

    fn key(&self) -> String {
        self.metadata.name.clone()
    }

    fn applied(self, (): ()) -> WatchUpdate {
        WatchUpdate::Namespace(Box::new(self))
    }

    fn gone(name: String, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::Namespace { name, is_open: false })
    }
}

impl Mirrored for ServiceView {
    type Key = ServiceName;
    type Kind = ();

    fn key(&self) -> ServiceName {
        ServiceName {
            namespace: self.metadata.namespace.clone(),
            name: self.metadata.name.clone(),
        }
    }

    fn applied(self, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::Service {
            name: self.key(),
            routing: self.routing(),
        })
    }

    fn gone(name: ServiceName, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::Service {
            name,
            routing: Routing::default(),
        })
    }
}

impl Mirrored for SliceView {
    type Key = (String, String);
    type Kind = ();

    const WATCH: Option<Watch> = Some(Watch::Slices);

    fn key(&self) -> Self::Key {
        (self.metadata.namespace.clone(), self.metadata.name.clone())
    }

    fn applied(self, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::Slice(self.slice()))
    }

    fn gone((namespace, name): Self::Key, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::SliceGone { namespace, name })
    }
}

impl Mirrored for PodView {
    type Key = (String, String);
    type Kind = ();

    fn key(&self) -> Self::Key {
        let pod = self.pod();
        (pod.node, pod.id.uid)
    }

    fn applied(self, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::HandedOverPod(Box::new(self.pod())))
    }

    fn gone((node, uid): Self::Key, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::HandedOverPodGone { node, uid })
    }
}

impl Mirrored for PriorityClassView {
    type Key = String;
    type Kind = ();

    fn key(&self) -> String {
        self.metadata.name.clone()
    }

    fn applied(self, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::PriorityClass(self.metadata.name, Some(self.value)))
    }

    fn gone(name: String, (): ()) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::PriorityClass(name, None))
    }
}

impl Mirrored for WebhooksView {
    type Key = String;
    type Kind = Phase;

    fn key(&self) -> String {
        self.metadata.name.clone()
    }

    fn applied(self, phase: Phase) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::Webhooks {
            phase,
            name: self.metadata.name,
            webhooks: self.webhooks,
        })
    }

    fn gone(name: String, phase: Phase) -> WatchUpdate {
        WatchUpdate::Api(ApiEvent::Webhooks {
            phase,
            name,
            webhooks: Vec::new(),
        })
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
            WatchUpdate::Namespace(namespace) => namespace.metadata.name,
            WatchUpdate::Synced => String::from("synced"),
            WatchUpdate::Restored | WatchUpdate::Relisted => String::from("soundness"),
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
            let words = words(updates::<PodView>((), change, &mut known));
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
        let mut show = |change| words(updates::<NodeView>((), change, &mut known));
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
