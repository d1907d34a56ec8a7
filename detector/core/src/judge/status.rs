//! The status of the judge, as `detector status` shows it.

use serde::{Deserialize, Serialize};

use crate::agent::alive::Blocked;
use crate::identity::{BootId, IncidentId, MemberId};
use crate::long_window::LongWindow;
use crate::verdict::{Causes, Hold, Verdict};

/// Number of messages that did not count, by reason, and of late ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgeCounters {
    /// Messages from senders that are no members of the steward's own roster.
    pub strangers: u64,
    /// Messages about subjects that are no members of the steward's own roster.
    pub unknown_subjects: u64,
    /// Messages about a boot that has ended, or that is not known yet.
    pub other_boot: u64,
    /// Reports by observers with another profile.
    pub other_config: u64,
    /// Reports and signs of life by members that do not observe their subject.
    #[serde(default)]
    pub other_observers: u64,
    /// Heartbeats and goodbyes that a later message has overtaken.
    pub outdated: u64,
    /// Messages that only a steward may send.
    pub misdirected: u64,
    /// Late ticks of this steward.
    pub late_ticks: u64,
}

/// The status of one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectStatus {
    /// Id of the member.
    pub subject: MemberId,
    /// Its current boot. 0 if none was ever heard.
    pub boot: BootId,
    /// The verdict that applies now.
    pub verdict: Verdict,
    /// With `Degraded`: the problems of the host.
    #[serde(default)]
    pub causes: Causes,
    /// The window for this subject, in ms. It is longer than that of the profile if the host can stall.
    #[serde(default)]
    pub window_ms: u64,
    /// That window with its reason, if it is longer than the profile's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_window: Option<LongWindow>,
    /// Whether half of the evidence for `Dead` is there.
    pub suspected: bool,
    /// Whether it counts towards a storm: at least two observers miss it, and it has said no goodbye.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// The reason why a verdict about this subject alone is on hold.
    pub hold: Option<Hold>,
    /// The incident that the suspicion belongs to.
    pub incident: Option<IncidentId>,
    /// Number of observers that have heard this boot.
    pub heard_by: usize,
    /// Number of observers, by the steward's own roster.
    pub observers: usize,
    /// Time since its last message to this steward, in ms.
    pub message_ms: Option<u64>,
    /// Whether its agent uses another profile than this steward, so its reports do not count.
    #[serde(default)]
    pub other_profile: bool,
    /// The packets that are lost, while only the API server hears the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<Blocked>,
    /// Whether a network plugin of its host can bypass the refusals.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_partly: bool,
    /// Whether its agent has no real-time priority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_realtime: bool,
}

/// A path on which no sealed message arrives, although both ends are healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostPath {
    /// The sender.
    pub from: MemberId,
    /// The receiver. If a question gets no answer, nobody can tell which of the two messages was lost. Then
    /// this is the member that was asked.
    pub to: MemberId,
}
