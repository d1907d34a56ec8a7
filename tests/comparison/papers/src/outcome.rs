//! Wrong verdicts, and what the stewards did to the pods of living hosts.

use std::collections::BTreeSet;
use std::iter::Sum;
use std::ops::Add;

use detector_bench::Report;
use detector_core::verdict::Verdict;
use detector_sim::cluster::Cluster;
use detector_sim::members;
use detector_sim::oracle::Truth;
use serde::{Deserialize, Serialize};

/// `Dead` verdicts of all stewards about living hosts, and the writes that followed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// Verdicts that broke the rule for `Dead`. Each of them is a defect.
    #[serde(rename = "false")]
    pub false_verdicts: usize,
    /// Verdicts that kept the rule. The host was only paused or cut off.
    pub mistaken: usize,
    /// Hosts with at least one of these verdicts.
    pub hosts: usize,
    /// Pods that were marked as not ready. They get no clients until their host is heard again.
    pub pods_marked: usize,
    /// Pods that got a replacement on another host, and kept running.
    pub pods_handed_over: usize,
    /// Pods that were deleted.
    pub pods_evicted: usize,
}

impl Outcome {
    /// The outcome for these hosts. A right `Dead` counts only by its writes.
    #[must_use]
    pub fn of_hosts(cluster: &Cluster, hosts: &BTreeSet<u32>) -> Self {
        let wrong = || {
            let dead = cluster.results().with_verdict(Verdict::Dead);
            dead.filter(|record| hosts.contains(&record.subject) && record.truth != Some(Truth::Right))
        };
        let false_verdicts = wrong()
            .filter(|record| record.truth != Some(Truth::Mistaken))
            .count();
        let writes = || {
            hosts
                .iter()
                .map(|host| cluster.api().node_writes(&members::name(*host)))
        };
        Self {
            false_verdicts,
            mistaken: wrong().count() - false_verdicts,
            hosts: wrong()
                .map(|record| record.subject)
                .collect::<BTreeSet<_>>()
                .len(),
            pods_marked: writes().map(|writes| writes.marked).sum(),
            pods_handed_over: writes().map(|writes| writes.handed_over).sum(),
            pods_evicted: writes().map(|writes| writes.deleted).sum(),
        }
    }

    /// Adds one sample to each of the series `PREFIX/*`.
    pub(crate) fn add_to(self, report: &mut Report, prefix: &str) {
        report.false_verdicts += self.false_verdicts;
        report.count(format!("{prefix}/false"), self.false_verdicts);
        report.count(format!("{prefix}/mistaken"), self.mistaken);
        report.count(format!("{prefix}/pods_handed_over"), self.pods_handed_over);
        report.count(format!("{prefix}/pods_evicted"), self.pods_evicted);
    }
}

impl Add for Outcome {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            false_verdicts: self.false_verdicts + other.false_verdicts,
            mistaken: self.mistaken + other.mistaken,
            hosts: self.hosts + other.hosts,
            pods_marked: self.pods_marked + other.pods_marked,
            pods_handed_over: self.pods_handed_over + other.pods_handed_over,
            pods_evicted: self.pods_evicted + other.pods_evicted,
        }
    }
}

impl Sum for Outcome {
    fn sum<I: Iterator<Item = Self>>(outcomes: I) -> Self {
        outcomes.fold(Self::default(), Add::add)
    }
}
