//! The forced move on the proof Storage, and what delays or stops it.

use super::{BOOT, DISKS, cluster, objects};
use crate::double::{ApiFault, Effect, Resource};
use crate::model::api::ApiEvent;
use crate::tests::world::{START, WALL, kind, ms, uid};
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::profile::REBOOT_GRACE;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::objects::fence::{BootTaint, Fence, Proof};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

#[test]
fn database_is_forced_after_the_wait_and_the_commit() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(60_000));
    assert_eq!(harness.forcing(), ["commit", "lose", "force", "force", "force"]);
    // The verdict comes at 160 ms, after a silence of 120 ms. The confirmation takes 20 ms.
    assert_eq!(harness.times_of("force")[0].as_millis(), 3_567);
    let (node, proof) = (harness.n0(), Proof::Storage);
    assert_eq!(node.fence, Some(Fence { boot: BOOT, proof }));
    assert!(node.taints.contains(&BootTaint::Steward(BOOT).taint()) && node.is_lost && node.is_tainted());
    assert_eq!(
        ["db", "web-a", "agent"].map(|pod| harness.has_pod(pod)),
        [false, false, true]
    );
    assert!(harness.stewards.iter().all(|steward| steward.alarms.is_empty()));
}

#[test]
fn nothing_changes_without_the_option() {
    let mut harness = objects(DISKS, Mode::Enforce);
    harness.force = None;
    let mut harness = harness.start();
    harness.kill_for(ms(60_000));
    assert_eq!(harness.forcing(), [""; 0]);
    let is_new_read = |call: &Call| {
        matches!(
            call,
            Call::Read(Read::KubeletLease { .. }) | Call::Read(Read::Volume { .. })
        )
    };
    assert!(!harness.tries.iter().any(|(.., call)| is_new_read(call)));
}

#[test]
fn handed_over_pods_cause_no_commit() {
    let mut harness = cluster(DISKS);
    harness.api.remove_pod(&uid("n0-db"));
    harness.kill_for(ms(30_000));
    assert_eq!((harness.count("hand over"), harness.forcing()), (2, vec![]));
}

#[test]
fn observe_and_a_pause_record_each_write_once_and_send_none() {
    for mode in [Mode::Observe, Mode::Enforce] {
        let mut harness = objects(DISKS, mode).start();
        harness.show(&ApiEvent::Paused((mode == Mode::Enforce).then(|| "true".into())));
        harness.kill_for(ms(120_000));
        assert_eq!(harness.writes, []);
        let recorded = harness.stewards[0]
            .dry_runs
            .iter()
            .filter_map(|(_, call)| kind(call));
        let recorded: Vec<_> = recorded
            .filter(|kind| ["commit", "lose", "force"].contains(kind))
            .collect();
        assert_eq!(recorded, ["commit", "lose", "force"]);
    }
}

#[test]
fn proof_ends_the_wait_before_the_mark_of_an_operators_pod() {
    let mut harness = cluster(DISKS);
    harness.db().owner.as_mut().unwrap().api_version = "postgresql.example.org/v1".into();
    harness.kill_for(ms(3_300));
    assert!(harness.db().ready);
    harness.run(ms(300));
    assert!(!harness.has_pod("db"));
    let marks = harness.count("mark");
    harness.run(ms(20_000));
    assert_eq!(
        harness.count("mark"),
        marks,
        "a later mark would meet the successor"
    );
}

#[test]
fn pod_that_a_finalizer_keeps_is_set_to_failed() {
    let mut harness = cluster(DISKS);
    harness.api.finalizers.insert(uid("n0-db"));
    harness.kill_for(ms(3_700));
    assert!(harness.db().finished);
    harness.run(ms(30_000));
    assert_eq!(harness.count("fail"), 1);
}

#[test]
fn slow_webhooks_delay_the_move_and_do_not_stop_it() {
    let mut harness = cluster(DISKS);
    for resource in [
        Resource::Nodes,
        Resource::NodeStatus,
        Resource::Pods,
        Resource::PodStatus,
    ] {
        harness
            .api
            .faults
            .add(ApiFault::new(resource, Effect::Slow(ms(600))));
    }
    harness.kill_for(ms(8_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn failed_read_is_repeated_and_never_taken_for_an_answer() {
    let mut harness = cluster(DISKS);
    harness.fault =
        |call, _| matches!(call, Call::Read(Read::Attachments { .. })).then(|| Outcome::GaveUp("503".into()));
    harness.kill_for(ms(20_000));
    assert_eq!(harness.forcing(), [""; 0]);
    harness.fault = |_, _| None;
    harness.run(ms(11_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn no_commit_comes_until_the_roster_lists_a_steward() {
    let mut harness = cluster(DISKS);
    let mut roster = harness.roster();
    roster.stewards.clear();
    for steward in &mut harness.stewards {
        steward.remediator.set_roster(&roster, harness.now);
    }
    harness.kill_for(ms(20_000));
    assert_eq!(harness.forcing(), [""; 0]);
    assert!(harness.missing().contains("lists no steward"));
    let roster = harness.roster();
    harness.stewards[0].remediator.set_roster(&roster, harness.now);
    harness.good("n1", 1);
    harness.run(ms(500));
    assert!(!harness.has_pod("db"));
}

#[test]
fn renewal_by_the_kubelet_stops_the_commit() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(2_000));
    for _ in 0..5 {
        harness.beat();
        harness.run(ms(10_000));
    }
    assert_eq!(harness.forcing(), [""; 0]);
    assert!(harness.missing().contains("renewed its Lease"));
    // The second renewal has ended the verdict. The judge gives it again once the Lease is overdue.
    harness.run(ms(18_000));
    assert!(harness.has_pod("db"));
    harness.kill_for(ms(25_000));
    assert!(!harness.has_pod("db"));
}

#[test]
fn steward_that_starts_later_knows_that_the_kubelet_runs() {
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(2_000));
    harness.beat();
    harness.replace_stewards();
    for _ in 0..3 {
        harness.run(ms(10_000));
        harness.beat();
    }
    assert_eq!(harness.forcing(), [""; 0]);
}

#[test]
fn lease_that_cannot_be_read_stops_the_commit_with_an_alarm() {
    let mut harness = cluster(DISKS);
    harness.fault = |call, _| {
        matches!(call, Call::Read(Read::KubeletLease { .. })).then(|| Outcome::Refused("403".into()))
    };
    harness.kill_for(ms(40_000));
    assert_eq!(harness.forcing(), [""; 0]);
    assert!(
        harness.stewards[0]
            .alarms
            .iter()
            .any(|alarm| alarm.contains("403"))
    );
}

#[test]
fn drill_forces_nothing() {
    let mut harness = cluster(DISKS);
    harness.change_n0(|node| node.drill_ms = Some(WALL.ms));
    harness.kill_for(ms(1_000));
    harness.change_n0(|node| node.drill_ms = None);
    harness.run(ms(59_000));
    assert_eq!(harness.forcing(), [""; 0]);
    harness.run(ms(6_000));
    assert!(!harness.has_pod("db"), "no drill lasts so long");
}

#[test]
fn announced_reboot_gets_its_time() {
    let mut harness = cluster(DISKS);
    harness.verdict("n0", Verdict::Dead, Some(GoodbyeReason::Reboot));
    let end = harness.now - START + REBOOT_GRACE;
    harness.run(REBOOT_GRACE + ms(2_000));
    assert!(harness.times_of("commit")[0] >= end && !harness.has_pod("db"));
}

#[test]
fn node_that_waits_for_the_budget_or_has_opted_out_is_not_fenced() {
    let mut harness = cluster(DISKS);
    harness.kill_node("n1");
    harness.kill_for(ms(5_000));
    assert_eq!(harness.forcing(), [""; 0]);
    let mut harness = cluster(DISKS);
    harness.kill_for(ms(2_000));
    harness.change_n0(|node| node.spared = Some("opted out"));
    harness.run(ms(30_000));
    assert_eq!(harness.forcing(), [""; 0]);
}

#[test]
fn connections_of_a_forced_pod_end_at_once() {
    use crate::tests::resets::DB;
    let mut harness = cluster(DISKS);
    harness.db().addresses = vec![DB.into()];
    harness.kill_for(ms(3_000));
    assert_eq!(harness.ended_after(0, DB), "none");
    while harness.has_pod("db") && harness.now < START + ms(9_000) {
        harness.run(ms(1));
    }
    assert_eq!(harness.ended_after(20, DB), "both ways");
    assert_eq!(harness.ended_after(20_000, DB), "both ways");
}
