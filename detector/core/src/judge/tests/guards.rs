//! The reasons to hold a verdict.

use super::{JudgeHarness, boot, member};
use crate::judge::{Extent, JudgeEvent, JudgeRequest};
use crate::message::{Message, Report};
use crate::profile::quorum;
use crate::verdict::{Hold, Verdict};

fn holds(harness: &JudgeHarness) -> Vec<(Option<crate::identity::MemberId>, Option<Hold>)> {
    let held = |(_, event): &(u64, JudgeEvent)| match event {
        JudgeEvent::Held { subject, hold, .. } => Some((*subject, *hold)),
        _ => None,
    };
    harness.events.iter().filter_map(held).collect()
}

/// These members lose their power at once.
fn cut_power(harness: &mut JudgeHarness, dead: &[usize]) {
    for number in dead {
        harness.awake.remove(number);
        harness.seen.remove(number);
    }
}

/// Until `until`, all others report the losses of these groups. Each group has its own last echo.
fn report_until(harness: &mut JudgeHarness, dead: &[(&[usize], u64)], until: u64) {
    while harness.now < until {
        harness.run_to(harness.now + 10);
        for (group, echo) in dead {
            report_all(harness, group, *echo);
        }
    }
}

fn crash_all(harness: &mut JudgeHarness, dead: &[usize], until: u64) {
    let echo = harness.now;
    cut_power(harness, dead);
    report_until(harness, &[(dead, echo)], until);
}

fn report_all(harness: &mut JudgeHarness, dead: &[usize], echo: u64) {
    if harness.now < echo + 30 {
        return;
    }
    for subject in dead {
        for observer in harness.observers(*subject) {
            if harness.awake.contains(&observer) {
                let silent = harness.report(*subject, echo, echo + 12, harness.now - 6);
                harness.send(observer, Message::Report(silent));
            }
        }
    }
}

#[test]
fn three_of_nine_members_can_be_dead_at_once() {
    let mut harness = JudgeHarness::new(9);
    crash_all(&mut harness, &[0, 1, 2], 2_500);
    assert!(
        (0..3).all(|number| harness.died(number)),
        "each has six observers left"
    );
    assert_eq!(holds(&harness), []);
}

#[test]
fn silence_of_more_than_a_third_is_a_storm() {
    let mut harness = JudgeHarness::new(16);
    let dead: Vec<usize> = (0..6).collect();
    crash_all(&mut harness, &dead, 2_600);
    assert!(dead.iter().all(|number| !harness.died(*number)));
    assert_eq!(holds(&harness), [(None, Some(Hold::Storm))]);
    // Five members are heard again, and the hold ends.
    let echo = 2_050;
    for subject in 1..6 {
        harness.awake.insert(subject);
        harness.seen.insert(subject);
        harness.send(subject, Message::Heartbeat(JudgeHarness::heartbeat(subject)));
    }
    let until = harness.now + 200;
    report_until(&mut harness, &[(&[0], echo)], until);
    assert!(harness.died(0));
    assert_eq!(holds(&harness), [(None, Some(Hold::Storm)), (None, None)]);
}

#[test]
fn storm_revokes_an_earlier_dead() {
    let mut harness = JudgeHarness::new(16);
    let echo = harness.now;
    crash_all(&mut harness, &[0], 2_300);
    assert_eq!(harness.verdict(0), Verdict::Dead);
    let second = harness.now;
    let more: Vec<usize> = (1..6).collect();
    cut_power(&mut harness, &more);
    report_until(&mut harness, &[(&more, second), (&[0], echo)], second + 300);
    assert_eq!(harness.verdict(0), Verdict::Partial);
    assert!(more.iter().all(|number| !harness.died(*number)));
}

/// The members of `group` that were ever `Dead`.
fn ever_dead(harness: &JudgeHarness, group: &[usize]) -> Vec<usize> {
    group
        .iter()
        .copied()
        .filter(|number| harness.died(*number))
        .collect()
}

/// The members of `group` that still have a quorum of observers.
fn observed(harness: &JudgeHarness, group: &[usize]) -> Vec<usize> {
    let has_quorum = |number: &usize| {
        let all = harness.observers(*number);
        all.iter()
            .filter(|observer| harness.awake.contains(observer))
            .count()
            >= quorum(all.len())
    };
    group.iter().copied().filter(has_quorum).collect()
}

/// Seven of thirty members die, and six more after `pause` ms. Returns those of the six that were ever `Dead`, and those
/// that have enough observers left for it.
fn seven_then_six(in_remediation: bool, pause: u64) -> (Vec<usize>, Vec<usize>) {
    let mut harness = JudgeHarness::new(30);
    let seven: Vec<usize> = (0..7).collect();
    let (echo, until) = (harness.now, harness.now + pause);
    crash_all(&mut harness, &seven, until);
    assert_eq!(ever_dead(&harness, &seven), observed(&harness, &seven));
    assert!(ever_dead(&harness, &seven).len() >= 5);
    if in_remediation {
        harness.request(JudgeRequest::InRemediation(
            seven.iter().copied().map(member).collect(),
        ));
        assert_eq!(harness.counted_members(), (23, 0));
    }
    let six: Vec<usize> = (7..13).collect();
    let more = harness.now;
    cut_power(&mut harness, &six);
    report_until(&mut harness, &[(&seven, echo), (&six, more)], more + 300);
    assert!(observed(&harness, &six).len() >= 3);
    (ever_dead(&harness, &six), observed(&harness, &six))
}

#[test]
fn storm_includes_members_that_fell_silent_earlier() {
    for in_remediation in [false, true] {
        let (dead, _) = seven_then_six(in_remediation, 600);
        assert!(dead.is_empty(), "thirteen of thirty are a storm: {dead:?}");
    }
}

/// So many of six members are silent for 1 s. Their kubelets have been silent since `since`, in ms after the last echo.
fn with_silent_kubelets(count: usize, since: i64) -> (JudgeHarness, Vec<usize>, u64) {
    let mut harness = JudgeHarness::new(6);
    let (group, echo) = (Vec::from_iter(0..count), harness.now);
    crash_all(&mut harness, &group, echo + 1_000);
    assert_eq!(ever_dead(&harness, &group), [0; 0]);
    let since = harness.instant(echo.saturating_add_signed(since));
    harness.request(JudgeRequest::Gone(
        group.iter().map(|number| (member(*number), since)).collect(),
    ));
    (harness, group, echo)
}

#[test]
fn silent_kubelets_end_the_hold_only_after_the_last_sign_of_life() {
    for (count, since, dead, extent) in [
        (3, 200, 3, Extent::UpToHalf),
        (3, -200, 0, Extent::UpToHalf),
        (4, 200, 4, Extent::Most),
        (4, -200, 0, Extent::Most),
    ] {
        let (harness, group, _) = with_silent_kubelets(count, since);
        assert_eq!(
            ever_dead(&harness, &group).len(),
            dead,
            "{count} since {since} ms"
        );
        let last = harness.events.iter().rev().find_map(|(_, event)| match event {
            JudgeEvent::Outage { members, extent, .. } => Some((members.len(), *extent)),
            _ => None,
        });
        assert_eq!(last, Some((count, extent)));
    }
}

#[test]
fn verdict_by_silent_kubelets_gets_no_confirmation_and_ends_with_a_renewal() {
    let (mut harness, group, echo) = with_silent_kubelets(3, 200);
    harness.request(JudgeRequest::InRemediation(
        group.iter().copied().map(member).collect(),
    ));
    report_until(&mut harness, &[(&group, echo)], echo + 2_000);
    assert_eq!(harness.verdict(0), Verdict::Dead);
    let (subject, boot, nonce) = (member(0), boot(0), 7);
    harness.request(JudgeRequest::Confirm { subject, boot, nonce });
    harness.run_to(harness.now + 10);
    for observer in 3..6 {
        let answer = harness.report(0, echo, echo + 12, harness.now - 6);
        harness.send(observer, Message::Report(Report { nonce, ..answer }));
    }
    let result = harness.events.iter().find_map(|(_, event)| match event {
        JudgeEvent::ConfirmationResult { dead, evidence, .. } => Some((*dead, evidence.silent)),
        _ => None,
    });
    assert_eq!(result, Some((false, 3)));
    harness.request(JudgeRequest::Gone(Vec::new()));
    assert_eq!(harness.verdict(0), Verdict::Partial);
}

/// The pauses cover each phase of the judge's sweep.
#[test]
fn storm_includes_members_whose_remediation_just_began() {
    for pause in (200..=300).step_by(10) {
        let (dead, _) = seven_then_six(true, pause);
        assert!(dead.is_empty(), "after {pause} ms: {dead:?}");
    }
}

#[test]
fn steward_that_hears_less_than_half_declares_nobody_dead() {
    let mut harness = JudgeHarness::new(20);
    // The observers of member 0 are heard, but most other members are not.
    let observers = harness.observers(0);
    harness.awake.retain(|number| observers.contains(number));
    harness.run_to(4_500);
    harness.crash(0, 5_000);
    assert!(!harness.died(0));
    assert_eq!(holds(&harness), [(None, Some(Hold::Minority))]);
    assert_eq!(harness.verdict(0), Verdict::Partial);
}

#[test]
fn a_steward_listens_for_a_second_before_it_judges() {
    let mut harness = JudgeHarness::opened(9, crate::profile::Profile::LAN);
    harness.start_listening();
    let began = harness.now;
    harness.crash(0, began + 900);
    assert!(!harness.died(0));
    harness.silence(0, &harness.observers(0), began + 1_300);
    assert!(harness.died(0));
}

#[test]
fn two_members_cannot_declare_each_other_dead() {
    let mut harness = JudgeHarness::new(2);
    harness.crash(0, 3_000);
    assert!(!harness.died(0));
    assert_eq!(harness.verdict(0), Verdict::Partial);
    assert!(holds(&harness).contains(&(Some(member(0)), Some(Hold::TooFewObservers))));
    harness.run_to(60_000);
    assert_eq!(
        harness.verdict(0),
        Verdict::Partial,
        "`Partial` until it is heard"
    );
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    harness.run_to(60_100);
    assert_eq!(harness.verdict(0), Verdict::Alive);
    assert!(holds(&harness).contains(&(Some(member(0)), None)));
}

#[test]
fn two_of_three_members_can_declare_one_dead() {
    let mut harness = JudgeHarness::new(3);
    harness.crash(0, 2_400);
    assert!(harness.died(0));
}

#[test]
fn one_member_alone_is_unknown() {
    let mut harness = JudgeHarness::new(1);
    harness.run_to(10_000);
    assert_eq!(harness.verdict(0), Verdict::Unknown);
}

#[test]
fn late_tick_drops_all_earlier_silence() {
    let mut harness = JudgeHarness::new(9);
    let began = harness.now;
    harness.silence(0, &[1, 2, 3, 4, 5, 6, 7, 8], began + 130);
    assert!(!harness.died(0));
    // The steward paused for 25 ms. The reports from just before are still fresh by their age, and would be
    // enough.
    let due = harness.judge.poll_timeout().0 / super::MS - super::EPOCH / super::MS;
    harness.now += 10;
    let reports: Vec<_> = (1..9)
        .map(|_| harness.report(0, began, began + 12, harness.now - 6))
        .collect();
    let sealed = harness.now;
    harness.now = due + 25;
    for (observer, report) in (1..9).zip(reports) {
        harness.send_late(observer, sealed, Message::Report(report));
    }
    assert!(!harness.died(0));
    assert_eq!(holds(&harness), [(None, Some(Hold::LateTick))]);
    let until = harness.now + 100;
    report_until(&mut harness, &[(&[0], began)], until);
    assert!(harness.died(0), "fresh reports count");
    assert_eq!(holds(&harness), [(None, Some(Hold::LateTick)), (None, None)]);
    assert_eq!(harness.judge.counters().late_ticks, 1);
}

#[test]
fn storm_guard_counts_all_members_after_a_late_tick() {
    let mut harness = JudgeHarness::new(16);
    let echo = harness.now;
    let dead: Vec<usize> = (0..6).collect();
    crash_all(&mut harness, &dead, echo + 130);
    harness.now += 45;
    harness.judge.handle_timeout(harness.instant(harness.now));
    harness.drain();
    // All reports about one member arrive before any report about the others.
    for _ in 0..6 {
        harness.run_to(harness.now + 10);
        report_all(&mut harness, &[0], echo);
    }
    let until = harness.now + 10;
    crash_all(&mut harness, &dead, until);
    assert!(
        dead.iter().all(|number| !harness.died(*number)),
        "{:?}",
        holds(&harness)
    );
}

#[test]
fn annotation_alive_makes_a_dead_host_partial_for_a_while() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    assert!(harness.died(0));
    harness.request(JudgeRequest::AliveByApi {
        subject: member(0),
        announcement: super::inbound(boot(500)),
    });
    assert_eq!(harness.verdict(0), Verdict::Dead, "another boot");
    harness.request(JudgeRequest::AliveByApi {
        subject: member(0),
        announcement: super::inbound(boot(0)),
    });
    assert_eq!(harness.verdict(0), Verdict::Partial);
    let observers = harness.observers(0);
    let echo = 2_050;
    let still_silent = |harness: &mut JudgeHarness, until: u64| {
        while harness.now < until {
            harness.run_to(harness.now + 10);
            for observer in &observers {
                let from = echo.max(harness.now - 600);
                let silent = harness.report(0, echo, from + 12, harness.now - 6);
                harness.send(*observer, Message::Report(silent));
            }
        }
    };
    still_silent(&mut harness, 7_300);
    assert_eq!(harness.verdict(0), Verdict::Partial);
    still_silent(&mut harness, 7_500);
    assert_eq!(
        harness.verdict(0),
        Verdict::Dead,
        "the silence counts again after 5 s"
    );
}

/// The agent sent it in the silence. A `Partial` would stop the return of its pods.
#[test]
fn annotation_that_arrives_after_a_return_leaves_the_host_alive() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 3_050);
    harness.awake.insert(0);
    harness.seen.insert(0);
    for (at, verdict) in [(6_100, Verdict::Alive), (30_100, Verdict::Partial)] {
        harness.run_to(at);
        assert_eq!(harness.verdict(0), Verdict::Alive);
        harness.request(JudgeRequest::AliveByApi {
            subject: member(0),
            announcement: super::inbound(boot(0)),
        });
        assert_eq!(harness.verdict(0), verdict);
    }
}

#[test]
fn lost_members_hide_no_death_and_count_when_heard_again() {
    for is_back in [false, true] {
        let mut harness = JudgeHarness::new(5);
        cut_power(&mut harness, &[1, 2]);
        harness.run_to(5_000);
        let gone = vec![member(1), member(2)];
        harness.request(JudgeRequest::InRemediation(gone.clone()));
        harness.request(JudgeRequest::Lost(gone));
        for number in [1, 2].into_iter().filter(|_| is_back) {
            harness.send(number, Message::Heartbeat(JudgeHarness::heartbeat(number)));
        }
        cut_power(&mut harness, &[0]);
        let until = harness.now + 400;
        harness.silence(0, &[3, 4], until);
        assert_eq!(harness.died(0), !is_back);
    }
}
