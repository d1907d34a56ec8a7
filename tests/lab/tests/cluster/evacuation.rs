//! The option `evacuate` with real kubelets, controllers and admission policies.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::names::DEGRADED_TAINT;
use detector_lab::client::{ErrorWindow, Query};
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::await_alive;
use detector_lab::failover::sickness::{
    Sickness, client_beside, diagnoses, evacuating, late_failures, run, serving, without_program,
};
use detector_lab::lab::Lab;
use detector_lab::mesh::load::Load;
use detector_lab::moment::Moment;
use detector_lab::options::Options;
use detector_lab::topology::Host;
use detector_lab::wait::until;
use detector_lab::workload::{self, NGINX_PODS, await_returned_pods, crowd_nginx, deploy_nginx, nginx_on};
use serde_json::Value;

use crate::failover::{await_events, taints};
use crate::{LIMIT, agents_and_stewards, up};

/// A budget that allows an eviction only beside a replacement.
const BUDGET: &str = r"
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: nginx}
spec: {maxUnavailable: 0, selector: {matchLabels: {app: nginx}}}
";

/// Waits until this number of these pods serves, and none of them on the victim.
pub(crate) fn await_elsewhere(lab: &Lab, prefix: &str, pods: usize, victim: &str) -> Result<()> {
    until("its pods run elsewhere", LIMIT, || {
        let nodes = serving(lab, prefix)?;
        Ok(nodes.len() == pods && nodes.iter().all(|node| node != victim))
    })
}

fn await_no_taint(lab: &Lab, victim: &str) -> Result<()> {
    until("the taint is gone", LIMIT, || {
        Ok(!taints(lab, victim)?.contains(DEGRADED_TAINT))
    })
}

/// All processes of a host stop. Its pods are marked, and are the same ones after it has recovered.
fn frozen_host(lab: &Lab, victim: &str) -> Result<()> {
    let before = nginx_on(lab, victim)?;
    ensure!(!before.is_empty(), "no pod on {victim}");
    Sickness::Frozen.during(lab, victim, || {
        await_elsewhere(lab, "nginx-", NGINX_PODS, victim)?;
        let path = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
        let ready = lab.kubectl(&["get", "node", victim, "-o", path])?;
        ensure!(ready == "True", "Kubernetes has noticed it first");
        await_events(lab, victim, &["NodeEvacuating", "NodeEvacuated"]).map(drop)
    })?;
    await_no_taint(lab, victim)?;
    await_returned_pods(lab, LIMIT)?;
    let after = nginx_on(lab, victim)?;
    ensure!(after == before, "its pods were {before:?}, and are {after:?}");
    Ok(())
}

/// A condition shows a fault. Its pods are evicted, also that of the StatefulSet, and `explain` tells that.
fn named_condition(lab: &Lab, victim: &str) -> Result<()> {
    Sickness::Condition.during(lab, victim, || {
        await_elsewhere(lab, "db-", 2, victim)?;
        ensure!(nginx_on(lab, victim)?.is_empty(), "its pods are not evicted");
        let mut text = String::new();
        let parts = [
            "cause condition: GPUHealthy is False",
            "were Ready after",
            "Evicted",
        ];
        until("explain has the result", LIMIT, || {
            text = lab.detector_cluster(&["explain", victim])?.replace('\n', " ");
            Ok(parts.iter().all(|part| text.contains(part)))
        })
        .context(text)
    })?;
    await_no_taint(lab, victim)?;
    await_returned_pods(lab, LIMIT)
}

/// A drill moves the pods too, and `score` does not count it.
fn drill(lab: &Lab, victim: &str) -> Result<()> {
    crowd_nginx(lab, victim, 2, LIMIT)?;
    let text = lab.detector_cluster(&["drill", victim, "--cause", "link", "--yes"])?;
    ensure!(text.contains("2 pods were replaced"), "{text}");
    let score: Value = serde_json::from_str(&lab.detector_cluster(&["score", "-o", "json"])?)?;
    let times = ["kubelet", "condition", "link"]
        .map(|cause| score.pointer(&format!("/sick/{cause}/times"))?.as_u64());
    ensure!(times == [Some(1), Some(1), None], "{score}");
    Ok(())
}

fn lab_with_nginx(name: &str) -> Result<Lab> {
    let detector = evacuating(agents_and_stewards("enforce"));
    let lab = up(&Options::unique(name).with_nodes(4).with_detector(detector))?;
    deploy_nginx(&lab, LIMIT)?;
    Ok(lab)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn sick_node_loses_its_pods_and_recovers() -> Result<()> {
    let lab = lab_with_nginx("evacuation")?;
    lab.apply(BUDGET)?;
    let apart = workload::apart("db", "kubernetes.io/hostname");
    workload::create(&lab, "StatefulSet", "db", 2, apart)?;
    let mut nodes = Vec::new();
    until("the StatefulSet is ready", LIMIT, || {
        nodes = serving(&lab, "db-")?;
        Ok(nodes.len() == 2)
    })?;
    await_alive(&lab, LIMIT)?;
    // It is the same node each time, as the others get its pods and are then not evacuated.
    let victim = nodes.swap_remove(0);
    frozen_host(&lab, &victim)?;
    await_alive(&lab, LIMIT)?;
    named_condition(&lab, &victim)?;
    drill(&lab, &victim)?;
    lab.down()
}

/// Each packet between two nodes is lost with a chance of 2 %.
const LOSS: &str = "table bridge lossy { chain every { type filter hook forward priority 0; numgen random mod 100 < 2 drop; }; }";

/// What a network plugin makes of a default-deny NetworkPolicy. The lab has none that knows policies.
const DENY: &str =
    "nft 'table ip deny { chain pods { type filter hook forward priority 0; tcp dport 80 drop; }; }'";

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn busy_node_is_not_sick() -> Result<()> {
    let (lab, victim) = (lab_with_nginx("busy")?, Host(4));
    let name = victim.name();
    crowd_nginx(&lab, &name, 2, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    let wait = |seconds| {
        std::thread::sleep(Duration::from_secs(seconds));
        Ok(())
    };
    let check = |what: &str, disturb: &dyn Fn() -> Result<()>| {
        let began = Moment::now();
        disturb()?;
        await_alive(&lab, LIMIT)?;
        let found = diagnoses(&lab, began)?;
        ensure!(found.is_empty(), "{what}: {found:?}");
        anyhow::Ok(())
    };
    lab.hub()?.exec(&["nft", LOSS])?;
    check("a load", &|| {
        let load = Load::starving(&lab, &name)?;
        load.on(victim.address().into())?;
        wait(40).and_then(|()| load.off())
    })?;
    for program in ["kubelet", "containerd"] {
        check(program, &|| {
            without_program(&lab, &name, program, || wait(10)).and_then(|()| wait(15))
        })?;
    }
    check("a rollout of the agents", &|| {
        let rollout = |words: &[&str]| lab.kubectl(&[&["-n", NAMESPACE, "rollout"], words].concat());
        rollout(&["restart", "daemonset/agent"])?;
        rollout(&["status", "daemonset/agent", "--timeout=100s"]).map(drop)
    })?;
    let nodes = [4, 1, 2, 3].map(|number| Host(number).name());
    check("a new policy", &|| {
        nodes.iter().try_for_each(|node| run(&lab, node, DENY))?;
        wait(12)
    })?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn node_that_forwards_nothing_loses_its_pods() -> Result<()> {
    let (lab, victim) = (lab_with_nginx("forwarding")?, "node-4");
    crowd_nginx(&lab, victim, 2, LIMIT)?;
    await_alive(&lab, LIMIT)?;
    Sickness::Pods.settle();
    let client = client_beside(&lab, victim, Query::GetFromFewPorts)?;
    let began = Moment::now();
    Sickness::Pods.during(&lab, victim, || {
        await_elsewhere(&lab, "nginx-", NGINX_PODS, victim)?;
        let out = Moment::now();
        std::thread::sleep(Duration::from_secs(5));
        let requests = client.stop()?;
        ensure!(
            ErrorWindow::since(began, &requests).failed > 0,
            "the fault cost no request"
        );
        // A port that conntrack maps to an old pod fails each time. A busy machine delays only single requests.
        let late = late_failures(&requests, out);
        let ports = BTreeSet::from_iter(late.iter().map(|request| (request.port, request.target)));
        ensure!(
            ports.len() == late.len(),
            "source ports still lead to the old pods: {late:?}"
        );
        Ok(())
    })?;
    let found = diagnoses(&lab, began)?;
    let is_right = |(cause, evidence): &(&str, String)| *cause == "pods" && evidence.starts_with(victim);
    ensure!(!found.is_empty() && found.iter().all(is_right), "{found:?}");
    await_no_taint(&lab, victim)?;
    lab.down()
}
