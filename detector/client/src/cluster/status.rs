//! `detector cluster status`: the verdict of each node, the workloads that suffer, and problems of the installation itself.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anstyle_query::windows::enable_ansi_colors;
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde::Serialize;

use crate::read::api::ClusterApi;
use crate::read::incident_list::IncidentList;
use crate::read::installation::{Component, Installation, Workload, age, is_stale};
use crate::tell::impact::{self, Impact};
use crate::tell::taints::{self, Situation, StayingTaint};
use crate::tell::{gates, outage};
use crate::terminal::paragraph::hang;
use crate::terminal::{is_closed_pipe, output, pause, print, print_error};
use detector_core::long_window::WindowReason;
use detector_core::mesh_status::{MemberStatus, MeshStatus, write_interval};
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::profile::LOSS_FLOOR;
use detector_core::verdict::Verdict;
use detector_k8s::view::{NodeView, PodView};
use detector_options::is_json;
use detector_support::text::{self, explain_hold, list, table};

/// Interval of `--watch`. Stewards write the state every 10 s, and new problems at once.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Moves the cursor to the start, and removes all text.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

/// A table with more nodes has only those with a problem.
const MAX_HEALTHY: usize = 100;

/// A state that is later than this shows its verdicts as past. Its steward may have died with a node that it calls `Alive`.
const PUNCTUAL: Duration = Duration::from_secs(3);

pub(super) fn command() -> Command {
    Command::new("status")
        .about("Print the verdict of each node, the workloads that are short of pods or have too many, and problems of the installation. The exit code is 1 if something is wrong.")
        .arg(
            Arg::new("watch")
                .long("watch")
                .short('w')
                .action(ArgAction::SetTrue)
                .help("Print it again every 5 s, until you press Ctrl-C"),
        )
        .arg(output())
}

/// The answer. `--output json` prints it as it is.
#[derive(Debug, Serialize)]
struct StatusReport {
    /// What is wrong with the installation itself.
    problems: Vec<String>,
    /// What is lost, if several nodes are silent, and what has become of their pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    outage: Option<String>,
    /// Names of the Nodes without an agent. They have no verdict.
    unobserved: Vec<String>,
    /// Our taints, and why each stays.
    taints: Vec<StayingTaint>,
    /// The affected nodes, their workloads, and the handed-over pods.
    #[serde(flatten)]
    impact: Impact,
    /// The time of the API server, in ms since the epoch.
    #[serde(skip)]
    now_ms: u64,
    /// Whether the pause switch is on.
    #[serde(skip)]
    is_switch_on: bool,
    /// Age of `mesh` in seconds.
    age_s: Option<u64>,
    /// The state of the mesh, as a steward sees it.
    mesh: Option<MeshStatus>,
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    if !options.get_flag("watch") {
        return show(api, options).await;
    }
    loop {
        // An old console of Windows shows the sequence instead of obeying it.
        if io::stdout().is_terminal() && !is_json(options) && enable_ansi_colors() != Some(false) {
            io::stdout().write_all(CLEAR_SCREEN)?;
        }
        match show(api, options).await {
            Err(error) if is_closed_pipe(&error) => return Err(error),
            // The API server may be away for a moment.
            Err(error) => print_error(&text::failure(error.as_ref())),
            Ok(_) => {}
        }
        pause(WATCH_INTERVAL).await;
    }
}

async fn show(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    let report = read(api).await?;
    if is_json(options) {
        print(&format!("{}\n", text::json(&serde_json::to_string(&report)?)))?;
    } else {
        print(&report.text())?;
    }
    Ok(ExitCode::from(u8::from(report.has_problem())))
}

async fn read(api: &ClusterApi) -> anyhow::Result<StatusReport> {
    let (installation, now_ms) = tokio::try_join!(Installation::read(api), api.time_ms())?;
    let (mesh, unreadable) = match api.mesh_status().await {
        Ok(mesh) => (mesh, None),
        Err(error) => (None, Some(format!("{error:#}"))),
    };
    let mut problems = Vec::new();
    for (component, workload) in [
        (Component::Agent, &installation.agents),
        (Component::Steward, &installation.stewards),
    ] {
        let waiting = match workload {
            Some(workload) if workload.ready() < workload.wanted() => waiting_pods(api, component).await?,
            _ => Vec::new(),
        };
        if !are_on_dead_nodes(&waiting, mesh.as_ref()) {
            problems.extend(missing_pods(component, workload.as_ref(), &waiting));
        }
    }
    problems.extend(unreadable);
    problems.extend(installation_problems(&installation, mesh.as_ref()));
    if installation.stewards.is_some() {
        problems.extend(mesh_problems(mesh.as_ref(), now_ms));
    }
    let unobserved = match &mesh {
        Some(mesh) if mesh.members > mesh.active_members() => unobserved_nodes(api).await?,
        _ => Vec::new(),
    };
    let outage = match mesh
        .as_ref()
        .filter(|mesh| !outage::silent_nodes(mesh).is_empty())
    {
        // Without the incidents, the story says that the pods are not counted.
        Some(mesh) => outage::tell(
            mesh,
            &IncidentList::from_cluster(api)
                .await
                .unwrap_or_default()
                .incidents,
        ),
        None => None,
    };
    let situation = Situation {
        installation: &installation,
        mesh: mesh.as_ref(),
        now_ms,
    };
    let (taints, impact) = tokio::join!(taints::read_all(api, &situation), impact::read(api, &situation));
    Ok(StatusReport {
        problems,
        outage,
        unobserved,
        taints,
        impact,
        now_ms,
        is_switch_on: installation.paused.is_some(),
        age_s: mesh.as_ref().map(|mesh| age(mesh, now_ms).as_secs()),
        mesh,
    })
}

/// The nodes of the pods that are not ready. A pod without a node has its own name here.
async fn waiting_pods(api: &ClusterApi, component: Component) -> anyhow::Result<Vec<String>> {
    let pods: Vec<PodView> = api.list(&component.pods_path()).await?;
    let waiting = pods.iter().filter(|pod| !pod.is_ready());
    Ok(waiting
        .map(|pod| pod.node().unwrap_or(&pod.metadata.name).to_owned())
        .collect())
}

/// Whether all of these pods are on nodes that have died or left. The report shows those, and nothing is wrong with the pods.
fn are_on_dead_nodes(waiting: &[String], mesh: Option<&MeshStatus>) -> bool {
    // During a hold, a dead node gets no verdict.
    let is_held = mesh.is_some_and(|mesh| mesh.hold.is_some());
    let is_dead = |name| {
        mesh.and_then(|mesh| mesh.nodes.get(name)).is_some_and(|node| {
            node.verdict == Verdict::Dead || (is_held && (node.silent || node.heard_by == 0))
        })
    };
    let has_left = |name| mesh.is_some_and(|mesh| mesh.left_nodes.contains(name));
    !waiting.is_empty() && waiting.iter().all(|name| is_dead(name) || has_left(name))
}

async fn unobserved_nodes(api: &ClusterApi) -> anyhow::Result<Vec<String>> {
    let nodes: Vec<NodeView> = api.list("/api/v1/nodes").await?;
    let without_key = nodes
        .into_iter()
        .filter(|node| !node.metadata.annotations.contains_key(names::PUBLIC_KEY));
    Ok(without_key.map(|node| node.metadata.name).collect())
}

fn missing_pods(component: Component, workload: Option<&Workload>, waiting: &[String]) -> Option<String> {
    let name = component.label();
    let Some(workload) = workload else {
        return Some(format!("there are no {name}s: see deploy/docs/install.md"));
    };
    let (ready, wanted) = (workload.ready(), workload.wanted());
    (ready < wanted || wanted == 0).then(|| {
        let waiting = if waiting.is_empty() {
            String::new()
        } else {
            format!(", and not those on {}", list(waiting))
        };
        format!(
            "{ready} of {wanted} {name}s are ready{waiting}: `kubectl -n {} describe pods -l app.kubernetes.io/component={name}` says why",
            names::NAMESPACE
        )
    })
}

/// The command that brings the ConfigMap of the pause switch back.
pub(super) fn create_switch() -> String {
    format!(
        "`kubectl -n {} create configmap {}`",
        names::NAMESPACE,
        names::SETTINGS
    )
}

fn installation_problems(installation: &Installation, mesh: Option<&MeshStatus>) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(reason) = &installation.paused {
        problems.push(match mesh.filter(|mesh| !mesh.paused) {
            Some(_) => format!(
                "the pause switch is on ({reason:?}), but the stewards have not confirmed it, so pods may still move: \
                 if this stays for 20 s, see deploy/docs/runbook.md#stop-every-write"
            ),
            None => format!(
                "the pause switch is on ({reason:?}), so no pod is moved: remove the key `paused` from the ConfigMap {}",
                names::SETTINGS
            ),
        });
    }
    if installation.lacks_switch && installation.stewards.is_some() {
        problems.push(format!(
            "the ConfigMap of the pause switch is missing: run {}",
            create_switch()
        ));
    }
    if !installation.has_incidents && installation.stewards.is_some() {
        problems.push(
            "the resource NodeIncident is missing, so incidents are only in the logs: install the chart or the manifests again"
                .to_owned(),
        );
    }
    problems
}

fn mesh_problems(mesh: Option<&MeshStatus>, now_ms: u64) -> Vec<String> {
    let Some(mesh) = mesh else {
        return vec![format!(
            "no steward has written the state of the mesh: it comes 10 s after the start, or `kubectl -n {} logs deployment/steward` says why not",
            names::NAMESPACE
        )];
    };
    let mut problems = Vec::new();
    if is_stale(mesh, now_ms) {
        problems.push(format!(
            "the state below is {} s old, so no steward works: see `kubectl -n {} logs deployment/steward`",
            age(mesh, now_ms).as_secs(),
            names::NAMESPACE
        ));
    }
    if let Some(hold) = mesh.hold {
        problems.push(format!("all verdicts `Dead` are on hold: {}", explain_hold(hold)));
    }
    if mesh.active_members() < 2 {
        problems.push("the mesh has fewer than two members, so no host is declared dead".to_owned());
    }
    let mut versions: BTreeMap<&str, usize> = BTreeMap::new();
    for node in mesh.nodes.values().filter(|node| !node.version.is_empty()) {
        *versions.entry(&node.version).or_default() += 1;
    }
    if versions.len() > 1 {
        let versions = versions
            .iter()
            .map(|(version, agents)| format!("{version} on {agents}"));
        let versions: Vec<String> = versions.collect();
        problems.push(format!(
            "agents have several versions: {}. This is normal during an upgrade",
            list(&versions)
        ));
    }
    problems
}

impl StatusReport {
    /// A Node without an agent is no problem, as some platforms cannot run one. If an agent is missing, the list of
    /// problems has it.
    fn has_problem(&self) -> bool {
        let mut nodes = self.mesh.iter().flat_map(|mesh| mesh.nodes.values());
        !self.problems.is_empty() || self.impact.overdue().is_some() || nodes.any(MemberStatus::has_problem)
    }

    fn text(&self) -> String {
        let mut text: String = self
            .problems
            .iter()
            .map(|problem| format!("PROBLEM  {}\n", problem.replace('\n', " ")))
            .collect();
        text.extend(self.outage.iter().map(|outage| hang("OUTAGE   ", outage)));
        text.push_str(&self.impact.text(self.now_ms));
        let taints = self.taints.iter().map(|taint| format!("{taint}\n"));
        let Some(mesh) = &self.mesh else {
            return text + &taints.collect::<String>();
        };
        if !text.is_empty() {
            text.push('\n');
        }
        let mode = match mesh.mode {
            Mode::Observe => "observe",
            Mode::Enforce => "enforce",
        };
        let paused = match (mesh.paused, self.is_switch_on) {
            (true, false) => ", still paused although the switch is off",
            _ => "",
        };
        text.push_str(&format!(
            "mode {mode}{paused}, {} members, stewards on {}, {} s ago\n\n",
            mesh.members,
            list(&mesh.stewards),
            self.age_s.unwrap_or_default()
        ));
        let shows_all = mesh.nodes.len() <= MAX_HEALTHY;
        let mut shown: Vec<_> = mesh
            .nodes
            .iter()
            .filter(|(_, node)| shows_all || node.has_problem())
            .collect();
        // The sort is stable, so names stay in their order.
        shown.sort_by_key(|(_, node)| Reverse(node.has_problem()));
        let healthy = mesh.omitted_nodes.saturating_add(mesh.nodes.len() - shown.len());
        let mut rows =
            vec![["NODE", "VERDICT", "ROUND TRIP", "LOSS", "ECHO", "AGENT", "REMARK"].map(str::to_owned)];
        let is_late = age(mesh, self.now_ms) > write_interval(mesh.members) + PUNCTUAL;
        rows.extend(shown.into_iter().map(|(name, node)| row(name, node, is_late)));
        if rows.len() > 1 {
            text.push_str(&table(&rows));
        }
        if healthy > 0 {
            text.push_str(&format!("{healthy} healthy nodes are not shown\n"));
        }
        text.extend(taints);
        if !self.unobserved.is_empty() {
            text.push_str(&format!("no agent, so no verdict: {}\n", list(&self.unobserved)));
        }
        if !mesh.left_nodes.is_empty() {
            text.push_str(&format!(
                "left the mesh, so no verdict: {}\n",
                list(&mesh.left_nodes)
            ));
        }
        text.extend(partial_refusals(mesh).map(|note| note + "\n"));
        for (reason, found) in long_windows(mesh) {
            text.push_str(&format!("{found}\n  fix: {}\n", reason.fix()));
        }
        let gates = gates::of(mesh);
        text.extend(gates::summary(&gates).map(|summary| format!("gates: {summary}\n")));
        for (obstacle, found) in gates::obstacles(&gates) {
            text.push_str(&format!("{found}\n  fix: {}\n", obstacle.describe().1));
        }
        text
    }
}

/// Says on how many nodes the refusals work only partly. This is no problem, as nothing is wrong with them.
pub(super) fn partial_refusals(mesh: &MeshStatus) -> Option<String> {
    (mesh.refusing_partly > 0).then(|| {
        format!(
            "{} of {} nodes reject connections to dead pods only partly, because their network plugin can bypass nftables",
            mesh.refusing_partly, mesh.members
        )
    })
}

/// Names the nodes whose window is longer than the profile's, in one sentence for each reason.
pub(super) fn long_windows(mesh: &MeshStatus) -> Vec<(WindowReason, String)> {
    let mut by_reason: BTreeMap<WindowReason, Vec<String>> = BTreeMap::new();
    for (name, node) in &mesh.nodes {
        if let Some(window) = node.long_window {
            by_reason
                .entry(window.reason)
                .or_default()
                .push(format!("{name} ({} ms)", window.ms));
        }
    }
    let listed = by_reason.values().map(Vec::len).sum();
    let total = if mesh.long_windows > listed {
        format!(". In all, {} nodes have a longer window", mesh.long_windows)
    } else {
        String::new()
    };
    let sentence = |(reason, nodes): (WindowReason, Vec<String>)| {
        let (nodes, why) = (list(&nodes), reason.text());
        (
            reason,
            format!("longer window than the profile's on {nodes}, because {why}{total}"),
        )
    };
    by_reason.into_iter().map(sentence).collect()
}

fn row(name: &str, node: &MemberStatus, is_late: bool) -> [String; 7] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let known = |text: &str| or_dash((!text.is_empty()).then(|| text.to_owned()));
    let round_trip = node
        .round_trip_us()
        .map(|time| format!("{:.2} ms", f64::from(time) / 1e3));
    // An estimate is never lower than this.
    let loss = node.loss_permille().map(|loss| match f64::from(loss) / 1e3 {
        loss if loss <= LOSS_FLOOR => format!("< {:.0} %", LOSS_FLOOR * 1e2),
        loss => format!("{:.0} %", loss * 1e2),
    });
    // The figures of a silent host are those from before its silence.
    let is_heard = |_: &String| node.heard_by > 0 && !node.silent && node.verdict != Verdict::Dead;
    [
        name.to_owned(),
        format!("{}{:?}", if is_late { "was " } else { "" }, node.verdict),
        or_dash(round_trip.filter(is_heard)),
        or_dash(loss.filter(is_heard)),
        known(&node.echo),
        known(&node.version),
        remark(node),
    ]
}

/// Why an operator should look at this node.
pub(super) fn remark(node: &MemberStatus) -> String {
    let mut remarks: Vec<String> = node.causes.iter().map(|cause| cause.to_string()).collect();
    remarks.extend(node.hold.map(|hold| format!("on hold: {}", explain_hold(hold))));
    if node.other_profile {
        remarks
            .push("its agent has another profile than the stewards, so its reports do not count".to_owned());
    }
    remarks.extend(
        node.long_window
            .map(|window| format!("its window is {} ms", window.ms)),
    );
    remarks.extend(node.move_after.map(|time| format!("its move-after is {time}")));
    if node.silent && node.verdict != Verdict::Dead {
        remarks.push(String::from("its observers miss it"));
    } else if node.heard_by < node.observers && node.verdict != Verdict::Dead {
        remarks.push(format!(
            "{} of {} observers hear it",
            node.heard_by, node.observers
        ));
    }
    remarks.join("; ")
}

#[cfg(test)]
mod tests;
