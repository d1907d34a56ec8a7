//! What shows that a host lives, although its observers do not hear it.
//!
//! | Sign | It comes | It prevents `Dead` | It ends a `Dead` | Its absence |
//! |---|---|---|---|---|
//! | The annotation `alive` | From an isolated agent, at once | For [`ALIVE_BY_API_VALID`] | Yes | Ends a hold after a [roll call](super::roll) |
//! | A renewed Lease | From the kubelet, within 10 s | As the annotation | Yes | Ends a hold after a period of renewal |
//! | An accepted TCP ping | From the kubelet's port, at once | While pings are accepted | No: it may come from a new boot | |
//! | A refused TCP ping | The same, or from a firewall or a crash kernel | For [`TCP_PING_HOLD`] | No | |
//!
//! Each sign also prevents [`Deaf`](super::deaf), because it shows that packets reach the host.
//! The remediation reads the first two from the API server, and tells the judge of them and of their absence.

use std::time::Duration;

use crate::agent::alive::Blocked;
use crate::profile::{ALIVE_BY_API_VALID, TCP_PING_ACCEPTED, TCP_PING_FRESH, TCP_PING_HOLD};
use crate::time::Instant;

/// These signs for one boot.
#[derive(Clone, Debug, Default)]
pub(super) struct Life {
    /// When the API server last heard the host, and why the observers do not.
    alive_by_api: Option<(Instant, Blocked)>,
    /// The API server has not heard it since this time, see [`crate::judge::JudgeRequest::Gone`].
    pub(super) gone_since: Option<Instant>,
    /// Latest time at which the newest answered TCP ping can have been sent.
    pub(super) answered_at: Option<Instant>,
    /// The same for the newest accepted one.
    accepted_at: Option<Instant>,
    /// Until then, TCP pings do not count, because an operator tests the detection.
    pub(super) pings_ignored_until: Instant,
}

impl Life {
    pub(super) fn is_alive_by_api(&self, now: Instant) -> bool {
        self.blocked(now).is_some()
    }

    /// What is blocked, while the API server hears the host.
    pub(super) fn blocked(&self, now: Instant) -> Option<Blocked> {
        let (at, blocked) = self.alive_by_api?;
        (now.since(at) < ALIVE_BY_API_VALID).then_some(blocked)
    }

    /// Notes that the API server hears the host. Its kubelet knows less than its agent.
    pub(super) fn note_alive_by_api(&mut self, blocked: Blocked, now: Instant) {
        let known = self.blocked(now).filter(|_| blocked == Blocked::Unknown);
        self.alive_by_api = Some((now, known.unwrap_or(blocked)));
    }

    /// Drops the annotation `alive` if an echo came more than `margin` after it. The annotation is then no longer needed, and
    /// must not hide a death. Other packets prove less, as some may pass a firewall.
    pub(super) fn note_echo(&mut self, last_echo: Option<Instant>, margin: Duration) {
        self.alive_by_api
            .take_if(|(at, _)| last_echo > Some(*at + margin));
    }

    /// Notes an answered TCP ping. Returns whether it is the newest of its kind.
    pub(super) fn note_tcp_ping(&mut self, sent_at: Instant, is_accepted: bool) -> bool {
        let newest = if is_accepted {
            &mut self.accepted_at
        } else {
            &mut self.answered_at
        };
        let is_newest = *newest < Some(sent_at);
        *newest = (*newest).max(Some(sent_at));
        is_newest
    }

    /// Whether the kubelet's port accepts connections in the silence since `last_sign`.
    pub(super) fn accepts(&self, last_sign: Instant, now: Instant) -> bool {
        self.counts(self.accepted_at, TCP_PING_ACCEPTED, last_sign, now)
    }

    /// Whether any answer to a TCP ping still holds a verdict that the rule has allowed since `rule_met_at`.
    pub(super) fn answers(&self, last_sign: Instant, rule_met_at: Instant, now: Instant) -> bool {
        self.counts(self.answered_at, TCP_PING_FRESH, last_sign, now)
            && now.since(rule_met_at) < TCP_PING_HOLD
    }

    fn counts(&self, sent_at: Option<Instant>, valid: Duration, last_sign: Instant, now: Instant) -> bool {
        now >= self.pings_ignored_until && sent_at.is_some_and(|at| at > last_sign && now.since(at) < valid)
    }
}
