//! The table of rules for the kernel's log. The agent and `detector diagnose` both use it, and users add rules of their
//! own ([`super::user_rules`]). This file does no IO.
//!
//! Only the start of a message is trusted, as later parts may contain names that processes choose.

use std::sync::{LazyLock, OnceLock};

use regex::bytes::{Regex, RegexBuilder, RegexSet, RegexSetBuilder};

use super::rules::HostProblem;
use super::rules::Problem::{
    self, ConntrackTableFull, DiskError, Ext4Warning, FilesystemError, GpuError, GroupOutOfMemory,
    HardwareError, InterfaceHung, KernelOops, KernelTableFull, LinkFlapping, NfsServerNotResponding,
    OutOfMemory, SoftLockup, TaskHung, UnregisterNetDevice,
};

/// The object of a problem that has no device, process or server.
pub(super) const HOST: &str = "host";

/// What a message shows.
#[derive(Clone, Copy)]
enum Sign {
    /// Nothing, whatever the later rules say.
    Harmless,
    /// A problem has happened.
    Event(Problem),
    /// The same, but the message usually follows another one about the same fault.
    Sequel(Problem),
    /// The state of a file system has changed.
    FileSystem(FileSystemState),
}

/// Whether a file system takes writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystemState {
    /// It became read-only after errors, or was shut down.
    Failed,
    /// Its journal, transaction or pool has given up, so it takes no more writes. No other message may follow.
    Aborted,
    /// It was mounted again.
    Mounted,
}

use FileSystemState::{Aborted, Failed, Mounted};
use Sign::{Event, FileSystem, Harmless, Sequel};

/// Each pattern must match at the start of a message. Its group, if it has one, is the object of the problem. The first
/// event that matches counts.
#[rustfmt::skip]
const RULES: &[(Sign, &str)] = &[
    // These messages start with the name of a process, which has up to 15 bytes.
    (Harmless, r".{0,15}(?:\[\d+\][: ]| \(\d+\)[: ]| invoked oom-killer|: page allocation )"),

    (Event(OutOfMemory), r"Out of memory(?: \(oom_kill_allocating_task\))?: Kill"),
    (Event(GroupOutOfMemory), r"Memory cgroup out of memory(?: \(oom_kill_allocating_task\))?: Kill"),
    // Recent kernels name the network namespace of a pod. There, a full table is a problem of the pod alone.
    (Event(ConntrackTableFull), r"(?:nf_conntrack: )*table full, dropping packet\.?$"),
    (Event(KernelTableFull), r"(?:neighbour: )?(\w+): [Nn]eighbou?r table overflow"),
    (Event(KernelTableFull), r"VFS: (file-max) limit \d+ reached"),
    (Event(KernelTableFull), r"TCP: out of memory -- consider tuning (tcp_mem)"),
    (Event(KernelTableFull), r"(TCP): too many (?:of )?orphaned sockets"),
    (Event(KernelTableFull), r"(?:IPv[46]: )?(?:Route cache is full|dst cache overflow)|nf_conntrack: expectation table full"),
    (Event(KernelTableFull), r"Set (\S+) is full, maxelem \d+ reached"),
    // The name of a kernel worker has a colon, too. Newer kernels insert what the task waits for.
    (Event(TaskHung), r"(?:INFO: )?task (.+):\d+ blocked .*for more than "),

    (Event(SoftLockup), r"(?:(?:NMI )?watchdog: )?BUG: (?:soft|workqueue) lockup"),
    (Event(SoftLockup), r"(?:(?:NMI )?watchdog: )?(?:CPU ?\d+:? )?(?:Watchdog |self-)?detected hard LOCKUP"),
    (Event(SoftLockup), r"(?:rcu: )?INFO: rcu_\w+ (?:self-)?detected (?:expedited )?stall"),
    (Sequel(SoftLockup), r"(?:rcu: )?rcu_\w+ kthread starved for "),

    (Event(KernelOops), r"BUG: |[Kk]ernel BUG at |Unable to handle kernel |Kernel panic - not syncing"),
    // After a failed assertion, ZFS lets the thread sleep for ever.
    (Event(KernelOops), r"PANIC(?: at \S+\.c:\d+|: (?:zfs|rpool|blkptr)\b)"),
    // The line with the number of the oops, such as "invalid opcode: 0000 [#1]". Some faults have no other.
    (Sequel(KernelOops), r"(?:Oops: |Internal error: )?[A-Za-z][^:\[]*: [0-9a-f]{1,16} \[#\d+\]"),

    (Event(HardwareError), r"EDAC (?:\w+ )?MC\d+: (?:\d+ )?[CU]E |CE memory read error "),
    (Event(HardwareError), r"\{\d+\}\[Hardware Error\]: Hardware error from "),
    (Event(HardwareError), r"(?:mce: )?\[Hardware Error\]: Machine check events logged"),
    (Sequel(HardwareError), r"(?:mce: |BERT: |\{\d+\})?\[Hardware Error\]: "),
    // The firmware has saved why the last boot ended. After a hard hang, there is no other trace.
    (Event(HardwareError), r"BERT: Error records from previous boot"),
    (Event(HardwareError), r"x86/amd: Previous system reset reason \S+ .*(?:sync flood|parity error|CPU shutdown|thermal .* tripped)"),
    (Event(HardwareError), r"SError Interrupt on CPU"),
    (Sequel(HardwareError), r"(?:reboot: )?HARDWARE PROTECTION "),
    (Sequel(HardwareError), r"Memory failure: 0x|MCE: Killing |mce: Uncorrected hardware memory error"),
    (Event(HardwareError), r"Uhhuh\. NMI received for unknown reason|NMI: (?:PCI system|IOCK) error"),
    (Event(HardwareError), r"thermal \w+: .*[Cc]ritical temperature reached"),
    (Event(HardwareError), r"(?:hwmon hwmon\d+: )?Under-?voltage detected!"),
    // The link itself repairs a corrected error of PCIe.
    (Event(HardwareError), r"\S+ [0-9a-f]{4}:\S+: (?:AER: )?PCIe Bus Error: severity=Uncorrect"),
    // These devices have left the bus. A slot that reports "Link Down" is no fault, as clouds detach volumes that way.
    (Event(HardwareError), r"\S+ ([0-9a-f]{4}:\S+): (?:Unable to|can't) change power state from \w+ to D0.* inaccessible"),
    (Event(HardwareError), r"\S+ ([0-9a-f]{4}:\S+): (?:DPC: containment event|not ready \d+ms after .*; giving up)"),
    (Event(HardwareError), r"\S+ ([0-9a-f]{4}:\S+): Device config space inaccessible"),
    (Sequel(HardwareError), r"\S+ ([0-9a-f]{4}:\S+): (?:AER: [Dd]evice recovery failed|HC died|xHCI host .*assume dead)"),

    (Event(InterfaceHung), r"NETDEV WATCHDOG: (\S+) \(\S*\): transmit queue \d+ timed out"),
    // A driver starts with its name, its device and the interface.
    (Event(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:NETDEV WATCHDOG: |Detected (?:Hardware|Tx) Unit Hang)"),
    (Event(InterfaceHung), r"\S+ ([0-9a-f]{4}:\S+): Detected (?:Hardware|Tx) Unit Hang"),
    (Sequel(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:(?i:tx[ _](?:timeout|hang))|Keep alive watchdog timeout)"),
    (Sequel(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:transmit timed out|Detected firmware fatal condition)"),
    (Event(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:TX stall detected|DMA bus error)"),
    (Sequel(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:rtl_\w+ == [01] \(loop: |Reset adapter|Failed to reset the dma)"),
    // An adapter on USB does not answer. Other statuses also occur when its interface is taken down.
    (Sequel(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:T[xX] status|Stop submitting intr, status) -71$"),
    (Event(InterfaceHung), r"\S+ \S*\d\S* (\S+): (?:PCIe link lost|Adapter removed)"),
    (Event(InterfaceHung), r"\S+ ([0-9a-f]{4}:\S+?):? (?:\(.*\): )?(?:PCIe link lost|Adapter removed)"),
    (Sequel(InterfaceHung), r"mlx5_core (\S+): (?:\S+ \d+\): )?(?:Fatal error \d+ detected|device's health compromised|PCI slot is unavailable)"),
    (Sequel(InterfaceHung), r"mlx4_core (\S+): device is going to be reset"),

    (Sequel(UnregisterNetDevice), r"unregister_netdevice: waiting for (\S+) to become free"),

    // The link of a virtual function goes down with each pod that has used it.
    (Harmless, r"\w+vf .* Link is Down"),
    (Event(LinkFlapping), r"\S+ \S*[^\s:] (\S+): (?:ig[bc]: \S+ )?(?:NIC (?:Copper )?)?(?i:link (?:is )?down|carrier off)"),
    (Event(LinkFlapping), r"(?:e1000e?|igb): (\S+) NIC Link is Down"),

    // A program causes these errors, and the GPU goes on working.
    (Harmless, r"NVRM: Xid \([^)]*\): (?:13|31|43|45|68)\b"),
    // The driver itself calls these not fatal, or needs no recovery any more. A switch adds two lines of details to each error.
    (Harmless, r"NVRM: Xid \([^)]*\): (?:\d+, |(?:14[4-9]|150), pid=[^,]*, name=[^,]*, ) *(?:\w+ +)?(?i:non-?fatal)\b"),
    (Harmless, r"NVRM: Xid \([^)]*\): 154, .* to 0x0 \(None\)$"),
    (Harmless, r"nvidia-nvswitch\d+: SXid \([^)]*\): \d+, (?:Non-?fatal|Severity \d|Data \{)"),
    (Event(GpuError), r"(?:NVRM: |nvidia-nvswitch\d+: S)Xid \((?:PCI:)?([0-9a-fA-F:.]+)\)"),
    (Event(GpuError), r"NVRM: GPU (?:at )?(?:PCI:)?(\S+?):? (?:.*fallen off the bus|RmInitAdapter failed)"),
    // This message has three lines, and only it ends the first one after the address.
    (Event(GpuError), r"NVRM: The NVIDIA GPU (\S+)(?:$| .*fallen off the bus)"),
    (Sequel(GpuError), r"NVRM: .*\[NV_ERR_(?:RESET_REQUIRED|GPU_IS_LOST)\]"),
    (Event(GpuError), r"(?:amdgpu|i915) (\S+): (?:amdgpu: |\[drm\] )?(?:GPU reset begin|GPU HANG|device lost from bus)"),
    (Event(GpuError), r"(?:neuron.*)?NEURON_HW_ERR="),

    (Event(NfsServerNotResponding), r"(?:nfs|lockd): server (\S+) not responding"),
    (Event(FilesystemError), r"CIFS:? VFS: (?:Server |\\\\)(\S+) has not responded in "),
    (Event(FilesystemError), r"ceph: (?:\[[^\]]*\]:? )?(mds\d+) (?:hung|caps (?:still )?stale|reconnect denied|rejected session)"),
    (Sequel(FilesystemError), r"ceph: (?:\[[^\]]*\]:? )?(mds\d+) (?:session blocklisted|closed our session)"),
    (Sequel(FilesystemError), r"libceph: (mds\d+) \S+ connect error"),
    (Event(FilesystemError), r"Lustre: \S+ Connection to (\S+) \(at \S+\) was lost"),
    (Event(FilesystemError), r"WARNING: Pool '([^']+)' has encountered an uncorrectable I/O failure"),
    (Event(FilesystemError), r"WARNING: MMP writes to pool '([^']+)' have not succeeded"),
    (FileSystem(Aborted), r"WARNING: (?:P|MMP writes to p)ool '([^']+)' .*(?:has been suspended|suspending pool)"),
    (FileSystem(Mounted), r"WARNING: Pool '([^']+)' was suspended and is being resumed"),

    (FileSystem(Failed), r"EXT[234]-fs \((\S+)\): (?:error: r|R)emounting filesystem read-only"),
    // When its disk disappears, a recent kernel shuts ext4 down and does not remount it.
    (FileSystem(Failed), r"EXT4-fs \((\S+)\): shut down requested"),
    (FileSystem(Aborted), r"(?:Aborting journal on device|JBD2: .* when updating journal superblock for) (\S+)-\d+\.?$"),
    (FileSystem(Aborted), r"EXT[34]-fs error \(device (\S+)\)(?:: ext._journal_\w+:.* Detected aborted journal| in \S+ Journal has aborted)"),
    // Newer kernels write a UUID after "re-mounted". There, a remount can succeed and leave the file system dead.
    (FileSystem(Mounted), r"EXT[234]-fs \((\S+)\): (?:re-mounted\.|mounted filesystem)"),
    (Event(FilesystemError), r"EXT[234]-fs error \(device ([^\s)]+)"),
    (Event(Ext4Warning), r"EXT4-fs warning \(device ([^\s)]+)"),
    (Event(FilesystemError), r"Remounting filesystem read-only$"),
    // The number after the device is the inode of the journal.
    (Sequel(FilesystemError), r"Aborting journal on device (\S+)-\d+\.$"),
    (FileSystem(Failed), r"XFS \((\S+)\): .*(?:Shutting down filesystem|has been shut down)"),
    (FileSystem(Failed), r"XFS \((\S+)\): (?:xfs_do_force_shutdown\(|User initiated shutdown|Please un?mount the filesystem|xfs_log_force: error -?5 )"),
    (FileSystem(Mounted), r"XFS \((\S+)\): Mounting V"),
    (Event(FilesystemError), r"XFS \((\S+)\): .*(?:[Cc]orruption (?:detected|warning)|(?i:metadata I/O error))"),
    (Event(FilesystemError), r"XFS \((\S+)\): (?:Metadata CRC error|Internal error|log I/O error)"),
    (Sequel(FilesystemError), r"XFS \((\S+)\): (?:log mount(?:/recovery)? failed|SB validate failed|Failed to recover )"),
    (Sequel(FilesystemError), r"XFS \((\S+)\): Unmount and run xfs_repair"),
    // btrfs adds its state: "sdb: state EA", or "sdb state EA" in newer kernels.
    (FileSystem(Failed), r"BTRFS info \(device ([^\s):]+).*forced readonly"),
    (FileSystem(Failed), r"BTRFS \w+ \(device ([^\s):]+)[^)]*\): emergency shutdown"),
    (FileSystem(Aborted), r"BTRFS:? (?:error|critical) \(device ([^\s):]+)(?::? state E|[^)]*\)(?: in \S+ errno=|: Transaction aborted))"),
    (FileSystem(Mounted), r"BTRFS info \(device ([^\s):]+).*\): (?:first mount of filesystem|has skinny extents|using .* checksum algorithm)"),
    (Event(FilesystemError), r"BTRFS(?::? error| critical) \(device ([^\s):]+)"),
    (FileSystem(Failed), r"F2FS-fs \((\S+)\): (?:Remounting filesystem read-only|Stopped filesystem due to )"),
    (FileSystem(Mounted), r"F2FS-fs \((\S+)\): Mounted with checkpoint"),

    // A healthy disk may refuse these requests. The kernel then writes the zeroes itself, or the old data stays in unused
    // blocks.
    (Harmless, r".* error, dev .*:\((?:WRITE_ZEROES|WRITE_SAME|DISCARD|SECURE_ERASE)\)"),
    // An empty floppy or CD drive reports an error at each access, and so does the protected partition of an eMMC.
    (Harmless, r".* error(?:,| on) dev(?:ice)? (?:(?:fd|sr)\d|mmcblk\d+rpmb)"),
    // While a loop device is attached or detached, as for a snap, a flush without data or the first read-ahead can fail.
    (Harmless, r".* error, dev loop\d+, sector 0 op (?:0x[12]:\S+ flags \S+ phys_seg 0|0x0:\(READ\) flags 0x80700)\b"),
    (Event(DiskError), r"(?:\w+: )?[A-Za-z/ ]+ error, dev (\S+), sector "),
    (Event(DiskError), r"Buffer I/O error on dev(?:ice)? (\S+), logical block "),
    (Event(DiskError), r"nvme (nvme\d+): (?:I/O .*QID \d+ timeout, (?:abort|reset|disable)|controller is down)"),
    (Sequel(DiskError), r"nvme (nvme\d+): (?:Device not ready; abort|Removing after probe failure|Disabling device after)"),
    (Event(DiskError), r"sd (\S+): (?:\[\w+\] )?(?:rejecting I/O to (?:offline|dead) device|Device offlined)"),
    (Event(DiskError), r"(ata\d+)(?:\.\d+)?: failed command: (?:READ|WRITE|FLUSH)"),
    (Event(DiskError), r"md/(?:raid\d*|linear):?\w+: Disk failure on ([^\s,]+)"),
    (Event(DiskError), r"md/raid:(\w+): Cannot continue operation"),
    // A full thin pool blocks the writes to all its volumes.
    (Event(DiskError), r"device-mapper: thin: (\d+:\d+): switching pool to (?:out-of-data-space|read-only|fail)"),
    (Event(DiskError), r"zio pool=\S+ vdev=(\S+) error=(?:5|6|52) "),

    // A command or a controller hangs.
    (Event(DiskError), r"sd (\S+): (?:\[\w+\] )?(?:tag#\d+ )?(?:timing out command|attempting task abort|task abort on host)"),
    (Sequel(DiskError), r"(ata\d+)(?:\.\d+)?: (?:(?:COMRESET|SRST) failed|reset failed, giving up)"),
    (Sequel(DiskError), r"megaraid_sas (\S+): (?:resetting fusion adapter|(?:Found )?FW in FAULT state|Reset failed|\[ *\d+\]waiting for \d+ commands)"),
    (Sequel(DiskError), r"(megasas|megaraid_sas): (?:resetting fusion adapter|(?:Found )?FW in FAULT state|Reset failed)"),
    (Sequel(DiskError), r"(mpt[23]sas\w*): (?:fault_state\(|SAS host is non-operational)"),
    (Sequel(DiskError), r"(?:hpsa|smartpqi) (\S+): (?:Controller lockup detected|controller (?:is )?offline|no heartbeat detected|(?:scsi \S+ )?resetting (?:logical|physical|scsi))"),
    (Sequel(DiskError), r"(aacraid)(?: \S+)?: Host (?:adapter|bus) (?:abort|reset) request"),
    (Sequel(DiskError), r"megaraid_sas (\S+): (?:\d+ \(\S+/(?:FATAL|DEAD)\) - |pending commands remain|Reset not supported)"),
    (Sequel(DiskError), r"(mpt[23]sas\w*): attempting host reset"),
    (Sequel(DiskError), r"(mpi3mr\d+): (?:fault code\(|controller is unrecoverable)"),
    (Sequel(DiskError), r"(arcmsr\d+): (?:abort device command|executing hw bus reset)"),
    (Event(DiskError), r"sd (\S+): (?:\[\w+\] )?(?:tag#\d+ uas_eh_abort_handler|WARNING: \S+ Command \S+ timed out)"),
    (Event(DiskError), r"(mmc\d+): Timeout waiting for hardware (?:cmd )?interrupt"),

    // The server of a disk does not answer.
    (Event(DiskError), r" ?(connection\d+:\d+): ping timeout of "),
    // Error 1020 is a connection that the target has closed, as some do at each detach.
    (Sequel(DiskError), r" ?(connection\d+:\d+): detected conn error \(10(?:11|21|22)\)"),
    (Event(DiskError), r" ?(session\d+): session recovery timed out"),
    (Event(DiskError), r" ?(rport-\S+): blocked FC remote port time out"),
    (Sequel(DiskError), r"nvme (nvme\d+): (?:starting error recovery|Failed reconnect attempt|queue \d+: timeout |failed nvme_keep_alive)"),
    (Event(DiskError), r"block (nvme\w+): no (?:usable|available) path"),
    (Sequel(DiskError), r"nvme (nvme\d+): (?:I/O .*QID \d+ timeout$|Removing controller\.)"),
    (Event(DiskError), r"device-mapper: multipath: (?:(\d+:\d+): )?Failing path "),
    (Event(DiskError), r"block (nbd\d+): (?:Connection timed out|Possible stuck request|Dead connection)"),
    // A storage daemon that goes down, or closes a socket, is routine: others take over.
    (Event(DiskError), r"libceph: (mon\d+) \S+ session lost"),
    (Sequel(DiskError), r"libceph: ((?:mon|osd)\d+) \S+ connect error"),
    (Event(DiskError), r"rbd: (rbd\d+): (?:encountered watch error|.*result -\d)"),
    (Event(DiskError), r"drbd \S+ (drbd\d+): (?:Local IO failed|.*quorum\( yes -> no \))"),
];

/// The ways in which a message names a disk, also one that has no rule. The first pattern that matches counts.
#[rustfmt::skip]
const DISKS: &[&str] = &[
    r"(?:\w+-fs|XFS|BTRFS|bcachefs|erofs):?(?: \w+)? \((?:device )?([^\s):]+)",
    r"[\w:/ ]+ error(?:,| on) dev(?:ice)? ([^\s,]+),",
    r"lost page write due to I/O error on (\S+)",
    r"(?:Aborting journal on device |JBD2: .* (?:for|on) |(?:INFO: )?task jbd2/)(\S+)-\d+\b",
    r"(?:INFO: )?task (?:xfsaild/([^\s:]+)|(md\d+)_)",
    r"s[dr] \S+ \[(\w+)\]",
    r"(?:sd|scsi|nvme|block|rbd:|drbd \S+) (\d+:\d+:\d+:\d+|[a-z]\w+):",
    r"((?:nvme|mmc|mmcblk|ata|md|dm-|loop|nbd|rbd)\d\w*|(?:sd|vd|xvd)[a-z]{1,2}\d*)(?:\.\d+)?: ",
    r"md(?:/(?:raid\d*|linear))?:? ?(md\w+):",
    r"device-mapper: \w+: (?:Failing path )?(\d+:\d+)",
    r"WARNING: (?:P|MMP writes to p)ool '([^']+)'|zio pool=(\S+)",
];

/// The device, controller or pool that a message is about.
pub(super) fn disk(message: &str) -> Option<&str> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| compile(&DISKS.join("|")));
    first_group(&PATTERN, message)
}

/// Tells faults of one object apart, so that the Event of a mild one does not hide a grave one: the number of an Xid, or
/// the word that says how grave an error of the hardware is. Empty: any other fault.
pub(super) fn variety(problem: Problem, message: &str) -> &str {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        compile(
            r"\S+ S?Xid \([^)]*\): (\d+)|.*\b(?:(UE) |(?i:(uncorrect|fatal|critical|memory failure|under-?voltage)))|.*\b(CE) ",
        )
    });
    match problem {
        GpuError | HardwareError => first_group(&PATTERN, message).unwrap_or_default(),
        _ => "",
    }
}

/// All patterns in one automaton, so that a message is read once.
static ALL: LazyLock<RegexSet> = LazyLock::new(|| {
    RegexSetBuilder::new(RULES.iter().map(|(_, pattern)| at_start(pattern)))
        .unicode(false)
        .build()
        .expect("the patterns of the table are valid")
});

/// Single patterns, which find the object. Each is compiled at its first match, so a healthy host has few in its memory.
static SINGLE: [OnceLock<Regex>; RULES.len()] = [const { OnceLock::new() }; RULES.len()];

fn at_start(pattern: &str) -> String {
    format!("^(?:{pattern})")
}

fn compile(pattern: &str) -> Regex {
    let built = RegexBuilder::new(&at_start(pattern)).unicode(false).build();
    built.expect("the patterns of the table are valid")
}

fn first_group<'a>(pattern: &Regex, message: &'a str) -> Option<&'a str> {
    let group = pattern
        .captures(message.as_bytes())?
        .iter()
        .skip(1)
        .flatten()
        .next()?;
    message.get(group.range())
}

/// What the rules say about a message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Meaning<'a> {
    /// A problem that has happened.
    pub event: Option<HostProblem>,
    /// Whether the message usually follows another one about the same fault.
    pub is_sequel: bool,
    /// The device of a file system, and its new state.
    pub file_system: Option<(&'a str, FileSystemState)>,
}

/// Applies the table to a message of the kernel.
#[must_use]
pub fn meaning(message: &str) -> Meaning<'_> {
    let mut meaning = Meaning::default();
    let matched = ALL.matches(message.as_bytes());
    let rules = RULES.iter().zip(&SINGLE).enumerate();
    for (_, ((sign, pattern), single)) in rules.filter(|(row, _)| matched.matched(*row)) {
        let object = || first_group(single.get_or_init(|| compile(pattern)), message).unwrap_or(HOST);
        match *sign {
            Harmless => break,
            Event(_) | Sequel(_) if meaning.event.is_some() => {}
            Event(problem) | Sequel(problem) => {
                meaning.is_sequel = matches!(sign, Sequel(_));
                meaning.event = Some(HostProblem {
                    problem,
                    about: object().to_owned(),
                    note: message.to_owned(),
                });
            }
            FileSystem(_) if meaning.file_system.is_some() => {}
            FileSystem(state) => meaning.file_system = Some((object(), state)),
        }
    }
    meaning
}

#[cfg(test)]
mod tests {
    use super::{ALL, RULES, meaning};

    /// Lines `REASON OBJECT | message`. A message without a problem has the reason `-`.
    const MESSAGES: &str = include_str!("testdata/kernel_messages.txt");

    fn examples() -> impl Iterator<Item = (&'static str, &'static str)> {
        MESSAGES.lines().filter_map(|line| line.split_once(" | "))
    }

    #[test]
    fn each_message_gives_its_problem() {
        for (expected, message) in examples() {
            let found = meaning(message).event;
            let found = found.map(|found| format!("{} {}", found.problem.reason(), found.about));
            assert_eq!(found.as_deref().unwrap_or("-"), expected, "{message}");
        }
    }

    #[test]
    fn each_rule_has_an_example() {
        let matched: Vec<_> = examples()
            .flat_map(|(_, message)| ALL.matches(message.as_bytes()))
            .collect();
        for (row, (_, pattern)) in RULES.iter().enumerate() {
            assert!(matched.contains(&row), "{pattern}");
        }
    }
}
