//! Confirmation rounds.

use super::{JudgeHarness, boot, member};
use crate::judge::{JudgeEvent, JudgeRequest};
use crate::message::{Ability, Message};
use crate::verdict::Verdict;

const NONCE: u64 = 4_711;

fn with_dead_member() -> JudgeHarness {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 3_000);
    assert_eq!(harness.verdict(0), Verdict::Dead);
    harness
}

fn ask_for_confirmation(harness: &mut JudgeHarness) {
    harness.request(JudgeRequest::Confirm {
        subject: member(0),
        boot: boot(0),
        nonce: NONCE,
    });
}

/// These observers answer 15 ms after the question.
fn answer(harness: &mut JudgeHarness, observers: &[usize], nonce: u64) {
    harness.run_to(harness.now + 15);
    for observer in observers {
        let mut report = harness.report(0, 2_050, harness.now - 600, harness.now - 6);
        report.nonce = nonce;
        harness.send(*observer, Message::Report(report));
    }
}

fn confirmations(harness: &JudgeHarness) -> Vec<(u64, bool)> {
    let confirmations = |(_, event): &(u64, JudgeEvent)| match event {
        JudgeEvent::ConfirmationResult { nonce, dead, .. } => Some((*nonce, *dead)),
        _ => None,
    };
    harness.events.iter().filter_map(confirmations).collect()
}

#[test]
fn five_answers_with_the_nonce_confirm_dead() {
    let mut harness = with_dead_member();
    // The other observers are gone, so the result does not wait for them.
    harness.awake.retain(|number| *number < 6);
    harness.run_to(harness.now + 2_050);
    ask_for_confirmation(&mut harness);
    let mut asked: Vec<_> = harness
        .confirm_requests
        .iter()
        .map(|(to, _)| to.0 as usize - 1)
        .collect();
    asked.sort_unstable();
    assert_eq!(asked, [1, 2, 3, 4, 5, 6, 7, 8]);
    answer(&mut harness, &[1, 2, 3, 4], NONCE);
    assert_eq!(confirmations(&harness), []);
    answer(&mut harness, &[5], NONCE);
    assert_eq!(confirmations(&harness), [(NONCE, true)]);
}

#[test]
fn each_observer_that_is_heard_must_answer() {
    let mut harness = with_dead_member();
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3, 4, 5, 6, 7], NONCE);
    assert_eq!(confirmations(&harness), [], "the eighth observer may hear it");
    answer(&mut harness, &[8], NONCE);
    assert_eq!(confirmations(&harness), [(NONCE, true)]);
}

#[test]
fn reports_without_the_nonce_are_no_answer() {
    let mut harness = with_dead_member();
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3, 4], NONCE);
    answer(&mut harness, &[5, 6], 0);
    answer(&mut harness, &[7, 8], NONCE + 1);
    assert_eq!(confirmations(&harness), []);
    harness.run_to(harness.now + 400);
    assert_eq!(
        confirmations(&harness),
        [(NONCE, false)],
        "the time for answers is over"
    );
}

#[test]
fn answers_of_observers_that_are_not_able_do_not_count() {
    let mut harness = with_dead_member();
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3, 4], NONCE);
    for observer in [5, 6, 7, 8] {
        let mut report = harness.report(0, 2_050, harness.now - 600, harness.now - 6);
        report.nonce = NONCE;
        report.ability = Ability::LateTick;
        harness.send(observer, Message::Report(report));
    }
    harness.run_to(harness.now + 400);
    assert_eq!(confirmations(&harness), [(NONCE, false)]);
}

#[test]
fn one_echo_ends_the_confirmation_at_once() {
    let mut harness = with_dead_member();
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3, 4], NONCE);
    let hears = harness.report(0, harness.now - 1, 1, 0);
    harness.send(8, Message::Report(hears));
    assert_eq!(confirmations(&harness), [(NONCE, false)]);
    assert_ne!(harness.verdict(0), Verdict::Dead);
}

#[test]
fn answer_with_too_short_a_silence_does_not_count() {
    let mut harness = with_dead_member();
    ask_for_confirmation(&mut harness);
    harness.run_to(harness.now + 15);
    for observer in 1..9 {
        let mut report = harness.report(0, 2_050, harness.now - 106, harness.now - 6);
        report.nonce = NONCE;
        harness.send(observer, Message::Report(report));
    }
    harness.run_to(harness.now + 400);
    assert_eq!(confirmations(&harness), [(NONCE, false)]);
}

#[test]
fn observer_without_an_answer_is_asked_again() {
    let mut harness = with_dead_member();
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3], NONCE);
    harness.confirm_requests.clear();
    harness.run_to(harness.now + 70);
    let asked: Vec<_> = harness
        .confirm_requests
        .iter()
        .map(|(to, _)| to.0 as usize - 1)
        .collect();
    let others = [4, 5, 6, 7, 8];
    assert_eq!(asked, [others, others].concat());
}

#[test]
fn wrong_boot_or_newer_request_ends_a_confirmation_at_once() {
    let mut harness = with_dead_member();
    harness.request(JudgeRequest::Confirm {
        subject: member(0),
        boot: boot(500),
        nonce: 1,
    });
    assert_eq!(confirmations(&harness), [(1, false)]);
    ask_for_confirmation(&mut harness);
    harness.request(JudgeRequest::Confirm {
        subject: member(0),
        boot: boot(0),
        nonce: 2,
    });
    assert_eq!(confirmations(&harness), [(1, false), (NONCE, false)]);
    answer(&mut harness, &[1, 2, 3, 4, 5, 6, 7, 8], 2);
    assert_eq!(confirmations(&harness).last(), Some(&(2, true)));
}

#[test]
fn living_host_is_not_confirmed_dead() {
    let mut harness = JudgeHarness::new(9);
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3, 4, 5, 6, 7, 8], NONCE);
    harness.run_to(harness.now + 400);
    assert_eq!(
        confirmations(&harness),
        [(NONCE, false)],
        "silent by old losses, but never judged `Dead`"
    );
}

#[test]
fn revoked_dead_is_not_confirmed() {
    let mut harness = with_dead_member();
    harness.request(JudgeRequest::AliveByApi {
        subject: member(0),
        announcement: super::inbound(boot(0)),
    });
    ask_for_confirmation(&mut harness);
    answer(&mut harness, &[1, 2, 3, 4, 5, 6, 7, 8], NONCE);
    assert_eq!(confirmations(&harness), [(NONCE, false)]);
}
