//! Floods of an agent's port, by a stranger and by a member with its own key. A node dies during each flood.
//! All stewards must declare it dead, and no other node.
//!
//! By default, a flood sends 20,000 datagrams a second for 3 s, or fewer on a slow machine. With
//! `DETECTOR_HOSTILE=full`, it sends 100,000 a second for 10 s.
#![expect(clippy::print_stdout, reason = "the test prints its measurements")]

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use detector::clock;
use detector_common::packet::{Be64, Packet, SIZE, VERSION, kind};
use detector_common::state::PeerKey;
use detector_core::identity::{BootId, MemberId};
use detector_core::keys::record::KeyRecord;
use detector_lab::mesh::{Mesh, STEWARDS};
use detector_lab::proc::Process;
use detector_lab::progress::Progress;
use rustix::process::Pid;
use zerocopy::IntoBytes as _;

use crate::{VERDICT_LIMIT, deaths, options};

/// UDP port of the agents.
const PORT: u16 = 273;
/// Node whose agent gets the floods.
const VICTIM: &str = "node-1";
/// Node in whose name the floods are sent. The second flood also uses its key.
const MEMBER: &str = "node-2";
/// Largest share of one processor that a flood may cost the agent. The kernel drops most datagrams, and the
/// agent reads the others in limited portions.
const MOST_TIME: f64 = 0.75;

/// Datagrams a second, and duration of a flood.
fn rate_and_time() -> (u64, Duration) {
    if std::env::var("DETECTOR_HOSTILE").is_ok_and(|text| text == "full") {
        (100_000, Duration::from_secs(10))
    } else {
        (20_000, Duration::from_secs(3))
    }
}

/// Number of sending threads. One processor alone could not send so many datagrams.
const SENDERS: u64 = 2;

/// A running flood. `end` stops it, and returns the number of sent datagrams.
struct Flood {
    stop: Arc<AtomicBool>,
    senders: Vec<JoinHandle<u64>>,
}

impl Flood {
    /// Starts to send from this socket. `datagram` makes the datagram of each number.
    fn start(
        socket: &UdpSocket,
        to: SocketAddr,
        rate: u64,
        datagram: impl Fn(u64) -> Vec<u8> + Send + Clone + 'static,
    ) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut senders = Vec::new();
        for first in 0..SENDERS {
            let (socket, stop, datagram) = (socket.try_clone()?, Arc::clone(&stop), datagram.clone());
            senders.push(std::thread::spawn(move || {
                let started = Instant::now();
                let (mut made, mut sent) = (0, 0);
                while !stop.load(Ordering::Relaxed) {
                    let passed = u64::try_from(started.elapsed().as_millis()).unwrap_or(0);
                    let due = passed * rate / 1_000 / SENDERS;
                    // On a slow machine, this thread skips most of the missed datagrams instead of sending
                    // them all at once.
                    made = made.max(due.saturating_sub(rate / 20));
                    while made < due {
                        made += 1;
                        sent += u64::from(socket.send_to(&datagram(made * SENDERS + first), to).is_ok());
                    }
                    std::thread::sleep(Duration::from_millis(1));
                }
                sent
            }));
        }
        Ok(Self { stop, senders })
    }

    fn end(self) -> Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.senders.into_iter().map(JoinHandle::join);
        ended
            .sum::<std::thread::Result<u64>>()
            .map_err(|_| anyhow!("the flood panicked"))
    }
}

/// A datagram in the name of the member, made without its key. The number selects how it is wrong.
fn forged_datagram(key_id: u16, number: u64) -> Vec<u8> {
    let mut packet = Packet::new(if number & 1 == 0 { kind::PROBE } else { kind::ECHO }, key_id);
    let (victim, member) = (MemberId::of_node(VICTIM).0, MemberId::of_node(MEMBER).0);
    let (observer, subject) = if number & 1 == 0 {
        (member, victim)
    } else {
        (victim, member)
    };
    packet.observer = Be64::new(observer);
    packet.subject = Be64::new(subject);
    packet.sequence = Be64::new(number << 32);
    packet.tag = Be64::new(number);
    let mut bytes = packet.as_bytes().to_vec();
    match number % 64 {
        // Three quarters have the right length. The others are too short, look like sealed messages, or are
        // too long. A few are as long as UDP allows.
        0..48 => {}
        48..56 => bytes.truncate(usize::try_from(number / 64).unwrap_or(0) % SIZE),
        56..63 => bytes.splice(..2, [VERSION, kind::SEALED]).for_each(drop),
        _ if number % 4_096 == 63 => bytes.resize(65_507, 0xff),
        _ => bytes.resize(1_472, 0xff),
    }
    bytes
}

/// An authentic probe, like those of the member's own agent.
fn authentic_probe(key: PeerKey, boot: BootId, number: u64) -> Vec<u8> {
    let mut packet = Packet::new(kind::PROBE, u16::try_from(key.id).unwrap_or(0));
    packet.observer = Be64::new(MemberId::of_node(MEMBER).0);
    packet.subject = Be64::new(MemberId::of_node(VICTIM).0);
    packet.heard_boot = Be64::new(boot.0);
    // These sequence numbers are far above those of the member's own agent. From then on, its own probes are
    // replays.
    packet.sequence = Be64::new(1 << 63 | number);
    packet.observer_time = Be64::new(clock::now().0);
    packet.seal(key.key());
    packet.as_bytes().to_vec()
}

fn pair_key(mesh: &Mesh) -> Result<PeerKey> {
    let record = |name: &str| -> Result<KeyRecord> {
        let text = fs::read_to_string(mesh.root(name)?.join("var/lib/node-failure-detector/key"))?;
        Ok(KeyRecord::decode(&text)?)
    };
    let pair = record(MEMBER)?.key.pair(&record(VICTIM)?.key.public());
    Ok(pair.context("these two keys give no shared key")?.tag_key())
}

/// CPU time of the victim's agent since its start.
fn agent_cpu_time(mesh: &Mesh) -> Result<Duration> {
    let root = mesh.root(VICTIM)?;
    let first = root.parent().context("no folder of a process")?;
    let init = first.file_name().context("no process ID")?;
    let init = Pid::from_raw(init.to_string_lossy().parse()?).context("no process ID")?;
    // The sum of a process includes its threads that have ended.
    let children = Process::new(init).children()?;
    children.iter().map(|child| Ok(child.stat()?.cpu)).sum()
}

/// State of the victim's agent that a flood must not change.
#[derive(Debug, PartialEq)]
struct AgentState {
    /// High half of the agent's own sequence numbers.
    incarnation: u32,
    alarm: Option<String>,
    /// Its subjects, each with the boot in which the agent heard it.
    heard: Vec<(MemberId, BootId)>,
}

fn agent_state(mesh: &Mesh) -> Result<AgentState> {
    let agent = mesh.agent(VICTIM)?;
    let heard = agent
        .subjects
        .iter()
        .map(|subject| (subject.subject, subject.boot));
    Ok(AgentState {
        incarnation: agent.incarnation,
        alarm: agent.alarm,
        heard: heard.collect(),
    })
}

/// Cuts `node` during a flood. Checks that all stewards declare it dead, and that the victim's agent is not
/// changed. Returns the number of sent datagrams.
fn check_death_during_flood(
    mesh: &mut Mesh,
    name: &str,
    node: &str,
    flood: impl FnOnce(&Mesh, u64) -> Result<Flood>,
) -> Result<u64> {
    let (rate, time) = rate_and_time();
    let spent = |mesh: &Mesh| -> Result<f64> {
        let (from, started) = (agent_cpu_time(mesh)?, Instant::now());
        std::thread::sleep(time / 2);
        Ok((agent_cpu_time(mesh)? - from).as_secs_f64() / started.elapsed().as_secs_f64())
    };
    let (before, without) = (agent_state(mesh)?, spent(mesh)?);
    let started = Instant::now();
    let flood = flood(mesh, rate)?;
    let with = spent(mesh)?;
    let death = mesh.cut(node)?;
    let verdicts = mesh.await_verdicts(&death, VERDICT_LIMIT)?;
    std::thread::sleep(time.saturating_sub(started.elapsed()));
    let lasted = started.elapsed();
    let sent = flood.end()?;
    let slowest = verdicts.values().map(|entry| death.ms(entry)).fold(0.0, f64::max);
    println!(
        "{name}: {:.0} datagrams a second for {:.1} s; CPU of the agent {:.1} % without, {:.1} % with; {node} dead after {slowest:.0} ms",
        sent as f64 / lasted.as_secs_f64(),
        lasted.as_secs_f64(),
        100.0 * without,
        100.0 * with,
    );
    ensure!(verdicts.len() == usize::from(STEWARDS), "{verdicts:#?}");
    ensure!(
        with - without < MOST_TIME,
        "{with:.2} of a processor, and {without:.2} without the flood"
    );
    let after = agent_state(mesh)?;
    ensure!(after == before, "{before:?} became {after:?}");
    Ok(sent)
}

fn counted(mesh: &Mesh, names: &[&str]) -> Result<u64> {
    let packets = mesh.agent(VICTIM)?.packets;
    let of = |name: &&str| packets.get(*name).map_or(0, |(kernel, _)| *kernel);
    Ok(names.iter().map(of).sum())
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn all_stewards_declare_only_the_cut_node_dead_in_a_flood() -> Result<()> {
    let mut mesh = Mesh::up(&options(7)?, &mut Progress::terminal())?;
    let to = SocketAddr::new(mesh.address(VICTIM)?, PORT);

    let key = pair_key(&mesh)?;
    // Each packet holds the key ID in clear text, so a stranger can know it.
    let key_id = u16::try_from(key.id)?;
    let refused = ["tag", "length"];
    let before = counted(&mesh, &refused)?;
    let sent = check_death_during_flood(&mut mesh, "a stranger", "node-4", |mesh, rate| {
        let socket = mesh.hub().enter(|| UdpSocket::bind(("0.0.0.0", 0)))??;
        Flood::start(&socket, to, rate, move |number| forged_datagram(key_id, number))
    })?;
    let refused = counted(&mesh, &refused)? - before;
    ensure!(refused > sent / 2, "{refused} of {sent} were refused");

    let before = counted(&mesh, &["rate"])?;
    let sent = check_death_during_flood(&mut mesh, "a member", "node-5", |mesh, rate| {
        let socket = mesh
            .network(MEMBER)?
            .enter(|| UdpSocket::bind(("0.0.0.0", 0)))??;
        let boot = mesh.boot_id(VICTIM)?;
        Flood::start(&socket, to, rate, move |number| {
            authentic_probe(key, boot, number)
        })
    })?;
    let beyond = counted(&mesh, &["rate"])? - before;
    ensure!(beyond > sent / 2, "{beyond} of {sent} were above the rate limit");

    std::thread::sleep(Duration::from_secs(2));
    let declared: Vec<_> = deaths(&mut mesh)?.into_iter().map(|(_, node)| node).collect();
    let of = |node: &str| declared.iter().filter(|dead| *dead == node).count();
    let each = usize::from(STEWARDS);
    ensure!(
        (of("node-4"), of("node-5"), declared.len()) == (each, each, 2 * each),
        "{declared:?}"
    );
    mesh.down()
}
