//! Redirects packets between pods and the tunnel, so that nftables never sees them. Like the real plugins, these programs never
//! pass a packet on to a later tcx program.

use aya_ebpf::Global;
use aya_ebpf::bindings::{BPF_F_ZERO_CSUM_TX, bpf_tunnel_key};
use aya_ebpf::helpers::{bpf_redirect, bpf_redirect_neigh, bpf_skb_get_tunnel_key, bpf_skb_set_tunnel_key};
use aya_ebpf::macros::{classifier, map};
use aya_ebpf::maps::HashMap;
use aya_ebpf::programs::TcContext;

use crate::services::{self, DESTINATION_AT};

/// `TC_ACT_OK` and `TC_ACT_SHOT`.
const PASS: i32 = 0;
const DROP: i32 = 2;
const PACKET_HOST: u32 = 0;
const KEY_SIZE: u32 = size_of::<bpf_tunnel_key>() as u32;

/// The index of the VXLAN device.
#[unsafe(no_mangle)]
static TUNNEL: Global<u32> = Global::new(0);

/// 1 if a packet from the tunnel is dropped unless it has a tunnel key, as in Cilium.
#[unsafe(no_mangle)]
static NEEDS_KEY: Global<u8> = Global::new(0);

/// The index of the veth of each pod of this host.
#[map]
static PODS: HashMap<[u8; 4], u32> = HashMap::with_max_entries(256, 0);

/// The address of each other host, in the CPU's byte order, by its /24 network of pods.
#[map]
static HOSTS: HashMap<[u8; 4], u32> = HashMap::with_max_entries(256, 0);

/// At the ingress of a pod's veth.
#[classifier]
fn from_pod(packet: TcContext) -> i32 {
    if destination(&packet).is_some() {
        services::translate_request(&packet);
    }
    let Some(to) = destination(&packet) else {
        return PASS;
    };
    if set_key(&packet, to) {
        // SAFETY: the helper takes no pointer.
        return unsafe { bpf_redirect(TUNNEL.load(), 0) } as i32;
    }
    deliver(to)
}

/// At the egress of a pod's veth.
#[classifier]
fn to_pod(packet: TcContext) -> i32 {
    if destination(&packet).is_some() {
        services::translate_reply(&packet);
    }
    PASS
}

/// At the ingress of the tunnel.
#[classifier]
fn from_tunnel(packet: TcContext) -> i32 {
    let mut key = empty_key();
    // SAFETY: the helper writes at most the size of the key.
    let has_key = unsafe { bpf_skb_get_tunnel_key(packet.skb.skb, &raw mut key, KEY_SIZE, 0) } == 0;
    // The sender does not know the Ethernet address of this device.
    if (!has_key && NEEDS_KEY.load() == 1) || packet.change_type(PACKET_HOST).is_err() {
        return DROP;
    }
    destination(&packet).map_or(DROP, deliver)
}

/// At the egress of the tunnel. The packets that the host routes there have no key yet.
#[classifier]
fn to_tunnel(packet: TcContext) -> i32 {
    match destination(&packet) {
        Some(to) if set_key(&packet, to) => PASS,
        _ => DROP,
    }
}

/// The destination of an IPv4 packet.
#[inline(always)]
fn destination(packet: &TcContext) -> Option<[u8; 4]> {
    if packet.load::<[u8; 2]>(12).ok()? != [8, 0] {
        return None;
    }
    packet.load(DESTINATION_AT).ok()
}

/// Sends the packet to a pod of this host, or else to the host's stack.
#[inline(always)]
fn deliver(to: [u8; 4]) -> i32 {
    // SAFETY: the value is copied at once, and the kernel keeps a removed element until the program ends.
    let veth = unsafe { PODS.get(to) }.copied();
    // SAFETY: the helper allows a null pointer with the length 0, and then looks the neighbour up itself.
    veth.map_or(
        PASS,
        |veth| unsafe { bpf_redirect_neigh(veth, core::ptr::null_mut(), 0, 0) } as i32,
    )
}

/// Addresses the packet to the host of this pod. Returns false if no other host has it.
#[inline(always)]
fn set_key(packet: &TcContext, [a, b, c, _]: [u8; 4]) -> bool {
    // SAFETY: as in `deliver`.
    let Some(&host) = (unsafe { HOSTS.get([a, b, c, 0]) }) else {
        return false;
    };
    let mut key = empty_key();
    (key.tunnel_id, key.tunnel_ttl) = (1, 64);
    key.__bindgen_anon_1.remote_ipv4 = host;
    // SAFETY: the helper reads at most the size of the key.
    unsafe { bpf_skb_set_tunnel_key(packet.skb.skb, &raw mut key, KEY_SIZE, BPF_F_ZERO_CSUM_TX.into()) == 0 }
}

#[inline(always)]
fn empty_key() -> bpf_tunnel_key {
    // SAFETY: it holds only integers.
    unsafe { core::mem::zeroed() }
}
