//! Status of agents and stewards, from `detector status --json`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use detector::status::{self, StatusRequest};
use detector_core::gossip::MemberState;
use detector_core::identity::{BootId, MemberId};
use detector_core::judge::{LostPath, SubjectStatus};
use detector_core::message::Ability;
use detector_core::verdict::{Hold, Verdict};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::wait::runtime;

/// The part of a steward's status that is needed here.
#[derive(Debug, Clone, Deserialize)]
pub struct StewardView {
    /// Scheduling of its thread.
    pub scheduling: String,
    /// Reason why all verdicts are on hold.
    pub hold: Option<Hold>,
    /// The members.
    pub subjects: Vec<SubjectStatus>,
    /// Paths on which no sealed message arrives.
    pub control_lost: Vec<LostPath>,
    /// The other stewards.
    pub fellows: Vec<OtherSteward>,
    /// Numbers of sealed datagrams, by their result.
    pub control: BTreeMap<String, u64>,
}

/// Another steward.
#[derive(Debug, Clone, Deserialize)]
pub struct OtherSteward {
    /// Whether there is a sealed channel to it.
    pub connected: bool,
}

/// The part of an agent's status that is needed here.
#[derive(Debug, Clone, Deserialize)]
pub struct AgentView {
    /// Incarnation of the agent. It is the high half of its sequences.
    pub incarnation: u32,
    /// A problem that an operator must know.
    pub alarm: Option<String>,
    /// Scheduling of its thread.
    pub scheduling: String,
    /// Part of the host that sends its echoes.
    pub echo_mode: String,
    /// Reason for the echo mode.
    pub echo_reason: String,
    /// Reason why programs of an earlier agent may still send echoes instead.
    pub echo_obstacle: Option<String>,
    /// Subjects whose agents do not answer, although their kernels do.
    pub control_lost: Vec<MemberId>,
    /// Signals that the host's kernel does not give.
    pub signals_missing: Vec<UnavailableSignal>,
    /// Subjects that it probes.
    pub subjects: Vec<ProbedSubject>,
    /// All members, as it knows them by gossip.
    pub cluster_members: Vec<ClusterRow>,
    /// Numbers of packets by their result, in the kernel program and at the agent's socket.
    pub packets: BTreeMap<String, (u64, u64)>,
    /// Numbers of sealed datagrams, by their result.
    pub control: BTreeMap<String, u64>,
}

/// A member, as an agent knows it by gossip.
#[derive(Debug, Clone, Deserialize)]
pub struct ClusterRow {
    /// Name of its Node.
    pub name: String,
    /// Its state.
    pub state: MemberState,
    /// The verdicts about it that report a problem: how many stewards have given each.
    pub verdicts: BTreeMap<Verdict, usize>,
    /// Number of observers that do not hear it.
    pub silent_by: usize,
    /// Number of observers whose news count.
    pub observers: usize,
}

/// A signal that a kernel does not give.
#[derive(Debug, Clone, Deserialize)]
pub struct UnavailableSignal {
    /// Name of the signal.
    pub signal: String,
    /// The reason.
    pub reason: String,
}

/// A subject, as an agent sees it.
#[derive(Debug, Clone, Deserialize)]
pub struct ProbedSubject {
    /// Its member id.
    pub subject: MemberId,
    /// Its boot, as last heard.
    pub boot: BootId,
    /// Smoothed round trip in ms. `None` means that it was never measured.
    pub rtt_ms: Option<f64>,
    /// Whether its silence would count.
    pub ability: Ability,
}

impl StewardView {
    /// Returns the status of a member.
    #[must_use]
    pub fn of(&self, member: MemberId) -> Option<&SubjectStatus> {
        self.subjects.iter().find(|subject| subject.subject == member)
    }

    /// Describes what is missing until all members in `boots` are known to live.
    #[must_use]
    pub fn missing(&self, boots: &BTreeMap<MemberId, (String, BootId)>) -> Option<String> {
        if let Some(hold) = self.hold {
            return Some(format!("all verdicts are on hold: {hold:?}"));
        }
        if self.fellows.iter().any(|fellow| !fellow.connected) {
            return Some("a steward has no channel to another one".to_owned());
        }
        for (id, (name, boot)) in boots {
            let Some(subject) = self.of(*id) else {
                return Some(format!("{name} is not known"));
            };
            let well = subject.verdict == Verdict::Alive && subject.boot == *boot && !subject.suspected;
            if !well {
                return Some(format!("{name} (boot {boot}): {subject:?}"));
            }
            if subject.heard_by < subject.observers {
                let (heard, all) = (subject.heard_by, subject.observers);
                return Some(format!("{name} is heard by {heard} of {all} observers"));
            }
        }
        None
    }
}

/// Asks the process behind a status socket for its status.
pub fn read_status<T: DeserializeOwned>(socket: &Path) -> Result<T> {
    let answer = runtime()?
        .block_on(status::ask(socket, StatusRequest::Status))
        .with_context(|| format!("asking behind {}", socket.display()))?;
    serde_json::from_str(&answer).with_context(|| format!("{answer:?} is not the status that is expected"))
}
