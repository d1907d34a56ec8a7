//! The constants that the loader sets, and the maps, which are pinned by name. The checks read these maps as [`Tables`].

use aya_ebpf::Global;
use aya_ebpf::bindings::{BPF_F_MMAPABLE, BPF_F_NO_PREALLOC};
use aya_ebpf::helpers::bpf_ktime_get_boot_ns;
use aya_ebpf::macros::map;
use aya_ebpf::maps::{Array, HashMap, PerCpuArray};
use detector_common::check::Tables;
use detector_common::count::{Count, SEEN_SLOTS, seen_slot};
use detector_common::echo_route::{EchoRoute, MAX_ECHO_ROUTES, ProbeSource};
use detector_common::gate::{Gate, GateMap, LastPackets, MAX_OWN_ADDRESSES};
use detector_common::packet::Packet;
use detector_common::state::{LocalNode, MAX_MEMBERS, PeerKey, PeerState};

use crate::responder::EchoRoutes;

/// The agents' UDP port. The loader sets it.
#[unsafe(no_mangle)]
pub(crate) static PORT: Global<u16> = Global::new(0);

/// 1 if the kernel can say that a packet came through IPsec, otherwise 0. The loader sets it. The verifier refuses an
/// unknown helper only where the program can reach it.
#[unsafe(no_mangle)]
pub(crate) static HAS_IPSEC: Global<u8> = Global::new(0);

/// 1 if the program at TC is loaded for interfaces with Ethernet headers, and 0 if for tunnels without. The loader sets it.
#[unsafe(no_mangle)]
pub(crate) static HAS_ETHERNET: Global<u8> = Global::new(1);

/// Identity and state of this host.
#[map]
static ME: Array<LocalNode> = Array::pinned(1, 0);

/// The key that this host shares with each member, by member ID. The map is not preallocated, so its memory follows
/// the roster: 3 MiB less in a small cluster. Only userspace inserts keys, as it can report a failed allocation.
#[map]
static KEYS: HashMap<u64, PeerKey> = HashMap::pinned(MAX_MEMBERS, BPF_F_NO_PREALLOC);

/// Record of the packets from each member. Userspace inserts and removes elements. The kernel programs only
/// write words in them.
#[map]
static STATES: HashMap<u64, PeerState> = HashMap::pinned(MAX_MEMBERS, BPF_F_NO_PREALLOC);

/// The interfaces through which echoes to members behind routers leave. Userspace updates them when routes
/// change. The map is empty if no member is behind a router.
#[map]
static WAYS: HashMap<ProbeSource, u64> = HashMap::pinned(MAX_ECHO_ROUTES, BPF_F_NO_PREALLOC);

/// Packets by result, see [`Count`].
#[map]
static COUNTERS: PerCpuArray<u64> = PerCpuArray::pinned(Count::LEN, 0);

/// All packets that the programs saw, see [`seen_slot`].
#[map]
static SEEN: PerCpuArray<u64> = PerCpuArray::pinned(SEEN_SLOTS, 0);

/// The gate.
#[map]
pub(crate) static GATE: Array<GateMap> = Array::pinned(1, BPF_F_MMAPABLE);

/// The newest packets of each member. Userspace inserts and removes elements, as for the states.
#[map]
static LAST: HashMap<u64, LastPackets> = HashMap::pinned(MAX_MEMBERS, BPF_F_NO_PREALLOC);

/// The addresses of this host, as [`detector_common::echo_route::address_words`]. The map is empty without a gate.
#[map]
pub(crate) static OWN: HashMap<[u64; 2], u8> = HashMap::pinned(MAX_OWN_ADDRESSES, BPF_F_NO_PREALLOC);

/// The time of the gate's clock.
#[inline(always)]
pub(crate) fn gate_time() -> u64 {
    // SAFETY: the helper takes no arguments.
    unsafe { bpf_ktime_get_boot_ns() }
}

/// Counts one packet of this interface, whatever its result is.
#[inline(always)]
pub(crate) fn count_seen(interface: u32) {
    if let Some(counter) = SEEN.get_ptr_mut(seen_slot(interface)) {
        // SAFETY: as in `count`.
        unsafe { *counter += 1 }
    }
}

/// Counts one packet with this result.
#[inline(always)]
pub(crate) fn count(what: Count) {
    if let Some(counter) = COUNTERS.get_ptr_mut(what.index()) {
        // SAFETY: the slot belongs to this CPU. Programs at these hooks do not interrupt each other on one CPU.
        unsafe { *counter += 1 }
    }
}

/// The kernel's maps as [`Tables`] for the checks. Only a program with `HAS_GATE` obeys guards, which needs an instruction of
/// Linux 5.12.
pub(crate) struct Maps<const HAS_GATE: bool>;

impl<const HAS_GATE: bool> Tables for Maps<HAS_GATE> {
    #[inline(always)]
    fn local_node(&self) -> Option<&LocalNode> {
        ME.get(0)
    }

    #[inline(always)]
    fn key(&self, peer: u64) -> Option<PeerKey> {
        // SAFETY: RCU keeps an element readable until this program has ended. If the kernel reuses a removed
        // element for another member meanwhile, the tag is wrong and the packet is refused.
        unsafe { KEYS.get(peer) }.copied()
    }

    #[inline(always)]
    fn state(&self, peer: u64) -> Option<&PeerState> {
        // SAFETY: as for the key. All fields are words, and programs read and write each word as a whole. (A
        // system call copies the value as bytes, see `Word`.) Userspace adds members before it removes any.
        // So the kernel does not reuse a removed element while a program may still write to it.
        unsafe { STATES.get(peer) }
    }

    #[inline(always)]
    fn gate(&self) -> Option<&Gate> {
        if HAS_GATE {
            GATE.get(0).map(|map| &map.gate)
        } else {
            None
        }
    }

    #[inline(always)]
    fn gate_time(&self, _: u64) -> u64 {
        gate_time()
    }

    #[inline(always)]
    fn keep(&self, peer: u64, packet: &Packet) {
        // SAFETY: as for the state.
        if let Some(last) = unsafe { LAST.get(peer) } {
            last.keep(packet);
        }
    }
}

impl<const HAS_GATE: bool> EchoRoutes for Maps<HAS_GATE> {
    #[inline(always)]
    fn route(&self, source: ProbeSource) -> EchoRoute {
        // SAFETY: RCU keeps an element readable until this program has ended. If the kernel reuses a removed
        // element for another source meanwhile, one echo takes a wrong route.
        EchoRoute::from_entry(unsafe { WAYS.get(source) }.copied())
    }
}
