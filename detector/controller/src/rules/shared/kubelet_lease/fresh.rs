//! The fresh read before a fence or a release. A new boot has no echo until its agent runs, so it looks silent while its kubelet
//! already starts pods. A renewal shows that.

use std::time::Duration;

use crate::context::Context;
use crate::model::schedule::RETRY;
use crate::model::task::Incident;
use crate::rules::shared::kubelet_lease::{History, Reads};
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::read::Read;

/// Shortest time between the first read and the one that allows a write.
const FIRST_WAIT: Duration = Duration::from_millis(1_500);

/// The same after a renewal. Kubelets renew every 10 s.
const RENEWED_WAIT: Duration = Duration::from_secs(12);

/// A read allows writes for this time after its start.
const READ_VALID: Duration = Duration::from_secs(1);

/// The first read shows a renewal if the Lease is so much newer than the verdict, in ms. That tells a steward which starts
/// late what the others have seen. A kubelet's clock that is further ahead costs [`RENEWED_WAIT`].
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// What a read says about the kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kubelet {
    /// Nothing: it is the first read, or the Lease has just been deleted.
    Unknown,
    /// It has not renewed since the read before.
    Silent,
    /// It has renewed after this time.
    RenewedAfter(Instant),
}

/// The reads of one rule about one dead node.
#[derive(Debug)]
pub(crate) struct FreshLease {
    /// The kind of write that stalls while the reads fail.
    blocks: WriteKind,
    reads: Reads,
    history: Option<History>,
    kubelet: Kubelet,
    /// An earlier read is of no use.
    next_read: Instant,
}

impl FreshLease {
    /// Creates the reads that this kind of write waits for.
    pub(crate) fn before(blocks: WriteKind) -> Self {
        Self {
            blocks,
            reads: Reads::default(),
            history: None,
            kubelet: Kubelet::Unknown,
            next_read: Instant(0),
        }
    }

    /// Takes in the read that has ended, or starts the first one.
    pub(crate) fn observe(&mut self, incident: &Incident, context: &mut Context) {
        self.poll(incident, context);
        if self.history.is_none() {
            self.read(incident, context);
        }
    }

    /// Whether a recent read has shown a silent kubelet. Otherwise, it starts the next one.
    pub(crate) fn check(&mut self, incident: &Incident, context: &mut Context) -> bool {
        let is_recent = |history: History| context.now.since(history.read_at) <= READ_VALID;
        let is_silent = self.kubelet == Kubelet::Silent && self.history.is_some_and(is_recent);
        if !is_silent {
            self.read(incident, context);
        }
        is_silent
    }

    /// The time after which the kubelet has renewed, if the last read has shown that.
    pub(crate) const fn renewed_after(&self) -> Option<Instant> {
        match self.kubelet {
            Kubelet::RenewedAfter(at) => Some(at),
            Kubelet::Unknown | Kubelet::Silent => None,
        }
    }

    fn read(&mut self, incident: &Incident, context: &mut Context) {
        if self.reads.due.is_none() && context.reached(self.next_read) {
            self.reads.due = Some(context.moment());
            self.poll(incident, context);
        }
    }

    fn poll(&mut self, incident: &Incident, context: &mut Context) {
        let node = &incident.node;
        let read = Read::KubeletLease { node: node.clone() };
        let Some(answer) = self.reads.poll(&read, Some(self.blocks), incident, context) else {
            return;
        };
        let Ok(sample) = answer else {
            self.next_read = context.now + RETRY;
            return;
        };
        let before = self.history;
        let history = self.history.get_or_insert_with(|| History::new(node, &sample));
        let renewal = history.note(node, &sample);
        let entry = context.ledger.get(incident.subject);
        let is_after_verdict = history.lease.zip(entry).is_some_and(|(lease, entry)| {
            lease.renewed_ms.saturating_sub(entry.verdict_ms) > CLOCK_TOLERANCE_MS
        });
        let (kubelet, wait) = match (before, renewal) {
            (_, Some(renewal)) => (Kubelet::RenewedAfter(renewal.after), RENEWED_WAIT),
            (Some(before), None) if before.lease == history.lease => (Kubelet::Silent, Duration::ZERO),
            (None, None) if is_after_verdict => (Kubelet::RenewedAfter(Instant(0)), RENEWED_WAIT),
            (_, None) => (Kubelet::Unknown, FIRST_WAIT),
        };
        (self.kubelet, self.next_read) = (kubelet, context.now + wait);
    }
}
