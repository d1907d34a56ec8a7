//! Tests which events the kernel signals report at once, and which changes they do not report.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use detector::host::Process;
use detector::host::pids::explain_fork_failure;
use detector::host::processes::room;
use detector::host::rules::Problem;
use detector::netlink::monitor::CarrierMonitor;
use detector::signals::{KernelSignal, KernelSignals};
use detector_lab::skip::skipped;
use detector_lab::wait::{runtime, until};
use rustix::process::{Pid, Signal as Kill, kill_process};

use crate::carrier::LINKWATCH_LIMIT;
use crate::net::{in_a_net, v4};

/// Runs `body` with the signals of this kernel. The check is skipped if the kernel does not support them.
fn with_signals(
    watched: &[&str],
    body: impl FnOnce(&mut dyn FnMut() -> Vec<KernelSignal>) -> Result<()>,
) -> Result<()> {
    let mut signals = KernelSignals::open(watched);
    if let Some(missing) = signals.missing().first() {
        return skipped("kprobes", &missing.reason);
    }
    // The kernel programs run inside the system call that causes an event. So all signals are there after the
    // call, and no wait is needed.
    let mut take_signals = || std::iter::from_fn(|| signals.take()).collect();
    body(&mut take_signals)
}

#[test]
fn carrier_program_reports_only_carrier_changes() -> Result<()> {
    in_a_net(|net| {
        net.subject.enter(|| {
            with_signals(&[], |take_signals| {
                let runtime = runtime()?;
                let _inside = runtime.enter();
                let mut carrier = CarrierMonitor::open()?;
                ensure!(carrier.set_members(&[v4(3)]), "down before anything happened");
                take_signals();
                for state in ["down", "up"] {
                    net.hub.exec(&["ip", "link", "set", "subject", state])?;
                    let signals = take_signals();
                    ensure!(signals.contains(&KernelSignal::Carrier), "{state}: {signals:?}");
                    ensure!(
                        state == "up" || !carrier.is_up(),
                        "the carrier is not known to be down yet"
                    );
                }
                // The bridge confirms its own carrier when linkwatch enables the port, which can be after `ip` has ended.
                until("the bridge has enabled the port", LINKWATCH_LIMIT, || {
                    let port = net.hub.exec(&["ip", "-details", "link", "show", "subject"])?;
                    Ok(port.contains("state forwarding"))
                })?;
                take_signals();
                for change in ["mtu 1400", "alias uplink"] {
                    let words = ["ip", "link", "set", "subject"].into_iter();
                    let words: Vec<&str> = words.chain(change.split(' ')).collect();
                    net.hub.exec(&words).context(change)?;
                    let signals = take_signals();
                    ensure!(signals.is_empty(), "{change}: {signals:?}");
                }
                Ok(())
            })
        })?
    })
}

/// Runs a program of this name that ends at the end of its input, or is killed.
fn run_until_end(folder: &Path, name: &str, kill: Option<Kill>) -> Result<u32> {
    let script = folder.join(name);
    fs::write(&script, "#!/bin/sh\nread line\nexit 3\n")?;
    fs::set_permissions(&script, Permissions::from_mode(0o700))?;
    let mut child = Command::new(script).stdin(Stdio::piped()).spawn()?;
    if let Some(signal) = kill {
        kill_process(Pid::from_child(&child), signal)?;
    }
    // `wait` first closes the input of the program.
    child.wait()?;
    Ok(child.id())
}

#[test]
fn exit_program_reports_why_a_watched_process_ended() -> Result<()> {
    let folder = tempfile::tempdir()?;
    with_signals(&["kubelet"], |take_signals| {
        let ends = [
            (Some(Kill::KILL), "signal 9"),
            (Some(Kill::TERM), "signal 15"),
            (None, "exit code 3"),
        ];
        for (kill, how) in ends {
            let process = run_until_end(folder.path(), "kubelet", kill)?;
            let exited = KernelSignal::Exited {
                who: Process {
                    number: process,
                    name: "kubelet".to_owned(),
                },
                how: how.to_owned(),
            };
            let signals = take_signals();
            ensure!(signals == [exited], "{signals:?}");
        }
        run_until_end(folder.path(), "another", None)?;
        // A thread ends here, and its process continues.
        let thread = std::thread::Builder::new().name("kubelet".to_owned());
        thread.spawn(|| {})?.join().ok().context("the thread")?;
        let signals = take_signals();
        ensure!(signals.is_empty(), "{signals:?}");
        Ok(())
    })
}

/// Runs `body`, which causes failures to start a process. Returns the problem that the first failure leads
/// to.
fn fork_problem(
    take_signals: &mut dyn FnMut() -> Vec<KernelSignal>,
    body: impl FnOnce() -> Result<()>,
) -> Result<Problem> {
    take_signals();
    body()?;
    let failed = take_signals().into_iter().find_map(|signal| match signal {
        KernelSignal::ForkFailed {
            who, group, error, ..
        } => Some((who, group, error)),
        _ => None,
    });
    let (who, group, error) = failed.context("no failure was reported")?;
    let room = room(who.number, group, &BTreeSet::new());
    let finding =
        explain_fork_failure(&who, error, &room).with_context(|| format!("{who}, {error}: {room:?}"))?;
    Ok(finding.problem)
}

/// Starts a process from a shell in this cgroup. Returns whether it started. The cgroup is below the root of
/// all cgroups.
fn start_one(group: &str) -> Result<bool> {
    let script = format!("echo $$ > /sys/fs/cgroup/{group}/cgroup.procs && true | true");
    Ok(Command::new("/bin/sh").args(["-c", &script]).status()?.success())
}

#[test]
fn fork_program_reports_which_limit_was_reached() -> Result<()> {
    let groups = Path::new("/sys/fs/cgroup");
    let (group, limit) = (groups.join("bomb"), Path::new("/proc/sys/kernel/threads-max"));
    with_signals(&[], |take_signals| {
        fs::write(groups.join("cgroup.subtree_control"), "+pids")?;
        fs::create_dir(&group)?;

        // The limit only allows the shell itself.
        fs::write(group.join("pids.max"), "1")?;
        let bomb = fork_problem(take_signals, || {
            ensure!(!start_one("bomb")?, "a process started above the limit");
            Ok(())
        })?;
        ensure!(bomb == Problem::GroupOutOfPids, "{bomb:?}");

        // The limit is the current number of threads. All processes continue, but none can be added.
        fs::write(group.join("pids.max"), "max")?;
        let before = fs::read_to_string(limit)?;
        let host = fork_problem(take_signals, || {
            let load = fs::read_to_string("/proc/loadavg")?;
            let threads = load.split(['/', ' ']).nth(4).context("threads")?;
            fs::write(limit, threads)?;
            ensure!(
                Command::new("/bin/true").status().is_err(),
                "a full host started a process"
            );
            Ok(())
        });
        fs::write(limit, &before)?;
        ensure!(host? == Problem::ForkFailedOutOfPids);
        take_signals();
        ensure!(start_one("bomb")?, "there is room again");
        ensure!(take_signals().is_empty());
        Ok(fs::remove_dir(&group)?)
    })
}
