//! The agent's part in a roll call: if it misses the host of a steward, it says through the API server that it lives.
//!
//! That steward misses this host too, and may miss so many that the observers cannot decide. Only the observers of the stewards'
//! hosts write, so the number of writes does not grow with the cluster.

use std::collections::BTreeMap;

use crate::identity::MemberId;
use crate::profile::{HEARTBEAT_INTERVAL, ROLL_CALL_DELAY};
use crate::time::Instant;

/// Number of writes for one silence. A steward ignores those from before this host's last sign of life, which can come a
/// second after the first loss.
const ANSWERS: u32 = 2;

/// The writes so far.
#[derive(Debug, Default)]
pub(super) struct RollCall {
    /// For each missed host of a steward: its last answered probe, and the number of writes since.
    missed: BTreeMap<MemberId, (Instant, u32)>,
    /// When the agent last said that it is isolated. That answers for all hosts which it missed then.
    pub(super) isolated_at: Instant,
}

impl RollCall {
    /// Whether the agent must write now. It needs no timer, because it probes a missed host all the time.
    pub(super) fn take_due(
        &mut self,
        missed: impl Iterator<Item = (MemberId, Instant)>,
        now: Instant,
    ) -> bool {
        let (old, mut is_due) = (std::mem::take(&mut self.missed), false);
        for (host, echoed_at) in missed.filter(|(_, echoed_at)| *echoed_at > self.isolated_at) {
            let same = old.get(&host).filter(|(at, _)| *at == echoed_at);
            let written = same.map_or(0, |(_, written)| *written);
            let writes =
                written < ANSWERS && now >= echoed_at + ROLL_CALL_DELAY + HEARTBEAT_INTERVAL * written;
            self.missed.insert(host, (echoed_at, written + u32::from(writes)));
            is_due |= writes;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::{Instant, MemberId, RollCall};

    #[test]
    fn each_silence_of_a_stewards_host_causes_two_writes() {
        let at = |ms: u64| Instant(ms * 1_000_000);
        let mut roll_call = RollCall::default();
        let mut writes = |echoed: u64| -> Vec<u64> {
            let missed = [1, 2].map(|host| (MemberId(host), at(echoed)));
            let is_due = |ms: &u64| roll_call.take_due(missed.into_iter(), at(echoed + ms));
            (0..9_000).step_by(10).filter(is_due).collect()
        };
        assert_eq!([writes(1_000), writes(20_000)], [[350, 1_350]; 2]);
    }
}
