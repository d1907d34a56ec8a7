//! The failures of Rapid's evaluation, with 1,000 members: crashes, one-way connections that come and go, and heavy loss.
//!
//! Suresh et al.: "Stable and Consistent Membership at Scale with Rapid", USENIX ATC 2018, section 7.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use anyhow::Result;
use detector_bench::{Report, Unit};
use detector_core::verdict::Verdict;
use detector_sim::cluster::{Cluster, Fault, SECOND, Setup};
use detector_sim::rng::Rng;
use detector_sim::scenario::{SETTLED, settled};
use detector_sim::stats::Series;
use serde::{Deserialize, Serialize};

use crate::Plan;
use crate::jobs::run_all;
use crate::outcome::Outcome;

/// Number of members.
pub const MEMBERS: u32 = 1_000;

/// Number of members with a fault: 1 %.
pub const FAULTY: usize = 10;

/// The members of the flip-flop lose packets for this time, and then lose none for the same time.
const FLIP: u64 = 20 * SECOND;

/// Share of lost packets.
const LOSS: f64 = 0.8;

/// A failure of the faulty members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Case {
    /// They crash at once.
    Crash,
    /// They lose all incoming packets for 20 s, then none for 20 s, and so on.
    FlipFlop,
    /// They lose 80 % of their outgoing packets.
    OutgoingLoss,
    /// They lose 80 % of their incoming packets.
    IncomingLoss,
}

impl Case {
    /// All cases.
    pub const ALL: [Self; 4] = [
        Self::Crash,
        Self::FlipFlop,
        Self::OutgoingLoss,
        Self::IncomingLoss,
    ];

    /// Length of a run after the first fault.
    const fn length(self) -> u64 {
        match self {
            Self::Crash => 20 * SECOND,
            Self::FlipFlop => 4 * FLIP,
            Self::OutgoingLoss | Self::IncomingLoss => 40 * SECOND,
        }
    }
}

impl Display for Case {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Crash => "rapid/crash",
            Self::FlipFlop => "rapid/flip-flop",
            Self::OutgoingLoss => "rapid/outgoing-loss",
            Self::IncomingLoss => "rapid/incoming-loss",
        })
    }
}

/// Our result for one case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CaseOutcome {
    /// Faulty members that a steward declared `Dead`.
    pub dead: usize,
    /// Faulty members that a steward declared `Dead` or `Deaf`. Both take their endpoints out of service.
    pub out_of_service: usize,
    /// Time from the first fault until half of these were out of service. None if there were none.
    pub p50_ms: Option<f64>,
    /// The same for the last one.
    pub max_ms: Option<f64>,
    /// Number of verdicts about the faulty members, by verdict. Each steward counts.
    pub verdicts: BTreeMap<String, usize>,
    /// Wrong verdicts about the faulty members, and all writes about their pods.
    pub faulty: Outcome,
    /// The same for all other members.
    pub healthy: Outcome,
}

/// Runs one case.
#[must_use]
pub fn run_case(case: Case, members: u32, seed: u64) -> CaseOutcome {
    let setup = Setup {
        replicas: Some(members as usize),
        is_strict: false,
        ..Setup::new(seed, members)
    };
    let mut cluster = settled(setup, 0.0);
    let faulty: BTreeSet<u32> = Rng::new(seed, 0x7261)
        .choose(FAULTY, members)
        .into_iter()
        .collect();
    for host in &faulty {
        schedule_faults(&mut cluster, case, *host);
    }
    cluster.run(SETTLED + case.length());
    let of_faulty = || {
        let verdicts = cluster.results().verdicts.iter();
        verdicts.filter(|record| record.at >= SETTLED && faulty.contains(&record.subject))
    };
    let mut verdicts = BTreeMap::new();
    for record in of_faulty() {
        *verdicts.entry(format!("{:?}", record.verdict)).or_default() += 1;
    }
    let mut found = Series::default();
    for host in &faulty {
        let mut of_host = of_faulty().filter(|record| record.subject == *host);
        if let Some(first) = of_host.find(|record| matches!(record.verdict, Verdict::Dead | Verdict::Deaf)) {
            found.push(first.at - SETTLED);
        }
    }
    let dead = of_faulty().filter(|record| record.verdict == Verdict::Dead);
    let healthy = (0..members).filter(|host| !faulty.contains(host)).collect();
    CaseOutcome {
        dead: dead.map(|record| record.subject).collect::<BTreeSet<_>>().len(),
        out_of_service: found.len(),
        p50_ms: (!found.is_empty()).then(|| found.percentile_ms(0.5)),
        max_ms: (!found.is_empty()).then(|| found.percentile_ms(1.0)),
        verdicts,
        faulty: Outcome::of_hosts(&cluster, &faulty),
        healthy: Outcome::of_hosts(&cluster, &healthy),
    }
}

fn schedule_faults(cluster: &mut Cluster, case: Case, host: u32) {
    match case {
        Case::Crash => cluster.at(SETTLED, Fault::Crash(host)),
        Case::FlipFlop => {
            for flip in 0..case.length() / FLIP {
                let loss = if flip % 2 == 0 { 1.0 } else { 0.0 };
                cluster.at(SETTLED + flip * FLIP, Fault::HostLoss(host, 0.0, loss));
            }
        }
        Case::OutgoingLoss => cluster.at(SETTLED, Fault::HostLoss(host, LOSS, 0.0)),
        Case::IncomingLoss => cluster.at(SETTLED, Fault::HostLoss(host, 0.0, LOSS)),
    }
}

/// The published results, and each difference between the paper's set-up and this one.
pub(crate) const NOTES: &[&str] = &[
    "Rapid (USENIX ATC 2018): 10 of 1,000 members have a fault.",
    "Crash (figure 8): Rapid removes all ten in one step, about 10 s after Memberlist. Memberlist and ZooKeeper remove them in several steps.",
    "Flip-flop (figure 9): Rapid removes the ten. Memberlist never removes all ten, and its view oscillates. ZooKeeper does not react.",
    "Loss (figure 10): Rapid removes only the ten. Memberlist does not remove all ten, and its views differ. ZooKeeper reacts after 110 s, and does not remove all ten.",
    "The paper's 1,000 members are processes on 100 virtual machines. Ours are simulated hosts.",
    "Rapid removes members that it hears badly. Our stewards declare `Dead` only if nobody hears the host.",
    "A host that gets no packets is `Deaf`: its endpoints are not ready, but no pod is deleted.",
    "For the loss of 80 %, the paper's text says outgoing packets, and its figure says incoming ones. We run both.",
    "Our runs are shorter: 20 s after the crashes, two periods of the flip-flop, and 40 s of loss.",
];

/// Runs all cases.
pub(crate) fn run(plan: &Plan, report: &mut Report) -> Result<()> {
    let runs = plan.select(Case::ALL);
    let outcomes = run_all(report, "rapid", runs, None, |run| {
        run_case(run.case, MEMBERS, run.seed)
    })?;
    for (case, ours) in outcomes {
        report.count(format!("{case}/dead"), ours.dead);
        report.count(format!("{case}/out_of_service"), ours.out_of_service);
        report
            .extend(format!("{case}/last_out_of_service"), Unit::Ms, ours.max_ms)
            .may_be_empty_if(case.ends_with("loss"));
        ours.faulty.add_to(report, &format!("{case}/faulty"));
        ours.healthy.add_to(report, &format!("{case}/healthy"));
    }
    Ok(())
}
