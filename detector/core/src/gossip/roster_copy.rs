//! Copies the roster from another agent. An agent does so if a steward uses a newer roster, and the API server has not
//! sent it in time.
//!
//! The steward has signed the digest of the text. So any agent that has this text can send it, and the next one can go on
//! where another has stopped.

use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::identity::MemberId;
use crate::message::roster_copy::{MAX_PART, RosterPart, RosterRequest};
use crate::roster::shard::{MAX_COPY, RosterCopy, decode_copy};
use crate::roster::{Roster, RosterVersion};
use crate::time::Instant;

/// The API server has this time to send a new roster. Usually it needs less than a second.
const API_TIME: Duration = Duration::from_secs(10);

/// Shortest time between two requests. So a copy for 5,000 members takes two seconds.
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);

/// After this time without the next part, another agent is asked.
const PART_TIMEOUT: Duration = Duration::from_millis(250);

/// Pause after no agent has sent anything.
const RETRY: Duration = Duration::from_secs(60);

/// Shortest time between two answers, whoever asks.
const ANSWER_INTERVAL: Duration = Duration::from_millis(1);

/// A roster that another agent has sent. Its digest was not checked yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedRoster {
    /// The version that a steward has signed.
    pub version: RosterVersion,
    /// The text that should have this digest.
    pub text: Vec<u8>,
}

impl ReceivedRoster {
    /// Reads the roster. With 5,000 members, this takes some milliseconds, so the real-time thread must not do it.
    ///
    /// # Errors
    /// The text is not the one that the steward has signed.
    pub fn read(&self) -> Result<Roster, String> {
        let digest: [u8; 32] = Sha256::digest(&self.text).into();
        if digest != self.version.digest {
            return Err("its digest is not the one that a steward has signed".to_owned());
        }
        decode_copy(&String::from_utf8_lossy(&self.text)).map_err(|error| error.to_string())
    }
}

/// A newer roster than the own one.
#[derive(Debug)]
struct Wanted {
    version: RosterVersion,
    text: Vec<u8>,
    /// The agent that was asked last. Only it may answer.
    asked: Option<MemberId>,
    /// When the next request is due.
    ask_at: Instant,
    /// Whether the last request got no answer yet.
    is_unanswered: bool,
    /// Number of agents that did not answer in a row.
    silent: usize,
}

/// The copies that this host gives and takes.
#[derive(Debug)]
pub(super) struct RosterCopies {
    own: RosterCopy,
    revision: u64,
    wanted: Option<Wanted>,
    /// Position of the peer that is asked.
    peer: usize,
    answer_allowed_at: Instant,
}

impl RosterCopies {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            own: RosterCopy::default(),
            revision: 0,
            wanted: None,
            peer: 0,
            answer_allowed_at: now,
        }
    }

    /// Sets the roster that this host uses.
    pub(super) fn set_own(&mut self, own: RosterCopy, revision: u64) {
        (self.own, self.revision) = (own, revision);
        self.forget_old_wanted();
    }

    fn forget_old_wanted(&mut self) {
        let (digest, revision) = (self.own.digest, self.revision);
        self.wanted
            .take_if(|wanted| wanted.version.digest == digest || wanted.version.revision.newest <= revision);
    }

    /// Handles the version that a steward uses.
    pub(super) fn handle_version(&mut self, version: RosterVersion, now: Instant) {
        if self.is_own(version) {
            self.revision = self.revision.max(version.revision.newest);
            self.forget_old_wanted();
        } else {
            self.want(version, now);
        }
    }

    /// Whether this host uses this roster.
    pub(super) fn is_own(&self, version: RosterVersion) -> bool {
        version.digest == self.own.digest
    }

    /// Without an own resource version, the roster does not come from an API server, and nothing can be newer.
    fn want(&mut self, version: RosterVersion, now: Instant) {
        let newest = self
            .wanted
            .as_ref()
            .map_or(self.revision, |wanted| wanted.version.revision.newest);
        if self.revision == 0 || version.revision.newest <= newest {
            return;
        }
        match &mut self.wanted {
            // The same text under a later revision.
            Some(wanted) if wanted.version.digest == version.digest => wanted.version = version,
            // The wait for the API server goes on, so Nodes that change all the time do not prevent the copy. But it is
            // complete only if the roster stays the same for as long as the copy takes.
            Some(wanted) => (wanted.version, wanted.text) = (version, Vec::new()),
            None => {
                self.wanted = Some(Wanted {
                    version,
                    text: Vec::new(),
                    asked: None,
                    ask_at: now + API_TIME,
                    is_unanswered: false,
                    silent: 0,
                });
            }
        }
    }

    /// Answers a request of another agent. `None`: this host has another roster, or has answered too often.
    pub(super) fn answer(&mut self, request: &RosterRequest, now: Instant) -> Option<RosterPart> {
        if request.digest != self.own.digest || now < self.answer_allowed_at {
            return None;
        }
        let rest = self
            .own
            .text
            .as_bytes()
            .get(usize::try_from(request.offset).ok()?..)?;
        self.answer_allowed_at = now + ANSWER_INTERVAL;
        Some(RosterPart {
            digest: request.digest,
            offset: request.offset,
            total: u32::try_from(self.own.text.len()).ok()?,
            bytes: rest.get(..MAX_PART).unwrap_or(rest).to_vec(),
        })
    }

    /// Handles a part of the wanted roster. Returns the roster when it is complete.
    pub(super) fn handle_part(
        &mut self,
        from: MemberId,
        part: &RosterPart,
        now: Instant,
    ) -> Option<ReceivedRoster> {
        let wanted = self.wanted.as_mut().filter(|wanted| wanted.asked == Some(from))?;
        let total = usize::try_from(part.total)
            .ok()
            .filter(|total| *total <= MAX_COPY)?;
        let is_next = usize::try_from(part.offset) == Ok(wanted.text.len());
        if part.digest != wanted.version.digest || !is_next || !wanted.is_unanswered || part.bytes.is_empty()
        {
            return None;
        }
        wanted.text.extend(&part.bytes);
        (wanted.is_unanswered, wanted.silent) = (false, 0);
        wanted.ask_at = now + REQUEST_INTERVAL;
        if wanted.text.len() < total {
            return None;
        }
        // If the digest is wrong, this host begins again after a while, with another agent.
        wanted.ask_at = now + RETRY;
        self.peer = self.peer.wrapping_add(1);
        Some(ReceivedRoster {
            version: wanted.version,
            text: std::mem::take(&mut wanted.text),
        })
    }

    /// When [`Self::take_request`] is due.
    pub(super) fn poll_timeout(&self) -> Instant {
        self.wanted
            .as_ref()
            .map_or(Instant::NEVER, |wanted| wanted.ask_at)
    }

    /// The request that is due, with its receiver. `peers` are the agents that can be asked.
    pub(super) fn take_request(
        &mut self,
        peers: &[MemberId],
        now: Instant,
    ) -> Option<(MemberId, RosterRequest)> {
        let wanted = self.wanted.as_mut().filter(|wanted| wanted.ask_at <= now)?;
        if wanted.is_unanswered {
            self.peer = self.peer.wrapping_add(1);
            wanted.silent += 1;
            if wanted.silent >= peers.len() {
                (wanted.silent, wanted.is_unanswered) = (0, false);
                wanted.ask_at = now + RETRY;
                return None;
            }
        }
        wanted.is_unanswered = true;
        wanted.ask_at = now + PART_TIMEOUT;
        let request = RosterRequest {
            digest: wanted.version.digest,
            offset: u32::try_from(wanted.text.len()).ok()?,
        };
        let peer = peers.get(self.peer.checked_rem(peers.len())?)?;
        wanted.asked = Some(*peer);
        Some((*peer, request))
    }
}
