//! Sends probes to one subject with a member's own key, and records when each echo comes.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use detector::clock;
use detector::disk::StateDir;
use detector::thread;
use detector_common::packet::{Packet, kind};
use detector_common::state::PeerKey;
use detector_core::identity::MemberId;
use detector_core::keys::PairSecret;
use detector_core::time::Instant;
use zerocopy::{FromBytes as _, IntoBytes as _};

use crate::echo::{PORT, tagged};
use crate::netns::Namespace;

/// Default interval of the probes.
const INTERVAL: Duration = Duration::from_millis(10);

/// Sends probes to one subject with a member's own key.
#[derive(Debug)]
pub struct MemberProber {
    socket: UdpSocket,
    key: PeerKey,
    observer: MemberId,
    subject: MemberId,
    to: SocketAddr,
    counter: u64,
    interval: Duration,
    /// This is the last field, because the socket belongs to this namespace.
    _namespace: Namespace,
}

/// Results of the probes of some time.
#[derive(Debug, Clone, Default)]
pub struct Echoes {
    /// Number of probes.
    pub sent: usize,
    /// Round trips of the probes that got an echo, in ms.
    pub round_trips: Vec<f64>,
    /// Time from each echo to the next one, in ms. The first value counts from the beginning, and the last
    /// one to the end.
    pub gaps: Vec<f64>,
}

/// The secret of the two members with these state directories.
pub(super) fn pair_secret(own: &Path, theirs: &Path) -> Result<PairSecret> {
    let key_in = |folder: &Path| {
        let record = StateDir::open(folder)?.read_key()?;
        record.map(|record| record.key).context("a member without a key")
    };
    key_in(own)?
        .pair(&key_in(theirs)?.public())
        .context("keys that make no pair")
}

impl MemberProber {
    pub(super) fn bind(
        namespace: Namespace,
        (observer, own, from): (&str, &Path, IpAddr),
        (subject, theirs, to): (&str, &Path, IpAddr),
    ) -> Result<Self> {
        let socket = namespace.enter(|| UdpSocket::bind((from, PORT)))??;
        Ok(Self {
            socket,
            key: pair_secret(own, theirs)?.tag_key(),
            observer: MemberId::of_node(observer),
            subject: MemberId::of_node(subject),
            to: SocketAddr::new(to, PORT),
            counter: 1 << 32,
            interval: INTERVAL,
            _namespace: namespace,
        })
    }

    /// Sets the interval of the probes instead of 10 ms. It must be at least 1 ms, as the subject's kernel
    /// answers only a part of more probes.
    #[must_use]
    pub fn with_interval(mut self, interval: Duration) -> Self {
        self.interval = interval;
        self
    }

    /// Sends probes for this time, on a real-time thread.
    pub fn probe_for(mut self, time: Duration) -> Result<(Self, Echoes)> {
        let probing = thread::start("prober", true, move |_| {
            let echoes = self.run(time);
            (self, echoes)
        })?;
        let (prober, echoes) = probing
            .join()
            .map_err(|_| anyhow!("the probing thread panicked"))?;
        Ok((prober, echoes?))
    }

    fn run(&mut self, time: Duration) -> Result<Echoes> {
        self.drop_old_packets()?;
        let begun = clock::now();
        let end = begun + time;
        let (mut next, mut newest) = (begun, begun);
        let mut echoes = Echoes::default();
        let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
        loop {
            let now = clock::now();
            if now >= end {
                break;
            }
            if now >= next {
                next = now + self.interval;
                self.send()?;
                echoes.sent += 1;
            }
            self.socket
                .set_read_timeout(Some((next - now).max(Duration::from_micros(100))))?;
            if let Some((sent_at, at)) = self.receive()? {
                echoes.round_trips.push(ms(at - sent_at));
                echoes.gaps.push(ms(at - newest));
                newest = at;
            }
        }
        echoes.gaps.push(ms(end.since(newest)));
        Ok(echoes)
    }

    /// Drops packets that came while no probes were sent. They are the subject's own probes, and they left no
    /// room for an echo.
    fn drop_old_packets(&self) -> Result<()> {
        self.socket.set_nonblocking(true)?;
        while self.socket.recv(&mut [0]).is_ok() {}
        Ok(self.socket.set_nonblocking(false)?)
    }

    fn send(&mut self) -> Result<()> {
        self.counter += 1;
        let pair = (self.observer.0, self.subject.0);
        let packet = tagged(kind::PROBE, &self.key, pair, self.counter, clock::now().0);
        match self.socket.send_to(packet.as_bytes(), self.to) {
            // The error may come from an ICMP message about an earlier probe, or from a neighbour that is not
            // found. The probe then counts as lost.
            Ok(_) => Ok(()),
            Err(error) if error.kind() != ErrorKind::InvalidInput => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the next authentic echo. Returns the time at which its probe was sent, and the time of its
    /// arrival.
    fn receive(&self) -> Result<Option<(Instant, Instant)>> {
        let mut bytes = [0; 2_048];
        let length = match self.socket.recv(&mut bytes) {
            Ok(length) => length,
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::ConnectionRefused | ErrorKind::Interrupted
                ) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        let at = clock::now();
        let packet = bytes
            .get(..length)
            .and_then(|bytes| Packet::read_from_bytes(bytes).ok());
        let is_echo = |packet: &Packet| {
            packet.kind() == kind::ECHO && packet.tag.get() == packet.expected_tag(self.key.key())
        };
        let echo = packet.filter(is_echo);
        Ok(echo.map(|echo| (Instant(echo.observer_time.get()), at)))
    }
}
