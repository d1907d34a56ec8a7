//! Makes the pods of a node ready again as soon as it is heard and its ledger entry is revoked. The kubelet would do that
//! too, but only at its next round, up to 10 s later.
//!
//! A pod is restored only if our mark says that it was ready in this very boot, and nothing else speaks against it. Each
//! steward looks in its turn, so the one that wrote the marks may be gone.

use std::collections::BTreeSet;

use crate::api::RequiredVerdict;
use crate::context::{Context, Incident};
use crate::purpose::{NodeCall, RestoreCall};
use crate::schedule::{self, RETRY};
use detector_core::identity::BootId;
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::Pod;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// The undoing of the marks on one node. It holds nothing unless the node is heard after a remediation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restore(Option<Work>);

#[derive(Clone, Debug)]
struct Work {
    /// The boot that is heard.
    boot: BootId,
    /// When the pods are listed next. None: a list is in flight, or none is needed.
    list_at: Option<Instant>,
    is_listing: bool,
    /// Whether a list has been answered. A second one finds the marks that were still on their way.
    has_listed: bool,
    /// UIDs of the pods with a write in flight.
    in_flight: BTreeSet<String>,
    /// UIDs of the pods that are left to the kubelet, as the API server has refused the write.
    refused: BTreeSet<String>,
    /// Number of lists that failures have caused.
    retries: u32,
}

impl Restore {
    /// Starts or ends the work by the verdict, and lists the pods if that is due.
    pub(crate) fn step(&mut self, incident: &Incident, context: &mut Context) {
        let subject = incident.subject;
        // On a Node that is not ready, the pods would not be ready without us either.
        let is_ready = context
            .nodes
            .get(subject)
            .is_some_and(|node| !node.is_lost && !node.is_not_ready);
        // While the entry stands, another steward finds the node dead, and this one may only lag behind.
        let entry = context.ledger.get(subject);
        let is_revoked = entry.is_none_or(|entry| entry.progress == Progress::Revoked);
        let marked_in = entry.map(|entry| entry.boot);
        let heard = context.verdicts.heard_boot(subject);
        let heard = heard.filter(|_| is_ready && is_revoked && !context.is_dry_run_on(subject));
        if self.0.take_if(|work| Some(work.boot) != heard).is_some() {
            context.cancel(subject, |call| matches!(call, NodeCall::Restore(_)));
        }
        if let Some(boot) = heard.filter(|_| self.0.is_none() && heard == marked_in) {
            self.0 = Some(Work {
                boot,
                list_at: Some(schedule::turn_at(context.now, context.rank)),
                is_listing: false,
                has_listed: false,
                in_flight: BTreeSet::new(),
                refused: BTreeSet::new(),
                retries: 0,
            });
        }
        if let Some(work) = self.0.as_mut().filter(|work| !work.is_listing)
            && work.list_at.take_if(|at| context.now >= *at).is_some()
        {
            work.is_listing = true;
            let node = incident.node.clone();
            context.send(
                incident,
                None,
                Call::Read(Read::PodsOn { node }),
                NodeCall::Restore(RestoreCall::List),
            );
        }
    }

    /// Handles the answer to a call.
    pub(crate) fn handle_answer(
        &mut self,
        call: RestoreCall,
        outcome: Outcome,
        incident: &Incident,
        context: &mut Context,
    ) {
        let Some(work) = &mut self.0 else {
            return;
        };
        match call {
            RestoreCall::List => {
                work.is_listing = false;
                match outcome {
                    Outcome::Done(Answer::Pods(pods)) => work.handle_list(pods, incident, context),
                    Outcome::Refused(_) => {}
                    Outcome::Done(_)
                    | Outcome::Conflict
                    | Outcome::Missing
                    | Outcome::GaveUp(_)
                    | Outcome::Stale => work.list_again(context.now),
                }
            }
            RestoreCall::Write(uid) => {
                work.in_flight.remove(&uid);
                match outcome {
                    Outcome::Done(_) | Outcome::Missing => {}
                    Outcome::Refused(_) => drop(work.refused.insert(uid)),
                    Outcome::Conflict | Outcome::GaveUp(_) | Outcome::Stale => work.list_again(context.now),
                }
            }
        }
    }

    /// Whether nothing is left to do.
    pub(crate) fn is_over(&self) -> bool {
        let is_done = |work: &Work| work.list_at.is_none() && !work.is_listing && work.in_flight.is_empty();
        self.0.as_ref().is_none_or(is_done)
    }

    /// When the pods are listed next.
    pub(crate) fn deadline(&self) -> Instant {
        self.0
            .as_ref()
            .and_then(|work| work.list_at)
            .unwrap_or(Instant::NEVER)
    }
}

impl Work {
    fn handle_list(&mut self, pods: Vec<Pod>, incident: &Incident, context: &mut Context) {
        if !std::mem::replace(&mut self.has_listed, true) {
            self.list_at = Some(context.now + RETRY);
        }
        let incident = Incident {
            boot: self.boot,
            ..incident.clone()
        };
        for pod in pods {
            let uid = pod.id.uid.clone();
            if pod.is_restorable_in(self.boot)
                && !self.refused.contains(&uid)
                && self.in_flight.insert(uid.clone())
            {
                let call = Call::Restore {
                    pod: pod.id,
                    resource_version: pod.resource_version,
                    at_ms: context.wall_ms(context.now),
                    with_containers: pod.containers_marked,
                    with_disruption: pod.marked,
                };
                let guard = incident.guard(RequiredVerdict::Heard, Instant::NEVER);
                context.send(
                    &incident,
                    Some(guard),
                    call,
                    NodeCall::Restore(RestoreCall::Write(uid)),
                );
            }
        }
    }

    /// Schedules the list after which a failed call is repeated. Calls that fail together count once.
    fn list_again(&mut self, now: Instant) {
        let at = now + schedule::retry_pause(self.retries.saturating_add(1));
        if self.list_at.is_none_or(|planned| at < planned) {
            (self.list_at, self.retries) = (Some(at), self.retries.saturating_add(1));
        }
    }
}
