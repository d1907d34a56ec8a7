//! The program at TC ingress, and its socket buffer as a [`Frame`].

use core::mem::MaybeUninit;
use core::ptr;

use aya_ebpf::EbpfContext as _;
use aya_ebpf::bindings::{
    BPF_F_MARK_MANGLED_0, BPF_F_RECOMPUTE_CSUM, TC_ACT_SHOT, TC_ACT_UNSPEC, bpf_xfrm_state,
};
use aya_ebpf::helpers::{
    bpf_csum_diff, bpf_ktime_get_ns, bpf_redirect, bpf_redirect_neigh, bpf_skb_get_xfrm_state,
    bpf_skb_load_bytes,
};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use detector_common::check::Refusal;
use detector_common::count::Count;
use detector_common::echo_route::EchoRoute;
use detector_common::packet::Packet;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::frame::{Frame, FrameWriteError};
use crate::headers::CHECKSUM_BEFORE_PAYLOAD;
use crate::maps::{HAS_ETHERNET, HAS_IPSEC, Maps, PORT, count, count_seen};
use crate::responder::{Accepted, Rejected, handle};

/// `TC_PRIO_CONTROL`: the priority of control traffic that the host itself sends.
const PRIORITY_CONTROL: u32 = 7;
/// `PACKET_HOST`.
const PACKET_HOST: u32 = 0;

/// Answers probes and stores the arrival times of echoes. All other packets go on to the next program unchanged.
#[classifier]
pub(crate) fn echo(ctx: TcContext) -> i32 {
    run(ctx, &Maps::<false>)
}

/// The same for kernels with tcx. It also obeys the guards of the gate.
#[classifier]
pub(crate) fn echo_gated(ctx: TcContext) -> i32 {
    run(ctx, &Maps::<true>)
}

#[inline(always)]
fn run<const HAS_GATE: bool>(ctx: TcContext, maps: &Maps<HAS_GATE>) -> i32 {
    let mut frame = SocketBuffer(ctx);
    // SAFETY: the context is valid while the program runs.
    count_seen(unsafe { (*frame.0.skb.skb).ifindex });
    // SAFETY: the helper takes no arguments.
    match handle(&mut frame, PORT.load(), maps, || unsafe { bpf_ktime_get_ns() }) {
        Ok(Accepted::Echo(route)) => {
            count(Count::Echoed);
            frame.send(route)
        }
        Ok(Accepted::Noted) => {
            count(Count::Noted);
            TC_ACT_SHOT
        }
        Ok(Accepted::Sealed) => {
            count(Count::Sealed);
            TC_ACT_UNSPEC
        }
        Err(Rejected::Foreign) => TC_ACT_UNSPEC,
        Err(Rejected::Refused(cause)) => {
            count(Count::Refused(cause));
            if is_ours_to_drop(cause) {
                TC_ACT_SHOT
            } else {
                TC_ACT_UNSPEC
            }
        }
        Err(Rejected::Unsent) => {
            count(Count::Unsent);
            TC_ACT_SHOT
        }
    }
}

/// Whether the program may drop a packet that it refuses for this reason. It drops only authentic packets.
/// Any other packet may be for a program behind this host that uses the same port, so it goes on. The agent's
/// socket then checks it again. It may accept the packet if its roster is newer than these maps.
#[inline(always)]
pub(crate) const fn is_ours_to_drop(cause: Refusal) -> bool {
    matches!(cause, Refusal::Rate | Refusal::Stale)
}

struct SocketBuffer(TcContext);

impl SocketBuffer {
    /// Sends the frame with the priority of control traffic.
    #[inline(always)]
    fn send(&mut self, route: EchoRoute) -> i32 {
        let skb = self.0.skb.skb;
        // SAFETY: the context is valid while the program runs. The verifier translates these fields to those
        // of the socket buffer, and TC programs may write them. The writes are volatile, as the verifier
        // accepts only single fields. The compiler would merge writes to neighbouring fields.
        unsafe {
            ptr::write_volatile(&raw mut (*skb).mark, 0);
            ptr::write_volatile(&raw mut (*skb).priority, PRIORITY_CONTROL);
            ptr::write_volatile(&raw mut (*skb).queue_mapping, 0);
            if route == EchoRoute::BACK {
                bpf_redirect((*skb).ifindex, 0) as i32
            } else {
                // The kernel takes the hardware addresses from its neighbour table, as for its own packets.
                bpf_redirect_neigh(route.interface(), ptr::null_mut(), 0, 0) as i32
            }
        }
    }
}

impl Frame for SocketBuffer {
    #[inline(always)]
    fn has_ethernet(&self) -> bool {
        HAS_ETHERNET.load() != 0
    }

    #[inline(always)]
    fn ether_type(&self) -> u16 {
        u16::from_be(self.0.skb.protocol() as u16)
    }

    #[inline(always)]
    fn is_to_this_host(&self) -> bool {
        // SAFETY: the context is valid while the program runs.
        unsafe { (*self.0.skb.skb).pkt_type == PACKET_HOST }
    }

    #[inline(always)]
    fn interface(&self) -> u32 {
        // SAFETY: the context is valid while the program runs.
        unsafe { (*self.0.skb.skb).ifindex }
    }

    /// If the interface removed a VLAN tag from the probe, the kernel adds this tag to the echo, whatever
    /// interface sends it. This is correct only for an echo that goes straight back. Any other such frame is
    /// left to the hook of the VLAN interface, which comes next and sees no tag.
    #[inline(always)]
    fn can_send(&self, route: EchoRoute) -> bool {
        // SAFETY: the context is valid while the program runs.
        route == EchoRoute::BACK || unsafe { (*self.0.skb.skb).vlan_present } == 0
    }

    #[inline(always)]
    fn was_encrypted(&self) -> bool {
        if HAS_IPSEC.load() == 0 {
            return false;
        }
        let mut state = MaybeUninit::<bpf_xfrm_state>::uninit();
        let size = size_of::<bpf_xfrm_state>() as u32;
        // SAFETY: the buffer has `size` bytes on this stack. The helper writes there, and nobody reads it.
        unsafe { bpf_skb_get_xfrm_state(self.0.skb.skb, 0, state.as_mut_ptr(), size, 0) == 0 }
    }

    #[inline(always)]
    fn load<T: FromBytes>(&self, offset: usize) -> Option<T> {
        let mut bytes = MaybeUninit::<T>::uninit();
        // SAFETY: the buffer has `size_of::<T>()` bytes on this stack, and any bytes are a valid `T`. If the
        // frame ends before, the helper returns an error, and the buffer is not read.
        unsafe {
            let result = bpf_skb_load_bytes(
                self.0.as_ptr(),
                offset as u32,
                bytes.as_mut_ptr().cast(),
                size_of::<T>() as u32,
            );
            if result == 0 {
                Some(bytes.assume_init())
            } else {
                None
            }
        }
    }

    #[inline(always)]
    fn replace_headers<H: IntoBytes + Immutable>(
        &mut self,
        offset: usize,
        headers: &H,
    ) -> Result<(), FrameWriteError> {
        // The flag updates the sum that the interface computed over the whole frame (`CHECKSUM_COMPLETE`).
        self.0
            .store(offset, headers, u64::from(BPF_F_RECOMPUTE_CSUM))
            .map_err(|_| FrameWriteError)
    }

    #[inline(always)]
    fn replace_packet(&mut self, offset: usize, packet: &Packet) -> Result<(), FrameWriteError> {
        let mut old: Packet = self.load(offset).ok_or(FrameWriteError)?;
        let size = size_of::<Packet>() as u32;
        // SAFETY: both buffers are packets on this stack. `size` is their length, which is a multiple of four.
        let difference = unsafe {
            bpf_csum_diff(
                (&raw mut old).cast(),
                size,
                ptr::from_ref(packet).cast_mut().cast(),
                size,
                0,
            )
        };
        let difference = u64::try_from(difference).map_err(|_| FrameWriteError)?;
        // This update is correct in three cases: the checksum is there, the interface will complete it (veth,
        // a local sender), or there is none (zero stays zero).
        self.0
            .l4_csum_replace(
                offset - CHECKSUM_BEFORE_PAYLOAD,
                0,
                difference,
                u64::from(BPF_F_MARK_MANGLED_0),
            )
            .map_err(|_| FrameWriteError)?;
        // The new checksum balances the new packet, so the sum over the whole frame stays the same.
        self.0.store(offset, packet, 0).map_err(|_| FrameWriteError)
    }
}
