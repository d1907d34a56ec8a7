//! TCP pings to pods. They find a host whose pods only the host itself can reach. No verdict depends on them.

use std::net::SocketAddr;

use crate::identity::MemberId;

/// The request to ping one pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodPing {
    /// The host of the pod.
    pub subject: MemberId,
    /// Address and port of the pod.
    pub pod: SocketAddr,
    /// A pod of the same Service on a third host. It is pinged only if [`Self::pod`] is silent. None: the subject pings its own pod.
    pub control: Option<SocketAddr>,
}

/// What came of a [`PodPing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodPingResult {
    /// The host of the pod.
    pub subject: MemberId,
    /// Address and port of the pod.
    pub pod: SocketAddr,
    /// Who has answered.
    pub answer: PodAnswer,
}

/// Who has answered a [`PodPing`]. A refused connection is an answer too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PodAnswer {
    /// Neither pod. A NetworkPolicy can be the cause, or the network of the host that pings.
    Nobody = 0,
    /// The pod.
    Pod = 1,
    /// The pod was silent twice, and the control has answered after that.
    OnlyControl = 2,
}
