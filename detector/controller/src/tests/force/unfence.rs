//! What becomes of a fenced Node.

use super::{BOOT, DISKS, SHARES, cluster, out_of_service};
use crate::tests::world::{RemediationHarness, ms};
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::{BootTaint, Fence, FenceRequest, Proof};
use detector_k8s::read::Read;

fn fenced() -> RemediationHarness {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(5_000));
    harness.writes.clear();
    harness
}

#[test]
fn fenced_boot_keeps_both_taints_and_is_asked_to_reboot() {
    let mut harness = fenced();
    harness.hear();
    harness.run(ms(9_000));
    assert_eq!(harness.forcing(), [""; 0], "it may be the next boot");
    harness.recover();
    assert_eq!(harness.forcing(), ["ask"]);
    assert_eq!(harness.n0().fence_wanted, Some(FenceRequest::NeedsReboot));
    assert!(harness.n0().is_tainted() && harness.is_out_of_service());
    assert_eq!(harness.stewards[0].remediator.fences(), (1, 1));
}

/// The API server has written the deletion of the database's pod, and not removed it.
fn half_deleted() -> RemediationHarness {
    let mut harness = cluster(DISKS);
    let pod = harness.db().clone();
    harness.kill_for(ms(5_000));
    harness.api.pods.insert(pod.id.uid.clone(), pod);
    let pod = harness.db();
    (pod.ready, pod.marked, pod.terminating, pod.is_forced) = (false, true, true, true);
    harness
}

#[test]
fn delete_that_was_cut_off_halfway_is_finished_before_the_next_boot() {
    let mut harness = half_deleted();
    harness.hear();
    harness.run(ms(100));
    assert!(!harness.has_pod("db"));
    harness.run(ms(10_000));
    harness.tries.clear();
    harness.run(ms(60_000));
    let mut calls = harness.tries.iter();
    assert!(!calls.any(|(.., call)| matches!(call, Call::Read(Read::PodsOn { .. }))));
}

#[test]
fn delete_that_lands_late_is_finished_while_the_host_reboots() {
    let mut harness = half_deleted();
    harness.db().is_forced = false;
    harness.hear();
    harness.run(ms(200));
    assert!(harness.has_pod("db"), "no delete begins for a host that is heard");
    harness.verdict("n0", Verdict::Dead, None);
    harness.db().is_forced = true;
    harness.run(ms(1_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn steward_without_the_option_keeps_the_taint_of_a_fenced_boot() {
    let mut harness = fenced();
    harness.force = None;
    harness.add_steward();
    harness.run(ms(100));
    harness.hear();
    harness.recover();
    assert!(harness.n0().is_tainted());
}

#[test]
fn storm_undoes_no_commit() {
    let mut harness = fenced();
    harness.verdict("n0", Verdict::Partial, None);
    harness.recover();
    assert_eq!(harness.forcing(), [""; 0]);
    assert!(harness.n0().is_tainted() && harness.n0().is_fenced());
}

#[test]
fn next_boot_gets_pods_when_it_is_ready_and_its_volumes_are_detached() {
    let mut harness = fenced();
    harness.api.attachments.get_mut("n0").unwrap()[0].is_ending = true;
    harness.boot();
    harness.change_n0(|node| node.is_not_ready = true);
    harness.run(ms(1_100));
    assert!(!harness.is_out_of_service(), "before its agent is heard");
    harness.hear_next_boot();
    harness.recover();
    harness.change_n0(|node| node.is_not_ready = false);
    harness.run(ms(30_000));
    assert!(harness.n0().fence.is_some() && harness.n0().is_tainted());
    harness.api.attachments.clear();
    harness.run(ms(30_000));
    assert_eq!(harness.forcing().last(), Some(&"unfence"));
    assert!(harness.n0().fence.is_none() && !harness.n0().is_tainted() && harness.entries().is_empty());
    assert_eq!(harness.stewards[0].remediator.fences(), (0, 0));
}

#[test]
fn next_boot_loses_the_operators_taint_and_keeps_that_of_others() {
    for (taint, stays) in [
        (BootTaint::Operator(BOOT).taint(), false),
        (out_of_service("NoSchedule"), true),
    ] {
        let mut harness = cluster(SHARES);
        harness.kill_for(ms(5_000));
        harness.change_n0(|node| node.taints.push(taint));
        harness.run(ms(5_000));
        harness.boot();
        harness.hear_next_boot();
        harness.recover();
        let node = harness.n0();
        assert_eq!(
            (node.fence, node.fence_wanted, node.is_tainted()),
            (None, None, false)
        );
        assert_eq!(harness.is_out_of_service(), stays);
    }
}

#[test]
fn proof_of_a_later_version_keeps_the_fence_and_forces_nothing() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(2_000));
    harness.change_n0(|node| {
        node.fence = Some(Fence {
            boot: BOOT,
            proof: Proof::Unknown,
        });
    });
    harness.run(ms(20_000));
    harness.hear();
    harness.recover();
    assert!(harness.has_pod("db") && harness.n0().is_tainted());
}
