#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use std::time::Duration;

use detector_common::gate::GuardId;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{DecodeError, MessageTopic, NEVER};
use crate::gate::{Ballot, GateNotice, GateState, GateStatus, LapseStatus, Obstacle};
use crate::identity::{BootId, IncidentId, MemberId};
use crate::keys::SIGNATURE;
use crate::message::news::{LostSubject, MAX_LOST_SUBJECTS, MAX_SUMS, count_fitting};
use crate::message::refusal_list::{
    ListKind, MAX_ADDRESSES, MAX_PARTS, RefusalList, RefusalScope, RefusedAddress,
};
use crate::message::roster_copy::{MAX_PART, RosterPart, RosterRequest};
use crate::message::steward_news::{MAX_TEXT, SignedNews};
use crate::message::{
    Ability, AgentInfo, ConfirmRequest, Drill, Goodbye, GoodbyeReason, HeardSubject, Heartbeat, Hint, Link,
    LossCount, MAX_HEARD_SUBJECTS, MAX_LINKS, MAX_LOSSES, MemberNews, Message, NewsDigest, PodAnswer,
    PodPing, PodPingResult, Report, TcpPingAnswer,
};
use crate::mode::Mode;

fn age() -> impl Strategy<Value = Duration> {
    (0..NEVER).prop_map(Duration::from_nanos)
}

fn member() -> impl Strategy<Value = MemberId> {
    (1..=u64::MAX).prop_map(MemberId)
}

fn report() -> impl Strategy<Value = Message> {
    let ability = prop_oneof![
        Just(Ability::Able),
        Just(Ability::LateTick),
        Just(Ability::LinkDown),
        Just(Ability::NeverHeard),
        Just(Ability::MostSilent),
        Just(Ability::NotObserver),
        Just(Ability::Starved),
        Just(Ability::Alone)
    ];
    let ages = (
        proptest::option::of(age()),
        proptest::option::of(age()),
        vec(age(), 0..=MAX_LOSSES),
    );
    (member(), any::<[u64; 4]>(), ability, ages, 0.0..=1.0).prop_map(
        |(subject, [boot, incident, config, nonce], ability, (echo, sign, losses), loss)| {
            Message::Report(Report {
                subject,
                boot: BootId(boot),
                incident: IncidentId(incident),
                config,
                nonce,
                ability,
                echo,
                sign,
                loss,
                losses,
            })
        },
    )
}

fn ballot() -> impl Strategy<Value = Ballot> {
    let guard = (1..=u64::MAX, 1..=u64::MAX).prop_map(|(member, run)| GuardId { member, run });
    (guard, member(), any::<(u64, u32)>(), age()).prop_map(|(guard, host, (boot, epoch), pause)| Ballot {
        guard,
        host,
        boot: BootId(boot),
        epoch,
        pause,
    })
}

fn gate_message() -> impl Strategy<Value = Message> {
    let notice = (
        select(&[Mode::Observe, Mode::Enforce]),
        any::<(Option<bool>, u64)>(),
    );
    let lapses = || {
        any::<[u64; 4]>().prop_map(|[times, total_ms, longest_ms, packets]| LapseStatus {
            times,
            total_ms,
            longest_ms,
            packets,
        })
    };
    let status = (
        select(&GateState::ALL),
        proptest::option::of(select(&Obstacle::KNOWN)),
        lapses(),
        lapses(),
    );
    prop_oneof![
        notice.prop_map(
            |(mode, (has_waiting_pod, digest))| Message::GateNotice(GateNotice {
                mode,
                has_waiting_pod,
                digest
            })
        ),
        status.prop_map(
            |(state, obstacle, observed, enforced)| Message::GateStatus(GateStatus {
                state,
                obstacle,
                observed,
                enforced
            })
        ),
    ]
}

fn heard_subject() -> impl Strategy<Value = HeardSubject> {
    (member(), any::<u64>(), [age(), age(), age()], any::<u32>()).prop_map(
        |(subject, boot, [echo, agent, control], health)| HeardSubject {
            subject,
            boot: BootId(boot),
            echo,
            agent,
            health,
            control,
        },
    )
}

fn refusal_list() -> impl Strategy<Value = Message> {
    let scope = prop_oneof![Just(RefusalScope::New), Just(RefusalScope::All)];
    let address = (any::<std::net::IpAddr>(), scope);
    let address = address.prop_map(|(address, scope)| RefusedAddress::whole(address, scope));
    let part = (1..=MAX_PARTS).prop_flat_map(|parts| (0..parts, Just(parts)));
    (member(), any::<u64>(), part, vec(address, 0..=MAX_ADDRESSES)).prop_map(
        |(subject, incident, (part, parts), addresses)| {
            Message::RefusalList(RefusalList {
                kind: ListKind::Reject,
                subject,
                incident: IncidentId(incident),
                part,
                parts,
                addresses,
            })
        },
    )
}

fn agent_info() -> impl Strategy<Value = Message> {
    let round_trip = proptest::option::of((0..u64::from(u32::MAX)).prop_map(Duration::from_micros));
    let link = (member(), round_trip, 0..=1_000_u16).prop_map(|(subject, round_trip, loss_permille)| Link {
        subject,
        round_trip,
        loss_permille,
    });
    ("[!-~]{0,32}", "[!-~]{0,32}", vec(link, 0..=MAX_LINKS)).prop_map(|(version, echo_mode, links)| {
        Message::AgentInfo(AgentInfo {
            version,
            echo_mode,
            links,
        })
    })
}

fn losses() -> impl Strategy<Value = Message> {
    let count = (0..=255_u16).prop_flat_map(|probes| {
        (0..=probes).prop_map(move |lost| LossCount {
            probes,
            lost,
            lost_lately: lost / 2,
        })
    });
    vec((member(), count), 0..=MAX_LINKS).prop_map(Message::Losses)
}

fn pod_ping() -> impl Strategy<Value = Message> {
    let address = || any::<(std::net::IpAddr, u16)>().prop_map(std::net::SocketAddr::from);
    let answer = select(vec![PodAnswer::Nobody, PodAnswer::Pod, PodAnswer::OnlyControl]);
    prop_oneof![
        (member(), address(), proptest::option::of(address())).prop_map(|(subject, pod, control)| {
            Message::PodPing(PodPing {
                subject,
                pod,
                control,
            })
        }),
        (member(), address(), answer).prop_map(|(subject, pod, answer)| Message::PodPingResult(
            PodPingResult { subject, pod, answer }
        )),
    ]
}

fn member_news() -> impl Strategy<Value = MemberNews> {
    let time = || any::<u32>().prop_map(|ms| Duration::from_millis(ms.into()));
    let lost = (member(), time()).prop_map(|(subject, silence)| LostSubject { subject, silence });
    let lost = vec(lost, 0..=MAX_LOST_SUBJECTS);
    (member(), any::<[u64; 2]>(), time(), any::<u32>(), lost).prop_map(
        |(author, [boot, version], age, health, lost)| MemberNews {
            author,
            boot: BootId(boot),
            version,
            age,
            health,
            lost,
        },
    )
}

fn news() -> impl Strategy<Value = Message> {
    vec(member_news(), 0..40).prop_map(|mut news| {
        news.truncate(count_fitting(&news));
        Message::News(news)
    })
}

fn news_digest() -> impl Strategy<Value = Message> {
    let sums = (0..=MAX_SUMS.ilog2()).prop_flat_map(|exponent| vec(any::<u32>(), 1 << exponent));
    sums.prop_map(|sums| Message::NewsDigest(NewsDigest { sums }))
}

fn digest() -> impl Strategy<Value = [u8; 32]> {
    any::<[u8; 32]>()
}

fn steward_news() -> impl Strategy<Value = Message> {
    let signature =
        any::<[[u8; 32]; 2]>().prop_map(|halves| halves.as_flattened().try_into().unwrap_or([0; SIGNATURE]));
    (any::<u32>(), signature, vec(any::<u8>(), 0..=MAX_TEXT)).prop_map(|(ms, signature, text)| {
        Message::StewardNews(SignedNews {
            age: Duration::from_millis(ms.into()),
            text,
            signature,
        })
    })
}

fn roster_part() -> impl Strategy<Value = Message> {
    (digest(), any::<[u32; 2]>(), vec(any::<u8>(), 0..=MAX_PART)).prop_map(
        |(digest, [offset, total], bytes)| {
            Message::RosterPart(RosterPart {
                digest,
                offset,
                total,
                bytes,
            })
        },
    )
}

fn message() -> impl Strategy<Value = Message> {
    let reason = prop_oneof![
        Just(GoodbyeReason::PowerOff),
        Just(GoodbyeReason::Reboot),
        Just(GoodbyeReason::Left),
        any::<u64>().prop_map(|ttl| GoodbyeReason::Outage {
            ttl: Duration::from_nanos(ttl)
        }),
        any::<u64>().prop_map(|ttl| GoodbyeReason::Restart {
            ttl: Duration::from_nanos(ttl)
        })
    ];
    prop_oneof![
        (member(), age()).prop_map(|(subject, age)| Message::TcpPingAnswer(TcpPingAnswer { subject, age })),
        (member(), age()).prop_map(|(subject, age)| Message::TcpPingAccepted(TcpPingAnswer { subject, age })),
        Just(Message::RollCall),
        any::<u32>().prop_map(Message::Stuck),
        any::<([u64; 3], u32)>().prop_map(|([boot, config, roster], health)| {
            Message::Heartbeat(Heartbeat {
                boot: BootId(boot),
                config,
                roster,
                health,
            })
        }),
        (member(), any::<[u64; 2]>()).prop_map(|(subject, [boot, incident])| {
            Message::Hint(Hint {
                subject,
                boot: BootId(boot),
                incident: IncidentId(incident),
            })
        }),
        report(),
        refusal_list(),
        agent_info(),
        losses(),
        pod_ping(),
        news(),
        news_digest(),
        steward_news(),
        roster_part(),
        ballot().prop_map(Message::Ballot),
        ballot().prop_map(Message::Vote),
        gate_message(),
        (digest(), any::<u32>())
            .prop_map(|(digest, offset)| Message::RosterRequest(RosterRequest { digest, offset })),
        (1..=u64::MAX, 0..=30_000_u64).prop_map(|(id, ms)| {
            Message::Drill(Drill {
                id,
                length: Duration::from_millis(ms),
            })
        }),
        vec(heard_subject(), 0..=MAX_HEARD_SUBJECTS).prop_map(Message::HeardSubjects),
        any::<u64>().prop_map(Message::Ping),
        any::<u64>().prop_map(Message::Pong),
        (member(), any::<u64>(), 1..=u64::MAX).prop_map(|(subject, boot, nonce)| {
            Message::Confirm(ConfirmRequest {
                subject,
                boot: BootId(boot),
                nonce,
            })
        }),
        (any::<u64>(), reason).prop_map(|(boot, reason)| {
            Message::Goodbye(Goodbye {
                boot: BootId(boot),
                reason,
            })
        }),
    ]
}

fn bytes(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    bytes
}

proptest! {
    #[test]
    fn decode_returns_the_encoded_message(message in message()) {
        prop_assert_eq!(Message::decode(&bytes(&message)), Ok(message));
    }

    #[test]
    fn decode_refuses_each_truncated_message(message in message()) {
        let bytes = bytes(&message);
        for end in 0..bytes.len() {
            prop_assert!(Message::decode(bytes.get(..end).unwrap_or_default()).is_err());
        }
    }

    #[test]
    fn decode_refuses_trailing_bytes(message in message(), byte: u8) {
        let mut bytes = bytes(&message);
        bytes.push(byte);
        prop_assert_eq!(Message::decode(&bytes), Err(DecodeError::Trailing));
    }

    /// Random bytes are refused, or they are the only encoding of a message. So no message has two encodings.
    #[test]
    fn decode_never_panics_on_random_bytes(kind in 0..=super::NEWS_DIGEST, rest in vec(any::<u8>(), 0..1_200)) {
        let mut garbage = vec![kind];
        garbage.extend(rest);
        if let Ok(message) = Message::decode(&garbage) {
            prop_assert_eq!(bytes(&message), garbage);
        }
    }

    #[test]
    fn decode_never_panics_on_a_flipped_bit(message in message(), bit in 0_usize..8_000) {
        let mut bytes = bytes(&message);
        let at = bit / 8 % bytes.len();
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << (bit % 8);
        }
        if let Ok(read) = Message::decode(&bytes) {
            prop_assert_ne!(read, message);
        }
    }
}

fn longest_report() -> Report {
    Report {
        subject: MemberId(1),
        boot: BootId(2),
        incident: IncidentId(3),
        config: 4,
        nonce: 5,
        ability: Ability::Able,
        echo: None,
        sign: None,
        loss: 0.5,
        losses: vec![Duration::from_millis(1); MAX_LOSSES],
    }
}

#[test]
fn decode_refuses_values_out_of_range() {
    for loss in [f64::NAN, f64::INFINITY, -0.1, 1.1] {
        let report = Report {
            loss,
            ..longest_report()
        };
        assert_eq!(
            Message::decode(&bytes(&Message::Report(report))),
            Err(DecodeError::Value)
        );
    }
    let without_subject = Report {
        subject: MemberId(0),
        ..longest_report()
    };
    assert_eq!(
        Message::decode(&bytes(&Message::Report(without_subject))),
        Err(DecodeError::Value)
    );
    let more_lost_than_sent = vec![(
        MemberId(1),
        LossCount {
            probes: 1,
            lost: 2,
            lost_lately: 0,
        },
    )];
    assert_eq!(
        Message::decode(&bytes(&Message::Losses(more_lost_than_sent))),
        Err(DecodeError::Value)
    );
    for unknown in [0, 6, 200] {
        assert_eq!(Message::decode(&[unknown]), Err(DecodeError::Type));
    }
    assert_eq!(Message::decode(&[]), Err(DecodeError::Truncated));
}

#[test]
fn encode_cuts_losses_beyond_the_limit() {
    let mut report = longest_report();
    report.losses.push(Duration::from_millis(2));
    assert_eq!(
        Message::decode(&bytes(&Message::Report(report))),
        Ok(Message::Report(longest_report()))
    );
}

#[test]
fn encode_cuts_news_that_exceed_a_datagram() {
    let lost = LostSubject {
        subject: MemberId(1),
        silence: Duration::ZERO,
    };
    let item = |lost| MemberNews {
        author: MemberId(1),
        boot: BootId(2),
        version: 3,
        age: Duration::ZERO,
        health: 0,
        lost,
    };
    for (lost, count) in [(Vec::new(), 33), (vec![lost; MAX_LOST_SUBJECTS], 4)] {
        let news = vec![item(lost); 40];
        let mut bytes = bytes(&Message::News(news.clone()));
        assert_eq!(Message::decode(&bytes), Ok(Message::News(news[..count].to_vec())));
        // One more would be refused, even if somebody sent it.
        let length = (bytes.len() - 2) / count;
        bytes[1] += 1;
        bytes.extend_from_within(2..2 + length);
        assert_eq!(Message::decode(&bytes), Err(DecodeError::Value));
    }
}

#[test]
fn report_does_not_replace_a_confirmation_answer() {
    let topic = |nonce| {
        Message::Report(Report {
            nonce,
            ..longest_report()
        })
        .topic()
    };
    assert_eq!(topic(0), topic(0));
    assert_ne!(topic(5), topic(0));
    assert_eq!(
        topic(5),
        MessageTopic {
            kind: super::REPORT,
            subject: MemberId(1),
            nonce: 5
        }
    );
}
