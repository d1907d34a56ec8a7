//! Whether other hosts reach the pods of a living host. That is a cause of an evacuation, and changes no verdict.
//!
//! Each second, the next observer [pings](crate::message::pod_ping) one of the pods. A ping counts against the host if
//!
//! 1. the pod has answered before, and this observer has reached the host's pods before,
//! 2. the pod is silent, while a pod of the same Service on a third host answers this observer, and
//! 3. the pod then answers its own host.
//!
//! A NetworkPolicy fails the first or the second condition, and a pod that is overloaded or gone fails the third. The pods are
//! unreachable after [`SILENCES`] such pings, if these are the newest ones of a quorum, and if no other pod still answers. They must
//! show two pods, because a policy can select a single one, such as a canary or a primary.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::identity::MemberId;
use crate::judge::link::{PingTarget, PodSilence, PodTargets};
use crate::message::{PodAnswer, PodPing};
use crate::profile::{OBSERVERS, POD_NETWORK_DOUBT, quorum};
use crate::time::Instant;

/// The number of pings that must count. A new NetworkPolicy has as many seconds to reach the host of the control.
const SILENCES: usize = 5;

/// The number of pods that take turns. With more, the first [`SILENCES`] pings might not show that all are silent.
const ACTIVE: usize = 3;

/// A ping counts for two turns of all observers.
const SILENCE_VALID: Duration = Duration::from_secs(20);

/// The pause for a pod that has answered before, but whose pings prove nothing any more.
const REST: Duration = Duration::from_mins(5);

/// See [`State::Doubtful`].
const DOUBTFUL_FOR: Duration = Duration::from_hours(1);

/// A steward learns within this time which Nodes had the taint of an evacuation at its start.
const STARTING: Duration = Duration::from_secs(30);

/// What the newest ping of an observer to a pod has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shown {
    Nothing,
    Answer,
    /// It counts against the host.
    Silence,
}

/// A pod, and what its pings have shown.
#[derive(Debug)]
struct Pod {
    target: PingTarget,
    has_answered: bool,
    shown: Shown,
    /// The pings in a row that have shown nothing.
    misses: usize,
    rests_until: Instant,
}

impl Pod {
    const fn new(target: PingTarget) -> Self {
        Self {
            target,
            has_answered: false,
            shown: Shown::Nothing,
            misses: 0,
            rests_until: Instant(0),
        }
    }

    /// Notes a ping that has shown nothing. A pod that has never answered is given up.
    fn miss(&mut self, now: Instant) {
        (self.shown, self.misses) = (Shown::Nothing, self.misses + 1);
        if self.misses >= OBSERVERS {
            self.misses = 0;
            self.rests_until = if self.has_answered {
                now + REST
            } else {
                Instant::NEVER
            };
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Reachable,
    /// An evacuation leaves no pod to ping, so this outlasts its newest evidence, which came at `at`.
    Unreachable { silence: PodSilence, at: Instant },
    /// The host was sick, and none of its pods has answered since. Its new pods may never answer, so the first condition is waived for a time.
    Doubtful { until: Instant },
}

/// The pings to the pods of one host.
#[derive(Debug, Default)]
pub(super) struct PodNetwork {
    pods: Vec<Pod>,
    /// The number of pings so far. It chooses the observer, the pod and the control.
    turn: usize,
    reached_by: BTreeSet<MemberId>,
    /// The observer and the pod of a ping that waits for the third condition.
    unconfirmed: Option<(MemberId, SocketAddr)>,
    /// The observers whose newest ping counts, each with its time.
    silent_for: BTreeMap<MemberId, Instant>,
    /// The pings that have counted since [`Self::silent_for`] was empty.
    silences: usize,
    /// The pings in a row that no control has answered either.
    refutations: usize,
    /// When this steward first learned the pods.
    known_since: Option<Instant>,
    state: State,
}

impl PodNetwork {
    /// Replaces the pods. What is known of those that stay is kept.
    pub(super) fn set_targets(&mut self, targets: &PodTargets, now: Instant) {
        let is_listed = |pod: &Pod| targets.pods.iter().any(|target| target.pod == pod.target.pod);
        self.pods.retain(is_listed);
        for target in &targets.pods {
            match self.pods.iter_mut().find(|pod| pod.target.pod == target.pod) {
                Some(pod) => pod.target.clone_from(target),
                None => self.pods.push(Pod::new(target.clone())),
            }
        }
        // This steward may have started after the fault.
        let is_starting =
            now.since(*self.known_since.get_or_insert(now)) < STARTING && self.reached_by.is_empty();
        if targets.is_evacuated && is_starting && matches!(self.state, State::Reachable) {
            self.doubt(now);
        }
    }

    fn doubt(&mut self, now: Instant) {
        self.state = State::Doubtful {
            until: now + DOUBTFUL_FOR,
        };
    }

    /// Whether there is anything to ping or to report.
    pub(super) const fn is_in_use(&self) -> bool {
        self.pods.len() > 1 || matches!(self.state, State::Unreachable { .. })
    }

    /// The host has rebooted or its agent has restarted, so it may have been repaired.
    pub(super) fn handle_new_agent(&mut self, now: Instant) {
        if let State::Unreachable { .. } = self.state {
            self.doubt(now);
        }
    }

    fn active(&self, now: Instant) -> impl Iterator<Item = &Pod> + Clone {
        self.pods
            .iter()
            .filter(move |pod| pod.rests_until <= now)
            .take(ACTIVE)
    }

    /// The next ping, with the observer that is to send it. A host always reaches its own pods, so these are no control for it.
    pub(super) fn next_ping(
        &mut self,
        subject: MemberId,
        observers: &[MemberId],
        now: Instant,
    ) -> Option<(MemberId, PodPing)> {
        observers.iter().find_map(|_| {
            self.turn = self.turn.wrapping_add(1);
            let observer = *observers.get(self.turn % observers.len())?;
            let is_usable = |(host, _): &&(MemberId, SocketAddr)| *host != observer;
            let pods = self.active(now).map(|pod| &pod.target);
            let pods = pods.filter(|target| target.controls.iter().any(|control| is_usable(&control)));
            // Each round starts with another pod, so that no observer pings only one.
            let (place, round) = (self.turn % observers.len(), self.turn / observers.len());
            let target = in_turn(pods, place + round)?;
            let (_, control) = in_turn(target.controls.iter().filter(is_usable), self.turn)?;
            let (pod, control) = (target.pod, Some(*control));
            Some((
                observer,
                PodPing {
                    subject,
                    pod,
                    control,
                },
            ))
        })
    }

    /// Handles the result of an observer. Returns whether the host must now ping this pod itself.
    pub(super) fn handle_result(
        &mut self,
        from: MemberId,
        to: SocketAddr,
        answer: PodAnswer,
        observers: &[MemberId],
        now: Instant,
    ) -> bool {
        self.reached_by.retain(|observer| observers.contains(observer));
        self.silent_for
            .retain(|observer, at| observers.contains(observer) && now.since(*at) < SILENCE_VALID);
        let Some(pod) = self.pods.iter_mut().find(|pod| pod.target.pod == to) else {
            return false;
        };
        let is_waived = match self.state {
            State::Reachable => false,
            State::Unreachable { .. } => true,
            State::Doubtful { until } => now < until,
        };
        self.refutations = if answer == PodAnswer::Nobody {
            self.refutations.saturating_add(1)
        } else {
            0
        };
        match answer {
            PodAnswer::Pod => {
                (pod.has_answered, pod.shown, pod.misses) = (true, Shown::Answer, 0);
                self.reached_by.insert(from);
                self.silent_for.remove(&from);
                if self.silent_for.len() < quorum(observers.len()).max(2) {
                    self.state = State::Reachable;
                }
            }
            PodAnswer::OnlyControl if is_waived || (pod.has_answered && self.reached_by.contains(&from)) => {
                self.unconfirmed = Some((from, to));
                return true;
            }
            PodAnswer::OnlyControl => pod.miss(now),
            PodAnswer::Nobody => {
                pod.miss(now);
                // A pod that was always closed says nothing about a new policy.
                if pod.has_answered {
                    self.silent_for.clear();
                    if self.refutations >= SILENCES {
                        self.state = State::Reachable;
                    }
                }
            }
        }
        false
    }

    /// Handles the result of the host itself.
    pub(super) fn handle_own_result(
        &mut self,
        to: SocketAddr,
        answer: PodAnswer,
        observers: usize,
        now: Instant,
    ) {
        let Some((observer, _)) = self.unconfirmed.take_if(|(_, pod)| *pod == to) else {
            return;
        };
        let Some(pod) = self.pods.iter_mut().find(|pod| pod.target.pod == to) else {
            return;
        };
        if answer != PodAnswer::Pod {
            // An overloaded pod drops only some SYNs, so its other pings prove nothing either.
            (pod.shown, pod.rests_until) = (Shown::Nothing, now + REST);
            return self.silent_for.clear();
        }
        (pod.shown, pod.misses) = (Shown::Silence, 0);
        self.silences = if self.silent_for.is_empty() {
            1
        } else {
            self.silences.saturating_add(1)
        };
        self.silent_for.insert(observer, now);
        let is_known = matches!(self.state, State::Unreachable { .. });
        let count = |shown| self.active(now).filter(|pod| pod.shown == shown).count();
        let are_all_silent = count(Shown::Answer) == 0 && count(Shown::Silence) > 1;
        if self.silent_for.len() >= quorum(observers).max(2)
            && (is_known || (self.silences >= SILENCES && are_all_silent))
        {
            let silence = PodSilence {
                pod: to,
                observers: self.silent_for.len(),
            };
            self.state = State::Unreachable { silence, at: now };
        }
    }

    /// The evidence, while the pods count as unreachable.
    pub(super) fn silence(&mut self, now: Instant) -> Option<PodSilence> {
        let State::Unreachable { silence, at } = self.state else {
            return None;
        };
        if now.since(at) >= POD_NETWORK_DOUBT {
            self.doubt(now);
            return None;
        }
        Some(silence)
    }
}

/// The item whose turn it is.
fn in_turn<T>(mut items: impl Iterator<Item = T> + Clone, turn: usize) -> Option<T> {
    let count = items.clone().count();
    items.nth(turn.checked_rem(count)?)
}

#[cfg(test)]
mod tests;
