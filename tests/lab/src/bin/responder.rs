//! A server for pods that answers with the name of its pod, on port 80: to each HTTP request, and to each UDP datagram. It never
//! closes a connection, so each connection that ends was ended by something else.
#![expect(clippy::disallowed_methods, reason = "a server starts threads")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::thread;

use anyhow::{Context, Result};

const ADDRESS: &str = "0.0.0.0:80";

fn main() -> Result<()> {
    let name = std::env::var("HOSTNAME").context("variable HOSTNAME")? + "\n";
    let name: &str = name.leak();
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
