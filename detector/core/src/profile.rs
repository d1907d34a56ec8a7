//! All numbers of the protocol, each with its reason.
//!
//! The window W sets safety and speed. The rate of probes sets only the cost. [`Profile`] holds the numbers
//! that depend on the network. All others are constants.

use std::time::Duration;

use detector_common::packet::health;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::time::nanos;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

// Observers, and their probes.

/// Observers of each subject, if there are enough members. Five of eight outvote three bad ones, or the loss
/// of one rack under the domain cap.
pub const OBSERVERS: usize = 8;

/// Shortest retransmission timeout, except for [urgent](Profile::is_urgent) probes. Echoes of the kernel program take
/// less than 1 ms, also under load. 5 ms leave room for one queue on the way.
pub const TIMEOUT_FLOOR: Duration = ms(5);

/// Lowest loss rate that is assumed for a link, also for a perfect one. An estimate covers only 2 s, so it
/// cannot show that a link never loses packets.
pub const LOSS_FLOOR: f64 = 0.02;

/// Loss rate that is assumed for a link before it was measured. So doubt makes a verdict slower, never
/// faster.
pub const LOSS_UNKNOWN: f64 = 0.5;

/// After this many lost probes in a row, an observer sends a hint to the other observers and the stewards.
/// One loss is noise. The second is worth the cost of eight packets.
pub const HINT_LOSSES: u32 = 2;

/// Longest first run: the time without a rest for the dense probes, reports and hints of one suspicion. It has ten
/// windows, within these limits.
pub const DENSE_PROBING_TIME: Duration = ms(30_000);

/// Shortest first run. A verdict takes less time, also if it waits for a missing report or for an answered TCP ping. A
/// confirmation ends the rest that follows.
pub const MIN_PROBING_TIME: Duration = ms(5_000);

/// After a run, an observer rests for this time and probes only in its slots. Otherwise, a host that is off for a week
/// would cost its observers more than all their other subjects.
pub const DENSE_REST: Duration = ms(5_000);

/// Maximum number of confirmation requests for one subject that wait for the outcome of a probe. That is one
/// for each steward, and one more. A new request replaces the oldest.
pub const MAX_CONFIRMATIONS: usize = 4;

/// Interval of TCP pings. An observer sends the first SYN to the kubelet of a host that has been silent for
/// W/2.
pub const TCP_PING_INTERVAL: Duration = ms(250);

/// TCP pings in one [`TCP_PING_SERIES`]. They last as long as a refusal can hold a verdict. Each accepted
/// ping starts a new series.
pub const TCP_PINGS: u32 = 5;

/// Time from one series of TCP pings to the next, during one silence.
pub const TCP_PING_SERIES: Duration = ms(60_000);

/// A new silence gets its own series of TCP pings, if the last series began at least this long ago.
pub const TCP_PING_AGAIN: Duration = ms(10_000);

// Agents.

/// Each agent sends a heartbeat to each steward this often. Stewards also send heartbeats to each other.
pub const HEARTBEAT_INTERVAL: Duration = ms(1_000);

/// How long the agent waits for the stewards before it causes an outage of its own link.
pub const OUTAGE_NOTICE: Duration = ms(2_000);

/// Longest outage that the stewards excuse. A card is back after a few seconds.
pub const OUTAGE_TTL: Duration = ms(15_000);

/// The agent renews its time stamp in the BPF map this often. Each echo carries the age of the stamp.
pub const STAMP_INTERVAL: Duration = ms(100);

/// An isolated host writes the annotation `alive` again after this time. That is twice in the time
/// for which the stewards believe it ([`ALIVE_BY_API_VALID`]).
pub const ALIVE_REPEAT: Duration = ms(2_000);

/// Shortest stall of the receive path that is reported, in ms. Shorter ones are too short to matter in any
/// window.
pub const MIN_REPORTED_STALL_MS: u32 = 20;

/// Stalls are logged at most once in this time. A host with busy CPUs has many each second.
pub const STALL_LOGGED: Duration = ms(10_000);

/// An agent that answers gets a ping from each of its observers this often. Each ping wakes up both agents. After a missing
/// answer, a ping follows each second.
pub const CONTROL_PING: Duration = ms(3_000);

/// The pings of one observer are answered at most once in this time. It is half of the shortest interval in which an
/// observer sends them.
pub const CONTROL_ANSWER: Duration = ms(500);

// Clocks of the agents, as a steward measures them.

/// How long the shortest delay of a peer's messages is remembered. This is longer than any queue of ours
/// lasts, and short enough that the clocks drift only a little.
pub const OFFSET_WINDOW: Duration = ms(10_000);

/// Largest drift between two clocks, in parts per million. NTP changes the speed of each clock by at most 500
/// ppm.
pub const CLOCK_DRIFT_PPM: u64 = 1_000;

/// The bound that a round trip gives for a peer's clock is renewed after this time. Drift has made it wrong
/// by 2 ms by then.
pub const ROUND_TRIP_RENEWAL: Duration = ms(2_000);

/// An unanswered ping is repeated this often while a verdict may wait for it. With 30 % loss in each
/// direction, all of ten observers have answered after ten pings.
pub const PING_INTERVAL: Duration = ms(10);

/// While no verdict waits for it, each member gets a ping this often. If it does not answer, it gets one
/// every second. So at the start of a suspicion, drift has widened the bound by at most 10 ms.
pub const PING_IDLE: Duration = ms(10_000);

// Verdicts.

/// Lost probes that each observer of the quorum H must have itself. Two losses are an accident of one queue.
pub const MIN_LOSSES: usize = 3;

/// Minimum weight of the evidence: Σ losses·ln(1/q̂), where q̂ is the estimated loss rate. So many losses
/// occur by chance with probability e^−35. That is below 1e-15 for one window. For all windows that can
/// start, it is below 1e-9 per host and hour.
pub const EVIDENCE: f64 = 35.0;

/// A `Dead` that lacks only the report of one observer waits for it. It does so as long as the steward hears
/// this observer. The observer may hear the subject, and only its reports may be lost. After a silence of
/// this many half windows, the steward asks it. By then, the reports of all observers that probe by
/// themselves have arrived.
pub const MISSING_REPORT_HALF_WINDOWS: u32 = 3;

/// A new steward waits this long for observers that it has never heard. A verdict waits this long for an
/// observer that has never reported on the subject. Agents learn of a new steward by a watch, and send it a
/// heartbeat within seconds.
pub const NEW_STEWARD_WAIT: Duration = ms(10_000);

/// An answer to a TCP ping that is older than this says nothing about the present. The answer to the next
/// ping should have arrived by then.
pub const TCP_PING_FRESH: Duration = ms(400);

/// Refused TCP pings hold a verdict that the rule allows for at most this time. The host can use it to
/// write to the API that it lives.
pub const TCP_PING_HOLD: Duration = ms(1_000);

/// An accepted TCP ping holds a verdict for this time. Each observer sends the next one after [`HEARTBEAT_INTERVAL`].
pub const TCP_PING_ACCEPTED: Duration = ms(2_500);

/// How long stewards believe the annotation `alive` of a host. The host writes it again while it is
/// isolated. The time ends early if the host answers a probe more than W, or 0.5 s, after the annotation.
pub const ALIVE_BY_API_VALID: Duration = ms(5_000);

/// A host whose agent answers by its socket is silent for this time if the agent crashes and starts again.
/// The confirmation comes five times as long after the verdict, so it hears the host again.
pub const SOCKET_RESTART: Duration = ms(2_000);

/// How long an observer's message that it hears a subject is valid. The message comes every
/// [`HEARTBEAT_INTERVAL`], and one may be lost.
pub const HEARD_VALID: Duration = ms(2_500);

/// An agent's time stamp (renewed every 100 ms) or heartbeat (every second) is stale after this time. Two
/// heartbeats may be lost, and the agent of a busy host may be late.
pub const AGENT_STALE: Duration = ms(3_000);

/// A control path counts as lost after this time: seven pings or ten heartbeats in a row. With 30 % loss in each
/// direction, this happens to one observer in a hundred by chance. A quorum H is needed. There is enough time, as nothing
/// else depends on it yet.
pub const CONTROL_SILENT: Duration = ms(10_000);

/// If only one observer finds a subject silent, the verdict is `Partial` after this many [`Profile::settling_time`]s.
/// After one, it may still become `Dead`.
pub const PARTIAL_WINDOWS: u32 = 2;

/// After a silence of this length, an observer's kernel may have given up the MAC address of the subject.
pub const NEIGHBOUR_FORGOTTEN: Duration = ms(3_000);

/// It asks for it once a second, so it hears the subject again at most so much later than the others.
pub const NEIGHBOUR_FOUND: Duration = ms(1_500);

/// `Partial` ends this long after its last cause. So it does not flap while an observer rests from a long
/// silence, or while reports are lost.
pub const PARTIAL_LINGER: Duration = ms(8_000);

/// Shortest time after which a host becomes `Deaf` if it is heard but returns no echo. This short delay costs
/// its clients little. Most faults of one direction are over by then.
pub const DEAF_AFTER: Duration = ms(1_000);

/// An answer to a TCP ping prevents [`Verdict::Deaf`](crate::verdict::Verdict::Deaf) for this time. The next
/// series is due before that.
pub const TCP_PING_VALID: Duration = ms(70_000);

/// How often a steward checks itself (does it hear the majority?) and a tenth of the members (is anything
/// stale?).
pub const SWEEP: Duration = ms(100);

/// Number of [`SWEEP`] checks after which each member was checked once.
pub const SWEEP_PARTS: usize = 10;

// Storms. A steward then holds every verdict.

/// It is a storm if more than this part of the members (one third) are silent at once. Each must be silent
/// for at least two observers. The cause is then a fault of the network or of this steward.
pub const STORM_DIVISOR: usize = 3;

/// A steward that has heard less than half of the known members in this time is itself in the minority.
pub const MAJORITY_WINDOW: Duration = ms(2_000);

/// A silent host that lives has so long to say so through the API server.
pub const ROLL_CALL: Duration = ms(1_500);

/// An agent says that it lives when the host of a steward has sent it no echo for this time. Shorter pauses cause no write.
pub const ROLL_CALL_DELAY: Duration = ms(350);

/// If more members than this are silent, stewards send no request about one of them before its verdict.
pub const WIDE_OUTAGE: usize = 8;

/// Hosts whose last signs of life lie closer together than this fell silent together, perhaps behind the same firewall.
pub const DIED_APART: Duration = ms(10_000);

// Confirmation of a death, and recovery.

/// During a confirmation, the steward repeats its request after this part of W to each observer that has not
/// answered. An answer needs the outcome of one probe. A dozen requests also reach an observer that loses
/// half of them, or half of its answers.
pub const CONFIRM_REPEAT_DIVISOR: u32 = 4;

/// A confirmation without enough answers ends after this many [`Profile::settling_time`]s, with the result "not dead". An
/// observer that rests from the subject needs one to answer, and gives up after two.
pub const CONFIRM_WINDOWS: u32 = 3;

/// A confirmation allows deletes for this time. A later delete needs another confirmation.
pub const CONFIRMATION_VALID: Duration = ms(250);

/// How long a silence of the current boot is remembered for the confirmation, and a death for the recovery.
pub const FLAP_MEMORY: Duration = ms(30 * 60 * 1_000);

/// The confirmation waits for this many times the longest remembered silence.
pub const CONFIRMATION_WAIT_FACTOR: u32 = 5;

/// Longest wait for a confirmation that earlier silences can cause.
pub const CONFIRMATION_WAIT_MAX: Duration = ms(10_000);

/// After a goodbye that announced a reboot, the deletes wait for this time, counted from the goodbye.
pub const REBOOT_GRACE: Duration = ms(120_000);

/// Rounds in which a quorum must hear a host before it counts as recovered, the first time.
pub const RETURN_ROUNDS: u32 = 50;

/// The number of [`RETURN_ROUNDS`] doubles with each death within half an hour, up to this factor.
pub const RETURN_HOLD_MAX_FACTOR: u32 = 64;

// Writes to Kubernetes.

/// The next steward acts if the ledger has made no progress for this time after a step was due.
pub const TAKEOVER: Duration = ms(40);

/// Timeout for one try of a write. The API server behind the service address may have died with the host.
pub const WRITE_TIMEOUT: Duration = ms(500);

/// Times after the deletes at which the pods are listed again. Kubernetes assigns some pods to the host late.
pub const LATE_PODS: [Duration; 2] = [ms(1_000), ms(5_000)];

/// A degraded host that can start no pod gets a taint after this time without a break. By then, a kubelet is
/// back from a restart or an upgrade. Kubernetes alone notices a missing kubelet after 40 s.
pub const DEGRADED_TAINT_AFTER: Duration = ms(10_000);

/// The taint of a degraded host is removed after this time. A kubelet that crashes in a loop answers for some
/// seconds each time. A short `Partial` says nothing about the kubelet ([`PARTIAL_LINGER`]). Two stewards
/// that disagree also write no more often than this.
pub const DEGRADED_UNTAINT_AFTER: Duration = ms(10_000);

/// A host whose pods were unreachable counts as sick for this time, unless one of them answers. After an evacuation, it often has
/// no pod that could.
pub const POD_NETWORK_DOUBT: Duration = ms(600_000);

// Parts and limits of the numbers in a `Profile`.

/// Shortest window. The hint and three losses of each other observer need 17 ms, so a shorter one would be no faster.
pub const MIN_WINDOW: Duration = ms(20);

/// Longest window. The verdict and its confirmation must fit into [`DENSE_PROBING_TIME`].
pub const MAX_WINDOW: Duration = ms(10_000);

/// With at most this many observers, each one probes a silent subject twice as often
/// ([`Profile::probe_interval`]).
const FEW_OBSERVERS: usize = 4;

/// The longest retransmission timeout is this part of W. A slower echo could not be told from a loss within
/// the window.
const TIMEOUT_CAP_DIVISOR: u32 = 4;

/// A pause of this part of W is a stall: 20 ms in `lan` ([`Profile::stall_limit`]).
const STALL_DIVISOR: u32 = 6;

/// A host that no probe has reached for this part of W writes to the API that it lives. Some observers may be
/// gone, so it first waits for their turns to pass.
const ISOLATION_DIVISOR: u32 = 2;

/// Minimum W of a host whose softirqs may wait for busy CPUs. It is twice the longest silence that was
/// measured on Linux 6.1. The host had sixteen busy loops and up to 20,000 foreign packets a second.
pub const STALL_WINDOW: Duration = ms(3_000);

/// W of any host is at least this many times its longest stall of the last minutes.
const STALL_FACTOR: u32 = 3;

/// Largest W that stalls can cause.
pub const STALL_WINDOW_MAX: Duration = ms(30_000);

/// The numbers that depend on the network: how long a host is silent before it is declared dead, and how long
/// the deletes wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The window W. The losses of all observers must span at least this time, from the first to the last.
    pub window: Duration,
    /// Each subject gets one probe in this time. Its observers take turns. The other intervals of a suspicion
    /// are multiples or parts of it.
    pub slot: Duration,
    /// Shortest time from the verdict to the confirmation.
    pub delete_after: Duration,
}

impl Profile {
    /// One data centre. Bursts of loss up to 20 ms are rare. Pauses of 100 ms happen once a day.
    pub const LAN: Self = Self {
        window: ms(120),
        slot: ms(20),
        delete_after: ms(1_000),
    };

    /// Own machines and switches, without live migration.
    pub const FAST: Self = Self {
        window: ms(60),
        slot: ms(20),
        delete_after: ms(300),
    };

    /// Rented machines. A hypervisor that moves a guest stops it for some 100 ms.
    pub const CLOUD: Self = Self {
        window: ms(500),
        slot: ms(40),
        delete_after: ms(3_000),
    };

    /// Distant sites, and machines that stand still for a second, such as emulated ones.
    pub const WAN: Self = Self {
        window: ms(2_000),
        slot: ms(100),
        delete_after: ms(10_000),
    };

    /// All profiles, with their names in the configuration.
    pub const NAMED: [(&'static str, Self); 4] = [
        ("lan", Self::LAN),
        ("fast", Self::FAST),
        ("cloud", Self::CLOUD),
        ("wan", Self::WAN),
    ];

    /// The profile for a value of the option `profile`: a name, or a window such as `40ms` or `1.5s`.
    ///
    /// # Errors
    /// The error contains the value and what is allowed.
    pub fn parse(text: &str) -> Result<Self, String> {
        let found = Self::NAMED
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(text));
        let named = found.map(|(_, profile)| *profile);
        named.or_else(|| Self::with_window(parse_time(text)?)).ok_or_else(|| {
            let names = Self::NAMED.map(|(name, _)| name).join(", ");
            format!(
                "{text:?} is unknown; allowed: {names}, or a window from {MIN_WINDOW:?} to {MAX_WINDOW:?} in whole milliseconds"
            )
        })
    }

    /// The profile with this window, in whole milliseconds. Its other times lie between those of the two named profiles
    /// beside it, so `120ms` is `lan`. None if the window is not within [`MIN_WINDOW`] and [`MAX_WINDOW`].
    #[must_use]
    pub fn with_window(window: Duration) -> Option<Self> {
        let shortest = Self {
            window: MIN_WINDOW,
            ..Self::FAST
        };
        let longest = Self {
            window: MAX_WINDOW,
            ..Self::WAN
        };
        let known = [shortest, Self::FAST, Self::LAN, Self::CLOUD, Self::WAN, longest];
        let mut neighbours = known.iter().zip(known.iter().skip(1));
        let (below, above) =
            neighbours.find(|(below, above)| (below.window..=above.window).contains(&window))?;
        let part = whole_ms(window.saturating_sub(below.window));
        let whole = whole_ms(above.window.saturating_sub(below.window));
        let between =
            |low: Duration, high: Duration| low + ms(whole_ms(high.saturating_sub(low)) * part / whole);
        Some(Self {
            window: between(below.window, above.window),
            slot: between(below.slot, above.slot),
            delete_after: between(below.delete_after, above.delete_after),
        })
    }

    /// This profile with the window for one host. `health_bits` is the health that this host reported
    /// ([`detector_common::packet::health`]). `None`: it is not known. The window is longer if the softirqs
    /// of this host may wait, or have waited lately.
    #[must_use]
    pub fn of_host(&self, health_bits: Option<u32>) -> Self {
        let bits = health_bits.unwrap_or(health::MAY_STALL);
        let may_stall = bits & health::MAY_STALL != 0;
        let shortest = if may_stall { STALL_WINDOW } else { Duration::ZERO };
        let wide = (ms(health::stall_ms(bits).into()) * STALL_FACTOR).clamp(shortest, STALL_WINDOW_MAX);
        Self {
            window: self.window.max(wide),
            ..*self
        }
    }

    /// The longest retransmission timeout.
    #[must_use]
    pub fn timeout_cap(&self) -> Duration {
        self.window / TIMEOUT_CAP_DIVISOR
    }

    /// Whether the verdict may wait for a probe that an observer sends so long after its first lost one. Another observer
    /// may have lost one earlier, or a lossy link may need more evidence, so this covers two slots on each side of the
    /// window's end.
    ///
    /// Urgent probes follow each other at [`Self::densest`], and count as lost sooner ([`Self::urgent_timeout_floor`]).
    #[must_use]
    pub fn is_urgent(&self, silence: Duration) -> bool {
        silence.abs_diff(self.window) <= self.slot * 2
    }

    /// Shortest retransmission timeout of an urgent probe: 1 ms in `lan`. The suspicion is open already, so an echo that
    /// comes later costs no packet, and is still a sign of life.
    #[must_use]
    pub fn urgent_timeout_floor(&self) -> Duration {
        self.slot / 20
    }

    /// Time in which all observers notice a change and report it, also if it is not urgent and some packets are lost. This
    /// is W, but at least three slots.
    #[must_use]
    pub fn settling_time(&self) -> Duration {
        self.window.max(self.slot * 3)
    }

    /// Interval of one observer's probes, from its first loss until the next echo, unless they are
    /// [urgent](Self::is_urgent). `k` is the number of observers of the subject.
    ///
    /// In `lan`, this gives twelve losses in W. If there are at most [`FEW_OBSERVERS`], each one probes more
    /// often. So the losses reach [`EVIDENCE`] in time, also on a lossy link.
    #[must_use]
    pub fn probe_interval(&self, k: usize) -> Duration {
        if k <= FEW_OBSERVERS {
            self.densest()
        } else {
            self.slot / 2
        }
    }

    /// Shortest interval between two probes of one observer to one subject, whatever the reason for the
    /// probes is. Only the one probe that ends a window may follow sooner.
    #[must_use]
    pub fn densest(&self) -> Duration {
        self.slot / 4
    }

    /// The first lost probe may be noticed so late. Within a slot, the agent mostly wakes up for another probe anyway. The
    /// window still counts from the lost probe. But a lossy link needs all probes that fit into W, and so does a short W.
    #[must_use]
    pub fn late_loss(&self, loss_rate: f64) -> Duration {
        let has_time = loss_rate <= LOSS_FLOOR && self.window >= self.slot * 6;
        if has_time {
            self.slot
        } else {
            (self.slot / 4).min(self.window.saturating_sub(self.slot))
        }
    }

    /// An observer repeats its hint this often while losses continue, as the hint itself may be lost. An
    /// observer that has got a hint or has a loss also reports at least this often.
    #[must_use]
    pub fn report_interval(&self) -> Duration {
        self.slot
    }

    /// An observer continues to report for this time after its last loss or hint. So the stewards hear of the
    /// recovery five times.
    #[must_use]
    pub fn report_tail(&self) -> Duration {
        self.slot * 5
    }

    /// Silence in a report expires after this time if no newer report comes. So two reports may be lost. A
    /// reported sign of life never expires.
    #[must_use]
    pub fn report_expiry(&self) -> Duration {
        self.slot * 5 / 2
    }

    /// Shortest stall after which an observer is not able. An observer that was paused for this time, or
    /// whose receive path stood still, drops its losses. A shorter pause covers only a small part of W, so it
    /// makes no subject silent for the whole window.
    #[must_use]
    pub fn stall_limit(&self) -> Duration {
        self.late_tick().max(self.window / STALL_DIVISOR)
    }

    /// A host that receives nothing sends heartbeats to the stewards this often. So three heartbeats in a row
    /// may be lost within W. The host cannot notice a loss, as it receives no answers.
    #[must_use]
    pub fn extra_heartbeat_interval(&self) -> Duration {
        self.window / 4
    }

    /// A steward whose own tick is later than this drops all reported silence. Reports about new echoes may
    /// already wait in its queue. This is one slot, but at most a third of W.
    #[must_use]
    pub fn late_tick(&self) -> Duration {
        self.slot.min(self.window / 3)
    }

    /// Losses that come later than this after the newest echo belong to an outage. They do not change the
    /// loss rate of the link. Otherwise, no silence on this link would weigh enough after a short recovery. A
    /// verdict takes less than this time.
    #[must_use]
    pub fn outage(&self) -> Duration {
        (self.slot * 25).max(self.window * 4)
    }

    /// The estimated loss rate of a link is the mean over this time. It is frozen at the first loss of a
    /// suspicion.
    #[must_use]
    pub fn loss_memory(&self) -> Duration {
        self.slot * 100
    }

    /// Time of dense probing between two rests: at least eight windows. The suspicion starts again without
    /// evidence. So a verdict that was on hold is judged again, by new evidence only.
    #[must_use]
    pub fn dense_again(&self) -> Duration {
        (self.slot * 50).max(self.window * 8)
    }

    /// A host that no probe has reached for this time writes to the API that it lives.
    ///
    /// This is a part of W, but at least four slots. If one observer is dead, two slots without a probe are
    /// normal. The tick of the next observer may be late by two more slots. The host also repeats this check at that
    /// interval, so a long W must not delay the next annotation ([`ALIVE_REPEAT`]).
    #[must_use]
    pub fn isolation_time(&self) -> Duration {
        (self.window / ISOLATION_DIVISOR)
            .min(ALIVE_REPEAT / 2)
            .max(self.slot * 4)
    }

    /// Hash of the numbers that all observers must share. Each report carries it. Reports of an observer with
    /// other numbers do not count.
    #[must_use]
    pub fn config_hash(&self) -> u64 {
        let digest = Sha256::new()
            .chain_update("node-failure-detector profile 1")
            .chain_update(self.window.as_nanos().to_be_bytes())
            .chain_update(self.slot.as_nanos().to_be_bytes())
            .finalize();
        digest
            .iter()
            .take(8)
            .fold(0, |word, byte| (word << 8) | u64::from(*byte))
    }
}

/// The quorum of `k` observers: more than half.
#[must_use]
pub const fn quorum(k: usize) -> usize {
    k / 2 + 1
}

fn whole_ms(time: Duration) -> u64 {
    nanos(time) / 1_000_000
}

/// Reads a time in whole milliseconds, such as `40ms`, `1s` or `1.5s`.
fn parse_time(text: &str) -> Option<Duration> {
    let number = |digits: &str| {
        let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse().ok().filter(|_| is_plain)
    };
    if let Some(milliseconds) = text.strip_suffix("ms") {
        return number(milliseconds).map(ms);
    }
    let seconds = text.strip_suffix('s')?;
    let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let unit = match fraction.len() {
        1 => 100,
        2 => 10,
        3 => 1,
        _ => return None,
    };
    Some(Duration::from_secs(number(whole)?) + ms(number(fraction)? * unit))
}

/// Time limit of the last try of a request. A webhook that hangs gets 10 s by default, and with `failurePolicy: Ignore` the
/// write then succeeds.
pub const LONGEST_TRY: Duration = WRITE_TIMEOUT.saturating_mul(32);

#[cfg(test)]
mod tests;
