//! Interfaces, and the legacy filters at their ingress.

use std::io;

use super::namespace::NamespaceId;
use super::{Netlink, attribute, invalid_answer, push_attribute, text_of, u32_of, write_at};

const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const RTM_SETLINK: u16 = 19;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_TXQLEN: u16 = 13;
const IFLA_LINKINFO: u16 = 18;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_STATS64: u16 = 23;
const IFLA_EXT_MASK: u16 = 29;
const IFLA_LINK_NETNSID: u16 = 37;
const IFLA_XDP: u16 = 43;
const IFLA_XDP_ATTACHED: u16 = 2;
const IFLA_XDP_PROG_ID: u16 = 4;
/// `XDP_ATTACHED_DRV`.
const IN_DRIVER: u8 = 1;
/// `RTEXT_FILTER_SKIP_STATS`.
const WITHOUT_STATISTICS: u32 = 8;

const IFF_UP: u32 = 1;
const IFF_RUNNING: u32 = 0x40;
/// The current carrier. `IFF_RUNNING` follows it later, when linkwatch runs.
const IFF_LOWER_UP: u32 = 0x1_0000;
const RUNS: u32 = IFF_RUNNING | IFF_LOWER_UP;
/// Length of `ifinfomsg`.
const LINK_HEADER: usize = 16;

const RTM_NEWTFILTER: u16 = 44;
const RTM_GETTFILTER: u16 = 46;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_CHAIN: u16 = 11;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_ID: u16 = 11;
/// The parent of all filters at the ingress of a clsact qdisc.
const INGRESS: u32 = 0xffff_fff2;
/// Length of `tcmsg`.
const FILTER_HEADER: usize = 20;

/// `ARPHRD_ETHER` and `ARPHRD_LOOPBACK`: frames of these interfaces begin with an Ethernet header.
const ETHERNET: [u16; 2] = [1, LOOPBACK];
const LOOPBACK: u16 = 772;
/// `ARPHRD_NONE`: packets of these interfaces begin with their IP header.
const IP_TUNNEL: u16 = 0xfffe;
/// `ARPHRD_TUNNEL`.
const IP_IN_IP: u16 = 768;
/// `ARPHRD_INFINIBAND`.
const INFINIBAND: u16 = 32;
/// Kinds of interfaces that wrap Ethernet frames in other packets, or hand them to a process that may do so.
const ETHERNET_TUNNELS: [&str; 7] = [
    "vxlan",
    "geneve",
    "gretap",
    "ip6gretap",
    "erspan",
    "ip6erspan",
    "tun",
];

/// An interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    /// Its index. It stays the same if the name changes.
    pub(crate) index: u32,
    /// Its current name.
    pub(crate) name: String,
    /// `ARPHRD_…`: 1 is Ethernet.
    pub(crate) hardware: u16,
    /// Its Ethernet address.
    pub(crate) address: Option<[u8; 6]>,
    /// Length of its longest IP packet.
    pub(crate) mtu: u32,
    /// Whether it is switched on (`IFF_UP`).
    pub(crate) is_up: bool,
    /// Whether it is up and has a carrier.
    pub(crate) is_running: bool,
    /// Index of the bond, bridge or other interface that it belongs to.
    pub(crate) master: Option<u32>,
    /// Whether it exists only in software, for example a veth, bridge, VLAN or bond.
    pub(crate) is_virtual: bool,
    /// If it is a VLAN: index of the interface that carries its tagged frames.
    pub(crate) vlan_of: Option<u32>,
    /// Whether it joins several interfaces, of which one is enough (bond or team).
    pub(crate) is_bond: bool,
    /// Whether it is a bridge.
    pub(crate) is_bridge: bool,
    /// Whether it is a tun or tap device, whose packets a process carries.
    pub(crate) is_tun: bool,
    /// Whether its packets leave the host inside of other packets.
    pub(crate) is_tunnel: bool,
    /// If it is a veth or netkit device whose peer is in another network namespace: that namespace.
    pub(crate) peer_namespace: Option<NamespaceId>,
    /// Length of its transmit queue, in packets.
    pub(crate) queue_length: u32,
    /// The attached XDP program.
    pub(crate) xdp: Option<AttachedXdp>,
    /// Number of packets received so far. In a list of interfaces it is 0.
    pub(crate) received: u64,
}

impl Link {
    /// Whether its frames begin with an Ethernet header.
    pub(crate) fn is_ethernet(&self) -> bool {
        ETHERNET.contains(&self.hardware)
    }

    /// Whether it carries IP packets without any link-layer header, as WireGuard and tun devices do.
    pub(crate) fn is_ip_tunnel(&self) -> bool {
        self.hardware == IP_TUNNEL
    }

    /// Whether it is an IP-in-IP tunnel.
    pub(crate) fn is_ip_in_ip(&self) -> bool {
        self.hardware == IP_IN_IP
    }

    /// Whether the eBPF program understands its frames.
    pub(crate) fn is_supported(&self) -> bool {
        self.is_ethernet() || self.is_ip_tunnel()
    }

    /// Whether it is a network card whose driver runs an XDP program. Some drivers reset their card to detach it.
    pub(crate) fn can_reset(&self) -> bool {
        !self.is_virtual && self.xdp.is_some_and(|xdp| xdp.is_native)
    }

    /// Whether packets leave the machine through it.
    pub(crate) const fn is_physical(&self) -> bool {
        !self.is_virtual || self.hardware == INFINIBAND
    }

    /// Whether it connects the host to the network, and not to a pod or a guest.
    pub(crate) fn is_uplink(&self) -> bool {
        !self.is_virtual || self.is_bond || self.vlan_of.is_some()
    }
}

/// The XDP program of an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AttachedXdp {
    /// The kernel's ID of the program.
    pub(crate) program: u32,
    /// Whether it runs in the driver, and not at the generic hook.
    pub(crate) is_native: bool,
}

/// A legacy filter at the ingress of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    /// Identifies the filter among those of its priority.
    pub(crate) handle: u32,
    /// `bpf`, `flower` …
    pub(crate) kind: String,
    /// The kernel's ID of the program, for a `bpf` filter.
    pub(crate) program: Option<u32>,
    /// The name of a `bpf` filter.
    pub(crate) name: String,
}

impl Netlink {
    /// The interface with this index.
    pub(crate) fn link(&mut self, index: u32) -> io::Result<Link> {
        let mut body = vec![0; LINK_HEADER];
        write_at(&mut body, 4, &index.to_ne_bytes());
        link(self.request(RTM_GETLINK, &body)?).ok_or_else(invalid_answer)
    }

    /// All interfaces, without their statistics.
    pub(crate) fn links(&mut self) -> io::Result<Vec<Link>> {
        let mut body = vec![0; LINK_HEADER];
        push_attribute(&mut body, IFLA_EXT_MASK, &WITHOUT_STATISTICS.to_ne_bytes());
        self.request_list((RTM_GETLINK, RTM_NEWLINK), &body, link)
    }

    /// Sets the length of an interface's transmit queue.
    pub(super) fn set_queue_length(&mut self, index: u32, length: u32) -> io::Result<()> {
        let mut body = vec![0; LINK_HEADER];
        push_attribute(&mut body, IFLA_TXQLEN, &length.to_ne_bytes());
        self.change_link(index, body)
    }

    /// Sets the size of an interface's largest packet.
    pub(crate) fn set_mtu(&mut self, index: u32, mtu: u32) -> io::Result<()> {
        let mut body = vec![0; LINK_HEADER];
        push_attribute(&mut body, IFLA_MTU, &mtu.to_ne_bytes());
        self.change_link(index, body)
    }

    /// Switches an interface off.
    pub(crate) fn set_down(&mut self, index: u32) -> io::Result<()> {
        let mut body = vec![0; LINK_HEADER];
        // The mask of the flags that change. Their new values are zero.
        write_at(&mut body, 12, &IFF_UP.to_ne_bytes());
        self.change_link(index, body)
    }

    /// Switches an interface on.
    pub(crate) fn set_up(&mut self, index: u32) -> io::Result<()> {
        let mut body = vec![0; LINK_HEADER];
        // The flags, and the mask of those that change.
        write_at(&mut body, 8, [IFF_UP.to_ne_bytes(); 2].as_flattened());
        self.change_link(index, body)
    }

    fn change_link(&mut self, index: u32, mut body: Vec<u8>) -> io::Result<()> {
        write_at(&mut body, 4, &index.to_ne_bytes());
        self.change(RTM_SETLINK, 0, &body)
    }

    /// The filters at the ingress of an interface, in the order in which they run. Without a clsact qdisc
    /// there are none.
    pub(crate) fn ingress_filters(&mut self, interface: u32) -> io::Result<Vec<Filter>> {
        let mut body = vec![0; FILTER_HEADER];
        write_at(&mut body, 4, &interface.to_ne_bytes());
        write_at(&mut body, 12, &INGRESS.to_ne_bytes());
        self.request_list((RTM_GETTFILTER, RTM_NEWTFILTER), &body, filter)
    }
}

/// Reads an interface from a message.
fn link(message: &[u8]) -> Option<Link> {
    let hardware = u16::from_ne_bytes(message.get(2..4)?.try_into().ok()?);
    let index = message.get(4..8).and_then(u32_of)?;
    let flags = message.get(8..12).and_then(u32_of)?;
    let attributes = message.get(LINK_HEADER..)?;
    let info = attribute(attributes, IFLA_LINKINFO);
    let kind = info
        .and_then(|info| attribute(info, IFLA_INFO_KIND))
        .and_then(text_of);
    // rx_packets is the first of the counters.
    let received = attribute(attributes, IFLA_STATS64).and_then(|bytes| bytes.first_chunk().copied());
    Some(Link {
        index,
        name: attribute(attributes, IFLA_IFNAME).and_then(text_of)?.to_owned(),
        hardware,
        address: attribute(attributes, IFLA_ADDRESS).and_then(|address| address.try_into().ok()),
        mtu: attribute(attributes, IFLA_MTU).and_then(u32_of).unwrap_or(0),
        is_up: flags & IFF_UP != 0,
        is_running: flags & RUNS == RUNS,
        master: attribute(attributes, IFLA_MASTER).and_then(u32_of),
        // A physical card has no kind. If it has a master, the kernel tells the kind of the master instead.
        is_virtual: kind.is_some() || hardware == LOOPBACK,
        vlan_of: attribute(attributes, IFLA_LINK)
            .and_then(u32_of)
            .filter(|_| kind == Some("vlan")),
        is_bond: matches!(kind, Some("bond" | "team")),
        is_bridge: kind == Some("bridge"),
        is_tun: kind == Some("tun"),
        is_tunnel: kind
            .is_some_and(|kind| ETHERNET_TUNNELS.contains(&kind) || ![1, INFINIBAND].contains(&hardware)),
        peer_namespace: attribute(attributes, IFLA_LINK_NETNSID)
            .filter(|_| matches!(kind, Some("veth" | "netkit")))
            .and_then(NamespaceId::read),
        queue_length: attribute(attributes, IFLA_TXQLEN).and_then(u32_of).unwrap_or(0),
        xdp: attribute(attributes, IFLA_XDP).and_then(attached_xdp),
        received: received.map_or(0, u64::from_ne_bytes),
    })
}

/// Reads the attached program. Without a program ID, nothing is attached.
fn attached_xdp(nested: &[u8]) -> Option<AttachedXdp> {
    Some(AttachedXdp {
        program: attribute(nested, IFLA_XDP_PROG_ID).and_then(u32_of)?,
        is_native: attribute(nested, IFLA_XDP_ATTACHED) == Some(&[IN_DRIVER]),
    })
}

/// Reads a filter from a message. `None`: the message is about a whole priority, or about a chain that only
/// other filters lead to.
fn filter(body: &[u8]) -> Option<Filter> {
    let handle = body.get(8..12).and_then(u32_of)?;
    let attributes = body.get(FILTER_HEADER..)?;
    let chain = attribute(attributes, TCA_CHAIN).and_then(u32_of).unwrap_or(0);
    if handle == 0 || chain != 0 {
        return None;
    }
    let options = attribute(attributes, TCA_OPTIONS).unwrap_or_default();
    let text = |bytes: Option<&[u8]>| text_of(bytes.unwrap_or_default()).unwrap_or_default().to_owned();
    let kind = text(attribute(attributes, TCA_KIND));
    let is_bpf = kind == "bpf";
    Some(Filter {
        handle,
        program: attribute(options, TCA_BPF_ID).filter(|_| is_bpf).and_then(u32_of),
        name: text(attribute(options, TCA_BPF_NAME).filter(|_| is_bpf)),
        kind,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `IFLA_INFO_SLAVE_KIND`, the kind of the master.
    const IFLA_INFO_SLAVE_KIND: u16 = 4;

    #[test]
    fn card_with_a_master_is_an_uplink() {
        for (information, is_uplink) in [
            (vec![], true),
            (vec![(IFLA_INFO_SLAVE_KIND, "bridge")], true),
            (vec![(IFLA_INFO_SLAVE_KIND, "bond")], true),
            (
                vec![(IFLA_INFO_KIND, "veth"), (IFLA_INFO_SLAVE_KIND, "bridge")],
                false,
            ),
            (
                vec![(IFLA_INFO_KIND, "bond"), (IFLA_INFO_SLAVE_KIND, "bridge")],
                true,
            ),
        ] {
            let mut message = vec![0; LINK_HEADER];
            push_attribute(&mut message, IFLA_IFNAME, b"eth0\0");
            if !information.is_empty() {
                push_attribute(&mut message, IFLA_MASTER, &7_u32.to_ne_bytes());
                let mut nested = Vec::new();
                for (attribute, kind) in &information {
                    push_attribute(&mut nested, *attribute, format!("{kind}\0").as_bytes());
                }
                push_attribute(&mut message, IFLA_LINKINFO, &nested);
            }
            let found = link(&message).map(|link| link.is_uplink());
            assert_eq!(found, Some(is_uplink), "{information:?}");
        }
    }
}
