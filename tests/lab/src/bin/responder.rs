//! A server for pods that answers with the name of its pod, on port 80: to each HTTP request, and to each UDP datagram. It never
//! closes a connection, so each connection that ends was ended by something else.
//!
//! With the variable `VERSION`, each answer ends with that. With `COLD_START`, it listens only after so many seconds, unless `NODE` is
//! the same as `WARM_NODE`.
#![expect(clippy::disallowed_methods, reason = "a server starts threads")]

use std::env::var;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

const ADDRESS: &str = "0.0.0.0:80";

fn main() -> Result<()> {
    let pod = var("HOSTNAME").context("variable HOSTNAME")?;
    let version = var("VERSION").map(|version| format!(" {version}"));
    let name: &str = format!("{pod}{}\n", version.unwrap_or_default()).leak();
    if let Ok(seconds) = var("COLD_START")
        && var("NODE") != var("WARM_NODE")
    {
        thread::sleep(Duration::from_secs(
            seconds.parse().context("variable COLD_START")?,
        ));
    }
    let (socket, listener) = (UdpSocket::bind(ADDRESS)?, TcpListener::bind(ADDRESS)?);
    thread::spawn(move || {
        while let Ok((_, client)) = socket.recv_from(&mut [0]) {
            // The client asks again.
            let _ = socket.send_to(name.as_bytes(), client);
        }
    });
    loop {
        let (stream, _) = listener.accept()?;
        thread::spawn(move || serve(&stream, name));
    }
}

fn serve(mut stream: &TcpStream, name: &str) -> Result<()> {
    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}", name.len());
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            stream.write_all(answer.as_bytes())?;
        }
    }
    Ok(())
}
