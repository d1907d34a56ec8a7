//! Makes the pods of a node ready again as soon as it is heard, by its observers or the API server, and its ledger entry is revoked. The kubelet would do that
//! too, but only at its next round, up to 10 s later.
//!
//! A pod is restored only if our mark says that it was ready in this very boot, and nothing else speaks against it. Each
//! steward looks in its turn, so the one that wrote the marks may be gone. A handed-over pod may have to go, so its
//! [settlement](super::settlement) decides about its mark.

use crate::context::Context;
use crate::model::api::{Precondition, RequiredVerdict};
use crate::model::schedule::{self, RETRY};
use crate::model::task::{Incident, Moment};
use crate::rules::returns::handover_steps::{heard_boot, paused_boot};
use crate::rules::rule::{Rule, Subject};
use crate::write::queue::Write;
use detector_core::identity::{BootId, MemberId};
use detector_core::profile::TAKEOVER;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

const KIND: WriteKind = WriteKind::Restore;

/// Whether the boot that the ledger names is back.
pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    // A dry run has left no marks.
    let entry = context
        .ledger
        .get(member)
        .filter(|_| context.enforces_on(member) || context.ledger.has_written(member));
    entry.is_some_and(|entry| heard_boot(member, context) == Some(entry.boot))
}

/// The rule that undoes the marks on one node.
#[derive(Debug, Default)]
pub(crate) struct Restore {
    /// The boot that was heard at the first step.
    boot: Option<BootId>,
    /// When the pods are listed next, unless a write fails.
    due: Option<Moment>,
    /// When the last list was requested.
    listed: Moment,
    /// Whether a list has been answered. A second one finds the marks that were still on their way.
    has_listed: bool,
    failed_lists: u32,
}

impl Rule for Restore {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let heard = heard_boot(subject.incident.subject, context);
        if self.boot.is_none() {
            (self.boot, self.due) = (heard, Some(context.moment() + TAKEOVER * context.mesh.rank));
        }
        let Some(boot) = heard.filter(|_| heard == self.boot) else {
            return false;
        };
        let incident = Incident {
            boot,
            ..subject.incident.clone()
        };
        let task = context.task(&incident);
        let after_failure = context.queue.next_list(task, &[KIND], self.listed);
        let mut due = self.due.into_iter().chain(after_failure).min();
        let Some(list) = context.poll(&mut due, &Read::pods_on(&incident.node), Some(KIND), &incident) else {
            return due.is_some() || context.queue.is_writing(task, &[KIND]);
        };
        self.listed = list.sent;
        let is_first = !self.has_listed;
        self.due = match list.pods() {
            Some(_) => (!std::mem::replace(&mut self.has_listed, true)).then(|| context.after(RETRY)),
            None if matches!(list.outcome, Outcome::Refused(_)) => None,
            None => {
                self.failed_lists = self.failed_lists.saturating_add(1);
                Some(context.after(schedule::retry_pause(self.failed_lists)))
            }
        };
        // The first list can come before a settlement has begun, or before the ReplicaSet has deleted its surplus.
        let is_settling = is_first || paused_boot(incident.subject, context) == Some(boot);
        let may_go = |pod: &Pod| (is_settling && pod.handover.is_some()) || (is_first && pod.is_chosen());
        let pods = list.pods().into_iter().flatten();
        for pod in pods.filter(|pod| pod.is_restorable_in(boot) && !may_go(pod)) {
            context.ensure(
                &incident,
                write(pod, boot, &incident, context).based_on(list.sent),
            );
        }
        // A write may have failed while the list was on its way.
        self.step(subject, context)
    }
}

/// The write that undoes the mark of a pod that was ready in this boot.
pub(super) fn write(pod: &Pod, boot: BootId, incident: &Incident, context: &Context) -> Write {
    let call = Call::Restore {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        at_ms: context.wall_ms(context.now),
        with_containers: pod.containers_marked,
        with_disruption: pod.marked,
    };
    let precondition = Precondition {
        boot,
        ..incident.requires(RequiredVerdict::Lives, Instant::NEVER)
    };
    Write::new(KIND, call).only_if(precondition).undoing(true)
}
