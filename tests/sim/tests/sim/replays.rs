//! Each datagram of a recorded run is delivered again to its receiver: in the same incarnations, after a
//! restart of all agents, and after a reboot of all hosts. No replay changes what a process knows of others,
//! and a dead host stays dead.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use std::time::Duration;

use detector_common::state::PeerState;
use detector_core::agent::AgentStatus;
use detector_core::message::{GoodbyeReason, Message};
use detector_core::seal::{Header, open};
use detector_core::steward::StewardStatus;
use detector_core::verdict::Verdict;
use detector_sim::api::Controller;
use detector_sim::cluster::{Cluster, Fault, MS, Program, SECOND, Setup};
use detector_sim::members::{self, agent_id, first_key};
use detector_sim::network::ProcessId;
use detector_sim::scenario::SETTLED;
use detector_sim::seeds;
use detector_sim::world::RecordedDatagram;

const NODES: u32 = 5;
/// The stewards run on separate hosts. So they survive the faults of the nodes.
const STEWARDS: [u32; 3] = [5, 6, 7];
const VICTIM: u32 = 4;

/// Records a run with all kinds of messages: handshakes, a goodbye, a lossy link, and a death with its confirmation and its
/// recovery.
fn recorded(seed: u64) -> (Cluster, Vec<RecordedDatagram>) {
    let mut cluster = Cluster::new(Setup {
        replicas: Some(10),
        controller: Controller::MovedEarly,
        stewards: STEWARDS.to_vec(),
        ..Setup::new(seed, NODES)
    });
    cluster.world_mut().start_recording();
    let ttl = Duration::from_secs(5);
    cluster.at(3 * SECOND, Fault::Goodbye(3, GoodbyeReason::Restart { ttl }));
    cluster.at(3 * SECOND + 100 * MS, Fault::KillAgent(3));
    cluster.at(3 * SECOND + 600 * MS, Fault::StartAgent(3));
    cluster.at(SETTLED, Fault::Crash(VICTIM));
    cluster.at(SETTLED + 3 * SECOND, Fault::Boot(VICTIM));
    cluster.at(SETTLED + 4 * SECOND, Fault::HostLoss(2, 0.3, 0.0));
    cluster.at(SETTLED + 6 * SECOND, Fault::HostLoss(2, 0.0, 0.0));
    cluster.run(SETTLED + 6 * SECOND);
    let recording = cluster.world_mut().take_recording();
    // The recovery is then complete, and nothing is left to write.
    cluster.run(SETTLED + 30 * SECOND);
    (cluster, recording)
}

/// Knowledge of a host about others: the records of its kernel, and the status of its agent and its steward.
/// Some values change with each datagram that claims to come from a member, and decide nothing. These are
/// left out: counters, the last-seen stamps, and the state of the rate limits.
#[derive(Debug, PartialEq)]
struct KnownState {
    noted: Vec<[u64; PeerState::WORDS]>,
    agent: Option<AgentStatus>,
    steward: Option<StewardStatus>,
}

impl KnownState {
    fn of_host(cluster: &Cluster, host: u32) -> Self {
        let world = cluster.world();
        let (kernel, now) = (&world.host(host).kernel, world.clock(host));
        let noted = (0..NODES).map(|peer| {
            let state = kernel.peer_state(agent_id(peer).0).cloned().unwrap_or_default();
            state.seen_at.set(0);
            state.bucket.set(0);
            state.to_words()
        });
        let program = |process| world.process(process).map(|running| &running.machine);
        // The number of received messages stays, as only a received message can change the state machines.
        let received = |mut control: BTreeMap<String, u64>| {
            control.retain(|name, _| name == "received");
            control
        };
        let agent = program(ProcessId::agent(host)).and_then(|program| match program {
            Program::Agent(agent) => Some(agent.status(now, kernel)),
            Program::Steward(_) => None,
        });
        let steward = program(ProcessId::steward(host)).and_then(|program| match program {
            Program::Steward(steward) => Some(steward.status(now)),
            Program::Agent(_) => None,
        });
        Self {
            noted: noted.collect(),
            agent: agent.map(|status| AgentStatus {
                control: received(status.control),
                ..status
            }),
            steward: steward.map(|status| StewardStatus {
                control: received(status.control),
                ..status
            }),
        }
    }
}

/// Delivers all records again, at a rate that the rate limits allow. An echo is delivered to the sender of
/// its probe.
fn replay_all(cluster: &mut Cluster, recording: &[RecordedDatagram]) {
    for batch in recording.chunks(20) {
        for recorded_packet in batch {
            let mut sent = vec![recorded_packet.clone()];
            while let Some(last) = sent.last().cloned() {
                let host = last.to().host;
                let before = KnownState::of_host(cluster, host);
                let echo = cluster.world_mut().replay(&last);
                assert_eq!(KnownState::of_host(cluster, host), before, "{last:?}");
                match echo {
                    Some(echo) => sent.push(echo),
                    None => break,
                }
            }
            assert!(sent.len() <= 2, "an echo was answered: {sent:?}");
        }
        let now = cluster.world().now();
        cluster.run(now + 4 * MS);
    }
}

/// The message in a sealed datagram. None if the datagram only serves its channel.
fn message(seed: u64, datagram: &[u8]) -> Option<Message> {
    let (header, sealed) = Header::decode(datagram).expect("the datagram has a header");
    let pair = members::pair(seed, first_key(header.sender), first_key(header.receiver));
    let key = pair.sealing_key(
        header.sender,
        header.sender_incarnation,
        header.receiver_incarnation,
    );
    // The message starts after a time, an acknowledgement, and the kind of content.
    let plaintext = open(&key, &header, sealed).expect("this pair sealed the datagram");
    Message::decode(plaintext.get(25..)?).ok()
}

#[test]
fn replayed_packets_change_nothing() {
    seeds::each(2, |seed| {
        let (mut cluster, recording) = recorded(seed);
        let kinds: BTreeSet<String> = recording
            .iter()
            .filter_map(|recorded_packet| match recorded_packet {
                RecordedDatagram::Datagram { bytes, .. } => message(seed, bytes),
                RecordedDatagram::Packet { .. } => None,
            })
            .map(|message| format!("{:?}", discriminant(&message)))
            .collect();
        // All kinds of messages, except those about stuck pods and drills.
        assert_eq!(kinds.len(), 15, "all these messages were recorded: {kinds:?}");
        assert!(cluster.results().first_dead(VICTIM, SETTLED).is_some());

        let writes = cluster.api().writes();
        replay_all(&mut cluster, &recording);
        assert_eq!(cluster.api().writes(), writes, "a replay causes no write");

        let now = cluster.world().now();
        for host in 0..NODES {
            cluster.at(now, Fault::KillAgent(host));
            cluster.at(now + 10 * MS, Fault::StartAgent(host));
        }
        cluster.run(now + 11 * MS);
        replay_all(&mut cluster, &recording);

        // The hosts reboot one after the other. Each new boot has heard nobody yet, and gets the packets for
        // the previous boot.
        for host in 0..NODES {
            let now = cluster.world().now();
            cluster.at(now, Fault::Crash(host));
            cluster.at(now + 10 * MS, Fault::Boot(host));
            cluster.run(now + 311 * MS);
            let to_it: Vec<_> = recording
                .iter()
                .filter(|recorded_packet| recorded_packet.to().host == host)
                .cloned()
                .collect();
            replay_all(&mut cluster, &to_it);
            cluster.run(now + 3 * SECOND);
        }
        replay_all(&mut cluster, &recording);
    });
}

/// After a power cut of all nodes, no node remembers the last sequence numbers of the others. New sequence
/// numbers start at random. So old packets can have higher numbers than all new ones.
#[test]
fn replayed_packets_are_no_sign_of_life() {
    seeds::each(4, |seed| {
        let (mut cluster, recording) = recorded(seed);
        let now = cluster.world().now();
        for host in 0..NODES {
            cluster.at(now, Fault::Crash(host));
            cluster.at(now + SECOND, Fault::Boot(host));
        }
        let died = now + 30 * SECOND;
        cluster.run(died);
        cluster.at(died, Fault::Crash(VICTIM));
        let by_it = |recorded_packet: &&RecordedDatagram| match recorded_packet {
            RecordedDatagram::Packet { from, .. } | RecordedDatagram::Datagram { from, .. } => {
                from.host == VICTIM
            }
        };
        for recorded_packet in recording.iter().filter(by_it) {
            cluster.world_mut().replay(recorded_packet);
            let now = cluster.world().now();
            cluster.run(now + MS);
        }
        let found = cluster.results().dead_after(VICTIM, died);
        assert!(found.is_some_and(|after| after < 170), "found after {found:?} ms");
        for steward in 0..STEWARDS.len() {
            assert_eq!(
                cluster.results().last_verdict(steward, VICTIM),
                Some(Verdict::Dead)
            );
        }
    });
}
