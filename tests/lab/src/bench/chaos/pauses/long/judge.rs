//! Judges a series by what the API and the clients have shown, and by nothing that the stewards say. This module does no IO.

mod calls;
mod findings;
mod pods;
#[cfg(test)]
mod tests;
mod timeline;

use std::time::Duration;

pub(super) use self::findings::{Findings, Kind, conclude};
use self::findings::{Situation, Violation};
use super::history::{History, Time, World};
use super::schedule::Work;
use crate::bench::chaos::pauses::judge::Journal;

/// So long after a return, each workload must be in order.
pub(super) const DEADLINE: Duration = Duration::from_secs(3);

/// A series, and all that was seen meanwhile.
#[derive(Debug)]
pub(super) struct Played {
    pub(super) victim: String,
    pub(super) gaps: Vec<PlayedGap>,
    pub(super) history: History,
    /// The calls of one caller for each Service.
    pub(super) callers: Vec<Journal>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct PlayedGap {
    pub(super) work: Work,
    pub(super) began: Time,
    pub(super) returned: Time,
    /// The end of the rest after it.
    pub(super) watched_until: Time,
}

/// One gap of a series, with the rest after it.
#[derive(Debug, Clone, Copy)]
struct Case<'a> {
    played: &'a Played,
    gap: PlayedGap,
    /// Whether an earlier gap of the series had handovers.
    flaps: bool,
}

/// What a rule has counted for one workload, and a sentence about it.
#[derive(Debug)]
struct Count {
    number: usize,
    evidence: String,
}

/// Returns the findings of each gap.
pub(super) fn judge(played: &Played) -> Vec<Findings> {
    let mut flaps = false;
    let judge_gap = |&gap| {
        let findings = Case { played, gap, flaps }.findings();
        flaps |= findings.handed_over > 0;
        findings
    };
    played.gaps.iter().map(judge_gap).collect()
}

impl<'a> Case<'a> {
    fn findings(self) -> Findings {
        let (handed_over, before) = (self.handed_over(), self.played.history.at(self.gap.began));
        let is_new = |name: &&&str| before.pods.get(**name).is_none_or(|pod| !pod.is_handed_over);
        let mut findings = Findings {
            victim: self.played.victim.clone(),
            length_ms: (self.gap.returned - self.gap.began).as_millis(),
            work: self.gap.work,
            situation: match (self.gap.work, self.flaps) {
                (Work::EmergencyStop, _) => Situation::PauseSwitch,
                (_, true) => Situation::Flapping,
                (_, false) => Situation::SinglePause,
            },
            handed_over: handed_over.len(),
            handovers: handed_over.iter().filter(is_new).count(),
            settled_ms: self.settled().map(|after| after.as_millis()),
            figures: Default::default(),
            violations: Vec::new(),
            timeline: Vec::new(),
        };
        for kind in Kind::ALL {
            for Count { number, evidence } in self.count(kind) {
                findings.add(kind, number);
                if number > kind.goal() {
                    findings.violations.push(Violation { kind, evidence });
                }
            }
        }
        if !findings.violations.is_empty() {
            findings.timeline = self.timeline();
        }
        findings
    }

    fn count(self, kind: Kind) -> Vec<Count> {
        match kind {
            Kind::SurplusPods => self.surplus_pods(),
            Kind::OldAnswers => self.old_answers(),
            Kind::ClientChanges => self.client_changes(),
            Kind::FailedConnections => self.failed_connections(),
            Kind::OldPodsLost => self.old_pods_lost(),
            Kind::StartsOver => self.starts_over(),
            Kind::AutoscalerSteps => self.autoscaler_steps(),
        }
    }

    /// The worlds from the start of the gap to the end of the rest.
    fn worlds(self) -> impl Iterator<Item = (Time, &'a World)> {
        self.played
            .history
            .between(self.gap.began, self.gap.watched_until)
    }

    /// A time in words, such as `+1.5 s`. It counts from the return.
    fn when(self, time: Time) -> String {
        format!("{:+.2} s", time.as_secs_f64() - self.gap.returned.as_secs_f64())
    }
}
