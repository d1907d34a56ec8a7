//! Workers on the victim hold row locks in a PostgreSQL on a healthy node, and rivals beside the cluster wait for them.

use std::io::read_to_string;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};

use super::LIMIT;
use super::workload::only_on;
use crate::cache::Cache;
use crate::database::{Engine, query};
use crate::images;
use crate::lab::Lab;
use crate::moment::Moment;
use crate::process::Running;
use crate::progress::Progress;
use crate::topology::Host;
use crate::wait::until;

/// The name of each worker and of its table, and the annotation of its pod.
const WORKERS: [(&str, &str); 2] = [
    ("plain", ""),
    ("annotated", "node-failure-detector.io/end-connections-after: '1'"),
];

/// Starts the database. The workers have no pods yet.
pub fn deploy(lab: &Lab) -> Result<()> {
    for image in [images::postgres(), images::psql()] {
        lab.import(&image.cached(&Cache::open()?, &mut Progress::terminal())?)?;
    }
    lab.apply(include_str!("../../../manifests/locks.yaml"))?;
    for (name, annotation) in WORKERS {
        query(
            lab,
            Engine::Postgres,
            &format!("CREATE TABLE IF NOT EXISTS {name} AS SELECT 0 AS turn"),
        )?;
        let worker = include_str!("../../../manifests/worker.yaml");
        lab.apply(&worker.replace("$NAME", name).replace("$ANNOTATION", annotation))?;
    }
    Ok(())
}

/// Ends all sessions, and lets new workers on these nodes take the locks.
pub fn arrange(lab: &Lab, victims: &[Host]) -> Result<()> {
    const END: &str = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity \
                       WHERE client_addr IS NOT NULL AND pid <> pg_backend_pid()";
    let workers = |words: &[&str]| lab.kubectl(&[words, &["-n", "kube-public", "-l", "app=worker"]].concat());
    workers(&["scale", "deployments", "--replicas=0"])?;
    workers(&["delete", "pods", "--ignore-not-found"])?;
    query(lab, Engine::Postgres, END)?;
    only_on(lab, victims, || {
        workers(&["scale", "deployments", "--replicas=1"])?;
        await_sessions(lab, "state = 'idle in transaction'")?;
        workers(&["wait", "pods", "--for=condition=Ready"]).map(drop)
    })
}

fn await_sessions(lab: &Lab, condition: &str) -> Result<()> {
    let count = format!("SELECT count(*) FROM pg_stat_activity WHERE {condition}");
    until(
        &format!("each lock has a session with {condition}"),
        LIMIT,
        || Ok(query(lab, Engine::Postgres, &count)?.trim().parse() == Ok(WORKERS.len())),
    )
}

/// For each lock, a psql that is first in its queue. It prints the time at which it gets the lock, and ends.
#[derive(Default)]
pub(super) struct Rivals(Vec<(&'static str, Running)>);

impl Rivals {
    pub(super) fn start(lab: &Lab) -> Result<Self> {
        let mut rivals = Vec::new();
        for (name, _) in WORKERS {
            let take =
                format!("UPDATE {name} SET turn = turn + 1 RETURNING extract(epoch FROM clock_timestamp())");
            let mut psql = Engine::Postgres.client(&lab.client()?, Some(&take));
            psql.stdout(Stdio::piped());
            rivals.push((name, Running::start(psql)?));
        }
        await_sessions(lab, "wait_event_type = 'Lock'")?;
        Ok(Self(rivals))
    }

    pub(super) fn have_ended(&mut self) -> bool {
        self.0
            .iter_mut()
            .all(|(_, psql)| matches!(psql.child().try_wait(), Ok(Some(_))))
    }

    /// When each worker lost its lock, in ms from `began`.
    pub(super) fn stop(self, began: Moment) -> Result<Vec<(&'static str, Option<f64>)>> {
        let freed = |(name, mut psql): (_, Running)| {
            let Some(status) = psql.child().try_wait()? else {
                return Ok((name, None));
            };
            ensure!(status.success(), "the rival of the worker {name} has failed");
            let seconds = read_to_string(psql.child().stdout.take().context("no pipe")?)?;
            Ok((
                name,
                Some(seconds.trim().parse::<f64>()? * 1e3 - began.unix_ns as f64 / 1e6),
            ))
        };
        self.0.into_iter().map(freed).collect()
    }
}
