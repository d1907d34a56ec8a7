//! IO: the steward's loop on the real-time thread. It receives reports and sends verdicts.

use serde::Serialize;

use detector_common::packet::{VERSION, kind};

use super::socket::{MeshSocket, Wakeup};
use super::{BATCH, MAX_DATAGRAM};
use crate::clock;
use crate::mailbox::{Inbox, Outbox};
use crate::thread::Scheduling;
use detector_core::identity::MemberId;
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::roster::RosterRevision;
use detector_core::steward::silences::SeenSilences;
use detector_core::steward::{Steward, StewardCommand, StewardRoster, StewardStatus};
use detector_core::time::Instant;

/// Messages from tokio to the real-time thread.
pub enum ToSteward {
    /// A new roster.
    Roster(Box<StewardRoster>),
    /// The roster is the same, and follows the API server up to this revision.
    RosterRevision(RosterRevision),
    /// A request of the remediation.
    Ask(JudgeRequest),
    /// Send [`FromSteward::Status`].
    Status,
    /// Send [`FromSteward::Silences`].
    Silences,
    /// End the thread.
    Stop,
}

/// Messages from the real-time thread to tokio.
pub enum FromSteward {
    /// An event for the remediation.
    JudgeEvent(Box<JudgeEvent>),
    /// Another steward sent a heartbeat.
    OtherSteward(MemberId),
    /// The socket fails repeatedly. The thread keeps trying.
    SocketFault(std::io::Error),
    /// The requested status.
    Status(Box<StewardSnapshot>),
    /// The requested silences.
    Silences(SeenSilences),
}

/// Everything that `detector status` shows of a steward's real-time thread.
#[derive(Debug, Serialize)]
pub struct StewardSnapshot {
    /// Scheduling of the thread.
    pub scheduling: String,
    /// Number of messages to tokio that found the mailbox full.
    pub dropped: u64,
    /// Errors of the socket that were skipped. Most of them are ICMP answers to earlier datagrams.
    pub socket_errors: u64,
    /// Error of a socket that fails repeatedly. It receives nothing then.
    pub socket_fault: Option<String>,
    /// Status of the state machine.
    #[serde(flatten)]
    pub steward: StewardStatus,
}

/// Parts of the loop.
pub struct StewardLoop {
    /// State machine of the steward.
    pub steward: Steward,
    /// The mesh socket, on the steward's port.
    pub socket: MeshSocket,
    /// Messages from tokio.
    pub inbox: Inbox<ToSteward>,
    /// Messages to tokio.
    pub outbox: Outbox<FromSteward>,
}

impl StewardLoop {
    /// Runs until [`ToSteward::Stop`] arrives.
    ///
    /// # Errors
    /// The socket cannot be used any more.
    pub fn run(mut self, scheduling: &Scheduling) -> std::io::Result<()> {
        let mut requested: Option<Box<StewardSnapshot>> = None;
        let mut wakeup = Wakeup::UNKNOWN;
        loop {
            // 1. Received datagrams. A decision must also know the evidence against it.
            if wakeup.has_datagram {
                self.receive()?;
            }
            if let Some(fault) = self.socket.take_fault() {
                self.outbox.post(FromSteward::SocketFault(fault));
            }
            // 2. Messages from tokio.
            if wakeup.has_message {
                self.inbox.clear_wakeup();
            }
            while let Some(message) = self.inbox.take() {
                let now = clock::now();
                match message {
                    ToSteward::Roster(members) => self.steward.handle_roster(*members, now),
                    ToSteward::RosterRevision(revision) => self.steward.set_roster_revision(revision),
                    ToSteward::Ask(ask) => self.steward.handle_request(&ask, now),
                    ToSteward::Status => {
                        requested.get_or_insert_with(|| {
                            Box::new(StewardSnapshot {
                                scheduling: scheduling.to_string(),
                                dropped: self.outbox.dropped(),
                                socket_errors: self.socket.skipped(),
                                socket_fault: self.socket.fault().map(|fault| fault.to_string()),
                                steward: self.steward.start_status(now),
                            })
                        });
                    }
                    ToSteward::Silences => {
                        let seen = self.steward.take_silences(now);
                        self.outbox.post(FromSteward::Silences(seen));
                    }
                    ToSteward::Stop => return Ok(()),
                }
            }
            // 3. Timers.
            self.steward.handle_timeout(clock::now());
            // 4. Output of the state machine.
            self.execute_commands();
            // 5. A part of the requested status.
            let is_complete = requested
                .as_mut()
                .is_some_and(|snapshot| self.steward.continue_status(&mut snapshot.steward, clock::now()));
            if let Some(snapshot) = requested.take_if(|_| is_complete) {
                self.outbox.post(FromSteward::Status(snapshot));
            }
            // 6. The wait. Its deadline is read last, after all changes of the state.
            let until = if requested.is_some() {
                Instant(0)
            } else {
                self.steward.poll_timeout()
            };
            wakeup = self.socket.wait(&self.inbox, until);
        }
    }

    fn receive(&mut self) -> std::io::Result<()> {
        let mut buffer = [0_u8; MAX_DATAGRAM];
        for _ in 0..BATCH {
            let Some((length, _)) = self.socket.receive(&mut buffer)? else {
                return Ok(());
            };
            if let Some(datagram @ [VERSION, kind::SEALED, ..]) = buffer.get(..length) {
                // The control channel counts refused messages.
                self.steward.handle_sealed(datagram, clock::now());
            }
        }
        Ok(())
    }

    fn execute_commands(&mut self) {
        while let Some(command) = self.steward.poll_command() {
            match command {
                StewardCommand::JudgeEvent(judgement) => self.send_event(judgement),
                StewardCommand::OtherSteward(other_steward) => {
                    _ = self.outbox.post(FromSteward::OtherSteward(other_steward));
                }
                StewardCommand::Datagram(transmit) => _ = self.socket.send(transmit.to, &transmit.bytes),
            }
        }
    }

    /// Sends an event to the remediation. A verdict that finds the mailbox full is sent again later. The
    /// remediation repeats its requests for confirmations and healthy rounds. Suspicions and holds may get
    /// lost, as they change no write.
    fn send_event(&mut self, judgement: JudgeEvent) {
        let verdict_on = match judgement {
            JudgeEvent::Changed { subject, .. } => Some(subject),
            _ => None,
        };
        let posted = self.outbox.post(FromSteward::JudgeEvent(Box::new(judgement)));
        if let (false, Some(subject)) = (posted, verdict_on) {
            self.steward.resend_verdict(subject);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::disallowed_methods,
        reason = "a test may panic, and gives up after a while"
    )]
    use super::{FromSteward, StewardLoop, ToSteward};
    use crate::clock;
    use crate::mailbox::{AsyncInbox, Inbox, Outbox, mailbox};
    use crate::realtime::socket::MeshSocket;
    use crate::thread::Scheduling;
    use detector_core::control::{Control, Delivery};
    use detector_core::identity::{BootId, MemberId};
    use detector_core::judge::JudgeEvent;
    use detector_core::keys::PairSecret;
    use detector_core::message::{Heartbeat, Message};
    use detector_core::profile::Profile;
    use detector_core::roster::{Member, PublicKey, Roster, StewardEntry};
    use detector_core::steward::{Steward, StewardCommand, StewardRoster};
    use detector_core::time::Instant;
    use socket2::{Domain, Socket, Type};
    use std::collections::BTreeMap;
    use std::fs::File;
    use std::net::{IpAddr, SocketAddr};
    use std::time::Duration;

    fn parts(steward: Steward, capacity: usize) -> (StewardLoop, Outbox<ToSteward>, Inbox<FromSteward>) {
        let (to_thread, inbox) = mailbox(8).unwrap();
        let (outbox, from_thread) = mailbox(capacity).unwrap();
        let parts = StewardLoop {
            steward,
            socket: MeshSocket::bind(0).unwrap(),
            inbox,
            outbox,
        };
        (parts, to_thread, from_thread)
    }

    /// Returns a steward that has a verdict to send, the member that the verdict is about, and the time.
    fn steward_with_verdict() -> (Steward, MemberId, Instant) {
        let (own, subject, now) = (MemberId(1_000), MemberId(1), Instant(1_000_000_000_000));
        let member = Member {
            name: String::from("node-1"),
            uid: String::from("uid-1"),
            addresses: vec![IpAddr::from([10, 0, 0, 2])],
            zone: String::new(),
            key: Some(PublicKey([1; 32])),
            control_plane: false,
            leaving: false,
        };
        let entry = StewardEntry {
            id: own,
            node: String::from("node-0"),
            address: SocketAddr::from(([10, 0, 0, 1], 701)),
            key: PublicKey([2; 32]),
        };
        let secret = PairSecret([7; 32]);
        let mut agent = Control::new(subject, 31);
        agent.set_peer(own, entry.address, secret.clone());
        let roster = Roster {
            members: BTreeMap::from([(subject, member)]),
            stewards: vec![entry],
        };
        let mut steward = Steward::new(own, 17, Profile::LAN, now);
        let pairs = BTreeMap::from([(subject, secret)]);
        steward.handle_roster(StewardRoster::new(own, 700, &roster, &pairs), now);
        let heartbeat = Heartbeat {
            boot: BootId(100),
            config: Profile::LAN.config_hash(),
            roster: 0,
            health: 0,
        };
        // The channel opens first. The events of the heartbeat stay in the steward.
        agent.send(own, &Message::HeardSubjects(Vec::new()), Delivery::Once, now);
        while let Some(transmit) = agent.poll_transmit() {
            steward.handle_sealed(&transmit.bytes, now);
            while let Some(command) = steward.poll_command() {
                if let StewardCommand::Datagram(answer) = command {
                    agent.handle_datagram(&answer.bytes, now).unwrap();
                }
            }
        }
        agent.send(own, &Message::Heartbeat(heartbeat), Delivery::Once, now);
        while let Some(transmit) = agent.poll_transmit() {
            steward.handle_sealed(&transmit.bytes, now);
        }
        (steward, subject, now)
    }

    #[test]
    fn verdict_is_sent_again_after_a_full_mailbox() {
        let (steward, subject, mut now) = steward_with_verdict();
        let (mut parts, _to_thread, from_thread) = parts(steward, 1);
        // So the steward sends nothing to the network.
        parts.socket.replace(&File::open("/dev/null").unwrap()).unwrap();
        assert!(parts.outbox.post(FromSteward::OtherSteward(MemberId(9))));
        parts.execute_commands();
        assert!(parts.outbox.dropped() > 0, "there was a verdict to send");
        assert!(matches!(from_thread.take(), Some(FromSteward::OtherSteward(_))));
        let is_verdict = |message: FromSteward| match message {
            FromSteward::JudgeEvent(judgement) => {
                matches!(*judgement, JudgeEvent::Changed { subject: of, .. } if of == subject)
            }
            _ => false,
        };
        // The steward checks all members within this time.
        let until = now + Duration::from_secs(5);
        let mut times = 0;
        while now < until {
            now = parts.steward.poll_timeout().max(Instant(now.0 + 1));
            parts.steward.handle_timeout(now);
            parts.execute_commands();
            times += usize::from(from_thread.take().is_some_and(is_verdict));
        }
        assert_eq!(times, 1);
    }

    /// A SCHED_FIFO thread that spins would take its CPU from all other threads.
    #[test]
    fn failing_socket_is_reported_and_causes_no_spinning() {
        let steward = Steward::new(MemberId(1), 1, Profile::LAN, clock::now());
        let (parts, to_thread, from_thread) = parts(steward, 8);
        // This socket always fails with ENOTCONN, and `poll` returns for it at once.
        let stream = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        parts.socket.replace(&stream).unwrap();
        let thread = std::thread::spawn(move || parts.run(&Scheduling::Normal(String::new())));
        let mut faults = Vec::new();
        let mut errors_at = |wait: Duration| {
            std::thread::sleep(wait);
            assert!(to_thread.post(ToSteward::Status));
            loop {
                match from_thread.take() {
                    Some(FromSteward::Status(snapshot)) => break snapshot,
                    Some(FromSteward::SocketFault(fault)) => faults.push(fault.raw_os_error()),
                    Some(_) => {}
                    None => std::thread::sleep(Duration::from_millis(1)),
                }
            }
        };
        let [first, last] = [Duration::from_millis(200), Duration::from_secs(1)].map(&mut errors_at);
        assert!(
            last.socket_fault
                .as_ref()
                .is_some_and(|fault| fault.contains("not connected"))
        );
        assert_eq!(faults, [Some(libc::ENOTCONN)]);
        // Each turn has 32 errors. A second has 50 turns, and those for the steward's timers and for this test.
        let errors = last.socket_errors - first.socket_errors;
        assert!((32..=32 * 200).contains(&errors), "{errors} errors in a second");
        assert!(to_thread.post(ToSteward::Stop));
        thread.join().unwrap().unwrap();
    }

    /// The thread ends with its socket, and tokio notices it.
    #[tokio::test]
    async fn end_of_the_thread_is_reported() {
        let steward = Steward::new(MemberId(1), 1, Profile::LAN, clock::now());
        let (parts, _to_thread, from_thread) = parts(steward, 8);
        let mut from_thread = AsyncInbox::new(from_thread).unwrap();
        parts.socket.replace(&File::open("/dev/null").unwrap()).unwrap();
        let ended = parts.run(&Scheduling::Normal(String::new()));
        assert_eq!(ended.unwrap_err().raw_os_error(), Some(libc::ENOTSOCK));
        let message = tokio::time::timeout(Duration::from_secs(20), from_thread.next()).await;
        assert_eq!(
            message.unwrap().err().unwrap().kind(),
            std::io::ErrorKind::BrokenPipe
        );
    }
}
