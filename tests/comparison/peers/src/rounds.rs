//! Power cuts in meshes that run side by side.
//!
//! In each round, one node dies in each mesh that is ready, at the same moment. Dead nodes boot again between the rounds,
//! so that this work disturbs few measurements. A mesh that needs longer than a round misses the next ones.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use detector_bench::Report;
use detector_lab::bench::cuts::Cuts;
use detector_lab::lab::Launcher;
use detector_lab::mesh::MeshOptions;
use detector_lab::mesh::load::Load;
use detector_lab::power::Cut;
use detector_lab::progress::Progress;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use xtask_options::PeerName;

use crate::cell::CellKey;
use crate::cluster::Cluster;
use crate::network::PeerMesh;
use crate::ours::{OwnMesh, Tuning};
use crate::peer::{self, MeshSize};
use crate::plan::{Phase, PlannedCell};
use crate::sample::Sample;
use crate::settings_of;
use crate::usage::{Reading, Usage};

/// Describes the load of busy rows.
pub(crate) const LOAD: &str =
    "32 busy loops, and 20000 foreign packets a second to the node that dies next, until its death is known";
/// Time limit for all nodes to meet, or twice the limit for a death if that is longer. After it, the bench goes on: some
/// detectors accuse living nodes all the time.
const JOIN_LIMIT: Duration = Duration::from_secs(60);
/// The first round waits this long for all nodes to meet.
const START_PART: Duration = Duration::from_secs(65);
/// A round waits this long for nodes that join.
const JOIN_PART: Duration = Duration::from_secs(5);
/// Wait after the start. All detectors then know their round trips.
const WARM_UP: Duration = Duration::from_secs(4);
/// Time between "all nodes live" and the measurement of the consumption.
const SETTLE: Duration = Duration::from_secs(1);
/// The cut comes at a random moment after this time, and before twice this time.
const PAUSE: Duration = Duration::from_millis(600);
/// A round waits this long until all deaths are known.
const DEATH_PART: Duration = Duration::from_secs(8);
/// Interval of checks for a death. The times of the statements are exact all the same.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// State of a mesh.
#[derive(Debug)]
enum State {
    /// A node has booted, and the others have not met it yet.
    Joining(Instant),
    /// All nodes live.
    Ready,
    /// A node is dead.
    Dead { cut: Cut, at: Instant, usage: Usage },
}

/// A mesh and its place in the result.
#[derive(Debug)]
struct Track {
    key: CellKey,
    cluster: Box<dyn Cluster>,
    cuts: Cuts,
    /// Whether its nodes have not all met in time once. Then they accuse each other all the time, and it is not worth
    /// waiting again.
    is_restless: bool,
    state: State,
}

/// Measures one phase after the other.
#[derive(Debug)]
pub(crate) struct Rounds<'a> {
    pub(crate) detector: &'a Path,
    tuning: Tuning,
    pub(crate) random: SmallRng,
    pub(crate) progress: Progress,
    tracks: Vec<Track>,
}

impl<'a> Rounds<'a> {
    pub(crate) fn new(detector: &'a Path, tuning: Tuning, seed: u64) -> Self {
        Self {
            detector,
            tuning,
            random: SmallRng::seed_from_u64(seed),
            progress: Progress::terminal(),
            tracks: Vec::new(),
        }
    }

    /// Measures those cells of a phase that have a report in `parts`.
    pub(crate) fn run_phase(&mut self, phase: &Phase, parts: &mut [(CellKey, Report)]) -> Result<()> {
        for cell in phase {
            if report_of(cell.key, parts).is_some() {
                let track = self.start(cell).with_context(|| cell.key.to_string())?;
                self.tracks.push(track);
            }
        }
        let busy = self.tracks.first().filter(|track| track.key.row.is_busy);
        let load = busy.map(|track| Load::busy(track.cluster.hub())).transpose()?;
        for track in &mut self.tracks {
            let (key, until) = (track.key, Instant::now() + START_PART);
            track
                .join(until, &mut self.progress)
                .with_context(|| key.to_string())?;
        }
        std::thread::sleep(WARM_UP);
        while !self.tracks.is_empty() {
            self.run_round(load.as_ref(), parts)?;
            // A mesh ends after its last cut. So accusations count for the same time in each mesh.
            self.tracks.retain(|track| !track.cuts.are_enough());
        }
        for (key, report) in parts {
            report.record(settings_of(*key, &self.tuning))?;
        }
        Ok(())
    }

    /// Ends all meshes after an error. Their samples are in the report.
    pub(crate) fn abandon(&mut self) {
        self.tracks.clear();
    }

    fn start(&mut self, cell: &PlannedCell) -> Result<Track> {
        let key = cell.key;
        let size = MeshSize {
            nodes: key.row.nodes,
            setting: key.setting,
            multiplier: None,
        };
        let label = format!(
            "peer{}-{}-{}",
            key.peer as u8,
            u8::from(size.is_tuned()),
            size.nodes
        );
        let mut own = MeshOptions::new(&label, self.detector.to_owned(), Launcher::this());
        own.nodes = size.nodes;
        if size.is_tuned() {
            self.tuning.apply(&mut own);
        }
        let cluster = self.progress.stage(&format!("{key}: started"), |_| {
            Ok::<Box<dyn Cluster>, anyhow::Error>(match peer::of_name(key.peer) {
                None => Box::new(OwnMesh::start(&own)?),
                Some(peer) => Box::new(PeerMesh::start(peer, size, &label)?),
            })
        })?;
        Ok(Track {
            key,
            cluster,
            cuts: Cuts::wanted(cell.cuts),
            is_restless: false,
            state: State::Joining(Instant::now()),
        })
    }

    /// Cuts a node in each mesh that is ready, and records the deaths that are known.
    fn run_round(&mut self, load: Option<&Load>, parts: &mut [(CellKey, Report)]) -> Result<()> {
        let joined_by = Instant::now() + JOIN_PART;
        for track in &mut self.tracks {
            let key = track.key;
            track
                .join(joined_by, &mut self.progress)
                .with_context(|| key.to_string())?;
        }
        self.cut(load)?;
        let limit = match load {
            // The load must last until the death is known.
            Some(_) => self.tracks.iter().map(|track| track.cluster.limit()).max(),
            None => Some(DEATH_PART),
        };
        let known_by = Instant::now() + limit.unwrap_or_default();
        let mut known = vec![None; self.tracks.len()];
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            for (track, known) in self.tracks.iter_mut().zip(&mut known) {
                if known.is_none() {
                    *known = track.poll()?;
                }
            }
            let mut all = self.tracks.iter().zip(&known);
            if all.all(|(_, known)| known.is_some()) || Instant::now() > known_by {
                break;
            }
        }
        if let Some(load) = load {
            load.off()?;
        }
        for (track, known) in self.tracks.iter_mut().zip(known) {
            if let Some(Known::Death(sample)) = known
                && let Some(report) = report_of(track.key, parts)
            {
                track.record(sample, report, &mut self.progress)?;
            }
        }
        // Each round begins with another mesh.
        self.tracks.rotate_left(1);
        Ok(())
    }

    /// Measures the consumption of the meshes that are ready, and cuts a node in each of them.
    fn cut(&mut self, load: Option<&Load>) -> Result<()> {
        let is_ready = |track: &&mut Track| matches!(track.state, State::Ready);
        let mut ready: Vec<&mut Track> = self.tracks.iter_mut().filter(is_ready).collect();
        if ready.is_empty() {
            return Ok(());
        }
        let mut victims = Vec::new();
        for track in &ready {
            let any = self.random.random_range(1..=track.key.row.nodes);
            victims.push(track.cluster.only_victim().unwrap_or(any));
        }
        if let (Some(load), Some(track), Some(victim)) = (load, ready.first(), victims.first()) {
            load.on(track.cluster.address(*victim)?)?;
        }
        std::thread::sleep(SETTLE);
        let before: Vec<Reading> = ready
            .iter()
            .map(|track| track.read_usage())
            .collect::<Result<_>>()?;
        std::thread::sleep(PAUSE + PAUSE.mul_f64(self.random.random::<f64>()));
        let used = ready.iter().zip(&before);
        let used = used.map(|(track, before)| Ok(track.read_usage()?.since(before)));
        let used: Vec<Usage> = used.collect::<Result<_>>()?;
        for ((track, victim), usage) in ready.iter_mut().zip(victims).zip(used) {
            let cut = track.cluster.cut(victim)?;
            let at = Instant::now();
            track.state = State::Dead { cut, at, usage };
        }
        Ok(())
    }
}

fn report_of(key: CellKey, parts: &mut [(CellKey, Report)]) -> Option<&mut Report> {
    parts
        .iter_mut()
        .find_map(|(own, report)| (*own == key).then_some(report))
}

/// The end of a wait for a mesh in one round.
#[derive(Debug, Clone, Copy)]
enum Known {
    /// No node is dead.
    Nothing,
    /// All know of the death, or the time is over.
    Death(Sample),
}

impl Track {
    /// Waits until all nodes have met.
    fn join(&mut self, until: Instant, progress: &mut Progress) -> Result<()> {
        let State::Joining(since) = self.state else {
            return Ok(());
        };
        if self
            .cluster
            .await_ready(until.saturating_duration_since(Instant::now()))?
        {
            self.state = State::Ready;
        } else if self.is_restless || since.elapsed() > JOIN_LIMIT.max(self.cluster.limit() * 2) {
            self.is_restless = true;
            let missing = self.cluster.describe_missing();
            progress.print(format!("{}: goes on, although {missing}", self.key));
            self.state = State::Ready;
        }
        Ok(())
    }

    fn read_usage(&self) -> Result<Reading> {
        Reading::new(&self.cluster.hosts()?)
    }

    /// Returns what is known of the present death. Returns `None` if this is not complete yet.
    fn poll(&mut self) -> Result<Option<Known>> {
        let State::Dead { at, .. } = &self.state else {
            return Ok(Some(Known::Nothing));
        };
        let is_over = at.elapsed() > self.cluster.limit();
        let (sample, is_known) = self.cluster.poll_death()?;
        Ok((is_known || is_over).then_some(Known::Death(sample)))
    }

    /// Adds a death to the result, and boots the node again.
    fn record(&mut self, sample: Sample, report: &mut Report, progress: &mut Progress) -> Result<()> {
        let State::Dead { cut, usage, .. } = &self.state else {
            return Ok(());
        };
        let accused = self.cluster.take_accused()?;
        report.count(format!("{}/false", self.key), accused);
        if self.key.peer == PeerName::NodeFailureDetector {
            report.false_verdicts += accused;
        }
        if self.cuts.note(cut.started, cut.ended, progress)? {
            self.key.add(report, sample, *usage);
        }
        progress.print(format!("{}: {sample}, {accused} false", self.key));
        if !self.cuts.are_enough() {
            self.cluster.heal()?;
            self.state = State::Joining(Instant::now());
        }
        Ok(())
    }
}
