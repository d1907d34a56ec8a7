//! The list of a failed node's pods, and the survey of what else decides about them. Each list starts a new survey.

use std::time::Duration;

use crate::api::RequestId;
use crate::cache::{Fresh, Reader};
use crate::context::{Context, Incident};
use crate::decide::policy::NamespacePolicy;
use crate::decide::survey::Survey;
use crate::purpose::NodeCall;
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::Pod;
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// An older list starts no work. A list from the time of the suspicion gets old if the node waits for the
/// budget or for the API server.
pub(super) const LIST_VALID: Duration = Duration::from_secs(2);

/// A survey reuses answers that arrived this long before its list. A user may opt out, or change a Deployment, at any time.
pub(super) const ANSWER_VALID: Duration = Duration::from_secs(5);

/// Answers of the API server about the pods of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodFacts {
    /// The request for a list that is in flight.
    listing: Option<RequestId>,
    listed_as: Option<(RequestId, Instant)>,
    pub(crate) survey: Survey,
}

impl PodFacts {
    /// Whether a request for a list is in flight.
    pub(crate) const fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Whether there is a list that can start the work, or will be one.
    pub(crate) fn has_fresh_list(&self, now: Instant) -> bool {
        self.is_listing() || self.listed_as.is_some_and(|(_, at)| now.since(at) < LIST_VALID)
    }

    /// The request of the newest list, and when its answer arrived.
    pub(crate) const fn listed_as(&self) -> Option<(RequestId, Instant)> {
        self.listed_as
    }

    /// Lists the pods, if no request for a list is in flight.
    pub(crate) fn list(&mut self, incident: &Incident, context: &mut Context) {
        if !self.is_listing() {
            context.send(
                incident,
                None,
                Call::Read(Read::pods_on(&incident.node)),
                NodeCall::ListPods,
            );
            self.listing = Some(context.last_call());
        }
    }

    /// Handles the answer to the list. Returns false if it has failed.
    pub(super) fn handle_list(&mut self, outcome: Outcome, now: Instant) -> bool {
        let (Some(request), Outcome::Done(Answer::Pods(pods))) = (self.listing.take(), outcome) else {
            return false;
        };
        (self.listed_as, self.survey) = (Some((request, now)), Survey::for_moves(pods));
        true
    }

    /// Continues the survey.
    pub(super) fn read(&mut self, incident: &Incident, context: &mut Context) {
        if let Some((_, of)) = self.listed_as {
            let fresh = Fresh::Within {
                age: ANSWER_VALID,
                of,
            };
            self.survey
                .advance(|read| context.read(read, fresh, Reader::Pods, incident));
        }
    }

    /// The newest list.
    pub(crate) fn listed(&self) -> &[Pod] {
        self.listed_as.map_or(&[], |_| self.survey.all_pods())
    }

    /// Takes the newest list. The next step then needs another one.
    pub(crate) fn take_list(&mut self) -> Option<&[Pod]> {
        self.listed_as.take().map(|_| self.survey.all_pods())
    }

    /// Whether there is a list, and an answer about the namespace of each of its pods.
    pub(crate) fn knows_opt_outs(&self) -> bool {
        self.listed_as.is_some() && self.listed().iter().all(|pod| self.policy_of(pod).is_some())
    }

    /// UIDs of the pods that are known to allow remediation.
    pub(crate) fn open_pods(&self) -> impl Iterator<Item = String> {
        self.uids(|pod| !pod.opted_out && self.survey.is_open(&pod.id.namespace))
    }

    /// UIDs of the pods that are known to have opted out, or whose namespaces are only observed.
    pub(super) fn opted_out(&self) -> impl Iterator<Item = String> {
        self.uids(|pod| {
            pod.opted_out
                || matches!(
                    self.policy_of(pod),
                    Some(NamespacePolicy::OptedOut | NamespacePolicy::Observed)
                )
        })
    }

    fn uids(&self, selects: impl Fn(&Pod) -> bool) -> impl Iterator<Item = String> {
        let pods = self.listed().iter().filter(move |pod| selects(pod));
        pods.map(|pod| pod.id.uid.clone())
    }

    fn policy_of(&self, pod: &Pod) -> Option<NamespacePolicy> {
        self.survey.policy_of(&pod.id.namespace)
    }
}
