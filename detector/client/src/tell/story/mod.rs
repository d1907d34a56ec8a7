//! Tells an incident in plain sentences. `explain` prints them, and `report` puts them into a page.

pub mod advice;
mod force;
pub(crate) mod results;
mod steps;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use detector_controller::decide::action::StayReason;
use detector_controller::incident::{ObserverVote, Step};
use detector_controller::node_incident::{NodeIncident, PodOutcome, PodReport, SickReport};
use detector_core::mesh_status::MeshStatus;
use detector_core::mode::Mode;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::view::NodeView;
use jiff::Timestamp;

pub(crate) use advice::Advice;
use advice::{NOTHING, explain_hold, explain_sick_stay, explain_stay, explain_vote};
pub(crate) use results::name_obstacle_of;
pub(crate) use steps::Moment;

/// An incident for people.
#[derive(Clone, Debug)]
pub(crate) struct Story {
    /// What happened, in a few sentences.
    pub(crate) summary: Vec<String>,
    /// What came of the moved pods of each workload.
    pub(crate) workloads: Vec<String>,
    /// The Leases that the node held, and what happened to them.
    pub(crate) leases: Vec<String>,
    /// The moment from which all times count.
    pub(crate) start: &'static str,
    /// What each observer said before the verdict: its name, its lost probes, when it last heard the node, and whether that counts.
    pub(crate) observers: Vec<[String; 4]>,
    /// What the stewards and Kubernetes did, the earliest first.
    pub(crate) timeline: Vec<Moment>,
    /// What happened to the pods. Pods with the same fate are together.
    pub(crate) pods: Vec<PodGroup>,
    /// Why the stewards did not do more.
    pub(crate) limits: Vec<Advice>,
}

/// Pods with the same fate.
#[derive(Clone, Debug)]
pub(crate) struct PodGroup {
    /// What happened to them.
    pub(crate) title: &'static str,
    /// Why, if they stayed.
    pub(crate) advice: Option<Advice>,
    /// The pods, each with its times.
    pub(crate) pods: Vec<(String, String)>,
}

impl Story {
    /// Tells this incident, as a whole or for one screen. The advice depends on whether its node [`is_back`].
    pub(crate) fn new(report: &NodeIncident, is_back: bool, is_whole: bool) -> Self {
        // After a pause, no pod was left behind, and no Lease lacks its holder.
        let mut report = report.clone();
        if report.is_short_pause() {
            report.pods.clear();
            report.leases.clear();
            report.force = None;
        }
        let report = &report;
        let story = Self {
            summary: summary(report, is_back),
            workloads: results::workloads(report),
            leases: results::leases(report),
            start: start(report),
            observers: votes(report).iter().map(observer).collect(),
            timeline: steps::timeline(report, is_whole),
            pods: pod_groups(report, is_back),
            limits: limits(report, is_back),
        };
        if is_whole { story } else { story.shortened() }
    }

    /// Keeps the start of each list, and all advice that asks for something.
    fn shortened(mut self) -> Self {
        self.observers.clear();
        self.timeline.truncate(10);
        keep_first(&mut self.workloads, 4, |rest| rest);
        keep_first(&mut self.leases, 4, |rest| rest);
        self.pods.retain_mut(|group| {
            keep_first(&mut group.pods, 2, |rest| (rest, String::new()));
            group.advice.as_ref().is_none_or(|advice| advice.cure != NOTHING)
        });
        self
    }
}

/// Replaces the end of a list by its count, if that saves a line.
fn keep_first<T>(items: &mut Vec<T>, first: usize, item: fn(String) -> T) {
    if let rest @ 2.. = items.len().saturating_sub(first) {
        items.splice(first.., [item(format!("and {rest} more"))]);
    }
}

/// Whether the node has lived since the incident. The incident misses the return of a Node that was created anew, so the
/// state of the mesh counts too, or the Node if the mesh does not list it.
pub(crate) fn is_back(report: &NodeIncident, mesh: Option<&MeshStatus>, node: Option<&NodeView>) -> bool {
    let alive_ms = match mesh.and_then(|mesh| Some((mesh.nodes.get(&report.node)?.verdict, mesh))) {
        Some((Verdict::Alive | Verdict::Degraded, mesh)) => Some(mesh.written_ms),
        Some(_) => None,
        None => node.and_then(|node| node.condition("Ready").filter(|_| node.is_ready())?.since_ms()),
    };
    let last_ms = report.timeline.last().map_or(0, |step| step.at_ms);
    report.heard_again_ms.is_some() || alive_ms > Some(report.started_ms.saturating_add(last_ms))
}

fn start(report: &NodeIncident) -> &'static str {
    match report.timeline.first() {
        _ if report.sick.is_some() => "the diagnosis",
        Some(step) if step.at_ms > 0 => "the first lost probe",
        Some(step) if step.step == Step::Suspected => "the first suspicion",
        _ => "the first step",
    }
}

/// Formats a time span as people say it.
pub(crate) fn duration(ms: u64) -> String {
    let seconds = ms.saturating_add(500) / 1_000;
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..9_950 => format!("{:.1} s", ms as f64 / 1e3),
        9_950..120_000 => format!("{seconds} s"),
        120_000..7_200_000 => format!("{} min {} s", seconds / 60, seconds % 60),
        7_200_000..172_800_000 => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats a time since the epoch as date and time.
pub(crate) fn date(ms: u64) -> String {
    let time = i64::try_from(ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(
        || "an unknown time".to_owned(),
        |time| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string(),
    )
}

/// Writes a number with its noun.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn summary_of_sickness(report: &NodeIncident, sick: &SickReport) -> Vec<String> {
    let (node, SickReport { cause, evidence, .. }) = (&report.node, sick);
    let mut summary = vec![
        format!("{node} lived, but was sick with the cause {cause}: {evidence}."),
        results::summary(report),
    ];
    summary.extend(left_behind(report));
    let ended = report.ended_ms.map(duration);
    summary.extend(ended.map(|after| format!("The incident ended after {after}.")));
    summary
}

fn summary(report: &NodeIncident, is_back: bool) -> Vec<String> {
    if let Some(sick) = &report.sick {
        return summary_of_sickness(report, sick);
    }
    let node = &report.node;
    let mut summary = Vec::new();
    if report.drill {
        summary.push("This was a drill: an operator asked the host to be silent.".to_owned());
    }
    let heard_again = report.heard_again_ms.map(duration);
    summary.push(match (report.verdict, &heard_again) {
        (_, Some(after)) if report.is_short_pause() => format!(
            "{node} answered again after {after}, before move-after had passed. This was a pause that moved nothing."
        ),
        (Some(Verdict::Dead), Some(after)) if report.mistaken => format!(
            "{node} was declared dead. But it answered again after {after}, without a restart. So it was \
             only paused or cut off, and the verdict was mistaken."
        ),
        (Some(Verdict::Dead), Some(after)) => format!("{node} died. It was back after {after}."),
        (Some(Verdict::Dead), None) if is_back => format!("{node} was declared dead, but has come back."),
        (Some(Verdict::Dead), None) => format!("{node} died, and no other host has heard it since."),
        (Some(Verdict::Leaving), _) => format!("{node} announced a shutdown or a reboot."),
        (Some(Verdict::Deaf), _) => {
            format!("{node} sent packets but received none, so its clients got no answers.")
        }
        _ => format!("{node} was silent, but the stewards did not declare it dead."),
    });
    if let Some(dead) = report.timeline.iter().find(|step| step.is_death()) {
        summary.push(format!(
            "The verdict Dead came {} after {}.",
            duration(dead.at_ms),
            start(report)
        ));
        if let Step::Verdict {
            move_after: Some(time),
            ..
        } = &dead.step
        {
            summary.push(format!("Its move-after was {time}."));
        }
    }
    summary.extend((!report.is_short_pause()).then(|| results::summary(report)));
    summary.extend(left_behind(report));
    summary.extend(force::summary(report, is_back));
    summary
}

/// Says how many pods wait for the dead host, although they should run somewhere.
fn left_behind(report: &NodeIncident) -> Option<String> {
    let is_left = |pod: &&PodReport| {
        let reason = pod.why.as_deref().and_then(StayReason::from_text);
        pod.outcome == PodOutcome::Stayed
            && pod.force.is_none()
            && !reason.is_some_and(StayReason::needs_no_replacement)
    };
    let pods = report.pods.values().filter(is_left).count();
    let verb = if report.mode == Some(Mode::Enforce) {
        "did not replace"
    } else {
        "would not have replaced"
    };
    (pods > 0).then(|| {
        format!(
            "The stewards {verb} {}; the list of pods says why.",
            count(pods, "pod")
        )
    })
}

/// The votes before the worst verdict. Without any, those before the last verdict that has some.
fn votes(report: &NodeIncident) -> &[ObserverVote] {
    let verdicts = report.timeline.iter().filter_map(|step| match &step.step {
        Step::Verdict { verdict, reports, .. } if !reports.is_empty() => {
            Some((Some(*verdict) == report.verdict, reports))
        }
        _ => None,
    });
    let votes = verdicts.reduce(|best, next| if best.0 && !next.0 { best } else { next });
    votes.map(|(_, votes)| votes.as_slice()).unwrap_or_default()
}

fn observer(vote: &ObserverVote) -> [String; 4] {
    let before = |ms| format!("{} before", duration(ms));
    let heard = vote.heard_ms.map_or_else(|| "never".to_owned(), before);
    let (name, losses) = (vote.observer.clone(), vote.losses.to_string());
    [name, losses, heard, explain_vote(vote).to_owned()]
}

/// What happened to a pod, whether it was forced, whether the write has failed, and why.
type PodFate<'a> = (PodOutcome, bool, bool, Option<&'a str>);

/// Groups the pods by what happened to them, and why.
fn pod_groups(report: &NodeIncident, is_back: bool) -> Vec<PodGroup> {
    let is_dry_run = report.mode != Some(Mode::Enforce);
    let is_sick = report.sick.is_some();
    let mut groups: BTreeMap<PodFate<'_>, Vec<(String, String)>> = BTreeMap::new();
    for (name, pod) in &report.pods {
        let (outcome, written_ms, why) = match &pod.force {
            Some(force) => (PodOutcome::Deleted, force.written_ms, force.why.as_deref()),
            None => (pod.outcome, pod.written_ms, pod.why.as_deref()),
        };
        let is_done = is_dry_run || written_ms.is_some();
        let why = why.filter(|_| outcome == PodOutcome::Stayed || !is_done);
        let group = groups
            .entry((outcome, pod.force.is_some(), !is_done, why))
            .or_default();
        group.push((name.clone(), pod_times(report, pod)));
    }
    let groups = groups
        .into_iter()
        .map(|((outcome, is_forced, has_failed, why), pods)| {
            let (title, advice) = match (outcome, has_failed) {
                (PodOutcome::Stayed, _) if is_sick => ("Stayed on the sick node", why.map(explain_sick_stay)),
                (PodOutcome::Deleted, false) if is_sick && is_dry_run => ("Would have been evicted", None),
                (PodOutcome::Deleted, false) if is_sick => {
                    ("Evicted, so that their owner creates successors", None)
                }
                (PodOutcome::Stayed, _) => ("Left to Kubernetes", why.map(|why| explain_stay(why, is_back))),
                (_, true) if is_forced => (
                    "The API server has not confirmed their forced delete",
                    why.map(|why| Advice::new(format!("Its answer: {why}."), force::REFUSED)),
                ),
                (_, false) if is_forced && is_dry_run => {
                    ("Would have been deleted by force, and replaced then", None)
                }
                (_, false) if is_forced => (
                    "Deleted by force, on a proof or as their annotation allows, so that their owner creates replacements",
                    None,
                ),
                (_, true) => (
                    "The API server has not confirmed their handover or delete",
                    why.map(|why| {
                        Advice::new(
                            format!("Its answer: {why}."),
                            "Unless a later request succeeds, Kubernetes evicts these pods.",
                        )
                    }),
                ),
                (PodOutcome::Moved, _) if is_dry_run => ("Would have been replaced", None),
                (PodOutcome::Moved, _) => (
                    "Handed over to their Deployment, so that it creates replacements",
                    None,
                ),
                (PodOutcome::Deleted, _) if is_dry_run => (
                    "Would have been deleted after a second check, and replaced then",
                    None,
                ),
                (PodOutcome::Deleted, _) => (
                    "Deleted after a second check, so that their owner creates replacements",
                    None,
                ),
            };
            PodGroup { title, advice, pods }
        });
    groups.collect()
}

/// When the stewards acted on a pod, and when Kubernetes did.
fn pod_times(report: &NodeIncident, pod: &PodReport) -> String {
    let at_ms = match &pod.force {
        Some(force) => force.written_ms.unwrap_or(force.decided_ms),
        None => pod.written_ms.unwrap_or(pod.decided_ms),
    };
    let ours = (pod.outcome != PodOutcome::Stayed).then(|| format!("after {}", duration(at_ms)));
    let tries = (pod.repeats > 0).then(|| count(pod.repeats.saturating_add(1), "request"));
    let kubernetes = report
        .evicted_ms(pod)
        .map(|ms| format!("Kubernetes itself evicted it after {}", duration(ms)));
    let times: Vec<String> = ours.into_iter().chain(tries).chain(kubernetes).collect();
    times.join("; ")
}

fn limits(report: &NodeIncident, is_back: bool) -> Vec<Advice> {
    let mut limits = Vec::new();
    if report.mode == Some(Mode::Observe) {
        limits.push(Advice::new(
            "The stewards only observed this node, because of mode observe, the pause switch, or an option that limits mode enforce.",
            "When you trust their decisions, let them act: see deploy/docs/production.md.",
        ));
    }
    let stopped = report.sick.as_ref().and_then(|sick| sick.stopped.as_ref());
    limits.extend(stopped.map(|why| {
        Advice::new(
            format!("The stewards stopped the evacuation: {why}."),
            "See deploy/docs/unhealthy-nodes.md#when-stewards-stop.",
        )
    }));
    let mut holds = BTreeSet::new();
    for step in &report.timeline {
        if let Step::Held { hold } = step.step
            // The ledger cannot be read for a moment while etcd elects a leader, and an older steward holds a node of the
            // control plane on which a newer one works. That is nothing to repair.
            && (!matches!(hold, Hold::Ledger | Hold::ControlPlane) || report.pods_moved == 0)
            && holds.insert(hold)
        {
            limits.push(explain_hold(hold));
        }
    }
    let writes = writes::writes(report);
    let failed = writes.iter().filter(|write| write.done_ms.is_none());
    let reasons: BTreeSet<&str> = failed.filter_map(|write| Some(write.failure?.1)).collect();
    limits.extend(reasons.into_iter().map(|reason| {
        Advice::new(
            format!("The API server did not accept a change. Its answer: {reason}."),
            "If it refused the change, compare the installed roles and admission policies with deploy/base.",
        )
    }));
    limits.extend(force::limits(report, is_back));
    if report.omitted_pods > 0 {
        limits.push(Advice::new(
            format!(
                "This report has no room for {} more.",
                count(report.omitted_pods, "pod")
            ),
            "The log of the stewards names them.",
        ));
    }
    limits
}

#[cfg(test)]
mod tests;
