//! Series of nodes that come back: machines that stood still, and one that reboots. They also measure a node with many
//! pods. If a machine that stood still loses a pod, the bench fails.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_bench::Report;

use super::failover::FailoverLab;
use crate::failover::round::heal;
use crate::failover::standstill::stand_still;
use crate::failover::{Round, Watcher, await_alive};
use crate::images::PAUSE;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::wait::until;
use crate::workload::{await_returned_pods, nginx_on, while_cordoned};

/// Time limit of each wait.
const LIMIT: Duration = Duration::from_secs(180);
/// Rounds of each series.
const ROUNDS: usize = 3;
/// How long machines stand still, in ms.
const STANDSTILLS: [u64; 3] = [400, 3_000, 20_000];
/// Pods on the node with many pods. A kubelet allows 110.
const MANY: usize = 50;

/// A Deployment whose pods need no processor time.
fn many() -> String {
    format!(
        r"
apiVersion: apps/v1
kind: Deployment
metadata: {{name: many}}
spec:
  replicas: {MANY}
  selector: {{matchLabels: {{app: many}}}}
  template:
    metadata: {{labels: {{app: many}}, annotations: {{node-failure-detector.io/suspect: never}}}}
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 1
      containers: [{{name: pause, image: '{PAUSE}', imagePullPolicy: Never}}]
"
    )
}

/// Measures all series. Times count from the begin of the standstill or reboot, and from the cut.
pub(super) fn measure(bench: &FailoverLab<'_>, report: &mut Report) -> Result<()> {
    for ms in STANDSTILLS {
        let stops = |lab: &Lab, victim: &str| {
            let sleep = || {
                std::thread::sleep(Duration::from_millis(ms));
                Ok(())
            };
            stand_still(lab, victim, sleep)
        };
        let times = rounds(bench, stops, |before, after| before == after)?;
        report.add(format!("standstill_{ms}/pods_back"), times);
    }
    let reboots = |lab: &Lab, victim: &str| {
        lab.cut(victim)?;
        heal(lab, victim, LIMIT).map(drop)
    };
    // Kubernetes chooses the pods that it deletes.
    let times = rounds(bench, reboots, |_, after| !after.is_empty())?;
    report.add("reboot/pods_back", times);
    let created = (0..ROUNDS).map(|_| many_pods(bench)).collect::<Result<_>>()?;
    report.add("many/created", created);
    Ok(())
}

/// Lets something happen to one node after the other. Returns the times until each one has its pods again, and no pod
/// is too many. `are_back` compares the pods of before with those of afterwards.
fn rounds(
    bench: &FailoverLab<'_>,
    happens: impl Fn(&Lab, &str) -> Result<()>,
    are_back: impl Fn(&BTreeSet<String>, &BTreeSet<String>) -> bool,
) -> Result<Vec<f64>> {
    let lab = bench.lab;
    let round = |number: usize| {
        bench.prepare()?;
        let victim = format!("node-{}", number % 3 + 1);
        let before = nginx_on(lab, &victim)?;
        let began = Moment::now();
        happens(lab, &victim)?;
        await_alive(lab, LIMIT)?;
        await_returned_pods(lab, LIMIT)?;
        let took = Moment::now().ms_since(began);
        let after = nginx_on(lab, &victim)?;
        ensure!(
            are_back(&before, &after),
            "the pods of {victim} were {before:?}, and are {after:?}"
        );
        Ok(took)
    };
    (0..ROUNDS).map(round).collect()
}

/// Cuts the power of a node with many pods. Returns the time until each of them has a replacement.
///
/// No node accepts the replacements. Otherwise their containers start on the same processors as the control plane, and
/// that takes longer than all that is measured.
fn many_pods(bench: &FailoverLab<'_>) -> Result<f64> {
    let lab = bench.lab;
    bench.prepare()?;
    let (victim, others) = ("node-1", ["node-2", "node-3"]);
    let created = while_cordoned(lab, &others, || {
        lab.apply(&many())?;
        lab.kubectl(&["rollout", "status", "deployment/many", "--timeout=180s"])?;
        let round = Round::watching(lab, &[victim], Watcher::start(lab, "many")?);
        until("the watcher sees all pods", LIMIT, || {
            Ok(round.so_far(Moment::now()).pods == MANY)
        })?;
        let cut = round.cut_power()?.started;
        let mut created = None;
        until("all pods have a replacement", LIMIT, || {
            created = round.so_far(cut).created;
            Ok(created.is_some())
        })?;
        round.stop()?;
        created.context("no pod has a replacement")
    })?;
    heal(lab, victim, LIMIT)?;
    lab.kubectl(&["delete", "deployment", "many"])?;
    Ok(created)
}
