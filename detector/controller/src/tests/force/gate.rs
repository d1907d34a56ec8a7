//! The forced move on the proof Gate, and the notices to the agents.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::gate::GuardId;

use super::coverage::{add_helper, share_disk};
use super::{BOOT, DISKS, NEXT_BOOT, SHARES, objects};
use crate::double::Namespace;
use crate::model::api::ApiEvent;
use crate::tests::world::{RemediationHarness, id, kind, ms, uid};
use detector_core::gate::{GateNotice, Record, Terms};
use detector_core::judge::JudgeRequest;
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::Proof;
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::objects::{ForceConsent, HostContent, OwnTaint, TaintEffect, VolumeSource};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

type Change = fn(&mut RemediationHarness);

/// `n0` has the label, and an armed gate.
pub(super) fn gated(driver: &str, mode: Mode) -> RemediationHarness {
    let mut harness = objects(driver, mode);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.labels = BTreeMap::from([(names::GATE.to_owned(), "on".to_owned())]).into();
    let guards = [1, 2].map(|member| GuardId { member, run: 1 }).into();
    node.gate = Some(Record {
        boot: BOOT,
        epoch: 5,
        terms: Terms {
            guards,
            pause: Duration::ZERO,
            mode,
        },
    });
    harness
}

/// The proof after a death of `n0`, whose database no driver covers.
fn proof_with(change: impl FnOnce(&mut RemediationHarness)) -> Option<Proof> {
    let mut harness = gated(SHARES, Mode::Enforce);
    change(&mut harness);
    let mut harness = harness.start();
    harness.kill_for(ms(10_000));
    harness.proof()
}

/// Adds a pod without a volume that uses the host's network, and whose Deployment allows no surge.
fn add_router(harness: &mut RemediationHarness) {
    harness.deployment().surges = false;
    let router = harness.add_pod("n0", "router", "ReplicaSet");
    (router.host_network, router.moves_early) = (true, None);
}

impl RemediationHarness {
    fn record_mut(&mut self) -> &mut Record {
        self.api.nodes.get_mut("n0").unwrap().gate.as_mut().unwrap()
    }

    fn proof(&self) -> Option<Proof> {
        self.n0().fence.map(|fence| fence.proof)
    }

    fn has_asked(&self) -> bool {
        let mut asks = self.stewards.iter().flat_map(|steward| &steward.asks);
        asks.any(|ask| matches!(ask, JudgeRequest::ProveGate { .. }))
    }

    /// The last notice of the first steward. All are for `n0`.
    fn notice(&self) -> Option<GateNotice> {
        self.stewards[0].asks.iter().rev().find_map(|ask| match ask {
            JudgeRequest::SendGateNotices(notices) => {
                assert!(notices.iter().all(|(to, _)| *to == id("n0")));
                notices.last().map(|(_, notice)| *notice)
            }
            _ => None,
        })
    }
}

#[test]
fn votes_move_a_database_that_no_driver_covers() {
    for driver in [SHARES, DISKS] {
        let mut harness = gated(driver, Mode::Enforce).start();
        harness.kill_for(ms(3_300));
        assert!(!harness.has_asked());
        harness.run(ms(60_000));
        assert_eq!(harness.forcing(), ["commit", "lose", "force", "force", "force"]);
        assert_eq!(harness.times_of("force")[0].as_millis(), 3_568);
        assert_eq!(
            (harness.proof(), harness.has_pod("db")),
            (Some(Proof::Gate), false)
        );
    }
}

#[test]
fn declared_pause_delays_the_votes_but_not_another_proof() {
    for (driver, proof, second) in [(SHARES, Proof::Gate, 16), (DISKS, Proof::Storage, 3)] {
        let mut harness = gated(driver, Mode::Enforce);
        harness.record_mut().terms.pause = ms(10_000);
        let mut harness = harness.start();
        harness.kill_for(ms(60_000));
        assert_eq!(
            (harness.proof(), harness.times_of("commit")[0].as_secs()),
            (Some(proof), second)
        );
    }
}

#[test]
fn without_votes_another_proof_is_used_or_asked_for() {
    let mut harness = gated(DISKS, Mode::Enforce).start();
    harness.guards_vote = false;
    harness.kill_for(ms(5_000));
    assert_eq!(harness.proof(), Some(Proof::Storage));

    let mut harness = gated(SHARES, Mode::Enforce).start();
    harness.guards_vote = false;
    harness.kill_for(ms(60_000));
    assert_eq!((harness.forcing(), harness.has_pod("db")), (vec!["ask"], true));
    assert!(
        harness.missing().contains("not all guards"),
        "{}",
        harness.missing()
    );
    harness.guards_vote = true;
    harness.run(ms(11_000));
    assert_eq!(harness.proof(), Some(Proof::Gate));
}

#[test]
fn nobody_is_asked_while_anything_else_stands_before_the_commit() {
    let obstacles: [fn(&mut RemediationHarness); 7] = [
        |harness| harness.record_mut().terms.mode = Mode::Observe,
        |harness| harness.record_mut().terms.guards.clear(),
        |harness| harness.record_mut().boot = NEXT_BOOT,
        |harness| harness.db().host_network = true,
        |harness| harness.add_pod("n0", "spared", "Job").opted_out = true,
        |harness| harness.answers_looks = false,
        |harness| harness.force = None,
    ];
    for (number, obstacle) in obstacles.into_iter().enumerate() {
        let mut harness = gated(SHARES, Mode::Enforce);
        obstacle(&mut harness);
        let mut harness = harness.start();
        harness.kill_for(ms(60_000));
        assert_eq!((harness.has_asked(), harness.proof()), (false, None), "{number}");
    }
}

#[test]
fn block_device_for_several_nodes_needs_the_annotation() {
    for (is_for_one_node, consent, is_proven) in [
        (false, ForceConsent::Unset, false),
        (false, ForceConsent::Gate, true),
        (false, ForceConsent::True, true),
        (false, ForceConsent::Always, true),
        (true, ForceConsent::Unset, true),
    ] {
        let proof = proof_with(|harness| {
            for volume in harness.api.volumes.values_mut() {
                (volume.is_block, volume.is_for_one_node) = (true, is_for_one_node);
            }
            harness.db().force_consent = consent;
        });
        assert_eq!(proof == Some(Proof::Gate), is_proven, "{consent:?}");
    }
}

#[test]
fn annotated_shared_disk_waits_for_the_votes_beside_a_revoked_volume() {
    let mut harness = gated(DISKS, Mode::Enforce);
    harness.record_mut().terms.pause = ms(10_000);
    harness
        .add_writer("vm", "VirtualMachineInstance", SHARES)
        .force_consent = ForceConsent::True;
    share_disk(&mut harness, "vm");
    let mut harness = harness.start();
    harness.kill_for(ms(15_000));
    assert_eq!((harness.proof(), harness.has_pod("vm")), (None, true));
    harness.run(ms(5_000));
    assert_eq!(
        (harness.proof(), harness.has_pod("vm")),
        (Some(Proof::Gate), false)
    );
}

#[test]
fn shared_disk_of_a_helper_needs_the_annotation_on_its_owner() {
    for (owner, consent, proof) in [
        ("db", ForceConsent::Unset, None),
        ("db", ForceConsent::Gate, Some(Proof::Gate)),
        ("gone", ForceConsent::Gate, None),
    ] {
        let found = proof_with(|harness| {
            add_helper(harness, owner, SHARES);
            share_disk(harness, "files");
            harness.db().force_consent = consent;
        });
        assert_eq!(found, proof, "{owner} {consent:?}");
    }
}

/// Five minutes after the commit, Kubernetes would force it, and it would start on an empty directory.
#[test]
fn database_with_data_on_its_host_blocks_the_proof() {
    let gate = Some(Proof::Gate);
    for (kind, content, consent, proof) in [
        ("StatefulSet", HostContent::Data, ForceConsent::Unset, None),
        ("StatefulSet", HostContent::Data, ForceConsent::Gate, None),
        ("StatefulSet", HostContent::Unclear, ForceConsent::Unset, None),
        ("StatefulSet", HostContent::Data, ForceConsent::True, gate),
        ("StatefulSet", HostContent::Disposable, ForceConsent::Unset, gate),
        ("InstanceManager", HostContent::Data, ForceConsent::Unset, gate),
    ] {
        let found = proof_with(|harness| {
            let pod = harness.add_pod("n0", "local", kind);
            (pod.host_content, pod.force_consent) = (content, consent);
        });
        assert_eq!(found, proof, "{kind} {content:?} {consent:?}");
    }
    for (source, proof) in [(VolumeSource::HostPath, None), (VolumeSource::Local, gate)] {
        let found = proof_with(|harness| {
            harness.add_writer("local", "Cluster", SHARES);
            harness.api.volumes.get_mut("shop/local").unwrap().source = source;
        });
        assert_eq!(found, proof);
    }
}

#[test]
fn router_in_the_hosts_network_neither_blocks_nor_waits() {
    assert_eq!(proof_with(add_router), Some(Proof::Gate));
    let mut harness = gated(SHARES, Mode::Enforce);
    add_router(&mut harness);
    harness.db().finished = true;
    let mut harness = harness.start();
    harness.kill_for(ms(10_000));
    assert_eq!(harness.forcing(), [""; 0]);
}

#[test]
fn no_gate_is_wanted_where_pods_block_the_proof() {
    let obstacles: [Change; 9] = [
        |harness| harness.db().host_network = true,
        |harness| harness.add_pod("n0", "spared", "Job").opted_out = true,
        |harness| harness.add_pod("n0", "spared", "DaemonSet").id.namespace = "quiet".into(),
        |harness| harness.add_pod("n0", "spared", "ReplicaSet").id.namespace = "observed".into(),
        |harness| share_disk(harness, "db"),
        |harness| harness.api.volumes.get_mut("shop/db").unwrap().source = VolumeSource::Local,
        |harness| {
            harness.db().finished = true;
            harness.add_pod("n0", "engine", "InstanceManager").host_content = HostContent::Data;
        },
        |harness| harness.add_pod("n0", "local", "StatefulSet").host_content = HostContent::Data,
        |harness| harness.add_pod("n0", "queue", "StatefulSet").host_network = true,
    ];
    let wanted = |change: Change| {
        let mut harness = gated(SHARES, Mode::Enforce);
        change(&mut harness);
        let mut harness = harness.start();
        harness.run(ms(2_100));
        harness.notice().unwrap().has_waiting_pod
    };
    assert_eq!(obstacles.map(wanted), [Some(false); 9]);
    assert_eq!(wanted(add_router), Some(true));
    assert_eq!(wanted(|harness| harness.force = None), Some(true));
}

#[test]
fn gate_follows_a_namespace_within_a_minute_and_outlasts_failed_reads() {
    let mut harness = gated(DISKS, Mode::Enforce).start();
    harness.run(ms(50_000));
    let reads = |harness: &RemediationHarness, wanted: fn(&Call) -> bool| {
        harness.tries.iter().filter(|(.., call)| wanted(call)).count()
    };
    let is_detail = |call: &Call| {
        !matches!(call, Call::Read(Read::PodsOn { .. }) | Call::Read(Read::Ledger)) && !call.is_write()
    };
    assert_eq!(reads(&harness, is_detail), 3, "namespace, claim and volume");

    harness.api.namespaces.get_mut("shop").unwrap().opted_out = true;
    harness.fault =
        |call, _| matches!(call, Call::Read(Read::Namespace { .. })).then(|| Outcome::GaveUp("503".into()));
    harness.run(ms(60_000));
    assert_eq!(harness.notice().unwrap().has_waiting_pod, Some(true));
    assert!(
        reads(&harness, |call| matches!(
            call,
            Call::Read(Read::Namespace { .. })
        )) <= 13
    );
    assert_eq!(harness.stewards[0].alarms, [""; 0]);
    harness.fault = |_, _| None;
    harness.run(ms(6_000));
    assert_eq!(harness.notice().unwrap().has_waiting_pod, Some(false));
}

#[test]
fn reads_for_the_gate_keep_their_distance() {
    let mut harness = gated(SHARES, Mode::Enforce);
    for n in 0..30 {
        harness.add_writer(&format!("db-{n}"), "StatefulSet", SHARES);
    }
    let mut harness = harness.start();
    harness.run(ms(4_000));
    let reads = harness.tries.iter();
    let reads = reads.filter(|(.., call)| {
        matches!(
            call,
            Call::Read(Read::Claim { .. }) | Call::Read(Read::Volume { .. })
        )
    });
    let times: Vec<_> = reads.map(|(at, ..)| *at).collect();
    assert_eq!(times.len(), 62);
    assert!(times.is_sorted_by(|earlier, later| *earlier + ms(50) <= *later));
    assert_eq!(harness.notice().unwrap().has_waiting_pod, Some(true));
}

#[test]
fn steward_on_the_host_neither_blocks_nor_causes_a_commit() {
    for (has_database, proof) in [(true, Some(Proof::Gate)), (false, None)] {
        let mut harness = gated(SHARES, Mode::Enforce);
        let steward = harness.add_pod("n0", "steward", "StatefulSet");
        (steward.id.namespace, steward.host_network) = (names::NAMESPACE.into(), true);
        harness.db().finished = !has_database;
        let namespaces = &mut harness.api.namespaces;
        namespaces.insert(names::NAMESPACE.into(), Namespace::default());
        let mut harness = harness.start();
        harness.kill_for(ms(10_000));
        assert_eq!(harness.proof(), proof);
    }
}

#[test]
fn observe_records_the_commit_and_asks_nobody() {
    let mut harness = gated(SHARES, Mode::Observe).start();
    harness.kill_for(ms(60_000));
    let mut recorded = harness.stewards[0].dry_runs.iter();
    assert!(recorded.any(|(_, call)| kind(call) == Some("commit")));
    assert_eq!((harness.has_asked(), harness.writes), (false, vec![]));
}

#[test]
fn leases_of_the_hosts_network_are_not_released() {
    let mut harness = gated(SHARES, Mode::Enforce);
    harness.renew("shop", "of-pod", "n0-db");
    harness.renew("shop", "of-host", "n0");
    let mut harness = harness.start();
    harness.kill_for(ms(60_000));
    let holder = |name: &str| {
        let (namespace, name) = ("shop".into(), name.into());
        harness.api.leases[&LeaseName { namespace, name }].holder.clone()
    };
    assert_eq!(["of-pod", "of-host"].map(holder), ["", "n0"]);
}

#[test]
fn notices_follow_mode_pods_and_node() {
    let mut harness = gated(SHARES, Mode::Enforce).start();
    let notice = |harness: &mut RemediationHarness, after_ms| {
        harness.run(ms(after_ms));
        let notice = harness.notice().unwrap();
        assert_eq!(notice.digest, harness.n0().gate_state().digest());
        (notice.mode, notice.has_waiting_pod)
    };
    assert_eq!(notice(&mut harness, 2_100), (Mode::Enforce, Some(true)));
    harness.show(&ApiEvent::Paused(Some("true".into())));
    assert_eq!(notice(&mut harness, 100), (Mode::Observe, Some(true)));
    harness.change_n0(|node| node.labels = Default::default());
    assert_eq!(notice(&mut harness, 100), (Mode::Observe, Some(true)));
    harness.api.remove_pod(&uid("n0-db"));
    assert_eq!(notice(&mut harness, 5_100), (Mode::Observe, Some(false)));

    harness.change_n0(|node| node.gate = None);
    harness.run(ms(100));
    harness.stewards[0].asks.clear();
    harness.tries.clear();
    harness.run(ms(10_000));
    assert_eq!(harness.notice(), None);
    assert!(
        !harness
            .tries
            .iter()
            .any(|(.., call)| matches!(call, Call::Read(Read::PodsOn { .. })))
    );
}

#[test]
fn no_guard_is_asked_before_move_after() {
    let mut harness = gated(SHARES, Mode::Enforce);
    harness.move_after = ms(20_000);
    let mut harness = harness.start();
    harness.kill_for(ms(19_870));
    assert!(!harness.has_asked());
    assert_eq!(harness.forcing(), [""; 0]);
    harness.run(ms(500));
    assert_eq!(harness.proof(), Some(Proof::Gate));
}

#[test]
fn tainted_control_plane_is_neither_gated_nor_fenced() {
    for driver in [SHARES, DISKS] {
        let mut harness = gated(driver, Mode::Enforce).start();
        harness.reserve_n0();
        harness.run(ms(2_100));
        assert_eq!(harness.notice().unwrap().mode, Mode::Observe);
        harness.kill_for(ms(30_000));
        harness.change_n0(|node| node.taints.push(super::out_of_service("NoSchedule")));
        harness.run(ms(30_000));
        assert_eq!(harness.forcing(), [""; 0]);
        assert_eq!((harness.has_asked(), harness.count("hand over")), (false, 2));
    }
}

#[test]
fn taint_of_a_node_with_an_armed_gate_is_never_soft() {
    let mut harness = gated(SHARES, Mode::Enforce);
    harness.move_after = ms(20_000);
    let mut harness = harness.start();
    harness.kill_for(ms(100));
    assert_eq!(harness.effect("n0", OwnTaint::Dead), Some(TaintEffect::Hard));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(5_000));
    assert_eq!(harness.effect("n0", OwnTaint::Dead), Some(TaintEffect::Hard));
}

#[test]
fn nothing_is_forced_behind_a_soft_taint() {
    let mut harness = objects(DISKS, Mode::Enforce);
    harness.move_after = ms(1_000);
    let mut harness = harness.start();
    harness.fault = |call, _| {
        let is_hard = matches!(call, Call::Taints { taints, .. } if OwnTaint::Dead.effect_in(taints) == Some(TaintEffect::Hard));
        is_hard.then(|| Outcome::GaveUp("timeout".into()))
    };
    harness.kill_for(ms(20_000));
    assert_eq!(harness.proof(), None);
    harness.fault = |_, _| None;
    harness.run(ms(20_000));
    assert_eq!(harness.proof(), Some(Proof::Storage));
}
