//! Several members are silent, and the Leases of their kubelets decide what may follow.

use std::time::Duration;

use super::judge::{BOOT, INCIDENT};
use super::world::{RemediationHarness, START, id, ms};
use crate::double::{ApiFault, Effect, Resource, Verb};
use detector_core::identity::MemberId;
use detector_core::judge::{Extent, JudgeEvent, JudgeRequest, Roll};
use detector_core::mode::Mode;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::call::Call;
use detector_k8s::read::Read;

/// A cluster in which `n0` and `n1` are silent.
struct Outage {
    harness: RemediationHarness,
    extent: Extent,
    /// The judge's list.
    members: Vec<(MemberId, Instant)>,
    /// The kubelets that renew their Leases, each in another second.
    renewing: Vec<String>,
    tenths: usize,
}

impl Outage {
    fn of(mut harness: RemediationHarness, extent: Extent) -> Self {
        let names: Vec<String> = harness.api.nodes.keys().cloned().collect();
        harness.api.heartbeats = names.iter().map(|name| (name.clone(), 0)).collect();
        harness.run(ms(100));
        Self {
            harness,
            extent,
            members: vec![(id("n0"), START), (id("n1"), START)],
            renewing: names[2..].to_vec(),
            tenths: 0,
        }
    }

    fn two_of_five() -> Self {
        Self::of(RemediationHarness::new(5, 1, Mode::Enforce), Extent::UpToHalf)
    }

    /// Both have the verdict `Dead` from the start. These of their kubelets go on renewing.
    fn two_of_nine(living: &[&str]) -> Self {
        let mut outage = Self::of(RemediationHarness::new(9, 3, Mode::Enforce), Extent::UpToAThird);
        outage
            .renewing
            .extend(living.iter().map(|name| (*name).to_owned()));
        outage.harness.kill_together(&["n0", "n1"]);
        outage
    }

    /// Number of deleted pods at this time since the start of the silence.
    fn deleted_at(&mut self, time: u64) -> usize {
        self.run_until(ms(time));
        self.harness.count("delete")
    }

    fn renew(&mut self, node: &str) {
        *self.harness.api.heartbeats.get_mut(node).unwrap() += 10_000;
    }

    /// Runs until this time since the start of the silence.
    fn run_until(&mut self, time: Duration) {
        while ms(100) * u32::try_from(self.tenths).unwrap() < time {
            if self.tenths.is_multiple_of(10) {
                let (members, extent) = (self.members.clone(), self.extent);
                self.harness.judge(&JudgeEvent::Outage {
                    members,
                    extent,
                    roll: Roll::default(),
                });
            }
            if self.tenths % 10 == 2
                && let Some(node) = self.renewing.get(self.tenths / 10 % 10).cloned()
            {
                self.renew(&node);
            }
            self.harness.run(ms(100));
            self.tenths += 1;
        }
    }

    /// Number of members that are gone for the judge, at this time since the start of the silence.
    fn gone_at(&mut self, time: u64) -> usize {
        self.run_until(ms(time));
        let mut asks = self.harness.stewards[0].asks.iter().rev();
        let last = asks.find_map(|ask| match ask {
            JudgeRequest::Gone(members) => Some(members.len()),
            _ => None,
        });
        last.unwrap_or(0)
    }

    fn lists(&self) -> usize {
        let tries = self.harness.tries.iter();
        tries
            .filter(|(.., call)| *call == Call::Read(Read::KubeletLeases))
            .count()
    }
}

#[test]
fn group_is_gone_after_a_period_and_a_second_until_a_kubelet_renews() {
    let mut outage = Outage::two_of_five();
    assert_eq!(
        [11_000, 11_100, 20_000].map(|time| outage.gone_at(time)),
        [0, 2, 2]
    );
    outage.renew("n1");
    assert_eq!([22_600, 31_000].map(|time| outage.gone_at(time)), [0, 0]);
}

/// An isolated agent repeats its word while it lives. One that answers a roll call does not, and its kubelet's connection may be frozen.
#[test]
fn answer_to_a_roll_call_holds_the_group_until_kubernetes_has_lost_the_node() {
    for (word, gone) in [(format!("{BOOT} 1"), 2), (format!("present {BOOT} 1"), 0)] {
        let mut outage = Outage::two_of_five();
        outage.run_until(ms(400));
        outage
            .harness
            .change_node("n1", |node| node.alive = Some(word.clone()));
        assert_eq!(
            [20_000, 45_000].map(|time| outage.gone_at(time)),
            [gone; 2],
            "{word}"
        );
        outage.harness.change_node("n1", |node| node.is_lost = true);
        assert_eq!(outage.gone_at(48_000), 2, "{word}");
    }
}

#[test]
fn one_living_kubelet_holds_the_whole_group() {
    for second in [0, 1, 5, 9] {
        let mut outage = Outage::two_of_five();
        outage.renewing.resize(10, "n4".to_owned());
        outage.renewing.swap(second, 8);
        outage.renewing[second] = "n1".to_owned();
        assert!(
            (1..60).all(|second| outage.gone_at(second * 1_000) == 0),
            "renewals at {second} s"
        );
    }
}

#[test]
fn renewal_that_was_in_flight_only_moves_the_start_of_the_wait() {
    let mut outage = Outage::two_of_five();
    outage.run_until(ms(400));
    outage.renew("n0");
    assert_eq!([11_400, 11_600].map(|time| outage.gone_at(time)), [0, 2]);
}

#[test]
fn silence_counts_only_while_the_other_kubelets_can_renew() {
    let mut outage = Outage::two_of_five();
    let last = outage.renewing.pop();
    assert_eq!(outage.gone_at(30_000), 0);
    outage.renewing.extend(last);
    assert_eq!(outage.gone_at(35_000), 2);
}

#[test]
fn wait_starts_again_and_doubles_after_an_outage_of_the_api_server() {
    let mut outage = Outage::two_of_five();
    outage.run_until(ms(4_000));
    outage
        .harness
        .api
        .faults
        .add(ApiFault::new(Resource::Leases, Effect::Hang).on(Verb::Read));
    outage.run_until(ms(4_400));
    outage.harness.api.faults.clear();
    assert_eq!([26_000, 27_000].map(|time| outage.gone_at(time)), [0, 2]);
}

#[test]
fn nothing_is_listed_with_the_option() {
    for (extent, holds_storms) in [(Extent::Most, true), (Extent::UpToHalf, true)] {
        let mut harness = RemediationHarness::new(5, 0, Mode::Enforce);
        harness.holds_storms = holds_storms;
        harness.add_steward();
        let mut outage = Outage::of(harness, extent);
        assert_eq!((outage.gone_at(30_000), outage.lists()), (0, 0));
    }
}

#[test]
fn lists_end_when_kubernetes_has_lost_the_group() {
    let mut outage = Outage::two_of_five();
    outage.run_until(ms(45_000));
    for node in ["n0", "n1"] {
        outage.harness.lose_node(node);
    }
    outage.run_until(ms(46_000));
    let lists = outage.lists();
    assert_eq!((outage.gone_at(90_000), outage.lists()), (2, lists));
}

#[test]
fn no_pod_is_deleted_beyond_a_third_until_fewer_are_silent() {
    let mut outage = Outage::two_of_five();
    outage.run_until(ms(11_100));
    for node in ["n0", "n1"] {
        outage.harness.verdict(node, Verdict::Dead, None);
    }
    outage.run_until(ms(11_200));
    assert_eq!(
        outage.harness.count("mark"),
        6,
        "the silence needs no confirmation"
    );
    outage.run_until(ms(60_000));
    assert_eq!(outage.harness.count("delete"), 0);
    outage.extent = Extent::UpToAThird;
    outage.run_until(ms(70_000));
    assert_eq!(outage.harness.count("delete"), 4);
}

#[test]
fn failing_confirmation_is_given_up_once_fewer_are_silent() {
    let mut outage = Outage::two_of_five();
    outage.run_until(ms(11_100));
    for node in ["n0", "n1"] {
        outage.harness.verdict(node, Verdict::Dead, None);
    }
    outage.run_until(ms(20_000));
    outage.harness.silent.clear();
    outage.extent = Extent::UpToAThird;
    outage.run_until(ms(120_000));
    let is_left = |call: &Call| {
        matches!(
            call,
            Call::Event {
                reason: "PodsLeft",
                ..
            }
        )
    };
    let left = outage.harness.writes.iter().filter(|(.., call)| is_left(call));
    assert_eq!((left.count(), outage.harness.count("delete")), (2, 0));
}

#[test]
fn deletes_of_a_small_group_wait_for_the_silence_of_its_kubelets() {
    for (living, deleted) in [(&[][..], [0, 2, 4]), (&["n0", "n1"], [0, 0, 0])] {
        let mut outage = Outage::two_of_nine(living);
        assert_eq!(
            [11_500, 12_500, 60_000].map(|time| outage.deleted_at(time)),
            deleted
        );
    }
}

#[test]
fn living_kubelet_keeps_its_pods_although_the_other_one_is_down() {
    for is_lost in [false, true] {
        let mut outage = Outage::two_of_nine(&["n0"]);
        if is_lost {
            outage.harness.lose_node("n1");
        }
        assert_eq!(outage.deleted_at(40_000), 2);
    }
}

#[test]
fn kubelet_that_returns_before_its_turn_keeps_its_pods() {
    let mut outage = Outage::two_of_nine(&[]);
    assert_eq!(outage.deleted_at(13_000), 2);
    outage.renewing.extend(["n0", "n1"].map(String::from));
    ["n0", "n1"].into_iter().for_each(|node| outage.renew(node));
    assert_eq!(outage.deleted_at(40_000), 2);
}

#[test]
fn node_that_is_left_alone_gets_time_to_say_that_it_lives() {
    let mut outage = Outage::two_of_nine(&["n0", "n1"]);
    outage.run_until(ms(20_000));
    outage.harness.verdict("n1", Verdict::Alive, None);
    outage.members.clear();
    assert_eq!([22_900, 30_000].map(|time| outage.deleted_at(time)), [0, 2]);
}

#[test]
fn lists_end_when_no_delete_waits() {
    let mut outage = Outage::of(RemediationHarness::new(9, 3, Mode::Enforce), Extent::UpToAThird);
    outage.renewing.push("n1".to_owned());
    outage.harness.kill_together(&["n0"]);
    assert_eq!(outage.deleted_at(40_000), 2);
    let lists = outage.lists();
    outage.run_until(ms(90_000));
    assert_eq!(outage.lists(), lists);
}

#[test]
fn earlier_verdict_hands_no_pod_over_beyond_a_third_until_the_kubelets_are_silent() {
    let mut harness = RemediationHarness::new(5, 1, Mode::Enforce);
    harness.set_deployment();
    let mut outage = Outage::of(harness, Extent::UpToHalf);
    outage.run_until(ms(100));
    outage.harness.kill_together(&["n0"]);
    let handovers = [10_000, 12_000].map(|time| {
        outage.run_until(ms(time));
        outage.harness.count("hand over")
    });
    assert_eq!(handovers, [0, 2]);
}

#[test]
fn place_during_a_storm_is_no_turn_for_the_forced_move() {
    let mut outage = Outage::two_of_five();
    outage.run_until(ms(11_100));
    for node in ["n0", "n1"] {
        outage.harness.verdict(node, Verdict::Dead, None);
    }
    outage.run_until(ms(40_000));
    let entries = outage.harness.entries();
    assert_eq!(
        Vec::from_iter(entries.iter().map(|entry| entry.awaits_turn)),
        [true, true]
    );
}

#[test]
fn agents_redraw_during_the_wait_until_a_kubelet_renews() {
    for (extent, holds_storms, expected) in [
        (Extent::UpToHalf, false, [&[2][..], &[2, 0]]),
        (Extent::UpToHalf, true, [&[], &[]]),
        (Extent::Most, false, [&[2], &[2, 0]]),
    ] {
        let mut harness = RemediationHarness::new(5, 0, Mode::Enforce);
        harness.holds_storms = holds_storms;
        harness.add_steward();
        harness.address_endpoints();
        harness.judge(&JudgeEvent::Suspected {
            subject: id("n0"),
            boot: BOOT,
            incident: INCIDENT,
            at: harness.now,
        });
        let mut outage = Outage::of(harness, extent);
        outage.run_until(ms(5_000));
        let before = outage.harness.redraws();
        outage.renew("n1");
        outage.run_until(ms(5_600));
        assert_eq!([before, outage.harness.redraws()], expected);
    }
}
