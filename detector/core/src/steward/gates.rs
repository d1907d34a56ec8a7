//! A steward's messages about [gates](crate::gate): notices and ballots go out, votes and states come in.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Steward, StewardCommand};
use crate::control::Delivery;
use crate::gate::{GateNotice, GateStatus, NodeState, Obstacle, Step, Votes};
use crate::identity::{BootId, MemberId};
use crate::judge::JudgeEvent;
use crate::message::Message;
use crate::time::Instant;

/// A gate is in the status for this time after its last notice.
const NOTICE_MEMORY: Duration = Duration::from_secs(6);

/// An agent's report counts for this time, in which it sends two more.
const REPORT_VALID: Duration = Duration::from_secs(25);

/// The gates of all members.
#[derive(Debug, Default)]
pub(super) struct Gates(BTreeMap<MemberId, MemberGate>);

#[derive(Debug, Default)]
struct MemberGate {
    votes: Votes,
    /// The times of the first and of the last notice.
    noticed: Option<(Instant, Instant)>,
    report: Option<(GateStatus, Instant)>,
}

impl Gates {
    /// Forgets all other members.
    pub(super) fn keep(&mut self, members: &BTreeSet<MemberId>) {
        self.0.retain(|member, _| members.contains(member));
    }

    /// Handles any message of an agent.
    pub(super) fn handle_message(&mut self, from: MemberId, message: &Message, now: Instant) {
        if let Message::Vote(vote) = message
            && let Some(gate) = self.0.get_mut(&vote.host)
        {
            gate.votes.handle_vote(from, vote);
        } else if let Message::GateStatus(status) = message {
            self.0.entry(from).or_default().report = Some((*status, now));
        }
    }

    /// The state of each gate whose agent gets notices, and has had time to report.
    pub(super) fn status(&self, now: Instant) -> BTreeMap<MemberId, GateStatus> {
        let unanswered = GateStatus {
            obstacle: Some(Obstacle::NoAnswer),
            ..GateStatus::default()
        };
        let status = |(member, gate): (&MemberId, &MemberGate)| {
            let (first, _) = gate
                .noticed
                .filter(|(_, last)| now.since(*last) < NOTICE_MEMORY)?;
            match gate.report.filter(|(_, at)| now.since(*at) < REPORT_VALID) {
                Some((status, _)) => Some((*member, status)),
                None => (now.since(first) >= REPORT_VALID).then_some((*member, unanswered)),
            }
        };
        self.0.iter().filter_map(status).collect()
    }
}

impl Steward {
    pub(super) fn send_gate_notices(&mut self, notices: &[(MemberId, GateNotice)], now: Instant) {
        for (agent, notice) in notices {
            let noticed = &mut self.gates.0.entry(*agent).or_default().noticed;
            *noticed = Some((noticed.map_or(now, |(first, _)| first), now));
            self.control
                .send(*agent, &Message::GateNotice(*notice), Delivery::Once, now);
        }
    }

    pub(super) fn prove_gate(&mut self, node: &NodeState, boot: BootId, now: Instant) {
        if let Step::Commit { resource_version } = self.step_gate(node, boot, false, now) {
            let subject = node.member;
            let event = JudgeEvent::GateProven {
                subject,
                resource_version,
            };
            self.commands.push_back(StewardCommand::JudgeEvent(event));
        }
    }

    /// Takes the next [step](Votes::step) toward the proof that the gate of a dead boot is shut, and sends its ballots once.
    /// A hold of the judge counts like `is_held`.
    pub fn step_gate(&mut self, node: &NodeState, boot: BootId, is_held: bool, now: Instant) -> Step {
        let is_held = is_held || self.judge.hold(now).is_some();
        let step = self
            .gates
            .0
            .entry(node.member)
            .or_default()
            .votes
            .step(node, boot, is_held);
        if let Step::Ask(ballots) = &step {
            for ballot in ballots {
                let guard = MemberId(ballot.guard.member);
                self.control
                    .send(guard, &Message::Ballot(*ballot), Delivery::Once, now);
            }
        }
        step
    }
}
