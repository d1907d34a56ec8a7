//! A client of Redis and Sentinel.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::moment::Moment;
use crate::netns::Namespace;

/// Time limit of a handshake, and of the answer to a [`command`].
const LIMIT: Duration = Duration::from_secs(5);
/// Pause after each write.
const PACE: Duration = Duration::from_millis(100);

/// Opens a connection without a timeout.
pub(super) fn connect(from: &Namespace, to: SocketAddr) -> Result<TcpStream> {
    Ok(from.enter(|| TcpStream::connect_timeout(&to, LIMIT))??)
}

/// Runs a command on a new connection. Returns the words of its answer.
pub(super) fn command(from: &Namespace, to: SocketAddr, command: &str) -> Result<Vec<String>> {
    let connection = connect(from, to)?;
    connection.set_read_timeout(Some(LIMIT))?;
    exchange(&connection, command).with_context(|| format!("{command} at {to}"))
}

/// Increments a counter until the connection ends, or a write is refused. Returns when each write was acknowledged.
pub(super) fn count(connection: &TcpStream, key: usize) -> Vec<Moment> {
    let mut acknowledged = Vec::new();
    while exchange(connection, &format!("INCR {key}")).is_ok() {
        acknowledged.push(Moment::now());
        sleep(PACE);
    }
    acknowledged
}

/// Nested arrays come back flat, and a missing value as no word.
fn exchange(mut connection: &TcpStream, command: &str) -> Result<Vec<String>> {
    connection.write_all(format!("{command}\r\n").as_bytes())?;
    let (mut answer, mut words, mut missing) = (BufReader::new(connection), Vec::new(), 1_usize);
    while missing > 0 {
        missing -= 1;
        let mut line = String::new();
        answer.read_line(&mut line)?;
        match line.trim_end().split_at_checked(1) {
            Some(("*" | "$", "-1")) => {}
            Some(("*", length)) => missing += length.parse::<usize>()?,
            Some(("$", length)) => {
                let mut word = vec![0; length.parse::<usize>()? + "\r\n".len()];
                answer.read_exact(&mut word)?;
                words.push(String::from_utf8(word)?.trim_end().to_owned());
            }
            Some(("+" | ":", word)) => words.push(word.to_owned()),
            _ => bail!("the answer is {line:?}"),
        }
    }
    Ok(words)
}
