//! The end of a fence, and of the request for one.
//!
//! A fenced host gets no pods for the rest of its boot, even if it is heard again: its old mounts and dirty pages would meet
//! the new pod. Each step follows from the Node alone, so any steward can do it at any time.

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::schedule::{self, RETRY, SLOW_TURN};
use crate::model::task::{Incident, Moment};
use crate::rules::force::half_ended::HalfEndedPods;
use crate::rules::rule::{Rule, Subject};
use crate::write::queue::{Event, Write};
use detector_core::identity::{BootId, MemberId};
use detector_k8s::call::WriteKind;
use detector_k8s::change::NodeChange;
use detector_k8s::objects::fence::{BootTaint, FenceRequest};
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Node, Taint};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;

/// A fenced boot must be heard for this time before its reboot is asked for. The first packets after a reboot can count
/// for the old boot.
const HEARD_FOR: Duration = Duration::from_secs(10);

/// The writes, in the order in which they are done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnfenceWrite {
    /// Remove a taint `out-of-service` that is wrong by now. Kubernetes would force pods of a living boot.
    Untaint,
    /// End the request for a fence, as somebody would cut the power of a healthy host.
    Withdraw,
    /// Ask for the reboot of a fenced host that is heard.
    AskForReboot,
    /// Remove the annotation. The recovery then removes our taint.
    Unfence,
}

const HOST_IS_BACK: &str =
    "it is heard again, but it was fenced: reset it, as a clean shutdown could write to its old volumes";

/// The kinds of these writes.
const KINDS: [WriteKind; 2] = [WriteKind::FenceWanted, WriteKind::Unfence];

/// The next write.
#[derive(Debug)]
struct Next {
    write: UnfenceWrite,
    /// When it is due. The end of the fence needs a list of the attachments that is requested after this moment.
    due: Moment,
    /// Number of such lists.
    lists: u32,
    has_told_of_volumes: bool,
}

/// The rule that removes the records which a forced move has left on one Node.
#[derive(Debug, Default)]
pub(crate) struct Unfence {
    half_ended: HalfEndedPods,
    next: Option<Next>,
}

impl Rule for Unfence {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let member = subject.incident.subject;
        if !may_write(member, context) {
            return false;
        }
        self.half_ended.step(subject, context);
        let (incident, task) = (&subject.incident, context.task(&subject.incident));
        if context.queue.is_writing(task, &KINDS) {
            return true;
        }
        let write = context
            .nodes
            .get(member)
            .and_then(|node| next_write(node, member, context));
        if self.next.take_if(|next| Some(next.write) != write).is_some() {
            context.queue.take_ended(task, &KINDS);
        }
        let Some(write) = write else {
            return false;
        };
        let wait = if write == UnfenceWrite::AskForReboot {
            HEARD_FOR
        } else {
            Duration::ZERO
        };
        let next = self.next.get_or_insert(Next {
            write,
            due: context.moment() + wait + SLOW_TURN * context.mesh.rank,
            lists: 0,
            has_told_of_volumes: false,
        });
        let is_due = match write {
            UnfenceWrite::Unfence if self.half_ended.keeps_fence() => {
                // The pods that are deleted now may start a detach.
                next.due.call = context.moment().call;
                false
            }
            UnfenceWrite::Unfence => next.are_volumes_gone(incident, context),
            _ => context.reached(next.due.at),
        };
        if let Some(node) = context.nodes.get(member).filter(|_| is_due) {
            let call = node.change(change(write, node, member, context));
            let write = match write {
                UnfenceWrite::Untaint | UnfenceWrite::Withdraw => Write::new(WriteKind::Unfence, call),
                UnfenceWrite::Unfence => Write::new(WriteKind::Unfence, call)
                    .then(Event::normal("NodeUnfenced", "it runs a new boot")),
                UnfenceWrite::AskForReboot => Write::new(WriteKind::FenceWanted, call)
                    .then(Event::alarm("FencedHostIsBack", HOST_IS_BACK)),
            };
            return context.ensure(incident, write);
        }
        false
    }
}

impl Next {
    /// Lists the attachments if that is due. Returns whether an answer has just shown that no detach is under way.
    fn are_volumes_gone(&mut self, incident: &Incident, context: &mut Context) -> bool {
        let (node, fresh) = (incident.node.clone(), Fresh::After(self.due));
        let Some(reading) = context.read(
            &Read::Attachments { node },
            fresh,
            Some(WriteKind::Unfence),
            incident,
        ) else {
            return false;
        };
        self.lists = self.lists.saturating_add(1);
        self.due = context.after(schedule::retry_pause(self.lists).max(RETRY));
        let Some(Answer::Attachments(attachments)) = reading.outcome.answer() else {
            return false;
        };
        let Some(ending) = attachments.iter().find(|attachment| attachment.is_ending) else {
            return true;
        };
        if !std::mem::replace(&mut self.has_told_of_volumes, true) {
            let note = format!(
                "it has rebooted, and gets pods when the volume {} is detached",
                ending.volume
            );
            context.create_event(incident, Event::warning("FenceKept", note));
        }
        false
    }
}

/// Without the option, the admission policies allow none of these writes.
fn may_write(subject: MemberId, context: &Context) -> bool {
    context.config.settings.force.is_some() && context.enforces_on(subject)
}

/// Whether the Node has something that this steward must remove some day.
pub(crate) fn has_records(subject: MemberId, context: &Context) -> bool {
    let has_any = |node: &Node| {
        node.fence.is_some()
            || node.fence_wanted.is_some()
            || node.taints.iter().any(|taint| BootTaint::of(taint).is_some())
    };
    may_write(subject, context) && context.nodes.get(subject).is_some_and(has_any)
}

/// Whether a fence keeps our taint `dead` on the Node. This holds with any options.
pub(crate) fn keeps_taint(subject: MemberId, context: &Context) -> bool {
    let node = context.nodes.get(subject);
    node.is_some_and(|node| node.is_fenced() || (node.fence.is_some() && may_write(subject, context)))
}

/// Whether the ledger shows a death of this boot that no sign of life has revoked.
fn is_dead_in_ledger(subject: MemberId, boot: Option<BootId>, context: &Context) -> bool {
    let entry = context.ledger.get(subject);
    entry.is_some_and(|entry| {
        entry.progress != Progress::Revoked && boot.is_none_or(|boot| entry.boot == boot)
    })
}

/// Whether this taint is about an earlier boot, or is an operator's word that the host has proved wrong.
fn is_wrong(taint: &Taint, node: &Node, subject: MemberId, context: &Context) -> bool {
    let (Some(own), Some(boot)) = (BootTaint::of(taint), node.boot) else {
        return false;
    };
    let is_heard =
        context.verdicts.heard_boot(subject) == Some(boot) && !is_dead_in_ledger(subject, node.boot, context);
    !own.holds_in(node.boot) || (is_heard && !node.is_fenced())
}

fn next_write(node: &Node, subject: MemberId, context: &Context) -> Option<UnfenceWrite> {
    if node
        .taints
        .iter()
        .any(|taint| is_wrong(taint, node, subject, context))
    {
        return Some(UnfenceWrite::Untaint);
    }
    if node.is_fenced() {
        let is_heard = context.verdicts.heard_boot(subject) == node.fence.map(|fence| fence.boot);
        return (is_heard && node.fence_wanted != Some(FenceRequest::NeedsReboot))
            .then_some(UnfenceWrite::AskForReboot);
    }
    let is_obsolete = match node.fence_wanted {
        None => false,
        Some(FenceRequest::NeedsReboot) => true,
        Some(FenceRequest::PodsWait(_)) => {
            context.ledger.is_readable() && !is_dead_in_ledger(subject, node.boot, context)
        }
    };
    if is_obsolete {
        return Some(UnfenceWrite::Withdraw);
    }
    (node.fence.is_some() && !node.is_unready()).then_some(UnfenceWrite::Unfence)
}

fn change(write: UnfenceWrite, node: &Node, subject: MemberId, context: &Context) -> NodeChange {
    let at_ms = context.wall_ms(context.now);
    let mut taints = node.taints.clone();
    taints.retain(|taint| !is_wrong(taint, node, subject, context));
    match write {
        UnfenceWrite::Untaint => NodeChange::Untaint { taints },
        UnfenceWrite::Unfence => NodeChange::Fence { taints, fence: None },
        UnfenceWrite::Withdraw => NodeChange::Request { request: None, at_ms },
        UnfenceWrite::AskForReboot => NodeChange::Request {
            request: Some(FenceRequest::NeedsReboot),
            at_ms,
        },
    }
}
