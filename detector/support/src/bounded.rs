//! IO: reads a whole file, or the output of a program, up to a limit in bytes. A pipe or a device has no size, so the limit
//! holds for what is read. `deploy/docs/reference/files.md` lists the limits.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Limit of a token, a key, a bundle of certificates, and the output of a program that makes one of them. All public
/// authorities together have 0.25 MiB.
pub const MAX_CREDENTIAL: u64 = 4 << 20;

/// Reads a stream to its end.
///
/// # Errors
/// Those of the stream, [`ErrorKind::FileTooLarge`] or [`ErrorKind::OutOfMemory`]. The last two name the limit.
pub fn read(stream: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match stream.take(limit.saturating_add(1)).read_to_end(&mut bytes) {
        Err(error) if error.kind() == ErrorKind::OutOfMemory => return Err(out_of_memory(limit)),
        length => check_size(length? as u64, limit)?,
    }
    bytes.shrink_to_fit();
    Ok(bytes)
}

/// Reads a file.
///
/// # Errors
/// As for [`read`].
pub fn read_file(path: impl AsRef<Path>, limit: u64) -> io::Result<Vec<u8>> {
    read(File::open(path)?, limit)
}

/// Runs a program, and kills it if it prints more than the limit. Its standard error is collected only if it is piped.
#[expect(
    clippy::disallowed_methods,
    reason = "a thread reads standard error, because a full pipe would block the program"
)]
pub(crate) fn output(command: &mut Command, limit: u64) -> io::Result<Output> {
    let mut process = command.stdout(Stdio::piped()).spawn()?;
    let (stdout, stderr) = (process.stdout.take(), process.stderr.take());
    let streams = || {
        let stderr = std::thread::Builder::new().spawn(move || stderr.map(|pipe| read(pipe, limit)))?;
        let stdout = read(stdout.ok_or(ErrorKind::BrokenPipe)?, limit)?;
        let stderr = stderr.join().unwrap_or_default().transpose()?;
        io::Result::Ok((stdout, stderr.unwrap_or_default()))
    };
    let streams = streams().inspect_err(|_| {
        let _has_ended = process.kill();
    });
    let status = process.wait()?;
    streams.map(|(stdout, stderr)| Output {
        status,
        stdout,
        stderr,
    })
}

/// Compares a size with its limit.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`].
pub fn check_size(size: u64, limit: u64) -> io::Result<()> {
    if size <= limit {
        return Ok(());
    }
    let problem = format!("more than {limit} bytes; allowed: up to {limit}");
    Err(io::Error::new(ErrorKind::FileTooLarge, problem))
}

/// Checks that the process can get the memory that a parser needs, because a failed allocation in the parser would abort
/// it. `limit` is that of the file.
///
/// # Errors
/// [`ErrorKind::OutOfMemory`].
pub fn check_memory(needed: usize, limit: u64) -> io::Result<()> {
    let mut trial = Vec::<u8>::new();
    let reserved = trial.try_reserve_exact(needed);
    // The compiler may remove an allocation that nothing uses.
    std::hint::black_box(&trial);
    reserved.map_err(|_| out_of_memory(limit))
}

/// An upper bound of the memory for a [`serde_json::Value`] of this text. It can be 100 times the text, as each object
/// gets a whole node of a B-tree.
#[must_use]
pub fn memory_for_json(text: &str) -> usize {
    let cost = |byte| match byte {
        b'{' => 700,
        b'[' | b',' => 150,
        _ => 2,
    };
    text.bytes().map(cost).fold(0, usize::saturating_add)
}

fn out_of_memory(limit: u64) -> io::Error {
    let problem =
        format!("too large for the memory of this process; allowed with more memory: up to {limit} bytes");
    io::Error::new(ErrorKind::OutOfMemory, problem)
}
