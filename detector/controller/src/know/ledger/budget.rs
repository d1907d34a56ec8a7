//! How many dead nodes may have their pods deleted or forced at once, and how many degraded nodes may have our taint. Both are
//! counted anew each time, so no old state can block them.

use std::collections::BTreeMap;

use detector_core::profile::STORM_DIVISOR;
use detector_core::verdict::Hold;
use detector_k8s::objects::ledger::{LedgerEntry, Progress};

/// One in this many nodes may be in remediation at once.
const SHARE: usize = 10;

/// The numbers of members from which the limits are calculated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSize {
    /// Number of members.
    pub members: usize,
    /// Number of members in each zone.
    pub zones: BTreeMap<String, usize>,
}

/// The limit for this number of nodes: max(1, 10 %).
#[must_use]
pub const fn limit(nodes: usize) -> usize {
    let share = nodes / SHARE;
    if share == 0 { 1 } else { share }
}

/// The budget that an entry uses. An entry with a place in the later one needs no place in the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Budget {
    /// Used as long as the node is deaf. This may take days, so it must not delay the remediation of dead
    /// nodes.
    Deaf,
    /// Used until the pods have been listed for the last time after the deletes.
    Deaths,
}

/// The budget that an entry uses. A leaving node needs none, as it has lost nothing yet. A node that waits for
/// an announced reboot or for a webhook needs none either, because it would delay other dead nodes for minutes.
const fn budget(entry: &LedgerEntry) -> Option<Budget> {
    match entry.progress {
        Progress::Done | Progress::Revoked => None,
        _ if entry.waits => None,
        // This is also a node that was dead for a moment and is heard again.
        _ if entry.deaf => Some(Budget::Deaf),
        Progress::Leaving => None,
        Progress::Condemned | Progress::Tainted | Progress::Marked | Progress::Deleted => {
            Some(Budget::Deaths)
        }
    }
}

/// Whether an entry is in progress and uses the budget for dead nodes.
#[must_use]
pub fn needs_death_budget(entry: &LedgerEntry) -> bool {
    budget(entry) == Some(Budget::Deaths)
}

/// Whether an entry uses any budget.
#[must_use]
pub fn needs_budget(entry: &LedgerEntry) -> bool {
    budget(entry).is_some()
}

/// Whether the budget allows this entry.
///
/// `old` is the current entry of the same member. An entry that needs no more than `old` is always allowed.
/// Otherwise there must be room in the whole cluster and in the zone. `others` are the entries of all other
/// members.
#[must_use]
pub fn allows<'a>(
    size: &ClusterSize,
    entry: &LedgerEntry,
    old: Option<&LedgerEntry>,
    others: impl Iterator<Item = &'a LedgerEntry>,
) -> bool {
    let needed = budget(entry);
    if old.and_then(budget) >= needed {
        return true;
    }
    let (mut all, mut in_zone) = (0, 0);
    for other in others.filter(|other| budget(other) == needed) {
        all += 1;
        in_zone += usize::from(other.zone == entry.zone);
    }
    let nodes_in_zone = size.zones.get(&entry.zone).copied().unwrap_or(0);
    all < limit(size.members) && in_zone < limit(nodes_in_zone)
}

/// The limit for nodes with our `degraded` taint.
///
/// If one kubelet is down, the taint helps new pods: Kubernetes alone needs 40 s to notice it. If many kubelets
/// are down at once, their common cause is more likely broken than the nodes. This can be a release, or the
/// address at which all agents check the kubelet. With a taint on each node, the cluster could not schedule any
/// pod. And perhaps nothing but our own check would be wrong. So there are two limits:
///
/// - If more than a third of the nodes are degraded, no further node gets the taint. A storm holds verdicts in
///   the same way.
/// - Otherwise, at most a tenth of the nodes have the taint, and a tenth of each zone, but at least one of
///   each.
///
/// The other degraded nodes are left to Kubernetes.
///
/// The counts come from the Nodes, as the watch shows them, and not from the ledger. The taint costs no pod,
/// and any steward can remove it. The stewards also write it one after the other, 2 s apart. If the watches of
/// three stewards stand still, each steward counts only its own taints. Then at most three tenths of the nodes
/// have the taint, and never more than a third.
///
/// Control-plane nodes are left out, as no pod waits for them. Dead nodes are left out too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DegradedLimit {
    nodes: usize,
    zones: BTreeMap<String, usize>,
    degraded: usize,
    tainted: usize,
    tainted_by_zone: BTreeMap<String, usize>,
}

impl DegradedLimit {
    /// Counts one more node in this zone.
    pub fn add_node(&mut self, zone: &str) {
        self.nodes += 1;
        *self.zones.entry(zone.to_owned()).or_default() += 1;
    }

    /// Counts one more node that can start no pod, or that has the taint.
    pub const fn add_degraded(&mut self) {
        self.degraded += 1;
    }

    /// Counts one more node in this zone that has the taint, or will get it now.
    pub fn add_tainted(&mut self, zone: &str) {
        self.tainted += 1;
        *self.tainted_by_zone.entry(zone.to_owned()).or_default() += 1;
    }

    /// Why no further node in this zone may get the taint. None: one more may get it.
    #[must_use]
    pub fn hold(&self, zone: &str) -> Option<Hold> {
        let in_zone = |counts: &BTreeMap<String, usize>| counts.get(zone).copied().unwrap_or(0);
        if self.degraded * STORM_DIVISOR > self.nodes {
            Some(Hold::Storm)
        } else if self.tainted >= limit(self.nodes)
            || in_zone(&self.tainted_by_zone) >= limit(in_zone(&self.zones))
        {
            Some(Hold::Budget)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detector_core::identity::{BootId, IncidentId, MemberId};

    fn entry(subject: u64, zone: &str, progress: Progress) -> LedgerEntry {
        LedgerEntry {
            subject: MemberId(subject),
            node: String::new(),
            uid: String::new(),
            zone: zone.into(),
            boot: BootId(1),
            incident: IncidentId(1),
            steward: MemberId(9),
            progress,
            reboot: false,
            shutdown: false,
            deaf: false,
            waits: false,
            awaits_turn: false,
            verdict_ms: 0,
            unknown: serde_json::Map::new(),
        }
    }

    fn size(zones: &[(&str, usize)]) -> ClusterSize {
        ClusterSize {
            members: zones.iter().map(|(_, nodes)| nodes).sum(),
            zones: zones
                .iter()
                .map(|&(zone, nodes)| (zone.to_owned(), nodes))
                .collect(),
        }
    }

    #[test]
    fn limit_is_a_tenth_but_at_least_one() {
        assert_eq!([0, 1, 9, 10, 19, 20, 5_000].map(limit), [1, 1, 1, 1, 1, 2, 500]);
    }

    #[test]
    fn small_cluster_has_one_remediation_at_a_time() {
        let size = size(&[("", 9)]);
        let dies = entry(8, "", Progress::Condemned);
        let allows = |other: LedgerEntry| allows(&size, &dies, None, [other].iter());
        assert!(super::allows(&size, &dies, None, [].iter()));
        for (progress, allowed) in [
            (Progress::Leaving, true),
            (Progress::Condemned, false),
            (Progress::Tainted, false),
            (Progress::Marked, false),
            (Progress::Deleted, false),
            (Progress::Done, true),
            (Progress::Revoked, true),
        ] {
            assert_eq!(allows(entry(1, "", progress)), allowed, "{progress:?}");
        }
        let mut waits = entry(1, "", Progress::Marked);
        waits.waits = true;
        assert!(allows(waits), "an announced reboot uses no budget");
        let again = entry(8, "", Progress::Tainted);
        assert!(
            super::allows(
                &size,
                &again,
                Some(&dies),
                [entry(1, "", Progress::Marked)].iter()
            ),
            "this member has its place already"
        );
    }

    #[test]
    fn deaf_nodes_have_a_separate_budget_of_the_same_size() {
        let size = size(&[("", 9)]);
        let deaf = |subject| LedgerEntry {
            deaf: true,
            ..entry(subject, "", Progress::Leaving)
        };
        let dies = entry(2, "", Progress::Condemned);
        assert!(
            !allows(&size, &deaf(1), None, [deaf(3)].iter()),
            "the limit is one of nine"
        );
        assert!(allows(&size, &deaf(1), None, [dies.clone()].iter()));
        assert!(
            allows(&size, &dies, None, [deaf(1)].iter()),
            "a dead node does not wait for a deaf one"
        );
        let died = entry(1, "", Progress::Condemned);
        assert!(
            !allows(&size, &died, Some(&deaf(1)), [dies.clone()].iter()),
            "a deaf node that dies needs the other budget"
        );
        let back = LedgerEntry {
            deaf: true,
            ..entry(1, "", Progress::Condemned)
        };
        assert!(
            allows(&size, &back, Some(&died), [deaf(3)].iter()),
            "a node that is heard again needs less"
        );
        assert!(allows(&size, &dies, None, [back].iter()));
    }

    #[test]
    fn zone_cannot_use_the_whole_budget() {
        let size = size(&[("a", 20), ("b", 40)]);
        let two = [entry(1, "a", Progress::Tainted), entry(2, "a", Progress::Marked)];
        let dies = |zone| entry(9, zone, Progress::Condemned);
        assert!(
            !allows(&size, &dies("a"), None, two.iter()),
            "the limit of zone a is two of twenty"
        );
        assert!(
            allows(&size, &dies("b"), None, two.iter()),
            "zone b has its own limit"
        );
        let six: Vec<LedgerEntry> = (0..6).map(|i| entry(i, "b", Progress::Condemned)).collect();
        assert!(
            !allows(&size, &dies("a"), None, six.iter()),
            "the limit of the whole cluster is six of sixty"
        );
    }

    fn degraded_limit(zones: &[(&str, usize)], degraded: usize, tainted: &[&str]) -> DegradedLimit {
        let mut limit = DegradedLimit::default();
        for &(zone, nodes) in zones {
            (0..nodes).for_each(|_| limit.add_node(zone));
        }
        (0..degraded).for_each(|_| limit.add_degraded());
        tainted.iter().for_each(|zone| limit.add_tainted(zone));
        limit
    }

    #[test]
    fn degraded_limit_is_a_tenth_but_at_least_one() {
        assert_eq!(degraded_limit(&[("", 9)], 1, &[]).hold(""), None);
        assert_eq!(degraded_limit(&[("", 9)], 2, &[""]).hold(""), Some(Hold::Budget));
        assert_eq!(degraded_limit(&[("", 30)], 3, &["", ""]).hold(""), None);
        assert_eq!(
            degraded_limit(&[("", 30)], 4, &["", "", ""]).hold(""),
            Some(Hold::Budget)
        );
    }

    #[test]
    fn no_node_is_tainted_when_over_a_third_is_degraded() {
        assert_eq!(degraded_limit(&[("", 9)], 3, &[]).hold(""), None);
        assert_eq!(degraded_limit(&[("", 9)], 4, &[]).hold(""), Some(Hold::Storm));
        assert_eq!(degraded_limit(&[("", 3)], 1, &[]).hold(""), None);
        assert_eq!(
            degraded_limit(&[("", 2)], 1, &[]).hold(""),
            Some(Hold::Storm),
            "one of two is more than a third"
        );
        assert_eq!(degraded_limit(&[("", 1)], 1, &[]).hold(""), Some(Hold::Storm));
    }

    #[test]
    fn zone_cannot_use_the_whole_degraded_limit() {
        let zones = [("a", 10), ("b", 20)];
        let one = degraded_limit(&zones, 4, &["a"]);
        assert_eq!(
            one.hold("a"),
            Some(Hold::Budget),
            "the limit of zone a is one of ten"
        );
        assert_eq!(one.hold("b"), None);
        let small = [("a", 3), ("b", 3), ("c", 3)];
        assert_eq!(
            degraded_limit(&small, 2, &["a"]).hold("b"),
            Some(Hold::Budget),
            "the limit of the whole cluster is one of nine"
        );
    }
}
