//! IO: the table of the kernel's packet filter that refuses connections to dead pods.
//!
//! | packet | answer |
//! |---|---|
//! | to a refused address: first packet of a TCP connection | TCP RST |
//! | to a refused address: UDP | port unreachable |
//! | to a refused address: other TCP packets | none; they pass |
//! | to an address or a single port whose connections end: any TCP packet | TCP RST |
//! | from such an address | none; neither the address nor its ports are refused any more |
//!
//! A new connection through a Service gets these answers only if no [redraw] finds it another pod, and a reset only after the
//! [grace](super::grace) of the address.
//!
//! A connection that stays must get no ICMP error either. That would undo TCP's back-off (RFC 6069), so its client would return
//! sooner after a gap than without us. A master that Redis Sentinel has replaced then still acknowledges writes, and loses them.
//!
//! The first refusal creates the table. While nothing is refused, its chains are empty, but they stay: whenever a chain loses its
//! hook, the kernel drops all packets that wait in any NFQUEUE, and some network policies decide there. If the agent ends, the
//! kernel removes the addresses after [`REFUSED_FOR`].

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use detector_common::reject::SIGNATURE;
use detector_core::message::refusal_list::{REFUSED_FOR, RefusalScope};
use detector_core::refusals::{MAX_REFUSED, Refused};
use detector_core::time::nanos;

use super::family::{FAMILIES, Family, IS_SYN, PRIORITY, TABLE, TCP, UDP};
use super::grace::Graces;
use super::redraw;
use crate::clock;
use crate::netlink::Netlink;
use crate::netlink::nftables::{Expression, Header, Hook, Meta, QueueModule, Refusal, Transaction};

/// Index of the loopback interface.
const LOOPBACK: u32 = 1;

/// The table of this host.
#[derive(Debug)]
pub struct RefusalTable {
    netlink: Netlink,
    /// Number of rules after this process has written them. None: they must be written, as those of an earlier agent may differ.
    rules: Option<usize>,
    /// None: this host does not redraw.
    queue: Option<QueueModule>,
    graces: Graces,
}

impl RefusalTable {
    /// Opens the packet filter in the network namespace of the calling thread.
    ///
    /// # Errors
    /// This process may not change it (`CAP_NET_ADMIN`), or the kernel has no nf_tables.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            netlink: Netlink::open_netfilter()?,
            rules: None,
            queue: None,
            graces: Graces::default(),
        })
    }

    /// Sets how packets are queued for a redraw, from the next change on.
    pub(super) fn set_queue(&mut self, queue: Option<QueueModule>) {
        if queue != self.queue {
            (self.queue, self.rules) = (queue, None);
        }
    }

    /// Those of these addresses that are still in the table. None: there is no table.
    ///
    /// Each is looked up alone. A list of the set could leave some out without a warning while the kernel resizes the
    /// set, and they would count as heard.
    ///
    /// # Errors
    /// The kernel refuses the request.
    pub fn remaining(
        &mut self,
        addresses: impl IntoIterator<Item = IpAddr>,
    ) -> io::Result<Option<BTreeSet<IpAddr>>> {
        let mut remaining = BTreeSet::new();
        for address in addresses {
            let family = Family::of(address);
            if self.netlink.has_element(TABLE, family.refused, address)?
                || self.netlink.has_element(TABLE, family.redrawn, address)?
                || self.netlink.has_element(TABLE, family.with_ports, address)?
            {
                remaining.insert(address);
            }
        }
        // This comes last, as a table that is removed during the lookups also lacks the addresses.
        Ok(self.netlink.has_table(TABLE)?.then_some(remaining))
    }

    /// Refuses exactly these addresses from now on. It takes over the table of an earlier agent, and repairs one that
    /// somebody has removed or flushed. It creates none for no addresses.
    ///
    /// # Errors
    /// The kernel refuses the change. The table is then as before.
    pub fn replace(&mut self, refused: &Refused) -> io::Result<()> {
        let recent = self.graces.update(&refused.addresses, clock::now());
        if refused.is_empty() && !self.netlink.has_table(TABLE)? {
            return Ok(());
        }
        let mut transaction = Transaction::new(TABLE);
        let needs_rules = self.rules != Some(self.netlink.count_rules(TABLE)?);
        if needs_rules {
            write_rules(&mut transaction);
            if let Some(queue) = self.queue {
                redraw::write_rules(&mut transaction, queue);
            }
        }
        write_elements(&mut transaction, refused, self.queue.is_some());
        if self.queue.is_some() {
            for family in &FAMILIES {
                let recent = recent.iter().filter(|(address, _)| family.has(*address));
                transaction.replace_elements(
                    family.recent,
                    recent.map(|&(address, left)| (address, Some(left))),
                );
            }
        }
        self.netlink.commit(&transaction)?;
        if needs_rules {
            self.rules = self.netlink.count_rules(TABLE).ok().filter(|rules| *rules > 0);
        }
        Ok(())
    }

    /// Removes all rules, so that they cost packets nothing. The next change writes them again.
    pub(super) fn empty_chains(&mut self) -> io::Result<()> {
        if !self.netlink.has_table(TABLE)? {
            return Ok(());
        }
        let mut transaction = Transaction::new(TABLE);
        transaction.remove_rules();
        self.netlink.commit(&transaction)
    }
}

fn write_elements(transaction: &mut Transaction<'_>, refused: &Refused, redraws: bool) {
    use RefusalScope::{All, BothWays, New, Redraw, Surplus};
    for family in &FAMILIES {
        for (set, scopes) in [
            (family.surplus, Surplus..=Surplus),
            (family.redrawn, Surplus..=BothWays),
            (family.refused, New..=BothWays),
            (family.ended, All..=BothWays),
        ] {
            let is_used = redraws || *scopes.start() >= New;
            let addresses = refused
                .addresses
                .iter()
                .filter(|(address, scope)| is_used && family.has(**address) && scopes.contains(scope));
            transaction.replace_elements(set, addresses.map(|(address, _)| (*address, None)));
        }
        let ports = refused.ports.iter().filter(|(port, _)| family.has(port.ip()));
        for (set, least) in [(family.ports, Redraw), (family.ended_ports, All)] {
            let ports = ports.clone().filter(|(_, scope)| **scope >= least);
            transaction.replace_elements(set, ports.map(|(port, _)| (*port, None)));
        }
        let addresses = BTreeSet::from_iter(ports.map(|(port, _)| (port.ip(), None)));
        transaction.replace_elements(family.with_ports, addresses.into_iter());
    }
}

/// Adds what is missing of table, sets and chains, and replaces the rules. No chain loses its hook.
fn write_rules(transaction: &mut Transaction<'_>) {
    transaction.add_table();
    let timeout_ms = nanos(REFUSED_FOR) / 1_000_000;
    for family in &FAMILIES {
        for set in [
            family.surplus,
            family.redrawn,
            family.refused,
            family.ended,
            family.with_ports,
        ] {
            transaction.add_set(set, family.length, MAX_REFUSED, timeout_ms);
        }
        for set in [family.ports, family.ended_ports] {
            transaction.add_set(set, family.length + 4, MAX_REFUSED, timeout_ms);
        }
    }
    transaction.add_chain("heard", Hook::Prerouting, PRIORITY);
    for family in &FAMILIES {
        let heard = [
            // The kernel sends its own refusals from the refused address. Some of them arrive here again.
            Expression::Meta(Meta::Interface),
            Expression::NotEqual(&LOOPBACK.to_ne_bytes()),
            Expression::Meta(Meta::Family),
            Expression::Equal(family.number),
            // So do the eBPF programs.
            Expression::Payload(Header::Network, family.signature, 2),
            Expression::NotEqual(&SIGNATURE),
            Expression::Payload(Header::Network, family.source, family.length),
            Expression::NotIn(family.surplus),
            Expression::RemoveFrom(family.redrawn),
            Expression::RemoveFrom(family.refused),
            Expression::RemoveFrom(family.ended),
            Expression::RemoveFrom(family.with_ports),
        ];
        transaction.add_rule("heard", &heard);
    }
    for (chain, hook) in [("forward", Hook::Forward), ("output", Hook::Output)] {
        transaction.add_chain(chain, hook, PRIORITY);
        for family in &FAMILIES {
            for rule in rules(family) {
                transaction.add_rule(chain, &rule);
            }
        }
    }
}

/// The rules that refuse packets to the addresses of this family.
fn rules(family: &'static Family) -> [Vec<Expression<'static>>; 4] {
    let refuse = |set, protocol, rest: &[Expression<'static>]| [&family.to(set, protocol), rest].concat();
    let is_first_packet = [IS_SYN, &[Expression::Refuse(Refusal::Reset)]].concat();
    let [to_address, to_port] = family
        .to_ended()
        .map(|to| [to, vec![Expression::Refuse(Refusal::Reset)]].concat());
    [
        to_address,
        to_port,
        refuse(family.refused, &[TCP], &is_first_packet),
        refuse(
            family.refused,
            &[UDP],
            &[Expression::Refuse(Refusal::PortUnreachable)],
        ),
    ]
}

/// Removes the table from this host. Returns whether there was one.
///
/// # Errors
/// The kernel refuses it. A kernel without nf_tables has no table.
pub fn cleanup() -> io::Result<bool> {
    let mut netlink = match Netlink::open_netfilter() {
        Ok(netlink) => netlink,
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => return Ok(false),
        Err(error) => return Err(error),
    };
    let exists = match netlink.has_table(TABLE) {
        // The kernel has netfilter, but not nf_tables.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => false,
        exists => exists?,
    };
    if exists {
        let mut transaction = Transaction::new(TABLE);
        transaction.remove_table();
        netlink.commit(&transaction)?;
    }
    Ok(exists)
}
