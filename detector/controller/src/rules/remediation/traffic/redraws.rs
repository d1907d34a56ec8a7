//! The pods of a silent node for which agents only redraw: a new connection through a Service gets another pod.
//!
//! Redraws need no entry in the ledger, and no request at all: they rest on the watches. They also bridge the wait for the
//! Leases of a group of nodes. Rejections include them, and take over.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::schedule::ANSWER_VALID;
use crate::model::task::Incident;
use crate::rules::remediation::traffic::pods::SilentPods;
use detector_core::caps::Cap;
use detector_core::message::refusal_list::{REFUSED_FOR, max_hosts};
use detector_core::time::Instant;
use detector_k8s::read::Read;

/// Time between the pod lists of two nodes that are silent together. The API server is busy then.
const LIST_SPACING: Duration = Duration::from_millis(50);

/// Pause after a failed list.
const LIST_RETRY: Duration = Duration::from_secs(1);

/// The pods that had traffic when a silence began. kube-proxy may use them for long after they have left their slices.
#[derive(Debug)]
pub(super) struct Redraws {
    pub(super) began_at: Instant,
    /// Their UIDs.
    pods: BTreeSet<String>,
    /// When to list the pods for their opt-outs. None: these are known.
    list_at: Option<Instant>,
}

impl Redraws {
    /// It has no pods if the watches may have missed a change, or if too many nodes are silent for all to get a list. The last
    /// endpoints of a Service are left out, as their clients would only use up the agents' budget.
    pub(super) fn begin(pods: &mut SilentPods, incident: &Incident, context: &mut Context) -> Self {
        let places = max_hosts(context.mesh.members.len());
        let before = context.outage.members.range(..incident.subject);
        let before =
            before.filter(|(member, _)| context.nodes.get(**member).is_some_and(|node| !node.is_lost));
        let place = before.take(places).count();
        let mut redraws = Self {
            began_at: context.now,
            pods: BTreeSet::new(),
            list_at: Some(context.now + LIST_SPACING.saturating_mul(place.try_into().unwrap_or(u32::MAX))),
        };
        if place == places {
            context.counts.caps.note(Cap::RedrawnNodes);
        } else if context.watches.are_current(context.now) {
            redraws.pods = pods.add_serving(&incident.node, context);
        }
        redraws
    }

    /// Whether this pod (UID) is one of them.
    pub(super) fn has(&self, uid: &str) -> bool {
        self.pods.contains(uid)
    }

    /// Removes all pods when their time is over, and those that have opted out as soon as there is a list. That of the
    /// suspicion has usually arrived.
    pub(super) fn update(&mut self, incident: &Incident, context: &mut Context) {
        if self.pods.is_empty() || context.reached(self.began_at + REFUSED_FOR) {
            self.pods.clear();
            return;
        }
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
                for pod in pods.iter().filter(|pod| pod.opted_out) {
                    self.pods.remove(&pod.id.uid);
                }
                self.list_at = None;
            }
            Some(None) => self.list_at = Some(context.after(LIST_RETRY).at),
            None => {}
        }
    }
}
