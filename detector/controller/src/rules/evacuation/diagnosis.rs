//! Whether a node is sick, by its verdict, its conditions and the Lease of its kubelet.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::model::sickness::Sickness;
use crate::model::task::Incident;
use crate::rules::evacuation::signs;
use crate::rules::shared::kubelet_lease::watch::{Lease, LeaseWatch, pause_among};
use detector_core::identity::{BootId, MemberId};
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Verdict};
use detector_k8s::call::WriteKind;

/// Pause between two reads of a kubelet's Lease.
const LEASE_PAUSE: Duration = Duration::from_secs(2);

/// The result of a diagnosis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Health {
    /// Nothing starts, and nothing is undone. A wait is not over, or the agent of the node does not report.
    #[default]
    Unknown,
    /// It shows no listed cause.
    Healthy,
    Sick(Sickness),
}

/// The listed causes of which a member shows a sign, each with the time for which that must last.
pub(super) fn symptoms(member: MemberId, context: &Context) -> BTreeMap<Sickness, Duration> {
    let listed = context.config.settings.evacuate.iter();
    let shown = listed.filter(|cause| signs::is_shown(**cause, member, context));
    let condition = context
        .nodes
        .get(member)
        .and_then(|node| node.sick_condition.as_ref());
    shown
        .map(|cause| (*cause, Duration::ZERO))
        .chain(condition.map(|condition| (Sickness::Condition, condition.wait)))
        .collect()
}

/// Whether the verdict has all problems of this member. An agent that is away or down reports none.
pub(super) fn is_reporting(member: MemberId, context: &Context) -> bool {
    let causes = context.verdicts.causes(member);
    match context.verdicts.get(member) {
        Some((_, Verdict::Alive)) => true,
        Some((_, Verdict::Degraded)) => {
            !causes.is_empty() && causes.iter().all(|cause| cause != Cause::Agent)
        }
        _ => false,
    }
}

/// What a steward has seen of one node.
#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    boot: BootId,
    /// Since when this boot has shown each sign without a break.
    since: BTreeMap<Sickness, Instant>,
    /// It runs while a cause depends on it.
    lease: Option<LeaseWatch>,
}

impl Diagnosis {
    pub(super) fn step(&mut self, incident: &Incident, context: &mut Context) -> Health {
        let member = incident.subject;
        if std::mem::replace(&mut self.boot, incident.boot) != incident.boot {
            (self.since, self.lease) = Default::default();
        }
        let symptoms = symptoms(member, context);
        self.since.retain(|cause, _| symptoms.contains_key(cause));
        let needs_lease = |cause: Sickness, context: &Context| {
            cause.rules().is_kubelet_silent && !context.sick.is_drill(member, cause, context.now)
        };
        let lease = if symptoms.keys().any(|cause| needs_lease(*cause, context)) {
            context.sick.followed.insert(member);
            let followed = context.sick.followed.len();
            let (first, blocks) = (pause_among(followed - 1), Some(WriteKind::DegradedTaint));
            let watch = self
                .lease
                .get_or_insert_with(|| LeaseWatch::new(first, blocks, context));
            watch.step(|_| pause_among(followed).max(LEASE_PAUSE), incident, context)
        } else {
            self.lease = None;
            context.sick.followed.remove(&member);
            Lease::Renewed
        };
        let is_heard = context.verdicts.heard_boot(member).is_some();
        let mut is_sure = is_reporting(member, context);
        for (cause, wait) in symptoms {
            let since = *self.since.entry(cause).or_insert(context.now);
            if let Some((_, until)) = context.sick.sign(member, cause, context.now) {
                context.wake_at(until);
            }
            match needs_lease(cause, context).then_some(lease) {
                Some(Lease::Renewed) => {}
                None | Some(Lease::Overdue) if is_heard && context.reached(since + wait) => {
                    return Health::Sick(cause);
                }
                _ => is_sure = false,
            }
        }
        if is_sure { Health::Healthy } else { Health::Unknown }
    }
}
