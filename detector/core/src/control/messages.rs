//! The messages that wait for one peer, and the encrypted part of a datagram.
//!
//! A datagram holds the sender's time, an acknowledgement, and at most one message:
//!
//! ```text
//!  0  sender's time u64          24  content u8
//!  8  highest, seen u64 u64      25  the encoded message
//! ```

use std::time::Duration;

use super::limits::Ack;
use crate::backoff::Backoff;
use crate::message::{Message, MessageTopic};
use crate::time::Instant;

/// Whether a message is repeated until it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// It is sent once. The next message will say the same.
    Once,
    /// It is repeated every 20 to 200 ms until it is acknowledged, for at most 5 s.
    Reliable,
}

/// Time until an unacknowledged message is repeated. It doubles with each repeat.
pub(super) const REPEAT: Duration = Duration::from_millis(20);

/// Longest time between two repeats. So a link that comes back is used within two windows of `lan`.
pub(super) const REPEAT_MAX: Duration = Duration::from_millis(200);

/// A message that was not acknowledged for this time is given up, as it is out of date.
const GIVE_UP: Duration = Duration::from_secs(5);

/// A message that is sent once waits this long for the handshake. This is the interval of heartbeats.
const ONCE: Duration = Duration::from_secs(1);

/// Maximum number of counters that are remembered for one message. This is enough for a repeat every 200 ms
/// during [`GIVE_UP`], and for the first four.
const MAX_TRIES: usize = 32;

/// A message that waits for the handshake, for its next repeat, or for its acknowledgement.
pub(super) struct PendingMessage {
    pub(super) topic: MessageTopic,
    pub(super) encoded: Vec<u8>,
    pub(super) delivery: Delivery,
    /// When the message was passed to the channel. The ages in it count from this time, also in repeats.
    pub(super) queued_at: Instant,
    /// When it is sent next.
    pub(super) due_at: Instant,
    interval: Duration,
    /// The counters under which it was sent.
    counters: Vec<u64>,
}

impl PendingMessage {
    pub(super) fn new(message: &Message, delivery: Delivery, now: Instant) -> Self {
        let mut encoded = Vec::new();
        message.encode(&mut encoded);
        Self {
            topic: message.topic(),
            encoded,
            delivery,
            queued_at: now,
            due_at: now,
            interval: REPEAT,
            counters: Vec::new(),
        }
    }

    pub(super) fn content(&self) -> Content {
        match self.delivery {
            Delivery::Once => Content::Once,
            Delivery::Reliable => Content::Reliable,
        }
    }

    /// The time after which the message is useless.
    pub(super) fn useful_until(&self) -> Instant {
        self.queued_at
            + match self.delivery {
                Delivery::Once => ONCE,
                Delivery::Reliable => GIVE_UP,
            }
    }

    pub(super) fn was_sent(&self) -> bool {
        !self.counters.is_empty()
    }

    /// Notes that it was sent under this counter.
    pub(super) fn note_sent(&mut self, counter: u64, now: Instant) {
        self.due_at = now + self.interval;
        self.interval = Backoff::new(REPEAT, REPEAT_MAX).after(self.interval);
        if self.counters.len() == MAX_TRIES {
            self.counters.remove(0);
        }
        self.counters.push(counter);
    }

    /// Forgets the counters under which it was sent, and sends it again now. Older datagrams had used the
    /// same counters before.
    pub(super) fn forget_counters(&mut self, now: Instant) {
        self.counters.clear();
        self.due_at = now;
    }

    pub(super) fn is_acknowledged(&self, ack: Ack) -> bool {
        self.counters.iter().any(|counter| ack.covers(*counter))
    }
}

/// Number of bytes before the message.
const FIXED: usize = 8 + 16 + 1;

/// The kind of content after the time and the acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Content {
    /// No message.
    Empty = 0,
    /// No message, but a request. The receiver must prove that it runs, by any datagram.
    ProofRequest = 1,
    /// A message that is sent once.
    Once = 2,
    /// A message that must be acknowledged.
    Reliable = 3,
}

impl Content {
    const fn has_message(self) -> bool {
        matches!(self, Self::Once | Self::Reliable)
    }

    const fn decode(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::Empty,
            1 => Self::ProofRequest,
            2 => Self::Once,
            3 => Self::Reliable,
            _ => return None,
        })
    }
}

/// The encrypted part of a datagram.
pub(super) struct Plaintext<'a> {
    /// The sender's time.
    pub(super) time: Instant,
    pub(super) ack: Ack,
    pub(super) content: Content,
    /// The encoded message. Empty if `content` has no message.
    pub(super) message: &'a [u8],
}

impl<'a> Plaintext<'a> {
    pub(super) const fn without_message(time: Instant, ack: Ack, content: Content) -> Self {
        Self {
            time,
            ack,
            content,
            message: &[],
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FIXED + self.message.len());
        for word in [self.time.0, self.ack.highest, self.ack.seen] {
            bytes.extend(word.to_be_bytes());
        }
        bytes.push(self.content as u8);
        bytes.extend(self.message);
        bytes
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (words, rest) = bytes.split_first_chunk::<24>()?;
        let [time, highest, seen] = words.as_chunks::<8>().0 else {
            return None;
        };
        let (content, message) = rest.split_first()?;
        let content = Content::decode(*content)?;
        (content.has_message() || message.is_empty()).then_some(Self {
            time: Instant(u64::from_be_bytes(*time)),
            ack: Ack {
                highest: u64::from_be_bytes(*highest),
                seen: u64::from_be_bytes(*seen),
            },
            content,
            message,
        })
    }

    /// The encoded message. `None`: the datagram is only about the channel itself.
    pub(super) fn into_message(self) -> Option<Vec<u8>> {
        self.content.has_message().then(|| self.message.to_vec())
    }
}
