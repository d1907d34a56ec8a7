//! One member as a sender of messages: the offset of its clock, the roster that it uses, and the pings to it.

use crate::clock_offset::{ClockOffset, PeerTime};
use crate::profile::{
    HEARTBEAT_INTERVAL, MAJORITY_WINDOW, NEW_STEWARD_WAIT, PARTIAL_LINGER, PING_IDLE, PING_INTERVAL,
};
use crate::time::Instant;

/// Number of pings whose answers are accepted. An answer to an older ping shows nothing that a newer one does
/// not.
const PINGS: usize = 8;

/// The roster that an agent uses, according to its heartbeats.
#[derive(Clone, Copy, Debug)]
struct RosterInUse {
    /// [`crate::roster::Roster::hash`].
    hash: u64,
    /// Messages that were sealed at this time or later are based on this roster.
    since: PeerTime,
}

/// The steward's data about one member as a sender of messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    /// Offset between its clock and the steward's clock.
    pub(super) offset: ClockOffset,
    /// Incarnation of its agent. 0 if it was never heard.
    pub(super) incarnation: u64,
    /// Arrival of its newest message.
    pub(super) heard_at: Option<Instant>,
    /// It uses another profile than this steward, so its losses do not count.
    pub(super) has_other_profile: bool,
    /// When it last reported lost probes of a subject that was heard after them. The fault may then be its own.
    pub(super) contradicted_at: Option<Instant>,
    roster_in_use: Option<RosterInUse>,
    pings: [Option<(u64, Instant)>; PINGS],
    pinged_at: Option<Instant>,
    /// No answer has arrived since the newest ping.
    is_ping_unanswered: bool,
}

impl Peer {
    /// Notes a message of this incarnation that was sealed at `sealed`.
    pub(super) fn note_message(&mut self, incarnation: u64, sealed: PeerTime, now: Instant) {
        if self.incarnation != incarnation {
            self.incarnation = incarnation;
            self.offset = ClockOffset::default();
            self.roster_in_use = None;
        }
        self.offset.note_message(sealed, now);
        self.heard_at = Some(now);
    }

    /// Notes the hash of the roster in a heartbeat.
    pub(super) fn note_roster(&mut self, hash: u64, sealed: PeerTime) {
        if self.roster_in_use.is_none_or(|in_use| in_use.hash != hash) {
            self.roster_in_use = Some(RosterInUse { hash, since: sealed });
        }
    }

    /// Whether messages that were sealed at `sealed` are based on the roster with this hash.
    #[must_use]
    pub(super) fn used_roster(&self, hash: u64, sealed: PeerTime) -> bool {
        self.roster_in_use
            .is_some_and(|in_use| in_use.hash == hash && in_use.since <= sealed)
    }

    /// Whether it was heard within [`MAJORITY_WINDOW`].
    #[must_use]
    pub(super) fn is_heard(&self, now: Instant) -> bool {
        self.heard_at.is_some_and(|at| now.since(at) < MAJORITY_WINDOW)
    }

    /// Whether others have lately heard a subject that it misses. This outlasts the rests between its reports.
    #[must_use]
    pub(super) fn is_contradicted(&self, now: Instant) -> bool {
        self.contradicted_at
            .is_some_and(|at| now.since(at) < PARTIAL_LINGER)
    }

    /// Whether it is no longer heard. A new steward also waits for members that it has never heard.
    #[must_use]
    pub(super) fn is_lost(&self, listens_since: Instant, now: Instant) -> bool {
        let may_come = self.heard_at.is_none() && now.since(listens_since) < NEW_STEWARD_WAIT;
        !self.is_heard(now) && !may_come
    }

    /// Whether a ping is due. If so, it is noted as sent. `is_urgent` means that a verdict may need the offset
    /// of this clock now. Pings are then more frequent.
    pub(super) fn start_ping(&mut self, number: u64, is_urgent: bool, now: Instant) -> bool {
        let since = self.pinged_at.map(|at| now.since(at));
        let is_due = match since {
            None => true,
            Some(since) if is_urgent => since >= PING_INTERVAL && self.offset.needs_round_trip(now),
            Some(since) if self.is_ping_unanswered => since >= HEARTBEAT_INTERVAL,
            Some(since) => since >= PING_IDLE,
        };
        if !is_due || !self.is_heard(now) {
            return false;
        }
        self.pinged_at = Some(now);
        self.is_ping_unanswered = true;
        self.pings.rotate_right(1);
        if let Some(newest) = self.pings.first_mut() {
            *newest = Some((number, now));
        }
        true
    }

    /// Handles the answer to a ping. Returns false if this steward did not send that ping, as the answer then
    /// proves nothing.
    pub(super) fn handle_pong(&mut self, number: u64, sealed: PeerTime, now: Instant) -> bool {
        let asked = self.pings.iter().flatten().find(|(asked, _)| *asked == number);
        let Some((_, asked_at)) = asked.copied() else {
            return false;
        };
        self.is_ping_unanswered = false;
        self.offset.note_answer(asked_at, sealed, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Peer;
    use crate::clock_offset::PeerTime;
    use crate::time::Instant;

    fn at(ms: u64) -> Instant {
        Instant(1_000_000_000 + ms * 1_000_000)
    }

    #[test]
    fn a_pong_only_counts_for_its_own_ping() {
        let mut peer = Peer::default();
        assert!(!peer.start_ping(1, true, at(0)), "never heard");
        peer.note_message(9, PeerTime(5), at(1));
        assert!(peer.start_ping(2, true, at(2)));
        assert!(!peer.start_ping(3, true, at(11)), "too soon");
        assert!(peer.start_ping(3, true, at(12)), "the last ping has no answer");
        assert!(!peer.handle_pong(77, PeerTime(6), at(13)));
        assert_eq!(
            peer.offset.earliest(PeerTime(6), at(13)),
            None,
            "this ping was never sent"
        );
        assert!(peer.handle_pong(2, PeerTime(6), at(13)));
        assert_eq!(peer.offset.earliest(PeerTime(6), at(13)), Some(at(2)));
        assert!(!peer.start_ping(4, true, at(500)), "the bound is good enough");
        peer.note_message(9, PeerTime(10_000_000_000), at(10_011));
        assert!(
            !peer.start_ping(4, false, at(10_011)) && peer.start_ping(4, false, at(10_012)),
            "due after ten seconds"
        );
    }

    #[test]
    fn an_unanswered_ping_is_repeated_each_second() {
        let mut peer = Peer::default();
        peer.note_message(9, PeerTime(5), at(0));
        assert!(peer.start_ping(1, false, at(0)));
        assert!(!peer.start_ping(2, false, at(999)) && peer.start_ping(2, false, at(1_000)));
        peer.handle_pong(1, PeerTime(6), at(1_001));
        peer.note_message(9, PeerTime(7), at(10_000));
        assert!(!peer.start_ping(3, false, at(10_999)) && peer.start_ping(3, false, at(11_000)));
    }

    #[test]
    fn a_new_incarnation_has_an_unknown_clock_offset() {
        let mut peer = Peer::default();
        peer.note_message(9, PeerTime(5), at(1));
        assert!(peer.start_ping(1, true, at(1)));
        assert!(peer.handle_pong(1, PeerTime(5), at(1)));
        peer.note_message(10, PeerTime(900), at(2));
        assert_eq!(peer.offset.earliest(PeerTime(900), at(2)), None);
        assert!(peer.is_heard(at(2_001)) && !peer.is_heard(at(2_002)));
    }

    #[test]
    fn a_new_steward_waits_for_members_that_it_never_heard() {
        let mut peer = Peer::default();
        let began = at(0);
        assert!(!peer.is_lost(began, at(9_000)) && peer.is_lost(began, at(10_000)));
        peer.note_message(5, PeerTime(0), at(9_000));
        assert!(!peer.is_lost(began, at(10_000)) && peer.is_lost(began, at(11_000)));
    }
}
