//! Releases the Leases that the option `release-leases` names, if their holder ran on the dead node. Otherwise its
//! successor would wait until the Lease has expired, and without a controller manager no replacement is created.
//!
//! A leader that was only paused works on for some seconds beside its successor. So a Lease is released only after a
//! confirmation, and only in the version that was read after the verdict: a living holder renews it every few seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::RequiredVerdict;
use crate::context::Context;
use crate::node::failed_node::FailedNode;
use crate::purpose::NodeCall;
use crate::schedule::{self, RETRY};
use detector_core::time::Instant;
use detector_k8s::call::Call;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// A Lease must be unchanged for this time. Leaders of Kubernetes renew theirs every 2 s.
const RENEWAL_WAIT: Duration = Duration::from_millis(2_500);

/// The Leases of one dead node.
#[derive(Clone, Debug)]
pub(crate) enum NodeLeases {
    /// They are listed at this time.
    Unread(Instant),
    /// The list is on its way.
    Reading,
    /// The node held these at `read_at`, and they are not released yet.
    Held {
        leases: BTreeMap<LeaseName, HeldLease>,
        read_at: Instant,
    },
}

/// A Lease that is to be released.
#[derive(Clone, Debug)]
pub(crate) struct HeldLease {
    resource_version: String,
    /// No release starts before this time. [`Instant::NEVER`]: one is in flight.
    retry_at: Instant,
    failures: u32,
}

impl Default for NodeLeases {
    fn default() -> Self {
        Self::Unread(Instant(0))
    }
}

impl NodeLeases {
    /// Lists the Leases, if that is due.
    pub(crate) fn read(&mut self, node: &FailedNode, context: &mut Context) {
        if !context.config.settings.release_leases.is_empty() && context.now >= self.read_at() {
            *self = Self::Reading;
            context.send(
                &node.incident,
                None,
                Call::Read(Read::Leases),
                NodeCall::ListLeases,
            );
        }
    }

    /// When the Leases are listed.
    pub(crate) const fn read_at(&self) -> Instant {
        match self {
            Self::Unread(at) => *at,
            Self::Reading | Self::Held { .. } => Instant::NEVER,
        }
    }

    /// Handles the answer to the list.
    pub(crate) fn handle_list(&mut self, outcome: Outcome, node: &FailedNode, context: &mut Context) {
        let listed = match outcome {
            Outcome::Done(Answer::Leases(listed)) => listed,
            Outcome::Refused(reason) => {
                context.alarm(format!("cannot list the Leases, so none is released: {reason}"));
                Vec::new()
            }
            Outcome::Done(_) | Outcome::Conflict | Outcome::Missing | Outcome::GaveUp(_) | Outcome::Stale => {
                *self = Self::Unread(context.now + RETRY);
                return;
            }
        };
        let object = context.nodes.get(node.incident.subject);
        let leases = listed
            .into_iter()
            .filter(|lease| {
                context.config.settings.release_leases.contains(&lease.id) && !lease.is_coordinated
            })
            .filter(|lease| object.is_some_and(|object| lease.is_held_by(object.host_names())))
            .map(|lease| {
                let held = HeldLease {
                    resource_version: lease.resource_version,
                    retry_at: Instant(0),
                    failures: 0,
                };
                (lease.id, held)
            });
        *self = Self::Held {
            leases: leases.collect(),
            read_at: context.now,
        };
    }

    /// When a confirmation is needed. An announced reboot delays nothing, as the holder does not survive it.
    pub(crate) fn confirmation_due(&self, node: &FailedNode, context: &Context) -> Instant {
        let Self::Held { leases, read_at } = self else {
            return Instant::NEVER;
        };
        let profile = &context.config.profile;
        let due = schedule::confirmation_due(
            profile,
            node.failed_at,
            node.tainted_at,
            node.longest_silence,
            None,
        );
        let first = leases.values().map(|lease| lease.retry_at).min();
        first
            .unwrap_or(Instant::NEVER)
            .max(due)
            .max(*read_at + RENEWAL_WAIT)
    }

    /// Releases the Leases that are due. A confirmation allows this until `not_after`.
    pub(crate) fn release(&mut self, not_after: Instant, node: &FailedNode, context: &mut Context) {
        let is_due = context.now >= self.confirmation_due(node, context);
        let Self::Held { leases, .. } = self else {
            return;
        };
        for (name, lease) in leases {
            if is_due && context.now >= lease.retry_at {
                lease.retry_at = Instant::NEVER;
                let call = Call::ReleaseLease {
                    lease: name.clone(),
                    resource_version: lease.resource_version.clone(),
                };
                let guard = node.incident.guard(RequiredVerdict::Dead, not_after);
                context.send(
                    &node.incident,
                    Some(guard),
                    call,
                    NodeCall::ReleaseLease(name.clone()),
                );
            }
        }
    }

    /// Handles the answer to a release.
    pub(crate) fn handle_release(
        &mut self,
        name: &LeaseName,
        outcome: &Outcome,
        node: &FailedNode,
        context: &mut Context,
    ) {
        let Self::Held { leases, .. } = self else {
            return;
        };
        match outcome {
            Outcome::Done(_) => {
                leases.remove(name);
                let note = format!("the Lease {name} was held on this node, and is released");
                context.create_event(&node.incident, true, "LeaseReleased", note);
            }
            // After a conflict, the holder lives or has a successor.
            Outcome::Conflict | Outcome::Missing | Outcome::Refused(_) => {
                leases.remove(name);
            }
            Outcome::GaveUp(_) | Outcome::Stale => {
                if let Some(lease) = leases.get_mut(name) {
                    lease.failures = lease.failures.saturating_add(1);
                    lease.retry_at = context.now + schedule::retry_pause(lease.failures);
                }
            }
        }
    }

    /// Leaves the Leases to expire.
    pub(crate) fn give_up(&mut self) {
        if let Self::Held { leases, .. } = self {
            leases.clear();
        }
    }
}
