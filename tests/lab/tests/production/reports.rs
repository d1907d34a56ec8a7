//! What `NodeIncident` objects and `explain` say about a death.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use detector_controller::incident::Step;
use detector_core::verdict::Verdict;
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::await_alive;
use detector_lab::failover::production::{ControlPlane, Outcome, SURVIVORS, Scenario, VICTIM};
use detector_lab::failover::round::await_recovery;
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::pods::incidents;
use detector_lab::wait::until;
use detector_lab::workload::{self, await_returned_pods};

use crate::{LIMIT, recover, recover_in, up};

const EMPTY: Scenario = Scenario::new(ControlPlane::Near);

/// How far a reported time may be from the test's own. The stewards have watches of their own, on a busy machine.
const TOLERANCE_MS: f64 = 1_500.0;

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn empty_cluster_recovers_and_explain_says_when() -> Result<()> {
    let (lab, outcome) = recover(EMPTY)?;
    check_recovery_is_told(&lab, &outcome)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pending_replacement_is_told_with_the_message_of_the_scheduler() -> Result<()> {
    let lab = up(EMPTY)?;
    // One pod in each zone, so that no zone is free for a replacement.
    let apart = workload::apart("zonal", "topology.kubernetes.io/zone");
    workload::create(&lab, "Deployment", "zonal", 3, apart)?;
    lab.kubectl(&["rollout", "status", "deployment/zonal", "--timeout=60s"])?;
    recover_in(&lab, EMPTY)?;
    let parts = [
        "default/zonal: 0 of 1 replacements Ready. Pending",
        "anti-affinity",
        "default/nginx: 2 of 2 replacements Ready",
    ];
    let text = await_explanation(&lab, &parts)?;
    ensure!(
        !text.contains("their replacements were Ready"),
        "the summary hides the Pending pod: {text}"
    );
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn one_death_is_one_incident_although_stewards_restart() -> Result<()> {
    let (lab, outcome) = recover(EMPTY)?;
    await_explanation(&lab, &[VICTIM])?;
    let restarted = Moment::now();
    for node in SURVIVORS {
        let selectors = [
            "-l",
            "app.kubernetes.io/component=steward",
            "--field-selector",
            &format!("spec.nodeName={node}"),
        ];
        lab.kubectl(&[&["-n", NAMESPACE, "delete", "pods"], selectors.as_slice()].concat())?;
    }
    await_verdicts(&lab, restarted)?;
    let booted = Moment::now().ms_since(outcome.cut.started);
    lab.heal(VICTIM)?;
    await_recovery(&lab, VICTIM, LIMIT)?;
    await_returned_pods(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    let text = await_explanation(&lab, &["It was back after"])?;
    let names = lab.kubectl(&["get", "nodeincidents", "-o", "name"])?;
    ensure!(
        names.matches(VICTIM).count() == 1,
        "one death, and these incidents:\n{names}"
    );
    let back = time_after(&text, "It was back after")?;
    let now = Moment::now().ms_since(outcome.cut.started);
    ensure!(
        (booted - TOLERANCE_MS..now).contains(&back),
        "it was off for {booted:.0} ms: {text}"
    );
    lab.down()
}

/// Waits until the stewards on both survivors find the victim dead.
fn await_verdicts(lab: &Lab, since: Moment) -> Result<()> {
    let state = lab.state()?;
    until("the new stewards find the victim dead", LIMIT, || {
        let mut records = incidents(lab, &state, since)?;
        records.retain(|record| {
            matches!(
                record.step,
                Step::Verdict {
                    verdict: Verdict::Dead,
                    ..
                }
            )
        });
        let stewards: BTreeSet<_> = records.iter().map(|record| record.steward.as_str()).collect();
        Ok(stewards == SURVIVORS.into())
    })
}

/// Checks that `explain` names the time at which the test saw the replacements of nginx become Ready.
pub(crate) fn check_recovery_is_told(lab: &Lab, outcome: &Outcome) -> Result<()> {
    let claim = "default/nginx: 2 of 2 replacements Ready after";
    let text = await_explanation(lab, &[claim])?;
    let seen = outcome.timeline.ready.context("not Ready")?;
    ensure!(
        (time_after(&text, claim)? - seen).abs() <= TOLERANCE_MS,
        "they were Ready after {seen:.0} ms: {text}"
    );
    Ok(())
}

/// Waits until `kubectl detector explain` says all these parts about the victim. Returns its text, as one line.
pub(crate) fn await_explanation(lab: &Lab, parts: &[&str]) -> Result<String> {
    let (mut printed, mut line) = (String::new(), String::new());
    until("explain says it", LIMIT, || {
        // It fails until the incident is written.
        let answer = lab.kubectl(&["detector", "explain", VICTIM]);
        printed = answer
            .as_ref()
            .map_or_else(|error| format!("{error:#}"), Clone::clone);
        line = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        Ok(answer.is_ok() && parts.iter().all(|part| line.contains(part)))
    })
    .with_context(|| format!("{parts:?} are not all in:\n{printed}"))?;
    eprintln!("{printed}");
    Ok(line)
}

/// The time that follows these words, in ms.
fn time_after(text: &str, words: &str) -> Result<f64> {
    let (_, rest) = text
        .split_once(words)
        .with_context(|| format!("no {words:?} in: {text}"))?;
    let mut words = rest
        .split_whitespace()
        .map(|word| word.trim_end_matches(['.', ',']));
    let number: f64 = words
        .next()
        .unwrap_or_default()
        .parse()
        .context(rest.to_owned())?;
    match words.next() {
        Some("ms") => Ok(number),
        Some("s") => Ok(number * 1e3),
        unit => bail!("unit {unit:?} in: {text}"),
    }
}
