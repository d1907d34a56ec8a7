//! The state of one host's gate, for operators. No decision depends on it.

use detector_common::gate::Lapses;
use serde::{Deserialize, Serialize};

/// The state of a gate, and its lapses since the host's boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateStatus {
    /// Its state.
    pub state: GateState,
    /// Why it is off, or about to be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// The times for which it would have been shut, in mode `observe`.
    #[serde(default, skip_serializing_if = "LapseStatus::is_empty")]
    pub observed: LapseStatus,
    /// The times for which it was shut.
    #[serde(default, skip_serializing_if = "LapseStatus::is_empty")]
    pub enforced: LapseStatus,
}

impl GateStatus {
    /// Whether the gate has had a lapse, or has an obstacle that somebody should remove.
    #[must_use]
    pub fn is_notable(self) -> bool {
        self.obstacle.is_some_and(|obstacle| !obstacle.is_usual())
            || !self.observed.is_empty()
            || !self.enforced.is_empty()
    }
}

/// The states of a gate. The discriminant is its byte in a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum GateState {
    /// It counts the packets that it would drop.
    Observing = 1,
    /// It drops packets as soon as its lease is over.
    Armed = 2,
    /// It drops packets now.
    Shut = 3,
    /// All packets pass, and there can be no proof.
    #[default]
    #[serde(other)]
    Off = 0,
}

impl GateState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Off, Self::Observing, Self::Armed, Self::Shut];

    /// The word for people and in JSON.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Observing => "observing",
            Self::Armed => "armed",
            Self::Shut => "shut",
        }
    }
}

/// A sum of the times for which a gate had no lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LapseStatus {
    /// Their number.
    pub times: u64,
    /// Their total length.
    pub total_ms: u64,
    /// Length of the longest one.
    pub longest_ms: u64,
    /// Packets that were dropped, or would have been.
    pub packets: u64,
}

impl LapseStatus {
    pub(super) fn of(lapses: &Lapses) -> Self {
        Self {
            times: lapses.times.get(),
            total_ms: lapses.total_ns.get() / 1_000_000,
            longest_ms: lapses.longest_ns.get() / 1_000_000,
            packets: lapses.packets.get(),
        }
    }

    /// Whether the gate always had a lease.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Why the gate of a Node with the label is off. The discriminant is its byte in a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
#[expect(missing_docs, reason = "`Obstacle::describe` explains each")]
pub enum Obstacle {
    InvalidLabel = 1,
    Hypervisor = 2,
    WanProfile = 3,
    NoTcx = 4,
    SocketEcho = 5,
    Tunnel = 6,
    Hooks = 7,
    SharedCgroup = 8,
    StorageAdapter = 9,
    Rdma = 10,
    SrIov = 11,
    NoWaitingPod = 12,
    FewGuards = 13,
    Withdrawn = 14,
    NodeUnwritten = 15,
    Fenced = 16,
    NoAnswer = 17,
    PortRange = 18,
    NoReboot = 19,
    OneZone = 20,
    Container = 21,
    PrivatePins = 22,
    #[serde(other)]
    Unknown = u8::MAX,
}

impl Obstacle {
    /// All that this version knows.
    pub const KNOWN: [Self; 22] = [
        Self::InvalidLabel,
        Self::Hypervisor,
        Self::WanProfile,
        Self::NoTcx,
        Self::SocketEcho,
        Self::Tunnel,
        Self::Hooks,
        Self::SharedCgroup,
        Self::StorageAdapter,
        Self::Rdma,
        Self::SrIov,
        Self::NoWaitingPod,
        Self::FewGuards,
        Self::Withdrawn,
        Self::NodeUnwritten,
        Self::Fenced,
        Self::NoAnswer,
        Self::PortRange,
        Self::NoReboot,
        Self::OneZone,
        Self::Container,
        Self::PrivatePins,
    ];

    /// Whether a healthy host with good settings can have it.
    #[must_use]
    pub const fn is_usual(self) -> bool {
        matches!(self, Self::NoWaitingPod | Self::Withdrawn)
    }

    /// The reason, which follows "because", and the fix.
    #[must_use]
    pub const fn describe(self) -> (&'static str, &'static str) {
        const OTHER_PROOF: &str = "remove the label, and use the proof Storage or Off";
        match self {
            Self::InvalidLabel => (
                "the label has an invalid value",
                "set it to `on`, or to the longest pause by a hypervisor, such as `30s` (at most `300s`)",
            ),
            Self::Hypervisor => (
                "the host may be a virtual machine, whose clock stops in a pause",
                "set the label to the longest pause, such as `30s`, or to `0s` on a physical machine",
            ),
            Self::WanProfile => (
                "the profile sends too few probes for a lease of 2 s",
                "use a window of at most 500 ms",
            ),
            Self::NoTcx => ("the kernel has no tcx", "use Linux 6.6 or later"),
            Self::SocketEcho => (
                "the agent's socket answers the probes, and not the kernel",
                "`detector status` on the host says why, in echo_reason",
            ),
            Self::Tunnel => (
                "the mesh runs through a tunnel, whose packets a shut gate would drop",
                OTHER_PROOF,
            ),
            Self::Hooks => (
                "its program is not the first one on each interface",
                "the agent's log names the interface and the cause",
            ),
            Self::SharedCgroup => (
                "the agent has no cgroup of version 2 to itself, so its packets cannot be told from others",
                "boot the host with cgroup v2, and run the agent in a pod or a service of its own",
            ),
            Self::StorageAdapter => (
                "Fibre Channel or an iSCSI adapter is in use, which bypasses the gate",
                OTHER_PROOF,
            ),
            Self::Rdma => (
                "storage is in use that runs over RDMA or can choose to, which bypasses the gate",
                OTHER_PROOF,
            ),
            Self::SrIov => (
                "a network card has virtual functions, which bypass the gate",
                OTHER_PROOF,
            ),
            Self::PortRange => (
                "a storage connection could get a source port that passes a shut gate",
                "add 2379,2380,6443 to net.ipv4.ip_local_reserved_ports, or start ip_local_port_range above them",
            ),
            Self::NoReboot => (
                "the agent could not reboot a fenced host",
                "add SYS_BOOT to the chart's agent.capabilities",
            ),
            Self::Container => (
                "the node is a container, whose other links would bypass the gate, or the agent lacks hostPID",
                OTHER_PROOF,
            ),
            Self::PrivatePins => (
                "the host has not mounted the agent's BPF file system, so the gate would end with the agent",
                "mount it on the host at /sys/fs/bpf, and leave the option `bpffs` at its default",
            ),
            Self::OneZone => (
                "all observers that can guard it are in one other zone, whose loss would shut it",
                "run a second node in its zone, or one in a third zone",
            ),
            Self::NoWaitingPod => (
                "no pod runs there that it could move, or one blocks the proof",
                "`kubectl detector plan NODE` names each pod that blocks the proof; without one, no fix is needed",
            ),
            Self::FewGuards => (
                "fewer than two observers can guard it: they are down",
                "run agents on at least three nodes",
            ),
            Self::Withdrawn => ("the agent is about to end, or to be silent", "none is needed"),
            Self::NodeUnwritten => (
                "the agent has yet to write its record to the Node",
                "if this lasts, the agent's log has the API server's answer; the admission policies must be of this version",
            ),
            Self::Fenced => ("this boot is fenced", "reset the host"),
            Self::NoAnswer => (
                "the agent says nothing of a gate: it is down",
                "see why its pod does not run",
            ),
            Self::Unknown => (
                "of a reason that this version does not know",
                "use the agents' version of this program",
            ),
        }
    }
}
