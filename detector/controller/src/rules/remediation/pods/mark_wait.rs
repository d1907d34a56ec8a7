//! The wait of a node's handovers for its marks.
//!
//! Each new pod makes the EndpointSlice controller compute its Service again, which undoes our patch unless the dead pod is
//! marked. Starting pods also load the control plane, and would delay the remaining marks. So traffic comes first.

use std::time::Duration;

use crate::context::Context;
use detector_core::time::Instant;

/// The wait ends if nothing has advanced for this time. A mark may hang in a webhook that only a replacement brings back.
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
    pub(super) fn update(&mut self, missing: usize, context: &Context) {
        let before = std::mem::replace(&mut self.missing, missing);
        if before == 0 {
            self.began_at = context.now;
        }
        if before == 0 || (before != missing && context.now < self.ends_at) {
            self.ends_at = (context.now + PATIENCE + context.slowness(1)).min(self.began_at + LONGEST);
        }
    }

    /// Whether the handovers wait now.
    pub(super) fn holds(&self, context: &Context) -> bool {
        self.missing > 0 && !context.reached(self.ends_at)
    }
}
