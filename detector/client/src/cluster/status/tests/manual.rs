//! The clusters whose status the guides show.

use super::*;
use crate::tell::outage;
use crate::tell::taints::Situation;
use crate::tests::manual::assert_shown;
use detector_core::gate::{GateState, GateStatus, Obstacle};
use detector_core::mesh_status::MemberStatus;
use detector_core::mode::Mode;
use detector_core::names;
use detector_k8s::view::NodeView;

struct Cluster {
    mesh: MeshStatus,
    installation: Installation,
    tainted: Vec<NodeView>,
}

impl Cluster {
    /// The healthy nodes `node-1` to `node-{count}`, in mode `enforce`.
    fn new(count: usize) -> Self {
        let name = |number| format!("node-{number}");
        let mut mesh = mesh(count);
        mesh.mode = Mode::Enforce;
        mesh.stewards = (1..=3).map(name).collect();
        mesh.nodes = (1..=count).map(name).zip(mesh.nodes.into_values()).collect();
        for node in mesh.nodes.values_mut() {
            env!("CARGO_PKG_VERSION").clone_into(&mut node.version);
            (node.observers, node.heard_by) = (count - 1, count - 1);
        }
        Self {
            mesh,
            installation: Installation::default(),
            tainted: Vec::new(),
        }
    }

    fn node(&mut self, name: &str) -> &mut MemberStatus {
        self.mesh.nodes.get_mut(name).unwrap()
    }

    fn taint(&mut self, name: &str, key: &str) {
        let taints = json!([{"key": key, "effect": names::NO_SCHEDULE}]);
        let node = json!({"metadata": {"name": name}, "spec": {"taints": taints}});
        self.tainted.push(serde_json::from_value(node).unwrap());
    }

    fn assert_shown_as(self, name: &str) {
        let situation = Situation {
            installation: &self.installation,
            mesh: Some(&self.mesh),
            now_ms: WRITTEN_MS,
        };
        let mut problems = installation_problems(&self.installation, Some(&self.mesh));
        problems.extend(mesh_problems(situation.mesh, situation.now_ms));
        let report = StatusReport {
            problems,
            is_switch_on: self.installation.paused.is_some(),
            outage: outage::tell(&self.mesh, &[]),
            taints: situation.explain(&situation.decode(&self.tainted), &[]),
            ..report(self.mesh)
        };
        assert_shown(name, &report.text());
    }
}

#[test]
fn healthy_cluster() {
    let mut cluster = Cluster::new(3);
    cluster.mesh.mode = Mode::Observe;
    cluster.assert_shown_as("status");
}

#[test]
fn emergency_stop() {
    let mut cluster = Cluster::new(3);
    cluster.mesh.paused = true;
    cluster.installation.paused = Some("emergency".to_owned());
    let node = cluster.node("node-2");
    (node.verdict, node.heard_by) = (Verdict::Dead, 0);
    cluster.taint("node-2", names::DEAD_TAINT);
    cluster.assert_shown_as("status after the emergency stop");
}

#[test]
fn kubelet_is_down() {
    let mut cluster = Cluster::new(3);
    let node = cluster.node("node-2");
    (node.verdict, node.causes) = (Verdict::Degraded, Causes::NONE.with(Cause::Kubelet));
    cluster.taint("node-2", names::DEGRADED_TAINT);
    cluster.assert_shown_as("status without a kubelet");
}

#[test]
fn two_of_five_nodes_are_silent() {
    let mut cluster = Cluster::new(5);
    cluster.mesh.hold = Some(Hold::Storm);
    for name in ["node-4", "node-5"] {
        let node = cluster.node(name);
        (node.verdict, node.silent) = (Verdict::Partial, true);
    }
    cluster.assert_shown_as("status in a storm");
}

#[test]
fn upgrade() {
    let mut cluster = Cluster::new(3);
    cluster.node("node-2").verdict = Verdict::Away;
    for name in ["node-2", "node-3"] {
        "0.5.0".clone_into(&mut cluster.node(name).version);
    }
    cluster.assert_shown_as("status during an upgrade");
}

#[test]
fn gate_on_a_vm_without_a_declared_pause() {
    let mut cluster = Cluster::new(3);
    for (name, state, obstacle) in [
        ("node-1", GateState::Armed, None),
        ("node-2", GateState::Armed, None),
        ("node-3", GateState::Off, Some(Obstacle::Hypervisor)),
    ] {
        cluster.node(name).gate = Some(GateStatus {
            state,
            obstacle,
            ..GateStatus::default()
        });
    }
    cluster.assert_shown_as("status with gates");
}
