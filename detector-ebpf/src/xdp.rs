//! The program at XDP, and the bytes of its frame as a [`Frame`].

use core::mem::MaybeUninit;
use core::ptr;

use aya_ebpf::bindings::xdp_action::{XDP_DROP, XDP_PASS, XDP_TX};
use aya_ebpf::helpers::{bpf_csum_diff, bpf_ktime_get_ns};
use aya_ebpf::macros::xdp;
use aya_ebpf::programs::XdpContext;
use detector_common::count::Count;
use detector_common::echo_route::EchoRoute;
use detector_common::gate::OFF;
use detector_common::packet::{Packet, SIZE};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::frame::{Frame, FrameWriteError};
use crate::headers::{CHECKSUM_BEFORE_PAYLOAD, ETHER_IPV4, PROTOCOL_UDP, UDP_SIZE};
use crate::maps::{GATE, Maps, PORT, count, count_seen};
use crate::responder::{Accepted, Rejected, handle};
use crate::tc::is_ours_to_drop;

/// Offset of the network protocol in an Ethernet header.
const ETHER_TYPE_AT: usize = 12;
/// The lowest bit in the first byte of a hardware address. It marks broadcast and multicast.
const GROUP: u8 = 1;

/// Answers probes and stores the arrival times of echoes before the kernel makes a socket buffer. All other
/// frames go on to the program at TC ingress, which checks and counts them. These include tagged frames, and
/// probes from behind a router.
#[xdp]
pub(crate) fn echo_xdp(ctx: XdpContext) -> u32 {
    let mut frame = Bytes(ctx);
    // SAFETY: the helper takes no arguments.
    let handled = handle(&mut frame, PORT.load(), &Maps::<false>, || unsafe {
        bpf_ktime_get_ns()
    });
    let (action, what) = match handled {
        Ok(Accepted::Echo(_)) => (XDP_TX, Count::Echoed),
        Ok(Accepted::Noted) => (XDP_DROP, Count::Noted),
        Err(Rejected::Refused(cause)) if is_ours_to_drop(cause) => (XDP_DROP, Count::Refused(cause)),
        Err(Rejected::Unsent) => (XDP_DROP, Count::Unsent),
        Ok(Accepted::Sealed) | Err(Rejected::Foreign | Rejected::Refused(_)) => return XDP_PASS,
    };
    // SAFETY: the context is valid while the program runs.
    count_seen(unsafe { (*frame.0.ctx).ingress_ifindex });
    count(what);
    action
}

/// A part of the pseudo-header that the UDP checksum covers over IPv6, beside the addresses (RFC 8200, 8.1).
#[derive(Clone, Copy, IntoBytes, Immutable)]
#[repr(C)]
struct Pseudo {
    length: [u8; 4],
    zero: [u8; 3],
    next_header: u8,
}

impl Pseudo {
    /// Offset of the two addresses in a frame. They follow each other.
    const ADDRESSES_AT: usize = 14 + 8;

    /// For a UDP datagram of this length, including its header.
    #[inline(always)]
    const fn of_udp(length: usize) -> Self {
        Self {
            length: (length as u32).to_be_bytes(),
            zero: [0; 3],
            next_header: PROTOCOL_UDP,
        }
    }
}

struct Bytes(XdpContext);

/// Puts a value at an even address.
#[repr(align(8))]
struct Even<T>(MaybeUninit<T>);

impl Bytes {
    /// Address of a `T` in the frame. `None`: the frame ends before. Callers copy it in words of two bytes,
    /// as frames have no larger alignment. Byte by byte, the program would not fit its stack.
    #[inline(always)]
    fn at<T>(&self, offset: usize) -> Option<*mut T> {
        const { assert!(size_of::<T>().is_multiple_of(2)) };
        let start = self.0.data() + offset;
        if start + size_of::<T>() > self.0.data_end() {
            None
        } else {
            Some(start as *mut T)
        }
    }

    #[inline(always)]
    fn store<T: IntoBytes + Immutable>(&mut self, offset: usize, value: &T) -> Result<(), FrameWriteError> {
        let place: *mut u16 = self.at::<T>(offset).ok_or(FrameWriteError)?.cast();
        // SAFETY: the target is in the frame, which only this program uses. Frames begin at even addresses,
        // and all values and offsets here are even. `T` has no padding.
        unsafe { ptr::copy_nonoverlapping(ptr::from_ref(value).cast(), place, size_of::<T>() / 2) };
        Ok(())
    }

    /// Adds the checksum of the `T` at `offset` to the sum `before`.
    #[inline(always)]
    fn sum<T>(&self, offset: usize, before: u32) -> Result<u32, FrameWriteError> {
        const { assert!(size_of::<T>().is_multiple_of(4)) };
        let place: *mut T = self.at(offset).ok_or(FrameWriteError)?;
        // SAFETY: the `T` is in the frame, and its size is a multiple of four.
        let sum = unsafe { bpf_csum_diff(ptr::null_mut(), 0, place.cast(), size_of::<T>() as u32, before) };
        u32::try_from(sum).map_err(|_| FrameWriteError)
    }

    /// Computes the UDP checksum over the whole datagram. An update of the old one may be wrong, as this hook
    /// does not know whether the interface has checked or completed it.
    #[inline(always)]
    fn checksum_over_ipv6(&self, payload: usize) -> Result<u16, FrameWriteError> {
        let mut pseudo = Pseudo::of_udp(UDP_SIZE + SIZE);
        // SAFETY: the record is on this stack, and its size is a multiple of four.
        let sum = unsafe {
            bpf_csum_diff(
                ptr::null_mut(),
                0,
                (&raw mut pseudo).cast(),
                size_of::<Pseudo>() as u32,
                0,
            )
        };
        let sum = u32::try_from(sum).map_err(|_| FrameWriteError)?;
        let sum = self.sum::<[u8; 32]>(Pseudo::ADDRESSES_AT, sum)?;
        let sum = self.sum::<[u8; UDP_SIZE + SIZE]>(payload - UDP_SIZE, sum)?;
        let folded = (sum & 0xffff) + (sum >> 16);
        let folded = (folded & 0xffff) + (folded >> 16);
        // Zero means "no checksum", which IPv6 does not allow (RFC 8200, 8.1).
        Ok(match !(folded as u16) {
            0 => u16::MAX,
            checksum => checksum,
        })
    }
}

impl Frame for Bytes {
    /// The agent attaches XDP to no other interface.
    #[inline(always)]
    fn has_ethernet(&self) -> bool {
        true
    }

    #[inline(always)]
    fn ether_type(&self) -> u16 {
        self.load::<u16>(ETHER_TYPE_AT).map_or(0, u16::from_be)
    }

    /// At this hook, the kernel has not compared the hardware addresses yet. Only a promiscuous interface
    /// receives frames for other hosts. Such a frame names another member's ID, so it is refused later.
    #[inline(always)]
    fn is_to_this_host(&self) -> bool {
        self.load::<[u8; 2]>(0)
            .is_some_and(|[first, _]| first & GROUP == 0)
    }

    #[inline(always)]
    fn interface(&self) -> u32 {
        // SAFETY: the context is valid while the program runs.
        unsafe { (*self.0.ctx).ingress_ifindex }
    }

    /// Only the TC hook behind this one can look up neighbours, and obey the guards of a gate.
    #[inline(always)]
    fn can_send(&self, route: EchoRoute) -> bool {
        route == EchoRoute::BACK && GATE.get(0).is_none_or(|map| map.gate.epoch() == OFF)
    }

    /// At a card, the packet is still encrypted here, so it is no probe yet. The generic hook also sees it decrypted, and
    /// cannot know that.
    #[inline(always)]
    fn was_encrypted(&self) -> bool {
        false
    }

    #[inline(always)]
    fn load<T: FromBytes>(&self, offset: usize) -> Option<T> {
        let place: *const u16 = self.at::<T>(offset)?.cast_const().cast();
        let mut value = Even(MaybeUninit::<T>::uninit());
        // SAFETY: the `T` is in the frame, and both addresses are even (see `store`). Any bytes are a valid `T`.
        unsafe {
            ptr::copy_nonoverlapping(place, value.0.as_mut_ptr().cast(), size_of::<T>() / 2);
            Some(value.0.assume_init())
        }
    }

    #[inline(always)]
    fn replace_headers<H: IntoBytes + Immutable>(
        &mut self,
        offset: usize,
        headers: &H,
    ) -> Result<(), FrameWriteError> {
        self.store(offset, headers)
    }

    #[inline(always)]
    fn replace_packet(&mut self, offset: usize, packet: &Packet) -> Result<(), FrameWriteError> {
        self.store(offset, packet)?;
        // Over IPv4, the echo has no UDP checksum. RFC 768 allows this, and the tag covers more.
        self.store(offset - CHECKSUM_BEFORE_PAYLOAD, &0_u16)?;
        if self.ether_type() != ETHER_IPV4 {
            let checksum = self.checksum_over_ipv6(offset)?;
            self.store(offset - CHECKSUM_BEFORE_PAYLOAD, &checksum)?;
        }
        Ok(())
    }
}
