//! Tests of a node that a taint reserves for the control plane.

use super::limits::held;
use super::world::{RemediationHarness, ms, uid};
use crate::model::api::ApiEvent;
use detector_core::judge::JudgeRequest;
use detector_core::mode::Mode;
use detector_core::verdict::{Hold, Verdict};
use detector_k8s::objects::OwnTaint;
use detector_k8s::reply::Outcome;

impl RemediationHarness {
    pub(super) fn show_policy(&mut self, allows_reserved: bool) {
        self.show(&ApiEvent::NodePolicy { allows_reserved });
        self.run(ms(10));
    }

    /// Makes `n0` a tainted control-plane node under the current policy. The stewards must run already.
    pub(super) fn reserve_n0(&mut self) {
        self.change_node("n0", |node| node.control_plane = true);
        self.show_policy(true);
    }
}

/// `n0` is reserved, and runs two pods of a Deployment and a static pod, all behind Services.
fn cluster() -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.move_after = ms(1_000);
    harness.set_deployment();
    harness.add_pod("n0", "etcd", "Node").is_static = true;
    for _ in 0..3 {
        harness.add_steward();
    }
    harness.add_slice("etcd", "etcd", &["n0-etcd", "n1-agent"]);
    harness.address_endpoints();
    harness.reserve_n0();
    harness
}

fn has_alarm(harness: &RemediationHarness) -> bool {
    harness.stewards.iter().any(|steward| !steward.alarms.is_empty())
}

#[test]
fn deployments_move_and_static_pods_are_not_touched() {
    let mut harness = cluster();
    let before = harness.api.pods[&uid("n0-etcd")].clone();
    harness.kill_node("n0");
    harness.run(ms(15_000));
    assert_eq!(held(&harness), []);
    assert_eq!(harness.tainted(OwnTaint::Dead), ["n0"]);
    assert_eq!(harness.count("hand over"), 2);
    assert_eq!(harness.endpoint("web-n0"), (false, false));
    assert_eq!(harness.endpoint("etcd"), (true, true));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(1_000));
    harness.good("n0", 10_000);
    harness.run(ms(30_000));
    assert_eq!(harness.tainted(OwnTaint::Dead), [""; 0]);
    assert_eq!(harness.api.pods[&uid("n0-etcd")], before);
}

#[test]
fn redraws_need_no_api_server() {
    let mut harness = cluster();
    harness.fault = |_, _| Some(Outcome::GaveUp("timeout".into()));
    harness.kill_node("n0");
    harness.run(ms(1));
    assert_eq!(harness.redraws(), [2]);
}

#[test]
fn old_policy_and_protection_leave_only_the_report() {
    let (mut old, mut protected) = (cluster(), cluster());
    old.show_policy(false);
    protected.change_node("n0", |node| node.spared = Some("protected"));
    for (harness, hold) in [(&mut old, Hold::ControlPlane), (&mut protected, Hold::OptedOut)] {
        harness.run(ms(10));
        harness.kill_node("n0");
        harness.run(ms(60_000));
        assert_eq!(harness.kinds(), [""; 0]);
        assert_eq!(held(harness), [hold]);
        assert!(!has_alarm(harness));
        let mut asks = harness.stewards.iter().flat_map(|steward| &steward.asks);
        assert!(!asks.any(|ask| matches!(ask, JudgeRequest::SendRefusalList { .. })));
    }
    old.show_policy(true);
    old.run(ms(5_000));
    assert_eq!(old.count("hand over"), 2);
}
