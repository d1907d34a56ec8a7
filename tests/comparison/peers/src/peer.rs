//! The other failure detectors: how a node starts one, and what its log says.

use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_options::{PeerName, Setting};

use crate::corosync::Corosync;
use crate::frr::FrrBfd;
use crate::journal::{Pairs, Statement};
use crate::keepalived::{KeepalivedBfd, Vrrp};
use crate::swim::{Foca, Memberlist, Serf};

/// Number of nodes that each node observes with BFD. Our detector has as many observers for a node.
const NEIGHBOURS: u8 = 8;
/// Network of a mesh, without the last byte.
const LAN: [u8; 3] = [10, 97, 0];
/// The last byte of a node's address is its number and this.
const FIRST_ADDRESS: u8 = 10;

/// A failure detector that is not ours.
pub(crate) trait Peer: Debug + Sync {
    /// Describes when a node knows of a death.
    fn knows(&self) -> &'static str;

    /// Describes the settings that differ from the defaults.
    fn settings(&self, mesh: MeshSize) -> String;

    /// Returns the command line of a node. Writes its configuration first, if it needs a file.
    fn command(&self, node: &Node<'_>) -> Result<Vec<String>>;

    /// Reads a line of a node's log.
    fn read(&self, line: &str, observer: u8) -> Vec<Statement>;

    /// Longest time to wait until all nodes know of a death.
    fn limit(&self, mesh: MeshSize) -> Duration;

    /// The observers of each node.
    fn pairs(&self, nodes: u8) -> Pairs {
        pairs(nodes, |_, _| true)
    }

    /// The only node whose death is noticed, if there is one. Then one observer is enough to know of it.
    fn only_subject(&self) -> Option<u8> {
        None
    }
}

/// Returns the peer with this name. Our detector is none.
pub(crate) fn of_name(name: PeerName) -> Option<&'static dyn Peer> {
    match name {
        PeerName::NodeFailureDetector => None,
        PeerName::Memberlist => Some(&Memberlist),
        PeerName::Serf => Some(&Serf),
        PeerName::Foca => Some(&Foca),
        PeerName::KeepalivedVrrp => Some(&Vrrp),
        PeerName::KeepalivedBfd => Some(&KeepalivedBfd),
        PeerName::FrrBfd => Some(&FrrBfd),
        PeerName::Corosync => Some(&Corosync),
    }
}

/// Size and setting of a mesh.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MeshSize {
    pub(crate) nodes: u8,
    pub(crate) setting: Setting,
    /// For `bench tradeoff`: the number of probe intervals for which a suspicion lasts, or BFD's multiplier.
    pub(crate) multiplier: Option<u8>,
}

impl MeshSize {
    pub(crate) fn is_tuned(self) -> bool {
        self.setting == Setting::Tuned
    }
}

/// One node, as its command line needs it.
#[derive(Debug)]
pub(crate) struct Node<'a> {
    /// Its number. The first one is 1.
    pub(crate) number: u8,
    pub(crate) mesh: MeshSize,
    /// Folder for its configuration.
    pub(crate) folder: &'a Path,
}

impl Node<'_> {
    /// Addresses of three other nodes, by which it joins the others.
    pub(crate) fn seeds(&self) -> Vec<Ipv4Addr> {
        let others = (1..=self.mesh.nodes).filter(|number| *number != self.number);
        others.take(3).map(address).collect()
    }

    /// Writes its configuration, and returns the path of the file.
    pub(crate) fn write(&self, text: &str) -> Result<String> {
        let path = self.folder.join("peer.conf");
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))?;
        Ok(path.display().to_string())
    }
}

/// `node-1`.
pub(crate) fn name(number: u8) -> String {
    format!("node-{number}")
}

/// Returns the number in a node's name.
pub(crate) fn number(name: &str) -> Option<u8> {
    name.strip_prefix("node-")?.parse().ok()
}

/// The address of a node.
pub(crate) fn address(number: u8) -> Ipv4Addr {
    let [a, b, c] = LAN;
    Ipv4Addr::new(a, b, c, FIRST_ADDRESS + number)
}

/// The address of the bridge, with the length of the network's prefix.
pub(crate) fn hub_address() -> String {
    format!("{}/24", address(0))
}

/// Returns the number of the node with this address.
pub(crate) fn number_of_address(text: &str) -> Option<u8> {
    let address: Ipv4Addr = text.parse().ok()?;
    let [a, b, c, last] = address.octets();
    let number = last.checked_sub(FIRST_ADDRESS)?;
    ([a, b, c] == LAN && number > 0).then_some(number)
}

/// Returns all pairs of different nodes that `observes` accepts.
fn pairs(nodes: u8, observes: impl Fn(u8, u8) -> bool) -> Pairs {
    let all = (1..=nodes).flat_map(|observer| (1..=nodes).map(move |subject| (observer, subject)));
    all.filter(|(observer, subject)| observer != subject && observes(*observer, *subject))
        .collect()
}

/// Returns the pairs of nodes that observe each other with BFD. The nodes form a ring, and each observes the nearest
/// ones.
pub(crate) fn neighbours(nodes: u8) -> Pairs {
    pairs(nodes, |one, other| {
        let distance = one.abs_diff(other);
        distance.min(nodes - distance) <= NEIGHBOURS / 2
    })
}

/// Returns the subjects that a node observes with BFD.
pub(crate) fn neighbours_of(number: u8, nodes: u8) -> impl Iterator<Item = u8> {
    let pairs = neighbours(nodes).into_iter();
    pairs.filter_map(move |(observer, subject)| (observer == number).then_some(subject))
}

/// Finds a driver of this bench. xtask keeps a link to it in the checkout.
pub(crate) fn driver(name: &str) -> Result<String> {
    let link = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target")).join(name);
    let program = link.canonicalize().with_context(|| {
        format!(
            "there is no {}: `cargo xtask bench peers` builds it",
            link.display()
        )
    })?;
    Ok(program.display().to_string())
}

/// Returns a command that runs a shell script first, with the rights and the mounts of the node.
pub(crate) fn after(script: &str, command: &[&str]) -> Vec<String> {
    let words = ["sh", "-c", &format!("{script} && exec \"$0\" \"$@\"")].map(str::to_owned);
    let command = command.iter().map(|word| (*word).to_owned());
    words.into_iter().chain(command).collect()
}

#[cfg(test)]
mod tests {
    use super::{address, name, neighbours, neighbours_of, number, number_of_address};

    #[test]
    fn names_and_addresses_lead_back_to_the_number() {
        for node in [1, 9, 60] {
            assert_eq!(number(&name(node)), Some(node));
            assert_eq!(number_of_address(&address(node).to_string()), Some(node));
        }
        assert_eq!(number("steward-1"), None);
        for foreign in ["10.97.0.10", "10.97.1.11", "10.97.0.2", "node-1"] {
            assert_eq!(number_of_address(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn each_node_has_eight_neighbours_that_observe_it_too() {
        for nodes in [9, 50] {
            let pairs = neighbours(nodes);
            assert_eq!(pairs.len(), usize::from(nodes) * 8);
            assert!(pairs.iter().all(|(one, other)| pairs.contains(&(*other, *one))));
        }
        assert_eq!(
            neighbours_of(1, 50).collect::<Vec<_>>(),
            [2, 3, 4, 5, 47, 48, 49, 50]
        );
        assert_eq!(neighbours_of(2, 3).collect::<Vec<_>>(), [1, 3]);
    }
}
