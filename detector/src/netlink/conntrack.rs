//! Connections that the kernel tracks, so that it translates their addresses (IO, ctnetlink).

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::nftables::{head, push_number};
use super::route::octets;
use super::sockets::{IPV4, IPV6, TCP};
use super::uapi::*;
use super::{NESTED, NLM_F_CREATE, NLM_F_DUMP, Netlink, address_of, attribute, nest, push_attribute};

/// `NFNL_SUBSYS_CTNETLINK`, and its messages to add, to list and to delete a connection.
const NEW: u16 = 1 << 8;
const GET: u16 = NEW | 1;
const DELETE: u16 = NEW | 2;

/// Bit of the status: a packet of the reply was seen (`IPS_SEEN_REPLY`).
pub(crate) const IS_ANSWERED: u32 = 1 << 1;
/// Bit of the status: it is in the table, because a packet has passed all chains (`IPS_CONFIRMED`).
pub(crate) const IS_CONFIRMED: u32 = 1 << 3;
/// Bit of the status: a rule has translated the destination (`IPS_DST_NAT`).
pub(crate) const HAS_DNAT: u32 = 1 << 5;
/// `TCP_CONNTRACK_TIME_WAIT`.
const TIME_WAIT: u8 = 7;

/// Which connections to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    /// Those that the server has never answered.
    Unanswered,
    /// All.
    All,
}

/// Protocol and ends of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tuple {
    pub(crate) protocol: u8,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
}

impl Tuple {
    /// The beginning of a request about the connection that such a packet opens.
    fn request(&self) -> Vec<u8> {
        let mut body = head(if self.from.is_ipv4() { IPV4 } else { IPV6 }, 0);
        nest(&mut body, CTA_TUPLE_ORIG, |direction| self.write(direction));
        body
    }

    /// Appends what [`addresses`] and [`tcp_ports`] read.
    fn write(&self, direction: &mut Vec<u8>) {
        let (source, destination) = if self.from.is_ipv4() {
            (CTA_IP_V4_SRC, CTA_IP_V4_DST)
        } else {
            (CTA_IP_V6_SRC, CTA_IP_V6_DST)
        };
        nest(direction, CTA_TUPLE_IP, |addresses| {
            push_attribute(addresses, source, &octets(self.from.ip()));
            push_attribute(addresses, destination, &octets(self.to.ip()));
        });
        nest(direction, CTA_TUPLE_PROTO, |protocol| {
            push_attribute(protocol, CTA_PROTO_NUM, &[self.protocol]);
            push_attribute(protocol, CTA_PROTO_SRC_PORT, &self.from.port().to_be_bytes());
            push_attribute(protocol, CTA_PROTO_DST_PORT, &self.to.port().to_be_bytes());
        });
    }
}

/// A tracked connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The address that has opened it.
    pub(crate) client: IpAddr,
    /// The address that sends the replies. Behind a Service, it is that of a pod. Its port is 0 unless the protocol is TCP.
    pub(crate) server: SocketAddr,
    /// Whether the server has answered.
    pub(crate) is_answered: bool,
    /// Whether the client has called another address, such as that of a Service.
    pub(crate) is_translated: bool,
    /// The local and the peer address of the client's socket. None: the protocol is not TCP, or both sides have closed.
    pub(crate) client_socket: Option<(SocketAddr, SocketAddr)>,
    /// The attributes that identify it.
    pub(crate) key: Vec<u8>,
}

impl Netlink {
    /// Visits at least the selected connections, of both families. Only [`super::conntrack_walk`] makes that safe for the host.
    pub(super) fn list_connections(
        &mut self,
        selection: Selection,
        mut visit: impl FnMut(Connection) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut body = head(0, 0);
        if selection == Selection::Unanswered {
            // Kernels before 5.15 ignore this filter.
            push_number(&mut body, CTA_STATUS, 0);
            push_number(&mut body, CTA_STATUS_MASK, IS_ANSWERED);
        }
        self.send(GET, NLM_F_DUMP, &body)?;
        self.receive_list(NEW, |message| connection(message).map_or(Ok(()), &mut visit))
            .map(drop)
    }

    /// Tracks an unanswered connection for so many seconds from now.
    pub(super) fn track(&mut self, tuple: &Tuple, seconds: u32) -> io::Result<()> {
        let reply = Tuple {
            from: tuple.to,
            to: tuple.from,
            ..*tuple
        };
        let mut body = tuple.request();
        nest(&mut body, CTA_TUPLE_REPLY, |direction| reply.write(direction));
        push_number(&mut body, CTA_TIMEOUT, seconds);
        self.change(NEW, NLM_F_CREATE, &body)
    }

    /// The connection of this packet. There is none until a packet of it has passed all chains.
    pub(crate) fn connection_of(&mut self, tuple: &Tuple) -> io::Result<Option<Connection>> {
        match self.request(GET, &tuple.request()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            answer => answer.map(connection),
        }
    }

    /// Forgets a connection. The address of its next packet is translated anew.
    pub(crate) fn forget_connection(&mut self, connection: &Connection) -> io::Result<()> {
        let family = if connection.client.is_ipv4() { IPV4 } else { IPV6 };
        self.remove(DELETE, &[head(family, 0), connection.key.clone()].concat())
    }
}

fn connection(message: &[u8]) -> Option<Connection> {
    let attributes = message.get(4..)?;
    let original = attribute(attributes, CTA_TUPLE_ORIG)?;
    let (client, called) = addresses(original)?;
    let reply = attribute(attributes, CTA_TUPLE_REPLY)?;
    let ((server, _), (port, _)) = (addresses(reply)?, tcp_ports(reply).unwrap_or_default());
    let status = u32::from_be_bytes(attribute(attributes, CTA_STATUS)?.try_into().ok()?);
    let state = attribute(attributes, CTA_PROTOINFO)
        .and_then(|state| attribute(attribute(state, CTA_PROTOINFO_TCP)?, CTA_PROTOINFO_TCP_STATE));
    let ports = tcp_ports(original).filter(|_| state != Some(&[TIME_WAIT]));
    let mut key = Vec::new();
    push_attribute(&mut key, CTA_TUPLE_ORIG | NESTED, original);
    for kind in [CTA_ID, CTA_ZONE] {
        if let Some(value) = attribute(attributes, kind) {
            push_attribute(&mut key, kind, value);
        }
    }
    Some(Connection {
        client,
        server: SocketAddr::new(server, port),
        is_answered: status & IS_ANSWERED != 0,
        // IPVS translates without setting `IPS_DST_NAT` in the status.
        is_translated: called != server,
        client_socket: ports.map(|(from, to)| (SocketAddr::new(client, from), SocketAddr::new(called, to))),
        key,
    })
}

/// The source and the destination address of one direction.
fn addresses(direction: &[u8]) -> Option<(IpAddr, IpAddr)> {
    let addresses = attribute(direction, CTA_TUPLE_IP)?;
    let address = |v4, v6| address_of(attribute(addresses, v4).or_else(|| attribute(addresses, v6))?);
    address(CTA_IP_V4_SRC, CTA_IP_V6_SRC).zip(address(CTA_IP_V4_DST, CTA_IP_V6_DST))
}

/// The source and the destination port of one direction. None: the protocol is not TCP.
fn tcp_ports(direction: &[u8]) -> Option<(u16, u16)> {
    let protocol = attribute(direction, CTA_TUPLE_PROTO)?;
    let port = |kind| Some(u16::from_be_bytes(attribute(protocol, kind)?.try_into().ok()?));
    port(CTA_PROTO_SRC_PORT)
        .zip(port(CTA_PROTO_DST_PORT))
        .filter(|_| attribute(protocol, CTA_PROTO_NUM) == Some(&[TCP]))
}

#[cfg(test)]
mod tests {

    use std::net::UdpSocket;
    use std::process::Command;

    use rustix::thread::{UnshareFlags, unshare_unsafe};

    use super::*;

    const ESTABLISHED: u8 = 3;

    /// Builds a message as the kernel does. The client has called `called`, and `server` answers.
    fn message(ends: [&str; 3], status: u32, state: u8) -> Vec<u8> {
        let [client, called, server]: [SocketAddr; 3] = ends.map(|end| end.parse().unwrap());
        let mut body = vec![0; 4];
        for (kind, from, to) in [
            (CTA_TUPLE_ORIG, client, called),
            (CTA_TUPLE_REPLY, server, client),
        ] {
            let protocol = TCP;
            nest(&mut body, kind, |direction| {
                Tuple { protocol, from, to }.write(direction);
            });
        }
        push_attribute(&mut body, CTA_STATUS, &status.to_be_bytes());
        nest(&mut body, CTA_PROTOINFO, |of| {
            nest(of, CTA_PROTOINFO_TCP, |tcp| {
                push_attribute(tcp, CTA_PROTOINFO_TCP_STATE, &[state]);
            });
        });
        push_attribute(&mut body, CTA_ID, &[9; 4]);
        body
    }

    #[test]
    fn connection_is_read_in_both_families() {
        for (ends, status, is_answered, is_translated) in [
            (
                ["10.1.0.9:4000", "10.96.0.1:80", "10.1.0.5:8080"],
                0x20,
                false,
                true,
            ),
            (
                ["[fd00::9]:4000", "[fd00::1]:80", "[fd00::1]:80"],
                0x02,
                true,
                false,
            ),
        ] {
            let [client, called, server]: [SocketAddr; 3] = ends.map(|end| end.parse().unwrap());
            let message = message(ends, status, ESTABLISHED);
            let mut key = Vec::new();
            let original = attribute(message.get(4..).unwrap(), CTA_TUPLE_ORIG).unwrap();
            push_attribute(&mut key, CTA_TUPLE_ORIG | NESTED, original);
            push_attribute(&mut key, CTA_ID, &[9; 4]);
            let wanted = Connection {
                client: client.ip(),
                server,
                is_answered,
                is_translated,
                client_socket: Some((client, called)),
                key,
            };
            assert_eq!(connection(&message), Some(wanted));
        }
    }

    #[test]
    fn connection_of_ipvs_is_translated() {
        let ends = ["10.1.0.9:4000", "10.96.0.1:80", "10.1.0.5:80"];
        assert!(
            connection(&message(ends, IS_ANSWERED, ESTABLISHED))
                .unwrap()
                .is_translated
        );
    }

    #[test]
    fn closed_connection_has_no_socket() {
        let ends = ["10.1.0.9:4000", "10.1.0.5:80", "10.1.0.5:80"];
        let closed = connection(&message(ends, IS_ANSWERED, TIME_WAIT)).unwrap();
        assert_eq!(closed.client_socket, None);
    }

    #[test]
    fn kernel_leaves_out_unwanted_connections() {
        let run = |program, words: &str| {
            let status = Command::new(program).args(words.split(' ')).status();
            status.is_ok_and(|status| status.success())
        };
        let track = "add table ip t ; add chain ip t c { type filter hook output priority 0 ; } ; \
                         add rule ip t c ct state new";
        // SAFETY: this only changes the network namespace of this test's thread. Memory and descriptors stay shared.
        let has_namespace = unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.is_ok();
        if !(has_namespace && run("ip", "link set lo up") && run("nft", track)) {
            let reason = "it cannot track connections in a network namespace of its own";
            return detector_test_support::skip::skipped("root, ip and nft", reason).unwrap();
        }
        let servers = [2, 3].map(|last| IpAddr::from([127, 0, 0, last]));
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        let answering = UdpSocket::bind("127.0.0.2:9").unwrap();
        for server in servers {
            client.send_to(b"?", (server, 9)).unwrap();
        }
        answering.send_to(b"!", client.local_addr().unwrap()).unwrap();
        let mut netlink = Netlink::open_netfilter().unwrap();
        let mut sent_by_kernel = |selection| {
            let mut sent = Vec::new();
            let visit = |connection: Connection| {
                sent.push(connection.server.ip());
                Ok(())
            };
            netlink.list_connections(selection, visit).unwrap();
            sent.sort();
            sent
        };
        let [_, silent] = servers;
        assert_eq!(sent_by_kernel(Selection::All), servers);
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        if detector_support::diagnosis::version(&release) >= Some((5, 15)) {
            assert_eq!(sent_by_kernel(Selection::Unanswered), [silent]);
        }
    }
}
