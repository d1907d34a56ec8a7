//! Which pods wait, and which block the proof Storage.

use super::{DISKS, SHARES, cluster, objects, options, out_of_service};
use crate::know::cache::Cache;
use crate::report::plan::NodePlan;
use crate::tests::world::{RemediationHarness, ms, uid};
use detector_core::mode::Mode;
use detector_core::names;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::{
    AddressRequest, ForceConsent, HostContent, Pod, Toleration, Volume, VolumeSource,
};

type Change = fn(&mut RemediationHarness);

fn volume(harness: &mut RemediationHarness) -> &mut Volume {
    harness.api.volumes.get_mut("shop/db").unwrap()
}

fn on_share<'a>(harness: &'a mut RemediationHarness, kind: &str) -> &'a mut Pod {
    harness.add_writer("files", kind, SHARES)
}

/// Adds the pod `n0-files`, which is bound to `n0`, belongs to the pod `n0-OWNER`, and lists a claim without mounting it.
pub(super) fn add_helper(harness: &mut RemediationHarness, owner: &str, driver: &str) {
    let helper = harness.add_writer("files", "Pod", driver);
    helper.placement.node_name = "n0".into();
    helper.owner.as_mut().unwrap().uid = uid(&format!("n0-{owner}"));
    helper.read_only_claims = helper.claims.clone();
}

/// Lets the volume of this claim be a raw block device for several nodes.
pub(super) fn share_disk(harness: &mut RemediationHarness, claim: &str) {
    let volume = harness.api.volumes.get_mut(&format!("shop/{claim}")).unwrap();
    (volume.is_block, volume.is_for_one_node) = (true, false);
}

fn files(harness: &mut RemediationHarness) -> &mut Pod {
    harness.api.pods.get_mut(&uid("n0-files")).unwrap()
}

fn is_moved_on_storage(change: impl FnOnce(&mut RemediationHarness)) -> bool {
    let mut harness = cluster(DISKS);
    change(&mut harness);
    harness.kill_for(ms(4_000));
    !harness.has_pod("db")
}

#[test]
fn one_pod_that_is_not_covered_blocks_the_proof() {
    let cases: [(&str, Change); 11] = [
        (
            "n0-files: the driver shares.example.org of the claim files is not in",
            |harness| {
                on_share(harness, "StatefulSet");
            },
        ),
        ("n0-files: the driver shares", |harness| {
            on_share(harness, "ReplicaSet").terminating = true;
        }),
        ("n0-files: the driver shares", |harness| {
            on_share(harness, "ReplicaSet").owner = None;
        }),
        ("n0-nfs: can write to a network volume", |harness| {
            harness.add_pod("n0", "nfs", "ReplicaSet").shared_volume = true;
        }),
        ("n0-queue: must run only once", |harness| {
            harness.add_pod("n0", "queue", "StatefulSet");
        }),
        ("n0-quiet: opted out", |harness| {
            harness.add_pod("n0", "quiet", "DaemonSet").opted_out = true;
        }),
        ("is not installed", |harness| harness.api.drivers.clear()),
        ("has no VolumeAttachment", |harness| {
            harness.api.attachments.clear();
        }),
        ("several nodes at once", |harness| {
            volume(harness).is_for_one_node = false;
        }),
        ("has no CSI driver", |harness| {
            volume(harness).source = VolumeSource::Other;
        }),
        (
            "n0-other: the claim gone or its volume could not be read",
            |harness| {
                harness.add_pod("n0", "other", "StatefulSet").claims = vec!["gone".into()];
            },
        ),
    ];
    for (reason, change) in cases {
        let mut harness = cluster(DISKS);
        change(&mut harness);
        harness.kill_for(ms(20_000));
        assert_eq!(harness.forcing(), ["ask"], "{reason}");
        assert!(
            harness.missing().contains(reason),
            "{reason}: {}",
            harness.missing()
        );
    }
}

#[test]
fn fixed_address_blocks_the_proof_storage_and_moves_on_the_proof_off() {
    for kind in ["ReplicaSet", "StatefulSet"] {
        let mut harness = cluster(DISKS);
        let pod = harness.add_pod("n0", "licence", kind);
        (pod.address_request, pod.force_consent) = (AddressRequest::Fixed("ip".into()), ForceConsent::True);
        harness.kill_for(ms(20_000));
        assert_eq!(harness.forcing(), ["ask"]);
        assert!(harness.missing().contains("n0-licence: has a fixed IP"));
        harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
        harness.run(ms(1_000));
        assert!(!harness.has_pod("licence"));
    }
}

#[test]
fn pods_that_can_do_no_harm_block_nothing() {
    let cases: [(bool, Change); 5] = [
        (false, |harness| {
            on_share(harness, "StatefulSet").force_consent = ForceConsent::True;
        }),
        (true, |harness| {
            on_share(harness, "DaemonSet");
        }),
        (true, |harness| {
            on_share(harness, "ReplicaSet").read_only_claims = vec!["files".into()];
        }),
        (true, |harness| on_share(harness, "StatefulSet").finished = true),
        (true, |harness| {
            on_share(harness, "StatefulSet");
            harness.api.volumes.get_mut("shop/files").unwrap().source = VolumeSource::Local;
        }),
    ];
    for (case, (stays, change)) in cases.into_iter().enumerate() {
        let mut harness = cluster(DISKS);
        change(&mut harness);
        harness.kill_for(ms(4_000));
        assert_eq!(
            (harness.has_pod("db"), harness.has_pod("files")),
            (false, stays),
            "case {case}"
        );
    }
}

#[test]
fn annotation_that_a_pod_needs_for_another_reason_waives_no_detach() {
    let reasons: [Change; 5] = [
        |harness| share_disk(harness, "files"),
        |harness| files(harness).host_content = HostContent::Data,
        |harness| files(harness).host_content = HostContent::Disposable,
        |harness| {
            files(harness).tolerations.push(Toleration {
                key: Some("node.kubernetes.io/unreachable".into()),
                ..Toleration::default()
            });
        },
        |harness| drop(harness.api.volumes.remove("shop/files")),
    ];
    for (case, reason) in reasons.into_iter().enumerate() {
        let moved = [ForceConsent::Gate, ForceConsent::True, ForceConsent::Always].map(|consent| {
            is_moved_on_storage(|harness| {
                on_share(harness, "StatefulSet").force_consent = consent;
                reason(harness);
            })
        });
        assert_eq!(moved, [false, false, true], "case {case}");
    }
    assert!(!is_moved_on_storage(|harness| {
        on_share(harness, "StatefulSet").force_consent = ForceConsent::Gate;
    }));
}

#[test]
fn claims_of_a_helper_count_for_the_pod_that_owns_it() {
    for owner in ["db", "gone"] {
        let moved =
            [SHARES, DISKS].map(|driver| is_moved_on_storage(|harness| add_helper(harness, owner, driver)));
        assert_eq!(moved, [false, true], "{owner}");
    }
    assert!(is_moved_on_storage(|harness| {
        add_helper(harness, "vm", SHARES);
        harness
            .add_pod("n0", "vm", "VirtualMachineInstance")
            .force_consent = ForceConsent::Always;
    }));
}

#[test]
fn read_only_mount_protects_only_a_volume_that_nodes_share() {
    let moved = [(SHARES, false), (SHARES, true), (DISKS, false)].map(|(driver, is_shared)| {
        is_moved_on_storage(|harness| {
            let reader = harness.add_writer("files", "ReplicaSet", driver);
            (reader.read_only_claims, reader.read_only_mounts) =
                (reader.claims.clone(), reader.claims.clone());
            harness.api.claims.insert("shop/files".into(), is_shared);
        })
    });
    assert_eq!(moved, [false, true, true]);
}

#[test]
fn database_with_only_sockets_and_logs_on_its_host_is_forced() {
    let moved = [HostContent::Disposable, HostContent::Unclear, HostContent::Data]
        .map(|content| is_moved_on_storage(|harness| harness.db().host_content = content));
    assert_eq!(moved, [true, false, false]);
    assert!(is_moved_on_storage(|harness| {
        (harness.db().host_content, harness.db().force_consent) = (HostContent::Data, ForceConsent::True);
    }));
}

/// As in the chart, its Deployment has `maxSurge: 0`. No other Node fits, so it is not deleted early.
#[test]
fn own_steward_asks_for_no_fence() {
    let mut harness = cluster(DISKS);
    harness.db().finished = true;
    harness.add_workload(names::NAMESPACE, "n0", 1);
    let deployment = harness.api.deployments.get_mut("node-failure-detector/web");
    deployment.unwrap().surges = false;
    let steward = harness.api.pods.get_mut(&uid("n0-node-failure-detector-0"));
    let steward = steward.unwrap();
    (steward.host_network, steward.tolerations) = (true, Vec::new());
    harness.kill_for(ms(30_000));
    assert_eq!(harness.forcing(), [""; 0]);
}

#[test]
fn no_proof_moves_a_pod_that_would_gain_nothing() {
    let cases: [(&str, Change); 5] = [
        ("bound to this host", |harness| {
            volume(harness).source = VolumeSource::Local;
        }),
        ("hostPath directory", |harness| {
            volume(harness).source = VolumeSource::HostPath;
        }),
        ("hostPath directory", |harness| {
            harness.db().host_content = HostContent::Data;
        }),
        ("could not be read", |harness| harness.api.volumes.clear()),
        ("tolerates our taint", |harness| {
            harness.db().tolerations = vec![Toleration {
                operator: Some("Exists".into()),
                ..Toleration::default()
            }];
        }),
    ];
    for (reason, change) in cases {
        let mut harness = cluster(DISKS);
        change(&mut harness);
        harness.kill_for(ms(10_000));
        harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
        harness.run(ms(10_000));
        assert_eq!(harness.forcing(), [""; 0], "{reason}");
        assert!(
            harness.missing().contains(reason),
            "{reason}: {}",
            harness.missing()
        );
    }
}

#[test]
fn pods_of_recreate_and_single_writers_wait_too() {
    let cases: [Change; 4] = [
        |harness| {
            (harness.replica_set().owner, harness.replica_set().forbids_surge) = (None, true);
            harness.add_pod("n0", "files", "ReplicaSet").moves_early = None;
        },
        |harness| {
            harness.deployment().surges = false;
            harness.add_pod("n0", "files", "ReplicaSet").moves_early = None;
        },
        |harness| {
            on_share(harness, "ReplicaSet");
            harness.api.claims.insert("shop/files".into(), true);
            harness.replica_set().replicas = 1;
        },
        |harness| on_share(harness, "Job").owner.as_mut().unwrap().api_version = "batch/v1".into(),
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut harness = cluster(DISKS);
        harness.db().finished = true;
        change(&mut harness);
        harness.kill_for(ms(10_000));
        assert_eq!(harness.forcing(), ["ask"], "case {case}");
        harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
        harness.run(ms(200));
        assert!(!harness.has_pod("files"), "case {case}");
    }
}

#[test]
fn annotation_that_is_set_later_completes_the_proof() {
    let mut harness = cluster(DISKS);
    on_share(&mut harness, "StatefulSet");
    harness.kill_for(ms(10_000));
    harness
        .api
        .update_pod("uid-n0-files", |pod| pod.force_consent = ForceConsent::True);
    harness.run(ms(30_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn plan_names_the_proof_of_each_pod_and_the_pods_that_block() {
    let plan = |harness: &mut RemediationHarness| {
        let mut cache = Cache::default();
        let plan = loop {
            match NodePlan::new("n0", Some(&options()), &cache) {
                Ok(plan) => break plan,
                Err(missing) => {
                    for read in missing {
                        cache.insert(read.clone(), harness.api.execute(&Call::Read(read)));
                    }
                }
            }
        };
        let pods = plan.pods().unwrap().into_iter();
        let forced = pods.filter_map(|pod| {
            pod.force
                .map(|force| (pod.pod, force.proof, force.blocks_storage))
        });
        forced.collect::<Vec<_>>()
    };
    let mut harness = objects(DISKS, Mode::Observe);
    assert_eq!(
        plan(&mut harness),
        [("shop/n0-db".into(), Some(Proof::Storage), false)]
    );
    on_share(&mut harness, "StatefulSet");
    let off = Some(Proof::Off);
    assert_eq!(
        plan(&mut harness),
        [
            ("shop/n0-db".into(), off, false),
            ("shop/n0-files".into(), off, true)
        ]
    );
}
