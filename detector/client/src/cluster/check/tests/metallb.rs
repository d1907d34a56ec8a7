use serde_json::{Value, json};

use super::{Facts, Finding, Level, diagnose, healthy};
use detector_core::names::WITHDRAWN;

/// A cluster with one L2Advertisement.
pub(super) fn advertised(spec: &Value) -> Facts {
    let object = json!({"metadata": {"namespace": "metallb-system", "name": "lan"}, "spec": spec});
    let mut facts = healthy();
    facts.advertisements = vec![serde_json::from_value(object).unwrap()];
    facts
}

fn finding(facts: &Facts) -> Option<Finding> {
    let mut findings = diagnose(facts).into_iter();
    findings.find(|finding| finding.check == "outside addresses")
}

fn ours() -> Value {
    json!({"key": WITHDRAWN, "operator": "DoesNotExist"})
}

#[test]
fn command_extends_each_selector_that_lacks_the_label() {
    let other = json!({"key": "a", "operator": "DoesNotExist"});
    let selectors =
        json!([{"matchLabels": {"a": "b"}}, {"matchExpressions": [ours()]}, {"matchExpressions": [other]}]);
    let found = finding(&advertised(&json!({"nodeSelectors": selectors}))).unwrap();
    let patch = json!([
        {"op": "add", "path": "/spec/nodeSelectors/0/matchExpressions", "value": [ours()]},
        {"op": "add", "path": "/spec/nodeSelectors/2/matchExpressions/-", "value": ours()},
    ]);
    let command = format!("kubectl -n metallb-system patch l2advertisement lan --type json -p '{patch}'");
    assert_eq!((found.level, found.lines), (Level::Fine, vec![command]));
}

#[test]
fn selector_that_is_there_needs_no_advice() {
    let found = finding(&advertised(
        &json!({"nodeSelectors": [{"matchExpressions": [ours()]}]}),
    ));
    assert_eq!(found.unwrap().cure, "");
    assert_eq!(finding(&healthy()), None);
}

#[test]
fn only_eligible_node_is_left_alone() {
    let label = |facts: &mut Facts, nodes: usize, key: &str| {
        for node in facts.nodes.iter_mut().take(nodes) {
            node.metadata.labels.insert(key.to_owned(), String::new());
        }
    };
    let mut facts = advertised(&json!({"nodeSelectors": [{"matchLabels": {"edge": ""}}]}));
    label(&mut facts, 1, "edge");
    assert_eq!(finding(&facts), None);
    label(&mut facts, 2, "edge");
    assert!(finding(&facts).is_some());
    label(
        &mut facts,
        1,
        "node.kubernetes.io/exclude-from-external-load-balancers",
    );
    assert_eq!(finding(&facts), None);
    label(
        &mut facts,
        2,
        "node.kubernetes.io/exclude-from-external-load-balancers",
    );
    assert!(finding(&facts).is_some());
}
