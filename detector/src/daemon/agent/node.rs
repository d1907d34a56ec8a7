//! The agent's view of its own Node: identity, source of the roster, and all writes to the Node. With a static
//! roster, there is no Node, and the name of the host is its identity.
#![expect(
    clippy::disallowed_methods,
    reason = "tasks of their own call the API, so the mesh never waits for it"
)]

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use detector::cli::config::{Common, RosterConfig};
use detector::clock;
use detector::disk::{RosterFile, StateDir};
use detector::host::rules::HostProblem;
use detector::kube::agent::AgentApi;
use detector::kube::client::Servers;
use detector::kube::conditions::ConditionNames;
use detector::kube::roster_watch::RosterWatch;
use detector_core::agent::alive::Announcement;
use detector_core::identity::MemberId;
use detector_core::limit::Limit;
use detector_core::roster::{PublicKey, Roster};
use detector_core::time::Instant;
use tokio::sync::{mpsc, watch};

use super::health::HealthUpdate;
use super::host_key::StoredKeys;
use super::public_key;
use crate::daemon::roster::RosterSource;

/// Delay before a failed write of the conditions is repeated. The API server itself may have the fault.
const CONDITIONS_RETRY: Duration = Duration::from_secs(10);

/// An API server may restart in this time, and a single request may fail.
const API_LOST_AFTER: Duration = Duration::from_secs(3);

/// The Node of this host, or its entry in a static roster.
pub(super) struct HostNode {
    /// The Node's UID, or the name in a static roster.
    pub(super) uid: String,
    /// Public key in the annotation of the Node.
    pub(super) announced_key: Option<PublicKey>,
    /// Source of new rosters.
    pub(super) rosters: RosterSource,
    /// Last known roster with its newest resource version, until the API returns another one.
    pub(super) stored_roster: Option<(Roster, u64)>,
    /// None with a static roster.
    pub(super) api: Option<AgentApi>,
    /// The announcements for the task that writes the annotation `alive`. The first one starts it.
    announcements: Option<watch::Sender<Announcement>>,
    /// This host's key in the roster, for the task that keeps it on the Node.
    in_roster: Option<watch::Sender<Option<PublicKey>>>,
    /// Since when no API server has answered.
    unreachable_since: Option<Instant>,
}

impl HostNode {
    /// Reads the Node. During an API outage, the stored key says which Node this is.
    pub(super) async fn find(common: &Common, state: &StateDir, keys: &StoredKeys) -> anyhow::Result<Self> {
        match &common.roster {
            RosterConfig::File(path) => Ok(Self {
                uid: common.node_name.clone(),
                announced_key: None,
                rosters: RosterSource::File(RosterFile::new(path.clone())),
                stored_roster: None,
                api: None,
                announcements: None,
                in_roster: None,
                unreachable_since: None,
            }),
            RosterConfig::Kubernetes { kubeconfig } => {
                let servers = Servers::connect_with_limit(kubeconfig.as_deref(), Limit::AGENT).await?;
                let api = AgentApi::new(Arc::clone(&servers), common.node_name.clone());
                let node = if keys.node_uid().is_some() {
                    api.own_node_if_quick().await
                } else {
                    api.own_node().await
                };
                let (uid, announced_key) = match node {
                    Ok(node) => (node.uid, node.key),
                    Err(error) => {
                        let uid = keys
                            .node_uid()
                            .with_context(|| format!("{error}; and there is no key yet on this host"))?;
                        tracing::warn!(
                            error = error.to_string(),
                            uid,
                            "the API does not answer; the agent uses the Node UID of its stored key"
                        );
                        (uid.to_owned(), None)
                    }
                };
                let stored_roster = state.read_roster().unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot use the stored copy of the roster");
                    None
                });
                api.set_members(
                    stored_roster
                        .as_ref()
                        .map_or(0, |(roster, _)| roster.members.len()),
                );
                Ok(Self {
                    uid,
                    announced_key,
                    rosters: RosterSource::ConfigMaps(RosterWatch::start(&servers)),
                    stored_roster,
                    api: Some(api),
                    announcements: None,
                    in_roster: None,
                    unreachable_since: None,
                })
            }
        }
    }

    /// Tells the request limit the size of a new roster, checks the own key in it, and stores a copy for the next API outage.
    pub(super) fn handle_roster(&self, state: &StateDir, roster: &Roster, revision: u64) {
        let Some(api) = &self.api else {
            return;
        };
        api.set_members(roster.members.len());
        if let Some(in_roster) = &self.in_roster
            && let Some(own) = roster.members.get(&MemberId::of_node(&self.uid))
        {
            in_roster.send_if_modified(|key| std::mem::replace(key, own.key) != own.key);
        }
        if let Err(error) = state.write_roster(roster, revision) {
            tracing::warn!(%error, "cannot store a copy of the roster");
        }
    }

    /// Whether this host reaches no API server. Call it every second.
    pub(super) fn has_lost_api(&mut self, now: Instant) -> bool {
        let is_reachable = self.api.as_ref().is_none_or(AgentApi::is_server_reachable);
        if is_reachable {
            self.unreachable_since = None;
            return false;
        }
        now.since(*self.unreachable_since.get_or_insert(now)) >= API_LOST_AFTER
    }

    /// Starts to keep the public key on the Node.
    pub(super) fn publish_key(&mut self, key: PublicKey) {
        self.in_roster = (self.api.clone()).map(|api| public_key::keep(api, self.uid.clone(), key));
    }

    /// Starts to write the annotation `alive` to the Node. It says that this boot is alive.
    pub(super) fn write_alive(&mut self, announcement: Announcement) {
        let Some(api) = &self.api else {
            return;
        };
        let announcements = self.announcements.get_or_insert_with(|| {
            let (api, uid) = (api.clone(), self.uid.clone());
            let (sender, receiver) = watch::channel(announcement);
            tokio::spawn(async move { api.write_announcements(&uid, receiver).await });
            sender
        });
        announcements.send_replace(announcement);
    }

    /// Starts to report the health of the host's parts, as conditions and Events of the Node. If `names` is
    /// None, there are Events only.
    pub(super) fn report_health(
        &self,
        names: Option<ConditionNames>,
        mut health: watch::Receiver<HealthUpdate>,
        new_problems: mpsc::Receiver<HostProblem>,
    ) {
        let Some(api) = self.api.clone() else {
            return;
        };
        let uid = self.uid.clone();
        if names == Some(ConditionNames::Shared) {
            tracing::warn!(
                "the conditions have no prefix; if one is False, EKS auto repair and Karpenter replace the machine"
            );
        }
        tokio::spawn(api.clone().create_events(uid.clone(), new_problems));
        tokio::spawn(async move {
            let mut write_at = Instant::NEVER;
            let mut known_others = Vec::new();
            loop {
                tokio::select! {
                    changed = health.changed() => match changed {
                        Ok(()) => write_at = clock::now(),
                        Err(_) => return,
                    },
                    () = clock::sleep_until(write_at) => {}
                }
                let Some(names) = names.filter(|_| clock::now() >= write_at) else {
                    continue;
                };
                let conditions = health.borrow_and_update().conditions.clone();
                let written = api.write_conditions(&uid, &conditions, names, clock::wall());
                match written.await {
                    Ok(others) => {
                        write_at = Instant::NEVER;
                        if others != known_others {
                            tracing::warn!(
                                ?others,
                                "another manager writes some conditions; the agent does not change them"
                            );
                            known_others = others;
                        }
                    }
                    Err(error) => {
                        tracing::warn!(
                            error = error.to_string(),
                            "cannot write the conditions of the Node; the agent tries again"
                        );
                        write_at = clock::now() + CONDITIONS_RETRY;
                    }
                }
            }
        });
    }
}
