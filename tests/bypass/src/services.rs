//! Replaces the address of a Service by that of a backend: in the socket, or in each packet. As in Cilium, a flow keeps its
//! backend until that has left its EndpointSlice. Only a SYN leaves a backend that is merely unready.

use aya_ebpf::bindings::{BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR};
use aya_ebpf::helpers::bpf_get_prandom_u32;
use aya_ebpf::macros::{cgroup_sock_addr, map};
use aya_ebpf::maps::{HashMap, LruHashMap};
use aya_ebpf::programs::{SockAddrContext, TcContext};

/// Offsets in an Ethernet frame with TCP or UDP in IPv4 without options.
const VERSION_AT: usize = 14;
const PROTOCOL_AT: usize = 23;
const IP_CHECKSUM_AT: usize = 24;
const SOURCE_AT: usize = 26;
pub(crate) const DESTINATION_AT: usize = 30;
const SOURCE_PORT_AT: usize = 34;
const DESTINATION_PORT_AT: usize = 36;
const UDP_CHECKSUM_AT: usize = 40;
const FLAGS_AT: usize = 47;
const TCP_CHECKSUM_AT: usize = 50;

const TCP: u32 = 6;
const UDP: u32 = 17;
const SYN: u8 = 2;

/// An address and a port, both in the byte order of the network, and the number of a protocol.
type Endpoint = [u32; 3];

/// The number of ready backends of each Service.
#[map]
static SERVICES: HashMap<Endpoint, u32> = HashMap::with_max_entries(1_024, 0);

/// The ready backends, by the endpoint of their Service and their number from 0.
#[map]
static BACKENDS: HashMap<[u32; 4], Endpoint> = HashMap::with_max_entries(8_192, 0);

/// All backends that an EndpointSlice lists. The value is 1 for a ready one.
#[map]
static LISTED: HashMap<Endpoint, u8> = HashMap::with_max_entries(8_192, 0);

/// The backend of each connection, by client and Service.
#[map]
static REQUESTS: LruHashMap<[Endpoint; 2], Endpoint> = LruHashMap::with_max_entries(16_384, 0);

/// The Service of each connection, by client and backend.
#[map]
static REPLIES: LruHashMap<[Endpoint; 2], Endpoint> = LruHashMap::with_max_entries(16_384, 0);

/// At the cgroup of a host's pods.
#[cgroup_sock_addr(connect4)]
fn at_connect(context: SockAddrContext) -> i32 {
    // SAFETY: the kernel passes a valid context, which only this run uses.
    let call = unsafe { &mut *context.sock_addr };
    if call.protocol == TCP
        && let Some([address, port, _]) = choose([call.user_ip4, call.user_port, TCP], 0)
    {
        (call.user_ip4, call.user_port) = (address, port);
    }
    // The call goes on.
    1
}

/// Translates a packet from a pod to a Service.
#[inline(always)]
pub(crate) fn translate_request(packet: &TcContext) -> Option<()> {
    let flow @ [client @ [own, _, protocol], server] = endpoints(packet)?;
    if SERVICES.get_ptr(server).is_none() {
        // An earlier flow from this port may have reached the same server through a Service.
        let _ = REPLIES.remove(flow);
        return None;
    }
    let is_syn = protocol == TCP && packet.load::<u8>(FLAGS_AT).ok()? == SYN;
    // SAFETY: the values are copied at once, and the memory of an element stays valid as long as its map.
    let kept = unsafe {
        let stays = |backend: &Endpoint| LISTED.get(backend).is_some_and(|ready| *ready == 1 || !is_syn);
        REQUESTS.get(flow).copied().filter(stays)
    };
    let backend = kept.or_else(|| choose(server, own))?;
    if kept.is_none() || is_syn {
        REQUESTS.insert(flow, backend, 0).ok()?;
        REPLIES.insert([client, backend], server, 0).ok()?;
    }
    replace(packet, [DESTINATION_AT, DESTINATION_PORT_AT], server, backend)
}

/// Translates a packet from a backend to a pod back.
#[inline(always)]
pub(crate) fn translate_reply(packet: &TcContext) -> Option<()> {
    let [backend, client] = endpoints(packet)?;
    // SAFETY: as in `translate_request`.
    let service = *unsafe { REPLIES.get([client, backend]) }?;
    replace(packet, [SOURCE_AT, SOURCE_PORT_AT], backend, service)
}

/// A random backend of a Service that does not have the address `own`: a pod would drop packets from its own address.
#[inline(always)]
fn choose(service @ [address, port, protocol]: Endpoint, own: u32) -> Option<Endpoint> {
    // SAFETY: as in `translate_request`; the helper takes no pointer.
    let (count, random) = unsafe { (*SERVICES.get(service)?, bpf_get_prandom_u32()) };
    let other = |number: u32| {
        // SAFETY: as in `translate_request`.
        let backend @ [found, ..] =
            *unsafe { BACKENDS.get([address, port, protocol, number.checked_rem(count)?]) }?;
        (found != own).then_some(backend)
    };
    other(random).or_else(|| other(random.wrapping_add(1)))
}

/// The source and the destination of an IPv4 packet, if it has TCP or UDP.
#[inline(always)]
fn endpoints(packet: &TcContext) -> Option<[Endpoint; 2]> {
    let protocol = packet.load::<u8>(PROTOCOL_AT).ok()?.into();
    if packet.load::<u8>(VERSION_AT).ok()? != 0x45 || !matches!(protocol, TCP | UDP) {
        return None;
    }
    let [source, destination] = packet.load::<[u32; 2]>(SOURCE_AT).ok()?;
    let [source_port, destination_port] = packet.load::<[u16; 2]>(SOURCE_PORT_AT).ok()?;
    Some([
        [source, source_port.into(), protocol],
        [destination, destination_port.into(), protocol],
    ])
}

/// Replaces one endpoint of a packet, and corrects the checksums.
#[inline(always)]
fn replace(
    packet: &TcContext,
    [address_at, port_at]: [usize; 2],
    [old_address, old_port, protocol]: Endpoint,
    [address, port, _]: Endpoint,
) -> Option<()> {
    let (old, new) = (old_address.into(), address.into());
    packet.l3_csum_replace(IP_CHECKSUM_AT, old, new, 4).ok()?;
    // UDP without a checksum has 0 there.
    let (checksum_at, flags) = match protocol {
        TCP => (TCP_CHECKSUM_AT, 0),
        _ => (UDP_CHECKSUM_AT, u64::from(BPF_F_MARK_MANGLED_0)),
    };
    packet
        .l4_csum_replace(checksum_at, old, new, flags | u64::from(BPF_F_PSEUDO_HDR) | 4)
        .ok()?;
    packet
        .l4_csum_replace(checksum_at, old_port.into(), port.into(), flags | 2)
        .ok()?;
    packet.store(address_at, &address, 0).ok()?;
    packet.store(port_at, &(port as u16), 0).ok()
}
