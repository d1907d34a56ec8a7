//! The program at tcx egress, and its socket buffer as an [`Outgoing`] packet.

use core::mem::MaybeUninit;

use aya_ebpf::EbpfContext as _;
use aya_ebpf::bindings::TC_ACT_UNSPEC;
use aya_ebpf::bindings::bpf_hdr_start_off::BPF_HDR_START_NET;
use aya_ebpf::helpers::{bpf_redirect, bpf_skb_cgroup_id, bpf_skb_load_bytes_relative};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use zerocopy::FromBytes;

use crate::maps::{GATE, OWN, PORT, gate_time};
use crate::passage::{Outgoing, may_pass};

/// No interface has this index.
const NOWHERE: u32 = 0;

/// Drops packets while the gate is shut. All others go on to the next program unchanged.
#[classifier]
#[expect(clippy::needless_pass_by_value, reason = "the macro fixes the signature")]
pub(crate) fn gate(ctx: TcContext) -> i32 {
    let Some(map) = GATE.get(0) else {
        return TC_ACT_UNSPEC;
    };
    let passes = || {
        // SAFETY: the context is valid while the program runs. For a packet without a socket, the helper returns 0.
        let cgroup = unsafe { bpf_skb_cgroup_id(ctx.skb.skb) };
        (cgroup != 0 && cgroup == map.agent_cgroup.get()) || may_pass(&ctx, PORT.load())
    };
    if map.stops(gate_time, passes) {
        // This drops the packet as a wire would. `TC_ACT_SHOT` tells the sender, and TCP then ends an idle connection after
        // 8 s. tcx takes `TC_ACT_STOLEN` for "next", so the packet would pass.
        // SAFETY: the helper takes only numbers.
        unsafe { bpf_redirect(NOWHERE, 0) as i32 }
    } else {
        TC_ACT_UNSPEC
    }
}

impl Outgoing for TcContext {
    #[inline(always)]
    fn ether_type(&self) -> u16 {
        u16::from_be(self.skb.protocol() as u16)
    }

    #[inline(always)]
    fn read<T: FromBytes>(&self, offset: usize) -> Option<T> {
        let mut bytes = MaybeUninit::<T>::uninit();
        let (to, length) = (bytes.as_mut_ptr().cast(), size_of::<T>() as u32);
        // SAFETY: the buffer has `length` bytes on this stack, and any bytes are a valid `T`. If the packet ends before, the
        // helper returns an error, and the buffer is not read.
        unsafe {
            let result =
                bpf_skb_load_bytes_relative(self.as_ptr(), offset as u32, to, length, BPF_HDR_START_NET);
            if result == 0 {
                Some(bytes.assume_init())
            } else {
                None
            }
        }
    }

    #[inline(always)]
    fn is_from_host(&self, source: [u64; 2]) -> bool {
        // SAFETY: the context is valid while the program runs.
        let was_received = unsafe { (*self.skb.skb).ingress_ifindex } != 0;
        !was_received && OWN.get_ptr(source).is_some()
    }
}
