//! Tests that the agent attaches a lost hook again while it runs. Each probe gets an echo meanwhile.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::datapath::{EchoMode, pin_host_key, pinned_host_key, pinned_keys};
use detector_core::keys::HostKey;
use detector_core::keys::record::KeyRecord;
use detector_lab::bpf::{Hook, attach_xdp, detach_link, pin_returning};
use detector_lab::mounts::BPFFS;

use crate::net::{Net, WatchedHost, best_mode, check_single_echo, in_a_net, subject, v4};
use crate::pins::{kernel_objects, probe_continuously};

/// Pins of the links whose names begin with `prefix`.
fn links(prefix: &str) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(Path::new(BPFFS).join("node-failure-detector"))?;
    let named = entries.filter_map(Result::ok).map(|entry| entry.path());
    let begins = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(prefix)
    };
    Ok(named.filter(begins).collect())
}

pub(crate) fn detach(prefix: &str) -> Result<()> {
    let links = links(prefix)?;
    ensure!(links.len() == 1, "{links:?}");
    links.iter().try_for_each(|pin| detach_link(pin))
}

fn unpin(prefix: &str) -> Result<()> {
    let links = links(prefix)?;
    ensure!(links.len() == 1, "{links:?}");
    links.iter().try_for_each(|pin| Ok(std::fs::remove_file(pin)?))
}

fn tc(net: &Net, arguments: &[&str]) -> Result<()> {
    net.subject.exec(&[&["tc"], arguments].concat())?;
    Ok(())
}

/// Removes a hook.
type Remove = fn(&Net) -> Result<()>;

const QDISC: &str = "the qdisc";

/// All ways to remove a hook on this kernel: value of `--echo`, description and function.
fn removals() -> Vec<(&'static str, &'static str, Remove)> {
    let mut removals: Vec<(&str, &str, Remove)> = vec![
        ("clsact", "all filters", |net| {
            tc(net, &["filter", "del", "dev", "eth0", "ingress"])
        }),
        ("clsact", "our filter", |net| {
            tc(
                net,
                &[
                    "filter",
                    "del",
                    "dev",
                    "eth0",
                    "ingress",
                    "prio",
                    "1",
                    "handle",
                    "0x6e666401",
                    "bpf",
                ],
            )
        }),
        ("clsact", QDISC, |net| {
            tc(net, &["qdisc", "del", "dev", "eth0", "clsact"])
        }),
        ("xdp", "XDP, detached", |_| detach("xdp-")),
        ("xdp", "XDP, unpinned", |_| unpin("xdp-")),
    ];
    if best_mode() == EchoMode::Tcx {
        removals.push(("tc", "tcx, detached", |_| detach("link-")));
        removals.push(("tc", "tcx, unpinned", |_| unpin("link-")));
    }
    removals
}

/// Runs `body` while a prober sends probes all the time. At most `lost` probes may get no echo. The kernel
/// program or the socket may answer.
fn while_probing<T>(net: &Net, lost: usize, body: impl FnOnce() -> Result<T>) -> Result<T> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| probe_continuously(net, &stop));
        let done = body();
        stop.store(true, Ordering::Relaxed);
        let sent = asking
            .join()
            .map_err(|_| anyhow::anyhow!("the prober panicked"))?;
        let done = done?;
        let (sent, missed) = sent?;
        ensure!(
            missed.len() <= lost,
            "{} of {sent} probes got no echo: {missed:x?}",
            missed.len()
        );
        Ok(done)
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agent_attaches_a_removed_hook_again() -> Result<()> {
    for (choice, what, remove) in removals() {
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let before = host.last().to_owned();
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            // The kernel stops an interface from sending for a moment when this qdisc is removed, and when it
            // is added.
            let lost = if what == QDISC { 20 } else { 0 };
            let took = while_probing(net, lost, || {
                remove(net)?;
                let taken = Instant::now();
                host.await_line("that it is back", |line| {
                    line.contains("lost once") && line.starts_with(mode_of(&before))
                })?;
                Ok(taken.elapsed())
            })?;
            eprintln!("{what}: back after {} ms", took.as_millis());
            check_single_echo(&mut net.prober(v4(3), v4(2))?).context("not back")
        })
        .with_context(|| format!("{choice}, {what}"))?;
    }
    Ok(())
}

/// The echo mode of a host: the first word of its line.
fn mode_of(line: &str) -> &str {
    line.split(':').next().unwrap_or_default()
}

/// The agent restores the pins that the next agent needs: the same maps and program, and the host's key.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agent_restores_removed_pins() -> Result<()> {
    for choice in ["tc", "clsact"] {
        in_a_net(|net| {
            let record = KeyRecord {
                node_uid: "uid-1".to_owned(),
                key: HostKey([7; 32]),
            };
            pin_host_key(Path::new(BPFFS), &record)?;
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let first_line = host.last().to_owned();
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            let pinned = || -> Result<Vec<String>> {
                let is_kept = |line: &String| line.starts_with(BPFFS) && !line.contains(": link ");
                Ok(kernel_objects(net)?.into_iter().filter(is_kept).collect())
            };
            let before = pinned()?;
            ensure!(before.len() == 11, "{before:#?}");
            while_probing(net, 0, || {
                // The rename removes all pins in one step. Otherwise the agent would restore the first ones
                // before the last ones are gone.
                let (pins, gone) = (
                    Path::new(BPFFS).join("node-failure-detector"),
                    Path::new(BPFFS).join("gone"),
                );
                std::fs::rename(&pins, &gone)?;
                std::fs::remove_dir_all(&gone)?;
                let deadline = Instant::now() + Duration::from_secs(20);
                while !pinned().is_ok_and(|now| now == before) {
                    ensure!(Instant::now() < deadline, "{:#?}", kernel_objects(net));
                    std::thread::sleep(Duration::from_millis(5));
                }
                // A tcx link is detached when its pin is removed.
                let is_lost = first_line.starts_with("tcx");
                host.await_line("the same hook", |line| {
                    line.contains("lost once") == is_lost && mode_of(line) == mode_of(&first_line)
                })
            })?;
            drop(host);
            check_single_echo(&mut net.prober(v4(3), v4(2))?).context("without an agent")?;
            ensure!(pinned_keys(Path::new(BPFFS)).len() == 1 && pinned()? == before);
            ensure!(pinned_host_key(Path::new(BPFFS))? == Some(record));
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn tc_answers_when_another_program_replaces_xdp() -> Result<()> {
    in_a_net(|net| {
        let pin = Path::new(BPFFS).join("another");
        pin_returning(Hook::Xdp, "another", 2, &pin)?;
        let mut host = WatchedHost::start(net, &subject("xdp"))?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
        let index = net.index()?;
        let deadline = Instant::now() + Duration::from_secs(20);
        // This is a race: the agent may attach its own program first.
        let another = loop {
            let _ = detach("xdp-");
            if let Ok(another) = net.subject.enter(|| attach_xdp(&pin, index))? {
                break another;
            }
            ensure!(Instant::now() < deadline, "no other program can be attached");
        };
        let tc = best_mode().as_str();
        host.await_line("that it is replaced", |line| {
            line.starts_with(&format!("{tc}: eth0 by {tc} (XDP: ")) && line.contains("lost")
        })?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
        // When the other program is gone, the agent attaches its own again.
        drop(another);
        host.await_line("that it is back", |line| line.starts_with("xdp-generic: "))?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn renamed_or_restarted_interface_keeps_its_hook() -> Result<()> {
    for choice in ["auto", "clsact", "xdp"] {
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            for arguments in [&["down"][..], &["name", "other"], &["up"]] {
                let device = if arguments == ["up"] { "other" } else { "eth0" };
                net.subject
                    .exec(&[&["ip", "link", "set", device], arguments].concat())?;
            }
            let line = host.await_line("the new name", |line| line.contains("other by"))?;
            ensure!(!line.contains("eth0 by") && !line.contains("lost"), "{line}");
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            ensure!(!host.last().contains("lost"), "{}", host.last());
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn recreated_interface_gets_a_hook() -> Result<()> {
    for choice in ["auto", "clsact", "xdp"] {
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let before = host.last().to_owned();
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            net.subject.exec(&["ip", "link", "del", "eth0"])?;
            host.await_line("that it is gone", |line| {
                line.contains("no interface leads to a member")
            })?;
            net.connect_subject(None)?;
            host.await_line("that it is back", |line| line == before)?;
            check_single_echo(&mut net.prober(v4(3), v4(2))?)
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// The index is the same. Only the missing hook shows that this is another interface.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn recreated_interface_with_the_same_index_gets_a_hook() -> Result<()> {
    for choice in ["auto", "clsact", "xdp"] {
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let before = mode_of(host.last()).to_owned();
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            let index = net.index()?.to_string();
            net.subject.exec(&["ip", "link", "del", "eth0"])?;
            net.connect_subject(Some(&index))?;
            await_kernel_echo(net)?;
            host.await_line("that it is back", |line| mode_of(line) == before)?;
            check_single_echo(&mut net.prober(v4(3), v4(2))?)
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// Sends probes until the kernel answers, for at most 20 s.
pub(crate) fn await_kernel_echo(net: &Net) -> Result<()> {
    let mut prober = net.prober(v4(3), v4(2))?;
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match prober.try_get_echo()? {
            Some(echo) if echo.health() == 0 => return Ok(()),
            other => ensure!(Instant::now() < deadline, "not answered by the kernel: {other:?}"),
        }
        // Slower than the rate limit of a member.
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Another program removes the hook as soon as it is back. The agent waits longer before each new try, and
/// reports how often the hook was lost.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agent_waits_longer_after_each_loss_of_a_hook() -> Result<()> {
    in_a_net(|net| {
        let mut host = WatchedHost::start(net, &subject("clsact"))?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
        let taken = while_probing(net, 0, || {
            let mut taken = 0;
            let end = Instant::now() + Duration::from_secs(4);
            while Instant::now() < end {
                if !net
                    .subject
                    .exec(&["tc", "filter", "show", "dev", "eth0", "ingress"])?
                    .is_empty()
                {
                    tc(net, &["filter", "del", "dev", "eth0", "ingress"])?;
                    taken += 1;
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(taken)
        })?;
        // The first hook is lost, and those that the agent attached at once, 0.5 s later, 1 s later, and 2 s
        // after that.
        ensure!((3..=5).contains(&taken), "removed {taken} times in 4 s");
        let lost = format!("lost {taken} times");
        host.await_line("how often it was lost", |line| line.contains(&lost))?;
        host.await_line("that it is back", |line| line.starts_with("clsact: "))?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)
    })
}
