//! A prober that has only a socket, and no kernel program.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use detector_common::packet::{Be64, Packet, SIZE, kind};
use zerocopy::{FromBytes as _, IntoBytes as _};

use super::{PORT, pair_key, probe};
use crate::netns::Namespace;

/// Wait for packets that should not come, and time limit for packets that should.
const QUIET: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(5);

/// A prober with only a socket and no kernel program.
#[derive(Debug)]
pub struct Prober {
    socket: UdpSocket,
    observer: u64,
    subject: u64,
    to: SocketAddr,
    /// The subject's boot, as last heard.
    boot: Be64,
    sequence: u64,
    /// Sequences of probes whose echo is no longer awaited.
    given_up: BTreeSet<u64>,
}

impl Prober {
    /// Creates a prober on the agents' port of an address in a namespace.
    pub fn bind(
        namespace: &Namespace,
        (observer, from): (u64, IpAddr),
        (subject, to): (u64, IpAddr),
    ) -> Result<Self> {
        let socket = namespace.enter(|| UdpSocket::bind((from, PORT)))??;
        socket.set_read_timeout(Some(QUIET))?;
        let to = SocketAddr::new(to, PORT);
        Ok(Self {
            socket,
            observer,
            subject,
            to,
            boot: Be64::new(0),
            sequence: 1 << 32,
            given_up: BTreeSet::new(),
        })
    }

    /// The socket.
    #[must_use]
    pub fn socket(&self) -> &UdpSocket {
        &self.socket
    }

    /// Returns the next probe without sending it.
    pub fn next_probe(&mut self) -> Packet {
        self.sequence += 1;
        let mut packet = probe(self.observer, self.subject, self.sequence);
        packet.heard_boot = self.boot;
        packet.seal(pair_key(self.observer, self.subject).key());
        packet
    }

    /// Sends bytes to the subject's port.
    pub fn send(&self, bytes: &[u8]) -> Result<()> {
        // An ICMP error of an earlier datagram is reported by the next call, which then sends nothing. So
        // this calls it again.
        if self.socket.send_to(bytes, self.to).is_err() {
            self.socket.send_to(bytes, self.to)?;
        }
        Ok(())
    }

    /// Returns the next datagram that comes within 5 s. The sender may be an ordinary process on a busy
    /// machine.
    pub fn await_datagram(&self) -> Result<Vec<u8>> {
        self.socket.set_read_timeout(Some(PATIENCE))?;
        let received = self.receive();
        self.socket.set_read_timeout(Some(QUIET))?;
        received?.context("no answer")
    }

    /// Returns the next datagram that comes within 200 ms. This is for datagrams that should not come.
    pub fn receive(&self) -> Result<Option<Vec<u8>>> {
        let mut bytes = vec![0; 65_536];
        match self.socket.recv_from(&mut bytes) {
            Ok((length, from)) => {
                ensure!(
                    from == self.to,
                    "a datagram from {from}, which is not the subject"
                );
                bytes.truncate(length);
                Ok(Some(bytes))
            }
            Err(error)
                if matches!(
                    error.kind(),
                    std::io::ErrorKind::ConnectionRefused | std::io::ErrorKind::WouldBlock
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a probe and returns its echo, which must come within 5 s. The echo is authentic and belongs to
    /// this probe.
    pub fn get_echo(&mut self) -> Result<Packet> {
        self.socket.set_read_timeout(Some(PATIENCE))?;
        let echo = self.try_get_echo();
        self.socket.set_read_timeout(Some(QUIET))?;
        echo?.context("no answer")
    }

    /// Sends a probe and returns its echo, if it comes within 200 ms. This is for probes that may get no
    /// echo. Late echoes of earlier probes are skipped.
    pub fn try_get_echo(&mut self) -> Result<Option<Packet>> {
        let packet = self.next_probe();
        self.send(packet.as_bytes())?;
        while let Some(bytes) = self.receive()? {
            let echo = self.check(&bytes)?;
            self.boot = echo.boot;
            if self.given_up.remove(&echo.sequence.get()) {
                continue;
            }
            ensure!(
                (echo.sequence, echo.observer_time) == (packet.sequence, packet.observer_time),
                "the echo of another probe"
            );
            return Ok(Some(echo));
        }
        self.given_up.insert(packet.sequence.get());
        Ok(None)
    }

    fn check(&self, bytes: &[u8]) -> Result<Packet> {
        ensure!(
            bytes.len() <= SIZE,
            "a reply longer than its probe: {} bytes",
            bytes.len()
        );
        let echo = Packet::read_from_bytes(bytes)
            .ok()
            .context("a reply of another length")?;
        let key = pair_key(self.observer, self.subject);
        ensure!(echo.kind() == kind::ECHO, "a reply of kind {}", echo.kind());
        ensure!(
            echo.tag.get() == echo.expected_tag(key.key()),
            "a reply whose tag is wrong"
        );
        Ok(echo)
    }

    /// Sends probes until an echo comes, for 10 seconds at most. The kernels must first find the addresses of
    /// their neighbours.
    pub fn warm_up(&mut self) -> Result<Packet> {
        for _ in 0..50 {
            if let Some(echo) = self.try_get_echo()? {
                return Ok(echo);
            }
        }
        bail!("no echo from {} in 10 seconds", self.to)
    }
}
