//! The patches that set the endpoints of a node to not ready.

use std::collections::BTreeSet;

use crate::profile::{SLICE_CHECKS, WRITE_TIMEOUT};
use crate::remediation::api::Call;
use crate::remediation::stores::slices::{SliceIndex, SliceKey};
use crate::time::Instant;

/// The patches for one node in remediation.
#[derive(Clone, Debug, Default)]
pub(crate) struct EndpointPatches {
    /// When the endpoints were first patched, and the index of their next check in [`SLICE_CHECKS`].
    checks: Option<(Instant, usize)>,
    checked_at: Instant,
    /// Whether the checks go on after the last of [`SLICE_CHECKS`].
    pub(crate) keeps_checking: bool,
    in_flight: BTreeSet<SliceKey>,
}

impl EndpointPatches {
    /// Starts the patches and their checks.
    pub(crate) const fn start(&mut self, now: Instant) {
        self.checks = Some((now, 0));
    }

    /// When the endpoints are patched again, as their controller restores them while the pods are ready.
    pub(crate) fn check_due(&self) -> Instant {
        let next_check = self
            .checks
            .and_then(|(since, next)| SLICE_CHECKS.get(next).map(|&wait| since + wait));
        let later_check = self.keeps_checking.then(|| self.checked_at + WRITE_TIMEOUT);
        next_check.or(later_check).unwrap_or(Instant::NEVER)
    }

    /// Returns whether a check is due. It is then done.
    pub(crate) fn take_check(&mut self, now: Instant) -> bool {
        let is_due = self.check_due() <= now;
        if let Some((_, next)) = self.checks.as_mut().filter(|_| is_due) {
            *next += 1;
            self.checked_at = now;
        }
        is_due
    }

    /// Returns one patch for each EndpointSlice with ready endpoints of this node, if none is in flight. The
    /// endpoints of the pods (UIDs) in `except` stay ready.
    pub(crate) fn patch(
        &mut self,
        slices: &SliceIndex,
        node: &str,
        except: &BTreeSet<String>,
    ) -> Vec<(SliceKey, Call)> {
        let mut patches = Vec::new();
        for (slice, positions) in slices.ready_on(node, except) {
            let (namespace, name) = (slice.namespace.clone(), slice.name.clone());
            let key = (namespace.clone(), name.clone());
            if self.in_flight.insert(key.clone()) {
                let call = Call::Slice {
                    namespace,
                    name,
                    node: node.to_owned(),
                    positions,
                };
                patches.push((key, call));
            }
        }
        patches
    }

    /// Handles the end of a patch.
    pub(crate) fn handle_answer(&mut self, slice: &SliceKey) {
        self.in_flight.remove(slice);
    }
}
