//! The messages of the host's agent, and the health in the echoes: which part of a living host has a problem.

use std::time::Duration;

use detector_common::packet::health;

use crate::identity::MemberId;
use crate::judge::records::{MessageStamp, ObserverRecords};
use crate::judge::status::LostPath;
use crate::message::GoodbyeReason;
use crate::profile::{AGENT_STALE, CONTROL_SILENT, HEARTBEAT_INTERVAL, STAMP_INTERVAL};
use crate::time::Instant;
use crate::verdict::{Cause, Causes};

/// A host that falls silent so shortly after its agent's goodbye is probably rebooting.
const REBOOT_AFTER_RESTART: Duration = Duration::from_secs(30);

/// Problems that only the host's own agent can see.
const AGENT_CAUSES: [(u32, Cause); 6] = [
    (health::KUBELET_DOWN, Cause::Kubelet),
    (health::RUNTIME_DOWN, Cause::Runtime),
    (health::KERNEL_FAULT, Cause::Kernel),
    (health::NETWORK_FAULT, Cause::Network),
    (health::STORAGE_FAULT, Cause::Storage),
    (health::KEY_LOST, Cause::Key),
];

/// Problems that the agent reports at once, each with the bit that it adds after the problem's wait.
const EARLY_CAUSES: [(Cause, u32); 2] = [
    (Cause::Runtime, health::RUNTIME_LASTS),
    (Cause::Network, health::NETWORK_LASTS),
];

/// The problems in a health word, see [`health`].
pub(crate) fn reported_causes(word: u32) -> impl Iterator<Item = Cause> {
    let reported = AGENT_CAUSES.into_iter().filter(move |(bit, _)| word & bit != 0);
    reported.map(|(_, cause)| cause)
}

/// The last heartbeat of the current boot.
#[derive(Clone, Copy, Debug)]
struct ReceivedHeartbeat {
    stamp: MessageStamp,
    /// The health in it, see [`health`].
    health: u32,
}

/// A goodbye, with what is needed to see whether a heartbeat revokes it.
#[derive(Clone, Copy, Debug)]
struct ReceivedGoodbye {
    stamp: MessageStamp,
    /// The announced reason.
    reason: GoodbyeReason,
}

/// The meaning of a goodbye at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GoodbyeState {
    /// The host shuts down or reboots.
    Leaving,
    /// Only the agent or its link is away.
    Away,
    /// The agent should be back by now, according to its goodbye.
    Overdue,
}

impl ReceivedGoodbye {
    /// The meaning of the goodbye at `now`.
    #[must_use]
    fn state(&self, now: Instant) -> GoodbyeState {
        match self.reason {
            GoodbyeReason::PowerOff | GoodbyeReason::Reboot => GoodbyeState::Leaving,
            GoodbyeReason::Left => GoodbyeState::Away,
            GoodbyeReason::Restart { ttl } | GoodbyeReason::Outage { ttl } => {
                if now.since(self.stamp.arrived) < ttl {
                    GoodbyeState::Away
                } else {
                    GoodbyeState::Overdue
                }
            }
        }
    }

    /// Whether the goodbye excuses silence. No echo passes a link that is down. An agent that was removed may have
    /// removed its kernel program too. An agent that restarts leaves the program in place. Its host is then silent only
    /// if the agent's own socket sent the echoes.
    #[must_use]
    fn excuses_silence(&self, echoes_by_socket: bool, now: Instant) -> bool {
        match (self.state(now), self.reason) {
            (GoodbyeState::Away, GoodbyeReason::Left | GoodbyeReason::Outage { .. }) => true,
            (GoodbyeState::Away, _) => echoes_by_socket,
            (GoodbyeState::Leaving | GoodbyeState::Overdue, _) => false,
        }
    }
}

/// The control path between the subject's agent and this steward. It carries the sealed messages.
///
/// A firewall may drop them, although the kernel sends echoes and the agent runs. Without this check, nobody
/// would notice before a verdict needs these messages.
///
/// Each observer reports whether the agent answers its pings. As everywhere, a quorum of observers must
/// agree. So an observer that lies, or whose own port is closed, changes nothing. The steward judges its own
/// path to and from the agent alone. It only needs the observers to know that the agent runs. No verdict
/// about silence depends on this.
#[derive(Clone, Copy, Debug)]
struct ControlPath {
    /// Arrival of the agent's newest message. Before the first message, the time at which this steward
    /// started to wait for it.
    heard_at: Instant,
    /// When the oldest ping since its newest answer was sent.
    unanswered_since: Option<Instant>,
}

impl ControlPath {
    /// Whether heartbeats arrive, but no answers to pings. After the first unanswered ping, one ping a second
    /// is sent.
    fn has_unanswered_pings(&self, now: Instant) -> bool {
        let is_overdue = |at| now.since(at) >= CONTROL_SILENT;
        now.since(self.heard_at) < AGENT_STALE && self.unanswered_since.is_some_and(is_overdue)
    }
}

/// The last messages of the subject's agent under the current boot.
///
/// Methods that need the echoes too take the records of the observers.
#[derive(Clone, Debug)]
pub(super) struct HostHealth {
    heartbeat: Option<ReceivedHeartbeat>,
    /// The last goodbye, unless a heartbeat has revoked it.
    goodbye: Option<ReceivedGoodbye>,
    /// Whether the host has stayed up after its goodbye. Without an agent, its echoes go on announcing the shutdown.
    is_shutdown_cancelled: bool,
    control_path: ControlPath,
}

impl HostHealth {
    /// Starts to wait for the first message at `now`.
    #[must_use]
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            heartbeat: None,
            goodbye: None,
            is_shutdown_cancelled: false,
            control_path: ControlPath {
                heard_at: now,
                unanswered_since: None,
            },
        }
    }

    /// Notes a message of any kind. `is_new_agent` means that it comes from another incarnation of the agent
    /// than the message before.
    pub(super) const fn note_message(&mut self, is_new_agent: bool, now: Instant) {
        self.control_path.heard_at = now;
        if is_new_agent {
            self.control_path.unanswered_since = None;
        }
    }

    /// Notes that this steward has sent a ping.
    pub(super) fn note_ping(&mut self, now: Instant) {
        self.control_path.unanswered_since.get_or_insert(now);
    }

    /// Notes the answer to a ping of this steward.
    pub(super) const fn note_pong(&mut self) {
        self.control_path.unanswered_since = None;
    }

    /// Restarts the timers of the control path, as this steward or the host may have paused. Messages that
    /// were missed prove nothing.
    pub(super) const fn restart_timers(&mut self, now: Instant) {
        self.control_path.heard_at = now;
        self.control_path.unanswered_since = None;
    }

    /// Notes a heartbeat of the current boot. It revokes a goodbye, unless that goodbye has overtaken it.
    pub(super) fn note_heartbeat(&mut self, stamp: MessageStamp, health: u32) {
        self.goodbye = self.goodbye.filter(|goodbye| !stamp.replaces(&goodbye.stamp));
        self.heartbeat = Some(ReceivedHeartbeat { stamp, health });
        self.is_shutdown_cancelled = false;
    }

    /// Notes a goodbye, unless a later one has overtaken it.
    pub(super) fn note_goodbye(&mut self, stamp: MessageStamp, reason: GoodbyeReason) {
        if self.goodbye.is_none_or(|old| stamp.replaces(&old.stamp)) {
            self.goodbye = Some(ReceivedGoodbye { stamp, reason });
            self.is_shutdown_cancelled = false;
        }
    }

    /// Ends a goodbye that no agent has taken back.
    pub(super) const fn cancel_shutdown(&mut self) {
        self.is_shutdown_cancelled = true;
    }

    /// Whether the last heartbeat has overtaken this message of the same agent.
    #[must_use]
    pub(super) fn is_outdated(&self, stamp: &MessageStamp) -> bool {
        self.heartbeat
            .is_some_and(|heartbeat| heartbeat.stamp.has_overtaken(stamp))
    }

    /// Whether this incarnation of the agent sent the last heartbeat. So it runs under the current boot.
    #[must_use]
    pub(super) fn is_current_agent(&self, incarnation: u64) -> bool {
        self.heartbeat
            .is_some_and(|heartbeat| heartbeat.stamp.incarnation == incarnation)
    }

    /// Until the next heartbeat, other messages of the agent are no signs of life.
    #[cfg(test)]
    pub(super) fn forget_agent(&mut self) {
        if let Some(heartbeat) = &mut self.heartbeat {
            heartbeat.stamp.incarnation = 0;
        }
    }

    /// Whether the last heartbeat is recent.
    #[must_use]
    pub(super) fn has_recent_heartbeat(&self, now: Instant) -> bool {
        self.heartbeat
            .is_some_and(|heartbeat| now.since(heartbeat.stamp.arrived) < AGENT_STALE)
    }

    /// Whether the agent ran until this last sign of life, and could write to the API server. If its socket sends the echoes,
    /// its own crash looks like a death.
    pub(super) fn answers_roll_call(&self, records: &ObserverRecords, last_sign: Instant) -> bool {
        let is_able = |heartbeat: ReceivedHeartbeat| {
            heartbeat.health & (health::ANSWERS_ROLL_CALL | health::NO_API_SERVER)
                == health::ANSWERS_ROLL_CALL
                && last_sign.since(heartbeat.stamp.arrived) < HEARTBEAT_INTERVAL + STAMP_INTERVAL
        };
        self.heartbeat.is_some_and(is_able) && self.goodbye.is_none() && !Self::echoes_by_socket(records)
    }

    /// The newest health of the host, and its time. It comes from the agent's heartbeat, or from later echoes
    /// to a quorum of observers. One observer alone is not believed.
    fn newest(&self, records: &ObserverRecords) -> Option<(Instant, u32)> {
        let own = self
            .heartbeat
            .map(|heartbeat| (heartbeat.stamp.arrived, heartbeat.health));
        let later = || {
            let agents = records.iter().filter_map(|record| record.agent);
            agents.filter(move |agent| own.is_none_or(|(at, _)| agent.at > at))
        };
        let quorum = records.quorum();
        if later().count() < quorum {
            return own;
        }
        let any = later().fold(0, |bits, agent| bits | agent.health);
        let is_agreed =
            |bit: &u32| any & bit != 0 && later().filter(|agent| agent.health & bit != 0).count() >= quorum;
        let bits = (0..u32::BITS)
            .map(|place| 1 << place)
            .filter(|bit| bit & health::BITS != 0);
        let agreed_bits = bits.filter(is_agreed).sum();
        // The longest stall that at least a quorum reports.
        let mut stalls: Vec<u32> = later().map(|agent| health::stall_ms(agent.health)).collect();
        stalls.sort_unstable_by(|one, other| other.cmp(one));
        let stall = stalls.get(quorum.saturating_sub(1)).copied().unwrap_or_default();
        later()
            .map(|agent| (agent.at, health::word(agreed_bits, stall)))
            .max()
    }

    /// The health word, see [`health`]. None if nothing is known.
    #[must_use]
    pub(super) fn word(&self, records: &ObserverRecords) -> Option<u32> {
        self.newest(records).map(|(_, word)| word)
    }

    fn has_bit(&self, records: &ObserverRecords, bit: u32) -> bool {
        self.word(records).is_some_and(|word| word & bit != 0)
    }

    /// Whether the agent's socket sends the echoes. They then end with the agent. Only echoes say so, which is why a later
    /// heartbeat does not replace their word.
    #[must_use]
    pub(super) fn echoes_by_socket(records: &ObserverRecords) -> bool {
        let agents = records.iter().filter_map(|record| record.agent);
        let by_socket = agents.filter(|agent| agent.health & health::USER_ECHO != 0);
        by_socket.count() >= records.quorum().max(1)
    }

    /// Whether a network plugin of the host can bypass the refusals.
    #[must_use]
    pub(super) fn refuses_partly(&self, records: &ObserverRecords) -> bool {
        self.has_bit(records, health::REFUSES_PARTLY)
    }

    /// Whether the agent of the host has no real-time priority.
    #[must_use]
    pub(super) fn lacks_realtime(&self, records: &ObserverRecords) -> bool {
        self.has_bit(records, health::NO_REALTIME)
    }

    /// The longest recent stall of the host's receive path.
    #[must_use]
    pub(super) fn longest_stall(&self, records: &ObserverRecords) -> Duration {
        let word = self.word(records).unwrap_or_default();
        Duration::from_millis(u64::from(health::stall_ms(word)))
    }

    /// The reason of the goodbye that is in force. If only the echoes announce a shutdown, it counts as a
    /// reboot, as the deletes then wait longest.
    #[must_use]
    pub(super) fn goodbye_reason(&self, records: &ObserverRecords, now: Instant) -> Option<GoodbyeReason> {
        match self.valid_goodbye(records) {
            _ if self.is_shutdown_cancelled => None,
            Some(goodbye) if goodbye.state(now) != GoodbyeState::Overdue => Some(goodbye.reason),
            _ => self
                .has_bit(records, health::LEAVING)
                .then_some(GoodbyeReason::Reboot),
        }
    }

    /// The last goodbye. An outage does not count if the host shuts down, as the later goodbye may be lost.
    fn valid_goodbye(&self, records: &ObserverRecords) -> Option<ReceivedGoodbye> {
        let goodbye = self.goodbye?;
        let is_outage = matches!(goodbye.reason, GoodbyeReason::Outage { .. });
        (!is_outage || !self.has_bit(records, health::LEAVING)).then_some(goodbye)
    }

    /// The goodbye of a dead host. An agent that cannot ask systemd announces a restart, although its host reboots.
    /// `last_sign` is the last sign of life.
    #[must_use]
    pub(super) fn last_words(
        &self,
        reason: Option<GoodbyeReason>,
        last_sign: Instant,
    ) -> Option<GoodbyeReason> {
        let is_reboot = self.goodbye.is_some_and(|goodbye| {
            matches!(goodbye.reason, GoodbyeReason::Restart { .. })
                && last_sign.since(goodbye.stamp.arrived) < REBOOT_AFTER_RESTART
        });
        if is_reboot {
            Some(GoodbyeReason::Reboot)
        } else {
            reason
        }
    }

    /// Whether a goodbye excuses the silence.
    #[must_use]
    pub(super) fn excuses_silence(&self, records: &ObserverRecords, now: Instant) -> bool {
        self.valid_goodbye(records)
            .is_some_and(|goodbye| goodbye.excuses_silence(Self::echoes_by_socket(records), now))
    }

    /// Whether the agent has not come back from a restart in time, or its time stamp is stale.
    fn is_agent_down(&self, records: &ObserverRecords, now: Instant) -> bool {
        let is_overdue = |goodbye: ReceivedGoodbye| goodbye.state(now) == GoodbyeState::Overdue;
        // A fresh stamp with a stale heartbeat means: the path from the agent to this steward failed, not the
        // agent.
        let mut agents = records.iter().filter_map(|record| record.agent);
        let is_stamp_stale =
            agents.any(|agent| now.since(agent.at) < AGENT_STALE && agent.agent_age >= AGENT_STALE);
        self.goodbye.is_some_and(is_overdue) || !self.has_recent_heartbeat(now) && is_stamp_stale
    }

    /// Whether the agent runs, according to a quorum, but none of its messages reach this steward.
    fn is_unheard(&self, records: &ObserverRecords, now: Instant) -> bool {
        let agents = records.iter().filter_map(|record| record.agent);
        let running = agents.filter(|agent| agent.is_running(now)).count();
        now.since(self.control_path.heard_at) >= CONTROL_SILENT && running > 0 && running >= records.quorum()
    }

    /// Whether the agent runs, but sealed messages to or from it do not arrive.
    fn is_control_lost(&self, records: &ObserverRecords, now: Instant) -> bool {
        let unanswered = unanswered_observers(records, now).count();
        unanswered > 0 && unanswered >= records.quorum()
            || self.is_unheard(records, now)
            || self.control_path.has_unanswered_pings(now)
    }

    /// All lost paths of the member `own_id`, including those that only one observer reports.
    pub(super) fn lost_paths(
        &self,
        own_id: MemberId,
        steward: MemberId,
        records: &ObserverRecords,
        now: Instant,
    ) -> impl Iterator<Item = LostPath> {
        let path = |from, to| LostPath { from, to };
        let unanswered = unanswered_observers(records, now);
        let unheard = self.is_unheard(records, now).then_some(path(own_id, steward));
        let unanswered_pings = self.control_path.has_unanswered_pings(now);
        unanswered
            .map(move |observer| path(observer, own_id))
            .chain(unheard)
            .chain(unanswered_pings.then_some(path(steward, own_id)))
    }

    /// Whether the kernel answers, but another part of the host has a problem.
    #[must_use]
    pub(super) fn is_degraded(&self, records: &ObserverRecords, now: Instant) -> bool {
        let word = self.word(records).unwrap_or_default();
        reported_causes(word).next().is_some()
            || self.is_agent_down(records, now)
            || self.is_control_lost(records, now)
    }

    /// The known problems of the host. Problems that only the agent can see count only if its report is
    /// recent and the agent still runs. An agent that is down answers nobody, so its control path is then no
    /// separate problem.
    #[must_use]
    pub(super) fn causes(&self, records: &ObserverRecords, now: Instant) -> Causes {
        if self.is_agent_down(records, now) {
            return Causes::NONE.with(Cause::Agent);
        }
        let recent = self
            .newest(records)
            .filter(|(at, _)| now.since(*at) < AGENT_STALE);
        let word = recent.map_or(0, |(_, word)| word);
        // An agent without its key cannot seal messages. `Cause::Key` already says so.
        let has_lost_path = word & health::KEY_LOST == 0 && self.is_control_lost(records, now);
        reported_causes(word)
            .chain(has_lost_path.then_some(Cause::ControlPath))
            .collect()
    }

    /// Those of these causes that are more than a restart of a service.
    #[must_use]
    pub(super) fn lasting(&self, causes: Causes, records: &ObserverRecords) -> Causes {
        let is_early = |cause| {
            let mut early = EARLY_CAUSES.into_iter();
            early.any(|(early, lasts)| early == cause && !self.has_bit(records, lasts))
        };
        causes.iter().filter(|cause| !is_early(*cause)).collect()
    }
}

/// Observers that get echoes from the host, but no answers from its running agent.
fn unanswered_observers(records: &ObserverRecords, now: Instant) -> impl Iterator<Item = MemberId> {
    let unanswered = records
        .iter()
        .filter(move |record| record.agent.is_some_and(|agent| agent.is_control_lost(now)));
    unanswered.map(|record| record.observer)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{GoodbyeState, ReceivedGoodbye};
    use crate::clock_offset::PeerTime;
    use crate::judge::records::MessageStamp;
    use crate::message::GoodbyeReason;
    use crate::time::Instant;

    const SECOND: u64 = 1_000_000_000;
    const TTL: Duration = Duration::from_secs(30);

    fn goodbye(reason: GoodbyeReason) -> ReceivedGoodbye {
        ReceivedGoodbye {
            reason,
            stamp: MessageStamp {
                incarnation: 7,
                sealed: PeerTime(5),
                arrived: Instant(100 * SECOND),
            },
        }
    }

    #[test]
    fn each_goodbye_reason_has_its_own_meaning() {
        let later = Instant(131 * SECOND);
        assert_eq!(
            goodbye(GoodbyeReason::PowerOff).state(later),
            GoodbyeState::Leaving
        );
        assert_eq!(goodbye(GoodbyeReason::Reboot).state(later), GoodbyeState::Leaving);
        assert_eq!(goodbye(GoodbyeReason::Left).state(later), GoodbyeState::Away);
        let restart = goodbye(GoodbyeReason::Restart { ttl: TTL });
        assert_eq!(restart.state(Instant(129 * SECOND)), GoodbyeState::Away);
        assert_eq!(restart.state(Instant(130 * SECOND)), GoodbyeState::Overdue);
    }

    #[test]
    fn silence_is_excused_when_echoes_end_with_the_agent() {
        let now = Instant(101 * SECOND);
        assert!(goodbye(GoodbyeReason::Left).excuses_silence(false, now));
        assert!(!goodbye(GoodbyeReason::Reboot).excuses_silence(true, now));
        let restart = goodbye(GoodbyeReason::Restart { ttl: TTL });
        assert!(
            !restart.excuses_silence(false, now),
            "the kernel still sends echoes"
        );
        assert!(restart.excuses_silence(true, now));
        assert!(!restart.excuses_silence(true, Instant(131 * SECOND)), "overdue");
        let outage = goodbye(GoodbyeReason::Outage { ttl: TTL });
        assert!(
            outage.excuses_silence(false, now),
            "the kernel cannot answer either"
        );
        assert!(!outage.excuses_silence(false, Instant(131 * SECOND)), "overdue");
    }
}
