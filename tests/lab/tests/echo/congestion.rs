//! Tests of a node whose own uplink is full of bulk traffic. If the queue has priorities, probes and echoes
//! leave before this traffic. A packet that the queue drops counts as not sent.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use detector::realtime::socket::{MeshSocket, SendResult};
use detector_common::packet::{Packet, SIZE};
use detector_lab::echo::{PORT, probe};
use detector_lab::netns::Namespace;
use detector_lab::skip::skipped;
use detector_lab::uplink::{Bulk, limit};
use zerocopy::{FromBytes as _, IntoBytes as _};

use crate::net::{Net, OBSERVER, SUBJECT, in_a_net, subject, v4, v6};

const LIMIT: Duration = Duration::from_secs(10);
/// Number of probes for each measurement.
const ASKED: u64 = 60;
/// Priorities must make echoes faster by this factor. With an empty queue, an echo needs a hundredth of the
/// time that it needs with a full one. A busy machine may lose most of this advantage.
const FASTER: u32 = 4;

/// Runs `body` while a bulk sender keeps the queue full.
fn with_bulk_traffic<T>(from: &Namespace, to: IpAddr, body: impl FnOnce() -> Result<T>) -> Result<T> {
    let bulk = Bulk::start(from, to, 3)?;
    std::thread::sleep(Duration::from_millis(200));
    let done = body();
    bulk.end()?;
    done
}

/// Sends probes from a mesh socket. Returns the sorted times until the kernel's echoes.
fn round_trips(socket: &MeshSocket) -> Result<Vec<Duration>> {
    let to = SocketAddr::new(v4(2), PORT);
    let mut buffer = [0; SIZE];
    let mut times = Vec::new();
    for sequence in 1..=ASKED {
        let packet = probe(OBSERVER, SUBJECT, (1 << 32) | sequence);
        let sent_at = Instant::now();
        ensure!(
            socket.send(to, packet.as_bytes()) == SendResult::Left,
            "a probe was not sent"
        );
        loop {
            ensure!(sent_at.elapsed() < LIMIT, "no echo");
            match socket.receive(&mut buffer)? {
                Some((SIZE, _)) => {
                    let echo = Packet::read_from_bytes(&buffer).ok().context("no packet")?;
                    if echo.sequence == packet.sequence {
                        ensure!(echo.health() == 0, "{echo:?}");
                        break;
                    }
                }
                _ => std::thread::sleep(Duration::from_micros(50)),
            }
        }
        times.push(sent_at.elapsed());
    }
    times.sort();
    Ok(times)
}

fn median(times: &[Duration]) -> Duration {
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Prints the measurements. They are visible with `--nocapture`.
#[expect(clippy::print_stdout, reason = "measurements of a test that passed")]
fn print_times(whose: &str, queue: &str, times: &[Duration]) {
    let worst = times.last().copied().unwrap_or_default();
    println!(
        "{whose} uplink full, {queue}: echo p50 {:?}, worst of {ASKED} {worst:?}",
        median(times),
    );
}

/// Compares the round trips with a plain queue and with a queue that has priorities. Meanwhile, the host that
/// `full` returns sends bulk traffic.
fn compare(whose: &str, full: impl Fn(&Net) -> (&Namespace, IpAddr) + Send + Sync) -> Result<()> {
    in_a_net(|net| {
        let (_host, _) = net.start(&subject("tc"))?;
        net.prober(v4(3), v4(2))?.warm_up()?;
        let socket = net.observer.enter(|| MeshSocket::bind(PORT))??;
        let (from, to) = full(net);
        if let Err(why) = limit(from, "10mbit", "4mb") {
            return skipped("tbf", &format!("{why:#}"));
        }
        let plain = with_bulk_traffic(from, to, || round_trips(&socket))?;
        print_times(whose, "bfifo", &plain);
        let add = [
            "tc",
            "qdisc",
            "add",
            "dev",
            "eth0",
            "parent",
            "1:",
            "handle",
            "2:",
            "pfifo_fast",
        ];
        from.exec(&add)?;
        let prioritized = with_bulk_traffic(from, to, || round_trips(&socket))?;
        print_times(whose, "pfifo_fast", &prioritized);
        ensure!(
            median(&prioritized) * FASTER < median(&plain),
            "{:?} with priorities, {:?} without",
            median(&prioritized),
            median(&plain)
        );
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn echo_leaves_before_bulk_traffic_of_the_subject() -> Result<()> {
    compare("the subject's", |net| (&net.subject, v4(3)))
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn probe_leaves_before_bulk_traffic_of_the_observer() -> Result<()> {
    compare("the observer's", |net| (&net.observer, v4(2)))
}

/// This needs IP_RECVERR. Without it, Linux reports a datagram as sent even if the queue dropped it.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn datagrams_refused_by_the_queue_count_as_not_sent() -> Result<()> {
    in_a_net(|net| {
        let (_host, _) = net.start(&subject("tc"))?;
        for (from, to) in [(v4(3), v4(2)), (v6(3), v6(2))] {
            net.prober(from, to)?.warm_up()?;
        }
        let socket = net.observer.enter(|| MeshSocket::bind(PORT))??;
        if let Err(why) = limit(&net.observer, "8kbit", "3000") {
            return skipped("tbf", &format!("{why:#}"));
        }
        for to in [v4(2), v6(2)] {
            let to = SocketAddr::new(to, PORT);
            let sent = (0..100)
                .filter(|_| socket.send(to, &[0; 1_200]) == SendResult::Left)
                .count();
            // These are the datagrams that the bucket and the queue take. At 8 kbit/s, only one more leaves
            // in a second.
            ensure!(sent <= 20, "{to}: {sent} of 100 datagrams count as sent");
        }
        net.observer
            .exec(&["tc", "qdisc", "del", "dev", "eth0", "root"])?;
        ensure!(socket.send(SocketAddr::new(v4(2), PORT), &[0; SIZE]) == SendResult::Left);
        Ok(())
    })
}
