//! The addresses of the pods and the API server on a dead host. Stewards send them to all agents, so that their clients get a
//! refusal or another server instead of no answer ([`crate::refusals`]).

use std::net::{IpAddr, SocketAddr};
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

/// What a list asks for. Each kind is a message type of its own, so an agent that does not know one still reads the others.
/// Earlier kinds go first where there is no room for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListKind {
    /// Pods whose clients are rejected. It needs an entry in the ledger.
    Reject,
    /// Pods whose clients get another one. Agents know it since 0.3.0.
    Redraw,
    /// The port of the host's API server, which each agent [tries itself](crate::port_tries). Agents know it since 0.4.0.
    ApiServer,
    /// Further connections of pods that end. It adds to `Reject`, and ends with it. Agents know it since 0.4.0.
    /// Since 0.5.0, they also apply a single port of a pod that is not rejected.
    Reset,
    /// Pods on any host that are about to be deleted, because the subject is back. Agents know it since 0.3.0.
    Surplus,
}

impl ListKind {
    /// Whether such a list may have this entry.
    #[must_use]
    pub const fn allows(self, entry: RefusedAddress) -> bool {
        use RefusalScope::{All, BothWays, New, Redraw, Surplus};
        let entry = (entry.port, entry.scope);
        match self {
            Self::Reject => matches!(entry, (None, New | All)),
            Self::Redraw => matches!(entry, (None, Redraw)),
            Self::ApiServer => matches!(entry, (Some(1..), Redraw | All)),
            Self::Reset => matches!(entry, (Some(1..), All) | (None, BothWays)),
            Self::Surplus => matches!(entry, (None, Surplus)),
        }
    }

    /// Whether stewards repeat it. Otherwise it ends [`REFUSED_FOR`] after its first arrival.
    #[must_use]
    pub const fn is_renewed(self) -> bool {
        match self {
            Self::Reject | Self::ApiServer | Self::Reset | Self::Surplus => true,
            Self::Redraw => false,
        }
    }

    /// Whether its end also takes back the lists of other stewards, which may have died. The other kinds have a second way to
    /// end, so a steward that knows less must not interrupt them. The end of a surplus says nothing about the ReplicaSets that
    /// another steward still settles, and the list of a dead one rejects nothing until it expires.
    #[must_use]
    pub const fn end_is_for_all(self) -> bool {
        match self {
            Self::Reject | Self::Redraw => true,
            Self::ApiServer | Self::Reset | Self::Surplus => false,
        }
    }

    /// Whether it is about a host that is heard, and that therefore applies the list too.
    #[must_use]
    pub const fn subject_is_alive(self) -> bool {
        match self {
            Self::Surplus => true,
            Self::Reject | Self::Redraw | Self::ApiServer | Self::Reset => false,
        }
    }

    /// Whether its subject gets no other lists meanwhile. After the loss of a zone, such hosts would take a third of all
    /// messages. The renewed kinds do not need this, because agents that stay silent get no lists anyway.
    #[must_use]
    pub const fn skips_subject(self) -> bool {
        !self.subject_is_alive() && !self.is_renewed()
    }

    /// The cap on the hosts with such a list.
    #[must_use]
    pub const fn cap(self) -> Cap {
        match self {
            Self::Reject | Self::ApiServer | Self::Reset => Cap::RejectedNodes,
            Self::Redraw | Self::Surplus => Cap::RedrawnNodes,
        }
    }
}

/// One part of the list of addresses on one host. An empty list is an [end](ListKind::end_is_for_all).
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

/// An entry of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RefusedAddress {
    /// The address.
    pub address: IpAddr,
    /// The only TCP port that it covers. None: it covers all of TCP and UDP.
    pub port: Option<u16>,
    /// The connections that are refused.
    pub scope: RefusalScope,
}

impl RefusedAddress {
    /// An entry for all ports of an address.
    #[must_use]
    pub const fn whole(address: IpAddr, scope: RefusalScope) -> Self {
        Self {
            address,
            port: None,
            scope,
        }
    }

    /// An entry for one TCP port.
    #[must_use]
    pub const fn port(to: SocketAddr, scope: RefusalScope) -> Self {
        Self {
            address: to.ip(),
            port: Some(to.port()),
            scope,
        }
    }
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
    /// All. Existing ones end: at once if the pod has accepted them, and otherwise with the next packet to it.
    All,
    /// Those that the pod has opened also end at once, so that their servers free its locks.
    BothWays,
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
