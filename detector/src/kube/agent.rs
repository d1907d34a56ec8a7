//! IO: the API calls of an agent.
//!
//! An agent writes three annotations and the conditions of its own Node, and Events about it.
#![expect(clippy::disallowed_methods, reason = "an IO file: calls have time limits")]

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use tokio::sync::{mpsc, watch};

use crate::clock;
use crate::host::problems::HostCondition;
use crate::host::rules::HostProblem;
use crate::kube::client::Servers;
use crate::kube::conditions::{self, ConditionNames};
use crate::kube::error::{RequestError, accepted};
use crate::kube::machine;
use detector_core::agent::alive;
use detector_core::gate::{NodeState, Record};
use detector_core::identity::BootId;
use detector_core::limit::Priority;
use detector_core::move_after::Floor;
use detector_core::names;
use detector_core::profile::WRITE_TIMEOUT;
use detector_core::roster::PublicKey;
use detector_core::time::Wall;
use detector_k8s::http::{self, Http, node_path};
use detector_k8s::objects::EventObject;
use detector_k8s::scope::Scope;
use detector_k8s::view::{ManagedNodeView, NodeView};

/// Time limits of the tries of one call. The caller decides whether to start again. A far or busy API server needs
/// more than the first limit, above all for a new connection.
const PATIENT: [Duration; 3] = [WRITE_TIMEOUT, Duration::from_secs(2), Duration::from_secs(8)];

/// The same for a call on which the start of an agent waits, although it can start without the answer.
const QUICK: [Duration; 3] = [WRITE_TIMEOUT; 3];

/// The same for the record of the gate. It names a version, so a second try would fail if the first one has landed.
const ONE_TRY: [Duration; 1] = [Duration::from_secs(8)];

/// [`names::AGENT`], percent-encoded for a query.
const AGENT_ESCAPED: &str = "node-failure-detector.io%2Fagent";

/// The Node on which this agent runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnNode {
    /// Its UID.
    pub uid: String,
    /// Its InternalIPs. If it has none, these are its ExternalIPs.
    pub addresses: Vec<IpAddr>,
    /// The public key in its annotation.
    pub key: Option<PublicKey>,
    /// The kind of machine in its annotation.
    pub machine: Option<Floor>,
    /// The boot of its host, if its kubelet has reported one.
    pub boot: Option<BootId>,
}

impl OwnNode {
    fn of(node: &NodeView) -> Self {
        Self {
            uid: node.metadata.uid.clone(),
            addresses: node.addresses(),
            key: node.member().key,
            machine: node.machine(),
            boot: node.boot(),
        }
    }
}

/// The API calls of an agent.
#[derive(Clone)]
pub struct AgentApi {
    servers: Arc<Servers>,
    node: String,
    /// Whether the API server has refused the last write of the annotation `alive`.
    is_alive_refused: Arc<AtomicBool>,
}

impl AgentApi {
    /// Prepares the calls of the agent on the Node with this name.
    #[must_use]
    pub fn new(servers: Arc<Servers>, node: String) -> Self {
        Self {
            servers,
            node,
            is_alive_refused: Arc::default(),
        }
    }

    /// Tells the request limit how many members the roster has.
    pub fn set_members(&self, members: usize) {
        self.servers.set_members(members);
    }

    /// Whether an API server answered last time.
    #[must_use]
    pub fn is_server_reachable(&self) -> bool {
        self.servers.is_reachable()
    }

    /// Whether a write of the annotation `alive` would arrive, as far as the agent knows.
    #[must_use]
    pub fn can_write_alive(&self) -> bool {
        self.is_server_reachable() && !self.is_alive_refused.load(Ordering::Relaxed)
    }

    /// Reads the own Node.
    ///
    /// # Errors
    /// The answer of the API server, or the error of the last try.
    pub async fn own_node(&self) -> Result<OwnNode, RequestError> {
        self.read_own_node(PATIENT).await
    }

    /// The same, but gives up after two seconds.
    ///
    /// # Errors
    /// The same as for [`Self::own_node`].
    pub async fn own_node_if_quick(&self) -> Result<OwnNode, RequestError> {
        self.read_own_node(QUICK).await
    }

    async fn read_own_node(&self, limits: [Duration; 3]) -> Result<OwnNode, RequestError> {
        let http = http::get(node_path(&self.node));
        let node = self
            .send_within::<NodeView>(Priority::Normal, &http, &limits)
            .await?;
        Ok(OwnNode::of(&node))
    }

    /// Whether the Node with this UID was deleted, and this host has another one under the same name. `boot` is the
    /// boot of this host. Clouds give the name of a deleted Node to other hosts, too.
    ///
    /// # Errors
    /// The same as for [`Self::own_node`].
    pub async fn is_node_replaced(&self, uid: &str, boot: BootId) -> Result<bool, RequestError> {
        let own = self.own_node().await?;
        Ok(own.uid != uid && own.boot.is_none_or(|reported| reported == boot))
    }

    /// Writes the public key to the annotation of the Node with this UID, if it is not there yet and `may_replace` the key that
    /// is there. Returns the key that the Node had. Another Node with the same name needs another key. The kind of the machine
    /// comes first, because the key starts the verdicts.
    ///
    /// # Errors
    /// The same as for [`Self::own_node`]. Or the Node has another UID.
    pub async fn publish_key(
        &self,
        uid: &str,
        key: &PublicKey,
        may_replace: impl Fn(&PublicKey) -> bool,
    ) -> Result<Option<PublicKey>, RequestError> {
        let own = self.own_node().await?;
        self.check_uid(uid, &own.uid)?;
        let floor = machine::floor(&own.addresses);
        if floor != own.machine {
            let http = self.annotation(uid, names::MACHINE, floor.and_then(Floor::word));
            match self.send::<IgnoredAny>(&http).await {
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => tracing::warn!(
                    error = error.to_string(),
                    "cannot write the kind of this machine to the Node; its pods may move during a pause"
                ),
                Ok(_) => {}
            }
        }
        if own.key.is_none_or(|found| found != *key && may_replace(&found)) {
            let http = self.annotation(uid, names::PUBLIC_KEY, key.to_string());
            self.send::<IgnoredAny>(&http).await?;
        }
        Ok(own.key)
    }

    /// Writes the annotation `alive` for each announcement of a boot, until the channel is closed. One value is written
    /// at a time, and all announcements meanwhile cause only one more.
    pub async fn write_announcements(
        &self,
        uid: &str,
        mut announcements: watch::Receiver<alive::Announcement>,
    ) {
        while announcements.changed().await.is_ok() {
            let announcement = *announcements.borrow_and_update();
            let mut later = announcements.clone();
            let cease = async {
                while let Ok(Ok(())) = tokio::time::timeout(alive::GIVE_UP_AFTER, later.changed()).await {}
            };
            tokio::select! {
                written = self.write_alive(uid, announcement, clock::now().0) => {
                    self.is_alive_refused.store(written.is_err(), Ordering::Relaxed);
                    if let Err(error) = written {
                        tracing::warn!(error = error.to_string(), "cannot write the `alive` annotation to the Node");
                    }
                }
                () = cease => announcements.mark_unchanged(),
            }
        }
    }

    /// Writes the annotation `alive` to the own Node. An agent does so if it is isolated, and in a roll call. The annotation
    /// tells the stewards that this boot of the host is alive.
    ///
    /// A failed write is repeated as the request limit allows, because the stewards may soon declare the host dead. The
    /// tries end only if a write succeeds, or if the API server refuses it.
    ///
    /// # Errors
    /// The answer of the API server.
    pub async fn write_alive(
        &self,
        uid: &str,
        announcement: alive::Announcement,
        nonce: u64,
    ) -> Result<(), RequestError> {
        let http = self.annotation(uid, names::ALIVE, announcement.annotation(nonce));
        loop {
            let (turn, pause) = self.servers.turn_in(&alive::flow()).await?;
            let (server, limit) = (self.servers.pick(0), alive::time_limit(pause));
            let anew = async {
                tokio::time::sleep(alive::NEW_CONNECTION_AFTER).await;
                let server = self.servers.pick(1).with_own_connections().ok()?;
                let (turn, _) = self.servers.turn_in(&alive::flow()).await.ok()?;
                server.send(turn, &http, limit).await.ok()
            };
            let reply = tokio::select! {
                reply = server.send(turn, &http, limit) => reply,
                Some(reply) = anew, if pause.is_zero() => Ok(reply),
            };
            match reply.and_then(|reply| accepted(&http, reply)) {
                Ok(_) => return Ok(()),
                Err(error) if !error.is_transient() => return Err(error),
                Err(error) => {
                    tracing::warn!(
                        error = error.to_string(),
                        "cannot write the `alive` annotation to the Node; the agent tries again"
                    );
                }
            }
        }
    }

    /// Reads what the own Node says about the gate.
    ///
    /// # Errors
    /// The same as for [`Self::own_node`].
    pub async fn read_gate(&self) -> Result<NodeState, RequestError> {
        let http = http::get(node_path(&self.node));
        let node: NodeView = self.send_within(Priority::Urgent, &http, &PATIENT).await?;
        Ok(node.node(&Scope::default()).gate_state())
    }

    /// Writes the record of the gate, if the own Node still has this version.
    ///
    /// # Errors
    /// The same as for [`Self::own_node`]. The write may have happened all the same.
    pub async fn write_gate(&self, record: &Record, resource_version: &str) -> Result<(), RequestError> {
        let annotations = json!({names::GATE: record.to_string()});
        let body = json!({"metadata": {"resourceVersion": resource_version, "annotations": annotations}});
        let http = http::patch(node_path(&self.node), http::MERGE, body);
        self.send_within::<IgnoredAny>(Priority::Urgent, &http, &ONE_TRY)
            .await
            .map(|_| ())
    }

    /// Writes those conditions that have changed to the Node with this UID. Returns the names of conditions that other
    /// programs write.
    ///
    /// # Errors
    /// The error of the last try. The caller should try again later.
    pub async fn write_conditions(
        &self,
        uid: &str,
        wanted: &[HostCondition],
        types: ConditionNames,
        wall: Wall,
    ) -> Result<Vec<String>, RequestError> {
        let get = http::get(node_path(&self.node));
        let node: ManagedNodeView = self.send(&get).await?;
        self.check_uid(uid, &node.view.metadata.uid)?;
        let mut others = Vec::new();
        if let Some(body) = conditions::patch(&node, wanted, types, wall.ms, &mut others) {
            let path = format!("{}/status?fieldManager={}", node_path(&self.node), AGENT_ESCAPED);
            let patch = http::patch(path, http::STRATEGIC, body);
            self.send::<IgnoredAny>(&patch).await?;
        }
        Ok(others)
    }

    /// Creates an Event for each problem. The problem itself may keep the first attempts from the API server.
    pub async fn create_events(self, uid: String, mut problems: mpsc::Receiver<HostProblem>) {
        const ATTEMPTS: u32 = 6;
        const PAUSE: Duration = Duration::from_secs(10);
        while let Some(problem) = problems.recv().await {
            // The time is part of the name, so no attempt creates a second Event.
            let wall = clock::wall();
            for left in (0..ATTEMPTS).rev() {
                let Err(error) = self.create_event(&uid, &problem, wall).await else {
                    break;
                };
                tracing::warn!(
                    error = error.to_string(),
                    attempts_left = if error.is_transient() { left } else { 0 },
                    "cannot create an Event for a problem"
                );
                if !error.is_transient() {
                    break;
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Creates an Event about a problem of the host.
    ///
    /// # Errors
    /// The error of the last try.
    pub async fn create_event(&self, uid: &str, found: &HostProblem, wall: Wall) -> Result<(), RequestError> {
        let event = ("Warning", found.problem.reason(), found.note.as_str());
        let reporter = (names::AGENT, self.node.as_str(), "Report");
        let http = http::event(reporter, &EventObject::node(&self.node, uid), event, wall.ms);
        match self.send::<IgnoredAny>(&http).await {
            // An earlier try has created this Event.
            Err(RequestError::Status { code: 409, .. }) => Ok(()),
            result => result.map(|_| ()),
        }
    }

    /// Refuses a Node that has the right name and another UID. It is a new member, and may belong to another host.
    fn check_uid(&self, uid: &str, found: &str) -> Result<(), RequestError> {
        if found == uid {
            return Ok(());
        }
        Err(RequestError::NodeReplaced {
            node: self.node.clone(),
            found: found.to_owned(),
            uid: uid.to_owned(),
        })
    }

    /// Request that sets an annotation of the own Node. The UID makes it fail if the Node was replaced by
    /// another one with the same name.
    fn annotation(&self, uid: &str, key: &str, value: impl Serialize) -> Http {
        let body = json!({"metadata": {"uid": uid, "annotations": {key: value}}});
        http::patch(node_path(&self.node), http::MERGE, body)
    }

    async fn send<T: DeserializeOwned>(&self, http: &Http) -> Result<T, RequestError> {
        self.send_within(Priority::Normal, http, &PATIENT).await
    }

    /// Sends a request, with a try for each of these limits if necessary, and parses the answer. With its waits for the
    /// request limit, the call takes at most half a second longer than all its tries may take.
    async fn send_within<T: DeserializeOwned>(
        &self,
        priority: Priority,
        http: &Http,
        limits: &[Duration],
    ) -> Result<T, RequestError> {
        let whole = limits.iter().sum::<Duration>() + WRITE_TIMEOUT;
        let mut last = RequestError::Deadline(whole);
        let tries = async {
            for (tried, limit) in limits.iter().enumerate() {
                let server = self.servers.pick(tried);
                let answer = async {
                    let turn = server.turn(priority, http).await?;
                    let body = accepted(http, server.send(turn, http, *limit).await?)?;
                    serde_json::from_slice::<T>(&body).map_err(RequestError::from)
                };
                match answer.await {
                    Err(error) if error.is_transient() => last = error,
                    ended => return Some(ended),
                }
            }
            None
        };
        let result = tokio::time::timeout(whole, tries).await;
        result.ok().flatten().unwrap_or(Err(last))
    }
}

#[cfg(test)]
mod tests;
