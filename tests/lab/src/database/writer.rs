//! A client that commits one row after another, and connects again after each failure.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Engine, query};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::netns::Namespace;
use crate::process::Running;
use crate::topology::Host;

/// Pause after each commit, and after each failure.
const PACE: Duration = Duration::from_millis(50);
/// Time limit of a TCP handshake. A client program would wait for seconds if its SYN goes to a dead pod.
const CONNECT_LIMIT: Duration = Duration::from_millis(200);
/// Time limit of a commit.
const COMMIT_LIMIT: Timespec = Timespec {
    tv_sec: 2,
    tv_nsec: 0,
};

/// A row that the database has confirmed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Commit {
    /// When the client sent it. The nanoseconds of this time are the row's key.
    pub(crate) sent: Moment,
    pub(crate) confirmed: Moment,
}

/// A thread that writes until it is stopped or dropped.
#[derive(Debug)]
pub(crate) struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

#[derive(Debug, Default)]
struct Shared {
    commits: Mutex<Vec<Commit>>,
    is_over: AtomicBool,
}

impl Writer {
    pub(crate) fn start(network: Namespace, engine: Engine, gateway: Host) -> Self {
        let shared = Arc::<Shared>::default();
        let to = Arc::clone(&shared);
        let thread = std::thread::spawn(move || network.enter(|| to.write(&network, engine, gateway))?);
        Self {
            shared,
            thread: Some(thread),
        }
    }

    /// All commits so far.
    pub(crate) fn commits(&self) -> Vec<Commit> {
        let commits = self.shared.commits.lock();
        commits.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// When the database first confirmed a row that was sent after `since`.
    pub(crate) fn first_commit(&self, since: Moment) -> Option<Moment> {
        let mut commits = self.commits().into_iter();
        let first = commits.find(|commit| commit.sent.monotonic_ns > since.monotonic_ns);
        first.map(|commit| commit.confirmed)
    }

    /// Number of rows that it saw committed, and that the database does not have.
    pub(crate) fn lost_rows(&self, lab: &Lab, engine: Engine) -> Result<usize> {
        let commits = self.commits();
        let stored = query(lab, engine, "SELECT id FROM lab.entries")?;
        let stored: BTreeSet<u64> = stored.lines().map(str::parse).collect::<Result<_, _>>()?;
        let keys = commits.iter().map(|commit| commit.sent.monotonic_ns);
        Ok(keys.filter(|key| !stored.contains(key)).count())
    }

    /// Waits for the last commit. Fails if the client could not be started.
    pub(crate) fn stop(&mut self) -> Result<()> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map_or(Ok(Ok(())), JoinHandle::join);
        ended.map_err(|_| anyhow!("the writer's thread panicked"))?
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("the database's client: {error:#}");
        }
    }
}

impl Shared {
    fn write(&self, network: &Namespace, engine: Engine, gateway: Host) -> Result<()> {
        let mut session = None;
        while !self.is_over.load(Ordering::Relaxed) {
            if session.is_none()
                && TcpStream::connect_timeout(&engine.address(gateway), CONNECT_LIMIT).is_ok()
            {
                let mut client = engine.client_through(gateway, network, None);
                client
                    .stdin(Stdio::piped())
                    .stdout(Stdio::piped())
                    .stderr(Stdio::null());
                session = Some(Running::start(client)?);
            }
            match session.as_mut().map(commit).transpose()?.flatten() {
                Some(commit) => self
                    .commits
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(commit),
                None => session = None,
            }
            std::thread::sleep(PACE);
        }
        Ok(())
    }
}

/// Inserts a row. Without a confirmation, the database may keep the row or not.
fn commit(session: &mut Running) -> Result<Option<Commit>> {
    let client = session.child();
    let (input, output) =
        (client.stdin.as_mut().zip(client.stdout.as_mut())).context("a client without pipes")?;
    let sent = Moment::now();
    let key = sent.monotonic_ns;
    let statements = format!("INSERT INTO lab.entries VALUES ({key}); SELECT {key};\n");
    let expected = format!("{key}\n");
    let mut answer = vec![0; expected.len()];
    let is_confirmed = input.write_all(statements.as_bytes()).is_ok()
        && poll(&mut [PollFd::new(&*output, PollFlags::IN)], Some(&COMMIT_LIMIT)) == Ok(1)
        && output.read_exact(&mut answer).is_ok()
        && answer == expected.as_bytes();
    Ok(is_confirmed.then(|| Commit {
        sent,
        confirmed: Moment::now(),
    }))
}
