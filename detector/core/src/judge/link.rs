//! The messages between the judge and the controller. They cross the channel between the real-time thread and tokio.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::agent::alive::Announcement;
use crate::gate::{GateNotice, NodeState};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::message::refusal_list::{ListKind, RefusedAddress};
use crate::message::{Ability, Drill, GoodbyeReason, LossCount};
use crate::profile::STORM_DIVISOR;
use crate::time::Instant;
use crate::verdict::{Causes, Evidence, Hold, Verdict};

/// What one observer said about a subject, for people. No decision depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObserverReport {
    /// The observer.
    pub observer: MemberId,
    /// Whether its silence counts. None: it has not reported any silence.
    pub ability: Option<Ability>,
    /// Number of probes in its last report that were lost.
    pub losses: usize,
    /// Time since it last heard the subject. None: it never did.
    pub heard: Option<Duration>,
}

/// The share of all members that is silent. Those in remediation count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Extent {
    /// At most a third. The observers alone decide.
    #[default]
    UpToAThird,
    /// More, but at most half fell silent together. A firewall looks the same, so a new `Dead` also needs [`JudgeRequest::Gone`].
    UpToHalf,
    /// More than half fell silent together, or this steward hears less than half. It may be the one that is cut off, so only the
    /// most urgent pods are replaced.
    Most,
}

impl Extent {
    /// The extent if so many of the members are silent. The judge and `plan` both go by it.
    #[must_use]
    pub const fn of(silent: usize, members: usize) -> Self {
        if silent * 2 > members {
            Self::Most
        } else if silent * STORM_DIVISOR > members {
            Self::UpToHalf
        } else {
            Self::UpToAThird
        }
    }
}

/// The roles of the members in a roll call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roll {
    /// The silent members that have too few observers left for a quorum.
    pub undecided: BTreeSet<MemberId>,
    /// The silent members that observe this steward's host. If they live, they miss it, and say so unasked.
    pub speakers: BTreeSet<MemberId>,
    /// The members, silent or not, whose agents would not answer.
    pub mute: BTreeSet<MemberId>,
    /// The members that are not reported as silent, but were not heard during the silence either.
    pub unheard: BTreeSet<MemberId>,
}

/// A pod that observers may [ping](crate::message::pod_ping).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PingTarget {
    /// Its address and port.
    pub pod: SocketAddr,
    /// Ready pods of the same Service, each with its host. All these hosts differ, also from that of the pod.
    pub controls: Vec<(MemberId, SocketAddr)>,
}

/// What the judge needs to ping the pods of one host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodTargets {
    /// Some of its pods.
    pub pods: Vec<PingTarget>,
    /// Whether its Node has the taint of an evacuation.
    pub is_evacuated: bool,
}

/// The evidence that only a host itself reaches its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodSilence {
    /// The pod that was pinged last.
    pub pod: SocketAddr,
    /// The number of observers that get no answer.
    pub observers: usize,
}

/// What Kubernetes shows of one boot of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubeletReport {
    /// Its kubelet reports a shutdown. The verdict is then at least `Leaving` for [`crate::profile::ALIVE_BY_API_VALID`].
    ShuttingDown,
    /// It is still Ready long after its goodbye, so its shutdown was cancelled.
    StaysUp,
    /// It is Ready, and its kubelet renews its Lease. A silent boot before it has ended, even if no agent says so.
    NewBoot,
}

/// An event from the judge to the remediation.
#[derive(Clone, Debug, PartialEq)]
pub enum JudgeEvent {
    /// A suspicion has started: half of the window, and half of the evidence. The remediation now reads the
    /// objects that it will need.
    Suspected {
        /// The suspected member.
        subject: MemberId,
        /// Its current boot.
        boot: BootId,
        /// The incident of the suspicion.
        incident: IncidentId,
        /// Time of the event, by this steward's clock.
        at: Instant,
    },
    /// The verdict has changed.
    Changed {
        /// The member.
        subject: MemberId,
        /// The boot that the verdict is about. A new boot gets a new verdict, and proves that the pods of the
        /// old boot are dead.
        boot: BootId,
        /// The incident. None without a suspicion.
        incident: Option<IncidentId>,
        /// The verdict that applies now.
        verdict: Verdict,
        /// With `Degraded`: the problems of the host. Empty with every other verdict, and if nobody has
        /// reported a problem for [`crate::profile::AGENT_STALE`].
        causes: Causes,
        /// Those of them that have outlasted their wait on the host. The others may be a restart of a service.
        lasting: Causes,
        /// The evidence for the verdict.
        evidence: Evidence,
        /// With `Partial`: the observer that heard the host last, while others lost all their probes.
        heard_by: Option<MemberId>,
        /// What each observer said last.
        reports: Vec<ObserverReport>,
        /// The reason in the goodbye, if the host or its agent has said goodbye.
        farewell: Option<GoodbyeReason>,
        /// The longest silence that this boot survived within [`crate::profile::FLAP_MEMORY`]. It is at least
        /// as long as a stall or a restart of the agent, if these can silence the host.
        longest_silence: Duration,
        /// Time of the event, by this steward's clock.
        at: Instant,
    },
    /// A `Dead` is on hold, or a hold has ended.
    Held {
        /// The member. None if the hold concerns all members.
        subject: Option<MemberId>,
        /// The reason. None if the hold has ended.
        hold: Option<Hold>,
        /// Time of the event, by this steward's clock.
        at: Instant,
    },
    /// Several members are silent, or one about which the observers cannot decide. The event comes with each change, and every
    /// second.
    Outage {
        /// These members, each with its last sign of life. Empty: that is over.
        members: Vec<(MemberId, Instant)>,
        /// Their share.
        extent: Extent,
        /// What a roll call must know.
        roll: Roll,
    },
    /// This steward hears less than half of the members, although they are not silent: a firewall may close its port. The
    /// event comes every second while that lasts, and once with `false` at its end.
    CutOff(bool),
    /// The link of a member loses packets. The event comes at least once a second while that lasts, as it can get lost.
    Lossy {
        /// The member.
        subject: MemberId,
        /// The newest probes of its observers.
        count: LossCount,
    },
    /// Other hosts do not reach the pods of a member. This event is repeated like [`Self::Lossy`].
    PodsUnreachable {
        /// The member.
        subject: MemberId,
        /// The evidence.
        silence: PodSilence,
    },
    /// The answer to [`JudgeRequest::Confirm`].
    ConfirmationResult {
        /// The member.
        subject: MemberId,
        /// The boot that the request was about.
        boot: BootId,
        /// The nonce of the request.
        nonce: u64,
        /// Whether a quorum of able observers still finds the host silent by the rule. Each of them was asked
        /// with this nonce.
        dead: bool,
        /// The evidence from their answers.
        evidence: Evidence,
        /// When the last necessary answer arrived.
        at: Instant,
    },
    /// The answer to [`JudgeRequest::ProveGate`], once all guards have voted.
    GateProven {
        /// The member.
        subject: MemberId,
        /// The version of its Node that the commit must name.
        resource_version: String,
    },
    /// A quorum of observers has heard the subject for at least [`crate::profile::RETURN_ROUNDS`] rounds.
    HealthyRounds {
        /// The member.
        subject: MemberId,
        /// Its current boot.
        boot: BootId,
        /// Number of healthy rounds without a break. Each observer probes once in a round.
        rounds: u32,
        /// Time of the event, by this steward's clock.
        at: Instant,
    },
}

/// A request from the remediation to the judge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JudgeRequest {
    /// Ask all observers again, with a new nonce.
    Confirm {
        /// The member that is judged `Dead`.
        subject: MemberId,
        /// The boot that is judged `Dead`.
        boot: BootId,
        /// A random number, never 0.
        nonce: u64,
    },
    /// The members in remediation, according to the ledger. The storm guard does not count them.
    InRemediation(Vec<MemberId>),
    /// The silent members that the API server has not heard since these times, in a roll call or by their Leases. Their `Dead`
    /// needs no quorum, and no storm holds it. The list replaces the last one.
    Gone(Vec<(MemberId, Instant)>),
    /// Ask the agent of this member to write the annotation `alive`.
    RollCall(MemberId),
    /// The members that Kubernetes does not hear either, and whose remediation is complete. They are no observers any more.
    Lost(Vec<MemberId>),
    /// The members whose end was planned. While nobody hears one, it has left, and counts for no storm and no outage.
    Departing(Vec<MemberId>),
    /// News of a host from its kubelet. It is repeated while it holds, as a request can get lost.
    Kubelet {
        /// The member.
        subject: MemberId,
        /// The boot that its Node shows.
        boot: BootId,
        /// The news.
        report: KubeletReport,
    },
    /// The members whose hosts cannot be told from others. Their silence proves nothing, so no new `Dead` or `Deaf` is
    /// possible. They are `Degraded` instead.
    SharedIdentity(Vec<MemberId>),
    /// The pods to ping on each of these members. Without this request, no pod is pinged.
    PodTargets(Vec<(MemberId, PodTargets)>),
    /// Tell an agent how many of its pods should be gone but are not. The judge only forwards this message.
    SendStuckPods {
        /// The member whose agent gets the message.
        subject: MemberId,
        /// Number of these pods.
        pods: u32,
    },
    /// Tell all agents the addresses of the pods on a dead host. The steward sends this message itself.
    SendRefusalList {
        /// What the agents do with them.
        kind: ListKind,
        /// The dead host.
        subject: MemberId,
        /// The incident of its death.
        incident: IncidentId,
        /// All addresses at which connections are refused. None: the host is heard again.
        addresses: Vec<RefusedAddress>,
    },
    /// Send these notices to the agents of Nodes with a gate. The steward does so itself.
    SendGateNotices(Vec<(MemberId, GateNotice)>),
    /// Ask the guards in this Node's record for the votes that are missing. Nothing else stands before the commit.
    ProveGate {
        /// The Node.
        node: NodeState,
        /// The boot that is judged `Dead`.
        boot: BootId,
    },
    /// An operator tests the detection. Tell the agent to be silent, and do not count answers at its kubelet's port.
    Drill {
        /// The member.
        subject: MemberId,
        /// The request for its agent.
        drill: Drill,
        /// Whether this steward runs on that host. Then it is silent too, as it would show that the host lives.
        is_own_host: bool,
    },
    /// The API server hears the host: its agent has written the annotation `alive`, or its kubelet renews its Lease. The
    /// verdict is then at most `Partial` for
    /// [`crate::profile::ALIVE_BY_API_VALID`].
    AliveByApi {
        /// The member.
        subject: MemberId,
        /// The boot that lives, and why it is not heard.
        announcement: Announcement,
    },
}
