//! What a rule is. The [table](crate::rules::table) says when each one runs.

use std::fmt::Debug;

use crate::context::Context;
use crate::model::task::Incident;
use crate::rules::shared::failure::FailedNode;
use detector_core::identity::MemberId;
use detector_k8s::objects::{EndpointSlice, Node, Pod};

/// The member that a rule works on.
pub(crate) struct Subject<'a> {
    pub(crate) incident: Incident,
    /// None: the member is not suspected, in remediation or in recovery.
    pub(crate) failure: Option<&'a mut FailedNode>,
}

/// A rule's work on one member.
pub(crate) trait Rule: Debug + Send {
    /// Compares what it wants with what it sees, and asks for the reads and writes that are missing. It runs again when the
    /// member changes, one of its calls ends, or a time has come for which it has called [`Context::reached`].
    ///
    /// Returns whether it is busy. A busy rule goes on, even if the table would not start it any more.
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool;

    /// Drops what it has concluded from its own writes. Only a rule that outlives a remediation needs this.
    fn start_again(&mut self, _member: MemberId, _context: &mut Context) {}
}

/// A change that a rule about the cluster cannot find in the context.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    Node(MemberId, &'a Node),
    NodeGone(MemberId),
    Slice(&'a EndpointSlice),
    HandedOverPod(&'a Pod),
    HandedOverPodGone {
        node: &'a str,
        uid: &'a str,
    },
    /// A confirmation about this member has ended, or a call of this rule.
    Answered(MemberId),
    /// The operator has turned the pause switch.
    Switched,
}

/// A rule about the whole cluster.
pub(crate) trait ClusterRule: Debug + Send {
    /// Notes a change. A step follows.
    fn note(&mut self, _change: Change<'_>, _context: &Context) {}

    /// Does what is due. It runs after each input, so it must find out quickly that nothing is.
    fn step(&mut self, context: &mut Context);
}
