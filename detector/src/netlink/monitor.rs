//! Watches the interfaces of the host. rtnetlink reports that something changed, and the agent then reads the
//! new state.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::link::Link;
use super::{LINKS, Netlink, NetlinkEvents, ROUTES};
use crate::host::interfaces::{HostInterface, InterfaceSnapshot};

/// Number of members whose routes are read. Members share a few interfaces.
pub(crate) const SAMPLE: usize = 16;

/// Two addresses in the public internet. The route to them is the default route. Nothing is sent to them.
pub(crate) const FAR: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(198, 41, 0, 4)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0x503, 0xba3e, 0, 0, 0, 2, 0x30)),
];

/// Reads whether the interfaces to the members have a carrier.
///
/// rtnetlink may report a lost carrier up to 1 s late (linkwatch), if no program of [`crate::signals`]
/// reports it at once. So this only explains why an observer hears nobody. Another rule keeps such an
/// observer from reporting losses: it must have heard another host.
pub struct CarrierMonitor {
    events: NetlinkEvents,
    netlink: Netlink,
    members: Vec<IpAddr>,
    /// Names of the interfaces that lead to members. None after each event.
    interfaces: Option<BTreeSet<String>>,
}

impl CarrierMonitor {
    /// Starts to listen, within the current runtime.
    ///
    /// # Errors
    /// No netlink socket can be opened.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            // A route may come back later than its link.
            events: NetlinkEvents::of(LINKS | ROUTES)?,
            netlink: Netlink::open()?,
            members: Vec::new(),
            interfaces: None,
        })
    }

    /// Sets the members whose routes count from now on. Returns whether a link to them is up.
    pub fn set_members(&mut self, members: &[IpAddr]) -> bool {
        self.members = members.iter().take(SAMPLE).copied().collect();
        self.interfaces = None;
        self.is_up()
    }

    /// Names of the interfaces that lead to members. They are read only after an event.
    pub fn interfaces(&mut self) -> &BTreeSet<String> {
        let Self {
            netlink,
            members,
            interfaces,
            ..
        } = self;
        interfaces.get_or_insert_with(|| {
            let found = members.iter().filter_map(|member| {
                let index = netlink.interface_to(*member).ok()??;
                Some(netlink.link(index).ok()?.name)
            });
            found.collect()
        })
    }

    /// Waits for a change of any interface or route. Returns whether a link to the members is up then. The future can
    /// be dropped at any time.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn changed(&mut self) -> io::Result<bool> {
        self.events.next().await?;
        self.interfaces = None;
        Ok(self.is_up())
    }

    /// Whether at least one interface to a member runs. This is also true while no member is known.
    pub fn is_up(&mut self) -> bool {
        let Self { netlink, members, .. } = self;
        members.is_empty()
            || members.iter().any(|member| match netlink.interface_to(*member) {
                Ok(Some(index)) => netlink.link(index).is_ok_and(|link| link.is_running),
                // This is an address of this host.
                Ok(None) => true,
                Err(_) => false,
            })
    }
}

/// Reads the state and the role of each interface, for the rules of [`crate::host::interfaces`].
pub struct InterfaceMonitor {
    events: NetlinkEvents,
    netlink: Netlink,
}

impl InterfaceMonitor {
    /// Starts to listen, within the current runtime.
    ///
    /// # Errors
    /// No netlink socket can be opened.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            events: NetlinkEvents::of(LINKS | ROUTES)?,
            netlink: Netlink::open()?,
        })
    }

    /// Waits until an interface or a route has changed. The future can be dropped at any time.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn changed(&mut self) -> io::Result<()> {
        self.events.next().await
    }

    /// The current state. `addresses` are those of this host.
    ///
    /// # Errors
    /// The kernel does not answer, or its answer is not valid.
    pub fn snapshot(&mut self, addresses: &[IpAddr]) -> io::Result<InterfaceSnapshot> {
        let links = self.netlink.links()?;
        let master = |link: &Link| links.iter().find(|master| Some(master.index) == link.master);
        let interfaces = links.iter().map(|link| HostInterface {
            index: link.index,
            name: link.name.clone(),
            up: link.is_up,
            running: link.is_running,
            bond: master(link)
                .filter(|master| master.is_bond)
                .map(|bond| bond.index),
            bridge: master(link)
                .filter(|master| master.is_bridge && link.is_uplink())
                .map(|bridge| bridge.index),
        });
        let interfaces = interfaces.collect();
        let mut found = Vec::with_capacity(addresses.len());
        for address in addresses {
            found.push((*address, self.netlink.interface_with_address(*address)?));
        }
        // If there is no route, the kernel answers with an error. This is no failure here.
        let mut routes = FAR.iter().map(|far| self.netlink.interface_to(*far));
        Ok(InterfaceSnapshot {
            interfaces,
            addresses: found,
            default_route: routes.find_map(|route| route.ok().flatten()),
        })
    }
}
