//! The message with facts for operators: the version of this agent, and how well it reaches its subjects.

use std::time::Duration;

use crate::message::{AgentInfo, Link, MAX_LINKS, Message};
use crate::observer::Observer;
use crate::time::Instant;

/// Interval of the message. Stewards publish a summary as often.
const INTERVAL: Duration = Duration::from_secs(10);

/// Creates the message when it is due.
#[derive(Debug)]
pub(super) struct InfoSender {
    /// How this host answers probes. Empty: not known yet.
    pub(super) echo_mode: String,
    due_at: Instant,
}

impl InfoSender {
    /// The first message comes when the links have been measured.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            echo_mode: String::new(),
            due_at: now + Duration::from_secs(2),
        }
    }

    /// Returns the message if it is due.
    pub(super) fn take_due(&mut self, observer: &Observer, now: Instant) -> Option<Message> {
        if now < self.due_at {
            return None;
        }
        self.due_at = now + INTERVAL;
        let links = observer
            .links()
            .take(MAX_LINKS)
            .map(|(subject, round_trip, loss)| Link {
                subject,
                round_trip: round_trip.map(|time| time.min(Duration::from_mins(1))),
                loss_permille: permille(loss),
            });
        Some(Message::AgentInfo(AgentInfo {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            echo_mode: self.echo_mode.clone(),
            links: links.collect(),
        }))
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is between 0 and 1,000"
)]
fn permille(loss: f64) -> u16 {
    (loss.clamp(0.0, 1.0) * 1e3).round() as u16
}
