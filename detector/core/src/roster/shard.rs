//! The roster as JSON. ConfigMaps hold the members in shards, and the stewards. The disk of an agent holds a
//! copy of the whole roster.
//!
//! A ConfigMap holds 1 MiB, or about 3,900 members. If these are all, there is only shard 0. In a larger roster, shard 0
//! has no members. It has the hash of each other shard instead, and is written last. So agents use a set of shards only
//! if all of them belong together. Agents of earlier versions read shard 0 alone. They then keep their last roster.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::{MAX_ADDRESSES, MAX_MEMBERS, MAX_NAME, MAX_STEWARDS, Member, Roster, StewardEntry};
use crate::identity::MemberId;
use crate::names;

/// Version of the JSON. A reader refuses any other version.
pub const VERSION: u32 = 1;

/// Key of the members' text in the ConfigMap of a shard.
pub const MEMBERS: &str = "members";

/// Key of the stewards' text in their ConfigMap.
pub const STEWARDS: &str = "stewards";

/// Maximum number of shards. They have room for [`MAX_MEMBERS`] of 400 bytes. Most members have less than 300.
pub const MAX_SHARDS: usize = names::ROSTER_SHARDS.len();

/// Longest text of a shard, in bytes. The API server accepts no more data in a ConfigMap.
pub const MAX_SHARD: usize = 1024 * 1024;

/// Longest copy of a roster, in bytes.
pub const MAX_COPY: usize = 8 * 1024 * 1024;

/// The reason why a text is not a roster, or not a part of one.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RosterTextError {
    /// The text has more bytes than allowed.
    #[error("the text has {0} bytes; allowed: at most {1}")]
    TooLarge(usize, usize),
    /// The text is not JSON with these fields.
    #[error("{0}")]
    Json(String),
    /// The text has another version.
    #[error("the text has version {0}; allowed: {VERSION}")]
    Version(u32),
    /// There are too many entries, or an entry is too long. Or there is no shard with this number.
    #[error("`{0}` is out of range")]
    Range(&'static str),
}

#[derive(Serialize, Deserialize)]
struct MembersText {
    version: u32,
    shard: usize,
    shards: usize,
    members: Vec<Member>,
    /// In shard 0: the [`text_hash`] of each other shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct StewardsText {
    version: u32,
    stewards: Vec<StewardEntry>,
}

#[derive(Serialize, Deserialize)]
struct CopyText {
    version: u32,
    members: Vec<Member>,
    stewards: Vec<StewardEntry>,
    /// Only on disk: the newest resource version in this roster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
}

/// The members as `shards` texts (1 to [`MAX_SHARDS`]), in the order of the shards.
#[must_use]
pub fn encode_members(roster: &Roster, shards: usize) -> Vec<String> {
    let shards = shards.clamp(1, MAX_SHARDS);
    if shards == 1 {
        return vec![members_text(
            0,
            1,
            roster.members.values().cloned().collect(),
            Vec::new(),
        )];
    }
    let others = shards as u64 - 1;
    let text_of = |shard: usize| {
        let here = |(id, _): &(&MemberId, &Member)| id.0 % others == shard as u64 - 1;
        let members = roster.members.iter().filter(here);
        members_text(
            shard,
            shards,
            members.map(|(_, member)| member.clone()).collect(),
            Vec::new(),
        )
    };
    let mut texts: Vec<String> = (1..shards).map(text_of).collect();
    let hashes = texts.iter().map(|text| text_hash(text)).collect();
    texts.insert(0, members_text(0, shards, Vec::new(), hashes));
    texts
}

/// The members as few texts of at most `longest` bytes as possible. Equal rosters have equal texts. `None`: they need more
/// than [`MAX_SHARDS`].
#[must_use]
pub fn fit_members(roster: &Roster, longest: usize) -> Option<Vec<String>> {
    let whole = encode_members(roster, 1);
    let length = whole.iter().map(String::len).sum::<usize>();
    if length <= longest {
        return Some(whole);
    }
    // Shard 0 has no members then. So two shards have no more room than one.
    let mut numbers = (3..=MAX_SHARDS).filter(|shards| length / (shards - 1) <= longest);
    numbers.find_map(|shards| {
        let texts = encode_members(roster, shards);
        texts.iter().all(|text| text.len() <= longest).then_some(texts)
    })
}

/// The text of a shard that the roster does not need any more.
#[must_use]
pub fn encode_unused(shard: usize) -> String {
    members_text(shard, shard + 1, Vec::new(), Vec::new())
}

fn members_text(shard: usize, shards: usize, members: Vec<Member>, others: Vec<String>) -> String {
    json(&MembersText {
        version: VERSION,
        shard,
        shards,
        members,
        others,
    })
}

/// Hash by which shard 0 names the text of another shard.
fn text_hash(text: &str) -> String {
    format!("{:016x}", first_word(&Sha256::digest(text)))
}

fn first_word(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// The stewards as text, in their order.
#[must_use]
pub fn encode_stewards(roster: &Roster) -> String {
    json(&StewardsText {
        version: VERSION,
        stewards: roster.stewards.clone(),
    })
}

/// Parses the text of [`encode_stewards`].
///
/// # Errors
/// The text is not a list of stewards of this version.
pub fn decode_stewards(text: &str) -> Result<Vec<StewardEntry>, RosterTextError> {
    let text: StewardsText = parse(text, MAX_SHARD)?;
    check_version(text.version)?;
    check_stewards(&text.stewards)?;
    Ok(text.stewards)
}

/// The whole roster as text. Equal rosters have equal texts.
#[must_use]
pub fn encode_copy(roster: &Roster) -> String {
    encode_whole(roster, None)
}

/// The same for the disk, with the newest resource version in this roster.
#[must_use]
pub fn encode_stored(roster: &Roster, revision: u64) -> String {
    encode_whole(roster, Some(revision))
}

fn encode_whole(roster: &Roster, revision: Option<u64>) -> String {
    json(&CopyText {
        version: VERSION,
        members: roster.members.values().cloned().collect(),
        stewards: roster.stewards.clone(),
        revision,
    })
}

/// The text of a whole roster. Agents copy it from each other.
#[derive(Clone, Debug, Default)]
pub struct RosterCopy {
    /// The text of [`encode_copy`].
    pub text: Arc<str>,
    /// Its SHA-256.
    pub digest: [u8; 32],
}

impl RosterCopy {
    /// Encodes a roster.
    #[must_use]
    pub fn of(roster: &Roster) -> Self {
        let text = encode_copy(roster);
        Self {
            digest: Sha256::digest(&text).into(),
            text: text.into(),
        }
    }

    /// [`Roster::hash`] of this roster.
    #[must_use]
    pub fn hash(&self) -> u64 {
        first_word(&self.digest)
    }
}

impl Roster {
    /// Hash of this roster. It covers the text of [`encode_copy`], so equal rosters have the same hash in
    /// every version of the program.
    #[must_use]
    pub fn hash(&self) -> u64 {
        RosterCopy::of(self).hash()
    }
}

/// Reads a text of [`encode_copy`].
///
/// # Errors
/// The text is not a roster of this version.
pub fn decode_copy(text: &str) -> Result<Roster, RosterTextError> {
    decode_stored(text).map(|(roster, _)| roster)
}

/// Reads a text of [`encode_stored`]. Without a resource version, the text comes from an earlier version of the program.
/// Each other roster from an API server is then newer.
///
/// # Errors
/// The same as for [`decode_copy`].
pub fn decode_stored(text: &str) -> Result<(Roster, u64), RosterTextError> {
    let copy: CopyText = parse(text, MAX_COPY)?;
    check_version(copy.version)?;
    check_members(&copy.members)?;
    check_stewards(&copy.stewards)?;
    Ok((
        Roster::new(copy.members, copy.stewards),
        copy.revision.unwrap_or(1),
    ))
}

/// The last valid text of one shard.
#[derive(Clone, Debug)]
struct Shard {
    hash: String,
    members: Vec<Member>,
    others: Vec<String>,
}

/// Collects the shards that watches bring, until they form a roster.
#[derive(Clone, Debug, Default)]
pub struct Shards {
    /// By number.
    members: BTreeMap<usize, Shard>,
    stewards: Option<Vec<StewardEntry>>,
}

impl Shards {
    /// The shards that stewards write for this roster.
    ///
    /// # Errors
    /// The roster does not fit into all shards, or is invalid.
    pub fn of(roster: &Roster) -> Result<Self, RosterTextError> {
        let mut shards = Self::default();
        shards.handle_stewards(&encode_stewards(roster))?;
        let texts = fit_members(roster, MAX_SHARD).ok_or(RosterTextError::Range("members"))?;
        texts.iter().try_for_each(|text| shards.handle_members(text))?;
        Ok(shards)
    }

    /// Takes the current text of a shard.
    ///
    /// # Errors
    /// The text is not a shard of this version. The last valid text of this shard stays in use.
    pub fn handle_members(&mut self, text: &str) -> Result<(), RosterTextError> {
        let shard: MembersText = parse(text, MAX_SHARD)?;
        check_version(shard.version)?;
        let others = if shard.shard == 0 {
            shard.others.len() + 1
        } else {
            shard.shards
        };
        if shard.shards > MAX_SHARDS || shard.shard >= shard.shards || others != shard.shards {
            return Err(RosterTextError::Range("shard"));
        }
        check_members(&shard.members)?;
        let hash = text_hash(text);
        let (members, others) = (shard.members, shard.others);
        self.members.insert(
            shard.shard,
            Shard {
                hash,
                members,
                others,
            },
        );
        Ok(())
    }

    /// Takes the current text of the stewards.
    ///
    /// # Errors
    /// The text is not a list of stewards of this version. The last valid list stays in use.
    pub fn handle_stewards(&mut self, text: &str) -> Result<(), RosterTextError> {
        self.stewards = Some(decode_stewards(text)?);
        Ok(())
    }

    /// Number of shards that the roster has, according to shard 0.
    #[must_use]
    pub fn count(&self) -> usize {
        self.members.get(&0).map_or(1, |first| first.others.len() + 1)
    }

    /// The members of all shards, also if these do not belong together.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values().flat_map(|shard| &shard.members)
    }

    /// The roster. `None`: the stewards or a shard are still missing, or a shard belongs to an older or newer roster
    /// than shard 0.
    #[must_use]
    pub fn roster(&self) -> Option<Roster> {
        let stewards = self.stewards.clone()?;
        Some(Roster::new(self.whole_members()?, stewards))
    }

    /// The members of [`Self::roster`], which need no list of stewards.
    #[must_use]
    pub fn whole_members(&self) -> Option<Vec<Member>> {
        let first = self.members.get(&0)?;
        let mut all = first.members.clone();
        for (number, hash) in (1..).zip(&first.others) {
            let shard = self.members.get(&number).filter(|shard| shard.hash == *hash)?;
            if all.len() + shard.members.len() > MAX_MEMBERS {
                return None;
            }
            all.extend(shard.members.iter().cloned());
        }
        Some(all)
    }
}

fn json(value: &impl Serialize) -> String {
    // Our values are strings, numbers and lists. JSON can express all of them.
    serde_json::to_string(value).unwrap_or_default()
}

fn parse<'de, T: Deserialize<'de>>(text: &'de str, most: usize) -> Result<T, RosterTextError> {
    if text.len() > most {
        return Err(RosterTextError::TooLarge(text.len(), most));
    }
    serde_json::from_str(text).map_err(|error| RosterTextError::Json(error.to_string()))
}

fn check_version(version: u32) -> Result<(), RosterTextError> {
    if version == VERSION {
        Ok(())
    } else {
        Err(RosterTextError::Version(version))
    }
}

fn check_members(members: &[Member]) -> Result<(), RosterTextError> {
    let fits = |member: &Member| {
        let names = [&member.name, &member.uid, &member.zone];
        names.iter().all(|name| name.len() <= MAX_NAME) && member.addresses.len() <= MAX_ADDRESSES
    };
    if members.len() > MAX_MEMBERS || !members.iter().all(fits) {
        return Err(RosterTextError::Range("members"));
    }
    Ok(())
}

fn check_stewards(stewards: &[StewardEntry]) -> Result<(), RosterTextError> {
    let fits = |steward: &StewardEntry| steward.id.0 != 0 && steward.node.len() <= MAX_NAME;
    if stewards.len() > MAX_STEWARDS || !stewards.iter().all(fits) {
        return Err(RosterTextError::Range("stewards"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
