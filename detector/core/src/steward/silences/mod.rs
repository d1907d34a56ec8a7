//! Which window is safe in this cluster? Stewards keep a histogram of the silences from which hosts came back.
//!
//! ```text
//!  judge of each steward ─▶ recorder ─▶ history (one ConfigMap) ─▶ advice, metric
//!                                    └▶ pauses (the same one)   ─▶ move-after
//! ```
//!
//! Every steward adds what it has seen, because none sees the silences of its own host, or any while it is paused. The
//! history recognises a silence that another steward has added.

mod advice;
mod history;

use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::{LongestSilences, Silence};
use crate::move_after::{Pause, Pauses};
use crate::profile::{OBSERVERS, Profile};
use crate::time::{Instant, Wall};

pub use advice::{LongestSilence, MARGIN, WindowAdvice, WindowScore};
pub use history::{KEY, MAX_TEXT, OUTAGE_MS, SilenceHistory, WINDOWS_MS};

/// How often a steward saves new silences. A pause that changes a node's `move-after` does not wait.
pub const INTERVAL: Duration = Duration::from_secs(10);

/// Without a silence, a steward saves its watched time at least this often. A new steward does so sooner.
const IDLE_SAVE: Duration = Duration::from_secs(600);

/// What a judge has seen since it was last asked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeenSilences {
    /// The silences that have ended.
    pub silences: Vec<Silence>,
    /// Whether it can see silences now: it has a roster, and no hold.
    pub is_watching: bool,
    /// Number of members.
    pub members: usize,
}

/// A silence as the history needs it. They are ordered by length.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NamedSilence {
    length_ms: u64,
    /// Its start, since the epoch.
    began_ms: u64,
    node: String,
    /// See [`Silence::is_own`].
    is_own: bool,
}

/// Holds what one steward has seen until it is saved.
#[derive(Debug)]
pub struct SilenceRecorder {
    profile: Profile,
    /// Number of members.
    members: usize,
    silences: LongestSilences<NamedSilence>,
    /// Watched time that is not saved yet.
    watched: Duration,
    /// Watched time that this process has saved.
    saved: Duration,
    /// When the judge was last asked, if it was watching.
    watching_at: Option<Instant>,
}

impl SilenceRecorder {
    /// Creates a recorder that has seen nothing.
    #[must_use]
    pub const fn new(profile: Profile) -> Self {
        Self {
            profile,
            members: 0,
            silences: LongestSilences::new(),
            watched: Duration::ZERO,
            saved: Duration::ZERO,
            watching_at: None,
        }
    }

    /// Handles an answer of the judge, at least each [`INTERVAL`]. `name` returns the name of a member.
    pub fn handle_seen(&mut self, seen: &SeenSilences, name: impl Fn(MemberId) -> Option<String>, now: Wall) {
        self.members = seen.members;
        let before = std::mem::replace(&mut self.watching_at, seen.is_watching.then_some(now.at));
        let time = before.zip(self.watching_at).map(|(from, to)| to.since(from));
        // After a longer time, this steward was paused.
        self.watched += time.filter(|time| *time < INTERVAL * 2).unwrap_or_default();
        for silence in &seen.silences {
            let length_ms = millis(silence.length);
            if let Some(node) = name(silence.subject).filter(|_| length_ms >= WINDOWS_MS[0]) {
                let began_ms = now.ms_of(silence.began_at);
                self.silences.push(NamedSilence {
                    length_ms,
                    began_ms,
                    node,
                    is_own: silence.is_own,
                });
            }
        }
    }

    /// Whether the stored history should be read and brought up to date now.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.silences.iter().next().is_some() || self.watched >= self.saved.min(IDLE_SAVE)
    }

    /// Returns the stored history with all that is not saved yet. Nothing counts twice if an earlier result was stored,
    /// although its write seemed to fail.
    #[must_use]
    pub fn merge(&self, stored: &SilenceHistory, now_ms: u64) -> SilenceHistory {
        let mut history = stored.clone();
        let resolution = resolution(&self.profile, self.members);
        history.add_watched(self.watched, self.profile.window, resolution, now_ms);
        history.add_silences(self.silences.iter(), now_ms);
        history
    }

    /// The unsaved silences from which a node learns.
    pub fn pauses(&self) -> impl Iterator<Item = (&str, Pause)> {
        self.silences.iter().filter_map(|silence| {
            let (began_ms, length_ms) = (silence.began_ms, silence.length_ms);
            let pause = Pause { began_ms, length_ms };
            (silence.is_own && pause.matters()).then_some((silence.node.as_str(), pause))
        })
    }

    /// Returns the stored pauses with those that are not saved yet, and without the old ones.
    #[must_use]
    pub fn learn(&self, stored: &Pauses, now_ms: u64) -> Pauses {
        let mut pauses = stored.clone();
        self.pauses().for_each(|(node, pause)| pauses.add(node, pause));
        pauses.pruned(now_ms)
    }

    /// The results of the last [`Self::merge`] and [`Self::learn`] are stored.
    pub fn handle_saved(&mut self) {
        self.silences = LongestSilences::new();
        self.saved += std::mem::take(&mut self.watched);
    }
}

/// A shorter silence can go unseen with this profile. Like the window, it counts from the first lost probe, which comes
/// up to one slot after a gap begins. The hint and the proven losses of the other observers then need up to three slots.
/// In a small cluster, each observer must lose more probes, and waits longer for the proof of its receive path.
///
/// It is at most the window, because a silence that causes a verdict is always seen.
#[must_use]
pub fn resolution(profile: &Profile, members: usize) -> Duration {
    let slots = if members > OBSERVERS { 3 } else { 5 };
    (profile.slot * slots).min(profile.window)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
