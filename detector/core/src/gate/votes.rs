//! A steward's part: it collects the votes of all guards, and says when the proof may be committed.

use crate::gate::{Ballot, NodeState};
use crate::identity::{BootId, MemberId};
use crate::mode::Mode;

/// A steward's next step about the gate of a dead host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing: the gate of this boot is off or only counts, so there is no such proof.
    Off,
    /// Nothing, until the hold has ended.
    Wait,
    /// Send each ballot to its guard.
    Ask(Vec<Ballot>),
    /// Fence this boot.
    Commit {
        /// The patch must name this version. It then fails if the host has begun another epoch or switched off.
        resource_version: String,
    },
}

/// The votes about one host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Votes {
    /// The ballots of the last record that was read, and whether each has come back.
    ballots: Vec<(Ballot, bool)>,
}

impl Votes {
    /// Handles a vote that came from the member `from`. It counts only if it equals a ballot of the record: a vote of
    /// another run, boot or epoch says nothing about this lease.
    pub fn handle_vote(&mut self, from: MemberId, vote: &Ballot) {
        for (ballot, is_cast) in &mut self.ballots {
            *is_cast |= ballot == vote && ballot.guard.member == from.0;
        }
    }

    /// The next step for the dead `boot`, by this read of its Node. The commit needs the vote of every guard, because a
    /// single one keeps the gate open.
    ///
    /// `is_held` says that anything else stands before the commit, such as a hold, the budget or an API outage. Nobody is
    /// asked then, because votes are final: after a storm, they would leave gates that only the API server can open.
    pub fn step(&mut self, node: &NodeState, boot: BootId, is_held: bool) -> Step {
        let Some(record) = node
            .armed(boot)
            .filter(|record| record.terms.mode == Mode::Enforce)
        else {
            return Step::Off;
        };
        let ballots = record.terms.guards.iter().map(|&guard| {
            let ballot = Ballot {
                guard,
                host: node.member,
                boot,
                epoch: record.epoch,
                pause: record.terms.pause,
            };
            (ballot, self.ballots.contains(&(ballot, true)))
        });
        self.ballots = ballots.collect();
        let missing = self.ballots.iter().filter(|(_, is_cast)| !is_cast);
        let missing: Vec<Ballot> = missing.map(|(ballot, _)| *ballot).collect();
        if is_held {
            Step::Wait
        } else if missing.is_empty() {
            let resource_version = node.resource_version.clone();
            Step::Commit { resource_version }
        } else {
            Step::Ask(missing)
        }
    }
}
