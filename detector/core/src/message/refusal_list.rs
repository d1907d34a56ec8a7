//! The addresses of the pods on a dead host. Stewards send them to all agents, so that clients of these pods get a refusal
//! instead of no answer ([`crate::refusals`]).

use std::net::IpAddr;
use std::time::Duration;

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

/// One part of the list of addresses on one host. An empty list ends all refusals.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalList {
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

/// The connections that are refused. If several apply, the last one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusalScope {
    /// New ones. Existing ones stay, as the host may return.
    #[default]
    New,
    /// All. Existing ones end.
    All,
}

impl RefusalList {
    /// Splits a list into messages. Leaves out addresses that have no room.
    #[must_use]
    pub fn split(subject: MemberId, incident: IncidentId, addresses: &[RefusedAddress]) -> Vec<Self> {
        let chunks = addresses.chunks(MAX_ADDRESSES).take(usize::from(MAX_PARTS));
        let parts = u8::try_from(chunks.len()).unwrap_or(MAX_PARTS).max(1);
        let message = |part, addresses: &[RefusedAddress]| Self {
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
