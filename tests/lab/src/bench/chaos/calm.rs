//! After the faults, the cluster must be as before. The bench does only what the manual asks of an operator.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use detector_core::gate::{GateState, GateStatus};
use detector_core::identity::BootId;
use detector_core::mesh_status::MeshStatus;
use detector_core::names::{HANDED_OVER, LEDGER, REACHABLE};
use detector_k8s::objects::fence::Proof;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt as _};
use serde::Deserialize;

use super::witness::{disrupted_at, is_marked};
use crate::api::PodState;
use crate::client::await_pods;
use crate::database::Database;
use crate::detector::NAMESPACE;
use crate::failover::stateful::Fence;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::pods::agent_status;
use crate::power::Power;
use crate::processes::find_role;
use crate::workload::{NGINX_PODS, nginx_targets};

/// Time from the end of the faults in which all their traces must be gone. The longest recovery of a flapping host takes
/// 256 s with four observers.
pub(super) const LIMIT: Duration = Duration::from_secs(300);
/// The same for a `DisruptionTarget` on a pod that is ready again, from its write. The next round does not wait for it.
const DISRUPTION_LIMIT: Duration = Duration::from_secs(180);
const PACE: Duration = Duration::from_secs(1);

/// What the API server has.
#[derive(Debug, Default)]
pub(super) struct Objects {
    pub(super) nodes: Vec<Node>,
    pub(super) pods: Vec<Pod>,
    pub(super) ledger: String,
}

/// What a host says about itself.
#[derive(Debug, Default, Deserialize)]
struct Agent {
    alarm: Option<String>,
    gate: Option<GateStatus>,
    #[serde(skip)]
    has_steward: bool,
}

/// Waits for the calm. Returns the traces that went last, or as an error those that are left at the limit.
pub(super) fn wait(lab: &Lab, databases: &[Database<'_>]) -> Result<Vec<String>, Vec<String>> {
    let (deadline, mut last) = (Instant::now() + LIMIT, Vec::new());
    loop {
        let left = look(lab, databases).unwrap_or_else(|error| vec![format!("{error:#}")]);
        if left.is_empty() {
            return Ok(last);
        }
        if Instant::now() > deadline {
            return Err(left);
        }
        last = left;
        std::thread::sleep(PACE);
    }
}

/// The pods that have a steward's `DisruptionTarget` for too long.
pub(super) fn overdue(lab: &Lab) -> Result<Vec<String>> {
    let (now, pods) = (Timestamp::now(), read(lab)?.pods);
    Ok(pods.iter().filter_map(|pod| overdue_mark(pod, now)).collect())
}

fn overdue_mark(pod: &Pod, now: Timestamp) -> Option<String> {
    let age = Duration::try_from(now.duration_since(disrupted_at(pod)?)).ok()?;
    (age > DISRUPTION_LIMIT).then(|| format!("{} has had DisruptionTarget for {age:.0?}", pod.name_any()))
}

/// The cheap checks come first, as all hosts share the CPUs with them.
fn look(lab: &Lab, databases: &[Database<'_>]) -> Result<Vec<String>> {
    lab.revive_control_plane()?;
    let (began, objects) = (Moment::now(), read(lab)?);
    operate(lab, &objects.nodes)?;
    let left = traces(&objects);
    if !left.is_empty() {
        return Ok(left);
    }
    let (state, mut agents) = (lab.state()?, BTreeMap::new());
    for host in &state.hosts {
        let mut agent: Agent = serde_json::from_value(agent_status(lab, host)?)?;
        agent.has_steward = !find_role(host.init, "detector", "steward")?.is_empty();
        agents.insert(host.name.clone(), agent);
    }
    // The command fails if it finds a problem, or a verdict other than Alive.
    let mut status: serde_json::Value =
        serde_json::from_str(&lab.detector_cluster(&["status", "--output=json"])?)?;
    let mesh = serde_json::from_value(status.get_mut("mesh").context("no mesh")?.take())?;
    let left = disagreements(&mesh, &agents);
    if left.is_empty() {
        for target in nginx_targets(&state) {
            await_pods(&lab.client()?, target, NGINX_PODS, PACE * 2)?;
        }
        for database in databases {
            let name = database.engine().name();
            database
                .first_commit(began)
                .with_context(|| format!("{name} does not commit"))?;
        }
    }
    Ok(left)
}

pub(super) fn read(lab: &Lab) -> Result<Objects> {
    lab.with_cluster(|cluster| {
        let ledger =
            cluster.run(Api::<ConfigMap>::namespaced(cluster.client(), NAMESPACE).get_opt(LEDGER))?;
        Ok(Objects {
            nodes: cluster.nodes()?,
            pods: cluster
                .run(Api::all(cluster.client()).list(&ListParams::default()))?
                .items,
            ledger: ledger
                .and_then(|map| map.data?.remove("ledger"))
                .unwrap_or_default(),
        })
    })
}

/// Boots the hosts that have rebooted themselves, and resets those for which stewards ask. Behind a shut gate, that is
/// the agent's job.
fn operate(lab: &Lab, nodes: &[Node]) -> Result<()> {
    for host in lab.state()?.hosts {
        let node = nodes.iter().find(|node| node.name_any() == host.name);
        let fence = Fence::of(node.context("a Node is gone")?.clone());
        let record = fence
            .record
            .as_deref()
            .and_then(detector_k8s::objects::fence::Fence::parse);
        let is_fenced = record
            .is_some_and(|record| record.boot == BootId::of(&host.boot_id) && record.proof != Proof::Gate);
        if host.power == Power::Off || is_fenced && fence.is_wanted {
            lab.switch_off(&host.name)?;
            lab.switch_on(&host.name)?;
        }
    }
    Ok(())
}

/// All that a fault or a steward has left on the objects.
fn traces(objects: &Objects) -> Vec<String> {
    let mut left = Vec::new();
    for node in &objects.nodes {
        let (name, fence) = (node.name_any(), Fence::of(node.clone()));
        let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        left.extend(taints.map(|taint| format!("{name} has the taint {}", taint.key)));
        if fence.record.is_some() || fence.is_wanted || !fence.is_ready {
            left.push(format!("{name} has {fence:?}"));
        }
        let mut conditions = node
            .status
            .iter()
            .flat_map(|status| status.conditions.iter().flatten());
        if let Some(reachable) =
            conditions.find(|condition| condition.type_ == REACHABLE && condition.status != "True")
        {
            left.push(format!("{name} is not Reachable: {:?}", reachable.reason));
        }
        if objects.ledger.contains(&name) {
            left.push(format!("{name} is in the ledger"));
        }
    }
    for pod in &objects.pods {
        let state = PodState::of(pod.clone());
        let is_marked = is_marked(pod) || pod.labels().contains_key(HANDED_OVER);
        if is_marked || !state.ready || state.leaving {
            left.push(format!("{state:?}, marked or handed over: {is_marked}"));
        }
    }
    left
}

/// Shut gates, alarms, and all in which `status` differs from the hosts.
fn disagreements(mesh: &MeshStatus, agents: &BTreeMap<String, Agent>) -> Vec<String> {
    let mut left = Vec::new();
    let state = |gate: Option<GateStatus>| gate.unwrap_or_default().state;
    for (name, agent) in agents {
        left.extend(
            agent
                .alarm
                .iter()
                .map(|alarm| format!("{name} has the alarm {alarm:?}")),
        );
        if state(agent.gate) == GateState::Shut {
            left.push(format!("the gate of {name} is shut"));
        }
        let member = mesh.nodes.get(name);
        let agrees =
            member.is_some_and(|member| !member.has_problem() && state(member.gate) == state(agent.gate));
        if !agrees || mesh.stewards.contains(name) != agent.has_steward {
            left.push(format!(
                "{name} has {agent:?}, but status has {member:?} and stewards on {:?}",
                mesh.stewards
            ));
        }
    }
    left
}

#[cfg(test)]
mod tests {
    use detector_core::names::{DEAD_TAINT, FENCE_WANTED, FENCED, HANDED_OVER, REASON};
    use serde_json::{Value, from_value, json};

    use super::*;

    /// A Ready object with these labels and annotations, and this further condition.
    fn object(entries: &Value, condition: [&str; 3]) -> Value {
        let [kind, status, reason] = condition;
        let conditions =
            json!([{"type": "Ready", "status": "True"}, {"type": kind, "status": status, "reason": reason}]);
        json!({"metadata": {"name": "a", "labels": entries, "annotations": entries}, "status": {"conditions": conditions}})
    }

    #[test]
    fn each_taint_fence_mark_and_handover_is_a_trace() -> Result<()> {
        let (none, harmless) = (json!({}), ["DisruptionTarget", "False", REASON]);
        let of = |node: &Value, pod: &Value, ledger: &str| {
            let (nodes, pods) = (vec![from_value(node.clone())?], vec![from_value(pod.clone())?]);
            anyhow::Ok(
                traces(&Objects {
                    nodes,
                    pods,
                    ledger: ledger.to_owned(),
                })
                .len(),
            )
        };
        let calm = object(&none, harmless);
        assert_eq!((of(&calm, &calm, "")?, of(&calm, &calm, "a")?), (0, 1));
        let taints = json!({"taints": [{"key": DEAD_TAINT, "effect": "NoSchedule"}]});
        for node in [
            json!({"spec": taints, "status": calm.get("status"), "metadata": {"name": "a"}}),
            object(&json!({FENCED: "1/gate"}), harmless),
            object(&none, [FENCE_WANTED, "True", ""]),
            object(&none, [REACHABLE, "False", REASON]),
        ] {
            assert_eq!(of(&node, &calm, "")?, 1, "{node}");
        }
        for pod in [
            object(&json!({HANDED_OVER: "x"}), harmless),
            object(&none, ["ContainersReady", "False", REASON]),
            json!({}),
        ] {
            assert_eq!(of(&calm, &pod, "")?, 1, "{pod}");
        }
        Ok(())
    }

    #[test]
    fn only_our_own_disruption_target_is_overdue_after_its_limit() -> Result<()> {
        let is_overdue = |status, reason, seconds: i64| {
            let condition = json!({"type": "DisruptionTarget", "status": status, "reason": reason,
                "lastTransitionTime": "1970-01-01T00:01:00Z"});
            let pod = from_value(json!({"status": {"conditions": [condition]}}))?;
            anyhow::Ok(overdue_mark(&pod, Timestamp::from_second(60 + seconds)?).is_some())
        };
        assert!(is_overdue("True", REASON, 181)?);
        assert!(!is_overdue("True", REASON, 180)?);
        assert!(!is_overdue("False", REASON, 181)?);
        assert!(!is_overdue("True", "PreemptionByScheduler", 181)?);
        Ok(())
    }

    #[test]
    fn status_must_agree_with_a_host_that_has_no_alarm_and_no_shut_gate() -> Result<()> {
        let of = |verdict, gate: GateState, agent: Agent| {
            let member = json!({"verdict": verdict, "observers": 4, "heard_by": 4, "gate": {"state": gate}});
            let mesh = json!({"v": 1, "steward": "b", "written_ms": 0, "mode": "enforce", "paused": false,
                "stewards": ["b"], "members": 1, "nodes": {"a": member}});
            anyhow::Ok(disagreements(&from_value(mesh)?, &BTreeMap::from([("a".to_owned(), agent)])).len())
        };
        use detector_core::verdict::Verdict::{Alive, Dead};
        let with = |change: fn(&mut Agent)| {
            let mut agent = Agent::default();
            change(&mut agent);
            agent
        };
        assert_eq!(of(Alive, GateState::Off, Agent::default())?, 0);
        for (verdict, gate, agent) in [
            (Dead, GateState::Off, Agent::default()),
            (Alive, GateState::Armed, Agent::default()),
            (
                Alive,
                GateState::Shut,
                with(|agent| agent.gate.get_or_insert_default().state = GateState::Shut),
            ),
            (Alive, GateState::Off, with(|agent| agent.has_steward = true)),
            (
                Alive,
                GateState::Off,
                with(|agent| agent.alarm = Some(String::new())),
            ),
        ] {
            let case = format!("{verdict:?}, {gate:?}, {agent:?}");
            assert_eq!(of(verdict, gate, agent)?, 1, "{case}");
        }
        Ok(())
    }
}
