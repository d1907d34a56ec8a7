//! Names and addresses of the hosts. Both follow from a number.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::Serialize;

/// Number of stewards in every mesh.
pub const STEWARDS: u8 = 3;
/// Maximum number of agents in a mesh.
pub const MAX_NODES: u8 = 200;
/// UDP port of every steward.
pub const STEWARD_PORT: u16 = 274;

/// IP version of the hosts' addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Family {
    /// 10.98.0.0/24.
    V4,
    /// fd98::/64.
    V6,
}

/// The program that a host runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// An agent. Its host is a member of the mesh.
    Agent,
    /// A steward, which decides about the members.
    Steward,
}

impl Role {
    /// Its name in the detector's command line.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Steward => "steward",
        }
    }
}

/// Name, role and address of a host in the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostIdentity {
    /// `node-1`, `steward-1`.
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) address: IpAddr,
}

impl HostIdentity {
    /// Returns all hosts of a mesh: agents, then stewards in the order in which they act.
    pub(super) fn all(nodes: u8, family: Family) -> Vec<Self> {
        let agents = (1..=nodes).map(|number| Self {
            name: format!("node-{number}"),
            role: Role::Agent,
            address: family.address(30 + number),
        });
        let stewards = (1..=STEWARDS).map(|number| Self {
            name: format!("steward-{number}"),
            role: Role::Steward,
            address: family.address(10 + number),
        });
        agents.chain(stewards).collect()
    }
}

impl Family {
    /// The bridge's own address.
    pub(super) fn hub(self) -> IpAddr {
        self.address(1)
    }

    fn address(self, number: u8) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::new(10, 98, 0, number).into(),
            Self::V6 => Ipv6Addr::new(0xfd98, 0, 0, 0, 0, 0, 0, u16::from(number)).into(),
        }
    }

    /// Returns an address with the network's prefix length, as `ip addr add` takes it.
    pub(super) fn on_lan(self, address: IpAddr) -> String {
        match self {
            Self::V4 => format!("{address}/24"),
            Self::V6 => format!("{address}/64"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Family, HostIdentity, MAX_NODES, STEWARDS};

    #[test]
    fn hosts_and_bridge_have_distinct_addresses() {
        for family in [Family::V4, Family::V6] {
            let identities = HostIdentity::all(MAX_NODES, family);
            let addresses: BTreeSet<_> = identities
                .iter()
                .map(|identity| identity.address)
                .chain([family.hub()])
                .collect();
            assert_eq!(addresses.len(), usize::from(MAX_NODES + STEWARDS) + 1);
        }
    }
}
