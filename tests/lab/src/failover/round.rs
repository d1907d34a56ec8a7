//! One round: nodes have a fault, their pods are replaced, and the nodes are healed. This is the harness of a death in a
//! cluster. A scene adds its workload and its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use detector_controller::incident::{IncidentRecord, Step};
use detector_core::names::LEDGER;
use detector_core::verdict::Verdict;
use serde_json::Value;

use super::gap::Reaction;
use super::timeline::Timeline;
use super::watcher::{Change, ObjectState, Watcher};
use crate::client::{Client, Query, Request};
use crate::detector::NAMESPACE;
use crate::lab::Lab;
use crate::machine::Cut;
use crate::moment::Moment;
use crate::pods::{incidents, steward_statuses};
use crate::topology::{CONTROL_PLANE_ROLE, STEWARDS};
use crate::wait::until;
use crate::workload::{nginx_targets, while_cordoned};

/// Interval of checks while waiting.
const PACE: Duration = Duration::from_millis(25);
/// Time for which the client runs on after the goal. kube-proxy may wait for this time between two syncs.
const TAIL: Duration = Duration::from_millis(1_500);
/// kube-proxy's default `minSyncPeriod` plus the duration of its last sync. If its Service has not changed
/// for this time, kube-proxy applies a change at once.
pub(crate) const PROXY_IDLE: Duration = Duration::from_millis(1_500);
/// Label and Service of nginx.
const APP: &str = "nginx";

/// The event for which a round waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// No endpoint of the victim is ready.
    EndpointsGone,
    /// The replacements are Ready.
    Replaced,
    /// A steward has closed the incident. It also does this if it writes nothing.
    Closed,
}

/// Follows a fault of some nodes, in the API and in the stewards' records.
#[derive(Debug)]
pub struct Round<'a> {
    lab: &'a Lab,
    victims: Vec<String>,
    client: Option<Client>,
    watcher: Watcher,
    began: Moment,
}

/// Results of a round.
#[derive(Debug)]
pub struct RoundResults {
    /// The cut itself.
    pub cut: Cut,
    /// The times, in milliseconds.
    pub timeline: Timeline,
    /// Records of the stewards since the round began.
    pub entries: Vec<IncidentRecord>,
    /// The changes that the watcher received.
    pub changes: Vec<Change>,
    /// All requests of the client.
    pub requests: Vec<Request>,
}

impl<'a> Round<'a> {
    /// Starts a round about the pods of this watcher. It has no client of its own.
    pub(crate) fn watching(lab: &'a Lab, victims: &[impl ToString], watcher: Watcher) -> Self {
        Self {
            lab,
            victims: victims.iter().map(ToString::to_string).collect(),
            client: None,
            watcher,
            began: Moment::now(),
        }
    }

    /// The same for the pods of nginx.
    pub(crate) fn of_nginx(lab: &'a Lab, victims: &[&str]) -> Result<Self> {
        Ok(Self::watching(lab, victims, Watcher::start(lab, APP)?))
    }

    /// Starts a watcher, and a client that sends requests to the nodes that will live. Waits until no
    /// endpoint changes, so that idle proxies apply the next change at once.
    pub fn begin(lab: &'a Lab, victim: &str) -> Result<Self> {
        Self::begin_with(lab, &[victim])
    }

    /// The same for several victims, which are cut together.
    pub fn begin_with(lab: &'a Lab, victims: &[&str]) -> Result<Self> {
        Self::asking(lab, victims, Query::Get)
    }

    /// The same with this kind of request.
    pub(crate) fn asking(lab: &'a Lab, victims: &[&str], query: Query) -> Result<Self> {
        let mut state = lab.state()?;
        state.hosts.retain(|host| !victims.contains(&host.name.as_str()));
        let mut round = Self::of_nginx(lab, victims)?;
        round.client = Some(Client::asking(lab.client()?, &nginx_targets(&state), query)?);
        round.await_pods(Duration::from_secs(20))?;
        await_idle_proxies(&round.watcher)?;
        Ok(round)
    }

    /// Cuts the victims, waits for the goal, and returns the results. If the goal is not reached in time, its
    /// time is missing.
    pub fn cut(mut self, goal: Goal, limit: Duration) -> Result<RoundResults> {
        let cut = self.cut_power()?;
        self.await_goal(cut.started, goal, limit)?;
        std::thread::sleep(TAIL);
        let requests = self
            .client
            .take()
            .map(Client::stop)
            .transpose()?
            .unwrap_or_default();
        let Reaction { records, timeline } = self.read(cut.started, &requests)?;
        Ok(RoundResults {
            cut,
            timeline,
            entries: records,
            changes: self.stop()?,
            requests,
        })
    }

    pub(crate) const fn watcher(&self) -> &Watcher {
        &self.watcher
    }

    /// Waits until the watcher has seen every endpoint, that of a victim too, and its pod.
    pub(crate) fn await_pods(&self, limit: Duration) -> Result<()> {
        until("the watcher sees every endpoint and its pod", limit, || {
            let changes = self.watcher.changes();
            Ok(self.victims.iter().any(|victim| knows_all(&changes, victim)))
        })
    }

    pub(crate) fn cut_power(&self) -> Result<Cut> {
        self.lab.cut_together(&self.victims)
    }

    /// What the API has shown since a fault began.
    pub(crate) fn so_far(&self, fault: Moment) -> Timeline {
        Timeline::of_group(&self.victims, fault, &[], &self.watcher.changes(), &[])
    }

    /// Returns at the goal, or after the limit.
    pub(crate) fn await_goal(&self, fault: Moment, goal: Goal, limit: Duration) -> Result<()> {
        let (state, deadline) = (self.lab.state()?, Instant::now() + limit);
        while Instant::now() < deadline {
            let reached = match goal {
                Goal::Closed => incidents(self.lab, &state, fault)?
                    .iter()
                    .any(|entry| entry.step == Step::Closed),
                Goal::EndpointsGone => self.so_far(fault).endpoints.is_some(),
                Goal::Replaced => self.so_far(fault).ready.is_some(),
            };
            if reached {
                break;
            }
            std::thread::sleep(PACE);
        }
        Ok(())
    }

    /// The whole timeline of a fault, and the stewards' records since the round began.
    pub(crate) fn read(&self, fault: Moment, requests: &[Request]) -> Result<Reaction> {
        let changes = self.watcher.changes();
        let records = incidents(self.lab, &self.lab.state()?, self.began)?;
        let timeline = Timeline::of_group(&self.victims, fault, &records, &changes, requests);
        Ok(Reaction { records, timeline })
    }

    /// Returns the watcher's changes, or why its watches have failed.
    pub(crate) fn stop(self) -> Result<Vec<Change>> {
        self.watcher.stop()
    }
}

/// Waits until the watched slices have rested for so long that each kube-proxy has applied them.
pub(crate) fn await_idle_proxies(watcher: &Watcher) -> Result<()> {
    until("no endpoint changes", Duration::from_secs(60), || {
        let changes = watcher.changes();
        let slices = changes
            .iter()
            .filter(|change| matches!(change.object, ObjectState::Slice { .. }));
        let last = slices.map(|change| change.at.monotonic_ns).max();
        let idle = last.map_or(0, |last| Moment::now().monotonic_ns.saturating_sub(last));
        Ok(u128::from(idle) >= PROXY_IDLE.as_nanos())
    })
}

/// Whether the slices have an endpoint on the victim, and a Ready pod was seen for each of their endpoints. A
/// pod that is first seen after the cut would count as a new one.
fn knows_all(changes: &[Change], victim: &str) -> bool {
    let (mut slices, mut pods) = (BTreeMap::new(), BTreeSet::new());
    for change in changes {
        match &change.object {
            ObjectState::Slice { name, ready } => _ = slices.insert(name, ready),
            ObjectState::Pod(pod) if pod.ready => _ = pods.insert(&pod.uid),
            _ => {}
        }
    }
    let endpoints: usize = slices.values().flat_map(|ready| ready.values()).sum();
    slices.values().any(|ready| ready.contains_key(victim)) && pods.len() >= endpoints
}

/// Boots the victim and waits until the stewards have undone their writes. Returns the time from the boot to
/// this, in ms.
pub fn heal(lab: &Lab, victim: &str, limit: Duration) -> Result<f64> {
    let booted = Moment::now();
    lab.heal(victim)?;
    let state = lab.state()?;
    let mut returned = None;
    until("a steward records its return", limit, || {
        let entries = incidents(lab, &state, booted)?;
        returned = entries
            .iter()
            .find(|entry| entry.node == victim && entry.step == Step::Returned)
            .map(|entry| super::timeline::ms(booted, entry));
        Ok(returned.is_some())
    })?;
    returned.context("it has not returned")
}

/// Waits until a node has neither a taint nor an entry in the ledger. The taints of a control plane and of the lab may stay.
pub fn await_recovery(lab: &Lab, node: &str, limit: Duration) -> Result<()> {
    // A list, because there is no ledger before the first write.
    let ledger = format!("/api/v1/namespaces/{NAMESPACE}/configmaps?fieldSelector=metadata.name={LEDGER}");
    let (mut taints, mut entries) = (None, None);
    lab.with_cluster(|cluster| {
        let read = |path: &str, field| -> Result<_> {
            let object = cluster.request("GET", path, "application/json", &Value::Null)?;
            Ok(object.pointer(field).cloned())
        };
        until(&format!("{node} has recovered"), limit, || {
            taints = read(&format!("/api/v1/nodes/{node}"), "/spec/taints")?;
            entries = read(&ledger, "/items/0/data/ledger")?;
            let mut all = taints.iter().filter_map(Value::as_array).flatten();
            let text = entries.as_ref().and_then(Value::as_str).unwrap_or_default();
            let may_stay = |key: &str| key == CONTROL_PLANE_ROLE || key.starts_with("lab.local/");
            Ok(all.all(|taint| taint["key"].as_str().is_some_and(may_stay)) && !text.contains(node))
        })
    })
    .with_context(|| format!("taints {taints:?}, ledger {entries:?}"))
}

/// Waits until every steward sees every node as alive and heard by all its observers, and is connected to the other
/// stewards. All nodes must be on.
pub fn await_alive(lab: &Lab, limit: Duration) -> Result<()> {
    let state = lab.state()?;
    let nodes = state.hosts.len();
    let stewards = nodes.min(STEWARDS);
    let mut last = Vec::new();
    until("every steward finds every node alive", limit, || {
        last = steward_statuses(lab, &state);
        let answers = last.iter().filter_map(|answer| answer.as_ref().ok());
        Ok(answers
            .filter(|answer| all_alive(answer, nodes, stewards))
            .count()
            == stewards)
    })
    .with_context(|| {
        let words = last.iter().map(|answer| match answer {
            Ok(answer) => answer.to_string(),
            Err(error) => format!("{error:#}"),
        });
        words.collect::<Vec<_>>().join("\n")
    })
}

/// Starts new stewards on the first nodes. They know of no earlier death, which would change their waits. Their nodes stay
/// the same from round to round, because a steward that has moved stays in the roster for a minute.
pub(crate) fn renew_stewards(lab: &Lab) -> Result<()> {
    let hosts = lab.state()?.hosts;
    let others = Vec::from_iter(hosts.iter().skip(STEWARDS).map(|host| host.name.as_str()));
    if others.is_empty() {
        return lab.restart_stewards();
    }
    while_cordoned(lab, &others, || {
        lab.restart_stewards()?;
        lab.kubectl(&["-n", NAMESPACE, "rollout", "status", "deployment/steward"])
            .map(drop)
    })
}

/// Whether a steward finds this number of nodes alive, and is connected to the other stewards. `status` is its answer to
/// `detector status --json`.
#[must_use]
pub fn all_alive(status: &Value, nodes: usize, stewards: usize) -> bool {
    let list = |name: &str| {
        status
            .get(name)
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default()
    };
    let (subjects, fellows) = (list("subjects"), list("fellows"));
    subjects.len() == nodes
        && subjects.iter().all(|subject| {
            subject.get("verdict") == Some(&Value::from(format!("{:?}", Verdict::Alive)))
                && subject.get("heard_by") == subject.get("observers")
        })
        && fellows.len() + 1 == stewards
        && fellows
            .iter()
            .all(|fellow| fellow.get("connected") == Some(&Value::Bool(true)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::PodState;

    #[test]
    fn round_waits_until_pod_of_each_endpoint_is_seen() {
        let change = |object| Change {
            at: Moment::now(),
            object,
        };
        let pod = |uid: &str| {
            change(ObjectState::Pod(PodState {
                uid: uid.to_owned(),
                name: uid.to_owned(),
                node: Some("node-1".to_owned()),
                ready: true,
                leaving: false,
            }))
        };
        let slice = change(ObjectState::Slice {
            name: "s".to_owned(),
            ready: BTreeMap::from([("node-1".to_owned(), 1), ("node-2".to_owned(), 1)]),
        });
        let mut changes = vec![slice, pod("a"), pod("a")];
        assert!(!knows_all(&changes, "node-1"));
        changes.push(pod("b"));
        assert!(knows_all(&changes, "node-1"));
        assert!(!knows_all(&changes, "node-3"));
    }
}
