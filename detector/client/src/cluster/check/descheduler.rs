//! The descheduler's plugin that evicts each pod that does not tolerate a taint of its Node. It would turn our taints
//! into evictions, also after a mistaken verdict, and also for the pods that stewards keep on purpose.

use serde_json::Value;

use super::facts::Facts;
use super::finding::Finding;
use detector_core::names;
use detector_k8s::view::{ConfigMapView, Meta};
use detector_support::diagnosis::Level;
use detector_support::yaml;

const NAME: &str = "descheduler";
const DOCS: &str = "deploy/platforms.md#descheduler";
const PLUGIN: &str = "RemovePodsViolatingNodeTaints";
const TAINTS: [&str; 2] = [names::DEAD_TAINT, names::DEGRADED_TAINT];

/// Whether an object may belong to a descheduler.
pub(super) fn is_named(object: &Meta) -> bool {
    let mut texts = [&object.name, &object.namespace]
        .into_iter()
        .chain(object.labels.values());
    texts.any(|text| text.contains(NAME))
}

/// One finding for each policy.
pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for ConfigMapView { metadata, data, .. } in &facts.descheduler_maps {
        let name = format!("the ConfigMap {}/{}", metadata.namespace, metadata.name);
        let policies = data.values().filter(|text| text.contains("DeschedulerPolicy"));
        findings.extend(policies.map(|text| finding(&name, text)));
    }
    if facts.may_hide_descheduler && findings.is_empty() {
        let found = "not checked, because you may not list the ConfigMaps of all namespaces";
        findings.push(with_exemption(Level::Fine, found.to_owned(), "args"));
    }
    findings
}

fn finding(name: &str, text: &str) -> Finding {
    let policy = yaml::to_json(text).ok();
    let Some(policy) = policy.and_then(|documents| serde_json::from_str(documents.first()?).ok()) else {
        return with_exemption(
            Level::Fine,
            format!("warning: the policy in {name} is not valid YAML"),
            "args",
        );
    };
    match uses(&policy).find(|(_, arguments)| evicts(arguments)) {
        Some((field, _)) => {
            let found =
                format!("by {name}, it evicts the pods of a node with our taint, even those that must stay");
            with_exemption(Level::Degraded, found, field)
        }
        None => Finding::fine(NAME, format!("by {name}, it ignores our taints"), DOCS),
    }
}

fn with_exemption(level: Level, found: String, field: &str) -> Finding {
    let cure = format!("wherever a policy enables {PLUGIN}, add these lines to its `{field}`:");
    let mut lines = vec!["excludedTaints:".to_owned()];
    lines.extend(TAINTS.map(|key| format!("- {key}")));
    Finding {
        lines,
        ..Finding::new(NAME, level, found, cure, DOCS)
    }
}

/// The arguments of each enabled use of the plugin, with the name of their field. Policies of `v1alpha1` have
/// strategies, and later ones have profiles.
fn uses(policy: &Value) -> impl Iterator<Item = (&'static str, &Value)> {
    let strategy = policy["strategies"]
        .get(PLUGIN)
        .filter(|strategy| strategy["enabled"] == true);
    let profiles =
        items(policy, "/profiles").filter(|profile| has(profile, "/plugins/deschedule/enabled", PLUGIN));
    let of_profiles = profiles.map(|profile| {
        let config = items(profile, "/pluginConfig").find(|config| config["name"] == PLUGIN);
        ("args", config.map_or(&Value::Null, |config| &config["args"]))
    });
    of_profiles.chain(strategy.map(|strategy| ("params", &strategy["params"])))
}

/// An entry `KEY=VALUE` never counts, because each incident has its own value.
fn evicts(arguments: &Value) -> bool {
    TAINTS.iter().any(|key| {
        let is_included = arguments["includedTaints"].is_null() || has(arguments, "/includedTaints", key);
        is_included && !has(arguments, "/excludedTaints", key)
    })
}

fn items<'a>(value: &'a Value, list: &'static str) -> impl Iterator<Item = &'a Value> {
    value
        .pointer(list)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

fn has(value: &Value, list: &'static str, text: &str) -> bool {
    items(value, list).any(|item| item == text)
}
