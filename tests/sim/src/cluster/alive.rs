//! The agents' writes of the annotation `alive`. They suffer from the faults of the API server as the stewards' writes do, and are
//! repeated by the daemon's rules.

use std::time::Duration;

use detector_common::packet::health;
use detector_controller::double::{Access, Effect, Resource, Verb};
use detector_core::agent::alive::{self, Announcement, Blocked};
use detector_core::profile::ALIVE_REPEAT;
use detector_core::time::nanos;

use super::{Cluster, MS, ScheduledAction};
use crate::members;

/// The first pause after a failed try. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// A write that has not reached the API server yet.
#[derive(Clone, Copy)]
pub(super) struct AliveWrite {
    host: u32,
    announcement: Announcement,
    gives_up_at: u64,
    pause: Duration,
    /// Whether the API server has delayed this try, and now executes it.
    is_due: bool,
}

impl Cluster {
    /// The bits that the agent of this host has in its health while nothing is wrong.
    pub(super) fn usual_health(&self, host: u32) -> u32 {
        let answers = self.setup.replicas.is_some() && !self.setup.released.contains(&host);
        (if answers { health::ANSWERS_ROLL_CALL } else { 0 })
            | if self.setup.can_stall {
                health::MAY_STALL
            } else {
                0
            }
    }

    /// Handles that the agent of this host wants to write.
    pub(super) fn announce(&mut self, host: u32, announcement: Announcement, at: u64) {
        if announcement.blocked != Blocked::Nothing {
            self.results.announcements.push((at, host));
        } else if self.usual_health(host) & health::ANSWERS_ROLL_CALL == 0 {
            return;
        } else {
            self.results.roll_call_answers.push((at, host));
        }
        let write = AliveWrite {
            host,
            announcement,
            gives_up_at: at + nanos(alive::GIVE_UP_AFTER),
            pause: Duration::ZERO,
            is_due: false,
        };
        if self.frozen_connections.contains(&host) {
            let connected_at = self.world.now() + nanos(alive::NEW_CONNECTION_AFTER) + 30 * MS;
            self.schedule
                .push(connected_at, ScheduledAction::WriteAlive(write));
        } else {
            self.write_alive(write);
        }
    }

    /// Sends one try.
    pub(super) fn write_alive(&mut self, mut write: AliveWrite) {
        let (now, name, is_reached) = (
            self.world.now(),
            members::name(write.host),
            self.reaches_api(write.host),
        );
        let Some(api) = self.api.as_mut().filter(|_| self.world.host(write.host).on) else {
            return;
        };
        let access = Access {
            verb: Verb::Update,
            resource: Resource::Nodes,
            namespace: "",
            name: &name,
        };
        let (effect, limit) = (
            api.faults().effect(&access).cloned(),
            alive::time_limit(write.pause),
        );
        let wait = match effect.filter(|_| !write.is_due) {
            _ if !is_reached => limit,
            None => {
                self.results.received_announcements += 1;
                let nonce = self.results.received_announcements;
                api.announce_alive(&name, write.announcement.annotation(nonce));
                return self.send_watch_events();
            }
            Some(Effect::Slow(time)) if time >= limit => limit,
            Some(Effect::Slow(time) | Effect::Late(time)) => {
                write.is_due = true;
                return self
                    .schedule
                    .push(now + nanos(time), ScheduledAction::WriteAlive(write));
            }
            Some(Effect::Hang) => limit,
            Some(Effect::Fail | Effect::Answer(_)) => Duration::ZERO,
        };
        (write.pause, write.is_due) = ((write.pause * 2).clamp(FIRST_PAUSE, ALIVE_REPEAT), false);
        let next = now + nanos(wait + write.pause);
        if next < write.gives_up_at {
            self.schedule.push(next, ScheduledAction::WriteAlive(write));
        }
    }
}
