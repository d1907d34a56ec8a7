//! Twenty gaps of 0.3 s in five minutes, while a real Prometheus evaluates the shipped alerts.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::census::{Census, Turnover};
use super::{LIMIT, Scene};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::prometheus::Prometheus;

const GAPS: u32 = 20;
const LENGTH: Duration = Duration::from_millis(300);
/// It also follows the last gap, and is long enough for a scrape and an evaluation.
const PERIOD: Duration = Duration::from_secs(15);

/// What came of all the gaps.
#[derive(Debug)]
pub(crate) struct ManyGaps {
    /// Number of gaps in which the node was declared dead.
    pub(crate) verdicts: usize,
    pub(crate) false_verdicts: usize,
    pub(crate) turnover: Turnover,
    /// The alerts that have fired, of any severity.
    pub(crate) alerts: BTreeSet<String>,
}

impl ManyGaps {
    /// Lets the network lose the scene's victim again and again. No client calls meanwhile.
    pub(crate) fn play(scene: &Scene, lab: &Lab, rules: &Path) -> Result<Self> {
        let census = Census::start(lab, scene.workload.namespace(), &scene.victim_names())?;
        let prometheus = Prometheus::start(lab, rules)?;
        prometheus.await_stewards(LIMIT)?;
        let (began, clock) = (Moment::now(), Instant::now());
        let (mut verdicts, mut false_verdicts) = (0, 0);
        for number in 1..=GAPS {
            let gap = scene.make_gap(lab, LENGTH)?;
            sleep((PERIOD * number).saturating_sub(clock.elapsed()));
            let timeline = gap.reaction(lab)?.timeline;
            verdicts += usize::from(timeline.verdict.is_some());
            false_verdicts += timeline.false_verdicts;
        }
        let (turnover, _) = census.stop(&scene.victim_names(), began)?;
        Ok(Self {
            verdicts,
            false_verdicts,
            turnover,
            alerts: prometheus.all_fired()?,
        })
    }
}
