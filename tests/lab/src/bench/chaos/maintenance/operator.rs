//! Does the steps of a round in one lab. Only the upgrade differs between the two labs.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use serde_json::json;
use xtask_options::Mishap;

use super::judge::{NO_AGENT, Outcome};
use super::schedule::{HOSTS, Round, Step};
use crate::api::is_ready;
use crate::detector::NAMESPACE;
use crate::failover::gate::dropping;
use crate::failover::{await_alive, gate};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::options::DetectorOptions;
use crate::power::Power;
use crate::topology::Host;
use crate::webhook::{self, FailurePolicy, Rule, Webhook};
use crate::{helm, process};

/// Time limit of each wait between two operations.
pub(super) const LIMIT: Duration = Duration::from_secs(180);
pub(super) const PACE: Duration = Duration::from_secs(1);
const GAP: Duration = Duration::from_secs(3);
const DEATH: Duration = Duration::from_secs(20);
/// The pods in `manifests/maintenance.yaml`.
const PODS: usize = 9;
/// While its only pod is down, no other pod is created, not even a steward.
const WEBHOOK: Webhook = Webhook {
    rule: Rule::MutatePods,
    failure_policy: FailurePolicy::Fail,
    delay: Duration::ZERO,
    nodes: &["node-1"],
    cold_start: Duration::ZERO,
};

/// A version of the product.
#[derive(Debug, Clone, serde::Serialize)]
pub(super) struct Release {
    pub(super) detector: PathBuf,
    /// The directory with its chart and its alerts.
    pub(super) deploy: PathBuf,
}

impl Release {
    pub(super) fn new(detector: &Path, deploy: &Path) -> Self {
        Self {
            detector: detector.to_owned(),
            deploy: deploy.to_owned(),
        }
    }

    /// Pods that start from now on run this version.
    pub(super) fn push_image(&self, lab: &Lab) -> Result<()> {
        lab.install(&DetectorOptions::new(&self.detector, "lan", "enforce"))
    }

    /// Installs or upgrades the chart, with the options that can end a pod. All versions have one tag, so it is a new
    /// `revision` that replaces the pods.
    pub(super) fn apply_chart(&self, lab: &Lab, revision: &str) -> Result<()> {
        let values = json!({
            "mode": "enforce",
            "metrics": {"enabled": true},
            "podAnnotations": {"lab.local/revision": revision},
            "options": {"evacuate": "kubelet"},
            "steward": {"options": {"force": "on", "release-pods": "on"}},
            "agent": {"nodeExpressions": [{"key": NO_AGENT, "operator": "DoesNotExist"}]},
        });
        let file = lab.layout().root().join("values.json");
        std::fs::write(&file, values.to_string())?;
        let mut command = lab.helm_command()?;
        command.args(["upgrade", "--install", helm::RELEASE]);
        command.arg(self.deploy.join("chart")).arg("--values").arg(file);
        process::output(&mut command, LIMIT).map(drop)
    }
}

/// Waits until all agents and stewards have the chart's present revision, and hear each other.
pub(super) fn await_detector(lab: &Lab) -> Result<()> {
    for workload in ["daemonset/agent", "deployment/steward"] {
        process::output(
            lab.kubectl_command()?
                .args(["-n", NAMESPACE, "rollout", "status", workload]),
            LIMIT,
        )?;
    }
    await_alive(lab, LIMIT)
}

pub(super) struct Operator<'a> {
    pub(super) lab: &'a Lab,
    pub(super) round: &'a Round,
    /// The control has none.
    pub(super) release: Option<&'a Release>,
}

impl Operator<'_> {
    /// Starts the workloads of the round.
    pub(super) fn deploy(&self) -> Result<()> {
        let deadline = Instant::now() + LIMIT;
        let is_over = || Instant::now() > deadline;
        for host in HOSTS {
            self.step(Step::AwaitNode(host), &is_over).context(host.name())?;
        }
        if self.round.has_webhook() {
            WEBHOOK.start(self.lab, LIMIT)?.register(self.lab)?;
            self.step(Step::AwaitWebhook, &is_over)?;
        }
        self.lab.apply(&self.round.manifests())?;
        retry(&is_over, || {
            let pods = self
                .lab
                .with_cluster(|cluster| cluster.pods(&self.round.namespace()))?;
            ensure!(
                pods.iter().filter(|pod| pod.ready).count() >= PODS,
                "the workloads do not start: {pods:#?}"
            );
            Ok(())
        })
    }

    /// Removes the workloads, and undoes what an operation has left, also one that was stuck.
    pub(super) fn tidy(&self) -> Result<()> {
        if self.round.has_webhook() {
            WEBHOOK.remove(self.lab)?;
            let deadline = Instant::now() + LIMIT;
            retry(&|| Instant::now() > deadline, || self.end_back_offs())?;
        }
        self.kubectl("delete deployment,statefulset,job,service --all --wait=false")?;
        self.kubectl(&format!(
            "delete namespace {} --wait=false",
            self.round.namespace()
        ))?;
        self.kubectl(&format!("label nodes --all {NO_AGENT}-"))?;
        self.kubectl("uncordon --selector=kubernetes.io/hostname")?;
        for node in self.lab.with_cluster(|cluster| cluster.nodes())? {
            let name = node.metadata.name.unwrap_or_default();
            for taint in node.spec.and_then(|spec| spec.taints).unwrap_or_default() {
                if taint.value.as_deref() == Some("lab") {
                    self.kubectl(&format!("taint node {name} {}-", taint.key))?;
                }
            }
        }
        for host in self.lab.state()?.hosts {
            match host.power {
                Power::Off => drop(self.lab.switch_on(&host.name)?),
                Power::On | Power::Paused => self.lab.set_kubelet(&host.name, true)?,
            }
        }
        Ok(())
    }

    /// Causes the mishap of the round, and returns when it is over.
    pub(super) fn cause_mishap(&self) -> Result<()> {
        let name = self.round.victim().name();
        sleep(self.round.mishap_at);
        match self.round.mishap {
            Mishap::None => Ok(()),
            Mishap::Gap => {
                let (sent, received) = (format!("iifname \"{name}\""), format!("oifname \"{name}\""));
                dropping(self.lab, 0, &[&sent, &received], || {
                    sleep(GAP);
                    Ok(())
                })
            }
            Mishap::Death => {
                self.lab.switch_off(&name)?;
                sleep(DEATH);
                self.lab.heal(&name).map(drop)
            }
        }
    }

    /// Does the steps, and stops waiting once `is_over` holds.
    pub(super) fn work(&self, steps: &[Step], is_over: &impl Fn() -> bool) -> Outcome {
        let began = Instant::now();
        for step in steps {
            if let Err(error) = self.step(*step, is_over) {
                return Outcome::Stuck(format!("{step:?}: {error:#}"));
            }
        }
        Outcome::Seconds(began.elapsed().as_secs_f64())
    }

    fn step(&self, step: Step, is_over: &impl Fn() -> bool) -> Result<()> {
        let (lab, namespace) = (self.lab, &self.round.namespace());
        match step {
            Step::Kubectl(words) => self.kubectl(words),
            // `kubectl taint` fails if another client changes the Node meanwhile.
            Step::OnNode(host, words) => {
                retry(is_over, || self.kubectl(&words.replace("NODE", &host.name())))
            }
            Step::Drain(host) => retry(is_over, || {
                self.kubectl(&format!(
                    "drain {} --ignore-daemonsets --delete-emptydir-data --timeout=15s",
                    host.name()
                ))
            }),
            Step::ShutDown(host) => lab.shut_down(&host.name()),
            Step::ReportShutdown(host) => lab.report_shutdown(&host.name()),
            Step::EndPods(host) => retry(is_over, || {
                let on_host = format!("--field-selector=spec.nodeName={}", host.name());
                lab.kubectl(&[
                    "delete",
                    "pods",
                    "--all-namespaces",
                    &on_host,
                    "--force",
                    "--wait=false",
                ])
                .map(drop)
            }),
            Step::Terminate(host) => lab.switch_off(&host.name()),
            Step::Boot(host) => lab.switch_on(&host.name()).map(drop),
            Step::Join(host) => {
                let state = lab.layout().disk(&host.name()).join("lib/node-failure-detector");
                if state.exists() {
                    std::fs::remove_dir_all(state)?;
                }
                self.step(Step::Boot(host), is_over)
            }
            Step::StopKubelet(host) => lab.set_kubelet(&host.name(), false),
            Step::StartKubelet(host) => lab.set_kubelet(&host.name(), true),
            Step::Upgrade => self
                .release
                .map_or(Ok(()), |release| release.apply_chart(lab, namespace)),
            Step::Seconds(seconds) => {
                sleep(Duration::from_secs(seconds));
                Ok(())
            }
            Step::AwaitNode(host) => retry(is_over, || {
                let (node, boot) = (self.node(host)?, gate::host(lab, &host.name())?.boot_id);
                ensure!(is_ready(&node, Some(&boot)), "it is not Ready");
                let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
                let keys = Vec::from_iter(taints.iter().map(|taint| &taint.key));
                ensure!(keys.is_empty(), "it is Ready, but has the taints {keys:?}");
                Ok(())
            }),
            Step::AwaitLoss(host) => retry(is_over, || {
                ensure!(!is_ready(&self.node(host)?, None), "it is Ready");
                Ok(())
            }),
            Step::AwaitWebhook => retry(is_over, || {
                let answer = lab.with_cluster(|cluster| WEBHOOK.probe(cluster, 1))?.concat();
                ensure!(
                    answer.contains(&format!("{} answered", webhook::PROBE)),
                    "{answer}"
                );
                self.end_back_offs()
            }),
            Step::AwaitRollout => retry(is_over, || {
                let web: Deployment = lab.with_cluster(|cluster| {
                    cluster.run(Api::namespaced(cluster.client(), namespace).get("web"))
                })?;
                let (wanted, status) = (
                    web.spec.and_then(|spec| spec.replicas),
                    web.status.unwrap_or_default(),
                );
                let counts = [
                    status.replicas,
                    status.updated_replicas,
                    status.available_replicas,
                ];
                let [all, new, available] = counts.map(Option::unwrap_or_default);
                ensure!(
                    status.observed_generation == web.metadata.generation && counts == [wanted; 3],
                    "of {all} pods, {new} are new and {available} available"
                );
                Ok(())
            }),
            Step::AwaitDatabase => retry(is_over, || {
                let db: StatefulSet = lab.with_cluster(|cluster| {
                    cluster.run(Api::namespaced(cluster.client(), namespace).get("db"))
                })?;
                let ready = db.status.and_then(|status| status.ready_replicas);
                ensure!(
                    ready == db.spec.and_then(|spec| spec.replicas),
                    "a pod is not ready"
                );
                Ok(())
            }),
        }
    }

    /// Any change of its object lets a controller try again.
    fn end_back_offs(&self) -> Result<()> {
        let now = Moment::now().monotonic_ns;
        for namespace in [&self.round.namespace(), NAMESPACE] {
            self.kubectl(&format!(
                "-n {namespace} annotate replicasets,statefulsets,daemonsets --all --overwrite lab.local/retry={now}"
            ))?;
        }
        Ok(())
    }

    fn kubectl(&self, words: &str) -> Result<()> {
        let line = format!("-n {} {words}", self.round.namespace());
        self.lab.kubectl(&Vec::from_iter(line.split(' '))).map(drop)
    }

    fn node(&self, host: Host) -> Result<Node> {
        self.lab
            .with_cluster(|cluster| cluster.run(Api::all(cluster.client()).get(&host.name())))
    }
}

/// Repeats an attempt until it succeeds. Once `is_over` holds, it returns the last error.
pub(super) fn retry(is_over: &impl Fn() -> bool, attempt: impl Fn() -> Result<()>) -> Result<()> {
    loop {
        match attempt() {
            Err(_) if !is_over() => sleep(PACE),
            result => return result,
        }
    }
}
