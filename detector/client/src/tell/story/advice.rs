//! Why stewards did not do more, and what an operator can do about it.

use detector_controller::decide::action::{DeleteWait, StayReason};
use detector_controller::incident::ObserverVote;
use detector_core::message::Ability;
use detector_core::profile::MIN_LOSSES;
use detector_core::verdict::Hold;

/// A reason, and its cure. Both are whole sentences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// The reason.
    pub why: String,
    /// What an operator can do.
    pub cure: String,
}

impl Advice {
    pub(crate) fn new(why: impl Into<String>, cure: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            cure: cure.into(),
        }
    }
}

/// Explains a hold.
#[must_use]
pub fn explain_hold(hold: Hold) -> Advice {
    let (why, cure) = match hold {
        Hold::Storm => (
            "More than a third of all hosts were silent at once. A network fault is then more likely than so many deaths.",
            "Check the network between the hosts. The stewards go on when fewer hosts are silent, or when the API server does not hear them either, unless hold-storms is on.",
        ),
        Hold::Minority => (
            "The steward itself heard less than half of the hosts, so perhaps it was the one that was cut off.",
            "Check the network of the steward's host, and UDP port 274. A roll call ends this hold too.",
        ),
        Hold::LateTick => (
            "The steward had no CPU time for a moment, so it waited for new reports.",
            "If this happens often, give the steward's host more free CPU time.",
        ),
        Hold::TooFewObservers => (
            "Too few observers were left to tell a death from a network fault, as in a cluster of two nodes.",
            "Check the network between the hosts. The stewards go on when the API server does not hear the host either, unless hold-storms is on.",
        ),
        Hold::Answered => (
            "The kubelet's port of the host still answered, so perhaps only a firewall closes the detector's port.",
            "Nothing to do: this delays a verdict by at most 1 s.",
        ),
        Hold::Budget => (
            "The stewards delete and force the pods of a tenth of the nodes at once, but at least of one. Handovers take turns \
             too while replacements do not start. This node waited for its turn.",
            "Nothing to do. A place is free again after some seconds.",
        ),
        Hold::ControlPlane => (
            "A tainted control-plane node is never fenced, and gets no taint of ours other than dead.",
            "Repair the host.",
        ),
        Hold::OptedOut => (
            "The node has opted out, or an autoscaler or the cloud already removes it.",
            "If you want its pods to be moved, remove the annotation node-failure-detector.io/remediation and the label \
             node.kubernetes.io/exclude-disruption from the Node.",
        ),
        Hold::OwnNode => (
            "The steward that was to act runs on this very host, so the host lives.",
            "Nothing to do: another steward acts if the host is dead.",
        ),
        Hold::Ledger => (
            "The stewards could not read their list of the nodes on which they work.",
            "Usually the API server was slow or down, and they went on by themselves. If it is healthy and this lasts, check the \
             ConfigMap node-failure-detector-ledger: see deploy/docs/reference/troubleshooting.md#holds.",
        ),
        Hold::SharedIdentity => (
            "Another host uses the same Node or the same address, so the silence of one of them proves nothing.",
            "Give the cloned machine a name, a machine id and an address of its own.",
        ),
    };
    Advice::new(why, cure)
}

/// The cure for a pod that nobody misses.
pub(super) const NOTHING: &str = "Nothing to do.";

/// The cure for a pod that can be in use by a host which nobody hears.
const POWER_OFF: &str = "Make sure that the machine is off. Then delete its Node, or set the taint \
    node.kubernetes.io/out-of-service=nodeshutdown:NoExecute on it. With the option force, run `kubectl detector fence` \
    instead: see deploy/docs/stateful.md.";

/// Explains why a pod stayed on a sick node. The advice about a dead one would be wrong there.
pub(super) fn explain_sick_stay(text: &str) -> Advice {
    Advice::new(
        format!("The steward's reason: {text}."),
        "If such a pod suffers, delete it yourself.",
    )
}

/// Explains why a pod stayed on a dead node. Nobody must switch off or delete a node that is back.
pub(super) fn explain_stay(text: &str, is_back: bool) -> Advice {
    let mut advice = explain_spared(text);
    // The kernel logs that tell about a suspect workload can be read only after the return.
    if is_back && advice.cure != NOTHING && !text.starts_with(StayReason::Suspect.text()) {
        "The node has come back, so there is nothing to do.".clone_into(&mut advice.cure);
    }
    advice
}

/// Explains why a pod stayed. `text` is the reason in the incident.
#[must_use]
pub fn explain_spared(text: &str) -> Advice {
    if [DeleteWait::TenSeconds, DeleteWait::Kubernetes]
        .map(DeleteWait::text)
        .contains(&Some(text))
    {
        return Advice::new(
            format!("The pod cannot be handed over, and an early delete could do harm. So {text}."),
            "`kubectl detector plan` names the reason. If two of these pods may run at once, give them the annotation \
             node-failure-detector.io/move-early: \"true\".",
        );
    }
    if text == DeleteWait::IN_STORM {
        return Advice::new(
            format!(
                "The pod cannot be handed over, and so many silent nodes may be a network fault. So {text}."
            ),
            "Delete the Nodes of the machines that are gone. Otherwise Kubernetes evicts the pod after its own 6 minutes, or never if most nodes of a small zone are down.",
        );
    }
    // The reason of a suspect goes on with its workload and its hosts.
    let visits = text.strip_prefix(StayReason::Suspect.text());
    if let Some(visits) = visits.and_then(|rest| rest.strip_prefix(": ")) {
        let advice = explain_spared(StayReason::Suspect.text());
        return Advice::new(format!("{} {visits}.", advice.why), advice.cure);
    }
    let Some(reason) = StayReason::from_text(text) else {
        return Advice::new(
            format!("The steward's reason: {text}."),
            "See the section \"Pods stay on the dead host\" in deploy/docs/runbook.md.",
        );
    };
    let (why, cure) = match reason {
        StayReason::NoController => (
            "The pod has no controller, so nobody would replace it.",
            "Create it by a Deployment.",
        ),
        StayReason::StatefulSet => (
            "The pod belongs to a StatefulSet. If the host is only cut off, the pod still runs, and a second one with the same name \
         can damage its data.",
            POWER_OFF,
        ),
        StayReason::Job => (
            "The pod belongs to a Job, which may fail if its pod is deleted.",
            "Kubernetes replaces the pod after some minutes. To let a Job continue in seconds, see deploy/docs/stateful.md#jobs-and-training-runs.",
        ),
        StayReason::JobHangs => (
            "The pod belongs to a Job that waits for its end, so the Job hangs for as long as the node is dead.",
            "If a twin of the pod does no harm, set the option release-pods, and give the pod the annotation \
             node-failure-detector.io/release: \"true\". Otherwise make sure that the machine is off, and delete its Node, or run \
             `kubectl detector fence` with the option force. See deploy/docs/stateful.md#jobs-and-training-runs.",
        ),
        StayReason::DaemonSet => (
            "The pod belongs to a DaemonSet, which runs one pod on each node. It has no use elsewhere.",
            NOTHING,
        ),
        StayReason::ControlPlane => ("The static pod belongs to the control plane.", NOTHING),
        StayReason::Mirror | StayReason::OwnedByNode => (
            "The kubelet of this host starts the pod from a file. It has no use elsewhere.",
            NOTHING,
        ),
        StayReason::OtherController => (
            "The pod belongs to a controller of an unknown kind. Perhaps two of its pods must not run at once.",
            "Kubernetes evicts the pod after some minutes. If its controller then waits until the pod is gone, make sure that the \
             machine is off, and delete its Node, or use the option force: see deploy/docs/stateful.md.",
        ),
        StayReason::OptedOut | StayReason::NamespaceOptedOut => (
            "The pod or its namespace has opted out.",
            "If you want it to be moved, remove the annotation node-failure-detector.io/remediation.",
        ),
        StayReason::NamespaceObserved => (
            "The stewards may only move pods of some namespaces, and the namespace of this pod is not one of them.",
            "Give the namespace one of the labels in this option of the stewards.",
        ),
        StayReason::NamespaceUnreadable => (
            "The steward could not read the namespace of the pod, so perhaps it has opted out.",
            "Compare the ClusterRole of the stewards with deploy/base/rbac.yaml.",
        ),
        StayReason::Finished => ("The pod had finished its work.", NOTHING),
        StayReason::Terminating => (
            "The pod was being deleted already. Only its own kubelet can confirm the end.",
            "Nothing to do for a Deployment, as its new pod does not wait for this.",
        ),
        StayReason::SharedVolume => (
            "The pod can write to a network volume that a second host can write to as well. Two writers can damage it.",
            "If it is a file share and two writers do no harm, mount it through a ReadWriteMany claim. Otherwise make sure that \
             the machine is off, and delete its Node, or run `kubectl detector fence` with the option force: see deploy/docs/stateful.md.",
        ),
        StayReason::ExclusiveClaim => (
            "The pod has a volume that only one host can use, or its claim could not be read.",
            POWER_OFF,
        ),
        StayReason::ToleratesTaint => (
            "The pod tolerates the taint that keeps pods off dead nodes, so its replacement could start on the dead host again.",
            "Let it tolerate only the taints that it needs, not all of them.",
        ),
        StayReason::MoveForbidden => (
            "The annotation node-failure-detector.io/move-with-volumes forbids to move this pod with its volume.",
            "Set it to true if two of these pods at once do no harm.",
        ),
        StayReason::PerhapsOnlyWriter | StayReason::OnlyWriter => (
            "The pod is the only one of its owner, and it can write to a volume. It may be a database that still runs.",
            "If two of them at once do no harm, set the annotation node-failure-detector.io/move-with-volumes to true.",
        ),
        StayReason::FixedAddress => (
            "The pod asks for a fixed IP or MAC address. While it exists, a replacement would fail to start, or use the same address.",
            "Make sure that the machine is off. Then delete its Node, or run `kubectl detector fence` with the option force: see deploy/docs/stateful.md.",
        ),
        StayReason::DataOnHost => (
            "The pod is the only one of its owner, and it can write to a hostPath directory. Its replacement would start without that data.",
            "If it does not need the data, set the annotation node-failure-detector.io/move-with-volumes to true.",
        ),
        StayReason::ToleratesUnreachable => (
            "The pod tolerates node.kubernetes.io/unreachable without a time limit, so Kubernetes would never evict it either.",
            "If you want it to be moved, give this toleration tolerationSeconds.",
        ),
        StayReason::ToleratesLong => (
            "The pod tolerates node.kubernetes.io/unreachable for more than Kubernetes' 300 s, so its owner wants it to outlast a long outage.",
            "If it should move within seconds, set the annotation node-failure-detector.io/move-early to true.",
        ),
        StayReason::NoSurge => (
            "The owner of the pod has the strategy Recreate or maxSurge: 0, and the old pod may still run.",
            "If two of them at once do no harm, set the annotation node-failure-detector.io/move-early to true.",
        ),
        StayReason::OwnerUnreadable => (
            "The stewards could not read the ReplicaSet of the pod, or its Deployment or Rollout, which may allow no second pod.",
            "Run `kubectl detector check`, which names the rights that the stewards lack.",
        ),
        StayReason::BoundToHost => (
            "The pod names this host in nodeName, a node selector or a required affinity, so it can run nowhere else.",
            "If it can use other hosts, select them by a label that they share.",
        ),
        StayReason::VolumeOnHost => (
            "The node affinity of one of the pod's volumes allows only this host.",
            "Bring the host back, or restore the data to another volume.",
        ),
        StayReason::Suspect => (
            "Hosts died soon after they got replacements of this workload, so its pods may crash their kernels.",
            "Read the kernel logs of these hosts. If the workload is innocent, delete the pod, and give the pod template the \
         annotation node-failure-detector.io/suspect: never.",
        ),
        StayReason::ReadyAgain => (
            "The kubelet of the host reported the pod as ready again, so the host lives.",
            NOTHING,
        ),
    };
    Advice::new(why, cure)
}

/// Says whether the silence that an observer reported counts for the verdict, or why not.
pub(super) fn explain_vote(vote: &ObserverVote) -> &'static str {
    match vote.ability {
        None => "it reported no lost probe",
        Some(Ability::Able) if vote.losses >= MIN_LOSSES => "counts: it lost every probe",
        Some(Ability::Able) => "does not count yet: it lost fewer than three probes",
        Some(Ability::LateTick) => "does not count: it had no CPU time for a moment",
        Some(Ability::LinkDown) => "does not count: its own network link was down",
        Some(Ability::NeverHeard) => "does not count: it never heard the host since the host's boot",
        Some(Ability::MostSilent | Ability::Alone) => {
            "may not count: it lost most other hosts too, so it may be cut off itself"
        }
        Some(Ability::NotObserver) => "does not count: it was not asked to probe this host",
        Some(Ability::Starved) => "does not count: its kernel delayed received packets",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_of_the_remediation_has_an_explanation() {
        for reason in StayReason::ALL {
            assert_eq!(StayReason::from_text(reason.text()), Some(reason));
            assert!(
                !explain_spared(reason.text()).why.contains(reason.text()),
                "{reason:?}"
            );
        }
        let waits = explain_spared(DeleteWait::Kubernetes.text().unwrap_or_default());
        assert!(waits.why.contains("early delete"), "{}", waits.why);
        let suspect = format!(
            "{}: Deployment shop/web was on n1, n2",
            StayReason::Suspect.text()
        );
        let why = explain_spared(&suspect).why;
        assert!(
            why.ends_with("kernels. Deployment shop/web was on n1, n2."),
            "{why}"
        );
        assert!(explain_spared("new reason").why.contains("new reason"));
    }
}
