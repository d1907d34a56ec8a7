//! The signed news of this steward: its verdicts about members with a problem, and its roster. Agents pass them on
//! ([`crate::gossip`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::JudgeEvent;
use crate::keys::HostKey;
use crate::message::SignedNews;
use crate::message::steward_news::{MAX_VERDICTS, NewsVerdict, StewardNews};
use crate::roster::{RosterRevision, RosterVersion};
use crate::time::Instant;
use crate::verdict::Verdict;

/// Number of agents that get new news from the steward itself.
pub(super) const RECEIVERS: usize = 8;

/// Shortest time between two versions. Later changes wait for the next one.
const INTERVAL: Duration = Duration::from_secs(1);

/// Time after which unchanged news get a new version. So people see that the steward runs.
const REPEAT: Duration = Duration::from_secs(60);

/// Writes the news.
pub(super) struct NewsWriter {
    own: MemberId,
    /// None: this steward writes no news.
    key: Option<HostKey>,
    version: u64,
    roster: RosterVersion,
    /// The verdicts that the news list, and when they began.
    verdicts: BTreeMap<MemberId, (Verdict, Instant)>,
    /// When the next version is due.
    write_at: Instant,
    allowed_at: Instant,
}

impl NewsWriter {
    pub(super) fn new(own: MemberId, now: Instant) -> Self {
        Self {
            own,
            key: None,
            version: 0,
            roster: RosterVersion::default(),
            verdicts: BTreeMap::new(),
            write_at: Instant::NEVER,
            allowed_at: now,
        }
    }

    /// Starts to write news. The versions continue above `version`.
    pub(super) fn start(&mut self, key: HostKey, version: u64) {
        (self.key, self.version) = (Some(key), version);
        self.write_at = self.allowed_at;
    }

    /// Sets the roster and its members. The verdicts about all others are forgotten.
    pub(super) fn set_roster(&mut self, roster: RosterVersion, members: &BTreeSet<MemberId>) {
        self.verdicts.retain(|subject, _| members.contains(subject));
        if self.roster != roster {
            self.roster = roster;
            self.note_change();
        }
    }

    /// The roster is the same, and follows the API server up to this revision.
    pub(super) fn set_revision(&mut self, revision: RosterRevision) {
        if self.roster.revision != revision {
            self.roster.revision = revision;
            self.note_change();
        }
    }

    /// Handles an event of the judge. Only changes of verdicts matter.
    pub(super) fn handle_judge_event(&mut self, event: &JudgeEvent) {
        let JudgeEvent::Changed {
            subject, verdict, at, ..
        } = event
        else {
            return;
        };
        let before = if matches!(verdict, Verdict::Unknown | Verdict::Alive) {
            self.verdicts.remove(subject)
        } else {
            let known = self.verdicts.get(subject).filter(|(known, _)| known == verdict);
            let since = known.map_or(*at, |(_, since)| *since);
            self.verdicts.insert(*subject, (*verdict, since))
        };
        if before.map(|(verdict, _)| verdict) != self.verdicts.get(subject).map(|(verdict, _)| *verdict) {
            self.note_change();
        }
    }

    fn note_change(&mut self) {
        if self.key.is_some() {
            self.write_at = self.write_at.min(self.allowed_at);
        }
    }

    /// When [`Self::take_due`] has news to return.
    pub(super) const fn poll_timeout(&self) -> Instant {
        self.write_at
    }

    /// The news that are due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<SignedNews> {
        let key = self.key.as_ref().filter(|_| self.write_at <= now)?;
        let mut verdicts: Vec<NewsVerdict> = self
            .verdicts
            .iter()
            .map(|(subject, (verdict, since))| NewsVerdict {
                subject: *subject,
                verdict: *verdict,
                duration: now.since(*since),
            })
            .collect();
        // The most severe ones first, as there may be no room for all.
        verdicts.sort_by_key(|item| std::cmp::Reverse(item.verdict));
        let left_out = verdicts.len().saturating_sub(MAX_VERDICTS);
        verdicts.truncate(MAX_VERDICTS);
        self.version += 1;
        (self.allowed_at, self.write_at) = (now + INTERVAL, now + REPEAT);
        let news = StewardNews {
            steward: self.own,
            version: self.version,
            roster: self.roster,
            verdicts,
            left_out: u16::try_from(left_out).unwrap_or(u16::MAX),
        };
        Some(news.sign(key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{INTERVAL, NewsWriter, REPEAT};
    use crate::identity::{BootId, MemberId};
    use crate::judge::JudgeEvent;
    use crate::keys::HostKey;
    use crate::message::steward_news::{MAX_VERDICTS, StewardNews};
    use crate::roster::RosterVersion;
    use crate::time::Instant;
    use crate::verdict::{Causes, Evidence, Verdict};

    const BEGIN: Instant = Instant(1_000_000_000_000);

    fn changed(subject: u64, verdict: Verdict, at: Instant) -> JudgeEvent {
        JudgeEvent::Changed {
            subject: MemberId(subject),
            boot: BootId(1),
            incident: None,
            verdict,
            causes: Causes::default(),
            lasting: Causes::default(),
            evidence: Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            farewell: None,
            longest_silence: INTERVAL,
            at,
        }
    }

    fn writer() -> NewsWriter {
        let mut writer = NewsWriter::new(MemberId(9), BEGIN);
        writer.start(HostKey([1; 32]), 1_000);
        let members = (1..=100).map(MemberId).collect();
        writer.set_roster(RosterVersion::default(), &members);
        writer
    }

    fn take(writer: &mut NewsWriter, now: Instant) -> Option<StewardNews> {
        let signed = writer.take_due(now)?;
        Some(signed.open(&HostKey([1; 32]).public()).unwrap())
    }

    #[test]
    fn news_follow_the_verdicts_at_most_once_a_second() {
        let mut writer = writer();
        let first = take(&mut writer, BEGIN).unwrap();
        assert_eq!((first.version, first.verdicts.len()), (1_001, 0));
        writer.handle_judge_event(&changed(1, Verdict::Alive, BEGIN));
        assert_eq!(writer.poll_timeout(), BEGIN + REPEAT);
        writer.handle_judge_event(&changed(1, Verdict::Partial, BEGIN));
        writer.handle_judge_event(&changed(1, Verdict::Dead, BEGIN));
        assert_eq!(take(&mut writer, BEGIN), None);
        let news = take(&mut writer, BEGIN + INTERVAL).unwrap();
        let verdict = news.verdicts.first().unwrap();
        assert_eq!((verdict.verdict, verdict.duration), (Verdict::Dead, INTERVAL));
        // The judge repeats a verdict that was not delivered.
        writer.handle_judge_event(&changed(1, Verdict::Dead, BEGIN + INTERVAL));
        assert_eq!(writer.poll_timeout(), BEGIN + INTERVAL + REPEAT);
        writer.handle_judge_event(&changed(1, Verdict::Alive, BEGIN + INTERVAL));
        assert_eq!(take(&mut writer, BEGIN + INTERVAL * 2).unwrap().verdicts, []);
    }

    #[test]
    fn worst_verdicts_come_first_if_there_are_too_many() {
        let mut writer = writer();
        for subject in 1..=100 {
            let verdict = if subject > 90 {
                Verdict::Dead
            } else {
                Verdict::Degraded
            };
            writer.handle_judge_event(&changed(subject, verdict, BEGIN));
        }
        let news = take(&mut writer, BEGIN).unwrap();
        assert_eq!((news.verdicts.len(), news.left_out), (MAX_VERDICTS, 36));
        let dead = news
            .verdicts
            .iter()
            .take_while(|item| item.verdict == Verdict::Dead);
        assert_eq!(dead.count(), 10);
        let members = BTreeSet::from([MemberId(95)]);
        writer.set_roster(RosterVersion::default(), &members);
        assert_eq!(take(&mut writer, BEGIN + REPEAT).unwrap().verdicts.len(), 1);
    }

    #[test]
    fn steward_without_a_key_writes_nothing() {
        let mut writer = NewsWriter::new(MemberId(9), BEGIN);
        writer.handle_judge_event(&changed(1, Verdict::Dead, BEGIN));
        assert_eq!(writer.poll_timeout(), Instant::NEVER);
        assert!(writer.take_due(BEGIN + REPEAT).is_none());
    }
}
