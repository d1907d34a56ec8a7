//! Detects that no probes reach this host any more, or that its echoes do not reach the observers. A host with a closed
//! mesh port but a working API connection can then announce that it is alive.

use std::time::Duration;

use crate::agent::alive::Blocked;
use crate::agent::lost_echoes::{Echoes, LostEchoes};
use crate::identity::MemberId;
use crate::limit::Bucket;
use crate::peer_states::PeerStates;
use crate::profile::{ALIVE_REPEAT, Profile, quorum};
use crate::time::{Instant, nanos};

/// Number of announcements that can follow each other without a pause. Stewards drop an announcement when they hear the
/// host again, so a new isolation needs a new one at once. If probes keep coming and going, there is one in each
/// [`ALIVE_REPEAT`].
const ANNOUNCEMENT_BURST: u32 = 3;

/// An echo has this number of slots to be acknowledged. Observers with losses send at least four probes in that time.
const ACKNOWLEDGEMENT_SLOTS: u32 = 2;

/// If half of a cluster is cut off, a third of the hosts miss the probes of four slots in a row. With more members than this,
/// their writes would be a flood, so a host waits for the slots of all its observers.
const LARGE_CLUSTER: usize = 64;

/// Checks when the observers of this host last sent a probe, and what it has acknowledged.
#[derive(Clone, Debug)]
pub struct IsolationDetector {
    /// In the order of their slots.
    own_observers: Vec<MemberId>,
    /// Index of the observer of the newest known probe, and the arrival of this probe.
    newest_probe: (usize, Instant),
    /// Length of one probe slot.
    slot: Duration,
    /// Lower bound of `silence_limit`.
    min_silence_limit: Duration,
    silence_limit: Duration,
    /// When the isolation was last announced. None after its end.
    announced_at: Option<Instant>,
    blocked: Option<Blocked>,
    is_large: bool,
    lost_echoes: LostEchoes,
    announcements: Bucket,
    due_at: Instant,
}

impl IsolationDetector {
    /// A detector without observers.
    #[must_use]
    pub fn new(profile: &Profile) -> Self {
        Self {
            own_observers: Vec::new(),
            newest_probe: (0, Instant(0)),
            slot: profile.slot,
            min_silence_limit: profile.isolation_time(),
            silence_limit: profile.isolation_time(),
            announced_at: None,
            blocked: None,
            is_large: false,
            lost_echoes: LostEchoes::default(),
            announcements: Bucket::new(ALIVE_REPEAT, ANNOUNCEMENT_BURST),
            due_at: Instant::NEVER,
        }
    }

    /// When the next check is due.
    #[must_use]
    pub const fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Sets the members that probe this host, and the size of the cluster.
    pub fn set_own_observers(&mut self, mut own_observers: Vec<MemberId>, members: usize, now: Instant) {
        own_observers.sort_unstable();
        self.is_large = members > LARGE_CLUSTER;
        // This many observers can be dead without the loss of the quorum. Their slots can follow each other,
        // and then no probe arrives for that time. This is normal, and no sign of a closed port.
        let left = if self.is_large {
            1
        } else {
            quorum(own_observers.len())
        };
        let gone = own_observers.len().saturating_sub(left);
        let skipped_slots = self.slot * u32::try_from(gone + 1).unwrap_or(u32::MAX) + self.slot / 2;
        self.silence_limit = self.min_silence_limit.max(skipped_slots);
        self.own_observers = own_observers;
        self.due_at = if self.own_observers.is_empty() {
            (self.announced_at, self.blocked) = (None, None);
            Instant::NEVER
        } else {
            now
        };
    }

    /// What is blocked, if the agent must announce now that this host is alive. This is so if the echoes are lost, or if no
    /// probe has arrived for too long. At least a quorum of the observers must have sent probes before.
    ///
    /// The agent wakes up at `wake_at` anyway. A check that is due before runs now, so that it needs no wake-up of its own.
    pub fn check(&mut self, now: Instant, wake_at: Instant, arrivals: &impl PeerStates) -> Option<Blocked> {
        let may_find_newer_probe = self.due_at + self.slot <= now + self.silence_limit;
        let is_worth_checking_early = self.due_at < wake_at && may_find_newer_probe;
        if now < self.due_at && !is_worth_checking_early {
            return None;
        }
        let mut newest = Instant(0);
        let mut heard = 0;
        for index in self.latest_slots(now) {
            let Some(&observer) = self.own_observers.get(index) else {
                continue;
            };
            let at = arrivals.state(observer).map_or(0, |state| state.heard_at.get());
            heard += usize::from(at != 0);
            newest = newest.max(Instant(at));
            if newest + self.silence_limit > now {
                // One recent probe is enough, and each state costs a system call.
                self.due_at = newest + self.silence_limit;
                self.newest_probe = (index, newest);
                return self.check_echoes(observer, now, arrivals);
            }
        }
        self.due_at = now + self.silence_limit;
        if heard < quorum(self.own_observers.len()) {
            return None;
        }
        // An observer that has restarted behind a firewall does not know this boot, so its probes arrive as replays.
        let mut states = self
            .own_observers
            .iter()
            .filter_map(|observer| arrivals.state(*observer));
        let is_reached = states.any(|state| {
            Instant(state.seen_at.get()) > now.before(self.silence_limit).max(newest + self.silence_limit)
        });
        self.announce(
            if is_reached {
                Blocked::Unknown
            } else {
                Blocked::Inbound
            },
            now,
        )
    }

    /// The rest of a check that has found a recent probe of this observer.
    fn check_echoes(
        &mut self,
        newest: MemberId,
        now: Instant,
        arrivals: &impl PeerStates,
    ) -> Option<Blocked> {
        let round = self.slot * u32::try_from(self.own_observers.len()).unwrap_or(u32::MAX);
        let patience = self.slot * ACKNOWLEDGEMENT_SLOTS;
        let (observers, times) = ((newest, &*self.own_observers), (now.before(round * 2), patience));
        match self.lost_echoes.check(observers, times, arrivals, now) {
            Echoes::Lost => return self.announce(Blocked::Outbound, now),
            Echoes::Doubtful => self.due_at = self.due_at.min(now + patience),
            Echoes::Arrive => {}
        }
        (self.announced_at, self.blocked) = (None, None);
        None
    }

    /// Notes the isolation. Returns it if an announcement is due.
    fn announce(&mut self, blocked: Blocked, now: Instant) -> Option<Blocked> {
        self.blocked = Some(blocked);
        let announced_lately = self.announced_at.is_some_and(|at| now.since(at) < ALIVE_REPEAT);
        if announced_lately || now < self.announcements.ready_at(0) {
            return None;
        }
        self.announcements.take(now);
        self.announced_at = Some(now);
        Some(blocked)
    }

    /// Indices of the observers. The one whose slot was last comes first, as its probe is the newest.
    fn latest_slots(&self, now: Instant) -> impl Iterator<Item = usize> + use<> {
        let count = self.own_observers.len();
        let (index, at) = self.newest_probe;
        let slots = nanos(now - at) / nanos(self.slot).max(1);
        let passed = usize::try_from(slots).unwrap_or_default();
        let latest = index.wrapping_add(passed);
        (0..count).map(move |back| (latest % count + count - back) % count)
    }

    /// Whether a check has found the isolation, and none its end.
    pub(super) const fn is_isolated(&self) -> bool {
        self.blocked.is_some()
    }

    /// What an answer to a roll call says. It must not replace an announcement that is not written yet.
    pub(super) fn blocked(&self) -> Blocked {
        self.blocked.unwrap_or(Blocked::Nothing)
    }

    /// In a large cluster, the time after which no packet should have arrived at an isolated host.
    pub(super) fn isolated_since(&self, now: Instant) -> Option<Instant> {
        self.is_large
            .then(|| now.before(self.silence_limit) + self.slot * 2)
    }

    /// Time since the newest probe of any observer, in ms, for the status. None if no probe ever arrived.
    pub(super) fn heard_ms(&self, now: Instant, arrivals: &impl PeerStates) -> Option<f64> {
        let of = |observer: &MemberId| arrivals.state(*observer).map_or(0, |state| state.heard_at.get());
        let newest = self.own_observers.iter().map(of).max().filter(|at| *at != 0)?;
        #[expect(clippy::cast_precision_loss, reason = "only people read this value")]
        Some(nanos(now - Instant(newest)) as f64 / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use detector_common::state::PeerState;

    use super::IsolationDetector;
    use crate::identity::MemberId;
    use crate::peer_states::PeerStates;
    use crate::profile::Profile;
    use crate::time::{Instant, nanos};

    const OBSERVERS: u64 = 8;

    /// Observers that all send in their slots.
    struct Slots {
        slot: u64,
        now: u64,
        reads: Cell<u32>,
    }

    impl PeerStates for Slots {
        fn state(&self, peer: MemberId) -> Option<PeerState> {
            self.reads.set(self.reads.get() + 1);
            let slots_since = (self.now / self.slot + OBSERVERS - peer.0) % OBSERVERS;
            let state = PeerState::default();
            state
                .heard_at
                .set((self.now / self.slot - slots_since) * self.slot);
            Some(state)
        }
    }

    #[test]
    fn host_with_probes_reads_few_states() {
        let slot = nanos(Profile::LAN.slot);
        let start = 1_000 * slot;
        let mut detector = IsolationDetector::new(&Profile::LAN);
        detector.set_own_observers((0..OBSERVERS).map(MemberId).collect(), 9, Instant(start));
        let mut arrivals = Slots {
            slot,
            now: start,
            reads: Cell::new(0),
        };
        while arrivals.now < start + 100 * slot {
            assert_eq!(
                detector.check(Instant(arrivals.now), Instant::NEVER, &arrivals),
                None
            );
            arrivals.now = detector.due_at.0;
        }
        // A check is due 4.5 slots after the newest probe.
        let reads = arrivals.reads.get();
        assert!((20..=35).contains(&reads), "{reads} in 100 slots");
    }

    #[test]
    fn check_runs_at_the_last_wakeup_before_it_is_due() {
        let slot = nanos(Profile::LAN.slot);
        let mut detector = IsolationDetector::new(&Profile::LAN);
        detector.set_own_observers((0..OBSERVERS).map(MemberId).collect(), 9, Instant(1_000 * slot));
        let mut reads = 0;
        for now in (1_000..1_100).map(|number| number * slot) {
            let arrivals = Slots {
                slot,
                now,
                reads: Cell::new(0),
            };
            let wake_at = Instant(now + slot);
            assert_eq!(detector.check(Instant(now), wake_at, &arrivals), None);
            assert!(detector.due_at >= wake_at);
            reads += arrivals.reads.get();
        }
        assert_eq!(reads, 25, "one in four slots");
    }
}
