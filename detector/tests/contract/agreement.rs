//! Values that each host computes alone and that must be equal on all hosts.
//! If two versions disagree, observers probe the wrong members or nobody accepts their reports.

use std::collections::BTreeMap;

use detector_common::state::{Arrival, PeerKey, PeerState};
use detector_common::word::Word;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::keys::HostKey;
use detector_core::observer::{Command, Observer, SubjectConfig};
use detector_core::peer_states::PeerStates;
use detector_core::profile::Profile;
use detector_core::rings::Rings;
use detector_core::roster::{Member, PublicKey, Roster};
use detector_core::time::Instant;

use super::texts::roster;
use super::wire::hex;

#[test]
fn ids_keep_their_values() {
    let uid = "5f0c7c4e-3c6f-4f57-9a0e-6d6f1f1c2b3a";
    assert_eq!(MemberId::of_node(uid), MemberId(0x9ec3_49bb_d756_15f1));
    assert_eq!(MemberId::of_node("n1"), MemberId(0xc097_5b8b_fbde_e70d));
    assert_eq!(MemberId::of_steward("s1"), MemberId(0xdbd7_c718_da08_7099));
    let boot = "0f6b1c7e-2a55-4f2b-8a3f-3d9c5b7e1a90\n";
    assert_eq!(BootId::of(boot), BootId(0xa79f_d1aa_8d07_4fb3));
    let observer = MemberId(0x1111_1111_1111_1111);
    let incident = IncidentId::mint(observer, BootId(0x3333_3333_3333_3333), 0x0000_0005_0000_0007);
    assert_eq!(incident, IncidentId(0x3036_0ec9_33df_ecdf));
}

#[test]
fn ids_keep_their_text() {
    let id = MemberId(0x0000_5b8b_fbde_e70d);
    assert_eq!(id.to_string(), "00005b8bfbdee70d");
    assert_eq!("00005b8bfbdee70d".parse(), Ok(id));
}

#[test]
fn public_key_keeps_its_text() {
    let text = "a4e09292b651c278b9772c569f5fa9bb13d906b46ab68c9df9dc2b4409f8a209";
    let key = HostKey([1; 32]).public();
    assert_eq!(key.to_string(), text);
    assert_eq!(text.parse(), Ok(key));
}

#[test]
fn two_members_derive_fixed_keys() {
    let [one, other] = [HostKey([1; 32]), HostKey([2; 32])];
    for pair in [one.pair(&other.public()), other.pair(&one.public())] {
        let secret = pair.as_ref().map(|pair| hex(&pair.0));
        assert_eq!(
            secret.as_deref(),
            Some("fc6e6b3666d9e38d0318e9ce52ba8f2b075333caaba66ebd8785bd14d7d0091d")
        );
        let tag_key = PeerKey {
            k0: 0xb84d_8dff_cebc_1aa6,
            k1: 0xfa02_bb72_9af9_f7c9,
            id: 0x44ac,
        };
        assert_eq!(pair.as_ref().map(|pair| pair.tag_key()), Some(tag_key));
        let sender = MemberId(0x1111_1111_1111_1111);
        let (from, to) = (0x3333_3333_3333_3333, 0x4444_4444_4444_4444);
        let sealing_key = pair.map(|pair| hex(&pair.sealing_key(sender, from, to).0));
        assert_eq!(
            sealing_key.as_deref(),
            Some("d36419a383d752ac8f125e56cabd63d6faa566ca44bdf438598c24d949eb95bc")
        );
    }
}

/// Members 1 to `count`, in zones of different sizes.
fn members(count: u64) -> Roster {
    let member = |number: u64| Member {
        name: format!("n{number}"),
        uid: format!("uid-{number}"),
        addresses: Vec::new(),
        zone: match number {
            1..=13 => "a",
            14..=17 => "b",
            18..=19 => "c",
            _ => "",
        }
        .to_owned(),
        key: Some(PublicKey([1; 32])),
        control_plane: false,
        leaving: false,
    };
    Roster {
        members: (1..=count)
            .map(|number| (MemberId(number), member(number)))
            .collect(),
        stewards: Vec::new(),
    }
}

#[test]
fn roster_gives_each_member_fixed_observers() {
    let expected = [
        (1, [2, 4, 12, 14, 16, 18, 19, 20]),
        (2, [1, 3, 5, 6, 10, 14, 15, 16]),
        (3, [4, 9, 11, 14, 15, 16, 18, 19]),
        (4, [2, 3, 8, 14, 15, 17, 18, 20]),
        (5, [2, 9, 13, 14, 15, 16, 19, 20]),
        (6, [3, 9, 13, 14, 16, 17, 18, 20]),
        (7, [10, 11, 12, 14, 15, 16, 19, 20]),
        (8, [3, 10, 11, 13, 14, 15, 17, 18]),
        (9, [1, 2, 4, 5, 14, 16, 17, 18]),
        (10, [3, 4, 7, 12, 14, 15, 18, 20]),
        (11, [5, 6, 10, 12, 14, 16, 17, 19]),
        (12, [4, 5, 8, 15, 16, 17, 19, 20]),
        (13, [1, 3, 5, 15, 16, 17, 18, 19]),
        (14, [2, 6, 7, 13, 15, 16, 17, 19]),
        (15, [7, 8, 11, 14, 16, 17, 18, 19]),
        (16, [1, 8, 13, 14, 15, 17, 18, 19]),
        (17, [1, 9, 12, 14, 16, 18, 19, 20]),
        (18, [1, 6, 7, 12, 14, 15, 16, 19]),
        (19, [8, 10, 13, 15, 16, 17, 18, 20]),
        (20, [5, 6, 10, 15, 16, 17, 18, 19]),
    ];
    let mut roster = members(21);
    // Nobody can probe a member without a key, so it does not count.
    if let Some(member) = roster.members.get_mut(&MemberId(21)) {
        member.key = None;
    }
    let rings = Rings::new(&roster);
    let observers: BTreeMap<u64, Vec<u64>> = rings
        .iter()
        .map(|(subject, observers)| (subject.0, observers.iter().map(|observer| observer.0).collect()))
        .collect();
    assert_eq!(
        observers,
        expected
            .map(|(subject, observers)| (subject, observers.to_vec()))
            .into()
    );
}

#[test]
fn members_of_a_small_roster_observe_each_other() {
    let rings = Rings::new(&members(3));
    let observers = [1, 2, 3].map(|subject| rings.observers(MemberId(subject)));
    let [one, two, three] = [1, 2, 3].map(MemberId);
    assert_eq!(observers, [[two, three], [one, three], [one, two]]);
}

const MILLISECOND: u64 = 1_000_000;

/// The echoes of one subject.
#[derive(Default)]
struct Echoes(PeerState);

impl PeerStates for Echoes {
    fn state(&self, _peer: MemberId) -> Option<PeerState> {
        Some(self.0.clone())
    }
}

impl Echoes {
    /// The subject answers at once. The clock of the observer is `ahead` of its clock.
    fn note(&self, sequence: u64, at: Instant, ahead: u64) {
        self.0.echoed_at.set(at.0);
        self.0.echoed_boot.set(1);
        self.0.echoed_offset.set(ahead.wrapping_neg());
        let arrival = self.0.arrivals.get(Arrival::slot(sequence));
        arrival
            .into_iter()
            .for_each(|word: &Word| word.set(Arrival::pack(sequence, at.0).0));
    }
}

/// Time of the last probe within 3.36 s, in ms by the clock of the subject.
fn last_probe(observer: u64) -> u64 {
    let ahead = observer * 7_777_777_777;
    let start = Instant(ahead);
    let end = Instant(ahead + 3_360 * MILLISECOND);
    let subject = SubjectConfig {
        id: MemberId(99),
        addresses: vec![([127, 0, 0, 1], 273).into()],
        key: PeerKey { k0: 1, k1: 2, id: 3 },
        observers: [8, 1, 7, 2, 6, 3, 5, 4].map(MemberId).into(),
    };
    let mut machine = Observer::new(MemberId(observer), 1, Profile::LAN, start);
    machine.set_subjects(vec![subject], &[], start);
    let echoes = Echoes::default();
    let mut last = start;
    while machine.poll_timeout() < end {
        let now = machine.poll_timeout();
        machine.handle_timeout(now, &echoes);
        while let Some(command) = machine.poll_command() {
            if let Command::Probe { packet, .. } = command {
                echoes.note(packet.sequence.get(), now, ahead);
                last = now;
            }
        }
    }
    (last.0 - ahead) / MILLISECOND
}

/// Each observer has its own 20 ms in a period of 160 ms. The order of the ids decides which.
#[test]
fn observers_take_turns_by_the_clock_of_the_subject() {
    let probes = [1, 2, 3, 4, 5, 6, 7, 8].map(last_probe);
    assert_eq!(probes, [3_200, 3_220, 3_240, 3_260, 3_280, 3_300, 3_320, 3_340]);
}

#[test]
fn roster_keeps_its_hash() {
    assert_eq!(roster().hash(), 0x75c8_4e3a_9f09_338b);
}

#[test]
fn profiles_keep_their_hashes() {
    let hashes = Profile::NAMED.map(|(name, profile)| (name, profile.config_hash()));
    assert_eq!(
        hashes,
        [
            ("lan", 0xb1d3_bba7_0d58_d0c2),
            ("fast", 0xebef_17e1_9c6b_b3ce),
            ("cloud", 0x5fc6_2606_5f15_1c47),
            ("wan", 0x3750_8105_0611_241a),
        ]
    );
}
