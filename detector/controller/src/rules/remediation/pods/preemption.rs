//! Holds back the replacements that could preempt other pods, until Kubernetes has lost the node too. A preemption cannot be
//! undone, and the node may only be paused.
//!
//! A replacement also waits if it exceeds the [`ration`].
//!
//! Stewards do not watch all pods, so they list those of a few Nodes. A pod waits unless one of these has room for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::decide::action::{DeleteWait, PodAction};
use crate::decide::owner::PodOwner;
use crate::decide::room::Room;
use crate::decide::{moves, policy};
use crate::know::cache::Fresh;
use crate::model::schedule::ANSWER_VALID;
use crate::rules::remediation::pods::work::{PodWork, Preemption, Write};
use crate::rules::remediation::pods::{NodePods, ration, record_stay};
use crate::rules::shared::failure::FailedNode;
use detector_k8s::objects::{Node, Pod};
use detector_k8s::read::Read;

/// The number of Nodes whose pods are listed in each try. All dead nodes begin with the same Nodes, and so share the lists.
const SAMPLES: [usize; 2] = [4, 32];

/// A replacement counts on the Node that had room for this time. By then, the lists show where it is.
const EXPECTED_FOR: Duration = Duration::from_secs(10);

impl NodePods {
    /// Finds out for each pod that is about to move whether its replacement must wait.
    pub(super) fn check_preemption(&mut self, node: &FailedNode, context: &mut Context) {
        let is_lost = context.nodes.get(node.subject()).is_some_and(Node::is_unready);
        let is_outnumbered = node.is_dead() && context.is_outnumbered_by(node.subject());
        let open = self.pods.iter().filter(|work| work.needs_move());
        let open =
            open.filter(|work| is_outnumbered || !is_lost && self.must_not_preempt(&work.pod, context));
        let open = BTreeSet::from_iter(open.map(|work| work.pod.id.uid.clone()));
        for work in &mut self.pods {
            if work.needs_move() && !open.contains(&work.pod.id.uid) {
                work.preemption = Preemption::Harmless;
            } else if !node.is_given_up() {
                work.preemption = Preemption::Unchecked;
            }
        }
        let is_unchecked = |work: &PodWork| work.needs_move() && work.preemption == Preemption::Unchecked;
        if !node.is_given_up() || !self.pods.iter().any(is_unchecked) {
            return;
        }
        let mut waiting = BTreeSet::new();
        for size in SAMPLES.into_iter().skip(is_outnumbered.into()) {
            let Some(found) = self.find_room(&open, (size, is_outnumbered), node, context) else {
                return;
            };
            waiting = found;
            if waiting.is_empty() {
                break;
            }
        }
        for work in self.pods.iter_mut().filter(|work| work.needs_move()) {
            work.preemption = Preemption::Harmless;
            if waiting.contains(&work.pod.id.uid) {
                work.preemption = Preemption::Possible;
                if !std::mem::replace(&mut work.is_wait_reported, true) {
                    let reason = if is_outnumbered {
                        DeleteWait::OUTNUMBERED
                    } else {
                        DeleteWait::FOR_ROOM
                    };
                    record_stay(work, reason, node, context);
                }
            }
        }
    }

    /// Whether its replacement could preempt, although its workload has another ready pod and asks for no early move.
    fn must_not_preempt(&self, pod: &Pod, context: &Context) -> bool {
        let owner = (context.priorities.can_preempt(pod)).then(|| self.facts.survey.owner(pod));
        let Some(Some(PodOwner::Known(set, deployment))) = owner else {
            return false;
        };
        // The status still counts the pods of this node until it has seen their marks.
        let here = self
            .facts
            .survey
            .pods()
            .filter(|other| !other.terminating && other.own_controller() == pod.owner.as_ref());
        let is_rolling = pod.deployment_name().is_some()
            && deployment
                .as_ref()
                .is_some_and(|deployment| !deployment.is_complete);
        let has_others = is_rolling || (set.ready > 0 && set.replicas as usize > here.count());
        has_others && !policy::moves_early(pod, deployment.as_deref())
    }

    /// Places all replacements on a sample of the Nodes. Returns those of the `open` pods (UIDs) that must wait. None: a list is
    /// missing.
    fn find_room(
        &self,
        open: &BTreeSet<String>,
        (size, is_outnumbered): (usize, bool),
        node: &FailedNode,
        context: &mut Context,
    ) -> Option<BTreeSet<String>> {
        let (survey, (_, of)) = (&self.facts.survey, self.facts.listed_as()?);
        let volumes = |pod| Vec::from_iter(moves::volume_nodes(pod, survey).flatten());
        let is_moving = |work: &&PodWork| {
            matches!(work.action, Some(PodAction::HandOver(_) | PodAction::Delete(_)))
                || work.replace == Write::Done
        };
        let moving = self.pods.iter().filter(is_moving).map(|work| &work.pod);
        let (checked, others): (Vec<_>, Vec<_>) = moving.partition(|pod| open.contains(&pod.id.uid));
        let (candidates, mut sample) = (context.candidates(node.subject())?, BTreeSet::new());
        for pod in &checked {
            let (volumes, left) = (volumes(pod), SAMPLES[1] - sample.len());
            let fitting = candidates.fitting(pod, &volumes).take(size.min(left));
            sample.extend(fitting.map(|host| host.name.clone()));
        }
        let fresh = Fresh::Within {
            age: ANSWER_VALID,
            of,
        };
        let read = |name: &String| context.read(&Read::pods_on(name), fresh, None, node.incident());
        let lists: Option<Vec<_>> = Vec::from_iter(sample.iter().map(read)).into_iter().collect();
        let lists = BTreeMap::from_iter(sample.iter().zip(lists?));
        let pods_on = |host: &Node| lists.get(&host.name)?.pods();

        let (now, mut expected) = (context.now, std::mem::take(&mut context.priorities.expected));
        expected.retain(|_, (until, _, pod)| now < *until && pod.node != node.incident().node);
        let labels = |pod: &Pod| {
            Some((
                pod.id.namespace.clone(),
                survey.labels_of(&pod.id.namespace)?.clone(),
            ))
        };
        let namespaces = survey.pods().filter_map(labels).collect();
        let (mut room, mut offers) = (Room::new(&namespaces), Vec::new());
        room.add(context.nodes.get(node.subject())?, survey.pods());
        for (host, pods) in context
            .nodes
            .iter()
            .filter_map(|(_, host)| Some((host, pods_on(host)?)))
        {
            let coming = expected.values().filter(|(_, name, _)| *name == host.name);
            room.add(host, pods.iter().chain(coming.map(|(.., pod)| pod)));
            offers.push(host);
        }
        let candidates = context.candidates(node.subject())?;
        let (mut placed, mut waiting) = (BTreeMap::new(), BTreeSet::new());
        // The others do not wait, so they take their room first.
        for pod in others.into_iter().chain(checked) {
            let (uid, volumes) = (pod.id.uid.clone(), volumes(pod));
            let is_prey = |other: &Pod| !other.finished && other.priority < pod.priority;
            let may_have_prey = |host| pods_on(host).is_none_or(|pods| pods.iter().any(is_prey));
            let is_rationed = is_outnumbered && open.contains(&uid);
            let coming = || expected.values().chain(placed.values());
            let heard = offers.iter().filter_map(|host| pods_on(host)).flatten();
            let is_served = is_rationed && ration::is_served(pod, heard.chain(coming().map(|(.., pod)| pod)));
            let has_place = |host: &&Node| {
                let places = || ration::places(pods_on(host).unwrap_or_default(), node.verdict_ms());
                let taken = coming().filter(|(_, name, _)| *name == host.name);
                !is_rationed || !is_served && taken.count() < places()
            };
            if let Ok(host) = room.place(pod, &volumes, offers.iter().copied().filter(has_place)) {
                placed.insert(uid, (now + EXPECTED_FOR, host.name.clone(), pod.clone()));
            } else if is_rationed
                || open.contains(&uid) && candidates.fitting(pod, &volumes).any(may_have_prey)
            {
                waiting.insert(uid);
            }
        }
        expected.extend(placed);
        context.priorities.expected = expected;
        Some(waiting)
    }
}
