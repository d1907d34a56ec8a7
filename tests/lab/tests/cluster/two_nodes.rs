//! A cluster with one or two nodes has a steward on each, and no Pending pod. Its verdicts need a roll call.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_controller::incident::Step;
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::await_alive;
use detector_lab::failover::gate::while_dropping;
use detector_lab::helm::CHART;
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::pods::incidents;
use detector_lab::process;
use detector_lab::topology::Host;
use detector_lab::workload::{deploy_nginx, nginx_on};

use crate::{LIMIT, agents_and_stewards, detector, eventually, up};

/// After an outage of the API server, stewards wait for two periods of a kubelet's Lease.
const LONGEST_HOLD: Duration = Duration::from_secs(25);

fn kubectl(lab: &Lab, words: &str) -> Result<String> {
    lab.kubectl(&Vec::from_iter(words.split(' ')))
}

/// Waits until the first nodes have a ready steward each, and there is no other.
fn await_stewards(lab: &Lab, nodes: usize) -> Result<()> {
    eventually(|| {
        let mut pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?;
        pods.retain(|pod| pod.name.starts_with("steward-"));
        let has_one = |number| {
            let node = Some(format!("node-{number}"));
            pods.iter()
                .any(|pod| pod.ready && !pod.leaving && pod.node == node)
        };
        ensure!(pods.len() == nodes && (1..=nodes).all(has_one), "{pods:#?}");
        Ok(())
    })
}

/// Takes a machine away for good. Kubernetes would delete its pods only a minute later.
fn remove(lab: &Lab, node: &str) -> Result<()> {
    lab.cut(node)?;
    kubectl(lab, &format!("delete node {node}"))?;
    kubectl(
        lab,
        &format!("delete pods -A --force --field-selector=spec.nodeName={node}"),
    )
    .map(drop)
}

/// `deploy/base` is the output of `helm template`, which cannot count the nodes.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn stewards_of_the_manifests_follow_the_size_of_the_cluster() -> Result<()> {
    let options = |mode| DetectorOptions::new(&detector(), "lan", mode);
    let lab = up(&Options::unique("two")
        .with_nodes(2)
        .with_detector(options("observe")))?;
    await_stewards(&lab, 2)?;
    for node in ["node-1", "node-2"] {
        kubectl(
            &lab,
            &format!("drain {node} --ignore-daemonsets --delete-emptydir-data --timeout=40s"),
        )?;
        kubectl(&lab, &format!("uncordon {node}"))?;
        await_stewards(&lab, 2)?;
    }
    // The upgrade asks for three stewards again.
    lab.reconfigure(&options("enforce"))?;
    await_stewards(&lab, 2)?;
    remove(&lab, "node-2")?;
    await_stewards(&lab, 1)?;
    lab.heal("node-2")?;
    await_stewards(&lab, 2)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn helm_installs_and_upgrades_on_a_worker_and_an_arbiter() -> Result<()> {
    let lab = up(&Options::unique("two-helm").with_nodes(2))?;
    lab.install(&DetectorOptions::new(&detector(), "lan", "observe"))?;
    kubectl(
        &lab,
        "taint node node-2 node-role.kubernetes.io/arbiter:NoSchedule",
    )?;
    let helm = |words: &[&str]| process::output(lab.helm_command()?.args(words), 3 * LIMIT);
    for (verb, mode) in [
        ("install", "--set=mode=observe"),
        ("upgrade", "--set=mode=enforce"),
    ] {
        helm(&[verb, NAMESPACE, CHART, mode, "--wait", "--timeout=2m"])?;
        ensure!(helm(&["get", "manifest", NAMESPACE])?.contains("\n  replicas: 2\n"));
        kubectl(&lab, &format!("-n {NAMESPACE} rollout status deployment/steward"))?;
        await_stewards(&lab, 2)?;
    }
    lab.down()
}

fn start(purpose: &str, mode: &str) -> Result<Lab> {
    let lab = up(&Options::unique(purpose)
        .with_nodes(2)
        .with_detector(agents_and_stewards(mode)))?;
    await_stewards(&lab, 2)?;
    await_alive(&lab, LIMIT)?;
    Ok(lab)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn drill_gets_its_verdict() -> Result<()> {
    let lab = start("two-drill", "observe")?;
    let drill = lab.detector_cluster(&["drill", "node-2"])?;
    ensure!(
        drill.contains("node-2 was declared dead") && drill.ends_with("node-2 is Alive again\n"),
        "{drill}"
    );
    lab.down()
}

/// The restore takes back the words of life, either before the roll call has ended or after it.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn restore_of_etcd_during_a_split_costs_no_pod() -> Result<()> {
    let lab = start("two-restore", "enforce")?;
    deploy_nginx(&lab, LIMIT)?;
    let pods = || anyhow::Ok([nginx_on(&lab, "node-1")?, nginx_on(&lab, "node-2")?]);
    let (before, began) = (pods()?, Moment::now());
    let both = format!("{{ {}, {} }}", Host(1).address(), Host(2).address());
    let rule = format!("ip saddr {both} ip daddr {both}");
    for delay in [600, 3_000].map(Duration::from_millis) {
        lab.back_up_etcd()?;
        while_dropping(&lab, ("bridge", "prerouting"), &rule, || {
            sleep(delay);
            lab.restore_etcd(LIMIT)?;
            sleep(LONGEST_HOLD);
            Ok(())
        })?;
        await_alive(&lab, LIMIT)?;
    }
    for record in incidents(&lab, &lab.state()?, began)? {
        let is_wrong = matches!(record.step, Step::Verdict { verdict, .. } if verdict.needs_remediation());
        ensure!(!is_wrong, "{record:?}");
    }
    assert_eq!(pods()?, before);
    lab.down()
}
