//! Chooses the pods that observers ping for the cause [`Sickness::Pods`]. The EndpointSlices have all that this needs: the
//! address and a port of each pod, and the pods of the same workload on other nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Bound;
use std::time::Duration;

use crate::context::Context;
use crate::evacuation::sickness::Sickness;
use detector_core::identity::MemberId;
use detector_core::judge::{JudgeRequest, PingTarget, PodTargets};
use detector_core::message::refusal_list::is_private;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Endpoint, EndpointSlice, OwnTaint};

const INTERVAL: Duration = Duration::from_secs(1);

/// The number of nodes in each interval. An outdated pod does no harm, because it does not answer its own node either.
const NODES: usize = 250;

/// The most pods of one node, and of one namespace on it. A NetworkPolicy often closes a whole namespace.
const PODS: usize = 8;
const PODS_OF_A_NAMESPACE: usize = 2;

/// The most controls of one pod. With two nodes, each observer has one that is not its own.
const CONTROLS: usize = 2;

/// Tells the judge the pods of all nodes, in turn.
#[derive(Debug, Default)]
pub(crate) struct PingTargets {
    sent_at: Instant,
    /// The last node that was sent. None: the next turn starts with the first node.
    last: Option<MemberId>,
}

impl PingTargets {
    pub(crate) fn step(&mut self, context: &mut Context) {
        if !context.config.settings.evacuate.contains(&Sickness::Pods)
            || !context.reached(self.sent_at + INTERVAL)
        {
            return;
        }
        self.sent_at = context.now;
        context.wake_at(context.now + INTERVAL);
        let is_healthy = |member: MemberId| {
            matches!(context.verdicts.get(member), Some((_, Verdict::Alive)))
                && context.sick.get(member).is_none()
        };
        let healthy = context.members.iter().filter(|(id, _)| is_healthy(**id));
        let healthy = healthy.map(|(id, member)| (member.name.as_str(), *id)).collect();
        let next = (
            self.last.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let members = context.members.range(next).take(NODES);
        let targets = members.map(|(id, member)| {
            let pods = pods_of(&member.name, &healthy, context);
            let is_evacuated = context.nodes.has_taint(*id, OwnTaint::Evacuation);
            (*id, PodTargets { pods, is_evacuated })
        });
        let targets = Vec::from_iter(targets);
        self.last = targets.get(NODES - 1).map(|(id, _)| *id);
        context.ask(JudgeRequest::PodTargets(targets));
    }
}

fn pods_of(node: &str, healthy: &BTreeMap<&str, MemberId>, context: &Context) -> Vec<PingTarget> {
    let mut targets: Vec<(&str, PingTarget)> = Vec::new();
    for slice in context.slices.on(node) {
        let of_namespace = targets
            .iter()
            .filter(|(namespace, _)| *namespace == slice.namespace);
        if targets.len() == PODS || of_namespace.count() == PODS_OF_A_NAMESPACE {
            continue;
        }
        let is_new = |new: &PingTarget| targets.iter().all(|(_, known)| known.pod.ip() != new.pod.ip());
        if let Some(target) = target_in(slice, node, healthy, context).filter(is_new) {
            targets.push((&slice.namespace, target));
        }
    }
    targets.into_iter().map(|(_, target)| target).collect()
}

/// One pod of this node, if its Service has a ready pod on another healthy node. A pod that is not ready answers too.
fn target_in(
    slice: &EndpointSlice,
    node: &str,
    healthy: &BTreeMap<&str, MemberId>,
    context: &Context,
) -> Option<PingTarget> {
    let socket = |endpoint: &Endpoint| {
        let address = *endpoint.addresses.first()?;
        // A pod in the host's network needs no forwarding.
        let is_usable = !endpoint.ending && is_private(address) && !context.node_addresses.contains(&address);
        is_usable.then_some(SocketAddr::new(address, slice.port?))
    };
    let endpoints = slice.endpoints.iter().flatten();
    let own = endpoints.clone().filter(|endpoint| endpoint.node == node);
    let pod = own.filter_map(socket).min()?;
    let mut controls = Vec::new();
    for endpoint in endpoints.filter(|endpoint| endpoint.ready && endpoint.node != node) {
        let host = healthy.get(endpoint.node.as_str()).copied();
        let host = host.filter(|host| controls.iter().all(|(known, _)| known != host));
        controls.extend(host.zip(socket(endpoint)));
        if controls.len() == CONTROLS {
            break;
        }
    }
    (!controls.is_empty()).then_some(PingTarget { pod, controls })
}
