//! Connections that the kernel tracks, so that it translates their addresses (IO, ctnetlink).

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::nftables::{address_of, head};
use super::sockets::TCP;
use super::{NESTED, NLM_F_ACK, Netlink, attribute, push_attribute};

/// `NFNL_SUBSYS_CTNETLINK`, and its messages to add, to list and to delete a connection.
const NEW: u16 = 1 << 8;
const GET: u16 = NEW | 1;
const DELETE: u16 = NEW | 2;

/// Attributes of a connection: both directions, its status, its id and its zone.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const STATUS: u16 = 3;
const ID: u16 = 12;
const ZONE: u16 = 18;
/// Bits of the status: a packet of the reply was seen (`IPS_SEEN_REPLY`), and the destination is translated
/// (`IPS_DST_NAT`).
const IS_ANSWERED: u32 = 1 << 1;
const IS_TRANSLATED: u32 = 1 << 5;

/// A tracked connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The address that sends the replies. Behind a Service, it is that of a pod.
    pub(crate) server: IpAddr,
    /// Whether the server has answered.
    pub(crate) is_answered: bool,
    /// Whether the client has called another address, such as that of a Service.
    pub(crate) is_translated: bool,
    /// The local and the peer address of the client's socket. None: the protocol is not TCP.
    pub(crate) client_socket: Option<(SocketAddr, SocketAddr)>,
    /// The attributes that identify it.
    key: Vec<u8>,
}

impl Netlink {
    /// Lists the wanted connections of this family: `AF_INET` or `AF_INET6`. A busy host has hundreds of thousands, so
    /// the others are not kept.
    pub(crate) fn connections(
        &mut self,
        family: u8,
        is_wanted: impl Fn(&Connection) -> bool,
    ) -> io::Result<Vec<Connection>> {
        let read = |message: &[u8]| connection(message).filter(&is_wanted);
        self.request_list((GET, NEW), &head(family, 0), read)
    }

    /// Forgets a connection. The address of its next packet is translated anew.
    pub(crate) fn forget_connection(&mut self, family: u8, connection: &Connection) -> io::Result<()> {
        self.send(
            DELETE,
            NLM_F_ACK,
            &[head(family, 0), connection.key.clone()].concat(),
        )?;
        match self.await_acknowledgement(self.sequence, self.sequence) {
            // It has ended meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

fn connection(message: &[u8]) -> Option<Connection> {
    let attributes = message.get(4..)?;
    let addresses = attribute(attribute(attributes, REPLY)?, 1)?;
    // The source: CTA_IP_V4_SRC or CTA_IP_V6_SRC.
    let server = address_of(attribute(addresses, 1).or_else(|| attribute(addresses, 3))?)?;
    let status = u32::from_be_bytes(attribute(attributes, STATUS)?.try_into().ok()?);
    let original = attribute(attributes, ORIGINAL)?;
    let mut key = Vec::new();
    push_attribute(&mut key, ORIGINAL | NESTED, original);
    for kind in [ID, ZONE] {
        if let Some(value) = attribute(attributes, kind) {
            push_attribute(&mut key, kind, value);
        }
    }
    Some(Connection {
        server,
        is_answered: status & IS_ANSWERED != 0,
        is_translated: status & IS_TRANSLATED != 0,
        client_socket: tcp_ends(original),
        key,
    })
}

/// The source and the destination of one direction of a TCP connection.
fn tcp_ends(direction: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    // CTA_TUPLE_IP, and CTA_TUPLE_PROTO with CTA_PROTO_NUM.
    let (addresses, protocol) = (attribute(direction, 1)?, attribute(direction, 2)?);
    if attribute(protocol, 1)? != [TCP] {
        return None;
    }
    let end = |v4, v6, port| {
        let address = address_of(attribute(addresses, v4).or_else(|| attribute(addresses, v6))?)?;
        let port = u16::from_be_bytes(attribute(protocol, port)?.try_into().ok()?);
        Some(SocketAddr::new(address, port))
    };
    // CTA_IP_V4_SRC, CTA_IP_V6_SRC and CTA_PROTO_SRC_PORT. Each is followed by that of the destination.
    end(1, 3, 2).zip(end(2, 4, 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(list: &[(u16, &[u8])]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (kind, value) in list {
            push_attribute(&mut bytes, *kind, value);
        }
        bytes
    }

    /// Builds a message as the kernel does. `source` is the attribute of the source address.
    fn message(source: u16, server: &[u8], status: u32) -> Vec<u8> {
        let reply = attributes(&[(1 | NESTED, &attributes(&[(source, server)]))]);
        let list = attributes(&[
            (ORIGINAL | NESTED, &[7; 8]),
            (REPLY | NESTED, &reply),
            (STATUS, &status.to_be_bytes()),
            (ID, &[9; 4]),
        ]);
        [&[0; 4], list.as_slice()].concat()
    }

    #[test]
    fn connection_is_read_in_both_families() {
        let key = attributes(&[(ORIGINAL | NESTED, &[7; 8]), (ID, &[9; 4])]);
        let v6 = [0xfd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1];
        let cases = [
            (
                message(1, &[10, 1, 0, 5], 0x20),
                IpAddr::from([10, 1, 0, 5]),
                false,
                true,
            ),
            (message(3, &v6, 0x02), IpAddr::from(v6), true, false),
        ];
        for (message, server, is_answered, is_translated) in cases {
            let wanted = Connection {
                server,
                is_answered,
                is_translated,
                client_socket: None,
                key: key.clone(),
            };
            assert_eq!(connection(&message), Some(wanted));
        }
    }
}
