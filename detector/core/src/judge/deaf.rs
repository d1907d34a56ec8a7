//! Finds hosts that are heard but answer nobody. Their own probes and reports arrive, but no probe to them
//! gets an echo. Their clients get no answers either. The reason is a cable, a filter or a switch that fails
//! in one direction.
//!
//! `Deaf` needs the same evidence as `Dead`, except for the silence. A quorum of able observers must lose
//! their probes for at least [`crate::profile::DEAF_AFTER`]. In this time no observer may get an echo, and
//! signs of life must arrive.
//!
//! A host that was paused or cut off is heard again shortly before its first echo arrives. So the time starts
//! again after each silence. A host that writes the annotation `alive` through the API, or answers on another
//! port, does get packets. Then only the mesh port is closed, and the host is not deaf.

use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::life::Life;
use crate::judge::records::ObserverRecords;
use crate::judge::thresholds::{SilenceTotals, Threshold};
use crate::judge::weigh::{ObserverView, WeighContext, WeighedEvidence};
use crate::message::Ability;
use crate::profile::{HEARD_VALID, TCP_PING_VALID};
use crate::time::Instant;
use crate::verdict::Hold;

/// A series of signs of life without a gap of more than [`crate::profile::Profile::settling_time`].
#[derive(Clone, Copy, Debug, Default)]
struct HeardInterval {
    since: Instant,
    newest: Instant,
}

impl HeardInterval {
    fn extend(self, sign: Instant, longest_gap: Duration) -> Self {
        let has_gap = sign.since(self.newest) > longest_gap;
        Self {
            since: if has_gap { sign } else { self.since },
            newest: self.newest.max(sign),
        }
    }
}

/// The probes that got no echo while the subject was heard.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UnansweredProbes {
    heard_interval: HeardInterval,
    /// When the newest probe with an echo was sent, at the latest.
    last_echo: Option<Instant>,
    /// The probes that able observers lost since that echo, in the interval.
    losses: SilenceTotals,
    /// An observer without losses has recently got an echo, and may still get echoes.
    is_answered: bool,
}

/// The evidence for and against `Deaf`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DeafState {
    unanswered: UnansweredProbes,
    /// Time since which a quorum reports such losses, by the steward's clock. This clock stops while a
    /// hypervisor pauses the steward. All losses of that time then seem to lie between two signs of life. So
    /// `Deaf` also waits for this time.
    reported_since: Option<Instant>,
    /// Set while the subject is deaf: the newest echo that any observer had got by then. A newer one ends the
    /// verdict.
    deaf_since_echo: Option<Instant>,
}

impl DeafState {
    #[must_use]
    pub(super) const fn is_deaf(&self) -> bool {
        self.deaf_since_echo.is_some()
    }

    /// Whether half of the evidence for `Deaf` is there. The storm guard counts such members. So it knows all
    /// of them before the first one can get a verdict.
    #[must_use]
    pub(super) fn is_possibly_deaf(&self, weighed: &WeighedEvidence) -> bool {
        let threshold = Threshold::deaf(weighed.observers, &weighed.profile).half();
        self.is_deaf() || self.unanswered.losses.meets(&threshold)
    }

    /// Adds up the probes that got no echo while the subject was heard.
    #[must_use]
    pub(super) fn sum_unanswered_probes<'a>(
        &self,
        records: &ObserverRecords,
        weighed: &WeighedEvidence,
        view: impl Fn(MemberId) -> Option<ObserverView<'a>>,
        context: &WeighContext,
    ) -> UnansweredProbes {
        let (now, longest_gap) = (context.now, context.profile.settling_time());
        let last_sign = weighed.last_sign.unwrap_or_default();
        let mut sum = UnansweredProbes {
            heard_interval: self.unanswered.heard_interval.extend(last_sign, longest_gap),
            last_echo: records.last_echo(),
            ..UnansweredProbes::default()
        };
        let Some(last_echo) = sum.last_echo.filter(|_| now.since(last_sign) <= longest_gap) else {
            return sum;
        };
        let since = sum.heard_interval.since.max(last_echo);
        for record in records.iter() {
            let Some(observer) = view(record.observer) else {
                continue;
            };
            let peer = observer.peer;
            if observer.is_in_remediation || observer.is_suspected || peer.has_other_profile {
                continue;
            }
            let report = context.usable_report(record, record.report.as_ref(), peer);
            let report = report.filter(|report| report.ability == Ability::Able);
            let silence = report.and_then(|report| report.proven_since(since, &peer.offset, now));
            if let Some(silence) = silence {
                sum.losses.add(silence);
            } else {
                // An observer that gets echoes reports so once a second.
                let echo = record.last_echo.map(|echo| echo.latest());
                sum.is_answered |= echo.is_some_and(|echo| now.since(echo) < HEARD_VALID);
            }
        }
        sum
    }

    /// Replaces the sum of unanswered probes. A newer echo ends `Deaf`.
    pub(super) fn set_unanswered_probes(&mut self, unanswered: UnansweredProbes) {
        self.unanswered = unanswered;
        self.deaf_since_echo = self
            .deaf_since_echo
            .filter(|echo| unanswered.last_echo <= Some(*echo));
    }

    /// Starts or ends `Deaf`.
    pub(super) fn update(
        &mut self,
        weighed: &WeighedEvidence,
        life: &Life,
        hold: Option<Hold>,
        now: Instant,
    ) {
        let threshold = Threshold::deaf(weighed.observers, &weighed.profile);
        let unanswered = &self.unanswered;
        let is_reported = unanswered.losses.silent >= threshold.quorum;
        self.reported_since = is_reported.then(|| self.reported_since.unwrap_or(now));
        let is_pinged = life
            .answered_at
            .is_some_and(|at| now.since(at) < TCP_PING_VALID && Some(at) > unanswered.last_echo);
        if is_pinged || life.is_alive_by_api(now) || matches!(hold, Some(Hold::Storm | Hold::Minority)) {
            self.deaf_since_echo = None;
        } else if weighed.observers > 1
            && hold.is_none()
            && !unanswered.is_answered
            && unanswered.losses.meets(&threshold)
            && self
                .reported_since
                .is_some_and(|since| now.since(since) >= threshold.span)
        {
            self.deaf_since_echo = self.deaf_since_echo.or(unanswered.last_echo);
        }
    }
}
