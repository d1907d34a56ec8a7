//! The rules about what clients see.

use std::time::Duration;

use super::{Case, Count, DEADLINE};
use crate::bench::chaos::pauses::judge::Call;
use crate::bench::chaos::pauses::long::history::{Time, time};
use crate::bench::chaos::pauses::long::workloads::{FIRST_VERSION, Workload};

/// The EndpointSlice controller and kube-proxy can each take a second to pass a Ready pod on.
const PROXY_DELAY: Duration = Duration::from_secs(2);

impl<'a> Case<'a> {
    pub(super) fn old_answers(self) -> Vec<Count> {
        let count = |workload: Workload| {
            let (ended, _) = self.worlds().find(|(_, world)| world.has_rolled_out(workload))?;
            let due = ended.max(self.gap.returned) + DEADLINE;
            let old = Vec::from_iter(self.first_version(workload).filter(|(at, _)| *at >= due));
            let (last, pod) = old.last()?;
            Some(Count {
                number: old.len(),
                evidence: format!(
                    "{pod} answered until {}, {} times too late; its rollout had ended at {}",
                    self.when(*last),
                    old.len(),
                    self.when(ended)
                ),
            })
        };
        Workload::SERVING.into_iter().filter_map(count).collect()
    }

    /// Only the first version counts, because Kubernetes itself lets two versions alternate in a rollout.
    pub(super) fn client_changes(self) -> Vec<Count> {
        let count = |workload: Workload| {
            let earlier = self
                .all_calls(workload)
                .take_while(|call| time(call.began) < self.gap.began);
            let before = earlier.filter_map(first_version).last();
            let mut answers = Vec::from_iter(before.into_iter().chain(self.first_version(workload)));
            answers.dedup_by_key(|(_, pod)| *pod);
            let changes = answers.get(1..)?;
            Some(Count {
                number: changes.len(),
                evidence: format!(
                    "the client of {} changed its pod {} times, from {} to {}",
                    workload.name(),
                    changes.len(),
                    self.when(changes.first()?.0),
                    self.when(changes.last()?.0)
                ),
            })
        };
        [Workload::Single, Workload::Slow]
            .into_iter()
            .filter_map(count)
            .collect()
    }

    /// Counts the failed calls that began after the return. Two kinds belong to the gap itself: those that began before kube-proxy
    /// had to know a pod again, and until the deadline, those of a client that has had no answer since the gap.
    pub(super) fn failed_connections(self) -> Vec<Count> {
        let count = |workload: Workload| {
            let known = self.has_pod_again(workload) + PROXY_DELAY;
            let calls = Vec::from_iter(self.calls(workload));
            let (earlier, later) =
                calls.split_at(calls.partition_point(|call| time(call.began) < self.gap.returned));
            let was_failing = earlier.last().is_some_and(|call| call.outcome.is_err());
            let later = later.iter().skip_while(|call| {
                was_failing && call.outcome.is_err() && time(call.began) < self.gap.returned + DEADLINE
            });
            // The next gap may have caught the last call.
            let later = later.filter(|call| time(call.ended) <= self.gap.watched_until);
            let failed = later.filter_map(|call| Some((time(call.began), call.outcome.as_ref().err()?)));
            let failed = Vec::from_iter(failed.filter(|(at, _)| *at >= known));
            let ((first, error), (last, _)) = (failed.first()?, failed.last()?);
            Some(Count {
                number: failed.len(),
                evidence: format!(
                    "{} calls of {} failed from {} to {}: {error}",
                    failed.len(),
                    workload.name(),
                    self.when(*first),
                    self.when(*last)
                ),
            })
        };
        Workload::SERVING.into_iter().filter_map(count).collect()
    }

    /// When the workload first had a Ready pod on another node, or else the return.
    fn has_pod_again(self, workload: Workload) -> Time {
        let elsewhere = self.worlds().find(|(_, world)| {
            let mut pods = world.pods.values();
            pods.any(|pod| pod.workload == workload && pod.is_ready && !pod.is_on(&self.played.victim))
        });
        elsewhere.map_or(Time::MAX, |(at, _)| at).min(self.gap.returned)
    }

    fn first_version(self, workload: Workload) -> impl Iterator<Item = (Time, &'a str)> {
        self.calls(workload).filter_map(first_version)
    }

    /// The calls that began in the gap or in the rest after it.
    pub(super) fn calls(self, workload: Workload) -> impl Iterator<Item = &'a Call> {
        let window = self.gap.began..self.gap.watched_until;
        self.all_calls(workload)
            .filter(move |call| window.contains(&time(call.began)))
    }

    fn all_calls(self, workload: Workload) -> impl Iterator<Item = &'a Call> {
        let journals = self.played.callers.iter();
        journals
            .filter(move |journal| journal.neighbour == workload.name())
            .flat_map(|journal| &journal.calls)
    }
}

/// The start of a call and its pod, if the first version has answered it.
fn first_version(call: &Call) -> Option<(Time, &str)> {
    let (pod, version) = call.outcome.as_ref().ok()?.split_once(' ')?;
    (version == FIRST_VERSION).then_some((time(call.began), pod))
}
