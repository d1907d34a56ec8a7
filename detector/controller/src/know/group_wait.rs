//! Hosts that die together get their verdicts some 50 ms apart. The first ones wait for the others, so that all are handled
//! as one.

use std::time::Duration;

use detector_core::profile::WRITE_TIMEOUT;
use detector_core::time::Instant;

/// Longest wait of a node's first patches. Its traffic matters more than the number of patches.
pub(crate) const PATCHES_WAIT: Duration = WRITE_TIMEOUT;

/// Longest wait of its handovers. One taint that keeps failing must not stop the others.
pub(crate) const HANDOVERS_WAIT: Duration = Duration::from_secs(2);

/// Until when other nodes are expected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupWait {
    /// One has no verdict yet, or is not ready for its patches. kube-proxy applies a second change of a Service a second
    /// later, so one patch must have all nodes.
    pub(crate) patches: Instant,
    /// One has no verdict or no taint yet, so the scheduler would send replacements there.
    pub(crate) handovers: Instant,
}

impl GroupWait {
    /// Whether a wait ends sooner than it did in `old`.
    pub(crate) fn end_before(self, old: Self, now: Instant) -> bool {
        self.patches.max(now) < old.patches || self.handovers.max(now) < old.handovers
    }
}
