//! The kernel's rules for the gate, which drops a host's traffic while no guard renews its lease.
//!
//! `detector_core::gate` explains the protocol. Its packets are the usual probes and echoes:
//!
//! | Bytes | Probe | Echo |
//! |---|---|---|
//! | 56 to 63 | [`Permit::time`] | the subject's time |
//! | 64 to 71 | [`GuardId::run`] | the subject's boot id |
//! | 72 to 75 | [`Order`] | age of the agent's stamp |
//! | 76 to 79 | [`Permit::epoch`] | [`Echo::epoch`] |
//!
//! An observer that is no guard sends zeros, and so does a host without a gate.
//!
//! All times are nanoseconds of the host's CLOCK_BOOTTIME, because a lease must also run out during a suspend.

use crate::packet::{Be64, Packet, health, kind};
use crate::word::Word;

/// How long one grant keeps the gate open, counted from the echo that it names.
pub const LEASE_NS: u64 = 2_000_000_000;

/// Maximum number of guards of one host.
pub const MAX_GUARDS: usize = 3;

/// The layout of the gate's maps. Agents that know only [`crate::state::LAYOUT`] remove all pins of another layout, and so
/// leave no gate behind that nobody looks after.
pub const GATE_LAYOUT: u32 = 2;

/// The epoch of a gate that is off.
pub const OFF: u32 = 0;

/// One run of a guard's process. A restarted guard is another guard, because it has forgotten its vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GuardId {
    /// Its member id. The tag of a probe proves it, so no member can speak for another one's run.
    pub member: u64,
    /// A random number, never 0, that is new at each start of the process.
    pub run: u64,
}

/// A guard's order to the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum Order {
    /// Nothing, or an order of a later version.
    None = 0,
    /// Stay open for one lease.
    Grant = 1,
    /// Switch off.
    Release = 2,
}

/// A guard's part of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Permit {
    /// The sender.
    pub guard: GuardId,
    /// Member id of the host.
    pub host: u64,
    /// The boot that the order is for.
    pub boot: u64,
    /// The epoch that the order is for.
    pub epoch: u32,
    /// The host's time in the newest echo that the guard has taken.
    pub time: u64,
    /// The order.
    pub order: Order,
}

impl Permit {
    /// Reads a probe.
    #[inline(always)]
    #[must_use]
    pub fn of(probe: &Packet) -> Self {
        Self {
            guard: GuardId {
                member: probe.observer.get(),
                run: probe.boot.get(),
            },
            host: probe.subject.get(),
            boot: probe.heard_boot.get(),
            epoch: probe.age.get() as u32,
            time: probe.subject_time.get(),
            order: match probe.age.get() >> 32 {
                1 => Order::Grant,
                2 => Order::Release,
                _ => Order::None,
            },
        }
    }

    /// Writes all fields into a probe. The caller seals it afterwards.
    pub fn write(&self, probe: &mut Packet) {
        probe.observer = Be64::new(self.guard.member);
        probe.boot = Be64::new(self.guard.run);
        probe.subject = Be64::new(self.host);
        probe.heard_boot = Be64::new(self.boot);
        probe.subject_time = Be64::new(self.time);
        probe.age = Be64::new((self.order as u64) << 32 | u64::from(self.epoch));
    }
}

/// The fields of an echo that a guard needs. All fields must come from the same packet: with the epoch of one boot and the id
/// of the next, a guard would vote for an epoch that the kernel has yet to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Echo {
    /// Member id of the host.
    pub host: u64,
    /// Its boot.
    pub boot: u64,
    /// The epoch of its gate, or [`OFF`].
    pub epoch: u32,
    /// Its time when it answered.
    pub time: u64,
    /// Its health word.
    pub health: u32,
    /// Age of its agent's stamp.
    pub agent_age_ms: u32,
}

impl Echo {
    /// Reads an echo.
    #[inline(always)]
    #[must_use]
    pub fn of(echo: &Packet) -> Self {
        Self {
            host: echo.subject.get(),
            boot: echo.boot.get(),
            epoch: echo.age.get() as u32,
            time: echo.subject_time.get(),
            health: echo.health(),
            agent_age_ms: echo.agent_age_ms(),
        }
    }
}

/// The values that the agent stores in the kernel after it has written to its Node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Setting {
    /// Member id of the host, which stands for the UID of that Node.
    pub host: u64,
    /// The host's boot.
    pub boot: u64,
    /// The new epoch, or [`OFF`].
    pub epoch: u32,
    /// The guards. Unused places are zero.
    pub guards: [GuardId; MAX_GUARDS],
    /// Whether packets are dropped after the lease. Otherwise, they are only counted.
    pub drops: bool,
}

/// The gate of this host. All zeros mean off.
///
/// The agent must write it through mapped memory, word by word. A map update would copy the whole record, and so
/// undo a release that arrives meanwhile.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct Gate {
    epoch: Word,
    deadline: Word,
    drops: Word,
    /// The epoch that the agent wants to end. A new epoch differs from it, so it never inherits the request.
    quit: Word,
    host: Word,
    boot: Word,
    members: [Word; MAX_GUARDS],
    runs: [Word; MAX_GUARDS],
}

impl Gate {
    /// Number of words in a record.
    pub const WORDS: usize = 6 + 2 * MAX_GUARDS;

    /// Whether packets are dropped at `now`. This is what prevents a second writer.
    #[inline(always)]
    #[must_use]
    pub fn is_shut(&self, now: u64) -> bool {
        self.has_expired(now) && self.drops()
    }

    /// Whether the gate is on, and its lease is over.
    #[inline(always)]
    #[must_use]
    pub fn has_expired(&self, now: u64) -> bool {
        self.epoch() != OFF && now >= self.deadline.get()
    }

    /// Whether this epoch drops packets after the lease, or only counts them.
    #[inline(always)]
    #[must_use]
    pub fn drops(&self) -> bool {
        self.drops.get() != 0
    }

    /// Obeys the permit of an authentic probe. Replays and any order of arrival are safe.
    ///
    /// A permit counts only if it names all of these:
    ///
    /// - **A listed run.** A voter that has restarted would grant or release again.
    /// - **This boot.** Epochs and times repeat after a reboot.
    /// - **The member id at the arming.** If the Node is created anew, the host gets another id, under which its guards
    ///   remember no vote.
    /// - **This epoch.** An old release would end a new epoch. The compare-and-swap also covers an epoch that begins
    ///   during this call.
    ///
    /// A grant counts from its own time and not from its arrival, so a delayed probe opens nothing. No guard can have
    /// seen a time in the future.
    #[inline(always)]
    pub fn obey(&self, permit: &Permit, now: u64) {
        let is_current = permit.epoch != OFF
            && permit.epoch == self.epoch()
            && permit.boot == self.boot.get()
            && permit.host == self.host.get();
        if !is_current || !self.lists(permit.guard) {
            return;
        }
        match permit.order {
            Order::Grant if permit.time <= now => {
                // If another CPU wins, this grant is lost as if the network had dropped it.
                let deadline = self.deadline.get();
                let granted = permit.time.saturating_add(LEASE_NS);
                self.deadline.compare_and_swap(deadline, deadline.max(granted));
            }
            Order::Release => self.epoch.compare_and_swap(permit.epoch.into(), OFF.into()),
            Order::Grant | Order::None => {}
        }
    }

    #[inline(always)]
    fn lists(&self, guard: GuardId) -> bool {
        let mut listed = self.members.iter().zip(&self.runs);
        guard.run != 0 && listed.any(|(member, run)| member.get() == guard.member && run.get() == guard.run)
    }

    /// Adds the epoch and [`health::QUIT`] to an echo. The caller seals it afterwards.
    #[inline(always)]
    pub fn stamp(&self, echo: &mut Packet) {
        let epoch = self.epoch();
        let quit = if self.quits(epoch) { health::QUIT } else { 0 };
        echo.set_echo(echo.health() | quit, echo.agent_age_ms());
        echo.age = Be64::new(echo.age.get() | u64::from(epoch));
    }

    /// The current epoch, or [`OFF`].
    #[inline(always)]
    #[must_use]
    pub fn epoch(&self) -> u32 {
        self.epoch.get() as u32
    }

    /// The member id with which the gate was armed.
    #[must_use]
    pub fn host(&self) -> u64 {
        self.host.get()
    }

    /// Whether the agent has asked the guards to release this epoch.
    #[inline(always)]
    #[must_use]
    pub fn quits(&self, epoch: u32) -> bool {
        epoch != OFF && self.quit.get() == u64::from(epoch)
    }

    /// The boot in which the gate was armed.
    #[must_use]
    pub fn boot(&self) -> u64 {
        self.boot.get()
    }

    /// Asks the guards to release this epoch.
    pub fn quit(&self, epoch: u32) {
        self.quit.set(epoch.into());
    }

    /// Begins an epoch with one lease from `now`, or switches off. Never repeat the call for one setting: the guards
    /// may have voted since.
    #[cfg(not(target_arch = "bpf"))]
    pub fn set(&self, setting: &Setting, now: u64) {
        for (word, value) in self.stores(setting, now) {
            core::sync::atomic::fence(core::sync::atomic::Ordering::Release);
            word.set(value);
        }
    }

    /// The stores of [`Self::set`] in their order. The agent may stop after any of them.
    ///
    /// The epoch comes last, because guards can vote for it from its first echo. By then, no earlier guard may be
    /// listed, and the first lease must have begun.
    pub fn stores(&self, setting: &Setting, now: u64) -> impl Iterator<Item = (&Word, u64)> {
        let members = self.members.iter().zip(setting.guards.map(|guard| guard.member));
        let runs = self.runs.iter().zip(setting.guards.map(|guard| guard.run));
        members.chain(runs).chain([
            (&self.host, setting.host),
            (&self.boot, setting.boot),
            (&self.deadline, now.saturating_add(LEASE_NS)),
            (&self.drops, setting.drops.into()),
            (&self.epoch, setting.epoch.into()),
        ])
    }

    /// Switches off, unless another epoch has begun. This is safe only after a write to the Node that no commit can follow.
    pub fn end(&self, epoch: u32) {
        self.epoch.compare_and_swap(epoch.into(), OFF.into());
    }

    /// The record as stored in the map.
    #[must_use]
    pub fn to_words(&self) -> [u64; Self::WORDS] {
        let head = [
            &self.epoch,
            &self.deadline,
            &self.drops,
            &self.quit,
            &self.host,
            &self.boot,
        ];
        let mut fields = head.into_iter().chain(&self.members).chain(&self.runs);
        core::array::from_fn(|_| fields.next().map_or(0, Word::get))
    }
}

/// The times for which a gate was without a lease, as the packets that met it show them. CPUs update it without a lock, so the
/// numbers are approximate. Only zero is exact.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct Lapses {
    /// Time of the newest packet.
    until: Word,
    /// Number of lapses.
    pub times: Word,
    /// Their total length.
    pub total_ns: Word,
    /// Length of the longest one.
    pub longest_ns: Word,
    /// Packets that may not pass a shut gate.
    pub packets: Word,
}

impl Lapses {
    #[inline(always)]
    fn note(&self, deadline: u64, now: u64, is_stopped: bool) {
        let add = |word: &Word, more: u64| word.set(word.get().wrapping_add(more));
        let until = self.until.get();
        self.until.set(until.max(now));
        add(&self.times, (until < deadline).into());
        add(&self.total_ns, now.saturating_sub(until.max(deadline)));
        add(&self.packets, is_stopped.into());
        let length = now.saturating_sub(deadline);
        self.longest_ns.set(self.longest_ns.get().max(length));
    }
}

/// The only value of the map `GATE`, which the agent maps into its memory.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct GateMap {
    /// The gate.
    pub gate: Gate,
    /// Id of the agent's cgroup, whose packets pass a shut gate. 0: there is none.
    pub agent_cgroup: Word,
    /// The lapses of this boot in which nothing was dropped.
    pub observed: Lapses,
    /// Those in which the gate was shut.
    pub enforced: Lapses,
}

impl GateMap {
    /// Handles a packet that is about to leave, and returns whether to drop it. `now` is called only if the gate is on, and
    /// `may_pass` only if its lease is over.
    #[inline(always)]
    pub fn stops(&self, now: impl FnOnce() -> u64, may_pass: impl FnOnce() -> bool) -> bool {
        if self.gate.epoch() == OFF {
            return false;
        }
        let (now, deadline) = (now(), self.gate.deadline.get());
        if now < deadline {
            return false;
        }
        let (drops, is_stopped) = (self.gate.drops(), !may_pass());
        let lapses = if drops { &self.enforced } else { &self.observed };
        lapses.note(deadline, now, is_stopped);
        drops && is_stopped
    }
}

/// The newest probe and the newest echo of one peer: a value of the map `LAST`.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct LastPackets([[Word; PACKET_WORDS]; 2]);

const PACKET_WORDS: usize = size_of::<Packet>() / 8;

impl LastPackets {
    /// Number of words in a record.
    pub const WORDS: usize = 2 * PACKET_WORDS;

    /// Stores an authentic packet.
    #[inline(always)]
    pub fn keep(&self, packet: &Packet) {
        let [probe, echo] = &self.0;
        let place = if packet.kind() == kind::PROBE { probe } else { echo };
        let words: &[u64; PACKET_WORDS] = zerocopy::transmute_ref!(packet);
        for (word, value) in place.iter().zip(words) {
            word.set(*value);
        }
    }

    /// The probe and the echo. Each may mix the words of two packets, which its tag shows.
    #[must_use]
    pub fn packets(&self) -> [Packet; 2] {
        let read = |words: &[Word; PACKET_WORDS]| zerocopy::transmute!(words.each_ref().map(Word::get));
        self.0.each_ref().map(read)
    }
}

/// Maximum number of the host's addresses in the map `OWN`.
pub const MAX_OWN_ADDRESSES: u32 = 1_024;

/// The host's own TCP passes a shut gate on these ports, at either end: BGP, etcd's clients and peers, and the API server.
pub const CONTROL_PORTS: [u16; 4] = [179, 2379, 2380, 6443];

const _: () = assert!(size_of::<Gate>() == Gate::WORDS * 8);
const _: () = assert!(size_of::<LastPackets>() == LastPackets::WORDS * 8);

#[cfg(test)]
mod tests;
