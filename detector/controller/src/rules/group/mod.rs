//! The rules about several nodes that fail together, as with a rack or a zone.
//!
//! | Silent members | Verdict | Taint, endpoints, marks | Handovers | Deletes, forced moves, Leases |
//! |---|---|---|---|---|
//! | Up to a third | By the observers | At once | At the [`pace`] of the cluster | Within the budget. Deletes also wait for the [`kubelets`]. |
//! | More | By a [`roll_call`], or by the [`kubelets`] | The same | The same | None |
//! | More than half together | The same | The same, but last endpoints stay | One pod of each workload without a heard one; all when Kubernetes has lost the nodes | None |

pub(crate) mod kubelets;
pub(crate) mod pace;
pub(crate) mod roll_call;

use crate::context::Context;
use detector_core::identity::MemberId;
use detector_core::judge::Extent;

/// Whether silence at the API server ends the hold on the silent members. That is useless without a node for their pods. If
/// most may be silent, the others must all be heard, or the replacements would go to nodes that nobody observes any more.
pub(crate) fn may_end_hold(context: &Context) -> bool {
    let outage = &context.outage;
    let is_ready = |member: &MemberId| context.nodes.get(*member).is_some_and(|node| !node.is_unready());
    let takes_pods = |member: &MemberId| {
        is_ready(member) && !outage.members.contains_key(member) && !context.nodes.is_reserved(*member)
    };
    let needs_witness = !outage.is_small() || !outage.roll.undecided.is_empty();
    let missing = outage.members.len() + outage.roll.unheard.len();
    let may_be_most = outage.extent == Extent::Most || missing * 2 > context.mesh.members.len();
    let is_complete = || !may_be_most || !outage.roll.unheard.iter().any(is_ready);
    needs_witness
        && context.mesh.has_stewards()
        && !context.config.settings.holds_storms
        && context.mesh.members.keys().any(takes_pods)
        && is_complete()
}
