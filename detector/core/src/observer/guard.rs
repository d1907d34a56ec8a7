//! Connects the [`Guard`] with the observer's probes and echoes.

use std::num::NonZeroU64;

use detector_common::gate::{Echo, GuardId};

use crate::gate::{Ballot, Guard};
use crate::identity::MemberId;
use crate::message::Message;
use crate::time::Instant;

use super::subject::Subject;
use super::{Command, Observer, PeerStates};

/// A guard that leaves sends its release this often, because no later probe repeats it.
const LAST_RELEASES: usize = 3;

impl Observer {
    /// Begins to guard the gates of all subjects, with a run id that was never used before.
    pub fn start_guard(&mut self, run: NonZeroU64) {
        let (member, run) = (self.own.0, run.get());
        self.guard = Some(Guard::new(GuardId { member, run }));
    }

    /// Releases all gates, and returns whether there was a guard. Later probes have no run id, so no host chooses an agent
    /// that is about to end.
    pub fn end_guard(&mut self, now: Instant) -> bool {
        let Some(mut guard) = self.guard.take() else {
            return false;
        };
        let subjects = self.subjects.iter();
        self.commands
            .extend(subjects.flat_map(|subject| release(&mut guard, subject, now)));
        true
    }

    /// Handles a request for a vote. The caller has checked that the sender is a steward.
    pub fn handle_ballot(&mut self, ballot: &Ballot, from: MemberId, now: Instant) {
        if self.guard.as_mut().is_some_and(|guard| guard.vote(ballot, now)) {
            let message = Message::Vote(*ballot);
            self.commands.push_back(Command::Send { to: from, message });
        }
    }
}

/// Gives the subject's newest echo to the guard. The kernel may be writing the next one, so the tag is checked again.
pub(super) fn take_echo(guard: &mut Guard, subject: &Subject, arrivals: &impl PeerStates, now: Instant) {
    if let Some(echo) = arrivals.last_echo(subject.id)
        && echo.tag.get() == echo.expected_tag(subject.key.key())
    {
        guard.handle_echo(&Echo::of(&echo), now);
    }
}

/// Releases the subject's gate, and returns the probes that say so.
pub(super) fn release(
    guard: &mut Guard,
    subject: &Subject,
    now: Instant,
) -> impl Iterator<Item = Command> + use<> {
    guard.release(subject.id);
    let (to, packet) = subject.extra_probe(guard, now);
    let subject = subject.id;
    std::iter::repeat_n(Command::Probe { subject, to, packet }, LAST_RELEASES)
}

#[cfg(test)]
mod tests {

    use detector_common::packet::{Be64, Packet, kind};
    use detector_common::state::{PeerKey, PeerState};

    use super::*;
    use crate::identity::BootId;
    use crate::observer::SubjectConfig;
    use crate::profile::Profile;

    impl PeerStates for Packet {
        fn state(&self, _: MemberId) -> Option<PeerState> {
            None
        }

        fn last_echo(&self, _: MemberId) -> Option<Packet> {
            Some(*self)
        }
    }

    #[test]
    fn echo_that_mixes_two_packets_is_not_taken() {
        let (own, id, now) = (MemberId(1), MemberId(2), Instant(1));
        let config = SubjectConfig {
            id,
            addresses: vec![([127, 0, 0, 1], 273).into()],
            key: PeerKey { k0: 3, k1: 4, id: 5 },
            observers: vec![own],
        };
        let subject = Subject::new(own, config, Profile::LAN, now).unwrap();
        let mut guard = Guard::new(GuardId { member: 1, run: 1 });
        let mut echo = Packet::new(kind::ECHO, 5);
        (echo.subject, echo.boot) = (Be64::new(id.0), Be64::new(6));
        echo.seal(subject.key.key());
        take_echo(&mut guard, &subject, &echo, now);
        echo.boot = Be64::new(7);
        take_echo(&mut guard, &subject, &echo, now);
        let is_taken = |boot| guard.permit(id, BootId(boot)).is_some();
        assert_eq!([6, 7].map(is_taken), [true, false]);
    }
}
