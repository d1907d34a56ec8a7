//! Tests how the kernel program counts TCP health checks. It distinguishes an open port, a closed port, a
//! silent host and a missing host.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::clock;
use detector::host::pod_checks::{PodReachability, TcpCheckCounts};
use detector::host::rules::Problem;
use detector::signals::tcp_checks::TcpCheckCounter;
use detector_lab::cgroup::{Group, start_idle_process};
use detector_lab::netns::Namespace;
use detector_lab::skip::skipped;
use rustix::thread::set_name;

use crate::net::{in_a_net, v4, v6};

/// Limit for a connection. If no host has the address, the kernel gives up after three requests for it, 1 s
/// apart.
const PATIENCE: Duration = Duration::from_secs(30);

/// Opens a connection, and waits for its result for at most `patience`.
fn connect(to: SocketAddr, patience: Duration) -> std::io::Result<()> {
    TcpStream::connect_timeout(&to, patience).map(drop)
}

/// Counts of one target: begun, accepted, refused, unreachable, silent.
fn counts(checks: &TcpCheckCounter, to: SocketAddr, own: bool) -> [u64; 5] {
    let all = checks.read();
    let found = all.iter().find(|one| one.target == to && one.own == own);
    found.map_or([0; 5], |one: &TcpCheckCounts| {
        [one.begun, one.accepted, one.refused, one.unreachable, one.silent]
    })
}

/// Runs `does` in a process of this name. `does` must not allocate memory.
fn process(
    host: &Namespace,
    name: &'static std::ffi::CStr,
    does: impl Fn() -> std::io::Result<()> + Send + Sync + 'static,
) -> Result<()> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", ":"]);
    // SAFETY: the closure only makes system calls, and allocates nothing. `does` allocates nothing either, as
    // it only connects. This is allowed after a fork.
    unsafe {
        command.pre_exec(move || {
            // In older kernels, the end of a longer old name stays behind the new name.
            set_name(c"a longer name")?;
            set_name(name)?;
            does()
        });
    }
    let status = host.enter(|| command.status())??;
    ensure!(status.success(), "{name:?}: {status}");
    Ok(())
}

#[test]
fn tcp_checks_have_counts_and_times_for_each_target() -> Result<()> {
    in_a_net(|net| {
        // Here, the observer is the host. Its kubelet counts, but a process of this name on another host does
        // not.
        let checks = match net.observer.enter(|| TcpCheckCounter::open("kubelet"))? {
            Ok(checks) => checks,
            Err(missing) => {
                return skipped("sock_ops", &missing.reason);
            }
        };
        for address in [v4(2), v6(2)] {
            let open = net.subject.enter(|| TcpListener::bind((address, 0)))??;
            let open = (open.local_addr()?, open);
            let closed = SocketAddr::new(address, 1);
            net.observer.enter(|| {
                // The first connection over IPv6 waits until the neighbour is found.
                (0..5).try_for_each(|_| connect(open.0, PATIENCE))?;
                ensure!(connect(closed, PATIENCE).is_err());
                Ok(())
            })??;
            ensure!(
                counts(&checks, open.0, true) == [5, 5, 0, 0, 0],
                "{:?}",
                checks.read()
            );
            ensure!(
                counts(&checks, closed, true) == [1, 0, 1, 0, 0],
                "{:?}",
                checks.read()
            );
            let all = checks.read();
            let took = all
                .iter()
                .find(|one| one.target == open.0)
                .context("no times")?
                .took;
            ensure!(took.iter().sum::<u64>() == 5, "{took:?}");

            for (host, name) in [
                (&net.observer, c"kubelet"),
                (&net.observer, c"another"),
                (&net.subject, c"kubelet"),
            ] {
                process(host, name, move || connect(open.0, Duration::from_secs(5)))?;
            }
            ensure!(
                counts(&checks, open.0, false) == [1, 1, 0, 0, 0],
                "{:?}",
                checks.read()
            );
        }

        // First, the answers of the host are lost. Then there is no host at the address.
        let silent = SocketAddr::new(v4(2), 9);
        net.subject
            .exec(&["ip", "route", "add", "blackhole", "10.77.0.3/32"])?;
        net.observer.enter(|| {
            ensure!(connect(silent, Duration::from_millis(100)).is_err());
            let began = Instant::now();
            ensure!(connect(SocketAddr::new(v4(99), 9), PATIENCE).is_err());
            ensure!(began.elapsed() < PATIENCE, "the kernel did not give up");
            Ok(())
        })??;
        ensure!(
            counts(&checks, silent, true) == [1, 0, 0, 0, 1],
            "{:?}",
            checks.read()
        );
        let gone = SocketAddr::new(v4(99), 9);
        ensure!(
            counts(&checks, gone, true) == [1, 0, 0, 1, 0],
            "{:?}",
            checks.read()
        );

        // Three pods are gone. The last successful check was long ago.
        let mut pods = PodReachability::default();
        let now = clock::now();
        ensure!(pods.handle_counts(&checks.read(), &[], now).is_none());
        process(&net.observer, c"kubelet", || {
            for last in 97..100 {
                let _is_silent = connect(SocketAddr::new(v4(last), 8080), Duration::from_millis(50));
            }
            Ok(())
        })?;
        let found = pods.handle_counts(&checks.read(), &[], now + Duration::from_secs(60));
        ensure!(
            found
                .as_ref()
                .is_some_and(|found| found.problem == Problem::PodsUnreachable),
            "{found:?}: {:?}",
            checks.read()
        );
        Ok(())
    })
}

#[test]
fn checks_count_only_connections_of_services() -> Result<()> {
    in_a_net(|net| {
        let groups = match Group::new(format!("detector-checks-{}", std::process::id())) {
            Ok(groups) => groups,
            Err(why) => return skipped("sock_ops", &format!("{why:#}")),
        };
        // This name is unique. Otherwise the cgroups of a kubelet of this machine or of another test would be
        // included.
        let mut checker = start_idle_process("lab-checker")?;
        groups.add("services/checker", checker.id())?;
        groups.add("agent", std::process::id())?;
        let checks = match net.observer.enter(|| TcpCheckCounter::open("lab-checker"))? {
            Ok(checks) => checks,
            Err(missing) => return skipped("sock_ops", &missing.reason),
        };
        checker.kill()?;
        checker.wait()?;

        let open = net.subject.enter(|| TcpListener::bind((v4(2), 0)))??;
        let to = open.local_addr()?;
        // After a restart, the service has another cgroup beside the first one.
        for (group, counted) in [("services/again", 1), ("elsewhere", 1), ("services", 2)] {
            groups.add(group, std::process::id())?;
            process(&net.observer, c"lab-checker", move || {
                connect(to, Duration::from_secs(5))
            })?;
            let found = counts(&checks, to, false);
            ensure!(found == [counted, counted, 0, 0, 0], "{group}: {found:?}");
        }
        groups.add("agent", std::process::id())?;
        net.observer.enter(|| connect(to, PATIENCE))??;
        ensure!(counts(&checks, to, true)[0] == 1, "{:?}", checks.read());
        Ok(())
    })
}
