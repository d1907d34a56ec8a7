//! A host firewall like those of Calico's eBPF mode and of Cilium: tcx programs behind the agent's.
//!
//! At ingress, the agent's program therefore sees probes and echoes before the firewall does. At egress, the firewall sees
//! the echoes that this program sends, which nftables does not. It keeps no state, so it also drops replies to a closed port.

use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rustix::net::{AddressFamily, SocketType, netdevice, socket};

use crate::bpf::{self, ATTACH_EGRESS, ATTACH_INGRESS};
use crate::failover::gate::host;
use crate::lab::Lab;
use crate::netns::Namespace;

/// The packets that a rule looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Those that the host receives.
    Ingress,
    /// Those that it sends.
    Egress,
}

/// The destination port of the IPv4 packets that a rule drops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// A port of UDP.
    Udp(u16),
    /// A port of TCP.
    Tcp(u16),
}

impl Port {
    /// The default port of agents: probes, echoes, and all messages to an agent.
    pub const AGENT: Self = Self::Udp(273);
    /// The default port of stewards: reports, heartbeats, and the messages of other stewards.
    pub const STEWARD: Self = Self::Udp(274);
}

/// Closed ports of one host. They open when this value is dropped, or when the host boots again.
#[derive(Debug)]
#[must_use = "the ports open when this value is dropped"]
pub struct Firewall {
    _links: Vec<OwnedFd>,
}

impl Firewall {
    /// Closes ports of a node, in a lab with any network.
    pub fn close(lab: &Lab, node: &str, rules: &[(Direction, Port)]) -> Result<Self> {
        Self::close_in(&Namespace::open(&host(lab, node)?.network)?, rules)
    }

    /// Closes ports at `eth0` of a namespace.
    pub fn close_in(namespace: &Namespace, rules: &[(Direction, Port)]) -> Result<Self> {
        let links = namespace.enter(|| {
            let socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
            let interface = netdevice::name_to_index(socket, "eth0").context("eth0")?;
            let attach = |&(direction, port): &(Direction, Port)| {
                let program = match port {
                    Port::Udp(number) => bpf::load_port_filter(libc::IPPROTO_UDP.try_into()?, number)?,
                    Port::Tcp(number) => bpf::load_port_filter(libc::IPPROTO_TCP.try_into()?, number)?,
                };
                let hook = match direction {
                    Direction::Ingress => ATTACH_INGRESS,
                    Direction::Egress => ATTACH_EGRESS,
                };
                bpf::attach_last(&program, interface, hook)
            };
            rules.iter().map(attach).collect::<Result<_>>()
        })??;
        Ok(Self { _links: links })
    }
}
