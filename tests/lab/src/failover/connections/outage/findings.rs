//! What came of an outage, and the goals that it has missed. This module does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use detector_bench::figure;
use detector_core::names::{DEAD_TAINT, DEGRADED_TAINT};
use xtask_options::scenes::Outage;

use crate::failover::connections::Tally;
use crate::failover::connections::census::{is_elsewhere, pods};
use crate::failover::watcher::{Change, ObjectState};
use crate::moment::Moment;

/// The goals after a death, in ms: for Ready pods, and for the start of the last new connection that fails.
const READY_GOAL: f64 = 5_000.0;
const FAILURE_GOAL: f64 = 2_000.0;

/// What came of one round. Times are in ms from the last cut.
#[derive(Debug)]
pub enum Findings {
    /// Nodes have died.
    Deaths {
        /// When the last of them was declared dead.
        verdict: Option<f64>,
        /// When all replacements were Ready. With `is_most`: when each workload had a ready pod on a living node.
        ready: Option<f64>,
        /// Whether more than half died together. Some Services then have no pod left, so connections must fail.
        is_most: bool,
        /// Number of verdicts about living nodes.
        false_verdicts: usize,
        /// The requests of each client, by its name.
        clients: Vec<(String, Tally)>,
    },
    /// All nodes have lived.
    Partition(Outage, Harm),
}

/// What a partition has cost, until the cluster was whole again.
#[derive(Debug, Default)]
pub struct Harm {
    /// Number of requests of agents and stewards that would change a pod.
    pub pod_writes: usize,
    /// Number of nodes that got one of our taints.
    pub taints: usize,
    /// Number of failed new connections.
    pub failed: usize,
    /// Those of them that the partition does not explain.
    pub failed_further: usize,
    /// Number of pods in all namespaces that were there before, and were deleted.
    pub lost_pods: usize,
    /// The most pods of the workload that a node had at once.
    pub most_pods: usize,
    /// Number of nodes on which these pods more than doubled.
    pub overloaded_nodes: usize,
}

impl Harm {
    /// Each count with the name of its series.
    #[must_use]
    pub const fn counts(&self) -> [(&'static str, usize); 7] {
        [
            ("pod_writes", self.pod_writes),
            ("taints", self.taints),
            ("failed", self.failed),
            ("failed_further", self.failed_further),
            ("lost_pods", self.lost_pods),
            ("most_pods", self.most_pods),
            ("overloaded_nodes", self.overloaded_nodes),
        ]
    }
}

impl Findings {
    /// The names of the series that have missed their goal.
    #[must_use]
    pub fn misses(&self) -> Vec<&'static str> {
        let goals = match self {
            Self::Deaths {
                ready,
                is_most,
                false_verdicts,
                clients,
                ..
            } => {
                let is_late = |(_, tally): &(String, Tally)| tally.failed_from(FAILURE_GOAL) > 0;
                vec![
                    ("ready", ready.is_some_and(|ms| ms <= READY_GOAL)),
                    ("last_failed", *is_most || !clients.iter().any(is_late)),
                    ("false_verdicts", *false_verdicts == 0),
                ]
            }
            Self::Partition(outage, harm) => vec![
                (
                    "pod_writes",
                    harm.pod_writes == 0 || *outage == Outage::ControlPlaneCutOff,
                ),
                ("taints", harm.taints == 0 || *outage != Outage::Split),
                ("failed_further", harm.failed_further == 0),
                ("lost_pods", harm.lost_pods == 0),
                ("overloaded_nodes", harm.overloaded_nodes == 0),
            ],
        };
        let missed = goals.into_iter().filter(|(_, is_met)| !is_met);
        missed.map(|(name, _)| name).collect()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deaths {
                verdict,
                ready,
                clients,
                ..
            } => {
                write!(
                    formatter,
                    "verdict {}, Ready {}",
                    figure(*verdict, 0),
                    figure(*ready, 0)
                )?;
                clients.iter().try_for_each(|(name, tally)| {
                    let (failed, last) = (tally.failed.len(), figure(tally.failed.last().copied(), 0));
                    write!(
                        formatter,
                        "; {name}: {failed} of {} failed (last {last})",
                        tally.sent
                    )
                })
            }
            Self::Partition(_, harm) => {
                let counts = harm.counts().map(|(name, count)| format!("{name} {count}"));
                formatter.write_str(&counts.join(", "))
            }
        }
    }
}

/// When each of so many Deployments had had a ready pod on a node that is no victim, in ms from the cut.
pub(super) fn each_served(changes: &[Change], apps: usize, victims: &[String], cut: Moment) -> Option<f64> {
    let first = |app| {
        let prefix = format!("web-{app}-");
        let mut own = pods(changes).filter(|(_, pod)| pod.name.starts_with(&prefix));
        own.find(|(_, pod)| pod.ready && is_elsewhere(pod, victims))
    };
    (0..apps).try_fold(0.0, |last: f64, app| Some(last.max(first(app)?.0.ms_since(cut))))
}

pub(super) fn tainted_nodes(changes: &[Change], since: Moment) -> usize {
    let late = changes.iter().filter(|change| change.at.ms_since(since) >= 0.0);
    let names = late.filter_map(|change| match &change.object {
        ObjectState::Node { name, taints, .. } => (taints
            .iter()
            .any(|key| key == DEAD_TAINT || key == DEGRADED_TAINT))
        .then_some(name),
        ObjectState::Slice { .. } | ObjectState::Pod(_) => None,
    });
    BTreeSet::from_iter(names).len()
}

/// The most pods that a node had at once, and the number of nodes that had more than twice as many as before.
pub(super) fn load(changes: &[Change], began: Moment) -> (usize, usize) {
    // For each node: its pods, their number when the fault began, and their highest number.
    let mut nodes = BTreeMap::<_, (BTreeSet<&String>, usize, usize)>::new();
    for (at, pod) in pods(changes) {
        let Some(node) = &pod.node else { continue };
        let (present, before, most) = nodes.entry(node).or_default();
        if pod.leaving {
            present.remove(&pod.uid);
        } else {
            present.insert(&pod.uid);
        }
        if at.ms_since(began) < 0.0 {
            (*before, *most) = (present.len(), 0);
        }
        *most = present.len().max(*most);
    }
    let most = nodes.values().map(|(_, _, most)| *most).max();
    let overloaded = nodes.values().filter(|(_, before, most)| *most > 2 * before);
    (most.unwrap_or_default(), overloaded.count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::PodState;

    fn moment(ms: u64) -> Moment {
        Moment {
            monotonic_ns: ms * 1_000_000,
            ..Moment::now()
        }
    }

    fn pod((ms, name, node, ready): (u64, &str, &str, bool)) -> Change {
        Change {
            at: moment(ms),
            object: ObjectState::Pod(PodState {
                uid: name.to_owned(),
                name: name.to_owned(),
                node: Some(node.to_owned()),
                ready,
                leaving: false,
            }),
        }
    }

    #[test]
    fn workload_is_served_by_its_first_ready_pod_elsewhere_and_a_node_may_double_its_pods() {
        let changes = [
            (1, "web-0-a", "victim", true),
            (1, "web-1-a", "healthy", true),
            (20, "web-0-b", "healthy", false),
            (30, "web-0-b", "healthy", true),
            (40, "web-0-c", "healthy", true),
        ]
        .map(pod);
        let served = |apps| each_served(&changes, apps, &["victim".to_owned()], moment(10));
        assert_eq!([served(2), served(3)], [Some(20.0), None]);
        let [doubled @ .., _] = &changes;
        assert_eq!(load(doubled, moment(10)), (2, 0));
        assert_eq!(load(&changes, moment(10)), (3, 1));
    }

    #[test]
    fn each_scene_has_its_own_goals() {
        let deaths = |ready, last_failed, is_most| {
            let tally = Tally {
                failed: vec![last_failed],
                ..Tally::default()
            };
            let findings = Findings::Deaths {
                verdict: None,
                ready,
                is_most,
                false_verdicts: 0,
                clients: vec![(String::new(), tally)],
            };
            findings.misses().join(" ")
        };
        assert_eq!(deaths(Some(5_000.0), 1_999.0, false), "");
        assert_eq!(deaths(Some(5_001.0), 2_001.0, false), "ready last_failed");
        assert_eq!(deaths(None, 4_000.0, true), "ready");
        let partition = |outage| {
            let harm = Harm {
                pod_writes: 1,
                taints: 1,
                failed: 9,
                lost_pods: 1,
                ..Harm::default()
            };
            Findings::Partition(outage, harm).misses().join(" ")
        };
        assert_eq!(partition(Outage::Split), "pod_writes taints lost_pods");
        assert_eq!(partition(Outage::FrozenSplit), "pod_writes lost_pods");
        assert_eq!(partition(Outage::ControlPlaneCutOff), "lost_pods");
    }
}
