//! Tells the agents of Nodes with a [gate](detector_core::gate) what they cannot see: the stewards' mode, whether a pod could be forced
//! there, and whether their Node has changed.

mod pod_check;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::rules::force::gate_notices::pod_check::PodCheck;
use crate::rules::rule::{Change, ClusterRule};
use detector_core::gate::{GateNotice, Label};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeRequest;
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_k8s::objects::Node;

/// Interval of the notices to one agent.
const NOTICE_INTERVAL: Duration = Duration::from_secs(2);

/// Notices go out in batches of at most this size, with this pause, so that they delay no verdict. 5,000 take 2.5 s.
/// The reads for the check of the pods keep the same pause.
const BATCH: usize = 100;
const BATCH_PAUSE: Duration = Duration::from_millis(50);

/// The first steward lists the pods of each Node at this interval, if the pause between two lists allows it.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
const LIST_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct GatedNode {
    digest: u64,
    has_waiting_pod: Option<bool>,
    notice_at: Instant,
    list_at: Instant,
}

/// The Nodes that have the label, or whose gate is still on.
#[derive(Debug, Default)]
pub(crate) struct GateNotices {
    nodes: BTreeMap<MemberId, GatedNode>,
    /// None: there is no such Node.
    due: Option<Instant>,
    sent_at: Instant,
    /// The check of one Node's pods that is under way.
    check: Option<PodCheck>,
    /// Whether a read is in flight.
    is_reading: bool,
    listed_at: Instant,
}

impl ClusterRule for GateNotices {
    fn note(&mut self, change: Change<'_>, context: &Context) {
        match change {
            Change::Node(member, node) => self.handle_node(member, node, context.now),
            Change::NodeGone(member) => _ = self.nodes.remove(&member),
            Change::Switched => {
                self.nodes
                    .values_mut()
                    .for_each(|gated| gated.notice_at = context.now);
                self.due = self.due.map(|_| context.now);
            }
            _ => {}
        }
    }

    /// Sends the notices and the read that are due.
    fn step(&mut self, context: &mut Context) {
        if self.is_reading && !self.check.as_ref().is_some_and(|check| check.is_reading(context)) {
            (self.is_reading, self.due) = (false, Some(context.now));
        }
        while self
            .due
            .is_some_and(|due| context.reached(due.max(self.sent_at + BATCH_PAUSE)))
        {
            self.send(context);
        }
    }
}

impl GateNotices {
    /// Handles a new state of any Node.
    fn handle_node(&mut self, subject: MemberId, node: &Node, now: Instant) {
        let is_on = node.boot.is_some_and(|boot| node.armed_gate(boot).is_some());
        if node.gate_label() == Label::Off && !is_on {
            self.nodes.remove(&subject);
            return;
        }
        let digest = node.gate_state().digest();
        let gated = self.nodes.entry(subject).or_insert(GatedNode {
            digest: !digest,
            has_waiting_pod: None,
            notice_at: now,
            list_at: now,
        });
        if std::mem::replace(&mut gated.digest, digest) != digest {
            gated.notice_at = now;
            self.due = Some(now);
        }
    }

    fn send(&mut self, context: &mut Context) {
        let now = context.now;
        self.sent_at = now;
        let read_at = self.check_pods(context);
        let mut due: Vec<_> = self
            .nodes
            .iter_mut()
            .filter(|(_, gated)| gated.notice_at <= now)
            .collect();
        due.sort_by_key(|(_, gated)| gated.notice_at);
        let notices = due.into_iter().take(BATCH).map(|(&subject, gated)| {
            gated.notice_at = now + NOTICE_INTERVAL;
            // Only the first steward looks, so the knowledge of another one is old.
            gated.has_waiting_pod.take_if(|_| context.mesh.rank != 0);
            let notice = GateNotice {
                mode: mode_for(subject, context),
                has_waiting_pod: gated.has_waiting_pod,
                digest: gated.digest,
            };
            (subject, notice)
        });
        let notices: Vec<_> = notices.collect();
        if !notices.is_empty() {
            context.ask(JudgeRequest::SendGateNotices(notices));
        }
        self.due = self
            .nodes
            .values()
            .map(|gated| gated.notice_at.min(read_at))
            .min();
    }

    /// Sends the next read of the present check, or starts that of the Node that has waited longest. Returns when to call it
    /// again.
    fn check_pods(&mut self, context: &mut Context) -> Instant {
        if self.is_reading {
            return Instant::NEVER;
        }
        if context.mesh.rank != 0 {
            self.check = None;
            return Instant::NEVER;
        }
        self.continue_check(context);
        let next = self.nodes.iter_mut().min_by_key(|(_, gated)| gated.list_at);
        let Some((&subject, gated)) = next.filter(|_| !self.is_reading) else {
            return Instant::NEVER;
        };
        let due = gated.list_at.max(self.listed_at + LIST_PAUSE);
        if context.now < due {
            return due;
        }
        (gated.list_at, self.listed_at) = (context.now + LIST_INTERVAL, context.now);
        self.check = Some(PodCheck::new(
            context.incident(IncidentId(0), subject, BootId(0)),
            context,
        ));
        self.continue_check(context);
        Instant::NEVER
    }

    /// Sends the next read of the check, or takes its result. After a failed check, the last result stays.
    fn continue_check(&mut self, context: &mut Context) {
        let Some(mut check) = self.check.take() else {
            return;
        };
        let Some(gated) = self.nodes.get_mut(&check.incident.subject) else {
            return;
        };
        if check.read(context) {
            (self.check, self.is_reading) = (Some(check), true);
        } else if let Some(allows) = check.allows_gate(context)
            && gated.has_waiting_pod.replace(allows) != Some(allows)
        {
            gated.notice_at = context.now;
        }
    }
}

/// A gate drops packets only if a commit could follow. Otherwise, it would be a risk without gain.
fn mode_for(subject: MemberId, context: &Context) -> Mode {
    let could_commit = context.config.settings.force.is_some()
        && context.mesh.has_stewards()
        && !context.nodes.is_reserved(subject)
        && context.hold_of_node(subject).is_none();
    let could_stay_shut = |node| context.webhooks.could_keep_gate_shut(node);
    if could_commit && !context.nodes.get(subject).is_some_and(could_stay_shut) {
        Mode::Enforce
    } else {
        Mode::Observe
    }
}
