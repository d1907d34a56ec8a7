//! The formats of the gate. A version that misreads one of them could open a gate, or count a vote that is none.

use std::mem::offset_of;
use std::time::Duration;

use detector_common::gate::{GATE_LAYOUT, GateMap, GuardId, LEASE_NS, LastPackets, Order, Permit, Setting};
use detector_common::packet::{Packet, kind};
use detector_core::gate::{Ballot, GateNotice, GateState, GateStatus, LapseStatus, Obstacle, Record, Terms};
use detector_core::identity::{BootId, MemberId};
use detector_core::message::Message;
use detector_core::mode::Mode;
use detector_core::names;
use serde_json::json;
use zerocopy::IntoBytes as _;

use crate::wire::{check_message, hex};

const GUARD: GuardId = GuardId { member: 1, run: 2 };

#[test]
fn permit_keeps_its_place_in_a_probe() {
    for (order, number) in [(Order::Grant, 1), (Order::Release, 2)] {
        let mut probe = Packet::new(kind::PROBE, 0);
        let permit = Permit {
            guard: GUARD,
            host: 3,
            boot: 4,
            epoch: 5,
            time: 6,
            order,
        };
        permit.write(&mut probe);
        let wanted = format!("{:016x}{:016x}{number:08x}{:08x}", 6, 2, 5);
        assert_eq!(probe.as_bytes().get(56..80).map(hex), Some(wanted));
    }
}

#[test]
fn ballot_vote_and_notice_keep_their_bytes() {
    let ballot = Ballot {
        guard: GUARD,
        host: MemberId(3),
        boot: BootId(4),
        epoch: 5,
        pause: Duration::from_nanos(6),
    };
    let body =
        "0000000000000001 0000000000000002 0000000000000003 0000000000000004 00000005 0000000000000006";
    check_message(&Message::Ballot(ballot), &format!("14 {body}"));
    check_message(&Message::Vote(ballot), &format!("15 {body}"));
    for (mode, has_waiting_pod, bytes) in [
        (Mode::Enforce, None, "01 02"),
        (Mode::Observe, Some(true), "00 01"),
    ] {
        let notice = GateNotice {
            mode,
            has_waiting_pod,
            digest: 7,
        };
        check_message(
            &Message::GateNotice(notice),
            &format!("16 {bytes} 0000000000000007"),
        );
    }
}

#[test]
fn status_keeps_its_bytes_and_its_json() {
    let status = GateStatus {
        state: GateState::Shut,
        obstacle: Some(Obstacle::Fenced),
        observed: LapseStatus::default(),
        enforced: LapseStatus {
            times: 1,
            total_ms: 2,
            longest_ms: 3,
            packets: 4,
        },
    };
    let numbers = [0, 0, 0, 0, 1, 2, 3, 4].map(|number| format!("{number:016x}"));
    check_message(
        &Message::GateStatus(status),
        &format!("17 03 10 {}", numbers.concat()),
    );
    let enforced = json!({"times": 1, "total_ms": 2, "longest_ms": 3, "packets": 4});
    assert_eq!(
        json!(status),
        json!({"state": "shut", "obstacle": "fenced", "enforced": enforced})
    );
}

#[test]
fn obstacles_keep_their_bytes_and_their_words() {
    let words = "invalid_label hypervisor wan_profile no_tcx socket_echo tunnel hooks shared_cgroup storage_adapter rdma \
                 sr_iov no_waiting_pod few_guards withdrawn node_unwritten fenced no_answer port_range no_reboot \
                 one_zone container private_pins";
    let wanted: Vec<_> = (1..).zip(words.split(' ').map(|word| json!(word))).collect();
    let known = Obstacle::KNOWN.map(|obstacle| (obstacle as u8, json!(obstacle)));
    assert_eq!(known.as_slice(), wanted);
    let later = serde_json::from_value(json!("word_of_a_later_version"));
    assert_eq!(later.ok(), Some(Obstacle::Unknown));
}

#[test]
fn label_and_annotation_keep_their_name_and_text() {
    assert_eq!(names::GATE, "node-failure-detector.io/gate");
    let record = Record {
        boot: BootId(4),
        epoch: 5,
        terms: Terms {
            guards: vec![GUARD],
            pause: Duration::from_secs(30),
            mode: Mode::Enforce,
        },
    };
    let text = include_str!("stored/0.1.0-cff910b/gate").trim_end();
    assert_eq!(record.to_string(), text);
    assert_eq!(Record::parse(text), Some(record));
}

#[test]
fn pinned_gate_keeps_its_record() {
    let map = GateMap::default();
    let setting = Setting {
        host: 3,
        boot: 4,
        epoch: 5,
        guards: [GUARD, GuardId::default(), GuardId::default()],
        drops: true,
    };
    map.gate.set(&setting, 0);
    map.gate.quit(6);
    assert_eq!(
        (GATE_LAYOUT, LEASE_NS, LastPackets::WORDS),
        (2, 2_000_000_000, 24)
    );
    assert_eq!(map.gate.to_words(), [5, LEASE_NS, 1, 6, 3, 4, 1, 0, 0, 2, 0, 0]);
    let ends = [
        offset_of!(GateMap, agent_cgroup),
        offset_of!(GateMap, observed),
        offset_of!(GateMap, enforced),
        size_of::<GateMap>(),
    ];
    assert_eq!(ends, [96, 104, 144, 184]);
}
