//! A real database on a network volume, with a client that remembers each row that it saw committed.

mod engine;
mod writer;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub use self::engine::Engine;
pub(crate) use self::engine::GATEWAY;
pub(crate) use self::writer::Writer;
use crate::api::PodState;
use crate::cache::Cache;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::process;
use crate::progress::Progress;
use crate::storage::{Driver, Storage, Volume};
use crate::wait::until;
use crate::workload::while_cordoned;

/// The node on which a database starts.
pub const FIRST_NODE: &str = "node-2";
/// The only other node of three on which it can run.
pub const SECOND_NODE: &str = "node-3";

/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(90);
/// Time limit of a query.
const QUERY_LIMIT: Duration = Duration::from_secs(10);
pub(crate) const SCHEMA: &str =
    "CREATE SCHEMA IF NOT EXISTS lab; CREATE TABLE IF NOT EXISTS lab.entries (id BIGINT PRIMARY KEY)";

/// A running database.
#[derive(Debug)]
pub struct Database<'a> {
    lab: &'a Lab,
    engine: Engine,
    writer: Writer,
    volume: Volume,
}

/// What has become of a database's data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audit {
    /// Number of times that a node has mounted the volume.
    pub mounts: usize,
    /// Writes of a node after the first request of the next one.
    pub second_writes: usize,
    /// Rows that the client saw committed.
    pub rows: usize,
    /// Those of them that the database does not have.
    pub lost_rows: usize,
    /// The findings of e2fsck, if it has any.
    pub damage: Option<String>,
}

impl<'a> Database<'a> {
    /// Deploys a database on [`FIRST_NODE`] with a new volume, and waits for the client's first commit.
    pub fn deploy(lab: &'a Lab, storage: &mut Storage, engine: Engine, driver: Driver) -> Result<Self> {
        let archive = engine
            .image()
            .cached(&Cache::open()?, &mut Progress::terminal())?;
        lab.import(&archive)?;
        let volume = storage.create_volume(lab, engine.name(), driver)?;
        while_cordoned(lab, &[SECOND_NODE], || {
            lab.apply(engine.manifests())?;
            let timeout = format!("--timeout={}s", LIMIT.as_secs());
            lab.kubectl(&["rollout", "status", engine.workload(), &timeout])
        })
        .with_context(|| describe(lab, engine))?;
        query(lab, engine, SCHEMA)?;
        let database = Self {
            lab,
            engine,
            writer: Writer::start(lab.client()?, engine, GATEWAY),
            volume,
        };
        database.await_commit(Moment::now(), LIMIT)?;
        Ok(database)
    }

    /// Its kind.
    #[must_use]
    pub fn engine(&self) -> Engine {
        self.engine
    }

    /// Its volume.
    #[must_use]
    pub fn volume(&self) -> &Volume {
        &self.volume
    }

    /// Its pod.
    pub fn pod(&self) -> Result<PodState> {
        let mut pods = self.lab.with_cluster(|cluster| cluster.pods("default"))?;
        pods.retain(|pod| pod.name.starts_with(self.engine.name()));
        ensure!(pods.len() == 1, "not one pod: {pods:?}");
        Ok(pods.remove(0))
    }

    /// The node of its pod.
    pub fn node(&self) -> Result<String> {
        self.pod()?.node.context("the pod is not scheduled")
    }

    /// When the database first confirmed a row that the client had sent after `since`.
    #[must_use]
    pub fn first_commit(&self, since: Moment) -> Option<Moment> {
        self.writer.first_commit(since)
    }

    /// Waits for [`Self::first_commit`].
    pub fn await_commit(&self, since: Moment, limit: Duration) -> Result<Moment> {
        until("the database commits", limit, || {
            Ok(self.first_commit(since).is_some())
        })
        .with_context(|| describe(self.lab, self.engine))?;
        self.first_commit(since).context("no commit")
    }

    /// Number of rows that the client saw committed, and that the database does not have.
    pub(crate) fn lost_rows(&self) -> Result<usize> {
        self.writer.lost_rows(self.lab, self.engine)
    }

    /// Compares the rows with the client's, stops the database, and checks its volume.
    pub fn audit(mut self) -> Result<Audit> {
        self.writer.stop()?;
        let lost_rows = self.lost_rows()?;
        let node = self.node()?;
        self.lab
            .kubectl(&["scale", self.engine.workload(), "--replicas=0"])?;
        self.volume.await_disconnect(self.lab, &node, LIMIT)?;
        let writers = self.volume.writers()?;
        ensure!(writers.writes > 0, "the server's log shows no write");
        Ok(Audit {
            mounts: writers.mounts.len(),
            second_writes: writers.second_writes,
            rows: self.writer.commits().len(),
            lost_rows,
            damage: self
                .volume
                .check_file_system()
                .err()
                .map(|error| format!("{error:#}")),
        })
    }
}

impl Audit {
    /// Checks that the data is intact.
    ///
    /// # Errors
    /// Fails if there was a second writer, a lost row or a damaged file system.
    pub fn check(&self) -> Result<()> {
        let is_intact = self.second_writes == 0 && self.lost_rows == 0 && self.damage.is_none();
        ensure!(is_intact, "the database is damaged: {self:?}");
        Ok(())
    }
}

/// Runs statements as soon as the database answers, and returns their output.
pub fn query(lab: &Lab, engine: Engine, statements: &str) -> Result<String> {
    let network = lab.client()?;
    let mut answer = Ok(String::new());
    let waited = until("the database answers", LIMIT, || {
        answer = process::output(&mut engine.client(&network, Some(statements)), QUERY_LIMIT);
        Ok(answer.is_ok())
    });
    answer
        .and_then(|answer| waited.map(|()| answer))
        .with_context(|| describe(lab, engine))
}

/// The state and the log of a database's pod, for an error.
fn describe(lab: &Lab, engine: Engine) -> String {
    let label = format!("--selector=app={}", engine.name());
    let commands: [&[&str]; 3] = [
        &["get", "pods,volumeattachments", "--output=wide"],
        &["events"],
        &["logs", &label, "--tail=20", "--request-timeout=5s"],
    ];
    let outputs = commands.map(|command| lab.kubectl(command).unwrap_or_else(|error| format!("{error:#}")));
    format!("{}:\n{}", engine.name(), outputs.join("\n"))
}
