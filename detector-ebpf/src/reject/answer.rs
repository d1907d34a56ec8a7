//! Turns a packet into its answer. `at` is the offset of its IP header.

use aya_ebpf::bindings::{BPF_F_INVALIDATE_HASH, BPF_F_PSEUDO_HDR};
use aya_ebpf::helpers::bpf_skb_change_tail;
use aya_ebpf::programs::TcContext;
use detector_common::reject::tcp_flag::{ACK, FIN, RST, SYN};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::ip::{Ip, TCP, checksum, sum};

/// A TCP header without options, in network byte order.
#[derive(Clone, Copy, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub(crate) struct Tcp {
    source: u16,
    pub(crate) destination: u16,
    sequence: u32,
    acknowledgement: u32,
    /// The upper half is the length of the header, in words of four bytes.
    length: u8,
    pub(crate) flags: u8,
    window: u16,
    checksum: u16,
    urgent: u16,
}

/// The header of an ICMP error.
#[derive(IntoBytes, Immutable)]
#[repr(C)]
struct Icmp {
    kind_and_code: [u8; 2],
    checksum: u16,
    unused: u32,
}

/// An ICMP error quotes the IP header and these bytes, which are the UDP header.
pub(crate) type Quote = [u16; 4];

impl Tcp {
    /// The reset for this segment, which has `length` bytes with its header (RFC 9293, 3.10.7.1).
    #[inline(always)]
    fn reset(&self, length: u16) -> Self {
        let data = u32::from(length).saturating_sub(u32::from(self.length >> 4) * 4);
        let used = data + u32::from(self.flags & SYN != 0) + u32::from(self.flags & FIN != 0);
        let (sequence, acknowledgement, flags) = if self.flags & ACK == 0 {
            (
                0,
                u32::from_be(self.sequence).wrapping_add(used).to_be(),
                RST | ACK,
            )
        } else {
            (self.acknowledgement, 0, RST)
        };
        Self {
            source: self.destination,
            destination: self.source,
            sequence,
            acknowledgement,
            length: (size_of::<Self>() as u8 / 4) << 4,
            flags,
            window: 0,
            checksum: 0,
            urgent: 0,
        }
    }
}

/// Writes a TCP reset. None: the kernel has refused a step, and the packet may be damaged.
#[inline(always)]
pub(crate) fn reset<I: Ip>(ctx: &TcContext, at: usize, ip: &I, tcp: &Tcp) -> Option<()> {
    let reset = tcp.reset(ip.payload_length());
    let header = ip.answer(TCP, size_of::<Tcp>() as u16);
    let payload = at + size_of::<I>();
    begin(ctx, at, &header, size_of::<Tcp>())?;
    ctx.store(payload, &reset, 0).ok()?;
    // If the sender has left the checksum to the NIC, the field must hold only the pseudo-header. The kernel knows, and
    // then skips the second step.
    let field = payload + core::mem::offset_of!(Tcp, checksum);
    ctx.l4_csum_replace(field, 0, header.pseudo_sum().into(), BPF_F_PSEUDO_HDR.into())
        .ok()?;
    ctx.l4_csum_replace(field, 0, sum(&reset).into(), 0).ok()
}

/// Writes the ICMP error "port unreachable". None: as for [`reset`].
#[inline(always)]
pub(crate) fn port_unreachable<I: Ip>(ctx: &TcContext, at: usize, ip: &I, quote: Quote) -> Option<()> {
    let kind_and_code = I::PORT_UNREACHABLE;
    let payload = at + size_of::<I>();
    let length = size_of::<Icmp>() + size_of::<I>() + size_of::<Quote>();
    let header = ip.answer(I::ICMP, length as u16);
    let addresses = if I::ICMP_SUMS_ADDRESSES {
        header.pseudo_sum()
    } else {
        0
    };
    let icmp = Icmp {
        kind_and_code,
        checksum: checksum(addresses + sum(&kind_and_code) + sum(ip) + sum(&quote)),
        unused: 0,
    };
    begin(ctx, at, &header, length)?;
    ctx.store(payload, &icmp, 0).ok()?;
    ctx.store(payload + size_of::<Icmp>(), ip, 0).ok()?;
    ctx.store(payload + size_of::<Icmp>() + size_of::<I>(), &quote, 0)
        .ok()
}

/// Gives the packet the size of its answer, and writes the headers before a payload of this length.
#[inline(always)]
fn begin<I: Ip>(ctx: &TcContext, at: usize, header: &I, payload: usize) -> Option<()> {
    let length = (at + size_of::<I>() + payload) as u32;
    // Only a change of the length makes the kernel forget the sum that a NIC has computed over the old packet.
    // SAFETY: the context is valid while the program runs, and the program holds no pointer into the packet.
    let is_resized = unsafe {
        bpf_skb_change_tail(ctx.skb.skb, length + 1, 0) == 0
            && bpf_skb_change_tail(ctx.skb.skb, length, 0) == 0
    };
    if !is_resized {
        return None;
    }
    if at != 0 {
        let [destination, source]: [[u16; 3]; 2] = ctx.load(0).ok()?;
        ctx.store(0, &[source, destination], 0).ok()?;
    }
    ctx.store(at, header, BPF_F_INVALIDATE_HASH.into()).ok()
}
