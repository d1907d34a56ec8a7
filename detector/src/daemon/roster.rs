//! The roster in agents and stewards: its source, and the secrets, names and addresses that they take from it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use detector::disk::RosterFile;
use detector::kube::roster_watch::RosterWatch;
use detector_core::gossip::ReceivedRoster;
use detector_core::identity::MemberId;
use detector_core::keys::{HostKey, PairSecret};
use detector_core::roster::{PublicKey, Roster};

/// An agent's source of rosters.
pub(super) enum RosterSource {
    /// A static roster.
    File(RosterFile),
    /// The ConfigMaps that the stewards write.
    ConfigMaps(RosterWatch),
}

impl RosterSource {
    /// Returns the current roster at the first call, and its newest resource version. Each later call waits for a change. A
    /// static roster has the version 0. After an error, the last roster stays valid, and the next call tries again.
    pub(super) async fn next(&mut self) -> Result<(Roster, u64), String> {
        match self {
            Self::File(file) => file.next().await.map(|roster| (roster, 0)),
            Self::ConfigMaps(watch) => watch.next().await,
        }
    }

    /// The roster of this host is still valid at this resource version.
    pub(super) fn handle_revision(&self, revision: u64) {
        if let Self::ConfigMaps(watch) = self {
            watch.handle_revision(revision);
        }
    }

    /// Handles a newer roster that another agent has sent. The next call of [`Self::next`] returns it.
    pub(super) fn handle_copy(&mut self, copy: &ReceivedRoster) {
        let Self::ConfigMaps(watch) = self else {
            return;
        };
        match watch.handle_copy(copy) {
            Ok(()) => tracing::warn!(
                revision = copy.version.revision.newest,
                "the API server has not sent the newest roster; using the copy of another agent"
            ),
            Err(error) => tracing::warn!(error, "ignoring a roster that another agent has sent"),
        }
    }
}

/// Secrets that this host shares with members and stewards. They are kept when the roster changes, as each
/// takes 40 µs to derive.
pub(super) struct PairSecrets {
    key: HostKey,
    known: BTreeMap<PublicKey, PairSecret>,
}

impl PairSecrets {
    pub(super) const fn new(key: HostKey) -> Self {
        Self {
            key,
            known: BTreeMap::new(),
        }
    }

    /// Returns the secrets with all members and stewards of this roster, except this process itself.
    pub(super) fn with(&mut self, roster: &Roster, own: MemberId) -> BTreeMap<MemberId, PairSecret> {
        let members = roster.keyed().map(|(id, _, key)| (id, *key));
        let stewards = roster.stewards.iter().map(|steward| (steward.id, steward.key));
        let wanted: Vec<_> = members.chain(stewards).filter(|(id, _)| *id != own).collect();
        let keys: BTreeSet<_> = wanted.iter().map(|(_, key)| key).collect();
        self.known.retain(|known, _| keys.contains(known));
        let mut pairs = BTreeMap::new();
        for (id, public) in wanted {
            let secret = match self.known.get(&public) {
                Some(secret) => Some(secret.clone()),
                None => self.key.pair(&public),
            };
            match secret {
                Some(secret) => {
                    self.known.insert(public, secret.clone());
                    pairs.insert(id, secret);
                }
                None => tracing::warn!(
                    member = %id,
                    key = %public,
                    "ignoring a member, as its public key has a low order"
                ),
            }
        }
        pairs
    }
}

/// Readable names of members and stewards.
pub(super) type Names = BTreeMap<MemberId, String>;

/// Returns the names of these members and of all stewards.
pub(super) fn names<'a>(roster: &Roster, members: impl IntoIterator<Item = &'a MemberId>) -> Names {
    let members = members.into_iter();
    let members = members.filter_map(|id| Some((*id, roster.members.get(id)?.name.clone())));
    let stewards = roster.stewards.iter();
    members
        .chain(stewards.map(|steward| (steward.id, format!("steward on {}", steward.node))))
        .collect()
}

/// Returns the addresses of the other members. The routes to them show which interfaces the mesh uses.
pub(super) fn addresses(roster: &Roster, own: MemberId) -> Vec<IpAddr> {
    let others = roster.members.iter().filter(|(id, _)| **id != own);
    others
        .flat_map(|(_, member)| member.addresses.iter().copied())
        .collect()
}
