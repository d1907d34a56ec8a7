//! The resources that a pod requests, and that a Node offers.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::objects::demands::Amounts;

/// The suffixes of a quantity, with their factors.
const SUFFIXES: [(&str, f64); 15] = [
    ("Ki", 1_024.0),
    ("Mi", 1_048_576.0),
    ("Gi", 1_073_741_824.0),
    ("Ti", 1_099_511_627_776.0),
    ("Pi", 1_125_899_906_842_624.0),
    ("Ei", 1_152_921_504_606_846_976.0),
    ("n", 1e-9),
    ("u", 1e-6),
    ("m", 1e-3),
    ("k", 1e3),
    ("M", 1e6),
    ("G", 1e9),
    ("T", 1e12),
    ("P", 1e15),
    ("E", 1e18),
];

/// A `ResourceList`. The API server writes each quantity as a text, but a saved file may have numbers.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(transparent)]
pub struct ResourceList(BTreeMap<String, Value>);

impl ResourceList {
    /// The amounts. One that is no quantity is left out, as the API server accepts none.
    #[must_use]
    pub fn amounts(&self) -> Amounts {
        let amount = |value: &Value| value.as_f64().or_else(|| parse(value.as_str()?));
        let amounts = self
            .0
            .iter()
            .filter_map(|(name, value)| Some((name.clone(), amount(value)?)));
        amounts
            .filter(|(_, amount)| amount.is_finite() && *amount >= 0.0)
            .collect()
    }
}

/// The resources of a container or a pod.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Requirements {
    pub(super) requests: ResourceList,
    pub(super) limits: ResourceList,
}

impl Requirements {
    /// The requests of a container. A limit stands in for a missing one, as in the API server.
    pub(super) fn of_container(&self) -> Amounts {
        let mut amounts = self.limits.amounts();
        amounts.extend(self.requests.amounts());
        amounts
    }
}

fn parse(text: &str) -> Option<f64> {
    let with_suffix = SUFFIXES
        .iter()
        .find_map(|(suffix, factor)| Some((text.strip_suffix(suffix)?, *factor)));
    let (number, factor) = with_suffix.unwrap_or((text, 1.0));
    Some(number.parse::<f64>().ok()? * factor)
}

/// Combines each amount in `all` with that in `other`.
pub(super) fn combine(all: &mut Amounts, other: Amounts, with: fn(f64, f64) -> f64) {
    for (name, amount) in other {
        let total = all.entry(name).or_default();
        *total = with(*total, amount);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::view::PodView;

    #[test]
    fn quantities_have_all_forms_of_kubernetes() {
        let list = json!({"a": "250m", "b": "1.5Gi", "c": "2e3", "d": 2, "e": "1E", "f": "lots", "g": "-1", "h": "NaN"});
        let amounts = serde_json::from_value::<ResourceList>(list).unwrap().amounts();
        assert_eq!(
            Vec::from_iter(amounts.into_values()),
            [0.25, 1_610_612_736.0, 2e3, 2.0, 1e18]
        );
    }

    #[test]
    fn pod_needs_its_containers_and_sidecars_or_its_largest_init_container() {
        let container = |policy: &str, cpu: u32, memory: u32| json!({"restartPolicy": policy, "resources": {"requests": {"cpu": cpu, "memory": memory}}});
        let spec = json!({
            "containers": [container("", 1, 10), container("", 2, 10)],
            "initContainers": [container("Always", 1, 5), container("", 1, 100)],
            "overhead": {"cpu": 1},
        });
        let pod: PodView = serde_json::from_value(json!({"spec": spec})).unwrap();
        let wanted = [("cpu", 5.0), ("memory", 105.0), ("pods", 1.0)];
        assert_eq!(
            pod.pod().demands.requests,
            wanted.map(|(name, amount)| (name.to_owned(), amount)).into()
        );
    }
}
