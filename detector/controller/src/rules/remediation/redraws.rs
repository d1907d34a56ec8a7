//! The endpoints of a silent node for which agents only redraw: a new connection through a Service gets another pod.
//!
//! A mistake here only shifts load, and ends with the pod's next packet. Redraws therefore need no entry in the ledger, and no
//! request at all: they rest on the watches. They also bridge the wait for the Leases of a group of nodes.
//! [Rejections](super::rejections) include them, and take over.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::know::slices::reused_in;
use crate::model::schedule::ANSWER_VALID;
use crate::model::task::Incident;
use crate::rules::group::kubelets::may_end_hold;
use detector_core::caps::Cap;
use detector_core::identity::MemberId;
use detector_core::message::refusal_list::{ListKind, REFUSED_FOR, RefusalScope, RefusedAddress, max_hosts};
use detector_core::time::Instant;
use detector_k8s::objects::EndpointSlice;
use detector_k8s::read::Read;

/// Time between the pod lists of two nodes that are silent together. The API server is busy then.
const LIST_SPACING: Duration = Duration::from_millis(50);

/// Pause after a failed list.
const LIST_RETRY: Duration = Duration::from_secs(1);

/// The redraws for all nodes. They need no remediation: if half of the nodes are silent, the others may not even suspect them.
#[derive(Debug, Default)]
pub(crate) struct Redraws(BTreeMap<MemberId, Silence>);

/// The endpoints that had traffic when a silence began. kube-proxy may use them for long after they have left their slices.
#[derive(Clone, Debug, Default)]
struct Silence {
    began_at: Instant,
    /// UID of the pod of each address.
    pods: BTreeMap<IpAddr, String>,
    /// Namespace of the pod of each address.
    namespaces: BTreeMap<IpAddr, String>,
    /// When to list the pods for their opt-outs. None: these are known.
    list_at: Option<Instant>,
}

impl Redraws {
    /// The members that are silent.
    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.0.keys().copied()
    }

    /// Forgets the endpoints of a member.
    pub(crate) fn forget(&mut self, member: MemberId) {
        self.0.remove(&member);
    }

    /// Handles a new state of an EndpointSlice. Returns the members that have lost an address to another pod.
    pub(crate) fn handle_slice(&mut self, slice: &EndpointSlice) -> Vec<MemberId> {
        let changed = self.0.iter_mut().filter_map(|(&member, silence)| {
            let reused = reused_in(slice, &silence.pods);
            silence.pods.retain(|address, _| !reused.contains(address));
            (!reused.is_empty()).then_some(member)
        });
        changed.collect()
    }

    /// Tells the agents for which addresses of a node they redraw, if this has changed.
    pub(crate) fn update(&mut self, incident: &Incident, is_dead: bool, context: &mut Context) {
        let wanted = self.wanted(incident, is_dead, context);
        // After a pause of this steward, its verdicts may be old. An end would also take back the lists of the others.
        if wanted.is_empty() || context.reached(context.mesh.stale_until) {
            context.tell_agents(ListKind::Redraw, incident, wanted);
        }
    }

    fn wanted(&mut self, incident: &Incident, is_dead: bool, context: &mut Context) -> Vec<RefusedAddress> {
        let subject = incident.subject;
        let is_silent = is_dead || context.outage.holds(subject);
        if !context.config.settings.redraws || !is_silent || !context.is_known(subject) {
            self.forget(subject);
            return Vec::new();
        }
        let silence = self
            .0
            .entry(subject)
            .or_insert_with(|| Silence::begin(incident, context));
        if silence.pods.is_empty() || context.reached(silence.began_at + REFUSED_FOR) {
            silence.pods.clear();
            return Vec::new();
        }
        if !is_allowed(subject, is_dead, context) {
            return Vec::new();
        }
        silence.remove_opt_outs(incident, context);
        let is_open = |address: &&IpAddr| {
            let namespace = silence.namespaces.get(address);
            namespace.is_some_and(|name| context.watches.is_open(name))
        };
        let scope = RefusalScope::Redraw;
        let open = silence.pods.keys().filter(is_open);
        open.map(|&address| RefusedAddress::whole(address, scope))
            .collect()
    }
}

/// Whether this steward may shift the traffic of this silent node.
pub(super) fn is_allowed(subject: MemberId, is_dead: bool, context: &Context) -> bool {
    let awaits_leases =
        may_end_hold(context) && !context.outage.has_living_kubelet && !context.mesh.is_vouched(subject);
    (is_dead || awaits_leases) && context.hold_of(subject).is_none() && !context.is_cut_off()
}

impl Silence {
    /// It has no pods if the watches may have missed a change, or if too many nodes are silent for all to get a list.
    fn begin(incident: &Incident, context: &mut Context) -> Self {
        let places = max_hosts(context.mesh.members.len());
        let before = context.outage.members.range(..incident.subject);
        let before =
            before.filter(|(member, _)| context.nodes.get(**member).is_some_and(|node| !node.is_lost));
        let place = before.take(places).count();
        let mut silence = Self {
            began_at: context.now,
            list_at: Some(context.now + LIST_SPACING.saturating_mul(place.try_into().unwrap_or(u32::MAX))),
            ..Self::default()
        };
        if place == places {
            context.counts.caps.note(Cap::RedrawnNodes);
            return silence;
        }
        if !context.watches.are_current(context.now) {
            return silence;
        }
        let is_of_pod = |address: &&IpAddr| {
            context.config.settings.pod_ranges.covers(**address)
                && !context.mesh.node_addresses.contains(address)
        };
        // Their clients would only use up the agents' budget.
        let last = context.slices.last_on(&incident.node, &BTreeSet::new()).slices;
        let slices = context.slices.on(&incident.node);
        for slice in slices.filter(|slice| !last.contains(&(slice.namespace.clone(), slice.name.clone()))) {
            let endpoints = slice.endpoints.iter().flatten();
            for endpoint in endpoints.filter(|endpoint| endpoint.node == incident.node && endpoint.serving) {
                let Some(pod) = &endpoint.pod else { continue };
                for &address in endpoint.addresses.iter().filter(is_of_pod) {
                    silence.pods.insert(address, pod.clone());
                    silence.namespaces.insert(address, slice.namespace.clone());
                }
            }
        }
        silence
    }

    /// Removes the pods that have opted out, as soon as there is a list. That of the suspicion has usually arrived.
    fn remove_opt_outs(&mut self, incident: &Incident, context: &mut Context) {
        let Some(list_at) = self.list_at else {
            return;
        };
        let read = Read::pods_on(&incident.node);
        let fresh = Fresh::Within {
            age: ANSWER_VALID + list_at.since(self.began_at),
            of: list_at,
        };
        let reading = if context.reached(list_at) {
            context.read(&read, fresh, None, incident)
        } else {
            context.cache.get(&read, fresh).cloned()
        };
        match reading.as_deref().map(|reading| reading.pods()) {
            Some(Some(pods)) => {
                let opted_out = pods.iter().filter(|pod| pod.opted_out);
                let opted_out: BTreeSet<_> = opted_out.map(|pod| &pod.id.uid).collect();
                self.pods.retain(|_, uid| !opted_out.contains(uid));
                self.list_at = None;
            }
            Some(None) => self.list_at = Some(context.after(LIST_RETRY).at),
            None => {}
        }
    }
}
