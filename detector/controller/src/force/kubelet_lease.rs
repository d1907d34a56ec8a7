//! The Lease of a dead node's kubelet. A new boot has no echo until its agent runs, so it looks silent while its kubelet
//! already starts pods. A renewal shows that.

use std::time::Duration;

use crate::context::Context;
use crate::schedule::RETRY;
use crate::task::{Incident, Moment};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::read::Answer;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Shortest time between the first read and the one that allows a write.
const FIRST_WAIT: Duration = Duration::from_millis(1_500);

/// The same after a renewal. Kubelets renew every 10 s.
const RENEWED_WAIT: Duration = Duration::from_secs(12);

/// A read allows writes for this time after its start.
const READ_VALID: Duration = Duration::from_secs(1);

/// The first read shows a renewal if the Lease is so much newer than the verdict, in ms. That tells a steward which starts
/// late what the others have seen. A kubelet's clock that is further ahead costs [`RENEWED_WAIT`].
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// One read of the Lease.
#[derive(Clone, Copy, Debug)]
struct Reading {
    started_at: Instant,
    /// The time in the Lease. 0: there is no Lease.
    renewed_ms: u64,
    kubelet: Kubelet,
}

/// What a read says about the kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kubelet {
    /// Nothing, as this is the first read.
    Unknown,
    /// It has not renewed since the read before.
    Silent,
    /// It has renewed after this time.
    RenewedAfter(Instant),
}

/// What the reads of the Lease have shown.
#[derive(Clone, Debug)]
pub(super) struct KubeletLease {
    /// The kind of write that stalls while the reads fail.
    blocks: WriteKind,
    last: Option<Reading>,
    /// Start of the read in flight.
    reading: Option<Moment>,
    /// An earlier read is of no use.
    next_read: Instant,
}

impl Default for KubeletLease {
    fn default() -> Self {
        Self::before(WriteKind::Fence)
    }
}

impl KubeletLease {
    /// Creates the reads that this kind of write waits for.
    pub(super) const fn before(blocks: WriteKind) -> Self {
        Self {
            blocks,
            last: None,
            reading: None,
            next_read: Instant(0),
        }
    }

    /// Takes in the read that has ended, or starts the first one.
    pub(super) fn observe(&mut self, incident: &Incident, context: &mut Context) {
        self.poll(incident, context);
        if self.last.is_none() {
            self.read(incident, context);
        }
    }

    /// Whether a recent read has shown a silent kubelet. Otherwise, it starts the next one.
    pub(super) fn check(&mut self, incident: &Incident, context: &mut Context) -> bool {
        let is_silent = self.last.is_some_and(|last| {
            last.kubelet == Kubelet::Silent && context.now.since(last.started_at) <= READ_VALID
        });
        if !is_silent {
            self.read(incident, context);
        }
        is_silent
    }

    /// The time after which the kubelet has renewed, if the last read has shown that.
    pub(super) fn renewed_after(&self) -> Option<Instant> {
        match self.last?.kubelet {
            Kubelet::RenewedAfter(at) => Some(at),
            Kubelet::Unknown | Kubelet::Silent => None,
        }
    }

    fn read(&mut self, incident: &Incident, context: &mut Context) {
        if self.reading.is_none() && context.reached(self.next_read) {
            self.reading = Some(context.moment());
            self.poll(incident, context);
        }
    }

    fn poll(&mut self, incident: &Incident, context: &mut Context) {
        let node = incident.node.clone();
        let Some(reading) = context.poll(
            &mut self.reading,
            &Read::KubeletLease { node },
            Some(self.blocks),
            incident,
        ) else {
            return;
        };
        let renewed_ms = match &reading.outcome {
            Outcome::Done(Answer::Renewal(renewed_ms)) => *renewed_ms,
            Outcome::Missing => 0,
            Outcome::Done(_)
            | Outcome::Conflict
            | Outcome::Refused(_)
            | Outcome::GaveUp(_)
            | Outcome::Stale => {
                self.next_read = context.now + RETRY;
                return;
            }
        };
        let entry = context.ledger.get(incident.subject);
        let is_after_verdict =
            entry.is_some_and(|entry| renewed_ms.saturating_sub(entry.verdict_ms) > CLOCK_TOLERANCE_MS);
        let (kubelet, wait) = match self.last {
            Some(last) if last.renewed_ms == renewed_ms => (Kubelet::Silent, Duration::ZERO),
            Some(last) => (Kubelet::RenewedAfter(last.started_at), RENEWED_WAIT),
            None if is_after_verdict => (Kubelet::RenewedAfter(Instant(0)), RENEWED_WAIT),
            None => (Kubelet::Unknown, FIRST_WAIT),
        };
        self.last = Some(Reading {
            started_at: reading.sent.at,
            renewed_ms,
            kubelet,
        });
        self.next_read = context.now + wait;
    }
}
