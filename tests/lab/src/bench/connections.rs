//! `lab bench failover --connections`: the series `connections/SCENE/VERSION/*`. Each scene runs with this detector (`ours`), and
//! then in another lab with the last release (`previous`). Times are in ms from the fault.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::{ConnectionScene, FailoverOptions};

use super::failover::phase;
use crate::failover::await_alive;
use crate::failover::connections::{Fault, Results, Scene};
use crate::lab::{Lab, Launcher};
use crate::network::Network;
use crate::options::{DetectorOptions, Options, ProxyMode};
use crate::progress::Progress;

const LIMIT: Duration = Duration::from_secs(120);

/// The lengths of the gaps in ms, one for each round in turn.
const GAPS: [u64; 5] = [500, 200, 1_000, 1_500, 2_000];

/// One scene with one detector.
#[derive(Debug)]
pub struct Part {
    /// Its scene.
    pub scene: ConnectionScene,
    /// Its detector.
    pub detector: DetectorOptions,
    /// The start of the names of its series.
    name: String,
    rounds: usize,
}

/// Runs the bench. `measure` starts the lab of a part, and calls [`Part::play`].
///
/// # Errors
/// Fails if `measure` does.
pub fn run(
    wanted: &FailoverOptions,
    detector: &Path,
    measure: impl Fn(&Part, &mut Report) -> Result<()>,
) -> Result<ExitCode> {
    let rounds = wanted.connections.unwrap_or_default().into();
    let config = json!({"connections": rounds, "profile": wanted.profile, "request_limit_ms": 3_000,
                        "requests_per_second": 100, "gaps_ms": GAPS});
    detector_bench::run("failover", config, wanted.json.as_deref(), |report| {
        for scene in wanted.scenes() {
            let versions = [
                ("ours", Some(detector), "enforce"),
                ("previous", wanted.previous_detector.as_deref(), "enforce"),
                (
                    "observe",
                    (scene == ConnectionScene::Gaps).then_some(detector),
                    "observe",
                ),
            ];
            for (version, binary, mode) in versions {
                let Some(binary) = binary else { continue };
                let part = Part {
                    scene,
                    detector: DetectorOptions::new(binary, &wanted.profile, mode),
                    name: format!("connections/{}/{version}", scene.name()),
                    rounds,
                };
                report.part(&part.name, |report| measure(&part, report))?;
            }
        }
        Ok(())
    })
}

impl Part {
    /// Measures a part that needs no guest.
    ///
    /// # Errors
    /// Fails if the lab or a round does.
    pub fn measure(&self, launcher: &Launcher, report: &mut Report) -> Result<()> {
        let mut options = Options::unique("connections").with_detector(self.detector.clone());
        let scene = match self.scene {
            ConnectionScene::Quiet => Scene::QUIET,
            ConnectionScene::Busy => Scene::BUSY,
            ConnectionScene::Iptables => {
                options.proxy.mode = ProxyMode::Iptables;
                Scene::BUSY
            }
            ConnectionScene::Flannel => {
                options.network = Network::Flannel;
                Scene::BUSY
            }
            ConnectionScene::Dns => Scene::DNS,
            ConnectionScene::Full => Scene::FULL,
            ConnectionScene::WithoutApi => Scene::WITHOUT_API,
            ConnectionScene::TwoOfFive => {
                options.real = 5;
                Scene::TWO_NODES
            }
            ConnectionScene::Gaps => Scene::gap(Duration::ZERO),
            ConnectionScene::Guest => bail!("this scene boots a guest: the program `guests` runs it"),
        };
        let lab = Lab::up(&options, launcher, &mut Progress::terminal())?;
        scene.deploy(&lab)?;
        self.play(scene, &lab, || await_alive(&lab, LIMIT), report)?;
        lab.down()
    }

    /// Plays all rounds in a lab that has the scene's workload.
    ///
    /// # Errors
    /// Fails if a round does.
    pub fn play(
        &self,
        mut scene: Scene,
        lab: &Lab,
        await_alive: impl Fn() -> Result<()>,
        report: &mut Report,
    ) -> Result<()> {
        for (round, gap) in (0..self.rounds).zip(GAPS.into_iter().cycle()) {
            if let Fault::Gap(length) = &mut scene.fault {
                *length = Duration::from_millis(gap);
            }
            if round > 0 {
                scene.restore(lab)?;
            }
            await_alive()?;
            // The longest period that matters here is kube-proxy's second.
            let results = scene.play(lab, phase(round) / 5)?;
            eprintln!("{} {}: {results}", self.name, round + 1);
            self.add(&results, scene.fault, report)?;
        }
        Ok(())
    }

    fn add(&self, results: &Results, fault: Fault, report: &mut Report) -> Result<()> {
        let timeline = &results.timeline;
        report.false_verdicts += timeline.false_verdicts;
        let name = |series: &str| format!("{}/{series}", self.name);
        let is_death = !matches!(fault, Fault::Gap(_));
        report
            .extend(name("verdict"), Unit::Ms, timeline.verdict)
            .may_be_empty_if(!is_death);
        if is_death {
            report.count(name("pods"), timeline.pods);
            report.count(name("endpoint_returns"), results.endpoint_returns);
            let mut steps = vec![
                ("endpoints_first", timeline.endpoints_first),
                ("endpoints", timeline.endpoints),
                ("created", timeline.created),
                ("ready", timeline.ready),
            ];
            // The log of an agent in a guest is out of reach.
            if self.scene != ConnectionScene::Guest {
                steps.push(("agent_knows", results.agent_knows));
            }
            for (step, time) in steps {
                let time = time.with_context(|| format!("the round lacks the step {step}"))?;
                report.push(name(step), Unit::Ms, time);
            }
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
            if let Some(at) = results.agent_knows.filter(|_| is_death) {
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
