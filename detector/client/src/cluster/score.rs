//! `detector cluster score`: compares what stewards in mode `observe` would have done with what Kubernetes did later.
//! Nothing is estimated: what Kubernetes has not done, or did not get to do, is counted apart.
//! It also says which `move-after` and which window are safe.

pub(super) mod move_after;
pub(super) mod windows;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::{ArgMatches, Command};
use serde::Serialize;

use crate::read::api::{ClusterApi, NamedIncident};
use crate::read::incident_list::{IncidentList, from};
use crate::tell::gates::{self, Gates};
use crate::tell::story::{count, date, duration};
use crate::terminal::paragraph::hang;
use crate::terminal::{output, print, warn};
use detector_controller::incident::Step;
use detector_controller::node_incident::PodReport;
use detector_core::mesh_status::{self, MeshStatus};
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::steward::silences::WindowAdvice;
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_options::is_json;

/// The comparison for all incidents. Times are in ms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Score {
    /// Nodes that died while the stewards only observed.
    pub(super) deaths: Vec<Death>,
    /// Pods of these nodes that Kubernetes evicted.
    pub(super) evicted_pods: usize,
    /// How much earlier the stewards would have replaced half of these pods, or more.
    pub(super) median_saved_ms: Option<u64>,
    /// The same for all these pods together.
    pub(super) total_saved_ms: u64,
    /// Pods that Kubernetes had not evicted when a steward last looked.
    pub(super) waiting_pods: usize,
    /// Pods that Kubernetes never evicted, as their host came back before.
    pub(super) returned_pods: usize,
    /// Pods that the stewards deleted by force, on a proof.
    pub(super) forced_pods: usize,
    /// Pods that they would have deleted by force, if they had not only observed.
    pub(super) would_force_pods: usize,
    /// Verdicts about hosts that were only paused or cut off.
    pub(super) mistaken: Vec<MistakenVerdict>,
    /// Number of all `Dead`, right or mistaken.
    pub(super) dead_verdicts: usize,
    /// Number of drills. They are left out.
    pub(super) drills: usize,
    /// Number of deaths in which the stewards acted. What Kubernetes would have done is unknown.
    pub(super) enforced: usize,
    /// Number of incidents in which the stewards would have replaced no pod.
    pub(super) without_action: usize,
    /// Names of objects that this version of the program cannot read.
    pub(super) unreadable: Vec<String>,
    /// Which window is safe. None: no steward has stored a history of silences.
    pub(super) advice: Option<WindowAdvice>,
    /// The stewards' `move-after`. None: their state was not read.
    pub(super) move_after_ms: Option<u64>,
    /// Whether each node has its own `move-after`.
    #[serde(skip)]
    pub(super) learns_pauses: bool,
    /// The value that covers the history of silences.
    pub(super) safe_move_after_ms: Option<u64>,
    /// See [`move_after::longest_outage_ms`].
    #[serde(skip)]
    pub(super) longest_outage_ms: u64,
    /// The gate of each Node that has opted in, with its lapses since the host's boot.
    #[serde(skip_serializing_if = "Gates::is_empty")]
    pub(super) gates: Gates,
    /// The evacuations, by their cause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) sick: BTreeMap<String, SickScore>,
}

/// How often one cause of an evacuation was found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SickScore {
    /// Number of incidents.
    pub(super) times: usize,
    /// Number of those in which the stewards stopped.
    pub(super) stopped: usize,
    /// Number of pods that they moved.
    pub(super) moved_pods: usize,
    /// Number of pods that they would have moved in mode `enforce`.
    pub(super) would_move_pods: usize,
}

/// One death. All times count from the start of the incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Death {
    /// Name of the object.
    pub(super) name: String,
    /// Name of the Node.
    pub(super) node: String,
    /// Date and time of that start, since the epoch.
    pub(super) started_ms: u64,
    /// When its pods get no new clients any more.
    pub(super) clients: Comparison,
    /// When a replacement for each pod starts.
    pub(super) pods: Vec<PodComparison>,
}

/// The times of one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Comparison {
    /// When the stewards did it, or would have done it. None: it was not needed.
    pub(super) stewards_ms: Option<u64>,
    /// When Kubernetes did it. None: it has not.
    pub(super) kubernetes_ms: Option<u64>,
}

/// The times of one pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PodComparison {
    /// Namespace and name.
    pub(super) pod: String,
    /// What Kubernetes did.
    pub(super) state: PodState,
    /// The times.
    #[serde(flatten)]
    pub(super) times: Comparison,
}

/// What Kubernetes did with a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PodState {
    /// It evicted the pod.
    Evicted,
    /// It had not evicted the pod when a steward last looked. Somebody else may have deleted it.
    Waiting,
    /// The host came back before the eviction.
    HostReturned,
}

/// A `Dead` about a host that lived.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct MistakenVerdict {
    /// Name of the object.
    pub(super) name: String,
    /// Name of the Node.
    pub(super) node: String,
    /// When the host was heard again.
    pub(super) heard_again_ms: Option<u64>,
    /// Whether the stewards acted. Otherwise, nothing changed.
    pub(super) enforced: bool,
    /// Number of pods that got a replacement without need, or would have.
    pub(super) pods: usize,
    /// Whether the node was fenced until its next boot, or would have been.
    pub(super) fenced: bool,
    /// Whether it was a pause that moved nothing.
    pub(super) short_pause: bool,
}

impl Comparison {
    /// How much earlier the stewards would have been. None: one of the times is missing.
    pub(super) fn saved_ms(self) -> Option<u64> {
        Some(self.kubernetes_ms?.saturating_sub(self.stewards_ms?))
    }
}

impl Score {
    /// Reads the incidents and the history of silences, from the file of `--from` or else from the cluster.
    ///
    /// # Errors
    /// The incidents cannot be read. A history that cannot be read is only listed as unreadable.
    pub(super) async fn read(
        api: anyhow::Result<ClusterApi>,
        matches: &ArgMatches,
    ) -> anyhow::Result<(IncidentList, Self)> {
        let cluster = api
            .as_ref()
            .ok()
            .filter(|_| !matches.contains_id("from"))
            .cloned();
        let mut list = IncidentList::read(api, matches).await?;
        let advice = windows::read(cluster.as_ref(), &list).await;
        let mesh = windows::read_key(
            cluster.as_ref(),
            &list,
            (names::STATUS, mesh_status::KEY),
            MeshStatus::decode,
        )
        .await;
        let advice = advice.unwrap_or_else(|unreadable| {
            list.unreadable.push(unreadable);
            None
        });
        // `status` explains a state of the mesh that cannot be read.
        let mesh = mesh.ok().flatten();
        let longest_outage_ms =
            (advice.as_ref()).map_or(0, |advice| move_after::longest_outage_ms(advice, &list.incidents));
        let score = Self {
            longest_outage_ms,
            learns_pauses: mesh.as_ref().is_some_and(|mesh| mesh.learns_pauses),
            move_after_ms: mesh.as_ref().and_then(|mesh| mesh.move_after_ms),
            safe_move_after_ms: advice
                .as_ref()
                .map(|advice| move_after::safe_seconds(advice, longest_outage_ms) * 1_000),
            advice,
            gates: mesh.as_ref().map(gates::of).unwrap_or_default(),
            ..Self::new(&list)
        };
        Ok((list, score))
    }

    /// Compares all incidents.
    pub(super) fn new(list: &IncidentList) -> Self {
        let mut score = Self {
            unreadable: list.unreadable.iter().map(|(name, _)| name.clone()).collect(),
            ..Self::default()
        };
        list.incidents.iter().for_each(|incident| score.add(incident));
        let pods = || score.deaths.iter().flat_map(|death| &death.pods);
        let number = |state| pods().filter(|pod| pod.state == state).count();
        let mut saved: Vec<u64> = pods().filter_map(|pod| pod.times.saved_ms()).collect();
        saved.sort_unstable();
        Self {
            evicted_pods: number(PodState::Evicted),
            waiting_pods: number(PodState::Waiting),
            returned_pods: number(PodState::HostReturned),
            median_saved_ms: saved.get(saved.len().saturating_sub(1) / 2).copied(),
            total_saved_ms: saved.iter().fold(0, |sum, ms| sum.saturating_add(*ms)),
            ..score
        }
    }

    /// The mistaken verdicts that were no short pauses.
    pub(super) fn mistakes(&self) -> impl Iterator<Item = &MistakenVerdict> {
        self.mistaken.iter().filter(|verdict| !verdict.short_pause)
    }

    fn add(&mut self, incident: &NamedIncident) {
        let report = &incident.report;
        if report.drill {
            self.drills += 1;
            return;
        }
        if let Some(sick) = &report.sick {
            let score = self.sick.entry(sick.cause.clone()).or_default();
            score.times += 1;
            score.stopped += usize::from(sick.stopped.is_some());
            let pods = match report.mode {
                Some(Mode::Enforce) => &mut score.moved_pods,
                Some(Mode::Observe) | None => &mut score.would_move_pods,
            };
            *pods = pods.saturating_add(report.pods_moved);
            return;
        }
        if report.verdict != Some(Verdict::Dead) {
            self.without_action += 1;
            return;
        }
        self.dead_verdicts += 1;
        let forces = report.pods.values().filter_map(|pod| pod.force.as_ref());
        let is_observed = report.mode == Some(Mode::Observe);
        if is_observed {
            self.would_force_pods += forces.count();
        } else {
            self.forced_pods += forces.filter(|force| force.written_ms.is_some()).count();
        }
        if report.mistaken || report.is_short_pause() {
            let fence = report.force.as_ref().and_then(|force| force.fence.as_ref());
            self.mistaken.push(MistakenVerdict {
                name: incident.name().to_owned(),
                node: report.node.clone(),
                heard_again_ms: report.heard_again_ms,
                enforced: report.mode == Some(Mode::Enforce),
                // Kubernetes also evicts the pods of a host that is cut off for long.
                pods: match report.mode {
                    Some(Mode::Observe) => report
                        .moving_pods()
                        .filter(|(_, pod)| report.evicted_ms(pod).is_none())
                        .count(),
                    _ => report.pods_moved,
                },
                short_pause: report.is_short_pause(),
                fenced: fence.is_some_and(|fence| is_observed || fence.written_ms.is_some()),
            });
            return;
        }
        match report.mode {
            Some(Mode::Observe) => self.deaths.push(Death::new(incident)),
            Some(Mode::Enforce) => self.enforced += 1,
            None => self.without_action += 1,
        }
    }
}

impl Death {
    pub(super) fn new(incident: &NamedIncident) -> Self {
        let report = &incident.report;
        let clients = report.timeline.iter().find_map(|step| match step.step {
            Step::Decided {
                write: WriteKind::Slice,
                ..
            } => Some(step.at_ms),
            _ => None,
        });
        let compare = |(name, pod): (&String, &PodReport)| PodComparison {
            pod: name.clone(),
            state: match (report.evicted_ms(pod), report.heard_again_ms) {
                (Some(_), _) => PodState::Evicted,
                (None, Some(_)) => PodState::HostReturned,
                (None, None) => PodState::Waiting,
            },
            times: Comparison {
                stewards_ms: Some(pod.written_ms.unwrap_or(pod.decided_ms)),
                kubernetes_ms: report.evicted_ms(pod),
            },
        };
        Self {
            name: incident.name().to_owned(),
            node: report.node.clone(),
            started_ms: report.started_ms,
            clients: Comparison {
                stewards_ms: clients,
                kubernetes_ms: report.kubernetes.as_ref().and_then(|seen| seen.not_ready_ms),
            },
            pods: report.moving_pods().map(compare).collect(),
        }
    }
}

/// Defines the subcommand.
pub(super) fn command() -> Command {
    Command::new("score")
        .about("Compare what the stewards would have done in mode observe with what Kubernetes did later, and name a safe move-after and window")
        .arg(output())
        .arg(from())
}

/// Runs the subcommand.
///
/// # Errors
/// The incidents cannot be read.
pub(super) async fn run(api: anyhow::Result<ClusterApi>, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    let (list, score) = Score::read(api, matches).await?;
    let remark = list.remark(&list.incidents);
    print(&if is_json(matches) {
        warn(&remark);
        detector_support::text::json(&serde_json::to_string_pretty(&score)?) + "\n"
    } else {
        render(&score) + &remark
    })?;
    Ok(ExitCode::SUCCESS)
}

fn render(score: &Score) -> String {
    let mut text = String::new();
    for death in &score.deaths {
        text.push_str(&render_death(death));
    }
    text.push_str("TOTAL\n");
    for line in totals(score) {
        text.push_str(&hang("- ", &line));
    }
    if let Some(summary) = gates::summary(&score.gates) {
        text.push_str(&format!("\nGATES, since the boot of each host ({summary})\n"));
        text.extend(gates::lapses(&score.gates).iter().map(|line| hang("- ", line)));
    }
    text + "\n" + &windows::render(score)
}

fn render_death(death: &Death) -> String {
    let labels = death.pods.iter().map(|pod| pod.pod.as_str());
    let clients = "no new clients for its pods";
    let width = labels
        .chain([clients])
        .map(|label| label.chars().count())
        .max()
        .unwrap_or_default();
    let line = |label: &str, stewards: &str, kubernetes: &str, earlier: &str| {
        let line = format!("  {label:<width$}  {stewards:>10}  {kubernetes:>13}  {earlier:>12}");
        format!("{}\n", line.trim_end())
    };
    let time = |ms: Option<u64>, missing: &str| ms.map_or_else(|| missing.to_owned(), duration);
    let row = |label: &str, times: Comparison, missing: &str| {
        let earlier = time(times.saved_ms(), "");
        line(
            label,
            &time(times.stewards_ms, "-"),
            &time(times.kubernetes_ms, missing),
            &earlier,
        )
    };
    let mut text = format!(
        "{} died on {}  ({})\n",
        death.node,
        date(death.started_ms),
        death.name
    );
    text.push_str(&line("", "STEWARDS", "KUBERNETES", "EARLIER BY"));
    text.push_str(&row(clients, death.clients, "not seen"));
    for pod in &death.pods {
        text.push_str(&row(&pod.pod, pod.times, pod.state.words()));
    }
    text + "\n"
}

impl PodState {
    /// What stands in place of a missing time.
    pub(super) const fn words(self) -> &'static str {
        match self {
            Self::Evicted => "evicted",
            Self::Waiting => "not yet",
            Self::HostReturned => "host returned",
        }
    }
}

/// The totals as sentences. `report` has them too.
pub(super) fn totals(score: &Score) -> Vec<String> {
    let mut lines = Vec::new();
    if score.deaths.is_empty() {
        lines.push(
            "No node has died while the stewards observed, so there is nothing to compare yet.".to_owned(),
        );
    }
    if let Some(median) = score.median_saved_ms {
        lines.push(format!(
            "Kubernetes evicted {}. The stewards would have replaced them earlier: by {} in the median, and by {} in all.",
            count(score.evicted_pods, "pod"),
            duration(median),
            duration(score.total_saved_ms)
        ));
    }
    if score.waiting_pods > 0 {
        lines.push(format!(
            "Kubernetes had not evicted {} yet when a steward last looked, or a scale-down or rollout came first. They are not in these figures.",
            count(score.waiting_pods, "more pod")
        ));
    }
    if score.returned_pods > 0 {
        lines.push(format!(
            "Kubernetes never evicted {}, as their host came back before. They are not in these figures.",
            count(score.returned_pods, "more pod")
        ));
    }
    if score.forced_pods > 0 {
        lines.push(format!(
            "The stewards forced {} on a proof.",
            count(score.forced_pods, "pod")
        ));
    }
    if score.would_force_pods > 0 {
        lines.push(format!(
            "The stewards would have forced {} on a proof. Such a pod stays Terminating after an eviction, so it saves \
             more time than these figures show.",
            count(score.would_force_pods, "pod")
        ));
    }
    let mistakes = score.mistakes().count();
    if let pauses @ 1.. = score.mistaken.len() - mistakes {
        lines.push(format!(
            "The incidents include {} that moved nothing.",
            count(pauses, "pause")
        ));
    }
    lines.push(match mistakes {
        0 => format!("Mistaken verdicts: none of {}.", score.dead_verdicts),
        _ => format!(
            "Mistaken verdicts: {mistakes} of {}. These hosts were only paused or cut off.",
            score.dead_verdicts
        ),
    });
    lines.extend(score.mistakes().map(|verdict| {
        let heard = verdict.heard_again_ms.map_or_else(String::new, |ms| {
            format!(" The host was heard again after {}.", duration(ms))
        });
        let would = if verdict.enforced {
            "were"
        } else {
            "would have been"
        };
        let pods = count(verdict.pods, "pod");
        let fence = match (verdict.fenced, verdict.enforced) {
            (false, _) => "",
            (true, true) => " The node was fenced until its next boot.",
            (true, false) => " The node would have been fenced until its next boot.",
        };
        format!(
            "Mistaken: {}.{heard} {pods} {would} replaced without need.{fence}",
            verdict.name
        )
    }));
    lines.extend(score.sick.iter().map(|(cause, sick)| {
        format!(
            "Sick with the cause {cause}: {}, and the stewards stopped in {} of them. They moved {}, and would have moved {} more.",
            count(sick.times, "incident"),
            sick.stopped,
            count(sick.moved_pods, "pod"),
            sick.would_move_pods
        )
    }));
    let left_out = [
        (score.drills, "drill", ""),
        (
            score.enforced,
            "death",
            " in mode enforce, as the stewards acted before Kubernetes did",
        ),
        (
            score.without_action,
            "incident",
            " in which the stewards would have replaced no pod",
        ),
        (score.unreadable.len(), "object", " that this program cannot read"),
    ];
    let left_out = left_out.iter().filter(|(number, ..)| *number > 0);
    let left_out: Vec<String> = left_out
        .map(|(number, noun, why)| format!("{}{why}", count(*number, noun)))
        .collect();
    if !left_out.is_empty() {
        lines.push(format!("Left out: {}.", left_out.join("; ")));
    }
    lines
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "a test may panic")]
    use serde_json::{Value, json};

    use super::*;
    use crate::read::incident_list::tests::{incident, observed, with_defaults};
    use crate::tests::manual::assert_shown;

    fn score(reports: Vec<Value>) -> Score {
        Score::new(&IncidentList {
            incidents: reports.into_iter().map(incident).collect(),
            ..IncidentList::default()
        })
    }

    /// The text without its line breaks.
    fn in_one_line(score: &Score) -> String {
        let text = render(score);
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn pod(outcome: &str, kubernetes_ms: Option<u64>) -> Value {
        json!({"outcome": outcome, "decidedMs": 200, "kubernetesMs": kubernetes_ms})
    }

    #[test]
    fn each_cause_of_a_sickness_is_counted_without_its_drills() {
        let sick = |cause: &str, stopped: Option<&str>| json!({"cause": cause, "stopped": stopped});
        let score = score(vec![
            json!({"sick": sick("link", None), "mode": "observe", "podsMoved": 2}),
            json!({"sick": sick("link", Some("why"))}),
            json!({"sick": sick("link", None), "mode": "enforce", "podsMoved": 1}),
            json!({"sick": sick("kernel", None), "drill": true}),
        ]);
        assert_eq!(
            json!(score)["sick"],
            json!({"link": {"times": 3, "stopped": 1, "movedPods": 1, "wouldMovePods": 2}})
        );
        assert!(
            in_one_line(&score).contains("cause link: 3 incidents, and the stewards stopped in 1 of them")
        );
        assert_eq!((score.without_action, score.drills), (0, 1));
    }

    #[test]
    fn only_what_kubernetes_did_counts_as_saved() {
        let pods = json!({
            "shop/a": pod("moved", Some(45_200)),
            "shop/b": pod("moved", Some(300_200)),
            "shop/c": pod("deleted", Some(301_200)),
            "shop/d": pod("moved", None),
            "shop/db": pod("stayed", Some(300_000)),
        });
        let dead = json!({"node": "n", "verdict": "Dead", "mode": "observe", "pods": pods, "kubernetes": {"notReadyMs": 44_000}});
        let mut returned = dead.clone();
        returned["heardAgainMs"] = json!(60_000);
        let score = score(vec![dead, returned]);
        assert_eq!(
            (score.evicted_pods, score.waiting_pods, score.returned_pods),
            (6, 1, 1)
        );
        assert_eq!(score.median_saved_ms, Some(300_000));
        assert_eq!(score.total_saved_ms, 2 * (45_000 + 300_000 + 301_000));
        let text = in_one_line(&score);
        for part in [
            "not yet",
            "host returned",
            "5 min 0 s in the median",
            "Mistaken verdicts: none of 2.",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }

    #[test]
    fn mistakes_are_named_and_drills_are_left_out() {
        let mistaken = json!({"node": "n", "verdict": "Dead", "mode": "observe", "mistaken": true, "heardAgainMs": 900,
            "podsMoved": 3, "pods": {"shop/a": pod("moved", None), "shop/b": pod("moved", None), "shop/c": pod("moved", Some(800))}});
        let mut drill = mistaken.clone();
        drill["drill"] = json!(true);
        let enforced = json!({"verdict": "Dead", "mode": "enforce"});
        let held = json!({"verdict": "Partial"});
        let score = score(vec![mistaken, drill, enforced, held]);
        assert_eq!(
            (score.deaths.len(), score.dead_verdicts, score.mistaken.len()),
            (0, 2, 1)
        );
        let text = in_one_line(&score);
        for part in [
            "Mistaken verdicts: 1 of 2.",
            "Mistaken: node-2.0000000000000007. The host was heard again after 900 ms. 2 pods would have been replaced",
            "Left out: 1 drill; 1 death in mode enforce",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }

    #[test]
    fn forced_pods_count_once_they_are_deleted_or_would_be() {
        let forced = |written_ms: Option<u64>| json!({"outcome": "deleted", "decidedMs": 200, "force": {"decidedMs": 3_500, "writtenMs": written_ms}});
        let enforced = json!({"verdict": "Dead", "mode": "enforce",
            "pods": {"db/a": forced(Some(3_600)), "db/refused": forced(None), "shop/a": pod("moved", None)}});
        let observed = json!({"verdict": "Dead", "mode": "observe", "mistaken": true, "force": {"fence": {"decidedMs": 3_500}},
            "pods": {"db/a": forced(None), "db/b": forced(None), "shop/a": pod("moved", None)}});
        let mut drill = observed.clone();
        drill["drill"] = json!(true);
        let score = score(vec![enforced, observed, drill]);
        let json = json!(score);
        assert_eq!(
            [
                &json["forcedPods"],
                &json["wouldForcePods"],
                &json["mistaken"][0]["fenced"]
            ],
            [&json!(1), &json!(2), &json!(true)]
        );
        let text = in_one_line(&score);
        for part in [
            "stewards forced 1 pod ",
            "would have forced 2 pods",
            "would have been fenced",
        ] {
            assert!(text.contains(part), "{part:?} is not in\n{text}");
        }
    }

    #[test]
    fn no_incident_is_no_success() {
        let text = in_one_line(&score(Vec::new()));
        assert!(
            text.contains("nothing to compare yet") && text.contains("none of 0"),
            "{text}"
        );
    }

    #[test]
    fn real_pods_are_compared_one_by_one() {
        let score = Score::new(&observed());
        assert!(
            score.evicted_pods > 0 && score.median_saved_ms > Some(30_000),
            "{score:#?}"
        );
        assert!(
            score
                .deaths
                .iter()
                .all(|death| death.clients.saved_ms() > Some(30_000)),
            "{score:#?}"
        );
    }

    #[test]
    fn manual_shows_the_score_of_observed_incidents() {
        assert_shown("score", &render(&Score::new(&with_defaults())));
    }

    #[test]
    fn manual_shows_a_gate_that_would_have_been_shut() -> serde_json::Result<()> {
        let lapses = json!({"times": 2, "total_ms": 31_000, "longest_ms": 28_000, "packets": 900});
        let mut score = score(Vec::new());
        score.gates = serde_json::from_value(json!({"n0": {"state": "observing", "observed": lapses}}))?;
        assert_shown("score with gates", &render(&score));
        Ok(())
    }
}
