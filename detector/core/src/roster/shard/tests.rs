//! Tests of the roster's texts.
#![expect(clippy::indexing_slicing, reason = "a test may panic")]

use proptest::prelude::*;

use super::{
    MAX_SHARD, MAX_SHARDS, RosterTextError, Shards, decode_copy, encode_copy, encode_members,
    encode_stewards, encode_unused, fit_members,
};
use crate::identity::MemberId;
use crate::roster::{MAX_MEMBERS, Member, PublicKey, Roster, StewardEntry};

fn roster(members: u8, stewards: u8) -> Roster {
    let member = |number: u8| Member {
        name: format!("n{number}"),
        uid: format!("uid-{number}"),
        addresses: vec![[10, 0, 0, number].into()],
        zone: format!("zone-{}", number % 3),
        key: (!number.is_multiple_of(5)).then_some(PublicKey([number; 32])),
        control_plane: number == 1,
        leaving: number == 2,
    };
    let steward = |number: u8| StewardEntry {
        id: MemberId::of_steward(&number.to_string()),
        node: format!("n{number}"),
        address: ([10, 0, 0, number], 274).into(),
        key: PublicKey([100 + number; 32]),
    };
    Roster::new((0..members).map(member), (0..stewards).map(steward).collect())
}

fn join_shards(texts: &[String], stewards: &str) -> Option<Roster> {
    let mut shards = Shards::default();
    for text in texts {
        shards.handle_members(text).unwrap();
    }
    shards.handle_stewards(stewards).unwrap();
    shards.roster()
}

#[test]
fn shards_form_a_roster_in_any_number_and_order() {
    let roster = roster(40, 3);
    for shards in 1..=MAX_SHARDS {
        let mut texts = encode_members(&roster, shards);
        assert_eq!(texts.len(), shards);
        texts.reverse();
        assert_eq!(
            join_shards(&texts, &encode_stewards(&roster)),
            Some(roster.clone())
        );
    }
}

#[test]
fn roster_uses_as_few_shards_as_possible() {
    let roster = roster(200, 3);
    let whole = encode_members(&roster, 1);
    let length = whole[0].len();
    assert_eq!(
        fit_members(&roster, length),
        Some(whole),
        "a text that just fits looks as it always did"
    );
    for (longest, shards) in [(length - 1, 3), (length * 2 / 5, 4), (length * 2 / 7, 5)] {
        let texts = fit_members(&roster, longest).unwrap();
        assert_eq!(texts.len(), shards, "{longest}");
        assert!(texts.iter().all(|text| text.len() <= longest));
        assert_eq!(
            join_shards(&texts, &encode_stewards(&roster)),
            Some(roster.clone())
        );
    }
    assert_eq!(fit_members(&roster, length / 5), None);
}

#[test]
fn largest_roster_of_usual_members_fits() {
    let member = |number: u16| Member {
        name: format!(
            "ip-10-{}-{}-7.eu-central-1.compute.internal",
            number >> 8,
            number & 255
        ),
        uid: format!("{number:08x}-0000-4000-8000-000000000000"),
        addresses: vec![[10, 0, 0, 1].into(), [0x2001, 0xdb8, 1, 2, 3, 4, 5, 6].into()],
        zone: "eu-central-1a".to_owned(),
        key: Some(PublicKey([7; 32])),
        control_plane: false,
        leaving: false,
    };
    let of = |members: usize| {
        let members = (0..u16::MAX).take(members).map(member);
        fit_members(&Roster::new(members, vec![]), MAX_SHARD)
            .unwrap()
            .len()
    };
    assert_eq!((of(3_400), of(5_000), of(MAX_MEMBERS)), (1, 3, 4));
}

#[test]
fn mix_of_old_and_new_shards_is_no_roster() {
    let (old, new) = (roster(40, 3), roster(41, 3));
    let (before, after) = (encode_members(&old, 4), encode_members(&new, 4));
    let changed = (1..4).find(|shard| before[*shard] != after[*shard]).unwrap();
    let mut shards = Shards::default();
    shards.handle_stewards(&encode_stewards(&old)).unwrap();
    for text in &before {
        shards.handle_members(text).unwrap();
    }
    assert_eq!(shards.roster(), Some(old));
    shards.handle_members(&after[changed]).unwrap();
    assert_eq!(shards.roster(), None, "shard 0 still names the old text");
    shards.handle_members(&after[0]).unwrap();
    assert_eq!(
        shards.roster(),
        Some(new.clone()),
        "only one of the others had changed"
    );
    // A watch may also show shard 0 first.
    shards.handle_members(&before[0]).unwrap();
    assert_eq!(shards.roster(), None);
    shards.handle_members(&after[0]).unwrap();
    assert_eq!(shards.roster(), Some(new));
}

#[test]
fn roster_waits_for_a_missing_shard() {
    let roster = roster(40, 3);
    let texts = encode_members(&roster, 4);
    for missing in 0..4 {
        let mut others = texts.clone();
        let last = others.remove(missing);
        let mut shards = Shards::default();
        shards.handle_stewards(&encode_stewards(&roster)).unwrap();
        for text in others {
            shards.handle_members(&text).unwrap();
        }
        assert_eq!(shards.roster(), None, "without shard {missing}");
        assert_eq!(shards.count(), if missing == 0 { 1 } else { 4 });
        shards.handle_members(&last).unwrap();
        assert_eq!(shards.roster(), Some(roster.clone()));
    }
}

#[test]
fn number_of_shards_can_grow_and_shrink() {
    let mut shards = Shards::default();
    shards.handle_stewards(&encode_stewards(&roster(1, 3))).unwrap();
    let mut last = None;
    for (members, number) in [
        (10, 1),
        (40, 3),
        (60, 5),
        (50, 4),
        (39, 3),
        (9, 1),
        (11, 1),
        (41, 3),
    ] {
        let next = roster(members, 3);
        let texts = encode_members(&next, number);
        // The stewards write shard 0 last.
        for text in texts.iter().skip(1) {
            shards.handle_members(text).unwrap();
            assert!(shards.roster().is_none_or(|roster| Some(roster) == last));
        }
        shards.handle_members(&texts[0]).unwrap();
        assert_eq!((shards.count(), shards.roster()), (number, Some(next.clone())));
        // Then they empty the shards that are left over.
        for unused in number.max(1)..MAX_SHARDS {
            shards.handle_members(&encode_unused(unused)).unwrap();
            assert_eq!(shards.roster(), Some(next.clone()));
        }
        last = Some(next);
    }
}

#[test]
fn shard_0_must_name_all_others() {
    let texts = encode_members(&roster(5, 1), 3);
    let mut shards = Shards::default();
    for text in [
        texts[0].replace("\"shards\":3", "\"shards\":2"),
        texts[1].replace("\"shards\":3", "\"shards\":1"),
        texts[1].replace("\"shards\":3", "\"shards\":4000000000"),
        texts[1].replace("\"shard\":1", "\"shard\":0"),
    ] {
        assert_eq!(
            shards.handle_members(&text),
            Err(RosterTextError::Range("shard")),
            "{text}"
        );
    }
}

#[test]
fn invalid_text_does_not_replace_the_last_valid_one() {
    let roster = roster(5, 1);
    let text = encode_members(&roster, 1).remove(0);
    let mut shards = Shards::default();
    shards.handle_members(&text).unwrap();
    shards.handle_stewards(&encode_stewards(&roster)).unwrap();
    let version = text.replace("\"version\":1", "\"version\":2");
    assert_eq!(shards.handle_members(&version), Err(RosterTextError::Version(2)));
    let shard = text.replace("\"shard\":0", "\"shard\":1");
    assert_eq!(
        shards.handle_members(&shard),
        Err(RosterTextError::Range("shard"))
    );
    let name = text.replace("\"n1\"", &format!("{:?}", "n".repeat(300)));
    assert_eq!(
        shards.handle_members(&name),
        Err(RosterTextError::Range("members"))
    );
    let long = " ".repeat(MAX_SHARD + 1);
    assert_eq!(
        shards.handle_members(&long),
        Err(RosterTextError::TooLarge(MAX_SHARD + 1, MAX_SHARD))
    );
    let key = text.replace("0101", "01zz");
    assert!(matches!(
        shards.handle_members(&key),
        Err(RosterTextError::Json(_))
    ));
    assert_eq!(shards.roster(), Some(roster));
}

#[test]
fn copy_holds_the_roster_and_hash_identifies_it() {
    let whole = roster(40, 3);
    assert_eq!(decode_copy(&encode_copy(&whole)), Ok(whole.clone()));
    let mut other = whole.clone();
    other.members.values_mut().next().unwrap().zone.push('x');
    assert_ne!(other.hash(), whole.hash());
    assert_ne!(roster(40, 2).hash(), whole.hash());
    assert_eq!(roster(40, 3).hash(), whole.hash());
}

#[test]
fn decode_ignores_unknown_fields() {
    let text = encode_copy(&roster(2, 1)).replacen("{\"name\"", "{\"later\":1,\"name\"", 1);
    assert_eq!(decode_copy(&text), Ok(roster(2, 1)));
}

proptest! {
    #[test]
    fn decode_never_panics_on_random_text(text in ".{0,200}", at in 0_usize..2_000, byte in any::<char>()) {
        let mut shards = Shards::default();
        let _result = (shards.handle_members(&text), shards.handle_stewards(&text), decode_copy(&text));
        let mut changed: Vec<char> = encode_copy(&roster(4, 2)).chars().collect();
        let at = at % changed.len();
        if let Some(place) = changed.get_mut(at) {
            *place = byte;
        }
        let _result = decode_copy(&String::from_iter(changed));
    }
}
