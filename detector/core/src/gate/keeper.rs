//! The part of the host's agent: it arms the gate, replaces guards, and switches off.
//!
//! Each change is one *round*, and rounds never overlap:
//!
//! 1. Read the Node. Stop if this boot is fenced, or if the Node is another one than at the arming: a deleted Node has
//!    forgotten its fence. In both cases, a host whose gate is shut reboots.
//! 2. Write a record with a new epoch, based on the version that was read. The write and a commit exclude each other, and
//!    earlier votes count no more.
//! 3. Set the kernel, only if that write has succeeded. After any doubt, begin again.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use detector_common::gate::{Gate, GuardId, LEASE_NS, MAX_GUARDS, OFF, Order, Permit, Setting};

use crate::backoff::Backoff;
use crate::gate::{NodeState, Record, Terms};
use crate::identity::{BootId, MemberId};
use crate::mode::Mode;
use crate::time::{Instant, nanos};

/// The unit of epochs. The keeper waits at least this long after its start and after each round, so no epoch is used
/// twice, even by the next agent.
const EPOCH_UNIT: Duration = Duration::from_millis(100);

/// The pauses between rounds, while they bring no lasting result.
const PAUSES: Backoff = Backoff::new(EPOCH_UNIT, Duration::from_millis(3_200));

/// An observer that has sent no probe for this time is missing. In the profile `cloud`, that is two of its probes.
const MISSING: Duration = Duration::from_millis(700);

/// An observer whose probes lag this far behind does not hear the host. An echo can take one period of probes to leave,
/// and a second one to come back as a grant. Half of the lease is then left for switching off.
const MAX_LAG: Duration = Duration::from_secs(1);

/// The conditions for a gate, apart from its guards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions<'a> {
    /// The [pause](Terms::pause) that the Node's label declares. None: the Node has not opted in.
    pub label: Option<Duration>,
    /// `Enforce` only if the stewards have said so recently.
    pub mode: Mode,
    /// Whether the kernel sends the echoes, and the gate is the first program on each interface. Otherwise, packets could
    /// pass a shut gate.
    pub has_good_hooks: bool,
    /// Whether a pod runs here that could be forced. Otherwise, the gate is a risk without gain.
    pub has_waiting_pod: bool,
    /// Whether the profile is slower than `cloud`, so that its probes are too rare for the lease.
    pub is_wan: bool,
    /// Whether the agent is about to end, or waits for [`Keeper::is_off`] before a drill, a cleanup, or a change of its
    /// key, member id, hooks or maps.
    pub is_withdrawn: bool,
    /// The host's zone.
    pub zone: &'a str,
}

/// An observer of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate<'a> {
    /// The permit in its newest probe.
    pub permit: Permit,
    /// When that probe arrived.
    pub heard_at: Instant,
    /// Its zone.
    pub zone: &'a str,
    /// Whether it belongs to the control plane.
    pub is_control_plane: bool,
}

impl Candidate<'_> {
    /// An observer of an older version sends no run id, and would let the gate shut.
    pub(super) fn can_grant(&self, boot: BootId, now: Instant) -> bool {
        self.permit.guard.run != 0
            && self.permit.boot == boot.0
            && now.since(self.heard_at) < MISSING
            && now.since(Instant(self.permit.time)) < MAX_LAG
    }
}

/// An output of the keeper. Execute each one once, in order, and before the keeper's next call.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// Call [`Gate::quit`] with this epoch.
    Quit(u32),
    /// Read the Node, and call [`Keeper::handle_node`], also after an error or a timeout.
    ReadNode,
    /// Write to the Node, and call [`Keeper::handle_written`], also after an error or a timeout.
    WriteNode {
        /// The new record.
        record: Record,
        /// The patch must name this version.
        resource_version: String,
    },
    /// Call [`Gate::set`].
    Set(Setting),
    /// Reboot without a sync. Old pods could otherwise meet a gate that somebody opens, even if none was forced yet.
    Reboot,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// No round starts before this time.
    Resting(Instant),
    Reading,
    Writing(Record),
    /// The Node has named this boot as fenced. That is final.
    Fenced,
}

/// Keeps the gate of this host and the record on its Node in line. All times are those of the gate's clock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Keeper {
    own: MemberId,
    boot: BootId,
    stage: Stage,
    /// The terms that a new epoch would get.
    wanted: Terms,
    /// The epoch that this keeper has begun, and when, as long as it is in order. It takes over none from an earlier agent.
    armed: Option<(Record, Instant)>,
    /// Whether the Node may differ from the kernel.
    is_in_doubt: bool,
    /// The pause after the last round. Zero: there was nothing to do since then.
    pause: Duration,
    /// Whether the pause before a round may still be cut short. That happens once for each arming.
    may_hurry: bool,
    commands: VecDeque<Command>,
}

impl Keeper {
    /// Creates the keeper for the member id under which the host answers probes.
    #[must_use]
    pub fn new(own: MemberId, boot: BootId, now: Instant) -> Self {
        Self {
            own,
            boot,
            stage: Stage::Resting(now + EPOCH_UNIT),
            wanted: Terms::default(),
            armed: None,
            is_in_doubt: true,
            pause: Duration::ZERO,
            may_hurry: false,
            commands: VecDeque::new(),
        }
    }

    /// Looks at the gate and its guards. Call it every [`STAMP_INTERVAL`](crate::profile::STAMP_INTERVAL).
    ///
    /// If one guard is missing or a condition fails, the epoch ends, so that guards cannot vanish one by one until the gate
    /// shuts. The keeper tries both ways at once: a release needs no API server, and a round needs no guard.
    pub fn handle_tick(
        &mut self,
        gate: &Gate,
        conditions: &Conditions,
        candidates: &[Candidate],
        now: Instant,
    ) {
        let mut present = candidates.to_vec();
        present.retain(|candidate| candidate.can_grant(self.boot, now));
        self.wanted = choose(conditions, &present, now);
        if self.armed.is_some() && !self.is_in_order(gate, &present, now) {
            (self.armed, self.is_in_doubt) = (None, true);
        }
        let epoch = gate.epoch();
        if self.armed.is_none() && epoch != OFF && !gate.quits(epoch) {
            self.commands.push_back(Command::Quit(epoch));
        }
        let has_work = self.is_in_doubt || (self.armed.is_none() && self.wanted.is_on());
        let has_lost_all_guards = gate.has_expired(now.before(MISSING).0.saturating_add(LEASE_NS));
        match self.stage {
            Stage::Resting(until) if has_work && now >= until => {
                (self.stage, self.is_in_doubt) = (Stage::Reading, false);
                self.commands.push_back(Command::ReadNode);
            }
            // No release can come, and the pause could outlast the lease.
            Stage::Resting(until) if has_work && self.may_hurry && has_lost_all_guards => {
                (self.stage, self.may_hurry) = (Stage::Resting(until.min(now + EPOCH_UNIT)), false);
            }
            Stage::Resting(until) if now >= until + MAX_LAG => self.pause = Duration::ZERO,
            // The fence alone is not enough, or a stolen token could reboot healthy hosts.
            Stage::Fenced if gate.is_shut(now.0) => self.commands.push_back(Command::Reboot),
            Stage::Resting(_) | Stage::Reading | Stage::Writing(_) | Stage::Fenced => {}
        }
    }

    /// Whether the armed epoch still runs, all its guards grant, and a new one would be no better.
    fn is_in_order(&self, gate: &Gate, present: &[Candidate], now: Instant) -> bool {
        let Some((record, armed_at)) = &self.armed else {
            return false;
        };
        let is_new = now.since(*armed_at) < MAX_LAG;
        let grants = |guard: &GuardId| {
            present.iter().any(|Candidate { permit, .. }| {
                permit.guard == *guard
                    && (is_new || (permit.epoch, permit.order) == (record.epoch, Order::Grant))
            })
        };
        let spread_of = |terms: &Terms| {
            let guards = present.iter();
            spread(guards.filter(|guard| terms.guards.contains(&guard.permit.guard)))
        };
        gate.epoch() == record.epoch
            && record.terms.guards.iter().all(grants)
            && record.terms.guards.len() == self.wanted.guards.len()
            && spread_of(&record.terms) >= spread_of(&self.wanted)
            && (record.terms.pause, record.terms.mode) == (self.wanted.pause, self.wanted.mode)
    }

    /// Handles a hint that the Node's record, fence or UID has changed. The keeper reads the Node again.
    pub const fn handle_node_change(&mut self) {
        self.is_in_doubt = true;
    }

    /// Handles the result of [`Command::ReadNode`]. None: the read has failed, or there is no Node.
    pub fn handle_node(&mut self, node: Option<&NodeState>, gate: &Gate, now: Instant) {
        if self.stage != Stage::Reading {
            return;
        }
        let Some(node) = node else {
            return self.begin_again(now);
        };
        if node.fenced == Some(self.boot) {
            (self.armed, self.stage) = (None, Stage::Fenced);
            return;
        }
        let is_on = gate.epoch() != OFF;
        if node.member != self.own || (is_on && gate.host() != self.own.0) {
            // No write can end this epoch any more. No commit rests on a gate that only counts.
            if is_on && !gate.drops() {
                self.commands.push_back(Command::Set(Setting::default()));
            } else if gate.is_shut(now.0) {
                self.commands.push_back(Command::Reboot);
            }
            self.armed = None;
            return self.begin_again(now);
        }
        let is_in_line = match &self.armed {
            Some((record, _)) => node.armed(self.boot) == Some(record),
            None => node.armed(self.boot).is_none() && !is_on && !self.wanted.is_on(),
        };
        if is_in_line {
            return self.rest(now);
        }
        let record = Record {
            boot: self.boot,
            epoch: epoch_at(now),
            terms: self.wanted.clone(),
        };
        (self.armed, self.stage) = (None, Stage::Writing(record.clone()));
        self.commands.push_back(Command::WriteNode {
            record,
            resource_version: node.resource_version.clone(),
        });
    }

    /// Handles the result of the [`Command::WriteNode`] with this epoch. A late result of an earlier round is ignored,
    /// because it would set the kernel back.
    pub fn handle_written(&mut self, epoch: u32, has_succeeded: bool, now: Instant) {
        let record = match &self.stage {
            Stage::Writing(record) if record.epoch == epoch => record.clone(),
            _ => return,
        };
        if !has_succeeded {
            return self.begin_again(now);
        }
        // The guards may have left during the write. Off is then safe too, because nobody can vote for an epoch that no
        // echo has shown.
        let is_wanted = record.terms == self.wanted;
        let arms = is_wanted && record.terms.is_on();
        self.commands.push_back(Command::Set(Setting {
            host: self.own.0,
            boot: self.boot.0,
            epoch: if arms { epoch } else { OFF },
            guards: std::array::from_fn(|index| record.terms.guards.get(index).copied().unwrap_or_default()),
            drops: record.terms.mode == Mode::Enforce,
        }));
        (self.armed, self.may_hurry) = (arms.then_some((record, now)), arms);
        self.is_in_doubt |= !is_wanted;
        self.rest(now);
    }

    fn begin_again(&mut self, now: Instant) {
        self.is_in_doubt = true;
        self.rest(now);
    }

    fn rest(&mut self, now: Instant) {
        self.pause = PAUSES.after(self.pause);
        self.stage = Stage::Resting(now + self.pause);
    }

    /// Whether the gate is off, and stays off under the conditions of the last tick. Only then may it be removed, because
    /// the guards of a gate that is on could still vote.
    #[must_use]
    pub fn is_off(&self, gate: &Gate) -> bool {
        gate.epoch() == OFF && !self.wanted.is_on()
    }

    /// Whether the conditions of the last tick allow a gate, and there are guards for it.
    #[must_use]
    pub const fn wants_to_be_on(&self) -> bool {
        self.wanted.is_on()
    }

    /// Whether no round runs or is needed to bring Node and kernel in line.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        !self.is_in_doubt && matches!(self.stage, Stage::Resting(_))
    }

    /// Returns the next command.
    pub fn poll_command(&mut self) -> Option<Command> {
        self.commands.pop_front()
    }
}

/// The epoch of a write at `now`. The last one is reached after 13 years.
#[must_use]
pub fn epoch_at(now: Instant) -> u32 {
    u32::try_from(now.0 / nanos(EPOCH_UNIT)).unwrap_or(u32::MAX)
}

/// The properties that keep guards from failing all at once, and together with the API server. More is better, and zones count most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Spread {
    spans_two_zones: bool,
    has_worker: bool,
}

fn spread<'a>(mut guards: impl Iterator<Item = &'a Candidate<'a>> + Clone) -> Spread {
    let zone = guards.clone().next().map(|first| first.zone);
    Spread {
        spans_two_zones: guards.clone().any(|guard| Some(guard.zone) != zone),
        has_worker: guards.any(|guard| !guard.is_control_plane),
    }
}

/// The terms for a new epoch.
///
/// A host that loses all guards together with the API server is shut. So the guards span two zones, or else lie in the
/// host's own, and one is outside the control plane if possible. Apart from that, they come from different zones and not from
/// the host's own, because a guard that dies with the host prevents the proof.
fn choose(conditions: &Conditions, present: &[Candidate], now: Instant) -> Terms {
    let may_arm = conditions.has_good_hooks
        && conditions.has_waiting_pod
        && !conditions.is_wan
        && !conditions.is_withdrawn
        && epoch_at(now) < u32::MAX;
    let Some(pause) = conditions.label.filter(|_| may_arm) else {
        return Terms::default();
    };
    let mut chosen: Vec<&Candidate> = Vec::new();
    for _ in 0..MAX_GUARDS {
        let is_free = |next: &&Candidate| {
            let member = next.permit.guard.member;
            chosen.iter().all(|guard| guard.permit.guard.member != member)
        };
        let next = present.iter().filter(is_free).min_by_key(|next| {
            let in_zone = chosen.iter().filter(|guard| guard.zone == next.zone).count();
            let spread = Reverse(spread(chosen.iter().copied().chain([*next])));
            (spread, next.zone == conditions.zone, in_zone, next.permit.guard)
        });
        chosen.extend(next);
    }
    if chosen.iter().all(|guard| guard.zone != conditions.zone)
        && !spread(chosen.iter().copied()).spans_two_zones
    {
        return Terms::default();
    }
    let guards = chosen.iter().map(|guard| guard.permit.guard).collect();
    Some(Terms {
        guards,
        pause,
        mode: conditions.mode,
    })
    .filter(Terms::is_on)
    .unwrap_or_default()
}
