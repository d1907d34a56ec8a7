//! Measures a loop that only sleeps and sends as many datagrams as an agent sends probes. Machines differ much in what a
//! wake-up and a packet cost, so the processor time of an agent needs this reference from the same run.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use detector_common::packet::Packet;
use detector_core::profile::{OBSERVERS, Profile};
use rustix::time::{ClockId, clock_gettime};

use crate::mesh::Mesh;
use crate::netns::udp_socket;

/// Lets some hosts of the mesh send to each other. Returns the mean share of a processor of one sender, in percent.
pub(super) fn measure(mesh: &Mesh, time: Duration) -> Result<f64> {
    let bind = |node| {
        udp_socket(
            mesh.network(node)?,
            &SocketAddr::new(mesh.address(node)?, 0).to_string(),
        )
    };
    let sockets: Vec<UdpSocket> = mesh
        .nodes()
        .take(OBSERVERS + 1)
        .map(bind)
        .collect::<Result<_>>()?;
    let addresses: Vec<SocketAddr> = sockets
        .iter()
        .map(UdpSocket::local_addr)
        .collect::<io::Result<_>>()?;
    let count = u32::try_from(sockets.len())?;
    scope(|scope| {
        let mut senders = Vec::new();
        for socket in &sockets {
            senders.push(scope.spawn(|| send(socket, &addresses, time)));
            // Senders on real hosts share no wake-up.
            sleep(Profile::LAN.slot / count);
        }
        let shares = senders
            .into_iter()
            .map(|sender| sender.join().map_err(|_| anyhow!("a sender panicked"))?);
        Ok(shares.sum::<Result<f64>>()? / f64::from(count))
    })
}

/// Sends one datagram in each slot, to the others in turn. Nobody reads or answers them.
fn send(socket: &UdpSocket, addresses: &[SocketAddr], time: Duration) -> Result<f64> {
    let own = socket.local_addr()?;
    let others = addresses.iter().filter(|address| **address != own);
    let (began, used_before) = (Instant::now(), processor_time()?);
    let slots = usize::try_from(time.as_nanos() / Profile::LAN.slot.as_nanos())?;
    for to in others.cycle().take(slots) {
        sleep(Profile::LAN.slot);
        socket.send_to(&[0; size_of::<Packet>()], to)?;
    }
    Ok((processor_time()? - used_before).div_duration_f64(began.elapsed()) * 100.0)
}

/// Processor time of the calling thread.
fn processor_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}
