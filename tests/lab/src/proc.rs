//! Reads what `/proc` says about processes and the machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use procfs_core::FromRead;
use procfs_core::net::InterfaceDeviceStatus;
use rustix::process::Pid;

/// Unit of the CPU times in `stat` files, in ms. It is the same on all architectures.
const TICK_MS: u64 = 10;

/// Length of an Ethernet header. The counters of an interface include it.
const ETHERNET: u64 = 14;

/// A process, or one of its threads. Each read fails once it has ended.
#[derive(Debug, Clone)]
pub struct Process {
    id: Pid,
    folder: PathBuf,
}

/// The file `stat` of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    /// `None` if the parent is outside this PID namespace.
    pub parent: Option<Pid>,
    /// CPU time of all threads, in their own code and in the kernel.
    pub cpu: Duration,
}

/// Packets and bytes of an interface.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Number of packets.
    pub packets: u64,
    /// Their length without Ethernet headers.
    pub bytes: u64,
}

/// Idle time of the machine. The kernel measures it, whereas it only samples busy time and so misses short work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Idle {
    /// Number of CPUs.
    pub cpus: usize,
    /// Sum over all CPUs.
    pub time: Duration,
}

impl Process {
    /// The process with this id.
    #[must_use]
    pub fn new(id: Pid) -> Self {
        let folder = Path::new("/proc").join(id.to_string());
        Self { id, folder }
    }

    /// Lists all processes.
    pub(crate) fn all() -> Result<Vec<Self>> {
        Self::list(Path::new("/proc"))
    }

    pub(crate) fn threads(&self) -> Result<Vec<Self>> {
        Self::list(&self.folder.join("task"))
    }

    fn list(folder: &Path) -> Result<Vec<Self>> {
        let entries = fs::read_dir(folder).with_context(|| format!("listing {}", folder.display()))?;
        let processes = entries.filter_map(Result::ok).filter_map(|entry| {
            Some(Self {
                id: Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?,
                folder: entry.path(),
            })
        });
        Ok(processes.collect())
    }

    /// Lists the children of its first thread.
    pub fn children(&self) -> Result<Vec<Self>> {
        read(&self.folder.join(format!("task/{}/children", self.id)), |text| {
            let child = |id: &str| Pid::from_raw(id.parse().ok()?).map(Self::new);
            text.split_whitespace().map(child).collect()
        })
    }

    /// Its process id.
    #[must_use]
    pub const fn id(&self) -> Pid {
        self.id
    }

    /// Its root directory, as seen from outside.
    pub(crate) fn root(&self) -> PathBuf {
        self.folder.join("root")
    }

    /// Reads its parent and its CPU time.
    pub fn stat(&self) -> Result<Stat> {
        read(&self.folder.join("stat"), parse_stat)
    }

    /// Reads a number of the file `status`. Memory is in KiB.
    pub fn status(&self, name: &str) -> Result<u64> {
        read(&self.folder.join("status"), |text| number(text, name)).with_context(|| name.to_owned())
    }

    /// Reads the exact CPU time of this one thread, in ns.
    pub(crate) fn run_ns(&self) -> Result<u64> {
        read(&self.folder.join("schedstat"), |text| {
            text.split_whitespace().next()?.parse().ok()
        })
    }

    /// Reads the received and the sent traffic of `eth0` in its network namespace.
    pub fn traffic(&self) -> Result<(Traffic, Traffic)> {
        read(&self.folder.join("net/dev"), parse_traffic)
    }

    pub(crate) fn open_files(&self) -> Result<usize> {
        Ok(fs::read_dir(self.folder.join("fd"))?.count())
    }
}

impl Traffic {
    /// Returns the traffic since an earlier reading.
    pub(crate) const fn since(self, earlier: Self) -> Self {
        Self {
            packets: self.packets.saturating_sub(earlier.packets),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

impl Idle {
    /// Reads the idle time since the boot.
    pub fn read() -> Result<Self> {
        read(Path::new("/proc/stat"), parse_idle)
    }
}

fn read<T>(path: &Path, parse: impl FnOnce(&str) -> Option<T>) -> Result<T> {
    let text = fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    parse(&text).with_context(|| format!("{} lacks an expected value", path.display()))
}

/// Returns the value of a line "name: value", as in `status`, `meminfo` and `cpuinfo`.
pub(crate) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let value = |line: &'a str| line.strip_prefix(name)?.trim_start().strip_prefix(':');
    text.lines().find_map(value).map(str::trim)
}

/// Returns the first number of a [`field`].
pub(crate) fn number(text: &str, name: &str) -> Option<u64> {
    field(text, name)?.split_whitespace().next()?.parse().ok()
}

fn parse_stat(text: &str) -> Option<Stat> {
    let stat = procfs_core::process::Stat::from_read(text.as_bytes()).ok()?;
    Some(Stat {
        parent: Pid::from_raw(stat.ppid),
        cpu: Duration::from_millis((stat.utime + stat.stime) * TICK_MS),
    })
}

/// Reads "cpu user nice system idle iowait …", and counts the lines of the single CPUs, which follow.
fn parse_idle(stat: &str) -> Option<Idle> {
    let (all, cpus) = stat.strip_prefix("cpu ")?.split_once('\n')?;
    let ticks: Option<u64> = all
        .split_whitespace()
        .skip(3)
        .take(2)
        .map(|word| word.parse::<u64>().ok())
        .sum();
    Some(Idle {
        cpus: cpus.lines().filter(|line| line.starts_with("cpu")).count(),
        time: Duration::from_millis(ticks? * TICK_MS),
    })
}

/// Returns the received and the sent packets of `eth0`.
fn parse_traffic(interfaces: &str) -> Option<(Traffic, Traffic)> {
    let device = InterfaceDeviceStatus::from_read(interfaces.as_bytes())
        .ok()?
        .0
        .remove("eth0")?;
    let of = |packets, bytes: u64| Traffic {
        packets,
        bytes: bytes.saturating_sub(packets * ETHERNET),
    };
    Some((
        of(device.recv_packets, device.recv_bytes),
        of(device.sent_packets, device.sent_bytes),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERFACES: &str = "Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:   99       9    0    0    0     0          0         0       99       9    0    0    0     0       0          0
  eth0: 1140      10    0    0    0     0          0         0      342       3    0    0    0     0       0          0
";

    #[test]
    fn ethernet_headers_do_not_count_as_traffic() {
        let of = |packets, bytes| Traffic { packets, bytes };
        assert_eq!(parse_traffic(INTERFACES), Some((of(10, 1_000), of(3, 300))));
        assert_eq!(parse_traffic("lo: 1 2"), None);
    }

    #[test]
    fn process_name_may_hold_anything() {
        let stat = "7 (a) b) c) S 1 7 7 0 -1 4194560 100 0 0 0 25 17 3 4 20 0 1 0 12345";
        let expected = Stat {
            parent: Pid::from_raw(1),
            cpu: Duration::from_millis(420),
        };
        assert_eq!(parse_stat(&(stat.to_owned() + &" 0".repeat(30))), Some(expected));
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    fn field_is_found_by_its_whole_name() {
        let status = "VmRSS:\t   20480 kB\nnonvoluntary_ctxt_switches:\t7\nvoluntary_ctxt_switches:\t5\n";
        assert_eq!(number(status, "VmRSS"), Some(20_480));
        assert_eq!(number(status, "voluntary_ctxt_switches"), Some(5));
        assert_eq!(number(status, "Vm"), None);
        assert_eq!(field("model name\t: AMD EPYC\n", "model name"), Some("AMD EPYC"));
    }

    #[test]
    fn waiting_cpus_are_idle() {
        let stat = "cpu  10 20 30 400 50 6 7 8 0 0\ncpu0 5 1 1 200 50\ncpu1 5 1 1 200 0\nintr 5\n";
        let idle = Idle {
            cpus: 2,
            time: Duration::from_millis(4_500),
        };
        assert_eq!(parse_idle(stat), Some(idle));
        assert_eq!(parse_idle("intr 5"), None);
    }
}
