//! Members of a simulated cluster: the roster, the addresses, and the secrets that two members share.

use std::collections::{BTreeMap, BTreeSet};

use detector_core::identity::{BootId, MemberId};
use detector_core::keys::PairSecret;
use detector_core::rings::Rings;
use detector_core::roster::{Member, PublicKey, Roster, StewardEntry};

use crate::host::address;
use crate::network::ProcessId;
use crate::rng::{Rng, mix};

/// In clusters of up to this size, each member has a secret with each other member. In larger ones, only
/// members that may send packets to each other have one.
const ALL_PAIRS: usize = 64;

/// The Node's name of a host.
#[must_use]
pub fn name(host: u32) -> String {
    format!("n{host}")
}

/// The Node's UID of a host.
#[must_use]
pub fn uid(host: u32) -> String {
    format!("uid-{host}")
}

/// The member id of a host's agent.
#[must_use]
pub fn agent_id(host: u32) -> MemberId {
    MemberId::of_node(&uid(host))
}

/// A random boot id.
pub fn boot(rng: &mut Rng) -> BootId {
    BootId(rng.word().max(1))
}

/// Id of a steward's process. It depends on the host and the number of earlier starts.
#[must_use]
pub fn steward_id(host: u32, start: u32) -> MemberId {
    MemberId::of_steward(&format!("steward-{host}-{start}")).with_marks()
}

/// A roster with members on the hosts `0..nodes`. They are assigned to `zones` zones in turn.
#[must_use]
pub fn roster(nodes: u32, zones: u32, stewards: &[(u32, MemberId)]) -> Roster {
    let members = (0..nodes).map(|host| {
        let member = Member {
            name: name(host),
            uid: uid(host),
            addresses: vec![address(ProcessId::agent(host)).ip()],
            zone: format!("z{}", host % zones.max(1)),
            key: Some(first_key(agent_id(host))),
            control_plane: false,
            leaving: false,
        };
        (agent_id(host), member)
    });
    Roster {
        members: members.collect(),
        stewards: self::stewards(stewards),
    }
}

/// The stewards of a roster, given with their hosts.
#[must_use]
pub fn stewards(stewards: &[(u32, MemberId)]) -> Vec<StewardEntry> {
    let entry = |(host, id): &(u32, MemberId)| StewardEntry {
        id: *id,
        node: name(*host),
        address: address(ProcessId::steward(*host)),
        key: first_key(*id),
    };
    stewards.iter().map(entry).collect()
}

/// Makes 32 bytes from one word.
fn expand(word: u64) -> [u8; 32] {
    let mut bytes = [0; 32];
    for (nth, chunk) in (0_u64..).zip(bytes.as_chunks_mut::<8>().0) {
        *chunk = mix(word.wrapping_add(nth)).to_be_bytes();
    }
    bytes
}

/// The first key of a member. It only identifies the member, as the simulation does no cryptography with it.
#[must_use]
pub fn first_key(id: MemberId) -> PublicKey {
    let mut key = expand(id.0);
    if let Some(start) = key.first_chunk_mut().filter(|_| id == id.with_marks()) {
        // The id of a steward follows from its key.
        *start = id.0.to_be_bytes();
    }
    PublicKey(key)
}

/// A new random key.
pub fn another_key(rng: &mut Rng) -> PublicKey {
    PublicKey(expand(rng.word()))
}

/// The secret that the owners of two keys share. It is computed without the elliptic curve.
#[must_use]
pub fn pair(seed: u64, one: PublicKey, other: PublicKey) -> PairSecret {
    let word = |key: PublicKey| key.0.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let (low, high) = (word(one.min(other)), word(one.max(other)));
    PairSecret(expand(mix(seed ^ mix(low) ^ mix(high).rotate_left(17))))
}

/// The secrets that the owner of `key` shares with these peers. Peers without a key in the roster are left
/// out.
fn pairs(
    seed: u64,
    key: PublicKey,
    roster: &Roster,
    peers: impl IntoIterator<Item = MemberId>,
) -> BTreeMap<MemberId, PairSecret> {
    let of = |peer: MemberId| match roster.members.get(&peer) {
        Some(member) => member.key,
        None => roster.steward(peer).map(|steward| steward.key),
    };
    let with_secret = |peer| Some((peer, pair(seed, key, of(peer)?)));
    peers.into_iter().filter_map(with_secret).collect()
}

/// The secrets that an agent with this key needs for this roster.
#[must_use]
pub fn agent_pairs(
    seed: u64,
    own: MemberId,
    key: PublicKey,
    roster: &Roster,
    rings: &Rings,
) -> BTreeMap<MemberId, PairSecret> {
    let mut peers: BTreeSet<MemberId> = roster.stewards.iter().map(|steward| steward.id).collect();
    if roster.members.len() <= ALL_PAIRS {
        peers.extend(roster.members.keys());
    } else {
        peers.extend(rings.observers(own));
        for subject in rings.subjects(own) {
            peers.insert(*subject);
            peers.extend(rings.observers(*subject));
        }
    }
    peers.remove(&own);
    pairs(seed, key, roster, peers)
}

/// The secrets that a steward needs: one with each member and each other steward.
#[must_use]
pub fn steward_pairs(seed: u64, own: MemberId, roster: &Roster) -> BTreeMap<MemberId, PairSecret> {
    let stewards = roster.stewards.iter().map(|steward| steward.id);
    let members = roster.members.keys().copied();
    let peers = members.chain(stewards).filter(|peer| *peer != own);
    pairs(seed, first_key(own), roster, peers)
}
