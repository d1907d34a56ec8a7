//! The table of all problems that a host can have. A new problem needs one row, and code in this directory that
//! finds it.
//!
//! The rule of a problem says where it is reported, after what time, and how often it must happen first.

use std::time::Duration;

use detector_common::packet::health;
use serde::Serialize;

/// A problem that the agent found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostProblem {
    /// Kind of the problem.
    pub problem: Problem,
    /// The interface, process or pod with the problem. Each has its own times.
    pub about: String,
    /// Description for people.
    pub note: String,
}

/// A part of the host with a condition of its own, which is True while the part works. The names are those of
/// the EKS node monitoring agent, as other controllers know them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum HostPart {
    /// `KernelReady`.
    #[serde(rename = "KernelReady")]
    Kernel,
    /// `NetworkingReady`.
    #[serde(rename = "NetworkingReady")]
    Networking,
    /// `StorageReady`.
    #[serde(rename = "StorageReady")]
    Storage,
    /// `ContainerRuntimeReady`.
    #[serde(rename = "ContainerRuntimeReady")]
    ContainerRuntime,
}

impl HostPart {
    /// All parts, in the order of their conditions.
    pub const ALL: [Self; 4] = [
        Self::Kernel,
        Self::Networking,
        Self::Storage,
        Self::ContainerRuntime,
    ];

    /// The bits of all parts.
    pub const BITS: u32 =
        health::KERNEL_FAULT | health::NETWORK_FAULT | health::STORAGE_FAULT | health::RUNTIME_DOWN;

    /// The condition's type, without a prefix.
    #[must_use]
    pub const fn condition(self) -> &'static str {
        match self {
            Self::Kernel => "KernelReady",
            Self::Networking => "NetworkingReady",
            Self::Storage => "StorageReady",
            Self::ContainerRuntime => "ContainerRuntimeReady",
        }
    }

    /// The bit of [`health`] that reports a problem of this part to the mesh.
    #[must_use]
    pub const fn bit(self) -> u32 {
        match self {
            Self::Kernel => health::KERNEL_FAULT,
            Self::Networking => health::NETWORK_FAULT,
            Self::Storage => health::STORAGE_FAULT,
            Self::ContainerRuntime => health::RUNTIME_DOWN,
        }
    }

    /// The bit that says that such a problem has outlasted its wait. 0: the mesh learns of none earlier.
    #[must_use]
    pub const fn lasting_bit(self) -> u32 {
        match self {
            Self::Kernel | Self::Storage => 0,
            Self::Networking => health::NETWORK_LASTS,
            Self::ContainerRuntime => health::RUNTIME_LASTS,
        }
    }
}

/// Where a problem is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Nowhere.
    Ignore,
    /// In an Event about the Node. The host still does its work.
    Event,
    /// In an Event, in the condition of its part, and to the mesh.
    Condition,
}

/// When and where a problem is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Where the problem is reported.
    pub severity: Severity,
    /// Time that the problem must last before it is reported.
    pub lasts: Duration,
    /// Time that the problem must be over before the report ends. A series of events is over if there was no
    /// event for this time.
    pub calms: Duration,
    /// Number of events before the problem is reported. Each must happen before the last one is over. A
    /// problem that lasts needs only one.
    pub times: u32,
}

/// Rule for a problem that changes the condition of its part. It is reported after `lasts` seconds, and its
/// report ends after `calms` seconds.
const fn condition(lasts: u64, calms: u64) -> Rule {
    rule(Severity::Condition, lasts, calms)
}

/// Rule for a problem with an Event only. The host still does its work.
const fn event(lasts: u64, calms: u64) -> Rule {
    rule(Severity::Event, lasts, calms)
}

const fn rule(severity: Severity, lasts: u64, calms: u64) -> Rule {
    Rule {
        severity,
        lasts: Duration::from_secs(lasts),
        calms: Duration::from_secs(calms),
        times: 1,
    }
}

/// Defines [`Problem`] from a table. A row has the name of the problem, its reason in conditions and Events,
/// the part of the host, and the rule.
macro_rules! problems {
    ($($(#[doc = $text:literal])+ $name:ident: $reason:literal, $part:ident, $rule:expr;)+) => {
        /// A problem that a host can have. If a part has several, the first in this order gives the reason of its
        /// condition.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        pub enum Problem {
            $($(#[doc = $text])+ $name,)+
            /// A [rule of the user](super::user_rules) has matched a message of the kernel.
            OfUser {
                /// The reason in the rule.
                reason: &'static str,
                /// The part whose condition becomes False. None: there is only an Event.
                condition: Option<HostPart>,
            },
        }

        impl Problem {
            const ALL: &[Self] = &[$(Self::$name),+];

            /// The reason in conditions and Events.
            #[must_use]
            pub const fn reason(self) -> &'static str {
                match self {
                    $(Self::$name => $reason,)+
                    Self::OfUser { reason, .. } => reason,
                }
            }

            /// The part that has this problem.
            #[must_use]
            pub const fn part(self) -> HostPart {
                match self {
                    $(Self::$name => HostPart::$part,)+
                    Self::OfUser { condition: Some(part), .. } => part,
                    Self::OfUser { condition: None, .. } => HostPart::Kernel,
                }
            }

            /// The default rule of this problem.
            #[must_use]
            pub const fn rule(self) -> Rule {
                match self {
                    $(Self::$name => $rule,)+
                    // No message says when such a problem is over.
                    Self::OfUser { condition: Some(_), .. } => condition(0, 3_600),
                    Self::OfUser { condition: None, .. } => event(0, 60),
                }
            }
        }
    };
}

problems! {
    /// The host has no room for another process.
    // One failure is enough, as a check then found the host full. A full host has many failures a second.
    ForkFailedOutOfPids: "ForkFailedOutOfPIDs", Kernel, condition(0, 60);

    /// The interface `lo` is down or missing.
    // There is no reason to set `lo` down for a short time.
    MissingLoopbackInterface: "MissingLoopbackInterface", Networking, condition(1, 5);

    /// The interface with the Node's address or the default route is missing.
    // Network managers need some seconds to load a new configuration. This also holds for the next two problems.
    InterfaceMissing: "InterfaceMissing", Networking, condition(5, 5);

    /// This interface is turned off.
    InterfaceNotUp: "InterfaceNotUp", Networking, condition(5, 5);

    /// This interface has no carrier.
    InterfaceNotRunning: "InterfaceNotRunning", Networking, condition(5, 5);

    /// No interface has the Node's address any more.
    NodeAddressMissing: "NodeAddressMissing", Networking, condition(10, 5);

    /// A file system that the node needs became read-only after errors, or was shut down.
    // The file system does not recover by itself.
    FilesystemReadOnly: "FilesystemReadOnly", Storage, condition(0, 5);

    /// A disk that the node needs has requests in flight, and completes none.
    // It is found after 2 s. The kernel's drivers give up on a request after 30 s, and reset the device.
    DiskHung: "DiskHung", Storage, condition(28, 5);

    /// The container runtime does not run any more.
    // systemd restarts the runtime after 5 s.
    ContainerRuntimeNotRunning: "ContainerRuntimeNotRunning", ContainerRuntime, condition(15, 5);

    /// No container can start, as the container runtime or all pods together have reached a limit of processes.
    // The kubelet tries to start a new pod again within 15 s, so this stays reported while all tries fail.
    ContainersOutOfPids: "ContainersOutOfPIDs", ContainerRuntime, condition(0, 60);

    /// Pods should be gone, but still exist.
    // Stewards report this every minute, and one report may be lost.
    PodStuckTerminating: "PodStuckTerminating", ContainerRuntime, condition(0, 180);

    /// The agent of the pods' network does not run any more.
    // During an upgrade, the new pod may have to pull its image.
    NetworkAgentNotRunning: "NetworkAgentNotRunning", Networking, condition(120, 5);

    /// No packets reach the pods.
    // The network agent may be restarting.
    PodsUnreachable: "PodsUnreachable", Networking, condition(30, 5);

    /// kube-proxy does not answer, so the host keeps its old routes to Services.
    // During an upgrade, a new pod replaces the old one.
    KubeProxyNotHealthy: "KubeProxyNotHealthy", Networking, condition(60, 5);

    /// ipamd of the Amazon VPC CNI does not reach the API server.
    // On a new host, ipamd may start before kube-proxy has written the route to the API server.
    IpamdNotReady: "IPAMDNotReady", Networking, condition(30, 5);

    /// The table of tracked connections is full, so the kernel drops packets of new connections.
    // The name is that of the EKS node monitoring agent. Connections that are open still work.
    ConntrackTableFull: "ConntrackExceededKernel", Networking, event(0, 60);

    /// An address of the Node is gone, but another one of its family works.
    // A Node can list a floating address, or a secondary one that its cloud has taken back.
    SecondaryAddressMissing: "SecondaryAddressMissing", Networking, event(10, 5);

    /// A member of a bond with the Node's traffic has no carrier. The other members carry the traffic.
    BondMemberNotRunning: "BondMemberNotRunning", Networking, event(5, 60);

    /// A pod or another group of processes has reached its own limit. Nothing else is affected.
    // The host has room for other processes.
    GroupOutOfPids: "PodOutOfPIDs", Kernel, event(0, 60);

    /// A user has reached the limit of its processes.
    // The host has room for other processes.
    UserOutOfProcesses: "UserOutOfProcesses", Kernel, event(0, 60);

    /// The host had no memory left, so the kernel killed a process.
    // The host has already recovered.
    OutOfMemory: "OutOfMemory", Kernel, event(0, 60);

    /// A table of the kernel other than that of tracked connections is full: neighbours, routes, open files or memory of sockets.
    // It takes new entries again as soon as old ones expire.
    KernelTableFull: "KernelTableFull", Kernel, event(0, 60);

    /// A process hangs in the kernel.
    // The kernel searches for hung tasks every two minutes (`hung_task_timeout_secs`).
    TaskHung: "TaskHung", Kernel, event(0, 300);

    /// A disk failed to read or write, or its controller or server does not answer.
    DiskError: "DiskError", Storage, event(0, 60);

    /// A file system has errors, or has lost its server.
    FilesystemError: "FilesystemError", Storage, event(0, 60);

    /// A pod's volume, or another file system that the node does not need, became read-only or was shut down.
    VolumeReadOnly: "VolumeReadOnly", Storage, event(0, 5);

    /// The free space of an XFS of the host is so fragmented that new files may fail.
    // It is an Event in the EKS node monitoring agent, too. A single long extent still has room for many inodes.
    XfsFragmented: "XFSSmallAverageClusterSize", Storage, event(0, 5);

    /// An NFS server does not answer, so processes that use its files hang.
    NfsServerNotResponding: "NFSServerNotResponding", Storage, event(0, 60);

    /// The kernel had an oops, a BUG or a panic.
    KernelOops: "KernelOops", Kernel, event(0, 60);

    /// A CPU is stuck in the kernel: a soft or hard lockup, or an RCU stall.
    SoftLockup: "SoftLockup", Kernel, event(0, 60);

    /// The memory, a CPU or a bus has reported an error, or the power supply is too weak.
    HardwareError: "HardwareError", Kernel, event(0, 60);

    /// A GPU or another accelerator has reported an error.
    GpuError: "GPUError", Kernel, event(0, 60);

    /// A network card has stopped sending or has left its bus. Its interface may still show a carrier.
    InterfaceHung: "InterfaceHung", Networking, event(0, 60);

    /// A network card keeps losing its link.
    // Some drivers log a lost link each time that the interface is configured, so a boot alone has a few.
    LinkFlapping: "LinkFlapping", Networking, Rule { times: 5, ..event(0, 600) };

    /// The kernel cannot remove a network device that is still in use, which can keep new pods from starting.
    // This name and the next are those of node-problem-detector. The kernel repeats the message every 10 s.
    UnregisterNetDevice: "UnregisterNetDevice", Networking, event(0, 60);

    /// ext4 warns of a fault that leaves it intact, such as a failed write of data or a full index of a directory.
    Ext4Warning: "Ext4Warning", Storage, event(0, 60);

    /// A pod or another group of processes has reached its own limit of memory, so the kernel killed one of them.
    // The host has memory left. The kubelet reports such a kill only if it ends a container.
    GroupOutOfMemory: "PodOutOfMemory", Kernel, event(0, 60);
}

impl Problem {
    /// Returns the problem with this reason.
    #[must_use]
    pub fn of_reason(reason: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|problem| problem.reason() == reason)
    }

    /// Returns all reasons.
    pub fn reasons() -> impl Iterator<Item = &'static str> {
        Self::ALL.iter().map(|problem| problem.reason())
    }
}

#[cfg(test)]
mod tests {
    use super::{HostPart, Problem};

    #[test]
    fn each_part_has_a_bit_of_its_own() {
        let bits = HostPart::ALL.map(HostPart::bit);
        assert_eq!(bits.iter().sum::<u32>(), HostPart::BITS);
        assert!(bits.iter().all(|bit| bit.is_power_of_two()));
    }

    #[test]
    fn each_problem_is_found_by_its_reason() {
        for reason in Problem::reasons() {
            assert_eq!(Problem::of_reason(reason).map(Problem::reason), Some(reason));
        }
        assert_eq!(Problem::of_reason("nothing"), None);
    }
}
