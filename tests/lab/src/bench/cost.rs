//! `cargo xtask bench cost`: measures what the programs cost that report signals of the kernel, while there
//! is nothing to report. Typical work of a host runs in turn with and without them. The programs have a
//! process of their own, as on a host, because they also count the connections of their own process.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow, ensure};
use detector::signals::KernelSignals;
use detector::signals::tcp_checks::TcpCheckCounter;
use rustix::thread::{CpuSet, sched_setaffinity};
use serde::{Deserialize, Serialize};

use super::signals::{WATCHED, ms, start_process};
use crate::cgroup::{Group, start_idle_process};

/// Command line argument of `signals_host` that calls [`serve`].
pub const SERVE: &str = "programs";

/// An action that hosts do all day.
#[derive(Debug)]
pub struct Load {
    /// Name of the action.
    pub name: &'static str,
    /// Number of actions in a run.
    pub times: u32,
    run: fn(u32) -> Result<()>,
}

/// All loads.
pub const LOADS: [Load; 4] = [
    Load {
        name: "fork",
        times: 100,
        run: |times| (0..times).try_for_each(|_| start_process()),
    },
    Load {
        name: "connect",
        times: 2_000,
        run: connect,
    },
    Load {
        name: "request",
        times: 1_000,
        run: request,
    },
    Load {
        name: "syscall",
        times: 200_000,
        run: |times| {
            for _ in 0..times {
                std::hint::black_box(rustix::process::getppid());
            }
            Ok(())
        },
    },
];

fn connect(times: u32) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let to: SocketAddr = listener.local_addr()?;
    for _ in 0..times {
        let one = TcpStream::connect(to)?;
        drop(listener.accept()?);
        drop(one);
    }
    Ok(())
}

/// Makes HTTP requests as a health check does: connect, send the request, read the answer, close.
fn request(times: u32) -> Result<()> {
    const QUESTION: &[u8] = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok";
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let to = listener.local_addr()?;
    std::thread::scope(|scope| {
        let server = scope.spawn(move || -> Result<()> {
            for _ in 0..times {
                let (mut one, _) = listener.accept()?;
                one.read_exact(&mut [0; QUESTION.len()])?;
                one.write_all(ANSWER)?;
            }
            Ok(())
        });
        for _ in 0..times {
            let mut one = TcpStream::connect(to)?;
            one.write_all(QUESTION)?;
            let mut answer = Vec::new();
            one.read_to_end(&mut answer)?;
            ensure!(answer == ANSWER, "another answer");
        }
        server.join().map_err(|_| anyhow!("the server panicked"))?
    })
}

/// Results of one host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Cost {
    /// For each of [`LOADS`], in their order: the time of a run without the programs and of the next run with
    /// them, in ms.
    pub loads: Vec<Vec<(f64, f64)>>,
    /// Programs that the host's kernel refuses. They cost nothing.
    pub missing: Vec<String>,
}

/// Runs every load `pairs` times without the programs and `pairs` times with them, in turn.
pub fn sample(pairs: usize) -> Result<Cost> {
    let refused = KernelSignals::open(&[WATCHED]);
    let missing = refused.missing().iter().map(|missing| missing.signal.to_owned());
    let missing = missing.collect();
    drop(refused);
    let mut programs = Programs::start()?;
    // One processor runs everything. If the other side ran on another one, the times would vary.
    let mut one = CpuSet::new();
    one.set(0);
    sched_setaffinity(None, &one)?;
    let mut loads = Vec::new();
    for Load { times, run, .. } in LOADS {
        let mut took = |with| -> Result<f64> {
            programs.set(with)?;
            // The kernel delays some work when programs are attached or removed. It does this work in the
            // first run, which is not measured. Otherwise the runs without programs would seem slower.
            run(times)?;
            let began = Instant::now();
            run(times)?;
            Ok(ms(began.elapsed()))
        };
        let took = (0..pairs).map(|_| Ok((took(false)?, took(true)?)));
        loads.push(took.collect::<Result<_>>()?);
    }
    Ok(Cost { loads, missing })
}

/// The process that has the programs, and a process named kubelet. Each is in a cgroup of its own, as on a
/// host. Both end when their standard input is closed.
struct Programs {
    child: Child,
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    kubelet: Child,
    _group: Group,
}

impl Programs {
    fn start() -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(SERVE).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let answers = child.stdout.take().context("no output")?;
        let kubelet = start_idle_process(WATCHED)?;
        let group = Group::new(format!("detector-bench-{}", child.id()))?;
        group.add("agent", child.id())?;
        group.add("services/kubelet", kubelet.id())?;
        Ok(Self {
            kubelet,
            _group: group,
            orders: child.stdin.take(),
            answers: BufReader::new(answers),
            child,
        })
    }

    fn set(&mut self, there: bool) -> Result<()> {
        let orders = self.orders.as_mut().context("no input")?;
        writeln!(orders, "{there}")?;
        let mut answer = String::new();
        self.answers.read_line(&mut answer)?;
        ensure!(
            answer.trim() == there.to_string(),
            "the programs' process: {answer:?}"
        );
        Ok(())
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        drop(self.orders.take());
        let _ends = self.child.wait();
        // `wait` closes the standard input of the process first.
        let _ends = self.kubelet.wait();
    }
}

/// Attaches all programs that this kernel accepts for each line `true`, and removes them for each line
/// `false`.
pub fn serve() -> Result<()> {
    let mut programs = None;
    for line in std::io::stdin().lines() {
        let there = line?.trim() == "true";
        drop(programs.take());
        if there {
            programs = Some((
                KernelSignals::open(&[WATCHED]),
                TcpCheckCounter::open(WATCHED).ok(),
            ));
        }
        writeln!(std::io::stdout(), "{there}")?;
    }
    Ok(())
}
