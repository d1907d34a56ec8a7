//! Label selectors and the required node affinity, in the API's format. They select the same objects as in Kubernetes.

use serde::Deserialize;

use crate::objects::{Labels, Node};

/// A label selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Selector {
    match_labels: Labels,
    match_expressions: Vec<Requirement>,
}

impl Selector {
    /// Whether it has `matchExpressions`.
    #[must_use]
    pub const fn has_expressions(&self) -> bool {
        !self.match_expressions.is_empty()
    }

    /// Whether it selects no object that has this label.
    #[must_use]
    pub fn excludes(&self, key: &str) -> bool {
        let mut expressions = self.match_expressions.iter();
        expressions.any(|wanted| wanted.key == key && wanted.has_member(Some("true")) == Some(false))
    }

    /// An unknown operator matches, so that no webhook is overlooked.
    #[must_use]
    pub fn selects(&self, labels: &Labels) -> bool {
        let label = |key| labels.get(key).map(String::as_str);
        (self.match_labels.iter()).all(|(key, value)| label(key) == Some(value))
            && (self.match_expressions.iter())
                .all(|wanted| wanted.has_member(label(&wanted.key)).unwrap_or(true))
    }
}

/// Selects the Nodes that match one of its terms. The default has no term and selects all Nodes; the API allows no such
/// selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSelector {
    node_selector_terms: Vec<Term>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Term {
    match_expressions: Vec<Requirement>,
    /// The only field that the API allows is `metadata.name`.
    match_fields: Vec<Requirement>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Requirement {
    key: String,
    operator: String,
    values: Vec<String>,
}

impl NodeSelector {
    /// The first name of a Node in its first term.
    pub(super) fn first_name(&self) -> Option<&str> {
        let field = self.node_selector_terms.first()?.match_fields.first()?;
        field.values.first().map(String::as_str)
    }

    /// The selector that means the same as the `nodeSelector` of a pod.
    pub(super) fn of_labels(labels: &Labels) -> Self {
        let requirements = labels.iter().map(|(key, value)| Requirement {
            key: key.clone(),
            operator: "In".to_owned(),
            values: vec![value.clone()],
        });
        let term = Term {
            match_expressions: requirements.collect(),
            match_fields: Vec::new(),
        };
        Self {
            node_selector_terms: Vec::from_iter((!term.is_empty()).then_some(term)),
        }
    }

    /// Whether it selects this Node.
    #[must_use]
    pub fn selects(&self, node: &Node) -> bool {
        let terms = &self.node_selector_terms;
        terms.is_empty() || terms.iter().any(|term| term.selects(node))
    }

    /// Whether each term asks for one of these names. Any key counts, because volume drivers and distributions have their
    /// own labels for the name of a host.
    #[must_use]
    pub fn asks_for(&self, names: &[&str]) -> bool {
        let mut terms = self
            .node_selector_terms
            .iter()
            .filter(|term| !term.is_empty())
            .peekable();
        terms.peek().is_some() && terms.all(|term| term.requirements().any(|wanted| wanted.asks_for(names)))
    }
}

impl Term {
    fn requirements(&self) -> impl Iterator<Item = &Requirement> {
        self.match_expressions.iter().chain(&self.match_fields)
    }

    fn is_empty(&self) -> bool {
        self.requirements().next().is_none()
    }

    /// An empty term selects no Node.
    fn selects(&self, node: &Node) -> bool {
        !self.is_empty()
            && (self.match_expressions.iter()).all(|wanted| wanted.accepts(node.labels.get(&wanted.key)))
            && (self.match_fields.iter()).all(|wanted| wanted.accepts(Some(&node.name)))
    }
}

impl Requirement {
    /// Evaluates the operators on sets, which are all that a label selector has. None: it has another operator.
    fn has_member(&self, value: Option<&str>) -> Option<bool> {
        let is_listed = self.values.iter().any(|listed| Some(listed.as_str()) == value);
        match self.operator.as_str() {
            "In" => Some(is_listed),
            "NotIn" => Some(!is_listed),
            "Exists" => Some(value.is_some()),
            "DoesNotExist" => Some(value.is_none()),
            _ => None,
        }
    }

    fn accepts(&self, value: Option<&str>) -> bool {
        let limit = self.values.first().map(String::as_str);
        self.has_member(value)
            .unwrap_or_else(|| compares(value, &self.operator, limit))
    }

    fn asks_for(&self, names: &[&str]) -> bool {
        self.operator == "In" && self.values.iter().all(|value| names.contains(&value.as_str()))
    }
}

/// Evaluates the operators `Gt` and `Lt`, which need two integers. An unknown operator is false.
pub(super) fn compares(value: Option<&str>, operator: &str, limit: Option<&str>) -> bool {
    let number = |text: Option<&str>| text?.parse::<i64>().ok();
    match (number(value), operator, number(limit)) {
        (Some(value), "Gt", Some(limit)) => value > limit,
        (Some(value), "Lt", Some(limit)) => value < limit,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_operator_lets_a_webhook_match_and_no_node() -> serde_json::Result<()> {
        let wanted = r#"{"matchExpressions": [{"key": "a", "operator": "Near", "values": ["b"]}]}"#;
        let of_webhook: Selector = serde_json::from_str(wanted)?;
        assert!(of_webhook.selects(&Labels::new()));
        let of_pod: NodeSelector = serde_json::from_str(&format!(r#"{{"nodeSelectorTerms": [{wanted}]}}"#))?;
        assert!(!of_pod.selects(&Node::default()));
        Ok(())
    }
}
