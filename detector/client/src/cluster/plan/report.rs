//! The plan for a node as tables and as JSON. This file does no IO.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use serde::Serialize;

use super::damage::Damage;
use super::inventory::{NO_EVICTIONS, Standstill, describe};
use super::loss::Loss;
use super::services::{self, WaitingService};
use crate::read::platform;
use crate::terminal::paragraph::section;
use detector_controller::plan::{NodePlan, PlannedAction, PlannedForce, PlannedPod, Restraint, WayOut};
use detector_core::move_after::MoveAfter;
use detector_k8s::objects::fence::Proof;
use detector_support::text::{self, printable, table};

/// The plan for a node, and what a user should know about it.
#[derive(Debug)]
pub struct PlanReport {
    /// Why stewards leave the whole node alone, or would not notice its death.
    pub remark: Option<String>,
    /// The plan for each pod.
    pub pods: Vec<PlannedPod>,
    /// The way out for each pod that stays or blocks a proof, by the pod's namespace and name.
    pub ways_out: BTreeMap<String, WayOut>,
    /// Names missing objects, and the command that saves them.
    pub hint: Option<String>,
    /// Whether the forced move is part of the plan.
    has_force: bool,
    annotation_errors: Vec<String>,
    /// Why stewards could not act. The rows then show what they would do otherwise.
    pub(super) standstill: Option<Standstill>,
    /// The steps that stewards would hold back.
    pub(super) restraint: Option<Restraint>,
    /// The sentences about the nodes that are lost already, if they cause that.
    pub(super) earlier_losses: Option<String>,
    /// Whether Kubernetes would never evict the pods that stay.
    pub(super) stops_evictions: bool,
    /// How long the pods of this node wait.
    pub(super) move_after: Option<MoveAfter>,
    /// The effects on the rest of the cluster, which all nodes of a group share.
    pub(super) damage: Arc<Damage>,
    /// Whether the whole cluster was read.
    pub(super) is_certain: bool,
}

/// One line of JSON. Each line is about a pod, so each repeats what holds for the node.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    #[serde(flatten)]
    pod: &'a PlannedPod,
    #[serde(skip_serializing_if = "Option::is_none")]
    way_out: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_nothing_moves: Option<Standstill>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_restraint: Option<Restraint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    node_move_after: Option<MoveAfter>,
    /// The share of the node's pods with the action `move` or `delete`, from 0 to 1.
    node_move_share: f64,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    node_losses: &'a [Loss],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    node_waiting_services: &'a [WaitingService],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    node_unchecked: &'a [&'static str],
    node_leases: Option<&'a [String]>,
}

impl PlanReport {
    pub(super) fn new(
        node: &str,
        plan: &NodePlan,
        ways_out: BTreeMap<String, WayOut>,
        has_force: bool,
        hint: Option<String>,
    ) -> anyhow::Result<Self> {
        let remark = match plan.left_alone() {
            Some(reason) => Some(match plan.node().and_then(platform::unsupported) {
                Some(platform) => format!(
                    "{node} is left alone: no agent can run on {platform}. Kubernetes reacts to its death with its own timeouts."
                ),
                None => format!("{node} is left alone: {reason}"),
            }),
            None if plan.is_observed() => Some(format!(
                "{node} is only observed, as --enforce-nodes names other nodes. With enforcement, stewards would do this:"
            )),
            None if plan.has_agent() => None,
            None => Some(format!(
                "{node} has no agent yet, so stewards would not notice its death. With an agent, they would do this:"
            )),
        };
        let mut pods = plan.pods().context("an answer about the pods is missing")?;
        for row in &mut pods {
            if ways_out.get(&row.pod).is_some_and(|way| way.is_stuck) {
                row.why += "; on a dead node it is stuck, and no successor can run until it is gone";
                row.stay_reason = None;
            }
        }
        Ok(Self {
            remark,
            pods,
            ways_out,
            hint,
            has_force,
            annotation_errors: plan.annotation_errors().collect(),
            standstill: None,
            restraint: None,
            earlier_losses: None,
            stops_evictions: false,
            move_after: None,
            damage: Arc::default(),
            is_certain: false,
        })
    }

    /// The pods that the proof Off would move.
    pub fn forced(&self) -> impl Iterator<Item = &str> {
        let pods = self.force_rows().filter(|(_, force)| force.proof.is_some());
        pods.map(|(pod, _)| pod)
    }

    pub(super) fn force_rows(&self) -> impl Iterator<Item = (&str, &PlannedForce)> {
        let rows = self.pods.iter();
        rows.filter_map(|row| Some((row.pod.as_str(), row.force.as_ref()?)))
    }

    /// What the forced move would do. If it is off, there is only advice.
    fn force_table(&self) -> String {
        if !self.has_force {
            return match self.ways_out.values().filter(|way| way.needs_only_force).count() {
                0 => String::new(),
                pods => format!(
                    "The option force may move {pods} more: see deploy/docs/stateful.md, and try this command with `--force on`.\n"
                ),
            };
        }
        if self.force_rows().next().is_none() {
            return String::from("No pod waits for a proof, so none would be forced.\n");
        }
        let rows = self
            .force_rows()
            .map(|(pod, force)| [pod, force.proof.map_or("none", Proof::word), &force.why]);
        // The column has room for each proof, so that the plans of several nodes line up.
        let mut text = format!("\n{}", pod_table(["POD", "PROOF  ", "WHY"], rows));
        let with = |proof| {
            self.force_rows()
                .filter(|(_, force)| force.proof == Some(proof))
                .count()
        };
        if with(Proof::Off) > 0 {
            text += "The proof `off` is somebody's word that the machine is powered off: `kubectl detector fence`, or a fence agent.\n";
        }
        if with(Proof::Gate) > 0 {
            return format!("{text}\nForced on the proof Gate: {}.\n", with(Proof::Gate));
        }
        text.push_str(&format!(
            "\nForced on the proof Storage: {}. Only when somebody says that the machine is off: {}.\n",
            with(Proof::Storage),
            with(Proof::Off)
        ));
        let blockers = self.force_rows().filter(|(_, force)| force.blocks_storage);
        text += &section(
            "These pods block the proof Storage for the whole node:",
            blockers.map(|(pod, _)| pod),
        );
        let blockers = self.force_rows();
        let blockers =
            blockers.filter_map(|(pod, force)| Some(format!("{pod}: {}", force.blocks_gate.as_ref()?)));
        text += &section("These pods block the proof Gate for the whole node:", blockers);
        text + &self.data_warning()
    }

    /// Names the pods that lose their data by a fence. Empty: there is none.
    #[must_use]
    pub fn data_warning(&self) -> String {
        let pods = self.force_rows().filter(|(_, force)| force.starts_empty);
        section(
            "If the node stays down after a fence, Kubernetes starts these pods elsewhere without their hostPath data:",
            pods.map(|(pod, _)| pod),
        )
    }

    pub(super) fn count(&self, action: PlannedAction) -> usize {
        self.pods.iter().filter(|row| row.action == action).count()
    }

    /// The number of replacements that cannot start.
    pub(super) fn count_pending(&self) -> usize {
        self.pods.iter().filter(|row| row.cannot_start.is_some()).count()
    }

    /// Invalid annotations, and what holds for the whole node.
    fn remarks(&self) -> Vec<String> {
        let standstill = self.standstill.map(|standstill| {
            standstill.text(self.is_certain) + " The rows show what stewards would do otherwise."
        });
        let own_time = self.move_after.filter(MoveAfter::is_own);
        self.annotation_errors
            .iter()
            .cloned()
            .chain(standstill)
            .chain(self.earlier_losses.clone())
            .chain(self.restraint.map(|restraint| describe(restraint).to_owned()))
            .chain(self.stops_evictions.then(|| NO_EVICTIONS.to_owned()))
            .chain(own_time.map(|time| format!("This node's move-after is {time}.")))
            .chain(self.remark.clone())
            .collect()
    }

    fn summary(&self) -> String {
        if self.standstill.is_some() {
            return String::from("\nNo pod would move.\n");
        }
        let (moved, deleted) = (self.count(PlannedAction::Move), self.count(PlannedAction::Delete));
        let pending = match self.count_pending() {
            0 => String::new(),
            pods => format!(" Replacements that cannot start: {pods}."),
        };
        format!(
            "\n{} of {} pods would move ({:.0} %): {moved} handed over, {deleted} deleted.{pending}\n",
            moved + deleted,
            self.pods.len(),
            self.move_share() * 100.0
        )
    }

    /// The share of the pods for which stewards would cause a replacement.
    fn move_share(&self) -> f64 {
        if self.standstill.is_some() && self.is_certain {
            return 0.0;
        }
        (self.count(PlannedAction::Move) + self.count(PlannedAction::Delete)) as f64
            / self.pods.len().max(1) as f64
    }

    /// The text for standard output, and that for standard error. If a program reads the output, remarks are only in
    /// the second one.
    ///
    /// # Errors
    /// A row cannot be encoded.
    pub fn texts(&self, is_json: bool) -> serde_json::Result<(String, String)> {
        let mut errors = Vec::from_iter(self.hint.clone());
        if !is_json {
            return Ok((self.table(), errors.concat()));
        }
        errors.splice(0..0, self.remarks());
        let lines = self.json_lines(None).collect::<Result<Vec<_>, _>>()?;
        Ok((lines.join("\n"), errors.join("\n")))
    }

    /// One line for each pod. `node` is only needed among the lines of other nodes.
    pub(super) fn json_lines(&self, node: Option<&str>) -> impl Iterator<Item = serde_json::Result<String>> {
        let (node_move_share, node_leases) = (self.move_share(), self.damage.leases.as_deref());
        self.pods.iter().map(move |pod| {
            let line = Line {
                node,
                pod,
                way_out: self.ways_out.get(&pod.pod).map(|way| way.text.as_str()),
                node_nothing_moves: self.standstill,
                node_restraint: self.restraint,
                node_move_after: self.move_after.filter(MoveAfter::is_own),
                node_move_share,
                node_losses: &self.damage.losses,
                node_waiting_services: &self.damage.waiting_services,
                node_unchecked: &self.damage.unchecked,
                node_leases,
            };
            serde_json::to_string(&line).map(|line| text::json(&line))
        })
    }

    /// The plan as a table.
    #[must_use]
    pub fn table(&self) -> String {
        let mut text = self.damage.opening();
        for remark in &self.remarks() {
            text += &format!("{}\n\n", printable(remark));
        }
        if self.pods.is_empty() {
            text += "no pod is on this node\n";
        } else {
            let rows = self
                .pods
                .iter()
                .map(|row| [&row.pod, row.action.word(), &row.why]);
            text += &pod_table(["POD", "ACTION", "WHY"], rows);
            text += &self.summary();
            text += &self.force_table();
        }
        let ways = self
            .ways_out
            .iter()
            .map(|(pod, way)| format!("{pod}: {}", way.text));
        text += &section("\nWays out:", ways);
        text + &services::describe(&self.damage.waiting_services) + &self.damage.limits(self.is_certain)
    }
}

fn pod_table<'a>(header: [&'a str; 3], rows: impl Iterator<Item = [&'a str; 3]>) -> String {
    let rows = std::iter::once(header).chain(rows);
    table(&Vec::from_iter(rows.map(|row| row.map(str::to_owned))))
}
