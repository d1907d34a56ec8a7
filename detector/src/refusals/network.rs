//! IO: finds out how the packets of pods leave this host, and whether a network plugin takes them past nftables.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use super::namespaces::PodNamespaces;
use crate::datapath::foreign_programs;
use crate::netlink::Netlink;
use crate::netlink::link::Link;
use crate::netlink::monitor::{FAR, SAMPLE};
use crate::netlink::namespace::NamespaceId;
use crate::netlink::plugin::{IPVS_INTERFACE, NetworkPlugin, is_aws_policy};

/// Number of pods, and of tunnels, whose programs are read. A plugin treats all alike.
const INSPECTED: usize = 8;

/// The pod network of this host.
#[derive(Debug, Default)]
pub(super) struct PodNetwork {
    /// The plugin that can forward the packets of pods past nftables.
    pub(super) bypassed_by: Option<NetworkPlugin>,
    /// Whether it has the interface of kube-proxy's mode IPVS.
    pub(super) has_ipvs: bool,
    /// The tunnels and uplinks that are up. Here a packet has the address of its pod, whoever has translated it.
    pub(super) exits: Vec<Link>,
    /// The network namespaces of the pods.
    pub(super) pods: BTreeSet<NamespaceId>,
}

/// The addresses by which a few of these pods reach other hosts. Each plugin keeps them elsewhere, so the pods' own routes are asked.
pub(super) fn addresses_of(pods: BTreeSet<NamespaceId>) -> io::Result<Vec<IpAddr>> {
    let (mut addresses, mut visits) = (Vec::new(), 0);
    PodNamespaces::find(pods)?.visit(|| {
        let source = |far| {
            Netlink::open()
                .and_then(|mut pod| pod.source_address(far, 0))
                .ok()?
        };
        addresses.extend(FAR.into_iter().filter_map(source));
        visits += 1;
        visits < INSPECTED
    })?;
    Ok(addresses)
}

impl PodNetwork {
    /// Reads it. `nodes` are the addresses of the Nodes.
    pub(super) fn read(nodes: &[IpAddr]) -> io::Result<Self> {
        let mut netlink = Netlink::open()?;
        let links = netlink.links()?;
        // The uplink of a node that is a container is a veth too. Its peer is no pod, and only the routes tell.
        let targets = nodes.iter().take(SAMPLE).chain(&FAR);
        let routed: BTreeSet<u32> = targets
            .filter_map(|target| netlink.interface_to(*target).ok().flatten())
            .collect();
        let bonds: BTreeSet<u32> = links
            .iter()
            .filter(|link| link.is_bond)
            .map(|link| link.index)
            .collect();
        let has_ipvs = links.iter().any(|link| link.name == IPVS_INTERFACE);
        let by_name = NetworkPlugin::bypassing(&links);
        let (exits, mut to_pods): (Vec<_>, Vec<_>) = links
            .into_iter()
            .filter(|link| link.is_up && link.master.is_none_or(|master| !bonds.contains(&master)))
            .partition(|link| link.is_uplink() || link.is_tunnel || routed.contains(&link.index));
        let outside: BTreeSet<_> = exits.iter().filter_map(|link| link.peer_namespace).collect();
        to_pods.retain(|link| {
            // Any port of a bridge that leads to other nodes may be its uplink.
            link.peer_namespace.is_some_and(|peer| !outside.contains(&peer))
                && link.master.is_none_or(|master| !routed.contains(&master))
        });
        let bypassed_by = by_name.or_else(|| {
            let tunnels = exits.iter().filter(|link| link.is_tunnel).take(INSPECTED);
            let inspected = to_pods.iter().take(INSPECTED).chain(tunnels);
            // An interface can go at any time.
            let programs = inspected.flat_map(|link| {
                let names = foreign_programs(&mut netlink, link).unwrap_or_default();
                names.into_iter().filter(|name| !is_aws_policy(link, name))
            });
            programs.map(|name| NetworkPlugin::of_program(&name)).min()
        });
        Ok(Self {
            bypassed_by,
            has_ipvs,
            exits,
            pods: to_pods.iter().filter_map(|link| link.peer_namespace).collect(),
        })
    }
}
