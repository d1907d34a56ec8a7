//! IO: the table of the kernel's packet filter that refuses connections to dead pods.
//!
//! | packet | answer |
//! |---|---|
//! | to a refused address: first packet of a TCP connection | TCP RST |
//! | to a refused address: UDP | port unreachable |
//! | to a refused address: other TCP packets | network unreachable |
//! | to an address whose connections end: any TCP packet | TCP RST |
//! | from a refused address | none; the address is not refused any more |
//!
//! "Network unreachable" ends a connection only if its socket has `IP_RECVERR`, which few TCP clients set. But it stops the
//! client's TCP from doubling its pauses between two tries (RFC 6069). So the client soon notices the return of the host.
//!
//! The first refusal creates the table. From then on, only the elements of its sets change, and the chains stay even while
//! nothing is refused: whenever a chain loses its hook, the kernel drops all packets that wait in any NFQUEUE, and some
//! network policies decide there. If the agent ends, the kernel removes the addresses after [`REFUSED_FOR`].

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use detector_common::reject::SIGNATURE;
use detector_core::message::refusal_list::{REFUSED_FOR, RefusalScope};
use detector_core::refusals::{MAX_REFUSED, RefusedAddresses};
use detector_core::time::nanos;
use rustix::thread::{UnshareFlags, unshare_unsafe};

use crate::netlink::Netlink;
use crate::netlink::nftables::{Expression, Header, Hook, Meta, Refusal, Transaction};
use crate::thread;

/// Name of the table. It has the family `inet`.
const TABLE: &str = "node-failure-detector";

/// The chains come after kube-proxy, which has then replaced the address of the Service by that of the pod. They come
/// before ordinary filters, which could drop the packet without an answer.
const PRIORITY: i32 = -10;

/// Index of the loopback interface.
const LOOPBACK: u32 = 1;

/// One family of addresses.
struct Family {
    /// `AF_INET` or `AF_INET6`.
    number: &'static [u8],
    /// Length of an address.
    length: u32,
    /// Offsets of both addresses in the header.
    source: u32,
    destination: u32,
    /// Offset of the [`SIGNATURE`] in an answer of the eBPF programs.
    signature: u32,
    /// Set of all refused addresses.
    refused: &'static str,
    /// Set of those whose existing connections end.
    ended: &'static str,
}

impl Family {
    fn has(&self, address: IpAddr) -> bool {
        address.is_ipv4() == (self.length == 4)
    }
}

static FAMILIES: [Family; 2] = [
    Family {
        number: &[2],
        length: 4,
        source: 12,
        destination: 16,
        signature: 4,
        refused: "refused4",
        ended: "ended4",
    },
    Family {
        number: &[10],
        length: 16,
        source: 8,
        destination: 24,
        signature: 2,
        refused: "refused6",
        ended: "ended6",
    },
];

/// Number of rules in the table: for each family, one that hears and four in each chain that refuses.
const RULES: usize = 2 * (1 + 2 * 4);

/// Numbers of the protocols.
const TCP: u8 = 6;
const UDP: u8 = 17;

/// Offset of the byte with the TCP flags, and the flags SYN and ACK in it.
const TCP_FLAGS: u32 = 13;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// The table of this host.
#[derive(Debug)]
pub struct RefusalTable {
    netlink: Netlink,
    /// Whether this process has written the rules. Those of an earlier agent may differ.
    has_own_rules: bool,
}

impl RefusalTable {
    /// Opens the packet filter in the network namespace of the calling thread.
    ///
    /// # Errors
    /// This process may not change it (`CAP_NET_ADMIN`), or the kernel has no nf_tables.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            netlink: Netlink::open_netfilter()?,
            has_own_rules: false,
        })
    }

    /// Those of these addresses that are still refused. None: there is no table.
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
            for family in FAMILIES.iter().filter(|family| family.has(address)) {
                if self.netlink.has_element(TABLE, family.refused, address)? {
                    remaining.insert(address);
                }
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
    pub fn replace(&mut self, refused: &RefusedAddresses) -> io::Result<()> {
        if refused.is_empty() && !self.netlink.has_table(TABLE)? {
            return Ok(());
        }
        let mut transaction = Transaction::new(TABLE);
        if !self.has_own_rules || self.netlink.count_rules(TABLE)? != RULES {
            write_rules(&mut transaction);
        }
        write_elements(&mut transaction, refused);
        self.netlink.commit(&transaction)?;
        self.has_own_rules = true;
        Ok(())
    }
}

fn write_elements(transaction: &mut Transaction<'_>, refused: &RefusedAddresses) {
    for family in &FAMILIES {
        for (set, least) in [
            (family.refused, RefusalScope::New),
            (family.ended, RefusalScope::All),
        ] {
            let addresses = refused
                .iter()
                .filter(|(address, scope)| family.has(**address) && **scope >= least);
            let addresses: Vec<_> = addresses.map(|(address, _)| *address).collect();
            transaction.replace_elements(set, &addresses);
        }
    }
}

/// Adds what is missing of table, sets and chains, and replaces the rules. No chain loses its hook.
fn write_rules(transaction: &mut Transaction<'_>) {
    transaction.add_table();
    for family in &FAMILIES {
        for set in [family.refused, family.ended] {
            transaction.add_set(set, family.length, MAX_REFUSED, nanos(REFUSED_FOR) / 1_000_000);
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
            Expression::RemoveFrom(family.refused),
            Expression::RemoveFrom(family.ended),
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
    let refuse = |set, protocol, rest: &[Expression<'static>]| {
        let to_set = [
            Expression::Meta(Meta::Family),
            Expression::Equal(family.number),
            Expression::Payload(Header::Network, family.destination, family.length),
            Expression::In(set),
            Expression::Meta(Meta::Protocol),
            Expression::Equal(protocol),
        ];
        [&to_set, rest].concat()
    };
    let is_first_packet = [
        Expression::Payload(Header::Transport, TCP_FLAGS, 1),
        Expression::Mask(SYN | ACK),
        Expression::Equal(&[SYN]),
        Expression::Refuse(Refusal::Reset),
    ];
    [
        refuse(family.ended, &[TCP], &[Expression::Refuse(Refusal::Reset)]),
        refuse(family.refused, &[TCP], &is_first_packet),
        refuse(
            family.refused,
            &[UDP],
            &[Expression::Refuse(Refusal::PortUnreachable)],
        ),
        refuse(family.refused, &[TCP], &[Expression::Refuse(Refusal::NoRoute)]),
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

/// Tries a whole table in a network namespace that ends with this test.
///
/// # Errors
/// The reason why this host cannot refuse connections.
pub fn check_support() -> Result<(), String> {
    let test = thread::start("refusals-test", false, |_| {
        // SAFETY: this only changes the network namespace of this thread. Memory and descriptors stay shared.
        let has_namespace = unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.is_ok();
        let addresses = [
            IpAddr::from([192, 0, 2, 1]),
            IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 1]),
        ];
        let refused = addresses
            .into_iter()
            .map(|address| (address, RefusalScope::All))
            .collect();
        let tested = RefusalTable::open().and_then(|mut table| {
            if has_namespace {
                table.replace(&refused)
            } else {
                // Nothing may change on the host. A request still shows whether this process has the rights.
                table.remaining([]).map(drop)
            }
        });
        tested.map_err(|error| format!("the kernel's packet filter (nf_tables) refuses the table: {error}"))
    });
    let test = test.map_err(|error| error.to_string())?;
    test.join()
        .unwrap_or_else(|_| Err("the test of the packet filter panicked".to_owned()))
}
