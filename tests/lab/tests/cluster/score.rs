//! The figures of `detector cluster score`. In mode `observe`, they must follow what Kubernetes really does.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::wait::until;
use detector_lab::workload;
use serde_json::{Value, json};

use crate::{LIMIT, agents_and_stewards, up};

const VICTIM: &str = "node-2";
/// The zone of the victim, which has no other node. A pod that is bound to the name of its host would not be moved.
const ZONE: &str = "zone-2";

/// Kubernetes declares a Node lost after 45 s. The stewards look every 20 s.
const EVICTION_LIMIT: Duration = Duration::from_secs(240);

/// Names of two Deployments, and how many seconds their pods tolerate a lost node.
const TOLERATIONS: [(&str, u64); 2] = [("impatient", 5), ("patient", 35)];

/// One pod on the victim, which Kubernetes evicts this many seconds after it has lost the Node.
fn create(lab: &Lab, name: &str, seconds: u64) -> Result<()> {
    let spec = json!({
        "nodeSelector": {"topology.kubernetes.io/zone": ZONE},
        "tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
            "tolerationSeconds": seconds}],
    });
    workload::create(lab, "Deployment", name, 1, spec)
}

/// When Kubernetes evicted the pod of this Deployment, according to the score.
fn evicted_ms(score: &Value, deployment: &str) -> Option<u64> {
    let pods = score.pointer("/deaths/0/pods")?.as_array()?;
    let is_it = |pod: &&Value| {
        let name = pod.get("pod").and_then(Value::as_str);
        name.is_some_and(|name| name.starts_with(&format!("default/{deployment}-")))
    };
    pods.iter().find(is_it)?.get("kubernetesMs")?.as_u64()
}

fn read_score(lab: &Lab) -> Result<Value> {
    let text = lab.detector_cluster(&["score", "--output", "json"])?;
    serde_json::from_str(&text).context(text)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn score_follows_the_tolerations_of_pods() -> Result<()> {
    let options = Options::unique("score").with_detector(agents_and_stewards("observe"));
    let lab = up(&options)?;
    for (name, seconds) in TOLERATIONS {
        create(&lab, name, seconds)?;
        lab.kubectl(&[
            "rollout",
            "status",
            &format!("deployment/{name}"),
            "--timeout=60s",
        ])?;
    }
    await_alive(&lab, LIMIT)?;
    lab.cut(VICTIM)?;
    let mut score = Value::Null;
    until("Kubernetes has evicted both pods", EVICTION_LIMIT, || {
        score = read_score(&lab)?;
        Ok(TOLERATIONS
            .iter()
            .all(|(name, _)| evicted_ms(&score, name).is_some()))
    })
    .with_context(|| format!("{score:#}"))?;
    let [(impatient, short), (patient, long)] = TOLERATIONS;
    let evicted = |name| evicted_ms(&score, name).unwrap_or_default();
    let difference = evicted(patient).abs_diff(evicted(impatient));
    // Kubernetes gives its times in whole seconds.
    ensure!(
        difference.abs_diff((long - short) * 1_000) <= 5_000,
        "the pods were evicted {difference} ms apart: {score:#}"
    );
    let node = lab.detector_cluster(&["explain", VICTIM])?;
    ensure!(node.contains("Verdict Dead: 2 of 2 observers"), "{node}");
    lab.down()
}

/// Makes a gap of about this length, and waits until the advice has it as its longest silence.
fn advice_after_gap(lab: &Lab, victim: &str, length: Duration) -> Result<Value> {
    let gap = Gap::make(lab, victim, |_| {
        std::thread::sleep(length);
        Ok(())
    })?;
    // The first and the last lost probe lie within the gap.
    let possible = length.as_secs_f64() * 1e3 - 100.0..=gap.ended.ms_since(gap.began);
    let mut score = Value::Null;
    // The steward that writes first may have seen only a part of the gap.
    until("the advice names the node and the length", LIMIT, || {
        score = read_score(lab)?;
        let longest = |field: &str| score.pointer("/advice/longest")?.get(field);
        let measured = longest("lengthMs").and_then(Value::as_f64);
        Ok(longest("node").is_some_and(|node| node == victim)
            && measured.is_some_and(|ms| possible.contains(&ms)))
    })
    .with_context(|| format!("{victim}, {possible:?} ms: {score}"))?;
    score.get("advice").cloned().context("no advice")
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn advice_follows_gaps_across_a_restart_of_all_stewards() -> Result<()> {
    let options = Options::unique("advice").with_detector(agents_and_stewards("observe"));
    let lab = up(&options)?;
    await_alive(&lab, LIMIT)?;
    let before = advice_after_gap(&lab, "node-1", Duration::from_millis(600))?;
    lab.restart_stewards()?;
    await_alive(&lab, LIMIT)?;
    let after = advice_after_gap(&lab, VICTIM, Duration::from_millis(1_700))?;
    let nodes = |window_ms: u64| {
        let windows = after.get("windows")?.as_array()?;
        let row = windows.iter().find(|row| row["windowMs"] == window_ms)?;
        row.get("nodes")
    };
    ensure!(
        nodes(500) == Some(&json!({"node-1": 1, VICTIM: 1}))
            && nodes(1_500) == Some(&json!({VICTIM: 1}))
            && after.get("safeWindowMs") == Some(&json!(5_000))
            && after.get("sinceMs") == before.get("sinceMs"),
        "{before:#}\n{after:#}"
    );
    let text = lab.detector_cluster(&["score"])?;
    ensure!(text.contains("options.profile=5s"), "{text}");
    lab.down()
}
