//! `cargo xtask bench signals`: measures how soon a process on a host gets the signals of its kernel.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector::signals::{KernelSignal, KernelSignals};
use detector::thread;

use crate::link::LinkSwitch;

/// Time limit for signals that the kernel sends at once.
const PATIENCE: Duration = Duration::from_secs(20);
/// Pause between two faults, in which the effects of the earlier fault end. After the third process end, only
/// one a second is reported.
const SETTLE: Duration = Duration::from_millis(50);
/// Name of the watched process.
pub(super) const WATCHED: &str = "kubelet";

/// Measures the time from each fault until a process of the same host knows it, by kind, in ms. It also
/// measures round trips over the loopback interface, which show how fast the host is. The faults are real: do
/// not run this on a machine that you need.
pub fn sample(faults: usize) -> Result<BTreeMap<String, Vec<f64>>> {
    let round_trips = round_trips()?;
    let timer = SignalTimer::open()?;
    Ok(BTreeMap::from([
        ("round trip".to_owned(), round_trips),
        ("link down".to_owned(), links(&timer, faults)?),
        ("process exit".to_owned(), exits(&timer, faults)?),
        ("fork failure".to_owned(), forks(&timer, faults)?),
    ]))
}

pub(super) const fn ms(time: Duration) -> f64 {
    time.as_nanos() as f64 / 1e6
}

fn round_trips() -> Result<Vec<f64>> {
    let (here, there) = (
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?,
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?,
    );
    let (to, back) = (there.local_addr()?, here.local_addr()?);
    std::thread::spawn(move || {
        let mut byte = [0];
        while there.recv(&mut byte).is_ok() && byte == [1] && there.send_to(&byte, back).is_ok() {}
    });
    let mut byte = [1];
    let trip = |_| {
        let began = Instant::now();
        here.send_to(&byte.clone(), to)?;
        here.recv(&mut byte)?;
        Ok(ms(began.elapsed()))
    };
    let trips = (0..200).map(trip).collect::<Result<Vec<_>>>()?;
    here.send_to(&[0], to)?;
    Ok(trips)
}

/// A thread with the priority of the agent's thread. It records when each signal arrives.
struct SignalTimer(Receiver<(Instant, KernelSignal)>);

impl SignalTimer {
    fn open() -> Result<Self> {
        let mut signals = KernelSignals::open(&[WATCHED]);
        ensure!(signals.missing().is_empty(), "not given: {:?}", signals.missing());
        let (sender, receiver) = channel();
        // The thread ends with the program.
        let _running = thread::start("signals", true, move |_| {
            loop {
                while let Some(signal) = signals.take() {
                    if sender.send((Instant::now(), signal)).is_err() {
                        return;
                    }
                }
                signals.wait();
            }
        })?;
        Ok(Self(receiver))
    }

    /// Returns the time in ms from `fault` to its signal.
    fn measure(
        &self,
        fault: impl FnOnce() -> Result<()>,
        is_it: impl Fn(&KernelSignal) -> bool,
    ) -> Result<f64> {
        std::thread::sleep(SETTLE);
        while self.0.try_recv().is_ok() {}
        let began = Instant::now();
        fault()?;
        loop {
            let (at, signal) = self.0.recv_timeout(PATIENCE).context("no signal arrived")?;
            if is_it(&signal) {
                return Ok(ms(at - began));
            }
        }
    }
}

fn run(words: &str) -> Result<()> {
    let done = Command::new("/bin/sh").args(["-c", words]).status()?;
    ensure!(done.success(), "{words}: {done}");
    Ok(())
}

fn links(timer: &SignalTimer, faults: usize) -> Result<Vec<f64>> {
    // This is the full path, as a guest's shell has an `ip` of its own that cannot create pairs.
    let ip = |words: &str| run(&format!("/usr/sbin/ip link {words}"));
    ip("add cable0 type veth peer name cable1")?;
    ip("set cable0 up")?;
    ip("set cable1 up")?;
    let switch = LinkSwitch::open()?;
    let pull = |_| {
        let known = timer.measure(
            || Ok(switch.set("cable0", false)?),
            |signal| *signal == KernelSignal::Carrier,
        );
        switch.set("cable0", true)?;
        known
    };
    let known = (0..faults).map(pull).collect();
    ip("del cable0")?;
    known
}

fn exits(timer: &SignalTimer, faults: usize) -> Result<Vec<f64>> {
    let folder = tempfile::tempdir()?;
    let script = folder.path().join(WATCHED);
    fs::write(&script, "#!/bin/sh\necho\nread line\n")?;
    fs::set_permissions(&script, Permissions::from_mode(0o700))?;
    let kill = |_| {
        let mut command = Command::new(&script);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // The process has its name once it has written this byte.
        std::io::Read::read_exact(child.stdout.as_mut().context("no output")?, &mut [0])?;
        let known = timer.measure(
            || Ok(child.kill()?),
            |signal| matches!(signal, KernelSignal::Exited { .. }),
        );
        child.wait()?;
        known
    };
    (0..faults).map(kill).collect()
}

fn forks(timer: &SignalTimer, faults: usize) -> Result<Vec<f64>> {
    let limit = Path::new("/proc/sys/kernel/threads-max");
    let before = fs::read_to_string(limit)?;
    let fail = |_| {
        // Each processor reports at most four failures a second.
        std::thread::sleep(Duration::from_millis(250));
        fs::write(limit, "20")?;
        let refused = || {
            ensure!(
                start_process().is_err(),
                "a process started although the limit on threads was reached"
            );
            Ok(())
        };
        let known = timer.measure(refused, |signal| {
            matches!(signal, KernelSignal::ForkFailed { .. })
        });
        fs::write(limit, &before)?;
        known
    };
    (0..faults).map(fail).collect()
}

pub(super) fn start_process() -> Result<()> {
    run(":")
}
