//! The gaps of a seed, and what users do meanwhile. This module does no IO.

use std::iter::repeat_with;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde::Serialize;

use crate::topology::Host;

/// The number of nodes. The first three have the stewards.
pub(super) const NODES: u8 = 4;
/// They take turns. A steward on the victim misses the gap, so one victim has a steward and the other has none.
pub(super) const VICTIMS: [Host; 2] = [VICTIM_WITHOUT_STEWARD, Host(3)];
pub(super) const VICTIM_WITHOUT_STEWARD: Host = Host(NODES);
/// After a second gap of at most this length and its rest, the replacement of the slow pod is still starting.
const BRIEF_GAP: Duration = Duration::from_secs(6);
/// Each seed begins with series of these gaps in seconds and this work, so that a run of five gaps meets each rule.
const OPENING: [(&[u64], Work); 3] = [
    (&[6, 4, 4], Work::LateRollout),
    (&[4], Work::EmergencyStop),
    (&[4], Work::StuckRollout),
];

/// Gaps of one node in quick succession. Its second gap with handovers makes it a node that flaps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Series {
    pub(super) victim: Host,
    pub(super) gaps: Vec<Duration>,
    /// It comes with the last gap.
    pub(super) work: Work,
}

/// What users do to their workloads. Unless it says otherwise, that happens in the gap, after the handovers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Work {
    Nothing,
    /// Each workload with a Service gets a new version.
    Rollout,
    /// The same, just after the return.
    LateRollout,
    /// The pods of the new version never become Ready.
    StuckRollout,
    /// The Deployment with several pods shrinks to one, and the worker to none.
    ScaleDown,
    /// The pause switch goes on. After the return, a rollout follows, and the worker shrinks to none.
    EmergencyStop,
}

impl Work {
    const ALL: [Self; 6] = [
        Self::Nothing,
        Self::Rollout,
        Self::LateRollout,
        Self::StuckRollout,
        Self::ScaleDown,
        Self::EmergencyStop,
    ];

    /// Whether Kubernetes itself then ends pods that serve.
    pub(super) const fn ends_pods(self) -> bool {
        !matches!(self, Self::Nothing | Self::StuckRollout)
    }
}

/// Returns series with this number of gaps in all. After the opening, each kind of work comes once before any comes again.
pub(super) fn series(seed: u64, mut gaps: usize) -> Vec<Series> {
    let mut dice = SmallRng::seed_from_u64(seed);
    let drawn = repeat_with(|| {
        let mut works = Work::ALL;
        works.shuffle(&mut dice);
        works.map(|work| (draw_gaps(&mut dice), work))
    });
    let opening = OPENING.map(|(gaps, work)| (gaps.iter().copied().map(Duration::from_secs).collect(), work));
    let all = opening.into_iter().chain(drawn.flatten());
    all.zip(VICTIMS.into_iter().cycle())
        .map_while(|((mut lengths, work), victim)| {
            lengths.truncate(gaps);
            gaps -= lengths.len();
            (!lengths.is_empty()).then_some(Series {
                victim,
                gaps: lengths,
                work,
            })
        })
        .collect()
}

/// The second gap moves the quick pods away for good. A third one therefore comes only while the slow pod is still there, and no fourth.
fn draw_gaps(dice: &mut SmallRng) -> Vec<Duration> {
    let count = dice.random_range(1..=3);
    let mut gaps = Vec::from_iter(repeat_with(|| draw_length(dice)).take(count));
    if gaps.get(1).is_some_and(|second| *second > BRIEF_GAP) {
        gaps.truncate(2);
    }
    gaps
}

/// Most gaps are short, because the races are there, and because long ones take time.
fn draw_length(dice: &mut SmallRng) -> Duration {
    let range = if dice.random_ratio(1, 6) {
        8_000..=35_000
    } else {
        2_000..=8_000
    };
    Duration::from_millis(dice.random_range(range))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_fixes_the_wanted_number_of_gaps_with_each_kind_of_work() {
        assert_eq!(series(1, 40), series(1, 40));
        assert_ne!(series(1, 40), series(2, 40));
        for seed in 0..100 {
            let all = series(seed, 40);
            let gaps = Vec::from_iter(all.iter().flat_map(|series| &series.gaps));
            assert_eq!(gaps.len(), 40);
            assert!(gaps.iter().all(|gap| (2_000..=35_000).contains(&gap.as_millis())));
            for work in Work::ALL {
                assert!(all.iter().any(|series| series.work == work), "{seed}: {work:?}");
            }
        }
    }
}
