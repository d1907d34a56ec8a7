//! The objects that decide about the pods of one node, and the reads that are still missing.
//!
//! A survey sends nothing. It takes outcomes from whoever has them, and each answer may call for further reads. So
//! stewards, `plan` and rehearsals read the same objects.

use std::collections::{BTreeMap, VecDeque};

use crate::decide::owner::{self, PodOwner};
use crate::decide::policy::{self, NamespacePolicy};
use crate::decide::release_request::Request;
use crate::know::cache::is_answer;
use detector_k8s::objects::fence::left_claim;
use detector_k8s::objects::job::Job;
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{
    AddressRequest, Attachment, Deployment, ForceConsent, Labels, Pod, Releases, ReplicaSet, Volume,
    WorkloadKind,
};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// The decision that a survey is for.
#[derive(Clone, Debug, Default)]
enum Goal {
    /// How each pod moves without a proof.
    #[default]
    Moves,
    /// Which pods of a sick node can move. Those with a claim for one node may, too.
    Evacuation,
    /// Which pods of this node wait for a proof, and whether a detach by one of these CSI drivers covers them.
    Proof { node: String, drivers: Vec<String> },
}

/// The reads about one node. An outcome that it has taken never changes, so a new decision needs a new survey.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey {
    goal: Goal,
    pods: Vec<Pod>,
    /// All reads that it needs so far. None: this one has not ended.
    outcomes: BTreeMap<Read, Option<Outcome>>,
    /// The reads that have not ended, in the order in which they were needed.
    missing: VecDeque<Read>,
    has_failed: bool,
}

impl Survey {
    /// Starts a survey of how these pods move without a proof.
    pub(crate) fn for_moves(pods: Vec<Pod>) -> Self {
        let mut survey = Self::default();
        // Namespaces come first, because endpoints and refusals wait only for them.
        survey.need(pods.iter().map(|pod| Read::namespace(&pod.id.namespace)));
        survey.need(pods.iter().filter_map(read_of_owner));
        let with_claims = pods
            .iter()
            .filter(|pod| policy::needs_claims(pod, NamespacePolicy::Open));
        survey.need(with_claims.flat_map(reads_of_claims));
        survey.need(pods.iter().filter_map(read_of_job));
        survey.pods = pods;
        survey
    }

    /// Starts a survey of only the Jobs of these pods.
    pub(crate) fn for_jobs(pods: Vec<Pod>) -> Self {
        let mut survey = Self::default();
        survey.need(pods.iter().filter_map(read_of_job));
        survey.pods = pods;
        survey
    }

    /// Starts a survey of which of these pods are released. Each namespace then calls for the objects that decide.
    pub(crate) fn for_release(pods: Vec<Pod>) -> Self {
        let mut survey = Self::default();
        survey.need(pods.iter().map(|pod| Read::namespace(&pod.id.namespace)));
        survey.pods = pods;
        survey
    }

    /// Starts a survey of which of these pods can leave a sick node.
    pub(crate) fn for_evacuation(pods: Vec<Pod>) -> Self {
        let mut survey = Self {
            goal: Goal::Evacuation,
            ..Self::default()
        };
        for pod in pods
            .iter()
            .filter(|pod| !pod.finished && !policy::belongs_to_node(pod))
        {
            let namespace = &pod.id.namespace;
            survey.need(
                pod.own_controller()
                    .and_then(|owner| owner::read_of(namespace, owner)),
            );
            survey.need(
                reads_of_claims(pod)
                    .chain([Read::namespace(namespace)])
                    .chain(read_of_job(pod)),
            );
        }
        let failed = pods.iter().filter(|pod| pod.is_failed_by_steward);
        survey.need(failed.map(|pod| Read::namespace(&pod.id.namespace)));
        survey.pods = pods;
        survey
    }

    /// Starts a survey for a proof. It lists the pods itself. The Leases are listed beside them, so no replacement of a
    /// listed pod holds one yet.
    pub(crate) fn for_proof(node: &str, drivers: &[String], with_leases: bool) -> Self {
        let mut survey = Self {
            goal: Goal::Proof {
                node: node.to_owned(),
                drivers: drivers.to_vec(),
            },
            ..Self::default()
        };
        survey.need([Read::pods_on(node)]);
        survey.need(with_leases.then_some(Read::Leases));
        survey
    }

    fn need(&mut self, reads: impl IntoIterator<Item = Read>) {
        for read in reads {
            self.outcomes.entry(read).or_insert_with_key(|read| {
                self.missing.push_back(read.clone());
                None
            });
        }
    }

    /// Asks `outcome_of` for each missing read, and for those that follow from the answers.
    pub(crate) fn advance(&mut self, mut outcome_of: impl FnMut(&Read) -> Option<Outcome>) {
        let mut still_missing = VecDeque::new();
        while let Some(read) = self.missing.pop_front() {
            let Some(mut outcome) = outcome_of(&read) else {
                still_missing.push_back(read);
                continue;
            };
            match &mut outcome {
                Outcome::Done(answer) => {
                    self.need(self.next_reads(&read, answer));
                    if let Answer::Pods(pods) = answer {
                        self.pods = std::mem::take(pods);
                    }
                }
                other => self.has_failed |= !is_answer(other) || matches!(read, Read::PodsOn { .. }),
            }
            self.outcomes.insert(read, Some(outcome));
        }
        self.missing = still_missing;
    }

    /// The reads that an answer calls for.
    fn next_reads(&self, read: &Read, answer: &Answer) -> Vec<Read> {
        match (answer, &self.goal) {
            (Answer::Pods(pods), _) => pods
                .iter()
                .filter(|pod| !pod.finished)
                .flat_map(reads_for_proof)
                .collect(),
            (Answer::Namespace { releases, .. }, _) => self
                .pods()
                .filter(|pod| {
                    Request::of(pod, *releases).is_some() && Read::namespace(&pod.id.namespace) == *read
                })
                .flat_map(|pod| reads_of_claims(pod).chain(read_of_template(pod)))
                .collect(),
            (Answer::Claim { shared: false, .. }, Goal::Moves) => Vec::new(),
            (Answer::Claim { volume, .. }, _) => volume.iter().map(|name| Read::volume(name)).collect(),
            (Answer::Volume(volume), Goal::Proof { node, drivers }) => {
                let listed = drivers.iter().find(|name| volume.driver() == Some(name));
                listed.map_or_else(Vec::new, |name| {
                    vec![
                        Read::Driver { name: name.clone() },
                        Read::Attachments { node: node.clone() },
                    ]
                })
            }
            (Answer::ReplicaSet(set), _) => owner::read_of_deployment(read, set).into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// Adds the next reads for [`Self::left_volumes`]. Returns false if none is missing.
    pub(crate) fn need_left_volumes(&mut self) -> bool {
        let namespaces = self
            .left_volumes()
            .map(|((namespace, _), _)| Read::namespace(namespace));
        let reads = self
            .attached()
            .chain(namespaces)
            .chain(self.read_of_attachments());
        self.need(reads.collect::<Vec<_>>());
        !self.is_over()
    }

    /// The reads that have not ended.
    pub(crate) fn missing(&self) -> impl Iterator<Item = &Read> {
        self.missing.iter()
    }

    /// The reads that the API server has refused.
    pub(crate) fn refused(&self) -> impl Iterator<Item = &Read> {
        self.outcomes.keys().filter(|read| self.is_refused(read))
    }

    /// Whether the API server has refused this read.
    pub(crate) fn is_refused(&self, read: &Read) -> bool {
        matches!(self.outcome(read), Some(Outcome::Refused(_)))
    }

    /// Whether each read has ended.
    pub(crate) fn is_over(&self) -> bool {
        self.missing.is_empty()
    }

    /// Whether the API server has left a read without an answer. No proof may then be concluded.
    pub(crate) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// What the API server has said. None: the read has not ended, or has failed.
    pub(crate) fn outcome(&self, read: &Read) -> Option<&Outcome> {
        self.outcomes
            .get(read)?
            .as_ref()
            .filter(|outcome| is_answer(outcome))
    }

    fn answer(&self, read: &Read) -> Option<&Answer> {
        self.outcome(read)?.answer()
    }

    /// All pods, also the finished ones.
    pub(crate) fn all_pods(&self) -> &[Pod] {
        &self.pods
    }

    /// The pods that may still run.
    pub(crate) fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(|pod| !pod.finished)
    }

    pub(crate) fn leases(&self) -> &[Lease] {
        match self.answer(&Read::Leases) {
            Some(Answer::Leases(leases)) => leases,
            _ => &[],
        }
    }

    /// The policy of a namespace. None: there is no answer yet.
    pub(crate) fn policy_of(&self, namespace: &str) -> Option<NamespacePolicy> {
        let outcome = self.outcome(&Read::namespace(namespace))?;
        Some(NamespacePolicy::of(outcome.answer()))
    }

    /// Whether a namespace is known to allow remediation.
    pub(crate) fn is_open(&self, namespace: &str) -> bool {
        self.policy_of(namespace) == Some(NamespacePolicy::Open)
    }

    /// The pods of a namespace that may be released. None are if it could not be read.
    pub(crate) fn releases_in(&self, namespace: &str) -> Releases {
        match self.answer(&Read::namespace(namespace)) {
            Some(Answer::Namespace { releases, .. }) => *releases,
            _ => Releases::Off,
        }
    }

    /// The Job of a pod, if it could be read.
    pub(crate) fn job(&self, pod: &Pod) -> Option<&Job> {
        match self.answer(&read_of_job(pod)?)? {
            Answer::Job(job) => Some(job),
            _ => None,
        }
    }

    /// The annotation that gives a pod an address which no twin may have. None: there is none, or its owner accepts the twin.
    pub(crate) fn fixed_address<'a>(&'a self, pod: &'a Pod) -> Option<&'a str> {
        match &pod.address_request {
            _ if pod.force_consent == ForceConsent::Always => None,
            AddressRequest::Fixed(key) => Some(key),
            _ => match self.answer(&read_of_template(pod)?)? {
                Answer::ReplicaSet(set) => set.fixed_address.as_deref(),
                Answer::Job(job) => job.fixed_address.as_deref(),
                _ => None,
            },
        }
    }

    /// The labels of a namespace, if it could be read.
    pub(crate) fn labels_of(&self, namespace: &str) -> Option<&Labels> {
        match self.answer(&Read::namespace(namespace))? {
            Answer::Namespace { labels, .. } => Some(labels),
            _ => None,
        }
    }

    fn read_of_attachments(&self) -> Option<Read> {
        match &self.goal {
            Goal::Proof { node, .. } => Some(Read::Attachments { node: node.clone() }),
            Goal::Moves | Goal::Evacuation => None,
        }
    }

    fn attachments(&self) -> &[Attachment] {
        match self.read_of_attachments().and_then(|read| self.answer(&read)) {
            Some(Answer::Attachments(attachments)) => attachments,
            _ => &[],
        }
    }

    /// The reads of the volumes that are attached to the node, and whose detach has not begun.
    fn attached(&self) -> impl Iterator<Item = Read> {
        let attachments = self
            .attachments()
            .iter()
            .filter(|attachment| attachment.can_wait());
        attachments.map(|attachment| Read::volume(&attachment.volume))
    }

    /// The attached volumes whose pods are gone, each after its claim.
    pub(super) fn left_volumes(&self) -> impl Iterator<Item = (&(String, String), &Volume)> {
        self.attached().filter_map(|read| match self.answer(&read)? {
            Answer::Volume(volume) => Some((left_claim(volume, &self.pods)?, volume)),
            _ => None,
        })
    }

    /// Name of the volume of a claim. None: it has none, or the claim could not be read.
    pub(crate) fn volume_name(&self, pod: &Pod, claim: &str) -> Option<&str> {
        match self.answer(&Read::claim(&pod.id.namespace, claim))? {
            Answer::Claim { volume, .. } => volume.as_deref(),
            _ => None,
        }
    }

    /// Name and content of the volume of a claim. None: one of the two could not be read.
    pub(crate) fn volume(&self, pod: &Pod, claim: &str) -> Option<(&str, &Volume)> {
        let name = self.volume_name(pod, claim)?;
        match self.answer(&Read::volume(name))? {
            Answer::Volume(volume) => Some((name, volume)),
            _ => None,
        }
    }

    /// Whether several nodes can use this claim at once.
    pub(super) fn is_shared(&self, pod: &Pod, claim: &str) -> bool {
        let answer = self.answer(&Read::claim(&pod.id.namespace, claim));
        matches!(answer, Some(Answer::Claim { shared: true, .. }))
    }

    pub(super) fn is_installed(&self, driver: &str) -> bool {
        self.answer(&Read::Driver {
            name: driver.to_owned(),
        })
        .is_some()
    }

    pub(super) fn is_attached(&self, volume: &str) -> bool {
        self.attachments()
            .iter()
            .any(|attachment| attachment.volume == volume)
    }

    /// The controller of a pod. None: an answer is missing, or it has another kind of controller.
    pub(crate) fn owner(&self, pod: &Pod) -> Option<PodOwner> {
        PodOwner::of(&pod.id.namespace, pod.owner.as_ref()?, |read| {
            self.outcome(read).cloned()
        })
    }

    /// The same for the controller that a pod returns to after its handover.
    pub(crate) fn own_controller(&self, pod: &Pod) -> Option<PodOwner> {
        PodOwner::of(&pod.id.namespace, pod.own_controller()?, |read| {
            self.outcome(read).cloned()
        })
    }

    /// The reads of the ReplicaSet or ReplicationController of a pod and of its Deployment, as far as they are known.
    pub(crate) fn reads_of_owners(&self, pod: &Pod) -> impl Iterator<Item = Read> {
        std::iter::successors(read_of_owner(pod), |read| match self.answer(read)? {
            Answer::ReplicaSet(set) => owner::read_of_deployment(read, set),
            _ => None,
        })
    }

    /// The answers to these reads, whatever their UIDs are.
    pub(super) fn owners(&self, pod: &Pod) -> (Option<&ReplicaSet>, Option<&Deployment>) {
        let mut answers = self.reads_of_owners(pod).filter_map(|read| self.answer(&read));
        match (answers.next(), answers.next()) {
            (Some(Answer::ReplicaSet(set)), Some(Answer::Deployment(deployment))) => {
                (Some(set), Some(deployment))
            }
            (Some(Answer::ReplicaSet(set)), _) => (Some(set), None),
            _ => (None, None),
        }
    }
}

fn read_of_owner(pod: &Pod) -> Option<Read> {
    owner::read_of(&pod.id.namespace, pod.owner.as_ref()?)
}

/// The read of the controller whose template tells whether the address of a pod is fixed. None: the pod itself tells.
fn read_of_template(pod: &Pod) -> Option<Read> {
    match pod.address_request {
        AddressRequest::Ambiguous | AddressRequest::Indirect(_) => {
            read_of_owner(pod).or_else(|| read_of_job(pod))
        }
        AddressRequest::Any | AddressRequest::Fixed(_) => None,
    }
}

/// The read of the Job of a pod that may still run.
pub(crate) fn read_of_job(pod: &Pod) -> Option<Read> {
    let job = pod
        .owner
        .as_ref()
        .filter(|owner| owner.is(WorkloadKind::Job) && !pod.finished)?;
    Some(Read::Job {
        namespace: pod.id.namespace.clone(),
        name: job.name.clone(),
    })
}

/// The reads of the claims of a pod.
pub(crate) fn reads_of_claims(pod: &Pod) -> impl Iterator<Item = Read> {
    pod.claims
        .iter()
        .map(|claim| Read::claim(&pod.id.namespace, claim))
}

fn reads_for_proof(pod: &Pod) -> Vec<Read> {
    let mut reads = vec![Read::namespace(&pod.id.namespace)];
    if !policy::belongs_to_node(pod) {
        reads.extend(
            reads_of_claims(pod)
                .chain(read_of_owner(pod))
                .chain(read_of_job(pod)),
        );
    }
    reads
}
