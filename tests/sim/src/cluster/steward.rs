//! A steward, with the state of its remediation part.

use std::collections::VecDeque;

use detector_controller::Remediator;
use detector_controller::api::ApiEvent;
use detector_core::identity::MemberId;

use super::fault::StewardFault;
use super::writer::OpenCalls;
use crate::network::ProcessId;

/// One of the stewards.
pub struct StewardHost {
    /// The host of the steward.
    pub host: u32,
    /// Number of restarts. Events for an earlier start are ignored.
    pub restarts: u32,
    /// Member id. Each start has a new one.
    pub id: MemberId,
    /// The remediation part. None if the steward was killed.
    pub remediator: Option<Remediator>,
    /// Watch events that the steward has not received yet.
    pub pending_events: VecDeque<ApiEvent>,
    /// Calls without an answer.
    pub(super) calls: OpenCalls,
    /// Number of writes that the API server executed since this start.
    pub writes: u64,
    /// A fault, and the number of the write after which it happens.
    pub pending_fault: Option<(u64, StewardFault)>,
    /// Simulated time of the next timeout. A timeout that was scheduled for another time is ignored.
    pub wake: u64,
}

impl StewardHost {
    /// The process of the steward's real-time part.
    #[must_use]
    pub const fn process(&self) -> ProcessId {
        ProcessId::steward(self.host)
    }
}
