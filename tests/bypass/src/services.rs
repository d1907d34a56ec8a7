//! Replaces the address of a Service by that of a backend: in the socket, or in each packet. As with the real plugins, an open
//! connection keeps its backend, also if that is no longer ready.

use aya_ebpf::bindings::BPF_F_PSEUDO_HDR;
use aya_ebpf::helpers::bpf_get_prandom_u32;
use aya_ebpf::macros::{cgroup_sock_addr, map};
use aya_ebpf::maps::{HashMap, LruHashMap};
use aya_ebpf::programs::{SockAddrContext, TcContext};

/// Offsets in an Ethernet frame with TCP in IPv4 without options.
const VERSION_AT: usize = 14;
const PROTOCOL_AT: usize = 23;
const IP_CHECKSUM_AT: usize = 24;
const SOURCE_AT: usize = 26;
pub(crate) const DESTINATION_AT: usize = 30;
const SOURCE_PORT_AT: usize = 34;
const DESTINATION_PORT_AT: usize = 36;
const FLAGS_AT: usize = 47;
const TCP_CHECKSUM_AT: usize = 50;

const TCP: u8 = 6;
const SYN: u8 = 2;

/// An address and a port, both in the byte order of the network.
type Endpoint = [u32; 2];

/// The number of ready backends of each Service.
#[map]
static SERVICES: HashMap<Endpoint, u32> = HashMap::with_max_entries(1_024, 0);

/// The backends, by the endpoint of their Service and their number from 0.
#[map]
static BACKENDS: HashMap<[u32; 3], Endpoint> = HashMap::with_max_entries(8_192, 0);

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
    if call.protocol == u32::from(TCP)
        && let Some([address, port]) = choose([call.user_ip4, call.user_port], 0)
    {
        (call.user_ip4, call.user_port) = (address, port);
    }
    // The call goes on.
    1
}

/// Translates a packet from a pod to a Service.
#[inline(always)]
pub(crate) fn translate_request(packet: &TcContext) -> Option<()> {
    let flow @ [client @ [own, _], server] = endpoints(packet)?;
    if packet.load::<u8>(FLAGS_AT).ok()? == SYN {
        // An earlier connection from this port may have reached the same server through a Service.
        let _ = REPLIES.remove(flow);
        let backend = choose(server, own)?;
        REQUESTS.insert(flow, backend, 0).ok()?;
        REPLIES.insert([client, backend], server, 0).ok()?;
    }
    // SAFETY: the value is copied at once, and the memory of an element stays valid as long as its map.
    let backend = *unsafe { REQUESTS.get(flow) }?;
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
fn choose(service @ [address, port]: Endpoint, own: u32) -> Option<Endpoint> {
    // SAFETY: as in `translate_request`; the helper takes no pointer.
    let (count, random) = unsafe { (*SERVICES.get(service)?, bpf_get_prandom_u32()) };
    let other = |number: u32| {
        // SAFETY: as in `translate_request`.
        let backend @ [found, _] = *unsafe { BACKENDS.get([address, port, number.checked_rem(count)?]) }?;
        (found != own).then_some(backend)
    };
    other(random).or_else(|| other(random.wrapping_add(1)))
}

/// The source and the destination of an IPv4 packet, if it has TCP.
#[inline(always)]
fn endpoints(packet: &TcContext) -> Option<[Endpoint; 2]> {
    if packet.load::<u8>(VERSION_AT).ok()? != 0x45 || packet.load::<u8>(PROTOCOL_AT).ok()? != TCP {
        return None;
    }
    let [source, destination] = packet.load::<[u32; 2]>(SOURCE_AT).ok()?;
    let [source_port, destination_port] = packet.load::<[u16; 2]>(SOURCE_PORT_AT).ok()?;
    Some([
        [source, source_port.into()],
        [destination, destination_port.into()],
    ])
}

/// Replaces one endpoint of a packet, and corrects the checksums.
#[inline(always)]
fn replace(
    packet: &TcContext,
    [address_at, port_at]: [usize; 2],
    [old_address, old_port]: Endpoint,
    [address, port]: Endpoint,
) -> Option<()> {
    let (old, new) = (old_address.into(), address.into());
    packet.l3_csum_replace(IP_CHECKSUM_AT, old, new, 4).ok()?;
    packet
        .l4_csum_replace(TCP_CHECKSUM_AT, old, new, u64::from(BPF_F_PSEUDO_HDR) | 4)
        .ok()?;
    packet
        .l4_csum_replace(TCP_CHECKSUM_AT, old_port.into(), port.into(), 2)
        .ok()?;
    packet.store(address_at, &address, 0).ok()?;
    packet.store(port_at, &(port as u16), 0).ok()
}
