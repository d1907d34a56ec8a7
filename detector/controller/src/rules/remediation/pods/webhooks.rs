//! Holds back the replacements that must pass a webhook whose backends have died.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::context::Context;
use crate::know::webhooks::NeededWebhook;
use crate::model::schedule;
use crate::rules::remediation::pods::NodePods;
use crate::rules::remediation::pods::work::PodWork;
use crate::rules::shared::failure::FailedNode;
use detector_core::verdict::Verdict;
use detector_k8s::objects::webhook::Admission;
use detector_k8s::objects::{Endpoint, Pod};

/// Longest time after `move-after` for which replacements wait for a dead webhook that fails closed. The wait for one that fails
/// open has no limit, because a pod would miss its mutation for good.
const WEBHOOK_WAIT: Duration = Duration::from_secs(30);

/// A webhook that still has other backends is safe to call after this time. By then, the agents have ended the API
/// server's connections to the dead one. It only delays pods that would silently miss a mutation.
const CONNECTIONS_END: Duration = Duration::from_millis(200);

/// The same where no agent ends them. An API server drops a connection that has been idle for 90 s, which is the default of Go's
/// HTTP client. Until then, each such connection makes one pod miss the webhook.
const CONNECTIONS_EXPIRE: Duration = Duration::from_secs(91);

impl NodePods {
    /// The webhooks for which replacements wait now.
    pub(super) fn awaited_webhooks<'a>(
        &self,
        node: &FailedNode,
        context: &'a Context,
    ) -> Vec<NeededWebhook<'a>> {
        if !context.expects_replacements(node.subject()) {
            return Vec::new();
        }
        // A leaving host closes its connections itself.
        let are_connections_over = node.is_leaving()
            || self
                .started_at
                .is_some_and(|at| context.reached(at.max(node.given_up_at()) + CONNECTIONS_END));
        let has_waited = context.reached(node.given_up_at() + WEBHOOK_WAIT);
        // A node can be `Partial` for days, and the API server may reach it all the while.
        let suspected = context.mesh.suspected.iter().map(|(member, _)| *member);
        let suspected =
            suspected.filter(|member| !matches!(context.verdicts.get(*member), Some((_, Verdict::Partial))));
        let names = suspected.filter_map(|member| Some(context.nodes.get(member)?.name.as_str()));
        let mut silent: BTreeSet<&str> = names.collect();
        silent.insert(&node.incident().node);
        let mut needed = (context.webhooks).needed_on(&silent, &self.opted_out, &context.slices);
        needed.retain(|needed| {
            if needed.webhook.is_optional() {
                !needed.is_up || !are_connections_over || self.may_keep_connections(needed, node, context)
            } else {
                !needed.is_up && !has_waited
            }
        });
        if silent.len() > 1 && !needed.is_empty() {
            // The return of another node runs no step for this one.
            context.wake_at(context.now + schedule::RETRY);
        }
        needed
    }

    /// Whether an API server may still have connections to a lost backend, because no agent ends them.
    fn may_keep_connections(&self, needed: &NeededWebhook<'_>, node: &FailedNode, context: &Context) -> bool {
        let has_agent = |server: &SocketAddr| {
            let mut members = context.mesh.members.values();
            members.any(|member| member.key.is_some() && member.addresses.contains(&server.ip()))
        };
        let agents_reset = context.config.settings.end_connections_after.is_some()
            && context.slices.api_servers.iter().all(has_agent);
        let is_kept = |lost: &&&Endpoint| {
            let is_annotated =
                |pod: &Pod| lost.pod.as_ref() == Some(&pod.id.uid) && pod.connections_end.is_some();
            !agents_reset
                || !lost.addresses.iter().all(|address| context.is_of_pod(*address))
                || self.facts.listed().iter().any(is_annotated)
        };
        let is_recent = |lost: &Endpoint| {
            let member = context.nodes.find(&lost.node);
            let mut suspected = context.mesh.suspected.iter();
            suspected.any(|&(other, at)| member == Some(other) && !context.reached(at + CONNECTIONS_EXPIRE))
        };
        !node.is_leaving() && needed.lost.iter().filter(is_kept).any(|lost| is_recent(lost))
    }

    /// Whether the replacement of this pod must pass one of these webhooks. A backend does not wait for a webhook whose own
    /// backends wait for it in turn, unless that fails open and has a spare one. Those on other nodes are not known, and may do so.
    pub(super) fn waits_for(&self, webhooks: &[NeededWebhook<'_>], work: &PodWork) -> bool {
        let must_pass = |needed: &NeededWebhook<'_>, pod: Option<&Pod>| {
            let namespace = pod.and_then(|pod| self.facts.survey.labels_of(&pod.id.namespace));
            (needed.webhook).matches(Admission::NEW_POD, pod.map(|pod| &pod.labels), namespace)
        };
        let is_pod = |endpoint: &Endpoint, pod: &Pod| endpoint.pod.as_ref() == Some(&pod.id.uid);
        let is_own = |needed: &&NeededWebhook<'_>| needed.lost.iter().any(|lost| is_pod(lost, &work.pod));
        let waits_in_turn = |lost: &&Endpoint| {
            let backend = || {
                self.pods
                    .iter()
                    .map(|work| &work.pod)
                    .find(|pod| is_pod(lost, pod))
            };
            let mut own = webhooks.iter().filter(is_own);
            own.any(|own| own.webhook.can_hold_up_stewards() || must_pass(own, backend()))
        };
        let mut needed = webhooks
            .iter()
            .filter(|needed| must_pass(needed, Some(&work.pod)));
        needed.any(|needed| {
            (needed.has_spare && needed.webhook.is_optional()) || !needed.lost.iter().any(waits_in_turn)
        })
    }
}
