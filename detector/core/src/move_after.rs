//! How long a node may be silent before its pods move.
//!
//! Machines pause in different ways, and one value for the cluster would let the worst of them slow each failover. Unless the
//! option `move-after` is set, each node therefore has the longest of a second, a [floor](Floor) for its kind of machine, and
//! twice the longest [pause](Pauses) that it has survived. Both only lengthen the wait, so neither can cause a move.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The time of a node about which nothing is known.
pub const SHORTEST: Duration = Duration::from_secs(1);

/// The longest time that a node gets by itself. Kubernetes notices a death soon afterwards.
pub const LONGEST: Duration = Duration::from_secs(40);

/// Key of the [`Pauses`] in the ConfigMap [`crate::names::SILENCES`].
pub const KEY: &str = "pauses.json";

/// A pause counts for this time, so that a weekly backup is still known when it comes again.
const MEMORY_MS: u64 = 8 * 24 * 3_600_000;

/// Two stewards mean the same pause if its start differs by at most this time.
const SAME_PAUSE_MS: u64 = 1_000;

/// Limit for the text. Beside the history of silences, it must fit into one ConfigMap.
const MAX_BYTES: usize = 800_000;

/// Most bytes of a pause in the text, without the name of its node.
const PAUSE_BYTES: usize = 80;

/// A kind of machine that is known to pause, in the order of their times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Floor {
    /// The consolidation of a snapshot stuns a VM for some seconds.
    Vmware,
    /// A process carries the node's packets, as with Tailscale, and they stop while it restarts.
    Tun,
    /// The maintenance of a host freezes its VMs. Azure runs on Hyper-V.
    HyperV,
    /// AKS has announced such a freeze, which can last 30 s.
    Freeze,
}

impl Floor {
    /// Those that an agent can find, each with its value of the annotation [`crate::names::MACHINE`].
    const WORDS: [(Self, &str); 3] = [
        (Self::Vmware, "vmware"),
        (Self::Tun, "tun"),
        (Self::HyperV, "hyper-v"),
    ];

    /// Reads the annotation.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = Self::WORDS.into_iter();
        words.find_map(|(floor, word)| (word == text).then_some(floor))
    }

    /// Its value of the annotation.
    #[must_use]
    pub fn word(self) -> Option<&'static str> {
        let mut words = Self::WORDS.into_iter();
        words.find_map(|(floor, word)| (floor == self).then_some(word))
    }

    const fn move_after(self) -> MoveAfter {
        let (ms, reason) = match self {
            Self::Vmware => (8_000, Reason::Vmware),
            Self::Tun => (10_000, Reason::Tun),
            Self::HyperV => (20_000, Reason::HyperV),
            Self::Freeze => (40_000, Reason::Freeze),
        };
        MoveAfter { ms, reason }
    }
}

/// Why a node has its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// Nothing asks for more than [`SHORTEST`].
    Default,
    /// The option is set.
    Option,
    /// [`Floor::Vmware`].
    Vmware,
    /// [`Floor::Tun`].
    Tun,
    /// [`Floor::HyperV`].
    HyperV,
    /// [`Floor::Freeze`].
    Freeze,
    /// The node has survived a pause.
    Pause,
    /// A reason of a later version.
    #[serde(other)]
    Unknown,
}

/// The time of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveAfter {
    /// The silence after which its pods are given up, in ms.
    pub ms: u64,
    /// Why it is that long.
    pub reason: Reason,
}

impl MoveAfter {
    /// The time of the node with this name and floor, if the option has this value.
    #[must_use]
    pub fn of(option: Option<Duration>, node: &str, floor: Option<Floor>, pauses: &Pauses) -> Self {
        let new = |time: Duration, reason| Self {
            ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            reason,
        };
        if let Some(time) = option {
            return new(time, Reason::Option);
        }
        let learned = new(pauses.longest(node).saturating_mul(2).min(LONGEST), Reason::Pause);
        let times = [learned].into_iter().chain(floor.map(Floor::move_after));
        times.fold(new(SHORTEST, Reason::Default), |longest, next| {
            std::cmp::max_by_key(next, longest, |time| time.ms)
        })
    }

    /// The silence after which the node's pods are given up.
    #[must_use]
    pub const fn time(self) -> Duration {
        Duration::from_millis(self.ms)
    }

    /// Whether this node has another time than a new one of an unknown kind.
    #[must_use]
    pub const fn is_own(&self) -> bool {
        !matches!(self.reason, Reason::Default | Reason::Option)
    }
}

impl fmt::Display for MoveAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self.reason {
            Reason::Default => "no longer pause of it is known",
            Reason::Option => "the option move-after is set",
            Reason::Vmware => "it runs on VMware",
            Reason::Tun => "its address is on a tun device",
            Reason::HyperV => "it runs on Azure or Hyper-V",
            Reason::Freeze => "Azure has announced a freeze",
            Reason::Pause => "it has survived a pause in the last eight days",
            Reason::Unknown => "a newer steward has chosen that",
        };
        let seconds = (self.ms as f64 / 100.0).round() / 10.0;
        write!(f, "{seconds} s, because {why}")
    }
}

/// A silence that a node has survived in one boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Its start, in ms since the epoch.
    pub began_ms: u64,
    /// Its length.
    pub length_ms: u64,
}

impl Pause {
    /// Whether it can change the time of a node.
    #[must_use]
    pub fn matters(self) -> bool {
        Duration::from_millis(self.length_ms) > SHORTEST / 2
    }

    /// Whether `other` is needless beside this one, as it is neither longer nor remembered for longer.
    const fn covers(self, other: Self) -> bool {
        self.length_ms >= other.length_ms && self.began_ms.saturating_add(SAME_PAUSE_MS) >= other.began_ms
    }
}

/// The pauses of the last eight days, by the name of the Node. Stewards remove the older ones, so a reader needs no clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Pauses(BTreeMap<String, Vec<Pause>>);

impl Pauses {
    /// Reads the data of the ConfigMap.
    ///
    /// # Errors
    /// The text is damaged.
    pub fn decode(data: &BTreeMap<String, String>) -> serde_json::Result<Self> {
        data.get(KEY)
            .map_or_else(|| Ok(Self::default()), |text| serde_json::from_str(text))
    }

    /// The text below [`KEY`].
    #[must_use]
    pub fn encode(&self) -> String {
        // Plain data always serializes.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The longest pause of a node.
    #[must_use]
    pub fn longest(&self, node: &str) -> Duration {
        let lengths = self
            .0
            .get(node)
            .into_iter()
            .flatten()
            .map(|pause| pause.length_ms);
        Duration::from_millis(lengths.max().unwrap_or_default())
    }

    /// Adds a pause, unless it changes nothing.
    pub fn add(&mut self, node: &str, pause: Pause) {
        let pauses = self.0.entry(node.to_owned()).or_default();
        if pause.matters() && !pauses.iter().any(|known| known.covers(pause)) {
            pauses.retain(|known| !pause.covers(*known));
            pauses.push(pause);
        }
    }

    /// Removes the pauses of a node.
    pub fn forget(&mut self, node: &str) {
        self.0.remove(node);
    }

    /// Removes the pauses that are too old, and the shortest ones if there is no room for all.
    #[must_use]
    pub fn pruned(self, now_ms: u64) -> Self {
        let mut all = Vec::new();
        for (node, pauses) in &self.0 {
            // One from the far future would stay for ever.
            let recent = pauses
                .iter()
                .filter(|pause| pause.began_ms.abs_diff(now_ms) < MEMORY_MS);
            all.extend(recent.map(|pause| (node, *pause)));
        }
        all.sort_by_key(|(_, pause)| Reverse(pause.length_ms));
        let (mut kept, mut bytes) = (Self::default(), 0);
        for (node, pause) in all {
            bytes += PAUSE_BYTES + node.len();
            if bytes <= MAX_BYTES {
                kept.0.entry(node.clone()).or_default().push(pause);
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    fn pauses(seen: &[(u64, u64)]) -> Pauses {
        let mut pauses = Pauses::default();
        for &(began_ms, length_ms) in seen {
            pauses.add("a", Pause { began_ms, length_ms });
        }
        pauses
    }

    #[test]
    fn node_has_the_longest_of_a_second_its_floor_and_twice_its_pause() {
        for (floor, pause_ms, expected) in [
            (None, 0, (1_000, Reason::Default)),
            (None, 500, (1_000, Reason::Default)),
            (None, 3_000, (6_000, Reason::Pause)),
            (None, 19_000, (38_000, Reason::Pause)),
            (None, u64::MAX, (40_000, Reason::Pause)),
            (Some(Floor::Vmware), 3_000, (8_000, Reason::Vmware)),
            (Some(Floor::Vmware), 6_000, (12_000, Reason::Pause)),
            (Some(Floor::Tun), 0, (10_000, Reason::Tun)),
            (Some(Floor::HyperV), 0, (20_000, Reason::HyperV)),
            (Some(Floor::Freeze), 0, (40_000, Reason::Freeze)),
        ] {
            let pauses = pauses(&[(1, pause_ms)]);
            let time = MoveAfter::of(None, "a", floor, &pauses);
            assert_eq!((time.ms, time.reason), expected, "{floor:?} {pause_ms}");
            assert_eq!(MoveAfter::of(None, "b", None, &pauses).time(), SHORTEST);
            let explicit = MoveAfter::of(Some(Duration::ZERO), "a", floor, &pauses);
            assert_eq!((explicit.ms, explicit.reason), (0, Reason::Option));
        }
    }

    #[test]
    fn each_pause_counts_for_eight_days() {
        let seen = pauses(&[(DAY_MS, 9_000), (2 * DAY_MS, 2_000), (3 * DAY_MS, 4_000)]);
        let longest = |now_ms| seen.clone().pruned(now_ms).longest("a").as_secs();
        let days = [9 * DAY_MS - 1, 9 * DAY_MS, 11 * DAY_MS - 1, 11 * DAY_MS];
        assert_eq!(days.map(longest), [9, 4, 4, 0]);
        assert_eq!(seen.pruned(11 * DAY_MS).encode(), "{}");
    }

    #[test]
    fn same_pause_from_another_steward_changes_nothing() {
        assert_eq!(
            pauses(&[(5_000, 3_000), (5_020, 2_990)]),
            pauses(&[(5_000, 3_000)])
        );
        assert_eq!(
            pauses(&[(5_020, 2_990), (5_000, 3_000)]),
            pauses(&[(5_000, 3_000)])
        );
    }

    #[test]
    fn text_has_room_for_5000_nodes_and_then_loses_the_shortest_pauses() {
        for (name_length, is_whole) in [(63, true), (253, false)] {
            let name = |node: u64| format!("{node:0name_length$}");
            let mut all = Pauses::default();
            for node in 0..5_000 {
                let (began_ms, length_ms) = (u64::MAX, u64::MAX - node);
                all.add(&name(node), Pause { began_ms, length_ms });
            }
            let kept = all.pruned(u64::MAX);
            assert!(kept.encode().len() <= MAX_BYTES);
            assert!(!kept.longest(&name(0)).is_zero());
            assert_eq!(!kept.longest(&name(4_999)).is_zero(), is_whole);
        }
    }
}
