//! Each verdict, and the changes from one to another.

use detector_common::packet::health;

use super::{JudgeHarness, OTHERS, boot, member, ms};
use crate::identity::IncidentId;
use crate::judge::{JudgeEvent, JudgeRequest};
use crate::message::{Heartbeat, Message};
use crate::profile::Profile;
use crate::verdict::Verdict;

#[test]
fn member_heard_by_a_quorum_is_alive() {
    let harness = JudgeHarness::new(9);
    for number in 0..9 {
        assert_eq!(harness.verdicts(number), [Verdict::Unknown, Verdict::Alive]);
    }
}

#[test]
fn member_heard_by_less_than_a_quorum_is_unknown() {
    let mut harness = JudgeHarness::opened(9, Profile::LAN);
    harness.seen.remove(&0);
    let again = Heartbeat {
        boot: boot(500),
        ..JudgeHarness::heartbeat(0)
    };
    harness.awake.remove(&0);
    harness.send(0, Message::Heartbeat(again));
    assert_eq!(harness.verdict(0), Verdict::Unknown);
    for observer in [1, 2, 3, 4] {
        let mut heard_subjects = harness.heard_subjects(observer);
        heard_subjects[0].subject = member(0);
        heard_subjects[0].boot = boot(500);
        harness.send(observer, Message::HeardSubjects(heard_subjects));
    }
    assert_eq!(harness.verdict(0), Verdict::Unknown, "four of eight");
    let mut heard_subjects = harness.heard_subjects(5);
    heard_subjects[0].subject = member(0);
    heard_subjects[0].boot = boot(500);
    harness.send(5, Message::HeardSubjects(heard_subjects));
    assert_eq!(harness.verdict(0), Verdict::Alive);
}

#[test]
fn crashed_host_is_dead_after_one_window() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    let sent = harness.sent_verdicts(0);
    let (at, verdict) = *sent.last().unwrap();
    assert_eq!(verdict, Verdict::Dead);
    assert!(
        (2_185..=2_210).contains(&at),
        "last echo at 2050, verdict at {at}"
    );
    let evidence = harness.evidence(0, Verdict::Dead);
    assert_eq!((evidence.observers, evidence.quorum, evidence.silent), (8, 5, 8));
    assert!(evidence.span_us >= 120_000, "{evidence:?}");
    assert!(evidence.weight >= 35.0 && evidence.losses >= 24);
    assert_eq!(evidence.last_echo_us, Some((at - 2_050) * 1_000));
    assert_eq!(evidence.first_loss_us, Some((at - 2_062) * 1_000));
}

#[test]
fn suspicion_is_reported_once_and_before_the_verdict() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_600);
    let warnings: Vec<_> = harness
        .events
        .iter()
        .filter_map(|(at, event)| match event {
            JudgeEvent::Suspected {
                subject, incident, ..
            } => Some((*at, *subject, *incident)),
            _ => None,
        })
        .collect();
    let [(at, subject, incident)] = warnings[..] else {
        panic!("{warnings:?}");
    };
    assert_eq!((subject, incident), (member(0), IncidentId(77)));
    let verdict = harness.sent_verdicts(0).last().unwrap().0;
    assert!(at + 50 <= verdict, "{at} {verdict}");
}

#[test]
fn heartbeat_of_the_subject_ends_dead() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    assert_eq!(harness.verdict(0), Verdict::Dead);
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    assert_ne!(harness.verdict(0), Verdict::Dead);
}

#[test]
fn only_an_echo_to_an_observer_ends_dead() {
    let mut harness = JudgeHarness::new(20);
    harness.crash(0, 2_400);
    assert_eq!(harness.verdict(0), Verdict::Dead);
    let observers = harness.observers(0);
    let other = (1..20).find(|number| !observers.contains(number)).unwrap();
    let echo = harness.report(0, 2_395, 1, 0);
    harness.send(other, Message::Report(echo.clone()));
    assert_eq!(
        harness.verdict(0),
        Verdict::Dead,
        "one member could veto each death"
    );
    harness.send(observers[0], Message::Report(echo));
    assert_ne!(harness.verdict(0), Verdict::Dead);
}

#[test]
fn dead_remains_when_observers_stop_their_reports() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    harness.run_to(60_000);
    assert_eq!(
        harness.verdicts(0),
        [Verdict::Unknown, Verdict::Alive, Verdict::Dead]
    );
}

#[test]
fn old_echo_that_is_reported_late_does_not_end_dead() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    let mut late = harness.report(0, 2_052, 2_060, 2_390);
    late.losses.truncate(30);
    harness.send(1, Message::Report(late));
    assert_eq!(harness.verdict(0), Verdict::Dead);
}

#[test]
fn a_new_boot_ends_the_incident() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    harness.run_to(5_000);
    let again = Heartbeat {
        boot: boot(500),
        ..JudgeHarness::heartbeat(0)
    };
    harness.send(0, Message::Heartbeat(again));
    let changed = harness.events.iter().rev().find_map(|(_, event)| match event {
        JudgeEvent::Changed {
            boot,
            incident,
            verdict,
            ..
        } => Some((*boot, *incident, *verdict)),
        _ => None,
    });
    assert_eq!(changed, Some((boot(500), None, Verdict::Unknown)));
    assert!(!harness.judge.is_suspected(member(0)));
    // Late reports about the old boot say nothing about the new one.
    let old = harness.report(0, 2_050, 2_060, 4_990);
    for observer in OTHERS {
        harness.send(observer, Message::Report(old.clone()));
    }
    assert_eq!(harness.verdict(0), Verdict::Unknown);
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    assert_eq!(
        harness.sent_verdicts(0).len(),
        4,
        "a heartbeat of the old boot changes nothing either: {:?}",
        harness.sent_verdicts(0)
    );
}

#[test]
fn quorum_of_observers_makes_a_boot_known_before_a_heartbeat() {
    let mut harness = JudgeHarness::new(9);
    harness.awake.remove(&0);
    harness.seen.remove(&0);
    for observer in [1, 2, 3, 4, 5] {
        let mut report = harness.report(0, harness.now - 5, 1, 0);
        report.boot = boot(499);
        harness.send(observer, Message::Report(report));
    }
    assert_eq!(harness.status(0).boot, boot(0), "its own heartbeat is recent");
    harness.run_to(5_000);
    for observer in [1, 2, 3, 4, 5] {
        let mut report = harness.report(0, harness.now - 5, 1, 0);
        report.boot = boot(500);
        harness.send(observer, Message::Report(report));
        let current = harness.status(0).boot;
        assert_eq!(current == boot(500), observer == 5);
    }
}

#[test]
fn member_that_two_of_eight_do_not_hear_is_partial() {
    let mut harness = JudgeHarness::new(9);
    harness.silence(0, &[1, 2], 2_250);
    assert_eq!(harness.verdict(0), Verdict::Alive, "`Partial` needs two windows");
    harness.silence(0, &[1, 2], 2_600);
    assert_eq!(harness.verdict(0), Verdict::Partial);
    let heard_by = harness.events.iter().find_map(|(_, event)| match event {
        JudgeEvent::Changed { heard_by, .. } => *heard_by,
        _ => None,
    });
    assert!(
        (3..9).any(|observer| heard_by == Some(member(observer))),
        "{heard_by:?}"
    );
    harness.run_to(12_000);
    assert_eq!(
        harness.verdicts(0)[1..],
        [Verdict::Alive, Verdict::Partial, Verdict::Alive]
    );
}

/// Member 0 is dead for `silence` ms, and is then heard. The observers in `late` go on to report its silence for `lag` ms.
fn verdicts_after_a_return(silence: u64, late: &[usize], lag: u64) -> Vec<Verdict> {
    let mut harness = JudgeHarness::new(9);
    let (echo, back) = (harness.now, harness.now + silence);
    harness.crash(0, back);
    let before = harness.verdicts(0).len();
    harness.awake.insert(0);
    harness.seen.insert(0);
    while harness.now < back + lag + 400 {
        for observer in OTHERS {
            let report = if late.contains(&observer) && harness.now < back + lag {
                harness.report(0, echo, harness.now - 900, harness.now - 6)
            } else {
                harness.report(0, harness.now - 2, 1, 0)
            };
            harness.send(observer, Message::Report(report));
        }
        harness.run_to(harness.now + 10);
    }
    harness.verdicts(0).split_off(before)
}

#[test]
fn returned_member_is_partial_only_if_some_observers_still_do_not_hear_it() {
    for (silence, short, long) in [(1_000, 160, 600), (4_000, 1_200, 1_800)] {
        assert_eq!(verdicts_after_a_return(silence, &[1, 2], short), [Verdict::Alive]);
        assert_eq!(
            verdicts_after_a_return(silence, &[1, 2], long),
            [Verdict::Alive, Verdict::Partial]
        );
    }
}

#[test]
fn returned_member_has_healthy_rounds_and_a_longest_silence() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 3_050);
    harness.awake.insert(0);
    harness.seen.insert(0);
    for observer in OTHERS {
        let echo = harness.report(0, harness.now - 2, 1, 0);
        harness.send(observer, Message::Report(echo));
    }
    assert_ne!(harness.verdict(0), Verdict::Dead);
    harness.run_to(20_000);
    let reports = harness.healthy_rounds(0);
    let (first, rounds) = reports[0];
    assert!((11_000..=13_500).contains(&first) && rounds >= 50, "{reports:?}");
    assert!(reports.len() >= 6, "reported each second: {reports:?}");
    let longest = harness.events.iter().rev().find_map(|(_, event)| match event {
        JudgeEvent::Changed {
            subject,
            longest_silence,
            ..
        } if *subject == member(0) => Some(*longest_silence),
        _ => None,
    });
    assert_eq!(longest, Some(ms(998)), "2050 to 3048");
}

/// A Node dies, and is then heard under a new boot. All eight observers hear it, except for the first
/// `without_echo(now)`. Returns when its healthy rounds are first reported.
fn healthy_at(without_echo: impl Fn(u64) -> usize) -> Option<u64> {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 3_050);
    harness.request(JudgeRequest::InRemediation(vec![member(0)]));
    let mut heartbeat = JudgeHarness::heartbeat(0);
    heartbeat.boot = boot(500);
    while harness.now < 30_000 {
        harness.run_to(harness.now + 500);
        harness.send(0, Message::Heartbeat(heartbeat));
        for observer in &OTHERS[without_echo(harness.now)..] {
            let mut echo = harness.report(0, harness.now - 2, 1, 0);
            echo.boot = boot(500);
            harness.send(*observer, Message::Report(echo));
        }
    }
    let reports = harness.healthy_rounds(0).into_iter();
    reports.map(|(at, _)| at).find(|at| *at > 3_050)
}

#[test]
fn recovery_needs_only_a_quorum_of_observers() {
    let at = healthy_at(|_| 3).unwrap();
    assert!(
        (11_000..14_000).contains(&at),
        "after 8 s of healthy rounds: {at}"
    );
    assert_eq!(healthy_at(|_| 4), None);
}

#[test]
fn healthy_rounds_restart_when_too_few_observers_hear_it() {
    let at = healthy_at(|now| if (8_000..13_000).contains(&now) { 4 } else { 3 }).unwrap();
    assert!(at >= 20_000, "8 s after the interruption: {at}");
}

/// Both Nodes have our taint. Neither waits until the other has lost its taint, nor for a Node that does not
/// come back.
#[test]
fn nodes_that_recover_together_do_not_wait_for_each_other() {
    let has_recovered = |harness: &JudgeHarness, of| {
        let reports = harness.healthy_rounds(of).into_iter();
        reports.filter(|(at, _)| *at > 10_000).count() > 5
    };
    for (one_is_dead, expected) in [(false, [true, true]), (true, [true, false])] {
        let mut harness = JudgeHarness::new(3);
        if one_is_dead {
            harness.crash(1, 3_050);
        }
        harness.request(JudgeRequest::InRemediation(vec![member(0), member(1)]));
        harness.run_to(20_000);
        assert_eq!([0, 1].map(|of| has_recovered(&harness, of)), expected);
    }
}

#[test]
fn host_that_refuses_partly_is_alive() {
    let mut harness = JudgeHarness::new(9);
    let mut heartbeat = JudgeHarness::heartbeat(0);
    heartbeat.health = health::REFUSES_PARTLY;
    harness.send(0, Message::Heartbeat(heartbeat));
    assert_eq!([0, 1].map(|of| harness.status(of).refuses_partly), [true, false]);
    assert_eq!(harness.verdict(0), Verdict::Alive);
}

#[test]
fn longest_silence_includes_a_restart_when_the_socket_echoes() {
    let mut harness = JudgeHarness::new(9);
    harness.health = health::USER_ECHO;
    harness.run_to(3_000);
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    harness.crash(0, 3_800);
    let longest = |harness: &JudgeHarness| {
        harness.events.iter().rev().find_map(|(_, event)| match event {
            JudgeEvent::Changed {
                verdict: Verdict::Dead,
                longest_silence,
                ..
            } => Some(*longest_silence),
            _ => None,
        })
    };
    assert_eq!(longest(&harness), Some(ms(2_000)));
}

#[test]
fn healthy_members_are_reported_once() {
    let mut harness = JudgeHarness::new(9);
    harness.run_to(30_000);
    for number in 0..9 {
        assert_eq!(harness.healthy_rounds(number).len(), 1);
    }
}

#[test]
fn newer_agent_is_believed_whatever_boot_it_names() {
    let mut harness = JudgeHarness::new(9);
    harness.awake.remove(&0);
    harness.seen.remove(&0);
    harness.run_to(6_000);
    // Nobody has heard the agent recently, and its observers name another boot.
    for observer in OTHERS {
        let mut report = harness.report(0, harness.now - 5, 1, 0);
        report.boot = boot(500);
        harness.send(observer, Message::Report(report));
    }
    let present = |harness: &JudgeHarness| harness.status(0).boot;
    assert_eq!(present(&harness), boot(500));
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    assert_eq!(
        present(&harness),
        boot(500),
        "the agent of the old boot is not believed"
    );
    let now = harness.instant(harness.now);
    let heartbeat = Message::Heartbeat(JudgeHarness::heartbeat(0));
    harness
        .judge
        .handle_message(member(0), 6, JudgeHarness::clock(0, harness.now), &heartbeat, now);
    assert_eq!(present(&harness), boot(0), "a newer agent is believed");
}

#[test]
fn second_silence_is_reported_as_a_new_suspicion() {
    let mut harness = JudgeHarness::new(9);
    harness.silence(0, &OTHERS, 2_150);
    for observer in OTHERS {
        let echo = harness.report(0, harness.now - 2, 1, 0);
        harness.send(observer, Message::Report(echo));
    }
    harness.silence(0, &OTHERS, 2_250);
    let warning = |event: &JudgeEvent| matches!(event, JudgeEvent::Suspected { .. });
    let warnings = harness.events.iter().filter(|(_, event)| warning(event));
    assert_eq!(warnings.count(), 2);
    assert!(!harness.died(0));
}
