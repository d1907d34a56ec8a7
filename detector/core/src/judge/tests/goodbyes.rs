//! `Leaving` and `Away`, and how a goodbye changes the meaning of the silence after it.

use std::time::Duration;

use detector_common::packet::health;

use super::{JudgeHarness, boot, member};
use crate::judge::JudgeEvent;
use crate::message::{Goodbye, GoodbyeReason, Message};
use crate::verdict::{Cause, Verdict};

/// The goodbye of a member.
fn goodbye(number: usize, reason: GoodbyeReason) -> Message {
    Message::Goodbye(Goodbye {
        boot: boot(number),
        reason,
    })
}

#[test]
fn host_that_shuts_down_is_leaving_and_then_dead() {
    let mut harness = JudgeHarness::new(9);
    harness.send(0, goodbye(0, GoodbyeReason::Reboot));
    assert_eq!(harness.verdict(0), Verdict::Leaving);
    harness.crash(0, 2_400);
    assert_eq!(harness.verdicts(0)[2..], [Verdict::Leaving, Verdict::Dead]);
    let farewell = harness.events.iter().rev().find_map(|(_, event)| match event {
        JudgeEvent::Changed { farewell, .. } => Some(*farewell),
        _ => None,
    });
    assert_eq!(farewell, Some(Some(GoodbyeReason::Reboot)));
}

#[test]
fn later_heartbeat_revokes_the_goodbye() {
    let mut harness = JudgeHarness::new(9);
    harness.send(0, goodbye(0, GoodbyeReason::PowerOff));
    harness.send_late(0, harness.now - 1, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    assert_eq!(
        harness.verdict(0),
        Verdict::Leaving,
        "the heartbeat was sealed before the goodbye"
    );
    harness.run_to(3_010);
    assert_eq!(harness.verdict(0), Verdict::Alive);
}

#[test]
fn echoes_to_a_quorum_replace_a_lost_goodbye() {
    let mut harness = JudgeHarness::new(9);
    harness.awake.remove(&0);
    harness.run_to(2_100);
    for observer in 1..6 {
        assert_eq!(
            harness.verdict(0),
            Verdict::Alive,
            "before observer {observer} reports"
        );
        let mut heard_subjects = harness.heard_subjects(observer);
        let about = heard_subjects.iter_mut().find(|heard| heard.subject == member(0));
        about.unwrap().health = health::LEAVING;
        harness.send(observer, Message::HeardSubjects(heard_subjects));
    }
    assert_eq!(harness.verdict(0), Verdict::Leaving);
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    assert_eq!(harness.verdict(0), Verdict::Alive, "its own heartbeat is newer");
}

#[test]
fn one_observer_alone_cannot_make_a_member_leaving() {
    let mut harness = JudgeHarness::new(9);
    let began = harness.now;
    while harness.now < began + 3_000 {
        harness.run_to(harness.now + 20);
        let mut heard_subjects = harness.heard_subjects(1);
        heard_subjects
            .iter_mut()
            .for_each(|heard| heard.health = u32::MAX);
        harness.send(1, Message::HeardSubjects(heard_subjects));
    }
    for subject in [0, 2, 8] {
        assert_eq!(harness.verdict(subject), Verdict::Alive);
    }
}

#[test]
fn host_with_a_removed_agent_is_away_and_not_dead() {
    let mut harness = JudgeHarness::new(9);
    harness.send(0, goodbye(0, GoodbyeReason::Left));
    harness.crash(0, 3_000);
    assert_eq!(harness.verdicts(0)[2..], [Verdict::Away]);
    assert!(
        !harness
            .events
            .iter()
            .any(|(_, event)| matches!(event, JudgeEvent::Suspected { .. }))
    );
}

#[test]
fn announced_outage_excuses_the_silence_for_a_limited_time() {
    let mut harness = JudgeHarness::new(9);
    let ttl = Duration::from_secs(5);
    harness.send(0, goodbye(0, GoodbyeReason::Outage { ttl }));
    harness.crash(0, 6_500);
    assert_eq!(harness.verdicts(0)[2..], [Verdict::Away]);
    harness.crash(0, 8_500);
    assert_eq!(harness.verdict(0), Verdict::Dead, "the link did not come back");
}

#[test]
fn an_agent_that_restarts_is_away_and_then_degraded() {
    let mut harness = JudgeHarness::new(9);
    harness.awake.remove(&0);
    let ttl = Duration::from_secs(5);
    harness.send(0, goodbye(0, GoodbyeReason::Restart { ttl }));
    assert_eq!(harness.verdict(0), Verdict::Away);
    harness.run_to(7_000);
    assert_eq!(harness.verdict(0), Verdict::Away);
    harness.run_to(8_200);
    assert_eq!(harness.verdict(0), Verdict::Degraded, "overdue");
    assert_eq!(harness.causes(0).last(), Some(&vec![Cause::Agent]));
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    assert_eq!(harness.verdict(0), Verdict::Alive);
}

#[test]
fn host_is_rebooting_when_it_dies_after_an_agent_restart() {
    for (silent_at, farewell) in [(2_400, Some(GoodbyeReason::Reboot)), (34_000, None)] {
        let mut harness = JudgeHarness::new(9);
        harness.awake.remove(&0);
        let ttl = Duration::from_secs(20);
        harness.send(0, goodbye(0, GoodbyeReason::Restart { ttl }));
        harness.run_to(silent_at - 300);
        harness.crash(0, silent_at);
        let last = harness.events.iter().rev().find_map(|(_, event)| match event {
            JudgeEvent::Changed {
                verdict, farewell, ..
            } => Some((*verdict, *farewell)),
            _ => None,
        });
        assert_eq!(last, Some((Verdict::Dead, farewell)));
    }
}

#[test]
fn a_host_that_dies_while_its_agent_restarts_is_dead() {
    let ttl = Duration::from_secs(30);
    let mut harness = JudgeHarness::new(9);
    harness.send(0, goodbye(0, GoodbyeReason::Restart { ttl }));
    harness.crash(0, 2_400);
    assert_eq!(
        harness.verdict(0),
        Verdict::Dead,
        "its kernel would have answered"
    );

    let mut harness = JudgeHarness::new(9);
    harness.health = health::USER_ECHO;
    harness.run_to(3_020);
    // The last heartbeat is later than all that the observers have said, and no heartbeat has that bit.
    harness.send(0, Message::Heartbeat(JudgeHarness::heartbeat(0)));
    harness.run_to(3_060);
    harness.send(0, goodbye(0, GoodbyeReason::Restart { ttl }));
    harness.crash(0, 3_400);
    assert_eq!(
        harness.verdict(0),
        Verdict::Away,
        "its socket is gone, so the silence proves nothing"
    );
}
