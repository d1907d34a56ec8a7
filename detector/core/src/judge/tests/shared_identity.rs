//! Hosts that cannot be told from others, as after the cloning of a machine.

use super::{JudgeHarness, member};
use crate::identity::BootId;
use crate::judge::{JudgeEvent, JudgeRequest};
use crate::verdict::{Cause, Hold, Verdict};

fn share(harness: &mut JudgeHarness, members: &[usize]) {
    let members = members.iter().copied().map(member).collect();
    harness.request(JudgeRequest::SharedIdentity(members));
}

#[test]
fn silence_of_a_shared_identity_is_no_death() {
    let mut harness = JudgeHarness::new(9);
    share(&mut harness, &[0]);
    assert_eq!(harness.causes(0), [[Cause::SharedIdentity]]);
    harness.crash(0, 3_000);
    assert_eq!(harness.verdicts(0).last(), Some(&Verdict::Degraded));
    assert!(!harness.died(0));
    assert_eq!(harness.status(0).hold, Some(Hold::SharedIdentity));
    assert_eq!(harness.verdict(1), Verdict::Alive);
    // The other host has left, and this one is still silent.
    share(&mut harness, &[]);
    assert_eq!(harness.verdict(0), Verdict::Dead);
}

/// A virtual address of a dead host moves to another one, which may then have no other address.
#[test]
fn dead_host_stays_dead_when_another_takes_its_address() {
    let mut harness = JudgeHarness::new(9);
    harness.crash(0, 2_400);
    share(&mut harness, &[0, 1]);
    assert_eq!(harness.verdict(0), Verdict::Dead);
    assert_eq!(harness.verdict(1), Verdict::Degraded);
}

#[test]
fn host_that_was_never_heard_is_reported() {
    let mut harness = JudgeHarness::new(9);
    harness.set_members(10, 0);
    harness.run_to(4_000);
    assert_eq!(harness.verdicts(9), []);
    share(&mut harness, &[9]);
    assert_eq!(harness.verdicts(9), [Verdict::Degraded]);
    share(&mut harness, &[]);
    assert_eq!(harness.verdicts(9), [Verdict::Degraded, Verdict::Unknown]);
    let boots = harness.events.iter().filter_map(|(_, event)| match event {
        JudgeEvent::Changed { subject, boot, .. } if *subject == member(9) => Some(*boot),
        _ => None,
    });
    assert!(boots.eq([BootId(0), BootId(0)]));
}
