//! Routes to an address, and the interface that has an address.

use std::io;
use std::net::IpAddr;

use super::{Netlink, address_of, attribute, invalid_answer, push_attribute, u32_of, write_at};

const RTM_GETROUTE: u16 = 26;
const RTA_DST: u16 = 1;
const RTA_SRC: u16 = 2;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_PREFSRC: u16 = 7;
const RTA_MULTIPATH: u16 = 9;
/// A gateway of the other IP version.
const RTA_VIA: u16 = 18;
/// The ID of a nexthop object (`ip nexthop`).
const RTA_NH_ID: u16 = 30;
const RTM_GETNEXTHOP: u16 = 106;
const NHA_ID: u16 = 1;
const NHA_GROUP: u16 = 2;
const NHA_OIF: u16 = 5;
const NHA_GATEWAY: u16 = 6;
/// With this flag, the kernel returns the route as in its table, with all next hops. Without it, the kernel
/// returns one of them.
const RTM_F_FIB_MATCH: u32 = 0x2000;
/// `RTNH_F_DEAD` and `RTNH_F_LINKDOWN`.
const DEAD: u8 = 1 | 16;
const RTN_UNICAST: u8 = 1;
const RTN_LOCAL: u8 = 2;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
/// Length of `rtmsg`.
const HEADER: usize = 12;
/// Length of `rtnexthop`.
const HOP_HEADER: usize = 8;
/// Lengths of `nhmsg` and of `nexthop_grp`.
const OBJECT_HEADER: usize = 8;
const GROUP_MEMBER: usize = 8;

/// One next hop on the way to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hop {
    /// Index of the interface.
    pub(crate) interface: u32,
    /// Whether the hop leads through a router.
    pub(crate) is_routed: bool,
}

/// Conditions for a query of a route, beside its destination.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RouteQuery {
    /// The packets come from this address of the host.
    pub(crate) source: Option<IpAddr>,
    /// The packets leave through this interface.
    pub(crate) interface: Option<u32>,
}

impl Netlink {
    /// The interface through which packets to `to` leave. `None`: this is an address of this host.
    pub(crate) fn interface_to(&mut self, to: IpAddr) -> io::Result<Option<u32>> {
        let answer = self.request_route(to, RouteQuery::default(), 0)?;
        if kind(answer) != Some(RTN_UNICAST) {
            return Ok(None);
        }
        let interface = attribute(route_attributes(answer), RTA_OIF);
        interface.and_then(u32_of).map(Some).ok_or_else(invalid_answer)
    }

    /// All next hops to `to` that are up, in the order of the route. There are none for an address of this host.
    pub(crate) fn hops_to(&mut self, to: IpAddr, query: RouteQuery) -> io::Result<Vec<Hop>> {
        let answer = self.request_route(to, query, RTM_F_FIB_MATCH)?;
        if kind(answer) != Some(RTN_UNICAST) {
            return Ok(Vec::new());
        }
        let attributes = route_attributes(answer);
        if let Some(hops) = hops(attributes) {
            return Ok(hops);
        }
        // With `net.ipv4.nexthop_compat_mode=0`, a route names only its nexthop object.
        let id = attribute(attributes, RTA_NH_ID).and_then(u32_of);
        self.hops_of_object(id.ok_or_else(invalid_answer)?)
    }

    /// The hops of a nexthop object. It is one hop or a group of hops. The kernel removes hops that are down.
    fn hops_of_object(&mut self, id: u32) -> io::Result<Vec<Hop>> {
        let ids = match attribute(self.request_object(id)?, NHA_GROUP) {
            Some(group) => {
                let members = group.chunks(GROUP_MEMBER);
                members.filter_map(|member| u32_of(member.get(..4)?)).collect()
            }
            None => vec![id],
        };
        let mut hops = Vec::new();
        for id in ids {
            let object = self.request_object(id)?;
            let is_routed = attribute(object, NHA_GATEWAY).is_some();
            let interface = attribute(object, NHA_OIF).and_then(u32_of);
            hops.extend(interface.map(|interface| Hop { interface, is_routed }));
        }
        Ok(hops)
    }

    /// The attributes of a nexthop object.
    fn request_object(&mut self, id: u32) -> io::Result<&[u8]> {
        let mut body = vec![0; OBJECT_HEADER];
        push_attribute(&mut body, NHA_ID, &id.to_ne_bytes());
        let answer = self.request(RTM_GETNEXTHOP, &body)?;
        answer.get(OBJECT_HEADER..).ok_or_else(invalid_answer)
    }

    /// The interface that has this address. `None`: no interface of this host has it.
    pub(crate) fn interface_with_address(&mut self, address: IpAddr) -> io::Result<Option<u32>> {
        let answer = match self.request_route(address, RouteQuery::default(), RTM_F_FIB_MATCH) {
            // If the only interface of the host is down, there is no route at all, not even to its own address.
            Err(error) if is_no_route(&error) => return Ok(None),
            answer => answer?,
        };
        if kind(answer) != Some(RTN_LOCAL) {
            return Ok(None);
        }
        Ok(attribute(route_attributes(answer), RTA_OIF).and_then(u32_of))
    }

    /// The source address of packets to `to` that leave through this interface.
    pub(crate) fn source_address(&mut self, to: IpAddr, interface: u32) -> io::Result<Option<IpAddr>> {
        let query = RouteQuery {
            source: None,
            interface: Some(interface),
        };
        let answer = self.request_route(to, query, 0)?;
        Ok(attribute(route_attributes(answer), RTA_PREFSRC).and_then(address_of))
    }

    fn request_route(&mut self, to: IpAddr, query: RouteQuery, flags: u32) -> io::Result<&[u8]> {
        let bits = |address: &[u8]| u8::try_from(address.len() * 8).unwrap_or(u8::MAX);
        let family = if to.is_ipv4() { AF_INET } else { AF_INET6 };
        let (to, source) = (octets(to), query.source.map(octets).unwrap_or_default());
        let mut body = vec![0; HEADER];
        write_at(&mut body, 0, &[family, bits(&to), bits(&source)]);
        write_at(&mut body, 8, &flags.to_ne_bytes());
        push_attribute(&mut body, RTA_DST, &to);
        if !source.is_empty() {
            push_attribute(&mut body, RTA_SRC, &source);
        }
        if let Some(interface) = query.interface {
            push_attribute(&mut body, RTA_OIF, &interface.to_ne_bytes());
        }
        self.request(RTM_GETROUTE, &body)
    }
}

/// `rtm_type`, the eighth byte of `rtmsg`.
fn kind(route: &[u8]) -> Option<u8> {
    route.get(7).copied()
}

fn route_attributes(route: &[u8]) -> &[u8] {
    route.get(HEADER..).unwrap_or_default()
}

/// The next hops that are up. `None`: the message is incomplete.
fn hops(attributes: &[u8]) -> Option<Vec<Hop>> {
    let is_routed = |hop: &[u8]| attribute(hop, RTA_GATEWAY).is_some() || attribute(hop, RTA_VIA).is_some();
    let Some(mut next_hops) = attribute(attributes, RTA_MULTIPATH) else {
        let interface = attribute(attributes, RTA_OIF).and_then(u32_of)?;
        let is_routed = is_routed(attributes);
        return Some(vec![Hop { interface, is_routed }]);
    };
    let mut hops = Vec::new();
    // `rtnexthop` has a length, flags, a weight and an interface. The attributes of the hop follow.
    while let Some((&[l0, l1, flags, _, i0, i1, i2, i3], _)) = next_hops.split_first_chunk::<HOP_HEADER>() {
        let length = usize::from(u16::from_ne_bytes([l0, l1]));
        let attributes_of_hop = next_hops.get(HOP_HEADER..length)?;
        if flags & DEAD == 0 {
            hops.push(Hop {
                interface: u32::from_ne_bytes([i0, i1, i2, i3]),
                is_routed: is_routed(attributes_of_hop),
            });
        }
        next_hops = next_hops.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(hops)
}

/// The bytes of an address, in network order.
pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// Whether the kernel says that it has no route to the address.
fn is_no_route(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable
    )
}

#[cfg(test)]
mod tests {

    use super::super::push_attribute;
    use super::{Hop, Netlink, RTA_GATEWAY, RTA_MULTIPATH, RTA_OIF, RTA_VIA, RouteQuery, hops};

    /// A next hop as the kernel writes it.
    fn next_hop(interface: u32, flags: u8, gateway: Option<u16>) -> Vec<u8> {
        let mut own = Vec::new();
        if let Some(kind) = gateway {
            push_attribute(&mut own, kind, &[10, 0, 0, 1]);
        }
        let length = u16::try_from(8 + own.len()).unwrap().to_ne_bytes();
        [&length[..], &[flags, 0], &interface.to_ne_bytes(), &own].concat()
    }

    #[test]
    fn all_hops_that_are_up_are_found() {
        let mut one = Vec::new();
        push_attribute(&mut one, RTA_OIF, &7_u32.to_ne_bytes());
        let on_link = |interface| Hop {
            interface,
            is_routed: false,
        };
        let routed = |interface| Hop {
            interface,
            is_routed: true,
        };
        assert_eq!(hops(&one), Some(vec![on_link(7)]));
        push_attribute(&mut one, RTA_GATEWAY, &[10, 0, 0, 1]);
        assert_eq!(hops(&one), Some(vec![routed(7)]));
        assert_eq!(hops(&[]), None);

        let next_hops = [
            next_hop(3, 0, Some(RTA_GATEWAY)),
            next_hop(4, 1, Some(RTA_GATEWAY)),
            next_hop(5, 16, Some(RTA_GATEWAY)),
            next_hop(6, 0, Some(RTA_VIA)),
            next_hop(7, 0, None),
        ]
        .concat();
        let mut attributes = Vec::new();
        push_attribute(&mut attributes, RTA_MULTIPATH, &next_hops);
        let all = vec![routed(3), routed(6), on_link(7)];
        assert_eq!(hops(&attributes), Some(all));
        // One hop has the length 0, which must not cause an endless loop. The other hop is incomplete.
        for head in [[0, 0, 0, 0, 9, 0, 0, 0], [200, 0, 0, 0, 9, 0, 0, 0]] {
            let mut attributes = Vec::new();
            push_attribute(&mut attributes, RTA_MULTIPATH, &head);
            assert_eq!(hops(&attributes), None);
        }
    }

    #[test]
    fn loopback_is_found_and_leads_to_no_hop() {
        let mut netlink = Netlink::open().unwrap();
        let lo = netlink.link(1).unwrap();
        assert_eq!((lo.name.as_str(), lo.hardware), ("lo", 772));
        assert!(lo.is_running && lo.xdp.is_none());
        let own = "127.0.0.1".parse().unwrap();
        assert_eq!(netlink.interface_to(own).unwrap(), None);
        assert_eq!(netlink.hops_to(own, RouteQuery::default()).unwrap(), []);
        assert_eq!(netlink.source_address(own, 1).unwrap(), Some(own));
        assert!(netlink.link(u32::MAX).is_err());
        assert_eq!(netlink.interface_with_address(own).unwrap(), Some(1));
        assert!(
            netlink
                .links()
                .unwrap()
                .iter()
                .any(|link| link.index == 1 && link.name == "lo")
        );
    }
}
