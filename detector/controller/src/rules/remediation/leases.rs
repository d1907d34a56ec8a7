//! Releases the Leases that the option `release-leases` names, if their holder ran on the dead node. Otherwise its
//! successor would wait until the Lease has expired, and without a controller manager no replacement is created.
//!
//! A leader that was only paused works on for some seconds beside its successor. So a Lease is released only after a
//! confirmation, and only in the version that was read after the verdict: a living holder renews it every few seconds.

use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Fresh;
use crate::model::api::RequiredVerdict;
use crate::model::schedule::RETRY;
use crate::model::task::{Incident, Moment};
use crate::rules::force::vacate_lease;
use crate::rules::shared::deletes::is_quorum_reduced;
use crate::rules::shared::failure::FailedNode;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::lease::Lease;
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

const KIND: WriteKind = WriteKind::Lease;

/// A Lease must be unchanged for this time. Leaders of Kubernetes renew theirs every 2 s.
const RENEWAL_WAIT: Duration = Duration::from_millis(2_500);

/// The Leases of one dead node.
#[derive(Clone, Debug)]
pub(crate) enum NodeLeases {
    /// They are listed after this moment. None: after the next step.
    Unread(Option<Moment>),
    /// The node held these at `read_at`.
    Held { leases: Vec<Lease>, read_at: Instant },
}

impl NodeLeases {
    /// Cancels their calls, and forgets what was read.
    pub(crate) fn restart(&mut self, incident: &Incident, context: &mut Context) {
        context
            .queue
            .cancel(context.task(incident), |kind, _| kind == KIND);
        context.stop_reading(incident, |read, _| *read == Read::Leases);
        *self = Self::Unread(None);
    }

    /// Finds the Leases that the node holds, unless they are known.
    pub(crate) fn read(&mut self, incident: &Incident, context: &mut Context) {
        let (Self::Unread(due), false) = (&mut *self, context.config.settings.release_leases.is_empty())
        else {
            return;
        };
        let fresh = Fresh::After(*due.get_or_insert(context.moment()));
        let Some(reading) = context.read(&Read::Leases, fresh, Some(KIND), incident) else {
            return;
        };
        let listed = match &reading.outcome {
            Outcome::Done(Answer::Leases(listed)) => &listed[..],
            Outcome::Refused(reason) => {
                context.alarm(format!("cannot list the Leases, so none is released: {reason}"));
                &[]
            }
            Outcome::Done(_) | Outcome::Conflict | Outcome::Missing | Outcome::GaveUp(_) | Outcome::Stale => {
                *due = Some(context.after(RETRY));
                return;
            }
        };
        let object = context.nodes.get(incident.subject);
        let leases = listed
            .iter()
            .filter(|lease| {
                context.config.settings.release_leases.contains(&lease.id) && !lease.is_coordinated
            })
            .filter(|lease| object.is_some_and(|object| lease.is_held_by(object.host_names())));
        *self = Self::Held {
            leases: leases.cloned().collect(),
            read_at: reading.arrived_at,
        };
    }

    /// Whether a release waits only for a confirmation. An announced reboot delays nothing, as the holder does not survive it.
    pub(crate) fn may_vacate(&self, node: &FailedNode, context: &Context) -> bool {
        let Self::Held { leases, read_at } = self else {
            return false;
        };
        let due = node.confirmation_due_despite_reboot(&context.config.profile);
        leases
            .iter()
            .any(|lease| context.is_due(node.incident(), KIND, &lease.id.to_string()))
            && node.is_given_up()
            && context.reached(due.max(*read_at + RENEWAL_WAIT))
            && context.outage.is_small()
            && !is_quorum_reduced(node.subject(), context)
    }

    /// Releases the Leases that are due. A confirmation allows this until `not_after`.
    pub(crate) fn vacate(&self, not_after: Instant, incident: &Incident, context: &mut Context) {
        if let Self::Held { leases, .. } = self {
            for lease in leases {
                let precondition = incident.requires(RequiredVerdict::Dead, not_after);
                context.ensure(incident, vacate_lease(lease).only_if(precondition));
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
