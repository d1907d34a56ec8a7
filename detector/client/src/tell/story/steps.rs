//! The timeline of an incident. Each write is one line, with its repetitions and the answer of the API server.

use std::collections::BTreeMap;

use detector_controller::incident::Step;
use detector_controller::node_incident::{MAX_STEPS, NodeIncident, PodOutcome};
use detector_core::mode::Mode;
use detector_core::verdict::{Causes, Evidence, Verdict};
use detector_k8s::call::WriteKind;

use super::writes::{Write, writes};
use super::{count, duration, force, results};

/// One line of a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// Time since the start of the incident, in ms.
    pub(crate) at_ms: u64,
    /// What happened.
    pub(crate) text: String,
    /// Whether Kubernetes did it, and no steward.
    pub(crate) is_kubernetes: bool,
}

/// The first step of each of these sorts is a main one.
const MAIN_STEPS: [fn(&Step) -> bool; 4] = [
    |step| matches!(step, Step::Verdict { verdict, .. } if verdict.needs_remediation()),
    |step| matches!(step, Step::Decided { write, .. } if *write == WriteKind::Taint),
    |step| matches!(step, Step::Decided { write, .. } if *write == WriteKind::Slice),
    |step| *step == Step::Returned,
];

/// Returns all steps of the stewards or only the main ones, and what Kubernetes did by itself.
pub(super) fn timeline(report: &NodeIncident, is_whole: bool) -> Vec<Moment> {
    let mut ours = own_steps(report, is_whole);
    ours.extend(force::moments(report));
    ours.extend(moved_pods(report));
    ours.extend(results::moments(report));
    let mut moments = Vec::new();
    for (is_kubernetes, lines) in [(false, ours), (true, kubernetes(report))] {
        moments.extend(lines.into_iter().map(|(at_ms, text)| Moment {
            at_ms,
            text,
            is_kubernetes,
        }));
    }
    moments.sort_by_key(|moment| moment.at_ms);
    moments
}

fn own_steps(report: &NodeIncident, is_whole: bool) -> Vec<(u64, String)> {
    let writes = writes(report);
    let main = MAIN_STEPS.map(|is_main| report.timeline.iter().position(|step| is_main(&step.step)));
    let mut lines: Vec<(u64, String)> = Vec::new();
    let steps = report.timeline.iter().take(MAX_STEPS).enumerate();
    for (index, step) in steps.filter(|(index, _)| is_whole || main.contains(&Some(*index))) {
        let write = writes.iter().find(|write| write.index == index);
        let text = write.map(write_sentence).or_else(|| sentence(&step.step, report));
        // A steward repeats some records while it waits.
        let text = text.filter(|text| lines.last().is_none_or(|(_, last)| last != text));
        lines.extend(text.map(|text| (step.at_ms, text)));
    }
    lines
}

fn write_sentence(write: &Write<'_>) -> String {
    // Each step of the remediation writes the ledger, and stewards compete for it.
    let is_routine = write.kind == WriteKind::Ledger && write.done_ms.is_some();
    let times = if write.tries > 1 && !is_routine {
        format!(" {} times", write.tries)
    } else {
        String::new()
    };
    let result = match (write.done_ms, write.failure.filter(|_| !is_routine)) {
        (Some(ms), None) => format!("done at {}", duration(ms)),
        (Some(ms), Some((_, reason))) => {
            format!(
                "done at {}; {} failed: {reason}",
                duration(ms),
                count(write.failures, "request")
            )
        }
        (None, Some((ms, reason))) => format!("failed at {}: {reason}", duration(ms)),
        (None, None) => "no answer is recorded".to_owned(),
    };
    format!(
        "Asked Kubernetes{times} to {}: {result}.",
        write.kind.describe(write.object)
    )
}

/// None: the step is part of another line.
fn sentence(step: &Step, report: &NodeIncident) -> Option<String> {
    Some(match step {
        Step::Suspected => format!(
            "Other hosts got no answer from {} several times in a row. So the stewards suspect it.",
            report.node
        ),
        Step::Verdict {
            verdict,
            causes,
            evidence,
            heard_by,
            ..
        } => verdict_sentence(*verdict, *causes, evidence, heard_by.as_deref()),
        Step::Held { hold } => format!(
            "The stewards waited: {}.",
            detector_controller::decide::policy::describe_hold(*hold)
        ),
        Step::Decided {
            write,
            object,
            enforced: false,
        } => {
            format!("Would {}.", write.describe(object))
        }
        Step::Decided { enforced: true, .. }
        | Step::Written { .. }
        | Step::Failed { .. }
        | Step::Proof { .. }
        | Step::Sick { .. }
        | Step::Stalled { .. } => return None,
        Step::Looked { dead: true, evidence } => format!(
            "Second check: {} of {} observers still got no answer. So pods may be deleted.",
            evidence.silent, evidence.observers
        ),
        Step::Looked { dead: false, .. } => {
            "Second check: too few observers could confirm the silence. So no pod may be deleted yet."
                .to_owned()
        }
        Step::Spared { pod, reason } => format!("Left {pod} to Kubernetes: {reason}."),
        Step::Connections {
            refused: 0,
            ports: Some(_),
            enforced,
            ..
        } => {
            let would = if *enforced { "Told" } else { "Would tell" };
            format!("{would} all hosts to end the connections to its API server or webhooks.")
        }
        Step::Connections { refused: 0, .. } => "Connections to its pods are allowed again.".to_owned(),
        Step::Connections {
            refused,
            ended,
            ports,
            enforced,
        } => {
            let would = if *enforced { "Told" } else { "Would tell" };
            let addresses = if *refused == 1 { "address" } else { "addresses" };
            let ended = if *ended == 0 {
                String::new()
            } else {
                format!(", and to end open ones at {ended}")
            };
            let ports = ports
                .map(|ports| format!(" Ports whose open connections end: {ports}."))
                .unwrap_or_default();
            format!(
                "{would} all hosts to refuse new connections to {refused} {addresses} of its pods{ended}.{ports}"
            )
        }
        Step::Paused => "The silence was shorter than move-after.".to_owned(),
        Step::Revoked => "The host was heard again, so the stewards stopped.".to_owned(),
        Step::Returned => "The host has recovered. It may get new pods again.".to_owned(),
        Step::Closed => "The stewards had nothing left to do.".to_owned(),
    })
}

fn verdict_sentence(verdict: Verdict, causes: Causes, evidence: &Evidence, heard_by: Option<&str>) -> String {
    match verdict {
        Verdict::Dead => format!(
            "Verdict Dead: {} of {} observers got no answer to {} in {}, and {} had to agree.",
            evidence.silent,
            evidence.observers,
            count(evidence.losses, "probe"),
            duration(evidence.span_us / 1_000),
            evidence.quorum
        ),
        Verdict::Leaving => "Verdict Leaving: the host announced a shutdown or a reboot.".to_owned(),
        Verdict::Deaf => "Verdict Deaf: the host sends, but it receives nothing.".to_owned(),
        Verdict::Partial => {
            let heard = heard_by.map_or_else(String::new, |name| format!(" {name} heard it last."));
            format!("Verdict Partial: only some observers hear the host, or a verdict is on hold.{heard}")
        }
        Verdict::Away => {
            "Verdict Away: the agent on the host said that it ends. The host itself may live.".to_owned()
        }
        Verdict::Degraded => {
            let causes: Vec<String> = causes.iter().map(|cause| cause.to_string()).collect();
            format!(
                "Verdict Degraded: the host answers, but has a problem: {}.",
                causes.join("; ")
            )
        }
        Verdict::Alive => "Verdict Alive: enough observers hear the host.".to_owned(),
        Verdict::Unknown => {
            "Verdict Unknown: the host has booted, and too few observers have heard it yet.".to_owned()
        }
    }
}

/// The writes about pods, together. The steward has one list of pods, so their steps are not in the timeline.
fn moved_pods(report: &NodeIncident) -> Vec<(u64, String)> {
    let is_dry_run = report.mode != Some(Mode::Enforce);
    let mut times: BTreeMap<(PodOutcome, bool), Vec<u64>> = BTreeMap::new();
    let done = |decided_ms: u64, written_ms: Option<u64>| written_ms.or(is_dry_run.then_some(decided_ms));
    for pod in report.pods.values() {
        let forced_ms = pod
            .force
            .as_ref()
            .and_then(|force| done(force.decided_ms, force.written_ms));
        times
            .entry((PodOutcome::Deleted, true))
            .or_default()
            .extend(forced_ms);
        let first_ms = done(pod.decided_ms, pod.written_ms).filter(|ms| Some(*ms) != forced_ms);
        times.entry((pod.outcome, false)).or_default().extend(first_ms);
    }
    let moments = times.into_iter().filter_map(|((outcome, is_forced), times)| {
        let pods = count(times.len(), "pod");
        let what = match outcome {
            PodOutcome::Moved => format!("replace {pods} at once"),
            PodOutcome::Deleted if is_forced => format!("replace {pods} by a forced delete"),
            PodOutcome::Deleted if report.sick.is_some() => format!("replace {pods} by an eviction"),
            PodOutcome::Deleted => format!("replace {pods} by a delete"),
            PodOutcome::Stayed => return None,
        };
        let (first, last) = (*times.iter().min()?, *times.iter().max()?);
        let text = if is_dry_run {
            format!("Would {what}.")
        } else if first == last {
            format!("Asked Kubernetes to {what}.")
        } else {
            format!(
                "Asked Kubernetes to {what}: the last request was accepted at {}.",
                duration(last)
            )
        };
        Some((first, text))
    });
    moments.collect()
}

/// What Kubernetes did by itself. Pods that it evicted at the same time are one line.
fn kubernetes(report: &NodeIncident) -> Vec<(u64, String)> {
    let not_ready = report.kubernetes.as_ref().and_then(|seen| seen.not_ready_ms);
    let mut evicted: BTreeMap<u64, usize> = BTreeMap::new();
    for at_ms in report.pods.values().filter_map(|pod| report.evicted_ms(pod)) {
        *evicted.entry(at_ms).or_default() += 1;
    }
    let noticed =
        "Kubernetes itself noticed it: the Node is not ready. Only now do clients stay away from its pods.";
    let mut lines = Vec::from_iter(not_ready.map(|at_ms| (at_ms, noticed.to_owned())));
    for (at_ms, pods) in evicted {
        let pods = count(pods, "pod");
        lines.push((at_ms, format!("Kubernetes itself evicted {pods}.")));
    }
    lines
}
