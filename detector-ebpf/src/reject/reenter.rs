//! The program that lets a packet arrive at its interface a second time.

use aya_ebpf::bindings::{BPF_F_INGRESS, TC_ACT_SHOT};
use aya_ebpf::helpers::bpf_redirect;
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;

/// Runs at the ingress of a tap device to which only the agent writes. Each frame ends with the index of the interface at
/// which it must arrive. IP removes these bytes like any padding.
#[classifier]
#[expect(clippy::needless_pass_by_value, reason = "the macro fixes the signature")]
pub(crate) fn reenter(ctx: TcContext) -> i32 {
    let Ok(interface) = ctx.load((ctx.len() as usize).saturating_sub(size_of::<u32>())) else {
        return TC_ACT_SHOT;
    };
    // SAFETY: the helper takes only numbers.
    unsafe { bpf_redirect(interface, BPF_F_INGRESS.into()) as i32 }
}
