//! The Leases that kubelets renew. They depend neither on our agent nor on our ports, so they tell a frozen host from a crashed
//! agent, and a dead host from one behind a firewall.
//!
//! [`Reads`] notices outages of the API server, and a [`History`] has all that the answers have shown of one Lease. Three
//! questions are put to it, each with its own thresholds:
//!
//! | Question | Where |
//! |---|---|
//! | Does this kubelet still renew? | [`watch`] |
//! | Has a read of the last second shown no renewal, so that a pod may be ended? | [`fresh`] |
//! | Are the kubelets of a group silent, while all others renew? | [`crate::rules::group::kubelets`] |

pub(crate) mod fresh;
pub(crate) mod watch;

use std::sync::Arc;
use std::time::Duration;

use crate::context::Context;
use crate::know::cache::Reading;
use crate::model::task::{Incident, Moment};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::lease::Heartbeat;
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// A kubelet adds up to 4 % to its period, and its request takes time.
pub(crate) const JITTER: Duration = Duration::from_secs(1);

/// An answer that comes this much later than it was due shows an outage of the API server, or a pause of this steward.
pub(crate) const LATE: Duration = Duration::from_millis(2_500);

/// A series of reads of one Lease, or of all.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// When the next one is sent. None: none is wanted.
    pub(crate) due: Option<Moment>,
    /// Whether the last one has failed.
    pub(crate) has_failed: bool,
}

/// The answer to one read.
pub(crate) struct Sample {
    pub(crate) reading: Arc<Reading>,
    /// Whether the API server may have refused renewals since the read before.
    pub(crate) was_down: bool,
}

impl Reads {
    /// Sends the read that is due, and returns its answer or its error once. `blocks` is the kind of write that stalls while the
    /// reads fail.
    pub(crate) fn poll(
        &mut self,
        read: &Read,
        blocks: Option<WriteKind>,
        incident: &Incident,
        context: &mut Context,
    ) -> Option<Result<Sample, String>> {
        let due = self.due?;
        let reading = context.poll(&mut self.due, read, blocks, incident)?;
        let is_answered = matches!(
            (&reading.outcome, read),
            (Outcome::Done(Answer::Heartbeats(_)), _) | (Outcome::Missing, Read::KubeletLease { .. })
        );
        let had_failed = std::mem::replace(&mut self.has_failed, !is_answered);
        let was_down = had_failed || reading.tries > 1 || reading.arrived_at.since(due.at) > LATE;
        Some(if is_answered {
            Ok(Sample { reading, was_down })
        } else {
            Err(reading.outcome.describe())
        })
    }
}

impl Sample {
    fn lease_of(&self, node: &str) -> Option<Heartbeat> {
        match self.reading.outcome.answer()? {
            Answer::Heartbeats(leases) => leases.get(node).copied(),
            _ => None,
        }
    }
}

/// A change of a Lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renewal {
    /// The kubelet's wall clock when it sent it, in ms since the epoch.
    pub(crate) renewed_ms: u64,
    /// Start of the last read that did not show it.
    pub(crate) after: Instant,
    /// Whether the history had no renewal before.
    pub(crate) is_first: bool,
    /// Whether it follows the state before by one period.
    pub(crate) is_on_beat: bool,
}

/// What a series of reads has shown of one Lease. Its time is only a value that changes, so no clocks are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    /// None: the kubelet has no Lease.
    pub(crate) lease: Option<Heartbeat>,
    /// Arrival of the first answer.
    pub(crate) first_at: Instant,
    /// Arrival of the first answer with the present state.
    pub(crate) changed_at: Instant,
    /// Arrival of the first answer after the last outage of the API server.
    pub(crate) outage_at: Option<Instant>,
    /// Start of the newest read.
    pub(crate) read_at: Instant,
    /// The newest renewal.
    pub(crate) renewal: Option<Renewal>,
}

impl History {
    /// Starts with this answer.
    pub(crate) fn new(node: &str, sample: &Sample) -> Self {
        let at = sample.reading.arrived_at;
        Self {
            lease: sample.lease_of(node),
            first_at: at,
            changed_at: at,
            outage_at: None,
            read_at: sample.reading.sent.at,
            renewal: None,
        }
    }

    /// Takes in an answer, which may be the first one again. Returns the renewal that it shows.
    pub(crate) fn note(&mut self, node: &str, sample: &Sample) -> Option<Renewal> {
        let at = sample.reading.arrived_at;
        let after = std::mem::replace(&mut self.read_at, sample.reading.sent.at);
        let old = std::mem::replace(&mut self.lease, sample.lease_of(node));
        if sample.was_down {
            self.outage_at = Some(at);
        }
        if old == self.lease {
            return None;
        }
        self.changed_at = at;
        let renewed_ms = self.lease?.renewed_ms;
        let is_on_beat = old.zip(self.period()).is_some_and(|(old, period)| {
            let distance = Duration::from_millis(renewed_ms.saturating_sub(old.renewed_ms));
            (period..=period + JITTER).contains(&distance)
        });
        let is_first = self.renewal.is_none();
        self.renewal = Some(Renewal {
            renewed_ms,
            after,
            is_first,
            is_on_beat,
        });
        self.renewal
    }

    /// The time between two renewals. None: there is no Lease, or it does not say.
    pub(crate) fn period(&self) -> Option<Duration> {
        self.lease?.period()
    }

    /// Since when the Lease is unchanged, although the API server has answered.
    pub(crate) fn silent_since(&self) -> Instant {
        self.changed_at.max(self.outage_at.unwrap_or_default())
    }
}
