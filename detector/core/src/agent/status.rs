//! Status of an agent, as plain data for `detector status`.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::control::PeerStatus;
use crate::gate::GateStatus;
use crate::identity::{BootId, MemberId};
use crate::long_window::LongWindow;
use crate::observer::{ObserverCounters, SubjectStatus};

/// The complete status.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct AgentStatus {
    /// Own member id.
    pub id: MemberId,
    /// Own boot id.
    pub boot: BootId,
    /// High half of the own sequences.
    pub incarnation: u32,
    /// Hash of the roster, see [`crate::roster::Roster::hash`]. 0 if there is no roster yet.
    pub roster: u64,
    /// Number of members in the roster.
    pub members: usize,
    /// Own health word, see [`detector_common::packet::health`].
    pub health: u32,
    /// The longest stall of the own receive path in the last minutes, in ms.
    pub stall_ms: f64,
    /// The window of this host with its reason, if it is longer than the profile's.
    pub long_window: Option<LongWindow>,
    /// Time since the newest probe from an observer of this host, in ms. None if no probe ever arrived.
    pub asked_ms: Option<f64>,
    /// Subjects whose echoes arrive and whose agents run, but answer no sealed message. Usually a firewall is
    /// the cause.
    pub control_lost: Vec<MemberId>,
    /// State of this host's gate. None: its Node has not opted in, or no steward has said so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gate: Option<GateStatus>,
    /// Status of each subject.
    pub subjects: Vec<SubjectStatus>,
    /// Status of the channel to each steward.
    pub stewards: Vec<PeerStatus>,
    /// Counters of the observer.
    pub observer: ObserverCounters,
    /// Counters of sealed messages, by name. Refused messages are counted by cause.
    pub control: BTreeMap<String, u64>,
}
