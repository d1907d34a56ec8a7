//! The encoding of a steward's news, and of the copies of a roster.

use std::time::Duration;

use super::{DecodeError, ROSTER_PART, ROSTER_REQUEST, Reader, STEWARD_NEWS, put, put_milliseconds};
use crate::identity::MemberId;
use crate::keys::HostKey;
use crate::message::roster_copy::{MAX_PART, RosterPart, RosterRequest};
use crate::message::steward_news::{MAX_TEXT, MAX_VERDICTS, NewsVerdict, SignedNews, StewardNews};
use crate::roster::{PublicKey, RosterRevision, RosterVersion};
use crate::verdict::Verdict;

impl StewardNews {
    /// Signs these news with the key of their steward.
    #[must_use]
    pub fn sign(&self, key: &HostKey) -> SignedNews {
        let text = encode_text(self);
        SignedNews {
            age: Duration::ZERO,
            signature: key.sign(&text),
            text,
        }
    }
}

impl SignedNews {
    /// Reads the steward and the version, without a check of the signature. `None`: the text is too short.
    #[must_use]
    pub fn author(&self) -> Option<(MemberId, u64)> {
        decode_author(&self.text).ok()
    }

    /// Reads the news. `None`: the owner of this key has not signed them, or the text is invalid.
    #[must_use]
    pub fn open(&self, key: &PublicKey) -> Option<StewardNews> {
        let is_signed = key.has_signed(&self.text, &self.signature);
        is_signed.then(|| decode_text(&self.text).ok()).flatten()
    }
}

/// The text that a steward signs.
fn encode_text(news: &StewardNews) -> Vec<u8> {
    let mut out = Vec::with_capacity(MAX_TEXT);
    put(&mut out, news.steward.0);
    put(&mut out, news.version);
    put(&mut out, news.roster.revision.newest);
    put(&mut out, news.roster.revision.complete);
    out.extend(news.roster.digest);
    out.extend(news.left_out.to_be_bytes());
    let verdicts = news.verdicts.get(..MAX_VERDICTS).unwrap_or(&news.verdicts);
    out.push(u8::try_from(verdicts.len()).unwrap_or(u8::MAX));
    for item in verdicts {
        put(&mut out, item.subject.0);
        out.push(item.verdict as u8);
        put_milliseconds(&mut out, item.duration);
    }
    out
}

/// Steward and version come first, in the texts of all versions.
fn decode_author(text: &[u8]) -> Result<(MemberId, u64), DecodeError> {
    let mut reader = Reader(text);
    Ok((reader.member()?, reader.u64()?))
}

/// Later versions may have further verdicts, and may add something at the end. Both are ignored.
fn decode_text(text: &[u8]) -> Result<StewardNews, DecodeError> {
    let mut reader = Reader(text);
    let mut news = StewardNews {
        steward: reader.member()?,
        version: reader.u64()?,
        roster: RosterVersion {
            revision: RosterRevision {
                newest: reader.u64()?,
                complete: reader.u64()?,
            },
            digest: reader.take()?,
        },
        left_out: u16::from_be_bytes(reader.take()?),
        verdicts: Vec::new(),
    };
    let verdicts = reader.list(MAX_VERDICTS, |reader| {
        Ok((reader.member()?, reader.u8()?, reader.milliseconds()?))
    })?;
    let known = |(subject, byte, duration)| {
        let verdict = Verdict::ALL.into_iter().find(|verdict| *verdict as u8 == byte)?;
        Some(NewsVerdict {
            subject,
            verdict,
            duration,
        })
    };
    news.verdicts = verdicts.into_iter().filter_map(known).collect();
    Ok(news)
}

pub(super) fn encode_steward_news(news: &SignedNews, out: &mut Vec<u8>) {
    out.push(STEWARD_NEWS);
    put_milliseconds(out, news.age);
    out.extend(news.signature);
    put_bytes(out, &news.text, MAX_TEXT);
}

pub(super) fn decode_steward_news(reader: &mut Reader<'_>) -> Result<SignedNews, DecodeError> {
    Ok(SignedNews {
        age: reader.milliseconds()?,
        signature: reader.take()?,
        text: reader.bytes(MAX_TEXT)?,
    })
}

pub(super) fn encode_roster_request(request: &RosterRequest, out: &mut Vec<u8>) {
    out.push(ROSTER_REQUEST);
    out.extend(request.digest);
    out.extend(request.offset.to_be_bytes());
}

pub(super) fn decode_roster_request(reader: &mut Reader<'_>) -> Result<RosterRequest, DecodeError> {
    Ok(RosterRequest {
        digest: reader.take()?,
        offset: reader.u32()?,
    })
}

pub(super) fn encode_roster_part(part: &RosterPart, out: &mut Vec<u8>) {
    out.push(ROSTER_PART);
    out.extend(part.digest);
    out.extend(part.offset.to_be_bytes());
    out.extend(part.total.to_be_bytes());
    put_bytes(out, &part.bytes, MAX_PART);
}

pub(super) fn decode_roster_part(reader: &mut Reader<'_>) -> Result<RosterPart, DecodeError> {
    Ok(RosterPart {
        digest: reader.take()?,
        offset: reader.u32()?,
        total: reader.u32()?,
        bytes: reader.bytes(MAX_PART)?,
    })
}

/// Writes at most `most` bytes, after their number.
fn put_bytes(out: &mut Vec<u8>, bytes: &[u8], most: usize) {
    let bytes = bytes.get(..most).unwrap_or(bytes);
    out.extend(u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes());
    out.extend(bytes);
}
