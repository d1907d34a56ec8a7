//! The roster: the list of all members and stewards. Hosts that hold the same version of it hold equal
//! values.
//!
//! Each steward enters itself, with a new id and key after each start. The others remove it after 60 s of silence.
//!
//! Agents keep a copy on disk for outages of the API server. If it has not sent the newest roster after 10 s, an agent
//! copies it from another agent. After an outage, an agent resumes its watches from a version up to which a steward has
//! signed its roster, so thousands of agents do not list the ConfigMaps at once. If the roster has changed meanwhile,
//! some agents list it, and the others copy it from them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::identity::MemberId;

pub mod file;
pub mod shard;
pub mod shared_identity;

/// Maximum number of members in a roster. The limit protects our memory: a longer list can only be an attack.
pub const MAX_MEMBERS: usize = 10_000;

/// Maximum number of stewards in a roster. Three are enough, so a longer list is a mistake.
pub const MAX_STEWARDS: usize = 16;

/// Maximum number of addresses of one member. Further addresses of a Node are left out.
pub const MAX_ADDRESSES: usize = 8;

/// Longest name, UID or zone in bytes. It is the limit of Kubernetes for names of objects.
pub const MAX_NAME: usize = 253;

/// A public X25519 key. As text it is hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

/// One Node. Its agent may still be missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The Node's name.
    pub name: String,
    /// The Node's UID. In a static roster it is the member's name.
    pub uid: String,
    /// The Node's InternalIPs, in its order. If it has none, these are its ExternalIPs. Observers probe the address that answered last. While it is
    /// silent, they also probe the others.
    pub addresses: Vec<IpAddr>,
    /// Failure domain: the Node's label `topology.kubernetes.io/zone`, or empty.
    #[serde(default)]
    pub zone: String,
    /// Public key of its agent. `None`: no agent has run there yet, or the member has left. It then gets no
    /// probes and no verdict, and observes nobody.
    pub key: Option<PublicKey>,
    /// Whether it belongs to the control plane.
    #[serde(default)]
    pub control_plane: bool,
    /// Whether somebody removes the Node: it has a `deletionTimestamp`, or the mark of an autoscaler or a
    /// shutdown. With this flag and without a key, the member has left the mesh.
    #[serde(default)]
    pub leaving: bool,
}

/// One steward. It uses the network of its host, with its own port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StewardEntry {
    /// Each start of its process has another one.
    pub id: MemberId,
    /// Name of the Node on which it runs. While that Node is suspected, this steward acts last.
    pub node: String,
    /// Address and port on which it listens.
    pub address: SocketAddr,
    /// Its public key. The private key exists only in its memory, so each start makes a new pair.
    pub key: PublicKey,
}

/// All members and stewards. Members are sorted by id, so equal rosters are equal values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// All members, by id.
    pub members: BTreeMap<MemberId, Member>,
    /// Stewards in the order in which they act.
    pub stewards: Vec<StewardEntry>,
}

/// How far a roster follows the API server, in resource versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RosterRevision {
    /// The newest change that the roster contains. It tells which of two rosters is newer. 0: the roster does not come from
    /// an API server.
    pub newest: u64,
    /// The roster contains all changes up to this one. 0: this is not known yet.
    pub complete: u64,
}

/// One version of the roster. Stewards sign it, so that agents can copy the roster from each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RosterVersion {
    /// How far it follows the API server.
    pub revision: RosterRevision,
    /// SHA-256 of the text of [`shard::encode_copy`].
    pub digest: [u8; 32],
}

impl Member {
    /// Whether it has left the mesh, while its Node still exists.
    #[must_use]
    pub const fn has_left(&self) -> bool {
        self.leaving && self.key.is_none()
    }

    /// Address of its agent for sealed messages. `None`: the member has no address.
    #[must_use]
    pub fn socket(&self, port: u16) -> Option<SocketAddr> {
        self.sockets(port).next()
    }

    /// All addresses to which observers send probes.
    pub fn sockets(&self, port: u16) -> impl Iterator<Item = SocketAddr> {
        self.addresses.iter().map(move |ip| SocketAddr::new(*ip, port))
    }
}

impl StewardEntry {
    /// The id of the steward with this key: the first bytes of the key, with the fixed bits. Stewards and agents of 0.5.0 take a steward with
    /// another id for an older one.
    #[must_use]
    pub const fn id_of(key: &PublicKey) -> MemberId {
        let [a, b, c, d, e, f, g, h, ..] = key.0;
        MemberId(u64::from_be_bytes([a, b, c, d, e, f, g, h])).with_marks()
    }
}

impl Roster {
    /// Takes members in any order and derives their ids from their UIDs. Keeps the order of the stewards.
    #[must_use]
    pub fn new(members: impl IntoIterator<Item = Member>, stewards: Vec<StewardEntry>) -> Self {
        let by_id = |member: Member| (MemberId::of_node(&member.uid), member);
        Self {
            members: members.into_iter().map(by_id).collect(),
            stewards,
        }
    }

    /// The member with this name. At any time, the names of Nodes are unique.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<(MemberId, &Member)> {
        let found = self.members.iter().find(|(_, member)| member.name == name);
        found.map(|(id, member)| (*id, member))
    }

    /// The steward with this id.
    #[must_use]
    pub fn steward(&self, id: MemberId) -> Option<&StewardEntry> {
        self.stewards.iter().find(|steward| steward.id == id)
    }

    /// The members that have a key. Only these can be probed.
    pub fn keyed(&self) -> impl Iterator<Item = (MemberId, &Member, &PublicKey)> {
        self.members
            .iter()
            .filter_map(|(id, member)| Some((*id, member, member.key.as_ref()?)))
    }
}

impl std::fmt::Display for PublicKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl std::fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

impl std::str::FromStr for PublicKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is not a public key; allowed: 64 hexadecimal digits");
        if text.len() != 64 || !text.is_ascii() {
            return Err(wrong());
        }
        let mut bytes = [0; 32];
        for (byte, pair) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
            let digits = std::str::from_utf8(pair).map_err(|_| wrong())?;
            *byte = u8::from_str_radix(digits, 16).map_err(|_| wrong())?;
        }
        Ok(Self(bytes))
    }
}

impl Serialize for PublicKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_of_a_steward_follows_from_its_key() {
        let id = StewardEntry::id_of(&PublicKey([0x12; 32]));
        assert_eq!(id, MemberId(0x1212_fa12_fe9c_e001));
    }
}
