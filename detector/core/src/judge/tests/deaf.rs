//! Hosts that are heard but answer nobody, and answers to TCP pings.

use detector_common::packet::health;

use super::{JudgeHarness, OTHERS, member, ms};
use crate::judge::JudgeRequest;
use crate::message::{Message, Report, TcpPingAnswer};
use crate::verdict::Verdict;

/// From now on until `until`, these observers get no echoes. Their last echoes came when the harness started.
/// All of them hear the host's own messages, except during `pause`.
fn unanswered(harness: &mut JudgeHarness, observers: &[usize], pause: std::ops::Range<u64>, until: u64) {
    unanswered_since(harness, 2_050, harness.now, observers, pause, until);
}

/// The last echo was for a probe sent at `echo`. All probes since `began` were lost, as the observers report
/// from now on.
fn unanswered_since(
    harness: &mut JudgeHarness,
    echo: u64,
    began: u64,
    observers: &[usize],
    pause: std::ops::Range<u64>,
    until: u64,
) {
    harness.seen.remove(&0);
    while harness.now < until {
        harness.run_to(harness.now + 10);
        let sign = if pause.contains(&harness.now) {
            harness.now - pause.start + 2
        } else {
            2
        };
        let late = harness.now > began + 20;
        for observer in observers.iter().filter(|_| late) {
            // Observers leave out losses in the middle, and keep the first and the last.
            let mut report = harness.report(0, echo, began + 12, harness.now - 6);
            let last = report.losses.split_off(report.losses.len() / 2);
            report.losses.truncate(20);
            report.losses.extend(last.iter().rev().take(20).rev());
            let report = Report {
                sign: Some(ms(sign)),
                ..report
            };
            harness.send(*observer, Message::Report(report));
        }
    }
}

#[test]
fn host_is_deaf_after_one_second_until_the_next_echo() {
    let mut harness = JudgeHarness::new(9);
    unanswered(&mut harness, &OTHERS, 0..0, 3_000);
    assert_eq!(harness.verdict(0), Verdict::Partial, "not yet");
    unanswered(&mut harness, &OTHERS, 0..0, 4_200);
    let (at, verdict) = *harness.sent_verdicts(0).last().unwrap();
    assert_eq!(verdict, Verdict::Deaf);
    assert!((3_050..3_200).contains(&at) || at > 4_000, "{at}");
    // Observers stop their reports, and the verdict stands.
    harness.run_to(30_000);
    assert_eq!(harness.verdict(0), Verdict::Deaf);
    let echo = harness.report(0, harness.now - 2, 1, 0);
    harness.send(1, Message::Report(echo));
    assert_ne!(harness.verdict(0), Verdict::Deaf);
    assert!(!harness.died(0));
}

#[test]
fn deaf_needs_a_quorum_and_one_second_without_a_break() {
    let mut harness = JudgeHarness::new(9);
    unanswered(&mut harness, &OTHERS[..4], 0..0, 5_000);
    assert_eq!(harness.verdict(0), Verdict::Partial, "four of eight");
    let mut harness = JudgeHarness::new(9);
    unanswered(&mut harness, &OTHERS, 2_600..2_900, 3_850);
    assert!(
        !harness.verdicts(0).contains(&Verdict::Deaf),
        "it was silent in between"
    );
}

#[test]
fn host_that_is_reached_in_another_way_is_not_deaf() {
    let mut harness = JudgeHarness::new(9);
    harness.seen.remove(&0);
    harness.request(JudgeRequest::AliveByApi {
        subject: member(0),
        announcement: super::inbound(super::boot(0)),
    });
    unanswered(&mut harness, &OTHERS, 0..0, 4_000);
    assert_eq!(
        harness.verdict(0),
        Verdict::Partial,
        "it has reached the API server"
    );

    let mut harness = JudgeHarness::new(9);
    unanswered(&mut harness, &OTHERS, 0..0, 2_500);
    let answer = TcpPingAnswer {
        subject: member(0),
        age: ms(1),
    };
    harness.send(3, Message::TcpPingAnswer(answer));
    // The host gets no further TCP ping for a minute, and may be silent for a moment.
    harness.run_to(2_900);
    unanswered(&mut harness, &OTHERS, 0..0, 5_000);
    assert!(
        !harness.verdicts(0).contains(&Verdict::Deaf),
        "its kubelet answers"
    );
}

#[test]
fn host_with_an_echo_to_one_observer_is_not_deaf() {
    let mut harness = JudgeHarness::new(9);
    // Observer 8 is behind the same switch. It loses nothing, and says so once a second. The last reports of
    // the others are still on their way.
    let echo = harness.report(0, harness.now - 2, 1, 0);
    harness.send(8, Message::Report(echo));
    unanswered(&mut harness, &OTHERS[..7], 0..0, 3_900);
    assert!(!harness.verdicts(0).contains(&Verdict::Deaf));
}

#[test]
fn paused_steward_does_not_take_a_host_for_deaf() {
    // A hypervisor paused the steward's host, and the agent there. Because of this, all others lost their
    // probes for five seconds. The host's window is longer than the time between two heartbeats, so it seems
    // to be heard all the time.
    let mut harness = JudgeHarness::new(9);
    harness.health = health::MAY_STALL;
    harness.run_to(10_050);
    harness.held = 5_000;
    harness.now += harness.held;
    unanswered_since(&mut harness, 9_990, 10_050, &OTHERS, 0..0, 15_800);
    assert!(!harness.verdicts(0).contains(&Verdict::Deaf));
    unanswered_since(&mut harness, 9_990, 10_050, &OTHERS, 0..0, 19_000);
    assert_eq!(harness.verdict(0), Verdict::Deaf, "now the host is really deaf");
}

/// Every 100 ms until `until`, member `who` reports an answered TCP ping to a silent host.
fn silent_but_answering(harness: &mut JudgeHarness, until: u64, who: usize) {
    harness.awake.remove(&0);
    harness.seen.remove(&0);
    let begin = harness.now;
    let observers = harness.observers(0);
    while harness.now < until {
        harness.run_to(harness.now + 10);
        for observer in &observers {
            if harness.now > begin + 20 {
                let from = (begin + 12).max(harness.now.saturating_sub(500));
                let report = harness.report(0, begin, from, harness.now - 6);
                harness.send(*observer, Message::Report(report));
            }
        }
        if harness.now.is_multiple_of(100) {
            let answer = TcpPingAnswer {
                subject: member(0),
                age: ms(2),
            };
            harness.send(who, Message::TcpPingAnswer(answer));
        }
    }
}

#[test]
fn answered_tcp_ping_delays_dead_by_one_second() {
    let mut harness = JudgeHarness::new(9);
    silent_but_answering(&mut harness, 5_000, 1);
    let died = harness
        .sent_verdicts(0)
        .into_iter()
        .find(|(_, verdict)| *verdict == Verdict::Dead);
    let (at, _) = died.unwrap();
    assert!((3_180..3_300).contains(&at), "last heard at 2050: {at}");

    let mut harness = JudgeHarness::new(20);
    let stranger = (1..20)
        .find(|number| !harness.observers(0).contains(number))
        .unwrap();
    silent_but_answering(&mut harness, 2_400, stranger);
    assert!(harness.died(0), "that member does not observe the host");
}
