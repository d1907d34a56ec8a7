//! A steward that starts while a host is already silent.

use super::{EPOCH, Judge, JudgeHarness, MS, OTHERS, boot, member, ms};
use crate::identity::MemberId;
use crate::judge::JudgeRequest;
use crate::message::{HeardSubject, Message};
use crate::profile::Profile;
use crate::time::Instant;
use crate::verdict::Verdict;

/// The last echo of member 0, and the start of the new steward.
const LAST_ECHO: u64 = 2_050;
const START: u64 = 30_050;

/// A new steward, whose member 0 has been silent for long.
fn started_in_an_outage() -> JudgeHarness {
    let mut harness = JudgeHarness::new(9);
    harness.awake.remove(&0);
    harness.seen.remove(&0);
    harness.run_to(START);
    harness.judge = Judge::new(MemberId(99_999), Profile::LAN, Instant(EPOCH + START * MS));
    harness.set_members(9, 0);
    harness.events.clear();
    harness
}

/// Until this time, all observers list their last echo of member 0, and those in `reporting` report their losses.
fn observe(harness: &mut JudgeHarness, reporting: &[usize], until: u64) {
    while harness.now < until {
        harness.run_to(harness.now + 20);
        for observer in OTHERS {
            let heard = HeardSubject {
                subject: member(0),
                boot: boot(0),
                echo: ms(harness.now - LAST_ECHO),
                agent: ms(50),
                health: 0,
                control: ms(0),
            };
            harness.send(observer, Message::HeardSubjects(vec![heard]));
            if reporting.contains(&observer) {
                let mut report = harness.report(0, LAST_ECHO, harness.now - 800, harness.now - 10);
                report.losses = report.losses.into_iter().step_by(8).collect();
                harness.send(observer, Message::Report(report));
            }
        }
    }
}

#[test]
fn first_verdict_about_a_dead_host_is_dead() {
    let mut harness = started_in_an_outage();
    observe(&mut harness, &OTHERS, START + 500);
    assert_eq!(harness.verdict(0), Verdict::Unknown);
    observe(&mut harness, &OTHERS, START + 5_000);
    assert_eq!(harness.verdicts(0), [Verdict::Dead]);
}

#[test]
fn old_echoes_never_make_a_host_alive() {
    let mut harness = started_in_an_outage();
    observe(&mut harness, &[], START + 15_000);
    assert_eq!(harness.verdicts(0), [Verdict::Unknown]);
    // Its kernel answers again, although its agent does not run.
    harness.seen.insert(0);
    harness.run_to(START + 17_000);
    assert!(matches!(harness.verdict(0), Verdict::Alive | Verdict::Degraded));
}

#[test]
fn dead_that_stays_on_hold_becomes_partial_after_the_wait() {
    let mut harness = started_in_an_outage();
    for second in 1..=15 {
        observe(&mut harness, &OTHERS, START + second * 1_000 - 500);
        harness.request(JudgeRequest::AliveByApi {
            subject: member(0),
            announcement: super::inbound(boot(0)),
        });
    }
    assert_eq!(harness.verdicts(0), [Verdict::Partial]);
}
