//! The processes of the binary. They connect the real-time threads to tokio, Unix signals, logs and the API.
//!
//! This file has what both roles need: the tokio runtime, the log, and the threads outside tokio.

pub(crate) mod agent;
pub(crate) mod probe_mesh;
mod roster;
pub(crate) mod status_table;
pub(crate) mod steward;

use std::io::{self, IsTerminal, Write};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context;
use detector::cli::config::Common;
use detector::mailbox::{AsyncInbox, Inbox, Outbox, mailbox};
use detector::memory;
use detector::realtime::socket::MeshSocket;
use detector::thread::{self, Scheduling};
use detector_support::runtime::check_descriptors;
use detector_support::text::{self, clean};
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Number of tokio threads. Tokio has little work, and the real-time thread needs a core more than tokio does.
const WORKERS: usize = 2;

/// Time after which the start of an agent or a steward is over.
const START_TIME: Duration = Duration::from_secs(10);

/// Writes a line to standard output.
pub(crate) fn print_line(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", clean(text.trim_end())).context("standard output")
}

/// Writes a line to standard error. It ignores a failure, as nothing else can be done.
pub(crate) fn print_error(text: &str) {
    let _ignored = writeln!(io::stderr().lock(), "{}", clean(text));
}

/// Waits until somebody wants this process to end.
pub(crate) async fn end_signal() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

/// Creates the tokio runtime of an agent or a steward.
fn runtime() -> anyhow::Result<Runtime> {
    check_descriptors()?;
    // tokio also panics without a first thread.
    let trial = thread::start("trial", false, drop);
    drop(
        trial
            .context("cannot start a thread; raise the limits on processes and memory")?
            .join(),
    );
    Builder::new_multi_thread()
        .worker_threads(WORKERS)
        // This is longer than the interval between two checks of the host. A host may have no room for a new
        // thread. The thread of the last check then still exists.
        .thread_keep_alive(Duration::from_secs(60))
        .enable_all()
        .build()
        .context("tokio")
}

/// Returns the memory that only the start needed, when the start is over.
#[expect(clippy::disallowed_methods, reason = "nothing waits for this task")]
fn return_start_memory() {
    tokio::spawn(async {
        tokio::time::sleep(START_TIME).await;
        if let Err(error) = memory::return_start_memory() {
            tracing::info!(%error, "cannot return the memory of the start; the process keeps some MiB more than it needs");
        }
    });
}

/// Binds the mesh socket. An error names the option of the port, and `advice` says what else can be done.
fn bind_mesh_socket(option: &str, port: u16, advice: &str) -> anyhow::Result<MeshSocket> {
    MeshSocket::bind(port).with_context(|| {
        format!(
            "{option}: cannot bind UDP port {port} (`ss -ulpn sport = :{port}` shows which process uses it; {advice})"
        )
    })
}

/// Writes log lines in JSON, with the characters that change a terminal as escapes. Each write is one whole line.
struct JsonLog<W>(W);

impl<W: Write> Write for JsonLog<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let escaped = text::json(&String::from_utf8_lossy(line));
        self.0.write_all(escaped.as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Starts the log and locks the memory, so that page faults do not delay the real-time thread.
fn prepare(common: &Common) -> anyhow::Result<()> {
    let filter = common.log_filter.clone();
    let logs = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_ansi(io::stderr().is_terminal())
        .with_writer(io::stderr);
    if common.log_json {
        let logs = logs.json().with_writer(|| JsonLog(io::stderr()));
        logs.finish().with(filter).init();
    } else {
        logs.finish().with(filter).init();
    }
    for warning in &common.warnings {
        tracing::warn!("{warning}");
    }
    memory::return_large_blocks();
    if let Err(error) = memory::lock() {
        tracing::warn!(
            %error,
            "memory is not locked, so a page fault may delay a probe; grant CAP_IPC_LOCK or a higher RLIMIT_MEMLOCK"
        );
    }
    Ok(())
}

/// A worker thread outside tokio, real-time or not. Tokio exchanges messages with it and waits for its end.
struct WorkerThread<In, Out> {
    inbox: Outbox<In>,
    outbox: AsyncInbox<Out>,
    running: JoinHandle<io::Result<()>>,
}

impl<In: Send + 'static, Out: Send + 'static> WorkerThread<In, Out> {
    /// Starts the thread. `body` gets its two mailboxes and returns the function to run. Each mailbox holds
    /// `capacity` messages.
    fn start<Run>(
        name: &'static str,
        realtime: bool,
        capacity: usize,
        body: impl FnOnce(Inbox<In>, Outbox<Out>) -> Run,
    ) -> anyhow::Result<Self>
    where
        Run: FnOnce(&Scheduling) -> io::Result<()> + Send + 'static,
    {
        let (to_thread, inbox) = mailbox(capacity)?;
        let (outbox, from_thread) = mailbox(capacity)?;
        let run = body(inbox, outbox);
        let running = thread::start(name, realtime, move |scheduling| {
            tracing::info!(thread = name, %scheduling, "started a thread");
            run(&scheduling)
        })?;
        Ok(Self {
            inbox: to_thread,
            outbox: AsyncInbox::new(from_thread)?,
            running,
        })
    }

    /// Mailbox for messages to the thread.
    const fn inbox(&self) -> &Outbox<In> {
        &self.inbox
    }

    /// Waits for the next message of the thread. It is safe to cancel. [`Self::explain_end`] explains an error.
    async fn next(&mut self) -> io::Result<Out> {
        self.outbox.next().await
    }

    /// Waits for the end of the thread, after a request to end.
    fn end(self) -> anyhow::Result<()> {
        match self.running.join() {
            Err(_) => anyhow::bail!("a worker thread panicked"),
            Ok(ended) => ended.context("the mesh socket"),
        }
    }

    /// Returns why no more messages arrive. The process must end then, or the last messages would count forever.
    fn explain_end(self, error: io::Error) -> anyhow::Error {
        if error.kind() != io::ErrorKind::BrokenPipe {
            return anyhow::Error::new(error).context("cannot receive messages of a worker thread");
        }
        match self.end() {
            Err(error) => error,
            Ok(()) => anyhow::anyhow!("a worker thread ended without a request"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write as _};

    use super::JsonLog;

    #[test]
    fn json_log_escapes_what_changes_a_terminal() -> io::Result<()> {
        let mut log = JsonLog(Vec::new());
        log.write_all("{\"task\":\"ä\u{9b}\u{202e}\"}\n".as_bytes())?;
        assert_eq!(log.0, "{\"task\":\"ä\\u009b\\u202e\"}\n".as_bytes());
        Ok(())
    }
}
