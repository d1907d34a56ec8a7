//! Tests that the agent's socket answers probes if the kernel program cannot. The agent reports the reason.

use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::datapath::{Config, DatagramResult, EchoChoice, EchoMode, detach};
use detector_common::packet::health;
use detector_lab::echo::{EchoHost, HostDatapath, PORT, Prober, pair_key, probe};
use detector_lab::mounts::BPFFS;
use zerocopy::IntoBytes as _;

use crate::net::{BOOT, Net, OBSERVER, SUBJECT, best_mode, check_best_mode, in_a_net, subject, v4, v6};
use crate::tunnels::{DEVICE, open_tun};

fn check_socket_echo(net: &Net, host: &EchoHost, why: &str) -> Result<()> {
    let (_host, mode) = net.start(host)?;
    ensure!(mode.starts_with("user: ") && mode.contains(why), "{mode}");
    await_socket(&mut net.prober(v4(3), v4(2))?)
}

/// Sends probes until the socket answers, and not the kernel program. The kernel detaches a link with a
/// delay. Each probe on the way must get an echo.
fn await_socket(prober: &mut Prober) -> Result<()> {
    let mut echo = prober.warm_up()?;
    let deadline = Instant::now() + Duration::from_secs(5);
    while echo.health() != health::USER_ECHO {
        ensure!(Instant::now() < deadline, "the hook is still there: {echo:?}");
        // Slower than the rate limit of a member.
        std::thread::sleep(Duration::from_millis(10));
        echo = prober.get_echo().context("no echo after the hook was removed")?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn socket_answers_without_a_bpf_file_system() -> Result<()> {
    in_a_net(|net| {
        let host = EchoHost {
            bpffs: PathBuf::from("/proc/no-such-place"),
            ..subject("auto")
        };
        check_socket_echo(net, &host, "/proc/no-such-place: no BPF file system")
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn socket_answers_without_a_route_to_a_member() -> Result<()> {
    in_a_net(|net| {
        let host = EchoHost {
            members: vec![(OBSERVER, "198.51.100.1".parse()?)],
            ..subject("auto")
        };
        check_socket_echo(
            net,
            &host,
            "no interface leads to a member: Network is unreachable",
        )
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn interface_with_an_unknown_header_gets_no_hook() -> Result<()> {
    in_a_net(|net| {
        let tun = open_tun(&net.subject)?;
        // SAFETY: the descriptor is open, and this request takes a number.
        let result = unsafe {
            libc::ioctl(
                tun.as_raw_fd(),
                libc::TUNSETLINK,
                libc::c_ulong::from(libc::ARPHRD_PPP),
            )
        };
        ensure!(result == 0, "TUNSETLINK: {}", std::io::Error::last_os_error());
        net.subject
            .exec(&["ip", "addr", "add", "10.88.0.1/24", "dev", DEVICE])?;
        net.subject.exec(&["ip", "link", "set", DEVICE, "up"])?;
        let ids = 100..;
        let addresses = ["10.88.0.2".parse()?, v4(3), v6(3), v4(2)];
        let host = EchoHost {
            members: ids.zip(addresses).collect(),
            ..subject("auto")
        };
        let datapath = net.subject.enter(|| host.open())??;
        let (mode, reason) = (datapath.mode(), datapath.reason());
        ensure!(mode == EchoMode::User, "{reason}");
        ensure!(
            reason.contains(
                "tunnel0 by user (tunnel0 is no Ethernet, WireGuard or tun interface (hardware type 512))"
            ),
            "{reason}"
        );
        let eth0 = format!("eth0 by {}", best_mode().as_str());
        ensure!(reason.contains(&eth0) && !reason.contains("lo by"), "{reason}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn probes_get_echoes_while_the_hook_is_removed() -> Result<()> {
    in_a_net(|net| {
        let (_host, _) = net.start(&subject("tc"))?;
        let mut prober = net.prober(v4(3), v4(2))?;
        ensure!(prober.warm_up()?.health() == 0);
        net.subject.enter(|| detach(Path::new(BPFFS)))??;
        await_socket(&mut prober)?;
        let datapath = net.subject.enter(|| subject("tc").open())??;
        check_best_mode(&datapath)?;
        let echo = prober.get_echo().context("no echo after the hook was put back")?;
        ensure!(echo.health() == 0, "{echo:?}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn socket_answers_the_members_of_the_earlier_agent() -> Result<()> {
    in_a_net(|net| {
        drop(net.start(&subject("tc"))?);
        let config = Config {
            port: PORT,
            echo: EchoChoice::User,
            bpffs: BPFFS.into(),
            members: Vec::new(),
        };
        let mut datapath = net.subject.enter(|| HostDatapath::new(&config))?;
        datapath.set_local_node(SUBJECT, BOOT, 2)?;
        let mut datagram = probe(OBSERVER, SUBJECT, 1 << 32).as_bytes().to_vec();
        let handled = datapath.handle_datagram(&mut datagram, 1);
        ensure!(handled == DatagramResult::Reply { peer: OBSERVER }, "{handled:?}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agent_removes_old_hooks_when_echo_is_user() -> Result<()> {
    for choice in ["tc", "clsact", "xdp"] {
        in_a_net(|net| {
            drop(net.start(&subject(choice))?);
            net.prober(v4(3), v4(2))?.warm_up()?;
            check_socket_echo(net, &subject("user"), "asked for")
        })
        .with_context(|| format!("after {choice}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn hooks_follow_the_routes_to_the_members() -> Result<()> {
    in_a_net(|net| {
        let host = EchoHost {
            members: vec![(OBSERVER, v4(3))],
            ..subject("auto")
        };
        let config = Config {
            port: PORT,
            echo: EchoChoice::Auto,
            bpffs: BPFFS.into(),
            members: Vec::new(),
        };
        let mut datapath = net.subject.enter(|| HostDatapath::new(&config))?;
        ensure!(
            datapath.mode() == EchoMode::User && datapath.reason() == "no member is known yet",
            "{}",
            datapath.reason()
        );
        net.subject.enter(|| -> Result<()> {
            datapath.set_local_node(host.id, host.boot, 1)?;
            datapath.set_peers(&[(OBSERVER, pair_key(SUBJECT, OBSERVER))].into())?;
            datapath.follow();
            let reason = datapath.reason();
            ensure!(
                reason == "no interface leads to a member: no address is known",
                "{reason}"
            );
            datapath.hooks.set_members(&[v4(3)]);
            check_best_mode(&datapath)
        })??;
        net.prober(v4(3), v4(2))?.warm_up()?;
        // The new interface has another index.
        net.reconnect_subject()?;
        net.subject.enter(|| datapath.hooks.set_members(&[v4(3)]))?;
        check_best_mode(&datapath)?;
        net.prober(v4(3), v4(2))?.warm_up()?;
        let links = std::fs::read_dir(Path::new(BPFFS).join("node-failure-detector"))?
            .filter(|entry| entry.as_ref().is_ok_and(|entry| !entry.path().is_dir()));
        ensure!(
            links.count() == usize::from(best_mode() == EchoMode::Tcx),
            "the link of the removed interface was kept"
        );
        Ok(())
    })
}
