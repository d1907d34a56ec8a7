//! Tests of a whole failover with real agents and stewards. The power of a node is cut, its pods run
//! elsewhere, and the node comes back. Mode `observe` must not write any of this.
//! The tests check order and outcome by the incident records. They only
//! print the times.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_controller::incident::{IncidentRecord, Step};
use detector_core::names::{
    CONTROLLER, DEAD_TAINT, DEGRADED_TAINT, HANDED_OVER, LEDGER, REACHABLE, REASON, ROSTER,
};
use detector_core::profile::{DEGRADED_TAINT_AFTER, DEGRADED_UNTAINT_AFTER};
use detector_k8s::call::WriteKind;
use detector_k8s::reply::Outcome;
use detector_lab::audit::Comparison;
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::round::{RoundResults, heal};
use detector_lab::failover::standstill::stand_still;
use detector_lab::failover::watcher::ObjectState;
use detector_lab::failover::{Goal, Round, await_alive};
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::netns::Namespace;
use detector_lab::wait::until;
use detector_lab::workload::{await_returned_pods, crowd_nginx, nginx_on, spread_nginx};
use rustix::process::Signal;
use serde_json::json;

use crate::lab::Victim;
use crate::plan::{audit_logs, check_plan, planned};
use crate::specs::rollout;
use crate::{LIMIT, eventually};

/// Pods on the victim with volume claims. The stewards mark them, and leave them to Kubernetes. For the second one, they
/// use their rights to read a volume and a ReplicationController, and for the third one that to read a Job.
const CLAIMING: &str = r"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}, storageClassName: none}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: claiming}
spec:
  selector: {matchLabels: {app: claiming}}
  template:
    metadata: {labels: {app: claiming}}
    spec:
      nodeName: node-1
      containers: [{name: c, image: lab.local/nginx:1, imagePullPolicy: Never}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: files}
spec: {accessModes: [ReadOnlyMany], capacity: {storage: 1Mi}, storageClassName: none, hostPath: {path: /var/lib/files}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files}
spec: {accessModes: [ReadOnlyMany], resources: {requests: {storage: 1Mi}}, storageClassName: none, volumeName: files}
---
apiVersion: v1
kind: ReplicationController
metadata: {name: pinned}
spec:
  template:
    metadata: {labels: {app: pinned}}
    spec:
      nodeName: node-1
      containers: [{name: c, image: lab.local/nginx:1, imagePullPolicy: Never}]
      volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  template:
    spec:
      nodeName: node-1
      restartPolicy: Never
      containers: [{name: c, image: lab.local/nginx:1, imagePullPolicy: Never, volumeMounts: [{name: data, mountPath: /data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
";

/// Position of the first entry of a kind in the incident records.
fn position(entries: &[&IncidentRecord], what: &str, is: impl Fn(&Step) -> bool) -> Result<usize> {
    entries
        .iter()
        .position(|entry| is(&entry.step))
        .with_context(|| format!("no {what} in {entries:#?}"))
}

fn decided(step: &Step, kind: WriteKind) -> bool {
    matches!(step, Step::Decided { write, .. } if *write == kind)
}

/// Each node runs a steward. Its pod is replaced, too. As no other node is free for it, the new pod waits until the
/// node is back.
const STEWARDS_ON_VICTIM: usize = 1;

/// Checks that all steps were decided in the order of the design, and that each pod gets a replacement. Most pods are
/// handed over. That of the steward is deleted, as its Deployment has no `maxSurge` and allows an early move. Several
/// stewards may take part, as the next one takes over from a slow one.
fn check_order(entries: &[IncidentRecord], victim: &str, pods: usize) -> Result<()> {
    let moved: BTreeSet<&str> = entries
        .iter()
        .filter_map(|entry| match &entry.step {
            Step::Decided {
                write: WriteKind::HandOver | WriteKind::Delete,
                object,
                ..
            } => Some(object.as_str()),
            _ => None,
        })
        .collect();
    ensure!(
        moved.len() == pods,
        "{pods} pods must get a replacement, and these did: {moved:?}; {entries:#?}"
    );
    let mut own: Vec<_> = entries.iter().filter(|entry| entry.node == victim).collect();
    // All stewards run on one machine, so they have the same clock.
    own.sort_by_key(|entry| entry.wall_ms);
    let at = |kind: WriteKind| position(&own, &format!("{kind:?}"), |step| decided(step, kind));
    let verdict = position(&own, "verdict", |step| matches!(step, Step::Verdict { .. }))?;
    let confirmed = position(&own, "confirmation", |step| {
        matches!(step, Step::Looked { dead: true, .. })
    })?;
    let (ledger, handover) = (at(WriteKind::Ledger)?, at(WriteKind::HandOver)?);
    let order = [
        ("verdict < ledger", verdict, ledger),
        ("ledger < taint", ledger, at(WriteKind::Taint)?),
        ("taint < handover", at(WriteKind::Taint)?, handover),
        ("confirmation < delete", confirmed, at(WriteKind::Delete)?),
    ];
    // After the marks, Kubernetes may remove the endpoints before any patch is due.
    let slice = at(WriteKind::Slice).map(|slice| ("ledger < slice", ledger, slice));
    for (what, earlier, later) in order.into_iter().chain(slice) {
        ensure!(earlier < later, "not {what}: {own:#?}");
    }
    for pod in &moved {
        check_order_of_pod(&own, pod, confirmed).with_context(|| format!("{pod}: {own:#?}"))?;
    }
    for entry in own.iter().take(confirmed) {
        if let Step::Decided {
            write: WriteKind::Mark,
            object,
            ..
        } = &entry.step
        {
            ensure!(
                moved.contains(object.as_str()),
                "{object} gets no replacement, and was marked before the confirmation: {own:#?}"
            );
        }
    }
    Ok(())
}

/// Checks the order of the writes to one pod that gets a replacement. The confirmation waits for no pod.
/// `confirmed` is its position.
fn check_order_of_pod(entries: &[&IncidentRecord], pod: &str, confirmed: usize) -> Result<()> {
    let at = |kind: WriteKind| {
        position(
            entries,
            &format!("{kind:?}"),
            |step| matches!(step, Step::Decided { write, object, .. } if *write == kind && object == pod),
        )
    };
    let mark = at(WriteKind::Mark)?;
    let Ok(handover) = at(WriteKind::HandOver) else {
        ensure!(mark < at(WriteKind::Delete)?, "not mark < delete");
        return Ok(());
    };
    // Only the pods of nginx have endpoints, which a replacement would make ready again.
    if pod.contains("/nginx-") {
        ensure!(
            mark < handover.min(confirmed),
            "not mark < handover and confirmation"
        );
    } else {
        ensure!(confirmed < mark, "a pod without endpoints has an early mark");
    }
    Ok(())
}

pub(crate) fn check_common(found: &RoundResults) -> Result<()> {
    let timeline = &found.timeline;
    eprintln!("{timeline:#?}");
    ensure!(timeline.pods > 0, "no pod on the victim");
    ensure!(
        timeline.false_verdicts == 0,
        "a false verdict: {:#?}",
        found.entries
    );
    let evidence = timeline.evidence.as_ref().context("no verdict")?;
    ensure!(
        evidence.silent >= evidence.quorum && evidence.span_us >= 120_000,
        "too little for a verdict: {evidence:?}"
    );
    check_order(
        &found.entries,
        &timeline.victim,
        timeline.pods + STEWARDS_ON_VICTIM,
    )
}

pub(crate) fn taints(lab: &Lab, node: &str) -> Result<String> {
    lab.kubectl(&["get", "node", node, "-o", "jsonpath={.spec.taints[*].key}"])
}

/// Value of this key in a ConfigMap. It is empty if there is no such ConfigMap.
fn config(lab: &Lab, map: &str, key: &str) -> Result<String> {
    let path = format!("jsonpath={{.data.{key}}}");
    let get = [
        "-n",
        NAMESPACE,
        "get",
        "configmap",
        map,
        "--ignore-not-found",
        "-o",
        &path,
    ];
    lab.kubectl(&get)
}

/// Reasons of all Events that our stewards created about a node.
fn events(lab: &Lab, node: &str) -> Result<BTreeSet<String>> {
    let selector = format!("--field-selector=involvedObject.name={node}");
    let path = "jsonpath={range .items[*]}{.reportingComponent}={.reason} {end}";
    let events = lab.kubectl(&["get", "events", "-A", &selector, "-o", path])?;
    let ours = events
        .split_whitespace()
        .filter_map(|event| event.split_once('='))
        .filter(|(by, _)| *by == CONTROLLER);
    Ok(ours.map(|(_, reason)| reason.to_owned()).collect())
}

pub(crate) fn await_events(lab: &Lab, node: &str, reasons: &[&str]) -> Result<()> {
    let mut found = BTreeSet::new();
    until("its Events are there", LIMIT, || {
        found = events(lab, node)?;
        Ok(reasons.iter().all(|reason| found.contains(*reason)))
    })
    .with_context(|| format!("{reasons:?} are wanted: {found:?}"))
}

/// Objects of all completed writes of one kind.
fn written(entries: &[IncidentRecord], kind: WriteKind) -> BTreeSet<&str> {
    let objects = entries.iter().filter_map(|entry| match &entry.step {
        Step::Written { write, object, .. } if *write == kind => Some(object.as_str()),
        _ => None,
    });
    objects.collect()
}

/// Number of `NodeIncident` objects that stewards keep.
const KEPT_OBJECTS: usize = 200;

/// Creates as many objects as stewards keep. So they must remove one for the next incident.
fn add_old_incidents(lab: &Lab) -> Result<()> {
    let object = |number: usize| {
        format!(
            "{{apiVersion: node-failure-detector.io/v1, kind: NodeIncident, metadata: {{name: old-{number}}}}}"
        )
    };
    let objects: Vec<String> = (0..KEPT_OBJECTS).map(object).collect();
    lab.apply(&objects.join("\n---\n"))
}

/// Waits until Kubernetes shows the incident, and one old object less.
fn await_incident_object(lab: &Lab, victim: &str) -> Result<()> {
    let path = "jsonpath={range .items[*]}{.node}={.verdict}={.mode}={.podsMoved} {end}";
    let mut found = Vec::new();
    until("the incident is an object", LIMIT, || {
        let objects = lab.kubectl(&["get", "nodeincidents", "-o", path])?;
        found = objects.split_whitespace().map(str::to_owned).collect();
        let start = format!("{victim}=Dead=observe=");
        let has_pods = |object: &String| object.strip_prefix(&start).is_some_and(|pods| pods != "0");
        Ok(found.len() == KEPT_OBJECTS && found.iter().any(has_pods))
    })
    .with_context(|| format!("{} objects: {:?}", found.len(), found.last()))
}

pub(crate) fn observe(lab: &Lab) -> Result<()> {
    add_old_incidents(lab)?;
    until("the roster is published", LIMIT, || {
        Ok(config(lab, ROSTER, "members")?
            .matches("\"name\":\"node-")
            .count()
            == 3)
    })?;
    let name = "node-2";
    let victim = Victim::new(lab, name)?;
    let found = Round::begin(lab, name)?.cut(Goal::Closed, LIMIT)?;
    victim.is_off(lab, &found.cut)?;
    check_common(&found)?;
    let client = found.timeline.client;
    ensure!(
        client.failed > 0 && client.sent > 30,
        "no client noticed that two of six pods are gone: {client:?}"
    );
    for entry in &found.entries {
        let written = matches!(
            entry.step,
            Step::Written { .. } | Step::Decided { enforced: true, .. }
        );
        ensure!(!written, "observe wrote: {entry:?}");
    }
    let touched = |object: &ObjectState| match object {
        ObjectState::Node { taints, .. } => taints.iter().any(|key| key.contains("node-failure-detector")),
        ObjectState::Pod(pod) => pod.leaving,
        ObjectState::Slice { .. } => false,
    };
    let touched: Vec<_> = found
        .changes
        .iter()
        .filter(|change| touched(&change.object))
        .collect();
    ensure!(
        touched.is_empty() && found.timeline.endpoints.is_none(),
        "observe changed the cluster: {touched:#?}"
    );
    let reasons = "jsonpath={.items[*].status.conditions[*].reason}";
    let marks = lab.kubectl(&["get", "pods", "-A", "-o", reasons])?;
    ensure!(!marks.contains(REASON), "observe marked a pod: {marks}");
    let types = "jsonpath={.items[*].status.conditions[*].type}";
    let conditions = lab.kubectl(&["get", "nodes", "-o", types])?;
    ensure!(
        !conditions.contains(REACHABLE),
        "observe wrote to a Node: {conditions}"
    );
    let ledger = config(lab, LEDGER, "ledger")?;
    ensure!(ledger.is_empty(), "observe wrote a ledger: {ledger}");
    let events = events(lab, name)?;
    ensure!(events.is_empty(), "observe created Events: {events:?}");
    await_incident_object(lab, name)?;

    eprintln!("observe: returned after {:.0} ms", heal(lab, name, LIMIT)?);
    victim.is_back(lab)?;
    await_alive(lab, LIMIT)
}

pub(crate) fn enforce(lab: &Lab) -> Result<()> {
    spread_nginx(lab, LIMIT)?;
    lab.apply(CLAIMING)?;
    let victim = "node-1";
    // For this pod, the stewards use their right to read a Rollout.
    let set = rollout(lab, "canary", &json!({}), json!({"nodeName": victim}))?;
    lab.apply(&set.to_string())?;
    until("the pod of the Rollout exists", LIMIT, || {
        Ok(!lab
            .kubectl(&["get", "pods", "-l", "app=canary", "-o", "name"])?
            .is_empty())
    })?;
    let plan = planned(lab, victim)?;
    let logs = audit_logs(lab)?;
    // No write may fail below, so each must be sent and answered in time.
    let found = lab.favouring_remediation(|| Round::begin(lab, victim)?.cut(Goal::Closed, LIMIT))?;
    // An API server logs a request after its answer.
    eventually(|| check_plan(lab, &plan, &logs))?;
    check_common(&found)?;
    let timeline = &found.timeline;
    ensure!(
        timeline.tainted.is_some() && timeline.endpoints.is_some() && timeline.ready.is_some(),
        "not done: {:#?}",
        found.entries
    );
    // The default of `move-after` is 1 s, and the silence can begin with a probe from just before the cut.
    ensure!(
        timeline.created > Some(900.0),
        "replaced too early: {timeline:#?}"
    );
    // Kubernetes may change an object between our read and our write. The steward then reads it again.
    let conflict = Outcome::Conflict.describe();
    let failed: Vec<_> = found
        .entries
        .iter()
        .filter(|entry| matches!(&entry.step, Step::Failed { reason, .. } if *reason != conflict))
        .collect();
    ensure!(failed.is_empty(), "{failed:#?}\namong {:#?}", found.entries);
    let tainted = written(&found.entries, WriteKind::Taint);
    ensure!(tainted.len() == 1, "one node: {tainted:?}");
    let [marked, moved, deleted] =
        [WriteKind::Mark, WriteKind::HandOver, WriteKind::Delete].map(|kind| written(&found.entries, kind));
    ensure!(
        moved.len() == timeline.pods
            && deleted.len() == STEWARDS_ON_VICTIM
            && marked.is_superset(&moved)
            && marked.is_superset(&deleted),
        "{} pods: {marked:?} were marked, {moved:?} handed over, {deleted:?} deleted",
        timeline.pods
    );
    let spared = found
        .entries
        .iter()
        .any(|entry| matches!(&entry.step, Step::Spared { pod, .. } if pod.starts_with("default/claiming-")));
    ensure!(
        spared,
        "the pod with a claim was not spared: {:#?}",
        found.entries
    );
    let on_it = |before: bool| -> BTreeSet<String> {
        let pods = found.changes.iter().filter_map(|change| match &change.object {
            ObjectState::Pod(pod) if (change.at.ms_since(found.cut.started) < 0.0) == before => Some(pod),
            _ => None,
        });
        pods.filter(|pod| pod.node.as_deref() == Some(victim))
            .map(|pod| pod.uid.clone())
            .collect()
    };
    ensure!(
        on_it(false).is_subset(&on_it(true)),
        "a replacement went to the dead node"
    );
    until("the ledger says that it is done", LIMIT, || {
        Ok(config(lab, LEDGER, "ledger")?.contains("\"done\""))
    })?;
    await_events(lab, victim, &["NodeDead", "PodsDeleted"])?;

    eprintln!("enforce: returned after {:.0} ms", heal(lab, victim, LIMIT)?);
    let mut left = String::new();
    until("taint and entry are gone", LIMIT, || {
        left = format!("{}; {}", taints(lab, victim)?, config(lab, LEDGER, "ledger")?);
        Ok(!left.contains("node-failure-detector") && left.ends_with("{\"v\":1,\"entries\":[]}"))
    })
    .with_context(|| left.clone())?;
    until("the condition says that it is back", LIMIT, || {
        let path = format!("jsonpath={{.status.conditions[?(@.type==\"{REACHABLE}\")].status}}");
        Ok(lab.kubectl(&["get", "node", victim, "-o", &path])? == "True")
    })?;
    await_returned_pods(lab, LIMIT)?;
    await_alive(lab, LIMIT)
}

/// A hypervisor stops a machine, for example for a backup. It is declared dead, and keeps its pods, however many of the
/// Deployment's pods it has.
pub(crate) fn stands_still(lab: &Lab) -> Result<()> {
    [6, 4, 2].into_iter().try_for_each(|pods| {
        stands_still_with(lab, pods).with_context(|| format!("{pods} of six pods were on the node"))
    })
}

fn stands_still_with(lab: &Lab, pods: usize) -> Result<()> {
    let victim = "node-3";
    // Stewards that know of an earlier return would find that the node flaps.
    lab.restart_stewards()?;
    await_alive(lab, LIMIT)?;
    crowd_nginx(lab, victim, pods, LIMIT)?;
    let before = nginx_on(lab, victim)?;
    ensure!(before.len() == pods, "{before:?} are on {victim}");
    stand_still(lab, victim, || {
        std::thread::sleep(Duration::from_secs(3));
        until("it is declared dead", LIMIT, || {
            Ok(taints(lab, victim)?.contains(DEAD_TAINT))
        })
    })?;
    await_returned_pods(lab, LIMIT)?;
    let after = nginx_on(lab, victim)?;
    ensure!(after == before, "its pods were {before:?}, and are {after:?}");
    await_alive(lab, LIMIT)
}

/// Kubernetes itself notices a death after 40 to 50 s. Then the pods that were handed over are deleted. When the node
/// is back, the stewards evict some pods from the others, as they have the option `rebalance`.
pub(crate) fn long_outage(lab: &Lab) -> Result<()> {
    spread_nginx(lab, LIMIT)?;
    let victim = "node-2";
    let before = nginx_on(lab, victim)?;
    ensure!(!before.is_empty(), "no pod on {victim}");
    lab.cut(victim)?;
    until("its pods are handed over", LIMIT, || {
        Ok(!lab
            .kubectl(&["get", "pods", "-l", HANDED_OVER, "-o", "name"])?
            .is_empty())
    })?;
    until("its pods are deleted", LIMIT * 2, || {
        Ok(nginx_on(lab, victim)?.is_empty())
    })?;
    heal(lab, victim, LIMIT)?;
    until("it has as many pods as before", LIMIT * 2, || {
        Ok(nginx_on(lab, victim)?.len() == before.len())
    })?;
    await_returned_pods(lab, LIMIT)?;
    await_alive(lab, LIMIT)
}

/// A kubelet hangs, but the kernel of its node answers. After a while, the node gets a taint against new
/// pods. Nothing else changes. The taint goes when the kubelet is back.
pub(crate) fn kubelet_down(lab: &Lab) -> Result<()> {
    let victim = "node-2";
    let hosts = lab.state()?.hosts;
    let host = hosts.iter().find(|host| host.name == victim);
    let init = host.context("no such host")?.init;
    let programs = lab.state()?.programs;
    let signal = |signal| programs.signal(init, "kubelet", signal);
    let is_tainted = || -> Result<bool> { Ok(taints(lab, victim)?.contains(DEGRADED_TAINT)) };
    let pods = || {
        let selector = format!("--field-selector=spec.nodeName={victim}");
        let path = "jsonpath={range .items[*]}{.metadata.uid}={.metadata.deletionTimestamp} {end}";
        lab.kubectl(&["get", "pods", "-A", &selector, "-o", path])
    };
    let before = pods()?;

    ensure!(signal(Signal::STOP)? == 1, "one kubelet");
    let stopped = Moment::now();
    until("it is tainted", LIMIT, is_tainted)?;
    let tainted = Moment::now().ms_since(stopped);
    ensure!(
        tainted >= DEGRADED_TAINT_AFTER.as_secs_f64() * 1e3,
        "tainted after {tainted:.0} ms"
    );
    let after = pods()?;
    ensure!(after == before, "its pods were {before}, and are {after}");

    ensure!(signal(Signal::CONT)? == 1, "one kubelet");
    let back = Moment::now();
    until("the taint is gone", LIMIT, || Ok(!is_tainted()?))?;
    let untainted = Moment::now().ms_since(back);
    ensure!(
        untainted >= DEGRADED_UNTAINT_AFTER.as_secs_f64() * 1e3,
        "untainted after {untainted:.0} ms"
    );
    eprintln!("kubelet down: tainted after {tainted:.0} ms, untainted {untainted:.0} ms after its return");
    await_events(lab, victim, &["NodeDegraded", "NodeTainted", "NodeUntainted"])?;
    await_alive(lab, LIMIT)
}

/// A condition of the Node shows a problem that the agent finds on its host, and that it is gone later.
pub(crate) fn loopback_down(lab: &Lab) -> Result<()> {
    let victim = "node-3";
    let hosts = lab.state()?.hosts;
    let host = hosts
        .iter()
        .find(|host| host.name == victim)
        .context("no such host")?;
    let network = Namespace::open(&host.network)?;
    let networking = || {
        let path =
            r#"jsonpath={.status.conditions[?(@.type=="node-failure-detector.io/NetworkingReady")].reason}"#;
        lab.kubectl(&["get", "node", victim, "-o", path])
    };
    for (state, reason) in [
        ("up", "NothingFound"),
        ("down", "MissingLoopbackInterface"),
        ("up", "NothingFound"),
    ] {
        network.exec(&["ip", "link", "set", "lo", state])?;
        until(&format!("lo is {state}: {reason}"), LIMIT, || {
            Ok(networking()? == reason)
        })?;
    }
    let selector = format!("--field-selector=involvedObject.name={victim}");
    eventually(|| {
        let events = lab.kubectl(&["get", "events", &selector, "-o", "jsonpath={.items[*].reason}"])?;
        ensure!(events.contains("MissingLoopbackInterface"), "{events}");
        Ok(())
    })?;
    await_alive(lab, LIMIT)
}

/// Checks that the roles grant exactly the rights that were used, in this cluster or in those before it.
pub(crate) fn rights(lab: &Lab, former_logs: &[String]) -> Result<()> {
    let logs = [former_logs, &audit_logs(lab)?].concat();
    let comparison = lab.with_cluster(|cluster| Comparison::of(cluster, &logs))?;
    eprintln!("{comparison}");
    // Only stewards of 0.5.0 read their policy, and they must be able to restart during an upgrade.
    let policy =
        "admissionregistration.k8s.io/validatingadmissionpolicies (node-failure-detector-steward-nodes)";
    let [list, watch] = ["list", "watch"].map(|verb| format!("steward {verb} {policy}"));
    // Stewards scale themselves only with fewer than three nodes, as in the tests of `two_nodes`.
    let scale = "steward patch apps/deployments/scale in node-failure-detector (steward)".to_owned();
    assert_eq!(
        Vec::from_iter(comparison.unused().iter().map(ToString::to_string)),
        [list, watch, scale],
        "granted and not used"
    );
    ensure!(
        comparison.not_ours().is_empty() && comparison.refused.is_empty(),
        "used and not granted: {:#?}, {:#?}",
        comparison.not_ours(),
        comparison.refused
    );
    Ok(())
}

/// An API server dies with its node. An open connection to it costs one try of at most 500 ms, and never the
/// remediation.
pub(crate) fn api_server_dies(lab: &Lab) -> Result<()> {
    let found = Round::begin(lab, "node-3")?.cut(Goal::Closed, LIMIT)?;
    check_common(&found)?;
    let timeline = &found.timeline;
    let (verdict, tainted) = timeline.verdict.zip(timeline.tainted).context("no taint")?;
    ensure!(
        tainted - verdict < 3_000.0,
        "tainted {:.0} ms after the verdict: {:#?}",
        tainted - verdict,
        found.entries
    );
    ensure!(timeline.ready.is_some(), "not replaced: {:#?}", found.entries);
    Ok(())
}
