//! Canaries measure the delay of the receive path. A canary is a datagram that the agent sends to itself, on
//! each processor in turn. The receive softirq of that processor delivers it. So all other received packets
//! wait there as long as the canary.
//!
//! If the softirqs of a processor run, the canary arrives before the call that sends it returns. Each
//! processor has one queue. So a later packet never arrives before an earlier one.
//!
//! A processor that cannot be preempted runs no ksoftirqd either. It holds the sender before the canary is sent, so the
//! time that the sender needs to move there, or to wake up there, can count as a delay too.
//!
//! A processor is *blind* if it delivers no canaries. This happens if a cpuset keeps the agent off the
//! processor, or if a firewall drops packets of the host to itself. A blind processor is no evidence for or
//! against the receive path.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Formatter};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::time::{Instant, nanos};

/// Time between two turns. In each turn, one or more processors get a canary.
pub const TURN: Duration = Duration::from_millis(20);

/// Time between two turns while nothing depends on the receive path: softirqs are never delayed on this host, and no
/// subject has losses. Each canary moves its thread to another processor, which costs more than a probe.
pub const CALM_TURN: Duration = Duration::from_secs(1);

/// Number of turns in which each processor gets one canary, if busy processors can delay softirqs on this
/// host.
const ROUND: usize = 4;

/// A canary that took longer than this had to wait, perhaps only for one run of ksoftirqd. Then earlier
/// packets can still wait in the ring buffer of an interface.
const MAX_PROMPT_DELAY: Duration = Duration::from_millis(1);

/// A canary that has not arrived after this time is lost. A firewall dropped it, or the loopback interface
/// was down.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// Minimum time for which the longest delay is remembered. The maximum is twice as long.
const DELAY_MEMORY: Duration = Duration::from_secs(300);

/// State of the receive path, as the canaries measure it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivePathState {
    /// All packets that waited on any processor at this time have been received. Each processor has since
    /// delivered, without delay, a canary that was sent at this time or later.
    pub proven: Instant,
    /// When the last late canary arrived. 0 means never.
    pub late_at: Instant,
    /// When the oldest canary that is still missing was sent, or began to wait for its processor. [`Instant::NEVER`] if
    /// none is missing.
    pub oldest: Instant,
    /// The longest delay of the last minutes.
    pub worst: Duration,
    /// Number of blind processors.
    pub blind: usize,
}

impl ReceivePathState {
    /// Nothing speaks against the receive path.
    pub const CLEAR: Self = Self {
        proven: Instant::NEVER,
        late_at: Instant(0),
        oldest: Instant::NEVER,
        worst: Duration::ZERO,
        blind: 0,
    };

    /// Nothing proves that the receive path works.
    pub const BLIND: Self = Self {
        proven: Instant(0),
        ..Self::CLEAR
    };

    /// Whether the receive path of a processor has been stalled for at least this time.
    #[must_use]
    pub fn is_stalled(&self, stall_limit: Duration, now: Instant) -> bool {
        now.since(self.oldest) >= stall_limit
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Processor {
    /// When the canary that is still missing was sent.
    missing_since: Option<Instant>,
    /// When the newest canary that arrived without delay was sent.
    proven: Instant,
    /// Whether any canary has arrived, with or without delay.
    seen: bool,
    /// Whether no canary can be sent there, or none has ever arrived.
    blind: bool,
}

/// The longest delay of the last minutes.
#[derive(Clone, Copy, Debug)]
struct Longest {
    current: Duration,
    before: Duration,
    since: Instant,
}

impl Longest {
    const fn new(now: Instant) -> Self {
        Self {
            current: Duration::ZERO,
            before: Duration::ZERO,
            since: now,
        }
    }

    fn note(&mut self, delay: Duration, now: Instant) {
        if now.since(self.since) >= DELAY_MEMORY {
            self.since = now;
            self.before = std::mem::take(&mut self.current);
        }
        self.current = self.current.max(delay);
    }
}

/// The canaries of all processors. It decides which processor gets the next one, and it measures their
/// delays.
#[derive(Debug)]
pub struct Canaries {
    processors: BTreeMap<usize, Processor>,
    /// The last processor in the previous turn.
    last: usize,
    /// A delay of this length or more counts as a stall. Echoes that waited so long counted as lost, and the
    /// ring buffer of an interface may have been full.
    stall_limit: Duration,
    /// Since when the sender waits to run on the next processor.
    moving_since: Option<Instant>,
    late_at: Instant,
    worst: Longest,
    /// The same without the waits of the sender.
    worst_of_canaries: Longest,
}

impl Canaries {
    /// Starts with these processors. [`ReceivePathState::late_at`] covers delays that reach the stall limit.
    #[must_use]
    pub fn new(processors: impl IntoIterator<Item = usize>, stall_limit: Duration, now: Instant) -> Self {
        let mut canaries = Self {
            processors: BTreeMap::new(),
            last: usize::MAX,
            stall_limit,
            moving_since: None,
            late_at: Instant(0),
            worst: Longest::new(now),
            worst_of_canaries: Longest::new(now),
        };
        canaries.set_processors(processors);
        canaries
    }

    /// Sets the processors that are online now.
    pub fn set_processors(&mut self, processors: impl IntoIterator<Item = usize>) {
        let mut old = std::mem::take(&mut self.processors);
        self.processors = processors
            .into_iter()
            .map(|id| (id, old.remove(&id).unwrap_or_default()))
            .collect();
    }

    /// Returns the processors that get a canary in this turn. If `all` is set, each processor gets one within
    /// [`ROUND`] turns, else there is one processor per turn. A processor whose canary is still missing gets
    /// no other one.
    pub fn next_processors(&mut self, all: bool, now: Instant) -> Vec<usize> {
        for processor in self.processors.values_mut() {
            if processor
                .missing_since
                .is_some_and(|sent| now.since(sent) >= LOST_AFTER)
            {
                processor.missing_since = None;
                // A processor that delivered a canary before does not become blind. A missing canary is then
                // evidence against the receive path.
                processor.blind |= !processor.seen;
            }
        }
        let many = if all {
            self.processors.len().div_ceil(ROUND)
        } else {
            1
        };
        let after = self.processors.range(self.last.saturating_add(1)..);
        let ids: Vec<usize> = after
            .chain(self.processors.iter())
            .map(|(id, _)| *id)
            .take(many.min(self.processors.len()))
            .collect();
        if let Some(last) = ids.last() {
            self.last = *last;
        }
        let is_free = |id: &usize| {
            self.processors
                .get(id)
                .is_some_and(|processor| processor.missing_since.is_none())
        };
        ids.into_iter().filter(is_free).collect()
    }

    /// Records that the sender begins to move to the next processor.
    pub const fn note_moving(&mut self, now: Instant) {
        self.moving_since = Some(now);
    }

    /// Records that the move has ended. Its time counts as a delay, but a quick move proves nothing.
    pub fn note_moved(&mut self, now: Instant) {
        if let Some(since) = self.moving_since.take() {
            self.note_delay(now.since(since), now);
        }
    }

    /// Records that the sender woke up so `late`, and has lately been `queued` for a processor so long. Only that part is a
    /// delay: a paused VM or a frozen cgroup makes it late too, but does not keep it in a run queue.
    pub fn note_late_wake_up(&mut self, late: Duration, queued: Duration, now: Instant) {
        self.note_delay(late.min(queued), now);
    }

    /// Takes the waits of the sender out of the longest delay. They delay no packet on a kernel that does not defer softirqs.
    pub const fn forget_waits(&mut self) {
        self.worst = self.worst_of_canaries;
    }

    /// Records that a canary was sent on this processor.
    pub fn note_sent(&mut self, id: usize, at: Instant) {
        if let Some(processor) = self.processors.get_mut(&id) {
            processor.missing_since = Some(at);
        }
    }

    /// Records that no canary can be sent on this processor now.
    pub fn note_refused(&mut self, id: usize) {
        if let Some(processor) = self.processors.get_mut(&id) {
            processor.blind = true;
        }
    }

    /// Records the arrival of the canary that was sent on this processor at `sent`. If that canary already
    /// counted as lost, its delay is ignored.
    pub fn note_arrival(&mut self, id: usize, sent: Instant, now: Instant) {
        let Some(processor) = self.processors.get_mut(&id) else {
            return;
        };
        (processor.seen, processor.blind) = (true, false);
        if processor.missing_since != Some(sent) {
            return;
        }
        processor.missing_since = None;
        let delay = now.since(sent);
        if delay < MAX_PROMPT_DELAY {
            processor.proven = sent;
        }
        self.worst_of_canaries.note(delay, now);
        self.note_delay(delay, now);
    }

    fn note_delay(&mut self, delay: Duration, now: Instant) {
        if delay >= self.stall_limit {
            self.late_at = now;
        }
        self.worst.note(delay, now);
    }

    /// Returns the current state of the receive path.
    #[must_use]
    pub fn state(&self) -> ReceivePathState {
        let processors = || self.processors.values().filter(|processor| !processor.blind);
        let proven = processors().map(|processor| processor.proven).min();
        let missing = processors().filter_map(|processor| processor.missing_since);
        let oldest = missing.chain(self.moving_since).min();
        ReceivePathState {
            proven: proven.unwrap_or(Instant::NEVER),
            late_at: self.late_at,
            oldest: oldest.unwrap_or(Instant::NEVER),
            worst: self.worst.current.max(self.worst.before),
            blind: self.processors.len() - processors().count(),
        }
    }
}

/// Passes the newest [`ReceivePathState`] from the canary thread to the real-time thread. It consists of
/// single words and needs no lock. The first value is [`ReceivePathState::BLIND`].
#[derive(Debug)]
pub struct SharedReceivePath {
    proven: AtomicU64,
    late_at: AtomicU64,
    oldest: AtomicU64,
    worst: AtomicU64,
    blind: AtomicUsize,
    bypassed: AtomicBool,
    testing_all: AtomicBool,
    has_losses: AtomicBool,
    /// Starts the next turn at once.
    waker: OnceLock<Waker>,
}

/// A function that wakes the canary thread.
struct Waker(Box<dyn Fn() + Send + Sync>);

impl Debug for Waker {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str("Waker")
    }
}

impl Default for SharedReceivePath {
    fn default() -> Self {
        let shared = Self {
            proven: AtomicU64::default(),
            late_at: AtomicU64::default(),
            oldest: AtomicU64::default(),
            worst: AtomicU64::default(),
            blind: AtomicUsize::default(),
            bypassed: AtomicBool::default(),
            testing_all: AtomicBool::default(),
            has_losses: AtomicBool::default(),
            waker: OnceLock::new(),
        };
        shared.publish(&ReceivePathState::BLIND);
        shared
    }
}

impl SharedReceivePath {
    /// Publishes a new state. `oldest` is written before `proven`. So a reader that sees the proof has also
    /// seen the evidence against the receive path.
    pub fn publish(&self, state: &ReceivePathState) {
        self.blind.store(state.blind, Ordering::Release);
        self.worst.store(nanos(state.worst), Ordering::Release);
        self.oldest.store(state.oldest.0, Ordering::Release);
        self.late_at.store(state.late_at.0, Ordering::Release);
        self.proven.store(state.proven.0, Ordering::Release);
    }

    /// Returns the newest state. If received packets bypass the path of the canaries, the canaries show
    /// nothing about them. Then the result is [`ReceivePathState::CLEAR`].
    #[must_use]
    pub fn read(&self) -> ReceivePathState {
        if self.bypassed.load(Ordering::Acquire) {
            return ReceivePathState::CLEAR;
        }
        let proven = Instant(self.proven.load(Ordering::Acquire));
        ReceivePathState {
            proven,
            late_at: Instant(self.late_at.load(Ordering::Acquire)),
            oldest: Instant(self.oldest.load(Ordering::Acquire)),
            worst: Duration::from_nanos(self.worst.load(Ordering::Acquire)),
            blind: self.blind.load(Ordering::Acquire),
        }
    }

    /// Sets whether the interfaces receive packets on their own threads, and not in the softirq that delivers
    /// the canaries.
    pub fn set_bypassed(&self, bypassed: bool) {
        self.bypassed.store(bypassed, Ordering::Release);
    }

    /// Sets whether busy processors can delay softirqs on this host. If so, all processors are tested all the
    /// time.
    pub fn set_testing_all(&self, testing_all: bool) {
        self.testing_all.store(testing_all, Ordering::Release);
    }

    /// Whether busy processors can delay softirqs on this host, see [`Self::set_testing_all`].
    #[must_use]
    pub fn may_defer(&self) -> bool {
        self.testing_all.load(Ordering::Acquire)
    }

    /// Sets whether a subject has losses. They may be the fault of the own receive path. So the next turn begins at once,
    /// and all processors are tested until the losses are gone.
    pub fn set_has_losses(&self, has_losses: bool) {
        if has_losses != self.has_losses.load(Ordering::Acquire) {
            self.has_losses.store(has_losses, Ordering::Release);
            if let Some(waker) = self.waker.get().filter(|_| has_losses) {
                waker.0();
            }
        }
    }

    /// Sets the function that starts the next turn at once. Only the first call has an effect.
    pub fn set_waker(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.waker.get_or_init(|| Waker(Box::new(wake)));
    }

    /// Whether all processors are tested now, see [`Self::set_testing_all`] and [`Self::set_has_losses`].
    #[must_use]
    pub fn is_testing_all(&self) -> bool {
        self.may_defer() || self.has_losses.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::{Canaries, DELAY_MEMORY, LOST_AFTER, ReceivePathState, SharedReceivePath};
    use crate::time::Instant;

    const STALL_LIMIT: Duration = Duration::from_millis(20);

    fn at(ms: u64) -> Instant {
        Instant((1_000_000 + ms) * 1_000_000)
    }

    #[test]
    fn each_processor_gets_its_turn_and_one_canary_at_a_time() {
        let mut canaries = Canaries::new(0..9, STALL_LIMIT, at(0));
        let mut seen: Vec<usize> = (0..4)
            .flat_map(|_| canaries.next_processors(true, at(0)))
            .collect();
        assert_eq!(seen.len(), 12, "a round has four turns");
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, (0..9).collect::<Vec<_>>());
        assert_eq!(canaries.next_processors(false, at(0)).len(), 1);
        (0..9).for_each(|id| canaries.note_sent(id, at(1)));
        assert!((0..4).all(|_| canaries.next_processors(true, at(2)).is_empty()));
        assert!(
            Canaries::new([], STALL_LIMIT, at(0))
                .next_processors(true, at(0))
                .is_empty()
        );
    }

    #[test]
    fn slowest_processor_decides_what_is_proven() {
        let mut canaries = Canaries::new([0, 3], STALL_LIMIT, at(0));
        assert_eq!(canaries.state().proven, Instant(0), "no canary arrived yet");
        canaries.note_sent(0, at(10));
        canaries.note_arrival(0, at(10), at(10));
        canaries.note_sent(3, at(4));
        assert_eq!(canaries.state().proven, Instant(0));
        canaries.note_arrival(3, at(4), at(4));
        assert_eq!(canaries.state().proven, at(4));
        canaries.note_sent(3, at(24));
        canaries.note_arrival(3, at(24), at(43));
        assert_eq!(canaries.state().proven, at(4), "this canary had to wait");
        assert_eq!(canaries.state().worst, Duration::from_millis(19));
        assert_eq!(
            canaries.state().late_at,
            Instant(0),
            "the delay is below the limit"
        );
    }

    #[test]
    fn late_canary_proves_nothing() {
        let mut canaries = Canaries::new([0], STALL_LIMIT, at(0));
        canaries.note_sent(0, at(0));
        let is_stalled = |ms| canaries.state().is_stalled(STALL_LIMIT, at(ms));
        assert!(!is_stalled(19) && is_stalled(20));
        canaries.note_arrival(0, at(0), at(900));
        let state = canaries.state();
        assert_eq!((state.proven, state.late_at), (Instant(0), at(900)));
        assert_eq!(state.worst, Duration::from_millis(900));
        assert!(!state.is_stalled(STALL_LIMIT, at(5_000)), "no canary is missing");
    }

    #[test]
    fn wait_for_a_blocked_processor_is_a_stall() {
        let mut canaries = Canaries::new([0], STALL_LIMIT, at(0));
        canaries.note_moving(at(0));
        canaries.note_moved(at(0));
        assert_eq!(canaries.state(), ReceivePathState::BLIND, "a move proves nothing");
        canaries.note_moving(at(10));
        assert!(canaries.state().is_stalled(STALL_LIMIT, at(30)));
        canaries.note_moved(at(310));
        canaries.note_sent(0, at(310));
        canaries.note_arrival(0, at(310), at(310));
        let state = canaries.state();
        assert_eq!(
            (state.worst, state.late_at),
            (Duration::from_millis(300), at(310))
        );
        assert!(!state.is_stalled(STALL_LIMIT, at(400)));
    }

    #[test]
    fn late_wake_up_is_a_stall_only_in_a_run_queue() {
        let ms = Duration::from_millis;
        let mut canaries = Canaries::new([0], STALL_LIMIT, at(0));
        canaries.note_late_wake_up(ms(5_000), ms(2), at(5_000));
        let paused = canaries.state();
        assert_eq!((paused.worst, paused.late_at), (ms(2), Instant(0)));
        canaries.note_late_wake_up(ms(300), ms(304), at(6_000));
        let blocked = canaries.state();
        assert_eq!((blocked.worst, blocked.late_at), (ms(300), at(6_000)));
    }

    #[test]
    fn missing_canary_counts_as_lost_after_a_while() {
        let mut canaries = Canaries::new([0], STALL_LIMIT, at(0));
        canaries.note_sent(0, at(0));
        let later = at(0) + LOST_AFTER;
        assert_eq!(canaries.next_processors(true, later), [0]);
        canaries.note_sent(0, later);
        canaries.note_arrival(0, at(0), later + Duration::from_millis(1));
        assert_eq!(canaries.state().proven, Instant(0), "this is the earlier canary");
        canaries.note_arrival(0, later, later);
        assert_eq!(canaries.state().proven, later);
    }

    #[test]
    fn blind_processor_is_no_evidence_for_or_against_the_path() {
        let mut canaries = Canaries::new([0, 1, 2], STALL_LIMIT, at(0));
        canaries.note_sent(0, at(1));
        canaries.note_arrival(0, at(1), at(1));
        // A cpuset keeps the agent off processor 1.
        canaries.note_refused(1);
        // A firewall drops the canary of processor 2.
        canaries.note_sent(2, at(2));
        assert_eq!(canaries.state().proven, Instant(0), "it may still arrive");
        let later = at(2) + LOST_AFTER;
        canaries.next_processors(true, later);
        let state = canaries.state();
        assert_eq!((state.proven, state.blind), (at(1), 2));
        assert!(!state.is_stalled(STALL_LIMIT, later));
        // The agent may use the processor again.
        canaries.note_sent(1, later);
        canaries.note_arrival(1, later, later);
        canaries.note_refused(0);
        assert_eq!((canaries.state().proven, canaries.state().blind), (later, 2));
        canaries.note_refused(1);
        assert_eq!(
            canaries.state().proven,
            Instant::NEVER,
            "all processors are blind"
        );
    }

    #[test]
    fn processor_that_stops_delivering_canaries_is_not_blind() {
        let mut canaries = Canaries::new([0], STALL_LIMIT, at(0));
        canaries.note_sent(0, at(0));
        canaries.note_arrival(0, at(0), at(0));
        canaries.note_sent(0, at(1));
        canaries.next_processors(true, at(1) + LOST_AFTER);
        assert_eq!((canaries.state().proven, canaries.state().blind), (at(0), 0));
    }

    #[test]
    fn longest_delay_is_forgotten_after_a_while() {
        let mut canaries = Canaries::new([0], STALL_LIMIT, at(0));
        let mut take = |sent: Instant, delay: u64| {
            canaries.note_sent(0, sent);
            canaries.note_arrival(0, sent, sent + Duration::from_millis(delay));
            canaries.state().worst
        };
        assert_eq!(take(at(0), 700), Duration::from_millis(700));
        assert_eq!(take(at(0) + DELAY_MEMORY, 1), Duration::from_millis(700));
        assert_eq!(take(at(0) + DELAY_MEMORY * 2, 2), Duration::from_millis(2));
    }

    #[test]
    fn first_loss_starts_a_turn_that_tests_all_processors() {
        let shared = SharedReceivePath::default();
        let wakeups = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&wakeups);
        shared.set_waker(move || _ = counted.fetch_add(1, Ordering::Relaxed));
        let mut states = Vec::new();
        for has_losses in [false, true, true, false, true] {
            shared.set_has_losses(has_losses);
            states.push((shared.is_testing_all(), wakeups.load(Ordering::Relaxed)));
        }
        assert_eq!(states, [(false, 0), (true, 1), (true, 1), (false, 1), (true, 2)]);
        shared.set_testing_all(true);
        shared.set_has_losses(false);
        assert!(shared.is_testing_all());
    }

    #[test]
    fn path_is_not_proven_without_canaries() {
        assert!(
            ReceivePathState::BLIND.proven < at(0)
                && ReceivePathState::CLEAR.proven > at(u64::from(u32::MAX))
        );
        assert!(
            ![ReceivePathState::BLIND, ReceivePathState::CLEAR]
                .iter()
                .any(|state| state.is_stalled(STALL_LIMIT, at(0)))
        );
    }

    #[test]
    fn kernel_that_has_passed_its_test_keeps_only_the_delays_of_canaries() {
        let time = |ms| Instant(1_000_000_000) + Duration::from_millis(ms);
        let mut canaries = Canaries::new([0], Duration::from_millis(20), time(0));
        canaries.note_moving(time(0));
        canaries.note_moved(time(300));
        canaries.note_sent(0, time(300));
        canaries.note_arrival(0, time(300), time(340));
        let before = canaries.state();
        assert_eq!(before.worst, Duration::from_millis(300));
        canaries.forget_waits();
        let worst = Duration::from_millis(40);
        assert_eq!(canaries.state(), ReceivePathState { worst, ..before });
    }
}
