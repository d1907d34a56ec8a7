//! Tests of the taint `degraded`: when it is set and removed, and what prevents it.

use std::time::Duration;

use super::judge::{BOOT, changed};
use super::world::{Post, RemediationHarness, kind, ms, steps};
use crate::model::api::ApiEvent;
use crate::model::incident::Step;
use detector_core::identity::BootId;
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_core::verdict::{Cause, Causes, Hold, Verdict};
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::{OwnTaint, Taint};
use detector_k8s::reply::Outcome;

const DOWN: &[Cause] = &[Cause::Kubelet];

/// A harness at 0.1 s, with a node whose kubelet has just failed.
fn harness(nodes: usize, stewards: usize) -> RemediationHarness {
    let mut harness = RemediationHarness::new(nodes, stewards, Mode::Enforce);
    harness.run(ms(100));
    harness.degrade("n0", DOWN);
    harness
}

/// All writes of taints: their time, their steward and their kind.
fn taints(harness: &RemediationHarness) -> Vec<(Duration, usize, &'static str)> {
    let writes = harness.writes.iter();
    let of = writes.filter(|(.., call)| matches!(call, Call::Taints { .. }));
    of.filter_map(|(at, steward, call)| Some((*at, *steward, kind(call)?)))
        .collect()
}

fn is_tainted(harness: &RemediationHarness) -> bool {
    harness.tainted(OwnTaint::Degraded).contains(&"n0")
}

fn events(harness: &RemediationHarness) -> Vec<&'static str> {
    let reason = |call: &Call| match call {
        Call::Event { reason, .. } => Some(*reason),
        _ => None,
    };
    harness
        .writes
        .iter()
        .filter_map(|(.., call)| reason(call))
        .collect()
}

/// The texts of all Events with this reason, without the incident.
fn notes(harness: &RemediationHarness, of: &str) -> Vec<String> {
    let note = |call: &Call| match call {
        Call::Event { reason, note, .. } if *reason == of => {
            let (text, _incident) = note.split_once(": incident ").unwrap_or((note, ""));
            Some(text.to_owned())
        }
        _ => None,
    };
    let writes = harness.writes.iter();
    writes.filter_map(|(.., call)| note(call)).collect()
}

#[test]
fn node_without_a_kubelet_for_5_s_gets_no_taint() {
    let mut harness = harness(9, 3);
    harness.run(ms(5_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(30_000));
    assert_eq!(taints(&harness), []);
}

#[test]
fn taint_is_set_and_removed_after_10_s() {
    let mut harness = harness(9, 3);
    harness.run(ms(9_990));
    assert!(!is_tainted(&harness));
    harness.run(ms(20));
    assert!(is_tainted(&harness));
    harness.run(ms(60_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(9_990));
    assert!(is_tainted(&harness));
    harness.run(ms(20));
    assert!(!is_tainted(&harness));
    harness.run(ms(60_000));
    let wanted = [
        (ms(10_100) + ms(2), 0, "degraded"),
        (ms(45_100) + ms(5), 0, "degraded"),
        (ms(80_110) + ms(2), 0, "untaint"),
    ];
    for ((at, steward, kind), (no_sooner, by, wanted)) in taints(&harness).iter().zip(wanted) {
        assert_eq!((*steward, *kind), (by, wanted));
        assert!(*at >= no_sooner && *at <= no_sooner + ms(1), "{at:?}");
    }
    assert_eq!(
        taints(&harness).len(),
        3,
        "one steward writes each taint once: {:?}",
        taints(&harness)
    );
    assert_eq!(
        notes(&harness, "NodeTainted"),
        ["no pod can start there (the kubelet is down)"]
    );
    let reasons: Vec<_> = events(&harness);
    assert_eq!(
        reasons,
        ["NodeDegraded", "NodeTainted", "NodeHeard", "NodeUntainted"]
    );
}

#[test]
fn taint_write_names_uid_version_and_incident() {
    let mut harness = harness(9, 1);
    harness.watches = false;
    harness.run(ms(10_100));
    let record = &harness.stewards[0].records[0];
    assert_eq!(
        record.step,
        Step::Verdict {
            verdict: Verdict::Degraded,
            causes: Causes::NONE.with(Cause::Kubelet),
            evidence: detector_core::verdict::Evidence::default(),
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        }
    );
    let written = harness
        .writes
        .iter()
        .find(|(.., call)| kind(call) == Some("degraded"));
    assert_eq!(
        written.unwrap().2,
        Call::Taints {
            node: "n0".into(),
            uid: "uid-n0".into(),
            resource_version: "10".into(),
            taints: vec![
                harness.api.nodes["n1"].taints[0].clone(),
                Taint {
                    key: detector_core::names::DEGRADED_TAINT.into(),
                    value: Some(format!("{}.soft", record.incident)),
                    effect: "PreferNoSchedule".into(),
                    time_added: None,
                }
            ],
        }
    );
}

#[test]
fn all_records_of_one_taint_have_the_same_incident() {
    let mut harness = harness(9, 2);
    harness.run(ms(5_000));
    harness.degrade("n0", &[Cause::Agent, Cause::Kubelet]);
    harness.run(ms(5_100));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(10_100));
    let records = harness.stewards[0].records.iter();
    let incident = harness.stewards[0].records[0].incident;
    let own = records.filter(|entry| entry.incident == incident && entry.boot == BOOT && entry.node == "n0");
    let words: Vec<String> = own
        .map(|entry| match &entry.step {
            Step::Decided { write, .. } => format!("decided {write:?}"),
            Step::Written { write, .. } => format!("written {write:?}"),
            step => format!("{step:?}")
                .split(' ')
                .next()
                .unwrap_or_default()
                .to_owned(),
        })
        .filter(|word| !word.ends_with("Event"))
        .collect();
    assert_eq!(
        words,
        [
            "Verdict",
            "decided DegradedTaint",
            "written DegradedTaint",
            "decided DegradedUntaint",
            "written DegradedUntaint",
            "Closed"
        ]
    );
    let other = harness.stewards[1]
        .records
        .iter()
        .rfind(|entry| entry.step == Step::Closed);
    assert_eq!(
        other.unwrap().incident,
        incident,
        "the id comes from the steward that sets the taint"
    );
}

#[test]
fn interruption_restarts_the_10_s() {
    type Break = fn(&mut RemediationHarness);
    let breaks: [Break; 4] = [
        |harness| harness.verdict("n0", Verdict::Alive, None),
        |harness| harness.verdict("n0", Verdict::Partial, None),
        |harness| harness.degrade("n0", &[]),
        // A new boot. The problem of the previous boot does not count any more.
        |harness| {
            let causes = Causes::NONE.with(Cause::Kubelet);
            let later = changed("n0", BootId(7), Verdict::Degraded, causes, None, harness.now);
            harness.judge(&later);
            harness.run(ms(1));
        },
    ];
    for interrupt in breaks {
        let mut harness = harness(9, 1);
        harness.run(ms(8_000));
        interrupt(&mut harness);
        harness.run(ms(100));
        harness.degrade("n0", DOWN);
        harness.run(ms(9_900));
        assert_eq!(taints(&harness), []);
        harness.run(ms(200));
        assert!(is_tainted(&harness));
        // The same is true for the removal.
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(8_000));
        harness.degrade("n0", DOWN);
        harness.run(ms(100));
        harness.verdict("n0", Verdict::Alive, None);
        harness.run(ms(9_900));
        assert!(is_tainted(&harness));
        harness.run(ms(200));
        assert!(!is_tainted(&harness));
    }
}

#[test]
fn only_nodes_that_can_start_no_pod_have_the_taint() {
    for (cause, note) in [
        (Cause::Agent, "Degraded, the agent is down"),
        (Cause::Key, "Degraded, the file of the host's key was gone"),
    ] {
        let mut harness = RemediationHarness::new(9, 1, Mode::Enforce);
        harness.run(ms(100));
        harness.degrade("n0", &[cause]);
        harness.run(ms(60_000));
        assert_eq!(taints(&harness), []);
        assert_eq!(notes(&harness, "NodeDegraded"), [note]);
    }

    type Change = fn(&mut RemediationHarness);
    let changes: [(Change, bool); 9] = [
        (|harness| harness.verdict("n0", Verdict::Alive, None), false),
        (|harness| harness.verdict("n0", Verdict::Away, None), false),
        (|harness| harness.verdict("n0", Verdict::Unknown, None), false),
        (|harness| harness.verdict("n0", Verdict::Partial, None), false),
        (|harness| harness.degrade("n0", &[Cause::Agent]), false),
        (|harness| harness.degrade("n0", &[Cause::Key]), false),
        // The cause is not known.
        (|harness| harness.degrade("n0", &[]), true),
        (
            |harness| harness.degrade("n0", &[Cause::Agent, Cause::Kubelet]),
            true,
        ),
        (
            |harness| harness.degrade("n0", &[Cause::Kubelet, Cause::Key]),
            true,
        ),
    ];
    for (n, (change, stays)) in changes.into_iter().enumerate() {
        let mut harness = harness(9, 1);
        harness.run(ms(12_000));
        change(&mut harness);
        harness.run(ms(60_000));
        assert_eq!(is_tainted(&harness), stays, "change {n}");
    }
}

#[test]
fn dry_run_and_pause_switch_write_no_taint() {
    let mut observed = RemediationHarness::new(9, 1, Mode::Observe);
    observed.run(ms(100));
    observed.degrade("n0", DOWN);
    observed.run(ms(15_000));
    observed.verdict("n0", Verdict::Alive, None);
    observed.run(ms(15_000));
    assert_eq!(observed.writes, []);
    let withheld = observed.stewards[0].dry_runs.iter();
    let kinds: Vec<_> = withheld
        .filter_map(|(at, call)| Some((at.as_millis(), kind(call)?)))
        .collect();
    assert_eq!(kinds, [(10_100, "degraded"), (25_100, "untaint")]);

    let mut paused = harness(9, 1);
    paused.show(&ApiEvent::Paused(Some("true".into())));
    paused.run(ms(15_000));
    assert_eq!(taints(&paused), []);
    paused.show(&ApiEvent::Paused(None));
    paused.run(ms(9_000));
    assert_eq!(taints(&paused), [], "its 10 s start again");
    paused.run(ms(2_000));
    assert!(is_tainted(&paused));
}

/// The mode was changed from `enforce` to `observe`.
#[test]
fn dry_run_removes_a_leftover_taint() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Observe);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.taints = OwnTaint::Degraded.add_to(&node.taints, super::judge::INCIDENT);
    harness.add_steward();
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(60_000));
    assert!(!is_tainted(&harness));
    assert_eq!(harness.stewards[0].alarms, [""; 0]);
}

#[test]
fn dry_run_keeps_both_taints_apart() {
    let mut harness = RemediationHarness::new(9, 1, Mode::Observe);
    harness.run(ms(100));
    harness.degrade("n0", DOWN);
    harness.run(ms(12_000));
    harness.kill_node("n0");
    harness.run(ms(12_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(30_000));
    let own = |write: WriteKind| {
        let decided = steps(&harness.stewards[0]).into_iter();
        decided
            .filter(|step| matches!(step, Step::Decided { write: kind, .. } if *kind == write))
            .count()
    };
    for write in [
        WriteKind::Taint,
        WriteKind::Untaint,
        WriteKind::DegradedTaint,
        WriteKind::DegradedUntaint,
    ] {
        assert_eq!(own(write), 1, "{write:?}");
    }
}

#[test]
fn control_plane_and_opted_out_nodes_get_no_taint() {
    type Change = fn(&mut RemediationHarness);
    let cases: [(Change, Hold); 2] = [
        (
            |harness| harness.api.nodes.get_mut("n0").unwrap().control_plane = true,
            Hold::ControlPlane,
        ),
        (
            |harness| harness.api.nodes.get_mut("n0").unwrap().spared = Some("opted out"),
            Hold::OptedOut,
        ),
    ];
    for (change, hold) in cases {
        let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
        change(&mut harness);
        harness.add_steward();
        harness.run(ms(100));
        harness.degrade("n0", DOWN);
        harness.run(ms(60_000));
        assert_eq!(taints(&harness), []);
        let held = steps(&harness.stewards[0]);
        assert_eq!(
            held.iter().filter(|step| **step == Step::Held { hold }).count(),
            1
        );
        assert!(events(&harness).contains(&"RemediationHeld"));
    }
}

#[test]
fn steward_leaves_its_own_node_to_another_steward() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.run(ms(100));
    harness.degrade("n8", DOWN);
    harness.run(ms(20_000));
    let wrote = taints(&harness);
    assert_eq!(
        (wrote.len(), wrote[0].1),
        (1, 1),
        "the first steward runs on n8: {wrote:?}"
    );
}

#[test]
fn next_steward_takes_over_after_2_s() {
    let mut harness = harness(9, 3);
    harness.stewards[0].alive = false;
    harness.run(ms(30_000));
    harness.stewards[1].alive = false;
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(30_000));
    let wrote = taints(&harness);
    assert_eq!((wrote[0].1, wrote[1].1, wrote.len()), (1, 2, 2));
    assert!(wrote[0].0 >= ms(12_100) && wrote[0].0 < ms(12_200), "{wrote:?}");
    assert!(wrote[1].0 >= ms(44_100) && wrote[1].0 < ms(44_200), "{wrote:?}");
}

#[test]
fn new_steward_removes_an_existing_taint() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    let label = super::judge::INCIDENT;
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.taints = OwnTaint::Degraded.add_to(&node.taints, label);
    harness.add_steward();
    harness.run(ms(60_000));
    assert!(is_tainted(&harness), "there is no verdict yet");
    harness.degrade("n0", DOWN);
    harness.run(ms(60_000));
    assert_eq!(taints(&harness), [], "the taint exists already");
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(10_100));
    assert!(!is_tainted(&harness));
    let closed = harness.stewards[0]
        .records
        .iter()
        .rfind(|entry| entry.step == Step::Closed);
    assert_eq!(closed.unwrap().incident, label);
}

#[test]
fn at_most_a_tenth_of_the_nodes_have_the_taint() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    for name in ["n0", "n1", "n2"] {
        harness.degrade(name, DOWN);
        harness.run(ms(10));
    }
    harness.run(ms(60_000));
    assert_eq!(harness.tainted(OwnTaint::Degraded), ["n0"]);
    let held = steps(&harness.stewards[0]);
    let budget = Step::Held { hold: Hold::Budget };
    assert_eq!(held.iter().filter(|step| **step == budget).count(), 2);
    let reasons = events(&harness);
    let reasons = reasons.iter().filter(|reason| **reason == "RemediationHeld");
    assert_eq!(reasons.count(), 2, "by one steward");
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(13_000));
    assert_eq!(
        harness.tainted(OwnTaint::Degraded),
        ["n1"],
        "the next node gets its taint"
    );

    let mut large = RemediationHarness::new(40, 3, Mode::Enforce);
    large.run(ms(100));
    for n in 0..10 {
        large.degrade(&format!("n{n}"), DOWN);
    }
    large.run(ms(60_000));
    assert_eq!(large.tainted(OwnTaint::Degraded).len(), 4);
}

#[test]
fn no_taint_is_set_when_over_a_third_are_degraded() {
    let mut harness = RemediationHarness::new(9, 3, Mode::Enforce);
    harness.run(ms(100));
    for name in ["n0", "n1", "n2", "n3"] {
        harness.degrade(name, DOWN);
    }
    harness.run(ms(60_000));
    assert_eq!(taints(&harness), []);
    let held = steps(&harness.stewards[0]);
    assert_eq!(
        held.iter()
            .filter(|step| **step == Step::Held { hold: Hold::Storm })
            .count(),
        4
    );
    // One of them is dead, so it is no longer among the nodes that could start pods. Three of eight are still
    // too many.
    harness.kill_node("n3");
    harness.run(ms(10_000));
    assert_eq!(harness.tainted(OwnTaint::Degraded), [""; 0]);
    harness.verdict("n2", Verdict::Alive, None);
    harness.run(ms(2_000));
    assert_eq!(harness.tainted(OwnTaint::Degraded).len(), 1);
}

#[test]
fn control_plane_nodes_do_not_count_for_the_third() {
    let mut harness = RemediationHarness::new(4, 0, Mode::Enforce);
    for name in ["n1", "n2"] {
        harness.api.nodes.get_mut(name).unwrap().control_plane = true;
    }
    harness.add_steward();
    harness.run(ms(100));
    harness.degrade("n0", DOWN);
    harness.run(ms(20_000));
    assert_eq!(taints(&harness), [], "one of two is more than a third");
}

#[test]
fn dead_node_with_the_taint_gets_the_whole_remediation() {
    let mut harness = harness(9, 1);
    harness.run(ms(12_000));
    harness.kill_node("n0");
    harness.run(ms(15_000));
    assert_eq!(harness.terminating("n0").len(), 2);
    assert!(harness.api.nodes["n0"].is_tainted() && is_tainted(&harness));
    harness.run(ms(60_000));
    assert!(is_tainted(&harness), "the taint stays while the node is dead");
    harness.verdict("n0", Verdict::Alive, None);
    harness.good("n0", 50);
    harness.run(ms(30_000));
    assert_eq!(harness.api.nodes["n0"].taints.len(), 1);
}

#[test]
fn verdict_is_checked_again_before_the_write_is_sent() {
    type Change = fn(&mut RemediationHarness);
    let changes: [Change; 2] = [
        |harness| harness.verdict("n0", Verdict::Alive, None),
        |harness| harness.degrade("n0", &[Cause::Agent]),
    ];
    for change in changes {
        let mut harness = harness(9, 1);
        harness.run(ms(10_001));
        // The write is decided and on its way.
        change(&mut harness);
        harness.run(ms(60_000));
        assert_eq!(taints(&harness), []);
    }

    let mut harness = harness(9, 1);
    harness.run(ms(20_000));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(10_001));
    harness.degrade("n0", DOWN);
    harness.run(ms(60_000));
    let kinds = Vec::from_iter(taints(&harness).into_iter().map(|(.., kind)| kind));
    assert_eq!(kinds, ["degraded"; 2], "soft and then hard, but never removed");
}

#[test]
fn conflict_is_retried_soon_and_a_refusal_later() {
    let mut harness = harness(9, 1);
    harness.fault = |call, _| matches!(call, Call::Taints { .. }).then_some(Outcome::Conflict);
    harness.run(ms(11_000));
    assert!(!is_tainted(&harness));
    harness.fault = |_, _| None;
    harness.run(ms(1_100));
    assert!(is_tainted(&harness));

    let mut refused = self::harness(9, 1);
    refused.fault = |call, _| matches!(call, Call::Taints { .. }).then(|| Outcome::Refused("no".into()));
    refused.run(ms(60_000));
    assert_eq!(
        refused.stewards[0].alarms.len(),
        1,
        "{:?}",
        refused.stewards[0].alarms
    );
    refused.fault = |_, _| None;
    refused.run(ms(30_000));
    assert!(is_tainted(&refused));
}

#[test]
fn stewards_that_disagree_write_once_in_10_s_at_most() {
    let mut harness = RemediationHarness::new(9, 2, Mode::Enforce);
    harness.run(ms(100));
    let kubelet = Causes::NONE.with(Cause::Kubelet);
    for (n, verdict, causes) in [(0, Verdict::Alive, Causes::NONE), (1, Verdict::Degraded, kubelet)] {
        let event = changed("n0", BOOT, verdict, causes, None, harness.now);
        harness.post(n, ms(0), Post::Judgement(event));
    }
    harness.run(ms(100_000));
    let wrote = taints(&harness);
    assert!(wrote.len() > 4 && wrote.len() <= 10, "{wrote:?}");
}

#[test]
fn taint_that_was_seen_before_the_roster_is_removed() {
    let mut harness = RemediationHarness::new(9, 0, Mode::Enforce);
    let node = harness.api.nodes.get_mut("n0").unwrap();
    node.taints = OwnTaint::Degraded.add_to(&node.taints, super::judge::INCIDENT);
    let members = std::mem::take(&mut harness.members);
    harness.add_steward();
    harness.run(ms(100));
    harness.verdict("n0", Verdict::Alive, None);
    harness.run(ms(60_000));
    assert!(is_tainted(&harness), "not a member");
    harness.members = members;
    let (roster, now) = (harness.roster(), harness.now);
    harness.stewards[0].remediator.set_roster(&roster, now);
    harness.run(ms(10_100));
    assert!(!is_tainted(&harness));
}

#[test]
fn removed_member_is_forgotten() {
    let mut harness = harness(9, 1);
    harness.run(ms(5_000));
    harness.members.remove(0);
    let (roster, now) = (harness.roster(), harness.now);
    harness.stewards[0].remediator.set_roster(&roster, now);
    harness.run(ms(60_000));
    assert_eq!(taints(&harness), []);
}

#[test]
fn deleted_node_is_forgotten() {
    let mut harness = harness(9, 1);
    harness.run(ms(5_000));
    harness.api.nodes.remove("n0");
    harness.show(&ApiEvent::NodeGone {
        uid: super::world::uid("n0"),
    });
    harness.run(ms(60_000));
    assert_eq!(taints(&harness), []);
    let remediations = &harness.stewards[0].remediator.remediations;
    assert_eq!(remediations.deadline(), Instant::NEVER, "no taint is due");
}
