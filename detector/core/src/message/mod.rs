//! The messages that agents and stewards send to each other in sealed datagrams: plain data. Each time in a
//! message is an age. It counts back from the sender's clock at the moment of sealing.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::gate::{Ballot, GateNotice, GateStatus};
use crate::identity::{BootId, IncidentId, MemberId};

mod codec;
pub mod news;
pub mod pod_ping;
pub mod refusal_list;
pub mod roster_copy;
pub mod steward_news;

pub use codec::{DecodeError, MessageTopic};
pub use news::{MemberNews, NewsDigest};
pub use pod_ping::{PodAnswer, PodPing, PodPingResult};
pub use refusal_list::RefusalList;
pub use roster_copy::{RosterPart, RosterRequest};
pub use steward_news::SignedNews;

/// Maximum number of lost probes in one report. That is 640 ms of dense probing, or five windows of `lan`. If
/// there are more, some in the middle are left out. That can only weaken the evidence.
pub const MAX_LOSSES: usize = 64;

/// Maximum number of subjects in one [`Message::HeardSubjects`]. An observer has eight subjects on average.
/// If it has more than fit, it sends several messages.
pub const MAX_HEARD_SUBJECTS: usize = 16;

/// Maximum number of links in one [`AgentInfo`] or [`Message::Losses`]. An observer has eight subjects on average.
pub const MAX_LINKS: usize = 32;

/// Longest time for which a host is silent in a [`Drill`].
pub const MAX_DRILL: Duration = Duration::from_secs(30);

/// Shortest time from the start of one drill of a host to the next.
pub const DRILL_PAUSE: Duration = Duration::from_secs(60);

/// Maximum length of a text in an [`AgentInfo`], in bytes.
pub const MAX_INFO_TEXT: usize = 32;

/// One message.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// Agent → stewards, and steward → stewards: each second, and after each change.
    Heartbeat(Heartbeat),
    /// Observer → other observers of the subject, and stewards: two probes were lost.
    Hint(Hint),
    /// Observer → stewards: when it last heard a subject, and which probes were lost since.
    Report(Report),
    /// Observer → stewards, each second: the subjects that it hears.
    HeardSubjects(Vec<HeardSubject>),
    /// Steward → observers: a request to report now, with this nonce.
    Confirm(ConfirmRequest),
    /// A request for a [`Message::Pong`] with the same number, at once.
    ///
    /// Stewards send it to agents. Only a round trip shows how late the messages of an agent can be. So it
    /// shows what the agent's silence proves ([`crate::clock_offset`]). Observers send it to their subjects
    /// each second. It checks the control path, which the echoes of the kernel program do not use
    /// ([`HeardSubject::control`]).
    Ping(u64),
    /// Agent → sender of the ping, once: the number of the [`Message::Ping`].
    Pong(u64),
    /// Observer → stewards: something answers at the address of a silent host.
    TcpPingAnswer(TcpPingAnswer),
    /// Observer → stewards, after that message: the answer was not a refusal, so the kubelet's port is open.
    TcpPingAccepted(TcpPingAnswer),
    /// Steward → agent: a request to write the annotation `alive`, which shows that such a write would arrive.
    RollCall,
    /// Steward → agent: this number of pods on its Node should be gone, but still exist.
    Stuck(u32),
    /// Agent → stewards: the agent ends, and perhaps its host too.
    Goodbye(Goodbye),
    /// Steward → agents: the addresses of the pods on a dead host, at which they refuse connections.
    RefusalList(RefusalList),
    /// Agent → stewards, every 10 s: facts for operators. No verdict depends on them.
    AgentInfo(AgentInfo),
    /// Steward → agent: an operator tests the detection. The host must be silent for some seconds.
    Drill(Drill),
    /// Agent → agents: what members say of themselves and of their subjects. No verdict depends on it.
    News(Vec<MemberNews>),
    /// Agent → agent: a request for the news that the sender does not have.
    NewsDigest(NewsDigest),
    /// Steward → agents → agents: the signed news of a steward. No verdict depends on them.
    StewardNews(SignedNews),
    /// Agent → agent: a request for a part of the roster.
    RosterRequest(RosterRequest),
    /// Agent → agent: the answer.
    RosterPart(RosterPart),
    /// Steward → guard: a request to vote that a host's [gate](crate::gate) is shut.
    Ballot(Ballot),
    /// Guard → steward: its vote.
    Vote(Ballot),
    /// Steward → agent of a Node with a gate, every 2 s: what the agent cannot see itself.
    GateNotice(GateNotice),
    /// That agent → stewards, every 10 s and after each change: the state of its gate, for operators.
    GateStatus(GateStatus),
    /// Observer → stewards, each second while one of its links [is lossy](LossCount::is_lossy): the counts of all its subjects.
    /// No verdict depends on them.
    Losses(Vec<(MemberId, LossCount)>),
    /// Steward → observer, or the subject itself: a request to ping a pod.
    PodPing(PodPing),
    /// That agent → stewards: what came of it.
    PodPingResult(PodPingResult),
}

/// A sign that the sender runs, with its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender's boot; 0 from a steward.
    pub boot: BootId,
    /// Hash of the sender's profile ([`crate::profile::Profile::config_hash`]).
    pub config: u64,
    /// Hash of the roster that the sender uses.
    pub roster: u64,
    /// Health of the sender's host ([`detector_common::packet::health`]).
    pub health: u32,
}

/// A suspicion begins or continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hint {
    /// The silent subject.
    pub subject: MemberId,
    /// The boot that was last heard.
    pub boot: BootId,
    /// Id of the incident. If there are two, the smaller one is kept.
    pub incident: IncidentId,
}

/// Whether the silence that an observer reports counts. If not, this is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Ability {
    /// It counts.
    Able = 0,
    /// The observer's own tick was late by [`crate::profile::Profile::stall_limit`] or more, within the last
    /// window.
    LateTick = 1,
    /// The link that carries its probes is down, or was down or came up within the last window.
    LinkDown = 2,
    /// It has never heard this boot of the subject.
    NeverHeard = 3,
    /// More than half of its own subjects are silent.
    MostSilent = 4,
    /// Its roster does not make it an observer of this subject.
    NotObserver = 5,
    /// Its own receive path stands still, or did so within the last window.
    Starved = 6,
    /// It has heard no other host for a window, so its own receive path may be at fault. Only such a report has losses
    /// without that proof. Incidents store it under an older word, because the plugin of 0.5.0 can read no new one.
    #[serde(rename = "most_silent", skip_deserializing)]
    Alone = 7,
}

/// The observations of one observer about a silent subject. They are numbers and no opinion.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// The subject.
    pub subject: MemberId,
    /// The boot to which the report belongs: the one that was heard last.
    pub boot: BootId,
    /// Id of the incident.
    pub incident: IncidentId,
    /// Hash of the sender's profile ([`crate::profile::Profile::config_hash`]).
    pub config: u64,
    /// Nonce of the [`ConfirmRequest`] that this report answers. 0: it answers none.
    pub nonce: u64,
    /// Whether the reported silence counts.
    pub ability: Ability,
    /// Age of the newest probe whose echo came from this boot. `None`: there was no echo.
    pub echo: Option<Duration>,
    /// Age of the newest authentic sign of life of any kind, such as a probe of the subject. `None`: there
    /// was none.
    pub sign: Option<Duration>,
    /// Estimated loss rate of the link, from 0 to 1. Only probes in regular slots count for it.
    pub loss: f64,
    /// Ages of the lost probes that count, oldest first. All were sent after the probe of that echo.
    pub losses: Vec<Duration>,
}

/// One subject that an observer hears. A healthy subject is in no report. So without this message, stewards
/// could not tell `Alive` from `Unknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeardSubject {
    /// The subject that sends echoes.
    pub subject: MemberId,
    /// The boot in the newest echo.
    pub boot: BootId,
    /// Age of the newest probe that got an echo.
    pub echo: Duration,
    /// Age of its agent's time stamp in that echo.
    pub agent: Duration,
    /// Health of its host in that echo ([`detector_common::packet::health`]).
    pub health: u32,
    /// How long its agent has answered no ping of this observer. It counts from the newest [`Message::Ping`]
    /// that was answered, or else from the first one. Zero if no ping was sent.
    pub control: Duration,
}

/// A request to confirm that a subject is silent.
///
/// The observer answers this steward alone, by a [`Report`] with this nonce. It answers as soon as it knows
/// whether a probe that was sent after the request got an echo. An observer keeps the requests of each
/// steward apart, as three stewards may ask at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmRequest {
    /// The subject in question.
    pub subject: MemberId,
    /// The boot in question. If the observer knows another boot, its answer is about that one.
    pub boot: BootId,
    /// A random number, never 0. It proves that the answer is younger than the request.
    pub nonce: u64,
}

/// A TCP ping to the kubelet of a silent subject was answered, by a connection or by a refusal. This ends no
/// silence, as other kernels and firewalls answer too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpPingAnswer {
    /// The subject to whose address the ping was sent.
    pub subject: MemberId,
    /// Age of the SYN.
    pub age: Duration,
}

/// The reason of a goodbye.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GoodbyeReason {
    /// The host powers off or halts.
    PowerOff,
    /// The host reboots (also by kexec).
    Reboot,
    /// Only the agent restarts. Its successor starts within this time.
    Restart {
        /// After this time without a heartbeat, the host is `Degraded`.
        ttl: Duration,
    },
    /// The agent was removed from this node.
    Left,
    /// The link of this host goes down for a moment, as its network card resets. Host and agent stay.
    Outage {
        /// After this time without a heartbeat, the silence counts.
        ttl: Duration,
    },
}

/// The last message of an agent. Only agents send it, never kernel programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Goodbye {
    /// The boot that ends or loses its agent.
    pub boot: BootId,
    /// The reason.
    pub reason: GoodbyeReason,
}

/// What operators want to know about an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentInfo {
    /// Version of the agent.
    pub version: String,
    /// How its host answers probes, such as `tcx`.
    pub echo_mode: String,
    /// The links to its subjects.
    pub links: Vec<Link>,
}

/// How well an observer reaches one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The subject.
    pub subject: MemberId,
    /// Smoothed round trip. None if it was never measured.
    pub round_trip: Option<Duration>,
    /// Estimated loss rate, in thousandths.
    pub loss_permille: u16,
}

/// The newest regular probes of one or more links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossCount {
    /// Their number.
    pub probes: u16,
    /// Number of those that got no echo, not even a late one.
    pub lost: u16,
    /// Number of these losses in the newest quarter of the probes.
    pub lost_lately: u16,
}

impl LossCount {
    /// Whether at least one probe in twenty was lost.
    #[must_use]
    pub const fn is_lossy(self) -> bool {
        self.lost > 0 && self.lost >= self.probes.div_ceil(20)
    }
}

impl std::iter::Sum for LossCount {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, count| Self {
            probes: sum.probes.saturating_add(count.probes),
            lost: sum.lost.saturating_add(count.lost),
            lost_lately: sum.lost_lately.saturating_add(count.lost_lately),
        })
    }
}

/// The request to be silent for some seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drill {
    /// Number of this drill, never 0. Each steward sends the request.
    pub id: u64,
    /// How long the host is silent, at most [`MAX_DRILL`].
    pub length: Duration,
}
