//! The rules that take a first packet away from a dead pod.
//!
//! The first chain gives the packet the address of its Service back, and queues it. Only conntrack knows that address, and not
//! every kernel can tell it to the reader of a queue. If the packet passes the queue, the second chain translates it again, so
//! it goes on as if neither chain existed. Agents of 0.2.0 rewrite only their own chains, and so never separate the two.

use super::QUEUE;
use crate::netlink::conntrack::{HAS_DNAT, IS_ANSWERED};
use crate::netlink::nftables::{
    Direction, Expression, Header, Hook, Meta, QueueModule, Tracked, Transaction,
};
use crate::refusals::family::{FAMILIES, Family, IS_SYN, TCP, UDP};
use crate::refusals::table::PRIORITY;

/// The priority of a packet between the two chains. The bits of its mark belong to the network plugin.
const UNTRANSLATED: &[u8] = b"nfdr";

/// Offset of the destination port in TCP and UDP.
const PORT: u32 = 2;

/// Matches a client's packet to a Service. IPVS does not set this status, so its packets are left alone.
const IS_TRANSLATED: &[Expression<'static>] = &[
    Expression::Conntrack(Tracked::Direction, None),
    Expression::Equal(&[Direction::Original as u8]),
    Expression::Conntrack(Tracked::Status, None),
    Expression::Mask(&HAS_DNAT.to_ne_bytes()),
    Expression::NotEqual(&[0; 4]),
];

const IS_UNANSWERED: &[Expression<'static>] = &[
    Expression::Conntrack(Tracked::Status, None),
    Expression::Mask(&IS_ANSWERED.to_ne_bytes()),
    Expression::Equal(&[0; 4]),
];

/// Each DNS query counts as a first packet. A busy client uses a port again while conntrack still knows its last pod.
const IS_DNS: &[Expression<'static>] = &[
    Expression::Conntrack(Tracked::DestinationPort, Some(Direction::Original)),
    Expression::Equal(&53_u16.to_be_bytes()),
];

/// Adds both chains in front of each chain that refuses, or replaces their rules.
pub(in crate::refusals) fn write_rules(transaction: &mut Transaction<'_>, module: QueueModule) {
    for (first, second, hook) in [
        ("forward-redraw", "forward-restore", Hook::Forward),
        ("output-redraw", "output-restore", Hook::Output),
    ] {
        transaction.add_chain(first, hook, PRIORITY - 2);
        transaction.add_chain(second, hook, PRIORITY - 1);
        for family in &FAMILIES {
            for (protocol, is_first) in [
                (&[TCP], [IS_SYN, IS_UNANSWERED].concat().as_slice()),
                (&[UDP], IS_UNANSWERED),
                (&[UDP], IS_DNS),
            ] {
                let rule = [
                    &family.to(family.redrawn, protocol),
                    IS_TRANSLATED,
                    is_first,
                    &set_priority(UNTRANSLATED),
                    &set_destination(family, Direction::Original),
                    &[Expression::Queue(module, QUEUE)],
                ];
                transaction.add_rule(first, &rule.concat());
            }
            for protocol in [&[TCP], &[UDP]] {
                let is_untranslated = [
                    Expression::Meta(Meta::Priority),
                    Expression::Equal(UNTRANSLATED),
                    Expression::Meta(Meta::Family),
                    Expression::Equal(family.number),
                    Expression::Meta(Meta::Protocol),
                    Expression::Equal(protocol),
                ];
                let rule = [
                    &is_untranslated,
                    IS_TRANSLATED,
                    &set_destination(family, Direction::Reply),
                    &set_priority(&[0; 4]),
                ];
                transaction.add_rule(second, &rule.concat());
            }
        }
    }
}

const fn set_priority(priority: &'static [u8]) -> [Expression<'static>; 2] {
    [Expression::Value(priority), Expression::SetMeta(Meta::Priority)]
}

/// Addresses a packet to the server as this direction names it: the Service in the original one, and the pod in the reply.
const fn set_destination(family: &Family, direction: Direction) -> [Expression<'static>; 4] {
    let (address, port) = match direction {
        Direction::Original => (family.tracked_destination, Tracked::DestinationPort),
        Direction::Reply => (family.tracked_source, Tracked::SourcePort),
    };
    [
        Expression::Conntrack(address, Some(direction)),
        Expression::SetPayload {
            header: Header::Network,
            offset: family.destination,
            length: family.length,
            checksum: family.checksum,
        },
        Expression::Conntrack(port, Some(direction)),
        Expression::SetPayload {
            header: Header::Transport,
            offset: PORT,
            length: 2,
            checksum: None,
        },
    ]
}
