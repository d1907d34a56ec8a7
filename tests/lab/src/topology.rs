//! Names and addresses of a lab. All follow from the numbers of the hosts.

use std::net::{Ipv4Addr, SocketAddr};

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
/// Port of every API server.
pub const API_PORT: u16 = 6443;
/// Port of etcd for its clients.
pub(crate) const ETCD_PORT: u16 = 2379;
/// Number of nodes that run a stacked control plane. They are the first ones.
pub const STACKED: u8 = 3;
/// Maximum number of real nodes. Their addresses end in 31 to 60.
pub const MAX_REAL: u8 = 30;
/// Maximum number of hollow nodes. Their ports come from a range of this size.
pub const MAX_HOLLOW: u16 = 500;
/// Number of stewards in `deploy/`. Each needs a node of its own.
pub const STEWARDS: usize = 3;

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
        hosts: impl Iterator<Item = Self>,
    ) -> impl Iterator<Item = (String, Ipv4Addr)> {
        let peers = hosts.filter(move |peer| *peer != self);
        // kubelet finds its address by the default route.
        std::iter::once(("default".to_owned(), HUB)).chain(peers.map(|peer| (peer.pods(), peer.address())))
    }
}

/// A further address of the client. They end in 200 to 249, and then repeat.
pub(crate) fn spare_client(number: usize) -> Ipv4Addr {
    let [a, b, c] = LAN;
    Ipv4Addr::new(a, b, c, 200 + u8::try_from(number % 50).unwrap_or_default())
}

/// Returns an address with the network's prefix length, as `ip addr add` takes it.
#[must_use]
pub fn on_lan(address: Ipv4Addr) -> String {
    format!("{address}/{LAN_PREFIX}")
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
