//! Ends the kubelet's back-off for the replacement of a forced pod.
//!
//! A kubelet may read a claim only once the API server's authorizer has seen a pod of its node with that claim. If it asks
//! earlier, the start of the pod fails, and it waits 10 to 15 s before the next try. A changed annotation makes it try at once.
//! The pod does not show the failure, so the steward that has forced the old pod nudges each replacement that is still `Pending`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::model::task::Moment;
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::failure::FailedNode;
use crate::write::queue::Write;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::change::PodChange;
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;

/// The pause before each list, in ms. They are few, because a pod can also wait minutes for the attach of its volume.
const PAUSES_MS: [u64; 5] = [1_000, 1_500, 2_000, 3_000, 4_000];

/// The search for replacements in one namespace.
#[derive(Debug, Default)]
struct Search {
    /// The claims of the forced pods.
    claims: BTreeSet<String>,
    /// Number of lists since the last of these pods was forced.
    lists: usize,
    /// None: the search is over.
    due: Option<Moment>,
}

impl Search {
    fn plan_next(&mut self, lists: usize, context: &Context) {
        let pause = PAUSES_MS.get(lists).map(|&ms| Duration::from_millis(ms));
        (self.lists, self.due) = (lists, pause.map(|pause| context.after(pause)));
    }

    fn is_replacement(&self, pod: &Pod) -> bool {
        !pod.terminating && pod.claims.iter().any(|claim| self.claims.contains(claim))
    }
}

/// The rule, with its searches by namespace. Its writes are not those of the forced move, whose rounds would wait for them.
#[derive(Debug, Default)]
pub(crate) struct Nudges(BTreeMap<String, Search>);

impl Nudges {
    pub(crate) fn is_needed(node: &FailedNode, _: &Context) -> bool {
        node.is_dead() && node.freed_claims().next().is_some()
    }
}

impl Rule for Nudges {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let Some(node) = subject.failure.as_deref() else {
            return false;
        };
        let incident = node.incident();
        for (namespace, claim) in node.freed_claims() {
            let search = self.0.entry(namespace.clone()).or_default();
            if search.claims.insert(claim.clone()) {
                search.plan_next(0, context);
            }
        }
        for (namespace, search) in &mut self.0 {
            let namespace = namespace.clone();
            let Some(list) = context.poll(&mut search.due, &Read::PendingPods { namespace }, None, incident)
            else {
                continue;
            };
            search.plan_next(search.lists + 1, context);
            let exempt = context.exempt_nodes();
            let is_open = |node: &str| !node.is_empty() && node != incident.node && !exempt.contains(node);
            let pods = list.pods().unwrap_or_default().iter();
            let pods = pods.filter(|pod| search.is_replacement(pod) && !pod.opted_out && is_open(&pod.node));
            let at_ms = context.wall_ms(context.now);
            for pod in Vec::from_iter(pods) {
                let call = Call::ChangePod {
                    pod: pod.id.clone(),
                    resource_version: pod.resource_version.clone(),
                    change: PodChange::Nudge { at_ms },
                };
                context.ensure(incident, Write::new(WriteKind::Nudge, call));
            }
        }
        false
    }
}
