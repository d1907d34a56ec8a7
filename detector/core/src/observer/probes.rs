//! The newest probes to one subject, and those that were lost since its newest echo.

use std::time::Duration;

use detector_common::state::{ARRIVALS, Arrival, PeerState};

use crate::message::MAX_LOSSES;
use crate::time::{Instant, nanos};

/// Maximum time by which an arrival can be later than the clock of the tick that reads it. The tick reads the
/// clock before the map. The limit is far below 78 hours, after which the time of an arrival repeats.
const AHEAD: u64 = 1_000_000_000;

/// The sequence of a probe.
pub(super) const fn sequence(incarnation: u32, counter: u32) -> u64 {
    ((incarnation as u64) << 32) | counter as u64
}

/// Result of a probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ProbeOutcome {
    /// The result is unknown and stays unknown. The probe was not sent, belongs to another boot or
    /// incarnation, or its arrival was overwritten.
    #[default]
    Void,
    /// The probe waits for its echo or its timeout.
    Waiting,
    /// The timeout has passed. The echo may still arrive.
    Lost,
    /// This host was stalled, or its link was down. A missing echo is then no loss. The echo may still
    /// arrive, and it then proves that the subject is alive.
    Excused,
    /// The echo arrived.
    Echoed,
}

/// One probe.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SentProbe {
    pub(super) sent_at: Instant,
    /// Low half of its sequence.
    pub(super) counter: u32,
    /// Time until it counts as lost, in nanoseconds.
    timeout: u32,
    /// Whether it was sent in the observer's own slot. Other probes follow a loss, a hint or a confirm
    /// request.
    pub(super) is_in_slot: bool,
    /// Index of the subject's address that it was sent to.
    pub(super) address_index: usize,
    pub(super) outcome: ProbeOutcome,
}

/// The state of a probe's arrival slot in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EchoArrival {
    /// No echo arrived.
    Missing,
    /// The echo arrived at this time.
    At(Instant),
    /// The echo of an older probe arrived after this probe was sent, and overwrote the slot. The echo of this
    /// probe may have arrived before.
    Overwritten,
}

impl SentProbe {
    /// When the probe counts as lost.
    pub(super) fn deadline(&self) -> Instant {
        self.sent_at + Duration::from_nanos(u64::from(self.timeout))
    }

    fn arrival(&self, word: Arrival, sequence: u64, now: Instant) -> EchoArrival {
        let at = Instant(word.time(now.0.saturating_add(AHEAD)));
        if word.0 == 0 || at < self.sent_at {
            // The slot is empty, or its arrival is older than this probe. The 16 stored bits of a sequence
            // repeat.
            EchoArrival::Missing
        } else if word.is_of(sequence) {
            EchoArrival::At(at)
        } else {
            EchoArrival::Overwritten
        }
    }
}

/// The newest [`ARRIVALS`] probes. Each probe has the same index as its arrival slot in the kernel.
#[derive(Clone, Debug, Default)]
pub(super) struct ProbeRing {
    probes: [SentProbe; ARRIVALS],
    /// Counter of the newest probe. 0 if none was sent.
    newest: u32,
    /// Whether this subject has already raised the own incarnation.
    has_raised_incarnation: bool,
}

impl ProbeRing {
    /// The counter of the next probe. It is never 0. Here, 0 means that no probe was sent. For the subject, 0
    /// means that it has heard no probe.
    pub(super) fn next_counter(&self) -> u32 {
        self.newest.wrapping_add(1).max(1)
    }

    /// Continues the counters above `counter`.
    pub(super) fn continue_above(&mut self, counter: u32) {
        self.newest = self.newest.max(counter);
    }

    /// The counter of the newest probe.
    pub(super) fn newest(&self) -> u32 {
        self.newest
    }

    /// Returns the incarnation with which the own sequences must continue. `highest` is the highest sequence
    /// of this host that the subject has seen.
    ///
    /// If `highest` is above all sequences of this process, an earlier process sent it. The subject then
    /// takes the probes of this process for replays, until their sequences are higher. Each subject can raise
    /// the incarnation only once, because each change discards the evidence about all subjects.
    pub(super) fn raise_incarnation(&mut self, highest: u64, incarnation: u32) -> u32 {
        if self.has_raised_incarnation || highest <= sequence(incarnation, self.newest) {
            return incarnation;
        }
        self.has_raised_incarnation = true;
        let seen = u32::try_from(highest >> 32).unwrap_or(u32::MAX);
        if seen == u32::MAX {
            // There is no higher incarnation, so the counters continue above the old ones.
            self.continue_above(u32::try_from(highest & u64::from(u32::MAX)).unwrap_or(u32::MAX));
        }
        seen.saturating_add(1)
    }

    /// Whether the next probe would overwrite a probe that still waits for its result.
    pub(super) fn is_full(&self) -> bool {
        let oldest = self.probes.get(Arrival::slot(u64::from(self.next_counter())));
        oldest.is_some_and(|probe| probe.outcome == ProbeOutcome::Waiting)
    }

    /// Stores a probe that was just sent. Its counter is [`Self::next_counter`].
    pub(super) fn push(
        &mut self,
        sent_at: Instant,
        timeout: Duration,
        is_in_slot: bool,
        address_index: usize,
    ) {
        let counter = self.next_counter();
        self.newest = counter;
        if let Some(kept) = self.probes.get_mut(Arrival::slot(u64::from(counter))) {
            *kept = SentProbe {
                sent_at,
                counter,
                timeout: u32::try_from(nanos(timeout)).unwrap_or(u32::MAX),
                is_in_slot,
                address_index,
                outcome: ProbeOutcome::Waiting,
            };
        }
    }

    /// Handles a probe that did not leave this host. Returns whether it was still waiting for its echo.
    pub(super) fn take_back(&mut self, counter: u32) -> bool {
        let stored = self.probes.get_mut(Arrival::slot(u64::from(counter)));
        let waiting =
            stored.filter(|probe| probe.counter == counter && probe.outcome == ProbeOutcome::Waiting);
        waiting.map(|probe| probe.outcome = ProbeOutcome::Void).is_some()
    }

    /// Returns each probe whose echo may still matter, with the content of its arrival slot. `incarnation` is
    /// the high half of their sequences.
    pub(super) fn arrivals<'a>(
        &'a mut self,
        state: &'a PeerState,
        incarnation: u32,
        now: Instant,
    ) -> impl Iterator<Item = (&'a mut SentProbe, EchoArrival)> {
        let is_open = |(probe, _): &(&mut SentProbe, _)| {
            matches!(
                probe.outcome,
                ProbeOutcome::Waiting | ProbeOutcome::Lost | ProbeOutcome::Excused
            )
        };
        let slots = self.probes.iter_mut().zip(&state.arrivals).filter(is_open);
        slots.map(move |(probe, word)| {
            let arrival = probe.arrival(Arrival(word.get()), sequence(incarnation, probe.counter), now);
            (probe, arrival)
        })
    }

    /// Returns the oldest probe whose timeout has passed without an echo, and marks it as lost. Call this
    /// until it returns None.
    pub(super) fn take_lost(
        &mut self,
        state: &PeerState,
        incarnation: u32,
        now: Instant,
    ) -> Option<SentProbe> {
        let overdue = self.arrivals(state, incarnation, now).filter(|(probe, arrival)| {
            *arrival == EchoArrival::Missing
                && probe.outcome == ProbeOutcome::Waiting
                && probe.deadline() <= now
        });
        let (oldest, _) = overdue.min_by_key(|(probe, _)| probe.counter)?;
        oldest.outcome = ProbeOutcome::Lost;
        Some(*oldest)
    }

    /// The earliest deadline of the probes that wait for their echo.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let waiting = self
            .probes
            .iter()
            .filter(|probe| probe.outcome == ProbeOutcome::Waiting);
        waiting.map(SentProbe::deadline).min()
    }

    /// Ensures that no current probe counts as lost. Probes that were already lost no longer count either.
    pub(super) fn excuse_missing(&mut self) {
        for probe in &mut self.probes {
            if matches!(probe.outcome, ProbeOutcome::Waiting | ProbeOutcome::Lost) {
                probe.outcome = ProbeOutcome::Excused;
            }
        }
    }

    /// Ignores the results of all current probes.
    pub(super) fn ignore_results(&mut self) {
        for probe in &mut self.probes {
            probe.outcome = ProbeOutcome::Void;
        }
    }
}

/// One lost probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LostProbe {
    pub(super) sent_at: Instant,
    /// When it counted as lost.
    pub(super) deadline: Instant,
    /// Low half of its sequence.
    pub(super) counter: u32,
    /// Whether another host was heard after the deadline. Only then does the loss count and appear in
    /// reports.
    pub(super) is_proven: bool,
}

/// The probes lost since the newest echo, in the order of sending. They are the evidence of one observer.
///
/// There are at most [`MAX_LOSSES`]. If there are more, losses in the middle are removed. The first and the
/// last stay, so the span remains correct, and the number is too low.
#[derive(Clone, Debug)]
pub(super) struct LostProbes {
    list: Vec<LostProbe>,
}

impl LostProbes {
    pub(super) fn new() -> Self {
        Self {
            list: Vec::with_capacity(MAX_LOSSES),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Number of losses, proven or not.
    pub(super) fn len(&self) -> usize {
        self.list.len()
    }

    /// When the oldest lost probe was sent, even if it is not proven yet.
    pub(super) fn first_sent_at(&self) -> Option<Instant> {
        self.list.first().map(|loss| loss.sent_at)
    }

    /// Number of proven losses.
    pub(super) fn proven(&self) -> usize {
        self.proven_sent_at().count()
    }

    /// The newest deadline of the losses that are not proven yet. None if there are no such losses.
    pub(super) fn unproven_deadline(&self) -> Option<Instant> {
        let unproven = self.list.iter().filter(|loss| !loss.is_proven);
        unproven.map(|loss| loss.deadline).max()
    }

    /// When the losses were sent, proven or not, oldest first.
    pub(super) fn sent_at(&self) -> impl Iterator<Item = Instant> {
        self.list.iter().map(|loss| loss.sent_at)
    }

    /// When the proven losses were sent, oldest first.
    pub(super) fn proven_sent_at(&self) -> impl Iterator<Item = Instant> {
        self.list
            .iter()
            .filter(|loss| loss.is_proven)
            .map(|loss| loss.sent_at)
    }

    pub(super) fn push(&mut self, loss: LostProbe) {
        if self.list.len() >= MAX_LOSSES {
            self.list.remove(MAX_LOSSES / 2);
        }
        let index = self.list.partition_point(|other| other.sent_at <= loss.sent_at);
        self.list.insert(index, loss);
    }

    /// Handles a packet of another host that arrived at `heard_at`. It proves the losses with an earlier
    /// deadline. Returns whether there were any.
    pub(super) fn prove(&mut self, heard_at: Instant) -> bool {
        let before = self.proven();
        for loss in &mut self.list {
            loss.is_proven |= loss.deadline < heard_at;
        }
        self.proven() > before
    }

    /// Handles an echo to the probe that was sent at `sent_at`. Removes the losses up to this time, and
    /// returns whether there were any.
    pub(super) fn remove_until(&mut self, sent_at: Instant) -> bool {
        let before = self.list.len();
        self.list.retain(|loss| loss.sent_at > sent_at);
        self.list.len() < before
    }

    /// Removes the loss of this probe.
    pub(super) fn remove(&mut self, counter: u32) {
        self.list.retain(|loss| loss.counter != counter);
    }

    pub(super) fn clear(&mut self) {
        self.list.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use detector_common::state::{ARRIVALS, Arrival, PeerState};

    use super::{EchoArrival, LostProbe, LostProbes, ProbeRing};
    use crate::message::MAX_LOSSES;
    use crate::time::Instant;

    const TIMEOUT: Duration = Duration::from_millis(5);

    fn arrivals(ring: &mut ProbeRing, state: &PeerState, now: u64) -> Vec<EchoArrival> {
        ring.arrivals(state, 1, Instant(now))
            .map(|(_, arrived)| arrived)
            .collect()
    }

    fn note(state: &PeerState, sequence: u64, at: u64) {
        let slot = state.arrivals.get(Arrival::slot(sequence));
        slot.into_iter()
            .for_each(|slot| slot.set(Arrival::pack(sequence, at).0));
    }

    #[test]
    fn arrival_counts_when_it_is_later_than_the_clock_reading() {
        let (mut ring, state) = (ProbeRing::default(), PeerState::default());
        ring.push(Instant(1_000), TIMEOUT, true, 0);
        note(&state, (1 << 32) | 1, 2_000);
        assert_eq!(
            arrivals(&mut ring, &state, 1_999),
            [EchoArrival::At(Instant(2_000))]
        );
    }

    #[test]
    fn arrival_of_65536_probes_ago_does_not_count() {
        let (mut ring, state) = (ProbeRing::default(), PeerState::default());
        note(&state, (1 << 32) | 7, 500);
        ring.continue_above(65_536 + 6);
        ring.push(Instant(1_000), TIMEOUT, true, 0);
        assert_eq!(ring.newest(), 65_536 + 7);
        assert_eq!(arrivals(&mut ring, &state, 2_000), [EchoArrival::Missing]);
    }

    #[test]
    fn result_is_unknown_when_an_older_echo_overwrote_the_slot() {
        let (mut ring, state) = (ProbeRing::default(), PeerState::default());
        ring.continue_above(40);
        ring.push(Instant(1_000), TIMEOUT, true, 0);
        note(&state, (1 << 32) | (41 - ARRIVALS as u64), 1_500);
        assert_eq!(arrivals(&mut ring, &state, 2_000), [EchoArrival::Overwritten]);
    }

    #[test]
    fn ring_is_full_while_all_probes_wait_for_echoes() {
        let mut ring = ProbeRing::default();
        for _ in 0..ARRIVALS {
            assert!(!ring.is_full());
            ring.push(Instant(1_000), TIMEOUT, true, 0);
        }
        assert!(ring.is_full());
        assert_eq!(ring.next_deadline(), Some(Instant(1_000) + TIMEOUT));
        ring.ignore_results();
        assert!(!ring.is_full());
        assert_eq!(ring.next_deadline(), None);
    }

    fn losses(sent: std::ops::Range<u64>) -> LostProbes {
        let mut losses = LostProbes::new();
        for at in sent {
            losses.push(LostProbe {
                sent_at: Instant(at * 10),
                deadline: Instant(at * 10 + 5),
                counter: 1,
                is_proven: false,
            });
        }
        losses
    }

    #[test]
    fn losses_keep_their_span_when_the_middle_is_removed() {
        let mut losses = losses(1..1_001);
        losses.prove(Instant(u64::MAX));
        let sent: Vec<Instant> = losses.proven_sent_at().collect();
        assert_eq!(sent.len(), MAX_LOSSES);
        assert_eq!(losses.proven(), MAX_LOSSES);
        assert_eq!(
            (sent.first(), sent.last()),
            (Some(&Instant(10)), Some(&Instant(10_000)))
        );
        assert!(sent.is_sorted());
        let newest = sent.iter().rev().zip((1..=1_000).rev()).take(MAX_LOSSES / 2 - 1);
        assert!(newest.into_iter().all(|(sent, at)| *sent == Instant(at * 10)));
    }

    #[test]
    fn loss_is_proven_when_another_host_is_heard_past_deadline() {
        let mut losses = losses(1..4);
        assert_eq!(losses.unproven_deadline(), Some(Instant(35)));
        assert!(
            !losses.prove(Instant(15)),
            "the packet must arrive after the deadline, not at the deadline"
        );
        assert!(losses.prove(Instant(26)));
        assert_eq!(losses.proven(), 2);
        assert!(!losses.prove(Instant(26)));
        assert!(losses.prove(Instant(36)));
        assert_eq!(losses.unproven_deadline(), None);
    }

    #[test]
    fn echo_removes_the_losses_before_its_probe() {
        let mut losses = losses(1..5);
        losses.prove(Instant(26));
        assert!(losses.remove_until(Instant(20)));
        assert_eq!((losses.len(), losses.proven()), (2, 0));
        assert!(!losses.remove_until(Instant(20)));
    }
}
