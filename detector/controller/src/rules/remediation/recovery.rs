//! Recovery: our taint is removed from a node that is heard again. The wait before this grows with each
//! death that was neither a shutdown nor a short pause.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::know::ledger::store::LedgerChange;
use crate::model::incident::Step;
use crate::model::schedule::{self, RETRY};
use crate::model::task::{Incident, Moment};
use crate::rules::shared::failure::{FailedNode, Notice};
use crate::rules::shared::taints::{self, TaintChange};
use crate::rules::{cold_start, force};
use crate::write::queue::Event;
use crate::write::queue::retry::End;
use detector_core::identity::MemberId;
use detector_core::profile::{FLAP_MEMORY, OBSERVERS, RETURN_HOLD_MAX_FACTOR, RETURN_ROUNDS};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::OwnTaint;
use detector_k8s::read::Read;

/// The endpoints are checked this long after the taint was removed. By then, a living kubelet has set its
/// pods to ready, and the EndpointSlice controller has done the same with their endpoints.
const CHECK_ENDPOINTS_AFTER: Duration = Duration::from_secs(12);

/// A check that fails is repeated once after this time, because it may have met the patches of a new gap.
const CHECK_AGAIN_AFTER: Duration = Duration::from_secs(3);

/// The unannounced deaths of each member within [`FLAP_MEMORY`].
#[derive(Debug, Default)]
pub(crate) struct Deaths(BTreeMap<MemberId, Vec<Instant>>);

impl Deaths {
    /// Notes one more death.
    pub(crate) fn note(&mut self, subject: MemberId, at: Instant) {
        let deaths = self.0.entry(subject).or_default();
        deaths.retain(|&death| at.since(death) < FLAP_MEMORY);
        // The factor has reached its maximum long before.
        if deaths.len() < 32 {
            deaths.push(at);
        }
    }

    /// Takes back the deaths from this time on, which have turned out to be a pause.
    pub(crate) fn take_back(&mut self, subject: MemberId, since: Instant) {
        if let Some(deaths) = self.0.get_mut(&subject) {
            deaths.retain(|&death| death < since);
        }
    }

    /// Number of healthy rounds that a recovery needs now.
    pub(crate) fn needed_rounds(&self, subject: MemberId, now: Instant) -> u32 {
        let deaths = self.0.get(&subject).into_iter().flatten();
        needed_rounds(deaths.filter(|&&death| now.since(death) < FLAP_MEMORY).count())
    }

    /// The time that these rounds take. Each observer probes once in a round.
    pub(crate) fn recovery_time(&self, subject: MemberId, context: &Context) -> Duration {
        let observers = context.mesh.members.len().saturating_sub(1).clamp(1, OBSERVERS);
        let round = context.config.profile.slot * u32::try_from(observers).unwrap_or(1);
        round * self.needed_rounds(subject, context.now)
    }

    /// Removes the members that do not exist any more.
    pub(crate) fn keep(&mut self, is_known: impl Fn(MemberId) -> bool) {
        self.0.retain(|&subject, _| is_known(subject));
    }
}

/// Number of healthy rounds that a recovery needs after this many deaths within [`FLAP_MEMORY`].
#[must_use]
pub fn needed_rounds(deaths: usize) -> u32 {
    let doublings = u32::try_from(deaths.saturating_sub(1)).unwrap_or(u32::MAX);
    let factor = 1_u32.checked_shl(doublings).unwrap_or(u32::MAX);
    RETURN_ROUNDS * factor.clamp(1, RETURN_HOLD_MAX_FACTOR)
}

/// The recovery of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recovery {
    /// When the last healthy round came that the recovery needs.
    recovered_at: Option<Instant>,
    /// When the endpoints are checked. Set when the taint has been removed.
    check_endpoints_at: Option<Moment>,
    /// Whether the first check has failed.
    is_second_check: bool,
    /// Whether the return has its record, or gets it from the steward that removes the taint. A waived taint has no such steward.
    is_recorded: bool,
}

impl Recovery {
    /// Handles a sign of life, or a verdict without remediation. The healthy rounds are counted from the
    /// beginning.
    pub(crate) const fn start(&mut self) {
        self.recovered_at = None;
    }

    /// Handles enough healthy rounds.
    pub(crate) fn handle_healthy_rounds(&mut self, at: Instant) {
        self.recovered_at.get_or_insert(at);
    }

    /// Whether nothing is left to check.
    pub(crate) const fn is_over(&self) -> bool {
        self.check_endpoints_at.is_none()
    }

    /// Does the next step: it removes the taint, then the ledger entry, and later checks the endpoints.
    pub(crate) fn step(&mut self, node: &mut FailedNode, context: &mut Context) {
        let subject = node.subject();
        let is_gone = context.is_gone(subject);
        let Some(recovered_at) = self.recovered_at.or(is_gone.then_some(node.failed_at())) else {
            return;
        };
        if !context.reached(schedule::turn_at(recovered_at, context.mesh.rank)) {
            return;
        }
        if context.nodes.has_taint(subject, OwnTaint::Dead) && !is_gone {
            if !force::keeps_taint(subject, context) {
                taints::write(
                    (OwnTaint::Dead, TaintChange::Remove),
                    None,
                    node.incident(),
                    context,
                );
            }
        } else if context.ledger.get(subject).is_some() && !context.ledger.is_busy(subject) {
            context.ledger.queue(subject, LedgerChange::Remove);
            if !self.is_recorded && !is_gone {
                self.record_return(node, context);
            }
        } else if self.check_endpoints_at.is_some_and(|due| context.reached(due.at)) {
            if is_gone {
                // Its pods cannot become ready again.
                self.check_endpoints_at = None;
            } else {
                self.check_endpoints(node.incident(), context);
            }
        }
    }

    /// Records the return of the node, if this steward has just removed the taint. If that write had no answer, the Node
    /// shows its result.
    pub(crate) fn observe(&mut self, node: &mut FailedNode, context: &mut Context) {
        let incident = node.incident();
        let (task, kind) = (context.task(incident), WriteKind::Untaint);
        let has_taint = context.nodes.has_taint(incident.subject, OwnTaint::Dead);
        self.is_recorded =
            has_taint || (self.is_recorded && !cold_start::is_waived(incident.subject, context));
        let shows_removal = !node.needs_remediation()
            && !context.is_gone(incident.subject)
            && !has_taint
            && !context.queue.is_writing(task, &[kind]);
        let last = context.queue.last(task, kind, &incident.node);
        if last.is_some_and(|last| last.end == End::Done || (last.may_have_arrived && shows_removal)) {
            context.queue.take_ended(task, &[kind]);
            self.record_return(node, context);
        }
    }

    fn record_return(&mut self, node: &mut FailedNode, context: &mut Context) {
        (self.is_recorded, self.is_second_check) = (true, false);
        self.check_endpoints_at = Some(context.after(CHECK_ENDPOINTS_AFTER));
        context.record(node.incident(), Step::Returned);
        let is_unheard =
            node.healthy_since().is_some() && context.verdicts.heard_boot(node.subject()).is_none();
        let note = if is_unheard {
            node.post(Notice::ReturnedUnheard);
            "Kubernetes finds it healthy: the taint is removed"
        } else {
            "its observers hear it again: the taint is removed"
        };
        let event = Event::normal("NodeReturned", note).undoing(context.ledger.has_written(node.subject()));
        context.create_event(node.incident(), event);
    }

    /// Raises an alarm if pods are ready and their endpoints are not. Stewards cannot repair this: only the
    /// EndpointSlice controller may set an endpoint to ready.
    fn check_endpoints(&mut self, incident: &Incident, context: &mut Context) {
        let unready = context.slices.pods_on(&incident.node, |endpoint| !endpoint.ready);
        self.check_endpoints_at.take_if(|_| unready.is_empty());
        let Some(list) = context.poll(
            &mut self.check_endpoints_at,
            &Read::pods_on(&incident.node),
            None,
            incident,
        ) else {
            return;
        };
        let Some(listed) = list.pods() else {
            self.check_endpoints_at = Some(context.after(RETRY));
            return;
        };
        let missing: Vec<String> = listed
            .iter()
            .filter(|pod| pod.ready && !pod.terminating && unready.contains(&pod.id.uid))
            .map(|pod| pod.id.to_string())
            .collect();
        if !missing.is_empty() && !std::mem::replace(&mut self.is_second_check, true) {
            self.check_endpoints_at = Some(context.after(CHECK_AGAIN_AFTER));
        } else if !missing.is_empty() {
            let note = format!(
                "the node is back, but endpoints of these pods are not ready: {}",
                missing.join(", ")
            );
            context.create_event(incident, Event::alarm("EndpointsMissing", note));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_time_doubles_with_each_death_up_to_64_times() {
        assert_eq!([0, 1, 2, 3].map(needed_rounds), [50, 50, 100, 200]);
        assert_eq!(needed_rounds(7), 50 * 64);
        assert_eq!(needed_rounds(1_000), 50 * 64);
    }
}
