//! Loses or holds the packets between two ports of a bridge. A change takes microseconds, and needs no netem.
//!
//! ```text
//!  port ─▶ bridge ─▶ eBPF program at the egress of a port ─┬─▶ host
//!            ▲                                             ├─▶ lost
//!            └──────────── release ◀── queue of a tap ◀────┘ held
//! ```

use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::net::netdevice::name_to_index;

use super::relay::{MAX_FRAME, tap};
use crate::bpf::{LinkRule, LinkRules};
use crate::netns::{Namespace, udp_socket};

/// Name of the tap that holds packets.
const HOLD: &str = "hold";
/// Number of packets that it holds, as the tap of a paused VM does. It drops later ones.
const HELD: &str = "1000";

/// What happens to the IPv4 packets from one port to another. ARP always passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkFault {
    /// Each packet is lost with this probability, in percent.
    Loss(u8),
    /// Packets wait for [`LinkFaults::release`].
    Hold,
}

/// The faults of all links of a bridge. They end with this value.
#[derive(Debug)]
pub struct LinkFaults {
    rules: LinkRules,
    /// Interface index of each port.
    ports: Vec<u32>,
    tap: OwnedFd,
    tap_index: u32,
    _attachments: Vec<OwnedFd>,
}

impl LinkFaults {
    /// Attaches to these ports of the bridge in `hub`. At first, all packets pass.
    pub fn attach(hub: &Namespace, ports: &[String]) -> Result<Self> {
        let tap = tap(hub, HOLD)?;
        hub.exec(&["ip", "link", "set", HOLD, "master", "br0", "txqueuelen", HELD])?;
        // The bridge itself must send nothing there, or it would arrive twice.
        let mut quiet = vec!["ip", "link", "set", HOLD, "up", "type", "bridge_slave"];
        for feature in ["learning", "flood", "mcast_flood", "bcast_flood"] {
            quiet.extend([feature, "off"]);
        }
        hub.exec(&quiet)?;
        let socket = udp_socket(hub, "127.0.0.1:0")?;
        let index = |name: &str| name_to_index(&socket, name).with_context(|| format!("no port {name}"));
        let ports: Vec<u32> = ports.iter().map(|port| index(port)).collect::<Result<_>>()?;
        let rules = LinkRules::load(u32::try_from(ports.len().pow(2))?)?;
        let attachments = hub.enter(|| {
            ports
                .iter()
                .map(|port| rules.attach(*port))
                .collect::<Result<_>>()
        })??;
        Ok(Self {
            rules,
            ports,
            tap,
            tap_index: index(HOLD)?,
            _attachments: attachments,
        })
    }

    /// Sets the fault of each direction that `selects` accepts. It gets the positions of two ports: from, and to.
    pub fn set(&self, fault: LinkFault, selects: impl Fn(usize, usize) -> bool) -> Result<()> {
        let rule = match fault {
            LinkFault::Loss(percent) => LinkRule {
                lost: u32::from(percent) * LinkRule::ALL / 100,
                redirect: 0,
            },
            LinkFault::Hold => LinkRule {
                lost: 0,
                redirect: self.tap_index,
            },
        };
        for (from, from_index) in self.ports.iter().enumerate() {
            for (to, to_index) in self.ports.iter().enumerate() {
                if selects(from, to) {
                    self.rules.set([*from_index, *to_index], rule)?;
                }
            }
        }
        Ok(())
    }

    /// Delivers all packets that are held, in their order.
    pub fn release(&self) -> Result<()> {
        let mut frame = [0; MAX_FRAME];
        loop {
            match rustix::io::read(&self.tap, frame.as_mut_slice()) {
                Ok(length) => rustix::io::write(&self.tap, frame.get(..length).unwrap_or_default())?,
                Err(Errno::AGAIN) => return Ok(()),
                Err(error) => return Err(error).context("reading held packets"),
            };
        }
    }
}
