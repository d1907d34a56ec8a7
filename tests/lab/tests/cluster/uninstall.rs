//! `helm install` fails if the mesh cannot work, and `helm uninstall` leaves the cluster and its hosts as they were before.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::names::{HANDED_OVER, NAMESPACE, REMEDIATION, SUSPECT};
use detector_lab::failover::await_alive;
use detector_lab::helm::CHART;
use detector_lab::lab::Lab;
use detector_lab::netns::Namespace;
use detector_lab::options::Options;
use detector_lab::process;
use detector_lab::wait::until;
use detector_lab::workload::{deploy_nginx, spread_nginx};
use serde_json::{Value, json};

use crate::commands::files;
use crate::{LIMIT, agents_and_stewards, eventually, up};

fn helm(lab: &Lab, words: &[&str]) -> Result<String> {
    process::output(lab.helm_command()?.args(words), Duration::from_mins(6))
}

/// A lab with our image and without an installation.
fn start(purpose: &str) -> Result<Lab> {
    let mut detector = agents_and_stewards("observe");
    (detector.chart, detector.steward_env) = (Some(Vec::new()), Vec::new());
    let lab = up(&Options::unique(purpose).with_detector(detector))?;
    lab.detector_cluster(&["uninstall", "--yes"])?;
    lab.kubectl(&["create", "namespace", NAMESPACE])?;
    lab.kubectl(&["annotate", "node", "node-1", &format!("{REMEDIATION}=off")])?;
    deploy_nginx(&lab, LIMIT)?;
    Ok(lab)
}

fn install(lab: &Lab) -> Result<()> {
    helm(
        lab,
        &["install", NAMESPACE, CHART, "--set=mode=enforce", "--wait"],
    )?;
    await_alive(lab, LIMIT)
}

/// One line for each object, for all that we could change on a Node or a pod, and for each file and nftables table of these hosts.
/// Events end by themselves, and the incidents stay on purpose. Pods are counted, as a failover gives them other names.
fn state(lab: &Lab, hosts: &[&str]) -> Result<BTreeSet<String>> {
    let kinds = lab.kubectl(&["api-resources", "--verbs=list", "-o=name"])?;
    let is_compared = |kind: &&str| {
        !["events", "nodeincidents", "componentstatuses"]
            .iter()
            .any(|other| kind.starts_with(other))
    };
    let kinds = Vec::from_iter(kinds.lines().filter(is_compared)).join(",");
    let all: Value = serde_json::from_str(&lab.kubectl(&["get", &kinds, "-A", "-o=json"])?)?;
    let (mut lines, mut pods) = (BTreeSet::new(), 0);
    for object in all.get("items").and_then(Value::as_array).context("no list")? {
        let at = |path: &str| object.pointer(path).cloned().unwrap_or_default();
        let (kind, name) = (at("/kind"), at("/metadata/name"));
        let conditions = at("/status/conditions");
        let conditions = Vec::from_iter(
            conditions
                .as_array()
                .into_iter()
                .flatten()
                .map(|condition| &condition["type"]),
        );
        let marks = json!([
            at("/metadata/labels"),
            at("/metadata/annotations"),
            at("/spec/taints"),
            conditions
        ]);
        let line = match kind.as_str() {
            Some("Node") => format!("Node {name} {marks}"),
            Some("Pod") => {
                pods += 1;
                format!(
                    "Pod {} {} {marks}",
                    at("/metadata/namespace"),
                    at("/metadata/ownerReferences/0/name")
                )
            }
            _ => format!("{kind} {} {name}", at("/metadata/namespace")),
        };
        lines.insert(line);
    }
    let is_of_incidents = |line: &String| {
        ["nodeincidents.", "v1."]
            .iter()
            .any(|name| line.contains(&format!("\"{name}{NAMESPACE}")))
    };
    lines.retain(|line| !is_of_incidents(line));
    lines.insert(format!("{pods} pods"));
    for host in lab
        .state()?
        .hosts
        .iter()
        .filter(|host| hosts.contains(&host.name.as_str()))
    {
        let tables = Namespace::open(&host.network)?.exec(&["nft", "list", "tables"])?;
        lines.extend(tables.lines().map(|table| format!("{} {table}", host.name)));
        lines.extend(files(host).iter().map(|file| file.display().to_string()));
    }
    Ok(lines)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn helm_uninstall_leaves_cluster_and_hosts_as_they_were() -> Result<()> {
    let lab = start("helm")?;
    let hosts = ["node-1", "node-2", "node-3"];
    let before = state(&lab, &hosts)?;
    // The second install finds what the first one has kept.
    for _ in 0..2 {
        install(&lab)?;
        ensure!(state(&lab, &hosts)? != before);
        let rights = lab.kubectl(&["get", "clusterroles,roles", "-A", "-o=name"])?;
        ensure!(!rights.contains("uninstall"), "{rights}");
        eprintln!("{}", helm(&lab, &["uninstall", NAMESPACE])?);
        eventually(|| {
            let after = state(&lab, &hosts)?;
            ensure!(
                after == before,
                "{:#?}",
                Vec::from_iter(after.symmetric_difference(&before))
            );
            Ok(())
        })?;
    }
    lab.down()
}

/// Kubernetes still finds the node Ready, and a steward's pod on it never ends.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn helm_uninstall_just_after_a_death_undoes_the_failover_and_names_the_host() -> Result<()> {
    let lab = start("cut")?;
    install(&lab)?;
    spread_nginx(&lab, LIMIT)?;
    lab.cut("node-2")?;
    let handed_over = || lab.kubectl(&["get", "pods", "-A", "-l", HANDED_OVER, "-o=name"]);
    until("a pod is handed over", LIMIT, || Ok(!handed_over()?.is_empty()))?;
    let mut command = lab.helm_command()?;
    // Helm prints the log of a hook on its standard error.
    let output = command.args(["uninstall", NAMESPACE]).output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    eprintln!("{printed}");
    ensure!(
        output.status.success() && printed.contains("node-2 is not clean"),
        "{printed}"
    );
    eventually(|| {
        let left = state(&lab, &["node-1", "node-3"])?;
        let is_kept = |line: &&String| {
            line.contains("\"Namespace\"")
                || line.contains("kube-root-ca")
                || line.contains("\"ServiceAccount\" \"node-failure-detector\" \"default\"")
        };
        let ours = left.iter().filter(|line| {
            line.replace(REMEDIATION, "")
                .replace(SUSPECT, "")
                .contains(NAMESPACE)
                && !is_kept(line)
        });
        let ours = Vec::from_iter(ours);
        ensure!(ours.is_empty(), "{ours:#?}");
        Ok(())
    })?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn hook_does_nothing_if_kubectl_applies_it() -> Result<()> {
    let lab = start("applied")?;
    ensure!(!helm(&lab, &["template", NAMESPACE, CHART])?.contains("pre-delete"));
    lab.apply(&helm(&lab, &["template", NAMESPACE, CHART, "--dry-run=server"])?)?;
    let in_namespace = |words: &[&str]| lab.kubectl(&[&["-n", NAMESPACE], words].concat());
    in_namespace(&[
        "wait",
        "job/uninstall",
        "--for=condition=Complete",
        "--timeout=90s",
    ])?;
    let log = in_namespace(&["logs", "job/uninstall"])?;
    ensure!(log.contains("nothing was changed"), "{log}");
    await_alive(&lab, LIMIT)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn install_fails_with_closed_ports_and_a_later_outage_blocks_no_rollout() -> Result<()> {
    let lab = start("closed")?;
    let hosts = lab.state()?.hosts;
    let nft = |rules: &str| {
        hosts
            .iter()
            .try_for_each(|host| Namespace::open(&host.network)?.exec(&["nft", rules]).map(drop))
    };
    let close = || {
        nft(
            "add table inet closed { chain out { type filter hook output priority 0; oifname != lo udp dport 273-274 drop; }; }",
        )
    };
    let in_namespace = |words: &[&str]| lab.kubectl(&[&["-n", NAMESPACE], words].concat());
    close()?;
    let install = helm(&lab, &["install", NAMESPACE, CHART, "--wait", "--timeout=45s"]);
    ensure!(install.is_err(), "{install:?}");
    let events = in_namespace(&["get", "events"])?;
    ensure!(
        events.contains("allow UDP 273 between all Nodes, and UDP 274"),
        "{events}"
    );
    let check = lab
        .detector_cluster(&["check"])
        .err()
        .context("check finds nothing")?;
    ensure!(format!("{check:#}").contains("allow UDP 273"), "{check:#}");

    nft("delete table inet closed")?;
    in_namespace(&["rollout", "status", "deployment/steward", "--timeout=90s"])?;
    close()?;
    helm(
        &lab,
        &[
            "upgrade",
            NAMESPACE,
            CHART,
            "--wait",
            "--set=steward.options.log=warn",
        ],
    )?;
    lab.down()
}
