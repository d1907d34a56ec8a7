//! When a steward acts, and when pods may be deleted.
//!
//! Which steward acts needs no election: all stewards know the same order, and the next one continues where
//! the ledger stands still. Deletes wait, as a silence that ends by itself must have had time to end.

use std::collections::BTreeSet;
use std::time::Duration;

use detector_core::backoff::Backoff;
use detector_core::identity::MemberId;
use detector_core::message::GoodbyeReason;
use detector_core::profile::{
    ALIVE_REPEAT, CONFIRM_WINDOWS, CONFIRMATION_VALID, CONFIRMATION_WAIT_FACTOR, CONFIRMATION_WAIT_MAX,
    LATE_PODS, Profile, REBOOT_GRACE, TAKEOVER, WRITE_TIMEOUT,
};
use detector_core::roster::StewardEntry;
use detector_core::time::Instant;
use detector_k8s::objects::ledger::Progress;

/// Wait before a failed call is repeated. The writer has made its own tries before.
pub const RETRY: Duration = Duration::from_millis(1_000);

/// A survey reuses answers that arrived this long before its list. A user may opt out, or change a Deployment, at any time.
pub(crate) const ANSWER_VALID: Duration = Duration::from_secs(5);

/// Wait after so many conflicts in a row. Somebody else was faster, so the newest state is read. One conflict is
/// normal. More of them would load the API server without end.
#[must_use]
pub fn conflict_wait(conflicts: u32) -> Duration {
    Backoff::new(TAKEOVER, RETRY).pause(conflicts.saturating_sub(1))
}

/// Longest pause between two attempts at a write that fails.
const MAX_RETRY: Duration = Duration::from_secs(10);

/// Pause after so many failed attempts in a row. The second one follows at once, as the writer has made its own pauses.
#[must_use]
pub fn retry_pause(failures: u32) -> Duration {
    Backoff::new(WRITE_TIMEOUT, MAX_RETRY).pause(failures.saturating_sub(1))
}

/// A node keeps its place in the budget for this time after its work has begun, and after each of its pods has a result.
/// That is until the last list of its pods. Later, it has a place only while its pods are handed over or deleted.
pub const BUDGET_KEPT: Duration = Duration::from_secs(6);

/// Kubernetes cannot notice a death earlier (`node-monitor-grace-period`). If it has lost the node before, the node
/// may only be paused now.
pub const KUBERNETES_NOTICES_AFTER: Duration = Duration::from_secs(40);

/// After a Node has been Ready for this time, the word of Kubernetes counts more than our doubts. Our agent may never return.
pub const PATIENCE: Duration = Duration::from_mins(5);

/// A node *flaps* if its pods are handed over within this time after it has come back for others.
pub const FLAPS_WITHIN: Duration = Duration::from_mins(5);

/// Time from the verdict to the mark of an operator's pod without data. An operator may act on it at once, and restart a whole gang.
pub const OPERATOR_WAIT: Duration = Duration::from_secs(10);

/// A mark counts for this time. If the pod is not deleted within two minutes, Kubernetes removes `DisruptionTarget`.
pub const MARK_VALID: Duration = Duration::from_secs(100);

/// A steward does not enter the taint in the ledger for this time. By then, the pods are usually marked, and one entry is
/// enough. An earlier one would delay the marks and the replacement pods.
pub const TAINT_ENTRY_DELAY: Duration = Duration::from_millis(100);

/// Delay from one steward to the next for writes that need no ledger entry. Each steward only writes what
/// those before it have not written.
pub const SLOW_TURN: Duration = Duration::from_secs(2);

/// A verdict follows its suspicion within a window and this time, unless it waits for a report.
pub const VERDICT_SPREAD: Duration = Duration::from_millis(100);

/// The time that one call adds to the waits, if calls take so long. Each wait has room for a fast one. The limit keeps an
/// outage of the API server from delaying a takeover for long.
#[must_use]
pub fn slowness(latency: Duration) -> Duration {
    if latency > WRITE_TIMEOUT / 4 {
        latency.min(RETRY * 2)
    } else {
        Duration::ZERO
    }
}

/// Rank of `own` in the takeover order. This is the order of the roster, but stewards on suspected nodes come
/// last. A steward that is not in the roster comes after all others.
#[must_use]
pub fn takeover_rank(own: MemberId, stewards: &[StewardEntry], suspected: &BTreeSet<&str>) -> u32 {
    let is_suspected = |entry: &&StewardEntry| suspected.contains(entry.node.as_str());
    let (last, first): (Vec<_>, Vec<_>) = stewards.iter().partition(is_suspected);
    let rank = first.iter().chain(&last).position(|entry| entry.id == own);
    u32::try_from(rank.unwrap_or(stewards.len())).unwrap_or(u32::MAX)
}

/// When a steward of this rank continues with a step that was due at `due`.
#[must_use]
pub fn turn_at(due: Instant, rank: u32) -> Instant {
    due + TAKEOVER * rank
}

/// When the step after `progress` should be done.
///
/// The ledger last changed at `since`. The deletes may begin at `deletes`, and the confirmation before them
/// takes at most `confirmation`.
///
/// Each step has the time that it takes on a machine with two cores. A steward that needs longer renews its entry
/// ([`renewal_due`]). Stewards of all versions must agree on these times.
#[must_use]
pub fn next_step_due(
    progress: Progress,
    since: Instant,
    deletes: Instant,
    confirmation: Duration,
) -> Instant {
    match progress {
        // The taint takes 10 ms. The entry about it waits for [`TAINT_ENTRY_DELAY`].
        Progress::Leaving | Progress::Condemned => since + WRITE_TIMEOUT / 2,
        // A hundred handovers and a hundred marks, sixteen at a time: 250 ms each. The endpoints are not ready since
        // the step before.
        Progress::Tainted => since + WRITE_TIMEOUT * 2,
        // A confirmation and a hundred deletes.
        Progress::Marked => since.max(deletes) + confirmation + WRITE_TIMEOUT,
        // The last list of pods, and the work on the pods that it shows.
        Progress::Deleted => since + last_list() + WRITE_TIMEOUT * 4,
        Progress::Done | Progress::Revoked => Instant::NEVER,
    }
}

/// When the working steward renews an entry that last changed at `since`, so that the others see the renewal before
/// the next step is `due`.
#[must_use]
pub fn renewal_due(since: Instant, due: Instant) -> Instant {
    if due == Instant::NEVER {
        return due;
    }
    due.before(WRITE_TIMEOUT).max(since + TAINT_ENTRY_DELAY)
}

fn last_list() -> Duration {
    LATE_PODS.into_iter().max().unwrap_or_default()
}

/// After this time without a confirmation, none can find the node dead any more. Observers that started or
/// joined after its last sign of life cannot say that it fell silent.
pub const CONFIRMATION_GIVEN_UP: Duration = Duration::from_secs(30);

/// If the taint comes this much later than the verdict, the API server was away or slow. Then a node whose mesh port
/// alone is closed could not say that it lives either.
const LATE_TAINT: Duration = WRITE_TIMEOUT;

/// Wait from the verdict to the confirmation: `delete_after` or 5 × the longest silence from which this boot
/// came back, whichever is longer, but at most 10 s.
#[must_use]
pub fn confirmation_wait(profile: &Profile, longest_silence: Duration) -> Duration {
    let flapping = longest_silence.saturating_mul(CONFIRMATION_WAIT_FACTOR);
    profile.delete_after.max(flapping).min(CONFIRMATION_WAIT_MAX)
}

/// When the confirmation starts. The latest of these times applies:
///
/// - The wait is over. It counts from the verdict, or from the taint if that came later. `tainted` is None if
///   the taint is not there yet.
/// - The taint came much later than the verdict, and the node has had its next chance to say through the API
///   server that it lives.
/// - A goodbye announced a reboot, and the time for the reboot is over.
#[must_use]
pub fn confirmation_due(
    profile: &Profile,
    verdict: Instant,
    tainted: Option<Instant>,
    longest_silence: Duration,
    goodbye: Option<(GoodbyeReason, Instant)>,
) -> Instant {
    let tainted = tainted.unwrap_or(verdict).max(verdict);
    let mut wait = confirmation_wait(profile, longest_silence);
    if tainted.since(verdict) > LATE_TAINT {
        wait = wait.max(ALIVE_REPEAT + WRITE_TIMEOUT);
    }
    let confirmation = tainted + wait;
    reboot_grace_end(goodbye).map_or(confirmation, |grace| confirmation.max(grace))
}

/// When the time for an announced reboot is over.
#[must_use]
pub fn reboot_grace_end(goodbye: Option<(GoodbyeReason, Instant)>) -> Option<Instant> {
    match goodbye {
        Some((GoodbyeReason::Reboot, at)) => Some(at + REBOOT_GRACE),
        _ => None,
    }
}

/// A confirmation without an answer is repeated after this time. The judge always answers earlier, with any
/// result.
#[must_use]
pub fn confirmation_timeout(profile: &Profile) -> Duration {
    CONFIRMATION_VALID.max(profile.window * (CONFIRM_WINDOWS + 1))
}

/// Until when a confirmation allows deletes.
#[must_use]
pub fn confirmation_valid_until(confirmation: Instant) -> Instant {
    confirmation + CONFIRMATION_VALID
}

#[cfg(test)]
mod tests {
    use super::*;
    use detector_core::roster::PublicKey;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn stewards() -> Vec<StewardEntry> {
        [(1, "a"), (2, "b"), (3, "c")]
            .into_iter()
            .map(|(id, node)| StewardEntry {
                id: MemberId(id),
                node: node.into(),
                address: ([127, 0, 0, 1], 1).into(),
                key: PublicKey([0; 32]),
            })
            .collect()
    }

    fn ranks(suspected: &[&str]) -> [u32; 4] {
        let suspected = suspected.iter().copied().collect();
        [1, 2, 3, 4].map(|id| takeover_rank(MemberId(id), &stewards(), &suspected))
    }

    #[test]
    fn suspected_stewards_rank_last_and_unknown_ones_behind() {
        assert_eq!(ranks(&[]), [0, 1, 2, 3]);
        assert_eq!(ranks(&["a"]), [2, 0, 1, 3]);
        assert_eq!(ranks(&["a", "b"]), [1, 2, 0, 3]);
        assert_eq!(ranks(&["a", "b", "c"]), [0, 1, 2, 3]);
    }

    #[test]
    fn turns_are_40_ms_apart() {
        let due = Instant(1_000_000_000);
        assert_eq!(turn_at(due, 0), due);
        assert_eq!(turn_at(due, 2) - turn_at(due, 1), Duration::from_millis(40));
    }

    #[test]
    fn deletes_are_not_due_before_the_confirmation() {
        let (since, deletes) = (Instant(1_000), Instant(2_000_000_000));
        assert!(next_step_due(Progress::Marked, since, deletes, Duration::ZERO) > deletes);
        assert!(next_step_due(Progress::Tainted, since, deletes, Duration::ZERO) < deletes);
        assert_eq!(
            next_step_due(Progress::Done, since, deletes, Duration::ZERO),
            Instant::NEVER
        );
    }

    #[test]
    fn wait_is_five_times_the_longest_silence() {
        for (profile, silence, wanted) in [
            (Profile::LAN, MS(0), MS(1_000)),
            (Profile::LAN, MS(200), MS(1_000)),
            (Profile::LAN, MS(600), MS(3_000)),
            (Profile::FAST, MS(0), MS(300)),
            (Profile::FAST, MS(100), MS(500)),
            (Profile::LAN, MS(60_000), MS(10_000)),
            (Profile::LAN, Duration::MAX, MS(10_000)),
        ] {
            assert_eq!(confirmation_wait(&profile, silence), wanted, "{silence:?}");
        }
    }

    #[test]
    fn late_taint_leaves_time_for_the_alive_annotation() {
        let verdict = Instant(5_000_000_000);
        let due = |tainted| confirmation_due(&Profile::LAN, verdict, tainted, MS(0), None);
        assert_eq!(due(None), verdict + MS(1_000));
        let before = verdict.before(MS(300));
        assert_eq!(
            due(Some(before)),
            verdict + MS(1_000),
            "the taint is from an earlier death"
        );
        assert_eq!(due(Some(verdict + MS(20))), verdict + MS(1_020));
        assert_eq!(due(Some(verdict + MS(500))), verdict + MS(1_500));
        let late = verdict + MS(501);
        assert_eq!(due(Some(late)), late + ALIVE_REPEAT + WRITE_TIMEOUT);
    }

    #[test]
    fn announced_reboot_has_two_minutes_from_the_goodbye() {
        let (goodbye, verdict) = (Instant(1_000_000_000), Instant(5_000_000_000));
        let due = |farewell| confirmation_due(&Profile::LAN, verdict, None, MS(0), Some((farewell, goodbye)));
        assert_eq!(due(GoodbyeReason::Reboot), goodbye + MS(120_000));
        assert_eq!(due(GoodbyeReason::PowerOff), verdict + MS(1_000));
    }
}
