//! The ReplicaSet of a pod and its Deployment. They decide how the pod is moved, and if it may return.

use detector_k8s::objects::{Deployment, Owner, Pod, ReplicaSet, WorkloadKind};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// The ReplicaSet or ReplicationController of a pod, as the API server has described it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PodOwner {
    /// It was deleted, or its Deployment was.
    Gone,
    /// The API server does not tell.
    Unreadable,
    /// The ReplicaSet, and its Deployment or Rollout if it has one.
    Known(Box<ReplicaSet>, Option<Box<Deployment>>),
}

impl PodOwner {
    /// Follows an owner reference in this namespace. None: `outcome_of` has no answer, or it names another kind.
    pub(crate) fn of(
        namespace: &str,
        owner: &Owner,
        mut outcome_of: impl FnMut(&Read) -> Option<Outcome>,
    ) -> Option<Self> {
        let read = read_of(namespace, owner)?;
        let set = match outcome_of(&read)? {
            Outcome::Done(Answer::ReplicaSet(set))
                if set.uid == owner.uid || !owner.is(WorkloadKind::ReplicaSet) =>
            {
                set
            }
            other => return Self::without_object(&other),
        };
        let Some(read) = read_of_deployment(&read, &set) else {
            return Some(Self::Known(Box::new(set), None));
        };
        match outcome_of(&read)? {
            Outcome::Done(Answer::Deployment(deployment)) if deployment.uid == set.owner.as_ref()?.uid => {
                Some(Self::Known(Box::new(set), Some(Box::new(deployment))))
            }
            other => Self::without_object(&other),
        }
    }

    /// The meaning of an outcome that lacks the wanted object. It may have another one of that name.
    const fn without_object(outcome: &Outcome) -> Option<Self> {
        match outcome {
            Outcome::Done(_) | Outcome::Missing => Some(Self::Gone),
            Outcome::Refused(_) => Some(Self::Unreadable),
            Outcome::Conflict | Outcome::GaveUp(_) | Outcome::Stale => None,
        }
    }
}

/// The read of a controller that replaces a pod as soon as it is terminating.
pub(super) fn read_of(namespace: &str, owner: &Owner) -> Option<Read> {
    let is_set = matches!(
        owner.kind(),
        WorkloadKind::ReplicaSet | WorkloadKind::ReplicationController
    );
    Read::workload(owner.kind(), namespace.to_owned(), owner.name.clone()).filter(|_| is_set)
}

/// The read of a pod's ReplicaSet, and that of the Deployment which its name suggests.
pub(crate) fn likely_reads(pod: &Pod) -> Option<(Read, Read)> {
    let (namespace, set) = (&pod.id.namespace, pod.owner.as_ref()?);
    let deployment = Read::Deployment {
        namespace: namespace.clone(),
        name: pod.deployment_name()?.to_owned(),
    };
    Some((read_of(namespace, set)?, deployment))
}

/// The read of the Deployment or Rollout of `set`, which is the answer to `read`.
pub(super) fn read_of_deployment(read: &Read, set: &ReplicaSet) -> Option<Read> {
    let (Read::ReplicaSet { namespace, .. }, Some(owner)) = (read, &set.owner) else {
        return None;
    };
    let is_deployment = matches!(owner.kind(), WorkloadKind::Deployment | WorkloadKind::Rollout);
    Read::workload(owner.kind(), namespace.clone(), owner.name.clone()).filter(|_| is_deployment)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_about_another_replica_set_of_that_name_means_gone() {
        let set = ReplicaSet {
            uid: "new".into(),
            ..ReplicaSet::default()
        };
        let owner_of = |namespace: &str, uid: &str| {
            let owner = Owner {
                api_version: "apps/v1".into(),
                kind: "ReplicaSet".into(),
                name: "web".into(),
                uid: uid.into(),
            };
            PodOwner::of(namespace, &owner, |read| {
                (Some(read) == read_of("d", &owner).as_ref())
                    .then(|| Outcome::Done(Answer::ReplicaSet(set.clone())))
            })
        };
        assert_eq!(
            owner_of("d", "new"),
            Some(PodOwner::Known(Box::new(set.clone()), None))
        );
        assert_eq!(owner_of("d", "old"), Some(PodOwner::Gone));
        assert_eq!(owner_of("e", "new"), None);
    }
}
