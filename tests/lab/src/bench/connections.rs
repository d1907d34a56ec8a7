//! `lab bench failover --connections`: the series `connections/SCENE/VERSION/*`. Each scene runs with this detector (`ours`), and
//! then with each other [`Variant`], in a lab of its own. Times are in ms from the fault.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_bench::{NEVER, Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;
use xtask_options::scenes::{ConnectionScene, Fault, GAPS, GuestRole, SHORT_GAPS, Variant, Workload};

use super::failover::phase;
use crate::detector::DEPLOY;
use crate::failover::connections::outage::{Findings, Stage};
use crate::failover::connections::{ManyGaps, Results, Scene, Turnover, options};
use crate::failover::gap::Gap;
use crate::failover::round::await_recovery;
use crate::failover::round::{await_alive, renew_stewards};
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, EnvVar};
use crate::progress::Progress;
use crate::prometheus::offer_metrics;
use crate::topology::STEWARDS;

const LIMIT: Duration = Duration::from_secs(120);

/// The manual's recipe for full nodes.
const HIGH_LIMIT: [&str; 2] = ["--kube-api-qps=100", "--kube-api-burst=200"];

/// One scene with one detector.
#[derive(Debug)]
pub struct Part {
    /// Its scene.
    pub scene: ConnectionScene,
    /// Its detector.
    pub detector: DetectorOptions,
    /// The start of the names of its series.
    pub name: String,
    /// The manifests of its detector, for their alerts.
    deploy: Option<PathBuf>,
    variant: Variant,
    rounds: usize,
}

/// Runs the bench. `measure` starts the lab of a part, and calls [`Part::play`].
///
/// # Errors
/// Fails if `measure` does, but only after all other parts.
pub fn run(
    wanted: &FailoverOptions,
    detector: &Path,
    measure: impl Fn(&Part, &mut Report) -> Result<()>,
) -> Result<ExitCode> {
    let rounds = wanted.connections.unwrap_or_default();
    let config = json!({"connections": rounds, "profile": wanted.profile, "request_limit_ms": 3_000,
                        "requests_per_second": 100, "gaps_ms": GAPS, "short_gaps_ms": SHORT_GAPS});
    super::run_failover(config, wanted, |report| {
        if !wanted.join.is_empty() {
            return wanted.join.iter().try_for_each(|file| report.join(file));
        }
        let mut failed = Vec::new();
        for scene in wanted.scenes() {
            for part in wanted
                .variants(scene)
                .filter_map(|variant| Part::new(wanted, detector, scene, variant))
            {
                let clock = Instant::now();
                if let Err(error) = report.part(&part.name, |report| measure(&part, report)) {
                    eprintln!("{error:#}");
                    failed.push(format!("{error:#}"));
                }
                eprintln!("{} took {:.0?}", part.name, clock.elapsed());
            }
        }
        ensure!(failed.is_empty(), "{}", failed.join("\n"));
        Ok(())
    })
}

impl Part {
    /// None: it needs the last release, which this run leaves out.
    fn new(wanted: &FailoverOptions, ours: &Path, scene: ConnectionScene, variant: Variant) -> Option<Self> {
        let (binary, deploy) = match variant {
            Variant::Previous => (
                wanted.previous_detector.as_deref()?,
                wanted.previous_deploy.clone(),
            ),
            _ => (ours, Some(DEPLOY.into())),
        };
        let mode = if matches!(variant, Variant::Observe | Variant::Floor) {
            "observe"
        } else {
            "enforce"
        };
        let mut detector = DetectorOptions::new(binary, &wanted.profile, mode);
        if scene.has_paused.is_some() {
            detector = detector.learning();
        }
        let move_after = match variant {
            Variant::AtOnce => Some("0"),
            _ => scene.move_after,
        };
        if let Some(seconds) = move_after {
            detector
                .steward_env
                .push(EnvVar::new("DETECTOR_MOVE_AFTER", seconds));
        }
        if scene.fault == Fault::CutAfterGaps {
            offer_metrics(&mut detector);
        }
        let runs_once = scene.all_etcd_members
            || scene.workload == Workload::Quota
            || (scene.gaps.is_empty() && variant == Variant::Observe);
        Some(Self {
            scene,
            detector,
            name: format!("connections/{}/{}", scene.name, variant.name()),
            deploy,
            variant,
            rounds: if runs_once {
                1
            } else {
                wanted.connections.unwrap_or_default().into()
            },
        })
    }

    /// Measures a part that needs no guest.
    pub fn measure(&self, launcher: &Launcher, report: &mut Report) -> Result<()> {
        ensure!(
            self.scene.guest.is_none(),
            "this scene boots a guest: the program `guests` runs it"
        );
        if matches!(self.scene.fault, Fault::Outage(_)) {
            return self.measure_outage(launcher, report);
        }
        let mut options = options(&self.scene).with_detector(self.detector.clone());
        let mut scene = Scene::from(&self.scene);
        match self.variant {
            Variant::Floor => scene.fault = Fault::ScaleUp,
            Variant::HighLimit => options.controller_flags = HIGH_LIMIT.map(str::to_owned).into(),
            Variant::Observe => scene.is_observed = true,
            Variant::Ours | Variant::AtOnce | Variant::Previous => {}
        }
        let lab = Lab::up(&options, launcher, &mut Progress::terminal())?;
        if usize::from(self.scene.nodes) > STEWARDS {
            // Otherwise the first round could have its stewards on other nodes than the later ones.
            renew_stewards(&lab)?;
        }
        if let Some(node) = self.scene.has_paused {
            await_alive(&lab, LIMIT)?;
            Gap::lasting(&lab, node, Duration::from_secs(8))?;
            await_recovery(&lab, node, LIMIT)?;
        }
        scene.deploy(&lab)?;
        self.play(scene, &lab, || await_alive(&lab, LIMIT), report)?;
        lab.down()
    }

    /// Fails after the last round if this detector has done harm in a partition. A slow round is no failure, because the next run
    /// would measure it again, and only the fast runs would be stored.
    fn measure_outage(&self, launcher: &Launcher, report: &mut Report) -> Result<()> {
        let is_observed = self.variant == Variant::Observe;
        let mut stage = Stage::up(&self.scene, self.detector.clone(), is_observed, launcher)?;
        let mut misses = Vec::new();
        for (round, pause) in self.rounds() {
            let findings = stage.play(pause)?;
            eprintln!("{} {}: {findings}", self.name, round + 1);
            self.add_findings(&findings, report);
            if let Findings::Partition(..) = findings {
                misses.extend(findings.misses());
            }
        }
        stage.down()?;
        ensure!(
            self.variant != Variant::Ours || misses.is_empty(),
            "these series have missed their goal: {misses:?}"
        );
        Ok(())
    }

    fn add_findings(&self, findings: &Findings, report: &mut Report) {
        let name = |series: &str| format!("{}/{series}", self.name);
        match findings {
            Findings::Deaths {
                verdict,
                ready,
                false_verdicts,
                clients,
                ..
            } => {
                report.false_verdicts += false_verdicts;
                for (step, time) in [("verdict", verdict), ("ready", ready)] {
                    report.add(name(step), vec![time.unwrap_or(NEVER)]).may_be_empty();
                }
                for (client, tally) in clients {
                    let name = |series| name(&format!("{client}/{series}"));
                    report.count(name("sent"), tally.sent);
                    report.count(name("failed"), tally.failed.len());
                    report
                        .extend(name("last_failed"), Unit::Ms, tally.failed.last().copied())
                        .may_be_empty();
                }
            }
            Findings::Partition(_, harm) => {
                for (series, count) in harm.counts() {
                    report.count(name(series), count);
                }
            }
        }
    }

    /// Plays all rounds in a lab that has the scene's workload.
    pub fn play(
        &self,
        mut scene: Scene,
        lab: &Lab,
        await_alive: impl Fn() -> Result<()>,
        report: &mut Report,
    ) -> Result<()> {
        let mut gaps = self.scene.gaps.iter().cycle();
        for (round, pause) in self.rounds() {
            if let Some(ms) = gaps.next() {
                scene.fault = Fault::Gap(Duration::from_millis(*ms));
            }
            if round > 0 {
                scene.restore(lab)?;
            }
            await_alive()?;
            if scene.fault == Fault::CutAfterGaps {
                self.play_many_gaps(&scene, lab, report)?;
            }
            self.add(round, &scene.play(lab, pause)?, &scene, report)?;
        }
        Ok(())
    }

    /// The number of each round, and the pause before its fault.
    pub fn rounds(&self) -> impl Iterator<Item = (usize, Duration)> {
        // The longest period that matters here is kube-proxy's second.
        (0..self.rounds).map(|round| (round, phase(round) / 5))
    }

    fn play_many_gaps(&self, scene: &Scene, lab: &Lab, report: &mut Report) -> Result<()> {
        let deploy = self.deploy.as_ref().context("--previous-deploy DIR is missing")?;
        let gaps = ManyGaps::play(scene, lab, &deploy.join("alerts.yaml"))?;
        let prefix = format!("{}/gaps", self.name);
        eprintln!("{prefix}: {gaps:?}");
        report.false_verdicts += gaps.false_verdicts;
        report.count(format!("{prefix}/verdicts"), gaps.verdicts);
        report.count(format!("{prefix}/alerts"), gaps.alerts.len());
        add_turnover(&prefix, &gaps.turnover, report);
        report.record(json!({"alerts": gaps.alerts}))
    }

    /// Prints a round, and adds it to the series.
    pub fn add(&self, round: usize, results: &Results, scene: &Scene, report: &mut Report) -> Result<()> {
        let fault = scene.fault;
        eprintln!("{} {}: {results}", self.name, round + 1);
        let timeline = &results.timeline;
        report.false_verdicts += timeline.false_verdicts;
        let name = |series: &str| format!("{}/{series}", self.name);
        let is_real = !scene.real.is_empty();
        let is_death = !matches!(fault, Fault::Gap(_) | Fault::Flapping | Fault::ScaleUp);
        report
            .extend(name("verdict"), Unit::Ms, timeline.verdict)
            .may_be_empty_if(!is_death);
        report.count(name("pods"), timeline.pods);
        add_turnover(&self.name, &results.turnover, report);
        if let Some(length) = results.length {
            report.push(name("length"), Unit::Ms, length);
        } else {
            report.count(name("unreplaced"), results.unreplaced);
            report.count(name("endpoint_returns"), results.endpoint_returns);
            let mut steps = vec![("created", timeline.created)];
            steps.extend((!scene.is_cordoned).then_some(("ready", timeline.ready)));
            if fault != Fault::ScaleUp {
                steps.push(("endpoints_first", timeline.endpoints_first));
                steps.push(("endpoints", timeline.endpoints));
                // The log of an agent in a guest is out of reach.
                if self.scene.guest != Some(GuestRole::Entry) {
                    steps.push(("agent_knows", results.agent_knows));
                }
            }
            for (step, time) in steps {
                // With real clients, pods may stay. But an agent always learns of them, so its log must say so.
                let may_stay = scene.is_observed || (is_real && step != "agent_knows");
                let is_optional = may_stay || matches!(fault, Fault::CutAfterGaps | Fault::Flapping);
                ensure!(time.is_some() || is_optional, "the round lacks the step {step}");
                report
                    .add(name(step), vec![time.unwrap_or(NEVER)])
                    .may_be_empty_if(is_optional);
            }
        }
        if let Some(effort) = &results.effort {
            report.count(name("requests"), effort.requests.values().sum());
            report.push(name("steward_cpu"), Unit::Ms, effort.steward_cpu_ms);
            report
                .add(name("handed_over"), vec![effort.handed_over.unwrap_or(NEVER)])
                .may_be_empty();
            report.record(json!({"part": self.name, "requests": effort.requests}))?;
        }
        if let Some(election) = results.election {
            report.push(name("election"), Unit::Ms, election);
        }
        for (worker, freed) in &results.locks {
            report
                .add(
                    name(&format!("{worker}_lock/freed")),
                    vec![freed.unwrap_or(NEVER)],
                )
                .may_be_empty();
        }
        for (client, tally) in &results.clients {
            let name = |series| name(&format!("{client}/{series}"));
            report.count(name("sent"), tally.sent);
            report.count(name("failed"), tally.failed.len());
            report.count(name("delayed"), tally.delayed);
            report.count(name("failed_open"), tally.failed_open);
            report
                .extend(name("last_failed"), Unit::Ms, tally.failed.last().copied())
                .may_be_empty();
            if is_real {
                report.count(name("interrupted"), tally.interrupted);
                report.push(name("unblocked"), Unit::Ms, tally.unblocked);
                report
                    .add(name("recovered"), vec![tally.recovered.unwrap_or(NEVER)])
                    .may_be_empty();
            } else if let Some(at) = results.agent_knows.filter(|_| is_death) {
                report.count(name("failed_once_known"), tally.failed_from(at));
                // kube-proxy can be done before any connection draws a dead pod.
                report
                    .add(name("added_delay"), tally.added_delays.clone())
                    .may_be_empty();
            }
        }
        Ok(())
    }
}

fn add_turnover(prefix: &str, turnover: &Turnover, report: &mut Report) {
    report.count(format!("{prefix}/pods_created"), turnover.created);
    report.count(format!("{prefix}/pods_ended"), turnover.ended);
    report.count(format!("{prefix}/bystanders_ended"), turnover.bystanders_ended);
}
