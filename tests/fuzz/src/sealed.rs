//! Target `sealed`: the channels between two members. The script decides what the wire between them does. A
//! third member has a key, and sends hostile messages.
//!
//! The wire can lose, repeat or damage datagrams, send them back, or keep them for a later incarnation. These
//! rules must hold all the same. Each received message was sent to the current incarnation of its receiver.
//! Its sender's incarnation is not known to be over. A message that is sent once is not received twice.
//! Afterwards, both members still receive each other's messages.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use arbitrary::Unstructured;
use detector_core::control::{Control, Delivery};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::keys::PairSecret;
use detector_core::message::news::LostSubject;
use detector_core::message::refusal_list::{ListKind, RefusalList, RefusalScope, RefusedAddress};
use detector_core::message::{
    Ability, ConfirmRequest, Goodbye, GoodbyeReason, HeardSubject, Heartbeat, Hint, MemberNews, Message,
    NewsDigest, Report, RosterPart, RosterRequest, SignedNews, TcpPingAnswer,
};
use detector_core::seal::{HEADER, Header, MAX_PLAINTEXT, open, seal};
use detector_core::time::Instant;

use crate::{next, next_bytes, pick};

const ENDS: [MemberId; 2] = [MemberId(10), MemberId(20)];
const HOSTILE: MemberId = MemberId(30);
const SECRET: PairSecret = PairSecret([9; 32]);
const HOSTILE_SECRET: PairSecret = PairSecret([7; 32]);
/// Incarnation of the hostile member.
const HOSTILE_INCARNATION: u64 = 666;
/// Bytes that a sealed datagram carries before its message.
const OVERHEAD: usize = 25;

struct End {
    control: Control,
    incarnation: u64,
    /// The newest incarnation of the other member from which this incarnation has received a message.
    heard: u64,
    /// The numbers that this incarnation has received.
    numbers: BTreeSet<u64>,
}

struct Sent {
    from: usize,
    incarnation: u64,
    message: Message,
    delivery: Delivery,
}

struct World {
    now: Instant,
    ends: [End; 2],
    wire: Vec<(usize, Vec<u8>)>,
    /// All datagrams that were ever on the wire.
    tape: Vec<(usize, Vec<u8>)>,
    sent: Vec<Sent>,
    number: u64,
}

impl End {
    fn new(end: usize, incarnation: u64) -> Self {
        let mut control = Control::new(id(end), incarnation);
        control.set_peer(id(1 - end), address(1 - end), SECRET);
        control.set_peer(HOSTILE, SocketAddr::from(([10, 0, 0, 9], 930)), HOSTILE_SECRET);
        Self {
            control,
            incarnation,
            heard: 0,
            numbers: BTreeSet::new(),
        }
    }
}

fn id(end: usize) -> MemberId {
    ENDS.get(end).copied().expect("two ends")
}

fn address(end: usize) -> SocketAddr {
    SocketAddr::from((if end == 0 { [10, 0, 0, 1] } else { [10, 0, 0, 2] }, 930))
}

/// Runs the target: it reads the bytes as a message, and then as a script for the wire.
pub fn run(bytes: &[u8]) {
    message(bytes);
    let mut script = Unstructured::new(bytes);
    let mut world = World {
        now: Instant(1_000_000_000),
        ends: [End::new(0, 100), End::new(1, 200)],
        wire: Vec::new(),
        tape: Vec::new(),
        sent: Vec::new(),
        number: 0,
    };
    // Each step can derive a key, which takes time. Longer scripts find nothing more.
    for _ in 0..200 {
        if script.is_empty() {
            break;
        }
        world.step(&mut script);
    }
    world.check_exchange();
}

/// Checks that a message stays the same when it is written, and that it fits into a datagram.
fn message(bytes: &[u8]) {
    let Ok(message) = Message::decode(bytes) else {
        return;
    };
    let mut written = Vec::new();
    message.encode(&mut written);
    assert!(
        written.len() + OVERHEAD <= MAX_PLAINTEXT,
        "{} bytes",
        written.len()
    );
    assert_eq!(Message::decode(&written), Ok(message));
}

impl World {
    fn end(&mut self, end: usize) -> &mut End {
        self.ends.get_mut(end).expect("two ends")
    }

    fn step(&mut self, script: &mut Unstructured<'_>) {
        let action: u8 = next(script);
        let end = usize::from(action >> 7);
        match action % 13 {
            0 => {
                self.number += 1;
                self.send(end, Message::Ping(self.number), Delivery::Once);
            }
            1 => {
                self.number += 1;
                self.send(end, Message::Ping(self.number), Delivery::Reliable);
            }
            2 => match Message::decode(next_bytes(script)) {
                // The test itself chooses the numbers of pings.
                Ok(Message::Ping(_)) | Err(_) => {}
                Ok(message) => self.send(end, message, Delivery::Reliable),
            },
            3 | 4 => {
                if let Some(place) = usize::from(next::<u8>(script)).checked_rem(self.wire.len()) {
                    let (to, bytes) = self.wire.swap_remove(place);
                    self.deliver(to, &bytes);
                }
            }
            5 => {
                if let Some(place) = usize::from(next::<u8>(script)).checked_rem(self.wire.len()) {
                    self.wire.swap_remove(place);
                }
            }
            6 => self.deliver_damaged(script),
            // An old datagram arrives late, at its receiver or at its own sender.
            7 => {
                if let Some((_, bytes)) = pick(script, &self.tape).cloned() {
                    self.deliver(end, &bytes);
                }
            }
            8 => {
                let bytes = next_bytes(script).to_vec();
                self.check_refusal(end, &bytes);
            }
            9 => self.deliver_hostile(end, script),
            10 => {
                let incarnation = self.end(end).incarnation + 1;
                *self.end(end) = End::new(end, incarnation);
            }
            11 => {
                let now = self.now;
                self.end(end).control.connect(id(1 - end), now);
            }
            _ => self.now = self.now + Duration::from_millis(next::<u16>(script).into()),
        }
        self.tick();
    }

    fn send(&mut self, from: usize, message: Message, delivery: Delivery) {
        let now = self.now;
        let end = self.end(from);
        end.control.send(id(1 - from), &message, delivery, now);
        let incarnation = end.incarnation;
        self.sent.push(Sent {
            from,
            incarnation,
            message,
            delivery,
        });
    }

    /// Delivers a damaged copy of a real datagram. Some of its bits are changed, or its end is cut off.
    fn deliver_damaged(&mut self, script: &mut Unstructured<'_>) {
        let Some((to, mut bytes)) = pick(script, &self.tape).cloned() else {
            return;
        };
        let (place, mask) = (usize::from(next::<u16>(script)), next::<u8>(script));
        match place.checked_rem(bytes.len()) {
            Some(place) if mask == 0 => bytes.truncate(place),
            Some(place) => bytes.get_mut(place).into_iter().for_each(|byte| *byte ^= mask),
            None => {}
        }
        self.check_refusal(to, &bytes);
    }

    /// Checks that a datagram is refused if nobody sent it.
    fn check_refusal(&mut self, to: usize, bytes: &[u8]) {
        if self.tape.iter().any(|(_, real)| real == bytes) {
            return;
        }
        if let Ok((header, sealed)) = Header::decode(bytes) {
            assert_eq!([&header.encode(), sealed].concat(), bytes);
        }
        let now = self.now;
        let result = self.end(to).control.handle_datagram(bytes, now);
        assert!(result.is_err(), "{result:?}");
    }

    /// The hostile member sends any content, sealed with its own key. It must not pass for another member.
    fn deliver_hostile(&mut self, to: usize, script: &mut Unstructured<'_>) {
        let receiver = if next::<u8>(script) & 1 == 0 {
            self.end(to).incarnation
        } else {
            0
        };
        let header = Header {
            sender: HOSTILE,
            receiver: id(to),
            sender_incarnation: HOSTILE_INCARNATION + u64::from(next::<u8>(script) & 1),
            receiver_incarnation: receiver,
            counter: next(script),
        };
        let key = HOSTILE_SECRET.sealing_key(HOSTILE, header.sender_incarnation, receiver);
        let plaintext = next_bytes(script);
        let Some(datagram) = seal(&key, &header, plaintext) else {
            assert!(plaintext.len() > MAX_PLAINTEXT);
            return;
        };
        let (read, sealed) = Header::decode(&datagram).expect("this test sealed it");
        assert_eq!(read, header);
        assert_eq!(open(&key, &header, sealed).as_deref(), Some(plaintext));
        assert_eq!(datagram.len(), HEADER + plaintext.len() + 16);
        let now = self.now;
        if let Ok(Some(received)) = self.end(to).control.handle_datagram(&datagram, now) {
            assert_eq!(received.from, HOSTILE);
        }
    }

    fn deliver(&mut self, to: usize, bytes: &[u8]) {
        let now = self.now;
        let Ok(Some(received)) = self.end(to).control.handle_datagram(bytes, now) else {
            return;
        };
        assert_eq!(received.from, id(1 - to));
        assert!(received.sender_time <= now);
        let sent = self.sent.iter().find(|sent| {
            sent.from == 1 - to
                && sent.incarnation == received.incarnation
                && sent.message == received.message
        });
        let delivery = sent.expect("this incarnation has sent the message").delivery;
        let end = self.end(to);
        assert!(
            received.incarnation >= end.heard,
            "the sender's incarnation is over"
        );
        end.heard = received.incarnation;
        if let Message::Ping(number) = received.message {
            let is_new = end.numbers.insert(number);
            assert!(
                is_new || delivery == Delivery::Reliable,
                "a message that was sent once arrived twice"
            );
        }
    }

    /// Handles what is due, and puts the new datagrams on the wire.
    fn tick(&mut self) {
        let now = self.now;
        for end in 0..2 {
            let control = &mut self.end(end).control;
            control.handle_timeout(now);
            let mut out = Vec::new();
            while let Some(transmit) = control.poll_transmit() {
                out.push(transmit);
            }
            for transmit in out {
                // Datagrams to the hostile member are dropped.
                if transmit.to == address(1 - end) {
                    self.tape.push((1 - end, transmit.bytes.clone()));
                    self.wire.push((1 - end, transmit.bytes));
                }
            }
        }
    }

    /// From now on, the wire loses nothing. After some time, each member must receive the other's messages.
    fn check_exchange(&mut self) {
        self.run_without_loss(Duration::from_secs(6));
        for end in 0..2 {
            self.number += 1;
            self.send(end, Message::Ping(self.number), Delivery::Reliable);
        }
        self.tick();
        self.run_without_loss(Duration::from_secs(4));
        for (end, number) in [(1, self.number - 1), (0, self.number)] {
            assert!(
                self.end(end).numbers.contains(&number),
                "member {end} has not received the last message"
            );
        }
    }

    fn run_without_loss(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            while let Some((to, bytes)) = self.wire.pop() {
                self.deliver(to, &bytes);
            }
            let due = self.ends.iter().map(|end| end.control.poll_timeout()).min();
            let soonest = self.now + Duration::from_millis(1);
            self.now = due.unwrap_or(until).max(soonest).min(until);
            self.tick();
        }
    }
}

/// Seeds: each kind of message, a normal exchange, and exchanges with everything that can go wrong.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let subject = MemberId(7);
    let boot = BootId(8);
    let age = Duration::from_millis(20);
    let messages = [
        Message::Heartbeat(Heartbeat {
            boot,
            config: 1,
            roster: 2,
            health: 3,
        }),
        Message::Hint(Hint {
            subject,
            boot,
            incident: IncidentId(9),
        }),
        Message::Report(Report {
            subject,
            boot,
            incident: IncidentId(9),
            config: 1,
            nonce: 2,
            ability: Ability::Able,
            echo: Some(age),
            sign: None,
            loss: 0.02,
            losses: vec![age; 3],
        }),
        Message::HeardSubjects(vec![
            HeardSubject {
                subject,
                boot,
                echo: age,
                agent: age,
                health: 0,
                control: age,
            };
            2
        ]),
        Message::Confirm(ConfirmRequest {
            subject,
            boot,
            nonce: 5,
        }),
        Message::RefusalList(RefusalList {
            kind: ListKind::Reject,
            subject,
            incident: IncidentId(9),
            part: 0,
            parts: 1,
            addresses: vec![RefusedAddress::whole([10, 1, 2, 3].into(), RefusalScope::All); 2],
        }),
        Message::RefusalList(RefusalList {
            kind: ListKind::ApiServer,
            subject,
            incident: IncidentId(9),
            part: 0,
            parts: 1,
            addresses: vec![RefusedAddress::port(
                ([10, 0, 0, 1], 6443).into(),
                RefusalScope::All,
            )],
        }),
        Message::Ping(1),
        Message::Pong(1),
        Message::RollCall,
        Message::TcpPingAnswer(TcpPingAnswer {
            subject: MemberId(7),
            age: Duration::from_millis(3),
        }),
        Message::Goodbye(Goodbye {
            boot,
            reason: GoodbyeReason::Restart { ttl: age },
        }),
        Message::News(vec![
            MemberNews {
                author: subject,
                boot,
                version: 5,
                age,
                health: 3,
                lost: vec![
                    LostSubject {
                        subject,
                        silence: age,
                    };
                    2
                ],
            };
            2
        ]),
        Message::NewsDigest(NewsDigest { sums: vec![1, 2] }),
        Message::StewardNews(SignedNews {
            age,
            text: vec![1; 20],
            signature: [2; 64],
        }),
        Message::RosterRequest(RosterRequest {
            digest: [3; 32],
            offset: 4,
        }),
        Message::RosterPart(RosterPart {
            digest: [3; 32],
            offset: 4,
            total: 6,
            bytes: vec![5, 6],
        }),
    ];
    let mut seeds: Vec<Vec<u8>> = Vec::new();
    for message in &messages {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_le_bytes();
        seeds.push([&[2][..], &length, &bytes, &[3, 0, 3, 0, 3, 0, 3, 0]].concat());
        seeds.push(bytes);
    }
    const FROM_B: u8 = 0x80;
    let talk = [0, 3, 0, 3, 0, 3, 0, 1, 3, 0, FROM_B | 1, 3, 0, 12, 200, 0, 3, 0];
    // The highest bit chooses the member. 128 is 11 more than a multiple of 13.
    let trouble = [
        6, 0, 0, 20, 0, 1, 6, 1, 0, 50, 0, 0, 7, 2, 0, 5, 0, 8, 4, 0, 1, 3, 0, 0, 10, 7, 0, 0, 7, 1, 0, 7, 2,
        0,
    ];
    let nonsense = [9, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 26, 0];
    let nothing = [0; 26];
    seeds.push(talk.to_vec());
    seeds.push([&talk[..], &trouble, &talk].concat());
    seeds.push([&talk[..], &nonsense, &nothing, &talk].concat());
    seeds
}
