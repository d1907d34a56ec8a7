//! An observer's part: it grants a host's lease until it votes or releases.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::gate::{Echo, GuardId, LEASE_NS, OFF, Order, Permit};
use detector_common::packet::health;

use crate::gate::Ballot;
use crate::identity::{BootId, MemberId};
use crate::time::Instant;

/// How long a packet that has passed the gate may wait in the host's queues.
const QUEUE_TIME: Duration = Duration::from_millis(800);

/// An agent whose stamp is this old has died or hangs. It would not replace guards that vanish.
const ABANDONED_MS: u32 = 1_000;

/// Maximum number of boots that a guard remembers. It can forget none, so it does not guard any further ones.
pub(super) const MAX_BOOTS: usize = 16_384;

/// A guard's decision in one epoch. Only `Open` ever changes: a voter that released, or a releaser that voted, would
/// complete the proof for a gate that is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Decision {
    Open,
    Voted,
    Released,
}

/// The newest epoch of one boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Watch {
    epoch: u32,
    decision: Decision,
    /// The host's time in its newest echo.
    time: u64,
    /// When the guard took that echo.
    heard_at: Instant,
}

impl Watch {
    fn release(&mut self) {
        if self.decision == Decision::Open {
            self.decision = Decision::Released;
        }
    }
}

/// The guard in one agent. It treats all subjects alike, and need not know which of them have listed it.
///
/// It must live exactly as long as its run id. A roster change must not replace it, because that would erase its
/// votes. Nothing is stored on disk, because the next process has another run id, which no gate obeys.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Guard {
    id: GuardId,
    watches: BTreeMap<(MemberId, BootId), Watch>,
}

impl Guard {
    /// `id` must have a run id that was never used before.
    #[must_use]
    pub const fn new(id: GuardId) -> Self {
        Self {
            id,
            watches: BTreeMap::new(),
        }
    }

    /// Its member id and run id.
    #[must_use]
    pub const fn id(&self) -> GuardId {
        self.id
    }

    /// Takes an authentic echo. The same one may come again.
    ///
    /// An echo of an earlier epoch is ignored, because it would erase the decision. The guard releases if the host asks
    /// for it, if the gate is off anyway, or if no agent looks after the gate. A host that shuts down keeps its gate,
    /// because its pods may still write.
    pub fn handle_echo(&mut self, echo: &Echo, now: Instant) {
        let key = (MemberId(echo.host), BootId(echo.boot));
        if self.watches.len() >= MAX_BOOTS && !self.watches.contains_key(&key) {
            return;
        }
        let first = Watch {
            epoch: echo.epoch,
            decision: Decision::Open,
            time: echo.time,
            heard_at: now,
        };
        let watch = self.watches.entry(key).or_insert(first);
        if echo.epoch > watch.epoch {
            *watch = first;
        } else if echo.time < watch.time || ![watch.epoch, OFF].contains(&echo.epoch) {
            return;
        } else if echo.time > watch.time {
            (watch.time, watch.heard_at) = (echo.time, now);
        }
        let is_abandoned = echo.agent_age_ms >= ABANDONED_MS && echo.health & health::LEAVING == 0;
        if echo.health & health::QUIT != 0 || echo.epoch == OFF || is_abandoned {
            watch.release();
        }
    }

    /// Releases the gate of a host, unless this guard has voted. Call it before the probes to that host end, also at
    /// the end of the process, and then send three more. Otherwise, the gate shuts when its last guard has left.
    pub fn release(&mut self, host: MemberId) {
        let boots = (host, BootId(0))..=(host, BootId(u64::MAX));
        self.watches
            .range_mut(boots)
            .for_each(|(_, watch)| watch.release());
    }

    /// What each probe to this boot carries. None: the guard has taken no echo of it.
    #[must_use]
    pub fn permit(&self, host: MemberId, boot: BootId) -> Option<Permit> {
        let watch = self.watches.get(&(host, boot))?;
        Some(Permit {
            guard: self.id,
            host: host.0,
            boot: boot.0,
            epoch: watch.epoch,
            time: watch.time,
            order: match watch.decision {
                Decision::Open => Order::Grant,
                Decision::Voted => Order::None,
                Decision::Released => Order::Release,
            },
        })
    }

    /// Handles a steward's request, and returns whether the guard votes. It may vote again for the same epoch.
    ///
    /// It votes only for an epoch that it has seen in an echo, so the kernel's first lease began before that echo. It never
    /// votes unasked, because a host whose guards have all voted needs the API server to open its gate.
    #[must_use]
    pub fn vote(&mut self, ballot: &Ballot, now: Instant) -> bool {
        let Some(watch) = self.watches.get_mut(&(ballot.host, ballot.boot)) else {
            return false;
        };
        let votes = ballot.guard == self.id
            && ballot.epoch == watch.epoch
            && watch.decision != Decision::Released
            && now.since(watch.heard_at) >= silence_before_vote(ballot.pause);
        if votes {
            watch.decision = Decision::Voted;
        }
        votes
    }
}

/// After this time without an echo, each lease that the guard has granted is over, and the host's queues are empty. A
/// quarter is added for the rates of the two clocks. Without a pause, it is 3.5 s.
#[must_use]
pub fn silence_before_vote(pause: Duration) -> Duration {
    let on_host = (Duration::from_nanos(LEASE_NS) + QUEUE_TIME).saturating_add(pause);
    on_host.saturating_add(on_host / 4)
}
