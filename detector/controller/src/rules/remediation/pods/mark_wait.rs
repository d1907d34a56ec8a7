//! The wait of a node's handovers for its marks.
//!
//! Each new pod makes the EndpointSlice controller compute its Service again, which undoes our patch unless the dead pod is
//! marked. Starting pods also load the control plane, and would delay the remaining marks. So traffic comes first.

use std::time::Duration;

use crate::context::Context;
use detector_core::time::Instant;

/// The wait for the first answer. It is short, because a mark may hang in a webhook that only a replacement brings back.
const PATIENCE: Duration = Duration::from_millis(300);

/// The longest wait, even while marks arrive.
const LONGEST: Duration = Duration::from_secs(3);

/// The wait of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MarkWait {
    began_at: Instant,
    ends_at: Instant,
    /// Number of answers that the marks still need.
    missing: usize,
}

impl MarkWait {
    /// Notes that the marks still need this number of answers. A late one does not renew a wait that has ended.
    pub(super) fn update(&mut self, missing: usize, slowness: Duration, now: Instant) {
        let before = std::mem::replace(&mut self.missing, missing);
        if before == 0 {
            self.began_at = now;
        }
        if before == 0 || (before != missing && now < self.ends_at) {
            // Answers that took long show a busy server, whose answers come in bursts.
            let patience = PATIENCE + slowness + now.since(self.began_at) * 2;
            self.ends_at = (now + patience).min(self.began_at + LONGEST);
        }
    }

    /// Whether the handovers wait now.
    pub(super) fn holds(&self, context: &Context) -> bool {
        self.missing > 0 && !context.reached(self.ends_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_that_keep_arriving_delay_the_handovers_for_three_seconds_at_most() {
        let (mut wait, start) = (MarkWait::default(), Instant::default());
        for (step, missing) in (0..20).zip((1..100).rev()) {
            wait.update(missing, Duration::ZERO, start + Duration::from_millis(200) * step);
        }
        assert_eq!(wait.ends_at, start + Duration::from_secs(3));
    }
}
