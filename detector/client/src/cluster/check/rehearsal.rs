//! Rules about the stewards' last rehearsal: who would refuse or delay a remediation.

use super::facts::{Facts, Rehearsal};
use super::finding::Finding;
use super::webhooks::{ConfiguredWebhook, EXEMPTION, Target};
use detector_controller::rehearsal::report::{Fault, Problem, Report, Write};
use detector_core::names;
use detector_k8s::objects::webhook::Phase;
use detector_k8s::reply::Refuser;
use detector_support::diagnosis::Level;
use detector_support::text::list;

const CHECK: &str = "rehearsal";
const DOCS: &str = "deploy/docs/reference/commands.md#rehearsals";
const WEBHOOKS: &str = "deploy/docs/reference/webhooks.md#admission-webhooks";

/// One finding for each problem, or one that says what was rehearsed.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let rehearsal = match &facts.rehearsal {
        Some(Ok(rehearsal)) => rehearsal,
        Some(Err(error)) => {
            let (found, cure) = (
                format!("cannot read the result: {error}"),
                "use the version of the stewards for this command",
            );
            return vec![Finding::new(CHECK, Level::Degraded, found, cure, DOCS)];
        }
        None if facts.installation.paused.is_some() => {
            return vec![Finding::pending(CHECK, "none while the pause switch is on", DOCS)];
        }
        None => {
            return vec![Finding::pending(
                CHECK,
                "no result yet: it comes about 30 s after the stewards start",
                DOCS,
            )];
        }
    };
    let Rehearsal { report, age_s, .. } = rehearsal;
    if report.problems.is_empty() {
        return vec![Finding::fine(CHECK, summary(report, *age_s), DOCS)];
    }
    let problems = report.problems.iter().zip(&rehearsal.targets);
    problems
        .map(|(problem, target)| explain(problem, target, rehearsal))
        .collect()
}

const fn noun(write: Write) -> &'static str {
    match write {
        Write::Taint => "taint",
        Write::Slice => "EndpointSlice patch",
        Write::Handover => "handover",
        Write::Mark => "mark",
    }
}

fn summary(report: &Report, age_s: u64) -> String {
    if report.writes.is_empty() {
        return "there was no node that stewards may change".to_owned();
    }
    let writes = report.writes.iter();
    let writes: Vec<String> = writes
        .map(|(write, count)| format!("{}: {count}", noun(*write)))
        .collect();
    format!(
        "{age_s} s ago, all dry runs for {} passed ({})",
        list(&Vec::from_iter(&report.nodes)),
        writes.join(", ")
    )
}

fn explain(problem: &Problem, target: &Target, rehearsal: &Rehearsal) -> Finding {
    let all = || rehearsal.webhooks.iter().flatten();
    let matching = || all().filter(|webhook| webhook.matches(problem.write, target));
    let exempt = |whom: &str| {
        format!(
            "exempt the stewards in {whom} with matchConditions: [{{name: not-node-failure-detector, expression: \"{EXEMPTION}\"}}]"
        )
    };
    let suspects = |webhooks: Vec<&ConfiguredWebhook>, otherwise: &str| {
        let names: Vec<String> = webhooks.iter().map(ToString::to_string).collect();
        match (&rehearsal.webhooks, names.is_empty()) {
            (None, _) => (
                "you may not list the webhooks".to_owned(),
                exempt("each webhook that matches it"),
            ),
            (Some(_), true) => ("no webhook matches it now".to_owned(), otherwise.to_owned()),
            (Some(_), false) => (
                format!("webhooks that match it: {}", names.join(", ")),
                exempt("these webhooks"),
            ),
        }
    };
    let slow_server = "wait 2 min for the next rehearsal, then look at the latency of the API server";
    let (what, cure) = match &problem.fault {
        Fault::Slow => {
            let (suspects, cure) = suspects(matching().collect(), slow_server);
            (format!("took {} ms; {suspects}", problem.took_ms), cure)
        }
        Fault::Unanswered { reason } => {
            let (suspects, cure) = suspects(matching().collect(), slow_server);
            (format!("got no answer ({reason}); {suspects}"), cure)
        }
        Fault::Refused { code, message } => match Refuser::of(message) {
            Some(Refuser::Webhook(name)) => {
                let webhook = matching().chain(all()).find(|webhook| webhook.name() == name);
                let webhook = webhook.map_or_else(|| name.to_owned(), ToString::to_string);
                (
                    format!("failed at the webhook {webhook}: {message}"),
                    exempt("this webhook"),
                )
            }
            // Our policies see the object after the mutating webhooks.
            Some(Refuser::Policy(name)) if name.starts_with(names::NAMESPACE) => {
                let mutating = matching().filter(|webhook| webhook.phase == Phase::Mutating);
                let (suspects, cure) = suspects(
                    mutating.collect(),
                    "install the chart or the manifests of the stewards' version",
                );
                (
                    format!(
                        "was refused by our own policy, which also sees the changes of mutating webhooks: {message}; {suspects}"
                    ),
                    cure,
                )
            }
            Some(Refuser::Policy(name)) => (
                format!("was refused by the policy {name}: {message}"),
                exempt("this policy"),
            ),
            None if *code == 403 => (
                format!("was refused: {message}"),
                "install the chart or the manifests again".to_owned(),
            ),
            None => (
                format!("failed with status {code}: {message}"),
                "look at the log of the API server".to_owned(),
            ),
        },
    };
    let Problem { namespace, name, .. } = problem;
    let object = if namespace.is_empty() {
        name.clone()
    } else {
        format!("{namespace}/{name}")
    };
    let found = format!(
        "{} s ago, the {} of {object} {what}",
        rehearsal.age_s,
        noun(problem.write)
    );
    Finding::new(CHECK, Level::Degraded, found, cure, WEBHOOKS)
}
