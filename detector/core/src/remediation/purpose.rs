//! Why a call was sent. The answer goes to the part that asked.

use crate::incident::WriteKind;
use crate::remediation::api::objects::{OwnTaint, Owner, PodRef};
use crate::remediation::ledger::store::LedgerCall;
use crate::remediation::stores::owners::SetKey;
use crate::remediation::stores::slices::SliceKey;
use crate::verdict::Verdict;

/// Why a call was sent. Texts are UIDs of pods, unless the name says something else.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Purpose {
    Ledger(LedgerCall),
    /// A read of the Node, to get its newest state.
    ReadNode,
    /// The read of the Node that accompanies a confirmation.
    CheckNode,
    ListPods,
    FindStuckPods,
    ReadNamespace(String),
    ReadClaim(String, String),
    ReadOwner(SetKey),
    AddTaint(OwnTaint),
    RemoveTaint(OwnTaint),
    PatchSlice(SliceKey),
    Mark(String),
    HandOver(String),
    Delete(String),
    /// A call at the end of a handover.
    EndHandover(HandoverCall),
    /// A list for the search of pods that return to a node.
    Rebalance,
    Evict,
    Condition(Verdict),
    Event,
}

/// The calls at the end of a handover.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum HandoverCall {
    CheckNode,
    Mark(String),
    /// The pod returns from a node that is back. Events about the pod and about its Deployment tell it.
    GiveBack(PodRef, Option<Owner>),
    /// Another change of a pod.
    Release(String),
    Delete(String),
}

impl Purpose {
    /// The kind of this write in the incident log. None: the end of the call is not recorded as one write.
    pub(super) const fn write_kind(&self) -> Option<WriteKind> {
        match self {
            Self::AddTaint(OwnTaint::Dead) => Some(WriteKind::Taint),
            Self::RemoveTaint(OwnTaint::Dead) => Some(WriteKind::Untaint),
            Self::AddTaint(OwnTaint::Degraded) => Some(WriteKind::DegradedTaint),
            Self::RemoveTaint(OwnTaint::Degraded) => Some(WriteKind::DegradedUntaint),
            Self::PatchSlice(_) => Some(WriteKind::Slice),
            Self::Mark(_) | Self::EndHandover(HandoverCall::Mark(_)) => Some(WriteKind::Mark),
            Self::HandOver(_) => Some(WriteKind::HandOver),
            Self::EndHandover(HandoverCall::GiveBack(..) | HandoverCall::Release(_)) => {
                Some(WriteKind::GiveBack)
            }
            Self::Delete(_) | Self::EndHandover(HandoverCall::Delete(_)) => Some(WriteKind::Delete),
            Self::Evict => Some(WriteKind::Evict),
            Self::Condition(_) => Some(WriteKind::Condition),
            Self::Event => Some(WriteKind::Event),
            // A write of the ledger is recorded once for each member in it.
            Self::Ledger(_)
            | Self::ReadNode
            | Self::CheckNode
            | Self::EndHandover(HandoverCall::CheckNode)
            | Self::ListPods
            | Self::FindStuckPods
            | Self::ReadNamespace(_)
            | Self::ReadClaim(..)
            | Self::ReadOwner(_)
            | Self::Rebalance => None,
        }
    }
}
