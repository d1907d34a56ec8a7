//! The redraws for the pods that an evacuation has taken out of their Services.
//!
//! Conntrack keeps the pod of a connection that got no answer, and gives it to each later one from the same source port. kube-proxy
//! removes such entries only for UDP. A redraw removes one when its next SYN comes, and touches no connection that has an answer.
//! These pods may still answer, so they are listed like surplus ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::rules::rule::{Rule, Subject};
use detector_core::identity::MemberId;
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::time::Instant;

/// The redraws end this long after a round has last found the pod moving. Conntrack keeps an unanswered connection for two minutes
/// (`nf_conntrack_tcp_timeout_syn_sent`), and the pod can leave its Services a round later.
const LASTS: Duration = Duration::from_secs(140);

/// Time between two looks at the EndpointSlices. One list reaches 5,000 agents in this time.
const INTERVAL: Duration = Duration::from_millis(250);

/// Whether a round of the evacuation has ended.
pub(crate) fn is_needed(member: MemberId, context: &Context) -> bool {
    context.sick.moving.contains_key(&member)
}

/// The moved pods of one node. The rule outlasts the evacuation.
#[derive(Debug, Default)]
pub(crate) struct OldPods {
    /// By address: the pod's UID, its namespace, and when it is forgotten.
    pods: BTreeMap<IpAddr, (String, String, Instant)>,
    next_at: Instant,
}

impl Rule for OldPods {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let (incident, now) = (&subject.incident, context.now);
        let moving = context.sick.moving.remove(&incident.subject).unwrap_or_default();
        if moving.is_empty() && (self.pods.is_empty() || !context.reached(self.next_at)) {
            return !self.pods.is_empty();
        }
        self.next_at = context.after(INTERVAL).at;
        let mut ready = BTreeSet::new();
        let slices = context.slices.on(&incident.node);
        let endpoints = slices.flat_map(|slice| slice.endpoints.iter().flatten());
        for endpoint in endpoints.filter(|endpoint| endpoint.node == incident.node) {
            let addresses = endpoint.addresses.iter().copied();
            ready.extend(addresses.clone().filter(|_| endpoint.ready));
            if let Some(pod) = moving.iter().find(|pod| endpoint.pod.as_ref() == Some(&pod.uid)) {
                let known = |address| (address, (pod.uid.clone(), pod.namespace.clone(), now + LASTS));
                self.pods.extend(addresses.map(known));
            }
        }
        let uids = self
            .pods
            .iter()
            .map(|(address, (uid, ..))| (*address, uid.clone()));
        let reused = context.slices.reused(&uids.collect());
        self.pods.retain(|address, (.., until)| {
            now < *until && !reused.contains(address) && context.is_of_pod(*address)
        });
        let may_redraw = context.config.settings.redraws
            && context.enforces_on(incident.subject)
            && context.watches.are_current(now);
        let gone = self.pods.iter().filter(|(address, (_, namespace, _))| {
            may_redraw && !ready.contains(*address) && context.watches.is_open(namespace)
        });
        let list = gone.map(|(address, _)| RefusedAddress::whole(*address, RefusalScope::Surplus));
        context.tell_agents(ListKind::Surplus, incident, list.collect());
        !self.pods.is_empty()
    }
}
