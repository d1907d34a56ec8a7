//! The end of a fence, and of the request for one.
//!
//! A fenced host gets no pods for the rest of its boot, even if it is heard again: its old mounts and dirty pages would meet
//! the new pod. Each step follows from the Node alone, so any steward can do it at any time.

use std::time::Duration;

use crate::context::{Context, Incident};
use crate::purpose::{NodeCall, ReleaseCall};
use crate::schedule::{self, RETRY, SLOW_TURN};
use detector_core::identity::{BootId, MemberId};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::change::NodeChange;
use detector_k8s::objects::fence::{BootTaint, FenceRequest};
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{Node, Taint};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// A fenced boot must be heard for this time before its reboot is asked for. The first packets after a reboot can count
/// for the old boot.
const HEARD_FOR: Duration = Duration::from_secs(10);

/// The writes, in the order in which they are done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleaseWrite {
    /// Remove a taint `out-of-service` that is wrong by now. Kubernetes would force pods of a living boot.
    Untaint,
    /// End the request for a fence, as somebody would cut the power of a healthy host.
    Withdraw,
    /// Ask for the reboot of a fenced host that is heard.
    AskForReboot,
    /// Remove the annotation. The recovery then removes our taint.
    Unfence,
}

/// This steward's work on the records that a forced move has left on one Node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Release {
    /// The next write, and when it is due.
    next: Option<(ReleaseWrite, Instant)>,
    is_busy: bool,
    /// Number of calls that were sent for it.
    tries: u32,
    /// Whether the last list has shown that no detach is under way.
    are_volumes_gone: bool,
    has_told_of_volumes: bool,
}

impl Release {
    /// Sends the call that is due. Without `may_unfence`, the annotation stays for now.
    pub(super) fn step(&mut self, may_unfence: bool, incident: &Incident, context: &mut Context) {
        if self.is_busy {
            return;
        }
        let node = context
            .nodes
            .get(incident.subject)
            .filter(|_| may_write(incident.subject, context));
        let Some((node, write)) =
            node.and_then(|node| Some((node, next_write(node, incident.subject, context)?)))
        else {
            *self = Self::default();
            return;
        };
        let wait = if write == ReleaseWrite::AskForReboot {
            HEARD_FOR
        } else {
            Duration::ZERO
        };
        if self.next.is_none_or(|(next, _)| next != write) {
            *self = Self {
                next: Some((write, context.now + wait + SLOW_TURN * context.rank)),
                ..Self::default()
            };
        }
        if context.now < self.due() && !self.are_volumes_gone {
            return;
        }
        if write == ReleaseWrite::Unfence && !may_unfence {
            // The pods that are deleted now may start a detach.
            self.are_volumes_gone = false;
            return;
        }
        let (call, purpose) = if write == ReleaseWrite::Unfence && !std::mem::take(&mut self.are_volumes_gone)
        {
            (
                Call::Read(Read::Attachments {
                    node: node.name.clone(),
                }),
                ReleaseCall::ListAttachments,
            )
        } else {
            (
                node.change(change(write, node, incident.subject, context)),
                ReleaseCall::Write(write),
            )
        };
        (self.is_busy, self.tries) = (true, self.tries.saturating_add(1));
        self.next = Some((write, context.now + schedule::retry_pause(self.tries).max(RETRY)));
        context.send(incident, None, call, NodeCall::Release(purpose));
    }

    /// Handles the answer to a call. The new state of the Node is already stored.
    pub(crate) fn handle_answer(
        &mut self,
        call: ReleaseCall,
        outcome: Outcome,
        incident: &Incident,
        context: &mut Context,
    ) {
        self.is_busy = false;
        let Outcome::Done(answer) = outcome else {
            return;
        };
        match (call, answer) {
            (ReleaseCall::ListAttachments, Answer::Attachments(attachments)) => {
                let ending = attachments.iter().find(|attachment| attachment.is_ending);
                self.are_volumes_gone = ending.is_none();
                if let Some(attachment) =
                    ending.filter(|_| !std::mem::replace(&mut self.has_told_of_volumes, true))
                {
                    let note = format!(
                        "it has rebooted, and gets pods when the volume {} is detached",
                        attachment.volume
                    );
                    context.create_event(incident, true, "FenceKept", note);
                }
            }
            (ReleaseCall::Write(ReleaseWrite::AskForReboot), _) => {
                let note = "it is heard again, but it was fenced: reset it, as a clean shutdown could write to its old volumes";
                context.alarm(format!("{}: {note}", incident.node));
                context.create_event(incident, true, "FencedHostIsBack", note.to_owned());
            }
            (ReleaseCall::Write(ReleaseWrite::Unfence), _) => {
                context.create_event(
                    incident,
                    false,
                    "NodeUnfenced",
                    String::from("it runs a new boot"),
                );
            }
            (
                ReleaseCall::Write(ReleaseWrite::Untaint | ReleaseWrite::Withdraw)
                | ReleaseCall::ListAttachments,
                _,
            ) => {}
        }
    }

    fn due(&self) -> Instant {
        self.next.map_or(Instant::NEVER, |(_, at)| at)
    }

    /// When the next call is due.
    pub(super) fn deadline(&self, context: &Context) -> Instant {
        context.timer(self.due())
    }
}

/// Without the option, the admission policies allow none of these writes.
pub(super) fn may_write(subject: MemberId, context: &Context) -> bool {
    context.config.settings.force.is_some() && !context.is_dry_run_on(subject)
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

fn next_write(node: &Node, subject: MemberId, context: &Context) -> Option<ReleaseWrite> {
    if node
        .taints
        .iter()
        .any(|taint| is_wrong(taint, node, subject, context))
    {
        return Some(ReleaseWrite::Untaint);
    }
    if node.is_fenced() {
        let is_heard = context.verdicts.heard_boot(subject) == node.fence.map(|fence| fence.boot);
        return (is_heard && node.fence_wanted != Some(FenceRequest::NeedsReboot))
            .then_some(ReleaseWrite::AskForReboot);
    }
    let is_obsolete = match node.fence_wanted {
        None => false,
        Some(FenceRequest::NeedsReboot) => true,
        Some(FenceRequest::PodsWait(_)) => {
            context.ledger.is_readable() && !is_dead_in_ledger(subject, node.boot, context)
        }
    };
    if is_obsolete {
        return Some(ReleaseWrite::Withdraw);
    }
    (node.fence.is_some() && !node.is_lost && !node.is_not_ready).then_some(ReleaseWrite::Unfence)
}

fn change(write: ReleaseWrite, node: &Node, subject: MemberId, context: &Context) -> NodeChange {
    let at_ms = context.wall_ms(context.now);
    let mut taints = node.taints.clone();
    taints.retain(|taint| !is_wrong(taint, node, subject, context));
    match write {
        ReleaseWrite::Untaint => NodeChange::Untaint { taints },
        ReleaseWrite::Unfence => NodeChange::Fence { taints, fence: None },
        ReleaseWrite::Withdraw => NodeChange::Request { request: None, at_ms },
        ReleaseWrite::AskForReboot => NodeChange::Request {
            request: Some(FenceRequest::NeedsReboot),
            at_ms,
        },
    }
}
