//! The kubelet of a dead node renews its Lease. Only a renewal from the silence, and from the same boot, shows that it lives.

use super::judge::{BOOT, changed};
use super::world::{Post, RemediationHarness, WALL, id, ms, steps};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::identity::BootId;
use detector_core::judge::JudgeEvent;
use detector_core::mode::Mode;
use detector_core::verdict::{Cause, Causes, Hold, Verdict};
use detector_k8s::objects::fence::{Fence, Proof};
use detector_k8s::objects::{Node, OwnTaint};

fn change_node(harness: &mut RemediationHarness, change: impl FnOnce(&mut Node)) {
    let mut node = harness.api.nodes["n0"].clone();
    change(&mut node);
    node.resource_version = harness.api.next_version();
    harness.api.nodes.insert("n0".into(), node.clone());
    harness.show(&ApiEvent::Node(node));
}

/// The last renewal of `n0` was so long ago by its kubelet's clock.
fn cluster(renewed_before_ms: u64) -> RemediationHarness {
    let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
    harness
        .api
        .heartbeats
        .insert("n0".into(), WALL.ms - renewed_before_ms);
    change_node(&mut harness, |node| node.boot = Some(BOOT));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(100));
    harness
}

/// The same, 3 s after its death. Its agent was down before.
fn dead(renewed_before_ms: u64) -> RemediationHarness {
    let mut harness = cluster(renewed_before_ms);
    harness.degrade("n0", &[Cause::Agent]);
    harness.kill_node("n0");
    harness.run(ms(3_000));
    harness
}

/// Moves the time in the Lease on. Returns whether the node counts as living a little later.
fn renew(harness: &mut RemediationHarness, by_ms: u64) -> bool {
    *harness.api.heartbeats.get_mut("n0").unwrap() += by_ms;
    harness.run(ms(2_600));
    steps(&harness.stewards[0]).contains(&Step::Revoked)
}

#[test]
fn renewal_from_the_silence_restores_the_pods() {
    let mut harness = dead(7_000);
    assert_eq!(harness.api.pods.values().filter(|pod| pod.marked).count(), 3);
    assert!(renew(&mut harness, 10_200));
    assert_eq!((harness.count("restore"), harness.count("delete")), (3, 0));
    assert!(harness.api.pods.values().all(|pod| pod.ready && !pod.marked));
}

#[test]
fn doubtful_renewal_counts_only_once_another_follows() {
    // The first was sent before the silence, and has hung. The second does not follow its period, as after a boot.
    for (renewed_before_ms, distance) in [(10_500, 10_200), (2_000, 5_000), (9_000, 12_000)] {
        let mut harness = dead(renewed_before_ms);
        assert!(!renew(&mut harness, distance), "{distance}");
        assert!(renew(&mut harness, 10_200), "{distance}");
    }
}

#[test]
fn deaf_node_lives_once_its_kubelet_has_got_an_answer() {
    let mut harness = cluster(7_000);
    harness.verdict("n0", Verdict::Deaf, None);
    harness.run(ms(3_000));
    assert!(!renew(&mut harness, 10_200), "a deaf host can still send");
    assert!(renew(&mut harness, 10_200));
    for _ in 0..32 {
        harness.run(ms(7_600));
        renew(&mut harness, 10_200);
    }
    assert!(harness.tainted(OwnTaint::Dead).is_empty());
}

#[test]
fn renewal_of_another_boot_never_counts() {
    let mut harness = dead(7_000);
    change_node(&mut harness, |node| node.boot = Some(BootId(2)));
    assert!(!renew(&mut harness, 10_200) && !renew(&mut harness, 10_200));
}

#[test]
fn renewal_stops_the_writes_about_a_fenced_node_but_restores_nothing() {
    let mut harness = dead(7_000);
    let (boot, proof) = (BOOT, Proof::Off);
    change_node(&mut harness, |node| node.fence = Some(Fence { boot, proof }));
    assert!(renew(&mut harness, 10_200));
    harness.run(ms(15_000));
    let node = &harness.api.nodes["n0"];
    assert!(node.is_fenced() && node.own_taint(OwnTaint::Dead).is_some());
    assert_eq!(harness.count("restore"), 0);
}

#[test]
fn deletes_wait_for_the_kubelet_only_if_the_host_may_be_unable_to_speak() {
    type Reason = fn(&mut RemediationHarness);
    let reasons: [(Reason, usize); 4] = [
        (|_| {}, 2),
        (|harness| harness.degrade("n0", &[Cause::Agent]), 0),
        (|harness| harness.verdict("n0", Verdict::Away, None), 0),
        (
            |harness| {
                let (subject, hold, at) = (Some(id("n0")), Some(Hold::Answered), harness.now);
                harness.judge(&JudgeEvent::Held { subject, hold, at });
            },
            0,
        ),
    ];
    for (nth, (reason, early_deletes)) in reasons.into_iter().enumerate() {
        let mut harness = cluster(7_000);
        reason(&mut harness);
        harness.kill_node("n0");
        harness.run(ms(12_500));
        assert_eq!(harness.count("delete"), early_deletes, "{nth}");
        harness.run(ms(2_500));
        assert_eq!(harness.count("delete"), 2, "{nth}");
    }
}

#[test]
fn steward_that_is_cut_off_leaves_the_entry_of_another_alone() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(100));
    // Only the first steward hears the reports.
    let dead = changed("n0", BOOT, Verdict::Dead, Causes::NONE, None, harness.now);
    harness.silent.insert(id("n0"));
    harness.post(0, ms(1), Post::Judgement(dead));
    for _ in 0..10 {
        harness.post(1, ms(0), Post::Judgement(JudgeEvent::CutOff(true)));
        harness.run(ms(1_000));
    }
    let has_decided = |harness: &RemediationHarness| {
        let mut steps = steps(&harness.stewards[1]).into_iter();
        steps.any(|step| matches!(step, Step::Decided { .. }))
    };
    assert!(harness.count("taint") == 1 && !has_decided(&harness));
    harness.post(1, ms(0), Post::Judgement(JudgeEvent::CutOff(false)));
    harness.run(ms(2_000));
    assert!(
        has_decided(&harness),
        "it hears the node, so it revokes the entry"
    );
}
