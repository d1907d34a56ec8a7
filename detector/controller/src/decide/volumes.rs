//! The volumes that are still attached to a dead node, although their pods are gone: after a shutdown that lost its power
//! too early, or a forced delete by hand. Kubernetes waits six minutes before it detaches them, unless the Node is fenced.

use crate::decide::coverage::{Cover, Coverage};
use crate::decide::survey::Survey;
use crate::model::settings::Force;

#[derive(Clone, Debug)]
struct LeftVolume {
    /// `NAMESPACE/NAME` of its claim.
    claim: String,
    /// Whether stewards may act for its namespace.
    is_open: bool,
    /// Whether its detach takes the host's access away.
    is_revoked: bool,
}

/// Those of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeftVolumes(Vec<LeftVolume>);

impl LeftVolumes {
    /// Assesses the volumes of a survey that is over, as far as it has read them.
    pub(crate) fn of(survey: &Survey, force: &Force) -> Self {
        let volumes = survey
            .left_volumes()
            .map(|((namespace, name), volume)| LeftVolume {
                claim: format!("{namespace}/{name}"),
                is_open: survey.is_open(namespace),
                is_revoked: volume
                    .driver()
                    .is_some_and(|driver| force.lists(driver) && survey.is_installed(driver)),
            });
        Self(volumes.collect())
    }

    /// Whether one of them is a reason for a fence.
    pub(crate) fn wait(&self) -> bool {
        self.0.iter().any(|volume| volume.is_open)
    }

    /// Whether a pod or a volume waits, and no pod blocks the proof Gate. A volume for one node never does.
    pub(crate) fn allow_gate(&self, pods: &Coverage) -> bool {
        pods.allows_gate() || (self.wait() && pods.0.iter().all(|assessed| assessed.gate_blocker().is_none()))
    }

    /// Whether the proof Storage holds for pods and volumes together. The commit detaches each of these volumes at once, and
    /// a pod that was forced by hand may still write to it.
    pub(crate) fn prove_storage(&self, pods: &Coverage) -> bool {
        let mut covers = pods.0.iter().map(|assessed| &assessed.cover);
        self.0.iter().all(|volume| volume.is_revoked)
            && (pods.proves_storage()
                || (self.wait() && !covers.any(|cover| matches!(cover, Cover::Missing(_)))))
    }

    /// What waits for a proof or blocks one, for people.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        let concerned = self
            .0
            .iter()
            .filter(|volume| volume.is_open || !volume.is_revoked);
        concerned.map(
            |LeftVolume {
                 claim, is_revoked, ..
             }| {
                let blocker = if *is_revoked {
                    ""
                } else {
                    ", and no installed driver in --force-drivers revokes it"
                };
                format!("the volume of the claim {claim} is still attached although its pod is gone{blocker}")
            },
        )
    }
}
