//! Finds pods that do not end on living nodes, because the kubelet or the runtime has given up on them.
//!
//! An agent may not read pods. So the first steward reports such pods to the agent of their node, as long as
//! they exist. The agent turns this into a health condition, which ends by itself.
//!
//! The search needs no further watch. It uses the endpoints that still exist while their pods are being
//! deleted. So it does not find pods without a Service.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::task::{Incident, Moment};
use crate::rules::rule::ClusterRule;
use crate::write::queue::Event;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeRequest;
use detector_core::time::Instant;
use detector_k8s::objects::Pod;
use detector_k8s::read::Read;

/// Interval of the search. An agent keeps a report for three times as long.
const SEARCH_INTERVAL: Duration = Duration::from_secs(60);

/// A pod is stuck this long after the end of its grace period. A slow runtime is not stuck.
const OVERDUE_MS: u64 = 120_000;

/// One search lists the pods of at most this many nodes, or of half of the nodes in question if that is more.
/// The others can wait, as a report is valid for three searches. An Event also names at most this many pods.
const MAX_LISTED: usize = 8;

/// Minimum time between two Events about the same node.
const EVENT_INTERVAL: Duration = Duration::from_mins(30);

/// State of the search.
#[derive(Debug, Default)]
pub(crate) struct OverdueDeletes {
    searched_at: Instant,
    /// Pods with an ending endpoint at the last search, each as name of its node and UID.
    ending: BTreeSet<(String, String)>,
    last_events: BTreeMap<MemberId, Instant>,
    /// The last node whose pods were listed. The next search continues after it.
    last_listed: MemberId,
    /// The nodes whose lists are in flight.
    listing: Vec<(Incident, Moment)>,
}

impl ClusterRule for OverdueDeletes {
    /// Starts the search that is due, and takes in the lists that have ended.
    fn step(&mut self, context: &mut Context) {
        if context.reached(self.searched_at + SEARCH_INTERVAL) {
            self.search(context);
        }
        for (incident, since) in std::mem::take(&mut self.listing) {
            match context.read(
                &Read::pods_on(&incident.node),
                Fresh::After(since),
                None,
                &incident,
            ) {
                Some(list) => self.report(list.pods().unwrap_or_default(), &incident, context),
                None => self.listing.push((incident, since)),
            }
        }
    }
}

impl OverdueDeletes {
    /// Finds the nodes on which a pod was ending at the last search and still is.
    fn search(&mut self, context: &mut Context) {
        let now = context.now;
        self.searched_at = now;
        context.wake_at(now + SEARCH_INTERVAL);
        self.last_events.retain(|_, at| now.since(*at) < EVENT_INTERVAL);
        let ending: BTreeSet<(String, String)> = context.slices.ending().collect();
        let still_ending: BTreeSet<&String> =
            ending.intersection(&self.ending).map(|(node, _)| node).collect();
        let is_alive = |subject: MemberId| {
            let verdict = context.verdicts.get(subject);
            verdict.is_some_and(|(_, verdict)| !verdict.needs_remediation())
        };
        let nodes = context.nodes.iter();
        let mut listed: Vec<MemberId> = nodes
            .filter(|(_, node)| still_ending.contains(&node.name))
            .filter(|(subject, _)| context.mesh.rank == 0 && is_alive(*subject))
            .map(|(subject, _)| subject)
            .collect();
        let next = listed.partition_point(|subject| *subject <= self.last_listed);
        listed.rotate_left(next);
        listed.truncate(MAX_LISTED.max(listed.len().div_ceil(2)));
        self.last_listed = listed.last().copied().unwrap_or(self.last_listed);
        self.ending = ending;
        let start = |subject| {
            (
                context.incident(IncidentId(0), subject, BootId(0)),
                context.moment(),
            )
        };
        self.listing.extend(listed.into_iter().map(start));
    }

    fn report(&mut self, pods: &[Pod], incident: &Incident, context: &mut Context) {
        let wall = context.wall_ms(context.now);
        let overdue = |due: u64| wall.saturating_sub(due) >= OVERDUE_MS;
        let stuck: Vec<String> = pods
            .iter()
            // A finalizer can keep a pod that has finished. This is not a problem of the node.
            .filter(|pod| !pod.finished && pod.due_ms.is_some_and(overdue))
            .map(|pod| pod.id.to_string())
            .collect();
        if stuck.is_empty() {
            return;
        }
        context.ask(JudgeRequest::SendStuckPods {
            subject: incident.subject,
            pods: u32::try_from(stuck.len()).unwrap_or(u32::MAX),
        });
        if let Entry::Vacant(last_event) = self.last_events.entry(incident.subject) {
            last_event.insert(context.now);
            let names = stuck.get(..MAX_LISTED).unwrap_or(&stuck).join(", ");
            let note = format!("{} pods are to be gone and are not: {names}", stuck.len());
            context.create_event(incident, Event::warning("PodStuckTerminating", note));
        }
    }
}
