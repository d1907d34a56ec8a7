//! A volume that is still attached to the dead node, although its pod is gone.

use super::{DISKS, SHARES, cluster, objects, out_of_service};
use crate::tests::judge::BOOT;
use crate::tests::world::{RemediationHarness, ms, uid};
use detector_common::gate::GuardId;
use detector_core::gate::{Record, Terms};
use detector_core::mode::Mode;
use detector_k8s::call::Call;
use detector_k8s::objects::Volume;
use detector_k8s::objects::fence::Proof;
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

type Change = fn(&mut RemediationHarness);

impl RemediationHarness {
    /// Removes the pod `n0-NAME`. Its volume stays attached.
    fn leave_volume(&mut self, name: &str) -> &mut Volume {
        self.api.remove_pod(&uid(&format!("n0-{name}")));
        let volume = self.api.volumes.get_mut(&format!("shop/{name}")).unwrap();
        volume.claim = Some(("shop".into(), name.into()));
        volume
    }

    fn committed_on(&self) -> Option<Proof> {
        self.n0().fence.map(|fence| fence.proof)
    }
}

#[test]
fn volume_asks_for_a_fence_and_gets_it_on_the_proof_off() {
    let mut harness = cluster(SHARES);
    harness.leave_volume("db");
    harness.kill_for(ms(10_000));
    assert_eq!(harness.forcing(), ["ask"]);
    assert!(harness.missing().contains("claim shop/db is still attached"));
    harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
    harness.run(ms(100));
    assert_eq!(harness.committed_on(), Some(Proof::Off));
}

#[test]
fn volume_that_a_detach_revokes_is_enough_for_the_proof_storage() {
    for is_pod_kept in [false, true] {
        let mut harness = cluster(DISKS);
        let mut pod = harness.db().clone();
        harness.leave_volume("db");
        (pod.finished, pod.ready) = (true, false);
        harness
            .api
            .pods
            .extend(is_pod_kept.then(|| (pod.id.uid.clone(), pod)));
        harness.kill_for(ms(3_700));
        assert_eq!(harness.committed_on(), Some(Proof::Storage));
        assert!(harness.is_out_of_service() && harness.n0().is_lost);
        assert_eq!(harness.has_pod("db"), is_pod_kept);
    }
}

/// The taint would detach it at once, and its pod may have been forced by hand and still write.
#[test]
fn volume_that_no_detach_revokes_blocks_the_proof_storage() {
    let mut harness = cluster(DISKS);
    harness.add_writer("files", "StatefulSet", SHARES);
    harness.leave_volume("files");
    harness.kill_for(ms(20_000));
    assert_eq!(harness.forcing(), ["ask"]);
    assert!(harness.missing().contains("claim shop/files"));
}

#[test]
fn volume_is_enough_for_the_proof_gate_unless_a_pod_blocks_it() {
    for (has_opted_out, proof) in [(false, Some(Proof::Gate)), (true, None)] {
        let mut harness = objects(SHARES, Mode::Enforce);
        harness.api.nodes.get_mut("n0").unwrap().gate = Some(Record {
            boot: BOOT,
            epoch: 5,
            terms: Terms {
                guards: [1, 2].map(|member| GuardId { member, run: 1 }).into(),
                pause: ms(0),
                mode: Mode::Enforce,
            },
        });
        harness.leave_volume("db");
        harness.add_pod("n0", "task", "Job").opted_out = has_opted_out;
        harness.api.pods.get_mut(&uid("n0-task")).unwrap().owner = None;
        let mut harness = harness.start();
        harness.kill_for(ms(10_000));
        assert_eq!(harness.committed_on(), proof);
    }
}

#[test]
fn pod_that_blocks_the_proof_storage_also_blocks_it_for_a_volume() {
    let mut harness = cluster(DISKS);
    harness.leave_volume("db");
    harness.add_writer("files", "ReplicaSet", SHARES).owner = None;
    harness.kill_for(ms(20_000));
    assert_eq!(harness.forcing(), ["ask"]);
}

#[test]
fn volume_that_a_fence_would_not_help_causes_none() {
    let cases: [Change; 7] = [
        |harness| harness.leave_volume("db").is_for_one_node = false,
        |harness| harness.leave_volume("db").claim = None,
        |harness| harness.leave_volume("db").claim = Some(("quiet".into(), "db".into())),
        |harness| harness.leave_volume("db").claim = Some(("observed".into(), "db".into())),
        // A generic ephemeral volume of a pod that is still there.
        |harness| harness.leave_volume("db").claim = Some(("shop".into(), "n0-web-a-scratch".into())),
        |harness| {
            harness.leave_volume("db");
            harness.add_pod("n0", "cache", "DaemonSet").claims = vec!["db".into()];
        },
        |harness| {
            harness.leave_volume("db");
            harness.api.attachments.get_mut("n0").unwrap()[0].is_ending = true;
        },
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut harness = cluster(DISKS);
        change(&mut harness);
        harness.kill_for(ms(20_000));
        assert_eq!(harness.forcing(), [""; 0], "case {case}");
    }
}

#[test]
fn waiting_pod_needs_no_list_of_attachments_for_the_proof_off() {
    let mut harness = cluster(SHARES);
    harness.fault =
        |call, _| matches!(call, Call::Read(Read::Attachments { .. })).then(|| Outcome::GaveUp("504".into()));
    harness.kill_for(ms(5_000));
    harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
    harness.run(ms(100));
    assert!(!harness.has_pod("db"));
}
