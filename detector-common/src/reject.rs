//! The rules by which the eBPF programs reject packets to dead pods. They are those of the agent's nftables table.

/// Maximum number of rejected addresses.
pub const MAX_REJECTED: u32 = 4_096;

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

/// What a TCP client gets in place of the dead pod's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A TCP reset.
    Reset,
    /// ICMP "network unreachable", which a TCP connection survives.
    NoRoute,
}

/// The rejection of one address, as a word of a map: its end in nanoseconds of CLOCK_MONOTONIC, and in the lowest bit
/// whether open connections end too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub struct Rejection(pub u64);

impl Rejection {
    /// A rejection that lasts until this time.
    #[must_use]
    pub const fn new(until: u64, ends_open: bool) -> Self {
        Self(until & !1 | ends_open as u64)
    }

    /// Whether it still applies.
    #[inline(always)]
    #[must_use]
    pub const fn holds_at(self, now: u64) -> bool {
        now < self.0 & !1
    }

    /// The answer to a TCP segment with these flags. A reset gets none (RFC 9293, 3.5.2).
    #[inline(always)]
    #[must_use]
    pub const fn answer_to_tcp(self, flags: u8) -> Option<Answer> {
        if flags & tcp_flag::RST != 0 {
            None
        } else if self.0 & 1 != 0 || flags & (tcp_flag::SYN | tcp_flag::ACK) == tcp_flag::SYN {
            Some(Answer::Reset)
        } else {
            Some(Answer::NoRoute)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::tcp_flag::{ACK, FIN, RST, SYN};
    use super::{Answer, Rejection};

    #[test]
    fn open_connections_are_reset_only_if_they_must_end() {
        let (reset, no_route) = (Some(Answer::Reset), Some(Answer::NoRoute));
        for (flags, expected) in [
            (SYN, [reset, reset]),
            (SYN | ACK, [no_route, reset]),
            (ACK, [no_route, reset]),
            (FIN | ACK, [no_route, reset]),
            (RST | ACK, [None, None]),
        ] {
            let answers =
                [false, true].map(|ends_open| Rejection::new(1_001, ends_open).answer_to_tcp(flags));
            assert_eq!(answers, expected, "{flags:#x}");
        }
    }
}
