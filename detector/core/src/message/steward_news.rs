//! The news of a steward: its verdicts about members with a problem, and the roster that it uses. The steward signs them,
//! and agents pass them on ([`crate::gossip`]).

use std::time::Duration;

use crate::identity::MemberId;
use crate::keys::SIGNATURE;
use crate::roster::RosterVersion;
use crate::verdict::Verdict;

/// Maximum number of verdicts in the news of a steward. So they fit into one datagram.
pub const MAX_VERDICTS: usize = 64;

/// Maximum length of the signed text, in bytes. The texts of later versions may say more than those of this one.
pub const MAX_TEXT: usize = 1_000;

/// The news of one steward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StewardNews {
    /// The steward that says this.
    pub steward: MemberId,
    /// Counts the news of this steward. Newer news replace older ones.
    pub version: u64,
    /// The roster that the steward uses.
    pub roster: RosterVersion,
    /// The verdicts about members with a problem.
    pub verdicts: Vec<NewsVerdict>,
    /// Number of such verdicts that found no room.
    pub left_out: u16,
}

/// One verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewsVerdict {
    /// The member.
    pub subject: MemberId,
    /// The verdict about it.
    pub verdict: Verdict,
    /// How long the verdict had applied when the steward wrote this.
    pub duration: Duration,
}

/// The news of a steward, as agents pass them on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedNews {
    /// Time since the steward wrote this. It changes on the way, so the signature does not cover it.
    pub age: Duration,
    /// The encoded [`StewardNews`].
    pub text: Vec<u8>,
    /// The steward's signature of the text.
    pub signature: [u8; SIGNATURE],
}
