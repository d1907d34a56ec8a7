//! Reads the echoes of one subject that the kernel recorded, and finds lost probes.

use detector_common::state::PeerState;

use crate::identity::{BootId, IncidentId};
use crate::time::Instant;

use super::{SETTLED, Subject, last_heard_at};
use crate::observer::link::LossEstimate;
use crate::observer::probes::{EchoArrival, LostProbe, ProbeOutcome, SentProbe, sequence};
use crate::observer::recent::RecentProbes;
use crate::observer::slot::clock_offset;

/// The echo that arrived last. The other words of the kernel's record belong to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LastEcho {
    arrived_at: Instant,
    /// When its probe was sent.
    sent_at: Instant,
    /// Counter of its probe.
    counter: u32,
    address_index: usize,
    /// Whether this host was stalled, and so perhaps read the echo late.
    was_delayed_here: bool,
}

impl Subject {
    /// Reads what the kernel recorded, and then finds lost probes. Returns whether the stewards should get a
    /// report at once.
    pub(in crate::observer) fn read(&mut self, state: &PeerState, incarnation: u32, now: Instant) -> bool {
        self.heard_at = self.heard_at.max(last_heard_at(state));
        let (last, has_overwritten) = self.read_arrivals(state, incarnation, now);
        // An echo was so late that its probe is no longer stored. Its sending time is unknown, but it proves
        // that the subject received a probe.
        let boot = BootId(state.echoed_boot.get());
        let is_present = has_overwritten && self.boot.is_known() && boot == self.boot.id;
        let mut has_news = is_present && self.losses.remove_until(Instant(state.echoed_at.get()));
        if let Some(echo) = last {
            has_news |= self.handle_echo(&echo, state, incarnation, now);
        }
        while let Some(probe) = self.probes.take_lost(state, incarnation, now) {
            self.record_loss(&probe, incarnation, now);
        }
        has_news
    }

    /// Notes each echo that has arrived, and measures the link. Returns the last echo, and whether an older
    /// echo has overwritten another one.
    fn read_arrivals(
        &mut self,
        state: &PeerState,
        incarnation: u32,
        now: Instant,
    ) -> (Option<LastEcho>, bool) {
        let boot = BootId(state.echoed_boot.get());
        let recorded_at = Instant(state.echoed_at.get());
        let mut last: Option<LastEcho> = None;
        let mut has_overwritten = false;
        for (probe, arrival) in self.probes.arrivals(state, incarnation, now) {
            match arrival {
                EchoArrival::Missing => {}
                // The kernel is just recording this arrival.
                EchoArrival::At(at) if recorded_at < at && now < at + SETTLED => {}
                EchoArrival::At(at) if !self.boot.is_void_echo(boot, probe.sent_at) => {
                    if probe.outcome == ProbeOutcome::Waiting && probe.is_in_slot {
                        self.loss_rate.record(false);
                        self.recent.record(false);
                    } else if probe.outcome == ProbeOutcome::Lost && probe.is_in_slot {
                        self.recent.forgive();
                    }
                    let was_delayed_here = probe.outcome == ProbeOutcome::Excused;
                    if !was_delayed_here {
                        self.rtt.sample(at - probe.sent_at);
                    }
                    probe.outcome = ProbeOutcome::Echoed;
                    self.boot.echoed_sent_at = self.boot.echoed_sent_at.max(Some(probe.sent_at));
                    last = last.max(Some(LastEcho {
                        arrived_at: at,
                        sent_at: probe.sent_at,
                        counter: probe.counter,
                        address_index: probe.address_index,
                        was_delayed_here,
                    }));
                }
                EchoArrival::At(_) | EchoArrival::Overwritten => {
                    probe.outcome = ProbeOutcome::Void;
                    self.losses.remove(probe.counter);
                    has_overwritten |= arrival == EchoArrival::Overwritten;
                }
            }
        }
        (last, has_overwritten)
    }

    /// Handles the echo that arrived last. Returns whether it is news for the stewards.
    fn handle_echo(&mut self, echo: &LastEcho, state: &PeerState, incarnation: u32, now: Instant) -> bool {
        let boot = BootId(state.echoed_boot.get());
        let is_new_boot = boot != self.boot.id;
        self.addresses.set_current(echo.address_index);
        // Half of a delay on this host would look like a clock difference, and would move the probe slot.
        if !echo.was_delayed_here || !self.schedule.has_clock_offset() || is_new_boot {
            let round_trip = echo.arrived_at - echo.sent_at;
            self.schedule
                .set_clock_offset(clock_offset(state.echoed_offset.get(), round_trip));
        }
        self.boot.set_health(state.echoed_health.get());
        let sequence = sequence(incarnation, echo.counter);
        self.acknowledged = self.acknowledged.max(sequence);
        if is_new_boot {
            // All earlier losses belong to the old boot.
            self.boot.begin(boot, echo.sent_at, now);
            self.loss_rate = LossEstimate::new(self.schedule.period(), self.profile.loss_memory());
            self.recent = RecentProbes::default();
            self.ignore_probes();
            self.suspicion = None;
            self.open_suspicion(IncidentId::mint(self.own, boot, sequence), now);
        }
        self.end_silence(now) || is_new_boot
    }

    /// Removes the losses before the newest echo, and completes a hint that waited for it. Returns whether
    /// anything changed.
    fn end_silence(&mut self, now: Instant) -> bool {
        let Some(echoed_sent_at) = self.boot.echoed_sent_at else {
            return false;
        };
        let has_ended = self.losses.remove_until(echoed_sent_at) || self.has_rested();
        if self.losses.is_empty() {
            self.loss_rate.thaw();
        }
        let Some(open) = &mut self.suspicion else {
            return has_ended;
        };
        if has_ended && self.losses.is_empty() {
            open.end_silence(now);
        }
        open.handle_echo(echoed_sent_at) || has_ended
    }

    fn record_loss(&mut self, probe: &SentProbe, incarnation: u32, now: Instant) {
        // The subject may never have answered at this other address. So a missing echo from there proves
        // nothing.
        if !self.boot.is_known() || !self.addresses.is_current(probe.address_index) {
            return;
        }
        let is_after_echo = self
            .boot
            .echoed_sent_at
            .is_none_or(|echoed| probe.sent_at > echoed);
        if is_after_echo {
            self.loss_rate.freeze();
        }
        if is_after_echo && !self.is_resting() {
            if self.losses.is_empty() {
                let incident = IncidentId::mint(self.own, self.boot.id, sequence(incarnation, probe.counter));
                self.open_suspicion(incident, now).begin_run(now);
            }
            self.losses.push(LostProbe {
                sent_at: probe.sent_at,
                deadline: probe.deadline(),
                counter: probe.counter,
                is_proven: false,
            });
        }
        let is_outage = self
            .boot
            .echoed_sent_at
            .is_some_and(|echoed| probe.sent_at.since(echoed) >= self.profile.outage());
        if is_outage {
            self.recent = RecentProbes::default();
        } else if probe.is_in_slot {
            self.loss_rate.record(true);
            self.recent.record(true);
        }
    }
}
