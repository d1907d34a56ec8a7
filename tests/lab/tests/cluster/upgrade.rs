//! An upgrade from the last release and a rollback, with a death in the middle of each. Agents and stewards of two
//! versions then work in one mesh, while clients send requests.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use detector_core::names::WITHDRAWN;
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::round::{await_recovery, heal};
use detector_lab::failover::{Goal, Round, await_alive};
use detector_lab::lab::Lab;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::process;
use detector_lab::processes::find_role;
use detector_lab::skip::skipped;
use detector_lab::wait::until;
use detector_lab::workload::{deploy_nginx, spread_nginx};

use crate::{LIMIT, detector, eventually, up};

/// The node that gets the other version first.
const FIRST: &str = "node-1";

/// The node that dies while both versions run.
const VICTIM: &str = "node-2";

/// Sizes of the programs that the agents and stewards on a host run. Two versions of the program have two sizes.
fn programs(lab: &Lab, host: &str) -> Result<BTreeSet<u64>> {
    let hosts = lab.state()?.hosts;
    let host = hosts
        .iter()
        .find(|state| state.name == host)
        .context("no such host")?;
    let mut sizes = BTreeSet::new();
    for role in ["agent", "steward"] {
        for pid in find_role(host.init, "detector", role)? {
            sizes.insert(fs::metadata(format!("/proc/{}/exe", pid.as_raw_pid()))?.len());
        }
    }
    Ok(sizes)
}

/// Replaces the pods of agents and stewards on the first node, and waits until they run another program.
fn replace_first(lab: &Lab) -> Result<()> {
    let old = programs(lab, FIRST)?;
    let selector = format!("--field-selector=spec.nodeName={FIRST}");
    lab.kubectl(&["-n", NAMESPACE, "delete", "pods", &selector])?;
    // A process may end while its program is read.
    eventually(|| {
        let now = programs(lab, FIRST)?;
        ensure!(
            now.len() == 1 && now != old,
            "it does not run the other version: {now:?}"
        );
        Ok(())
    })?;
    await_alive(lab, LIMIT)
}

/// The version that a program reports.
fn version(program: &Path) -> Result<String> {
    let line = process::output(Command::new(program).arg("--version"), LIMIT)?;
    let version = line.trim().strip_prefix("detector ").context(line.clone())?;
    Ok(version.to_owned())
}

/// Waits until `status` says that the first node runs the version `new`, and the two others run `old`.
fn status_shows_both(lab: &Lab, old: &str, new: &str) -> Result<()> {
    eventually(|| {
        // Its exit code is 1 during an upgrade.
        let status = lab
            .detector_cluster(&["status"])
            .unwrap_or_else(|error| format!("{error:#}"));
        for text in [
            "several versions".to_owned(),
            format!("{old} on 2"),
            format!("{new} on 1"),
        ] {
            ensure!(status.contains(&text), "status does not say {text:?}: {status}");
        }
        Ok(())
    })
}

/// Rolls from the program `old` to another one, with a death in the middle.
fn roll(lab: &Lab, old: &Path, program: &Path) -> Result<()> {
    lab.install(&DetectorOptions::new(program, "lan", "enforce"))?;
    replace_first(lab)?;
    ensure!(
        programs(lab, FIRST)? != programs(lab, "node-3")?,
        "only one version runs, so this test shows nothing"
    );
    status_shows_both(lab, &version(old)?, &version(program)?)?;
    spread_nginx(lab, LIMIT)?;
    let found = Round::begin(lab, VICTIM)?.cut(Goal::Closed, LIMIT)?;
    let timeline = &found.timeline;
    eprintln!("{timeline:#?}");
    ensure!(
        timeline.false_verdicts == 0,
        "a false verdict: {:#?}",
        found.entries
    );
    ensure!(
        timeline.verdict.is_some() && timeline.endpoints.is_some() && timeline.ready.is_some(),
        "the pods were not replaced: {:#?}",
        found.entries
    );
    heal(lab, VICTIM, LIMIT)?;
    await_alive(lab, LIMIT)?;
    for workload in ["daemonset/agent", "deployment/steward"] {
        lab.kubectl(&["-n", NAMESPACE, "rollout", "restart", workload])?;
        lab.kubectl(&["-n", NAMESPACE, "rollout", "status", workload, "--timeout=90s"])?;
    }
    await_alive(lab, LIMIT)
}

/// Runs a test with the program of the last release.
fn with_previous(test: fn(&Path) -> Result<()>) -> Result<()> {
    let Some(previous) = std::env::var_os("DETECTOR_PREVIOUS").map(PathBuf::from) else {
        let reason = "`cargo xtask test` builds it and sets DETECTOR_PREVIOUS; a shallow clone needs `git fetch --unshallow`";
        return skipped("previous version", reason);
    };
    test(&previous)
}

#[test]
#[ignore = "required: .ci/run"]
fn two_versions_work_together() -> Result<()> {
    with_previous(|previous| {
        ensure!(
            version(previous)? != version(&detector())?,
            "this build has the version of the last release; raise `version` in Cargo.toml"
        );
        let lab =
            up(&Options::unique("upgrade").with_detector(DetectorOptions::new(previous, "lan", "enforce")))?;
        deploy_nginx(&lab, LIMIT)?;
        await_alive(&lab, LIMIT)?;
        roll(&lab, previous, &detector()).context("upgrade")?;
        roll(&lab, &detector(), previous).context("rollback")?;
        lab.down()
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn rollback_leaves_no_node_withdrawn() -> Result<()> {
    with_previous(|previous| {
        let lab = up(&Options::unique("rollback").with_detector(DetectorOptions::new(
            &detector(),
            "lan",
            "enforce",
        )))?;
        let withdrawn = || lab.kubectl(&["get", "nodes", "-l", WITHDRAWN, "-o=name"]);
        await_alive(&lab, LIMIT)?;
        // A host that is off cannot import the image.
        lab.install(&DetectorOptions::new(previous, "lan", "enforce"))?;
        lab.cut(VICTIM)?;
        until("the victim is withdrawn", LIMIT, || {
            Ok(withdrawn()?.contains(VICTIM))
        })?;
        let living = format!("--field-selector=spec.nodeName!={VICTIM}");
        lab.kubectl(&["-n", NAMESPACE, "delete", "pods", &living])?;
        lab.heal(VICTIM)?;
        await_recovery(&lab, VICTIM, LIMIT)?;
        await_alive(&lab, LIMIT)?;
        until("the label is gone", LIMIT, || Ok(withdrawn()?.is_empty()))?;
        lab.down()
    })
}
