//! Chooses the pods that observers ping for the cause [`Sickness::Pods`]. The EndpointSlices have all that this needs: the
//! address and a port of each pod, and the pods of the same workload on other nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::time::Duration;

use crate::context::Context;
use crate::model::sickness::Sickness;
use crate::rules::rule::ClusterRule;
use detector_core::identity::MemberId;
use detector_core::judge::{JudgeRequest, PingTarget, PodTargets};
use detector_core::roster::Member;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Endpoint, EndpointSlice};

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

impl ClusterRule for PingTargets {
    fn step(&mut self, context: &mut Context) {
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
        let healthy = context.mesh.members.iter().filter(|(id, _)| is_healthy(**id));
        let healthy = healthy.map(|(id, member)| (member.name.as_str(), *id)).collect();
        let next = (
            self.last.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let members = context.mesh.members.range(next).take(NODES);
        let targets = members.map(|(id, member)| {
            let pods = pods_of(member, &healthy, context);
            let is_evacuated = context.is_evacuated(*id);
            (*id, PodTargets { pods, is_evacuated })
        });
        let targets = Vec::from_iter(targets);
        self.last = targets.get(NODES - 1).map(|(id, _)| *id);
        context.ask(JudgeRequest::PodTargets(targets));
    }
}

/// The pods of one node, from as many Services as possible. They have the address family of the node, so each counts once.
fn pods_of(node: &Member, healthy: &BTreeMap<&str, MemberId>, context: &Context) -> Vec<PingTarget> {
    let is_ipv6 = node.addresses.first().is_some_and(IpAddr::is_ipv6);
    let socket = |slice: &EndpointSlice, endpoint: &Endpoint| {
        let address = *endpoint
            .addresses
            .first()
            .filter(|address| address.is_ipv6() == is_ipv6)?;
        // A pod in the host's network needs no forwarding.
        let is_usable = !endpoint.ending && context.is_of_pod(address);
        is_usable.then_some(SocketAddr::new(address, slice.port?))
    };
    let mut targets: Vec<(&str, PingTarget)> = Vec::new();
    for slice in (0..PODS_OF_A_NAMESPACE).flat_map(|_| context.slices.on(&node.name)) {
        let of_namespace = targets
            .iter()
            .filter(|(namespace, _)| *namespace == slice.namespace);
        if targets.len() == PODS || of_namespace.count() == PODS_OF_A_NAMESPACE {
            continue;
        }
        let endpoints = slice.endpoints.iter().flatten();
        // A pod that is not ready answers too.
        let own = endpoints.clone().filter(|endpoint| endpoint.node == node.name);
        let own = own.filter_map(|endpoint| socket(slice, endpoint));
        let Some(pod) = own
            .filter(|new| targets.iter().all(|(_, known)| known.pod.ip() != new.ip()))
            .min()
        else {
            continue;
        };
        let mut controls = Vec::new();
        for endpoint in endpoints.filter(|endpoint| endpoint.ready && endpoint.node != node.name) {
            let host = healthy.get(endpoint.node.as_str()).copied();
            let host = host.filter(|host| controls.iter().all(|(known, _)| known != host));
            controls.extend(host.zip(socket(slice, endpoint)));
            if controls.len() == CONTROLS {
                break;
            }
        }
        if !controls.is_empty() {
            targets.push((&slice.namespace, PingTarget { pod, controls }));
        }
    }
    targets.into_iter().map(|(_, target)| target).collect()
}
