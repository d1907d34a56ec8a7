//! The programs at tcx egress and ingress, and the addresses that they reject.

use core::mem::MaybeUninit;
use core::ptr;

use aya_ebpf::EbpfContext as _;
use aya_ebpf::bindings::bpf_hdr_start_off::BPF_HDR_START_NET;
use aya_ebpf::bindings::{BPF_F_INGRESS, BPF_F_NO_PREALLOC, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::helpers::{bpf_ktime_get_ns, bpf_redirect, bpf_skb_change_type, bpf_skb_load_bytes_relative};
use aya_ebpf::macros::{classifier, map};
use aya_ebpf::maps::{Array, HashMap};
use aya_ebpf::programs::TcContext;
use detector_common::reject::{MAX_REJECTED, OWN_TRY, Reach, Rejection, port_words};

use crate::answer::{self, Quote, Tcp};
use crate::ip::{Ip, TCP, UDP};
use crate::ip_headers::{Ipv4, Ipv6};
use crate::tunnel;

const ETHERNET_HEADER: usize = 14;
const ETHER_IPV4: u16 = 0x0800;
const ETHER_IPV6: u16 = 0x86dd;
const PACKET_HOST: u32 = 0;

/// 0 while no address is rejected. This is all that a packet then reads.
#[map]
static REJECTING: Array<u32> = Array::with_max_entries(1, 0);

/// The rejected addresses, as [`detector_common::echo_route::address_words`]. Only the agent inserts elements.
#[map]
static REJECTED: HashMap<[u64; 2], Rejection> = HashMap::with_max_entries(MAX_REJECTED, BPF_F_NO_PREALLOC);

/// The single TCP ports whose connections end, as [`port_words`]. Each counts only while its address is rejected.
#[map]
static ENDED_PORTS: HashMap<[u64; 3], u8> = HashMap::with_max_entries(MAX_REJECTED, BPF_F_NO_PREALLOC);

/// Answers packets to dead pods, at the egress of an Ethernet interface. All others go on to the next program unchanged.
#[classifier]
#[expect(clippy::needless_pass_by_value, reason = "the macro fixes the signature")]
pub(crate) fn reject(ctx: TcContext) -> i32 {
    egress(&ctx, ETHERNET_HEADER)
}

/// The same for interfaces whose packets begin with the IP header.
#[classifier]
#[expect(clippy::needless_pass_by_value, reason = "the macro fixes the signature")]
pub(crate) fn reject_l3(ctx: TcContext) -> i32 {
    egress(&ctx, 0)
}

/// Ends the rejection of an address from which a packet arrives. Each packet goes on to the next program.
#[classifier]
#[expect(clippy::needless_pass_by_value, reason = "the macro fixes the signature")]
pub(crate) fn heard(ctx: TcContext) -> i32 {
    if is_rejecting() {
        match ether_type(&ctx) {
            ETHER_IPV4 => hear::<Ipv4>(&ctx),
            ETHER_IPV6 => hear::<Ipv6>(&ctx),
            _ => {}
        }
    }
    TC_ACT_UNSPEC
}

#[inline(always)]
fn egress(ctx: &TcContext, at: usize) -> i32 {
    if !is_rejecting() {
        return TC_ACT_UNSPEC;
    }
    let action = match ether_type(ctx) {
        ETHER_IPV4 => answer_for_pod::<Ipv4>(ctx, at),
        ETHER_IPV6 => answer_for_pod::<Ipv6>(ctx, at),
        _ => None,
    };
    action.unwrap_or(TC_ACT_UNSPEC)
}

/// Returns the action for a rejected packet. None: the packet is unchanged, and goes on.
#[inline(always)]
fn answer_for_pod<I: Ip>(ctx: &TcContext, at: usize) -> Option<i32> {
    let ip: I = ip_header(ctx)?;
    let pod = ip.destination();
    // SAFETY: RCU keeps an element readable until this program has ended, and any bytes are a valid value.
    let rejection = *unsafe { REJECTED.get(pod) }?;
    // SAFETY: the helper takes no arguments.
    if !rejection.holds_at(unsafe { bpf_ktime_get_ns() }) {
        return None;
    }
    let written = if ip.carries(TCP) {
        let tcp: Tcp = ctx.load(at + size_of::<I>()).ok()?;
        let port = port_words(pod, u16::from_be(tcp.destination));
        // SAFETY: the context is valid while the program runs.
        let is_own_try = unsafe { (*ctx.skb.skb).priority } == OWN_TRY;
        if !rejection.resets(tcp.flags, !is_own_try && ENDED_PORTS.get_ptr(port).is_some()) {
            return None;
        }
        answer::reset(ctx, at, &ip, &tcp)
    } else if ip.carries(UDP) && rejection.reaches(Reach::New) {
        let quote: Quote = ctx.load(at + size_of::<I>()).ok()?;
        answer::port_unreachable(ctx, at, &ip, quote)
    } else {
        return None;
    };
    if written.is_none() {
        return Some(TC_ACT_SHOT);
    }
    tunnel::keep_key(ctx, pod);
    let skb = ctx.skb.skb;
    // SAFETY: the context is valid while the program runs, and TC programs may write the mark. The helper takes only numbers.
    unsafe {
        // Plugins mark the packets that they have checked, and a packet from the wire has no mark.
        ptr::write_volatile(&raw mut (*skb).mark, 0);
        Some(bpf_redirect((*skb).ifindex, BPF_F_INGRESS.into()) as i32)
    }
}

#[inline(always)]
fn hear<I: Ip>(ctx: &TcContext) {
    let Some(ip) = ip_header::<I>(ctx) else {
        return;
    };
    let pod = ip.source();
    // A removal takes a lock even if there is no such element.
    if REJECTED.get_ptr(pod).is_none() {
        return;
    }
    if ip.is_answer() {
        tunnel::restore_key(ctx, pod);
        // The rejected frame may have had the hardware address of its pod as the source.
        // SAFETY: the context is valid while the program runs.
        unsafe { bpf_skb_change_type(ctx.skb.skb, PACKET_HOST) };
    } else {
        // This fails only if another CPU was faster.
        let _ = REJECTED.remove(pod);
    }
}

#[inline(always)]
fn is_rejecting() -> bool {
    REJECTING.get(0).is_some_and(|flag| *flag != 0)
}

#[inline(always)]
fn ether_type(ctx: &TcContext) -> u16 {
    u16::from_be(ctx.skb.protocol() as u16)
}

#[inline(always)]
fn ip_header<I: Ip>(ctx: &TcContext) -> Option<I> {
    let mut header = MaybeUninit::<I>::uninit();
    let (to, length) = (header.as_mut_ptr().cast(), size_of::<I>() as u32);
    // SAFETY: the buffer has `length` bytes on this stack, and any bytes are a valid header. If the packet ends before, the
    // helper returns an error, and the buffer is not read.
    unsafe {
        if bpf_skb_load_bytes_relative(ctx.as_ptr(), 0, to, length, BPF_HDR_START_NET) == 0 {
            Some(header.assume_init())
        } else {
            None
        }
    }
}
