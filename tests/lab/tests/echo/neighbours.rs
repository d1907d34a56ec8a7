//! Tests with programs of others at the same interface, before and after ours. All of them continue to work,
//! or the host names the program that hides the hook.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use aya::programs::tc::{NlOptions, TcAttachOptions, TcHandle};
use aya::programs::{LinkOrder, ProgramInfo, SchedClassifier, TcAttachType};
use aya::sys::{Stats, enable_stats};
use detector_lab::bpf::{Hook, attach_xdp, pin_dropping_marked, pin_marking, pin_returning};
use detector_lab::mounts::BPFFS;
use detector_lab::skip::skipped;

use crate::hooks::{await_kernel_echo, detach};
use crate::net::{Net, WatchedHost, best_mode, check_single_echo, in_a_net, no_tcx, subject, v4};

const UNSPEC: i32 = -1;
const OK: i32 = 0;
pub(crate) const SHOT: i32 = 2;
const XDP_DROP: i32 = 1;
const XDP_PASS: i32 = 2;

/// A port that no program uses.
const FOREIGN: u16 = 4_000;

fn pinned(hook: Hook, name: &str, action: i32) -> Result<PathBuf> {
    let pin = Path::new(BPFFS).join(name);
    pin_returning(hook, name, action, &pin)?;
    Ok(pin)
}

/// Another program at TC ingress.
pub(crate) struct Neighbour {
    program: SchedClassifier,
    pin: PathBuf,
}

impl Neighbour {
    pub(crate) fn new(name: &str, action: i32) -> Result<Self> {
        Self::made(name, |pin| pin_returning(Hook::Tc, name, action, pin))
    }

    /// Uses the program that `make` pins.
    fn made(name: &str, make: impl FnOnce(&Path) -> Result<()>) -> Result<Self> {
        let pin = Path::new(BPFFS).join(name);
        make(&pin)?;
        let program = SchedClassifier::from_pin(&pin)?;
        Ok(Self { program, pin })
    }

    /// Attaches the program by tcx, in this order.
    pub(crate) fn join(&mut self, net: &Net, order: LinkOrder) -> Result<()> {
        let options = TcAttachOptions::TcxOrder(order);
        let attach = || {
            self.program
                .attach_with_options("eth0", TcAttachType::Ingress, options)
        };
        net.subject.enter(attach)??;
        Ok(())
    }

    /// Attaches the program as a legacy filter. Of several filters with one priority, the newest runs first.
    /// Cilium's filter has the same priority as ours.
    pub(crate) fn filter(&mut self, net: &Net, priority: u16) -> Result<()> {
        let options = TcAttachOptions::Netlink(NlOptions {
            priority,
            handle: TcHandle::new(0, 1),
            classid: None,
        });
        let attach = || {
            self.program
                .attach_with_options("eth0", TcAttachType::Ingress, options)
        };
        net.subject.enter(attach)??;
        Ok(())
    }

    /// How often the program has run. The kernel only counts while statistics are enabled.
    fn runs(&self) -> Result<u64> {
        Ok(ProgramInfo::from_pin(&self.pin)?.run_count())
    }
}

/// Checks that the other program still sees packets that are not ours.
fn still_runs(net: &Net, runs: impl Fn() -> Result<u64>) -> Result<()> {
    let _counts = enable_stats(Stats::RunTime)?;
    let before = runs()?;
    let from = net.bind(&net.observer, v4(3), 0)?;
    let deadline = Instant::now() + Duration::from_secs(20);
    while runs()? == before {
        ensure!(
            Instant::now() < deadline,
            "the other program does not run any more"
        );
        from.send_to(&[7; 9], (v4(2), FOREIGN))?;
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Tells both hosts the hardware address of the other one. A program that drops everything would also drop
/// their requests for it.
fn set_neighbours(net: &Net) -> Result<()> {
    check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
    for (of, other, last) in [(&net.observer, &net.subject, 2), (&net.subject, &net.observer, 3)] {
        let shown = other.exec(&["ip", "-o", "link", "show", "eth0"])?;
        let address = shown
            .split("link/ether ")
            .nth(1)
            .and_then(|rest| rest.split(' ').next());
        let address = address.context("no hardware address")?;
        let ip = v4(last).to_string();
        of.exec(&[
            "ip",
            "neigh",
            "replace",
            &ip,
            "lladdr",
            address,
            "dev",
            "eth0",
            "nud",
            "permanent",
        ])?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn program_after_the_hook_sees_foreign_packets() -> Result<()> {
    for (choice, action) in [("tc", OK), ("tc", SHOT), ("clsact", OK), ("clsact", SHOT)] {
        if choice == "tc" && no_tcx().is_some() {
            continue;
        }
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let before = host.last().to_owned();
            set_neighbours(net)?;
            let mut after = Neighbour::new("after", action)?;
            match choice {
                "tc" => after.join(net, LinkOrder::last())?,
                _ => after.filter(net, 2)?,
            }
            still_runs(net, || after.runs())?;
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            ensure!(host.last() == before, "{}", host.last());
            Ok(())
        })
        .with_context(|| format!("echo by {choice}, {action} after it"))?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn program_before_the_hook_stays_when_it_passes_packets() -> Result<()> {
    for choice in ["tc", "clsact"] {
        if choice == "tc" && no_tcx().is_some() {
            continue;
        }
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let line = host.last().to_owned();
            set_neighbours(net)?;
            let mut before = Neighbour::new("before", UNSPEC)?;
            match choice {
                "tc" => before.join(net, LinkOrder::first())?,
                _ => before.filter(net, 1)?,
            }
            still_runs(net, || before.runs())?;
            // This is twice the time in which the agent notices a hidden hook.
            let end = Instant::now() + Duration::from_secs(2);
            while Instant::now() < end {
                check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            }
            ensure!(host.last() == line, "{}", host.last());
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// Another program ends the chain before the hook, or drops packets. The agent moves the hook in front of it,
/// and both work.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn hidden_hook_moves_to_the_front() -> Result<()> {
    for (choice, action) in [("tc", OK), ("tc", SHOT), ("clsact", OK), ("clsact", SHOT)] {
        if choice == "tc" && no_tcx().is_some() {
            continue;
        }
        in_a_net(|net| {
            let mut host = WatchedHost::start(net, &subject(choice))?;
            set_neighbours(net)?;
            let mut hides = Neighbour::new("hides", action)?;
            match choice {
                "tc" => hides.join(net, LinkOrder::first())?,
                _ => hides.filter(net, 1)?,
            }
            let began = Instant::now();
            ensure_hidden(net)?;
            await_kernel_echo(net)?;
            eprintln!(
                "{choice}, {action}: answered again after {} ms",
                began.elapsed().as_millis()
            );
            host.await_line("that it was hidden", |line| {
                line.contains("lost once") && !line.contains("hidden") && !line.starts_with("user")
            })?;
            check_single_echo(&mut net.prober(v4(3), v4(2))?)?;
            still_runs(net, || hides.runs())
        })
        .with_context(|| format!("echo by {choice}, {action} before it"))?;
    }
    Ok(())
}

/// No legacy filter can run before a tcx program, so moving the filter would not help.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn hook_returns_to_tcx_when_a_tcx_program_hides_its_filter() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_a_net(|net| {
        // The link cannot be pinned while this directory has its name.
        let obstacle = Path::new(BPFFS).join(format!("node-failure-detector/link-{}", net.index()?));
        std::fs::create_dir_all(&obstacle)?;
        let mut host = WatchedHost::start(net, &subject("tc"))?;
        ensure!(host.last().starts_with("clsact: "), "{}", host.last());
        std::fs::remove_dir(&obstacle)?;
        let mut hides = Neighbour::new("hides", OK)?;
        hides.join(net, LinkOrder::first())?;
        await_kernel_echo(net)?;
        host.await_line("that it uses tcx", |line| line.starts_with("tcx: "))?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)
    })
}

/// Checks that the kernel program does not answer the first probe after the other program was attached.
fn ensure_hidden(net: &Net) -> Result<()> {
    let echo = net.prober(v4(3), v4(2))?.try_get_echo()?;
    ensure!(
        echo.as_ref().is_none_or(|echo| echo.health() != 0),
        "not hidden: {echo:?}"
    );
    Ok(())
}

/// Another program moves in front of the hook again and again. The agent leaves it there in the end, and
/// names it.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn program_that_keeps_hiding_the_hook_is_reported() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_a_net(|net| {
        let mut host = WatchedHost::start(net, &subject("tc"))?;
        set_neighbours(net)?;
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let insists = scope.spawn(|| insist(net, &stop));
            let mut prober = net.prober(v4(3), v4(2))?;
            let end = Instant::now() + Duration::from_secs(6);
            while Instant::now() < end {
                prober.get_echo()?;
                std::thread::sleep(Duration::from_millis(10));
            }
            let line = host.await_line("which program hides it", |line| {
                line.contains("hidden by TC program `insists` (id ")
            });
            stop.store(true, Ordering::Relaxed);
            let attached = insists.join().map_err(|_| anyhow::anyhow!("it panicked"))??;
            let line = line?;
            // The other program is attached at first, and each time after the hook moved in front of it. The
            // hook does so after 0.5 s, and then after longer and longer pauses.
            ensure!(
                (2..=5).contains(&attached),
                "it was attached {attached} times in 6 s: {line}"
            );
            Ok(())
        })
    })
}

/// Moves a program to the front whenever it is not there. Returns how often.
fn insist(net: &Net, stop: &AtomicBool) -> Result<u32> {
    let mut attached = 0;
    let mut insists = Neighbour::new("insists", OK)?;
    let own = insists.program.info()?.id();
    while !stop.load(Ordering::Relaxed) {
        let query = || SchedClassifier::query_tcx("eth0", TcAttachType::Ingress);
        let (_, programs) = net.subject.enter(query)??;
        if programs.first().map(ProgramInfo::id) != Some(own) {
            // This also drops the old link.
            insists.program = SchedClassifier::from_pin(&insists.pin)?;
            // The kernel refuses this while the agent moves its hook, or while the old link exists. The next
            // round tries again.
            attached += u32::from(insists.join(net, LinkOrder::first()).is_ok());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(attached)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agent_names_a_foreign_xdp_program_only_when_it_drops() -> Result<()> {
    for choice in ["auto", "xdp"] {
        in_a_net(|net| {
            let pin = pinned(Hook::Xdp, "passes", XDP_PASS)?;
            let index = net.index()?;
            let passes = net.subject.enter(|| attach_xdp(&pin, index))??;
            let mut host = WatchedHost::start(net, &subject(choice))?;
            let line = host.last().to_owned();
            ensure!(line.starts_with(best_mode().as_str()), "{line}");
            set_neighbours(net)?;
            still_runs(net, || Ok(ProgramInfo::from_pin(&pin)?.run_count()))?;
            ensure!(host.last() == line, "{}", host.last());
            drop(passes);

            let pin = pinned(Hook::Xdp, "drops", XDP_DROP)?;
            let mut prober = net.prober(v4(3), v4(2))?;
            let deadline = Instant::now() + Duration::from_secs(20);
            let drops = loop {
                let attached = net.subject.enter(|| attach_xdp(&pin, index))?;
                if let Ok(drops) = attached {
                    break drops;
                }
                // With `--echo xdp`, the agent may attach its own program first.
                let _ = detach("xdp-");
                ensure!(Instant::now() < deadline, "{attached:?}");
            };
            while !host.last().contains("hidden by XDP program `drops` (id ") {
                let packet = prober.next_probe();
                prober.send(zerocopy::IntoBytes::as_bytes(&packet))?;
                ensure!(Instant::now() < deadline, "no program is named: {}", host.last());
                std::thread::sleep(Duration::from_millis(10));
            }
            drop((drops, prober));
            await_kernel_echo(net)?;
            host.await_line("that it is not hidden any more", |line| !line.contains("hidden"))?;
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// A mark or a queue on a received probe has another meaning on a sent echo. Policies route by a mark, and a
/// receive queue may not exist for sending.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn echo_takes_no_mark_and_no_queue_from_its_probe() -> Result<()> {
    if let Some(why) = no_tcx() {
        return skipped("tcx", &why);
    }
    in_a_net(|net| {
        let (_host, _) = net.start(&subject("tc"))?;
        set_neighbours(net)?;
        let mut before = Neighbour::made("before", |pin| pin_marking("before", pin))?;
        before.join(net, LinkOrder::first())?;
        let mut out = Neighbour::made("out", |pin| pin_dropping_marked("out", pin))?;
        let attach = || out.program.attach("eth0", TcAttachType::Egress);
        net.subject.enter(attach)??;
        still_runs(net, || before.runs())?;
        check_single_echo(&mut net.prober(v4(3), v4(2))?)
    })
}
