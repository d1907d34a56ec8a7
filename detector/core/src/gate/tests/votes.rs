use std::time::Duration;

use super::{BOOT, HOST, guard_id};
use crate::gate::{Ballot, Label, NodeState, Record, Step, Terms, Votes};
use crate::identity::{BootId, MemberId};
use crate::mode::Mode;

const PAUSE: Duration = Duration::from_secs(2);

fn node(guards: u64) -> NodeState {
    let terms = Terms {
        guards: (1..=guards).map(guard_id).collect(),
        pause: PAUSE,
        mode: Mode::Enforce,
    };
    NodeState {
        label: Label::On,
        member: HOST,
        resource_version: "7".into(),
        record: Some(Record {
            boot: BOOT,
            epoch: 5,
            terms,
        }),
        fenced: None,
    }
}

fn ballot(member: u64) -> Ballot {
    Ballot {
        guard: guard_id(member),
        host: HOST,
        boot: BOOT,
        epoch: 5,
        pause: PAUSE,
    }
}

#[test]
fn asks_until_all_have_voted_and_does_nothing_under_a_hold() {
    let (mut votes, node) = (Votes::default(), node(3));
    for next in 1..=3 {
        assert_eq!(votes.step(&node, BOOT, true), Step::Wait);
        assert_eq!(
            votes.step(&node, BOOT, false),
            Step::Ask((next..=3).map(ballot).collect())
        );
        votes.handle_vote(MemberId(next), &ballot(next));
    }
    assert_eq!(votes.step(&node, BOOT, true), Step::Wait);
    let resource_version = "7".into();
    assert_eq!(votes.step(&node, BOOT, false), Step::Commit { resource_version });
}

#[test]
fn vote_from_another_member_or_with_another_pause_does_not_count() {
    let (mut votes, node) = (Votes::default(), node(2));
    let asked = votes.step(&node, BOOT, false);
    votes.handle_vote(MemberId(1), &ballot(2));
    let pause = Duration::ZERO;
    votes.handle_vote(MemberId(1), &Ballot { pause, ..ballot(1) });
    assert_eq!(votes.step(&node, BOOT, false), asked);
}

#[test]
fn record_of_another_boot_or_without_enough_guards_proves_nothing() {
    for (node, boot) in [(node(0), BOOT), (node(1), BOOT), (node(3), BootId(1))] {
        assert_eq!(Votes::default().step(&node, boot, false), Step::Off);
    }
}
