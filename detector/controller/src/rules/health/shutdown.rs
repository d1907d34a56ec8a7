//! Tells the judge of a graceful node shutdown. The kubelet reports it before it stops any pod, while our agent is stopped
//! last, and says goodbye only then.

use crate::context::Context;
use crate::rules::rule::{Rule, Subject};
use detector_core::identity::{BootId, MemberId};
use detector_core::judge::{JudgeRequest, KubeletReport};
use detector_core::profile::ALIVE_REPEAT;
use detector_core::time::Instant;

pub(crate) fn is_reported(member: MemberId, context: &Context) -> bool {
    reported_boot(member, context).is_some()
}

fn reported_boot(member: MemberId, context: &Context) -> Option<BootId> {
    context
        .nodes
        .get(member)
        .filter(|node| node.reports_shutdown)?
        .boot
}

/// The rule for one node. The judge forgets a report that is not repeated, which undoes a cancelled shutdown.
#[derive(Debug, Default)]
pub(crate) struct ShutdownReport {
    repeat_at: Instant,
}

impl Rule for ShutdownReport {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let (subject, report) = (subject.incident.subject, KubeletReport::ShuttingDown);
        if let Some(boot) = reported_boot(subject, context)
            && context.reached(self.repeat_at)
        {
            self.repeat_at = context.after(ALIVE_REPEAT).at;
            context.ask(JudgeRequest::Kubelet {
                subject,
                boot,
                report,
            });
        }
        false
    }
}
