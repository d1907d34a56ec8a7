//! Applies each input to the entry of a member: the messages of agents, and the requests of the remediation.

use std::collections::BTreeMap;

use crate::clock_offset::PeerTime;
use crate::identity::{BootId, MemberId};
use crate::judge::{JudgeEvent, JudgeRequest};
use crate::message::{
    Ability, Goodbye, HeardSubject, Heartbeat, Hint, LossCount, Message, Report, TcpPingAnswer,
};
use crate::time::Instant;
use crate::verdict::Evidence;

use super::dead::Requester;
use super::lossy::ObservedLoss;
use super::peer::Peer;
use super::records::{MessageStamp, SignOfLife, StoredReport};
use super::subject::Subject;
use super::{Command, Judge, MemberEntry};

impl Judge {
    /// Handles a message from an agent. `sealed` is the time of sealing by the agent's clock.
    pub fn handle_message(
        &mut self,
        from: MemberId,
        incarnation: u64,
        sealed: PeerTime,
        message: &Message,
        now: Instant,
    ) {
        self.check_tick(now);
        if self.lost.remove(&from) {
            // It may hear the subjects, whatever the ledger still says.
            self.assign_observers(now);
        }
        let Some(MemberEntry { peer, subject }) = self.members.get_mut(&from) else {
            self.counters.strangers += 1;
            return;
        };
        let is_new_agent = peer.incarnation != incarnation;
        peer.note_message(incarnation, sealed, now);
        subject.health.note_message(is_new_agent, now);
        if is_new_agent && let Some(network) = self.pod_pings.hosts.get_mut(&from) {
            network.handle_new_agent(now);
        }
        subject.key_heard_at.get_or_insert(now);
        if let Message::Pong(number) = message
            && peer.handle_pong(*number, sealed, now)
        {
            subject.health.note_pong();
        }
        let stamp = MessageStamp {
            incarnation,
            sealed,
            arrived: now,
        };
        if !matches!(message, Message::Heartbeat(_) | Message::Goodbye(_)) {
            self.note_sign_of_sender(from, &stamp);
        }
        match message {
            Message::Heartbeat(heartbeat) => self.handle_heartbeat(from, stamp, *heartbeat),
            Message::Hint(hint) => self.handle_hint(*hint, now),
            Message::Report(report) => self.handle_report(from, stamp, report),
            Message::HeardSubjects(heard) => self.handle_heard_subjects(from, &stamp, heard),
            Message::TcpPingAnswer(answer) => self.handle_tcp_ping_answer(from, *answer, false, now),
            Message::TcpPingAccepted(answer) => self.handle_tcp_ping_answer(from, *answer, true, now),
            Message::Goodbye(goodbye) => self.handle_goodbye(from, stamp, *goodbye),
            Message::Losses(counts) => self.handle_losses(from, counts, now),
            Message::PodPingResult(result) => self.handle_pod_ping_result(from, *result, now),
            // The steward itself keeps votes, and what operators want to know.
            Message::Pong(_) | Message::AgentInfo(_) | Message::Vote(_) | Message::GateStatus(_) => {}
            // These messages are for agents only.
            Message::Confirm(_)
            | Message::Ping(_)
            | Message::RollCall
            | Message::Stuck(_)
            | Message::PodPing(_)
            | Message::RefusalList(_)
            | Message::Drill(_)
            | Message::Ballot(_)
            | Message::GateNotice(_)
            | Message::News(_)
            | Message::NewsDigest(_)
            | Message::StewardNews(_)
            | Message::RosterRequest(_)
            | Message::RosterPart(_) => {
                self.counters.misdirected += 1;
            }
        }
    }

    /// Returns the subject of a message or request. Unknown subjects are counted.
    fn find_subject(&mut self, id: MemberId) -> Option<&mut Subject> {
        let entry = self.members.get_mut(&id);
        self.counters.unknown_subjects += u64::from(entry.is_none());
        entry.map(|entry| &mut entry.subject)
    }

    /// A message is a sign of life of the current boot if the same agent sent this boot's heartbeat.
    /// Heartbeats and goodbyes name their boot themselves.
    fn note_sign_of_sender(&mut self, from: MemberId, stamp: &MessageStamp) {
        let Some(MemberEntry { subject, .. }) = self.members.get_mut(&from) else {
            return;
        };
        if subject.health.is_current_agent(stamp.incarnation) {
            subject.note_sign(stamp.arrived);
            if subject.dead.is_dead() || self.ticking_subjects.contains(&from) {
                self.evaluate(from, stamp.arrived);
            }
        }
    }

    fn handle_heartbeat(&mut self, from: MemberId, stamp: MessageStamp, heartbeat: Heartbeat) {
        let Some(MemberEntry { peer, subject }) = self.members.get_mut(&from) else {
            return;
        };
        // The control channel rejects older incarnations of an agent. So another incarnation is newer,
        // whatever boot it names.
        let is_old_boot = subject.is_ended(heartbeat.boot) && subject.agent == Some(stamp.incarnation);
        if heartbeat.boot == BootId(0) || is_old_boot || subject.health.is_outdated(&stamp) {
            self.counters.outdated += 1;
            return;
        }
        let now = stamp.arrived;
        if heartbeat.boot != subject.boot {
            subject.start_boot(heartbeat.boot, now);
        }
        subject.agent = Some(stamp.incarnation);
        subject.health.note_heartbeat(stamp, heartbeat.health);
        subject.note_sign(now);
        peer.has_other_profile = heartbeat.config != self.config;
        peer.note_roster(heartbeat.roster, stamp.sealed);
        self.evaluate(from, now);
    }

    fn handle_goodbye(&mut self, from: MemberId, stamp: MessageStamp, goodbye: Goodbye) {
        let Some(MemberEntry { subject, .. }) = self.members.get_mut(&from) else {
            return;
        };
        if goodbye.boot != subject.boot && subject.boot != BootId(0) {
            self.counters.other_boot += 1;
            return;
        }
        if subject.boot == BootId(0) {
            subject.start_boot(goodbye.boot, stamp.arrived);
        }
        if subject.health.is_outdated(&stamp) {
            self.counters.outdated += 1;
            return;
        }
        subject.note_sign(stamp.arrived);
        subject.health.note_goodbye(stamp, goodbye.reason);
        self.evaluate(from, stamp.arrived);
    }

    fn handle_hint(&mut self, hint: Hint, now: Instant) {
        let Some(subject) = self.find_subject(hint.subject) else {
            return;
        };
        if hint.boot != subject.boot {
            self.counters.other_boot += 1;
            return;
        }
        subject.note_loss(hint.incident, now);
        self.evaluate(hint.subject, now);
    }

    fn handle_report(&mut self, from: MemberId, stamp: MessageStamp, report: &Report) {
        let has_other_profile = report.config != self.config;
        let now = stamp.arrived;
        let Some(subject) = self.find_subject(report.subject) else {
            return;
        };
        if report.echo.is_some()
            && let Some(record) = subject.records.get_mut(from)
        {
            record.boot = report.boot;
        }
        subject.follow_quorum_to_new_boot(now);
        let ages = [report.echo, report.sign];
        let sign = ages.into_iter().flatten().min();
        let sign = sign.map(|age| SignOfLife::reported(&stamp, age));
        let is_answer = subject
            .confirmation
            .is_some_and(|round| round.nonce == report.nonce);
        let is_current_boot = report.boot == subject.boot && report.boot != BootId(0);
        let is_early = subject.boot == BootId(0) && !has_other_profile;
        let record = subject.records.get_mut(from);
        if !is_current_boot {
            if let Some(record) = record.filter(|_| is_answer || is_early) {
                if is_answer {
                    record.store_answer(StoredReport::of_other_boot(stamp, sign));
                } else {
                    record.store_early_report(StoredReport::new(stamp, report), sign);
                }
                self.evaluate(report.subject, now);
            }
            self.counters.other_boot += 1;
            return;
        }
        if let Some(record) = record {
            if let Some(sign) = sign {
                record.note_sign(sign);
            }
            if let Some(age) = report.echo {
                record.note_echo(SignOfLife::reported(&stamp, age));
            }
            let mut stored = StoredReport::new(stamp, report);
            if has_other_profile {
                stored.disable();
            }
            if is_answer {
                record.store_answer(stored.clone());
            }
            record.store_report(stored);
            if !report.losses.is_empty() {
                subject.note_loss(report.incident, now);
            }
            self.counters.other_config += u64::from(has_other_profile);
            self.is_majority_needed |= report.ability == Ability::MostSilent;
            self.note_contradiction(from, report.subject, now);
            self.evaluate(report.subject, now);
        } else {
            // A member that does not observe the subject could otherwise hold each `Dead` alone.
            self.counters.other_observers += 1;
        }
    }

    /// Notes if the newest report of an observer has lost probes after which its subject was heard.
    fn note_contradiction(&mut self, observer: MemberId, subject: MemberId, now: Instant) {
        let is_contradicted = || {
            let (subject, peer) = (
                &self.members.get(&subject)?.subject,
                &self.members.get(&observer)?.peer,
            );
            let record = subject
                .records
                .iter()
                .find(|record| record.observer == observer)?;
            let sign = subject.last_sign()?;
            Some(record.report.as_ref()?.has_losses_before(sign, &peer.offset))
        };
        if is_contradicted() == Some(true)
            && let Some(entry) = self.members.get_mut(&observer)
        {
            entry.peer.contradicted_at = Some(now);
        }
    }

    fn handle_heard_subjects(&mut self, from: MemberId, stamp: &MessageStamp, all_heard: &[HeardSubject]) {
        let now = stamp.arrived;
        for heard in all_heard {
            let Some(subject) = self.find_subject(heard.subject) else {
                continue;
            };
            let state = |subject: &Subject| {
                let health = subject.health.word(&subject.records);
                (subject.boot, subject.is_known(), health.unwrap_or_default())
            };
            let old_state = state(subject);
            let sign = SignOfLife::reported(stamp, heard.echo);
            let Some(record) = subject.records.get_mut(from) else {
                self.counters.other_observers += 1;
                continue;
            };
            record.boot = heard.boot;
            subject.follow_quorum_to_new_boot(now);
            if heard.boot != subject.boot || heard.boot == BootId(0) {
                continue;
            }
            if let Some(record) = subject.records.get_mut(from) {
                record.note_sign(sign);
                record.note_echo(sign);
                record.note_agent(stamp, heard);
            }
            let has_changed = state(subject) != old_state;
            if has_changed || subject.dead.is_dead() || self.ticking_subjects.contains(&heard.subject) {
                self.evaluate(heard.subject, now);
            }
        }
    }

    /// Stores the counts of an observer. The sweep weighs them.
    fn handle_losses(&mut self, from: MemberId, counts: &[(MemberId, LossCount)], now: Instant) {
        let all = counts.iter().map(|(_, count)| *count).sum();
        for (subject, count) in counts {
            let subject = self.find_subject(*subject);
            if let Some(record) = subject.and_then(|subject| subject.records.get_mut(from)) {
                record.loss = Some(ObservedLoss::new(*count, all, now));
            }
        }
    }

    /// Notes an answered TCP ping. Only the subject's observers are believed.
    fn handle_tcp_ping_answer(
        &mut self,
        from: MemberId,
        answer: TcpPingAnswer,
        is_accepted: bool,
        now: Instant,
    ) {
        let Some(subject) = self.find_subject(answer.subject) else {
            return;
        };
        let is_observer = subject.records.get_mut(from).is_some();
        if is_observer
            && subject
                .dead
                .life
                .note_tcp_ping(now.before(answer.age), is_accepted)
        {
            self.evaluate(answer.subject, now);
        }
    }

    /// Notes that a member has a new key from now on. Everything that was heard from it under its old key is
    /// forgotten. No verdict waits for its reports until it is heard again.
    pub fn handle_new_key(&mut self, member: MemberId) {
        if let Some(entry) = self.members.get_mut(&member) {
            entry.subject.key_heard_at = None;
            entry.peer = Peer::default();
        }
    }

    /// Handles a request from the remediation.
    pub fn handle_request(&mut self, request: &JudgeRequest, now: Instant) {
        self.check_tick(now);
        match request {
            JudgeRequest::Confirm { subject, boot, nonce } => {
                self.start_confirmation(*subject, *boot, *nonce, now);
            }
            JudgeRequest::InRemediation(members) => {
                self.in_remediation = members.iter().copied().collect();
                self.count_members(now);
            }
            JudgeRequest::Gone(members) => {
                let gone: BTreeMap<MemberId, Instant> = members.iter().copied().collect();
                self.guard.has_gone = !gone.is_empty();
                let mut changed = Vec::new();
                for (id, MemberEntry { subject, .. }) in &mut self.members {
                    let since = gone.get(id).copied();
                    if std::mem::replace(&mut subject.dead.life.gone_since, since) != since {
                        changed.push(*id);
                    }
                }
                for id in changed {
                    self.evaluate(id, now);
                }
            }
            JudgeRequest::RollCall(member) => self.commands.push_back(Command::Send {
                to: *member,
                message: Message::RollCall,
            }),
            JudgeRequest::Lost(members) => {
                let is_heard = |id: &MemberId| {
                    let entry = self.members.get(id);
                    entry.is_some_and(|entry| entry.peer.is_heard(now))
                };
                self.lost = members.iter().copied().filter(|id| !is_heard(id)).collect();
                self.assign_observers(now);
            }
            JudgeRequest::Departing(members) => self.departing = members.iter().copied().collect(),
            JudgeRequest::Kubelet {
                subject: id,
                boot,
                report,
            } => {
                if let Some(subject) = self.find_subject(*id) {
                    subject.note_kubelet(*boot, *report, now);
                    self.evaluate(*id, now);
                }
            }
            JudgeRequest::SharedIdentity(members) => {
                let old = std::mem::replace(&mut self.shared, members.iter().copied().collect());
                let changed: Vec<MemberId> = old.symmetric_difference(&self.shared).copied().collect();
                for id in changed {
                    if let Some(entry) = self.members.get_mut(&id) {
                        entry.subject.shares_identity = self.shared.contains(&id);
                        self.evaluate(id, now);
                    }
                }
            }
            JudgeRequest::PodTargets(targets) => self.set_pod_targets(targets, now),
            JudgeRequest::SendStuckPods { subject, pods } => self.commands.push_back(Command::Send {
                to: *subject,
                message: Message::Stuck(*pods),
            }),
            JudgeRequest::Drill { subject, drill, .. } => {
                if let Some(subject) = self.find_subject(*subject) {
                    subject.dead.life.pings_ignored_until = now + drill.length;
                    subject.silences.note_drill(now + drill.length);
                }
                self.commands.push_back(Command::Send {
                    to: *subject,
                    message: Message::Drill(*drill),
                });
            }
            // No verdict depends on them.
            JudgeRequest::SendRefusalList { .. }
            | JudgeRequest::SendGateNotices(_)
            | JudgeRequest::ProveGate { .. } => {}
            JudgeRequest::AliveByApi {
                subject: id,
                announcement,
            } => {
                if let Some(subject) = self.find_subject(*id)
                    && subject.boot == announcement.boot
                {
                    subject.dead.life.note_alive_by_api(announcement.blocked, now);
                    self.evaluate(*id, now);
                }
            }
        }
    }

    fn start_confirmation(&mut self, id: MemberId, boot: BootId, nonce: u64, now: Instant) {
        let not_confirmed = |nonce| {
            Command::Event(JudgeEvent::ConfirmationResult {
                subject: id,
                boot,
                nonce,
                dead: false,
                evidence: Evidence::default(),
                at: now,
            })
        };
        let entry = self.members.get_mut(&id);
        let Some(entry) = entry.filter(|entry| entry.subject.boot == boot) else {
            self.commands.push_back(not_confirmed(nonce));
            return;
        };
        let old = entry
            .subject
            .start_confirmation(Requester::Remediation, nonce, now);
        let replaced = old.filter(|old| old.requester == Requester::Remediation);
        self.commands.extend(replaced.map(|old| not_confirmed(old.nonce)));
        self.evaluate(id, now);
    }
}
