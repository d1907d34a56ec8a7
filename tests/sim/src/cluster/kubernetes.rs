//! Connects hosts and stewards with the API server: kubelets, controllers and watches.

use detector_controller::api::ApiEvent;
use detector_core::identity::MemberId;

use super::processes::stopped_until;
use super::writer::TRY;
use super::{Cluster, ScheduledAction};
use crate::members;

/// Time from a change to the watch event at the steward, in nanoseconds.
pub(super) const WATCH: u64 = 4_000_000;

impl Cluster {
    /// Whether this host reaches the API server. The API server is on side 0 of each partition.
    pub(super) fn reaches_api(&self, host: u32) -> bool {
        self.api_open && self.is_connected(host)
    }

    /// Whether this host runs, and is on the API server's side of the network.
    #[must_use]
    pub fn is_connected(&self, host: u32) -> bool {
        let state = self.world.host(host);
        state.on && !state.paused.contains(&self.world.now()) && self.world.network.reaches_outside(host)
    }

    /// Tells the API server which kubelets reach it.
    pub(super) fn update_kubelets(&mut self) {
        let now = self.world.now();
        let reach: Vec<bool> = (0..self.setup.nodes)
            .map(|host| self.is_connected(host))
            .collect();
        if let Some(api) = &mut self.api {
            for (host, reaches) in (0..).zip(reach) {
                api.set_kubelet(&members::name(host), reaches, now);
            }
        }
        self.send_watch_events();
    }

    /// Separates a kubelet from the API server for this time.
    pub(super) fn interrupt_kubelet(&mut self, host: u32, length: u64) {
        let now = self.world.now();
        if let Some(api) = &mut self.api {
            api.set_kubelet(&members::name(host), false, now);
            api.set_kubelet_later(&members::name(host), now + length);
        }
        self.schedule_controllers();
    }

    /// Runs the next action of the controllers of Kubernetes, unless an earlier run has replaced this one.
    pub(super) fn run_controllers(&mut self, now: u64) {
        if self.controllers_at != now {
            return;
        }
        self.controllers_at = u64::MAX;
        if let Some(api) = &mut self.api {
            api.handle_timeout(now);
        }
        self.send_watch_events();
    }

    /// Schedules the next run of the controllers.
    pub(super) fn schedule_controllers(&mut self) {
        let Some(api) = &self.api else {
            return;
        };
        let at = api.poll_timeout();
        if at < self.controllers_at {
            self.controllers_at = at;
            self.schedule.push(at, ScheduledAction::Controllers);
        }
    }

    /// Sends the new watch events to all stewards.
    pub(super) fn send_watch_events(&mut self) {
        let Some(api) = &mut self.api else {
            return;
        };
        self.has_changed = true;
        for event in api.take_changes() {
            if let ApiEvent::Node(node) = &event
                && !node.is_lost
                && let id = MemberId::of_node(&node.uid)
                && self.roster.members.get(&id).is_some_and(|member| member.leaving)
            {
                self.schedule
                    .push(self.world.now() + WATCH, ScheduledAction::SetRetired(id, false));
            }
            for steward in 0..self.stewards.len() {
                if self.stewards[steward].remediator.is_some() {
                    self.queue_watch_event(steward, event.clone());
                }
            }
        }
        self.schedule_controllers();
    }

    /// Sends one watch event to one steward.
    pub(super) fn queue_watch_event(&mut self, steward: usize, event: ApiEvent) {
        self.stewards[steward].pending_events.push_back(event);
        let restarts = self.stewards[steward].restarts;
        let at = self.world.now() + self.watch_lag;
        self.schedule
            .push(at, ScheduledAction::WatchEvent { steward, restarts });
    }

    /// Delivers the oldest event that the steward has not received. If the steward does not reach the API
    /// server, the event waits, as a watch continues where it stopped.
    pub(super) fn deliver_watch_event(&mut self, steward: usize, restarts: u32) {
        if self.stewards[steward].restarts != restarts {
            return;
        }
        let now = self.world.now();
        let stopped = stopped_until(&self.world, &self.stewards[steward]);
        let cut = (!self.reaches_api(self.stewards[steward].host)).then_some(now + TRY);
        if let Some(until) = stopped.or(cut) {
            self.schedule
                .push(until, ScheduledAction::WatchEvent { steward, restarts });
            return;
        }
        let Some(event) = self.stewards[steward].pending_events.pop_front() else {
            return;
        };
        let local = self.world.clock(self.stewards[steward].host);
        if let Some(remediator) = &mut self.stewards[steward].remediator {
            remediator.handle_api(event, local);
            self.execute_commands(steward);
        }
    }
}
