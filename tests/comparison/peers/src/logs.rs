//! Reads the logs of all nodes of a mesh at the moment when they are written.
//!
//! Each log is a named pipe. A real-time thread reads all of them, so that load on the machine does not delay the times.

use std::fs::{self, File};
use std::io::{self, ErrorKind, PipeWriter, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use detector::thread;
use detector_lab::moment::Moment;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{Mode, OFlags, mkfifoat};

/// A line of a node's log.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) node: u8,
    /// Time on `CLOCK_MONOTONIC`.
    pub(crate) at_ns: u64,
    pub(crate) text: String,
}

/// A node's pipe, and the start of a line whose end has not arrived.
struct Log {
    node: u8,
    pipe: File,
    begun: Vec<u8>,
}

/// The thread and its lines. The thread ends with this value.
#[derive(Debug)]
pub(crate) struct LogReader {
    lines: Receiver<Line>,
    /// The thread ends when this pipe is closed.
    lifeline: Option<PipeWriter>,
    thread: Option<JoinHandle<()>>,
}

impl LogReader {
    /// Creates a pipe at each path, and starts to read them.
    pub(crate) fn start<'a>(paths: impl IntoIterator<Item = (u8, &'a Path)>) -> Result<Self> {
        let mut logs = Vec::new();
        for (node, path) in paths {
            let pipe = create(path).with_context(|| format!("creating the pipe {}", path.display()))?;
            let begun = Vec::new();
            logs.push(Log { node, pipe, begun });
        }
        let (sender, lines) = mpsc::channel();
        let (end, lifeline) = io::pipe()?;
        let thread = thread::start("logs", true, move |_| {
            if let Err(error) = read_all(&mut logs, &File::from(std::os::fd::OwnedFd::from(end)), &sender) {
                eprintln!("reading the logs of a mesh: {error}");
            }
        })?;
        Ok(Self {
            lines,
            lifeline: Some(lifeline),
            thread: Some(thread),
        })
    }

    /// Returns the lines that have arrived.
    pub(crate) fn take(&self) -> impl Iterator<Item = Line> {
        self.lines.try_iter()
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        drop(self.lifeline.take());
        if let Some(thread) = self.thread.take() {
            // The thread returns nothing.
            let _ = thread.join();
        }
    }
}

/// Creates a named pipe and opens it. It is also open for writing, so that it has no end.
fn create(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    mkfifoat(rustix::fs::CWD, path, Mode::RUSR | Mode::WUSR)?;
    let nonblocking = i32::from_ne_bytes(OFlags::NONBLOCK.bits().to_ne_bytes());
    fs::OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(nonblocking)
        .open(path)
}

/// Reads until `end` is closed.
fn read_all(logs: &mut [Log], end: &File, lines: &Sender<Line>) -> io::Result<()> {
    let mut buffer = vec![0; 65_536];
    loop {
        let mut waited: Vec<_> = logs
            .iter()
            .map(|log| PollFd::new(&log.pipe, PollFlags::IN))
            .collect();
        waited.push(PollFd::new(end, PollFlags::IN));
        match poll(&mut waited, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let at_ns = Moment::now().monotonic_ns;
        if waited.pop().is_some_and(|end| !end.revents().is_empty()) {
            return Ok(());
        }
        let ready: Vec<bool> = waited.iter().map(|log| !log.revents().is_empty()).collect();
        for (log, _) in logs.iter_mut().zip(ready).filter(|(_, is_ready)| *is_ready) {
            let length = match log.pipe.read(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            };
            log.begun
                .extend_from_slice(buffer.get(..length).unwrap_or_default());
            for text in take_lines(&mut log.begun) {
                let line = Line {
                    node: log.node,
                    at_ns,
                    text,
                };
                if lines.send(line).is_err() {
                    return Ok(());
                }
            }
        }
    }
}

/// Removes the complete lines from the start of a buffer.
fn take_lines(begun: &mut Vec<u8>) -> Vec<String> {
    let Some(last) = begun.iter().rposition(|byte| *byte == b'\n') else {
        return Vec::new();
    };
    let complete: Vec<u8> = begun.drain(..=last).collect();
    String::from_utf8_lossy(&complete)
        .lines()
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write;
    use std::time::Duration;

    use anyhow::Result;

    use super::{LogReader, take_lines};

    #[test]
    fn only_complete_lines_are_taken() {
        let mut begun = b"one\ntwo\nthr".to_vec();
        assert_eq!(take_lines(&mut begun), ["one", "two"]);
        assert!(take_lines(&mut begun).is_empty());
        begun.extend_from_slice(b"ee\n");
        assert_eq!(take_lines(&mut begun), ["three"]);
        assert!(begun.is_empty());
    }

    #[test]
    fn lines_of_several_writers_arrive() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("node-1/log");
        let reader = LogReader::start([(1, path.as_path())])?;
        for text in ["first\n", "second\n"] {
            // A service that starts again opens its log again.
            OpenOptions::new()
                .append(true)
                .open(&path)?
                .write_all(text.as_bytes())?;
            let line = reader.lines.recv_timeout(Duration::from_secs(20))?;
            assert_eq!((line.node, line.text.as_str()), (1, text.trim_end()));
        }
        Ok(())
    }
}
