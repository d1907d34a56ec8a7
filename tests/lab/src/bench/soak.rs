//! `lab bench soak`: runs a mesh for a long time, restarts its hosts under changing load, and finds what grows.
//!
//! A run has six parts of the same length, with the same loads and restarts. The first part warms up. The second one is
//! compared with the last one.

mod gates;
mod growth;
mod sampler;
mod schedule;
mod usage;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use serde_json::json;
use xtask_options::SoakOptions;

use self::growth::Comparison;
use self::sampler::Sampler;
use self::schedule::{End, Round, rounds};
use crate::lab::Launcher;
use crate::mesh::load::{Kind, Load};
use crate::mesh::{Mesh, MeshOptions};
use crate::progress::Progress;

/// Number of parts. The first one warms up.
const PARTS: usize = 6;
/// Shortest time for a restart: the load acts for a while, the host ends, boots, and is heard by all.
const SHORTEST_ROUND: Duration = Duration::from_secs(10);
/// Samples of each process in each part.
const SAMPLES: u32 = 60;
/// Time limit for the verdicts after a power cut.
const VERDICT_LIMIT: Duration = Duration::from_secs(4);
/// Time limit for all members to be heard again after a restart. Busy loops may use the processors meanwhile.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// Wait after the last restart, as stewards may still publish false verdicts.
const LAST: Duration = Duration::from_secs(2);

/// Runs the bench. After a failure, it reports the samples until then.
pub(super) fn run(options: &SoakOptions, detector: &Path) -> Result<ExitCode> {
    if options.gates {
        return gates::run(options, detector);
    }
    let part = Duration::from_secs(options.minutes * 60) / u32::try_from(PARTS)?;
    let limit = usize::try_from(part.as_secs() / SHORTEST_ROUND.as_secs())?;
    ensure!(
        limit >= 2,
        "--minutes {}: at least 2 are needed, for both kinds of restarts in each part",
        options.minutes
    );
    let mut progress = Progress::terminal();
    let mesh = Mesh::up(
        &MeshOptions::new("soak", detector.to_owned(), Launcher::this()),
        &mut progress,
    )?;
    let (agents, stewards): (Vec<_>, Vec<_>) = (
        mesh.nodes().map(str::to_owned).collect(),
        mesh.stewards().map(str::to_owned).collect(),
    );
    let rounds = rounds(&agents, &stewards, options.seed, limit);
    let mut soak = Soak {
        load: Load::new(Kind::Busy, &mesh)?,
        part,
        cuts: 0,
        mesh,
    };
    let config = json!({
        "minutes": options.minutes,
        "seed": options.seed,
        "parts": PARTS,
        "rounds": rounds.iter().map(|round| format!("{round:?}")).collect::<Vec<_>>(),
        "rule": "the median of part 5 is compared with that of part 1; part 0 warms up",
    });
    detector_bench::run("soak", config, options.json.as_deref(), |report| {
        let sampler = Sampler::start(part / SAMPLES);
        let outcome = soak.run_parts(&rounds, &sampler, &mut progress);
        let samples = sampler.stop()?;
        let wrong = soak.mesh.false_verdicts()?;
        for entry in &wrong {
            progress.print(format!("FALSE VERDICT: {}", serde_json::to_string(entry)?));
        }
        report.false_verdicts = wrong.len();
        report.count("declared_power_cuts", soak.cuts);
        growth::add_samples(report, &samples);
        outcome?;
        let compared = Comparison::all(&samples, agents.iter().chain(&stewards), 1, PARTS - 1)?;
        compared.iter().for_each(|host| host.add_to(report));
        drop(soak.load);
        soak.mesh.down()?;
        let grown: Vec<_> = compared.iter().flat_map(Comparison::growth).collect();
        if !grown.is_empty() {
            bail!("{}", grown.join("\n"));
        }
        ensure!(
            wrong.is_empty(),
            "{} verdicts declared a living host dead",
            wrong.len()
        );
        Ok(())
    })
}

/// A mesh whose hosts are restarted under changing load.
struct Soak {
    load: Load,
    /// Length of a part.
    part: Duration,
    /// Number of agents' hosts that lost their power.
    cuts: usize,
    mesh: Mesh,
}

impl Soak {
    fn run_parts(&mut self, rounds: &[Round], sampler: &Sampler, progress: &mut Progress) -> Result<()> {
        let length = self.part / u32::try_from(rounds.len())?;
        for part in 0..PARTS {
            sampler.begin(part);
            progress.stage(&format!("part {} of {PARTS}", part + 1), |_| {
                rounds.iter().try_for_each(|round| {
                    let description = || format!("{round:?}, in part {}", part + 1);
                    self.run_round(round, length).with_context(description)
                })
            })?;
        }
        self.load.off()?;
        std::thread::sleep(LAST);
        Ok(())
    }

    /// Restarts a host in the middle of a period with its load.
    fn run_round(&mut self, round: &Round, length: Duration) -> Result<()> {
        let started = Instant::now();
        let Round { host, end, load } = round;
        match load {
            Kind::Busy => self.load.on(self.mesh.address(host)?)?,
            Kind::Idle | Kind::Starved => self.load.off()?,
        }
        std::thread::sleep(length / 4);
        match end {
            End::Process => {
                self.mesh.end(host, Signal::KILL)?;
                self.mesh.start(host)?;
            }
            End::Power => {
                if self.mesh.nodes().any(|node| node == host) {
                    self.mesh.cut_for_all(host, VERDICT_LIMIT)?;
                    self.cuts += 1;
                } else {
                    self.mesh.cut(host)?;
                }
                self.mesh.heal(host)?;
            }
        }
        self.mesh.await_ready(READY_LIMIT)?;
        std::thread::sleep(length.saturating_sub(started.elapsed()));
        Ok(())
    }
}
