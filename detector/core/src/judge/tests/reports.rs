//! Which reports count as silence, and which do not.

use super::{JudgeHarness, OTHERS, boot, member, ms};
use crate::clock_offset::ClockOffset;
use crate::judge::JudgeRequest;
use crate::message::{Ability, Message, Report};
use crate::verdict::Verdict;

const FIVE: [usize; 5] = [1, 2, 3, 4, 5];
const LATE: u64 = 3_000;

/// A cluster of nine, in which five observers report silence for longer than any window. The other members
/// are asleep, so the verdict does not wait for them.
fn with_five_silent(change: impl Fn(usize, Report) -> Option<Report>) -> JudgeHarness {
    let mut harness = with_five_awake();
    harness.silence_but(0, &FIVE, harness.now + 500, change);
    harness
}

fn with_five_awake() -> JudgeHarness {
    let mut harness = JudgeHarness::new(9);
    harness.awake.retain(|number| FIVE.contains(number));
    harness.seen.remove(&0);
    harness.run_to(LATE + 1_500);
    harness
}

#[test]
fn dead_needs_only_five_of_eight_observers() {
    assert!(with_five_silent(|_, report| Some(report)).died(0));
}

#[test]
fn four_silent_observers_of_eight_cause_no_dead() {
    let harness = with_five_silent(|observer, report| (observer != 5).then_some(report));
    assert_eq!(harness.verdict(0), Verdict::Partial);
    assert!(!harness.died(0));
}

#[test]
fn an_observer_that_is_not_able_does_not_count() {
    for ability in [
        Ability::LateTick,
        Ability::LinkDown,
        Ability::NeverHeard,
        Ability::Starved,
        Ability::NotObserver,
    ] {
        let harness = with_five_silent(|observer, mut report| {
            if observer == 5 {
                report.ability = ability;
            }
            Some(report)
        });
        assert!(!harness.died(0), "{ability:?}");
        assert_eq!(harness.evidence(0, Verdict::Partial).unable, 1);
    }
}

fn observer_5_misses_most(observer: usize, mut report: Report) -> Report {
    if observer == 5 {
        report.ability = Ability::MostSilent;
    }
    report
}

#[test]
fn an_observer_that_misses_most_subjects_counts_only_if_most_members_are_heard() {
    for (members, is_dead) in [(9, true), (10, false)] {
        let mut harness = JudgeHarness::new(members);
        let five: Vec<usize> = harness.observers(0).into_iter().take(5).collect();
        harness.awake.retain(|number| five.contains(number));
        harness.seen.remove(&0);
        harness.run_to(LATE + 1_500);
        harness.silence_but(0, &five, harness.now + 500, |_, mut report| {
            report.ability = Ability::MostSilent;
            Some(report)
        });
        assert_eq!(harness.died(0), is_dead, "five of {members} are heard");
    }
}

#[test]
fn an_observer_that_misses_most_subjects_does_not_count_if_others_hear_one_of_them() {
    let mut harness = with_five_awake();
    let change = |observer, report| Some(observer_5_misses_most(observer, report));
    harness.silence_but(1, &[5], harness.now + 1_200, change);
    harness.silence_but(0, &FIVE, harness.now + 500, change);
    assert!(!harness.died(0));
    assert_eq!(harness.evidence(0, Verdict::Partial).unable, 1);
}

#[test]
fn an_observer_with_another_profile_does_not_count() {
    let harness = with_five_silent(|observer, mut report| {
        report.config ^= u64::from(observer == 5);
        Some(report)
    });
    assert!(!harness.died(0));
    assert!(harness.judge.counters().other_config > 0);
}

#[test]
fn silence_about_another_boot_does_not_count() {
    let harness = with_five_silent(|observer, mut report| {
        if observer == 5 {
            report.boot = boot(500);
        }
        Some(report)
    });
    assert!(!harness.died(0));
    assert!(harness.judge.counters().other_boot > 0);
}

#[test]
fn silence_of_an_observer_in_remediation_does_not_count() {
    let mut harness = with_five_awake();
    harness.request(JudgeRequest::InRemediation(vec![member(5)]));
    harness.silence(0, &FIVE, harness.now + 500);
    assert!(!harness.died(0));
}

#[test]
fn silence_of_a_suspected_observer_does_not_count() {
    let mut harness = with_five_awake();
    let echo = harness.now;
    while harness.now < echo + 480 {
        harness.run_to(harness.now + 10);
        for observer in [1, 2, 3, 4, 6] {
            if harness.now >= echo + 30 {
                let about_5 = harness.report(5, echo, echo + 12, harness.now - 6);
                harness.send(observer, Message::Report(about_5));
            }
        }
        for observer in FIVE {
            if harness.now >= echo + 30 {
                let about_0 = harness.report(0, echo, echo + 12, harness.now - 6);
                // A message of observer 5 would be a sign of life of its own. So it sent these reports a
                // moment before it fell silent.
                if observer == 5 {
                    let now = harness.instant(harness.now);
                    harness.forget_agent(5);
                    let sealed = JudgeHarness::clock(5, harness.now);
                    harness
                        .judge
                        .handle_message(member(5), 5, sealed, &Message::Report(about_0), now);
                    harness.drain();
                } else {
                    harness.send(observer, Message::Report(about_0));
                }
            }
        }
    }
    assert!(harness.judge.is_suspected(member(5)));
    assert!(!harness.died(0));
}

#[test]
fn silence_of_members_that_are_no_observers_does_not_count() {
    let mut harness = JudgeHarness::new(20);
    let observers = harness.observers(0);
    let strangers: Vec<usize> = (1..20).filter(|number| !observers.contains(number)).collect();
    harness.silence(0, &strangers, 2_600);
    assert!(!harness.died(0) && !harness.judge.is_suspected(member(0)));
}

#[test]
fn two_losses_of_an_observer_do_not_count() {
    let harness = with_five_silent(|observer, mut report| {
        if observer == 5 {
            let newest = report.losses.len().saturating_sub(2);
            report.losses.drain(..newest);
        }
        Some(report)
    });
    assert!(!harness.died(0));
}

#[test]
fn silence_in_a_report_expires() {
    let mut harness = with_five_awake();
    harness.silence(0, &FIVE[..4], harness.now + 200);
    harness.run_to(harness.now + 60);
    let fifth = harness.report(0, harness.now - 260, harness.now - 240, harness.now - 6);
    harness.send(5, Message::Report(fifth));
    assert!(!harness.died(0), "the first four reports are 60 ms old");
}

#[test]
fn age_of_a_report_starts_with_its_sealing() {
    let mut harness = with_five_awake();
    let began = harness.now;
    harness.silence(0, &FIVE[..4], began + 100);
    // All four later reports wait in a queue for 60 ms.
    harness.run_to(began + 160);
    let fifth = harness.report(0, began, began + 15, began + 154);
    harness.send(5, Message::Report(fifth));
    for observer in &FIVE[..4] {
        harness.now -= 60;
        let late = harness.report(0, began, began + 12, began + 94);
        harness.now += 60;
        harness.send_late(*observer, began + 100, Message::Report(late));
    }
    assert!(!harness.died(0), "they arrived now, but are old");
    let mut fresh = JudgeHarness::report(&harness, 0, began, began + 12, began + 154);
    fresh.sign = None;
    for observer in &FIVE[..4] {
        harness.send(*observer, Message::Report(fresh.clone()));
    }
    assert!(harness.died(0));
}

#[test]
fn delayed_reports_cause_no_suspicion() {
    let mut harness = with_five_awake();
    let began = harness.now;
    harness.silence(0, &FIVE, began + 30);
    harness.run_to(began + 160);
    for observer in FIVE {
        harness.now -= 60;
        let late = harness.report(0, began, began + 12, began + 94);
        harness.now += 60;
        harness.send_late(observer, began + 100, Message::Report(late));
    }
    assert!(!harness.judge.is_suspected(member(0)));
}

#[test]
fn observer_whose_messages_are_all_late_does_not_count() {
    let mut harness = with_five_awake();
    let began = harness.now;
    harness.silence(0, &FIVE[..4], began + 225);
    // The fastest message of observer 5 took 60 ms. By the smallest delay, its report is fresh. By the round
    // trip, it is not.
    let (asked, now) = (harness.instant(harness.now - 71), harness.instant(harness.now));
    let sealed = JudgeHarness::clock(5, harness.now - 70);
    let offset = harness.clock_offset(5);
    *offset = ClockOffset::default();
    offset.note_message(sealed, now);
    offset.note_answer(asked, sealed, now);
    harness.pongs = false;
    harness.now -= 60;
    let report = harness.report(0, began - 60, began - 50, harness.now - 6);
    harness.now += 60;
    harness.send_late(5, harness.now - 60, Message::Report(report));
    assert!(!harness.died(0));
}

#[test]
fn silence_without_a_round_trip_causes_no_dead() {
    let mut harness = JudgeHarness::new(9);
    harness.pongs = false;
    for number in 0..9 {
        *harness.clock_offset(number) = ClockOffset::default();
    }
    harness.run_to(2_060);
    harness.crash(0, 3_000);
    assert!(
        harness.judge.is_suspected(member(0)),
        "a suspicion needs no round trip"
    );
    assert!(!harness.died(0));
}

#[test]
fn one_observer_that_hears_the_subject_prevents_dead() {
    let mut harness = JudgeHarness::new(9);
    let began = harness.now;
    while harness.now < 3_000 {
        harness.silence_but(0, &OTHERS[..7], harness.now + 10, |_, _| None);
        for observer in &OTHERS[..7] {
            if harness.now >= began + 30 {
                let silent = harness.report(0, began, began + 12, harness.now - 6);
                harness.send(*observer, Message::Report(silent));
            }
        }
        let hears = harness.report(0, harness.now - 8, 1, 0);
        harness.send(8, Message::Report(hears));
    }
    assert!(!harness.died(0));
    assert_eq!(harness.verdict(0), Verdict::Partial);
}

#[test]
fn any_sign_of_life_prevents_dead() {
    let harness = with_five_silent(|_, mut report| {
        report.sign = Some(ms(30));
        Some(report)
    });
    assert!(!harness.died(0));
}

#[test]
fn sign_of_life_does_not_expire() {
    let mut harness = with_five_awake();
    let began = harness.now;
    // The first report of observer 5 contains an echo that is 100 ms newer than the last echoes of the
    // others.
    harness.silence(0, &FIVE[..4], began + 110);
    let hears = harness.report(0, began + 100, 1, 0);
    harness.send(5, Message::Report(hears));
    while harness.now < began + 225 {
        harness.run_to(harness.now + 5);
        for observer in &FIVE[..4] {
            let silent = harness.report(0, began, began + 12, harness.now - 6);
            harness.send(*observer, Message::Report(silent));
        }
        let silent = harness.report(0, began, began + 12, harness.now - 6);
        harness.send(5, Message::Report(silent));
    }
    assert!(
        !harness.died(0),
        "125 ms after that echo, 215 ms after the others' echoes"
    );
    // The span of one observer's losses needs no clock offset, so exactly one window is enough.
    harness.run_to(began + 228);
    let silent = harness.report(0, began, began + 12, began + 222);
    for observer in FIVE {
        harness.send(observer, Message::Report(silent.clone()));
    }
    assert_eq!(harness.evidence(0, Verdict::Dead).span_us, 120_000);
}

#[test]
fn late_first_message_does_not_make_losses_newer() {
    // Observer 5 hears the subject. Its reports of an older silence waited for a second, and so did its first
    // message.
    let mut harness = with_five_awake();
    let began = harness.now;
    *harness.clock_offset(5) = ClockOffset::default();
    harness.pongs = false;
    while harness.now < began + 400 {
        harness.run_to(harness.now + 10);
        for observer in &FIVE[..4] {
            if harness.now >= began + 30 {
                let silent = harness.report(0, began, began + 12, harness.now - 6);
                harness.send(*observer, Message::Report(silent));
            }
        }
        if harness.now >= began + 30 {
            let mut old = harness.report(0, began, began + 12, harness.now - 6);
            old.echo = None;
            harness.send_late(5, harness.now - 1_000, Message::Report(old));
        }
    }
    assert!(!harness.died(0));
}

#[test]
fn steward_drops_clock_offsets_after_its_own_pause() {
    let mut harness = with_five_awake();
    let began = harness.now;
    harness.silence(0, &FIVE, began + 100);
    harness.pongs = false;
    // A hypervisor pauses the steward for a second. Meanwhile the subject is heard again, but the first
    // messages after the pause do not say so. They were sealed up to a second later than the steward's clock
    // allows.
    for observer in FIVE {
        let now = harness.instant(harness.now);
        let mut report = harness.report(0, began, began + 12, began + 94);
        report.losses.iter_mut().for_each(|age| *age += ms(30));
        let sealed = JudgeHarness::clock(observer, harness.now + 30);
        harness
            .judge
            .handle_message(member(observer), 5, sealed, &Message::Report(report), now);
        harness.drain();
    }
    for observer in FIVE {
        let time = JudgeHarness::clock(observer, harness.now);
        let now = harness.instant(harness.now);
        assert_eq!(
            harness.clock_offset(observer).earliest(time, now),
            None,
            "the offset is dropped"
        );
    }
    assert!(!harness.died(0));
}

#[test]
fn messages_from_or_about_strangers_are_counted_and_dropped() {
    let mut harness = JudgeHarness::new(9);
    let report = harness.report(700, 2_000, 2_010, 2_040);
    harness.send(1, Message::Report(report.clone()));
    harness.send(800, Message::Report(report));
    harness.send(1, Message::Ping(1));
    let counters = harness.judge.counters();
    assert_eq!(
        (
            counters.unknown_subjects,
            counters.strangers,
            counters.misdirected
        ),
        (1, 1, 1)
    );
    assert_eq!(harness.known_members(), 9);
}

#[test]
fn absurd_values_in_a_report_cause_no_dead() {
    let harness = with_five_silent(|observer, mut report| {
        if observer == 5 {
            report.loss = f64::NAN;
            report.echo = Some(std::time::Duration::MAX);
            report.losses = vec![std::time::Duration::MAX; 1_000];
        }
        Some(report)
    });
    assert!(!harness.died(0));
}

#[test]
fn smaller_roster_removes_members_that_left() {
    let mut harness = JudgeHarness::new(20);
    harness.set_members(5, 0);
    assert_eq!(harness.known_members(), 5);
    assert_eq!(
        harness
            .judge
            .status_after(None, harness.instant(harness.now))
            .count(),
        5
    );
    harness.awake.retain(|number| *number < 5);
    harness.seen.retain(|number| *number < 5);
    harness.run_to(4_100);
    harness.crash(0, 4_500);
    assert!(harness.died(0), "the remaining four observers are enough");
}
