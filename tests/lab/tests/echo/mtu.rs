//! Tests of paths with a smaller MTU than the host's own link. With the smallest MTU that IPv6 allows, our
//! messages need no fragments. An even smaller MTU does not block the socket.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::realtime::socket::{MeshSocket, SendResult};
use detector_common::packet::SIZE;
use detector_core::seal::MAX_DATAGRAM;
use detector_lab::echo::PORT;
use detector_lab::frames::Frames;
use detector_lab::netns::Namespace;

use crate::routed::{Routed, far, far6, in_a_routed_net, route};

const LIMIT: Duration = Duration::from_secs(10);
/// Length of the Ethernet, IPv6 and UDP headers.
const HEADERS: usize = 14 + 40 + 8;

fn narrow(routed: &Routed<'_>, mtu: &str) -> Result<()> {
    for (namespace, interface) in [(&routed.routers[0], "far"), (&routed.far, "br0")] {
        namespace.exec(&["ip", "link", "set", interface, "mtu", mtu])?;
    }
    Ok(())
}

fn mesh_socket(namespace: &Namespace) -> Result<MeshSocket> {
    Ok(namespace.enter(|| MeshSocket::bind(PORT))??)
}

/// Whether a datagram of this length arrives before `deadline`.
fn await_length(socket: &MeshSocket, length: usize, deadline: Instant) -> Result<bool> {
    let mut buffer = [0; 2_048];
    while Instant::now() < deadline {
        match socket.receive(&mut buffer)? {
            Some((got, _)) if got == length => return Ok(true),
            Some(_) => {}
            None => std::thread::sleep(Duration::from_millis(1)),
        }
    }
    Ok(false)
}

/// Runs `body` with the mesh sockets of a host on the near side, and of a host behind a router.
fn with_both(body: impl FnOnce(&Routed<'_>, &MeshSocket, &MeshSocket) -> Result<()> + Send) -> Result<()> {
    in_a_routed_net(|routed| {
        route(&routed.net.observer, "10.79.0.0/24 via 10.77.0.11")?;
        route(&routed.net.observer, "fd79::/64 via fd77::11")?;
        body(
            routed,
            &mesh_socket(&routed.net.observer)?,
            &mesh_socket(&routed.far)?,
        )
    })
}

fn to(address: IpAddr) -> SocketAddr {
    SocketAddr::new(address, PORT)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn longest_message_needs_no_fragments_at_the_ipv6_minimum() -> Result<()> {
    with_both(|routed, near, distant| {
        narrow(routed, "1280")?;
        let wire = Frames::open(&routed.far, "br0")?;
        for address in [far(3), far6(3)] {
            // The very first message waits on each hop until the neighbour is found.
            ensure!(near.send(to(address), &[0; MAX_DATAGRAM]) == SendResult::Left);
            let came = await_length(distant, MAX_DATAGRAM, Instant::now() + LIMIT)?;
            ensure!(came, "{address}: it did not arrive");
            let family = if address.is_ipv4() { 20 } else { 0 };
            let whole = HEADERS + MAX_DATAGRAM - family;
            wire.receive(|frame| frame.len() == whole)
                .with_context(|| format!("{address}: not in one piece"))?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn smaller_mtu_costs_one_message_and_no_probe() -> Result<()> {
    with_both(|routed, near, distant| {
        narrow(routed, "600")?;
        let mut came = false;
        let deadline = Instant::now() + LIMIT;
        // The router reports the MTU of its link (EMSGSIZE). The kernel returns this error to the next call,
        // whatever that call sends.
        while !came && Instant::now() < deadline {
            ensure!(
                near.send(to(far(3)), &[0; MAX_DATAGRAM]) == SendResult::Left,
                "a message was not sent"
            );
            for _ in 0..10 {
                std::thread::sleep(Duration::from_millis(2));
                ensure!(
                    near.send(to(far(3)), &[0; SIZE]) == SendResult::Left,
                    "a probe was not sent"
                );
            }
            came = await_length(distant, MAX_DATAGRAM, Instant::now() + Duration::from_millis(200))?;
        }
        ensure!(came, "no long message arrived");
        near.clear_errors();
        ensure!(near.fault().is_none() && near.send(to(far(3)), &[0; SIZE]) == SendResult::Left);
        Ok(())
    })
}
