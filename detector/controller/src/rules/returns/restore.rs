//! Makes the pods of a node ready again as soon as it is heard, by its observers or the API server, and its ledger entry is revoked. The kubelet would do that
//! too, but only at its next round, up to 10 s later.
//!
//! A pod is restored only if our mark says that it was ready in this very boot, and nothing else speaks against it. Each
//! steward looks in its turn, so the one that wrote the marks may be gone.

use crate::context::Context;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::{self, RETRY};
use crate::model::task::{Incident, Moment};
use crate::rules::rule::{Rule, Subject};
use crate::write::queue::Write;
use detector_core::identity::{BootId, MemberId};
use detector_core::profile::TAKEOVER;
use detector_core::time::Instant;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::Pod;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

const KIND: WriteKind = WriteKind::Restore;

/// Whether the boot that the ledger names is back.
pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    let entry = context.ledger.get(member);
    entry.is_some_and(|entry| heard_boot(member, context) == Some(entry.boot))
}

/// The boot whose pods may be ready.
fn heard_boot(member: MemberId, context: &Context) -> Option<BootId> {
    // On a Node that is not ready, the pods would not be ready without us either.
    let is_ready = context
        .nodes
        .get(member)
        .is_some_and(|node| !node.is_lost && !node.is_not_ready);
    // While the entry stands, another steward finds the node dead, and this one may only lag behind.
    let entry = context.ledger.get(member);
    let is_revoked = entry.is_none_or(|entry| entry.progress == Progress::Revoked);
    // Only its observers can show that a fenced host is back. Without them, a gate shuts.
    let heard = match context.nodes.get(member) {
        Some(node) if node.is_fenced() || node.gate.is_some() => context.verdicts.heard_boot(member),
        _ => context.verdicts.living_boot(member, context.now),
    };
    heard.filter(|_| is_ready && is_revoked && context.can_clean_up_on(member))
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
        self.due = match list.pods() {
            Some(_) => (!std::mem::replace(&mut self.has_listed, true)).then(|| context.after(RETRY)),
            None if matches!(list.outcome, Outcome::Refused(_)) => None,
            None => {
                self.failed_lists = self.failed_lists.saturating_add(1);
                Some(context.after(schedule::retry_pause(self.failed_lists)))
            }
        };
        for pod in list
            .pods()
            .unwrap_or_default()
            .iter()
            .filter(|pod| pod.is_restorable_in(boot))
        {
            let write = restore(pod, &incident, context).based_on(list.sent);
            context.ensure(&incident, write);
        }
        // A write may have failed while the list was on its way.
        self.step(subject, context)
    }
}

fn restore(pod: &Pod, incident: &Incident, context: &Context) -> Write {
    let call = Call::Restore {
        pod: pod.id.clone(),
        resource_version: pod.resource_version.clone(),
        at_ms: context.wall_ms(context.now),
        with_containers: pod.containers_marked,
        with_disruption: pod.marked,
    };
    Write::new(KIND, call).only_if(incident.requires(RequiredVerdict::Lives, Instant::NEVER))
}
