//! Events of this host, which kernel programs report at the moment they happen (IO).
//!
//! Each program is attached by itself. If the kernel refuses one, only its signal is missing, and
//! [`KernelSignals::missing`] says what the agent does instead. The programs end with the agent.

pub mod btf;
pub mod tcp_checks;

use std::fmt;

use aya::Ebpf;
use aya::maps::{HashMap, MapData, PerCpuArray, RingBuf};
use aya::programs;
use detector_common::signal::{ProcessName, SignalKind, SignalRecord};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use serde::Serialize;
use zerocopy::FromBytes as _;

use crate::datapath::{Error, load};
use crate::host::Process;
use detector_core::message::GoodbyeReason;

/// `cargo xtask build` makes this object. Without it, the object is empty.
static OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/detector-signals.o"));

struct SignalSource {
    /// Name of the signal.
    name: &'static str,
    /// The programs, each with the kernel functions or tracepoints at which it runs.
    programs: &'static [(&'static str, &'static [&'static str])],
    /// The agent's behaviour without this signal.
    instead: &'static str,
}

const SOURCES: [SignalSource; 6] = [
    SignalSource {
        name: "carrier",
        programs: &[("carrier", &["netif_carrier_on", "netif_carrier_off"])],
        instead: "rtnetlink reports pulled cables, up to 1 s late",
    },
    SignalSource {
        name: "restart",
        programs: &[("restart", &["kernel_restart", "kernel_restart_prepare"])],
        instead: "a reboot that systemd does not announce is only a silence",
    },
    SignalSource {
        name: "power_off",
        programs: &[("power_off", &["kernel_power_off", "kernel_halt"])],
        instead: "a power-off that systemd does not announce is only a silence",
    },
    SignalSource {
        name: "exit",
        programs: &[("ending", &["do_group_exit"]), ("exit", &["do_exit"])],
        instead: "polls find a dead kubelet after 3 s, and a check every 10 s finds other dead processes",
    },
    SignalSource {
        name: "fork",
        programs: &[("fork", &["kernel_clone"])],
        instead: "a check every 10 s finds a full host or container runtime, but no limit of a pod or user",
    },
    SignalSource {
        name: "hang",
        programs: &[("hang", &["sched_process_hang"])],
        instead: "the kernel log reports only the first hung tasks (kernel.hung_task_warnings)",
    },
];

/// An event of this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KernelSignal {
    /// An interface got or lost its carrier. The receiver must read which one.
    Carrier,
    /// The kernel restarts or powers off.
    Shutdown {
        /// The reason that the goodbye gives.
        reason: GoodbyeReason,
        /// The process that asked for it.
        by: Process,
    },
    /// A process ended whose end must be reported.
    Exited {
        /// The process.
        who: Process,
        /// The signal or exit code by which it ended.
        how: String,
    },
    /// The kernel refused a new process or thread.
    ForkFailed {
        /// The process that wanted to start it.
        who: Process,
        /// ID of its cgroup (version 2).
        group: u64,
        /// `EAGAIN`: a limit of processes or threads is reached. `ENOMEM`: memory is missing.
        error: Errno,
        /// Number of further failures since the last reported one.
        unreported: u64,
    },
    /// A task hangs in the kernel. The receiver must read which one.
    Hung,
    /// This number of events did not fit into the ring buffer.
    Lost(u64),
}

/// A signal that this kernel does not provide.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MissingSignal {
    /// Name of the signal.
    pub signal: &'static str,
    /// Why it is missing.
    pub reason: String,
    /// The agent's behaviour without it.
    pub instead: &'static str,
}

impl fmt::Display for MissingSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.signal, self.reason, self.instead)
    }
}

/// All kernel signals of this host.
pub struct KernelSignals {
    reader: Option<SignalReader>,
    missing: Vec<MissingSignal>,
}

struct SignalReader {
    ring: RingBuf<MapData>,
    lost: PerCpuArray<MapData, u64>,
    reported_lost: u64,
    /// The process whose end was reported last. Each of its threads reports the end, but the agent takes only
    /// the first report.
    ended: u32,
    /// Keeps the programs attached.
    _object: Ebpf,
}

impl KernelSignals {
    /// Attaches all programs that this kernel accepts. `watched` are the names of processes whose end is reported.
    #[must_use]
    pub fn open(watched: &[&str]) -> Self {
        let mut missing = Vec::new();
        let opened = SignalReader::open(watched, &mut missing);
        if let Err(error) = &opened {
            missing = SOURCES.iter().map(|source| source.missing(error)).collect();
        }
        Self {
            reader: opened.ok(),
            missing,
        }
    }

    /// The signals that this kernel does not provide.
    #[must_use]
    pub fn missing(&self) -> &[MissingSignal] {
        &self.missing
    }

    /// Whether this kernel provides any signal.
    #[must_use]
    pub fn has_signals(&self) -> bool {
        self.reader.is_some() && self.missing.len() < SOURCES.len()
    }

    /// Takes the next event that has arrived.
    pub fn take(&mut self) -> Option<KernelSignal> {
        self.reader.as_mut()?.take()
    }

    /// Waits for the next event, after all others were taken. If there is no kernel signal, it returns at once.
    pub fn wait(&self) {
        if let Some(reader) = &self.reader {
            // The caller checks for events in any case, even if the wait was interrupted.
            let _ = poll(&mut [PollFd::new(&reader.ring, PollFlags::IN)], None);
        }
    }
}

impl SignalSource {
    fn missing(&self, error: &Error) -> MissingSignal {
        MissingSignal {
            signal: self.name,
            reason: error.reason(),
            instead: self.instead,
        }
    }

    /// Attaches the programs of this signal, up to the first one that this kernel refuses.
    fn attach(&self, object: &mut Ebpf) -> Result<(), Error> {
        for (name, functions) in self.programs {
            match object.program_mut(name).ok_or(Error::Missing(name))? {
                programs::Program::RawTracePoint(program) => {
                    program.load()?;
                    for tracepoint in *functions {
                        program.attach(tracepoint)?;
                    }
                }
                program => {
                    let program: &mut programs::KProbe = program.try_into()?;
                    program.load()?;
                    for function in *functions {
                        program.attach(*function, 0)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl SignalReader {
    /// Attaches all programs. It adds the refused ones to `missing`.
    fn open(watched: &[&str], missing: &mut Vec<MissingSignal>) -> Result<Self, Error> {
        let mut object = load(OBJECT, &[])?;
        let names = object.map_mut("WATCHED").ok_or(Error::Missing("WATCHED"))?;
        let mut names: HashMap<_, ProcessName, u8> = names.try_into()?;
        for name in watched {
            names.insert(process_name(name), 1, 0)?;
        }
        for source in &SOURCES {
            if let Err(error) = source.attach(&mut object) {
                missing.push(source.missing(&error));
            }
        }
        let mut map = |name| object.take_map(name).ok_or(Error::Missing(name));
        let lost = PerCpuArray::try_from(map("LOST")?)?;
        let ring = RingBuf::try_from(map("SIGNALS")?)?;
        Ok(Self {
            ring,
            lost,
            reported_lost: 0,
            ended: 0,
            _object: object,
        })
    }

    fn take(&mut self) -> Option<KernelSignal> {
        while let Some(bytes) = self.ring.next() {
            // A record with another length comes from another build, and is ignored.
            let record = SignalRecord::read_from_bytes(&bytes).ok();
            let record = record.filter(|record| {
                let exits = record.kind == SignalKind::Exit as u32;
                !exits || std::mem::replace(&mut self.ended, record.pid) != record.pid
            });
            if let Some(signal) = record.as_ref().and_then(read_signal) {
                return Some(signal);
            }
        }
        // Lost events are reported only after all others are taken.
        let lost: u64 = self.lost.get(&0, 0).map_or(0, |counts| counts.iter().sum());
        let new_losses = lost.saturating_sub(self.reported_lost);
        self.reported_lost = lost;
        (new_losses > 0).then_some(KernelSignal::Lost(new_losses))
    }
}

/// The name as the kernel stores it, with at most 15 bytes.
fn process_name(name: &str) -> ProcessName {
    let mut bytes = ProcessName::default();
    let (_, text) = bytes.split_last_mut().unwrap_or((&mut 0, &mut []));
    for (place, byte) in text.iter_mut().zip(name.bytes()) {
        *place = byte;
    }
    bytes
}

/// Converts a record. `None`: its kind is not known.
fn read_signal(record: &SignalRecord) -> Option<KernelSignal> {
    let who = Process {
        number: record.pid,
        name: String::from_utf8_lossy(&record.name)
            .trim_end_matches('\0')
            .to_owned(),
    };
    let shutdown = |reason| KernelSignal::Shutdown {
        reason,
        by: who.clone(),
    };
    Some(match SignalKind::from_number(record.kind)? {
        SignalKind::Carrier => KernelSignal::Carrier,
        SignalKind::Restart => shutdown(GoodbyeReason::Reboot),
        SignalKind::PowerOff => shutdown(GoodbyeReason::PowerOff),
        SignalKind::Exit => KernelSignal::Exited {
            how: match record.value & 0x7f {
                0 => format!("exit code {}", record.value >> 8 & 0xff),
                signal => format!("signal {signal}"),
            },
            who,
        },
        SignalKind::ForkFailed => KernelSignal::ForkFailed {
            who,
            group: record.cgroup,
            error: Errno::from_raw_os_error(i32::try_from(record.value & 0xffff).ok()?),
            unreported: record.value >> 32,
        },
        SignalKind::Hung => KernelSignal::Hung,
    })
}

#[cfg(test)]
mod tests {
    use detector_common::signal::{SignalKind, SignalRecord};

    use super::{KernelSignal, process_name, read_signal};
    use detector_core::message::GoodbyeReason;

    fn record(kind: u32, value: u64) -> SignalRecord {
        SignalRecord {
            value,
            cgroup: 77,
            kind,
            pid: 42,
            name: process_name("a name that is too long"),
        }
    }

    #[test]
    fn each_record_becomes_a_signal_with_its_process() {
        let who = super::Process {
            number: 42,
            name: "a name that is ".to_owned(),
        };
        assert_eq!(who.to_string(), "a name that is  (42)");
        let shutdown = |reason| {
            Some(KernelSignal::Shutdown {
                reason,
                by: who.clone(),
            })
        };
        let exited = |how: &str| {
            Some(KernelSignal::Exited {
                who: who.clone(),
                how: how.to_owned(),
            })
        };
        for (kind, value, expected) in [
            (SignalKind::Carrier as u32, 0, Some(KernelSignal::Carrier)),
            (SignalKind::Restart as u32, 0, shutdown(GoodbyeReason::Reboot)),
            (SignalKind::PowerOff as u32, 0, shutdown(GoodbyeReason::PowerOff)),
            (SignalKind::Exit as u32, 9, exited("signal 9")),
            // With a core dump.
            (SignalKind::Exit as u32, 0x8b, exited("signal 11")),
            (SignalKind::Exit as u32, 3 << 8, exited("exit code 3")),
            (
                SignalKind::ForkFailed as u32,
                7 << 32 | 11,
                Some(KernelSignal::ForkFailed {
                    who: who.clone(),
                    group: 77,
                    error: rustix::io::Errno::AGAIN,
                    unreported: 7,
                }),
            ),
            (SignalKind::Hung as u32, 0, Some(KernelSignal::Hung)),
            (99, 0, None),
        ] {
            assert_eq!(read_signal(&record(kind, value)), expected);
        }
    }
}
