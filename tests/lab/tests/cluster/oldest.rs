//! The policies and a death on the oldest Kubernetes that we promise, with its released programs.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use detector_lab::failover::round::heal;
use detector_lab::failover::{Goal, Round, await_alive};
use detector_lab::lab::has_kubernetes;
use detector_lab::options::Options;
use detector_lab::skip::skipped;
use detector_lab::workload::{await_returned_pods, deploy_nginx};
use xtask_options::OLDEST_KUBERNETES;

use crate::admission::policies;
use crate::failover::check_common;
use crate::{LIMIT, agents_and_stewards, up};

/// A policy with a macro of Kubernetes 1.32.
const TOO_NEW: &str = r#"apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: too-new}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]
  validations: [{expression: "[1].all(index, value, value > index)"}]
"#;

/// An API server refuses a policy with functions or macros that came after its release.
#[test]
#[ignore = "required: .ci/run"]
fn policies_compile_for_the_oldest_kubernetes() -> Result<()> {
    if !has_kubernetes(OLDEST_KUBERNETES) {
        return check_policies(compile_without_a_server);
    }
    let lab = up(&Options::unique("policies")
        .with_kubernetes(OLDEST_KUBERNETES)
        .with_nodes(0))?;
    check_policies(|policies| lab.apply(policies))?;
    lab.down()
}

fn check_policies(compile: impl Fn(&str) -> Result<()>) -> Result<()> {
    for force in [false, true] {
        let objects = policies(force)?;
        // The other objects need namespaces.
        let is_policy = |object: &&str| {
            object
                .lines()
                .any(|line| line == "kind: ValidatingAdmissionPolicy")
        };
        let policies: Vec<_> = objects.split("\n---\n").filter(is_policy).collect();
        ensure!(!policies.is_empty(), "the chart has no policies: {objects}");
        compile(&policies.join("\n---\n")).with_context(|| format!("force={force}"))?;
    }
    let refusal = compile(TOO_NEW)
        .err()
        .context("a macro of a later release was accepted")?;
    ensure!(
        format!("{refusal:#}").contains("compilation failed"),
        "{refusal:#}"
    );
    Ok(())
}

/// For machines that cannot download the release: the compiled control plane imitates its compiler.
fn compile_without_a_server(policies: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, policies)?;
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/control-plane"));
    command
        .args(["compile-policies", OLDEST_KUBERNETES])
        .arg(file.path());
    let output = command.output().with_context(|| {
        format!(
            "`cargo xtask test` installs Kubernetes {OLDEST_KUBERNETES}, or else builds the control plane"
        )
    })?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pods_of_a_dead_node_run_elsewhere() -> Result<()> {
    if !has_kubernetes(OLDEST_KUBERNETES) {
        return skipped(
            &format!("Kubernetes {OLDEST_KUBERNETES}"),
            "xtask needs micromamba, mamba or conda to install it",
        );
    }
    let lab = up(&Options::unique("oldest")
        .with_kubernetes(OLDEST_KUBERNETES)
        .with_detector(agents_and_stewards("enforce")))?;
    let version = lab.kubectl(&["get", "--raw", "/version"])?;
    ensure!(version.contains(&format!("\"v{OLDEST_KUBERNETES}.")), "{version}");
    deploy_nginx(&lab, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    let victim = "node-2";
    let found = Round::begin(&lab, victim)?.cut(Goal::Closed, LIMIT)?;
    check_common(&found)?;
    let timeline = &found.timeline;
    ensure!(
        timeline.tainted.is_some() && timeline.endpoints.is_some() && timeline.ready.is_some(),
        "the pods were not replaced: {:#?}",
        found.entries
    );
    heal(&lab, victim, LIMIT)?;
    await_returned_pods(&lab, LIMIT)?;
    lab.down()
}
