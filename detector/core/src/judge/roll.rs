//! Tells the remediation which members are silent together, and what each would do in a *roll call*.
//!
//! Observers cannot tell many deaths from a firewall. But a host that lives can say so through the API server, so the remediation
//! listens there. If it hears none of them, it asks for their verdicts with [`super::JudgeRequest::Gone`].

use std::collections::BTreeSet;

use super::{Command, Judge, JudgeEvent, MemberEntry, Roll};
use crate::identity::MemberId;
use crate::profile::HEARTBEAT_INTERVAL;
use crate::time::Instant;

impl Judge {
    /// Sends [`JudgeEvent::Outage`] if it has changed. The event is repeated, as it can get lost.
    pub(super) fn send_outage(&mut self, now: Instant) {
        let is_silent = |(_, entry): &(&MemberId, &MemberEntry)| entry.subject.is_unheard();
        let has_silence = self.guard.all.silent > 0;
        let silent = Vec::from_iter(self.members.iter().take_while(|_| has_silence).filter(is_silent));
        let extent = self.guard.extent(now);
        let is_outage = silent.len() > 1 || silent.iter().any(|(_, entry)| entry.subject.dead.lacks_quorum);
        let signs = silent
            .iter()
            .map(|(id, entry)| (**id, entry.subject.last_sign().unwrap_or_default()));
        let (members, extent, roll) = if is_outage {
            let members = Vec::from_iter(signs);
            let roll = self.roll(&members, now);
            (members, extent, roll)
        } else {
            Default::default()
        };
        let ids = Vec::from_iter(members.iter().map(|(id, _)| *id));
        let (sent, sent_extent, sent_roll, sent_at) = &self.sent_outage;
        let is_old = is_outage && now.since(*sent_at) >= HEARTBEAT_INTERVAL;
        if is_old || (sent, *sent_extent, sent_roll) != (&ids, extent, &roll) {
            self.sent_outage = (ids, extent, roll.clone(), now);
            let event = JudgeEvent::Outage {
                members,
                extent,
                roll,
            };
            self.commands.push_back(Command::Event(event));
        }
    }

    fn roll(&self, silent: &[(MemberId, Instant)], now: Instant) -> Roll {
        let newest = silent.iter().map(|(_, last_sign)| *last_sign).max();
        let heard_from = newest.unwrap_or_default() + self.profile.window / 2;
        let mut roll = Roll {
            speakers: self.speakers(),
            ..Roll::default()
        };
        for (&id, MemberEntry { subject, .. }) in &self.members {
            roll.mute.extend((!subject.answers_roll_call(now)).then_some(id));
            if subject.is_unheard() {
                roll.undecided.extend(subject.dead.lacks_quorum.then_some(id));
            } else if !subject.is_absence_planned() && subject.last_sign() < Some(heard_from) {
                roll.unheard.insert(id);
            }
        }
        roll
    }

    /// The silent observers of this steward's host that heard it until their silence. One that missed it earlier has already
    /// spoken, and will not do so again. Each reports its echoes once a second.
    fn speakers(&self) -> BTreeSet<MemberId> {
        let host = self.host.and_then(|host| self.members.get(&host));
        let records = host.into_iter().flat_map(|host| host.subject.records.iter());
        let round = self.profile.slot * u32::try_from(records.clone().count() + 1).unwrap_or(u32::MAX);
        let speakers = records.filter_map(|record| {
            let observer = &self.members.get(&record.observer)?.subject;
            let heard_until = record.last_echo?.latest() + HEARTBEAT_INTERVAL + round;
            (observer.is_unheard() && observer.last_sign()? < heard_until).then_some(record.observer)
        });
        speakers.collect()
    }
}
