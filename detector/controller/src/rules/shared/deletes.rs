//! What a delete needs beside its confirmation.

use crate::context::Context;
use crate::decide::policy;
use crate::know::outage::{ALONE_WAIT, LEASES_AWAITED};
use crate::model::schedule;
use detector_core::identity::MemberId;
use detector_core::profile::DIED_APART;

/// Whether lost members are missing in the quorum that judged this node. They may be back before Kubernetes shows
/// it, and hear the node. So its pods are deleted only if Kubernetes does not hear it either.
pub(crate) fn is_quorum_reduced(subject: MemberId, context: &Context) -> bool {
    let with_key = context
        .mesh
        .members
        .values()
        .filter(|member| member.key.is_some());
    policy::loss_reduces_quorum(with_key.count())
        && context.nodes.get(subject).is_some_and(|node| !node.is_lost)
        && context
            .lost_members()
            .any(|lost| lost != subject && !context.mesh.retired.contains(&lost))
}

/// Whether pods of this dead node may be deleted after a confirmation. Hosts behind the same firewall still probe each
/// other, so none of them says that it lives, and neither does a host without an agent. Only the Lease of its kubelet shows
/// that.
pub(crate) fn may_delete(subject: MemberId, context: &Context) -> bool {
    if !context.outage.is_small() || is_quorum_reduced(subject, context) {
        return false;
    }
    let outage = &context.outage;
    let is_lost = |member: MemberId| context.nodes.get(member).is_none_or(|node| node.is_lost);
    let is_silent =
        |member| outage.silent_kubelets.contains_key(&member) && context.now < outage.listed_until;
    let own_sign = outage.members.get(&subject);
    let mut others = outage.members.iter().filter(|(member, _)| **member != subject);
    // A kubelet can be down on a living host. So only an earlier death shows that the other host is not probing this one.
    let is_alone = others
        .clone()
        .all(|(member, sign)| is_lost(*member) && own_sign.is_none_or(|own| own.since(*sign) > DIED_APART));
    if is_lost(subject) {
        return true;
    }
    if context.verdicts.is_doubted(subject) && !is_silent(subject) {
        context.wake_at(context.now + schedule::RETRY);
        return false;
    }
    if is_alone {
        return context.reached(outage.changed_at + ALONE_WAIT);
    }
    outage.awaited_until.set(context.now + LEASES_AWAITED);
    match own_sign {
        Some(_) => is_silent(subject),
        // It has said goodbye, so its Lease is not followed.
        None => others.all(|(member, _)| is_silent(*member) || is_lost(*member)),
    }
}
