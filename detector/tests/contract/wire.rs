//! The bytes that agents and stewards send to each other.
//! During an upgrade, hosts of two versions exchange them.

use std::array::from_fn;
use std::time::Duration;

use detector::datapath::EchoMode;
use detector_common::check::{Answer, Refusal, Tables, respond};
use detector_common::count::Count;
use detector_common::echo_route::{ProbeSource, address_words};
use detector_common::packet::{Be64, Packet, health, kind};
use detector_common::state::{Arrival, LAYOUT, LocalNode, PeerKey, PeerState};
use detector_common::word::Word;
use detector_core::control::{Control, Delivery, ReceiveError, Received};
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::keys::{HostKey, PairSecret, SealingKey};
use detector_core::message::news::LostSubject;
use detector_core::message::refusal_list::{ListKind, RefusalList, RefusalScope, RefusedAddress};
use detector_core::message::steward_news::{NewsVerdict, StewardNews};
use detector_core::message::{
    Ability, ConfirmRequest, DecodeError, Goodbye, GoodbyeReason, HeardSubject, Heartbeat, Hint, LossCount,
    MemberNews, Message, NewsDigest, PodAnswer, PodPing, PodPingResult, Report, RosterPart, RosterRequest,
    SignedNews, TcpPingAnswer,
};
use detector_core::roster::{RosterRevision, RosterVersion};
use detector_core::seal::{Header, open, seal};
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use zerocopy::{FromBytes, IntoBytes};

/// The bytes of hexadecimal digits. Spaces between them mean nothing.
pub(super) fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.chars().filter_map(|digit| digit.to_digit(16));
    let digits: Vec<u8> = digits.filter_map(|digit| digit.try_into().ok()).collect();
    let pairs = digits.as_chunks().0;
    pairs.iter().map(|[high, low]| (high << 4) | low).collect()
}

/// Bytes as hexadecimal digits.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

const PROBE: &str = concat!(
    "01011234",         // version, kind, key id
    "00000000",         // health, in an echo only
    "1111111111111111", // observer
    "2222222222222222", // subject
    "3333333333333333", // boot id that the observer heard last
    "0000000500000007", // incarnation, counter
    "000000003b9aca00", // time of the observer: 1 s
    "0000000500000006", // newest sequence with an echo
    "0000000000000000", // the next four are set in an echo only
    "0000000000000000",
    "0000000000000000",
    "0000000000000000",
    "1e095b46bbfa7f9e", // tag
);

const ECHO: &str = concat!(
    "01021234",         // version, kind, key id
    "00170101",         // health: 23 ms stall, two bits
    "1111111111111111", // observer
    "2222222222222222", // subject
    "3333333333333333", // boot id that the observer heard last
    "0000000500000007", // incarnation, counter
    "000000003b9aca00", // time of the observer: 1 s
    "0000000500000006", // newest sequence with an echo
    "0000000077359400", // time of the subject: 2 s
    "4444444444444444", // boot id of the subject
    "000000fa00000000", // age of the agent's stamp: 250 ms
    "0000000500000009", // highest sequence that the subject has seen
    "91752834ca2398f9", // tag
);

const TAG_KEY: PeerKey = PeerKey {
    k0: 0x0706_0504_0302_0100,
    k1: 0x0f0e_0d0c_0b0a_0908,
    id: 0x1234,
};

/// The tables of the subject that answers [`PROBE`].
struct Subject(LocalNode, PeerState);

impl Tables for Subject {
    fn local_node(&self) -> Option<&LocalNode> {
        Some(&self.0)
    }

    fn key(&self, peer: u64) -> Option<PeerKey> {
        (peer == 0x1111_1111_1111_1111).then_some(TAG_KEY)
    }

    fn state(&self, peer: u64) -> Option<&PeerState> {
        (peer == 0x1111_1111_1111_1111).then_some(&self.1)
    }
}

#[test]
fn probe_keeps_its_bytes() {
    let mut probe = Packet::new(kind::PROBE, 0x1234);
    probe.observer = Be64::new(0x1111_1111_1111_1111);
    probe.subject = Be64::new(0x2222_2222_2222_2222);
    probe.heard_boot = Be64::new(0x3333_3333_3333_3333);
    probe.sequence = Be64::new(0x0000_0005_0000_0007);
    probe.observer_time = Be64::new(1_000_000_000);
    probe.acknowledged = Be64::new(0x0000_0005_0000_0006);
    probe.seal(TAG_KEY.key());
    assert_eq!(hex(probe.as_bytes()), PROBE);
    assert_eq!(Packet::read_from_bytes(&bytes(PROBE)).ok(), Some(probe));
}

#[test]
fn subject_answers_fixed_probe_with_fixed_echo() {
    let subject = Subject(
        LocalNode {
            id: Word::new(0x2222_2222_2222_2222),
            boot: Word::new(0x4444_4444_4444_4444),
            incarnation: Word::new(1),
            agent_stamp: Word::new(1_750_000_000),
            health: Word::new(0x0017_0101),
        },
        PeerState {
            heard_sequence: Word::new(0x0000_0005_0000_0009),
            ..PeerState::default()
        },
    );
    let mut packet = Packet::new(0, 0);
    packet.as_mut_bytes().copy_from_slice(&bytes(PROBE));
    assert_eq!(respond(&mut packet, 2_000_000_000, &subject), Ok(Answer::Echo));
    assert_eq!(hex(packet.as_bytes()), ECHO);
}

#[test]
fn observer_reads_fixed_echo() {
    let mut echo = Packet::new(0, 0);
    echo.as_mut_bytes().copy_from_slice(&bytes(ECHO));
    assert_eq!((echo.version(), echo.kind(), echo.key_id()), (1, 2, 0x1234));
    assert_eq!((echo.health(), echo.agent_age_ms()), (0x0017_0101, 250));
    let fields = [
        echo.observer,
        echo.subject,
        echo.heard_boot,
        echo.sequence,
        echo.observer_time,
        echo.acknowledged,
        echo.subject_time,
        echo.boot,
        echo.highest,
    ];
    assert_eq!(
        fields.map(Be64::get),
        [
            0x1111_1111_1111_1111,
            0x2222_2222_2222_2222,
            0x3333_3333_3333_3333,
            0x0000_0005_0000_0007,
            1_000_000_000,
            0x0000_0005_0000_0006,
            2_000_000_000,
            0x4444_4444_4444_4444,
            0x0000_0005_0000_0009,
        ]
    );
    assert_eq!(echo.tag.get(), echo.expected_tag(TAG_KEY.key()));
}

#[test]
fn health_word_keeps_its_bits() {
    let bits = [
        health::KUBELET_DOWN,
        health::LEAVING,
        health::USER_ECHO,
        health::KEY_LOST,
        health::RUNTIME_DOWN,
        health::KERNEL_FAULT,
        health::NETWORK_FAULT,
        health::STORAGE_FAULT,
        health::MAY_STALL,
    ];
    assert_eq!(bits, [1, 2, 4, 8, 0x10, 0x20, 0x40, 0x80, 0x100]);
    assert_eq!(health::REFUSES_PARTLY, 0x400);
    assert_eq!(health::NO_REALTIME, 0x4000);
    assert_eq!((health::RUNTIME_LASTS, health::NETWORK_LASTS), (0x1000, 0x2000));
    assert_eq!(health::word(health::MAY_STALL, 23), 0x0017_0100);
    assert_eq!(health::stall_ms(0x0017_0100), 23);
}

#[test]
fn sealed_datagram_keeps_its_bytes() {
    const DATAGRAM: &str = concat!(
        "01030000",                                   // version, kind, zeros
        "1111111111111111",                           // sender
        "2222222222222222",                           // receiver
        "3333333333333333",                           // incarnation of the sender
        "4444444444444444",                           // incarnation of the receiver
        "0102030405060708",                           // counter
        "a4a83f34105d4250b2d5ddf1e35823ccd7faff0831", // ciphertext, tag
    );
    let key = SealingKey([7; 32]);
    let header = Header {
        sender: MemberId(0x1111_1111_1111_1111),
        receiver: MemberId(0x2222_2222_2222_2222),
        sender_incarnation: 0x3333_3333_3333_3333,
        receiver_incarnation: 0x4444_4444_4444_4444,
        counter: 0x0102_0304_0506_0708,
    };
    let sealed = seal(&key, &header, b"words");
    assert_eq!(sealed.map(|datagram| hex(&datagram)).as_deref(), Some(DATAGRAM));
    let datagram = bytes(DATAGRAM);
    let read = Header::decode(&datagram).map(|(header, sealed)| (header, open(&key, &header, sealed)));
    assert_eq!(read, Ok((header, Some(b"words".to_vec()))));
}

const AGENT: MemberId = MemberId(0xaaaa_aaaa_aaaa_aaaa);
const AGENT_INCARNATION: u64 = 0xa1a1_a1a1_a1a1_a1a1;
const STEWARD: MemberId = MemberId(0xbbbb_bbbb_bbbb_bbbb);
const STEWARD_INCARNATION: u64 = 0xb1b1_b1b1_b1b1_b1b1;
const SECRET: PairSecret = PairSecret([5; 32]);

/// From the agent, which does not know the incarnation of the steward yet.
const HELLO: &str = concat!(
    "01030000aaaaaaaaaaaaaaaabbbbbbbbbbbbbbbba1a1a1a1a1a1a1a100000000000000000000000000000001",
    "25fae10c82ce713dfba64f4b3cc21204c6b91e04d90abc7fca6d6c2dc3f756ba13249575309a517459",
);
/// From the steward.
const ANSWER: &str = concat!(
    "01030000bbbbbbbbbbbbbbbbaaaaaaaaaaaaaaaab1b1b1b1b1b1b1b1a1a1a1a1a1a1a1a10000000000000001",
    "8b4e0c2b728f2f1e53cb17e1c3556b949d30b1080a5ff88e3fef6ac354ece0e6d12e5e228b226b15f9",
);
/// From the agent: a message that the steward must acknowledge.
const RELIABLE: &str = concat!(
    "01030000aaaaaaaaaaaaaaaabbbbbbbbbbbbbbbba1a1a1a1a1a1a1a1b1b1b1b1b1b1b1b10000000000000002",
    "de45fb1ff69b7cd75f2618a0a09482e615e401e1b5f82fadf30001058c826ec8a64df01c4ac92634c38870379acb3b5a4eca",
);
/// From the steward.
const ACKNOWLEDGEMENT: &str = concat!(
    "01030000bbbbbbbbbbbbbbbbaaaaaaaaaaaaaaaab1b1b1b1b1b1b1b1a1a1a1a1a1a1a1a10000000000000002",
    "188bc2ee9cd96bb5adce6f7c569cbdea5e1d5a8ed0567871beb67c4bbd18880e0fd6e3a55a120733df",
);
/// From the agent: a message without acknowledgement.
const ONCE: &str = concat!(
    "01030000aaaaaaaaaaaaaaaabbbbbbbbbbbbbbbba1a1a1a1a1a1a1a1b1b1b1b1b1b1b1b10000000000000003",
    "6cd6ab0119460bbb370d1c0b42af080596564154f0ad46770217a2fc9300df5173f53eaccb291028934fe4572e8afe1d6901",
);

const fn at_ms(milliseconds: u64) -> Instant {
    Instant(milliseconds * 1_000_000)
}

fn sent(control: &mut Control) -> Vec<String> {
    let datagrams = std::iter::from_fn(|| control.poll_transmit());
    datagrams.map(|transmit| hex(&transmit.bytes)).collect()
}

#[test]
fn control_channel_keeps_its_datagrams() {
    let address = ([127, 0, 0, 1], 273).into();
    let mut agent = Control::new(AGENT, AGENT_INCARNATION);
    agent.set_peer(STEWARD, address, SECRET);
    let mut steward = Control::new(STEWARD, STEWARD_INCARNATION);
    steward.set_peer(AGENT, address, SECRET);

    agent.send(STEWARD, &Message::Ping(9), Delivery::Reliable, at_ms(1_000));
    assert_eq!(sent(&mut agent), [HELLO]);
    let hello = steward.handle_datagram(&bytes(HELLO), at_ms(2_000));
    assert_eq!(hello, Err(ReceiveError::Hello));
    assert_eq!(sent(&mut steward), [ANSWER]);
    assert_eq!(agent.handle_datagram(&bytes(ANSWER), at_ms(2_001)), Ok(None));
    assert_eq!(sent(&mut agent), [RELIABLE]);
    let received = |at, message| Received {
        from: AGENT,
        incarnation: AGENT_INCARNATION,
        sender_time: at,
        message,
    };
    assert_eq!(
        steward.handle_datagram(&bytes(RELIABLE), at_ms(2_002)),
        Ok(Some(received(at_ms(1_000), Message::Ping(9))))
    );
    steward.handle_timeout(at_ms(2_007));
    assert_eq!(sent(&mut steward), [ACKNOWLEDGEMENT]);
    assert_eq!(
        agent.handle_datagram(&bytes(ACKNOWLEDGEMENT), at_ms(2_008)),
        Ok(None)
    );
    assert_eq!(agent.pending(STEWARD), 0);
    agent.send(STEWARD, &Message::Pong(9), Delivery::Once, at_ms(2_010));
    assert_eq!(sent(&mut agent), [ONCE]);
    assert_eq!(
        steward.handle_datagram(&bytes(ONCE), at_ms(2_011)),
        Ok(Some(received(at_ms(2_010), Message::Pong(9))))
    );
}

/// The fields: time of the sender, highest counter it has seen, set of seen counters, content, message.
#[test]
fn sealed_plaintext_keeps_its_bytes() {
    for (datagram, plaintext) in [
        (HELLO, "000000003b9aca00 0000000000000000 0000000000000000 00"),
        (ANSWER, "0000000077359400 0000000000000001 0000000000000001 01"),
        (
            RELIABLE,
            "000000003b9aca00 0000000000000001 0000000000000001 03 07 0000000000000009",
        ),
        (
            ACKNOWLEDGEMENT,
            "0000000077a063c0 0000000000000002 0000000000000001 00",
        ),
        (
            ONCE,
            "0000000077ce2a80 0000000000000002 0000000000000003 02 08 0000000000000009",
        ),
    ] {
        let datagram = bytes(datagram);
        let opened = Header::decode(&datagram).map(|(header, sealed)| {
            let (from, to) = (header.sender_incarnation, header.receiver_incarnation);
            open(&SECRET.sealing_key(header.sender, from, to), &header, sealed)
        });
        assert_eq!(opened, Ok(Some(bytes(plaintext))), "{plaintext}");
    }
}

/// Checks both directions.
#[track_caller]
pub(super) fn check_message(message: &Message, wanted: &str) {
    let mut encoded = Vec::new();
    message.encode(&mut encoded);
    assert_eq!(hex(&encoded), wanted.replace(' ', ""));
    assert_eq!(Message::decode(&bytes(wanted)).as_ref(), Ok(message));
}

#[test]
fn heartbeat_keeps_its_bytes() {
    let heartbeat = Heartbeat {
        boot: BootId(0x1111_1111_1111_1111),
        config: 0x2222_2222_2222_2222,
        roster: 0x3333_3333_3333_3333,
        health: 0x0017_0101,
    };
    check_message(
        &Message::Heartbeat(heartbeat),
        "01 1111111111111111 2222222222222222 3333333333333333 00170101",
    );
}

#[test]
fn hint_keeps_its_bytes() {
    let hint = Hint {
        subject: MemberId(0x1111_1111_1111_1111),
        boot: BootId(0x2222_2222_2222_2222),
        incident: IncidentId(0x3333_3333_3333_3333),
    };
    check_message(
        &Message::Hint(hint),
        "02 1111111111111111 2222222222222222 3333333333333333",
    );
}

fn report() -> Report {
    Report {
        subject: MemberId(0x1111_1111_1111_1111),
        boot: BootId(0x2222_2222_2222_2222),
        incident: IncidentId(0x3333_3333_3333_3333),
        config: 0x4444_4444_4444_4444,
        nonce: 0x5555_5555_5555_5555,
        ability: Ability::Able,
        echo: None,
        sign: None,
        loss: 0.25,
        losses: Vec::new(),
    }
}

#[test]
fn report_keeps_its_bytes() {
    let ids = "03 1111111111111111 2222222222222222 3333333333333333 4444444444444444 5555555555555555";
    let never = format!("{ids} 00 ffffffffffffffff ffffffffffffffff 3fd0000000000000 00");
    check_message(&Message::Report(report()), &never);
    let silent = Report {
        ability: Ability::LinkDown,
        echo: Some(Duration::from_millis(50)),
        sign: Some(Duration::from_millis(40)),
        losses: vec![Duration::from_millis(30), Duration::from_millis(20)],
        ..report()
    };
    let ages = "0000000002faf080 0000000002625a00 3fd0000000000000 02 0000000001c9c380 0000000001312d00";
    check_message(&Message::Report(silent), &format!("{ids} 02 {ages}"));
}

#[test]
fn ability_keeps_its_numbers() {
    for (ability, number) in [
        (Ability::Able, "00"),
        (Ability::LateTick, "01"),
        (Ability::LinkDown, "02"),
        (Ability::NeverHeard, "03"),
        (Ability::MostSilent, "04"),
        (Ability::NotObserver, "05"),
        (Ability::Starved, "06"),
        (Ability::Alone, "07"),
    ] {
        let ids = "03 1111111111111111 2222222222222222 3333333333333333 4444444444444444 5555555555555555";
        let rest = "ffffffffffffffff ffffffffffffffff 3fd0000000000000 00";
        let report = Report { ability, ..report() };
        check_message(&Message::Report(report), &format!("{ids} {number} {rest}"));
    }
}

fn heard_subject() -> HeardSubject {
    HeardSubject {
        subject: MemberId(0x1111_1111_1111_1111),
        boot: BootId(0x2222_2222_2222_2222),
        echo: Duration::from_millis(20),
        agent: Duration::from_millis(30),
        health: 0x0017_0101,
        control: Duration::from_millis(40),
    }
}

#[test]
fn heard_subjects_keep_their_bytes() {
    check_message(&Message::HeardSubjects(Vec::new()), "09 00");
    let subject = concat!(
        "1111111111111111 2222222222222222 ",
        "0000000001312d00 0000000001c9c380 00170101 0000000002625a00",
    );
    check_message(
        &Message::HeardSubjects(vec![heard_subject(); 2]),
        &format!("09 02 {subject} {subject}"),
    );
}

/// A receiver of another version refuses a longer list.
#[test]
fn message_lists_keep_their_longest_length() {
    let report = Report {
        losses: vec![Duration::from_millis(20); 65],
        ..report()
    };
    let mut encoded = Vec::new();
    Message::Report(report).encode(&mut encoded);
    assert_eq!((encoded.len(), encoded.get(66)), (579, Some(&64)));
    encoded.clear();
    Message::HeardSubjects(vec![heard_subject(); 17]).encode(&mut encoded);
    assert_eq!((encoded.len(), encoded.get(1)), (706, Some(&16)));
}

#[test]
fn confirm_request_keeps_its_bytes() {
    let request = ConfirmRequest {
        subject: MemberId(0x1111_1111_1111_1111),
        boot: BootId(0x2222_2222_2222_2222),
        nonce: 0x3333_3333_3333_3333,
    };
    check_message(
        &Message::Confirm(request),
        "04 1111111111111111 2222222222222222 3333333333333333",
    );
}

#[test]
fn short_messages_keep_their_bytes() {
    check_message(&Message::Ping(0x0102_0304_0506_0708), "07 0102030405060708");
    check_message(&Message::Pong(0x0102_0304_0506_0708), "08 0102030405060708");
    check_message(&Message::Stuck(0x0102_0304), "0b 01020304");
    let losses = vec![(
        MemberId(7),
        LossCount {
            probes: 32,
            lost: 9,
            lost_lately: 2,
        },
    )];
    check_message(&Message::Losses(losses), "18 01 0000000000000007 20 09 02");
}

#[test]
fn pod_pings_keep_their_bytes() {
    let (subject, pod) = (MemberId(7), ([10, 1, 2, 3], 80).into());
    let ping = |control| {
        Message::PodPing(PodPing {
            subject,
            pod,
            control,
        })
    };
    check_message(&ping(None), "19 0000000000000007 04 0a010203 0050 00");
    check_message(
        &ping(Some(([0xfd00_u16, 0, 0, 0, 0, 0, 0, 1], 443).into())),
        "19 0000000000000007 04 0a010203 0050 06 fd000000000000000000000000000001 01bb",
    );
    for (answer, byte) in [
        (PodAnswer::Nobody, "00"),
        (PodAnswer::Pod, "01"),
        (PodAnswer::OnlyControl, "02"),
    ] {
        let result = Message::PodPingResult(PodPingResult { subject, pod, answer });
        check_message(&result, &format!("1a 0000000000000007 04 0a010203 0050 {byte}"));
    }
}

#[test]
fn refusal_list_keeps_its_bytes() {
    let refused =
        |address: &str, scope| RefusedAddress::whole(address.parse().expect("a valid address"), scope);
    let list = RefusalList {
        kind: ListKind::Reject,
        subject: MemberId(0x1111_1111_1111_1111),
        incident: IncidentId(0x2222_2222_2222_2222),
        part: 1,
        parts: 3,
        addresses: vec![
            refused("10.1.2.3", RefusalScope::New),
            refused("fd00::7", RefusalScope::All),
        ],
    };
    check_message(
        &Message::RefusalList(list),
        "0c 1111111111111111 2222222222222222 01 03 02 00 0a010203 03 fd000000000000000000000000000007",
    );
}

/// Agents of 0.2.0 acknowledge and ignore this type.
#[test]
fn redraw_list_keeps_its_bytes() {
    let dead = RefusedAddress::whole([10, 1, 2, 3].into(), RefusalScope::Redraw);
    let message =
        |kind| Message::RefusalList(RefusalList::split(kind, MemberId(1), IncidentId(2), &[dead]).remove(0));
    let (redraw, mixed) = (message(ListKind::Redraw), message(ListKind::Reject));
    check_message(
        &redraw,
        "1b 0000000000000001 0000000000000002 00 01 01 04 0a010203",
    );
    assert_ne!(redraw.topic(), mixed.topic(), "one would replace the other");
    let mut bytes = Vec::new();
    mixed.encode(&mut bytes);
    assert!(
        Message::decode(&bytes).is_err(),
        "a redraw must never become a rejection"
    );
}

#[test]
fn surplus_list_keeps_its_bytes() {
    let surplus = RefusedAddress::whole([10, 1, 2, 3].into(), RefusalScope::Surplus);
    let list = RefusalList::split(ListKind::Surplus, MemberId(1), IncidentId(2), &[surplus]).remove(0);
    check_message(
        &Message::RefusalList(list),
        "1c 0000000000000001 0000000000000002 00 01 01 08 0a010203",
    );
}

/// Agents of 0.3.0 acknowledge and ignore both types.
#[test]
fn lists_with_ports_keep_their_bytes() {
    let port = |to: &str, scope| RefusedAddress::port(to.parse().expect("a valid address"), scope);
    let both_ways = RefusedAddress::whole([10, 1, 2, 4].into(), RefusalScope::BothWays);
    for (kind, entries, bytes) in [
        (
            ListKind::ApiServer,
            [
                port("10.0.0.1:6443", RefusalScope::Redraw),
                port("[fd00::7]:443", RefusalScope::All),
            ],
            "1d 0000000000000001 0000000000000002 00 01 02 24 0a000001 192b 23 fd000000000000000000000000000007 01bb",
        ),
        (
            ListKind::Reset,
            [port("10.1.2.3:80", RefusalScope::All), both_ways],
            "1e 0000000000000001 0000000000000002 00 01 02 22 0a010203 0050 10 0a010204",
        ),
    ] {
        let message = |kind| {
            Message::RefusalList(RefusalList::split(kind, MemberId(1), IncidentId(2), &entries).remove(0))
        };
        check_message(&message(kind), bytes);
        for old in [ListKind::Reject, ListKind::Redraw, ListKind::Surplus] {
            assert_ne!(message(kind).topic(), message(old).topic());
            assert!(!entries.iter().any(|entry| old.allows(*entry)), "{old:?}");
        }
    }
    let whole_node = RefusedAddress::whole([10, 0, 0, 1].into(), RefusalScope::All);
    assert!(!ListKind::ApiServer.allows(whole_node));
}

#[test]
fn tcp_ping_answer_keeps_its_bytes() {
    let answer = TcpPingAnswer {
        subject: MemberId(0x1111_1111_1111_1111),
        age: Duration::from_millis(20),
    };
    check_message(
        &Message::TcpPingAnswer(answer),
        "0a 1111111111111111 0000000001312d00",
    );
    check_message(
        &Message::TcpPingAccepted(answer),
        "20 1111111111111111 0000000001312d00",
    );
}

#[test]
fn roll_call_keeps_its_byte() {
    check_message(&Message::RollCall, "1f");
}

#[test]
fn goodbye_keeps_its_bytes() {
    let ttl = Duration::from_secs(120);
    for (farewell, wanted) in [
        (GoodbyeReason::PowerOff, "05 1111111111111111 01 0000000000000000"),
        (GoodbyeReason::Reboot, "05 1111111111111111 02 0000000000000000"),
        (
            GoodbyeReason::Restart { ttl },
            "05 1111111111111111 03 0000001bf08eb000",
        ),
        (GoodbyeReason::Left, "05 1111111111111111 04 0000000000000000"),
        (
            GoodbyeReason::Outage { ttl },
            "05 1111111111111111 05 0000001bf08eb000",
        ),
    ] {
        let boot = BootId(0x1111_1111_1111_1111);
        check_message(
            &Message::Goodbye(Goodbye {
                boot,
                reason: farewell,
            }),
            wanted,
        );
    }
}

#[test]
fn news_keep_their_bytes() {
    let news = MemberNews {
        author: MemberId(0x1111_1111_1111_1111),
        boot: BootId(0x2222_2222_2222_2222),
        version: 0x3333_3333_3333_3333,
        age: Duration::from_secs(1),
        health: 0x4444_4444,
        lost: vec![LostSubject {
            subject: MemberId(0x5555_5555_5555_5555),
            silence: Duration::from_millis(1_500),
        }],
    };
    let head = "1111111111111111 2222222222222222 3333333333333333 000003e8 44444444";
    check_message(
        &Message::News(vec![news]),
        &format!("0f 01 {head} 01 5555555555555555 000005dc"),
    );
    check_message(&Message::News(Vec::new()), "0f 00");
}

#[test]
fn news_digest_keeps_its_bytes() {
    let digest = |sums: &[u32]| Message::NewsDigest(NewsDigest { sums: sums.to_vec() });
    check_message(&digest(&[0x1111_1111]), "10 00 11111111");
    check_message(
        &digest(&[1, 2, 3, 4]),
        "10 02 00000001 00000002 00000003 00000004",
    );
    assert_eq!(Message::decode(&bytes("10 08")), Err(DecodeError::Value));
}

#[test]
fn steward_news_keep_their_bytes() {
    let news = StewardNews {
        steward: MemberId(0x1111_1111_1111_1111),
        version: 0x2222_2222_2222_2222,
        roster: RosterVersion {
            revision: RosterRevision {
                newest: 0x3333_3333_3333_3333,
                complete: 0x7777_7777_7777_7777,
            },
            digest: [0x44; 32],
        },
        verdicts: vec![NewsVerdict {
            subject: MemberId(0x5555_5555_5555_5555),
            verdict: Verdict::Dead,
            duration: Duration::from_secs(1),
        }],
        left_out: 0x6666,
    };
    let key = HostKey([7; 32]);
    let signed = news.sign(&key);
    let text = format!(
        "1111111111111111 2222222222222222 3333333333333333 7777777777777777 {} 6666 01 5555555555555555 07 000003e8",
        "44".repeat(32)
    );
    assert_eq!(signed.text, bytes(&text));
    // Later versions may add something at the end.
    let later = [signed.text.as_slice(), &[1, 2, 3]].concat();
    let later = SignedNews {
        signature: key.sign(&later),
        text: later,
        ..signed.clone()
    };
    assert_eq!(later.open(&key.public()), Some(news.clone()));
    // A later version may have a further verdict.
    let later = bytes(&text.replace(" 01 5555555555555555 07", " 01 5555555555555555 70"));
    let later = SignedNews {
        signature: key.sign(&later),
        text: later,
        ..signed.clone()
    };
    let known = StewardNews {
        verdicts: Vec::new(),
        ..news
    };
    assert_eq!(later.open(&key.public()), Some(known));
    let message = SignedNews {
        age: Duration::from_millis(5),
        text: vec![0xaa, 0xbb],
        signature: [0xcc; 64],
    };
    let signature = "cc".repeat(64);
    check_message(
        &Message::StewardNews(message),
        &format!("11 00000005 {signature} 0002 aabb"),
    );
}

/// An agent of each version must accept the signatures of each other version. libxeddsa has verified both of these. The
/// second key has a negative Edwards point.
#[test]
fn signatures_keep_their_scheme() {
    let key = HostKey([7; 32]);
    let signature = "87b7faee4c83b05cd8d20143915478ec8475e0245afe9197520f156338e2ec28\
                     af9a43479dcf9805566818b4822a8968d5e189319bdeb5a8debc0b094b3c7804";
    assert_eq!(hex(&key.sign(b"text")), signature);
    let signature = "c93ec2b13fc5309a7b647d1b63e47dc796a0944d6e62935f6db3278e8661da8d\
                     74ff526bea637d3ba36628fe3207722423eae731e1113f0b6da753f473a6d002";
    assert_eq!(hex(&HostKey([6; 32]).sign(b"text")), signature);
}

#[test]
fn roster_copies_keep_their_bytes() {
    let digest = "44".repeat(32);
    check_message(
        &Message::RosterRequest(RosterRequest {
            digest: [0x44; 32],
            offset: 1_000,
        }),
        &format!("12 {digest} 000003e8"),
    );
    check_message(
        &Message::RosterPart(RosterPart {
            digest: [0x44; 32],
            offset: 1_000,
            total: 1_002,
            bytes: vec![0xaa, 0xbb],
        }),
        &format!("13 {digest} 000003e8 000003ea 0002 aabb"),
    );
}

/// It was a list of heard subjects without the state of the control path.
#[test]
fn message_type_6_has_no_new_meaning() {
    assert_eq!(Message::decode(&bytes("06 00")), Err(DecodeError::Type));
}

#[test]
fn verdicts_keep_their_order() {
    let order = [
        Verdict::Unknown,
        Verdict::Alive,
        Verdict::Degraded,
        Verdict::Away,
        Verdict::Partial,
        Verdict::Deaf,
        Verdict::Leaving,
        Verdict::Dead,
    ];
    assert!(order.is_sorted_by(|earlier, later| earlier < later));
}

#[test]
fn echo_modes_keep_their_order() {
    let order = [
        EchoMode::User,
        EchoMode::Clsact,
        EchoMode::Tcx,
        EchoMode::XdpGeneric,
        EchoMode::XdpNative,
    ];
    assert!(order.is_sorted_by(|weaker, stronger| weaker < stronger));
}

#[test]
fn control_counters_keep_their_numbers() {
    let causes = [
        ReceiveError::Length,
        ReceiveError::Version,
        ReceiveError::NotForMe,
        ReceiveError::UnknownPeer,
        ReceiveError::Tag,
        ReceiveError::Replay,
        ReceiveError::Retired,
        ReceiveError::Incarnation,
        ReceiveError::Content,
        ReceiveError::Hello,
        ReceiveError::Rate,
    ];
    let numbers = causes.map(|cause| cause as u32);
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
}

/// A pinned kernel program of another version may write these counters.
#[test]
fn packet_counters_keep_their_numbers() {
    let counters = [
        Count::Refused(Refusal::Length),
        Count::Refused(Refusal::Version),
        Count::Refused(Refusal::Kind),
        Count::Refused(Refusal::NoIdentity),
        Count::Refused(Refusal::NotForMe),
        Count::Refused(Refusal::UnknownPeer),
        Count::Refused(Refusal::KeyId),
        Count::Refused(Refusal::Tag),
        Count::Refused(Refusal::Rate),
        Count::Refused(Refusal::Stale),
        Count::Echoed,
        Count::Noted,
        Count::Sealed,
        Count::Foreign,
        Count::Unsent,
    ];
    let numbers = counters.map(Count::index);
    assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14]);
}

/// A new agent reads the records of an old one, as pinned maps outlive the agent.
/// Another layout needs another number.
#[test]
fn pinned_maps_keep_their_records() {
    assert_eq!(LAYOUT, 1);
    let me = LocalNode {
        id: Word::new(1),
        boot: Word::new(2),
        incarnation: Word::new(3),
        agent_stamp: Word::new(4),
        health: Word::new(5),
    };
    assert_eq!(me.to_words(), [1, 2, 3, 4, 5]);
    assert_eq!(PeerKey { k0: 1, k1: 2, id: 3 }.to_words(), [1, 2, 3]);

    let state = PeerState::from_words(&from_fn(|place| place as u64));
    let fields = [
        &state.seen_at,
        &state.heard_at,
        &state.heard_sequence,
        &state.bucket,
        &state.echoed_at,
        &state.echoed_boot,
        &state.echoed_offset,
        &state.echoed_health,
        &state.echoed_highest,
    ];
    assert_eq!(fields.map(Word::get), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(state.arrivals.len(), 32);
    assert_eq!(state.arrivals.first().map(Word::get), Some(9));
    let arrival = Arrival::pack(0x0000_0005_0000_0007, 0x0012_3456_789a_bcde);
    assert_eq!(arrival, Arrival(0x0007_3456_789a_bcde));

    let source = ProbeSource::new(address_words([10, 0, 0, 1].into()), 3);
    assert_eq!(
        hex(source.to_words().as_bytes()),
        "00000000000000000000ffff0a0000010300000000000000"
    );
}
