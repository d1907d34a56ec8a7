//! IO: `detector plan`. It reads what decides about the pods of a node, from an API server or from files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::kube::operator::OperatorApi;
use crate::kube::reply::{self, TryResult};
use crate::kube::saved_objects::SavedFiles;
use crate::kube::view::{LeaseView, NodeView, Page};
use detector_core::fence::Proof;
use detector_core::leases::{LIST_PATH, Lease};
use detector_core::remediation::Force;
use detector_core::remediation::api::http::{build_request, get};
use detector_core::remediation::api::{Answer, Call, Outcome};
use detector_core::remediation::node_plan::{
    DecidingKind, NodePlan, PlannedAction, PlannedForce, PlannedPod,
};
use detector_core::remediation::policy::StayReason;
use detector_core::remediation::scope::Scope;

/// Number of requests at once.
const PARALLEL: usize = 8;

/// Nodes come in pages, because 5,000 of them would not arrive within the time limit of one request.
const NODES_PATH: &str = "/api/v1/nodes?limit=500";

/// The plan for a node, and what a user should know about it.
#[derive(Debug)]
pub struct PlanReport {
    /// Why stewards leave the whole node alone, or would not notice its death.
    pub remark: Option<String>,
    /// The plan for each pod.
    pub pods: Vec<PlannedPod>,
    /// Names missing objects, and the command that saves them.
    pub hint: Option<String>,
    /// The Leases whose leaders run on the node, as `NAMESPACE/NAME`. None: the Leases could not be read.
    pub leases: Option<Vec<String>>,
    /// Whether the forced move is part of the plan.
    has_force: bool,
}

/// One line of JSON. Each line is about a pod, so each repeats what holds for the node.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    pod: &'a PlannedPod,
    /// The share of the node's pods with the action `move` or `delete`, from 0 to 1.
    node_move_share: f64,
    node_leases: Option<&'a [String]>,
}

/// The `Hostname` address of the Node, if this is the answer about it.
fn hostname(outcome: &Outcome) -> Option<String> {
    match outcome {
        Outcome::Done(Answer::Node(node)) => node.hostname.clone(),
        _ => None,
    }
}

/// Whether a pod stays because two of it must not run at once. A proof moves it, unless its data is on the node.
const fn runs_once(row: &PlannedPod) -> bool {
    matches!(
        row.stay_reason,
        Some(
            StayReason::StatefulSet
                | StayReason::OtherController
                | StayReason::SharedVolume
                | StayReason::ExclusiveClaim
                | StayReason::OnlyWriter
                | StayReason::PerhapsOnlyWriter
        )
    )
}

/// The resource of a read that was refused, if a proof depends on it.
fn refused_resource(call: &Call, outcome: &Outcome) -> Option<&'static str> {
    let resource = match call {
        Call::ReadClaim { .. } => "persistentvolumeclaims",
        Call::ReadVolume { .. } => "persistentvolumes",
        Call::ReadDriver { .. } => "csidrivers",
        Call::ListAttachments { .. } => "volumeattachments",
        _ => return None,
    };
    matches!(outcome, Outcome::Refused(_)).then_some(resource)
}

fn start_plan(node: &str, force: Option<&Force>) -> NodePlan {
    match force {
        Some(force) => NodePlan::new(node).with_force(force.clone()),
        None => NodePlan::new(node),
    }
}

impl PlanReport {
    fn new(node: &str, plan: &NodePlan, has_force: bool, hint: Option<String>) -> anyhow::Result<Self> {
        let remark = match plan.left_alone() {
            Some(reason) => Some(format!("{node} is left alone: {reason}")),
            None if plan.is_observed() => Some(format!(
                "{node} is only observed, as --enforce-nodes names other nodes. With enforcement, stewards would do this:"
            )),
            None if plan.has_agent() => None,
            None => Some(format!(
                "{node} has no agent yet, so stewards would not notice its death. With an agent, they would do this:"
            )),
        };
        Ok(Self {
            remark,
            pods: plan.pods().context("an answer about the pods is missing")?,
            hint,
            leases: None,
            has_force,
        })
    }

    /// Adds those of the Leases that the host or one of its pods holds.
    fn with_leases(mut self, all: Option<Vec<Lease>>, node: &str, hostname: Option<&str>) -> Self {
        let pods = self
            .pods
            .iter()
            .filter_map(|row| Some(row.pod.split_once('/')?.1));
        let names: Vec<&str> = pods.chain([node]).chain(hostname).collect();
        self.leases = all.map(|all| {
            let held = all.iter().filter(|lease| lease.is_held_by(names.iter().copied()));
            held.map(|lease| lease.id.to_string()).collect()
        });
        self
    }

    /// The pods that the proof Off would move.
    pub fn forced(&self) -> impl Iterator<Item = &str> {
        let pods = self.force_rows().filter(|(_, force)| force.proof.is_some());
        pods.map(|(pod, _)| pod)
    }

    fn force_rows(&self) -> impl Iterator<Item = (&str, &PlannedForce)> {
        let rows = self.pods.iter();
        rows.filter_map(|row| Some((row.pod.as_str(), row.force.as_ref()?)))
    }

    /// What the forced move would do. If it is off, there is only advice. `width` is that of the names of the pods.
    fn force_table(&self, width: usize) -> String {
        if !self.has_force {
            return match self.pods.iter().filter(|row| runs_once(row)).count() {
                0 => String::new(),
                pods => format!(
                    "The option force may move {pods} more: see deploy/databases.md, and try this command with `--force on`.\n"
                ),
            };
        }
        if self.force_rows().next().is_none() {
            return String::from("No pod waits for a proof, so none would be forced.\n");
        }
        let line = |pod: &str, proof: &str, why: &str| format!("{pod:<width$}  {proof:<7}  {why}\n");
        let mut text = format!("\n{}", line("POD", "PROOF", "WHY"));
        for (pod, force) in self.force_rows() {
            text.push_str(&line(pod, force.proof.map_or("none", Proof::word), &force.why));
        }
        let with = |proof| {
            self.force_rows()
                .filter(|(_, force)| force.proof == Some(proof))
                .count()
        };
        if with(Proof::Gate) > 0 {
            return format!("{text}\nForced on the proof Gate: {}.\n", with(Proof::Gate));
        }
        text.push_str(&format!(
            "\nForced on the proof Storage: {}. Only when somebody says that the machine is off: {}.\n",
            with(Proof::Storage),
            with(Proof::Off)
        ));
        let blockers = self.force_rows().filter(|(_, force)| force.blocks_storage);
        let blockers: Vec<&str> = blockers.map(|(pod, _)| pod).collect();
        if !blockers.is_empty() {
            text.push_str(&format!(
                "These pods block the proof Storage for the whole node:\n  {}\n",
                blockers.join("\n  ")
            ));
        }
        let blockers = self.force_rows();
        let blockers =
            blockers.filter_map(|(pod, force)| Some(format!("{pod}: {}", force.blocks_gate.as_ref()?)));
        let blockers: Vec<String> = blockers.collect();
        if !blockers.is_empty() {
            text.push_str(&format!(
                "These pods block the proof Gate for the whole node:\n  {}\n",
                blockers.join("\n  ")
            ));
        }
        text + &self.data_warning()
    }

    /// Names the pods that lose their data by a fence. Empty: there is none.
    #[must_use]
    pub fn data_warning(&self) -> String {
        let pods = self.force_rows().filter(|(_, force)| force.starts_empty);
        let pods: Vec<&str> = pods.map(|(pod, _)| pod).collect();
        if pods.is_empty() {
            return String::new();
        }
        format!(
            "If the node stays down after a fence, Kubernetes starts these pods elsewhere without their hostPath data:\n  {}\n",
            pods.join("\n  ")
        )
    }

    fn count(&self, action: PlannedAction) -> usize {
        self.pods.iter().filter(|row| row.action == action).count()
    }

    /// The share of the pods for which stewards would cause a replacement.
    fn move_share(&self) -> f64 {
        (self.count(PlannedAction::Move) + self.count(PlannedAction::Delete)) as f64
            / self.pods.len().max(1) as f64
    }

    /// The text for standard output, and that for standard error. If a program reads the output, remarks are only in
    /// the second one.
    ///
    /// # Errors
    /// A row cannot be encoded.
    pub fn texts(&self, is_json: bool) -> serde_json::Result<(String, String)> {
        let mut errors: Vec<&str> = self.hint.iter().map(String::as_str).collect();
        if !is_json {
            return Ok((self.table(), errors.concat()));
        }
        errors.splice(0..0, self.remark.as_deref());
        let (node_move_share, node_leases) = (self.move_share(), self.leases.as_deref());
        let rows = self.pods.iter().map(|pod| {
            serde_json::to_string(&Line {
                pod,
                node_move_share,
                node_leases,
            })
        });
        Ok((rows.collect::<Result<Vec<_>, _>>()?.join("\n"), errors.join("\n")))
    }

    /// The plan as a table.
    #[must_use]
    pub fn table(&self) -> String {
        let width = |cells: &mut dyn Iterator<Item = &str>| cells.map(|cell| cell.chars().count()).max();
        let pods = width(&mut self.pods.iter().map(|row| row.pod.as_str())).unwrap_or_default();
        let line = |pod: &str, action: &str, why: &str| format!("{pod:<pods$}  {action:<6}  {why}\n");
        let mut text = String::new();
        if let Some(remark) = &self.remark {
            text.push_str(&format!("{remark}\n\n"));
        }
        if self.pods.is_empty() {
            text.push_str("no pod is on this node\n");
        } else {
            text.push_str(&line("POD", "ACTION", "WHY"));
        }
        for row in &self.pods {
            text.push_str(&line(&row.pod, row.action.word(), &row.why));
        }
        if !self.pods.is_empty() {
            let (moved, deleted) = (self.count(PlannedAction::Move), self.count(PlannedAction::Delete));
            text.push_str(&format!(
                "\n{} of {} pods would move ({:.0} %): {moved} handed over, {deleted} deleted.\n",
                moved + deleted,
                self.pods.len(),
                self.move_share() * 100.0
            ));
            text.push_str(&self.force_table(pods));
        }
        match self.leases.as_deref() {
            None => text.push_str("\nLeases are not checked. This needs the output of `kubectl get leases -A -o json`, or the right to run it.\n"),
            Some([]) => {}
            Some(leases) => text.push_str(&format!(
                "\nThis node holds these Leases. After its death, each has no leader until it expires or is released:\n  {}\n",
                leases.join("\n  ")
            )),
        }
        // Names in a file may have characters that change what a terminal shows.
        text.replace(|c: char| c.is_control() && c != '\n', "\u{fffd}")
    }
}

/// Makes the plan for a node from saved lists. `scope` and `force` have the stewards' own options.
///
/// # Errors
/// A file cannot be read, or no file knows the node.
pub fn from_files(
    node: &str,
    files: &[PathBuf],
    scope: &Scope,
    force: Option<&Force>,
) -> anyhow::Result<PlanReport> {
    let files = SavedFiles::read(files).map_err(anyhow::Error::msg)?;
    let saved = files.objects().map_err(anyhow::Error::msg)?;
    ensure!(
        saved.has_node(node),
        "the files have no Node {node:?} and no pod on it; `kubectl get nodes` lists the names, and \
         `kubectl get nodes,pods -A -o json` prints what is needed{}",
        saved
            .remarks()
            .iter()
            .map(|remark| format!("\n{remark}"))
            .collect::<String>()
    );
    let (mut plan, mut host, mut refused) = (start_plan(node, force), None, BTreeSet::new());
    loop {
        let requests = plan.take_requests();
        if requests.is_empty() {
            break;
        }
        for request in requests {
            let outcome = saved.answer(&request.call, scope).map_err(anyhow::Error::msg)?;
            host = host.or(hostname(&outcome));
            refused.extend(force.and(refused_resource(&request.call, &outcome)));
            plan.handle_answer(request.id, outcome);
        }
    }
    if plan.needs_nodes() {
        plan.set_nodes(saved.nodes(scope).map_err(anyhow::Error::msg)?);
    }
    let missing = resources(&plan.unreadable_kinds(), refused);
    let hint = if !saved.has_pods() {
        Some(format!(
            "The files have no pods. Save them with `kubectl get pods -A --field-selector spec.nodeName={node} -o json`, \
             and add this file to --from."
        ))
    } else if missing.is_empty() {
        None
    } else {
        Some(format!(
            "Some rows depend on objects that are in none of the files. Save them with \
             `kubectl get {missing} -A -o json`, and add this file to --from."
        ))
    };
    let hint = saved
        .remarks()
        .into_iter()
        .chain(hint)
        .reduce(|all, next| all + "\n" + &next);
    let leases = saved.leases().map_err(anyhow::Error::msg)?;
    Ok(PlanReport::new(node, &plan, force.is_some(), hint)?.with_leases(leases, node, host.as_deref()))
}

/// Makes the plan for a node from the present objects of the cluster. `scope` and `force` have the stewards' own options.
///
/// # Errors
/// The API server does not answer, or there is no such Node.
pub async fn from_cluster(
    node: &str,
    api: &impl OperatorApi,
    scope: &Scope,
    force: Option<&Force>,
) -> anyhow::Result<PlanReport> {
    let (mut plan, mut host, mut refused) = (start_plan(node, force), None, BTreeSet::new());
    loop {
        let requests = plan.take_requests();
        if requests.is_empty() {
            break;
        }
        for some in requests.chunks(PARALLEL) {
            let outcomes = join_all(some.iter().map(|request| ask(api, &request.call, scope)));
            for (request, outcome) in some.iter().zip(outcomes.await) {
                let outcome = outcome?;
                host = host.or(hostname(&outcome));
                refused.extend(force.and(refused_resource(&request.call, &outcome)));
                plan.handle_answer(request.id, outcome);
            }
        }
    }
    let mut may_list_nodes = true;
    if plan.needs_nodes() {
        match list::<NodeView>(api, NODES_PATH).await? {
            Some(nodes) => plan.set_nodes(nodes.iter().map(|view| view.node(scope)).collect()),
            None => may_list_nodes = false,
        }
    }
    let mut kinds = plan.unreadable_kinds();
    let lacks_nodes = kinds.remove(&DecidingKind::Node) && !may_list_nodes;
    let missing = resources(&kinds, refused);
    let to_get = (!missing.is_empty()).then(|| format!("get {missing}"));
    let rights: Vec<&str> = to_get
        .as_deref()
        .into_iter()
        .chain(lacks_nodes.then_some("list nodes"))
        .collect();
    let hint = (!rights.is_empty()).then(|| {
        let rights = rights.join(", and to ");
        format!("Some rows depend on objects that you may not read. You need the right to {rights}.")
    });
    let leases = list::<LeaseView>(api, LIST_PATH).await?;
    let leases = leases.map(|leases| leases.iter().map(LeaseView::lease).collect());
    Ok(PlanReport::new(node, &plan, force.is_some(), hint)?.with_leases(leases, node, host.as_deref()))
}

/// None: the user may not list them.
async fn list<T: DeserializeOwned>(
    api: &impl OperatorApi,
    first_page: &str,
) -> anyhow::Result<Option<Vec<T>>> {
    let (mut items, mut path) = (Vec::new(), first_page.to_owned());
    loop {
        let reply = api
            .exchange(&get(path.clone()))
            .await
            .map_err(anyhow::Error::msg)?;
        let page: Page<T> = match reply.code {
            200 => serde_json::from_slice(&reply.body).with_context(|| format!("GET {path}"))?,
            403 => return Ok(None),
            code => bail!("GET {path}: status {code}; try again"),
        };
        items.extend(page.items);
        if page.metadata.r#continue.is_empty() {
            return Ok(Some(items));
        }
        path = format!("{first_page}&continue={}", page.metadata.r#continue);
    }
}

async fn ask(api: &impl OperatorApi, call: &Call, scope: &Scope) -> anyhow::Result<Outcome> {
    let request = build_request(call, "");
    let reply = api.exchange(&request).await;
    let reply = reply.map_err(anyhow::Error::msg)?;
    match (call, reply::read(call, reply.code, &reply.body, scope)) {
        (Call::ReadNode { name }, TryResult::Final(Outcome::Missing)) => {
            bail!("there is no Node {name:?}; `kubectl get nodes` lists the names")
        }
        // Nothing can be said without these.
        (Call::ReadNode { .. } | Call::ListPods { .. }, TryResult::Final(Outcome::Refused(reason))) => {
            bail!("GET {}: refused: {reason}", request.path)
        }
        (_, TryResult::Final(outcome)) => Ok(outcome),
        (_, TryResult::Again(reason)) => bail!("GET {}: {reason}; try again", request.path),
    }
}

/// The names of these kinds for `kubectl get`, and the others. A ReplicaSet decides together with its Deployment.
fn resources(kinds: &BTreeSet<DecidingKind>, mut others: BTreeSet<&str>) -> String {
    let names = kinds.iter().map(|kind| match kind {
        DecidingKind::Node => "nodes",
        DecidingKind::Namespace => "namespaces",
        DecidingKind::PersistentVolumeClaim => "persistentvolumeclaims",
        DecidingKind::PersistentVolume => "persistentvolumes",
        DecidingKind::ReplicationController => "replicationcontrollers",
        DecidingKind::ReplicaSet | DecidingKind::Deployment => "replicasets,deployments",
    });
    let mut names: Vec<&str> = names.collect();
    names.dedup();
    others.retain(|other| !names.contains(other));
    names.extend(others);
    names.join(",")
}

#[cfg(test)]
mod tests;
