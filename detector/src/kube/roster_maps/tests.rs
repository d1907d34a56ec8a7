//! Tests of which ConfigMap is written next, and of what agents read meanwhile.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

use detector_core::roster::Member;

use super::*;

/// A roster of so many Nodes. About 3,700 of them fit into one ConfigMap.
fn roster(nodes: usize) -> Roster {
    let member = |number: usize| Member {
        name: format!("ip-10-0-{number:05}.eu-central-1.compute.internal"),
        uid: format!("{number:08}-0000-4000-8000-000000000000"),
        addresses: vec![[10, 0, 0, 1].into()],
        zone: "eu-central-1a".into(),
        key: Some(detector_core::roster::PublicKey([7; 32])),
        control_plane: false,
        leaving: false,
    };
    Roster::new((0..nodes).map(member), vec![])
}

/// A steward's view of the ConfigMaps, and an agent that reads them.
struct Harness {
    maps: RosterMaps,
    agent: Shards,
    version: u32,
}

impl Harness {
    /// No ConfigMap exists yet.
    fn new() -> Self {
        let mut harness = Self {
            maps: RosterMaps::default(),
            agent: Shards::default(),
            version: 0,
        };
        for shard in 0..MAX_SHARDS {
            harness.maps.handle_map(shard, None);
        }
        let stewards = shard::encode_stewards(&Roster::default());
        harness.agent.handle_stewards(&stewards).unwrap();
        harness
    }

    fn set(&mut self, roster: &Roster) {
        self.maps.handle_change();
        if self.maps.needs_roster() {
            self.maps.set_roster(roster, roster.members.len());
        }
    }

    /// Does the next write. Returns the number of the ConfigMap.
    fn write(&mut self) -> Option<usize> {
        let write = self.maps.next_write()?;
        let shard = names::ROSTER_SHARDS
            .iter()
            .position(|name| *name == write.name)
            .unwrap();
        let (_, text) = write.data.unwrap();
        self.agent.handle_members(&text).unwrap();
        self.version += 1;
        let state = ConfigMapState {
            resource_version: self.version.to_string(),
            text: Some(text),
        };
        assert!(self.maps.handle_map(shard, Some(state)));
        Some(shard)
    }

    /// Does all writes. Until shard 0 is written, the agent must read `before`, or nothing.
    fn write_all(&mut self, before: Option<&Roster>) -> Vec<usize> {
        let mut shards = Vec::new();
        while let Some(shard) = self.write() {
            shards.push(shard);
            if !shards.contains(&0) {
                let read = self.agent.roster();
                assert!(read.is_none() || read.as_ref() == before);
            }
        }
        assert!(!self.maps.needs_check());
        shards
    }
}

#[test]
fn large_roster_is_written_with_the_first_config_map_last() {
    let mut harness = Harness::new();
    let mut nodes = roster(5_000);
    harness.set(&nodes);
    assert_eq!(harness.write_all(None), [1, 2, 0]);
    assert_eq!(harness.agent.roster().as_ref(), Some(&nodes));
    let before = nodes.clone();
    let changed = nodes.members.values_mut().next().unwrap();
    changed.leaving = true;
    harness.set(&nodes);
    let shards = harness.write_all(Some(&before));
    assert_eq!(
        (shards.len(), shards[1]),
        (2, 0),
        "only one of the others has changed"
    );
    assert_eq!(harness.agent.roster().as_ref(), Some(&nodes));
}

#[test]
fn roster_grows_beyond_one_config_map_and_shrinks_again() {
    let mut harness = Harness::new();
    let (small, large) = (roster(3_500), roster(4_500));
    for (next, before, shards) in [
        (&small, None, &[0][..]),
        (&large, Some(&small), &[1, 2, 0]),
        (&small, Some(&large), &[0, 1, 2]),
    ] {
        harness.set(next);
        assert_eq!(harness.write_all(before), shards);
        assert_eq!(harness.agent.roster().as_ref(), Some(next));
    }
    let text = &shard::encode_members(&small, 1)[0];
    assert_eq!(
        harness.maps.shown_text(0),
        Some(text.as_str()),
        "it looks as if it had never grown"
    );
}

#[test]
fn half_written_roster_is_completed_while_nodes_change() {
    let mut harness = Harness::new();
    harness.set(&roster(4_500));
    harness.write_all(None);
    let mut complete = 0;
    for nodes in 4_501..4_531 {
        // A Node joins before each write.
        harness.set(&roster(nodes));
        harness.write().unwrap();
        complete += usize::from(harness.agent.roster().is_some());
    }
    assert!(complete >= 10, "{complete} of 30 writes have completed a roster");
}

#[test]
fn nothing_is_written_before_the_config_map_is_known() {
    let mut maps = RosterMaps::default();
    maps.handle_change();
    maps.set_roster(&roster(3), 3);
    assert_eq!(maps.next_write(), None);
    assert!(!maps.needs_check(), "the next change starts the next check");
    maps.handle_map(0, None);
    assert!(maps.needs_check());
    assert_eq!(maps.next_write().unwrap().name, names::ROSTER);
}

#[test]
fn operator_is_warned_long_before_a_limit() {
    for (nodes, bytes, room) in [
        (3_900, Some(MAX_SHARD), Room::Enough),
        (8_000, Some(MAX_SHARD * 2), Room::Enough),
        (8_001, Some(MAX_SHARD * 2), Room::Scarce),
        (5_000, Some(ROOM * 81 / 100), Room::Scarce),
        (10_000, Some(MAX_SHARD * 3), Room::Scarce),
        (10_001, Some(MAX_SHARD * 3), Room::Exceeded),
        (9_000, None, Room::Exceeded),
    ] {
        assert_eq!(Room::of(nodes, bytes), room, "{nodes} Nodes, {bytes:?} bytes");
    }
}

#[test]
fn steward_that_was_overtaken_does_not_bring_its_older_roster_back() {
    let mut harness = Harness::new();
    harness.set(&roster(4_500));
    assert_eq!(harness.write(), Some(1));
    let newer = roster(4_510);
    harness.set(&newer);
    for (shard, text) in shard::encode_members(&newer, 3).into_iter().enumerate().rev() {
        let state = ConfigMapState {
            resource_version: "100".into(),
            text: Some(text),
        };
        harness.maps.handle_map(shard, Some(state));
    }
    harness.set(&newer);
    assert_eq!(harness.write(), None);
}
