//! Counts the pods that a failed node still keeps from running elsewhere, for an alert. Stewards watch no such pods, and anybody
//! may free one. So the first steward lists them, one node after the other, until none is left.
//!
//! A node can be down without the verdict `Dead`: its shutdown hangs, or it has stayed off since before its observers started.
//! Its pods count after `shutdown-grace`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::decide::policy;
use crate::decide::survey::Survey;
use crate::know::cache::Fresh;
use crate::model::task::Moment;
use crate::rules::rule::ClusterRule;
use crate::rules::shared::planned;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::{Node, Pod, WorkloadKind};
use detector_k8s::read::Read;

/// The shortest time from a failure to the first list of its node, and the time between its further ones.
const INTERVAL: Duration = Duration::from_secs(30);

/// The shortest time between two lists, however many nodes are dead.
const PAUSE: Duration = Duration::from_secs(2);

/// The count of one node.
#[derive(Clone, Copy, Debug)]
struct Count {
    /// None: it has had no list yet.
    pods: Option<usize>,
    due_at: Instant,
}

/// The counts of all nodes that are down.
#[derive(Debug, Default)]
pub(crate) struct UnreplacedPods {
    nodes: BTreeMap<MemberId, Count>,
    /// The node whose reads are in flight, and their start. The survey follows the list.
    counting: Option<(MemberId, Moment, Option<Survey>)>,
    counted_at: Instant,
}

impl ClusterRule for UnreplacedPods {
    fn step(&mut self, context: &mut Context) {
        let is_counted =
            |member| context.mesh.rank == 0 && context.is_known(member) && is_down(member, context);
        self.nodes.retain(|member, _| is_counted(*member));
        let suspected = context.mesh.suspected.iter().map(|(member, _)| *member);
        let unready = context.nodes.unready().map(|(member, _)| member);
        for member in suspected.chain(unready).filter(|member| is_counted(*member)) {
            let count = self.nodes.entry(member).or_insert(Count {
                pods: None,
                due_at: Instant::NEVER,
            });
            if count.pods.is_none() {
                count.due_at = count.due_at.min(first_list_at(member, context));
            }
        }
        self.read(context);
        let next = self.nodes.iter().min_by_key(|(_, count)| count.due_at);
        if let Some((member, count)) = next.filter(|_| self.counting.is_none())
            && context.reached(count.due_at.max(self.counted_at + PAUSE))
        {
            self.counting = Some((*member, context.moment(), None));
            self.read(context);
        }
        context.counts.unreplaced_pods = self.nodes.values().filter_map(|count| count.pods).sum();
    }
}

impl UnreplacedPods {
    /// Continues the reads about one node.
    fn read(&mut self, context: &mut Context) {
        let Some((member, started, survey)) = &mut self.counting else {
            return;
        };
        let (incident, fresh) = (
            context.incident(IncidentId(0), *member, BootId(0)),
            Fresh::After(*started),
        );
        if survey.is_none() {
            let Some(list) = context.read(&Read::pods_on(&incident.node), fresh, None, &incident) else {
                return;
            };
            *survey = list.pods().map(|pods| Survey::for_jobs(pods.to_vec()));
        }
        if let Some(survey) = survey {
            survey.advance(|read| Some(context.read(read, fresh, None, &incident)?.outcome.clone()));
            if !survey.is_over() {
                return;
            }
        }
        if let Some(count) = self.nodes.get_mut(member) {
            let survey = survey.as_ref().filter(|survey| !survey.has_failed());
            // A Job that upgrades its own host could run nowhere else.
            let is_host_job = |pod: &Pod| {
                pod.owner
                    .as_ref()
                    .is_some_and(|owner| owner.is(WorkloadKind::Job))
                    && context
                        .candidates(*member)
                        .is_some_and(|candidates| candidates.is_bound(&pod.placement))
            };
            let pods = survey.map(|survey| {
                survey
                    .pods()
                    .filter(|pod| is_unreplaced(pod, survey) && !is_host_job(pod))
                    .count()
            });
            count.pods = pods.or(count.pods).or(Some(0));
            count.due_at = if pods == Some(0) {
                Instant::NEVER
            } else {
                context.now + INTERVAL
            };
        }
        (self.counting, self.counted_at) = (None, context.now);
    }
}

/// Whether we or Kubernetes have taken the pods of this node out of service.
fn is_down(member: MemberId, context: &Context) -> bool {
    context
        .verdicts
        .get(member)
        .is_some_and(|(_, verdict)| verdict.needs_remediation())
        || context.nodes.get(member).is_some_and(Node::is_unready)
}

/// When the pods of a node count, if it stays as it is now.
fn first_list_at(member: MemberId, context: &Context) -> Instant {
    let planned = planned::of(member, context);
    let grace_end =
        if planned.is_shutdown() || matches!(context.verdicts.get(member), Some((_, Verdict::Dead))) {
            planned.grace_end(context)
        } else {
            let since_ms = context.nodes.get(member).and_then(|node| node.not_ready_ms);
            let age_ms = since_ms.map_or(0, |ms| context.wall_ms(context.now).saturating_sub(ms));
            context.now
                + context
                    .config
                    .settings
                    .shutdown_grace
                    .saturating_sub(Duration::from_millis(age_ms))
        };
    grace_end.max(context.now + INTERVAL)
}

/// Whether the controller of this pod creates no replacement while it exists.
fn is_unreplaced(pod: &Pod, survey: &Survey) -> bool {
    let Some(owner) = pod
        .owner
        .as_ref()
        .filter(|_| !policy::belongs_to_node(pod) && pod.handover.is_none())
    else {
        return false;
    };
    let awaits_end = if owner.is(WorkloadKind::Job) {
        survey.job(pod).is_some_and(|job| job.awaits_pod_end)
    } else {
        !policy::replaces_at_once(owner)
    };
    // Kubernetes attaches a volume for one node to no other while the old pod exists. Others are not told apart here.
    !pod.terminating || awaits_end || (policy::replaces_at_once(owner) && !pod.claims.is_empty())
}
