//! `detector cluster drill`: lets a healthy host be silent for some seconds, and prints how fast the stewards declared it
//! dead. With `--cause`, the stewards treat it as sick instead.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::builder::{ArgPredicate, PossibleValuesParser};
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};

use super::score::move_after::COMMAND as SET_MOVE_AFTER;
use super::status::remark;
use crate::read::api::ClusterApi;
use crate::read::incident_list::IncidentList;
use crate::read::installation::{Installation, is_stale};
use crate::tell::story::{count, duration, results};
use crate::terminal::{confirm, pause, print, print_error, yes};
use detector_controller::Sickness;
use detector_controller::node_incident::NodeIncident;
use detector_core::mesh_status::{MeshStatus, write_interval};
use detector_core::message::MAX_DRILL;
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::http::{MERGE, node_path, patch};
use detector_k8s::view::NodeView;
use detector_options::plan;
use detector_support::text::explain_hold;

/// Interval between two requests while the command waits.
const POLL: Duration = Duration::from_secs(1);

/// Time from the request to the report, besides the silence. Hosts that can stall are declared dead late.
const REPORT_LIMIT: Duration = Duration::from_secs(20);

/// Time until the host is `Alive` again. A host that was dead several times needs longer.
const RETURN_LIMIT: Duration = Duration::from_secs(60);

/// A steward uses its own clock if it differs from the API server's by less than this, in ms.
const CLOCK_TOLERANCE_MS: u64 = 5_000;

/// A drill that is to move pods should outlast `move-after` by this many seconds, and must do so by that many.
const USUAL_MARGIN_S: u64 = 4;
const LEAST_MARGIN_S: u64 = 2;

pub(super) fn command() -> Command {
    Command::new("drill")
        .about("Test the detection: a healthy host is silent for some seconds. Prints when it was declared dead. No pod is forced.")
        .arg(plan::node())
        .arg(
            Arg::new("seconds")
                .long("seconds")
                .default_value("5")
                .default_value_if("cause", ArgPredicate::IsPresent, "20")
                .value_parser(clap::value_parser!(u64).range(1..=MAX_DRILL.as_secs()))
                .help("Length of the silence, or of the sickness, for which the default is 20"),
        )
        .arg(
            Arg::new("cause")
                .long("cause")
                .value_parser(PossibleValuesParser::new(Sickness::all().map(Sickness::name)))
                .help("Test the evacuation instead: the stewards treat the node as sick. Their option evacuate must list this cause"),
        )
        .arg(yes())
}

pub(super) async fn run(api: &ClusterApi, options: &ArgMatches) -> anyhow::Result<ExitCode> {
    let node = options.get_one::<String>("node").cloned().unwrap_or_default();
    let seconds = options.get_one::<u64>("seconds").copied().unwrap_or_default();
    let path = node_path(&node);
    let (object, mesh, installation, now_ms) = tokio::try_join!(
        api.get::<NodeView>(&path),
        api.mesh_status(),
        Installation::read(api),
        api.time_ms(),
    )?;
    let object =
        object.with_context(|| format!("there is no Node {node:?}; `kubectl get nodes` lists the names"))?;
    let has_key = object.metadata.annotations.contains_key(names::PUBLIC_KEY);
    let mesh = match check(&node, has_key, &installation, mesh, now_ms) {
        Ok(mesh) => mesh,
        Err(reason) => bail!("no drill of {node}: {reason}"),
    };
    let moves_pods = mesh.mode == Mode::Enforce && installation.paused.is_none();
    let cause = options.get_one::<String>("cause");
    let too_short = too_short(&node, seconds, &mesh).filter(|_| cause.is_none());
    print(too_short.as_deref().unwrap_or_default())?;
    let question = if cause.is_some() {
        format!(
            "The stewards will evacuate {node}, as if it were sick. They may evict its pods. Start the drill?"
        )
    } else if too_short.is_some() {
        format!("The stewards will taint {node}, and shift traffic away from its pods. Start the drill?")
    } else {
        format!(
            "The stewards will move the pods of {node}, as after a real death, but a drill never forces a pod. \
             `kubectl detector plan {node}` lists them. Start the drill?"
        )
    };
    if moves_pods && !confirm(options, &question)? {
        print_error("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }

    // The user may have thought for a while.
    let asked_ms = api.time_ms().await?;
    let annotate = |value: Value| {
        patch(
            path.clone(),
            MERGE,
            json!({"metadata": {"annotations": {names::DRILL: value}}}),
        )
    };
    let length = Duration::from_secs(seconds);
    if let Some(cause) = cause {
        api.send::<Value>(&annotate(json!(format!("{asked_ms} {seconds} {cause}"))))
            .await?;
        print(&format!("{node} counts as sick for {seconds} s\n"))?;
        pause(length).await;
        api.send::<Value>(&annotate(Value::Null)).await?;
        let mut reports = reports(api, &node, asked_ms).await?;
        print(&describe_evacuation(&node, cause, reports.pop().as_ref())?)?;
        return Ok(ExitCode::SUCCESS);
    }
    let request = annotate(json!(format!("{asked_ms} {seconds}")));
    api.send::<Value>(&request).await?;
    print(&format!("{node} is silent for {seconds} s\n"))?;
    let report = tokio::select! {
        report = await_report(api, &node, asked_ms, length) => report,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted; the host sends again after {seconds} s")),
    };
    print(&describe(&node, &report?))?;
    await_return(api, &node, asked_ms + seconds * 1_000, mesh.members).await?;
    // As long as the host may be silent, the annotation keeps stewards from fencing it.
    api.send::<Value>(&annotate(Value::Null)).await?;
    print(&format!("{node} is Alive again\n"))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the state of the mesh if a drill can show something. The error says why it cannot.
fn check(
    node: &str,
    has_key: bool,
    installation: &Installation,
    mesh: Option<MeshStatus>,
    now_ms: u64,
) -> Result<MeshStatus, String> {
    if !has_key {
        return Err("it has no agent, so nobody observes it".to_owned());
    }
    if !installation.has_incidents {
        return Err("the resource NodeIncident is missing, which has the result: install the chart or the manifests again".to_owned());
    }
    let Some(mesh) = mesh.filter(|mesh| !is_stale(mesh, now_ms)) else {
        return Err("no steward works: see `kubectl detector status`".to_owned());
    };
    if let Some(hold) = mesh.hold {
        return Err(format!("all verdicts are on hold: {}", explain_hold(hold)));
    }
    if mesh.members.saturating_sub(mesh.left_nodes.len()) < 2 {
        return Err("the mesh has no other member, so nobody observes it".to_owned());
    }
    match mesh.nodes.get(node) {
        Some(member) if member.verdict != Verdict::Alive => {
            let remark = remark(member);
            let separator = if remark.is_empty() { "" } else { ": " };
            Err(format!(
                "it is {:?}, not Alive{separator}{remark}",
                member.verdict
            ))
        }
        // In a large cluster, healthy members are left out.
        None if mesh.omitted_nodes == 0 => Err("it has no verdict yet: try again in 10 s".to_owned()),
        _ => Ok(mesh),
    }
}

/// The note for a silence that does not outlast `move-after`, with the commands for one that does.
fn too_short(node: &str, seconds: u64, mesh: &MeshStatus) -> Option<String> {
    let own = mesh.nodes.get(node).and_then(|member| member.move_after);
    let wait_ms = own.map(|time| time.ms).or(mesh.move_after_ms);
    let wait_ms = wait_ms.filter(|ms| *ms >= seconds * 1_000)?;
    let is = if wait_ms == seconds * 1_000 {
        "may be"
    } else {
        "is"
    };
    let (wait_s, limit_s) = (wait_ms.div_ceil(1_000), MAX_DRILL.as_secs());
    let drill = format!(
        "kubectl detector drill {node} --seconds {}",
        limit_s.min(wait_s + USUAL_MARGIN_S)
    );
    let advice = if wait_s + LEAST_MARGIN_S <= limit_s {
        format!("To see them move:\n  {drill}")
    } else {
        let option = (!mesh.learns_pauses).then(|| Duration::from_millis(wait_ms).as_secs_f64().to_string());
        format!(
            "A drill lasts at most {limit_s} s. To see them move, lower move-after for that time:\n  \
             {SET_MOVE_AFTER}={} --wait\n  {drill}\n  {SET_MOVE_AFTER}={}",
            limit_s - USUAL_MARGIN_S,
            option.unwrap_or_default()
        )
    };
    Some(format!(
        "A drill of {seconds} s {is} too short to move pods, because move-after is {}. {advice}\n",
        duration(wait_ms)
    ))
}

/// Whether the host was declared dead, and the report shows if pods move. They do so only after `move-after`.
fn has_result(report: &NodeIncident) -> bool {
    report.verdict == Some(Verdict::Dead) && (report.pods_moved > 0 || report.heard_again_ms.is_some())
}

/// Waits until a steward has written the result.
async fn await_report(
    api: &ClusterApi,
    node: &str,
    asked_ms: u64,
    length: Duration,
) -> anyhow::Result<NodeIncident> {
    let mut last = None;
    for _ in 0..(length + REPORT_LIMIT).as_secs() {
        pause(POLL).await;
        last = reports(api, node, asked_ms).await?.pop().or(last);
        if let Some(report) = last.take_if(|report| has_result(report)) {
            return Ok(report);
        }
    }
    match last.and_then(|report| Some((report.verdict?, report))) {
        Some((Verdict::Dead, report)) => Ok(report),
        Some((verdict, _)) => {
            bail!("{node} became {verdict:?}, and not Dead: `kubectl detector status` may say why")
        }
        None => bail!(
            "{node} was not declared dead. An agent takes part in one drill a minute, and not while its host restarts: \
             try again in a minute. Otherwise, see `kubectl detector check`"
        ),
    }
}

/// The incidents of this drill, the oldest first.
async fn reports(api: &ClusterApi, node: &str, asked_ms: u64) -> anyhow::Result<Vec<NodeIncident>> {
    let incidents = IncidentList::from_cluster(api).await?.incidents;
    let reports = incidents.into_iter().map(|incident| incident.report);
    Ok(reports
        .filter(|report| is_of_drill(report, node, asked_ms))
        .collect())
}

/// What came of a faked sickness. It is an error if the stewards have not begun, or have stopped.
fn describe_evacuation(node: &str, cause: &str, report: Option<&NodeIncident>) -> anyhow::Result<String> {
    let Some((report, sick)) = report.and_then(|report| Some((report, report.sick.as_ref()?))) else {
        bail!("{node} was not evacuated. The option evacuate of the stewards must list the cause {cause}");
    };
    if let Some(why) = &sick.stopped {
        bail!("the stewards have stopped the evacuation of {node}: {why}");
    }
    Ok(format!(
        "{} `kubectl detector explain {node}` has the details.\n",
        results::summary(report)
    ))
}

fn is_of_drill(report: &NodeIncident, node: &str, asked_ms: u64) -> bool {
    report.drill && report.node == node && report.started_ms >= asked_ms.saturating_sub(CLOCK_TOLERANCE_MS)
}

fn describe(node: &str, report: &NodeIncident) -> String {
    let time = report.detected_ms.map_or_else(
        || "after an unknown time".to_owned(),
        |ms| format!("{ms} ms after its first lost probe"),
    );
    let pods = match (report.mode, report.pods_moved) {
        _ if report.is_short_pause() => ", but it was a pause that moved nothing".to_owned(),
        (_, 0) | (None, _) => String::new(),
        (Some(Mode::Enforce), 1) => ", and 1 pod was moved so far".to_owned(),
        (Some(Mode::Enforce), pods) => format!(", and {pods} pods were moved so far"),
        (Some(Mode::Observe), pods) => format!(", and {} would have been moved", count(pods, "pod")),
    };
    format!("{node} was declared dead {time}{pods}\n")
}

/// Waits until a state of the mesh that is newer than the silence says that the host is healthy.
async fn await_return(
    api: &ClusterApi,
    node: &str,
    silent_until_ms: u64,
    members: usize,
) -> anyhow::Result<()> {
    let limit = RETURN_LIMIT + 2 * write_interval(members);
    for _ in 0..limit.as_secs() {
        let mesh = api.mesh_status().await?;
        if mesh.is_some_and(|mesh| is_back(&mesh, node, silent_until_ms)) {
            return Ok(());
        }
        pause(POLL).await;
    }
    bail!(
        "{node} is not Alive {} s after the drill: see `kubectl detector status`",
        limit.as_secs()
    )
}

fn is_back(mesh: &MeshStatus, node: &str, silent_until_ms: u64) -> bool {
    let verdict = mesh.nodes.get(node).map(|member| member.verdict);
    mesh.written_ms > silent_until_ms && matches!(verdict, None | Some(Verdict::Alive))
}

#[cfg(test)]
mod tests;
