//! Tests of the option `release-leases`.

use super::world::{RemediationHarness, ms};
use crate::double::{ApiFault, Effect, Resource};
use crate::model::api::ApiEvent;
use detector_core::message::GoodbyeReason;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_k8s::objects::lease::{Lease, LeaseName};

fn lease_name(name: &str) -> LeaseName {
    LeaseName {
        namespace: "kube-system".into(),
        name: name.into(),
    }
}

/// Processes on `n0` hold all Leases but `elsewhere`. The option names all but `operator`.
fn cluster(mode: Mode) -> RemediationHarness {
    with_leases(RemediationHarness::new(9, 0, mode))
}

fn with_leases(mut harness: RemediationHarness) -> RemediationHarness {
    harness.api.nodes.get_mut("n0").unwrap().hostname = Some("ip-10".into());
    for (name, holder) in [
        ("scheduler", "ip-10_5c0e"),
        ("vip", "n0"),
        ("coordinated", "n0_77"),
        ("operator", "n0_77"),
        ("elsewhere", "n1_77"),
    ] {
        let lease = Lease {
            id: lease_name(name),
            resource_version: "1".into(),
            holder: holder.into(),
            is_coordinated: name == "coordinated",
        };
        harness.api.leases.insert(lease_name(name), lease);
    }
    harness.release_leases = ["scheduler", "vip", "coordinated", "elsewhere"]
        .map(lease_name)
        .into();
    for _ in 0..3 {
        harness.add_steward();
    }
    harness.run(ms(100));
    harness
}

fn released(harness: &RemediationHarness) -> Vec<&str> {
    let leases = harness.api.leases.values();
    leases
        .filter(|lease| lease.holder.is_empty())
        .map(|lease| lease.id.name.as_str())
        .collect()
}

#[test]
fn named_leases_of_the_dead_host_are_released_after_the_confirmation() {
    let mut harness = cluster(Mode::Enforce);
    harness.kill_node("n0");
    harness.run(ms(2_500));
    assert_eq!(released(&harness), [""; 0]);
    harness.run(ms(60));
    assert_eq!(released(&harness), ["scheduler", "vip"]);
    harness.run(ms(60_000));
    assert_eq!(released(&harness), ["scheduler", "vip"]);
}

#[test]
fn lease_that_was_renewed_since_the_verdict_stays() {
    let mut harness = cluster(Mode::Enforce);
    harness.kill_node("n0");
    harness.run(ms(2_100));
    harness
        .api
        .leases
        .get_mut(&lease_name("scheduler"))
        .unwrap()
        .resource_version = "2".into();
    harness.run(ms(60_000));
    assert_eq!(released(&harness), ["vip"]);
}

#[test]
fn no_lease_is_released_without_a_confirmation_or_without_the_right_to_write() {
    type Change = fn(&mut RemediationHarness);
    let changes: [(Mode, Change); 4] = [
        (Mode::Enforce, |harness| harness.silent.clear()),
        (Mode::Enforce, |harness| {
            harness.verdict("n0", Verdict::Deaf, None);
        }),
        (Mode::Enforce, |harness| {
            harness.show(&ApiEvent::Paused(Some("true".into())));
        }),
        (Mode::Observe, |_| ()),
    ];
    for (mode, change) in changes {
        let mut harness = cluster(mode);
        harness.kill_node("n0");
        harness.run(ms(500));
        change(&mut harness);
        harness.run(ms(60_000));
        assert_eq!(released(&harness), [""; 0]);
    }
}

#[test]
fn release_waits_neither_for_a_reboot_nor_for_the_pods() {
    let mut harness = cluster(Mode::Enforce);
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::PodStatus, Effect::Hang));
    harness.verdict("n0", Verdict::Leaving, Some(GoodbyeReason::Reboot));
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Dead, None);
    harness.run(ms(2_600));
    assert_eq!(released(&harness), ["scheduler", "vip"]);
}

#[test]
fn failed_release_is_repeated() {
    let mut harness = cluster(Mode::Enforce);
    harness
        .api
        .faults
        .add(ApiFault::new(Resource::Leases, Effect::Fail));
    harness.kill_node("n0");
    harness.run(ms(4_000));
    harness.api.faults.clear();
    harness.run(ms(3_000));
    assert_eq!(released(&harness), ["scheduler", "vip"]);
}

#[test]
fn leases_wait_for_move_after() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    harness.move_after = ms(8_000);
    let mut harness = with_leases(harness);
    harness.kill_node("n0");
    harness.run(ms(7_870));
    assert_eq!(released(&harness), [""; 0]);
    harness.run(ms(100));
    assert_eq!(released(&harness), ["scheduler", "vip"]);
}

#[test]
fn leases_of_a_tainted_control_plane_expire() {
    let mut harness = cluster(Mode::Enforce);
    harness.reserve_n0();
    harness.kill_node("n0");
    harness.run(ms(60_000));
    assert_eq!(harness.count("taint"), 1);
    assert_eq!(released(&harness), [""; 0]);
}
