//! Tests of which open connections of a dead pod end when.

use std::net::IpAddr;

use super::judge::{BOOT, changed};
use super::world::{RemediationHarness, START, WALL, id, ms, uid};
use crate::Force;
use crate::double::{ApiFault, Effect, Resource, Verb};
use crate::model::api::ApiEvent;
use detector_core::identity::BootId;
use detector_core::judge::{Extent, JudgeEvent, JudgeRequest, Roll};
use detector_core::message::refusal_list::{ListKind, RefusalScope, RefusedAddress};
use detector_core::mode::Mode;
use detector_core::names;
use detector_core::verdict::{Causes, Verdict};
use detector_k8s::objects::fence::{Fence, Proof};
use detector_k8s::objects::webhook::ServiceName;
use detector_k8s::objects::{ConnectionsEnd, Routing, Taint};
use detector_k8s::reply::Outcome;

/// A pod of a Deployment with a twin on `n1`, and the primary of a database.
const WEB: [u8; 4] = [10, 1, 0, 1];
pub(super) const DB: [u8; 4] = [10, 1, 0, 3];

/// A port that these pods declare, and that is in no Service.
pub(super) const ADMIN_PORT: u16 = 9000;

pub(super) type Change = fn(&mut RemediationHarness);

pub(super) const DRILL: Change = |harness| harness.change_node("n0", |node| node.drill_ms = Some(WALL.ms));
pub(super) const LARGE_OUTAGE: Change = |harness| {
    harness.judge(&JudgeEvent::Outage {
        members: ["n0", "n3", "n4", "n5"].map(|name| (id(name), START)).into(),
        extent: Extent::UpToHalf,
        roll: Roll::default(),
    });
};

impl RemediationHarness {
    /// The last list of this kind that the first steward has sent.
    pub(super) fn last_list(&self, wanted: ListKind) -> &[RefusedAddress] {
        let lists = self.stewards[0].asks.iter().filter_map(|ask| match ask {
            JudgeRequest::SendRefusalList { kind, addresses, .. } if *kind == wanted => Some(addresses),
            _ => None,
        });
        lists.rev().map(Vec::as_slice).next().unwrap_or_default()
    }

    /// Runs for this many ms, and says which connections of a pod then end.
    pub(super) fn ended_after(&mut self, time: u64, pod: [u8; 4]) -> &'static str {
        self.run(ms(time));
        let entries = |kind| {
            let of_pod = self
                .last_list(kind)
                .iter()
                .filter(|entry| entry.address == IpAddr::from(pod));
            Vec::from_iter(of_pod.map(|entry| (entry.port, entry.scope)))
        };
        match [entries(ListKind::Reject), entries(ListKind::Reset)].concat()[..] {
            [] | [(None, RefusalScope::New)] => "none",
            [(None, RefusalScope::New), (Some(80), RefusalScope::All)] => "to its port",
            [
                (None, RefusalScope::New),
                (Some(80), RefusalScope::All),
                (Some(ADMIN_PORT), RefusalScope::All),
            ] => "to it",
            [(None, RefusalScope::All), (None, RefusalScope::BothWays)] => "both ways",
            ref other => panic!("{other:?}"),
        }
    }

    fn annotate(&mut self, pod: &str, value: &str) {
        self.api.pods.get_mut(&uid(pod)).unwrap().connections_end = Some(ConnectionsEnd::parse(value));
    }

    fn publish_unready(&mut self, service: &str) {
        self.show(&ApiEvent::Service {
            name: ServiceName {
                namespace: "shop".into(),
                name: service.into(),
            },
            routing: Routing {
                publishes_unready: true,
                ..Routing::default()
            },
        });
    }
}

/// `n0` has just been declared dead. One change has come before the steward's start, and the other after it.
fn death(options: impl FnOnce(&mut RemediationHarness), change: Change) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.move_after = ms(1_000);
    harness.set_deployment();
    harness.add_pod("n0", "db", "StatefulSet").addresses = vec![DB.into()];
    harness.add_pod("n1", "db", "StatefulSet");
    for pod in harness.api.pods.values_mut() {
        pod.ports = vec![ADMIN_PORT];
    }
    options(&mut harness);
    harness.add_steward();
    harness.address_endpoints();
    harness.add_slice("front", "front", &["n0-web-a", "n1-web-a"]);
    harness.add_slice("replicas", "replicas", &["n0-db", "n1-db"]);
    harness.add_slice("primary", "primary", &["n0-db"]);
    change(&mut harness);
    harness.run(ms(10));
    harness.kill_node("n0");
    harness
}

#[test]
fn clients_go_first_and_servers_keep_their_connections() {
    for (move_after, early) in [(0, 1_000), (1_000, 1_000), (5_000, 5_000)] {
        let mut harness = death(|harness| harness.move_after = ms(move_after), |_| {});
        let window = detector_core::time::nanos(detector_core::profile::Profile::LAN.window) / 1_000_000;
        assert_eq!(harness.ended_after(early - window - 1, WEB), "none");
        assert_eq!(harness.ended_after(2, WEB), "to its port");
        assert_eq!(harness.ended_after(10_000 - early, WEB), "to its port");
        assert_eq!(harness.ended_after(30_000, WEB), "to it");
        assert_eq!(harness.ended_after(0, DB), "none");
        harness.lose_node("n0");
        assert_eq!(harness.ended_after(600_000, WEB), "to it");
        assert_eq!(harness.ended_after(0, DB), "to it");
        harness.verdict("n0", Verdict::Alive, None);
        assert_eq!(harness.ended_after(1, WEB), "none");
    }
}

const NEW_BOOT: Change = |harness| {
    harness.silent.clear();
    harness.judge(&changed(
        "n0",
        BootId(77),
        Verdict::Alive,
        Causes::NONE,
        None,
        harness.now,
    ));
};

#[test]
fn new_boot_and_deleted_node_end_the_connections_that_pods_have_opened() {
    let deletion: Change = |harness| {
        harness.api.nodes.remove("n0");
        harness.show(&ApiEvent::NodeGone { uid: uid("n0") });
        harness.run(ms(5));
        harness.members.remove(0);
        let (roster, now) = (harness.roster(), harness.now);
        harness.stewards[0].remediator.set_roster(&roster, now);
    };
    for end in [NEW_BOOT, deletion] {
        let mut harness = death(|harness| harness.annotate("n0-db", "never"), |_| {});
        assert_eq!(harness.ended_after(30_000, WEB), "to it");
        end(&mut harness);
        assert_eq!(harness.ended_after(10, WEB), "both ways");
        assert_eq!(harness.ended_after(0, DB), "none");
        assert_eq!(harness.ended_after(1_900, WEB), "both ways");
        harness.run(ms(200));
        assert_eq!(harness.last_list(ListKind::Reject), []);
        assert_eq!(harness.last_list(ListKind::Reset), []);
    }
}

/// Agents would not know which addresses have got a new owner meanwhile.
#[test]
fn new_boot_ends_nothing_once_the_rejections_are_over() {
    let mut harness = death(|_| {}, |_| {});
    assert_eq!(harness.ended_after(901_000, WEB), "none");
    NEW_BOOT(&mut harness);
    assert_eq!(harness.ended_after(10, WEB), "none");
}

#[test]
fn fence_frees_the_locks_of_other_pods_unless_it_rests_on_storage() {
    for (proof, ended) in [
        (Proof::Storage, "to it"),
        (Proof::Gate, "both ways"),
        (Proof::Off, "both ways"),
    ] {
        let mut harness = death(|_| {}, |_| {});
        harness.run(ms(20_000));
        harness.change_node("n0", |node| node.fence = Some(Fence { boot: BOOT, proof }));
        assert_eq!(harness.ended_after(300, WEB), ended, "{proof:?}");
    }
}

#[test]
fn clients_do_not_wait_for_the_handover() {
    let mut harness = death(|_| {}, |_| {});
    harness.run(ms(500));
    harness.fault = |_, _| Some(Outcome::GaveUp("timeout".into()));
    assert_eq!(harness.ended_after(500, WEB), "to its port");
    assert_eq!(harness.count("hand over"), 0);
}

#[test]
fn each_steward_ends_connections_early_while_no_owner_can_be_read() {
    let mut harness = death(
        |harness| _ = harness.add_steward(),
        |harness| {
            harness
                .api
                .faults
                .add(ApiFault::new(Resource::ReplicaSets, Effect::Hang).on(Verb::Read));
        },
    );
    assert_eq!(harness.ended_after(900, WEB), "to its port");
    harness.stewards.reverse();
    assert_eq!(harness.ended_after(0, WEB), "to its port");
}

#[test]
fn nothing_ends_early_without_an_alternative_or_in_doubt() {
    let changes: [(Change, Change); 6] = [
        (|harness| harness.delays_early_ends = true, |_| {}),
        (
            |harness| {
                harness.replica_set().owner = None;
                harness.api.pods.get_mut("uid-n0-web-a").unwrap().labels.clear();
            },
            |_| {},
        ),
        (
            |_| {},
            |harness| harness.add_slice("admin", "admin", &["n0-web-a"]),
        ),
        (|_| {}, |harness| harness.publish_unready("front")),
        (|_| {}, DRILL),
        (|harness| harness.annotate("n0-web-a", "1"), DRILL),
    ];
    for (case, (options, change)) in changes.into_iter().enumerate() {
        let mut harness = death(options, change);
        for _ in 0..9 {
            assert_eq!(harness.ended_after(1_100, WEB), "none", "{case}");
        }
        assert_eq!(harness.ended_after(200, WEB), "to it", "{case}");
    }
    let mut harness = death(|_| {}, |_| {});
    harness.run(ms(500));
    LARGE_OUTAGE(&mut harness);
    assert_eq!(harness.ended_after(1_000, WEB), "none");
}

#[test]
fn clients_of_a_database_follow_its_operator() {
    let unready: [(Change, _); 2] = [
        (|harness| harness.publish_unready("replicas"), "to its port"),
        (|harness| harness.publish_unready("primary"), "none"),
    ];
    for (change, expected) in unready {
        for (failover, wait) in [(3_000, 6_990), (15_000, 0)] {
            let mut harness = death(|_| {}, change);
            harness.run(ms(2_000));
            harness.add_slice("primary", "primary", &[]);
            assert_eq!(harness.ended_after(failover - 2_000, DB), "none");
            harness.add_slice("primary", "primary", &["n1-db"]);
            if wait > 0 {
                assert_eq!(harness.ended_after(wait, DB), "none");
            }
            assert_eq!(harness.ended_after(20, DB), expected);
        }
    }
}

#[test]
fn annotation_sets_the_time_for_both_directions() {
    for (value, move_after, due) in [("1", 1_000, 1_000), (" 20", 1_000, 20_000), ("1", 8_000, 8_000)] {
        let options = |harness: &mut RemediationHarness| {
            harness.move_after = ms(move_after);
            harness.annotate("n0-web-a", value);
            harness.annotate("n0-db", "Never");
        };
        let mut harness = death(options, |_| {});
        assert_eq!(harness.ended_after(due - 200, WEB), "none");
        assert_eq!(harness.ended_after(201, WEB), "both ways");
        harness.lose_node("n0");
        assert_eq!(harness.ended_after(60_000, DB), "none");
    }
}

#[test]
fn invalid_annotation_is_ignored() {
    for value in ["", "0", "601", "-1", "1s", "1.5"] {
        let error = format!(
            "node-failure-detector.io/end-connections-after: {value:?} is ignored; allowed: 1 to 600 (seconds), or never"
        );
        assert_eq!(ConnectionsEnd::parse(value), Err(error));
    }
    let mut harness = death(|harness| harness.annotate("n0-web-a", "0"), |_| {});
    assert_eq!(harness.ended_after(2_000, WEB), "to its port");
}

#[test]
fn agents_get_at_most_four_changes_a_second() {
    let (mut harness, second) = (death(|_| {}, |_| {}), [10, 1, 0, 2]);
    assert_eq!(harness.ended_after(900, WEB), "to its port");
    harness.add_slice("admin", "admin", &["n0-web-b", "n1-web-b"]);
    assert_eq!(harness.ended_after(200, second), "none");
    assert_eq!(harness.ended_after(50, second), "to its port");
}

#[test]
fn port_of_a_reused_address_is_freed_without_that_wait() {
    let mut harness = death(|_| {}, |_| {});
    assert_eq!(harness.ended_after(900, WEB), "to its port");
    harness.add_slice("admin", "admin", &["n0-web-b", "n1-web-b"]);
    assert_eq!(harness.ended_after(250, [10, 1, 0, 2]), "to its port");
    harness.api.pods.get_mut("uid-n2-web-a").unwrap().addresses = vec![WEB.into()];
    harness.add_slice("other", "other", &["n2-web-a"]);
    assert_eq!(harness.ended_after(2, WEB), "none");
}

/// Makes `n0-db` the primary of an operator's database.
fn operate(harness: &mut RemediationHarness, fail_over_after: Option<u64>) {
    let pod = harness.api.pods.get_mut(&uid("n0-db")).unwrap();
    pod.owner.as_mut().unwrap().api_version = "postgresql.cnpg.io/v1".into();
    pod.claims = vec!["disk".into()];
    pod.fail_over_after = fail_over_after.map(|time| Ok(ms(time)));
}

/// Runs for this many ms, and says whether the primary is marked, and which of its connections end.
fn primary_after(harness: &mut RemediationHarness, time: u64) -> (bool, &'static str) {
    let ended = harness.ended_after(time, DB);
    (harness.api.pods[&uid("n0-db")].marked, ended)
}

#[test]
fn database_of_an_operator_fails_over_no_sooner_than_with_kubernetes_alone() {
    let mut harness = death(|harness| operate(harness, None), |_| {});
    assert_eq!(primary_after(&mut harness, 44_000), (false, "none"));
    harness.add_slice("primary", "primary", &["n0-db"]);
    harness.run(ms(600));
    assert_eq!(harness.endpoint("primary"), (false, false));
    harness.lose_node("n0");
    assert_eq!(primary_after(&mut harness, 50), (true, "to it"));
}

#[test]
fn annotation_lets_it_fail_over_after_its_silence_but_not_before_move_after() {
    for (move_after, due) in [(1_000, 3_000), (5_000, 5_000)] {
        let options = |harness: &mut RemediationHarness| {
            harness.move_after = ms(move_after);
            operate(harness, Some(3_000));
        };
        let mut harness = death(options, |_| {});
        assert_eq!(primary_after(&mut harness, due - 150), (false, "none"));
        assert_eq!(primary_after(&mut harness, 50), (true, "to it"));
        harness.run(ms(60_000));
        assert!(!harness.api.pods[&uid("n0-db")].terminating);
    }
}

#[test]
fn proof_lets_it_fail_over_at_once() {
    let options = |harness: &mut RemediationHarness| {
        harness.force = Some(Force::default());
        operate(harness, None);
    };
    let mut harness = death(options, |_| {});
    assert_eq!(primary_after(&mut harness, 2_000), (false, "none"));
    let off = Taint {
        key: names::OUT_OF_SERVICE.into(),
        value: None,
        effect: "NoExecute".into(),
        time_added: None,
    };
    harness.change_node("n0", |node| node.taints.push(off));
    assert_eq!(primary_after(&mut harness, 300), (true, "both ways"));
    assert_eq!(harness.ended_after(0, WEB), "both ways");
}
