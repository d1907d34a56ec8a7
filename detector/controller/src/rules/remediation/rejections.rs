//! The addresses of the pods on a dead node, and what the agents were told about them. Without a refusal, clients of
//! these pods wait for an answer until their own limit.
//!
//! New connections are refused at once. Only the last endpoints of a Service wait for the confirmation, as their clients
//! have nowhere else to go, and would outlast a gap. Existing connections end later, when nobody expects the pod back:
//!
//! - It has a replacement, and the time of the option `end-connections-after` is over.
//! - It has none, and Kubernetes has noticed the death, too. This is a database, for example.
//!
//! Those of a pod that serves a webhook end at once. The API server keeps them open, and each replacement pod would
//! wait in one of them.
//!
//! All stewards that find the node dead send the list, and not only the one that works on the node. So the rejections need
//! no takeover if one of them dies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::context::Context;
use crate::know::slices::reused_in;
use crate::model::incident::Step;
use crate::model::task::Incident;
use crate::rules::remediation::pods::NodePods;
use crate::rules::shared::failure::FailedNode;
use detector_core::judge::JudgeRequest;
use detector_core::message::refusal_list::{ListKind, RENEWAL, RefusalScope, RefusedAddress};
use detector_core::time::Instant;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{EndpointSlice, Pod};

/// After this time, rejections end. TCP has given up all connections with waiting data by then.
const TCP_GIVES_UP: Duration = Duration::from_mins(15);

/// A pod that may have connections.
#[derive(Clone, Debug)]
struct DeadPod {
    namespace: String,
    /// Whether its namespace is known to allow remediation.
    is_open: bool,
    /// Whether it has a replacement, or gets one.
    is_replaced: bool,
    serves_webhook: bool,
}

/// The list that the agents were told last.
#[derive(Clone, Debug)]
struct ToldList {
    addresses: Vec<RefusedAddress>,
    renew_at: Instant,
    /// Whether it was sent. A dry run only records it.
    is_sent: bool,
}

/// The pods of one dead node with addresses of their own.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeRejections {
    /// By UID.
    pods: BTreeMap<String, DeadPod>,
    /// UID of the pod of each address.
    addresses: BTreeMap<IpAddr, String>,
    told: Option<ToldList>,
}

impl NodeRejections {
    /// Keeps only what the agents must be told when the host is back.
    pub(crate) fn for_next_boot(self) -> Self {
        Self {
            told: self.told,
            ..Self::default()
        }
    }

    /// Handles a list of the pods. It leaves out addresses that other pods use by now.
    pub(crate) fn handle_list(&mut self, pods: &[Pod], context: &Context) {
        if context.config.settings.end_connections_after.is_none() {
            return;
        }
        self.addresses.clear();
        for pod in pods.iter().filter(|pod| !pod.finished && !pod.opted_out) {
            let uid = &pod.id.uid;
            self.pods.entry(uid.clone()).or_insert_with(|| DeadPod {
                namespace: pod.id.namespace.clone(),
                is_open: false,
                is_replaced: pod.handover.is_some(),
                serves_webhook: false,
            });
            let ranges = &context.config.settings.pod_ranges;
            let covered = pod.addresses.iter().filter(|address| ranges.covers(**address));
            self.addresses
                .extend(covered.map(|address| (*address, uid.clone())));
        }
        for address in context.slices.reused(&self.addresses) {
            self.addresses.remove(&address);
        }
    }

    /// Handles that this pod (UID) was handed over, perhaps by another steward.
    pub(crate) fn note_handover(&mut self, uid: &str) {
        if let Some(pod) = self.pods.get_mut(uid) {
            pod.is_replaced = true;
        }
    }

    /// Handles a new state of an EndpointSlice. Returns whether another pod uses one of the addresses now.
    pub(crate) fn handle_slice(&mut self, slice: &EndpointSlice) -> bool {
        let reused = reused_in(slice, &self.addresses);
        self.addresses.retain(|address, _| !reused.contains(address));
        !reused.is_empty()
    }

    /// Tells the agents at which addresses they refuse connections, if this has changed or must be repeated.
    pub(crate) fn update(&mut self, node: &FailedNode, pods: &NodePods, context: &mut Context) {
        let Some(end_after) = context.config.settings.end_connections_after else {
            return;
        };
        if !node.is_dead() || context.reached(node.failed_at + TCP_GIVES_UP) {
            self.end(&node.incident, context);
            return;
        }
        if !context.reached(context.stale_until) {
            // The node may be back, and agents would keep this list for long if this steward died next.
            return;
        }
        let backends = context.webhooks.backends_on(&node.incident.node, &context.slices);
        for (uid, pod) in &mut self.pods {
            pod.serves_webhook |= backends.contains(uid);
            pod.is_open = pod.is_open || pods.facts.survey.is_open(&pod.namespace);
            pod.is_replaced |= pods.is_replaced(uid);
        }
        let subject = node.incident.subject;
        let is_lost = context.nodes.get(subject).is_some_and(|node| node.is_lost);
        // Only the steward that works on the node learns of the confirmation. The others see the marks that follow it.
        let entry = context.ledger.get(subject);
        let is_marked =
            node.tainted_at.is_some() && entry.is_some_and(|entry| entry.progress >= Progress::Marked);
        let spared = if node.is_confirmed() || is_marked {
            BTreeSet::new()
        } else {
            context.last_endpoints(&node.incident.node).pods
        };
        let may_end = context.reached(node.failed_at + end_after);
        let refused = self.addresses.iter().filter_map(|(&address, uid)| {
            let pod = self.pods.get(uid)?;
            let scope = if pod.serves_webhook || (may_end && (pod.is_replaced || is_lost)) {
                RefusalScope::All
            } else {
                RefusalScope::New
            };
            let is_refused =
                pod.is_open && !spared.contains(uid) && !context.node_addresses.contains(&address);
            is_refused.then_some(RefusedAddress { address, scope })
        });
        let refused = refused.collect();
        self.tell_agents(refused, &node.incident, context);
    }

    /// Tells the agents that they refuse no connections any more, if they do.
    pub(crate) fn end(&mut self, incident: &Incident, context: &mut Context) {
        self.tell_agents(Vec::new(), incident, context);
    }

    fn tell_agents(&mut self, addresses: Vec<RefusedAddress>, incident: &Incident, context: &mut Context) {
        let sends = !context.is_dry_run_on(incident.subject);
        let told = self.told.as_ref();
        let has_sent = told.is_some_and(|told| told.is_sent);
        let has_changed = told.map_or(!addresses.is_empty(), |told| {
            told.addresses != addresses || told.is_sent != sends
        });
        let is_old = sends && told.is_some_and(|told| context.reached(told.renew_at));
        if !has_changed && !is_old {
            return;
        }
        if has_changed {
            let ended = addresses
                .iter()
                .filter(|refused| refused.scope == RefusalScope::All);
            let step = Step::Connections {
                refused: addresses.len(),
                ended: ended.count(),
                enforced: sends,
            };
            context.record(incident, step);
        }
        if sends || has_sent {
            context.ask(JudgeRequest::SendRefusalList {
                kind: ListKind::Reject,
                subject: incident.subject,
                incident: incident.id,
                // A pause ends the rejections.
                addresses: if sends { addresses.clone() } else { Vec::new() },
            });
        }
        self.told = (!addresses.is_empty()).then(|| ToldList {
            addresses,
            renew_at: context.after(RENEWAL).at,
            is_sent: sends,
        });
    }
}
