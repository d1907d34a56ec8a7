//! What a rule is. The [table](crate::rules::table) says when each one runs.

use std::fmt::Debug;

use crate::context::Context;
use crate::model::task::Incident;
use crate::rules::shared::failure::FailedNode;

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
}
