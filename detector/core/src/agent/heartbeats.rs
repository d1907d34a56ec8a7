//! The heartbeats of one agent: when they are due, and how healthy its host is.

use std::time::Duration;

use detector_common::packet::health;

use crate::canary::ReceivePathState;
use crate::identity::BootId;
use crate::long_window::LongWindow;
use crate::message::{GoodbyeReason, Heartbeat, Message};
use crate::profile::{HEARTBEAT_INTERVAL, MIN_REPORTED_STALL_MS, Profile};
use crate::time::Instant;

/// From this length on, a stall is reported while it still runs. That is well before the earliest verdict `Deaf`.
const LONG_STALL: Duration = Duration::from_millis(250);

/// The state that heartbeats report, and the times of the heartbeats.
pub(super) struct Heartbeats {
    boot: BootId,
    profile: Profile,
    config: u64,
    /// Hash of the roster in use. 0 if there is no roster yet.
    pub(super) roster: u64,
    /// Health of this host, without [`health::LEAVING`] and without the stall.
    health_bits: u32,
    /// State of the own receive path, as the canaries show it.
    pub(super) receive_path: ReceivePathState,
    /// Whether the own receive path is stalled, see [`Profile::stall_limit`].
    is_stalled: bool,
    /// The length of a long stall that still runs, in ms. It is rounded up to a power of two, so the health word seldom changes.
    running_stall: u32,
    pub(super) goodbye: Option<GoodbyeReason>,
    sent_at: Instant,
    /// When the next regular heartbeat is due.
    pub(super) due_at: Instant,
}

impl Heartbeats {
    pub(super) fn new(boot: BootId, profile: Profile, now: Instant) -> Self {
        Self {
            boot,
            profile,
            config: profile.config_hash(),
            roster: 0,
            health_bits: 0,
            receive_path: ReceivePathState::BLIND,
            is_stalled: false,
            running_stall: 0,
            goodbye: None,
            sent_at: now,
            due_at: Instant::NEVER,
        }
    }

    pub(super) fn set_health_bits(&mut self, bits: u32) {
        self.health_bits = bits & health::BITS;
    }

    /// Whether busy processors can delay the packets that this host receives.
    pub(super) fn may_stall(&self) -> bool {
        self.health_bits & health::MAY_STALL != 0
    }

    pub(super) fn set_receive_path(&mut self, state: ReceivePathState, now: Instant) {
        self.receive_path = state;
        self.is_stalled = state.is_stalled(self.profile.stall_limit(), now);
        self.running_stall = if state.is_stalled(LONG_STALL, now) {
            let ms = now.since(state.oldest).as_millis();
            u32::try_from(ms.next_power_of_two()).unwrap_or(u32::MAX)
        } else {
            0
        };
    }

    /// The health word that echoes and heartbeats carry. Heartbeats without echoes would make a stalled host `Deaf`, so its
    /// window must outgrow the stall while that runs.
    pub(super) fn health_word(&self) -> u32 {
        self.word_with(self.running_stall)
    }

    fn word_with(&self, running_stall: u32) -> u32 {
        let is_leaving = matches!(
            self.goodbye,
            Some(GoodbyeReason::PowerOff | GoodbyeReason::Reboot)
        );
        let leaving = if is_leaving { health::LEAVING } else { 0 };
        let stall = u32::try_from(self.receive_path.worst.as_millis()).unwrap_or(u32::MAX);
        // Short stalls happen on each busy host, so they are not reported.
        let stall = if stall < MIN_REPORTED_STALL_MS { 0 } else { stall };
        health::word(self.health_bits | leaving, stall.max(running_stall))
    }

    /// The window that follows from this host's health, if it is longer than the profile's.
    pub(super) fn long_window(&self) -> Option<LongWindow> {
        LongWindow::of(&self.profile, Some(self.health_word()))
    }

    /// When the next extra heartbeat is due. Extra heartbeats are needed while the host is isolated, or while the
    /// own receive path is stalled. They show that this host is alive, as its own packets may still leave.
    pub(super) fn extra_due_at(&self, is_isolated: bool) -> Instant {
        if self.goodbye.is_some() || !(self.is_stalled || is_isolated) {
            return Instant::NEVER;
        }
        // Stewards learn of a running stall only from these heartbeats, so it must not slow them.
        let profile = self.profile.of_host(Some(self.word_with(0)));
        self.sent_at + profile.extra_heartbeat_interval()
    }

    /// Returns the next regular heartbeat, to be sent now. After a goodbye there is none, because a later
    /// heartbeat would revoke the goodbye.
    pub(super) fn take_regular(&mut self, now: Instant) -> Option<Message> {
        if self.goodbye.is_some() {
            self.due_at = Instant::NEVER;
            return None;
        }
        self.due_at = now + HEARTBEAT_INTERVAL;
        Some(self.take_extra(now))
    }

    /// Returns a heartbeat outside the normal interval, to be sent now.
    pub(super) fn take_extra(&mut self, now: Instant) -> Message {
        self.sent_at = now;
        Message::Heartbeat(Heartbeat {
            boot: self.boot,
            config: self.config,
            roster: self.roster,
            health: self.health_word(),
        })
    }
}
