//! Names and addresses of a lab. All follow from the numbers of the hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The network that nodes, control plane and client share.
const LAN: [u8; 3] = [10, 99, 0];
/// Prefix length of this network.
const LAN_PREFIX: u8 = 24;
/// Addresses of services. The first one is the API server's.
pub const SERVICE_SUBNET: &str = "10.96.0.0/16";
/// Service address of the API server, as pods see it.
pub const API_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
/// Service address for a DNS server. A lab has none.
pub const CLUSTER_DNS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
/// Addresses of pods: a /24 network for each node.
pub const POD_SUBNET: &str = "10.88.0.0/16";
/// Address of the control plane. It is also the bridge and the default route of all hosts.
pub const HUB: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);
/// Address of the measuring client.
pub const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 2);
/// Address of the storage server.
pub(crate) const STORAGE: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 3);
/// The address of the API servers that keepalived moves.
pub(crate) const VIRTUAL_API: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 4);
/// Port of every API server.
pub const API_PORT: u16 = 6443;
/// Port of etcd for its clients.
pub(crate) const ETCD_PORT: u16 = 2379;
/// Number of nodes that run a stacked control plane. They are the first ones.
pub const STACKED: u8 = 3;
/// The label of these nodes, and the key of the taint that kubeadm would give them.
pub(crate) const CONTROL_PLANE_ROLE: &str = "node-role.kubernetes.io/control-plane";
/// Maximum number of real nodes. Their addresses end in 31 to 60.
pub const MAX_REAL: u8 = 30;
/// Maximum number of hollow nodes. Their ports come from a range of this size.
pub const MAX_HOLLOW: u16 = 500;
/// Number of stewards in `deploy/`. Each needs a node of its own.
pub const STEWARDS: usize = 3;

/// Addresses of pods in IPv6: a /64 network for each node. They are global, as on EKS.
pub const POD_SUBNET_V6: &str = "2001:db8:88::/56";

/// The IP versions of a cluster's nodes, pods and Services.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stack {
    /// Only IPv4.
    V4,
    /// Both, and IPv4 is the primary one.
    Dual,
    /// Only IPv6. The hub and the client keep their IPv4 addresses too.
    V6,
}

impl Stack {
    /// The values of its versions, the primary one first.
    pub(crate) fn select<T>(self, v4: T, v6: T) -> Vec<T> {
        match self {
            Self::V4 => vec![v4],
            Self::Dual => vec![v4, v6],
            Self::V6 => vec![v6],
        }
    }

    /// The addresses of the host or Service that has this one in IPv4.
    pub(crate) fn addresses(self, v4: Ipv4Addr) -> Vec<IpAddr> {
        self.select(v4.into(), in_v6(v4).into())
    }

    /// The first of these.
    pub(crate) fn primary(self, v4: Ipv4Addr) -> IpAddr {
        if self == Self::V6 {
            in_v6(v4).into()
        } else {
            v4.into()
        }
    }

    /// The ranges of Services, between commas.
    pub(crate) fn service_subnets(self) -> String {
        self.select(SERVICE_SUBNET, "2001:db8:96::/112").join(",")
    }

    /// The ranges of pods, between commas.
    pub(crate) fn pod_subnets(self) -> String {
        self.select(POD_SUBNET, POD_SUBNET_V6).join(",")
    }

    /// The route to a host's pods in each version, as destination and gateway.
    pub(crate) fn routes_to(self, host: Host) -> Vec<(String, IpAddr)> {
        let subnets = self.select(host.pods(), format!("2001:db8:88:{:x}::/64", host.0));
        subnets.into_iter().zip(self.addresses(host.address())).collect()
    }
}

/// The twin of an address on the lab's network, or of a Service: 10.99.0.1 has 2001:db8:99::1.
pub(crate) fn in_v6(address: Ipv4Addr) -> Ipv6Addr {
    let [_, network, high, low] = address.octets().map(u16::from);
    Ipv6Addr::new(
        0x2001,
        0xdb8,
        network / 10 * 16 + network % 10,
        0,
        0,
        0,
        0,
        high << 8 | low,
    )
}

/// A node on the lab's bridge, by its number. The first one is 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub u8);

impl Host {
    /// `node-1`.
    #[must_use]
    pub fn name(self) -> String {
        format!("node-{}", self.0)
    }

    /// Its address on the lab's network.
    #[must_use]
    pub fn address(self) -> Ipv4Addr {
        let [a, b, c] = LAN;
        Ipv4Addr::new(a, b, c, 30 + self.0)
    }

    /// The address of its API server, if it runs one.
    pub(crate) fn api_server(self) -> SocketAddr {
        (self.address(), API_PORT).into()
    }

    /// Its failure domain. Nodes are spread over three zones.
    #[must_use]
    pub fn zone(self) -> String {
        format!("zone-{}", (self.0 + 2) % 3 + 1)
    }

    /// The subnet of its pods.
    #[must_use]
    pub fn pods(self) -> String {
        format!("{}/24", self.pod_network())
    }

    /// The first address of that subnet.
    pub(crate) const fn pod_network(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 88, self.0, 0)
    }

    /// Its routes as destination and gateway: out of the cluster, and to the pods of the other hosts.
    pub(crate) fn routes(
        self,
        stack: Stack,
        hosts: impl Iterator<Item = Self>,
    ) -> impl Iterator<Item = (String, IpAddr)> {
        let peers = hosts.filter(move |peer| *peer != self);
        // kubelet finds its address by the default route.
        let defaults = stack
            .addresses(HUB)
            .into_iter()
            .map(|hub| ("default".to_owned(), hub));
        defaults.chain(peers.flat_map(move |peer| stack.routes_to(peer)))
    }
}

/// A further address of the client. They end in 200 to 249, and then repeat.
pub(crate) fn spare_client(number: usize) -> Ipv4Addr {
    let [a, b, c] = LAN;
    Ipv4Addr::new(a, b, c, 200 + u8::try_from(number % 50).unwrap_or_default())
}

/// Returns an address with the network's prefix length, as `ip addr add` takes it.
#[must_use]
pub fn on_lan(address: impl Into<IpAddr>) -> String {
    match address.into() {
        IpAddr::V4(address) => format!("{address}/{LAN_PREFIX}"),
        IpAddr::V6(address) => format!("{address}/64"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_have_distinct_addresses_and_three_zones() {
        let mut addresses: Vec<_> = (1..=MAX_REAL)
            .map(|number| Host(number).address())
            .chain([HUB, CLIENT])
            .collect();
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), usize::from(MAX_REAL) + 2);
        let zones: Vec<_> = (1..=4).map(|number| Host(number).zone()).collect();
        assert_eq!(zones, ["zone-1", "zone-2", "zone-3", "zone-1"]);
    }
}
