//! Counts the pods that a fault creates and ends, in all namespaces.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;

use super::LIMIT;
use crate::api::PodState;
use crate::failover::watcher::{Change, ObjectState};
use crate::failover::{Round, Watcher};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::wait::until;

/// The pods that came and went since a fault began.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Turnover {
    /// Number of new pods, whether they ever ran or not.
    pub created: usize,
    /// Number of pods that were deleted or preempted, including new ones.
    pub ended: usize,
    /// Number of those that were there before, on a node without the fault.
    pub bystanders_ended: usize,
}

/// Watches that together see all pods.
pub(super) struct Census<'a> {
    /// It watches the workload.
    pub(super) round: Round<'a>,
    others: Watcher,
}

impl<'a> Census<'a> {
    /// Returns once both watches deliver, because a silent one would count nothing.
    pub(super) fn start(lab: &'a Lab, namespace: &'static str, victims: &[String]) -> Result<Self> {
        let (workload, others) = (
            Watcher::of_all_apps(lab, namespace)?,
            Watcher::of_other_pods(lab, namespace)?,
        );
        for watcher in [&workload, &others] {
            until("the watch sees pods", LIMIT, || {
                Ok(pods(&watcher.changes()).next().is_some())
            })?;
        }
        Ok(Self {
            round: Round::watching(lab, victims, workload),
            others,
        })
    }

    /// Also returns the changes of the workload.
    pub(super) fn stop(self, victims: &[String], began: Moment) -> Result<(Turnover, Vec<Change>)> {
        let (workload, mut all) = (self.round.stop()?, self.others.stop()?);
        all.extend_from_slice(&workload);
        Ok((Turnover::of(&all, victims, began), workload))
    }
}

impl Turnover {
    fn of(changes: &[Change], victims: &[String], began: Moment) -> Self {
        let (early, late): (Vec<_>, Vec<_>) = pods(changes).partition(|(at, _)| at.ms_since(began) < 0.0);
        let before = BTreeMap::from_iter(early.iter().map(|(_, pod)| (&pod.uid, *pod)));
        let (mut created, mut ended) = (BTreeSet::new(), BTreeSet::new());
        for (_, pod) in late {
            let old = before.get(&pod.uid);
            if old.is_none() {
                created.insert(&pod.uid);
            }
            if pod.leaving && old.is_none_or(|old| !old.leaving) {
                ended.insert(&pod.uid);
            }
        }
        let lost = ended.iter().filter_map(|uid| before.get(uid));
        Self {
            created: created.len(),
            ended: ended.len(),
            bystanders_ended: lost.filter(|pod| is_elsewhere(pod, victims)).count(),
        }
    }
}

/// The number of pods that are Ready on other nodes after these changes.
pub(super) fn ready_elsewhere(changes: &[Change], victims: &[String]) -> usize {
    let latest = BTreeMap::from_iter(pods(changes).map(|(_, pod)| (&pod.uid, pod)));
    let ready = latest.values().filter(|pod| pod.ready && !pod.leaving);
    ready.filter(|pod| is_elsewhere(pod, victims)).count()
}

pub(super) fn is_elsewhere(pod: &PodState, victims: &[String]) -> bool {
    pod.node.as_ref().is_some_and(|node| !victims.contains(node))
}

pub(super) fn pods(changes: &[Change]) -> impl Iterator<Item = (Moment, &PodState)> {
    changes.iter().filter_map(|change| match &change.object {
        ObjectState::Pod(pod) => Some((change.at, pod)),
        ObjectState::Node { .. } | ObjectState::Slice { .. } => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_counts_once_even_if_it_is_gone_again_and_not_if_it_was_leaving_before() {
        let moment = |monotonic_ns| Moment {
            monotonic_ns,
            ..Moment::now()
        };
        let changes = [
            (1, "own", "victim", false),
            (1, "batch", "healthy", false),
            (1, "stays", "healthy", false),
            (1, "earlier", "healthy", true),
            (3, "earlier", "healthy", true),
            (3, "stays", "healthy", false),
            (3, "replacement", "healthy", false),
            (4, "batch", "healthy", true),
            (5, "batch", "healthy", true),
            (6, "replacement", "healthy", true),
            (7, "own", "victim", true),
        ]
        .map(|(at, uid, node, leaving)| Change {
            at: moment(at),
            object: ObjectState::Pod(PodState {
                uid: uid.to_owned(),
                node: Some(node.to_owned()),
                ready: true,
                leaving,
                ..PodState::default()
            }),
        });
        let victims = ["victim".to_owned()];
        let expected = Turnover {
            created: 1,
            ended: 3,
            bystanders_ended: 1,
        };
        assert_eq!(Turnover::of(&changes, &victims, moment(2)), expected);
        assert_eq!(ready_elsewhere(&changes, &victims), 1);
    }
}
