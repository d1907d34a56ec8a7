//! The forced move on the proof Gate, and the notices to the agents.

use std::collections::BTreeMap;
use std::time::Duration;

use detector_common::gate::GuardId;

use super::{BOOT, DISKS, NEXT_BOOT, SHARES, objects};
use crate::fence::Proof;
use crate::gate::{GateNotice, Record, Terms};
use crate::leases::LeaseName;
use crate::names;
use crate::remediation::Mode;
use crate::remediation::api::{ApiEvent, Call};
use crate::remediation::double::Namespace;
use crate::remediation::tests::world::{RemediationHarness, id, kind, ms, uid};
use crate::verdict::JudgeRequest;

/// `n0` has the label, and an armed gate.
fn gated(driver: &str, mode: Mode) -> RemediationHarness {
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
    for (is_for_one_node, allows_force, is_proven) in
        [(false, false, false), (false, true, true), (true, false, true)]
    {
        let mut harness = gated(SHARES, Mode::Enforce);
        for volume in harness.api.volumes.values_mut() {
            (volume.is_block, volume.is_for_one_node) = (true, is_for_one_node);
        }
        harness.db().allows_force = allows_force;
        let mut harness = harness.start();
        harness.kill_for(ms(10_000));
        assert_eq!(harness.proof() == Some(Proof::Gate), is_proven);
    }
}

#[test]
fn no_gate_is_wanted_where_pods_block_the_proof() {
    let obstacles: [fn(&mut RemediationHarness); 2] = [
        |harness| harness.db().host_network = true,
        |harness| harness.add_pod("n0", "spared", "Job").opted_out = true,
    ];
    for obstacle in obstacles {
        let mut harness = gated(SHARES, Mode::Enforce);
        obstacle(&mut harness);
        let mut harness = harness.start();
        harness.run(ms(2_100));
        assert_eq!(harness.notice().unwrap().has_waiting_pod, Some(false));
    }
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
            .any(|(.., call)| matches!(call, Call::ListPods { .. }))
    );
}
