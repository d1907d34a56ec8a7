//! Other pod networks than the lab's plain routes: real flannel, and a double of the plugins that use eBPF.

use std::net::UdpSocket;

use anyhow::Result;
use detector_lab::firewall::{Direction, Firewall, Port};
use detector_lab::netns::{Bridge, Namespace, udp_socket};

use crate::LIMIT;

/// Whether a packet from one socket reaches the other. A second packet, between ports that are always open, ends the wait.
fn arrives([from, open_from]: [&UdpSocket; 2], [to, open_to]: [&UdpSocket; 2]) -> Result<bool> {
    from.send_to(b"?", to.local_addr()?)?;
    open_from.send_to(b"?", open_to.local_addr()?)?;
    open_to.set_read_timeout(Some(LIMIT))?;
    open_to.recv(&mut [0])?;
    to.set_read_timeout(Some(std::time::Duration::from_millis(100)))?;
    Ok(to.recv(&mut [0]).is_ok())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn firewall_closes_only_its_direction_and_port() -> Result<()> {
    let (hub, host) = (Namespace::create("hub")?, Namespace::create("host")?);
    Bridge::create(&hub, "10.0.0.1/24")?.connect(&host, "host", "10.0.0.2/24")?;
    let outside = [
        &udp_socket(&hub, "10.0.0.1:273")?,
        &udp_socket(&hub, "10.0.0.1:274")?,
    ];
    let inside = [
        &udp_socket(&host, "10.0.0.2:273")?,
        &udp_socket(&host, "10.0.0.2:274")?,
    ];
    for (rule, in_and_out) in [
        ((Direction::Ingress, Port::AGENT), [false, true]),
        ((Direction::Egress, Port::AGENT), [true, false]),
        ((Direction::Egress, Port::Tcp(273)), [true, true]),
    ] {
        let _firewall = Firewall::close_in(&host, &[rule])?;
        let found = [arrives(outside, inside)?, arrives(inside, outside)?];
        assert_eq!(found, in_and_out, "{rule:?}");
    }
    Ok(())
}
