//! `lab bench echo`: measures the cost of an echo in the kernel, and the round trip time, for each echo
//! route.

mod cost;
mod figures;
mod idle;
mod packet;
mod subject;

use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use xtask_options::{Echo, EchoOptions};

use self::cost::Program;
use self::figures::{BackgroundLoad, Figures};
use self::subject::{INTERVAL, Subject};
use crate::mesh::load::Load;
use crate::progress::Progress;

/// Measures round trips, then the programs that the agents leave.
pub(super) fn run(options: &EchoOptions, detector: &Path) -> Result<ExitCode> {
    ensure!(
        options.rounds > 0 && options.seconds > 0,
        "--rounds, --seconds: at least 1 is needed"
    );
    let mut progress = Progress::terminal();
    let up = |echo| Subject::up(echo, detector, &mut progress);
    let routes = [Echo::Tc, Echo::Xdp, Echo::User].into_iter();
    let mut subjects = routes.map(up).collect::<Result<Vec<_>>>()?;
    let mut figures = Figures::default();
    progress.stage("round trips", |_| {
        measure_round_trips(options, &mut subjects, &mut figures)
    })?;
    progress.stage("packets", |_| {
        run_programs(options.rounds, &subjects, &mut figures)
    })?;
    if let Some(path) = &options.json {
        let config = json!({ "rounds": options.rounds, "seconds": options.seconds, "probe_each_ms": INTERVAL.as_millis() });
        figures.write(config, path)?;
    }
    write!(std::io::stdout(), "{figures}").context("writing to the terminal")?;
    Ok(ExitCode::SUCCESS)
}

fn measure_round_trips(options: &EchoOptions, subjects: &mut [Subject], figures: &mut Figures) -> Result<()> {
    let loads = [
        (BackgroundLoad::Idle, Load::default()),
        (BackgroundLoad::Loops, Load::loops()?),
    ];
    for _ in 0..options.rounds {
        for (background, load) in &loads {
            for subject in &mut *subjects {
                load.on(subject.address()?)?;
                let echoes = subject.probe_for(Duration::from_secs(options.seconds))?;
                load.off()?;
                figures.add_echoes(*background, subject.echo, &echoes)?;
            }
        }
    }
    Ok(())
}

fn run_programs(rounds: usize, subjects: &[Subject], figures: &mut Figures) -> Result<()> {
    let in_kernel = subjects.iter().filter(|subject| subject.echo != Echo::User);
    let mut programs = in_kernel.map(Program::of).collect::<Result<Vec<_>>>()?;
    for _ in 0..rounds {
        for program in &mut programs {
            for (kind, ns) in program.measure()? {
                figures.add_cost(program.echo, kind, ns);
            }
        }
    }
    for (program, ns) in idle::measure(rounds)? {
        figures.add_idle_cost(program, ns);
    }
    Ok(())
}
