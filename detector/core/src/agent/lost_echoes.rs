//! Detects that probes arrive, but this host's echoes do not. A firewall behind the eBPF program has that effect.
//!
//! Each probe acknowledges the newest echo that its observer has got. So the host sees what its observers see, whichever
//! port or hook drops the packets.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::packet::Packet;

use crate::identity::MemberId;
use crate::peer_states::PeerStates;
use crate::profile::{MIN_LOSSES, quorum};
use crate::time::Instant;

/// Whether the observer of this probe has got no echo for several probes before it.
fn follows_losses(probe: &Packet) -> bool {
    probe.sequence.get().saturating_sub(probe.acknowledged.get()) >= MIN_LOSSES as u64
}

/// What the newest probes say about the echoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Echoes {
    Arrive,
    /// The observers have lost probes. After a pause or a gap of the link, the next echo ends that.
    Doubtful,
    Lost,
}

/// The probes that this host has answered in vain.
#[derive(Clone, Debug, Default)]
pub(super) struct LostEchoes {
    /// For each observer, the sequence of an answered probe that it has not acknowledged, and when this was noticed.
    answered: BTreeMap<MemberId, (u64, Instant)>,
}

impl LostEchoes {
    /// Reads the probe of `newest`, and those of all `observers` if that one has losses. An echo has `patience` to be
    /// acknowledged. An observer whose probes have not arrived since `active_since` gets no echo either.
    pub(super) fn check(
        &mut self,
        (newest, observers): (MemberId, &[MemberId]),
        (active_since, patience): (Instant, Duration),
        arrivals: &impl PeerStates,
        now: Instant,
    ) -> Echoes {
        let known = std::mem::take(&mut self.answered);
        if !arrivals
            .last_probe(newest)
            .is_some_and(|probe| follows_losses(&probe))
        {
            return Echoes::Arrive;
        }
        let (mut missing, mut unseen, mut is_heard) = (0, 0, false);
        for &observer in observers {
            let heard_at = arrivals.state(observer).map_or(0, |state| state.heard_at.get());
            if Instant(heard_at) < active_since || heard_at == 0 {
                // One that was never heard may not have started yet.
                unseen += usize::from(heard_at != 0);
                continue;
            }
            let Some(probe) = arrivals.last_probe(observer).filter(follows_losses) else {
                is_heard = true;
                continue;
            };
            let (sequence, acknowledged) = (probe.sequence.get(), probe.acknowledged.get());
            let open = known
                .get(&observer)
                .filter(|(answered, _)| acknowledged < *answered);
            let (answered, since) = open.copied().unwrap_or((sequence, now));
            self.answered.insert(observer, (answered, since));
            missing += usize::from(sequence > answered && now.since(since) >= patience);
        }
        match (
            is_heard,
            missing > 0 && missing + unseen >= quorum(observers.len()),
        ) {
            (true, _) => Echoes::Arrive,
            (false, false) => Echoes::Doubtful,
            (false, true) => Echoes::Lost,
        }
    }
}
