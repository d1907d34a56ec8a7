//! The proof Gate in a forced move: when the guards of a dead host are asked, and for how long.

use std::time::Duration;

use crate::context::Context;
use crate::model::task::Incident;
use crate::rules::shared::failure::FailedNode;
use detector_core::gate::silence_before_vote;
use detector_core::judge::JudgeEvent;
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_k8s::objects::Node;

/// Interval of the requests for votes. Each also collects the answers to the last one.
const ASK_INTERVAL: Duration = Duration::from_millis(10);

/// Guards that live vote within this time. Another proof must not wait longer for one that has died with the host.
const PATIENCE: Duration = Duration::from_secs(1);

/// Pause before the guards are asked again.
const NEXT_TRY: Duration = Duration::from_secs(10);

/// The votes for one dead boot.
#[derive(Clone, Debug, Default)]
pub(super) struct GateProof {
    /// When the guards can vote. None: the gate is off, or only counts.
    due: Option<Instant>,
    /// Since when they are asked, and when next.
    asking: Option<(Instant, Instant)>,
    /// When they last failed to vote.
    given_up_at: Option<Instant>,
    /// The version of the Node whose guards have all voted.
    proven_version: Option<String>,
}

/// The state of the votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Poll {
    Proven,
    Pending,
    Failed,
}

impl GateProof {
    /// Takes the present state of the Node, and the votes.
    pub(super) fn note(&mut self, node: &FailedNode, context: &Context) {
        let Incident { subject, boot, .. } = *node.incident();
        if let Some(JudgeEvent::GateProven {
            subject: of,
            resource_version,
        }) = &context.turn.judge_event
            && *of == subject
        {
            self.proven_version = Some(resource_version.clone());
        }
        let object = context.node_of(node.incident());
        let record = object.as_ref().and_then(|node| node.armed_gate(boot));
        let record = record.filter(|record| record.terms.mode == Mode::Enforce);
        // At the verdict, the host has been silent for a window.
        let silence = record.map(|record| silence_before_vote(record.terms.pause));
        self.due =
            silence.map(|silence| node.failed_at() + silence.saturating_sub(context.config.profile.window));
    }

    /// From when on it is worth asking. [`Instant::NEVER`]: there is no gate.
    pub(super) fn available_at(&self) -> Instant {
        let again_at = self.given_up_at.map_or(Instant(0), |at| at + NEXT_TRY);
        self.due.map_or(Instant::NEVER, |due| due.max(again_at))
    }

    /// Whether the guards were asked in vain.
    pub(super) const fn has_failed(&self) -> bool {
        self.given_up_at.is_some()
    }

    /// Asks for the missing votes. Call it only if nothing else stands before the commit, because votes are final.
    pub(super) fn poll(&mut self, node: &Node, incident: &Incident, context: &mut Context) -> Poll {
        if self.proven_version.as_ref() == Some(&node.resource_version) {
            self.asking = None;
            return Poll::Proven;
        }
        let now = context.now;
        let (since, next_at) = self.asking.get_or_insert((now, now));
        if now.since(*since) >= PATIENCE {
            (self.asking, self.given_up_at) = (None, Some(now));
            return Poll::Failed;
        }
        if context.reached(*next_at) {
            *next_at = context.after(ASK_INTERVAL).at;
            if context.ask_guards(node, incident) {
                self.asking = None;
                return Poll::Proven;
            }
        }
        Poll::Pending
    }

    /// Ends the requests. The next one starts a new wait.
    pub(super) const fn stop(&mut self) {
        self.asking = None;
    }
}
