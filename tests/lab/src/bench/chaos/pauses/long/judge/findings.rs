//! The figures of a gap, their goals, and the result of a run.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, ensure};
use serde::Serialize;

use crate::bench::chaos::pauses::long::schedule::Work;

/// A figure with a goal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in super::super) enum Kind {
    /// Pods that their ReplicaSet does not want, after the deadline.
    SurplusPods,
    /// Answers of the first version, after the deadline of both the return and the rollout.
    OldAnswers,
    /// How often the clients of a single pod went to another one.
    ClientChanges,
    /// New connections that failed after the return, and not because of the gap itself.
    FailedConnections,
    /// Handed-over pods that did not survive a single pause.
    OldPodsLost,
    /// Slow replacements that were deleted although the node flaps.
    StartsOver,
    /// How often the autoscaler has added pods.
    AutoscalerSteps,
}

impl Kind {
    pub(in super::super) const ALL: [Self; 7] = [
        Self::SurplusPods,
        Self::OldAnswers,
        Self::ClientChanges,
        Self::FailedConnections,
        Self::OldPodsLost,
        Self::StartsOver,
        Self::AutoscalerSteps,
    ];

    /// The highest number that one gap may have.
    pub(super) const fn goal(self) -> usize {
        match self {
            // To the replacement, and back.
            Self::ClientChanges => 2,
            // One decision can fall between the return and its deadline.
            Self::AutoscalerSteps => 1,
            Self::SurplusPods
            | Self::OldAnswers
            | Self::FailedConnections
            | Self::OldPodsLost
            | Self::StartsOver => 0,
        }
    }
}

/// The circumstances of a return.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in super::super) enum Situation {
    SinglePause,
    Flapping,
    /// The pause switch is on, after either of the others.
    PauseSwitch,
}

/// A figure that has missed its goal.
#[derive(Debug, Serialize)]
pub(in super::super) struct Violation {
    pub(super) kind: Kind,
    pub(super) evidence: String,
}

/// All that the judge says about one gap.
#[derive(Debug, Serialize)]
pub(in super::super) struct Findings {
    pub(super) victim: String,
    pub(in super::super) length_ms: u128,
    pub(super) work: Work,
    pub(in super::super) situation: Situation,
    /// The pods that were outside their ReplicaSet, also since an earlier gap.
    pub(in super::super) handed_over: usize,
    /// Those that this gap has handed over.
    pub(in super::super) handovers: usize,
    /// The time from the return until the surplus had gone. None: it outlasted the rest.
    pub(in super::super) settled_ms: Option<u128>,
    pub(super) figures: BTreeMap<Kind, usize>,
    pub(in super::super) violations: Vec<Violation>,
    /// What happened, if there is a violation.
    pub(in super::super) timeline: Vec<String>,
}

impl Findings {
    pub(in super::super) fn figure(&self, kind: Kind) -> usize {
        self.figures.get(&kind).copied().unwrap_or_default()
    }

    /// Adds the number of one workload. Each client has its own goal for changes, so that figure is the highest one.
    pub(super) fn add(&mut self, kind: Kind, number: usize) {
        let figure = self.figures.entry(kind).or_default();
        *figure = if kind == Kind::ClientChanges {
            number.max(*figure)
        } else {
            number + *figure
        };
    }
}

/// Fails if a goal was missed, or if too few gaps have moved pods to tell.
pub(in super::super) fn conclude(all: &[Findings]) -> Result<()> {
    let mut missed = BTreeMap::<_, usize>::new();
    for findings in all {
        for kind in Kind::ALL {
            if findings.violations.iter().any(|violation| violation.kind == kind) {
                *missed.entry((kind, findings.situation)).or_default() += 1;
            }
        }
    }
    let lines = missed
        .iter()
        .map(|((kind, situation), gaps)| format!("\n- {kind}, {situation}: {gaps}"));
    ensure!(
        missed.is_empty(),
        "so many gaps have missed these goals:{}",
        String::from_iter(lines)
    );
    let moving = all.iter().filter(|findings| findings.handed_over > 0).count();
    ensure!(
        moving * 4 >= all.len() * 3,
        "only {moving} of {} gaps had handed-over pods, and three quarters must",
        all.len()
    );
    Ok(())
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl fmt::Display for Situation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.kind, self.evidence)
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} for {} ms, {}, work {:?}, {} handovers, ",
            self.victim, self.length_ms, self.situation, self.work, self.handovers
        )?;
        match self.settled_ms {
            Some(ms) => write!(formatter, "settled after {ms} ms"),
            None => formatter.write_str("not settled"),
        }
    }
}
