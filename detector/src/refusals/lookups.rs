//! IO: asks the sets of our nftables table what they hold now, while another thread may change them.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use detector_core::message::refusal_list::RefusalScope;
use detector_core::refusals::Refused;

use super::family::{Family, TABLE};
use crate::netlink::Netlink;
use crate::netlink::nftables::Key;

/// Lowers each scope to what the table has now. A pod can send a packet at any time, and its list can end.
pub(super) fn keep_refused(netlink: &mut Netlink, due: &mut Refused) -> io::Result<()> {
    let Refused { addresses, ports } = due.clone();
    for address in addresses.into_keys() {
        let family = Family::of(address);
        if !has(netlink, family.refused, address)? {
            due.addresses.remove(&address);
        } else if !has(netlink, family.ended, address)? {
            due.addresses.insert(address, RefusalScope::New);
        }
    }
    for port in ports.into_keys() {
        if !has_port(netlink, Family::of(port.ip()).ended_ports, port)? {
            due.ports.remove(&port);
        }
    }
    Ok(())
}

/// Those of these addresses at which connections still end, as a whole or at single ports.
pub(super) fn unheard(netlink: &mut Netlink, addresses: &BTreeSet<IpAddr>) -> io::Result<BTreeSet<IpAddr>> {
    let mut unheard = BTreeSet::new();
    for &address in addresses {
        let family = Family::of(address);
        if has(netlink, family.ended, address)? || has(netlink, family.with_ports, address)? {
            unheard.insert(address);
        }
    }
    Ok(unheard)
}

/// Whether this host redraws for this server now.
pub(super) fn is_redrawn(netlink: &mut Netlink, server: SocketAddr) -> io::Result<bool> {
    let family = Family::of(server.ip());
    Ok(has(netlink, family.redrawn, server.ip())? || has_port(netlink, family.ports, server)?)
}

fn has_port(netlink: &mut Netlink, set: &str, port: SocketAddr) -> io::Result<bool> {
    Ok(has(netlink, Family::of(port.ip()).with_ports, port.ip())? && has(netlink, set, port)?)
}

/// Whether a set has this key. A lookup takes no lock, so it can miss one that another thread renews at that moment.
fn has(netlink: &mut Netlink, set: &str, key: impl Key) -> io::Result<bool> {
    Ok(netlink.has_element(TABLE, set, key)? || netlink.has_element(TABLE, set, key)?)
}
