//! The search: after a commit, the gate is shut, and stays shut for this boot.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, Hasher};

use super::world::Fault::{Delay, GuardRestart, Interrupt, ModeChange, NewNode, Pause, Reboot, RosterChange};
use super::world::{Action, Fault, Flaw, Scope, World};

/// What a search has found.
#[derive(Debug)]
struct Found {
    states: usize,
    /// Number of states in which the running boot is fenced.
    fenced: usize,
    /// A shortest way to a fenced host whose packets can still leave.
    accident: Option<Vec<Action>>,
}

/// A hash that takes a word in one multiplication. With SipHash, hashing would be most of the search.
#[derive(Default)]
struct Fingerprint(u64);

impl Hasher for Fingerprint {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            let mixed = self.0 ^ u64::from_le_bytes(word) ^ 0x243f_6a88_85a3_08d3;
            let product = u128::from(mixed) * 0x9e37_79b9_7f4a_7c15;
            self.0 = product as u64 ^ (product >> 64) as u64;
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Visits all states breadth-first, up to the first accident. It remembers only 64-bit hashes, which are unlikely to
/// collide among some million states.
fn search(scope: &Scope) -> Found {
    let hash = |world: &World| BuildHasherDefault::<Fingerprint>::new().hash_one(world);
    let start = World::new(scope);
    let mut seen = HashSet::from([hash(&start)]);
    // How each state was reached: the index of the step before, and the action.
    let mut steps: Vec<(Option<usize>, Action)> = Vec::new();
    let mut queue = VecDeque::from([(None, start)]);
    let (mut fenced, mut accident) = (0, None);
    while let Some((last, world)) = queue.pop_front() {
        fenced += usize::from(world.is_fenced());
        if world.is_fenced() && world.can_send() {
            let way = std::iter::successors(last, |&step: &usize| steps[step].0);
            let mut way: Vec<Action> = way.map(|step| steps[step].1).collect();
            way.reverse();
            accident = Some(way);
            break;
        }
        for action in world.actions(scope) {
            let next = world.after(action, scope);
            if seen.insert(hash(&next)) {
                queue.push_back((Some(steps.len()), next));
                steps.push((last, action));
            }
        }
    }
    Found {
        states: seen.len(),
        fenced,
        accident,
    }
}

fn assert_safe(scope: &Scope) {
    let found = search(scope);
    eprintln!("{} states, {} fenced: {scope:?}", found.states, found.fenced);
    assert_eq!(found.accident, None, "{scope:?}");
    assert!(found.fenced > 0, "no commit is reachable: {scope:?}");
}

fn assert_harmful((flaw, scope): (Flaw, Scope)) {
    let found = search(&Scope {
        flaw: Some(flaw),
        ..scope
    });
    eprintln!("{flaw:?}: {found:?}");
    assert!(found.accident.is_some(), "{flaw:?} does no harm");
}

/// A scope with two guards and one tick for each vote, in which as many faults happen as there are kinds.
const fn scope(writes: u8, ticks: u8, faults: &'static [Fault]) -> Scope {
    Scope {
        guards: 2,
        writes,
        ticks,
        ticks_per_vote: 1,
        faults,
        max_faults: faults.len(),
        flaw: None,
    }
}

/// A scope with this number of faults of any kind.
const fn any_faults(max_faults: usize, writes: u8, ticks: u8) -> Scope {
    Scope {
        max_faults,
        ..scope(writes, ticks, Fault::ALL)
    }
}

const fn three_guards(scope: Scope) -> Scope {
    Scope { guards: 3, ..scope }
}

const fn with_half_ticks(scope: Scope) -> Scope {
    Scope {
        ticks_per_vote: 2,
        ..scope
    }
}

/// Each way to break a rule, and a scope that has its accident. The scopes that are shown to be safe include these.
///
/// Two checks of a grant are missing, because other rules cover them as long as guards are honest: a grant of an earlier
/// epoch ends before the first lease of this one, and only an echo of another boot has a time in the future.
const FLAWS: [(Flaw, Scope); 26] = [
    // The kernel.
    (Flaw::GrantCountsFromArrival, scope(1, 1, &[])),
    (Flaw::GrantOfAnyRun, scope(1, 1, &[GuardRestart])),
    (Flaw::GrantOfAnyBoot, scope(2, 2, &[Reboot])),
    (Flaw::GrantForAnyMember, scope(1, 1, &[NewNode])),
    (Flaw::ReleaseOfAnyRun, scope(1, 1, &[GuardRestart, RosterChange])),
    (Flaw::ReleaseOfAnyBoot, scope(2, 1, &[Reboot])),
    (Flaw::ReleaseOfAnyEpoch, scope(2, 2, &[Delay])),
    // The guard.
    (Flaw::EarlierEpochIsTaken, scope(2, 2, &[Delay])),
    (Flaw::VoteComesEarly, scope(1, 1, &[])),
    (Flaw::VoteIgnoresPause, scope(1, 2, &[Pause])),
    (Flaw::VoterGrants, scope(1, 1, &[])),
    (Flaw::VoterReleases, scope(1, 1, &[RosterChange])),
    (Flaw::ReleaserVotes, scope(1, 1, &[RosterChange])),
    (Flaw::RosterChangeForgets, scope(1, 1, &[RosterChange])),
    (Flaw::RestartKeepsRun, scope(1, 1, &[GuardRestart])),
    // The keeper.
    (Flaw::KeeperIgnoresFence, scope(2, 1, &[])),
    (Flaw::KeeperIgnoresUid, scope(2, 2, &[NewNode])),
    (Flaw::WriteNamesNoVersion, scope(2, 1, &[])),
    (Flaw::EpochIsReused, scope(2, 1, &[])),
    (Flaw::FailedWriteSetsKernel, scope(2, 1, &[])),
    // The steward.
    (Flaw::OneVoteIsMissing, scope(1, 1, &[])),
    (
        Flaw::VoteOfAnyRun,
        scope(1, 1, &[RosterChange, Delay, GuardRestart]),
    ),
    (Flaw::VoteOfAnyBoot, scope(2, 1, &[Reboot])),
    (Flaw::VoteOfAnyEpoch, scope(2, 1, &[])),
    (Flaw::CommitNamesNoVersion, scope(2, 1, &[])),
    (Flaw::CommitIgnoresMode, scope(2, 2, &[ModeChange])),
];

/// The same for accidents that take long to find.
const DEEP_FLAWS: [(Flaw, Scope); 2] = [
    (Flaw::EchoIsTorn, scope(2, 1, &[Delay, Reboot])),
    (Flaw::EpochIsStoredFirst, three_guards(scope(2, 2, &[Interrupt]))),
];

#[test]
fn gate_stays_shut_after_a_commit() {
    assert_safe(&any_faults(1, 2, 1));
    assert_safe(&three_guards(any_faults(1, 1, 1)));
    assert_safe(&scope(1, 2, &[Pause]));
    assert_safe(&with_half_ticks(scope(2, 3, &[])));
}

#[test]
#[ignore = "required: .ci/run"]
fn each_broken_rule_leads_to_an_accident() {
    FLAWS.into_iter().for_each(assert_harmful);
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn gate_stays_shut_in_larger_scopes() {
    assert_safe(&any_faults(1, 2, 2));
    assert_safe(&any_faults(2, 2, 1));
    assert_safe(&scope(1, 1, &[RosterChange, Delay, GuardRestart]));
    assert_safe(&three_guards(scope(2, 2, &[Interrupt])));
    assert_safe(&scope(3, 2, &[ModeChange, Interrupt]));
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn each_deep_flaw_leads_to_an_accident() {
    DEEP_FLAWS.into_iter().for_each(assert_harmful);
}
