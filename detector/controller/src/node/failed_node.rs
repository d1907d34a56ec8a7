//! The node that a remediation is about: its incident, the verdict, and the times that follow from them. All
//! parts of the remediation of this node share this state.

use std::time::Duration;

use crate::context::{Context, Incident};
use crate::purpose::NodeCall;
use crate::schedule::{self, RETRY};
use crate::stores::verdicts::Verdicts;
use detector_core::message::{GoodbyeReason, MAX_DRILL};
use detector_core::profile::Profile;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::ledger::Progress;
use detector_k8s::objects::{OwnTaint, Taint};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

/// Stewards may start a drill for 30 s after its request. It must have ended by this time.
pub(crate) const DRILL_OVER: Duration = MAX_DRILL.saturating_add(Duration::from_secs(35));

/// A node that is suspected, in remediation or in recovery.
#[derive(Clone, Debug)]
pub(crate) struct FailedNode {
    /// The incident that began with the suspicion, and the boot that it is about.
    pub(crate) incident: Incident,
    verdicts: Verdicts,
    /// Whether the verdict counts for this remediation. It does not while the node is only suspected, or was only
    /// found in the ledger or by its taint.
    pub(crate) is_judged: bool,
    /// Whether this boot has needed remediation before.
    pub(crate) was_in_remediation: bool,
    /// Time of the verdict that needs remediation. Before it: when the node was suspected or found.
    pub(crate) failed_at: Instant,
    /// Wall clock of the verdict, in ms since the epoch.
    pub(crate) failed_ms: u64,
    /// When this steward first saw our taint for this death on the Node.
    pub(crate) tainted_at: Option<Instant>,
    /// Since when no confirmation has found the node dead. None: the last one did, or there was none.
    pub(crate) unconfirmed_since: Option<Instant>,
    /// Whether this failure has turned out to be more than a gap, see [`Self::is_confirmed`].
    pub(crate) has_lasted: bool,
    /// Goodbye of this boot, and when this steward learned of it.
    pub(crate) goodbye: Option<(GoodbyeReason, Instant)>,
    /// Longest silence from which this boot came back.
    pub(crate) longest_silence: Duration,
    /// When the node was last heard again.
    pub(crate) heard_again_at: Instant,
    /// How far this steward itself has come.
    pub(crate) progress: Progress,
    /// Whether a write of the Node's taints or a read of the Node is in flight.
    pub(crate) is_busy: bool,
    /// No try starts before this time.
    pub(crate) retry_at: Instant,
    /// Number of conflicts since the last write of the taints that succeeded.
    conflicts: u32,
    /// Number of other failures since then.
    failures: u32,
}

impl FailedNode {
    /// Creates the state for a suspicion, or for a node that was found in the ledger or by its taint.
    pub(crate) fn new(incident: Incident, at: Instant, context: &Context) -> Self {
        Self {
            incident,
            verdicts: context.verdicts.clone(),
            is_judged: false,
            was_in_remediation: false,
            failed_at: at,
            failed_ms: 0,
            tainted_at: None,
            unconfirmed_since: None,
            has_lasted: false,
            goodbye: None,
            longest_silence: Duration::ZERO,
            heard_again_at: at,
            progress: Progress::Leaving,
            is_busy: false,
            retry_at: Instant(0),
            conflicts: 0,
            failures: 0,
        }
    }

    /// The verdict about the node, if it counts.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        let (_, verdict) = self.verdicts.get(self.incident.subject)?;
        self.is_judged.then_some(verdict)
    }

    /// Takes up the current verdict if it needs no remediation. The recovery needs one, and perhaps no new one follows.
    pub(crate) fn follow_healthy_verdict(&mut self) {
        let verdict = self.verdicts.get(self.incident.subject);
        self.is_judged = verdict.is_some_and(|(_, verdict)| !verdict.needs_remediation());
    }

    /// Whether the verdict needs remediation.
    pub(crate) fn needs_remediation(&self) -> bool {
        self.verdict().is_some_and(Verdict::needs_remediation)
    }

    /// Whether the verdict is `Dead`.
    pub(crate) fn is_dead(&self) -> bool {
        self.verdict() == Some(Verdict::Dead)
    }

    /// Whether the failure is more than a gap: a confirmation has found the node dead, or it is leaving or deaf. This
    /// allows the writes that can be undone, but that would cost a living node something.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.has_lasted
            || self.is_rebooting()
            || matches!(self.verdict(), Some(Verdict::Leaving | Verdict::Deaf))
    }

    /// Whether the silence may be a drill, as it began soon after the request for one.
    pub(crate) fn is_drill(&self, context: &Context) -> bool {
        let node = context.nodes.get(self.incident.subject);
        let drill_ms = node.and_then(|node| node.drill_ms);
        drill_ms.is_some_and(|ms| {
            Duration::from_millis(context.wall_ms(self.failed_at).abs_diff(ms)) < DRILL_OVER
        })
    }

    /// Whether the host announced a reboot.
    pub(crate) fn is_rebooting(&self) -> bool {
        schedule::reboot_grace_end(self.goodbye).is_some()
    }

    /// Whether the time for an announced reboot is still running.
    pub(crate) fn is_in_reboot_grace(&self, now: Instant) -> bool {
        schedule::reboot_grace_end(self.goodbye).is_some_and(|end| now < end)
    }

    /// Forgets what this steward has done for the node. The verdict stays. `at` counts as its time.
    pub(crate) fn restart(&mut self, at: Instant) {
        if at != self.failed_at {
            (self.tainted_at, self.unconfirmed_since, self.has_lasted) = (None, None, false);
        }
        (self.failed_at, self.heard_again_at) = (at, at);
        self.progress = Progress::Leaving;
        self.try_again();
    }

    /// When the first confirmation starts.
    pub(crate) fn confirmation_due(&self, profile: &Profile) -> Instant {
        schedule::confirmation_due(
            profile,
            self.failed_at,
            self.tainted_at,
            self.longest_silence,
            self.goodbye,
        )
    }

    /// Notes when this steward first sees the taint of this death, whichever steward wrote it. The API server
    /// has answered since then at the latest.
    pub(crate) fn note_taint(&mut self, context: &Context) {
        if self.tainted_at.is_some() || !self.needs_remediation() {
            return;
        }
        let subject = self.incident.subject;
        let entry = context.ledger.get(subject);
        let entry =
            entry.filter(|entry| entry.boot == self.incident.boot && entry.progress != Progress::Revoked);
        let incidents = [Some(self.incident.id), entry.map(|entry| entry.incident)];
        let is_of_this_death = |taint: &Taint| {
            let incident = taint.incident();
            OwnTaint::Dead.is(taint) && incident.is_some() && incidents.contains(&incident)
        };
        let node = context.nodes.get(subject);
        if node.is_some_and(|node| node.taints.iter().any(is_of_this_death)) {
            self.tainted_at = Some(context.now);
        }
    }

    /// Handles a conflict of a write of the taints: somebody has changed the Node, perhaps the host to say that it lives.
    pub(crate) fn handle_conflict(&mut self, context: &mut Context) {
        self.conflicts = self.conflicts.saturating_add(1);
        self.retry_at = context.now + schedule::conflict_wait(self.conflicts);
        self.read(context);
    }

    /// Handles a write of the taints that succeeded.
    pub(crate) const fn handle_written_taints(&mut self) {
        (self.conflicts, self.failures) = (0, 0);
    }

    /// Handles a write of the taints that failed.
    pub(crate) fn handle_failed_taints(&mut self, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = now + schedule::retry_pause(self.failures).max(RETRY);
    }

    /// Ends the pause after failed writes of the taints, and forgets the call in flight, which was cancelled.
    pub(crate) const fn try_again(&mut self) {
        (self.is_busy, self.retry_at, self.failures) = (false, Instant(0), 0);
    }

    /// Reads the Node.
    pub(crate) fn read(&mut self, context: &mut Context) {
        self.is_busy = true;
        let name = self.incident.node.clone();
        context.send(
            &self.incident,
            None,
            Call::Read(Read::Node { name }),
            NodeCall::ReadNode,
        );
    }

    /// Handles the answer to this read. The new state of the Node is already stored.
    pub(crate) fn handle_read(&mut self, outcome: &Outcome, now: Instant) {
        self.is_busy = false;
        if !matches!(outcome, Outcome::Done(_)) {
            self.retry_at = now + RETRY;
        }
    }
}
