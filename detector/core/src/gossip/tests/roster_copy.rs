//! Tests of the copies of a roster. Some members get no roster from the API server any more.

use std::time::Duration;

use super::SECOND;
use super::mesh::{Mesh, TICK};
use super::steward_news::{add_steward, key, news};
use crate::identity::MemberId;
use crate::message::RosterPart;
use crate::roster::shard::RosterCopy;
use crate::roster::{Member, Roster, RosterRevision, RosterVersion};

/// A roster with so many members. Its text has about 150 bytes for each.
fn roster(members: u32) -> Roster {
    let member = |number: u32| Member {
        name: format!("node-{number}"),
        uid: format!("uid-{number}"),
        addresses: vec![number.to_be_bytes().into()],
        zone: String::new(),
        key: None,
        control_plane: false,
        leaving: false,
    };
    Roster::new((1..=members).map(member), Vec::new())
}

fn version(newest: u64, roster: &RosterCopy) -> RosterVersion {
    RosterVersion {
        revision: RosterRevision {
            newest,
            complete: 300,
        },
        digest: roster.digest,
    }
}

/// A mesh in which the first members have an old roster, and all others a new one. A steward has signed the new one.
fn divided(members: u64, outdated: usize) -> (Mesh, Vec<MemberId>, RosterVersion) {
    let mut mesh = Mesh::settled(members);
    add_steward(&mut mesh);
    let (old, new) = (RosterCopy::of(&roster(999)), RosterCopy::of(&roster(1_000)));
    let version = version(200, &new);
    let ids = mesh.ids();
    let (first, others) = ids.split_at(outdated);
    for id in first {
        mesh.node(*id).set_roster(old.clone(), 100);
    }
    for id in others {
        mesh.node(*id).set_roster(new.clone(), 200);
    }
    let now = mesh.now;
    let signed = news(1, version).sign(&key());
    mesh.node(ids[5]).handle_steward_news(&signed, now);
    (mesh, first.to_vec(), version)
}

#[test]
fn member_without_api_server_copies_the_newest_roster() {
    let (mut mesh, outdated, version) = divided(20, 2);
    mesh.loss = 100;
    mesh.run(SECOND * 9);
    assert!(mesh.rosters.is_empty(), "the API server may still send it");
    mesh.run(SECOND * 60);
    let receivers: Vec<MemberId> = mesh.rosters.iter().map(|(id, _)| *id).collect();
    assert!(receivers.len() == 2 && outdated.iter().all(|id| receivers.contains(id)));
    for (_, received) in &mesh.rosters {
        assert_eq!(received.version, version);
        assert_eq!(received.read(), Ok(roster(1_000)));
        let mut changed = received.clone();
        changed.text.push(b' ');
        assert!(changed.read().unwrap_err().contains("digest"));
    }
}

#[test]
fn only_a_heard_steward_with_the_same_roster_confirms_it() {
    let (mut mesh, outdated, _) = divided(20, 1);
    mesh.run(SECOND * 5);
    let current = mesh.ids()[5];
    assert_eq!(mesh.node(current).confirmed_revision(|_| true), 300);
    assert_eq!(mesh.node(current).confirmed_revision(|_| false), 0);
    let outdated = mesh.node(outdated[0]);
    assert_eq!(outdated.confirmed_revision(|_| true), 0);
    outdated.set_roster(RosterCopy::of(&roster(1_000)), 200);
    assert_eq!(outdated.confirmed_revision(|_| true), 300);
}

/// Anybody can send a part with the right digest. It is no secret.
#[test]
fn only_the_agent_that_was_asked_can_answer() {
    let (mut mesh, outdated, version) = divided(20, 2);
    let (id, begin) = (outdated[0], mesh.now);
    while mesh.rosters.iter().all(|(receiver, _)| *receiver != id) {
        let now = mesh.now;
        assert!(now.since(begin) < SECOND * 100);
        let part = RosterPart {
            digest: version.digest,
            offset: 0,
            total: 1,
            bytes: vec![0],
        };
        assert_eq!(mesh.node(id).handle_roster_part(MemberId(999), &part, now), None);
        mesh.tick();
    }
    let (_, received) = mesh.rosters.iter().find(|(receiver, _)| *receiver == id).unwrap();
    assert_eq!(received.read(), Ok(roster(1_000)));
}

#[test]
fn nothing_is_copied_when_the_api_server_sends_it_in_time() {
    let (mut mesh, outdated, _) = divided(20, 2);
    mesh.run(SECOND * 5);
    let before = mesh.messages;
    for id in &outdated {
        mesh.node(*id).set_roster(RosterCopy::of(&roster(1_000)), 200);
    }
    mesh.run(SECOND * 60);
    assert!(mesh.rosters.is_empty());
    assert!(mesh.messages - before < 20 * 2 * 7, "only digests");
}

#[test]
fn older_or_local_rosters_are_never_replaced() {
    for revision in [0, 200, 300] {
        let (mut mesh, outdated, _) = divided(20, 1);
        mesh.node(outdated[0])
            .set_roster(RosterCopy::of(&roster(999)), revision);
        mesh.run(SECOND * 60);
        assert!(mesh.rosters.is_empty(), "revision {revision}");
    }
}

/// Nobody has the new roster, so each request is in vain.
#[test]
fn search_for_a_lost_roster_costs_little() {
    let (mut mesh, _, _) = divided(20, 20);
    mesh.run(SECOND * 30);
    let rate = mesh.rate(SECOND * 600);
    assert!(rate < 200.0, "{rate:.0} bytes a second");
}

#[test]
fn copy_for_five_thousand_members_takes_seconds() {
    let (mut mesh, outdated, _) = divided(20, 1);
    let large = RosterCopy::of(&roster(5_000));
    let version = version(201, &large);
    let ids = mesh.ids();
    for id in &ids[1..] {
        mesh.node(*id).set_roster(large.clone(), 201);
    }
    let begin = mesh.now;
    let signed = news(2, version).sign(&key());
    mesh.node(outdated[0]).handle_steward_news(&signed, begin);
    while mesh.rosters.is_empty() {
        assert!(mesh.now.since(begin) < SECOND * 30);
        mesh.tick();
    }
    // Each part needs three ticks here, and the wait for the API server comes first.
    let parts = u32::try_from(large.text.len() / 1_000).unwrap() + 1;
    let expected = Duration::from_secs(10) + TICK * 3 * parts;
    assert!(mesh.now.since(begin) < expected + SECOND);
}
