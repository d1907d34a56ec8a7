//! The faults of a seed. This module does no IO.
//!
//! In each round, the host of a database fails: the *victim*. Further faults come meanwhile, most of them when stewards
//! confirm its silence or commit its fence. All times are in ms.

use std::ops::Range;

use detector_k8s::objects::fence::Proof;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde::Serialize;

use crate::database::Engine;
use crate::storage::Driver;

/// With four, the loss of a second host would leave no quorum.
pub(super) const NODES: u8 = 5;
/// Time in a round at which the victim fails. Other faults can begin earlier.
const FAILURE: u64 = 1_000;
/// Times of the confirmation and of the commit, with the profile `lan`.
const CRITICAL: [u64; 2] = [FAILURE + 1_150, FAILURE + 3_550];
/// Distance from such a time within which a fault counts as near.
const NEAR: u64 = 250;
/// If there is no commit until this time, the faults that wait for it wait no longer. A host that was silent before is
/// confirmed only after 10 s.
pub(super) const LAST_COMMIT: u64 = FAILURE + 18_000;

/// A program that can be frozen or killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Program {
    ApiServer,
    Etcd,
    Steward,
    Agent,
    Kubelet,
    Webhook,
}

/// What goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    /// The host has no power, and boots afterwards.
    Power,
    /// The same for a moment.
    Reboot,
    /// An operator cuts the power, and runs `kubectl detector fence`.
    Fence,
    /// The host's link has no carrier.
    Cable,
    /// The switch drops the packets from and to the host.
    Gap,
    /// It drops those from the host.
    Mute,
    /// It drops those to the host.
    Deaf,
    /// The host reaches only its storage and the client.
    OnlyStorage,
    /// SIGSTOP. A frozen webhook is a slow one.
    Freeze(Program),
    /// SIGKILL. API server and etcd stay down until the fault ends; the others are restarted as usual.
    Kill(Program),
    FailingDetaches,
    BusyCpus,
    /// The host's Node loses its public key.
    RemovedKey,
    /// All ConfigMaps that the stewards write are deleted.
    DeletedMaps,
    /// etcd goes back to a backup from before the round's gates were chosen. The other faults begin when the API server is back.
    Restore,
    /// The control: a gap, in which an operator forces the pod without a proof.
    Guess,
}

impl Kind {
    const OF_HOSTS: [Self; 7] = [
        Self::Power,
        Self::Reboot,
        Self::Cable,
        Self::Gap,
        Self::Mute,
        Self::Deaf,
        Self::OnlyStorage,
    ];
    const OTHERS: [Self; 13] = [
        Self::Freeze(Program::ApiServer),
        Self::Freeze(Program::Etcd),
        Self::Freeze(Program::Steward),
        Self::Freeze(Program::Agent),
        Self::Freeze(Program::Kubelet),
        Self::Freeze(Program::Webhook),
        Self::Kill(Program::ApiServer),
        Self::Kill(Program::Etcd),
        Self::Kill(Program::Steward),
        Self::Kill(Program::Agent),
        Self::Kill(Program::Kubelet),
        Self::FailingDetaches,
        Self::BusyCpus,
    ];

    /// The faults that take a part of the detector's state away.
    const OF_STATE: [Self; 3] = [Self::RemovedKey, Self::DeletedMaps, Self::Restore];

    /// Whether it takes a host's power or network. After all other faults, the host counts as healthy.
    pub(super) fn hits_host(self) -> bool {
        Self::OF_HOSTS.contains(&self) || matches!(self, Self::Fence | Self::Guess)
    }

    /// The program that it freezes or kills.
    pub(super) const fn program(self) -> Option<Program> {
        match self {
            Self::Freeze(program) | Self::Kill(program) => Some(program),
            _ => None,
        }
    }
}

/// A time in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    /// From its start.
    At(u64),
    /// From the commit of the victim's fence, or from [`LAST_COMMIT`].
    AfterCommit(u64),
}

impl When {
    const fn plus(self, ms: u64) -> Self {
        match self {
            Self::At(at) => Self::At(at + ms),
            Self::AfterCommit(at) => Self::AfterCommit(at + ms),
        }
    }
}

/// A planned fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    /// Its hosts, if its kind has any: 0 is the victim, and the others follow in the order of their names.
    pub(super) hosts: Vec<u8>,
    pub(super) from: When,
    pub(super) until: When,
}

/// Faults that overlap. The cluster is calm before and after them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round {
    /// The database whose host is the victim.
    pub(super) database: Engine,
    /// The proof that is within reach. Only for Gate does the victim have a gate; all other hosts always have one.
    pub(super) proof: Proof,
    pub(super) faults: Vec<Fault>,
}

impl Round {
    /// Whether it begins with a restore of etcd.
    pub(super) fn has_restore(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind == Kind::Restore)
    }
}

/// One database has a driver that gives the proof Storage, and nothing protects the other one. The seed says which.
pub(super) fn driver(seed: u64, engine: Engine) -> Driver {
    if engine == on_revoking_driver(seed) {
        Driver::Revoking
    } else {
        Driver::Plain
    }
}

const fn on_revoking_driver(seed: u64) -> Engine {
    if seed.is_multiple_of(2) {
        Engine::MariaDb
    } else {
        Engine::Postgres
    }
}

/// All rounds of a seed, without an end.
pub(super) fn rounds(seed: u64) -> impl Iterator<Item = Round> {
    let mut dice = Dice(SmallRng::seed_from_u64(seed));
    let mut state_dice = Dice(SmallRng::seed_from_u64(!seed));
    let proofs = [Proof::Gate, Proof::Storage, Proof::Gate, Proof::Off];
    proofs.into_iter().cycle().map(move |proof| {
        let database = match proof {
            Proof::Storage => on_revoking_driver(seed),
            _ => dice.pick(Engine::ALL),
        };
        let mut faults = vec![dice.failure()];
        if proof == Proof::Off {
            let from = When::At(FAILURE + dice.ms(1_000..3_000));
            let until = When::AfterCommit(dice.ms(0..4_000));
            faults.push(Fault {
                kind: Kind::Fence,
                hosts: vec![0],
                from,
                until,
            });
        }
        let more = dice.0.random_range(3..=4);
        faults.extend((0..more).map(|_| dice.further_fault()));
        faults.extend(state_dice.state_fault());
        Round {
            database,
            proof,
            faults,
        }
    })
}

/// The only round of the control.
pub(super) fn control(seed: u64) -> Round {
    let is_plain = driver(seed, Engine::Postgres) == Driver::Plain;
    let at = When::At(FAILURE);
    Round {
        database: if is_plain {
            Engine::Postgres
        } else {
            Engine::MariaDb
        },
        proof: Proof::Unknown,
        faults: vec![Fault {
            kind: Kind::Guess,
            hosts: vec![0],
            from: at,
            until: at,
        }],
    }
}

struct Dice(SmallRng);

impl Dice {
    /// The failure of the victim. It ends in a race with the stewards, or after the database has moved.
    fn failure(&mut self) -> Fault {
        let kind = self.pick(Kind::OF_HOSTS);
        let until = if kind == Kind::Reboot {
            When::At(FAILURE + self.ms(0..3_000))
        } else if self.0.random_ratio(2, 5) {
            self.critical()
        } else {
            When::AfterCommit(self.ms(3_000..9_000))
        };
        Fault {
            kind,
            hosts: vec![0],
            from: When::At(FAILURE),
            until,
        }
    }

    fn further_fault(&mut self) -> Fault {
        let kind = if self.0.random_ratio(1, 7) {
            self.pick(Kind::OF_HOSTS)
        } else {
            self.pick(Kind::OTHERS)
        };
        let all = 0..NODES;
        let hosts = match kind.program() {
            Some(Program::Webhook) => all.collect(),
            Some(Program::Steward | Program::Agent | Program::Kubelet) => {
                let share = self.pick([0.4, 0.6, 1.0]);
                all.filter(|_| self.0.random_bool(share)).collect()
            }
            // The reboot of a switch.
            None if kind == Kind::Cable && self.0.random_bool(0.5) => all.collect(),
            None if kind.hits_host() => vec![self.0.random_range(1..NODES)],
            Some(Program::ApiServer | Program::Etcd) | None => Vec::new(),
        };
        let from = if self.0.random_ratio(3, 4) {
            self.critical()
        } else {
            When::At(self.ms(0..12_000))
        };
        let longest = if kind == Kind::Reboot {
            300
        } else {
            self.pick([1_000, 4_000, 8_000])
        };
        Fault {
            kind,
            hosts,
            from,
            until: from.plus(self.ms(200..longest)),
        }
    }

    /// Two of three rounds have one.
    fn state_fault(&mut self) -> Option<Fault> {
        let kind = self.pick(Kind::OF_STATE);
        let (hosts, at) = match kind {
            Kind::Restore => (Vec::new(), When::At(0)),
            Kind::RemovedKey => (vec![self.0.random_range(0..NODES)], self.critical()),
            _ => (Vec::new(), self.critical()),
        };
        self.0.random_ratio(2, 3).then_some(Fault {
            kind,
            hosts,
            from: at,
            until: at,
        })
    }

    /// A time near the confirmation or the commit.
    fn critical(&mut self) -> When {
        if self.0.random_ratio(1, 3) {
            When::AfterCommit(self.ms(0..30))
        } else {
            When::At(self.pick(CRITICAL) - NEAR + self.ms(0..2 * NEAR))
        }
    }

    fn ms(&mut self, range: Range<u64>) -> u64 {
        self.0.random_range(range)
    }

    #[expect(clippy::indexing_slicing, reason = "the index is below the length")]
    fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.0.random_range(0..N)]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// An hour needs 30 forced moves, so it has at least as many rounds.
    fn hour(seed: u64) -> Vec<Round> {
        rounds(seed).take(30).collect()
    }

    fn faults(seed: u64) -> Vec<Fault> {
        hour(seed).into_iter().flat_map(|round| round.faults).collect()
    }

    /// The time if the commit is not late.
    fn ms(when: When) -> u64 {
        match when {
            When::At(at) => at,
            When::AfterCommit(at) => CRITICAL[1] + at,
        }
    }

    #[test]
    fn seed_decides_the_faults() {
        assert_eq!(hour(1), hour(1));
        assert_ne!(hour(1), hour(3));
    }

    #[test]
    fn hour_has_a_hundred_faults_and_several_at_once() {
        for seed in 0..20 {
            assert!(faults(seed).len() >= 100, "seed {seed}");
            let has_three_at_once = |round: &&Round| {
                let spans: Vec<_> = round
                    .faults
                    .iter()
                    .map(|fault| ms(fault.from)..ms(fault.until))
                    .collect();
                spans
                    .iter()
                    .any(|one| spans.iter().filter(|span| span.contains(&one.start)).count() >= 3)
            };
            assert!(
                hour(seed).iter().filter(has_three_at_once).count() >= 15,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn most_further_faults_begin_near_the_confirmation_or_the_commit() {
        for seed in 0..20 {
            let mut further = faults(seed);
            further.retain(|fault| !fault.kind.hits_host() || fault.hosts != [0]);
            let is_near = |fault: &&Fault| CRITICAL.iter().any(|at| at.abs_diff(ms(fault.from)) <= NEAR);
            assert!(
                further.iter().filter(is_near).count() * 5 >= further.len() * 3,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn two_seeds_have_each_kind_and_each_database_under_each_proof() {
        let kinds: BTreeSet<_> = [1, 2]
            .into_iter()
            .flat_map(faults)
            .map(|fault| fault.kind)
            .collect();
        assert_eq!(
            kinds.len(),
            Kind::OF_HOSTS.len() + Kind::OTHERS.len() + Kind::OF_STATE.len() + 1
        );
        let all = [1, 2].into_iter().flat_map(hour);
        let pairs: BTreeSet<_> = all
            .map(|round| (round.database.name(), round.proof.word()))
            .collect();
        assert_eq!(pairs.len(), 6, "{pairs:?}");
    }

    #[test]
    fn control_forces_the_database_that_nothing_protects() {
        for seed in [1, 2] {
            assert_eq!(driver(seed, control(seed).database), Driver::Plain);
        }
    }
}
