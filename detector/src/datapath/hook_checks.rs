//! Decides when the hooks are checked, when a lost hook is attached again, and when packets seem to bypass a hook. This
//! code is pure.

use std::time::Duration;

use detector_core::backoff::Backoff;
use detector_core::time::Instant;

/// Interval between two checks while nothing puts the hooks in doubt. Only these checks find lost pins of maps.
const CALM_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two checks while the hooks are in doubt. The kernel sends no event when a tcx or XDP link is
/// detached.
const DOUBT_INTERVAL: Duration = Duration::from_millis(250);
/// A doubt lasts this long. Several checks are needed to prove that another program hides a hook.
const DOUBT_VALID: Duration = Duration::from_secs(2);
/// Minimum time between two checks that events cause.
pub const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Pause before the second try to attach a hook. Each later pause is twice as long.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Longest pause between two tries. It applies if another program removes the hook again and again.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
/// If a hook was not lost for this time, it is attached at once after its next loss.
const RESET_AFTER: Duration = Duration::from_mins(2);

/// Number of received packets that the program must have missed before the hook is in doubt. A few packets
/// may lie between the two counters.
const MIN_UNSEEN: u64 = 16;
/// Number of authentic packets at the socket before the hooks are in doubt.
const MIN_BYPASSED: u64 = 10;
/// Minimum time for which one of these two signs must last.
const MIN_DURATION: Duration = Duration::from_millis(500);
/// A sign that is older than this does not count.
const SIGN_VALID: Duration = Duration::from_secs(1);

/// Decides when the hooks are checked next.
#[derive(Clone, Debug)]
pub struct CheckSchedule {
    checked_at: Instant,
    doubt_until: Instant,
    has_event: bool,
}

impl CheckSchedule {
    /// Starts with a doubt, as no packet has passed the hooks yet.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            checked_at: now,
            doubt_until: now + DOUBT_VALID,
            has_event: false,
        }
    }

    /// Notes that a hook may not work. The checks follow each other closely for a while.
    pub fn note_doubt(&mut self, now: Instant) {
        self.doubt_until = now + DOUBT_VALID;
    }

    /// Notes that something has changed. The next check comes at once.
    pub fn note_event(&mut self, now: Instant) {
        self.has_event = true;
        self.note_doubt(now);
    }

    /// Notes the end of a check.
    pub fn note_check(&mut self, now: Instant) {
        self.checked_at = now;
        self.has_event = false;
    }

    /// Whether something has changed since the last check.
    #[must_use]
    pub const fn has_event(&self) -> bool {
        self.has_event
    }

    /// When the next check is due.
    #[must_use]
    pub fn due_at(&self) -> Instant {
        let interval = if self.has_event {
            MIN_CHECK_INTERVAL
        } else if self.checked_at < self.doubt_until {
            DOUBT_INTERVAL
        } else {
            CALM_INTERVAL
        };
        self.checked_at + interval
    }
}

/// Counts how often a hook was lost, and decides when it may be attached again.
#[derive(Clone, Debug, Default)]
pub(super) struct HookRetries {
    losses: u32,
    tries: u32,
    last_try: Instant,
}

impl HookRetries {
    /// Notes that the hook is gone.
    pub(super) fn note_loss(&mut self) {
        self.losses = self.losses.saturating_add(1);
    }

    /// Number of losses so far.
    pub(super) const fn losses(&self) -> u32 {
        self.losses
    }

    /// Whether the hook may be attached again now. The first try may come at once, and the next ones after
    /// growing pauses.
    pub(super) fn may_try(&self, now: Instant) -> bool {
        now.since(self.last_try) >= Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).pause(self.tries)
    }

    /// Notes a try to attach the hook.
    pub(super) fn note_try(&mut self, now: Instant) {
        let is_calm = now.since(self.last_try) >= RESET_AFTER;
        self.tries = if is_calm { 1 } else { self.tries.saturating_add(1) };
        self.last_try = now;
    }
}

/// Continuous test of one interface: the program must see what the interface receives.
#[derive(Clone, Debug, Default)]
pub(super) struct SelfTest {
    /// Both counters when they last agreed, and until when they did.
    agreed: Option<(u64, u64, Instant)>,
}

impl SelfTest {
    /// Number of received packets that the program did not see. `None`: these are few, or the program has seen
    /// others recently. `received` must be read before `seen`. If a counter goes back, the test starts again.
    pub(super) fn count_unseen(&mut self, now: Instant, received: u64, seen: u64) -> Option<u64> {
        match &mut self.agreed {
            Some((was_received, was_seen, until)) if *was_seen == seen && *was_received <= received => {
                let unseen = received - *was_received;
                if unseen == 0 {
                    *until = now;
                }
                (unseen >= MIN_UNSEEN && now.since(*until) >= MIN_DURATION).then_some(unseen)
            }
            agreed => {
                *agreed = Some((received, seen, now));
                None
            }
        }
    }

    /// Starts again, for another hook.
    pub(super) fn reset(&mut self) {
        self.agreed = None;
    }
}

/// Detects packets that bypass the hooks. They are authentic and reach the socket, although the kernel should
/// have handled them.
#[derive(Clone, Debug, Default)]
pub(super) struct BypassDetector {
    total: u64,
    /// The current series of such packets: their total before it, and the time of its first one. A new series
    /// starts when a hook was attached, or after a pause.
    began: Option<(u64, Instant)>,
    last: Instant,
}

impl BypassDetector {
    /// Takes the total number of such packets. Returns whether a series has just begun, so that the hooks
    /// must be checked at once.
    pub(super) fn note_total(&mut self, now: Instant, total: u64) -> bool {
        if total == self.total {
            return false;
        }
        let begins = self.began.is_none() || now.since(self.last) >= SIGN_VALID;
        if begins {
            self.began = Some((self.total, now));
        }
        self.total = total;
        self.last = now;
        begins
    }

    /// Whether the series goes on and is long enough.
    pub(super) fn is_lasting(&self, now: Instant) -> bool {
        self.began.is_some_and(|(before, since)| {
            self.total.saturating_sub(before) >= MIN_BYPASSED
                && self.last.since(since) >= MIN_DURATION
                && now.since(self.last) < SIGN_VALID
        })
    }

    /// Ends the series, as a hook was attached.
    pub(super) fn reset(&mut self) {
        self.began = None;
    }
}

/// Detects packets that came in merged frames. The receive path may merge several packets into one frame
/// (GRO). Hooks leave such a frame to the socket because of its length, and it is split there. So these
/// packets did not bypass the hooks.
#[derive(Clone, Debug)]
pub(super) struct MergedFrames {
    /// Number of frames that were left to the socket because of their length.
    left: u64,
    /// When this number was last seen to grow.
    grew: Option<Instant>,
}

impl MergedFrames {
    /// Starts with this number of frames.
    pub(super) const fn new(left: u64) -> Self {
        Self { left, grew: None }
    }

    /// Whether a packet that reaches the socket now may be part of a merged frame. `left` must be read after
    /// the packet arrived.
    pub(super) fn explains(&mut self, now: Instant, left: u64) -> bool {
        if left != self.left {
            *self = Self {
                left,
                grew: Some(now),
            };
        }
        self.grew.is_some_and(|grew| now.since(grew) < SIGN_VALID)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        BypassDetector, CheckSchedule, HookRetries, LONGEST_PAUSE, MIN_BYPASSED, MIN_DURATION, MIN_UNSEEN,
        MergedFrames, RESET_AFTER, SIGN_VALID, SelfTest,
    };
    use detector_core::time::Instant;
    use std::time::Duration;

    const START: Instant = Instant(1_000_000_000_000);
    const STEP: Duration = Duration::from_millis(20);

    /// Runs so many checks, each when it is due. Returns the pause before each of them, in ms.
    fn pauses(schedule: &mut CheckSchedule, now: &mut Instant, checks: usize) -> Vec<u128> {
        let check = |_| {
            let pause = schedule.due_at().since(*now);
            *now = *now + pause;
            schedule.note_check(*now);
            pause.as_millis()
        };
        (0..checks).map(check).collect()
    }

    #[test]
    fn checks_are_rare_until_a_hook_is_in_doubt() {
        let mut now = START;
        let mut schedule = CheckSchedule::new(now);
        assert_eq!(pauses(&mut schedule, &mut now, 8), [250; 8]);
        assert_eq!(pauses(&mut schedule, &mut now, 2), [5_000; 2]);
        now = now + Duration::from_secs(1);
        schedule.note_doubt(now);
        assert_eq!(pauses(&mut schedule, &mut now, 1), [0]);
        assert_eq!(pauses(&mut schedule, &mut now, 8), [250; 8]);
        assert_eq!(pauses(&mut schedule, &mut now, 1), [5_000]);
        schedule.note_event(now);
        assert_eq!(pauses(&mut schedule, &mut now, 3), [20, 250, 250]);
    }

    /// Times of all tries if the hook is checked every 20 ms for this long, and is lost each time.
    fn tries(retries: &mut HookRetries, from: Instant, long: Duration) -> Vec<Duration> {
        let mut tries = Vec::new();
        let mut now = from;
        while now.since(from) < long {
            if retries.may_try(now) {
                retries.note_try(now);
                tries.push(now.since(from));
            }
            now = now + STEP;
        }
        tries
    }

    #[test]
    fn tries_get_rare_until_no_hook_was_lost_for_some_time() {
        let mut retries = HookRetries::default();
        let hour = Duration::from_hours(1);
        let made = tries(&mut retries, START, hour);
        let ms: Vec<u128> = made.iter().take(5).map(Duration::as_millis).collect();
        assert_eq!(ms, [0, 500, 1_500, 3_500, 7_500]);
        let gaps = made.windows(2).filter_map(|pair| match pair {
            [one, next] => Some(*next - *one),
            _ => None,
        });
        assert_eq!(gaps.max(), Some(LONGEST_PAUSE));
        assert!((60..80).contains(&made.len()), "{} tries in an hour", made.len());
        // After a calm time, the first try comes at once again, and the second after the usual pause.
        let later = START + hour + RESET_AFTER;
        assert_eq!(tries(&mut retries, later, Duration::from_millis(600)).len(), 2);
    }

    #[test]
    fn unseen_packets_count_when_they_are_many_and_last() {
        let mut test = SelfTest::default();
        let at = |ms: u64| START + Duration::from_millis(ms);
        assert_eq!(test.count_unseen(at(0), 100, 7), None, "nothing to compare with");
        assert_eq!(test.count_unseen(at(9_000), 100, 7), None, "a quiet interface");
        // A burst that is still between the two counters.
        assert_eq!(test.count_unseen(at(9_020), 100 + 10 * MIN_UNSEEN, 7), None);
        assert_eq!(
            test.count_unseen(at(9_040), 100 + 10 * MIN_UNSEEN, 7 + MIN_UNSEEN),
            None,
            "it was seen"
        );
        let received = 100 + 10 * MIN_UNSEEN;
        let seen = 7 + MIN_UNSEEN;
        assert_eq!(test.count_unseen(at(20_000), received, seen), None);
        assert_eq!(
            test.count_unseen(at(20_250), received + MIN_UNSEEN - 1, seen),
            None
        );
        assert_eq!(
            test.count_unseen(at(29_000), received + MIN_UNSEEN - 1, seen),
            None,
            "too few"
        );
        assert_eq!(
            test.count_unseen(at(29_020), received + MIN_UNSEEN, seen),
            Some(MIN_UNSEEN)
        );
        assert_eq!(
            test.count_unseen(at(29_040), received + MIN_UNSEEN, seen + 1),
            None,
            "one was seen"
        );
        // The counters of an interface that was created again.
        assert_eq!(test.count_unseen(at(40_000), 3, 1), None);
        test.reset();
        assert_eq!(test.count_unseen(at(50_000), 3 + MIN_UNSEEN, 1), None);
    }

    #[test]
    fn only_a_long_series_of_packets_is_a_sign() {
        let mut bypass = BypassDetector::default();
        let mut now = START;
        assert!(!bypass.note_total(now, 0) && !bypass.is_lasting(now));
        assert!(bypass.note_total(now, 1), "the first packet asks for a check");
        assert!(!bypass.note_total(now, 2), "the second does not");
        let mut total = 2;
        while now.since(START) < MIN_DURATION {
            assert!(!bypass.is_lasting(now), "after {:?}", now.since(START));
            now = now + STEP;
            total += 1;
            bypass.note_total(now, total);
        }
        assert!(total > MIN_BYPASSED && bypass.is_lasting(now));
        assert!(!bypass.is_lasting(now + SIGN_VALID), "it has ended");
        // One packet a minute is no sign.
        for _ in 0..2 * MIN_BYPASSED {
            now = now + Duration::from_mins(1);
            total += 1;
            assert!(bypass.note_total(now, total) && !bypass.is_lasting(now));
        }
        bypass.reset();
        assert!(!bypass.is_lasting(now) && bypass.note_total(now, total + 1));
    }

    #[test]
    fn merged_frame_explains_only_packets_that_come_soon() {
        let mut merged = MergedFrames::new(7);
        assert!(!merged.explains(START, 7), "no merged frame came since");
        for part in 0..64 {
            assert!(merged.explains(START + part * STEP / 64, 8), "part {part}");
        }
        assert!(!merged.explains(START + SIGN_VALID, 8));
        assert!(merged.explains(START + SIGN_VALID, 9), "another merged frame");
    }
}
