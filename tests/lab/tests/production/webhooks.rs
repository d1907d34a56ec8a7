//! Webhooks that are slow, or that die with the node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_controller::incident::Step;
use detector_k8s::call::WriteKind;
use detector_lab::api::Cluster;
use detector_lab::failover::gate::host;
use detector_lab::failover::production::{
    ControlPlane, Outcome, REPLICATED_WEBHOOK, SINGLE_WEBHOOK, SLOW_WEBHOOK, SURVIVORS, Scenario, Trial,
    VICTIM, VICTIM_PODS,
};
use detector_lab::failover::round::await_recovery;
use detector_lab::lab::Lab;
use detector_lab::pods::agent_status;
use detector_lab::webhook::{FailurePolicy, MUTATED, NAME, PROBE, Rule, TIMEOUT, Webhook};
use detector_lab::workload::{await_returned_pods, while_cordoned};
use rustix::process::Signal;

use crate::{LIMIT, recover, recover_in, up};

const NEAR: Scenario = Scenario::new(ControlPlane::Near);
/// For webhooks that die. Only on a node can an agent close the API server's connections to a dead pod.
const STACKED: Scenario = Scenario::new(ControlPlane::Stacked);

/// An injector that fails open, and loses its only pod.
const INJECTOR: Webhook = Webhook {
    rule: Rule::MutatePods,
    failure_policy: FailurePolicy::Ignore,
    ..SINGLE_WEBHOOK
};

/// No test creates an Ingress, so nginx is never called.
const INGRESS_WEBHOOK: &str = r"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: ingresses}
webhooks:
- name: ingresses.lab.local
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: default, name: nginx, port: 80}}
  rules: [{apiGroups: [networking.k8s.io], apiVersions: [v1], resources: [ingresses], operations: [CREATE]}]
";

/// The webhook also delays the writes that give the pods back.
#[test]
#[ignore = "required: .ci/run"]
fn pods_are_replaced_and_return_despite_a_slow_webhook() -> Result<()> {
    let (lab, outcome) = recover(NEAR.with(SLOW_WEBHOOK))?;
    check_delayed("the creation", outcome.timeline.created)?;
    check_steward_keeps_its_place(&outcome)?;
    lab.heal(VICTIM)?;
    await_recovery(&lab, VICTIM, LIMIT)?;
    await_returned_pods(&lab, LIMIT)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn taint_comes_and_goes_despite_a_slow_webhook() -> Result<()> {
    let (lab, outcome) = recover(NEAR.with(Webhook {
        rule: Rule::ValidateNodes,
        ..SLOW_WEBHOOK
    }))?;
    check_delayed("the taint", outcome.timeline.tainted)?;
    lab.heal(VICTIM)?;
    await_recovery(&lab, VICTIM, LIMIT)?;
    lab.down()
}

/// Each API server has idle connections to the pod that dies.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn replacements_do_not_wait_for_dead_connections_to_a_webhook() -> Result<()> {
    let (lab, outcome) = recover(STACKED.with(REPLICATED_WEBHOOK))?;
    let created = outcome.timeline.created.context("not created")?;
    ensure!(
        created < ms(TIMEOUT),
        "created after {created:.0} ms, so a call of the webhook timed out"
    );
    lab.down()
}

/// kube-proxy is stopped, so its rules keep the dead pod for the whole test.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn api_server_that_calls_the_service_of_a_webhook_gets_a_living_pod() -> Result<()> {
    // Slow answers make the API server open a connection for each probe.
    let webhook = Webhook {
        delay: Duration::from_millis(200),
        ..REPLICATED_WEBHOOK
    };
    let scenario = Scenario::new(ControlPlane::StackedWithoutRouting).with(webhook);
    let lab = up(scenario)?;
    let trial = Trial::prepare(&lab, scenario)?;
    let (programs, survivor) = (lab.state()?.programs, SURVIVORS[0]);
    for node in SURVIVORS {
        let stopped = programs.signal(host(&lab, node)?.init, "kube-proxy", Signal::STOP)?;
        ensure!(stopped == 1, "one kube-proxy on {node}");
    }
    let created = trial.cut(LIMIT)?.timeline.created.context("not created")?;
    ensure!(created < ms(TIMEOUT), "created after {created:.0} ms");
    let kubeconfig = lab.layout().kubeconfig(&format!("admin-{survivor}"));
    let answers = lab
        .hub()?
        .enter(|| webhook.probe(&Cluster::new(&kubeconfig)?, 64))??;
    let failed = answers
        .iter()
        .filter(|answer| !answer.contains(&format!("{PROBE} answered on")));
    let failed: Vec<_> = failed.collect();
    let status = agent_status(&lab, &host(&lab, survivor)?)?;
    let redrawn = status
        .pointer("/redraws/redrawn")
        .and_then(|count| count.as_u64());
    eprintln!(
        "created after {created:.0} ms; {} of 64 calls failed; {redrawn:?} redraws",
        failed.len()
    );
    ensure!(failed.is_empty(), "{:?}", failed.first());
    ensure!(redrawn > Some(0), "no call has drawn the dead pod");
    drop(trial);
    lab.down()
}

/// No pod can be changed until the webhook is back, so the stewards must go on for that long.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pods_are_replaced_when_the_only_pod_of_a_webhook_is_back() -> Result<()> {
    let cold_start = Duration::from_secs(12);
    let (lab, outcome) = recover(STACKED.with(Webhook {
        cold_start,
        ..SINGLE_WEBHOOK
    }))?;
    let created = outcome.timeline.created.context("not created")?;
    ensure!(
        created >= ms(cold_start),
        "created after {created:.0} ms, when the webhook could not answer"
    );
    check_steward_keeps_its_place(&outcome)?;
    lab.down()
}

/// With `Ignore`, a replacement that is created too early would run without its sidecar. The injector needs longer than stewards
/// wait for a webhook that fails closed.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn replacements_get_the_mutation_of_a_webhook_that_died() -> Result<()> {
    let (lab, _) = recover(STACKED.with(Webhook {
        cold_start: Duration::from_secs(40),
        ..INJECTOR
    }))?;
    check_mutated(&lab)?;
    lab.down()
}

/// The pods of nginx also serve a webhook for Ingresses, as those of an ingress controller do.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn backend_of_another_webhook_gets_the_mutation_too() -> Result<()> {
    let scenario = STACKED.with(INJECTOR);
    let lab = up(scenario)?;
    lab.apply(INGRESS_WEBHOOK)?;
    recover_in(&lab, scenario)?;
    check_mutated(&lab)?;
    lab.down()
}

/// The API server has no agent. All its idle connections lead to the pod that dies, because the second pod starts later.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn replacements_get_the_mutation_despite_dead_connections_of_the_api_server() -> Result<()> {
    let scenario = NEAR.with(Webhook {
        cold_start: Duration::ZERO,
        ..INJECTOR
    });
    let lab = up(scenario)?;
    let trial = Trial::prepare(&lab, scenario)?;
    while_cordoned(&lab, &[VICTIM], || {
        lab.kubectl(&["-n", NAME, "scale", "deployment", NAME, "--replicas=2"])?;
        lab.kubectl(&[
            "-n",
            NAME,
            "rollout",
            "status",
            "deployment",
            NAME,
            "--timeout=60s",
        ])
    })?;
    let timeline = trial.cut(2 * LIMIT)?.timeline;
    eprintln!("{timeline:?}");
    ensure!(timeline.ready.is_some(), "no Ready replacements");
    check_mutated(&lab)?;
    drop(trial);
    lab.down()
}

/// Checks that all replacements of nginx have passed the injector.
fn check_mutated(lab: &Lab) -> Result<()> {
    // The other pods are older than the webhook.
    let selector = format!("app=nginx,{MUTATED}");
    let nodes = lab.kubectl(&[
        "get",
        "pods",
        "-l",
        &selector,
        "-o",
        "jsonpath={.items[*].spec.nodeName}",
    ])?;
    let mutated = nodes
        .split_whitespace()
        .filter(|node| SURVIVORS.contains(node))
        .count();
    ensure!(
        mutated == VICTIM_PODS,
        "{mutated} of {VICTIM_PODS} replacements have the mutation"
    );
    Ok(())
}

/// Checks that a step has waited for the slow webhook, but not for luck: on a busy machine, one of many tries with a
/// short time limit gets through in the end.
fn check_delayed(step: &str, at: Option<f64>) -> Result<()> {
    let expected = ms(SLOW_WEBHOOK.delay)..10_000.0;
    ensure!(
        at.is_some_and(|at| expected.contains(&at)),
        "{step} came after {at:?} ms, and not in {expected:?}"
    );
    Ok(())
}

/// Checks that the stewards do not take the handovers from each other while these wait. On a busy machine, a renewal may
/// be late once or twice.
fn check_steward_keeps_its_place(outcome: &Outcome) -> Result<()> {
    let handovers = outcome.records.iter().filter(|record| {
        matches!(
            record.step,
            Step::Decided {
                write: WriteKind::HandOver,
                ..
            }
        )
    });
    let mut stewards: Vec<_> = handovers.map(|record| &record.steward).collect();
    stewards.dedup();
    ensure!(
        (1..=3).contains(&stewards.len()),
        "the stewards took turns: {stewards:?}"
    );
    Ok(())
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}
