//! The channel to one peer: its handshake, the messages that wait for an acknowledgement, and its timers.
//!
//! ```text
//!   A (a)                                   B (b)        a, b: incarnations
//!    ├── hello: a → 0, counter 7 ──────────▶│   proves nothing, as it may be old
//!    │◀─ answer: b → a, acknowledges 7 ─────┤   proves to A that b runs now
//!    ├── anything: a → b, acknowledges it ──▶   proves to B that a runs now
//! ```
//! A channel accepts a new incarnation of the peer only from a datagram with two properties. It is sealed for
//! our own incarnation. *And* it acknowledges something that we sent after we had accepted the last
//! incarnation. An incarnation that has ended can only have acknowledged older datagrams. So no replay brings
//! it back.
//!
//! A late datagram of an old incarnation may be accepted while the handshake of the current one is under way.
//! The next datagram of the current one is then refused. Its sender gets a request, and the answer proves
//! that it runs now.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use super::limits::{Ack, Attempt, KeyDerivationLimit, ReplayWindow};
use super::messages::{Content, Delivery, PendingMessage, Plaintext, REPEAT, REPEAT_MAX};
use super::status::{ControlCounters, ReceiveError};
use crate::backoff::Backoff;
use crate::identity::MemberId;
use crate::keys::{PairSecret, SealingKey};
use crate::message::Message;
use crate::seal::{Header, open, seal};
use crate::time::Instant;

/// Longest time between two hellos while no reliable message waits.
const HELLO_MAX: Duration = Duration::from_secs(1);

/// An acknowledgement waits this long for a message that can carry it. This is much shorter than [`REPEAT`].
const ACK_DELAY: Duration = Duration::from_millis(5);

/// Maximum number of messages that wait for one peer, one for each topic. This is enough for a steward that
/// asks about 64 subjects at once.
const MAX_PENDING: usize = 64;

/// Limit of our counter. No incarnation sends so many datagrams. No acknowledgement of a peer moves the
/// counter beyond it.
const MAX_COUNTER: u64 = u64::MAX / 2;

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The address of the receiver.
    pub to: SocketAddr,
    /// The datagram.
    pub bytes: Vec<u8>,
}

/// The incarnation of the peer that was accepted.
struct PeerSession {
    incarnation: u64,
    /// Our counter when this session began. Another incarnation must acknowledge a later counter.
    begun_after: u64,
    /// Key for datagrams to it.
    sealing: SealingKey,
    /// Key for datagrams from it.
    opening: SealingKey,
    window: ReplayWindow,
}

/// The content of a received datagram.
pub(super) struct OpenedMessage {
    pub(super) incarnation: u64,
    pub(super) sender_time: Instant,
    /// The encoded message. `None`: the datagram was only about the channel itself.
    pub(super) message: Option<Vec<u8>>,
}

/// The channel to one peer.
pub(super) struct Channel {
    own: MemberId,
    peer: MemberId,
    pub(super) address: SocketAddr,
    /// When its last message arrived.
    pub(super) heard_at: Option<Instant>,
    secret: PairSecret,
    /// Our own incarnation for this peer.
    incarnation: u64,
    /// The last counter that was used, with any key.
    pub(super) counter: u64,
    session: Option<PeerSession>,
    pending: VecDeque<PendingMessage>,
    /// Whether the channel is opened even if no message waits.
    is_kept_connected: bool,
    hello_due_at: Instant,
    hello_interval: Duration,
    limit: KeyDerivationLimit,
    /// The newest hello that was answered: the sender's incarnation, and the counter.
    answered_hello: Option<(u64, u64)>,
    ack_due_at: Instant,
}

impl Channel {
    pub(super) fn new(
        own: MemberId,
        incarnation: u64,
        peer: MemberId,
        address: SocketAddr,
        secret: PairSecret,
    ) -> Self {
        Self {
            own,
            peer,
            address,
            heard_at: None,
            secret,
            incarnation,
            counter: 0,
            session: None,
            pending: VecDeque::new(),
            is_kept_connected: false,
            hello_due_at: Instant(0),
            hello_interval: REPEAT,
            limit: KeyDerivationLimit::default(),
            answered_hello: None,
            ack_due_at: Instant::NEVER,
        }
    }

    pub(super) fn has_secret(&self, secret: &PairSecret) -> bool {
        self.secret == *secret
    }

    /// The incarnation of the peer that was accepted last.
    pub(super) fn peer_incarnation(&self) -> Option<u64> {
        self.session.as_ref().map(|session| session.incarnation)
    }

    pub(super) fn keep_connected(&mut self) {
        self.is_kept_connected = true;
    }

    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn push(
        &mut self,
        message: &Message,
        delivery: Delivery,
        now: Instant,
        counts: &mut ControlCounters,
    ) {
        if delivery == Delivery::Reliable && !self.is_urgent() {
            self.hello_interval = REPEAT;
            self.hello_due_at = self.hello_due_at.min(now + REPEAT);
        }
        let topic = message.topic();
        let before = self.pending.len();
        self.pending.retain(|pending| pending.topic != topic);
        counts.replaced += (before - self.pending.len()) as u64;
        if self.pending.len() == MAX_PENDING {
            self.pending.pop_front();
            counts.dropped += 1;
        }
        self.pending
            .push_back(PendingMessage::new(message, delivery, now));
    }

    /// Checks and opens a datagram that names this peer as its sender.
    pub(super) fn receive(
        &mut self,
        header: &Header,
        sealed: &[u8],
        now: Instant,
        out: &mut Vec<Transmit>,
    ) -> Result<OpenedMessage, ReceiveError> {
        if header.receiver_incarnation != self.incarnation {
            return Err(self.receive_for_other_incarnation(header, sealed, now, out));
        }
        let opened = self.open_datagram(header, sealed, now)?;
        let plaintext = Plaintext::decode(&opened).ok_or(ReceiveError::Content)?;
        if self.peer_incarnation() != Some(header.sender_incarnation) {
            let begun_after = self.session.as_ref().map_or(0, |session| session.begun_after);
            if plaintext.ack.highest <= begun_after {
                // The datagram does not count, so it is not acknowledged.
                let key = self.sealing_key(header.sender_incarnation);
                let request = Plaintext::without_message(now, Ack::default(), Content::ProofRequest);
                out.extend(self.seal(&key, header.sender_incarnation, &request));
                return Err(ReceiveError::Retired);
            }
            self.begin_session(header.sender_incarnation, now);
        }
        self.refuse_replay(header.counter, now)?;
        self.handle_ack(plaintext.ack, now);
        match plaintext.content {
            Content::ProofRequest => self.ack_due_at = now,
            Content::Reliable => self.ack_due_at = self.ack_due_at.min(now + ACK_DELAY),
            Content::Empty | Content::Once => {}
        }
        Ok(OpenedMessage {
            incarnation: header.sender_incarnation,
            sender_time: plaintext.time,
            message: plaintext.into_message(),
        })
    }

    /// Opens a datagram for our current incarnation. If the sender's incarnation was not accepted yet, this
    /// costs the derivation of a key.
    fn open_datagram(&self, header: &Header, sealed: &[u8], now: Instant) -> Result<Vec<u8>, ReceiveError> {
        let session = self.session.as_ref();
        let key = match session.filter(|session| session.incarnation == header.sender_incarnation) {
            Some(session) => session.opening.clone(),
            None if self.limit.allows(Attempt::NewIncarnation, now) => {
                self.opening_key(header.sender_incarnation, self.incarnation)
            }
            None => return Err(ReceiveError::Rate),
        };
        open(&key, header, sealed).ok_or(ReceiveError::Tag)
    }

    /// Accepts each counter of the current session once.
    fn refuse_replay(&mut self, counter: u64, now: Instant) -> Result<(), ReceiveError> {
        let Some(window) = self.session.as_mut().map(|session| &mut session.window) else {
            return Err(ReceiveError::Replay);
        };
        if window.admit(counter) {
            return Ok(());
        }
        if window.is_too_old(counter) && self.limit.allows(Attempt::TooOld, now) {
            // This may be no replay. A peer whose virtual machine is back at an old snapshot continues with
            // old counters. Our acknowledgement tells it the newest one.
            self.ack_due_at = now;
        }
        Err(ReceiveError::Replay)
    }

    /// Removes the messages that the peer has acknowledged.
    fn handle_ack(&mut self, ack: Ack, now: Instant) {
        if (self.counter + 1..MAX_COUNTER).contains(&ack.highest) {
            // The peer has seen a counter that this process has not used yet. So our own virtual machine is
            // back at an old snapshot.
            self.counter = ack.highest;
            self.pending
                .iter_mut()
                .for_each(|pending| pending.forget_counters(now));
        }
        self.pending.retain(|pending| !pending.is_acknowledged(ack));
    }

    /// Handles a hello, or a datagram for an old incarnation of ours. The sender does not know our current
    /// incarnation. If the sender may still run, it gets an answer. Nothing else changes.
    fn receive_for_other_incarnation(
        &mut self,
        header: &Header,
        sealed: &[u8],
        now: Instant,
        out: &mut Vec<Transmit>,
    ) -> ReceiveError {
        let is_hello = header.receiver_incarnation == 0;
        let (attempt, refused) = if is_hello {
            (Attempt::Hello, ReceiveError::Hello)
        } else {
            (Attempt::OldIncarnation, ReceiveError::Incarnation)
        };
        // Each repeated hello has its own counter. So a hello that is not newer is a copy, and is refused at
        // once.
        let is_copy =
            |(incarnation, counter)| incarnation == header.sender_incarnation && header.counter <= counter;
        if is_hello && self.answered_hello.is_some_and(is_copy) {
            return ReceiveError::Replay;
        }
        if !self.limit.allows(attempt, now) {
            return ReceiveError::Rate;
        }
        let key = self.opening_key(header.sender_incarnation, header.receiver_incarnation);
        if open(&key, header, sealed).is_none() {
            return ReceiveError::Tag;
        }
        if is_hello {
            self.answered_hello = Some((header.sender_incarnation, header.counter));
            let key = self.sealing_key(header.sender_incarnation);
            let ack = Ack {
                highest: header.counter,
                seen: 1,
            };
            out.extend(self.seal(
                &key,
                header.sender_incarnation,
                &Plaintext::without_message(now, ack, Content::ProofRequest),
            ));
        } else if let Some(session) = &self.session {
            // A sender that knew our old incarnation and still runs is also the one that we have accepted
            // now. Any other one has ended.
            if session.incarnation == header.sender_incarnation {
                self.ack_due_at = now;
            }
        } else {
            out.extend(self.hello(now));
        }
        refused
    }

    /// Accepts this incarnation of the peer.
    fn begin_session(&mut self, incarnation: u64, now: Instant) {
        self.session = Some(PeerSession {
            incarnation,
            begun_after: self.counter,
            sealing: self.sealing_key(incarnation),
            opening: self.opening_key(incarnation, self.incarnation),
            window: ReplayWindow::default(),
        });
        self.hello_interval = REPEAT;
        for pending in &mut self.pending {
            pending.due_at = now;
        }
    }

    /// Sends what is due, and removes expired messages.
    pub(super) fn handle_timeout(
        &mut self,
        now: Instant,
        counts: &mut ControlCounters,
        out: &mut Vec<Transmit>,
    ) {
        let before = self.pending.len();
        self.pending.retain(|pending| now < pending.useful_until());
        counts.given_up += (before - self.pending.len()) as u64;
        if self.session.is_none() {
            if self.needs_hello() && self.hello_due_at <= now {
                let longest = if self.is_urgent() { REPEAT_MAX } else { HELLO_MAX };
                self.hello_due_at = now + self.hello_interval;
                self.hello_interval = Backoff::new(REPEAT, longest).after(self.hello_interval);
                out.extend(self.hello(now));
                counts.hellos += 1;
            }
            return;
        }
        for mut pending in std::mem::take(&mut self.pending) {
            if pending.due_at <= now {
                counts.repeated += u64::from(pending.was_sent());
                out.extend(self.seal_to_peer(pending.queued_at, pending.content(), &pending.encoded));
                pending.note_sent(self.counter, now);
                if pending.delivery == Delivery::Once {
                    continue;
                }
            }
            self.pending.push_back(pending);
        }
        if self.ack_due_at <= now {
            out.extend(self.seal_to_peer(now, Content::Empty, &[]));
        }
    }

    /// The time at which [`Self::handle_timeout`] has work.
    pub(super) fn poll_timeout(&self) -> Instant {
        let expiry = self.pending.iter().map(PendingMessage::useful_until).min();
        let due = if self.session.is_some() {
            self.pending.iter().map(|pending| pending.due_at).min()
        } else {
            self.needs_hello().then_some(self.hello_due_at)
        };
        let ack = self.session.is_some().then_some(self.ack_due_at);
        [expiry, due, ack]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(Instant::NEVER)
    }

    fn needs_hello(&self) -> bool {
        self.is_kept_connected || !self.pending.is_empty()
    }

    fn is_urgent(&self) -> bool {
        let mut pending = self.pending.iter();
        pending.any(|pending| pending.delivery == Delivery::Reliable)
    }

    fn hello(&mut self, now: Instant) -> Option<Transmit> {
        let key = self.sealing_key(0);
        self.seal(
            &key,
            0,
            &Plaintext::without_message(now, Ack::default(), Content::Empty),
        )
    }

    fn seal_to_peer(&mut self, time: Instant, content: Content, message: &[u8]) -> Option<Transmit> {
        let session = self.session.as_ref()?;
        let (key, incarnation, ack) = (session.sealing.clone(), session.incarnation, session.window.ack());
        // Each datagram acknowledges all that was received until now.
        self.ack_due_at = Instant::NEVER;
        self.seal(
            &key,
            incarnation,
            &Plaintext {
                time,
                ack,
                content,
                message,
            },
        )
    }

    fn seal(
        &mut self,
        key: &SealingKey,
        receiver_incarnation: u64,
        plaintext: &Plaintext,
    ) -> Option<Transmit> {
        self.counter += 1;
        let header = Header {
            sender: self.own,
            receiver: self.peer,
            sender_incarnation: self.incarnation,
            receiver_incarnation,
            counter: self.counter,
        };
        Some(Transmit {
            to: self.address,
            bytes: seal(key, &header, &plaintext.encode())?,
        })
    }

    fn sealing_key(&self, receiver_incarnation: u64) -> SealingKey {
        self.secret
            .sealing_key(self.own, self.incarnation, receiver_incarnation)
    }

    fn opening_key(&self, sender_incarnation: u64, receiver_incarnation: u64) -> SealingKey {
        self.secret
            .sealing_key(self.peer, sender_incarnation, receiver_incarnation)
    }
}
