//! The nodes that are sick, and those that have got their pods. Each [evacuation](crate::rules::evacuation) enters its own node, and
//! looks at the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::model::sickness::Sickness;
use detector_core::identity::MemberId;
use detector_core::judge::PodSilence;
use detector_core::message::LossCount;
use detector_core::time::Instant;
use detector_k8s::objects::PodRef;

/// A node that turns sick this long after the start of an evacuation has a fault of its own, even with the same cause.
const APART: Duration = Duration::from_mins(10);

/// For this time after a node has got evacuated pods, they are blamed if it fails.
const BLAME: Duration = Duration::from_hours(1);

/// A sign of a cause that neither the verdict nor the Node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sign {
    /// The observers lose probes.
    Loss(LossCount),
    /// The observers do not reach the pods.
    Silence(PodSilence),
    /// An operator fakes the cause.
    Drill,
}

/// A sick node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SickNode {
    pub(crate) cause: Sickness,
    pub(crate) since: Instant,
    /// The evacuated node from which it had got pods by then.
    pub(crate) source: Option<MemberId>,
    /// When it got the taint.
    pub(crate) evacuated_at: Option<Instant>,
    /// Whether its evacuation has begun, and still has pods to move.
    pub(crate) has_turn: bool,
}

impl SickNode {
    /// Whether one fault may be behind both.
    pub(crate) fn shares_cause_with(&self, other: &Self) -> bool {
        let is_long_before =
            |first: &Self, second: &Self| first.evacuated_at.is_some_and(|at| at + APART < second.since);
        self.cause == other.cause && !is_long_before(self, other) && !is_long_before(other, self)
    }

    /// Of two evacuations that have begun, the lower one goes on.
    pub(crate) fn order(&self) -> Instant {
        self.evacuated_at.unwrap_or(Instant::NEVER)
    }
}

/// All sick nodes, but those that stewards leave alone.
#[derive(Debug, Default)]
pub(crate) struct SickNodes {
    nodes: BTreeMap<MemberId, SickNode>,
    /// The nodes that have got evacuated pods, each with the node that these came from, and when.
    receivers: BTreeMap<MemberId, (MemberId, Instant)>,
    /// Each sign with the time at which it expires.
    signs: BTreeMap<(MemberId, Sickness), (Sign, Instant)>,
    /// The members whose kubelet's Lease is being read.
    pub(crate) followed: BTreeSet<MemberId>,
    /// The members whose evacuation has begun and is not over. A cordoned one has no taint that would say so.
    pub(crate) evacuated: BTreeSet<MemberId>,
    /// The pods that an evacuation has just found to be moving, until their [rule](crate::rules::evacuation::old_pods) takes them.
    pub(crate) moving: BTreeMap<MemberId, BTreeSet<PodRef>>,
}

impl SickNodes {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (MemberId, &SickNode)> {
        self.nodes.iter().map(|(member, node)| (*member, node))
    }

    pub(crate) fn get(&self, member: MemberId) -> Option<&SickNode> {
        self.nodes.get(&member)
    }

    pub(crate) fn insert(&mut self, member: MemberId, node: SickNode) {
        self.nodes.insert(member, node);
    }

    /// Notes that a member is not known to be sick.
    pub(crate) fn remove(&mut self, member: MemberId) {
        self.nodes.remove(&member);
    }

    /// Notes that a member shows no sign any more. The pods that it has lost are still blamed.
    pub(crate) fn forget(&mut self, member: MemberId) {
        self.nodes.remove(&member);
        self.followed.remove(&member);
        self.evacuated.remove(&member);
        self.signs.retain(|(of, _), _| *of != member);
    }

    pub(crate) fn note_sign(&mut self, member: MemberId, cause: Sickness, sign: Sign, until: Instant) {
        self.signs.insert((member, cause), (sign, until));
    }

    /// The sign of this cause and its end, unless it has expired.
    pub(crate) fn sign(&self, member: MemberId, cause: Sickness, now: Instant) -> Option<(Sign, Instant)> {
        let sign = self.signs.get(&(member, cause));
        sign.copied().filter(|(_, until)| now < *until)
    }

    pub(crate) fn is_drill(&self, member: MemberId, cause: Sickness, now: Instant) -> bool {
        matches!(self.sign(member, cause, now), Some((Sign::Drill, _)))
    }

    /// Notes that `receiver` runs a replacement for a pod of `source`.
    pub(crate) fn note_receiver(&mut self, receiver: MemberId, source: MemberId, now: Instant) {
        if self.source_of(receiver, now) != Some(source) {
            self.receivers.retain(|_, (_, at)| now.since(*at) < BLAME);
            self.receivers.insert(receiver, (source, now));
        }
    }

    /// The node whose pods are blamed if this one fails now.
    pub(crate) fn source_of(&self, receiver: MemberId, now: Instant) -> Option<MemberId> {
        let (source, at) = self.receivers.get(&receiver)?;
        (now.since(*at) < BLAME).then_some(*source)
    }

    /// The nodes for which this one is the [source](Self::source_of).
    pub(crate) fn receivers_of(&self, source: MemberId, now: Instant) -> impl Iterator<Item = MemberId> {
        let receivers = self.receivers.keys().copied();
        receivers.filter(move |receiver| self.source_of(*receiver, now) == Some(source))
    }
}
