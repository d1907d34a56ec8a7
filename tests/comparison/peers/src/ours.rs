//! A mesh of our detector: agents and three stewards.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_controller::incident::{IncidentRecord, Step};
use detector_lab::mesh::{Death, Mesh, MeshOptions, MissingFeature, STEWARDS};
use detector_lab::netns::Namespace;
use detector_lab::power::Cut;
use detector_lab::proc::Process;
use detector_lab::progress::Progress;

use crate::cluster::Cluster;
use crate::journal::{Entry, Pairs, Statement};
use crate::network::FIRST_IN_LINE;
use crate::peer::{name, number};
use crate::sample::Sample;

/// Describes when a steward knows of a death.
pub(crate) const KNOWS: &str =
    "a steward knows when its verdict is Dead: the three stewards decide for all nodes";
/// Describes the settings.
pub(crate) const SETTINGS: &str = "the defaults: profile lan";

/// Longest time to wait for the verdicts.
const LIMIT: Duration = Duration::from_secs(4);

/// How our detector differs from its defaults, where it runs beside tuned peers.
#[derive(Debug, Clone)]
pub(crate) struct Tuning {
    /// Profile or window.
    pub(crate) profile: String,
    /// Whether it keeps its real-time threads. Otherwise all its processes have nice -20, as the peers do.
    pub(crate) is_realtime: bool,
}

impl Tuning {
    /// Changes the options of a mesh, which must already have its number of nodes.
    pub(crate) fn apply(&self, options: &mut MeshOptions) {
        options.profile.clone_from(&self.profile);
        options.realtime = self.is_realtime;
        if !self.is_realtime {
            let nice = MissingFeature {
                before: FIRST_IN_LINE.map(str::to_owned).to_vec(),
                flags: Vec::new(),
            };
            let stewards = (1..=STEWARDS).map(|number| format!("steward-{number}"));
            let hosts = (1..=options.nodes).map(name).chain(stewards);
            options.missing_features = hosts.map(|host| (host, nice.clone())).collect();
        }
    }
}

impl Display for Tuning {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let priority = if self.is_realtime {
            "real-time priority"
        } else {
            "nice -20"
        };
        write!(formatter, "profile {}; {priority}", self.profile)
    }
}

/// The mesh, and its present death.
#[derive(Debug)]
pub(crate) struct OwnMesh {
    mesh: Mesh,
    death: Option<Death>,
    /// Number of false verdicts that are counted already.
    counted: usize,
    /// Number of records that [`Cluster::take_entries`] has read.
    taken: usize,
}

impl OwnMesh {
    /// Starts the mesh and waits until it is ready.
    pub(crate) fn start(options: &MeshOptions) -> Result<Self> {
        let mesh = Mesh::up(options, &mut Progress::silent())?;
        for node in mesh.nodes() {
            // Without real-time threads, the figures would be wrong.
            let scheduling = mesh.agent(node)?.scheduling;
            ensure!(
                scheduling.starts_with("SCHED_FIFO") == options.realtime,
                "{node} runs with {scheduling}"
            );
        }
        Ok(Self {
            mesh,
            death: None,
            counted: 0,
            taken: 0,
        })
    }
}

/// Reads the verdict in a record. Each verdict that starts a remediation counts as a death, not only `Dead`.
fn entry(record: &IncidentRecord) -> Option<Entry> {
    let Step::Verdict { verdict, .. } = record.step else {
        return None;
    };
    let node = number(&record.node)?;
    Some(Entry {
        observer: record.steward.strip_prefix("steward-")?.parse().ok()?,
        statement: if verdict.needs_remediation() {
            Statement::dead(node)
        } else {
            Statement::alive(node)
        },
        at_ns: record.at_us * 1_000,
    })
}

impl Cluster for OwnMesh {
    fn await_ready(&mut self, limit: Duration) -> Result<bool> {
        // The error says what is missing.
        self.mesh.await_ready(limit.max(Duration::from_secs(60)))?;
        Ok(true)
    }

    fn describe_missing(&mut self) -> String {
        match self.mesh.await_ready(Duration::ZERO) {
            Ok(()) => "nothing".to_owned(),
            Err(error) => format!("{error:#}"),
        }
    }

    fn cut(&mut self, victim: u8) -> Result<Cut> {
        let death = self.mesh.cut(&name(victim))?;
        let steps = death.steps;
        self.death = Some(death);
        Ok(steps)
    }

    fn poll_death(&mut self) -> Result<(Sample, bool)> {
        let death = self.death.as_ref().context("no node is dead")?;
        let verdicts = self.mesh.await_verdicts(death, Duration::ZERO)?;
        let times = verdicts.values().map(|record| death.ms(record));
        // As with the other detectors, a verdict before the cut is false, and its steward learns nothing.
        let (times, early): (Vec<f64>, Vec<f64>) = times.partition(|ms| *ms >= 0.0);
        let expected = usize::from(STEWARDS) - early.len();
        let is_known = times.len() >= expected;
        Ok((Sample::new(times, expected), is_known))
    }

    fn limit(&self) -> Duration {
        LIMIT
    }

    fn heal(&mut self) -> Result<()> {
        let death = self.death.take().context("no node is dead")?;
        self.mesh.heal(&death.node)?;
        Ok(())
    }

    fn take_accused(&mut self) -> Result<usize> {
        let all = self.mesh.false_verdicts()?;
        // Three stewards may say the same of one node.
        let new: BTreeSet<_> = all.iter().skip(self.counted).map(|record| &record.node).collect();
        self.counted = all.len();
        Ok(new.len())
    }

    fn pairs(&self) -> Pairs {
        let nodes = self.mesh.nodes().filter_map(number);
        nodes
            .flat_map(|node| (1..=STEWARDS).map(move |steward| (steward, node)))
            .collect()
    }

    fn take_entries(&mut self) -> Result<Vec<Entry>> {
        let records = self.mesh.entries()?;
        let taken = std::mem::replace(&mut self.taken, records.len());
        Ok(records.iter().skip(taken).filter_map(entry).collect())
    }

    fn ports(&self) -> Vec<String> {
        let hosts = self.mesh.nodes().chain(self.mesh.stewards());
        hosts.map(str::to_owned).collect()
    }

    fn hosts(&self) -> Result<Vec<Process>> {
        let hosts = self.mesh.nodes().chain(self.mesh.stewards());
        hosts.map(|host| self.mesh.init(host)).collect()
    }

    fn hub(&self) -> &Namespace {
        self.mesh.hub()
    }

    fn address(&self, node: u8) -> Result<IpAddr> {
        self.mesh.address(&name(node))
    }
}
