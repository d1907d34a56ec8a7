//! The parts of `bench stateful` that only the gate has.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use aya::programs::{SchedClassifier, TcAttachType, TestRun as _, TestRunOptions};
use detector_bench::{Report, Unit};
use detector_core::gate::GateState;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use super::end_round;
use crate::bpf::{Hook, pin_returning};
use crate::database::Database;
use crate::failover::gap::Gap;
use crate::failover::gate::{await_state, host, hosts_off, opt_in, reboot_switch};
use crate::failover::stateful::{LIMIT, Move, boot};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::mounts::{BPFFS, in_own_mounts};
use crate::netns::Namespace;

/// Lengths of the gaps, in ms. Every second one ends while the guards vote and the steward commits.
const ANY_GAP: std::ops::Range<u64> = 500..8_000;
const RACING_GAP: std::ops::Range<u64> = 3_350..3_700;

const SWITCH_AWAY: Duration = Duration::from_secs(30);

/// `TC_ACT_UNSPEC`: the next program runs.
const NEXT: i32 = -1;
/// Runs of a program in a row, and the number of rows.
const ROW: u32 = 100_000;
const ROWS: usize = 51;

/// Waits until the gate of the database's node is armed.
pub(super) fn arm(lab: &Lab, database: &Database<'_>) -> Result<()> {
    opt_in(lab)?;
    await_state(lab, &database.node()?, GateState::Armed).map(drop)
}

/// Pulls the cable of the database's node again and again, each time for a random while.
pub(super) fn pull_cables(lab: &Lab, database: &Database<'_>, cables: u8, report: &mut Report) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(1);
    for number in 1..=cables {
        let gap = random.random_range(if number % 2 == 0 { RACING_GAP } else { ANY_GAP });
        let was_fenced = pull_cable(lab, database, Duration::from_millis(gap), report)
            .with_context(|| format!("cable {number}"))?;
        let writers = database.volume().writers()?;
        ensure!(writers.second_writes == 0, "cable {number}: {writers:?}");
        eprintln!("{number:>3} gate_cable: back after {gap} ms, fenced: {was_fenced}");
    }
    Ok(())
}

/// Returns whether the node was fenced.
fn pull_cable(lab: &Lab, database: &Database<'_>, gap: Duration, report: &mut Report) -> Result<bool> {
    arm(lab, database)?;
    let (failure, start) = (Move::watch(lab, database)?, Moment::now());
    let wait = |_| {
        std::thread::sleep(gap);
        Ok(())
    };
    let aftermath = failure.survive(|| Gap::make(lab, &failure.victim, wait).map(drop))?;
    let outcome = if aftermath.was_fenced {
        "fenced"
    } else {
        "survived"
    };
    report.push(
        format!("gate_cable/{outcome}_gaps"),
        Unit::Ms,
        gap.as_secs_f64() * 1e3,
    );
    report.count("gate_cable/late_answers", aftermath.late_answers);
    ensure!(
        aftermath.late_answers == 0,
        "an old pod has answered after the commit"
    );
    database.await_commit(Moment::now(), LIMIT)?;
    if aftermath.was_fenced {
        boot(lab, &failure.victim)?;
    }
    end_round(lab, &failure.victim, start, report)?;
    Ok(aftermath.was_fenced)
}

/// Takes all links away, and counts the hosts that reboot afterwards.
pub(super) fn take_all_links(lab: &Lab, database: &Database<'_>, report: &mut Report) -> Result<()> {
    arm(lab, database)?;
    reboot_switch(lab, SWITCH_AWAY)?;
    let back = Moment::now();
    let answers = database.await_commit(back, LIMIT)?.ms_since(back);
    report.push("gate_switch/answers", Unit::Ms, answers);
    let gate = await_state(lab, &database.node()?, GateState::Armed)?;
    ensure!(
        gate.enforced.times > 0,
        "the gate was never shut, so this shows nothing"
    );
    let reboots = hosts_off(lab)?;
    report.count("gate_switch/reboots", reboots);
    ensure!(reboots == 0, "a host has rebooted");
    Ok(())
}

/// The time of an open gate for a packet, in ns above that of an empty program.
pub(super) fn cost(lab: &Lab, database: &Database<'_>) -> Result<usize> {
    arm(lab, database)?;
    let network = Namespace::open(&host(lab, &database.node()?)?.network)?;
    let (_, attached) = network.enter(|| SchedClassifier::query_tcx("eth0", TcAttachType::Egress))??;
    let gate =
        SchedClassifier::from_program_info(attached.into_iter().next().context("no gate")?, "gate".into())?;
    let mut differences = Vec::new();
    in_own_mounts(|| {
        let pin = Path::new(BPFFS).join("empty");
        pin_returning(Hook::Tc, "empty", NEXT, &pin)?;
        let empty = SchedClassifier::from_pin(pin)?;
        for _ in 0..ROWS {
            differences.push(time_of(&gate)?.saturating_sub(time_of(&empty)?));
        }
        Ok(())
    })?;
    let status = await_state(lab, &database.node()?, GateState::Armed)?;
    ensure!(status.enforced.is_empty(), "the gate was not open: {status:?}");
    differences.sort_unstable();
    differences.get(ROWS / 2).copied().context("no rows")
}

fn time_of(program: &SchedClassifier) -> Result<usize> {
    let ran = program.test_run(TestRunOptions {
        data_in: Some(&[0; 64]),
        repeat: ROW,
        ..TestRunOptions::new()
    })?;
    ensure!(ran.return_value.cast_signed() == NEXT, "the packet was dropped");
    Ok(ran.duration.as_nanos().try_into()?)
}
