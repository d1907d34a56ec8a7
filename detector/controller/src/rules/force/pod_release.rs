//! The rule that ends pods without a proof, [on request](crate::decide::release). It waits as long as the forced move, and
//! needs the same confirmation and the same silent kubelet. But it writes nothing to the Node, so the host needs no reboot.

use crate::context::Context;
use crate::decide::release_request::Request;
use crate::decide::survey::Survey;
use crate::decide::{policy, release};
use crate::rules::force::rounds::{Plan, Reads, Rounds};
use crate::rules::force::{WAITING_LOOK, has_had_turn, write_due};
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::deletes::may_delete;
use crate::rules::shared::ending::{self, Grounds, needs_mark};
use crate::rules::shared::failure::FailedNode;
use crate::rules::shared::suspects;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::Pod;

/// Whether the option is on, and the Node shows the boot that is dead.
pub(crate) fn may_release(node: &FailedNode, context: &Context) -> bool {
    let shown = context.nodes.get(node.subject()).and_then(|node| node.boot);
    context.config.settings.release_after.is_some()
        && node.is_dead()
        && shown == Some(node.incident().boot)
        && context.outage.is_small()
        && has_had_turn(node, context)
}

/// The pods that a round releases.
#[derive(Clone, Debug)]
struct ReleasePlan(Vec<Pod>);

impl Plan for ReleasePlan {
    const GROUNDS: Grounds = Grounds::ReleaseFromDead;
    const BLOCKS: WriteKind = WriteKind::FailPod;

    fn unmarked(&mut self) -> impl Iterator<Item = &mut Pod> {
        self.0.iter_mut().filter(|pod| needs_mark(pod))
    }
}

/// The release of the pods of one dead boot.
#[derive(Debug, Default)]
pub(crate) struct PodRelease {
    rounds: Rounds<ReleasePlan>,
}

impl Rule for PodRelease {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let Some(node) = subject.failure.as_deref() else {
            return false;
        };
        let incident = node.incident();
        self.rounds.observe(incident, context);
        let after = context.config.settings.release_after.unwrap_or_default();
        let due = write_due(after, None, node, context);
        if self.rounds.is_next_due(due, context) {
            self.rounds.start(Reads::List(Survey::for_release), context);
        }
        if let Some(survey) = self.rounds.survey(due, incident, context) {
            self.choose(&survey, node, context);
        }
        self.write(node, context);
        false
    }
}

impl PodRelease {
    /// Chooses the pods of a round whose survey is over.
    fn choose(&mut self, survey: &Survey, node: &FailedNode, context: &mut Context) {
        let Some(candidates) = context.candidates(node.subject()) else {
            return self.rounds.end(node.incident(), context);
        };
        let left = survey
            .all_pods()
            .iter()
            .filter(|pod| !policy::has_replacement(pod));
        let is_wanted = |pod: &&Pod| {
            let has_request = Request::of(pod, survey.releases_in(&pod.id.namespace)).is_some();
            release::is_released(pod, survey, candidates)
                || (has_request && pod.finished && ending::has_begun(pod))
        };
        let (mut pods, others): (Vec<&Pod>, Vec<&Pod>) = left.partition(is_wanted);
        suspects::note_death(pods.iter().copied(), node, context);
        pods.retain(|pod| suspects::held(pod, node, context).is_none());
        // A pod that stays may still get the annotation.
        let may_follow = |pod: &&Pod| !pod.finished && pod.owner.is_some() && !policy::belongs_to_node(pod);
        if !pods.is_empty() {
            let plan = ReleasePlan(pods.into_iter().cloned().collect());
            self.rounds.adopt(plan, node.incident(), context);
        } else if others.iter().any(may_follow) {
            let pause = WAITING_LOOK * context.mesh.rank.saturating_add(1);
            self.rounds.rest_until(context.now + pause, context);
        } else {
            self.rounds.rest_until(Instant::NEVER, context);
        }
    }

    /// After the confirmation, it sends the first write that ends each marked pod.
    fn write(&mut self, node: &FailedNode, context: &mut Context) {
        let incident = node.incident();
        let may_confirm = |is_kubelet_silent, context: &Context| {
            // This call sets timers and keeps the Leases of a group listed, so it also runs before the kubelet is silent.
            let is_delete_allowed = may_delete(incident.subject, context);
            is_kubelet_silent && is_delete_allowed
        };
        let Some((plan, not_after)) = self.rounds.confirm(may_confirm, incident, context) else {
            return;
        };
        for pod in plan.0.iter().filter(|pod| !needs_mark(pod)) {
            suspects::note_move(pod, node, context);
            if let Some(write) = self.rounds.ending.begin(pod, true, not_after, incident, context) {
                context.ensure(incident, write);
            }
        }
        self.rounds.end(incident, context);
    }
}
