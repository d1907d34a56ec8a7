//! What the loss of several nodes at once would do. This file does no IO.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use serde::Serialize;

use super::Forecast;
use super::damage::Damage;
use super::inventory::{Instances, Inventory, NO_EVICTIONS, Standstill, describe};
use super::services;
use crate::read::listed::Listed;
use crate::read::platform;
use crate::terminal::paragraph::section;
use detector_controller::plan::{PlannedAction, Restraint};
use detector_k8s::objects::placement::domain_keys;
use detector_k8s::objects::{Node, Pod};
use detector_k8s::view::ZONE;
use detector_options::plan::Subject;
use detector_support::text::{self, list, printable};

/// What stewards would do about so many silent nodes. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Reaction {
    /// The same as for one.
    AtOnce,
    /// Only what can be undone, after a roll call. The kubelets' Leases are its fallback.
    #[serde(rename = "after_leases")]
    AfterRollCall,
    /// Nothing, because of a [`Standstill`], or because no agent can run on any of them.
    None,
}

/// The plan for a group of nodes. `--output json` prints it as it is.
#[derive(Debug, Serialize)]
pub(super) struct GroupPlan {
    nodes: Vec<String>,
    /// Number of all nodes with an agent, or of all nodes if none has one.
    members: usize,
    reaction: Reaction,
    nothing_moves: Option<Standstill>,
    /// Numbers of pods that would get a replacement without a proof, and of the others that need one.
    moved_pods: usize,
    staying_pods: usize,
    /// None: none was found.
    stewards: Option<Instances>,
    api_servers: Option<Instances>,
    etcd: Option<Instances>,
    #[serde(flatten)]
    damage: Damage,
    /// Moved pods for which no other node has room. None: the pods could not be read.
    pods_without_room: Option<Vec<String>>,
    /// The reason for each of them, and for each other replacement that cannot start.
    cannot_start: BTreeMap<String, String>,
    /// Moved pods that a hard spread ties to the lost nodes.
    pinned_pods: Vec<String>,
    /// Moved pods whose hard spread by host name may keep their replacements Pending.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unchecked_spread: Vec<String>,
    /// The lost nodes on which no agent can run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unsupported_nodes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restraint: Option<Restraint>,
    /// Whether Kubernetes would never evict the pods that stay.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    evictions_stop: bool,
    #[serde(skip)]
    earlier_losses: Option<String>,
}

/// The names of the nodes that the user means.
pub(super) fn select(nodes: &[Node], subject: &Subject) -> anyhow::Result<BTreeSet<String>> {
    ensure!(
        !nodes.is_empty(),
        "no Node could be read; a plan for several nodes needs the output of `kubectl get nodes -o json`, or the right to run it"
    );
    let all = nodes.iter();
    match subject {
        Subject::Zone(zone) => {
            let in_zone = all.clone().filter(|node| node.labels.get(ZONE) == Some(zone));
            let names: BTreeSet<String> = in_zone.map(|node| node.name.clone()).collect();
            if names.is_empty() {
                let zones = BTreeSet::from_iter(all.filter_map(|node| node.labels.get(ZONE)));
                let zones = if zones.is_empty() {
                    format!("none, as no Node has the label {ZONE}")
                } else {
                    list(&Vec::from_iter(zones))
                };
                bail!("--zone: no Node is in zone {zone:?}; allowed: {zones}");
            }
            Ok(names)
        }
        Subject::Nodes(names) => {
            let known: BTreeSet<&String> = all.map(|node| &node.name).collect();
            match names.iter().find(|name| !known.contains(name)) {
                Some(name) => bail!("there is no Node {name:?}; `kubectl get nodes` lists the names"),
                None => Ok(names.iter().cloned().collect()),
            }
        }
        Subject::Node(_) | Subject::EachNode => Ok(BTreeSet::new()),
    }
}

impl GroupPlan {
    pub(super) fn new(forecast: &Forecast, inventory: &Inventory) -> Self {
        let Forecast {
            plans,
            damage,
            without_room,
        } = forecast;
        let lost: BTreeSet<String> = plans.iter().map(|(node, _)| node.clone()).collect();
        let is_left = |name: &str| inventory.is_left(name, &lost);
        let survivors = inventory.survivors(&lost);
        let is_unsupported = |name: &&String| {
            inventory
                .nodes
                .get(*name)
                .is_some_and(|node| platform::unsupported(node).is_some())
        };
        let unsupported_nodes: Vec<String> = lost.iter().filter(is_unsupported).cloned().collect();
        let reaction = match survivors.standstill() {
            Some(_) => Reaction::None,
            None if unsupported_nodes.len() == lost.len() => Reaction::None,
            None => match survivors.restraint() {
                Some(Restraint::Storm | Restraint::MostNodesSilent) => Reaction::AfterRollCall,
                Some(Restraint::ReducedQuorum) | None => Reaction::AtOnce,
            },
        };

        let rows = plans.iter().flat_map(|(_, plan)| &plan.pods);
        let rows = rows.filter(|row| {
            !row.stay_reason
                .is_some_and(|reason| reason.needs_no_replacement())
        });
        let (moved, staying): (Vec<_>, Vec<_>) = rows.partition(|row| {
            matches!(
                (row.action, reaction),
                (PlannedAction::Move, Reaction::AtOnce | Reaction::AfterRollCall)
                    | (PlannedAction::Delete, Reaction::AtOnce)
            )
        });
        let names: BTreeSet<&str> = moved.iter().map(|row| row.pod.as_str()).collect();
        let has_pods = !inventory.unread.contains(&Listed::PODS);
        let without_room = without_room.iter().filter(|pod| names.contains(pod.as_str()));
        let cannot_start = moved
            .iter()
            .filter_map(|row| Some((row.pod.clone(), row.cannot_start.clone()?)));
        let pinned = (inventory.tenants_of(&lost).into_values())
            .filter(|tenant| is_pinned(tenant, inventory, is_left))
            .map(|tenant| tenant.id.to_string());
        Self {
            nodes: plans.iter().map(|(node, _)| node.clone()).collect(),
            members: survivors.members.map_or(0, |members| members.all),
            reaction,
            nothing_moves: survivors.standstill(),
            moved_pods: moved.len(),
            staying_pods: staying.len(),
            stewards: survivors.stewards,
            api_servers: survivors.api_servers,
            etcd: survivors.etcd,
            damage: Damage::clone(damage),
            pods_without_room: has_pods.then(|| without_room.cloned().collect()),
            cannot_start: cannot_start.collect(),
            pinned_pods: pinned.filter(|name| names.contains(name.as_str())).collect(),
            unchecked_spread: moved
                .iter()
                .filter(|row| row.unchecked_spread)
                .map(|row| row.pod.clone())
                .collect(),
            unsupported_nodes,
            restraint: survivors.restraint(),
            evictions_stop: survivors.stops_evictions,
            earlier_losses: survivors.earlier_losses(),
        }
    }

    /// The plan as one line of JSON.
    pub(super) fn json(&self) -> serde_json::Result<String> {
        Ok(text::json(&serde_json::to_string(self)?))
    }

    /// The plan for people. `is_certain`: the whole cluster was read.
    pub(super) fn text(&self, subject: &Subject, is_certain: bool) -> String {
        let share = format!(
            "{} of {} nodes",
            self.nodes.len(),
            self.members + self.unsupported_nodes.len()
        );
        let loss = match subject {
            Subject::Zone(zone) => format!("zone {} is lost, with {share}", printable(zone)),
            _ => format!("{share} are lost"),
        };
        let reaction = match self.nothing_moves {
            Some(standstill) => &standstill.text(is_certain),
            None if self.reaction == Reaction::None => "Stewards would not notice it.",
            None => self.restraint.map_or(
                "They lose their traffic at once, and their pods move as those of one node do.",
                describe,
            ),
        };
        let stewards = match self.stewards {
            None => String::from("none found"),
            Some(Instances { all, left: 0 }) => format!("PROBLEM: 0 of {all} are left"),
            Some(Instances { all, left }) => format!("{left} of {all} are left, and one is enough"),
        };
        let etcd = match self.etcd {
            None => String::from("not found on these Nodes, so its majority is not checked"),
            Some(Instances { all, left }) if left * 2 > all => {
                format!("{left} of {all} are left, which is a majority")
            }
            Some(Instances { all, left }) => {
                format!("PROBLEM: {left} of {all} are left, so nothing can be written, and no pod moves")
            }
        };
        let room = match &self.pods_without_room {
            None => String::from("not checked, because the pods could not be read"),
            Some(_) if self.moved_pods == 0 => String::from("no replacement needs any"),
            Some(pods) if pods.is_empty() => String::from("the replacements fit on the other nodes"),
            Some(pods) => format!("PROBLEM: no other node has room for: {}", list(pods)),
        };
        let mut rows = vec![
            (
                "pods",
                format!(
                    "{} get a replacement, and {} wait for Kubernetes or a proof",
                    self.moved_pods, self.staying_pods
                ),
            ),
            ("room", room),
            ("stewards", stewards),
            ("etcd", etcd),
        ];
        for (name, finding, found) in [
            (
                "spread",
                "PROBLEM: a hard topology spread may keep their replacements Pending",
                &self.pinned_pods,
            ),
            (
                "spread",
                "not checked: a hard spread by host name may keep their replacements Pending",
                &self.unchecked_spread,
            ),
            (
                "agents",
                "PROBLEM: no agent can run on these, so they are left to Kubernetes",
                &self.unsupported_nodes,
            ),
        ] {
            rows.extend((!found.is_empty()).then(|| (name, format!("{finding}: {}", list(found)))));
        }
        rows.extend(self.evictions_stop.then(|| ("eviction", NO_EVICTIONS.to_owned())));
        rows.extend(self.earlier_losses.clone().map(|losses| ("nodes", losses)));
        let rows: String = rows
            .iter()
            .map(|(name, found)| format!("{name:<10}{found}\n"))
            .collect();
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (pod, why) in &self.cannot_start {
            by_reason.entry(why).or_default().push(pod);
        }
        let reasons = by_reason
            .iter()
            .map(|(why, pods)| format!("{}: {why}", list(pods)));
        let reasons = section("\nReplacements that cannot start:", reasons);
        let (losses, limits) = (self.damage.opening(), self.damage.limits(is_certain));
        let waiting = services::describe(&self.damage.waiting_services);
        format!(
            "If {loss}: {}\n{reaction}\n\n{losses}{rows}{reasons}{waiting}{limits}",
            list(&self.nodes)
        )
    }
}

/// Whether no node is left in a domain of the pod's hard spread. The scheduler still counts that domain.
fn is_pinned(pod: &Pod, inventory: &Inventory, is_left: impl Fn(&str) -> bool) -> bool {
    let host = inventory.nodes.get(&pod.node);
    domain_keys(pod).any(|key| {
        let domain = host.and_then(|host| host.labels.get(key));
        let mut nodes = inventory.nodes.values();
        !nodes.any(|node| node.labels.get(key) == domain && is_left(&node.name))
    })
}
