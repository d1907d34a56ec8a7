//! Our taint for a degraded node that can start no pod, because its kubelet or container runtime is down.
//!
//! The taint is `degraded:NoSchedule`, so the node gets no new pods. A steward sets it after
//! [`DEGRADED_TAINT_AFTER`] without a break, and removes it after [`DEGRADED_UNTAINT_AFTER`].
//!
//! Each steward compares the state of the node with the taints of its Node, in the takeover order. A steward
//! only remembers since when each of them has been so. So a steward that starts continues what others began.
//! Two stewards that disagree write at most once in these times.
//!
//! [`DegradedLimit`] limits how many nodes have the taint at once. A dead or leaving node is handled by other
//! files. Its `degraded` taint then stays as it is until the node is back.

use std::collections::BTreeMap;

use crate::context::{Context, Incident};
use crate::decide::policy::describe_hold;
use crate::incident::Step;
use crate::ledger::budget::DegradedLimit;
use crate::schedule::{RETRY, SLOW_TURN};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::judge::JudgeEvent;
use detector_core::profile::{DEGRADED_TAINT_AFTER, DEGRADED_UNTAINT_AFTER};
use detector_core::time::Instant;
use detector_core::verdict::Hold;
use detector_k8s::objects::OwnTaint;
use detector_k8s::reply::Outcome;

/// A refused write is repeated after this many [`RETRY`], as an operator must repair the policies or roles.
const REFUSED_RETRY_FACTOR: u32 = 60;

/// A node that can start no pod, or that has our taint for this.
#[derive(Clone, Debug, PartialEq)]
struct DegradedNode {
    /// Created by this steward, or found in the taint. Its boot can start no pod; 0: the node was found by
    /// its taint.
    incident: Incident,
    /// Whether the node can start no pod. None: nobody knows, or the node needs remediation.
    starts_no_pod: Option<bool>,
    /// Since when this has been so without a break.
    since: Instant,
    /// Whether the node had the taint when this steward last checked.
    had_taint: bool,
    /// When this steward last saw the taint come or go.
    taint_changed_at: Instant,
    /// Whether a write of the taint is in flight.
    in_flight: bool,
    /// No try starts before this time.
    retry_at: Instant,
    /// Why the taint is not set, as it was recorded last.
    hold: Option<Hold>,
}

impl DegradedNode {
    /// When a steward of this rank sets or removes the taint.
    fn due(&self, rank: u32) -> Instant {
        let wait = match (self.starts_no_pod, self.had_taint) {
            (Some(true), false) if !self.in_flight => DEGRADED_TAINT_AFTER,
            (Some(false), true) if !self.in_flight => DEGRADED_UNTAINT_AFTER,
            _ => return Instant::NEVER,
        };
        let due = self.since.max(self.taint_changed_at) + wait + SLOW_TURN * rank;
        due.max(self.retry_at)
    }

    fn is_over(&self) -> bool {
        self.starts_no_pod != Some(true) && !self.had_taint && !self.in_flight
    }

    /// Sets the hold, and records a new one once.
    fn set_hold(&mut self, hold: Option<Hold>, context: &mut Context) {
        if self.hold == hold {
            return;
        }
        self.hold = hold;
        if let Some(hold) = hold {
            let why = match hold {
                Hold::Storm => "too many nodes have this problem at once",
                Hold::Budget => "the maximum number of nodes has the taint; the node waits for its turn",
                _ => describe_hold(hold),
            };
            let note = format!("no pod can start there, but the taint is not set: {why}");
            context.report_hold(&self.incident, hold, note);
        }
    }

    /// Sets or removes the taint.
    fn write_taint(&mut self, context: &mut Context) {
        let own = OwnTaint::Degraded;
        self.in_flight = if self.had_taint {
            context.remove_taint(&self.incident, own)
        } else {
            context.add_taint(&self.incident, own)
        };
        if !self.in_flight {
            self.retry_at = context.now + RETRY;
        }
    }
}

/// All nodes that can start no pod, or that have our taint for this.
#[derive(Debug, Default)]
pub(crate) struct DegradedNodes(BTreeMap<MemberId, DegradedNode>);

impl DegradedNodes {
    /// Removes a Node that was deleted.
    pub(crate) fn remove(&mut self, subject: MemberId) {
        self.0.remove(&subject);
    }

    /// Removes the members that do not exist any more.
    pub(crate) fn keep(&mut self, is_known: impl Fn(MemberId) -> bool) {
        self.0.retain(|&subject, _| is_known(subject));
    }

    /// When the next taint is set or removed.
    pub(crate) fn deadline(&self, rank: u32) -> Instant {
        let due = self.0.values().map(|degraded| degraded.due(rank));
        due.min().unwrap_or(Instant::NEVER)
    }

    /// Handles a new verdict about a node.
    pub(crate) fn handle_verdict(&mut self, subject: MemberId, event: &JudgeEvent, context: &mut Context) {
        let starts_no_pod = |nodes: &Self| {
            let degraded = nodes.0.get(&subject);
            degraded
                .filter(|degraded| degraded.starts_no_pod == Some(true))
                .map(|degraded| degraded.incident.clone())
        };
        let was_known = starts_no_pod(self).is_some();
        self.check(subject, context);
        if let JudgeEvent::Changed {
            verdict,
            causes,
            evidence,
            at,
            ..
        } = event
            && let Some(incident) = starts_no_pod(self)
            && !was_known
        {
            let step = Step::Verdict {
                verdict: *verdict,
                causes: *causes,
                evidence: evidence.clone(),
                heard_by: None,
                reports: Vec::new(),
            };
            context.record(&incident, step, *at);
        }
    }

    /// Notes whether a node can start pods, and whether its Node has the taint.
    pub(crate) fn check(&mut self, subject: MemberId, context: &mut Context) {
        if !context.members.contains_key(&subject) {
            return;
        }
        let now = context.now;
        let starts_no_pod = context.verdicts.starts_no_pod(subject);
        let has_taint = context.nodes.has_taint(subject, OwnTaint::Degraded);
        let boot = context.verdicts.get(subject).map_or(BootId(0), |(boot, _)| boot);
        let node = context.nodes.get(subject);
        let taint = node.and_then(|node| node.own_taint(OwnTaint::Degraded));
        let incident_of_taint = taint.map(|taint| taint.incident().unwrap_or_default());
        let Some(degraded) = self.0.get_mut(&subject) else {
            if starts_no_pod == Some(true) || has_taint {
                let own = context.config.own;
                let id = incident_of_taint.unwrap_or_else(|| IncidentId::mint(own, boot, now.0));
                let degraded = DegradedNode {
                    incident: context.incident(id, subject, boot),
                    starts_no_pod,
                    since: now,
                    had_taint: has_taint,
                    taint_changed_at: now,
                    in_flight: false,
                    retry_at: Instant(0),
                    hold: None,
                };
                self.0.insert(subject, degraded);
            }
            return;
        };
        if starts_no_pod == Some(true) && degraded.incident.boot != boot {
            // This is a new boot. The problem of the boot before is over, even if no steward has seen its
            // end.
            (degraded.incident.boot, degraded.since) = (boot, now);
        }
        if degraded.starts_no_pod != starts_no_pod {
            (degraded.starts_no_pod, degraded.since) = (starts_no_pod, now);
            degraded.hold = None;
        }
        if degraded.had_taint != has_taint {
            (degraded.had_taint, degraded.taint_changed_at) = (has_taint, now);
            // The steward that set the taint has also chosen the incident.
            let chosen = incident_of_taint.filter(|_| has_taint);
            degraded.incident.id = chosen.unwrap_or(degraded.incident.id);
        }
        if degraded.is_over() {
            context.record(&degraded.incident, Step::Closed, now);
            self.0.remove(&subject);
        }
    }

    /// Sets and removes the taints that are due.
    pub(crate) fn write_taints(&mut self, context: &mut Context) {
        let due = self.0.iter();
        let due = due.filter(|(_, degraded)| degraded.due(context.rank) <= context.now);
        let due: Vec<MemberId> = due.map(|(&subject, _)| subject).collect();
        if due.is_empty() {
            return;
        }
        let mut limit = self.count(context);
        for subject in due {
            let Some(degraded) = self.0.get_mut(&subject) else {
                continue;
            };
            if !degraded.had_taint {
                let zone = context.members.get(&subject).map(|member| member.zone.clone());
                let zone = zone.unwrap_or_default();
                let hold = context.hold_of(subject).or_else(|| limit.hold(&zone));
                degraded.set_hold(hold, context);
                if hold.is_some() {
                    degraded.retry_at = context.now + RETRY;
                    continue;
                }
                limit.add_tainted(&zone);
            }
            degraded.write_taint(context);
        }
    }

    /// Counts the nodes that the limit depends on.
    fn count(&self, context: &Context) -> DegradedLimit {
        let mut limit = DegradedLimit::default();
        for (subject, member) in &context.members {
            let is_reserved = context.hold_of_node(*subject) == Some(Hold::ControlPlane);
            if is_reserved || context.nodes.has_taint(*subject, OwnTaint::Dead) {
                continue;
            }
            limit.add_node(&member.zone);
            let Some(degraded) = self.0.get(subject) else {
                continue;
            };
            // A node that is only observed takes no place.
            let is_counted = context.is_dry_run() || !context.is_dry_run_on(*subject);
            let has_taint = is_counted && (degraded.had_taint || degraded.in_flight);
            if has_taint || degraded.starts_no_pod == Some(true) {
                limit.add_degraded();
            }
            if has_taint {
                limit.add_tainted(&member.zone);
            }
        }
        limit
    }

    /// Handles the answer to a write of the taint. If somebody else has changed the Node, the watch shows the
    /// new state.
    pub(crate) fn handle_answer(&mut self, incident: &Incident, outcome: &Outcome, context: &mut Context) {
        let subject = incident.subject;
        let Some(degraded) = self.0.get_mut(&subject) else {
            return;
        };
        degraded.in_flight = false;
        degraded.retry_at = match outcome {
            Outcome::Missing | Outcome::Refused(_) => context.now + RETRY * REFUSED_RETRY_FACTOR,
            _ => context.now + RETRY,
        };
        self.check(subject, context);
        if !matches!(outcome, Outcome::Done(_)) {
            return;
        }
        let id = incident.id;
        if context.nodes.has_taint(subject, OwnTaint::Degraded) {
            let causes = context.verdicts.causes(subject);
            let causes: Vec<String> = causes.iter().map(|cause| cause.to_string()).collect();
            let note = format!("no pod can start there ({}): incident {id}", causes.join(", "));
            context.create_event(incident, true, "NodeTainted", note);
        } else {
            let note = format!("as far as is known, pods can start there again: incident {id}");
            context.create_event(incident, false, "NodeUntainted", note);
        }
    }
}
