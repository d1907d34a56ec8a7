//! Tests of the gossip: how fast news spread and what this costs, and what a hostile member can do.

#![expect(
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test may panic, and shows its measurements"
)]

mod hostile;
mod mesh;
mod roster_copy;
mod steward_news;

use std::time::Duration;

use detector_common::packet::health;

use super::{CATCH_UP_INTERVAL, OWN_INTERVAL, START_INTERVAL};
use crate::identity::MemberId;
use crate::message::news::LostSubject;
use crate::roster::RosterVersion;

use mesh::{Mesh, TICK};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the times after which each member knows new news of these authors, one after the other, in ms and sorted.
fn spread(mesh: &mut Mesh, authors: &[MemberId]) -> Vec<u128> {
    let mut times = Vec::new();
    for author in authors {
        let begin = mesh.now;
        let version = mesh.version(*author, *author);
        mesh.node(*author)
            .update_own(health::KUBELET_DOWN, Vec::new(), begin);
        let mut waiting = mesh.ids();
        while !waiting.is_empty() {
            assert!(
                mesh.now.since(begin) < SECOND * 120,
                "{} members know nothing",
                waiting.len()
            );
            mesh.tick();
            let before = waiting.len();
            waiting.retain(|id| mesh.version(*id, *author) == version);
            times.extend(vec![mesh.now.since(begin).as_millis(); before - waiting.len()]);
        }
    }
    times.sort_unstable();
    times
}

#[test]
fn news_reach_a_thousand_members_within_a_second() {
    for loss in [0, 200] {
        let mut mesh = Mesh::settled(1_000);
        mesh.loss = loss;
        let authors: Vec<MemberId> = mesh.ids().into_iter().step_by(125).collect();
        let times = spread(&mut mesh, &authors);
        let at = |permille: usize| times[(times.len() - 1) * permille / 1_000];
        let (median, p99, p999, last) = (at(500), at(990), at(999), at(1_000));
        println!(
            "loss {} %: median {median} ms, p99 {p99} ms, p99.9 {p999} ms, last {last} ms",
            loss / 10
        );
        assert!(p99 < 1_000);
    }
}

#[test]
fn quiet_mesh_sends_almost_nothing() {
    let mut mesh = Mesh::settled(1_000);
    let idle = mesh.rate(SECOND * 60);
    steward_news::add_steward(&mut mesh);
    let signed = steward_news::news(1, RosterVersion::default()).sign(&steward_news::key());
    let (first, now) = (mesh.ids()[0], mesh.now);
    mesh.node(first).handle_steward_news(&signed, now);
    // A steward writes news each minute.
    let steward = mesh.rate(SECOND * 60) - idle;
    // A host dies. Its eight observers say so at the same time.
    let dead = mesh.ids()[500];
    let observers = mesh.rings.observers(dead).to_vec();
    for observer in observers {
        let lost = LostSubject {
            subject: dead,
            silence: SECOND,
        };
        let now = mesh.now;
        mesh.node(observer).update_own(0, vec![lost], now);
    }
    let change = mesh.rate(SECOND);
    println!(
        "bytes per second and member: {idle:.0} idle, {steward:.0} for each steward, {change:.0} in the second after a death"
    );
    assert!(idle < 100.0);
    assert!(steward < 100.0);
    assert!(change < 10_000.0);
}

#[test]
fn new_process_catches_up_by_digests() {
    let mut mesh = Mesh::settled(1_000);
    let ids = mesh.ids();
    mesh.restart(ids[7], ids.iter().copied());
    let begin = mesh.now;
    while mesh.node(ids[7]).snapshot(begin).news.len() < ids.len() {
        assert!(mesh.now.since(begin) < START_INTERVAL * 2 + CATCH_UP_INTERVAL * 8);
        mesh.tick();
    }
    // The news of the last process are still true. So the new one does not write any.
    mesh.run(SECOND * 2);
    let now = mesh.now;
    mesh.node(ids[7]).update_own(0, Vec::new(), now);
    assert_eq!(mesh.version(ids[7], ids[7]), 1);
    mesh.node(ids[7]).update_own(health::LEAVING, Vec::new(), now);
    mesh.run(SECOND);
    assert!(ids.iter().all(|id| mesh.version(*id, ids[7]) == 2));
}

#[test]
fn healed_members_learn_what_they_missed() {
    let mut mesh = Mesh::settled(20);
    let ids = mesh.ids();
    mesh.loss = 1_000;
    let now = mesh.now;
    mesh.node(ids[0])
        .update_own(health::STORAGE_FAULT, Vec::new(), now);
    mesh.run(SECOND * 60);
    assert_eq!(mesh.version(ids[1], ids[0]), 1);
    mesh.loss = 0;
    mesh.run(SECOND * 60);
    assert!(ids.iter().all(|id| mesh.version(*id, ids[0]) == 2));
    let now = mesh.now;
    let news = mesh.node(ids[1]).snapshot(now).news;
    let news = news.iter().find(|news| news.author == ids[0]).unwrap();
    let age = SECOND * 120;
    assert!(news.health == health::STORAGE_FAULT && news.age <= age && news.age + TICK * 8 > age);
}

#[test]
fn changes_of_one_member_are_limited_to_one_a_second() {
    let mut mesh = Mesh::settled(3);
    let id = mesh.ids()[0];
    let begin = mesh.now;
    while mesh.now.since(begin) < OWN_INTERVAL * 10 {
        let flapping = if mesh.version(id, id).is_multiple_of(2) {
            0
        } else {
            health::NETWORK_FAULT
        };
        let now = mesh.now;
        mesh.node(id).update_own(flapping, Vec::new(), now);
        mesh.tick();
    }
    assert_eq!(mesh.version(id, id), 11);
}
