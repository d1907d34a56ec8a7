//! The trace of faults, which follows from a seed. This module does no IO.
//!
//! It has a calm beginning, and then one part for each kind of fault. A part consists of rounds: one or two deaths, and
//! some faults. Faults are far denser than in any real cluster, so that a run of minutes shows differences.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use super::NODES;

/// Length of the calm beginning. It shows the consumption, and the mistakes that the machine itself causes.
pub(super) const CALM: Duration = Duration::from_secs(8);
/// Lengths of the deaths, in ms: about twice the time of the slowest settings. A detector that needs longer has missed the
/// death. They vary, because rounds of one length would start each death at the same phase of a detector's probes.
const DEATH_MS: RangeInclusive<f64> = 480.0..=580.0;
/// Time after each event. Late verdicts still belong to the event.
const GAP: Duration = Duration::from_millis(400);
/// The rounds with loss take these rates in turn, in percent of the packets in each direction.
const LOSS_PERCENT: [u8; 3] = [1, 5, 20];
/// One of so many bursts hits only one link.
const ONE_LINK: usize = 4;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Starved,
    Pause,
    Burst,
    Loss,
}

impl Fault {
    /// The order of the parts. Loss is the last, because detectors remember it.
    pub(super) const ALL: [Self; 4] = [Self::Starved, Self::Pause, Self::Burst, Self::Loss];

    /// Its name in the results.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Starved => "starved",
            Self::Pause => "pause",
            Self::Burst => "burst",
            Self::Loss => "loss",
        }
    }

    /// Describes it for the results.
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Starved => "a node's processes stop for 5 ms to 2 s, and its kernel runs",
            Self::Pause => "a node's processes stop for 5 ms to 2 s, and packets to it wait",
            Self::Burst => {
                "all packets are lost for 5 to 500 ms: of a node, or of one link in every fourth burst"
            }
            Self::Loss => "all links lose 1, 5 or 20 % of the packets in each direction, independently",
        }
    }

    /// Number of its events in a round. Every detector mistakes a long pause or burst for a death, so only many lengths
    /// tell two neighbouring settings apart.
    const fn events(self) -> usize {
        match self {
            Self::Starved | Self::Loss => 3,
            Self::Pause | Self::Burst => 9,
        }
    }

    /// Number of deaths in a round. Pauses need no second one, because many are long enough to show the detection time.
    const fn deaths(self) -> usize {
        match self {
            Self::Starved | Self::Pause => 1,
            Self::Burst | Self::Loss => 2,
        }
    }

    /// The lengths of its events, in ms.
    const fn lengths_ms(self) -> RangeInclusive<f64> {
        match self {
            Self::Starved | Self::Pause => 5.0..=2_000.0,
            Self::Burst => 5.0..=500.0,
            Self::Loss => 300.0..=300.0,
        }
    }
}

/// Something that happens to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    /// Nothing but the loss of the slot.
    Nothing,
    /// Its processes stop, and all its packets are lost. For the others, this is a power cut.
    Death,
    /// Its processes stop.
    Starvation,
    /// Its processes stop, and packets to it wait.
    Pause,
    /// All its packets are lost.
    Burst,
    /// The packets between it and this node are lost.
    LinkBurst(u8),
}

impl Event {
    /// Its name in the results.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Death => "death",
            Self::Starvation => "starvation",
            Self::Pause => "pause",
            Self::Burst => "burst",
            Self::LinkBurst(_) => "link burst",
        }
    }

    /// Whether no packet of the victim reaches anybody. Until such an event ends, no observer can tell it from a death.
    pub(super) const fn is_silence(self) -> bool {
        matches!(self, Self::Death | Self::Pause | Self::Burst)
    }
}

/// An event, and the gap after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot {
    /// `None` is the calm beginning.
    pub(super) part: Option<Fault>,
    pub(super) event: Event,
    pub(super) victim: u8,
    pub(super) length: Duration,
    /// Loss on all links, during the event and the gap.
    pub(super) loss_percent: u8,
}

impl Slot {
    /// Whether it hits this node.
    pub(super) fn hits(&self, node: u8) -> bool {
        node == self.victim || [Event::Nothing, Event::LinkBurst(node)].contains(&self.event)
    }

    /// Whether the other slot differs only in its length and its nodes.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (self.event.word(), self.loss_percent) == (other.event.word(), other.loss_percent)
    }

    /// Its length with the gap.
    pub(super) fn total(&self) -> Duration {
        self.length + GAP
    }
}

/// Generates a trace. The victims take turns, so each has the longest time to recover.
pub(super) fn generate(seed: u64, rounds: u16) -> Vec<Slot> {
    let mut random = SmallRng::seed_from_u64(seed);
    // The number of deaths does not change the faults of a seed.
    let mut random_deaths = SmallRng::seed_from_u64(!seed);
    let mut slots = vec![Slot {
        part: None,
        event: Event::Nothing,
        victim: 1,
        length: CALM,
        loss_percent: 0,
    }];
    let mut victim = 0;
    for fault in Fault::ALL {
        let deaths = lengths(DEATH_MS, usize::from(rounds) * fault.deaths(), &mut random_deaths);
        let lengths = lengths(
            fault.lengths_ms(),
            usize::from(rounds) * fault.events(),
            &mut random,
        );
        let rounds = lengths.chunks(fault.events()).zip(deaths.chunks(fault.deaths()));
        for ((faults, deaths), loss_percent) in rounds.zip(LOSS_PERCENT.into_iter().cycle()) {
            let groups = deaths
                .iter()
                .zip(faults.chunks(fault.events().div_ceil(fault.deaths())));
            let events = groups.flat_map(|((_, death), faults)| {
                let faults = faults.iter().map(|(rank, length)| (Some(*rank), *length));
                std::iter::once((None, *death)).chain(faults)
            });
            for (rank, length) in events {
                victim = victim % NODES + 1;
                let event = match (rank, fault) {
                    (None, _) => Event::Death,
                    (Some(_), Fault::Starved) => Event::Starvation,
                    (Some(_), Fault::Pause) => Event::Pause,
                    (Some(rank), Fault::Burst) if rank.is_multiple_of(ONE_LINK) => {
                        Event::LinkBurst(victim % NODES + 1)
                    }
                    (Some(_), Fault::Burst) => Event::Burst,
                    (Some(_), Fault::Loss) => Event::Nothing,
                };
                slots.push(Slot {
                    part: Some(fault),
                    event,
                    victim,
                    length,
                    loss_percent: if fault == Fault::Loss { loss_percent } else { 0 },
                });
            }
        }
    }
    slots
}

/// Draws log-uniform lengths, and returns them with their ranks, in random order. Each comes from its own stratum, so
/// that a few of them cover the range.
fn lengths(ms: RangeInclusive<f64>, count: usize, random: &mut SmallRng) -> Vec<(usize, Duration)> {
    let (shortest, longest) = ms.into_inner();
    let draw = |rank: usize| {
        let share = (rank as f64 + random.random::<f64>()) / count as f64;
        (
            rank,
            Duration::from_secs_f64(shortest * (longest / shortest).powf(share) / 1e3),
        )
    };
    let mut lengths: Vec<_> = (0..count).map(draw).collect();
    lengths.shuffle(random);
    lengths
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::{Event, Fault, Slot, generate};

    #[test]
    fn seed_decides_the_trace() {
        assert_eq!(generate(1, 9), generate(1, 9));
        assert_ne!(generate(1, 9), generate(2, 9));
    }

    #[test]
    fn each_doubling_of_the_length_has_as_many_pauses() {
        let trace = generate(1, 3);
        for shortest in [5, 10, 20, 40, 80, 160, 320, 640] {
            let pauses = trace.iter().filter(|slot| slot.event == Event::Pause);
            let count = pauses
                .filter(|slot| (shortest..shortest * 2).contains(&slot.length.as_millis()))
                .count();
            assert!((2..=5).contains(&count), "{count} from {shortest} ms");
        }
    }

    #[test]
    fn deaths_happen_at_each_rate_of_loss_and_only_that_part_has_loss() {
        let trace = generate(1, 3);
        let rates = |fault| -> Vec<u8> {
            let deaths = trace.iter().filter(|slot| slot.event == Event::Death);
            let deaths = deaths.filter(|slot| slot.part == Some(fault));
            deaths.map(|slot| slot.loss_percent).collect()
        };
        let expected: [&[u8]; 4] = [&[0; 3], &[0; 3], &[0; 6], &[1, 1, 5, 5, 20, 20]];
        assert_eq!(Fault::ALL.map(rates), expected);
    }

    #[test]
    fn deaths_during_loss_start_in_each_quarter_of_a_probe_interval() {
        let (mut start, mut quarters) = (Duration::ZERO, BTreeSet::new());
        for slot in generate(1, 9) {
            if (slot.part, slot.event) == (Some(Fault::Loss), Event::Death) {
                quarters.insert(start.as_millis() % 20 / 5);
            }
            start += slot.total();
        }
        assert_eq!(quarters.len(), 4);
    }

    #[test]
    fn default_trace_of_five_settings_takes_less_than_17_minutes() {
        let length: Duration = generate(1, 9).iter().map(Slot::total).sum();
        assert!(length < Duration::from_secs(198), "{length:?}");
    }

    #[test]
    fn no_node_is_hit_again_before_all_others() {
        let victims: Vec<u8> = generate(1, 2).iter().skip(1).map(|slot| slot.victim).collect();
        for turn in victims.windows(9) {
            let mut turn = turn.to_vec();
            turn.sort_unstable();
            assert_eq!(turn, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        }
    }
}
