//! Records of host events. Kernel programs send them through a ring buffer at the moment of the event. All
//! records have the same size.

use zerocopy::{FromBytes, Immutable, IntoBytes};

/// Process name as the kernel stores it: the first 15 bytes, followed by zeros.
pub type ProcessName = [u8; 16];

/// Maximum number of process names whose exit is reported.
pub const MAX_WATCHED: u32 = 17;

/// The kind of event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum SignalKind {
    /// An interface in any network namespace got or lost its carrier.
    Carrier = 1,
    /// The kernel starts to restart. This covers a normal reboot, a forced reboot and kexec.
    Restart = 2,
    /// The kernel starts to halt or to power off the host.
    PowerOff = 3,
    /// A watched process ends. Each of its threads may send this record.
    Exit = 4,
    /// The kernel had no resources for a new process or thread.
    ForkFailed = 5,
    /// A task hangs in the kernel for longer than the kernel's own limit.
    Hung = 6,
}

impl SignalKind {
    /// Returns the kind with this number, see [`SignalRecord::kind`].
    #[must_use]
    pub const fn from_number(number: u32) -> Option<Self> {
        match number {
            1 => Some(Self::Carrier),
            2 => Some(Self::Restart),
            3 => Some(Self::PowerOff),
            4 => Some(Self::Exit),
            5 => Some(Self::ForkFailed),
            6 => Some(Self::Hung),
            _ => None,
        }
    }
}

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct SignalRecord {
    /// For [`SignalKind::Exit`]: the exit status in the format of wait(2). For [`SignalKind::ForkFailed`]:
    /// the error number in the lower half. The upper half then holds the number of failures since the last
    /// record.
    pub value: u64,
    /// ID of the process's cgroup (version 2). It is the inode of the cgroup's directory.
    pub cgroup: u64,
    /// The number of a [`SignalKind`].
    pub kind: u32,
    /// ID of the process that was running at that moment. 0 means that the kernel was idle.
    pub pid: u32,
    /// Name of that process.
    pub name: ProcessName,
}

#[cfg(test)]
mod tests {
    use super::SignalKind;

    #[test]
    fn each_kind_is_found_by_its_number() {
        for kind in [
            SignalKind::Carrier,
            SignalKind::Restart,
            SignalKind::PowerOff,
            SignalKind::Exit,
            SignalKind::ForkFailed,
            SignalKind::Hung,
        ] {
            assert_eq!(SignalKind::from_number(kind as u32), Some(kind));
        }
        assert_eq!(SignalKind::from_number(0), None);
    }
}
