//! Takes a node that has left out of the mesh, so that living nodes observe in its place.
//!
//! Agents of every version skip a member without a key when they choose observers. But such a member gets no probes either, and
//! each delete needs its observers' confirmation. So it keeps its key for as long as a pod or a volume waits on it.

use std::time::Duration;

use crate::context::Context;
use crate::decide::policy;
use crate::model::task::Moment;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::planned;
use detector_core::backoff::Backoff;
use detector_core::identity::MemberId;
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;

/// The pauses before the lists of its pods. In the first one, a cloud usually deletes the Node.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_mins(5));

/// Whether a member of the mesh has left. Kubernetes must have lost it too, as only its kubelet can bring it back.
pub(crate) fn has_left(member: MemberId, context: &Context) -> bool {
    context.nodes.get(member).is_some_and(|node| node.is_lost)
        && context
            .mesh
            .members
            .get(&member)
            .is_some_and(|member| member.key.is_some())
        && context.verdicts.heard_boot(member).is_none()
        && planned::is_departing(member, context)
}

/// The rule for one node. Only the first steward works, and the others follow the roster that it publishes.
#[derive(Debug, Default)]
pub(crate) struct Retire {
    due: Option<Moment>,
    lists: u32,
}

impl Rule for Retire {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let incident = &subject.incident;
        // Each change of the roster goes to all agents, so an ordinary reboot causes none.
        let may_return = subject
            .failure
            .as_ref()
            .is_some_and(|node| node.is_in_reboot_grace(context));
        let has_volumes = context
            .nodes
            .get(incident.subject)
            .is_some_and(|node| node.has_volumes);
        if context.mesh.rank > 0 || may_return || has_volumes {
            return false;
        }
        let list = context.poll(&mut self.due, &Read::pods_on(&incident.node), None, incident);
        if list
            .as_ref()
            .and_then(|list| list.pods())
            .is_some_and(|pods| !pods.iter().any(waits))
        {
            context.retire(incident.subject);
        }
        if self.due.is_none() {
            self.lists = self.lists.saturating_add(1);
            self.due = Some(context.after(PAUSES.pause(self.lists)));
        }
        false
    }
}

/// Whether stewards may yet have to move or to end this pod.
fn waits(pod: &Pod) -> bool {
    let is_replaced = pod.terminating
        && pod.claims.is_empty()
        && pod.own_controller().is_some_and(policy::replaces_at_once);
    !pod.finished && !policy::belongs_to_node(pod) && !is_replaced
}
