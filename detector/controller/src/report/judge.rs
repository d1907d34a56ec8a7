//! The members in remediation, as the judge knows them.

use std::collections::BTreeSet;

use crate::context::Context;
use crate::rules::shared::planned;
use detector_core::identity::MemberId;
use detector_core::judge::JudgeRequest;
use detector_k8s::objects::OwnTaint;

/// The lists of members that the judge got last.
#[derive(Debug, Default)]
pub(crate) struct ReportedMembers {
    in_remediation: Option<Vec<MemberId>>,
    lost: Vec<MemberId>,
    departing: BTreeSet<MemberId>,
    /// Whether nothing can have changed since then.
    is_current: bool,
}

impl ReportedMembers {
    /// The members in remediation may have changed.
    pub(crate) const fn check_again(&mut self) {
        self.is_current = false;
    }

    /// The planned work on this member may have changed.
    pub(crate) fn check_departure(&mut self, member: MemberId, context: &Context) {
        self.is_current &= planned::is_departing(member, context) == self.departing.contains(&member);
    }

    /// Tells the judge what has changed.
    ///
    /// - The storm guard leaves out the members in remediation, and the judge counts their healthy rounds.
    /// - Lost members are no observers any more. Otherwise, two of them in a cluster of five would hide the next death.
    ///   A member is lost when its remediation is complete and Kubernetes does not hear its kubelet either. So both
    ///   ways to the host are dead. A part of the cluster that only the mesh has cut off is never lost.
    pub(crate) fn report(&mut self, context: &mut Context) {
        if std::mem::replace(&mut self.is_current, true) {
            return;
        }
        let nodes = &context.nodes;
        let entries = context.ledger.entries();
        let mut in_remediation: BTreeSet<MemberId> = entries.iter().map(|entry| entry.subject).collect();
        let tainted = nodes.members().into_iter();
        in_remediation.extend(tainted.filter(|&subject| nodes.has_taint(subject, OwnTaint::Dead)));
        let lost: Vec<MemberId> = context.lost_members().collect();
        let in_remediation: Vec<MemberId> = in_remediation.into_iter().collect();
        if self.in_remediation.as_ref() != Some(&in_remediation) {
            self.in_remediation = Some(in_remediation.clone());
            context.ask(JudgeRequest::InRemediation(in_remediation));
        }
        if self.lost != lost {
            self.lost.clone_from(&lost);
            context.ask(JudgeRequest::Lost(lost));
        }
        let mut departing = context.nodes.members();
        departing.retain(|member| planned::is_departing(*member, context));
        if !self.departing.iter().eq(&departing) {
            self.departing = departing.iter().copied().collect();
            context.ask(JudgeRequest::Departing(departing));
        }
    }
}
