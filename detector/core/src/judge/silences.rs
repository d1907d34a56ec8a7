//! Measures the silences from which a subject came back. No verdict depends on them. They tell an operator which window
//! is safe, see [`crate::steward::silences`], and give each node its [`crate::move_after`].
//!
//! A silence is measured as `Dead` measures it, from the first lost probe to the last. So its length is the longest
//! window with which it would have caused a verdict.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::dead::DeadState;
use crate::judge::records::ObserverRecords;
use crate::judge::storm_guard::StormGuard;
use crate::judge::weigh::{ObserverView, WeighContext, WeighedEvidence};
use crate::message::Ability;
use crate::move_after;
use crate::profile::{EVIDENCE, MIN_PROBING_TIME};
use crate::time::Instant;

/// Number of silences that wait in one [`LongestSilences`]: three for each of 5,000 members.
const MAX_WAITING: usize = 15_000;

/// A silence that ended with a sign of life of the same boot. Silences are ordered by length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Silence {
    /// Time from the first lost probe to the last.
    pub length: Duration,
    /// When the first lost probe was sent.
    pub began_at: Instant,
    /// The member that was silent.
    pub subject: MemberId,
    /// Whether it says something about this member, and not only about the network around it.
    pub is_own: bool,
}

/// Silences that wait to be counted. If there are too many, the shortest are dropped, as they matter least.
#[derive(Clone, Debug)]
pub(crate) struct LongestSilences<T>(BinaryHeap<Reverse<T>>);

impl<T: Ord> LongestSilences<T> {
    pub(crate) const fn new() -> Self {
        Self(BinaryHeap::new())
    }

    pub(crate) fn push(&mut self, silence: T) {
        self.0.push(Reverse(silence));
        if self.0.len() > MAX_WAITING {
            self.0.pop();
        }
    }

    /// The silences, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|Reverse(silence)| silence)
    }
}

/// The first and the last lost probe, if nobody hears the subject: a quorum of able observers has lost probes, too many
/// for chance, and no observer is missing that a verdict would wait for.
///
/// Unlike `Dead`, this needs only one loss of each observer. A profile with a shorter window probes faster, and would
/// have three in the same time.
pub(super) fn common_losses<'a>(
    records: &ObserverRecords,
    weighed: &WeighedEvidence,
    view: impl Fn(MemberId) -> Option<ObserverView<'a>>,
    context: &WeighContext,
) -> Option<(Instant, Instant)> {
    let since = weighed.last_sign.filter(|_| weighed.proof.weight >= EVIDENCE)?;
    let (mut losing, mut missing) = (0, 0);
    for record in records.iter() {
        let Some(observer) = view(record.observer) else {
            continue;
        };
        let peer = observer.peer;
        let report = context.usable_report(record, record.report.as_ref(), peer);
        let is_unable = report.is_some_and(|report| report.ability != Ability::Able);
        if is_unable || peer.has_other_profile || observer.is_suspected || observer.is_in_remediation {
            continue;
        }
        match report.and_then(|report| report.suspected_since(since, &peer.offset)) {
            Some(_) => losing += 1,
            None => missing += usize::from(!observer.is_gone(context.listens_since, context.now)),
        }
    }
    let is_common = losing >= records.quorum().max(2) && (missing == 0 || weighed.is_complete);
    weighed.proof.between.filter(|_| is_common)
}

/// A silence that has not ended yet.
#[derive(Clone, Copy, Debug)]
struct OpenSilence {
    /// The sign of life before it.
    since: Instant,
    first_loss: Instant,
    last_loss: Instant,
    /// It has caused a `Dead`.
    was_dead: bool,
    /// A hold, a goodbye or a word of the host stood against a `Dead`, whatever the window is.
    was_held: bool,
}

/// Follows the silences of one boot of a subject. A silence that ends with a new boot is dropped with the meter.
#[derive(Clone, Debug, Default)]
pub(super) struct SilenceMeter {
    open: Option<OpenSilence>,
    /// A silence that has ended, but perhaps with the probe of a new boot. Only an echo names its boot.
    unproven: Option<Silence>,
    /// A silence that begins before this time belongs to a drill.
    drill_until: Instant,
}

impl SilenceMeter {
    /// Notes that an operator has asked the host to be silent until then.
    pub(super) const fn note_drill(&mut self, until: Instant) {
        self.drill_until = until;
    }

    /// Whether a silence waits for an echo.
    pub(super) const fn is_waiting(&self) -> bool {
        self.unproven.is_some()
    }

    /// Takes in a silence that has `ended`. Returns the longest one, as soon as an echo shows that this boot has survived it.
    pub(super) fn prove(&mut self, ended: Option<Silence>, last_echo: Option<Instant>) -> Option<Silence> {
        self.unproven = self.unproven.max(ended);
        self.unproven
            .take_if(|silence| last_echo > Some(silence.began_at))
    }

    /// Follows one evaluation. `losses` is the result of [`common_losses`], and `is_held` says whether something prevents
    /// each new `Dead` of the subject. Returns a silence that has ended.
    pub(super) fn update(
        &mut self,
        subject: MemberId,
        losses: Option<(Instant, Instant)>,
        last_sign: Instant,
        dead: &DeadState,
        is_held: bool,
        guard: &StormGuard,
    ) -> Option<Silence> {
        let ended = self.open.take_if(|open| last_sign > open.first_loss);
        if let Some((first_loss, last_loss)) = losses.filter(|(first, _)| *first >= self.drill_until) {
            let open = self.open.get_or_insert(OpenSilence {
                since: last_sign,
                first_loss,
                last_loss,
                was_dead: false,
                was_held: false,
            });
            open.first_loss = open.first_loss.min(first_loss);
            open.last_loss = open.last_loss.max(last_loss);
        }
        if let Some(open) = &mut self.open {
            open.was_dead |= dead.is_dead();
            open.was_held |= is_held || dead.is_held_from_outside();
        }
        let ended = ended.filter(|ended| ended.was_dead || !ended.was_held)?;
        // Observers rest from a long silence, and report no losses then.
        let may_rest = ended.last_loss.since(ended.first_loss) >= MIN_PROBING_TIME / 2;
        let end = if may_rest {
            last_sign
        } else {
            ended.last_loss.min(last_sign)
        };
        let length = end.since(ended.first_loss);
        // A hypervisor pauses several VMs at once, but not for as long as the switch of a rack needs to reboot.
        let is_rack = length > move_after::LONGEST && guard.several_silent_at > ended.since;
        Some(Silence {
            length,
            began_at: ended.first_loss,
            subject,
            // This steward may learn of a drill only after its start.
            is_own: guard.most_unheard_at <= ended.since && !is_rack && ended.first_loss >= self.drill_until,
        })
    }
}
