//! Why a call was sent. Each part has an enum of its own calls, so every answer has exactly one receiver.

use crate::cache::Reader;
use crate::force::ReleaseWrite;
use crate::ledger::store::LedgerCall;
use crate::stores::slices::SliceKey;
use detector_core::verdict::Verdict;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::objects::{Owner, PodRef};
use detector_k8s::read::Read;

/// Why a call was sent.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Purpose {
    Ledger(LedgerCall),
    Node(NodeCall),
    EndHandover(HandoverCall),
    DegradedTaint(TaintChange),
    /// A request of the cache, and the reader that has caused it.
    Cached(Read, Reader),
    FindStuckPods,
    /// A list for the search of pods that return to a node.
    Rebalance,
    Evict,
    Condition(Verdict),
    Event,
}

/// A write of one of our taints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaintChange {
    Add,
    Remove,
}

/// The calls of the remediation of one node.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum NodeCall {
    /// A read of the Node, to get its newest state.
    ReadNode,
    /// The read of the Node that accompanies a confirmation.
    CheckNode,
    Taint(TaintChange),
    PatchSlice(SliceKey),
    ListPods,
    /// A write to the pod with this UID.
    Pod(PodWrite, String),
    ListLeases,
    ReleaseLease(LeaseName),
    Restore(RestoreCall),
    Force(ForceCall),
    Leftover(LeftoverCall),
    Release(ReleaseCall),
}

/// The calls of a forced move.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ForceCall {
    Heartbeat,
    CheckNode,
    /// The mark on the pod with this UID.
    Mark(String),
    Write(ForceWrite),
}

/// The writes of a forced move that follow a confirmation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ForceWrite {
    Ask,
    Commit(Proof),
    Lose,
    Delete(PodRef),
    Fail(PodRef),
    ReleaseLease(LeaseName),
}

/// The calls that finish a forced delete.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum LeftoverCall {
    List,
    Write(ForceWrite),
}

/// The calls at the end of a fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleaseCall {
    ListAttachments,
    Write(ReleaseWrite),
}

/// The calls that make the pods of a node ready again.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RestoreCall {
    List,
    /// The write to the pod with this UID.
    Write(String),
}

/// The writes to a pod of a dead node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodWrite {
    HandOver,
    Mark,
    Delete,
}

/// The calls at the end of a handover. Texts are UIDs of pods.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum HandoverCall {
    CheckNode,
    /// A list of the pods in this namespace, or else on the node.
    ListSiblings(Option<String>),
    KeepSibling(String),
    Mark(String),
    /// The pod returns from a node that is back. Events about the pod and about its Deployment tell it.
    GiveBack(PodRef, Option<Owner>),
    /// Another change of a pod.
    Release(String),
    Delete(String),
}

impl From<NodeCall> for Purpose {
    fn from(call: NodeCall) -> Self {
        Self::Node(call)
    }
}

impl Purpose {
    /// The kind of this write in the incident log. None: the end of the call is not recorded as one write.
    pub(super) const fn write_kind(&self) -> Option<WriteKind> {
        Some(match self {
            Self::Node(NodeCall::Taint(TaintChange::Add)) => WriteKind::Taint,
            Self::Node(NodeCall::Taint(TaintChange::Remove)) => WriteKind::Untaint,
            Self::Node(NodeCall::PatchSlice(_)) => WriteKind::Slice,
            Self::Node(NodeCall::ReleaseLease(_)) => WriteKind::Lease,
            Self::Node(NodeCall::Pod(PodWrite::HandOver, _)) => WriteKind::HandOver,
            Self::Node(NodeCall::Pod(PodWrite::Mark, _) | NodeCall::Force(ForceCall::Mark(_)))
            | Self::EndHandover(HandoverCall::Mark(_)) => WriteKind::Mark,
            Self::Node(NodeCall::Pod(PodWrite::Delete, _)) | Self::EndHandover(HandoverCall::Delete(_)) => {
                WriteKind::Delete
            }
            Self::Node(NodeCall::Restore(RestoreCall::Write(_))) => WriteKind::Restore,
            Self::EndHandover(
                HandoverCall::GiveBack(..) | HandoverCall::KeepSibling(_) | HandoverCall::Release(_),
            ) => WriteKind::GiveBack,
            Self::Node(
                NodeCall::Force(ForceCall::Write(write)) | NodeCall::Leftover(LeftoverCall::Write(write)),
            ) => match write {
                ForceWrite::Ask => WriteKind::FenceWanted,
                ForceWrite::Commit(_) => WriteKind::Fence,
                ForceWrite::Lose => WriteKind::NodeLost,
                ForceWrite::Delete(_) => WriteKind::Force,
                ForceWrite::Fail(_) => WriteKind::FailPod,
                ForceWrite::ReleaseLease(_) => WriteKind::Lease,
            },
            Self::Node(NodeCall::Release(ReleaseCall::Write(write))) => match write {
                ReleaseWrite::AskForReboot => WriteKind::FenceWanted,
                ReleaseWrite::Untaint | ReleaseWrite::Withdraw | ReleaseWrite::Unfence => WriteKind::Unfence,
            },
            Self::DegradedTaint(TaintChange::Add) => WriteKind::DegradedTaint,
            Self::DegradedTaint(TaintChange::Remove) => WriteKind::DegradedUntaint,
            Self::Evict => WriteKind::Evict,
            Self::Condition(_) => WriteKind::Condition,
            Self::Event => WriteKind::Event,
            // A write of the ledger is recorded once for each member in it.
            Self::Ledger(_)
            | Self::Node(
                NodeCall::ReadNode
                | NodeCall::CheckNode
                | NodeCall::ListPods
                | NodeCall::ListLeases
                | NodeCall::Force(ForceCall::Heartbeat | ForceCall::CheckNode)
                | NodeCall::Leftover(LeftoverCall::List)
                | NodeCall::Release(ReleaseCall::ListAttachments)
                | NodeCall::Restore(RestoreCall::List),
            )
            | Self::EndHandover(HandoverCall::CheckNode | HandoverCall::ListSiblings(_))
            | Self::Cached(..)
            | Self::FindStuckPods
            | Self::Rebalance => return None,
        })
    }

    /// The kind of write that cannot succeed while this call fails. None: no remediation or recovery depends on it.
    pub(super) const fn blocks(&self) -> Option<WriteKind> {
        match self {
            Self::Cached(_, reader) => reader.blocks(),
            Self::Node(NodeCall::ListPods) => Some(WriteKind::HandOver),
            Self::Node(NodeCall::CheckNode) | Self::EndHandover(HandoverCall::CheckNode) => {
                Some(WriteKind::Delete)
            }
            Self::Node(NodeCall::Force(ForceCall::Heartbeat | ForceCall::CheckNode)) => {
                Some(WriteKind::Fence)
            }
            Self::Node(NodeCall::Release(ReleaseCall::ListAttachments)) => Some(WriteKind::Unfence),
            Self::Node(NodeCall::ListLeases) => Some(WriteKind::Lease),
            Self::Node(NodeCall::Restore(RestoreCall::List)) => Some(WriteKind::Restore),
            Self::EndHandover(HandoverCall::ListSiblings(_)) => Some(WriteKind::GiveBack),
            Self::Node(_) | Self::EndHandover(_) | Self::DegradedTaint(_) => self.write_kind(),
            Self::Ledger(_)
            | Self::FindStuckPods
            | Self::Rebalance
            | Self::Evict
            | Self::Condition(_)
            | Self::Event => None,
        }
    }
}
