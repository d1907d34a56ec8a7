//! Who has asked for the release of a pod.

use detector_k8s::objects::{Pod, Releases};

/// The annotation that asks for the release of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// The annotation of the pod.
    Pod,
    /// That of its namespace. Its writer has not seen each pod.
    Namespace,
}

impl Request {
    /// The request for this pod. None: there is none, or the option is off.
    pub(crate) fn of(pod: &Pod, releases: Releases) -> Option<Self> {
        match (releases, pod.release) {
            (Releases::Off, _) | (_, Some(false)) | (Releases::AnnotatedPods, None) => None,
            (_, Some(true)) => Some(Self::Pod),
            // The owner of such a pod has said that it bears no twin.
            (Releases::AllPods, None) if [pod.moves_early, pod.moves_with_volumes].contains(&Some(false)) => {
                None
            }
            (Releases::AllPods, None) => Some(Self::Namespace),
        }
    }
}
