//! Changes one table of the kernel's packet filter, nf_tables (IO). Each change is a transaction: the kernel applies
//! all of it, or nothing.
//!
//! This has only the expressions that [`crate::refusals`] needs. Each of them uses the first register.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_core::time::nanos;
use rustix::net::netlink::NETFILTER;
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use rustix::net::{SendFlags, send};

use super::route::octets;
use super::uapi::*;
use super::{ANSWER, NLM_F_ACK, NLM_F_CREATE, Netlink, nest, push_attribute};

const NLM_F_APPEND: u16 = 0x800;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;

/// Number of the subsystem `NFNL_SUBSYS_NFTABLES`.
const SUBSYSTEM: u8 = 10;
/// `NFPROTO_INET`: the table sees IPv4 and IPv6.
const INET: u8 = 1;
/// `NFT_REG32_00`: `NFT_REG_1`, in a numbering that counts words of four bytes.
const FIRST_WORD: u32 = 8;
/// Flag of a rule that queues: packets pass while nobody reads the queue.
const QUEUE_BYPASS: u16 = 1;
/// Number of addresses in one message. If the kernel refuses it, its answer repeats the whole message.
const MAX_ELEMENTS: usize = 320;
const _: () = assert!(MAX_ELEMENTS * 44 + 1_024 < ANSWER);
/// The longest tick of a kernel. It rounds a shorter timeout down to 0, which means never.
const TICK: Duration = Duration::from_millis(10);
/// Offset of the destination port in TCP and UDP.
pub(crate) const PORT: u32 = 2;
/// The size of a set that has no limit.
pub(crate) const UNLIMITED: usize = 0;

/// What a set holds.
pub(crate) trait Key: Copy {
    /// Its bytes, as a rule loads them.
    fn bytes(self) -> Vec<u8>;
}

impl Key for IpAddr {
    fn bytes(self) -> Vec<u8> {
        octets(self)
    }
}

impl Key for SocketAddr {
    fn bytes(self) -> Vec<u8> {
        [&octets(self.ip())[..], &self.port().to_be_bytes(), &[0; 2]].concat()
    }
}

/// A key, and when it leaves its set. None: after the timeout of the set.
type Element<K> = (K, Option<Duration>);

/// Types of messages: `NFT_MSG_…`.
#[derive(Clone, Copy)]
#[repr(u8)]
enum Kind {
    NewTable = 0,
    GetTable = 1,
    DeleteTable = 2,
    NewChain = 3,
    NewRule = 6,
    GetRule = 7,
    DeleteRule = 8,
    NewSet = 9,
    NewElements = 12,
    GetElements = 13,
    DeleteElements = 14,
}

impl Kind {
    const fn code(self) -> u16 {
        u16::from_be_bytes([SUBSYSTEM, self as u8])
    }
}

/// Where a chain sees packets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hook {
    /// All packets that arrive.
    Prerouting = 0,
    /// Packets that pass this host, also those of its pods.
    Forward = 2,
    /// Packets of the host's own processes.
    Output = 3,
}

/// Property of a packet that [`Expression::Meta`] loads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Meta {
    /// Its priority in the queues of this host.
    Priority = 2,
    /// Index of the interface on which it arrived.
    Interface = 4,
    /// IPv4 or IPv6, as `AF_INET` or `AF_INET6`.
    Family = 15,
    /// TCP, UDP, …
    Protocol = 16,
}

/// Property of a packet's connection that [`Expression::Conntrack`] loads. All but the first two need a [`Direction`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tracked {
    /// The [`Direction`] of this packet.
    Direction = 1,
    /// The bits `IPS_…`, in the byte order of the host.
    Status = 2,
    SourcePort = 11,
    DestinationPort = 12,
    SourceV4 = 19,
    DestinationV4 = 20,
    SourceV6 = 21,
    DestinationV6 = 22,
}

/// One direction of a connection, before its addresses are translated.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Original = 0,
    Reply = 1,
}

/// The kernel module that lets a rule queue packets. Some kernels have only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueModule {
    /// `nft_queue`.
    Nftables,
    /// `xt_NFQUEUE`, through `nft_compat`.
    Xtables,
}

/// The header from which [`Expression::Payload`] loads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Header {
    /// IPv4 or IPv6.
    Network = 1,
    /// TCP or UDP.
    Transport = 2,
}

/// The answer to a refused packet.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Refusal {
    /// TCP RST.
    Reset,
    /// ICMP "port unreachable".
    PortUnreachable,
}

/// One expression of a rule. A rule ends at the first comparison or lookup that fails.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expression<'a> {
    /// Loads a property of the packet.
    Meta(Meta),
    /// Loads these bytes of the packet: offset and length.
    Payload(Header, u32, u32),
    /// Loads a property of the packet's connection.
    Conntrack(Tracked, Option<Direction>),
    /// Appends the packet's destination port to a loaded address of this length.
    AppendPort(u32),
    /// The same for the port that the client has called.
    AppendCalledPort(u32),
    /// Loads this value.
    Value(&'a [u8]),
    /// Keeps only these bits of the loaded value.
    Mask(&'a [u8]),
    /// Continues if the loaded value is equal to this one.
    Equal(&'a [u8]),
    /// Continues if the loaded value is another one.
    NotEqual(&'a [u8]),
    /// Continues if the loaded value is in this set.
    In(&'a str),
    /// Continues if it is not.
    NotIn(&'a str),
    /// Removes the loaded value from this set.
    RemoveFrom(&'a str),
    /// Continues if packets with the loaded value keep this rate. The set has a token bucket for each value.
    WithinRate {
        set: &'a str,
        per_second: u32,
        burst: u32,
    },
    /// Answers the packet with a refusal, and drops it.
    Refuse(Refusal),
    /// Drops the packet without an answer.
    Drop,
    /// Sets a property of the packet to the loaded value.
    SetMeta(Meta),
    /// Writes the loaded value into the packet, and corrects the checksum of TCP or UDP.
    SetPayload {
        header: Header,
        offset: u32,
        length: u32,
        /// Offset of the checksum of IPv4, if that covers these bytes too.
        checksum: Option<u32>,
    },
    /// Gives the packet to the reader of this [queue](super::queue). Without a reader, it goes on to the next chain.
    Queue(QueueModule, u16),
}

/// Changes of one table that the kernel applies together.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    table: &'a str,
    messages: Vec<(u16, u16, Vec<u8>)>,
    sets: u32,
}

impl<'a> Transaction<'a> {
    pub(crate) const fn new(table: &'a str) -> Self {
        Self {
            table,
            messages: Vec::new(),
            sets: 0,
        }
    }

    /// Removes the table with all that it contains, if it exists.
    pub(crate) fn remove_table(&mut self) {
        // A table that does not exist cannot be removed.
        self.add_table();
        self.push(Kind::DeleteTable, 0, |_| {});
    }

    /// Empties all chains.
    pub(crate) fn remove_rules(&mut self) {
        self.push(Kind::DeleteRule, 0, |_| {});
    }

    /// Adds the table, unless it exists.
    pub(crate) fn add_table(&mut self) {
        self.push(Kind::NewTable, NLM_F_CREATE, |_| {});
    }

    /// Adds a set, unless it exists. It holds this number of addresses, which have 4 or 16 bytes, or 4 more with a port. Each
    /// leaves the set after this time.
    pub(crate) fn add_set(&mut self, name: &str, length: u32, size: usize, timeout_ms: u64) {
        self.sets += 1;
        let id = self.sets;
        // The types `ipv4_addr`, `ipv6_addr` and `inet_service` of the program nft. The kernel ignores them.
        let address: u32 = if length < 16 { 7 } else { 8 };
        let key_type = if matches!(length, 4 | 16) {
            address
        } else {
            (address << 6) | 13
        };
        // Rules can add and remove elements.
        let flags: u32 = NFT_SET_TIMEOUT | NFT_SET_EVAL;
        self.push(Kind::NewSet, NLM_F_CREATE, |body| {
            push_text(body, NFTA_SET_NAME, name);
            push_number(body, NFTA_SET_FLAGS, flags);
            push_number(body, NFTA_SET_KEY_TYPE, key_type);
            push_number(body, NFTA_SET_KEY_LEN, length);
            let size = u32::try_from(size).unwrap_or(u32::MAX);
            nest(body, NFTA_SET_DESC, |description| {
                push_number(description, NFTA_SET_DESC_SIZE, size);
            });
            push_number(body, NFTA_SET_ID, id);
            push_attribute(body, NFTA_SET_TIMEOUT, &timeout_ms.to_be_bytes());
        });
    }

    /// Replaces all addresses of a set. This also renews those that stay: before Linux 6.12, adding an address again
    /// does not restart its timeout.
    pub(crate) fn replace_elements<K: Key>(&mut self, set: &str, elements: impl Iterator<Item = Element<K>>) {
        self.push(Kind::DeleteElements, 0, |body| {
            push_text(body, NFTA_SET_ELEM_LIST_SET, set);
        });
        for chunk in elements.collect::<Vec<_>>().chunks(MAX_ELEMENTS) {
            self.push(Kind::NewElements, NLM_F_CREATE, |body| {
                push_elements(body, set, chunk);
            });
        }
    }

    /// Adds a chain of filter rules, or empties it if it exists. It accepts a packet that no rule refuses.
    pub(crate) fn add_chain(&mut self, name: &str, hook: Hook, priority: i32) {
        self.push(Kind::NewChain, NLM_F_CREATE, |body| {
            push_text(body, NFTA_CHAIN_NAME, name);
            nest(body, NFTA_CHAIN_HOOK, |place| {
                push_number(place, NFTA_HOOK_HOOKNUM, hook as u32);
                push_attribute(place, NFTA_HOOK_PRIORITY, &priority.to_be_bytes());
            });
            push_text(body, NFTA_CHAIN_TYPE, "filter");
        });
        self.push(Kind::DeleteRule, 0, |body| push_text(body, NFTA_RULE_CHAIN, name));
    }

    /// Adds a rule at the end of a chain.
    pub(crate) fn add_rule(&mut self, chain: &str, expressions: &[Expression<'_>]) {
        self.push(Kind::NewRule, NLM_F_CREATE | NLM_F_APPEND, |body| {
            push_text(body, NFTA_RULE_CHAIN, chain);
            nest(body, NFTA_RULE_EXPRESSIONS, |list| {
                for expression in expressions {
                    nest(list, NFTA_LIST_ELEM, |element| expression.write(element));
                }
            });
        });
    }

    fn push(&mut self, kind: Kind, flags: u16, write: impl FnOnce(&mut Vec<u8>)) {
        let mut body = about(self.table);
        write(&mut body);
        self.messages.push((kind.code(), flags, body));
    }
}

impl Expression<'_> {
    fn write(self, element: &mut Vec<u8>) {
        let name = match self {
            Self::Meta(_) | Self::SetMeta(_) => "meta",
            Self::Payload(..) | Self::AppendPort(_) | Self::SetPayload { .. } => "payload",
            Self::Conntrack(..) | Self::AppendCalledPort(_) => "ct",
            Self::Value(_) | Self::Drop => "immediate",
            Self::Queue(QueueModule::Nftables, _) => "queue",
            Self::Queue(QueueModule::Xtables, _) => "target",
            Self::Mask(_) => "bitwise",
            Self::Equal(_) | Self::NotEqual(_) => "cmp",
            Self::In(_) | Self::NotIn(_) => "lookup",
            Self::RemoveFrom(_) | Self::WithinRate { .. } => "dynset",
            Self::Refuse(_) => "reject",
        };
        push_text(element, NFTA_EXPR_NAME, name);
        nest(element, NFTA_EXPR_DATA, |data| match self {
            Self::Meta(key) => {
                push_number(data, NFTA_META_DREG, NFT_REG_1);
                push_number(data, NFTA_META_KEY, key as u32);
            }
            Self::Payload(header, offset, length) => push_load(data, NFT_REG_1, header, offset, length),
            Self::AppendPort(length) => push_load(data, FIRST_WORD + length / 4, Header::Transport, PORT, 2),
            Self::Conntrack(key, direction) => {
                push_number(data, NFTA_CT_DREG, NFT_REG_1);
                push_number(data, NFTA_CT_KEY, key as u32);
                if let Some(direction) = direction {
                    push_attribute(data, NFTA_CT_DIRECTION, &[direction as u8]);
                }
            }
            Self::AppendCalledPort(length) => {
                push_number(data, NFTA_CT_DREG, FIRST_WORD + length / 4);
                push_number(data, NFTA_CT_KEY, Tracked::DestinationPort as u32);
                push_attribute(data, NFTA_CT_DIRECTION, &[Direction::Original as u8]);
            }
            Self::Value(value) => {
                push_number(data, NFTA_IMMEDIATE_DREG, NFT_REG_1);
                push_data(data, NFTA_IMMEDIATE_DATA, value);
            }
            Self::Drop => {
                push_number(data, NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT);
                nest(data, NFTA_IMMEDIATE_DATA, |value| {
                    nest(value, NFTA_DATA_VERDICT, |verdict| {
                        push_number(verdict, NFTA_VERDICT_CODE, NF_DROP);
                    });
                });
            }
            Self::SetMeta(key) => {
                push_number(data, NFTA_META_KEY, key as u32);
                push_number(data, NFTA_META_SREG, NFT_REG_1);
            }
            Self::SetPayload {
                header,
                offset,
                length,
                checksum,
            } => {
                // The flag suits ports too, and respects UDP without a checksum.
                for (kind, value) in [
                    (NFTA_PAYLOAD_BASE, header as u32),
                    (NFTA_PAYLOAD_OFFSET, offset),
                    (NFTA_PAYLOAD_LEN, length),
                    (NFTA_PAYLOAD_SREG, NFT_REG_1),
                    (NFTA_PAYLOAD_CSUM_FLAGS, NFT_PAYLOAD_L4CSUM_PSEUDOHDR),
                ] {
                    push_number(data, kind, value);
                }
                if let Some(offset) = checksum {
                    push_number(data, NFTA_PAYLOAD_CSUM_TYPE, NFT_PAYLOAD_CSUM_INET);
                    push_number(data, NFTA_PAYLOAD_CSUM_OFFSET, offset);
                }
            }
            Self::Queue(QueueModule::Nftables, number) => {
                push_attribute(data, NFTA_QUEUE_NUM, &number.to_be_bytes());
                push_attribute(data, NFTA_QUEUE_FLAGS, &QUEUE_BYPASS.to_be_bytes());
            }
            Self::Queue(QueueModule::Xtables, number) => {
                push_text(data, NFTA_TARGET_NAME, "NFQUEUE");
                push_number(data, NFTA_TARGET_REV, 3);
                // `xt_NFQ_info_v3`: the first queue, the number of queues, the flags, and padding.
                push_attribute(
                    data,
                    NFTA_TARGET_INFO,
                    [number, 1, QUEUE_BYPASS, 0].map(u16::to_ne_bytes).as_flattened(),
                );
            }
            Self::Mask(bits) => {
                let length = u32::try_from(bits.len()).unwrap_or(u32::MAX);
                for (kind, value) in [
                    (NFTA_BITWISE_SREG, NFT_REG_1),
                    (NFTA_BITWISE_DREG, NFT_REG_1),
                    (NFTA_BITWISE_LEN, length),
                ] {
                    push_number(data, kind, value);
                }
                push_data(data, NFTA_BITWISE_MASK, bits);
                push_data(data, NFTA_BITWISE_XOR, &vec![0; bits.len()]);
            }
            Self::Equal(value) | Self::NotEqual(value) => {
                push_number(data, NFTA_CMP_SREG, NFT_REG_1);
                let operator = if matches!(self, Self::NotEqual(_)) {
                    NFT_CMP_NEQ
                } else {
                    NFT_CMP_EQ
                };
                push_number(data, NFTA_CMP_OP, operator);
                push_data(data, NFTA_CMP_DATA, value);
            }
            Self::In(set) | Self::NotIn(set) => {
                push_text(data, NFTA_LOOKUP_SET, set);
                push_number(data, NFTA_LOOKUP_SREG, NFT_REG_1);
                let flags = if matches!(self, Self::NotIn(_)) {
                    NFT_LOOKUP_F_INV
                } else {
                    0
                };
                push_number(data, NFTA_LOOKUP_FLAGS, flags);
            }
            Self::RemoveFrom(set) => {
                push_text(data, NFTA_DYNSET_SET_NAME, set);
                push_number(data, NFTA_DYNSET_OP, NFT_DYNSET_OP_DELETE);
                push_number(data, NFTA_DYNSET_SREG_KEY, NFT_REG_1);
            }
            Self::WithinRate {
                set,
                per_second,
                burst,
            } => {
                push_text(data, NFTA_DYNSET_SET_NAME, set);
                push_number(data, NFTA_DYNSET_OP, NFT_DYNSET_OP_UPDATE);
                push_number(data, NFTA_DYNSET_SREG_KEY, NFT_REG_1);
                nest(data, NFTA_DYNSET_EXPR, |expression| {
                    push_text(expression, NFTA_EXPR_NAME, "limit");
                    nest(expression, NFTA_EXPR_DATA, |limit| {
                        push_attribute(limit, NFTA_LIMIT_RATE, &u64::from(per_second).to_be_bytes());
                        push_attribute(limit, NFTA_LIMIT_UNIT, &1_u64.to_be_bytes());
                        push_number(limit, NFTA_LIMIT_BURST, burst);
                    });
                });
            }
            Self::Refuse(Refusal::Reset) => {
                push_number(data, NFTA_REJECT_TYPE, NFT_REJECT_TCP_RST);
                push_attribute(data, NFTA_REJECT_ICMP_CODE, &[0]);
            }
            Self::Refuse(Refusal::PortUnreachable) => {
                // The kernel chooses ICMP or ICMPv6.
                push_number(data, NFTA_REJECT_TYPE, NFT_REJECT_ICMPX_UNREACH);
                push_attribute(data, NFTA_REJECT_ICMP_CODE, &[NFT_REJECT_ICMPX_PORT_UNREACH]);
            }
        });
    }
}

impl Netlink {
    /// Opens a socket to the packet filter and the tracked connections of the calling thread's network namespace.
    pub(crate) fn open_netfilter() -> io::Result<Self> {
        let netlink = Self::open_protocol(Some(NETFILTER))?;
        // The kernel takes a transaction only as a whole.
        set_socket_send_buffer_size_force(&netlink.socket, 1 << 20)?;
        Ok(netlink)
    }

    /// Applies a transaction.
    pub(crate) fn commit(&mut self, transaction: &Transaction<'_>) -> io::Result<()> {
        let mut datagram = Vec::new();
        self.write_message(&mut datagram, BATCH_BEGIN, 0, &head(0, SUBSYSTEM))?;
        let first = self.sequence;
        let last = transaction.messages.len().saturating_sub(1);
        for (number, (kind, flags, body)) in transaction.messages.iter().enumerate() {
            let ack = if number == last { NLM_F_ACK } else { 0 };
            self.write_message(&mut datagram, *kind, flags | ack, body)?;
        }
        let acknowledged = self.sequence;
        self.write_message(&mut datagram, BATCH_END, 0, &head(0, SUBSYSTEM))?;
        send(&self.socket, &datagram, SendFlags::empty())?;
        self.await_acknowledgement(first, acknowledged)
    }

    /// Whether the table exists.
    pub(crate) fn has_table(&mut self, table: &str) -> io::Result<bool> {
        self.has(Kind::GetTable, &about(table))
    }

    /// Whether the table exists and has this key in this set.
    pub(crate) fn has_element(&mut self, table: &str, set: &str, key: impl Key) -> io::Result<bool> {
        let mut body = about(table);
        push_elements(&mut body, set, &[(key, None)]);
        self.has(Kind::GetElements, &body)
    }

    fn has(&mut self, kind: Kind, body: &[u8]) -> io::Result<bool> {
        match self.request(kind.code(), body) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Number of rules in the table. 0 if it does not exist.
    pub(crate) fn count_rules(&mut self, table: &str) -> io::Result<usize> {
        let kinds = (Kind::GetRule.code(), Kind::NewRule.code());
        Ok(self.request_list(kinds, &about(table), |_| Some(()))?.len())
    }
}

/// The beginning of each message about this table. Chains, rules and sets name their table by the same attribute.
fn about(table: &str) -> Vec<u8> {
    let mut body = head(INET, 0);
    push_text(&mut body, NFTA_TABLE_NAME, table);
    body
}

fn push_load(data: &mut Vec<u8>, register: u32, header: Header, offset: u32, length: u32) {
    push_number(data, NFTA_PAYLOAD_DREG, register);
    push_number(data, NFTA_PAYLOAD_BASE, header as u32);
    push_number(data, NFTA_PAYLOAD_OFFSET, offset);
    push_number(data, NFTA_PAYLOAD_LEN, length);
}

fn push_elements(body: &mut Vec<u8>, set: &str, elements: &[Element<impl Key>]) {
    push_text(body, NFTA_SET_ELEM_LIST_SET, set);
    nest(body, NFTA_SET_ELEM_LIST_ELEMENTS, |list| {
        for &(key, timeout) in elements {
            nest(list, NFTA_LIST_ELEM, |element| {
                push_data(element, NFTA_SET_ELEM_KEY, &key.bytes());
                if let Some(timeout) = timeout {
                    let milliseconds = nanos(timeout.max(TICK)) / 1_000_000;
                    push_attribute(element, NFTA_SET_ELEM_TIMEOUT, &milliseconds.to_be_bytes());
                }
            });
        }
    });
}

/// The fixed header of each message: `nfgenmsg`.
pub(crate) fn head(family: u8, subsystem: u8) -> Vec<u8> {
    vec![family, 0, 0, subsystem]
}

pub(super) fn push_number(body: &mut Vec<u8>, kind: u16, value: u32) {
    push_attribute(body, kind, &value.to_be_bytes());
}

fn push_text(body: &mut Vec<u8>, kind: u16, text: &str) {
    push_attribute(body, kind, &[text.as_bytes(), &[0]].concat());
}

/// Appends a value for a register.
fn push_data(body: &mut Vec<u8>, kind: u16, value: &[u8]) {
    nest(body, kind, |data| push_attribute(data, NFTA_DATA_VALUE, value));
}
