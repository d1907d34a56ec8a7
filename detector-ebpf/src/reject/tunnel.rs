//! Carries the key of a tunnel from a rejected packet to its answer.
//!
//! On a tunnel in the mode `external`, the plugin gives each packet its VNI and its remote host, and drops one that arrives
//! without them. The redirect to the ingress removes them from the answer.

use aya_ebpf::bindings::BPF_F_TUNINFO_IPV6;
use aya_ebpf::helpers::{bpf_skb_get_tunnel_key, bpf_skb_set_tunnel_key};
use aya_ebpf::macros::map;
use aya_ebpf::maps::LruHashMap;
use aya_ebpf::programs::TcContext;

/// A `struct bpf_tunnel_key`, and the flags with which the kernel has given it.
#[repr(C)]
struct TunnelKey {
    key: [u32; 11],
    flags: u32,
}

const KEY_SIZE: u32 = size_of::<[u32; 11]>() as u32;

/// The key of the last rejected packet, by its destination and its interface. An entry is needed for microseconds.
#[map]
static TUNNEL_KEYS: LruHashMap<[u64; 3], TunnelKey> = LruHashMap::with_max_entries(1_024, 0);

#[inline(always)]
fn place(ctx: &TcContext, [high, low]: [u64; 2]) -> [u64; 3] {
    // SAFETY: the context is valid while the program runs.
    [high, low, unsafe { (*ctx.skb.skb).ifindex }.into()]
}

/// Stores the key of a packet to this pod, if it has one.
#[inline(always)]
pub(crate) fn keep_key(ctx: &TcContext, pod: [u64; 2]) {
    let mut found = TunnelKey {
        key: [0; _],
        flags: 0,
    };
    for flags in [0, BPF_F_TUNINFO_IPV6] {
        found.flags = flags;
        // SAFETY: the buffer has `KEY_SIZE` bytes on this stack.
        if unsafe { bpf_skb_get_tunnel_key(ctx.skb.skb, (&raw mut found.key).cast(), KEY_SIZE, flags.into()) }
            == 0
        {
            // Without the entry, the plugin drops this answer, and the client tries again.
            let _ = TUNNEL_KEYS.insert(place(ctx, pod), &found, 0);
            return;
        }
    }
}

/// Gives the stored key to an answer from this pod. One helper reads a key as that of a received packet, and the other
/// writes it as that of a sent one. Together they swap the two hosts, as an answer needs it.
#[inline(always)]
pub(crate) fn restore_key(ctx: &TcContext, pod: [u64; 2]) {
    if let Some(stored) = TUNNEL_KEYS.get_ptr(place(ctx, pod)) {
        // SAFETY: RCU keeps the element readable until this program has ended, and any bytes are a valid value. The helper
        // reads `KEY_SIZE` bytes of the copy on this stack.
        unsafe {
            let TunnelKey { mut key, flags } = stored.read();
            bpf_skb_set_tunnel_key(ctx.skb.skb, (&raw mut key).cast(), KEY_SIZE, flags.into());
        }
    }
}
