//! Texts that stewards keep in ConfigMaps, and files that a host keeps on its disk.
//! A new version must read those of the version before.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use detector::disk::StateDir;
use detector_controller::decide::action::StayReason;
use detector_controller::incident::{IncidentRecord as IncidentEntry, SCHEMA as INCIDENT_SCHEMA, Step};
use detector_controller::verdicts;
use detector_core::identity::{BootId, IncidentId, MemberId};
use detector_core::keys::HostKey;
use detector_core::keys::record::KeyRecord;
use detector_core::roster::shard::{self, Shards, decode_copy, encode_copy, encode_members, encode_stewards};
use detector_core::roster::{Member, PublicKey, Roster, StewardEntry, file};
use detector_k8s::call::WriteKind;
use detector_k8s::objects::ledger::{self, Ledger, LedgerEntry, Progress};

const EMPTY_LEDGER: &str = r#"{"v":1,"entries":[]}"#;

const LEDGER: &str = include_str!("stored/0.1.0-0d864b3/ledger").trim_ascii_end();

/// Written before an entry had a zone and the three flags, and by a later version that adds a field.
const OTHER_LEDGER: &str = concat!(
    r#"{"v":1,"entries":["#,
    r#"{"subject":"5555555555555555","node":"n2","uid":"uid-2","boot":"6666666666666666","#,
    r#""incident":"7777777777777777","steward":"8888888888888888","progress":"marked","later":1,"#,
    r#""verdict_ms":1767225600001}]}"#,
);

fn rebooting_entry() -> LedgerEntry {
    LedgerEntry {
        subject: MemberId(0x1111_1111_1111_1111),
        node: "n1".to_owned(),
        uid: "uid-1".to_owned(),
        zone: "a".to_owned(),
        boot: BootId(0x2222_2222_2222_2222),
        incident: IncidentId(0x3333_3333_3333_3333),
        steward: MemberId(0x4444_4444_4444_4444),
        progress: Progress::Leaving,
        reboot: true,
        shutdown: false,
        deaf: true,
        waits: true,
        awaits_turn: false,
        verdict_ms: 1_767_225_600_000,
        unknown: serde_json::Map::new(),
    }
}

fn dead_entry() -> LedgerEntry {
    LedgerEntry {
        subject: MemberId(0x5555_5555_5555_5555),
        node: "n2".to_owned(),
        uid: "uid-2".to_owned(),
        zone: String::new(),
        boot: BootId(0x6666_6666_6666_6666),
        incident: IncidentId(0x7777_7777_7777_7777),
        steward: MemberId(0x8888_8888_8888_8888),
        progress: Progress::Marked,
        reboot: false,
        shutdown: false,
        deaf: false,
        waits: false,
        awaits_turn: false,
        verdict_ms: 1_767_225_600_001,
        unknown: serde_json::Map::new(),
    }
}

fn ledger_of(entries: Vec<LedgerEntry>) -> Ledger {
    Ledger {
        v: 1,
        entries,
        unknown: serde_json::Map::new(),
    }
}

#[test]
fn ledger_keeps_its_text() {
    assert_eq!(ledger::KEY, "ledger");
    let ledger = ledger_of(vec![rebooting_entry(), dead_entry()]);
    assert_eq!(ledger.text(), LEDGER);
    assert_eq!(Ledger::parse(Some(LEDGER)), Ok(ledger));
    assert_eq!(Ledger::empty().text(), EMPTY_LEDGER);
    assert_eq!(Ledger::parse(Some(EMPTY_LEDGER)), Ok(ledger_of(Vec::new())));
    assert_eq!(Ledger::parse(None), Ok(ledger_of(Vec::new())));
}

#[test]
fn ledger_accepts_entries_of_other_versions() {
    let mut entry = dead_entry();
    entry.unknown.insert("later".into(), 1.into());
    assert_eq!(Ledger::parse(Some(OTHER_LEDGER)), Ok(ledger_of(vec![entry])));
}

#[test]
fn ledger_progress_keeps_its_names_and_order() -> serde_json::Result<()> {
    let steps = [
        Progress::Leaving,
        Progress::Condemned,
        Progress::Tainted,
        Progress::Marked,
        Progress::Deleted,
        Progress::Done,
        Progress::Revoked,
    ];
    let names = r#"["leaving","condemned","tainted","marked","deleted","done","revoked"]"#;
    assert!(steps.is_sorted_by(|earlier, later| earlier < later));
    assert_eq!(serde_json::to_string(&steps)?, names);
    assert_eq!(serde_json::from_str::<[Progress; 7]>(names)?, steps);
    Ok(())
}

#[test]
fn reasons_of_pods_that_cannot_move_keep_their_texts() {
    for (reason, text) in [
        (
            StayReason::BoundToHost,
            "bound to this host: it can run on no other node",
        ),
        (
            StayReason::VolumeOnHost,
            "has a volume that is bound to this host",
        ),
        (
            StayReason::ControlPlane,
            "static: it belongs to the control plane",
        ),
        (
            StayReason::FixedAddress,
            "has a fixed IP or MAC address, which no second pod may have",
        ),
        (
            StayReason::DataOnHost,
            "keeps data in a hostPath volume, and may be the only pod of its owner",
        ),
        (
            StayReason::ToleratesUnreachable,
            "tolerates an unreachable node without a time limit",
        ),
        (
            StayReason::NoSurge,
            "its owner allows no new pod beside the old one",
        ),
        (
            StayReason::ToleratesLong,
            "tolerates an unreachable node for more than 300 s",
        ),
        (
            StayReason::OwnerUnreadable,
            "its owner could not be read, and may allow no second pod",
        ),
    ] {
        assert_eq!(StayReason::from_text(text), Some(reason));
    }
}

#[test]
fn pause_switch_keeps_its_key_and_values() {
    assert_eq!(verdicts::PAUSED, "paused");
    let values = [None, Some("false"), Some("true"), Some("yes"), Some("")];
    assert_eq!(values.map(verdicts::is_paused), [false, false, true, true, true]);
}

const MEMBERS: &str = include_str!("stored/0.1.0-0d864b3/roster-members").trim_ascii_end();
const SHARDS: &str = include_str!("stored/0.1.0-89207b5/roster-members");
const STEWARDS: &str = include_str!("stored/0.1.0-0d864b3/roster-stewards").trim_ascii_end();
const COPY: &str = include_str!("stored/0.1.0-0d864b3/roster-copy").trim_ascii_end();
const COPY_WITH_REVISION: &str = include_str!("stored/0.1.0-89207b5/roster-copy").trim_ascii_end();

/// The key that the member `n1` has in these texts.
const MEMBER_KEY: PublicKey = PublicKey([
    0xa4, 0xe0, 0x92, 0x92, 0xb6, 0x51, 0xc2, 0x78, 0xb9, 0x77, 0x2c, 0x56, 0x9f, 0x5f, 0xa9, 0xbb, 0x13,
    0xd9, 0x06, 0xb4, 0x6a, 0xb6, 0x8c, 0x9d, 0xf9, 0xdc, 0x2b, 0x44, 0x09, 0xf8, 0xa2, 0x09,
]);
/// The key that the steward has in these texts.
const STEWARD_KEY: PublicKey = PublicKey([
    0xce, 0x8d, 0x3a, 0xd1, 0xcc, 0xb6, 0x33, 0xec, 0x7b, 0x70, 0xc1, 0x78, 0x14, 0xa5, 0xc7, 0x6e, 0xcd,
    0x02, 0x96, 0x85, 0x05, 0x0d, 0x34, 0x47, 0x45, 0xba, 0x05, 0x87, 0x0e, 0x58, 0x7d, 0x59,
]);

fn steward() -> StewardEntry {
    StewardEntry {
        id: MemberId(0xdbd7_c718_da08_7099),
        node: "n1".to_owned(),
        address: ([0xfd00, 0, 0, 0, 0, 0, 0, 1], 274).into(),
        key: STEWARD_KEY,
    }
}

/// Two members, of which the second one has the lower id, and a steward.
pub(super) fn roster() -> Roster {
    let one = Member {
        name: "n1".to_owned(),
        uid: "uid-1".to_owned(),
        addresses: vec![[10, 0, 0, 1].into(), [0xfd00, 0, 0, 0, 0, 0, 0, 1].into()],
        zone: "a".to_owned(),
        key: Some(MEMBER_KEY),
        control_plane: true,
        leaving: false,
    };
    let two = Member {
        name: "n2".to_owned(),
        uid: "uid-2".to_owned(),
        addresses: vec![[10, 0, 0, 2].into()],
        zone: String::new(),
        key: None,
        control_plane: false,
        leaving: true,
    };
    Roster {
        members: [
            (MemberId(0x46d7_dc5d_e469_fa12), one),
            (MemberId(0x03d6_1a35_ed0d_9391), two),
        ]
        .into(),
        stewards: vec![steward()],
    }
}

#[test]
fn roster_keeps_its_text_in_config_maps() {
    assert_eq!((shard::MEMBERS, shard::STEWARDS), ("members", "stewards"));
    // Only a larger roster has several texts. The first one then has the hashes of the others.
    let parts = Vec::from_iter(SHARDS.lines());
    assert_eq!(encode_members(&roster(), 1), [MEMBERS]);
    assert_eq!(encode_members(&roster(), 3), parts);
    assert_eq!(encode_stewards(&roster()), STEWARDS);
    for members in [vec![MEMBERS], parts] {
        let mut shards = Shards::default();
        assert_eq!(shards.handle_stewards(STEWARDS), Ok(()));
        for text in members {
            assert_eq!(shards.handle_members(text), Ok(()));
        }
        assert_eq!(shards.roster(), Some(roster()));
    }
}

#[test]
fn roster_keeps_its_text_on_disk() {
    assert_eq!(encode_copy(&roster()), COPY);
    assert_eq!(decode_copy(COPY), Ok(roster()));
}

/// The first member has only the fields without a default. The second one has a field of a later version.
#[test]
fn roster_accepts_members_of_other_versions() {
    let text = concat!(
        r#"{"version":1,"members":["#,
        r#"{"name":"n1","uid":"uid-1","addresses":["10.0.0.1"],"key":null},"#,
        r#"{"name":"n2","uid":"uid-2","addresses":["10.0.0.2"],"key":null,"zone":"b","later":1}"#,
        r#"],"stewards":[]}"#,
    );
    let member = |number: u8, zone: &str| Member {
        name: format!("n{number}"),
        uid: format!("uid-{number}"),
        addresses: vec![[10, 0, 0, number].into()],
        zone: zone.to_owned(),
        key: None,
        control_plane: false,
        leaving: false,
    };
    let members = [
        (MemberId(0x46d7_dc5d_e469_fa12), member(1, "")),
        (MemberId(0x03d6_1a35_ed0d_9391), member(2, "b")),
    ];
    let expected = Roster {
        members: members.into(),
        stewards: Vec::new(),
    };
    assert_eq!(decode_copy(text), Ok(expected));
}

#[test]
fn static_roster_file_keeps_its_fields() {
    let text = r#"
        [[members]]
        name = "n1"
        addresses = ["10.0.0.1", "fd00::1"]
        zone = "a"
        public_key = "a4e09292b651c278b9772c569f5fa9bb13d906b46ab68c9df9dc2b4409f8a209"
        control_plane = true

        [[members]]
        name = "n2"
        addresses = ["10.0.0.2"]
        public_key = "0202020202020202020202020202020202020202020202020202020202020202"

        [[stewards]]
        name = "s1"
        node = "n1"
        address = "[fd00::1]:274"
        public_key = "ce8d3ad1ccb633ec7b70c17814a5c76ecd029685050d344745ba05870e587d59"
    "#;
    let one = Member {
        name: "n1".to_owned(),
        uid: "n1".to_owned(),
        addresses: vec![[10, 0, 0, 1].into(), [0xfd00, 0, 0, 0, 0, 0, 0, 1].into()],
        zone: "a".to_owned(),
        key: Some(MEMBER_KEY),
        control_plane: true,
        leaving: false,
    };
    let two = Member {
        name: "n2".to_owned(),
        uid: "n2".to_owned(),
        addresses: vec![[10, 0, 0, 2].into()],
        zone: String::new(),
        key: Some(PublicKey([2; 32])),
        control_plane: false,
        leaving: false,
    };
    let expected = Roster {
        members: [
            (MemberId(0xc097_5b8b_fbde_e70d), one),
            (MemberId(0xc550_5cf2_71f7_ffd5), two),
        ]
        .into(),
        stewards: vec![steward()],
    };
    assert_eq!(file::parse(text), Ok(expected));
}

/// `detector keygen` prints it for the user to copy.
#[test]
fn static_roster_entry_keeps_its_text() {
    let entry = concat!(
        "[[members]]\n",
        "name = \"n1\"\n",
        "addresses = [\"ADDRESS\"]\n",
        "public_key = \"a4e09292b651c278b9772c569f5fa9bb13d906b46ab68c9df9dc2b4409f8a209\"\n",
    );
    assert_eq!(file::entry("n1", &MEMBER_KEY), entry);
}

const KEY_FILE: &str = include_str!("stored/0.1.0-0d864b3/key");

fn key_record() -> KeyRecord {
    KeyRecord {
        node_uid: "uid-1".to_owned(),
        key: HostKey([1; 32]),
    }
}

#[test]
fn key_file_keeps_its_text() {
    assert_eq!(key_record().encode(), KEY_FILE);
    assert_eq!(KeyRecord::decode(KEY_FILE), Ok(key_record()));
}

#[test]
fn state_directory_keeps_its_files() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let path = directory.path();
    let state = StateDir::open(path)?;
    state.write_key(&key_record())?;
    state.write_roster(&roster(), 7)?;
    assert_eq!(fs::read_to_string(path.join("key"))?, KEY_FILE);
    assert_eq!(fs::read_to_string(path.join("roster.json"))?, COPY_WITH_REVISION);
    for name in ["key", "roster.json"] {
        assert_eq!(
            fs::metadata(path.join(name))?.permissions().mode(),
            0o100_600,
            "{name}"
        );
    }
    assert_eq!(state.incidents().path(), path.join("incidents.jsonl"));
    Ok(())
}

#[test]
fn agent_reads_state_files_of_another_version() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let write = |name: &str, text: &str| {
        let file: &Path = &directory.path().join(name);
        fs::write(file, text)?;
        fs::set_permissions(file, Permissions::from_mode(0o600))
    };
    fs::set_permissions(directory.path(), Permissions::from_mode(0o700))?;
    write("key", KEY_FILE)?;
    write("roster.json", COPY)?;
    let state = StateDir::open(directory.path())?;
    assert_eq!(state.read_key()?, Some(key_record()));
    // Earlier versions stored no resource version. Each other roster from an API server is newer.
    assert_eq!(state.read_roster()?, Some((roster(), 1)));
    Ok(())
}

/// A file of 8 MiB becomes the older one.
#[test]
fn state_directory_keeps_two_files_of_incidents() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let mut incidents = StateDir::open(directory.path())?.incidents();
    let entry = IncidentEntry {
        v: INCIDENT_SCHEMA,
        incident: IncidentId(1),
        node: "n1".to_owned(),
        boot: BootId(2),
        steward: "n2".to_owned(),
        at_us: 3,
        wall_ms: 4,
        step: Step::Failed {
            write: WriteKind::Taint,
            object: "n1".to_owned(),
            reason: "x".repeat(60_000),
        },
    };
    for _ in 0..150 {
        incidents.append(&entry)?;
    }
    let files: Result<Vec<_>, _> = fs::read_dir(directory.path())?
        .map(|file| file.map(|file| file.file_name()))
        .collect();
    let mut names = files?;
    names.sort();
    assert_eq!(names, ["incidents.jsonl", "incidents.jsonl.1"]);
    Ok(())
}
