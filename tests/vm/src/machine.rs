//! A running guest: its messages, its orders, and the control of its hypervisor.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::ChildStdin;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use detector_lab::process::Running;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::plan::{GuestMessage, Order};

/// Time limit for an answer from QEMU. It answers at once, but a snapshot of a whole guest takes a few
/// seconds.
const MONITOR_LIMIT: Duration = Duration::from_secs(60);

/// A message from a guest, with its time.
#[derive(Debug, Clone)]
pub struct GuestLine {
    /// Time at which the line left the serial port.
    pub at: Instant,
    /// The message.
    pub message: GuestMessage,
}

/// A running guest. It is killed when this value is dropped.
#[derive(Debug)]
pub struct Machine {
    running: Running,
    orders: ChildStdin,
    messages: Receiver<GuestLine>,
    monitor: PathBuf,
}

impl Machine {
    /// Creates the value for a QEMU process that has just started with pipes.
    pub(crate) fn new(mut running: Running, monitor: PathBuf) -> Result<Self> {
        let orders = running.child().stdin.take().context("standard input is a pipe")?;
        let lines = running
            .child()
            .stdout
            .take()
            .context("standard output is a pipe")?;
        let (sender, messages) = channel();
        // The thread ends with QEMU. It skips lines that are no message of init, such as kernel output that a
        // reset cut short.
        std::thread::spawn(move || {
            for line in BufReader::new(lines).split(b'\n').map_while(Result::ok) {
                let at = Instant::now();
                let line = String::from_utf8_lossy(&line);
                if let Ok(message) = serde_json::from_str(line.trim())
                    && sender.send(GuestLine { at, message }).is_err()
                {
                    return;
                }
            }
        });
        Ok(Self {
            running,
            orders,
            messages,
            monitor,
        })
    }

    /// Returns the next message. None if the guest has ended.
    pub fn next(&mut self, until: Instant) -> Result<Option<GuestLine>> {
        match self
            .messages
            .recv_timeout(until.saturating_duration_since(Instant::now()))
        {
            Ok(line) => Ok(Some(line)),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => bail!("the guest sent no message in time"),
        }
    }

    /// Returns a message that has already arrived, if there is one.
    pub fn try_next(&mut self) -> Option<GuestLine> {
        self.messages.try_recv().ok()
    }

    /// Whether QEMU has ended.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.running.child().try_wait()?.is_some())
    }

    /// Gives an order to the guest's init. Init reports the result like that of a step.
    pub fn order(&mut self, order: &Order) -> Result<()> {
        let mut line = serde_json::to_vec(order)?;
        line.push(b'\n');
        self.orders.write_all(&line).context("the guest's serial port")
    }

    /// Id of QEMU's process.
    #[must_use]
    pub fn process(&self) -> Pid {
        self.running.pid()
    }

    /// Stops QEMU's process, or continues it. The guest's clocks do not stop.
    pub fn signal(&self, stop: bool) -> Result<()> {
        Ok(kill_process(
            self.running.pid(),
            if stop { Signal::STOP } else { Signal::CONT },
        )?)
    }

    /// Sends a command of the machine protocol to QEMU, on a new connection. Returns the answer.
    pub fn monitor(&self, command: &str, arguments: &Value) -> Result<Value> {
        let stream = UnixStream::connect(&self.monitor).context("QEMU's monitor")?;
        stream.set_read_timeout(Some(MONITOR_LIMIT))?;
        let mut lines = BufReader::new(&stream).lines();
        let mut answer = |stream: &UnixStream, command: &str, arguments: &Value| -> Result<Value> {
            let request = json!({ "execute": command, "arguments": arguments });
            (&mut &*stream).write_all(format!("{request}\n").as_bytes())?;
            loop {
                let line = lines.next().context("QEMU's monitor ended")??;
                let message: Value = serde_json::from_str(&line)?;
                if let Some(answer) = message.get("return") {
                    return Ok(answer.clone());
                }
                // QEMU's greeting and its events are skipped.
                ensure!(message.get("error").is_none(), "{command}: {message}");
            }
        };
        answer(&stream, "qmp_capabilities", &json!({}))?;
        answer(&stream, command, arguments)
    }
}
