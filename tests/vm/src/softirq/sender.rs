//! A guest that sends all that it can. During a stall, its card's queue can stop, and its signs of life with it.

use std::io::Read as _;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use detector_lab::frames::Frames;
use detector_lab::mesh::STEWARD_PORT;
use detector_lab::netns::Namespace;
use detector_lab::wait::until;
use serde::{Deserialize, Serialize};

use super::{READY, Rig};

/// The guest sends zeros to whoever connects to this port.
const PORT: u16 = 5_001;

/// What has left the guest's card.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Sent {
    /// Bulk traffic, in KiB.
    pub bulk_kib: usize,
    /// Number of messages to the first steward. Most are heartbeats.
    pub messages: usize,
    /// The longest time without one, in ms.
    pub longest_gap_ms: u64,
}

/// A connection on which the guest sends.
pub(super) struct Sender {
    stream: TcpStream,
    /// Source address, destination address and destination port of a message to the first steward.
    flow: ([u8; 4], [u8; 4], [u8; 2]),
}

impl Rig {
    /// Lets the guest send.
    pub(super) fn start_sender(&mut self) -> Result<Sender> {
        let guest = self.subject()?;
        guest.run(&format!(
            "chrt -o 0 busybox nc -l -p {PORT} </dev/zero >/dev/null &"
        ))?;
        let name = guest.name().to_owned();
        let steward = self.mesh.stewards().next().context("no steward")?;
        let (IpAddr::V4(from), IpAddr::V4(to)) = (self.mesh.address(&name)?, self.mesh.address(steward)?)
        else {
            bail!("only IPv4 frames are counted");
        };
        let mut stream = None;
        until("the guest listens", READY, || {
            stream = self.mesh.hub().enter(|| TcpStream::connect((from, PORT)))?.ok();
            Ok(stream.is_some())
        })?;
        Ok(Sender {
            stream: stream.context("no connection")?,
            flow: (from.octets(), to.octets(), STEWARD_PORT.to_be_bytes()),
        })
    }
}

impl Sender {
    /// Takes the guest's traffic while `work` runs, which needs this `time`. Then it closes the connection.
    pub(super) fn during<T>(
        self,
        hub: &Namespace,
        time: Duration,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Sent)> {
        let frames = Frames::open_incoming(hub)?;
        std::thread::scope(|scope| {
            let bulk = scope.spawn(|| self.count_bytes());
            let messages = scope.spawn(|| self.count_messages(&frames, time));
            let done = work();
            self.stream.shutdown(Shutdown::Both)?;
            let bulk = bulk.join().map_err(|_| anyhow!("the reader panicked"))?;
            let sent = messages.join().map_err(|_| anyhow!("the counter panicked"))??;
            let bulk_kib = bulk / 1_024;
            Ok((done?, Sent { bulk_kib, ..sent }))
        })
    }

    /// Reads until the connection ends. Data that arrives after the shutdown ends it with an error.
    fn count_bytes(&self) -> usize {
        let mut bytes = vec![0; 1 << 16];
        let read = || (&self.stream).read(&mut bytes).ok().filter(|length| *length > 0);
        std::iter::from_fn(read).sum()
    }

    fn count_messages(&self, frames: &Frames, time: Duration) -> Result<Sent> {
        let (mut sent, mut header) = (Sent::default(), [0; 38]);
        let mut last = Instant::now();
        let end = last + time;
        while Instant::now() < end {
            let has_frame = frames.next(&mut header)?.is_some();
            sent.longest_gap_ms = sent.longest_gap_ms.max(last.elapsed().as_millis().try_into()?);
            let (from, to, port) = self.flow;
            // Ethernet, IPv4 without options, UDP.
            if has_frame && header[26..30] == from && header[30..34] == to && header[36..] == port {
                sent.messages += 1;
                last = Instant::now();
            }
        }
        let missed = frames.missed()?;
        ensure!(missed == 0, "{missed} frames were not counted");
        Ok(sent)
    }
}
