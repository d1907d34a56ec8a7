//! One row of the detection bench. It has a mesh of its own, in which hosts are cut one after the other.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_controller::incident::IncidentRecord;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use xtask_options::{Echo, Realtime};

use super::check_echo;
use super::cuts::Cuts;
use crate::lab::Launcher;
use crate::mesh::load::{Kind, Load};
use crate::mesh::{Death, Delay, Mesh, MeshOptions, MissingFeature, STEWARDS, dead_evidence};
use crate::progress::Progress;

/// Time limit for the verdicts after a cut. A cut without a verdict by then has none.
const LIMIT: Duration = Duration::from_secs(4);
/// Wait before the first cut. The agents measure wrong round trips while a dozen processes start, and must
/// forget them.
const WARM_UP: Duration = Duration::from_secs(5);
/// Minimum time between "all members Alive" and a cut.
const SETTLE: Duration = Duration::from_secs(1);
/// The cut comes at a random moment of this time.
const SPREAD: Duration = Duration::from_secs(1);
/// Time limit for a healed host to boot and to be heard by all.
const HEAL_LIMIT: Duration = Duration::from_secs(60);
/// Wait after the last cut, as stewards may still publish false verdicts.
const LAST: Duration = Duration::from_secs(2);

/// End of a row's name. The usual scheduling has none.
const fn suffix(realtime: Realtime) -> &'static str {
    match realtime {
        Realtime::Fifo => "",
        Realtime::Nice => "/nice",
        Realtime::Normal => "/normal",
    }
}

/// Start of the text with which an agent reports this scheduling.
const fn scheduling_word(realtime: Realtime) -> &'static str {
    match realtime {
        Realtime::Fifo => "SCHED_FIFO",
        Realtime::Nice => "nice",
        Realtime::Normal => "normal",
    }
}

/// Returns the features that the agents lack with this scheduling.
fn missing_features(realtime: Realtime, nodes: u8) -> BTreeMap<String, MissingFeature> {
    let names = (1..=nodes).map(|number| format!("node-{number}"));
    let without = |name| (name, MissingFeature::of_capabilities(&["sys_nice"]));
    match realtime {
        Realtime::Normal => names.map(without).collect(),
        Realtime::Fifo | Realtime::Nice => BTreeMap::new(),
    }
}

/// Conditions of one series.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    pub(super) kind: Kind,
    pub(super) echo: Echo,
    pub(super) delay: Option<Delay>,
    pub(super) realtime: Realtime,
    /// See [`MeshOptions::request`].
    pub(super) request: Option<u32>,
}

/// Parameters of a measurement.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan<'a> {
    pub(super) detector: &'a Path,
    pub(super) nodes: u8,
    pub(super) kills: usize,
    pub(super) profile: &'a str,
    pub(super) seed: u64,
    pub(super) verbose: bool,
}

/// Results of a row, in ms from the cut.
#[derive(Debug)]
pub(super) struct Samples {
    /// Durations of the cuts.
    pub(super) cuts: Cuts,
    /// Times at which the first probe that counted as lost was sent.
    pub(super) first_loss: Vec<f64>,
    /// Times from that probe to the last lost one that the verdict needed.
    pub(super) span: Vec<f64>,
    /// Times from that last probe to the verdict.
    pub(super) after_span: Vec<f64>,
    /// Verdicts of the steward that acts first.
    pub(super) verdict: Vec<f64>,
    /// Verdicts of the last steward.
    pub(super) verdict_last: Vec<f64>,
    /// Verdicts `Dead` about hosts that were not cut.
    pub(super) wrong: Vec<IncidentRecord>,
}

impl Row {
    pub(super) fn name(&self) -> String {
        let kind = if self.delay.is_some() {
            "delayed"
        } else {
            self.kind.word()
        };
        let request = self
            .request
            .map(|request| format!("/{request}m"))
            .unwrap_or_default();
        format!("{kind}/{}{}{request}", self.echo.word(), suffix(self.realtime))
    }

    /// Measures the row.
    pub(super) fn measure(&self, plan: Plan<'_>, progress: &mut Progress) -> Result<Samples> {
        let options = MeshOptions {
            nodes: plan.nodes,
            echo: self.echo.word().to_owned(),
            profile: plan.profile.to_owned(),
            delay: self.delay,
            has_cpu_group: self.kind == Kind::Starved || self.realtime == Realtime::Nice,
            request: self.request.filter(|_| self.kind != Kind::Starved),
            missing_features: missing_features(self.realtime, plan.nodes),
            ..MeshOptions::new("bench", plan.detector.to_owned(), Launcher::this())
        };
        let mesh = Mesh::up(&options, progress)?;
        for node in mesh.nodes() {
            check_echo(self.echo, &mesh.agent(node)?).with_context(|| node.to_owned())?;
        }
        if self.kind != Kind::Starved {
            check_realtime(&mesh, self.realtime)?;
        }
        let first = mesh.stewards().next().map(str::to_owned);
        let first = first.context("a mesh without stewards")?;
        let mut run = Run {
            load: Load::new(self.kind, &mesh)?,
            nodes: mesh.nodes().map(str::to_owned).collect(),
            first,
            random: SmallRng::seed_from_u64(plan.seed),
            samples: Samples {
                cuts: Cuts::wanted(plan.kills),
                first_loss: Vec::new(),
                span: Vec::new(),
                after_span: Vec::new(),
                verdict: Vec::new(),
                verdict_last: Vec::new(),
                wrong: Vec::new(),
            },
            verbose: plan.verbose,
            mesh,
        };
        std::thread::sleep(WARM_UP);
        while !run.samples.cuts.are_enough() {
            run.cut(progress)?;
        }
        std::thread::sleep(LAST);
        run.end(progress)
    }
}

/// A row that is being measured.
struct Run {
    load: Load,
    nodes: Vec<String>,
    /// The steward that acts first.
    first: String,
    random: SmallRng,
    samples: Samples,
    verbose: bool,
    mesh: Mesh,
}

impl Run {
    /// Cuts a host, waits for the verdicts, and heals the host.
    fn cut(&mut self, progress: &mut Progress) -> Result<()> {
        let index = self.random.random_range(0..self.nodes.len());
        let victim = self.nodes.get(index).context("a mesh without agents")?.clone();
        let wait = SETTLE + SPREAD.mul_f64(self.random.random::<f64>());
        self.mesh.await_ready(HEAL_LIMIT)?;
        self.load.on(self.mesh.address(&victim)?)?;
        std::thread::sleep(wait);
        let started = Instant::now();
        let death = self.mesh.cut(&victim)?;
        let verdicts = self
            .mesh
            .await_verdicts(&death, LIMIT.saturating_sub(started.elapsed()))?;
        self.load.off()?;
        self.mesh.heal(&victim)?;
        let steps = death.steps;
        if !self.samples.cuts.note(steps.started, steps.ended, progress)? {
            return Ok(());
        }
        if verdicts.len() == usize::from(STEWARDS) {
            let times = verdicts.values().map(|entry| death.ms(entry));
            self.samples.verdict_last.extend(times.reduce(f64::max));
        }
        match verdicts.get(&self.first) {
            Some(entry) => self.record(&death, entry, progress)?,
            None => progress.print(format!("{victim}: no verdict within {} s", LIMIT.as_secs())),
        }
        Ok(())
    }

    fn record(&mut self, death: &Death, entry: &IncidentRecord, progress: &mut Progress) -> Result<()> {
        self.samples.verdict.push(death.ms(entry));
        if let Some(evidence) = dead_evidence(entry)
            && let Some(age) = evidence.first_loss_us
        {
            let first = death.ms_at(entry.at_us.saturating_sub(age));
            let last = death.ms_at(entry.at_us.saturating_sub(age) + evidence.span_us);
            self.samples.first_loss.push(first);
            self.samples.span.push(last - first);
            self.samples.after_span.push(death.ms(entry) - last);
        }
        if self.verbose {
            let step = serde_json::to_string(&entry.step)?;
            progress.print(format!("{} after {:.1} ms: {step}", death.node, death.ms(entry)));
        }
        Ok(())
    }

    fn end(mut self, progress: &mut Progress) -> Result<Samples> {
        if let Some(rate) = self.load.foreign_rate() {
            progress.print(format!("{rate:.0} foreign packets a second"));
        }
        if self.mesh.dropped_frames() > 0 {
            progress.print(format!("the relay dropped {} frames", self.mesh.dropped_frames()));
        }
        self.samples.wrong = self.mesh.false_verdicts()?;
        drop(self.load);
        self.mesh.down()?;
        Ok(self.samples)
    }
}

/// Fails if the agents run with another scheduling than the row's, as the figures would be wrong.
fn check_realtime(mesh: &Mesh, realtime: Realtime) -> Result<()> {
    for node in mesh.nodes() {
        let scheduling = mesh.agent(node)?.scheduling;
        ensure!(
            scheduling.starts_with(scheduling_word(realtime)),
            "{node} runs with {scheduling}, and not with {}",
            scheduling_word(realtime)
        );
    }
    Ok(())
}
