use serde_json::json;

use super::{Facts, Level, assert_problem, problems};
use crate::cluster::check::webhooks::ConfiguredWebhook;
use detector_core::gate::GateStatus;
use detector_core::names;
use detector_k8s::objects::gate_webhooks::AGENTS_EXEMPTION;
use detector_k8s::objects::webhook::Phase;

/// Gives `n0` a gate, and this zone.
fn opt_in(facts: &mut Facts, zone: Option<&str>) {
    let labels = &mut facts.nodes.first_mut().unwrap().metadata.labels;
    labels.insert(names::GATE.to_owned(), "on".to_owned());
    labels.extend(zone.map(|zone| ("topology.kubernetes.io/zone".to_owned(), zone.to_owned())));
    let mesh = facts.mesh.as_mut().unwrap();
    mesh.nodes.get_mut("n0").unwrap().gate = Some(GateStatus::default());
}

#[test]
fn gate_needs_a_zone() {
    assert_eq!(problems(|facts| opt_in(facts, Some("rack-1"))), []);
    for zone in [None, Some("")] {
        assert_problem("gate", Level::Degraded, "no zone on n0:", |facts| {
            opt_in(facts, zone);
        });
    }
}

#[test]
fn webhook_that_could_keep_a_gate_shut_is_named() {
    let rules = json!([{"operations": ["UPDATE"], "apiGroups": [""], "resources": ["nodes"]}]);
    let configuration = json!({"metadata": {"name": "policies"}, "webhooks": [
        {"name": "exempt", "rules": rules, "matchConditions": [{"expression": AGENTS_EXEMPTION}]},
        {"name": "strict", "rules": rules},
    ]});
    let found = "on n0, because the webhook strict (in validatingwebhookconfigurations/policies)";
    assert_problem("gate", Level::Degraded, found, |facts| {
        opt_in(facts, Some("rack-1"));
        let view = serde_json::from_value(configuration).unwrap();
        facts.gate_webhooks = ConfiguredWebhook::all_of(view, Phase::Validating).collect();
    });
}
