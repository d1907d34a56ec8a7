//! Tests of probes that the receive path merged into one frame after a stall (GRO). The kernel program passes
//! such a frame to the agent's socket. The kernel splits it again on the way.

use std::collections::BTreeSet;
use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector_common::check::Refusal;
use detector_common::count::Count;
use detector_common::packet::{Packet, SIZE, health, kind};
use detector_lab::skip::skipped;
use zerocopy::{FromBytes as _, IntoBytes as _};

use crate::answers::counters;
use crate::net::{WatchedHost, in_a_net, subject, v4, v6};

/// Sets the segment size of a socket. Longer datagrams then leave as one frame, like the frames that GRO
/// makes of several datagrams. The kernel splits the frame before a receiver that cannot take it.
fn send_segments_of(socket: &UdpSocket, bytes: usize) -> Result<()> {
    let size = libc::c_int::try_from(bytes)?;
    // SAFETY: the descriptor is open, and the kernel reads one integer, which lives until the call ends.
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_UDP,
            libc::UDP_SEGMENT,
            (&raw const size).cast(),
            libc::socklen_t::try_from(size_of_val(&size))?,
        )
    };
    ensure!(set == 0, "UDP_SEGMENT: {}", io::Error::last_os_error());
    Ok(())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn merged_probes_get_one_echo_each() -> Result<()> {
    const MERGED: usize = 4;
    for choice in ["tc", "xdp"] {
        in_a_net(|net| {
            let host = subject(choice);
            let (_host, _) = net.start(&host)?;
            for (from, to) in [(v4(3), v4(2)), (v6(3), v6(2))] {
                let mut prober = net.prober(from, to)?;
                prober.warm_up()?;
                let merged = Count::Refused(Refusal::Length);
                let before = counters(net, &host, |_| true)?.kernel(merged);
                send_segments_of(prober.socket(), SIZE)?;
                let probes: Vec<Packet> = (0..MERGED).map(|_| prober.next_probe()).collect();
                prober.send(probes.as_bytes())?;
                let mut unanswered: BTreeSet<u64> = probes.iter().map(|probe| probe.sequence.get()).collect();
                let mut by_socket = true;
                while !unanswered.is_empty() {
                    let bytes = prober
                        .await_datagram()
                        .with_context(|| format!("{} of {MERGED} were not answered", unanswered.len()))?;
                    let echo = Packet::read_from_bytes(&bytes).ok().context("another length")?;
                    ensure!(
                        echo.kind() == kind::ECHO && unanswered.remove(&echo.sequence.get()),
                        "{echo:?}"
                    );
                    by_socket &= echo.health() == health::USER_ECHO;
                }
                // On kernels that pass on such a frame, the probes came as one frame. So the socket answered
                // them.
                let now = counters(net, &host, |_| true)?.kernel(merged);
                if now == before && !by_socket {
                    return skipped("merged", "the sender's kernel cuts such frames itself");
                }
                ensure!(
                    now == before + 1 && by_socket,
                    "{before} and then {now} were merged"
                );
            }
            Ok(())
        })
        .with_context(|| format!("echo by {choice}"))?;
    }
    Ok(())
}

/// Merged probes reach the socket, but they do not count as packets that bypass the hook.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn merged_probes_do_not_count_as_bypass() -> Result<()> {
    const MERGED: usize = 4;
    in_a_net(|net| {
        let mut host = WatchedHost::start(net, &subject("tc"))?;
        let line = host.last().to_owned();
        let mut prober = net.prober(v4(3), v4(2))?;
        prober.warm_up()?;
        send_segments_of(prober.socket(), SIZE)?;
        // This is three times as long as the agent waits before it reports a bypass.
        let end = Instant::now() + Duration::from_millis(1_500);
        while Instant::now() < end {
            let probes: Vec<Packet> = (0..MERGED).map(|_| prober.next_probe()).collect();
            prober.send(probes.as_bytes())?;
            for _ in 0..MERGED {
                prober.await_datagram()?;
            }
            ensure!(host.last() == line, "{}", host.last());
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    })
}
