//! The stewards block no maintenance of the smallest cluster: one control plane and two workers. A bad
//! image stops its own rollout.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::names::{DEAD_TAINT, HANDED_OVER};
use detector_lab::detector::{NAMESPACE, write_image};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::helm::CHART;
use detector_lab::lab::Lab;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::{process, workload};
use serde_json::json;

use crate::{LIMIT, detector, eventually, up};

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

/// A DaemonSet without tolerations.
const NEIGHBOURS: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: driver, namespace: default}
spec:
  selector: {matchLabels: {app: driver}}
  template:
    metadata: {labels: {app: driver}}
    spec: {containers: [{name: driver, image: none, imagePullPolicy: Never}]}
";

/// No drain may evict the pod `spared`.
const SPARED: &str = "
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: spared, namespace: default}
spec: {maxUnavailable: 0, selector: {matchLabels: {app: spared}}}
";

fn kubectl(lab: &Lab, words: &str) -> Result<String> {
    lab.kubectl(&Vec::from_iter(words.split(' ')))
}

fn install(lab: &Lab, flags: &[&str]) -> Result<()> {
    let mut helm = lab.helm_command()?;
    process::output(helm.args(["install", NAMESPACE, CHART]).args(flags), 3 * LIMIT).map(drop)
}

/// Waits until stewards run on these two nodes, and the scheduler has found no node for the third.
fn await_stewards(lab: &Lab, nodes: [&str; 2]) -> Result<()> {
    eventually(|| {
        let mut pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?;
        pods.retain(|pod| pod.name.starts_with("steward-") && !pod.leaving);
        let runs_on = |node| {
            pods.iter()
                .any(|pod| pod.ready && pod.node.as_deref() == Some(node))
        };
        let reasons = "jsonpath={.items[*].status.conditions[*].reason}";
        let reasons = kubectl(lab, &format!("-n {NAMESPACE} get pods -o {reasons}"))?;
        ensure!(
            pods.len() == 3 && nodes.into_iter().all(runs_on) && reasons.contains("Unschedulable"),
            "{pods:#?}"
        );
        Ok(())
    })
}

/// The earlier nodes stay cordoned, as before a shutdown of the cluster.
fn drain_all(lab: &Lab) -> Result<()> {
    for node in ["node-3", "node-2", "node-1"] {
        kubectl(
            lab,
            &format!("drain {node} --ignore-daemonsets --delete-emptydir-data --timeout=40s"),
        )?;
    }
    kubectl(lab, "uncordon node-1 node-2 node-3")?;
    await_alive(lab, LIMIT)
}

/// Starts with `node-2` dead. The lab has no graceful shutdown, so this writes the worst that one leaves behind: each
/// Node has our taint, and each steward needs a new pod.
fn cold_start(lab: &Lab) -> Result<()> {
    for node in ["node-3", "node-1"] {
        lab.cut(node)?;
    }
    kubectl(
        lab,
        &format!("taint --overwrite node node-1 node-3 {DEAD_TAINT}=00000000000000a1:NoSchedule"),
    )?;
    let not_ready = r#"{"status":{"conditions":[{"type":"Ready","status":"False"}]}}"#;
    kubectl(
        lab,
        &format!("patch node node-1 node-2 node-3 --subresource=status -p {not_ready}"),
    )?;
    let taints = |nodes| kubectl(lab, &format!("get node {nodes} -o jsonpath={{..taints[*].key}}"));
    eventually(|| {
        ensure!(taints("node-3")?.contains("node.kubernetes.io/"));
        Ok(())
    })?;
    kubectl(
        lab,
        &format!("-n {NAMESPACE} delete pods --force -l app.kubernetes.io/component=steward"),
    )?;
    for node in ["node-1", "node-2"] {
        lab.heal(node)?;
    }
    await_stewards(lab, ["node-1", "node-2"])?;
    eventually(|| {
        let left = taints("node-1 node-2")?;
        ensure!(!left.contains(DEAD_TAINT), "our taint stays: {left}");
        Ok(())
    })
}

fn lab_with_image(name: &str) -> Result<Lab> {
    let lab = up(&Options::unique(name))?;
    lab.install(&DetectorOptions::new(&detector(), "lan", "observe"))?;
    Ok(lab)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn stewards_block_no_drain_and_no_cold_start() -> Result<()> {
    let lab = lab_with_image("maintenance")?;
    kubectl(&lab, &format!("label node node-1 {CONTROL_PLANE}="))?;
    kubectl(&lab, &format!("taint node node-1 {CONTROL_PLANE}:NoSchedule"))?;
    install(&lab, &["--set=mode=enforce", "--wait", "--timeout=2m"])?;
    drain_all(&lab).context("drains")?;
    lab.cut("node-2")?;
    await_stewards(&lab, ["node-1", "node-3"]).context("the steward must leave a dead node")?;
    cold_start(&lab).context("cold start")?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn check_names_what_disturbs_maintenance() -> Result<()> {
    let lab = lab_with_image("neighbours")?;
    lab.apply(NEIGHBOURS)?;
    install(
        &lab,
        &["--set=agent.options.realtime=normal,options.evacuate=Ready=True"],
    )?;
    eventually(|| {
        // Its exit code is 1.
        let text = lab
            .detector_cluster(&["check"])
            .unwrap_or_else(|error| format!("{error:#}"));
        for part in [
            "default/driver",
            "3 of 3 agents have neither real-time",
            "Ready=True",
        ] {
            ensure!(text.contains(part), "no {part:?} in {text}");
        }
        Ok(())
    })?;
    lab.down()
}

/// Replaces the image on all nodes by one whose program runs long enough to be ready, and then fails.
fn import_crashing_image(lab: &Lab) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [source, program, copy, archive] =
        ["crash.c", "crash", "detector", "image.tar"].map(|name| folder.path().join(name));
    std::fs::write(
        &source,
        "#include <unistd.h>\nint main(void) { sleep(4); return 1; }\n",
    )?;
    process::output(
        Command::new("cc")
            .args(["-static", "-o"])
            .args([&program, &source]),
        LIMIT,
    )?;
    write_image(&program, copy, &archive)?;
    lab.import(&archive)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn crashing_agent_stops_its_rollout() -> Result<()> {
    let lab = lab_with_image("crash")?;
    install(&lab, &["--wait", "--timeout=2m"])?;
    let ours = |words: &str| kubectl(&lab, &format!("-n {NAMESPACE} {words}"));
    let agents = |field: &str| {
        ours(&format!(
            "get pods -l app.kubernetes.io/component=agent -o jsonpath={{.items[*].{field}}}"
        ))
    };
    ours("rollout status daemonset/agent")?;
    let old = agents("metadata.uid")?;
    import_crashing_image(&lab)?;
    ours("rollout restart daemonset/agent")?;
    // The third restart comes long after `minReadySeconds`.
    for restarts in 1..=3 {
        eventually(|| {
            let counts = agents("status.containerStatuses[0].restartCount")?;
            let most = counts.split_whitespace().flat_map(str::parse::<u32>).max();
            ensure!(most >= Some(restarts), "restarts: {counts}");
            Ok(())
        })?;
        let now = agents("metadata.uid")?;
        let kept = old.split_whitespace().filter(|uid| now.contains(uid)).count();
        ensure!(kept == 2, "{kept} of 3 nodes have kept their working agent");
    }
    lab.install(&DetectorOptions::new(&detector(), "lan", "observe"))?;
    ours("rollout undo daemonset/agent")?;
    ours("rollout status daemonset/agent")?;
    await_alive(&lab, LIMIT)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn gap_costs_a_cordoned_node_no_pod() -> Result<()> {
    let lab = lab_with_image("spared")?;
    install(&lab, &["--set=mode=enforce"])?;
    workload::create(&lab, "Deployment", "spared", 1, json!({}))?;
    lab.apply(SPARED)?;
    kubectl(&lab, "rollout status deployment/spared --timeout=60s")?;
    await_alive(&lab, LIMIT)?;
    let pods = || lab.with_cluster(|cluster| cluster.pods("default"));
    let spared = pods()?.pop().context("no pod")?;
    let node = spared.node.as_deref().context("no node")?;
    kubectl(&lab, &format!("cordon {node}"))?;
    Gap::make(&lab, node, |_| {
        eventually(|| {
            ensure!(
                pods()?.iter().any(|pod| pod.ready && pod.name != spared.name),
                "no replacement is Ready"
            );
            Ok(())
        })?;
        // A ReplicaSet keeps the pod that has been ready for longer, and compares only the order of magnitude.
        std::thread::sleep(Duration::from_secs(20));
        Ok(())
    })?;
    eventually(|| {
        let labelled = kubectl(&lab, &format!("get pods -o name -l {HANDED_OVER}"))?;
        let left = pods()?;
        ensure!(labelled.trim().is_empty() && left.len() == 1, "{left:#?}");
        Ok(())
    })?;
    let left = pods()?;
    ensure!(
        left.iter()
            .any(|pod| pod.name == spared.name && pod.ready && !pod.leaving),
        "{} was deleted: {left:#?}",
        spared.name
    );
    lab.down()
}
