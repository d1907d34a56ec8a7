//! The ReplicaSets of pods and their Deployments, as they were read last. They decide how a pod is moved, and if it may
//! return.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::{Deployment, Owner, ReplicaSet};
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// An answer is used for this time. A user may change the Deployment at any time.
const VALID: Duration = Duration::from_secs(10);

/// An answer of this age is read again, so that it does not become invalid while it is needed.
const RENEW_AFTER: Duration = Duration::from_secs(5);

/// Namespace and name of a ReplicaSet.
pub(crate) type SetKey = (String, String);

/// The ReplicaSet of a pod, as the API server described it last.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PodOwner {
    /// It was deleted, or its Deployment was.
    Gone,
    /// The API server does not tell.
    Unreadable,
    /// The ReplicaSet, and its Deployment if it has one.
    Known(ReplicaSet, Option<Box<Deployment>>),
}

#[derive(Debug)]
struct OwnerRead {
    asked_at: Instant,
    /// Whether the answer is still missing.
    is_open: bool,
    /// The ReplicaSet, while its Deployment is read.
    set: Option<ReplicaSet>,
    /// The last complete answer, and when it was asked for.
    owner: Option<(PodOwner, Instant)>,
}

/// The answers about all ReplicaSets that were needed lately.
#[derive(Debug, Default)]
pub(crate) struct Owners(BTreeMap<SetKey, OwnerRead>);

impl Owners {
    /// The ReplicaSet of a pod in this namespace. None: there is no valid answer, see [`Self::read`].
    pub(crate) fn get(&self, namespace: &str, owner: &Owner, now: Instant) -> Option<PodOwner> {
        let read = self.0.get(&(namespace.to_owned(), owner.name.clone()))?;
        let (known, asked_at) = read.owner.as_ref()?;
        if now.since(*asked_at) > VALID {
            return None;
        }
        let is_other = matches!(known, PodOwner::Known(set, _) if set.uid != owner.uid);
        Some(if is_other { PodOwner::Gone } else { known.clone() })
    }

    /// Returns the call that reads a ReplicaSet. None: it was read shortly before, or the answer is still missing. A slow
    /// API server must not get the same request again and again.
    pub(crate) fn read(&mut self, key: &SetKey, now: Instant) -> Option<Call> {
        self.0
            .retain(|_, read| read.is_open || now.since(read.asked_at) <= VALID);
        let last = self.0.get(key);
        if last.is_some_and(|read| read.is_open || now.since(read.asked_at) < RENEW_AFTER) {
            return None;
        }
        // The last answer is used until the new one is there.
        let read = OwnerRead {
            asked_at: now,
            is_open: true,
            set: None,
            owner: last.and_then(|read| read.owner.clone()),
        };
        self.0.insert(key.clone(), read);
        let (namespace, name) = key.clone();
        Some(Call::Read(Read::ReplicaSet { namespace, name }))
    }

    /// Handles the answer about a ReplicaSet or its Deployment. Returns the next call: after the ReplicaSet, its
    /// Deployment is read.
    pub(crate) fn handle_answer(&mut self, key: &SetKey, outcome: Outcome) -> Option<Call> {
        let read = self.0.get_mut(key)?;
        let owner = match outcome {
            Outcome::Done(Answer::ReplicaSet(set)) => {
                if let Some(deployment) = set.owner.clone().filter(Owner::is_deployment) {
                    read.set = Some(set);
                    let (namespace, name) = (key.0.clone(), deployment.name);
                    return Some(Call::Read(Read::Deployment { namespace, name }));
                }
                Some(PodOwner::Known(set, None))
            }
            Outcome::Done(Answer::Deployment(deployment)) => read.set.take().map(|set| {
                let is_own = set
                    .owner
                    .as_ref()
                    .is_some_and(|owner| owner.uid == deployment.uid);
                if is_own {
                    PodOwner::Known(set, Some(Box::new(deployment)))
                } else {
                    PodOwner::Gone
                }
            }),
            Outcome::Missing => Some(PodOwner::Gone),
            Outcome::Refused(_) => Some(PodOwner::Unreadable),
            _ => {
                // The next list of pods asks again.
                self.0.remove(key);
                return None;
            }
        };
        read.is_open = false;
        if let Some(owner) = owner {
            read.owner = Some((owner, read.asked_at));
        }
        None
    }
}

#[cfg(test)]
impl Owners {
    /// Creates answers that arrived at this time.
    pub(crate) fn known(answers: impl IntoIterator<Item = (SetKey, PodOwner)>, at: Instant) -> Self {
        let read = |owner| OwnerRead {
            asked_at: at,
            is_open: false,
            set: None,
            owner: Some((owner, at)),
        };
        Self(
            answers
                .into_iter()
                .map(|(key, owner)| (key, read(owner)))
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_set_is_read_again_only_after_an_answer() {
        let key = ("d".to_owned(), "web".to_owned());
        let mut owners = Owners::default();
        let later = Instant(1) + VALID * 2;
        assert!(owners.read(&key, Instant(1)).is_some());
        assert_eq!(owners.read(&key, later), None, "the API server is slow");
        let next = owners.handle_answer(&key, Outcome::GaveUp("no answer".into()));
        assert_eq!(next, None);
        assert!(owners.read(&key, later).is_some());
    }

    #[test]
    fn answer_about_another_replica_set_of_that_name_means_gone() {
        let key = ("d".to_owned(), "web".to_owned());
        let set = ReplicaSet {
            uid: "new".into(),
            ..ReplicaSet::default()
        };
        let known = PodOwner::Known(set, None);
        let owners = Owners::known([(key, known.clone())], Instant(1));
        let owner = |uid: &str| Owner {
            name: "web".into(),
            uid: uid.into(),
            ..Owner::default()
        };
        assert_eq!(owners.get("d", &owner("new"), Instant(1)), Some(known));
        assert_eq!(owners.get("d", &owner("old"), Instant(1)), Some(PodOwner::Gone));
        assert_eq!(
            owners.get("d", &owner("new"), Instant(1) + VALID * 2),
            None,
            "too old"
        );
        assert_eq!(owners.get("e", &owner("new"), Instant(1)), None);
    }
}
