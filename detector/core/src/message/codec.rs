//! The encoding of messages: big-endian numbers in a fixed order. Each length is checked before it is used.
//! Nothing may follow the end of a message.

use std::net::IpAddr;
use std::time::Duration;

use thiserror::Error;

use super::refusal_list::{ListKind, MAX_ADDRESSES, MAX_PARTS, RefusalScope, RefusedAddress};
use super::{
    Ability, AgentInfo, ConfirmRequest, Drill, Goodbye, GoodbyeReason, HeardSubject, Heartbeat, Hint, Link,
    LossCount, MAX_DRILL, MAX_HEARD_SUBJECTS, MAX_INFO_TEXT, MAX_LINKS, MAX_LOSSES, Message, RefusalList,
    Report, TcpPingAnswer,
};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::time::nanos;

mod gate;
mod news;
mod pod_ping;
mod reader;
pub(super) mod steward_news;

use reader::Reader;

const HEARTBEAT: u8 = 1;
const HINT: u8 = 2;
const REPORT: u8 = 3;
const CONFIRM: u8 = 4;
const GOODBYE: u8 = 5;
const PING: u8 = 7;
const PONG: u8 = 8;
/// Type 6 was an older form of this message, without the control path.
const HEARD: u8 = 9;
const TCP_PING_ANSWER: u8 = 10;
const STUCK: u8 = 11;
const REFUSAL_LIST: u8 = 12;
const AGENT_INFO: u8 = 13;
const DRILL: u8 = 14;
const NEWS: u8 = 15;
const NEWS_DIGEST: u8 = 16;
const STEWARD_NEWS: u8 = 17;
const ROSTER_REQUEST: u8 = 18;
const ROSTER_PART: u8 = 19;
const BALLOT: u8 = 20;
const VOTE: u8 = 21;
const GATE_NOTICE: u8 = 22;
const GATE_STATUS: u8 = 23;
const LOSSES: u8 = 24;
const POD_PING: u8 = 25;
const POD_PING_RESULT: u8 = 26;
const REDRAW_LIST: u8 = 27;
const SURPLUS_LIST: u8 = 28;
const API_SERVER_LIST: u8 = 29;
const RESET_LIST: u8 = 30;
const ROLL_CALL: u8 = 31;
const TCP_PING_ACCEPTED: u8 = 32;

const POWER_OFF: u8 = 1;
const REBOOT: u8 = 2;
const RESTART: u8 = 3;
const LEFT: u8 = 4;
const OUTAGE: u8 = 5;

/// Bits of the byte before the address of a pod.
const IS_IPV6: u8 = 1;
const ALL_CONNECTIONS: u8 = 2;
const ONLY_REDRAW: u8 = 4;
const IS_SURPLUS: u8 = 8;
const BOTH_WAYS: u8 = 16;
/// A port follows the address.
const HAS_PORT: u8 = 32;

/// The encoded age of something that never happened. As a duration, it would be 584 years.
const NEVER: u64 = u64::MAX;

/// The encoded round trip of a link that was never measured.
const NOT_MEASURED: u32 = u32::MAX;

/// The reason why authentic bytes are not a message. The peer runs another version, or is hostile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("the message ends too early")]
    Truncated,
    /// There are bytes after the end.
    #[error("the message has bytes after its end")]
    Trailing,
    /// No message has this type.
    #[error("the message has an unknown type")]
    Type,
    /// A value is out of its range.
    #[error("a value of the message is out of range")]
    Value,
}

/// The topic of a message. A newer message replaces an older one of the same topic that was not delivered
/// yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageTopic {
    kind: u8,
    subject: MemberId,
    nonce: u64,
}

impl Message {
    /// The topic of this message.
    #[must_use]
    pub fn topic(&self) -> MessageTopic {
        let (kind, subject, nonce) = match self {
            Self::Heartbeat(_) => (HEARTBEAT, MemberId(0), 0),
            Self::Hint(hint) => (HINT, hint.subject, 0),
            Self::Report(report) => (REPORT, report.subject, report.nonce),
            Self::HeardSubjects(subjects) => {
                let first = subjects.first().map_or(MemberId(0), |heard| heard.subject);
                (HEARD, first, 0)
            }
            Self::Confirm(request) => (CONFIRM, request.subject, request.nonce),
            Self::Ping(number) => (PING, MemberId(0), *number),
            Self::Pong(number) => (PONG, MemberId(0), *number),
            Self::TcpPingAnswer(answer) => (TCP_PING_ANSWER, answer.subject, 0),
            Self::TcpPingAccepted(answer) => (TCP_PING_ACCEPTED, answer.subject, 0),
            Self::RollCall => (ROLL_CALL, MemberId(0), 0),
            Self::Stuck(_) => (STUCK, MemberId(0), 0),
            Self::Goodbye(_) => (GOODBYE, MemberId(0), 0),
            Self::RefusalList(list) => (type_of(list.kind), list.subject, u64::from(list.part)),
            Self::AgentInfo(_) => (AGENT_INFO, MemberId(0), 0),
            Self::Drill(_) => (DRILL, MemberId(0), 0),
            Self::News(_) => (NEWS, MemberId(0), 0),
            Self::NewsDigest(_) => (NEWS_DIGEST, MemberId(0), 0),
            Self::StewardNews(news) => {
                let (steward, version) = news.author().unwrap_or_default();
                (STEWARD_NEWS, steward, version)
            }
            Self::RosterRequest(request) => (ROSTER_REQUEST, MemberId(0), request.offset.into()),
            Self::RosterPart(part) => (ROSTER_PART, MemberId(0), part.offset.into()),
            Self::Ballot(ballot) => (BALLOT, ballot.host, 0),
            Self::Vote(vote) => (VOTE, vote.host, 0),
            Self::GateNotice(_) => (GATE_NOTICE, MemberId(0), 0),
            Self::GateStatus(_) => (GATE_STATUS, MemberId(0), 0),
            Self::Losses(_) => (LOSSES, MemberId(0), 0),
            Self::PodPing(ping) => (POD_PING, ping.subject, 0),
            Self::PodPingResult(result) => (POD_PING_RESULT, result.subject, 0),
        };
        MessageTopic { kind, subject, nonce }
    }

    /// Appends the type and the body to `out`. Leaves out losses beyond [`MAX_LOSSES`] and subjects beyond
    /// [`MAX_HEARD_SUBJECTS`]. That can only weaken the evidence.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Heartbeat(heartbeat) => {
                out.push(HEARTBEAT);
                put(out, heartbeat.boot.0);
                put(out, heartbeat.config);
                put(out, heartbeat.roster);
                out.extend(heartbeat.health.to_be_bytes());
            }
            Self::Hint(hint) => {
                out.push(HINT);
                put(out, hint.subject.0);
                put(out, hint.boot.0);
                put(out, hint.incident.0);
            }
            Self::Report(report) => encode_report(report, out),
            Self::HeardSubjects(subjects) => {
                out.push(HEARD);
                let subjects = subjects.get(..MAX_HEARD_SUBJECTS).unwrap_or(subjects);
                out.push(u8::try_from(subjects.len()).unwrap_or(u8::MAX));
                for heard in subjects {
                    put(out, heard.subject.0);
                    put(out, heard.boot.0);
                    put_age(out, Some(heard.echo));
                    put_age(out, Some(heard.agent));
                    out.extend(heard.health.to_be_bytes());
                    put_age(out, Some(heard.control));
                }
            }
            Self::Confirm(request) => {
                out.push(CONFIRM);
                put(out, request.subject.0);
                put(out, request.boot.0);
                put(out, request.nonce);
            }
            Self::Ping(number) => {
                out.push(PING);
                put(out, *number);
            }
            Self::Pong(number) => {
                out.push(PONG);
                put(out, *number);
            }
            Self::TcpPingAnswer(answer) | Self::TcpPingAccepted(answer) => {
                out.push(self.topic().kind);
                put(out, answer.subject.0);
                put_age(out, Some(answer.age));
            }
            Self::RollCall => out.push(ROLL_CALL),
            Self::Stuck(pods) => {
                out.push(STUCK);
                out.extend(pods.to_be_bytes());
            }
            Self::Goodbye(goodbye) => {
                out.push(GOODBYE);
                put(out, goodbye.boot.0);
                let (kind, ttl) = match goodbye.reason {
                    GoodbyeReason::PowerOff => (POWER_OFF, Duration::ZERO),
                    GoodbyeReason::Reboot => (REBOOT, Duration::ZERO),
                    GoodbyeReason::Restart { ttl } => (RESTART, ttl),
                    GoodbyeReason::Left => (LEFT, Duration::ZERO),
                    GoodbyeReason::Outage { ttl } => (OUTAGE, ttl),
                };
                out.push(kind);
                put(out, nanos(ttl));
            }
            Self::RefusalList(list) => encode_refusal_list(list, out),
            Self::AgentInfo(info) => encode_agent_info(info, out),
            Self::Drill(drill) => {
                out.push(DRILL);
                put(out, drill.id);
                put_age(out, Some(drill.length));
            }
            Self::News(news) => news::encode_news(news, out),
            Self::NewsDigest(digest) => news::encode_news_digest(digest, out),
            Self::StewardNews(news) => steward_news::encode_steward_news(news, out),
            Self::RosterRequest(request) => steward_news::encode_roster_request(request, out),
            Self::RosterPart(part) => steward_news::encode_roster_part(part, out),
            Self::Ballot(ballot) => gate::encode_ballot(BALLOT, ballot, out),
            Self::Vote(vote) => gate::encode_ballot(VOTE, vote, out),
            Self::GateNotice(notice) => gate::encode_notice(notice, out),
            Self::GateStatus(status) => gate::encode_status(status, out),
            Self::Losses(counts) => encode_losses(counts, out),
            Self::PodPing(ping) => pod_ping::encode_ping(ping, out),
            Self::PodPingResult(result) => pod_ping::encode_result(result, out),
        }
    }

    /// Reads one message from `bytes`.
    ///
    /// # Errors
    /// The bytes are not exactly one message of this version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(bytes);
        let message = match reader.u8()? {
            HEARTBEAT => Self::Heartbeat(Heartbeat {
                boot: BootId(reader.u64()?),
                config: reader.u64()?,
                roster: reader.u64()?,
                health: reader.u32()?,
            }),
            HINT => Self::Hint(Hint {
                subject: reader.member()?,
                boot: BootId(reader.u64()?),
                incident: IncidentId(reader.u64()?),
            }),
            REPORT => Self::Report(decode_report(&mut reader)?),
            HEARD => Self::HeardSubjects(reader.list(MAX_HEARD_SUBJECTS, decode_heard_subject)?),
            CONFIRM => Self::Confirm(ConfirmRequest {
                subject: reader.member()?,
                boot: BootId(reader.u64()?),
                nonce: reader.not_zero()?,
            }),
            PING => Self::Ping(reader.u64()?),
            PONG => Self::Pong(reader.u64()?),
            TCP_PING_ANSWER => Self::TcpPingAnswer(decode_tcp_ping_answer(&mut reader)?),
            TCP_PING_ACCEPTED => Self::TcpPingAccepted(decode_tcp_ping_answer(&mut reader)?),
            ROLL_CALL => Self::RollCall,
            STUCK => Self::Stuck(reader.u32()?),
            GOODBYE => Self::Goodbye(Goodbye {
                boot: BootId(reader.u64()?),
                reason: match (reader.u8()?, reader.u64()?) {
                    (POWER_OFF, 0) => GoodbyeReason::PowerOff,
                    (REBOOT, 0) => GoodbyeReason::Reboot,
                    (RESTART, ttl) => GoodbyeReason::Restart {
                        ttl: Duration::from_nanos(ttl),
                    },
                    (LEFT, 0) => GoodbyeReason::Left,
                    (OUTAGE, ttl) => GoodbyeReason::Outage {
                        ttl: Duration::from_nanos(ttl),
                    },
                    _ => return Err(DecodeError::Value),
                },
            }),
            REFUSAL_LIST => Self::RefusalList(decode_refusal_list(ListKind::Reject, &mut reader)?),
            REDRAW_LIST => Self::RefusalList(decode_refusal_list(ListKind::Redraw, &mut reader)?),
            SURPLUS_LIST => Self::RefusalList(decode_refusal_list(ListKind::Surplus, &mut reader)?),
            API_SERVER_LIST => Self::RefusalList(decode_refusal_list(ListKind::ApiServer, &mut reader)?),
            RESET_LIST => Self::RefusalList(decode_refusal_list(ListKind::Reset, &mut reader)?),
            AGENT_INFO => Self::AgentInfo(AgentInfo {
                version: reader.text()?,
                echo_mode: reader.text()?,
                links: reader.list(MAX_LINKS, decode_link)?,
            }),
            DRILL => Self::Drill(Drill {
                id: reader.not_zero()?,
                length: match reader.age()? {
                    length if length <= MAX_DRILL => length,
                    _ => return Err(DecodeError::Value),
                },
            }),
            NEWS => Self::News(news::decode_news(&mut reader)?),
            NEWS_DIGEST => Self::NewsDigest(news::decode_news_digest(&mut reader)?),
            STEWARD_NEWS => Self::StewardNews(steward_news::decode_steward_news(&mut reader)?),
            ROSTER_REQUEST => Self::RosterRequest(steward_news::decode_roster_request(&mut reader)?),
            ROSTER_PART => Self::RosterPart(steward_news::decode_roster_part(&mut reader)?),
            BALLOT => Self::Ballot(gate::decode_ballot(&mut reader)?),
            VOTE => Self::Vote(gate::decode_ballot(&mut reader)?),
            GATE_NOTICE => Self::GateNotice(gate::decode_notice(&mut reader)?),
            GATE_STATUS => Self::GateStatus(gate::decode_status(&mut reader)?),
            LOSSES => Self::Losses(reader.list(MAX_LINKS, decode_loss_count)?),
            POD_PING => Self::PodPing(pod_ping::decode_ping(&mut reader)?),
            POD_PING_RESULT => Self::PodPingResult(pod_ping::decode_result(&mut reader)?),
            _ => return Err(DecodeError::Type),
        };
        reader.end()?;
        Ok(message)
    }
}

fn encode_report(report: &Report, out: &mut Vec<u8>) {
    out.push(REPORT);
    put(out, report.subject.0);
    put(out, report.boot.0);
    put(out, report.incident.0);
    put(out, report.config);
    put(out, report.nonce);
    out.push(report.ability as u8);
    put_age(out, report.echo);
    put_age(out, report.sign);
    put(out, report.loss.to_bits());
    let losses = report.losses.get(..MAX_LOSSES).unwrap_or(&report.losses);
    out.push(u8::try_from(losses.len()).unwrap_or(u8::MAX));
    for age in losses {
        put_age(out, Some(*age));
    }
}

fn decode_report(reader: &mut Reader<'_>) -> Result<Report, DecodeError> {
    Ok(Report {
        subject: reader.member()?,
        boot: BootId(reader.u64()?),
        incident: IncidentId(reader.u64()?),
        config: reader.u64()?,
        nonce: reader.u64()?,
        ability: ability(reader.u8()?)?,
        echo: reader.maybe_age()?,
        sign: reader.maybe_age()?,
        loss: fraction(f64::from_bits(reader.u64()?))?,
        losses: reader.list(MAX_LOSSES, Reader::age)?,
    })
}

fn decode_tcp_ping_answer(reader: &mut Reader<'_>) -> Result<TcpPingAnswer, DecodeError> {
    Ok(TcpPingAnswer {
        subject: reader.member()?,
        age: reader.age()?,
    })
}

fn decode_heard_subject(reader: &mut Reader<'_>) -> Result<HeardSubject, DecodeError> {
    Ok(HeardSubject {
        subject: reader.member()?,
        boot: BootId(reader.u64()?),
        echo: reader.age()?,
        agent: reader.age()?,
        health: reader.u32()?,
        control: reader.age()?,
    })
}

const fn type_of(kind: ListKind) -> u8 {
    match kind {
        ListKind::Reject => REFUSAL_LIST,
        ListKind::Redraw => REDRAW_LIST,
        ListKind::ApiServer => API_SERVER_LIST,
        ListKind::Reset => RESET_LIST,
        ListKind::Surplus => SURPLUS_LIST,
    }
}

fn encode_refusal_list(list: &RefusalList, out: &mut Vec<u8>) {
    out.push(type_of(list.kind));
    put(out, list.subject.0);
    put(out, list.incident.0);
    out.extend([list.part, list.parts]);
    let addresses = list.addresses.get(..MAX_ADDRESSES).unwrap_or(&list.addresses);
    out.push(u8::try_from(addresses.len()).unwrap_or(u8::MAX));
    for refused in addresses {
        let scope = match refused.scope {
            RefusalScope::Surplus => IS_SURPLUS,
            RefusalScope::Redraw => ONLY_REDRAW,
            RefusalScope::New => 0,
            RefusalScope::All => ALL_CONNECTIONS,
            RefusalScope::BothWays => BOTH_WAYS,
        };
        let bits = scope | refused.port.map_or(0, |_| HAS_PORT);
        match refused.address {
            IpAddr::V4(address) => {
                out.push(bits);
                out.extend(address.octets());
            }
            IpAddr::V6(address) => {
                out.push(bits | IS_IPV6);
                out.extend(address.octets());
            }
        }
        out.extend(refused.port.into_iter().flat_map(u16::to_be_bytes));
    }
}

fn decode_refusal_list(kind: ListKind, reader: &mut Reader<'_>) -> Result<RefusalList, DecodeError> {
    let list = RefusalList {
        kind,
        subject: reader.member()?,
        incident: IncidentId(reader.u64()?),
        part: reader.u8()?,
        parts: reader.u8()?,
        addresses: reader.list(MAX_ADDRESSES, |reader| decode_refused_address(kind, reader))?,
    };
    if list.part < list.parts && list.parts <= MAX_PARTS {
        Ok(list)
    } else {
        Err(DecodeError::Value)
    }
}

fn decode_refused_address(kind: ListKind, reader: &mut Reader<'_>) -> Result<RefusedAddress, DecodeError> {
    let bits = reader.u8()?;
    let scope = match bits & !(IS_IPV6 | HAS_PORT) {
        IS_SURPLUS => RefusalScope::Surplus,
        ONLY_REDRAW => RefusalScope::Redraw,
        0 => RefusalScope::New,
        ALL_CONNECTIONS => RefusalScope::All,
        BOTH_WAYS => RefusalScope::BothWays,
        _ => return Err(DecodeError::Value),
    };
    let address = if bits & IS_IPV6 == 0 {
        IpAddr::from(reader.take::<4>()?)
    } else {
        IpAddr::from(reader.take::<16>()?)
    };
    let port = (bits & HAS_PORT != 0).then(|| reader.take().map(u16::from_be_bytes));
    let entry = RefusedAddress {
        address,
        port: port.transpose()?,
        scope,
    };
    kind.allows(entry).then_some(entry).ok_or(DecodeError::Value)
}

fn encode_agent_info(info: &AgentInfo, out: &mut Vec<u8>) {
    out.push(AGENT_INFO);
    for text in [&info.version, &info.echo_mode] {
        let text = text.as_bytes().get(..MAX_INFO_TEXT).unwrap_or(text.as_bytes());
        out.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
        out.extend(text);
    }
    let links = info.links.get(..MAX_LINKS).unwrap_or(&info.links);
    out.push(u8::try_from(links.len()).unwrap_or(u8::MAX));
    for link in links {
        put(out, link.subject.0);
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(NOT_MEASURED);
        out.extend(link.round_trip.map_or(NOT_MEASURED, micros).to_be_bytes());
        out.extend(link.loss_permille.min(1_000).to_be_bytes());
    }
}

fn decode_link(reader: &mut Reader<'_>) -> Result<Link, DecodeError> {
    Ok(Link {
        subject: reader.member()?,
        round_trip: match reader.u32()? {
            NOT_MEASURED => None,
            micros => Some(Duration::from_micros(micros.into())),
        },
        loss_permille: match u16::from_be_bytes(reader.take()?) {
            loss @ 0..=1_000 => loss,
            _ => return Err(DecodeError::Value),
        },
    })
}

fn encode_losses(counts: &[(MemberId, LossCount)], out: &mut Vec<u8>) {
    out.push(LOSSES);
    let counts = counts.get(..MAX_LINKS).unwrap_or(counts);
    out.push(u8::try_from(counts.len()).unwrap_or(u8::MAX));
    for (subject, count) in counts {
        put(out, subject.0);
        out.extend(
            [count.probes, count.lost, count.lost_lately]
                .map(|number| u8::try_from(number).unwrap_or(u8::MAX)),
        );
    }
}

fn decode_loss_count(reader: &mut Reader<'_>) -> Result<(MemberId, LossCount), DecodeError> {
    let subject = reader.member()?;
    let [probes, lost, lost_lately] = reader.take::<3>()?.map(u16::from);
    if lost > probes || lost_lately > lost {
        return Err(DecodeError::Value);
    }
    Ok((
        subject,
        LossCount {
            probes,
            lost,
            lost_lately,
        },
    ))
}

fn ability(byte: u8) -> Result<Ability, DecodeError> {
    const ALL: [Ability; 8] = [
        Ability::Able,
        Ability::LateTick,
        Ability::LinkDown,
        Ability::NeverHeard,
        Ability::MostSilent,
        Ability::NotObserver,
        Ability::Starved,
        Ability::Alone,
    ];
    let known = ALL.into_iter().find(|ability| *ability as u8 == byte);
    known.ok_or(DecodeError::Value)
}

/// Accepts a value from 0 to 1. Refuses infinity and NaN.
fn fraction(value: f64) -> Result<f64, DecodeError> {
    if (0.0..=1.0).contains(&value) {
        Ok(value)
    } else {
        Err(DecodeError::Value)
    }
}

fn put(out: &mut Vec<u8>, word: u64) {
    out.extend(word.to_be_bytes());
}

fn put_age(out: &mut Vec<u8>, age: Option<Duration>) {
    put(out, age.map_or(NEVER, |age| nanos(age).min(NEVER - 1)));
}

fn put_milliseconds(out: &mut Vec<u8>, time: Duration) {
    let milliseconds = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    out.extend(milliseconds.to_be_bytes());
}

#[cfg(test)]
mod tests;
