//! Other load on the machine: busy loops, foreign packets, and agents that get no processor.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use detector::thread;
use rustix::process::{Signal, kill_process};
use serde::Serialize;

use super::Mesh;
use super::host::join_cgroup;
use crate::cpu_group::{CpuGroup, DEFAULT_SHARES, LARGE_SHARES, MIN_SHARES};
use crate::lab::Lab;
use crate::netns::Namespace;
use crate::process::{self, Running};

/// Number of busy loops of [`Kind::Busy`]: sixteen for each of two processors.
const LOOPS: usize = 32;
/// Number of groups of [`Kind::Starved`]. Each has a busy loop.
const GREEDY_GROUPS: usize = 8;
/// Foreign packets a second of [`Kind::Busy`].
const FOREIGN: u64 = 20_000;
/// Interval of the bursts.
const PERIOD: Duration = Duration::from_millis(1);
/// The port "discard". No process listens on it.
const FOREIGN_PORT: u16 = 9;

/// Kind of load on the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Nothing runs beside the mesh.
    Idle,
    /// 32 busy loops, and 20,000 foreign packets a second to the subject.
    Busy,
    /// All agents are in a group with the smallest share of the processors. Beside it are eight groups with a
    /// large share and a busy loop each.
    Starved,
}

impl Kind {
    /// Its name in the series.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Busy => "busy",
            Self::Starved => "starved",
        }
    }

    /// Whether this machine supports this load.
    #[must_use]
    pub fn is_possible(self) -> bool {
        self != Self::Starved || CpuGroup::is_available()
    }
}

/// A load that can be switched on and off. The default is no load.
#[derive(Debug, Default)]
pub struct Load {
    /// Busy loops. They are stopped while the load is off.
    loops: Vec<Running>,
    flood: Option<Flood>,
    starved: Option<CpuGroup>,
}

impl Load {
    /// Prepares a load. It is off at first.
    pub fn new(kind: Kind, mesh: &Mesh) -> Result<Self> {
        let mut load = Self::default();
        match kind {
            Kind::Idle => {}
            Kind::Busy if mesh.options.request.is_some() => {
                let cpus = u32::try_from(std::thread::available_parallelism()?.get())?;
                let pods = CpuGroup::of_request(&mesh.files.layout, "pods", cpus * 1_000)?;
                (0..LOOPS).try_for_each(|_| load.add_loop(Some(&pods)))?;
                load.flood = Some(Flood::start(mesh.hub(), FOREIGN)?);
            }
            Kind::Busy => load = Self::busy(mesh.hub())?,
            Kind::Starved => {
                for number in 0..GREEDY_GROUPS {
                    let group =
                        CpuGroup::create(&mesh.files.layout, &format!("greedy-{number}"), LARGE_SHARES)?;
                    load.add_loop(Some(&group))?;
                }
                let agents = mesh.agents.clone();
                load.starved = Some(agents.context("the agents of this mesh are in no group of their own")?);
            }
        }
        Ok(load)
    }

    /// Prepares the load [`Kind::Busy`]. The foreign packets come from this bridge.
    pub fn busy(hub: &Namespace) -> Result<Self> {
        Ok(Self {
            flood: Some(Flood::start(hub, FOREIGN)?),
            ..Self::loops()?
        })
    }

    /// Prepares the load [`Kind::Busy`] for a node of a lab. While it is on, the pods of that node have the smallest share of the
    /// CPUs, as the agents of [`Kind::Starved`] do.
    pub fn starving(lab: &Lab, node: &str) -> Result<Self> {
        Ok(Self {
            starved: Some(CpuGroup::named(lab.layout(), node)).filter(CpuGroup::exists),
            ..Self::busy(&lab.hub()?)?
        })
    }

    /// Prepares only the busy loops of [`Kind::Busy`].
    pub fn loops() -> Result<Self> {
        let mut load = Self::default();
        (0..LOOPS).try_for_each(|_| load.add_loop(None))?;
        Ok(load)
    }

    /// Switches the load on. Foreign packets go to the subject.
    pub fn on(&self, subject: IpAddr) -> Result<()> {
        if let Some(agents) = &self.starved {
            agents.set_shares(MIN_SHARES)?;
        }
        if let Some(flood) = &self.flood {
            flood.set_target(Some(subject));
        }
        self.signal_loops(Signal::CONT)
    }

    /// Switches the load off.
    pub fn off(&self) -> Result<()> {
        self.signal_loops(Signal::STOP)?;
        if let Some(flood) = &self.flood {
            flood.set_target(None);
        }
        if let Some(agents) = &self.starved {
            agents.set_shares(DEFAULT_SHARES)?;
        }
        Ok(())
    }

    /// Foreign packets a second while the load was on. `None` means that the load has none.
    #[must_use]
    pub fn foreign_rate(&self) -> Option<f64> {
        self.flood.as_ref().map(Flood::rate)
    }

    fn add_loop(&mut self, group: Option<&CpuGroup>) -> Result<()> {
        let mut command = Command::new("sh");
        // The shell stops itself first, as it must run only while the load is on.
        command.args(["-c", "kill -STOP $$; while :; do :; done"]);
        process::die_with_parent(&mut command);
        if let Some(group) = group {
            join_cgroup(&mut command, group.processes()?);
        }
        self.loops.push(Running::start(command)?);
        Ok(())
    }

    fn signal_loops(&self, signal: Signal) -> Result<()> {
        for running in &self.loops {
            kill_process(running.pid(), signal).context("a busy loop has ended")?;
        }
        Ok(())
    }
}

/// Sends foreign packets from the bridge until it is dropped. Its thread is scheduled like the interrupts of
/// a network card.
#[derive(Debug)]
pub struct Flood {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    target: Mutex<Option<SocketAddr>>,
    stop: AtomicBool,
    sent: AtomicU64,
    /// Time spent sending, in ns.
    spent: AtomicU64,
}

impl Flood {
    /// Starts the thread without a target. `rate` is in packets a second and a multiple of 1,000.
    pub fn start(hub: &Namespace, rate: u64) -> Result<Self> {
        let socket = hub.enter(|| UdpSocket::bind(("::", 0)))??;
        socket.set_nonblocking(true)?;
        let shared = Arc::new(Shared::default());
        let thread = {
            let shared = Arc::clone(&shared);
            thread::start("flood", true, move |_| send(&socket, &shared, rate / 1_000))?
        };
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    /// Sends to this host from now on, or to none.
    pub fn set_target(&self, subject: Option<IpAddr>) {
        let target = subject.map(|address| {
            let address = match address {
                IpAddr::V4(address) => address.to_ipv6_mapped(),
                IpAddr::V6(address) => address,
            };
            SocketAddr::new(address.into(), FOREIGN_PORT)
        });
        *self.shared.target.lock().unwrap_or_else(PoisonError::into_inner) = target;
    }

    /// Packets a second while it had a target.
    #[must_use]
    pub fn rate(&self) -> f64 {
        let sent = self.shared.sent.load(Ordering::Relaxed) as f64;
        let spent = self.shared.spent.load(Ordering::Relaxed) as f64;
        sent / (spent / 1e9).max(1e-9)
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread returns nothing.
            let _ = thread.join();
        }
    }
}

fn send(socket: &UdpSocket, shared: &Shared, burst: u64) {
    let payload = [0; 64];
    let mut last = Instant::now();
    while !shared.stop.load(Ordering::Relaxed) {
        std::thread::sleep(PERIOD.saturating_sub(last.elapsed()));
        let passed = last.elapsed();
        last = Instant::now();
        let target = *shared.target.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(target) = target else { continue };
        for _ in 0..burst {
            // A host without power neither refuses nor takes packets.
            if socket.send_to(&payload, target).is_ok() {
                shared.sent.fetch_add(1, Ordering::Relaxed);
            }
        }
        let passed = u64::try_from(passed.as_nanos()).unwrap_or_default();
        shared.spent.fetch_add(passed, Ordering::Relaxed);
    }
}
