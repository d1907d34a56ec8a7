//! Tests of when a steward writes which ConfigMap.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod pace;

use serde_json::json;

use super::*;
use crate::kube::steward_list::{FORGOTTEN, NEVER_HEARD, stewards_of};
use detector_core::roster::PublicKey;

const T: Instant = Instant(1_000_000_000_000);

fn steward(n: u8) -> StewardEntry {
    StewardEntry {
        id: MemberId(u64::from(n)),
        node: format!("n{n}"),
        address: ([10, 0, 0, n], 274).into(),
        key: PublicKey([n; 32]),
    }
}

fn member(name: &str) -> Member {
    Member {
        name: name.into(),
        uid: format!("uid-{name}"),
        addresses: vec![],
        zone: String::new(),
        key: None,
        control_plane: false,
        leaving: false,
    }
}

fn stewards(list: &[StewardEntry]) -> Option<ConfigMapState> {
    Some(ConfigMapState {
        resource_version: "5".into(),
        text: Some(shard::encode_stewards(&Roster::new([], list.to_vec()))),
    })
}

/// A publisher that has seen an empty ledger, a roster without text, and these stewards.
fn publisher(own: u8, list: &[StewardEntry]) -> Publisher {
    let mut publisher = Publisher::new(steward(own), false, Mode::Enforce);
    publisher.handle_map(names::STEWARDS, stewards(list), T);
    publisher.handle_map(names::LEDGER, Some(ConfigMapState::default()), T);
    publisher.handle_map(names::ROSTER, Some(ConfigMapState::default()), T);
    publisher
}

fn listed(publish: &ConfigMapWrite) -> Vec<u64> {
    let (_, text) = publish.data.as_ref().unwrap();
    stewards_of(text).iter().map(|entry| entry.id.0).collect()
}

#[test]
fn steward_adds_itself_and_removes_the_one_it_replaced() {
    let mut replaced = steward(9);
    replaced.address = steward(2).address;
    let mut publisher = publisher(2, &[replaced, steward(1)]);
    let publish = publisher.poll(T).unwrap();
    assert_eq!(listed(&publish), [1, 2]);
    assert_eq!(publish.resource_version.as_deref(), Some("5"));
    assert_eq!(publisher.poll(T), None, "only one write at a time");
    publisher.handle_map(names::STEWARDS, stewards(&[steward(1), steward(2)]), T);
    publisher.handle_written(names::STEWARDS, true, T);
    assert_eq!(publisher.poll(T + RETRY), None);
}

/// The Node of steward `n`, with this InternalIP.
fn node_of_steward(n: u8, address: [u8; 4]) -> Member {
    let mut node = member(&format!("n{n}"));
    node.addresses = vec![address.into()];
    node
}

#[test]
fn steward_is_listed_with_the_new_address_of_its_node_at_once() {
    let mut publisher = publisher(2, &[steward(1), steward(2), steward(3)]);
    publisher.handle_synced(T);
    publisher.handle_member(node_of_steward(2, [10, 0, 0, 2]), T);
    assert_eq!(publisher.poll(T), None);
    publisher.handle_member(node_of_steward(3, [10, 0, 0, 113]), T);
    assert_eq!(publisher.poll(T), None, "each steward changes its own entry");
    publisher.handle_member(node_of_steward(2, [10, 0, 0, 112]), T);
    let publish = publisher.poll(T).unwrap();
    assert_eq!(listed(&publish), [1, 2, 3], "the order stays");
    let (_, text) = publish.data.unwrap();
    let moved = &stewards_of(&text)[1];
    assert_eq!(moved.address, ([10, 0, 0, 112], 274).into());
    assert_eq!((moved.id, moved.key), (steward(2).id, steward(2).key));
}

#[test]
fn steward_keeps_an_address_that_an_option_sets() {
    let mut publisher = Publisher::new(steward(2), true, Mode::Enforce);
    publisher.handle_map(names::STEWARDS, stewards(&[steward(2)]), T);
    publisher.handle_member(node_of_steward(2, [10, 0, 0, 112]), T);
    assert_eq!(publisher.poll(T), None);
}

#[test]
fn two_stewards_with_one_address_replace_each_other_slowly() {
    let mut other = steward(9);
    other.address = steward(2).address;
    let mut publisher = publisher(2, &[steward(1), steward(2)]);
    publisher.handle_map(names::STEWARDS, stewards(&[steward(1), other.clone()]), T);
    assert!(
        publisher.poll_timeout(T) < T + FORGOTTEN,
        "the list may be from a backup"
    );
    publisher.handle_map(names::STEWARDS, stewards(&[steward(1), steward(2)]), T);
    publisher.handle_map(names::STEWARDS, stewards(&[steward(1), other]), T);
    assert_eq!(publisher.poll_timeout(T), T + FORGOTTEN);
    assert_eq!(publisher.poll((T + FORGOTTEN).before(BATCH)), None);
    // With a new address of its own, it need not wait.
    publisher.handle_member(node_of_steward(2, [10, 0, 0, 112]), T);
    assert_eq!(listed(&publisher.poll(T).unwrap()), [1, 9, 2]);
}

#[test]
fn missing_map_is_created_and_invalid_one_is_replaced() {
    let mut publisher = Publisher::new(steward(1), false, Mode::Enforce);
    assert_eq!(publisher.poll(T), None, "nothing is known yet");
    publisher.handle_map(names::STEWARDS, None, T);
    let publish = publisher.poll(T).unwrap();
    assert_eq!(
        (publish.resource_version.clone(), publish.http().method),
        (None, "POST")
    );
    let nonsense = Some(ConfigMapState {
        resource_version: "8".into(),
        text: Some("nonsense".into()),
    });
    publisher.handle_map(names::STEWARDS, nonsense, T);
    publisher.handle_written(names::STEWARDS, false, T);
    assert_eq!(listed(&publisher.poll(T + RETRY).unwrap()), [1]);
    publisher.handle_map(names::STEWARDS, stewards(&[steward(1)]), T);
    publisher.handle_map(names::LEDGER, None, T);
    publisher.handle_written(names::STEWARDS, true, T);
    let ledger = publisher.poll(T + RETRY).unwrap();
    assert_eq!((ledger.name, ledger.data), (names::LEDGER, None));
}

#[test]
fn steward_creates_no_ledger_in_mode_observe() {
    for (mode, makes) in [(Mode::Observe, false), (Mode::Enforce, true)] {
        let mut publisher = Publisher::new(steward(1), false, mode);
        publisher.handle_map(names::STEWARDS, stewards(&[steward(1)]), T);
        publisher.handle_map(names::LEDGER, None, T);
        assert_eq!(publisher.poll(T).is_some(), makes, "{mode:?}");
    }
}

#[test]
fn second_steward_writes_roster_when_first_does_not() {
    let both = [steward(1), steward(2)];
    for (own, wait) in [(1, Duration::ZERO), (2, TURN)] {
        let mut publisher = publisher(own, &both);
        publisher.handle_member(member("a"), T);
        assert_eq!(publisher.poll(T + TURN * 5), None, "not all Nodes are known yet");
        publisher.handle_synced(T);
        let at = publisher.poll_timeout(T);
        assert_eq!(at, T + wait + BATCH);
        let publish = publisher.poll(at).unwrap();
        let (key, text) = publish.data.clone().unwrap();
        assert_eq!((publish.name, key), (names::ROSTER, shard::MEMBERS));
        let shown = ConfigMapState {
            resource_version: "6".into(),
            text: Some(text),
        };
        publisher.handle_map(names::ROSTER, Some(shown), at);
        publisher.handle_written(names::ROSTER, true, at);
        assert_eq!(
            publisher.poll(at + TURN * 5),
            None,
            "the ConfigMap is already correct"
        );
        publisher.handle_member_gone("uid-a", at + TURN * 5);
        assert!(publisher.poll_timeout(at + TURN * 5) < Instant::NEVER);
    }
}

#[test]
fn silent_steward_is_removed_before_one_that_was_never_heard() {
    let all = [steward(1), steward(2), steward(3)];
    let mut publisher = publisher(1, &all);
    publisher.handle_heard(MemberId(2), T);
    assert_eq!(publisher.poll_timeout(T), T + FORGOTTEN);
    assert_eq!(publisher.poll((T + FORGOTTEN).before(BATCH)), None);
    assert_eq!(listed(&publisher.poll(T + FORGOTTEN).unwrap()), [1, 3]);

    // Steward 3 has been in the list since T. Other changes of the list do not restart this time.
    let at = T + FORGOTTEN;
    publisher.handle_written(names::STEWARDS, true, at);
    publisher.handle_map(names::STEWARDS, stewards(&[steward(1), steward(3)]), at);
    assert_eq!(publisher.poll_timeout(at), T + NEVER_HEARD);
    assert_eq!(publisher.poll((T + NEVER_HEARD).before(BATCH)), None);
    assert_eq!(listed(&publisher.poll(T + NEVER_HEARD).unwrap()), [1]);
}

#[test]
fn steward_stays_in_the_list_when_it_is_heard_late() {
    let mut publisher = publisher(1, &[steward(1), steward(2)]);
    let late = (T + NEVER_HEARD).before(BATCH);
    publisher.handle_heard(MemberId(2), late);
    assert_eq!(publisher.poll(T + NEVER_HEARD), None);
    assert_eq!(publisher.poll_timeout(T + NEVER_HEARD), late + FORGOTTEN);
}

/// Stewards that share one list. Time passes in steps of one second.
struct Cluster {
    list: Vec<StewardEntry>,
    running: BTreeMap<u8, Publisher>,
    /// Pairs of stewards that do not hear each other.
    cut: Vec<(u8, u8)>,
    /// Whether the ledger changes each second, as in a remediation.
    is_busy: bool,
    second: u64,
    writes: usize,
}

impl Cluster {
    /// The stewards `listed` are in the list, and those in `running` have just started.
    fn new(listed: &[u8], running: &[u8]) -> Self {
        let list: Vec<_> = listed.iter().map(|&n| steward(n)).collect();
        Self {
            running: running.iter().map(|&n| (n, publisher(n, &list))).collect(),
            list,
            cut: Vec::new(),
            is_busy: false,
            second: 0,
            writes: 0,
        }
    }

    /// Runs until this second, and returns the list.
    fn run_to(&mut self, second: u64) -> Vec<u64> {
        while self.second < second {
            self.second += 1;
            let now = T + Duration::from_secs(self.second);
            for own in self.running.keys().copied().collect::<Vec<_>>() {
                self.step(own, now);
            }
        }
        self.list.iter().map(|entry| entry.id.0).collect()
    }

    fn step(&mut self, own: u8, now: Instant) {
        let is_listed = |n: u8| self.list.contains(&steward(n));
        let is_cut = |other: u8| self.cut.contains(&(own.min(other), own.max(other)));
        let mut heard: Vec<u8> = self.running.keys().copied().collect();
        heard.retain(|&other| other != own && is_listed(own) && is_listed(other) && !is_cut(other));
        let publisher = self.running.get_mut(&own).unwrap();
        publisher.handle_map(names::STEWARDS, stewards(&self.list), now);
        for other in heard {
            publisher.handle_heard(steward(other).id, now);
        }
        if self.is_busy {
            let ledger = ConfigMapState {
                resource_version: self.second.to_string(),
                text: None,
            };
            publisher.handle_map(names::LEDGER, Some(ledger), now);
        }
        if let Some(write) = publisher.poll(now) {
            self.list = stewards_of(&write.data.unwrap().1);
            self.writes += 1;
            publisher.handle_written(names::STEWARDS, true, now);
        }
    }
}

#[test]
fn stewards_that_were_gone_before_the_others_started_lose_their_rank_and_then_their_entry() {
    let mut cluster = Cluster::new(&[1, 2], &[3, 4, 5]);
    assert_eq!(cluster.run_to(10), [1, 2, 3, 4, 5]);
    assert_eq!(cluster.run_to(25), [3, 4, 5, 1, 2]);
    assert_eq!(cluster.run_to(70), [3, 4, 5]);
}

#[test]
fn silent_stewards_go_although_the_ledger_changes_all_the_time() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[1, 2, 3]);
    cluster.is_busy = true;
    cluster.run_to(10);
    cluster.running.retain(|&n, _| n == 3);
    assert_eq!(cluster.run_to(20), [1, 2, 3]);
    assert_eq!(cluster.run_to(35), [3, 1, 2]);
    assert_eq!(cluster.run_to(75), [3]);
}

#[test]
fn stewards_that_hear_each_other_keep_their_order() {
    let mut cluster = Cluster::new(&[1, 2], &[1, 2, 3]);
    assert_eq!((cluster.run_to(600), cluster.writes), (vec![1, 2, 3], 1));
}

#[test]
fn steward_that_only_reaches_the_api_server_is_not_first_and_the_list_comes_to_rest() {
    for lonely in [1, 2, 3] {
        let mut cluster = Cluster::new(&[1, 2, 3], &[1, 2, 3]);
        cluster.run_to(10);
        cluster.cut = vec![(1, 2), (1, 3), (2, 3)];
        cluster
            .cut
            .retain(|&(one, other)| lonely == one || lonely == other);
        assert_ne!(cluster.run_to(55)[0], u64::from(lonely));
        // Each side removes the other after a minute, and the removed ones add themselves again.
        let rest = (cluster.run_to(180), cluster.writes);
        assert_ne!(rest.0[0], u64::from(lonely));
        assert_eq!((cluster.run_to(360), cluster.writes), rest, "{lonely}");
    }
}

#[test]
fn steward_that_is_not_listed_yet_finds_nobody_silent() {
    // The others send it no heartbeats, and its writes have failed for a long time.
    let mut publisher = publisher(3, &[steward(1), steward(2)]);
    assert_eq!(listed(&publisher.poll(T + NEVER_HEARD * 2).unwrap()), [1, 2, 3]);
}

#[test]
fn roster_is_returned_only_when_it_has_changed() {
    let mut publisher = publisher(1, &[steward(1)]);
    publisher.handle_member(member("a"), T);
    assert_eq!(publisher.take_roster(), None, "not all Nodes are known yet");
    publisher.handle_synced(T);
    let roster = publisher.take_roster().unwrap();
    assert_eq!((roster.members.len(), roster.stewards.len()), (1, 1));
    assert_eq!(publisher.take_roster(), None);
    publisher.handle_member(member("a"), T);
    assert_eq!(publisher.take_roster(), None, "nothing has changed");
    let mut again = member("a");
    again.uid = "uid-new".into();
    publisher.handle_member(again, T);
    assert_eq!(
        publisher.take_roster().unwrap().members.len(),
        1,
        "one Node for each name"
    );
}

#[test]
fn node_without_address_keeps_the_last_one() {
    let published = |members: &[Member]| {
        let roster = Roster::new(members.to_vec(), vec![]);
        Some(ConfigMapState {
            resource_version: "6".into(),
            text: shard::encode_members(&roster, 1).pop(),
        })
    };
    let mut known = member("intern-master1");
    known.addresses = vec![[10, 0, 0, 15].into()];
    let lost = member("intern-master1");
    let others = [member("never-had-one")];
    // Another steward saw the Node with its address. This one has just started, and may see the ConfigMap late.
    for is_map_late in [false, true] {
        let mut publisher = Publisher::new(steward(1), false, Mode::Enforce);
        publisher.handle_map(names::STEWARDS, stewards(&[steward(1)]), T);
        let map = published(&[&others[..], &[known.clone()]].concat());
        if !is_map_late {
            publisher.handle_map(names::ROSTER, map.clone(), T);
        }
        publisher.handle_member(lost.clone(), T);
        publisher.handle_member(others[0].clone(), T);
        publisher.handle_synced(T);
        if is_map_late {
            assert!(publisher.take_roster().is_some());
            publisher.handle_map(names::ROSTER, map, T);
        }
        let roster = publisher.take_roster().unwrap();
        assert_eq!(roster.named("intern-master1").unwrap().1, &known);
        assert_eq!(roster.named("never-had-one").unwrap().1, &others[0]);
        assert_eq!(
            publisher.poll(T + BATCH),
            None,
            "the ConfigMap keeps the address, too"
        );
        // The Node was deleted and made again, so this may be another host.
        let mut again = lost.clone();
        again.uid = "uid-new".into();
        publisher.handle_member(again.clone(), T);
        let roster = publisher.take_roster().unwrap();
        assert_eq!(roster.named("intern-master1").unwrap().1, &again);
    }
}

#[test]
fn roster_is_written_while_nodes_change_all_the_time() {
    let both = [steward(1), steward(2)];
    for (own, wait) in [(1, Duration::ZERO), (2, TURN)] {
        let mut publisher = publisher(own, &both);
        publisher.handle_synced(T);
        let mut now = T;
        let write = loop {
            publisher.handle_member(member(&now.0.to_string()), now);
            if let Some(write) = publisher.poll(now) {
                break write;
            }
            now = now + BATCH / 4;
        };
        assert_eq!(now, T + wait + BATCH, "steward {own}");
        let (_, text) = write.data.unwrap();
        assert!(
            text.contains(&format!("uid-{}", now.0)),
            "the write has all changes until now"
        );
        // After a pause, changes are collected again, and the second steward waits for the first one.
        let state = ConfigMapState {
            resource_version: "6".into(),
            text: Some(text),
        };
        publisher.handle_map(names::ROSTER, Some(state), now);
        publisher.handle_written(names::ROSTER, true, now);
        let later = now + TURN * 5;
        assert_eq!(publisher.poll(later), None);
        publisher.handle_member(member("new"), later);
        assert_eq!(publisher.poll_timeout(later), later + wait + BATCH);
    }
}

#[test]
fn write_names_the_version_that_it_changes() {
    let patch = ConfigMapWrite {
        name: names::STEWARDS,
        resource_version: Some("7".into()),
        data: Some(("stewards", "x".into())),
    };
    let http = patch.http();
    assert_eq!(http.method, "PATCH");
    assert_eq!(http.body.pointer("/metadata/resourceVersion"), Some(&json!("7")));
    assert_eq!(http.body.pointer("/data/stewards"), Some(&json!("x")));
}

#[test]
fn steward_that_is_cut_off_finds_nobody_silent() {
    let mut publisher = publisher(2, &[steward(1), steward(2), steward(3)]);
    let mut now = T;
    while now < T + NEVER_HEARD * 2 {
        now = now + Duration::from_secs(1);
        publisher.handle_cut_off(now);
        assert_eq!(publisher.poll(now), None);
    }
    assert_eq!(listed(&publisher.poll(now + NEVER_HEARD * 2).unwrap()), [2]);
}

#[test]
fn all_stewards_drop_the_key_of_a_retired_member_until_its_kubelet_is_back() {
    let id = MemberId::of_node("uid-n7");
    let start = |own, roster: Option<ConfigMapState>| {
        let mut publisher = publisher(own, &[steward(1), steward(2), steward(3)]);
        publisher.handle_map(names::ROSTER, roster, T);
        let key = Some(PublicKey([7; 32]));
        publisher.handle_member(
            Member {
                key,
                ..node_of_steward(7, [10, 0, 0, 7])
            },
            T,
        );
        publisher.handle_lost(id, true, T);
        publisher.handle_synced(T);
        publisher
    };
    let has_key = |publisher: &mut Publisher| {
        publisher
            .take_roster()
            .map(|roster| roster.members[&id].key.is_some())
    };
    let published = |publisher: &Publisher| {
        Some(ConfigMapState {
            resource_version: "9".into(),
            text: shard::fit_members(&publisher.roster(), shard::MAX_SHARD)
                .unwrap()
                .pop(),
        })
    };
    let (mut first, mut second) = (start(1, None), start(2, None));
    assert_eq!([&mut first, &mut second].map(has_key), [Some(true); 2]);
    let with_key = published(&first);
    first.retire(id, T);
    first.handle_map(names::ROSTER, with_key.clone(), T);
    second.handle_map(names::ROSTER, published(&first), T);
    let mut later = start(3, published(&first));
    assert_eq!(
        [&mut first, &mut second, &mut later].map(has_key),
        [Some(false); 3]
    );
    // An older steward has put the key back.
    second.handle_map(names::ROSTER, with_key, T);
    later.handle_lost(id, false, T);
    later.retire(id, T);
    assert_eq!([&mut second, &mut later].map(has_key), [Some(true); 2]);
}
