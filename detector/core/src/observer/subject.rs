//! One subject, as this observer sees it: the boot that was heard, the probes that were lost, and what is
//! sent next.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use detector_common::packet::{Be64, Packet, kind};
use detector_common::state::{PeerKey, PeerState};

use crate::gate::Guard;
use crate::identity::{IncidentId, MemberId};
use crate::message::{Ability, Hint, Report};
use crate::profile::{HINT_LOSSES, MIN_LOSSES, Profile, TIMEOUT_FLOOR};
use crate::time::Instant;

use super::boot::HeardBoot;
use super::link::{Addresses, LossEstimate, Rtt};
use super::probes::{LostProbes, ProbeRing, sequence};
use super::recent::RecentProbes;
use super::schedule::{Pace, PendingConfirmation, ProbeSchedule, SubjectTimer};
use super::slot::ProbeSlot;
use super::status::SubjectStatus;
use super::suspicion::{Suspicion, TcpPingSchedule};

mod echoes;

/// The kernel records an arrival word by word. After this time, all words are written, whichever CPU writes
/// them.
const SETTLED: Duration = Duration::from_millis(1);

/// One subject, as the roster describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectConfig {
    /// Member id of the subject.
    pub id: MemberId,
    /// Addresses of the subject. Probes go to the address that answered last, and at first to the first one.
    /// While the subject is silent, some probes go to the other addresses.
    pub addresses: Vec<SocketAddr>,
    /// Tag key that this host shares with the subject.
    pub key: PeerKey,
    /// All observers of the subject, including this host, in any order.
    pub observers: Vec<MemberId>,
}

/// Arrival of the newest authentic probe or echo of a peer. 0 means never.
pub(super) fn last_heard_at(state: &PeerState) -> Instant {
    Instant(state.heard_at.get().max(state.echoed_at.get()))
}

/// The state of one subject.
#[derive(Debug)]
pub(super) struct Subject {
    own: MemberId,
    pub(super) id: MemberId,
    pub(super) key: PeerKey,
    /// All observers of the subject, sorted, including this host.
    pub(super) observers: Vec<MemberId>,
    profile: Profile,

    pub(super) boot: HeardBoot,
    /// When the newest authentic packet of any kind arrived. 0 means never.
    pub(super) heard_at: Instant,
    addresses: Addresses,
    rtt: Rtt,
    loss_rate: LossEstimate,
    pub(super) recent: RecentProbes,

    pub(super) probes: ProbeRing,
    /// The highest own sequence that the subject has answered.
    acknowledged: u64,
    pub(super) losses: LostProbes,
    schedule: ProbeSchedule,
    /// When the newest echo as a witness should have arrived. The kernel wakes nobody for it.
    witness_echo_at: Instant,
    pub(super) suspicion: Option<Suspicion>,
    pub(super) tcp_pings: TcpPingSchedule,
    /// Whether the stewards should get a report now.
    pub(super) has_news: bool,
    pub(super) timer: SubjectTimer,
}

impl Subject {
    /// Returns None if `own` does not observe the subject, or if the subject has no address.
    pub(super) fn new(
        own: MemberId,
        mut config: SubjectConfig,
        profile: Profile,
        now: Instant,
    ) -> Option<Self> {
        config.observers.sort_unstable();
        config.observers.dedup();
        let rank = config.observers.binary_search(&own).ok()?;
        let k = config.observers.len();
        let slot = ProbeSlot::new(own, config.id, rank, k, profile.slot);
        Some(Self {
            own,
            id: config.id,
            key: config.key,
            observers: config.observers,
            profile,
            boot: HeardBoot::default(),
            heard_at: Instant(0),
            addresses: Addresses::new(&config.addresses)?,
            rtt: Rtt::default(),
            loss_rate: LossEstimate::new(slot.period(), profile.loss_memory()),
            recent: RecentProbes::default(),
            probes: ProbeRing::default(),
            acknowledged: 0,
            losses: LostProbes::new(),
            schedule: ProbeSchedule::new(slot, profile.probe_interval(k), profile.densest(), now),
            witness_echo_at: Instant(0),
            suspicion: None,
            tcp_pings: TcpPingSchedule::default(),
            has_news: false,
            timer: SubjectTimer::default(),
        })
    }

    /// Takes over a newer roster entry of the same subject. Earlier echoes stay valid, unless the addresses
    /// changed. A subject with a new key counts as one that was never heard. Its kernel may still use the old
    /// key, so missing echoes prove nothing.
    pub(super) fn update(&mut self, fresh: Self) {
        if self.key != fresh.key {
            let newest = self.probes.newest();
            *self = fresh;
            // The subject's kernel may still know the old sequences, although the key is new.
            self.probes.continue_above(newest);
            return;
        }
        if !self.addresses.has_same_list(&fresh.addresses) {
            self.addresses = fresh.addresses;
            self.ignore_probes();
        }
        if self.schedule.period() != fresh.schedule.period() {
            self.loss_rate = fresh.loss_rate;
        }
        self.observers = fresh.observers;
        self.schedule.update(&fresh.schedule);
    }

    /// Whether the silence is so old that this observer has rested from it.
    pub(super) fn has_rested(&self) -> bool {
        self.suspicion.as_ref().is_some_and(|open| open.has_rested)
    }

    /// Whether several probes in a row were lost.
    pub(super) fn is_missed(&self) -> bool {
        self.has_rested() || self.losses.len() >= MIN_LOSSES
    }

    fn is_resting(&self) -> bool {
        self.suspicion.as_ref().is_some_and(Suspicion::is_resting)
    }

    /// Everything that a steward may know about this subject.
    pub(super) fn report(&self, ability: Ability, config: u64, nonce: u64, now: Instant) -> Report {
        let age = |sent_at| now - sent_at;
        Report {
            subject: self.id,
            boot: self.boot.id,
            incident: self.incident().unwrap_or_default(),
            config,
            nonce,
            ability,
            echo: self.boot.echoed_sent_at.map(|sent_at| now - sent_at),
            sign: (self.heard_at != Instant(0)).then(|| now - self.heard_at),
            loss: self.loss_rate.estimate(),
            losses: if ability == Ability::Alone {
                self.losses.sent_at().map(age).collect()
            } else {
                self.losses.proven_sent_at().map(age).collect()
            },
        }
    }

    /// The same for people.
    pub(super) fn status(&self, ability: Ability, now: Instant) -> SubjectStatus {
        let ms = |since: Instant| (now - since).as_secs_f64() * 1e3;
        SubjectStatus {
            subject: self.id,
            boot: self.boot.id,
            heard_ms: (self.heard_at != Instant(0)).then(|| ms(self.heard_at)),
            echo_ms: self.boot.echoed_sent_at.map(ms),
            rtt_ms: self.rtt.smoothed().map(|rtt| rtt.as_secs_f64() * 1e3),
            loss: self.loss_rate.estimate(),
            losses: self.losses.proven(),
            unproven: self.losses.len() - self.losses.proven(),
            control_ms: 0.0,
            ability,
            incident: self.incident(),
        }
    }

    /// Round trip and loss rate for operators. None: the subject answers, but its loss rate is not measured yet.
    pub(super) fn link(&self) -> Option<(MemberId, Option<Duration>, f64)> {
        let round_trip = self.rtt.smoothed();
        let loss = match round_trip {
            Some(_) => self.loss_rate.measured()?,
            None => self.loss_rate.estimate(),
        };
        Some((self.id, round_trip, loss))
    }

    fn incident(&self) -> Option<IncidentId> {
        self.suspicion.as_ref().map(|open| open.incident)
    }

    /// Whether the kernel may have recorded something that matters now.
    pub(super) fn needs_reading(&self) -> bool {
        self.suspicion.is_some()
            || self.schedule.oldest_confirmation().is_some()
            || self.probes.next_deadline().is_some()
    }

    /// Returns the current suspicion, or starts one. The stewards may judge this subject by a longer window,
    /// and the probes of one suspicion must cover it.
    fn open_suspicion(&mut self, incident: IncidentId, now: Instant) -> &mut Suspicion {
        let profile = self.profile.of_host(self.boot.health());
        self.suspicion
            .get_or_insert_with(|| Suspicion::new(incident, profile, now))
    }

    /// Discards all evidence of silence, because this host was stalled or its link was down. Echoes to
    /// current probes still count. If the host stalls again and again, there are no other echoes.
    pub(super) fn excuse_losses(&mut self) {
        self.losses.clear();
        self.probes.excuse_missing();
    }

    /// Discards all losses, and ignores the results of current probes.
    pub(super) fn ignore_probes(&mut self) {
        self.losses.clear();
        self.probes.ignore_results();
    }

    /// Handles a probe that did not leave this host. Returns whether it was still waiting for its echo.
    pub(super) fn handle_unsent(&mut self, counter: u32) -> bool {
        let was_waiting = self.probes.take_back(counter);
        if was_waiting {
            self.schedule.note_unsent();
        }
        was_waiting
    }

    /// Handles the hint of another observer that this subject is silent. Returns whether it had an effect.
    pub(super) fn handle_hint(&mut self, hint: &Hint, now: Instant) -> bool {
        let incident = IncidentId(hint.incident.0.max(1));
        self.open_suspicion(incident, now).handle_hint(incident, now)
    }

    /// Stores the confirm request of a steward. Returns whether an older request was dropped.
    pub(super) fn add_confirmation(&mut self, request: PendingConfirmation) -> bool {
        if self.schedule.has_confirmation(&request) {
            return false;
        }
        if let Some(open) = &mut self.suspicion {
            open.end_rest(request.asked_at);
        }
        self.schedule.add_confirmation(request)
    }

    /// Removes and returns a confirm request that can be answered now.
    pub(super) fn take_answerable(&mut self, now: Instant) -> Option<PendingConfirmation> {
        self.schedule
            .take_answerable(self.boot.echoed_sent_at, &self.losses, &self.profile, now)
    }

    /// Restarts the suspicion, because a new steward knows nothing yet. It gets all reports from the
    /// beginning.
    pub(super) fn restart_suspicion(&mut self, now: Instant) {
        if let Some(open) = &mut self.suspicion {
            open.restart(now);
        }
    }

    /// Starts or ends a rest if it is due.
    pub(super) fn update_rest(&mut self, now: Instant) {
        let is_silent = !self.losses.is_empty() || self.has_rested();
        if let Some(open) = self.suspicion.as_mut().filter(|_| is_silent)
            && open.update_rest(now)
        {
            self.losses.clear();
        }
    }

    /// Returns the hint that the other observers must get now, if it is due. It then counts as sent.
    pub(super) fn take_hint(&mut self, now: Instant) -> Option<Hint> {
        let open = self.suspicion.as_mut()?;
        open.take_hint(&self.losses, now).then_some(Hint {
            subject: self.id,
            boot: self.boot.id,
            incident: open.incident,
        })
    }

    /// Returns the address of the subject's kubelet if a TCP ping is due. It then counts as sent.
    pub(super) fn take_tcp_ping(&mut self, now: Instant) -> Option<IpAddr> {
        let silent_since = if self.is_resting() {
            self.tcp_pings.is_accepted.then_some(Instant(0))
        } else {
            self.losses.first_sent_at()
        }?;
        let is_due = self.tcp_pings.take_ping(silent_since, &self.profile, now);
        is_due.then(|| self.addresses.current().ip())
    }

    /// Whether the stewards must get a report now. It then counts as sent.
    pub(super) fn take_report(&mut self, has_news: bool, now: Instant) -> bool {
        let open = self.suspicion.as_mut();
        open.is_some_and(|open| open.take_report(has_news, now))
    }

    /// Ends the suspicion if nothing is left to report.
    pub(super) fn close_suspicion(&mut self, now: Instant) {
        if let Some(open) = &mut self.suspicion {
            open.expire_hint(now);
            if open.is_over(&self.losses, now) {
                self.suspicion = None;
            }
        }
    }

    /// Returns the next probe and its address, if it is due. The probe has its tag and counts as sent.
    pub(super) fn take_probe(
        &mut self,
        incarnation: u32,
        guard: Option<&Guard>,
        now: Instant,
    ) -> Option<(SocketAddr, Packet)> {
        if self.next_probe() > now {
            return None;
        }
        let counter = self.probes.next_counter();
        let packet = self.probe(sequence(incarnation, counter), guard, now);
        let is_silent =
            !self.boot.is_known() || self.has_rested() || self.losses.len() >= HINT_LOSSES as usize;
        // Only a loss at the current address counts, so the deciding probe goes there.
        let is_deciding = self.deciding_probe() <= now;
        let address_index = self.addresses.choose(counter, is_silent && !is_deciding);
        let floor = match self.pace(now) {
            Pace::Urgent => self.profile.urgent_timeout_floor(),
            Pace::Slots | Pace::Dense => TIMEOUT_FLOOR,
        };
        let timeout = self.rtt.timeout(floor, self.profile.timeout_cap());
        if self.schedule.is_witness {
            self.witness_echo_at = now + self.rtt.timeout(Duration::ZERO, timeout);
        }
        let is_in_slot = self.schedule.note_sent(now);
        self.probes.push(now, timeout, is_in_slot, address_index);
        Some((self.addresses.get(address_index), packet))
    }

    /// A probe that only carries a permit. It repeats an answered sequence, so its echo or its loss proves nothing.
    pub(super) fn extra_probe(&self, guard: &Guard, now: Instant) -> (SocketAddr, Packet) {
        (
            self.addresses.current(),
            self.probe(self.acknowledged, Some(guard), now),
        )
    }

    fn probe(&self, sequence: u64, guard: Option<&Guard>, now: Instant) -> Packet {
        let key_id = u16::try_from(self.key.id & 0xffff).unwrap_or_default();
        let mut packet = Packet::new(kind::PROBE, key_id);
        packet.observer = Be64::new(self.own.0);
        packet.subject = Be64::new(self.id.0);
        packet.heard_boot = Be64::new(self.boot.id.0);
        packet.sequence = Be64::new(sequence);
        packet.observer_time = Be64::new(now.0);
        packet.acknowledged = Be64::new(self.acknowledged);
        if let Some(permit) = guard.and_then(|guard| guard.permit(self.id, self.boot.id)) {
            permit.write(&mut packet);
        }
        packet.seal(self.key.key());
        packet
    }

    /// When the next probe is due. The distance is at least [`Profile::densest`], even if others ask for
    /// probes. Only the [deciding probe](Self::deciding_probe) does not wait.
    fn next_probe(&self) -> Instant {
        if self.probes.is_full() {
            return Instant::NEVER;
        }
        let pace = self.pace(self.schedule.last_sent_at());
        self.schedule.next_probe(pace).min(self.deciding_probe())
    }

    /// When the probe is due whose loss completes the window. [`Instant::NEVER`] without losses, and once it is sent.
    fn deciding_probe(&self) -> Instant {
        let open = self.suspicion.as_ref();
        open.and_then(|open| open.window_end(&self.losses))
            .filter(|end| self.schedule.last_sent_at() < *end)
            .unwrap_or(Instant::NEVER)
    }

    fn pace(&self, at: Instant) -> Pace {
        let open = self.suspicion.as_ref();
        open.map_or(Pace::Slots, |open| open.pace(&self.losses, at))
    }

    /// The newest deadline of the losses that are not proven yet, if the verdict may wait for them.
    pub(super) fn urgent_deadline(&self, now: Instant) -> Option<Instant> {
        let deadline = self.losses.unproven_deadline();
        deadline.filter(|_| self.pace(now) == Pace::Urgent)
    }

    /// When this subject was last probed, if it can be a witness: it is expected to answer.
    pub(super) fn witness_probed_at(&self) -> Option<Instant> {
        (self.is_calm() && self.boot.is_known()).then(|| self.schedule.last_sent_at())
    }

    /// Probes this subject as soon as possible, and reads the echo when it is due.
    pub(super) fn call_as_witness(&mut self, now: Instant) {
        self.schedule.is_witness = true;
        self.set_timer_earlier(now);
    }

    /// Whether nobody waits for the result of the next probe.
    fn is_calm(&self) -> bool {
        self.suspicion.is_none() && self.schedule.oldest_confirmation().is_none()
    }

    /// Sets the timer after a tick.
    pub(super) fn set_timer(&mut self, now: Instant) {
        self.timer = self.next_due(now);
    }

    /// Updates the timer after all other changes. It never becomes later here. Otherwise, a late tick could go
    /// unnoticed.
    pub(super) fn set_timer_earlier(&mut self, now: Instant) {
        self.timer = self.timer.min(self.next_due(now));
    }

    /// When something is due next. It is never in the past, because the delay of a tick is measured from it.
    fn next_due(&self, now: Instant) -> SubjectTimer {
        // If the deadline has passed but the result is still open, the kernel is just recording the arrival.
        let deadline = self.probes.next_deadline();
        let result = deadline.map_or(Instant::NEVER, |at| if at > now { at } else { now + SETTLED });
        let witness_echo = Some(self.witness_echo_at).filter(|at| *at > now);
        let exact = self.next_probe().min(witness_echo.unwrap_or(Instant::NEVER));
        if self.is_calm() {
            let late_result = result + self.profile.late_loss(self.loss_rate.estimate());
            return SubjectTimer {
                due_at: result.min(exact).max(now),
                wake_at: late_result.min(exact).max(now),
            };
        }
        let suspicion = self.suspicion.as_ref().map(|open| open.next_due(&self.losses));
        let oldest_confirmation = self.schedule.oldest_confirmation();
        let answer = oldest_confirmation.map(|request| request.given_up_at(&self.profile));
        let others = suspicion.into_iter().chain(answer);
        let next = others.fold(result.min(exact), Instant::min).max(now);
        SubjectTimer {
            due_at: next,
            wake_at: next,
        }
    }
}
