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

/// Each advertisement selects one node, and has these further fields. Those that follow our label say so.
fn one_for_each_node(advertisements: &[(bool, Value)]) -> Facts {
    let mut facts = healthy();
    for (node, (follows, fields)) in facts.nodes.iter_mut().zip(advertisements) {
        let name = node.metadata.name.clone();
        node.metadata.labels.insert("host".to_owned(), name.clone());
        let expressions = Vec::from_iter(follows.then(ours));
        let selectors = json!([{"matchLabels": {"host": name}, "matchExpressions": expressions}]);
        let mut spec = fields.as_object().unwrap().clone();
        spec.insert("nodeSelectors".to_owned(), selectors);
        let object = json!({"metadata": {"namespace": "lb", "name": name}, "spec": spec});
        facts.advertisements.push(serde_json::from_value(object).unwrap());
    }
    let pool = |name: &str| json!({"metadata": {"name": name, "labels": {"pool": name}}});
    facts.pools = serde_json::from_value(json!([pool("a"), pool("b")])).unwrap();
    facts
}

/// The lines of the finding, each up to its patch.
fn fixes(facts: &Facts) -> Option<Vec<String>> {
    let start = |line: &String| line.split(" --type").next().unwrap().to_owned();
    Some(finding(facts)?.lines.iter().map(start).collect())
}

#[test]
fn advertisements_of_single_nodes_count_together() {
    let patch = |name: &str| format!("kubectl -n lb patch l2advertisement {name}");
    for (follow, wanted) in [
        ([false, false], vec![patch("n0"), patch("n1")]),
        ([true, false], vec![patch("n1")]),
        ([true, true], Vec::new()),
    ] {
        let mut facts = one_for_each_node(&follow.map(|follows| (follows, json!({}))));
        assert_eq!(fixes(&facts).as_ref(), Some(&wanted));
        facts.pools.clear();
        assert_eq!(fixes(&facts), Some(wanted), "the pools cannot be read");
    }
    let alone = one_for_each_node(&[(true, json!({}))]);
    assert_eq!(fixes(&alone), None, "its addresses cannot move");
}

#[test]
fn only_advertisements_of_the_same_pool_count_together() {
    let named = |pools: &[&str]| (false, json!({"ipAddressPools": pools}));
    let selected = |pool: &str| {
        (
            false,
            json!({"ipAddressPoolSelectors": [{"matchLabels": {"pool": pool}}]}),
        )
    };
    assert_eq!(fixes(&one_for_each_node(&[named(&["a"]), selected("b")])), None);
    assert_eq!(
        fixes(&one_for_each_node(&[named(&["a", "b"]), selected("a")])).unwrap(),
        [
            "lb/n0: first give the pool b a second node",
            "kubectl -n lb patch l2advertisement n1"
        ]
    );
}
