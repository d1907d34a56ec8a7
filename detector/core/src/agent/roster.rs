//! The part of the roster that one agent needs. It is built outside the real-time thread. The observers of
//! 5,000 members take longer to compute than one probe slot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use detector_common::state::PeerKey;

use crate::gate::GateObserver;
use crate::identity::MemberId;
use crate::keys::PairSecret;
use crate::observer::SubjectConfig;
use crate::rings::Rings;
use crate::roster::shard::RosterCopy;
use crate::roster::{PublicKey, Roster, StewardEntry};

/// A steward, as an agent sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StewardHost {
    pub(super) id: MemberId,
    /// The host that sends the steward's messages. If no member has its name or address, this is the
    /// steward's own id. None if it may be this host. Then the messages do not prove that the own receive
    /// path works.
    pub(super) host: Option<MemberId>,
}

/// The members and stewards with which one agent exchanges packets.
#[derive(Clone)]
pub struct AgentRoster {
    /// The whole roster, for agents that the API server does not reach.
    pub(super) copy: RosterCopy,
    /// Its newest resource version. 0: it does not come from an API server.
    pub revision: u64,
    /// Number of members in the roster.
    pub members: usize,
    pub(super) subjects: Vec<SubjectConfig>,
    /// The observers of this host.
    pub(super) own_observers: Vec<MemberId>,
    /// The zone of this host, and the observers that could guard its gate.
    pub(super) zone: String,
    pub(super) gate_observers: Vec<GateObserver>,
    /// Tag keys of all members. Each member gets echoes from this host.
    pub(super) keys: BTreeMap<u64, PeerKey>,
    /// Members and stewards with which this host exchanges sealed messages. These are the stewards, the own
    /// subjects, the other observers of these subjects, and the observers of this host.
    pub(super) channels: BTreeMap<MemberId, (SocketAddr, PairSecret)>,
    pub(super) stewards: Vec<StewardHost>,
    /// The keys by which the stewards sign their news.
    pub(super) steward_keys: BTreeMap<MemberId, PublicKey>,
}

impl AgentRoster {
    /// Selects what the member `own` needs from `roster`. `rings` holds the observers of each member. `pairs`
    /// holds the secrets that this host shares with members and stewards. Members without a secret are left
    /// out. `port` is the port of all agents.
    #[must_use]
    pub fn new(
        own: MemberId,
        port: u16,
        roster: &Roster,
        rings: &Rings,
        pairs: &BTreeMap<MemberId, PairSecret>,
    ) -> Self {
        let known = pairs
            .iter()
            .filter(|(id, _)| **id != own && roster.members.contains_key(id));
        let keys: BTreeMap<u64, PeerKey> = known.map(|(id, pair)| (id.0, pair.tag_key())).collect();
        let own_observers = rings.observers(own);
        let mut subjects = Vec::new();
        let mut peers: BTreeSet<MemberId> = own_observers.iter().copied().collect();
        for subject in rings.subjects(own) {
            let (Some(member), Some(key)) = (roster.members.get(subject), keys.get(&subject.0)) else {
                continue;
            };
            let observers = rings.observers(*subject);
            peers.insert(*subject);
            peers.extend(observers.iter().filter(|observer| **observer != own));
            subjects.push(SubjectConfig {
                id: *subject,
                addresses: member.sockets(port).collect(),
                key: *key,
                observers: observers.to_vec(),
            });
        }
        let members = peers
            .iter()
            .filter_map(|id| Some((*id, roster.members.get(id)?.socket(port)?)));
        let stewards = roster.stewards.iter();
        let addresses = members.chain(stewards.clone().map(|steward| (steward.id, steward.address)));
        let zone = |id| roster.members.get(id).map(|member| member.zone.clone());
        let gate_observers = own_observers.iter().filter_map(|id| {
            Some(GateObserver {
                id: *id,
                zone: zone(id)?,
                is_control_plane: roster.members.get(id)?.control_plane,
                key: *keys.get(&id.0)?,
            })
        });
        Self {
            zone: zone(&own).unwrap_or_default(),
            gate_observers: gate_observers.collect(),
            copy: RosterCopy::of(roster),
            revision: 0,
            members: roster.members.len(),
            subjects,
            own_observers: own_observers.to_vec(),
            channels: addresses
                .filter_map(|(id, address)| Some((id, (address, pairs.get(&id)?.clone()))))
                .collect(),
            keys,
            steward_keys: stewards
                .clone()
                .map(|steward| (steward.id, steward.key))
                .collect(),
            stewards: stewards.map(|steward| host_of(steward, roster, own)).collect(),
        }
    }
}

/// Finds the host of a steward by its Node name, or else by its address.
fn host_of(steward: &StewardEntry, roster: &Roster, own: MemberId) -> StewardHost {
    let ip = steward.address.ip();
    let by_name = roster.named(&steward.node).map(|(id, _)| id);
    let by_address = || {
        let mut members = roster.members.iter();
        let found = members.find(|(_, member)| member.addresses.contains(&ip));
        found.map(|(id, _)| *id)
    };
    let is_elsewhere = !ip.is_loopback() && !ip.is_unspecified();
    let host = by_name.or_else(by_address).or(is_elsewhere.then_some(steward.id));
    StewardHost {
        id: steward.id,
        host: host.filter(|host| *host != own),
    }
}
