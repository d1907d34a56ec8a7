//! The rules by which the eBPF programs reject packets to dead pods. They are those of the agent's nftables table.

/// Maximum number of rejected addresses, of pods and of API servers. It also holds for single ports.
pub const MAX_REJECTED: u32 = 4_096 + 16;

/// The priority of the packets with which the agent tries a rejected port itself. They get no answer from our rules.
pub const OWN_TRY: u32 = u32::from_ne_bytes(*b"nfdt");

/// Marks an answer of the programs, so that nobody takes it for a packet of the dead pod: "nf". It is the identification of
/// an IPv4 header, and the end of the flow label of an IPv6 header. A network plugin keeps both, but may overwrite the mark
/// of a socket buffer. If a real packet has this value by chance, that packet is no sign of life.
pub const SIGNATURE: [u8; 2] = *b"nf";

/// Flags of a TCP header.
pub mod tcp_flag {
    /// The sender has no more data.
    pub const FIN: u8 = 0x01;
    /// The sender opens a connection.
    pub const SYN: u8 = 0x02;
    /// The sender resets the connection.
    pub const RST: u8 = 0x04;
    /// The acknowledgement number is valid.
    pub const ACK: u8 = 0x10;
}

/// Which packets to an address are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only those to single TCP ports.
    Ports = 0,
    /// All but those of open TCP connections to other ports.
    New = 1,
    /// All, and open connections end.
    All = 2,
}

/// The key of a single port, from the [words](crate::echo_route::address_words) of its address.
#[inline(always)]
#[must_use]
pub const fn port_words([high, low]: [u64; 2], port: u16) -> [u64; 3] {
    [high, low, port as u64]
}

/// The rejection of one address, as a word of a map: its end in nanoseconds of CLOCK_MONOTONIC, and in the lowest bits
/// its [`Reach`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub struct Rejection(pub u64);

impl Rejection {
    const REACH: u64 = 0b11;

    /// A rejection that lasts until this time.
    #[must_use]
    pub const fn new(until: u64, reach: Reach) -> Self {
        Self(until & !Self::REACH | reach as u64)
    }

    /// Whether it still applies.
    #[inline(always)]
    #[must_use]
    pub const fn holds_at(self, now: u64) -> bool {
        now < self.0 & !Self::REACH
    }

    /// Whether it has at least this reach.
    #[inline(always)]
    #[must_use]
    pub const fn reaches(self, reach: Reach) -> bool {
        self.0 & Self::REACH >= reach as u64
    }

    /// Whether a TCP segment with these flags gets a reset. A reset never does (RFC 9293, 3.5.2). All other segments pass.
    #[inline(always)]
    #[must_use]
    pub const fn resets(self, flags: u8, is_to_ended_port: bool) -> bool {
        let is_first = flags & (tcp_flag::SYN | tcp_flag::ACK) == tcp_flag::SYN;
        let needed = if is_first { Reach::New } else { Reach::All };
        flags & tcp_flag::RST == 0 && (is_to_ended_port || self.reaches(needed))
    }
}

#[cfg(test)]
mod tests {
    use super::tcp_flag::{ACK, FIN, RST, SYN};
    use super::{Reach, Rejection};

    #[test]
    fn open_connections_are_reset_only_if_they_must_end() {
        for (flags, expected) in [
            (SYN, [true, true]),
            (SYN | ACK, [false, true]),
            (ACK, [false, true]),
            (FIN | ACK, [false, true]),
            (RST | ACK, [false, false]),
        ] {
            let resets = |is_to_ended_port| {
                [Reach::Ports, Reach::New, Reach::All]
                    .map(|reach| Rejection::new(1_001, reach).resets(flags, is_to_ended_port))
            };
            let [new, all] = expected;
            assert_eq!(resets(false), [false, new, all], "{flags:#x}");
            assert_eq!(resets(true), [all; 3], "{flags:#x}");
        }
    }
}
