//! The list of a failed node's pods, and the survey of what else decides about them. Each list starts a new survey.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::decide::policy::{NamespacePolicy, is_control_plane};
use crate::decide::survey::Survey;
use crate::decide::{moves, owner};
use crate::know::cache::Fresh;
use crate::model::schedule::ANSWER_VALID;
use crate::model::task::{Incident, Moment};
use crate::rules::shared::failure::FailedNode;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;

/// An older list starts no work. A list from the time of the suspicion gets old if the node waits for the
/// budget or for the API server.
pub(super) const LIST_VALID: Duration = Duration::from_secs(2);

/// Number of objects that a survey reads before they are needed. With the Node and its pods, a hiccup costs three stewards
/// at most 48 reads. A full node has some 200 objects, which would not arrive within half a window anyway.
const MAX_PREFETCHED: usize = 14;

/// The owners of a node's pods are read at least this long before their handovers are due.
const OWNERS_LEAD: Duration = Duration::from_millis(500);

/// They wait for its marks and patches for at most this time.
const LONGEST_OWNERS_WAIT: Duration = Duration::from_secs(1);

/// The kind of write that stalls while these reads fail.
const BLOCKS: Option<WriteKind> = Some(WriteKind::HandOver);

/// Answers of the API server about the pods of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodFacts {
    /// When the list that is in flight was requested.
    listing: Option<Moment>,
    listed_as: Option<(Moment, Instant)>,
    pub(crate) survey: Survey,
    /// UIDs of the pods that are [likely to move](moves::is_likely_moved). They stay here while the facts are read anew.
    likely_moved: BTreeSet<String>,
    /// Its reads that were not needed yet.
    prefetched: BTreeSet<Read>,
    /// When the reads of all facts may start. None: this steward does not work on the node. It then needs only the namespaces,
    /// and its other reads would delay the writes.
    all_from: Option<Instant>,
}

impl PodFacts {
    /// Asks for all facts. The marks and patches come first, because they end the node's traffic.
    pub(super) fn need_all(&mut self, node: &FailedNode, context: &Context) {
        let latest = node
            .given_up_at()
            .before(OWNERS_LEAD)
            .min(context.now + LONGEST_OWNERS_WAIT);
        self.all_from = Some(latest);
    }

    /// The latest start of the reads that wait for them. None: no read waits.
    pub(super) fn deferred_until(&self, context: &Context) -> Option<Instant> {
        self.all_from.filter(|&from| !context.reached(from))
    }

    /// Ends that wait.
    pub(super) const fn handle_patched(&mut self, now: Instant) {
        self.all_from = Some(now);
    }

    /// Whether a request for a list is in flight.
    pub(crate) const fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Whether there is a list that can start the work, or will be one.
    pub(crate) fn has_fresh_list(&self, now: Instant) -> bool {
        self.is_listing() || self.listed_as.is_some_and(|(_, at)| now.since(at) < LIST_VALID)
    }

    /// The request of the newest list, and when its answer arrived.
    pub(crate) const fn listed_as(&self) -> Option<(Moment, Instant)> {
        self.listed_as
    }

    /// Lists the pods, if no request for a list is in flight.
    pub(crate) fn list(&mut self, incident: &Incident, context: &mut Context) {
        if !self.is_listing() {
            self.listing = Some(context.moment());
            self.poll_list(incident, context);
        }
    }

    /// Continues the list. If it has just ended, this returns whether it has succeeded.
    pub(super) fn poll_list(&mut self, incident: &Incident, context: &mut Context) -> Option<bool> {
        let list = context.poll(
            &mut self.listing,
            &Read::pods_on(&incident.node),
            BLOCKS,
            incident,
        )?;
        let Some(pods) = list.pods() else {
            return Some(false);
        };
        (self.listed_as, self.survey) = (
            Some((list.sent, list.arrived_at)),
            Survey::for_moves(by_urgency(pods, incident, context)),
        );
        self.prefetched.clear();
        Some(true)
    }

    /// Continues the survey.
    pub(super) fn read(&mut self, node: &FailedNode, context: &mut Context) {
        if let Some((_, of)) = self.listed_as.filter(|_| !self.survey.is_over()) {
            let fresh = Fresh::Within {
                age: ANSWER_VALID,
                of,
            };
            // The Deployment's name follows from that of its ReplicaSet. So both are read at once, which saves a round trip.
            let deployments: BTreeMap<Read, Read> = self
                .survey
                .all_pods()
                .iter()
                .filter_map(owner::likely_reads)
                .collect();
            let needs_all = self.all_from.is_some_and(|from| context.reached(from));
            let mut request = |read: &Read| {
                let is_needed =
                    needs_all || (node.needs_remediation() && matches!(read, Read::Namespace { .. }));
                let may_read = is_needed
                    || self.prefetched.contains(read)
                    || (self.prefetched.len() < MAX_PREFETCHED && self.prefetched.insert(read.clone()));
                may_read.then(|| context.read(read, fresh, BLOCKS, node.incident()))?
            };
            self.survey.advance(|read| {
                if let Some(deployment) = deployments.get(read) {
                    request(deployment);
                }
                request(read).map(|reading| reading.outcome.clone())
            });
            for pod in self.survey.all_pods() {
                match moves::is_likely_moved(pod, &self.survey) {
                    Some(true) => drop(self.likely_moved.insert(pod.id.uid.clone())),
                    Some(false) => drop(self.likely_moved.remove(&pod.id.uid)),
                    None => {}
                }
            }
        }
    }

    /// UIDs of the pods that are [likely to move](moves::is_likely_moved).
    pub(crate) const fn likely_moved(&self) -> &BTreeSet<String> {
        &self.likely_moved
    }

    /// The newest list, with the most urgent pod first.
    pub(crate) fn listed(&self) -> &[Pod] {
        self.listed_as.map_or(&[], |_| self.survey.all_pods())
    }

    /// Forgets the newest list. The next step then needs another one.
    pub(crate) const fn forget_list(&mut self) {
        self.listed_as = None;
    }

    /// Whether there is a list, and an answer about the namespace of each of its pods.
    pub(crate) fn knows_opt_outs(&self) -> bool {
        self.listed_as.is_some() && self.listed().iter().all(|pod| self.policy_of(pod).is_some())
    }

    /// UIDs of the pods that are known to allow remediation. The static pods of a reserved node do not.
    pub(crate) fn open_pods(&self, is_reserved: bool) -> impl Iterator<Item = String> {
        self.uids(move |pod| {
            let is_closed = pod.opted_out || is_control_plane(pod, is_reserved);
            !is_closed && self.survey.is_open(&pod.id.namespace)
        })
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

/// Sorts pods in the order in which their owners are read and their writes are sent: the backends of webhooks, which other
/// replacements need, then the last endpoints of Services, then by priority. The pods of one owner stay together, so that
/// Kubernetes changes their EndpointSlice once.
fn by_urgency(pods: &[Pod], incident: &Incident, context: &Context) -> Vec<Pod> {
    let backends = context.webhooks.backends_on(&incident.node, &context.slices);
    let (last, mut pods) = (context.last_endpoints(incident).pods, pods.to_vec());
    pods.sort_by_cached_key(|pod| {
        let id = pod.id.clone();
        let urgency = (backends.contains(&id.uid), last.contains(&id.uid), pod.priority);
        (Reverse(urgency), id.namespace, pod.owner.clone(), id.name)
    });
    pods
}
