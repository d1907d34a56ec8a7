//! All reads that decide about the forced move of one node. Each answer may call for further reads, and a new survey
//! reads everything again.

use std::collections::{BTreeMap, BTreeSet};

use crate::context::{Context, Incident};
use crate::decide::policy::{self, NamespacePolicy};
use crate::purpose::{ForceCall, NodeCall};
use crate::settings::Force;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::left_claim;
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{Deployment, Owner, Pod, ReplicaSet, Volume};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// One read. Two texts are a namespace and a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SurveyRead {
    Pods,
    Leases,
    Attachments,
    Namespace(String),
    Claim(String, String),
    Volume(String),
    Driver(String),
    ReplicaSet(String, String),
    ReplicationController(String, String),
    Deployment(String, String),
}

impl SurveyRead {
    fn call(self, node: &str) -> Call {
        let node = node.to_owned();
        match self {
            Self::Pods => Call::Read(Read::PodsOn { node }),
            Self::Leases => Call::Read(Read::Leases),
            Self::Attachments => Call::Read(Read::Attachments { node }),
            Self::Namespace(name) => Call::Read(Read::Namespace { name }),
            Self::Claim(namespace, name) => Call::Read(Read::Claim { namespace, name }),
            Self::Volume(name) => Call::Read(Read::Volume { name }),
            Self::Driver(name) => Call::Read(Read::Driver { name }),
            Self::ReplicaSet(namespace, name) => Call::Read(Read::ReplicaSet { namespace, name }),
            Self::ReplicationController(namespace, name) => {
                Call::Read(Read::ReplicationController { namespace, name })
            }
            Self::Deployment(namespace, name) => Call::Read(Read::Deployment { namespace, name }),
        }
    }

    /// The read of a controller that replaces a pod as soon as it is terminating.
    fn of_owner(namespace: &str, owner: &Owner) -> Option<Self> {
        let (namespace, name) = (namespace.to_owned(), owner.name.clone());
        if owner.is_replica_set() {
            Some(Self::ReplicaSet(namespace, name))
        } else {
            owner
                .is_replication_controller()
                .then_some(Self::ReplicationController(namespace, name))
        }
    }
}

/// The reads about one node, and their answers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey {
    /// An object that is missing or may not be read has no answer.
    answers: BTreeMap<SurveyRead, Answer>,
    sent: BTreeSet<SurveyRead>,
    open: usize,
    has_failed: bool,
}

impl Survey {
    /// Starts the first reads. The Leases are listed beside the pods, so no replacement of a listed pod holds one yet.
    pub(crate) fn start(with_leases: bool, incident: &Incident, context: &mut Context) -> Self {
        let mut survey = Self::default();
        let reads = [SurveyRead::Pods]
            .into_iter()
            .chain(with_leases.then_some(SurveyRead::Leases));
        survey.send(reads, incident, context);
        survey
    }

    fn send(
        &mut self,
        reads: impl IntoIterator<Item = SurveyRead>,
        incident: &Incident,
        context: &mut Context,
    ) {
        for read in reads {
            if self.sent.insert(read.clone()) {
                self.open += 1;
                let purpose = NodeCall::Force(ForceCall::Read(read.clone()));
                context.send(incident, None, read.call(&incident.node), purpose);
            }
        }
    }

    /// Handles the answer to a read, and starts those that follow from it.
    pub(crate) fn handle_answer(
        &mut self,
        read: SurveyRead,
        outcome: Outcome,
        incident: &Incident,
        context: &mut Context,
    ) {
        self.open = self.open.saturating_sub(1);
        match outcome {
            Outcome::Done(answer) => {
                let force = context.config.settings.force.as_ref();
                let next = force.map(|force| next_reads(&read, &answer, force));
                self.send(next.unwrap_or_default(), incident, context);
                self.answers.insert(read, answer);
            }
            Outcome::Missing | Outcome::Refused(_) => self.has_failed |= read == SurveyRead::Pods,
            Outcome::Conflict | Outcome::GaveUp(_) | Outcome::Stale => self.has_failed = true,
        }
    }

    /// Starts the next reads for [`Self::left_volumes`]. Returns false if none is missing.
    pub(super) fn read_left_volumes(&mut self, incident: &Incident, context: &mut Context) -> bool {
        let namespaces = self
            .left_volumes()
            .map(|((namespace, _), _)| SurveyRead::Namespace(namespace.clone()));
        let reads = self.attached().chain(namespaces).chain([SurveyRead::Attachments]);
        self.send(reads.collect::<Vec<_>>(), incident, context);
        !self.is_over()
    }

    /// Whether each read has ended.
    pub(crate) const fn is_over(&self) -> bool {
        self.open == 0
    }

    /// Whether the API server has left a read without an answer. Nothing may then be concluded.
    pub(crate) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    fn all_pods(&self) -> &[Pod] {
        match self.answers.get(&SurveyRead::Pods) {
            Some(Answer::Pods(pods)) => pods,
            _ => &[],
        }
    }

    /// The pods that may still run.
    pub(super) fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.all_pods().iter().filter(|pod| !pod.finished)
    }

    /// The other pods.
    pub(super) fn finished_pods(&self) -> impl Iterator<Item = &Pod> {
        self.all_pods().iter().filter(|pod| pod.finished)
    }

    pub(super) fn leases(&self) -> &[Lease] {
        match self.answers.get(&SurveyRead::Leases) {
            Some(Answer::Leases(leases)) => leases,
            _ => &[],
        }
    }

    pub(super) fn namespace(&self, pod: &Pod) -> NamespacePolicy {
        self.policy_of(&pod.id.namespace)
    }

    pub(super) fn policy_of(&self, namespace: &str) -> NamespacePolicy {
        NamespacePolicy::of(self.answers.get(&SurveyRead::Namespace(namespace.to_owned())))
    }

    /// The reads of the volumes that are attached to the node, and whose detach has not begun.
    fn attached(&self) -> impl Iterator<Item = SurveyRead> {
        let attachments = match self.answers.get(&SurveyRead::Attachments) {
            Some(Answer::Attachments(attachments)) => attachments.as_slice(),
            _ => &[],
        };
        let attachments = attachments.iter().filter(|attachment| attachment.can_wait());
        attachments.map(|attachment| SurveyRead::Volume(attachment.volume.clone()))
    }

    /// The attached volumes whose pods are gone, each after its claim.
    pub(super) fn left_volumes(&self) -> impl Iterator<Item = (&(String, String), &Volume)> {
        self.attached().filter_map(|read| match self.answers.get(&read)? {
            Answer::Volume(volume) => Some((left_claim(volume, self.all_pods())?, volume)),
            _ => None,
        })
    }

    /// Name and content of the volume of a claim. None: one of the two could not be read.
    pub(super) fn volume(&self, pod: &Pod, claim: &str) -> Option<(&str, &Volume)> {
        let read = SurveyRead::Claim(pod.id.namespace.clone(), claim.to_owned());
        let Answer::Claim {
            volume: Some(name), ..
        } = self.answers.get(&read)?
        else {
            return None;
        };
        match self.answers.get(&SurveyRead::Volume(name.clone()))? {
            Answer::Volume(volume) => Some((name, volume)),
            _ => None,
        }
    }

    /// Whether several nodes can use this claim at once.
    pub(super) fn is_shared(&self, pod: &Pod, claim: &str) -> bool {
        let read = SurveyRead::Claim(pod.id.namespace.clone(), claim.to_owned());
        matches!(self.answers.get(&read), Some(Answer::Claim { shared: true, .. }))
    }

    pub(super) fn is_installed(&self, driver: &str) -> bool {
        self.answers.contains_key(&SurveyRead::Driver(driver.to_owned()))
    }

    pub(super) fn is_attached(&self, volume: &str) -> bool {
        matches!(self.answers.get(&SurveyRead::Attachments), Some(Answer::Attachments(attachments))
            if attachments.iter().any(|attachment| attachment.volume == volume))
    }

    /// The ReplicaSet or ReplicationController of a pod, and its Deployment, as far as they could be read.
    pub(super) fn owners(&self, pod: &Pod) -> (Option<&ReplicaSet>, Option<&Deployment>) {
        let namespace = &pod.id.namespace;
        let read = pod
            .owner
            .as_ref()
            .and_then(|owner| SurveyRead::of_owner(namespace, owner));
        let Some(Answer::ReplicaSet(set)) = read.and_then(|read| self.answers.get(&read)) else {
            return (None, None);
        };
        match read_of_deployment(namespace, set).and_then(|read| self.answers.get(&read)) {
            Some(Answer::Deployment(deployment)) => (Some(set), Some(deployment)),
            _ => (Some(set), None),
        }
    }
}

fn read_of_deployment(namespace: &str, set: &ReplicaSet) -> Option<SurveyRead> {
    let owner = set.owner.as_ref().filter(|owner| owner.is_deployment())?;
    Some(SurveyRead::Deployment(namespace.to_owned(), owner.name.clone()))
}

/// The reads that an answer calls for.
fn next_reads(read: &SurveyRead, answer: &Answer, force: &Force) -> Vec<SurveyRead> {
    match (read, answer) {
        (_, Answer::Pods(pods)) => pods
            .iter()
            .filter(|pod| !pod.finished)
            .flat_map(reads_of_pod)
            .collect(),
        (_, Answer::Claim { volume, .. }) => volume.iter().cloned().map(SurveyRead::Volume).collect(),
        (_, Answer::Volume(volume)) => {
            let listed = volume.driver().filter(|driver| force.lists(driver));
            listed.map_or_else(Vec::new, |driver| {
                vec![SurveyRead::Driver(driver.to_owned()), SurveyRead::Attachments]
            })
        }
        (SurveyRead::ReplicaSet(namespace, _), Answer::ReplicaSet(set)) => {
            read_of_deployment(namespace, set).into_iter().collect()
        }
        _ => Vec::new(),
    }
}

fn reads_of_pod(pod: &Pod) -> Vec<SurveyRead> {
    let namespace = &pod.id.namespace;
    let mut reads = vec![SurveyRead::Namespace(namespace.clone())];
    if !policy::belongs_to_node(pod) {
        reads.extend(
            pod.claims
                .iter()
                .map(|claim| SurveyRead::Claim(namespace.clone(), claim.clone())),
        );
        reads.extend(
            pod.owner
                .as_ref()
                .and_then(|owner| SurveyRead::of_owner(namespace, owner)),
        );
    }
    reads
}
