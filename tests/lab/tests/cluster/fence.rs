//! What an operator sees and types of a forced move. Its pod has no volume, so only the proof Off moves it.

use anyhow::{Context, Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::single_pod;
use detector_lab::lab::Lab;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::workload::while_cordoned;

use crate::{LIMIT, detector, eventually, up};

const VICTIM: &str = "node-2";

/// Runs a subcommand, and checks its exit code and parts of what it prints.
pub(crate) fn expect(lab: &Lab, arguments: &[&str], succeeds: bool, parts: &[&str]) -> Result<()> {
    let result = lab.detector_cluster(arguments);
    let has_succeeded = result.is_ok();
    let text = result.unwrap_or_else(|error| format!("{error:#}"));
    eprintln!("$ detector cluster {}\n{text}", arguments.join(" "));
    // `explain` breaks its lines.
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(has_succeeded == succeeds, "{arguments:?}: {text}");
    for part in parts {
        ensure!(words.contains(part), "{arguments:?}: {part:?} is not in\n{text}");
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn operator_fences_a_dead_node_and_uninstall_keeps_the_fence() -> Result<()> {
    let mut options = DetectorOptions::new(&detector(), "lan", "enforce");
    let values = ["mode=enforce", "steward.options.force=on"];
    options.chart = Some(values.map(str::to_owned).into());
    let lab = up(&Options::unique("fence").with_detector(options))?;
    await_alive(&lab, LIMIT)?;
    let manifests = single_pod("default", "db", "any");
    let lines = manifests.lines().filter(|line| !line.contains("nodeSelector"));
    while_cordoned(&lab, &["node-1", "node-3"], || {
        lab.apply(&lines.clone().collect::<Vec<_>>().join("\n"))?;
        lab.kubectl(&["rollout", "status", "statefulset/db", "--timeout=60s"])
    })?;
    eventually(|| expect(&lab, &["check"], true, &["force ok the option is on"]))?;
    expect(
        &lab,
        &["plan", VICTIM],
        true,
        &["default/db-0 off must run only once"],
    )?;
    expect(
        &lab,
        &["fence", VICTIM, "--yes"],
        false,
        &["have not declared it dead"],
    )?;

    lab.cut(VICTIM)?;
    eventually(|| {
        expect(
            &lab,
            &["explain", VICTIM],
            true,
            &["these stayed: default/db-0", "FenceWanted): done at"],
        )
    })?;
    expect(&lab, &["check"], false, &["pods wait for a proof on node-2"])?;
    expect(&lab, &["fence", VICTIM], false, &["default/db-0", "give --yes"])?;
    let result = [
        "node-2 is fenced (proof off)",
        "default/db-0: 1 of 1 replacements Ready after",
    ];
    expect(&lab, &["fence", VICTIM, "--yes"], true, &result)?;
    let host = lab.kubectl(&["get", "pod/db-0", "-o", "jsonpath={.spec.nodeName}"])?;
    ensure!(host.trim() != VICTIM, "the pod has not moved");
    expect(&lab, &["fence", VICTIM], true, &["node-2 is fenced"])?;
    expect(
        &lab,
        &["explain", VICTIM],
        true,
        &["on the proof Off", "needs a reboot", "Deleted by force"],
    )?;
    expect(&lab, &["check"], false, &["not rebooted yet: node-2"])?;

    expect(
        &lab,
        &["uninstall", "--yes"],
        false,
        &["node-2 stays out of service"],
    )?;
    let node = lab.kubectl(&["get", "node", VICTIM, "-o", "yaml"])?;
    let ours = node
        .lines()
        .find(|line| line.contains("node-failure-detector") && !line.contains("node-failure-detector:"));
    ensure!(ours.is_none(), "{ours:?}");
    node.find("value: operator.")
        .context("the fence is gone")
        .map(drop)
}
