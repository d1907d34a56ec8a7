//! `detector cluster explain`: tells one incident, for a person who knows Kubernetes and not this program.

use std::process::ExitCode;

use anyhow::Context;
use clap::{Arg, ArgAction, ArgMatches, Command};
use serde::Serialize;

use crate::read::api::{ClusterApi, NamedIncident};
use crate::read::incident_list::{IncidentList, from};
use crate::read::installation::is_stale;
use crate::tell::story::{Advice, PodGroup, Story, date, duration, is_back};
use crate::tell::{host_reports, outage, taints};
use crate::terminal::paragraph::hang;
use crate::terminal::{output, print, warn};
use detector_controller::node_incident::API_VERSION;
use detector_core::mesh_status::MeshStatus;
use detector_core::verdict::Verdict;
use detector_k8s::http::node_path;
use detector_options::is_json;
use detector_support::text::{self, explain_hold, printable, table};

/// Defines the subcommand.
pub(super) fn command() -> Command {
    Command::new("explain")
        .about("Explain what the stewards did about a node, and why")
        .arg(
            Arg::new("subject")
                .value_name("NODE|INCIDENT")
                .help("Name of a Node, for its newest incident, or name of a NodeIncident. By default, the newest incident."),
        )
        .arg(
            Arg::new("all")
                .long("all")
                .action(ArgAction::SetTrue)
                .help("Print each step and pod, and the reports of the observers"),
        )
        .arg(output())
        .arg(from())
}

/// Runs the subcommand.
///
/// # Errors
/// There is no such incident, or it cannot be read.
pub(super) async fn run(api: anyhow::Result<ClusterApi>, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    // A saved incident may be from another cluster.
    let cluster = api
        .as_ref()
        .ok()
        .filter(|_| !matches.contains_id("from"))
        .cloned();
    let list = IncidentList::read(api, matches).await?;
    let newest = list.incidents.last().map(|incident| &incident.report.node);
    let Some(subject) = matches.get_one::<String>("subject").or(newest) else {
        warn(&list.remark([]));
        anyhow::bail!("there is no incident to explain. `kubectl detector status` shows the nodes now");
    };
    let is_whole = matches.get_flag("all");
    let mesh = match &cluster {
        Some(api) => current_mesh(api).await,
        None => None,
    };
    let incident = find(&list, subject).map_err(|error| {
        warn(&list.remark([]));
        let why = mesh
            .as_ref()
            .and_then(|mesh| why_none(mesh, subject, &list.incidents));
        why.map_or(error, anyhow::Error::msg)
    })?;
    let text = if is_json(matches) {
        to_json(incident)?
    } else if let Some(api) = cluster {
        let node = &incident.report.node;
        // A silence during a storm has no incident, so this one may be about an earlier death.
        let state = mesh.as_ref().and_then(|mesh| present_problem(mesh, node));
        let state = state.map(|state| format!("{node} is {state}"));
        let taints = taints::read_one(&api, node, &list.incidents).await;
        let outage = mesh
            .as_ref()
            .and_then(|mesh| outage_of(mesh, node, &list.incidents));
        let lines = state
            .into_iter()
            .chain(outage)
            .chain(taints.iter().map(ToString::to_string));
        let now: String = lines.map(|line| hang("- ", &line)).collect();
        let title = if now.is_empty() { "" } else { "\nTHE NODE NOW\n" };
        // The Node only adds to the answer, so a user need not have the right to read it.
        let object = api.get(&node_path(node)).await.ok().flatten().unwrap_or_default();
        let reports = host_reports::read(&api, &incident.report, &object, is_whole).await;
        let is_back = is_back(&incident.report, mesh.as_ref(), Some(&object));
        explain(incident, is_back, is_whole) + &reports + title + &now
    } else {
        let is_back = is_back(&incident.report, list.mesh.as_ref(), None);
        explain(incident, is_back, is_whole)
    };
    print(&text)?;
    if !is_json(matches) && subject != incident.name() {
        print(&before_pause(&list, incident).unwrap_or_default())?;
    }
    warn(&list.remark([incident]));
    Ok(ExitCode::SUCCESS)
}

/// Points from a short pause to the node's last other incident, which the user may be looking for.
fn before_pause(list: &IncidentList, shown: &NamedIncident) -> Option<String> {
    let mut of_node = list
        .incidents
        .iter()
        .filter(|other| other.report.node == shown.report.node);
    let other = of_node.rfind(|other| !other.report.is_short_pause())?;
    shown.report.is_short_pause().then(|| {
        format!(
            "\nIts last incident that was no short pause began on {}:\n  kubectl detector explain {}\n",
            date(other.report.started_ms),
            other.name()
        )
    })
}

/// Finds an incident by its name, or the newest one of a node.
fn find<'a>(list: &'a IncidentList, subject: &str) -> anyhow::Result<&'a NamedIncident> {
    let newest_first = || list.incidents.iter().rev();
    let found = newest_first()
        .find(|incident| incident.name() == subject)
        .or_else(|| newest_first().find(|incident| incident.report.node == subject));
    found.with_context(|| {
        let unreadable = list.unreadable.iter().find(|(name, _)| name == subject);
        unreadable.map_or_else(
            || {
                format!(
                    "no incident of {:?}: the stewards have recorded none, or the object is gone. \
                     A short suspicion, or one during a storm, is only in their logs. \
                     `kubectl get nodeincidents` lists all nodes with incidents",
                    printable(subject)
                )
            },
            |(name, problem)| format!("{name:?}: this version of the program cannot read it: {problem}"),
        )
    })
}

/// The state of the mesh, unless it is old or cannot be read. It only adds to an answer.
async fn current_mesh(api: &ClusterApi) -> Option<MeshStatus> {
    let (mesh, now_ms) = tokio::try_join!(api.mesh_status(), api.time_ms()).ok()?;
    mesh.filter(|mesh| !is_stale(mesh, now_ms))
}

/// Why a node that has a problem now has no incident. None: it has no problem.
fn why_none(mesh: &MeshStatus, node: &str, incidents: &[NamedIncident]) -> Option<String> {
    if let Some(outage) = outage_of(mesh, node, incidents) {
        return Some(format!(
            "no incident of {node:?} yet, but it is not alone: {outage}"
        ));
    }
    let problem = present_problem(mesh, node)?;
    Some(format!(
        "no incident of {node:?} yet, but it is {problem}. See `kubectl detector status`"
    ))
}

/// The story of the outage that this node is part of.
fn outage_of(mesh: &MeshStatus, node: &str, incidents: &[NamedIncident]) -> Option<String> {
    outage::tell(mesh, incidents).filter(|_| outage::silent_nodes(mesh).contains(&node))
}

/// The verdict of a node with its grounds, to follow "it is". None: it is `Alive`, or not listed.
fn present_problem(mesh: &MeshStatus, node: &str) -> Option<String> {
    let member = mesh
        .nodes
        .get(node)
        .filter(|member| member.verdict != Verdict::Alive)?;
    let hold = mesh.hold.or(member.hold);
    let hold = hold.map(|hold| format!(", and no node is declared dead while {}", explain_hold(hold)));
    // The count includes observers that have lost it since.
    let grounds = if member.verdict == Verdict::Dead || (member.silent && member.heard_by > 0) {
        "its observers miss it".to_owned()
    } else {
        format!("{} of {} observers hear it", member.heard_by, member.observers)
    };
    Some(format!(
        "{:?}: {grounds}{}",
        member.verdict,
        hold.unwrap_or_default()
    ))
}

/// An incident as `kubectl get -o json` prints it. `--from` reads it too.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PrintedIncident<'a> {
    api_version: &'static str,
    kind: &'static str,
    #[serde(flatten)]
    incident: &'a NamedIncident,
}

fn to_json(incident: &NamedIncident) -> anyhow::Result<String> {
    let object = PrintedIncident {
        api_version: API_VERSION,
        kind: "NodeIncident",
        incident,
    };
    Ok(text::json(&serde_json::to_string_pretty(&object)?) + "\n")
}

/// Tells the incident as text for a terminal: the whole story, or what fits on one screen.
fn explain(incident: &NamedIncident, is_back: bool, is_whole: bool) -> String {
    let report = &incident.report;
    let story = Story::new(report, is_back, is_whole);
    let mut text = format!("{}  {}\n\n", incident.name(), date(report.started_ms));
    text.push_str(&hang("", &story.summary.join(" ")));
    for (title, lines) in [
        ("WORKLOADS", &story.workloads),
        ("LEASES THAT THE NODE HELD", &story.leases),
    ] {
        if !lines.is_empty() {
            text.push_str(&format!("\n{title}\n"));
            text.extend(lines.iter().map(|line| hang("- ", line)));
        }
    }
    if !story.observers.is_empty() {
        text.push_str("\nWHAT THE OTHER HOSTS REPORTED BEFORE THE VERDICT\n");
        let header = ["HOST", "LOST PROBES", "LAST HEARD IT", "THIS REPORT"].map(str::to_owned);
        let rows = table(&[vec![header], story.observers].concat());
        text.extend(rows.lines().map(|row| format!("  {row}\n")));
    }
    text.push_str(&format!("\nWHAT HAPPENED, since {}\n", story.start));
    for moment in &story.timeline {
        let time = duration(moment.at_ms);
        text.push_str(&hang(&format!("{time:>12}  "), &moment.text));
    }
    if report.omitted_steps > 0 {
        text.push_str(&format!(
            "{:>12}  {} more steps are in the log of the stewards.\n",
            "…", report.omitted_steps
        ));
    }
    if !story.pods.is_empty() {
        text.push_str("\nPODS\n");
        for groups in story.pods.chunk_by(|a, b| a.title == b.title) {
            text.extend(groups.first().map(|group| format!("  {}:\n", group.title)));
            text.extend(groups.iter().map(pods));
        }
    }
    if !story.limits.is_empty() {
        text.push_str("\nWHY NOT MORE WAS DONE\n");
        let advice = |advice: &Advice| hang("- ", &format!("{} {}", advice.why, advice.cure));
        text.extend(story.limits.iter().map(advice));
    }
    if !is_whole {
        text.push_str("\nFor each step and pod, and the reports of the observers, add --all.\n");
    }
    text
}

fn pods(group: &PodGroup) -> String {
    let mut text = String::new();
    if let Some(Advice { why, cure }) = &group.advice {
        text.push_str(&hang("    ", &format!("{why} {cure}")));
    }
    for (pod, times) in &group.pods {
        text.push_str(format!("    - {pod}  {times}").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use serde_json::json;

    use super::*;
    use crate::read::incident_list::tests::{incident, observed, with_defaults};
    use crate::tests::manual::assert_shown;
    use detector_controller::decide::action::StayReason;

    fn explain(incident: &NamedIncident) -> String {
        super::explain(incident, is_back(&incident.report, None, None), true)
    }

    #[test]
    fn newest_incident_of_a_node_is_found_and_a_name_finds_its_own() {
        let mut list = IncidentList::default();
        for (name, started_ms) in [("n.1", 1), ("n.2", 2)] {
            let mut found = json!(incident(json!({"node": "n", "startedMs": started_ms})));
            found["metadata"]["name"] = json!(name);
            list.incidents.push(serde_json::from_value(found).unwrap());
        }
        list.unreadable
            .push(("m.1".to_owned(), "unknown variant".to_owned()));
        assert_eq!(find(&list, "n").unwrap().name(), "n.2");
        assert_eq!(find(&list, "n.1").unwrap().name(), "n.1");
        let error = |subject| find(&list, subject).unwrap_err().to_string();
        assert!(error("m.1").contains("unknown variant"));
        assert!(
            error("\u{1b}x").contains("kubectl get nodeincidents") && !error("\u{1b}x").contains('\u{1b}')
        );
    }

    #[test]
    fn real_death_is_told_in_lines_that_fit() {
        let list = observed();
        let text = explain(list.incidents.last().unwrap());
        for part in [
            "\nWHAT THE OTHER HOSTS REPORTED BEFORE THE VERDICT\n",
            "counts: it lost every probe",
            "\nPODS\n",
            "DaemonSet",
            "mode observe",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
        let longest = text.lines().map(|line| line.chars().count()).max();
        assert!(longest <= Some(114), "{text}");
    }

    /// A steward of an earlier version that started 77 s after the death counted from its own first suspicion.
    #[test]
    fn old_object_of_a_late_steward_tells_the_whole_silence() {
        for first_loss_us in [77_500_000, 130_000] {
            let evidence = json!({"observers": 3, "quorum": 2, "silent": 3, "unable": 0, "losses": 64, "span_us": 1,
                "weight": 40.0, "first_loss_us": first_loss_us, "last_echo_us": 77_520_000});
            let timeline = json!([{"at_ms": 0, "step": "suspected"}, {"at_ms": 60, "step": "verdict", "verdict": "Dead", "evidence": evidence}]);
            let report = json!({"node": "n", "startedMs": 1_000_000, "verdict": "Dead", "heardAgainMs": 562, "timeline": timeline});
            let text = explain(&incident(report));
            assert!(text.contains("n died. It was back after 78 s."), "{text}");
            assert!(
                text.contains("WHAT HAPPENED, since the first lost probe"),
                "{text}"
            );
        }
    }

    #[test]
    fn pods_that_stay_have_one_title_and_are_in_the_summary() {
        let pod = |reason: StayReason| json!({"outcome": "stayed", "decidedMs": 1, "why": reason.text()});
        let pods = [StayReason::Job, StayReason::StatefulSet, StayReason::DaemonSet].map(pod);
        let report = json!({"node": "n", "verdict": "Dead", "mode": "enforce",
            "pods": {"a/job": pods[0], "a/db": pods[1], "a/agent": pods[2]}});
        let text = explain(&incident(report));
        assert_eq!(text.matches("Left to Kubernetes").count(), 1, "{text}");
        assert!(
            text.replace('\n', " ").contains("did not replace 2 pods"),
            "{text}"
        );
    }

    #[test]
    fn sickness_is_told_with_its_cause_evidence_and_result() {
        let pods = json!({"a/db": {"outcome": "deleted", "decidedMs": 1, "writtenMs": 2},
            "a/job": {"outcome": "stayed", "decidedMs": 1, "why": StayReason::Job.text()}});
        let sick = json!({"cause": "link", "evidence": "a third is lost", "stopped": "it spreads"});
        let report = json!({"node": "n", "sick": sick, "mode": "enforce", "podsMoved": 1, "pods": pods});
        let text = explain(&incident(report));
        for part in [
            "n lived, but was sick with the cause link: a third is lost.",
            "since the diagnosis",
            "Evicted, so that",
            "Stayed on the sick node",
            "stopped the evacuation: it spreads.",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }

    #[test]
    fn dead_node_is_not_said_to_be_heard() {
        let mut mesh = crate::tests::fixture::mesh(3);
        let node = mesh.nodes.get_mut("n1").unwrap();
        (node.verdict, node.heard_by) = (Verdict::Dead, 2);
        assert_eq!(
            present_problem(&mesh, "n1").unwrap(),
            "Dead: its observers miss it"
        );
    }

    #[test]
    fn silent_node_without_an_incident_is_explained_by_the_hold() {
        let mut mesh = crate::tests::fixture::mesh(3);
        mesh.hold = Some(detector_core::verdict::Hold::Storm);
        assert_eq!(why_none(&mesh, "n1", &[]), None);
        let node = mesh.nodes.get_mut("n1").unwrap();
        (node.verdict, node.heard_by) = (Verdict::Partial, 0);
        let why = why_none(&mesh, "n1", &[]).unwrap();
        assert!(
            why.contains("0 of 2 observers hear it, and no node is declared dead while more than a third"),
            "{why}"
        );
        for name in ["n1", "n2"] {
            mesh.nodes.get_mut(name).unwrap().silent = true;
        }
        let why = why_none(&mesh, "n1", &[]).unwrap();
        assert!(why.contains("it is not alone: 2 of 3 nodes are silent"), "{why}");
    }

    #[test]
    fn json_can_be_read_again() {
        let list = observed();
        let first = list.incidents.first().unwrap();
        let again: NamedIncident = serde_json::from_str(&to_json(first).unwrap()).unwrap();
        assert_eq!((again.name(), &again.report), (first.name(), &first.report));
    }

    #[test]
    fn manual_shows_an_evacuation() {
        let pods = json!({"shop/web-7d4b9-x2x8k": {"outcome": "moved", "decidedMs": 21, "writtenMs": 38},
            "shop/report-29-k5w9d": {"outcome": "stayed", "decidedMs": 21, "why": StayReason::Job.text()}});
        let sick = json!({"cause": "link", "evidence": "its observers have lost 74 of 250 probes"});
        let report = json!({"node": "node-2", "sick": sick, "mode": "enforce", "podsMoved": 1, "pods": pods});
        assert_shown("explain a sickness", &explain(&incident(report)));
    }

    #[test]
    fn manual_shows_an_observed_death() {
        let list = with_defaults();
        let death = find(&list, "node-2").unwrap();
        assert_shown("explain", &super::explain(death, false, false));
    }
}
