//! `lab bench stateful`: from the failure of a database's node to its next commit elsewhere.
#![expect(clippy::print_stdout, reason = "a table for a terminal")]

mod figures;
mod gate;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use xtask_options::{StatefulOptions, StatefulPart as Part};

use self::figures::{Figures, Run};
use super::failover::phase;
use crate::database::{Database, Engine};
use crate::failover::await_alive;
use crate::failover::gap::Reaction;
use crate::failover::stateful::{self, Fence, LIMIT, Move, boot, declare_off};
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::options::Options;
use crate::storage::{Driver, Storage};

/// How long the bench waits for Kubernetes without the detector.
const STOCK_LIMIT: Duration = Duration::from_mins(8);

/// Measures the parts. If one fails, the others still run.
pub(super) fn run(wanted: &StatefulOptions, detector: &Path) -> Result<ExitCode> {
    let mut figures = Figures::open(wanted.json.as_deref())?;
    let mut code = ExitCode::SUCCESS;
    let is_wanted = |part: &&Part| wanted.only.is_empty() || wanted.only.contains(part);
    for &part in Part::all().iter().filter(is_wanted) {
        let outcome = measure(part, wanted, detector).and_then(|run| {
            let verdict = run.check();
            figures.add(run)?;
            verdict
        });
        if let Err(error) = outcome {
            eprintln!("error: {}: {error:#}", part.name());
            code = ExitCode::FAILURE;
        }
    }
    println!("{}", figures.tables());
    Ok(code)
}

fn measure(part: Part, wanted: &StatefulOptions, detector: &Path) -> Result<Run> {
    let (engine, driver, detector) = match part {
        Part::Control => (Engine::Postgres, Driver::Attaching, None),
        Part::Stock => (Engine::Postgres, Driver::Revoking, None),
        Part::Storage | Part::Cable | Part::DefaultKubelet => {
            (Engine::Postgres, Driver::Revoking, Some(detector))
        }
        Part::Off | Part::Gate | Part::GateCable | Part::GateSwitch => {
            (Engine::MariaDb, Driver::Plain, Some(detector))
        }
    };
    let options = Options {
        quick_node_status: part != Part::DefaultKubelet,
        ..stateful::options(detector)
    };
    let lab = stateful::up(&options, &Launcher::this())?;
    let mut storage = Storage::start(&lab)?;
    let database = Database::deploy(&lab, &mut storage, engine, driver)?;
    let mut run = Run::new(part);
    match part {
        Part::Control => {
            Move::watch(&lab, &database)?.force_without_proof()?;
            run.failures = 1;
            run.control_second_writes = Some(database.volume().writers()?.second_writes);
        }
        Part::Stock => {
            let cut = lab.cut(&database.node()?)?;
            let deadline = Instant::now() + STOCK_LIMIT;
            while database.first_commit(cut.ended).is_none() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_secs(1));
            }
            run.failures = 1;
            run.note(
                "answers",
                database
                    .first_commit(cut.ended)
                    .map(|at| at.ms_since(cut.started)),
            );
        }
        Part::GateCable => {
            gate::pull_cables(&lab, &database, wanted.cables, &mut run)?;
            run.audit = Some(database.audit()?);
        }
        Part::GateSwitch => {
            gate::take_all_links(&lab, &database, &mut run)?;
            run.audit = Some(database.audit()?);
        }
        Part::Storage | Part::Off | Part::Cable | Part::DefaultKubelet | Part::Gate => {
            if part == Part::Gate {
                run.open_gate_ns = Some(gate::cost(&lab, &database)?);
            }
            for number in 1..=wanted.kills {
                fail(&lab, &database, part, &mut run).with_context(|| format!("failure {number}"))?;
            }
            run.audit = Some(database.audit()?);
        }
    }
    Ok(run)
}

/// Lets the database's node fail once, and brings it back.
fn fail(lab: &Lab, database: &Database<'_>, part: Part, run: &mut Run) -> Result<()> {
    let began = Instant::now();
    if part == Part::Gate {
        gate::arm(lab, database)?;
    }
    let failure = Move::watch(lab, database)?;
    let victim = &failure.victim;
    run.failures += 1;
    // This covers the period of the kubelet's status: 10 s by default, otherwise 1 s.
    let phase = phase(run.failures);
    std::thread::sleep(if part == Part::DefaultKubelet {
        phase * 2
    } else {
        phase / 5
    });
    let (start, moved) = if part == Part::Cable {
        let rejected = database.volume().rejected_packets()?;
        let times = failure.pull_cable(|| Ok(()))?;
        ensure!(
            database.volume().rejected_packets()? > rejected,
            "{victim} has not tried to write"
        );
        lab.cut(victim)?;
        times
    } else {
        let cut = lab.cut(victim)?;
        let mut start = cut.started;
        if part == Part::Off {
            Fence::wait(lab, victim, "a fence is wanted", |fence| fence.is_wanted)?;
            start = Moment::now();
            run.note("wanted", Some(start.ms_since(cut.started)));
            declare_off(lab, victim)?;
        }
        (start, failure.finish(cut.ended)?)
    };
    let steps = [
        ("forced", moved.forced),
        ("ready", moved.ready),
        ("answers", moved.answers),
    ];
    let times = steps.map(|(step, at)| {
        run.note(step, Some(at.ms_since(start)));
        format!("{step} {:.0} ms", at.ms_since(start))
    });
    boot(lab, victim)?;
    end_round(lab, victim, start, run)?;
    let took = began.elapsed().as_secs_f64();
    eprintln!(
        "{:>3} {}: {}; the round took {took:.0} s",
        run.failures,
        part.name(),
        times.join(", ")
    );
    Ok(())
}

fn end_round(lab: &Lab, victim: &str, start: Moment, run: &mut Run) -> Result<()> {
    run.false_verdicts += Reaction::since(lab, victim, start)?.timeline.false_verdicts;
    // Stewards remember deaths, and the recovery time of a node doubles with each one.
    lab.restart_stewards()?;
    await_alive(lab, LIMIT)
}
