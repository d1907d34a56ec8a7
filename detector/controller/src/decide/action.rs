//! What the remediation does with a pod of a dead node, and why.

use serde::Serialize;

use detector_k8s::objects::Owner;

/// The remediation's action on a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodAction {
    /// Hand the pod over to this Deployment, and mark it.
    HandOver(Owner),
    /// Mark the pod, and delete it after the wait that the reason names.
    Delete(DeleteReason),
    /// Leave the pod to Kubernetes. The reason says whether it is marked.
    Stay(StayReason),
}

/// Why a pod is deleted, and not handed over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeleteReason {
    /// Its controller belongs to no Deployment.
    NoDeployment,
    /// Its controller or Deployment was deleted.
    OwnerGone,
    /// The API server has refused its handover.
    HandoverRefused,
    /// It cannot be handed over, and has the annotation `move-early`.
    MovesEarly,
    /// A handover could skew its hard spread, and its domain has another Node for it.
    KeepsSpread,
    /// It cannot be handed over, and no other Node fits.
    NoOtherNode,
    /// It cannot be handed over, and no other Node in the domain of its hard spread fits.
    NoNodeInDomain,
    /// It cannot be handed over, and a volume that may restrict its Nodes could not be read.
    VolumeUnreadable,
}

/// What a delete waits for. Each wait ends with a confirmation. Users read these words in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DeleteWait {
    /// Only the first confirmation.
    Confirmation,
    /// The option `force-after`. Only a [release](super::release) has this wait.
    ForceAfter,
    /// Ten seconds from the verdict, so that a pause of the host costs no pod.
    TenSeconds,
    /// Until Kubernetes has noticed the death too, because an earlier delete cannot help.
    Kubernetes,
}

impl DeleteWait {
    /// Why each delete waits while more than a third of the members are silent. It is stored too.
    pub const IN_STORM: &'static str = "its delete waits until at most a third of the nodes are silent";

    /// Why a handover or delete waits whose replacement has found no room. It is stored too.
    pub const FOR_ROOM: &'static str =
        "its replacement could preempt other pods, so it waits until Kubernetes has noticed the death";

    /// The same while more than half of the nodes are silent.
    pub const OUTNUMBERED: &'static str = "more than half of the nodes are silent, and its workload has a pod on a heard node or finds no room there, so it waits until Kubernetes has noticed the death";

    /// Why the pod stays for now, in incident records and `NodeIncident` objects. These are stored, so a text must not
    /// change. None: the wait is too short to report.
    #[must_use]
    pub const fn text(self) -> Option<&'static str> {
        match self {
            Self::Confirmation | Self::ForceAfter => None,
            Self::TenSeconds => Some("its delete waits for 10 s"),
            Self::Kubernetes => Some("its delete waits until Kubernetes has noticed the death"),
        }
    }
}

impl DeleteReason {
    /// What the delete waits for.
    #[must_use]
    pub const fn wait(&self) -> DeleteWait {
        match self {
            Self::MovesEarly | Self::KeepsSpread => DeleteWait::Confirmation,
            Self::NoDeployment | Self::OwnerGone | Self::HandoverRefused => DeleteWait::TenSeconds,
            Self::NoOtherNode | Self::NoNodeInDomain | Self::VolumeUnreadable => DeleteWait::Kubernetes,
        }
    }
}

/// Why a pod gets no replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StayReason {
    /// The pod has opted out.
    OptedOut,
    /// Its namespace has opted out.
    NamespaceOptedOut,
    /// An option limits the remediation to other namespaces.
    NamespaceObserved,
    /// Its namespace could not be read, and may have opted out.
    NamespaceUnreadable,
    /// Its phase is `Succeeded` or `Failed`.
    Finished,
    /// It is ready after our mark, and only a living kubelet does that.
    ReadyAgain,
    /// It is a static pod on a Node that is reserved for the control plane.
    ControlPlane,
    /// Somebody has deleted it.
    Terminating,
    /// The kubelet starts it from a file.
    Mirror,
    /// It has no controller.
    NoController,
    /// It belongs to a StatefulSet.
    StatefulSet,
    /// It belongs to a Job.
    Job,
    /// It belongs to a Job that waits for its end.
    JobHangs,
    /// It belongs to a DaemonSet.
    DaemonSet,
    /// Its controller is the Node.
    OwnedByNode,
    /// It has a controller of another kind.
    OtherController,
    /// It has a network volume that nothing locks.
    SharedVolume,
    /// It has a claim for one node, or one that could not be read.
    ExclusiveClaim,
    /// It tolerates our taint.
    ToleratesTaint,
    /// The annotation `move-with-volumes` is not `true`.
    MoveForbidden,
    /// It writes to a volume, and the number of its twins is not known.
    PerhapsOnlyWriter,
    /// It writes to a volume, and has no twin.
    OnlyWriter,
    /// It keeps data in a `hostPath` volume, and has no twin.
    DataOnHost,
    /// It tolerates a lost Node without a time limit.
    ToleratesUnreachable,
    /// Its template, selector or affinity names this host.
    BoundToHost,
    /// The node affinity of one of its volumes names this host.
    VolumeOnHost,
    /// It is young, and hosts have died soon after they got replacements of its workload.
    Suspect,
    /// It asks its network plugin for a fixed IP or MAC address.
    FixedAddress,
    /// Its Deployment, Rollout or DeploymentConfig has the strategy `Recreate`, or `maxSurge: 0`.
    NoSurge,
    /// It tolerates a lost Node for longer than Kubernetes' default.
    ToleratesLong,
    /// Its controller or the owner of that could not be read, and may forbid a second pod.
    OwnerUnreadable,
}

impl StayReason {
    /// All reasons.
    pub const ALL: [Self; 31] = [
        Self::OptedOut,
        Self::NamespaceOptedOut,
        Self::NamespaceObserved,
        Self::NamespaceUnreadable,
        Self::Finished,
        Self::ReadyAgain,
        Self::ControlPlane,
        Self::Terminating,
        Self::Mirror,
        Self::NoController,
        Self::StatefulSet,
        Self::Job,
        Self::JobHangs,
        Self::DaemonSet,
        Self::OwnedByNode,
        Self::OtherController,
        Self::SharedVolume,
        Self::ExclusiveClaim,
        Self::ToleratesTaint,
        Self::MoveForbidden,
        Self::PerhapsOnlyWriter,
        Self::OnlyWriter,
        Self::DataOnHost,
        Self::ToleratesUnreachable,
        Self::BoundToHost,
        Self::VolumeOnHost,
        Self::Suspect,
        Self::FixedAddress,
        Self::NoSurge,
        Self::ToleratesLong,
        Self::OwnerUnreadable,
    ];

    /// Whether the pod is marked all the same. Otherwise nothing is written to it.
    #[must_use]
    pub const fn is_marked(self) -> bool {
        match self {
            Self::OptedOut
            | Self::NamespaceOptedOut
            | Self::NamespaceObserved
            | Self::NamespaceUnreadable
            | Self::Finished
            | Self::ReadyAgain
            | Self::ControlPlane => false,
            Self::Terminating
            | Self::Mirror
            | Self::NoController
            | Self::StatefulSet
            | Self::Job
            | Self::JobHangs
            | Self::DaemonSet
            | Self::OwnedByNode
            | Self::OtherController
            | Self::SharedVolume
            | Self::ExclusiveClaim
            | Self::ToleratesTaint
            | Self::MoveForbidden
            | Self::PerhapsOnlyWriter
            | Self::OnlyWriter
            | Self::DataOnHost
            | Self::ToleratesUnreachable
            | Self::BoundToHost
            | Self::VolumeOnHost
            | Self::Suspect
            | Self::FixedAddress
            | Self::NoSurge
            | Self::ToleratesLong
            | Self::OwnerUnreadable => true,
        }
    }

    /// Whether nobody waits for a replacement: the pod belongs to its node, has ended, or still runs.
    #[must_use]
    pub const fn needs_no_replacement(self) -> bool {
        matches!(
            self,
            Self::DaemonSet
                | Self::Mirror
                | Self::OwnedByNode
                | Self::Finished
                | Self::Terminating
                | Self::ReadyAgain
                | Self::ControlPlane
        )
    }

    /// The reason in incident records, `NodeIncident` objects and plans. These are stored, so a text must not change.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::OptedOut => "opted out by its annotation",
            Self::NamespaceOptedOut => "opted out by its namespace",
            Self::NamespaceObserved => "its namespace is not in --enforce-namespaces",
            Self::NamespaceUnreadable => "its namespace could not be read",
            Self::Finished => "has finished",
            Self::ReadyAgain => "is ready again after our mark, so its kubelet is alive",
            Self::ControlPlane => "static: it belongs to the control plane",
            Self::Terminating => "is terminating already",
            Self::Mirror => "static or mirror: it belongs to the node",
            Self::NoController => "no controller: nobody would replace it",
            Self::StatefulSet => "StatefulSet: it may still run under its name",
            Self::Job => "Job: it may fail if its pod is deleted",
            Self::JobHangs => "Job: it waits for the end of this pod, so it hangs while the node is dead",
            Self::DaemonSet => "DaemonSet: it belongs to the node",
            Self::OwnedByNode => "static: it belongs to the node",
            Self::OtherController => {
                "other controller: only pods of a ReplicaSet or ReplicationController are deleted"
            }
            Self::SharedVolume => "has a volume, other than a claim, that a second node can write to",
            Self::ExclusiveClaim => "has a claim that only one node can use, or that could not be read",
            Self::ToleratesTaint => "tolerates our taint: its replacement would return to this node",
            Self::MoveForbidden => "its annotation forbids the move, because of a volume",
            Self::PerhapsOnlyWriter => {
                "can write to a persistent volume, and may be the only pod of its owner"
            }
            Self::OnlyWriter => "can write to a persistent volume, and its owner wants only one pod",
            Self::DataOnHost => "keeps data in a hostPath volume, and may be the only pod of its owner",
            Self::ToleratesUnreachable => "tolerates an unreachable node without a time limit",
            Self::BoundToHost => "bound to this host: it can run on no other node",
            Self::VolumeOnHost => "has a volume that is bound to this host",
            Self::Suspect => "its workload may kill its hosts",
            Self::FixedAddress => "has a fixed IP or MAC address, which no second pod may have",
            Self::NoSurge => "its owner allows no new pod beside the old one",
            Self::ToleratesLong => "tolerates an unreachable node for more than 300 s",
            Self::OwnerUnreadable => "its owner could not be read, and may allow no second pod",
        }
    }

    /// The reason that was stored as this text. None: a later version has written it.
    #[must_use]
    pub fn from_text(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.text() == text)
    }
}
