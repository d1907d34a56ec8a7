//! The addresses of the pods on a dead host. Stewards send them to all agents, so that clients of these pods get a refusal
//! or another pod instead of no answer ([`crate::refusals`]).

use std::net::IpAddr;
use std::time::Duration;

use crate::caps::Cap;
use crate::identity::{IncidentId, MemberId};

/// Maximum number of addresses in one message. So it fits into the smallest MTU of IPv6.
pub const MAX_ADDRESSES: usize = 48;

/// Maximum number of messages about one host. Together they have room for 768 pods with two addresses each. A kubelet
/// allows 110 pods by default.
pub const MAX_PARTS: u8 = 32;

/// An agent refuses an address for this time. Then it needs a new list.
pub const REFUSED_FOR: Duration = Duration::from_secs(30);

/// Interval at which a steward repeats the list. Two lists in a row may get lost.
pub const RENEWAL: Duration = Duration::from_secs(10);

/// Maximum number of hosts for which so many agents get lists of one kind: 20 with 5,000 agents. Clients of further hosts get
/// no help.
#[must_use]
pub fn max_hosts(agents: usize) -> usize {
    (100_000 / agents.max(1)).max(1)
}

/// What a list asks for. Each kind is a message type of its own, and none replaces or ends another. Agents of 0.2.0 know
/// only the first kind, which also goes first where there is no room for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListKind {
    /// The scopes `New` and `All`. It needs an entry in the ledger.
    Reject,
    /// Only the scope `Redraw`. It cannot be renewed, so it ends after [`REFUSED_FOR`].
    Redraw,
    /// The same for the scope `Surplus`. Its subject is a host that is back, and its pods may be on any host.
    Surplus,
}

impl ListKind {
    /// The cap on the hosts with such a list.
    #[must_use]
    pub const fn cap(self) -> Cap {
        match self {
            Self::Reject => Cap::RejectedNodes,
            Self::Redraw | Self::Surplus => Cap::RedrawnNodes,
        }
    }
}

/// One part of the list of addresses on one host. An empty list ends all of its kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalList {
    /// What it asks for.
    pub kind: ListKind,
    /// The dead host.
    pub subject: MemberId,
    /// The incident of its death.
    pub incident: IncidentId,
    /// Number of this part, from 0.
    pub part: u8,
    /// Number of parts, at least 1.
    pub parts: u8,
    /// The addresses in this part.
    pub addresses: Vec<RefusedAddress>,
}

/// The address of a pod on a dead host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RefusedAddress {
    /// The address.
    pub address: IpAddr,
    /// The connections that are refused.
    pub scope: RefusalScope,
}

/// The connections that are refused. Each scope includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalScope {
    /// As `Redraw`, for a living pod that is about to be deleted. Its packets therefore end nothing.
    Surplus,
    /// None. New ones through a Service get another of its pods.
    Redraw,
    /// New ones. Existing ones stay, as the host may return.
    New,
    /// All. Existing ones end.
    All,
}

impl RefusalList {
    /// Splits a list into messages. Leaves out addresses that have no room.
    #[must_use]
    pub fn split(
        kind: ListKind,
        subject: MemberId,
        incident: IncidentId,
        addresses: &[RefusedAddress],
    ) -> Vec<Self> {
        let chunks = addresses.chunks(MAX_ADDRESSES).take(usize::from(MAX_PARTS));
        let parts = u8::try_from(chunks.len()).unwrap_or(MAX_PARTS).max(1);
        let message = |part, addresses: &[RefusedAddress]| Self {
            kind,
            subject,
            incident,
            part,
            parts,
            addresses: addresses.to_vec(),
        };
        if addresses.is_empty() {
            return vec![message(0, &[])];
        }
        (0..parts)
            .zip(chunks)
            .map(|(part, chunk)| message(part, chunk))
            .collect()
    }

    /// Whether the whole list is empty: the host is heard again.
    #[must_use]
    pub fn is_end(&self) -> bool {
        self.parts == 1 && self.addresses.is_empty()
    }
}
