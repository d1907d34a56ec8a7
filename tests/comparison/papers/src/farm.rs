//! FaRM's false expiries against the length of a lease, and our detector with the same threads.
//!
//! Dragojević et al.: "No compromises: distributed transactions with consistency, availability, and performance", SOSP
//! 2015, figure 16.

use std::fmt::{self, Display, Formatter};

use anyhow::Result;
use detector_bench::{Report, Unit};
use detector_core::profile::Profile;
use detector_core::time::nanos;
use detector_sim::cluster::{Fault, MS, SECOND, Setup};
use detector_sim::scenario::settled;
use detector_sim::wake_delays::WakeDelays;
use serde::{Deserialize, Serialize};

use crate::Plan;
use crate::jobs::run_all;
use crate::lease::{Renewal, count_expired};
use crate::outcome::Outcome;

/// Number of machines, with the manager.
const MACHINES: u32 = 90;

/// Length of the paper's experiment.
const LENGTH: u64 = 600 * SECOND;

/// Length of our experiment with leases below 5 ms. They need most of the messages, and expire often.
const SHORT_LEASES: u64 = 60 * SECOND;

/// Length of our experiment with the detector.
const DETECTOR: u64 = 100 * SECOND;

/// Lengths of the leases in the paper, in milliseconds.
const LEASES_MS: [u64; 7] = [1, 2, 3, 5, 10, 100, 1_000];

/// Wake delays of a thread with normal priority, beside 32 busy loops on two processors. This and the next one are
/// quantiles of one run: `cyclictest` 2.4 for 30 s on Linux 6.18.44, in a virtual machine on an AMD EPYC.
const NORMAL: WakeDelays = WakeDelays {
    interval: MS,
    quantiles: &[
        (0.01, 58_000),
        (0.1, 60_000),
        (0.25, 74_000),
        (0.5, 366_000),
        (0.75, 1_350_000),
        (0.9, 2_364_000),
        (0.95, 3_848_000),
        (0.98, 6_937_000),
        (0.99, 10_866_000),
        (0.995, 15_349_000),
        (0.998, 23_857_000),
        (0.999, 33_890_000),
        (0.9995, 59_365_000),
        (0.9998, 76_743_000),
        (0.9999, 110_350_000),
        (1.0, 214_923_000),
    ],
};

/// Wake delays of a thread with SCHED_FIFO, beside the same loops. One wake in a hundred was later than 0.1 ms. The
/// hypervisor took the processors for the same share of the time.
const REAL_TIME_VIRTUAL: WakeDelays = WakeDelays {
    interval: MS / 2,
    quantiles: &[
        (0.01, 7_000),
        (0.1, 8_000),
        (0.25, 9_000),
        (0.5, 12_000),
        (0.75, 16_000),
        (0.9, 20_000),
        (0.95, 22_000),
        (0.98, 31_000),
        (0.99, 104_000),
        (0.995, 368_000),
        (0.998, 883_000),
        (0.999, 1_306_000),
        (0.9995, 2_790_000),
        (0.9998, 8_510_000),
        (0.9999, 15_528_000),
        (1.0, 123_040_000),
    ],
};

/// The same without the wakes that were later than 0.1 ms. FaRM's machines had no hypervisor.
const REAL_TIME: WakeDelays = WakeDelays {
    interval: MS / 2,
    quantiles: &[
        (0.01, 7_000),
        (0.1, 8_000),
        (0.25, 9_000),
        (0.5, 12_000),
        (0.75, 16_000),
        (0.9, 20_000),
        (0.95, 22_000),
        (0.98, 31_000),
        (1.0, 104_000),
    ],
};

/// The threads and the protocol of one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    /// Leases, and threads with normal priority.
    Normal,
    /// Leases, and real-time threads.
    RealTime,
    /// Leases, and real-time threads whose processors a hypervisor takes at times.
    RealTimeVirtual,
    /// Leases that the machine's kernel renews by an echo.
    KernelEcho,
    /// Our detector, and threads with normal priority.
    DetectorNormal,
    /// Our detector with its real-time threads.
    DetectorRealTime,
}

/// One point: a row of the table at one length of the lease or window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    subject: Subject,
    length: u64,
}

impl Display for Point {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "farm/{}/{}", self.subject.name(), self.length / MS)
    }
}

impl Subject {
    const ALL: [Self; 6] = [
        Self::Normal,
        Self::RealTime,
        Self::RealTimeVirtual,
        Self::KernelEcho,
        Self::DetectorNormal,
        Self::DetectorRealTime,
    ];

    const fn name(self) -> &'static str {
        match self {
            Self::Normal => "lease-normal",
            Self::RealTime => "lease-real-time",
            Self::RealTimeVirtual => "lease-real-time-virtual",
            Self::KernelEcho => "lease-kernel-echo",
            Self::DetectorNormal => "detector-normal",
            Self::DetectorRealTime => "detector-real-time",
        }
    }

    /// The lengths of the lease, or the windows of our profiles.
    fn lengths(self) -> Vec<u64> {
        match self {
            Self::DetectorNormal | Self::DetectorRealTime => {
                let mut windows = Profile::NAMED.map(|(_, profile)| nanos(profile.window)).to_vec();
                windows.sort_unstable();
                windows
            }
            _ => LEASES_MS.map(|length| length * MS).to_vec(),
        }
    }
}

/// Our figures for one length.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Figures {
    /// Length of the lease, or the window of the profile.
    length_ms: u64,
    /// Time in which the expiries were counted.
    seconds: u64,
    /// Leases that expired, or `Dead` verdicts about living hosts. No machine was dead.
    expired: u64,
    /// Our detector only: the wrong verdicts, and what happened to pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    verdicts: Option<Outcome>,
    /// Our detector only: time until a machine was declared dead that lost its power after the count. None if this took
    /// more than ten windows.
    #[serde(skip_serializing_if = "Option::is_none")]
    death_found_after_ms: Option<u64>,
    seed: u64,
}

fn measure(point: &Point, seed: u64) -> Figures {
    let time = if point.length < 5 * MS {
        SHORT_LEASES
    } else {
        LENGTH
    };
    let leases = |renewal| Figures {
        length_ms: point.length / MS,
        seconds: time / SECOND,
        expired: count_expired(MACHINES - 1, point.length, renewal, time, seed),
        verdicts: None,
        death_found_after_ms: None,
        seed,
    };
    match point.subject {
        Subject::Normal => leases(Renewal::Threads(NORMAL)),
        Subject::RealTime => leases(Renewal::Threads(REAL_TIME)),
        Subject::RealTimeVirtual => leases(Renewal::Threads(REAL_TIME_VIRTUAL)),
        Subject::KernelEcho => leases(Renewal::KernelEcho(REAL_TIME)),
        Subject::DetectorNormal => run_detector(point.length, NORMAL, seed),
        Subject::DetectorRealTime => run_detector(point.length, REAL_TIME, seed),
    }
}

/// Runs our detector with these wake delays on all hosts. Its profile has this window.
fn run_detector(window: u64, delays: WakeDelays, seed: u64) -> Figures {
    let profiles = Profile::NAMED.into_iter().map(|(_, profile)| profile);
    let profile = profiles
        .into_iter()
        .find(|profile| nanos(profile.window) == window)
        .unwrap_or(Profile::LAN);
    let setup = Setup {
        profile,
        replicas: Some(MACHINES as usize),
        is_strict: false,
        ..Setup::new(seed, MACHINES)
    };
    let mut cluster = settled(setup, 0.0);
    let start = cluster.world().now();
    for host in 0..MACHINES {
        cluster.at(start, Fault::WakeDelays(host, Some(delays)));
    }
    cluster.run(start + DETECTOR);
    let outcome = Outcome::of_hosts(&cluster, &(0..MACHINES).collect());
    let victim = MACHINES - 1;
    cluster.at(start + DETECTOR, Fault::Crash(victim));
    cluster.run(start + DETECTOR + 10 * window);
    Figures {
        length_ms: window / MS,
        seconds: DETECTOR / SECOND,
        expired: (outcome.false_verdicts + outcome.mistaken) as u64,
        verdicts: Some(outcome),
        death_found_after_ms: cluster.results().dead_after(victim, start + DETECTOR),
        seed,
    }
}

/// The published results, and each difference between the paper's set-up and this one.
pub(crate) const NOTES: &[&str] = &[
    "FaRM (SOSP 2015, figure 16 and section 6.5): false expiries of leases on 90 machines.",
    "UD+thread, a dedicated thread with normal priority: none with 100 ms; some with 10 ms.",
    "UD+thread+pri, a dedicated thread with the highest priority: none with 5 ms; some with less.",
    "The rows `lease-` are a model: threads that wait for a processor, and a network with 0.1 ms of delay.",
    "The paper's machines run Windows, and load the network. Ours run Linux, and 32 busy loops load the processors.",
    "The wake delays are measured quantiles of one virtual machine. Each thread waits by itself.",
    "Only the row `lease-real-time-virtual` has the pauses that a hypervisor causes. The other rows with real-time threads leave out wakes later than 0.1 ms.",
    "The paper counts for 600 s. We do so for leases of 5 ms and more, for 60 s below that, and for 100 s with our detector.",
    "Only the machine's lease at the manager counts. In FaRM, the manager also holds a lease at each machine.",
    "The rows `detector-` are our detector. Their length is the window of a profile, and a quorum must agree.",
];

pub(crate) fn points() -> impl Iterator<Item = Point> {
    Subject::ALL.into_iter().flat_map(|subject| {
        let lengths = subject.lengths().into_iter();
        lengths.map(move |length| Point { subject, length })
    })
}

/// Measures all points.
pub(crate) fn run(plan: &Plan, report: &mut Report) -> Result<()> {
    let runs = plan.select(points());
    for (point, figures) in run_all(report, "farm", runs, None, |run| measure(&run.case, run.seed))? {
        report.push(format!("{point}/expired"), Unit::Count, figures.expired as f64);
        report.false_verdicts += figures.verdicts.unwrap_or_default().false_verdicts;
    }
    Ok(())
}
