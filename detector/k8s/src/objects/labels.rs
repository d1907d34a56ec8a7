//! The labels of Nodes. A steward holds those of the whole cluster, and most are the same on many Nodes. So each label
//! is stored once, and costs a Node only a pointer.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::objects::Labels;

/// Key and value.
type Label = Arc<(String, String)>;

/// The labels of one Node, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeLabels(Box<[Label]>);

impl NodeLabels {
    /// The value of the label with this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        let position = self.0.binary_search_by(|label| label.0.as_str().cmp(key)).ok()?;
        self.0.get(position).map(|label| label.1.as_str())
    }

    /// A copy of all labels.
    pub fn to_map(&self) -> Labels {
        self.0.iter().map(|label| (**label).clone()).collect()
    }
}

impl From<Labels> for NodeLabels {
    fn from(labels: Labels) -> Self {
        Self(labels.into_iter().map(Arc::new).collect())
    }
}

/// The distinct labels of all Nodes.
#[derive(Debug, Default)]
pub struct LabelPool {
    labels: BTreeSet<Label>,
    /// Number of labels after the unused ones were last dropped.
    in_use: usize,
}

impl LabelPool {
    /// Replaces each label by the pool's copy. Unused labels are dropped whenever the pool has doubled.
    pub fn share(&mut self, labels: &mut NodeLabels) {
        for label in &mut labels.0 {
            if let Some(shared) = self.labels.get(label) {
                *label = Arc::clone(shared);
            } else {
                self.labels.insert(Arc::clone(label));
            }
        }
        if self.labels.len() > 2 * self.in_use {
            self.labels.retain(|label| Arc::strong_count(label) > 1);
            self.in_use = self.labels.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shared(pool: &mut LabelPool, host: usize) -> NodeLabels {
        let common = (0..100).map(|n| (format!("feature-{n}"), "true".to_owned()));
        let labels: Labels = common.chain([("host".to_owned(), host.to_string())]).collect();
        let mut labels = labels.into();
        pool.share(&mut labels);
        labels
    }

    #[test]
    fn label_of_many_nodes_is_stored_once() {
        let mut pool = LabelPool::default();
        let nodes: Vec<NodeLabels> = (0..500).map(|host| shared(&mut pool, host)).collect();
        let copies = nodes.iter().flat_map(|labels| labels.0.iter().map(Arc::as_ptr));
        assert_eq!(copies.collect::<BTreeSet<_>>().len(), 100 + 500);
        let last = nodes
            .last()
            .map(|labels| (labels.get("host"), labels.get("zone")));
        assert_eq!(last, Some((Some("499"), None)));
    }

    #[test]
    fn labels_of_deleted_nodes_do_not_pile_up() {
        let mut pool = LabelPool::default();
        for host in 0..1_000 {
            shared(&mut pool, host);
            assert!(pool.labels.len() <= 2 * 101, "{}", pool.labels.len());
        }
    }
}
