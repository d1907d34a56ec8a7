//! Tests of the pace of the roster's writes, and of the roster that the judge uses meanwhile.

use super::*;
use detector_core::roster::shard::Shards;

const SECOND: Duration = Duration::from_secs(1);

/// The Node with this number, with names as long as those on EKS.
fn node(number: usize, has_key: bool) -> Member {
    Member {
        name: format!("ip-10-0-{number:05}.eu-central-1.compute.internal"),
        uid: format!("{number:08}-0000-4000-8000-000000000000"),
        addresses: vec![[10, 100, 100, 100].into()],
        zone: "eu-central-1a".into(),
        key: has_key.then_some(PublicKey([7; 32])),
        ..member("")
    }
}

/// Two stewards, and an agent that watches the ConfigMaps.
struct Mesh {
    stewards: Vec<Publisher>,
    agent: Shards,
    /// The bytes that the agent has received.
    received: usize,
    now: Instant,
}

impl Mesh {
    /// The ConfigMaps have these Nodes, and have not changed for long.
    fn new(nodes: usize) -> Self {
        let list = [steward(1), steward(2)];
        let mut mesh = Self {
            stewards: Vec::from([1, 2].map(|own| Publisher::new(steward(own), true, Mode::Observe))),
            agent: Shards::default(),
            received: 0,
            now: T,
        };
        mesh.each(|publisher, now| {
            publisher.handle_map(names::STEWARDS, stewards(&list), now);
            for name in names::ROSTER_SHARDS {
                publisher.handle_map(name, None, now);
            }
            (0..nodes).for_each(|number| publisher.handle_member(node(number, true), now));
            publisher.handle_synced(now);
        });
        mesh.run(SECOND * 200);
        mesh
    }

    fn each(&mut self, input: impl Fn(&mut Publisher, Instant)) {
        self.stewards
            .iter_mut()
            .for_each(|publisher| input(publisher, self.now));
    }

    fn set(&mut self, member: &Member) {
        self.each(|publisher, now| publisher.handle_member(member.clone(), now));
    }

    fn delete(&mut self, number: usize) {
        self.each(|publisher, now| publisher.handle_member_gone(&node(number, true).uid, now));
    }

    fn show(&mut self, name: &'static str, text: String) {
        self.received += json!(text).to_string().len();
        self.agent.handle_members(&text).unwrap();
        let state = ConfigMapState {
            resource_version: self.received.to_string(),
            text: Some(text),
        };
        self.each(|publisher, now| publisher.handle_map(name, Some(state.clone()), now));
    }

    /// Runs the timers of the stewards. Returns when each roster was complete.
    fn run(&mut self, time: Duration) -> Vec<Instant> {
        let (end, mut complete) = (self.now + time, Vec::new());
        while self.now < end {
            self.each(|publisher, now| {
                publisher.handle_heard(MemberId(1), now);
                publisher.handle_heard(MemberId(2), now);
            });
            let due = self
                .stewards
                .iter()
                .map(|publisher| publisher.poll_timeout(self.now));
            self.now = due.fold(end.min(self.now + SECOND), Instant::min).max(self.now);
            for index in 0..self.stewards.len() {
                if let Some(ConfigMapWrite { name, data, .. }) = self.stewards[index].poll(self.now) {
                    self.show(name, data.unwrap().1);
                    self.stewards[index].handle_written(name, true, self.now);
                    complete.extend((name == names::ROSTER).then_some(self.now));
                }
            }
        }
        complete
    }

    fn published(&self) -> BTreeMap<MemberId, Member> {
        Roster::new(self.agent.whole_members().unwrap(), Vec::new()).members
    }

    /// Checks that the judge of each steward has these members.
    #[track_caller]
    fn assert_judged(&mut self, members: &BTreeMap<MemberId, Member>) {
        for publisher in &mut self.stewards {
            publisher.take_mesh_roster();
            assert!(publisher.mesh.as_ref().unwrap().members == *members);
        }
    }

    /// Lets two Nodes join, so that the next write must wait.
    fn use_up_the_pace(&mut self) {
        for number in [9_001, 9_002] {
            self.set(&node(number, true));
            assert_eq!(self.run(SECOND).len(), 1);
        }
    }
}

/// In each minute, 100 Nodes join and 100 leave.
#[test]
#[ignore = "required: .ci/run"]
fn churn_costs_an_agent_30_kb_a_second_and_a_new_node_70_seconds() {
    const STEP: Duration = Duration::from_millis(600);
    for (nodes, rosters) in [(1_000, 8), (5_000, 5)] {
        let mut mesh = Mesh::new(nodes);
        let mut complete = Vec::new();
        for step in 0.. {
            mesh.set(&node(nodes + step, true));
            mesh.set(&node(nodes + step + 1, false));
            mesh.delete(step);
            for at in mesh.run(STEP) {
                let published = mesh.published();
                assert!(
                    published
                        .values()
                        .any(|member| *member == node(nodes + step - 1, true))
                );
                mesh.assert_judged(&published);
                complete.push((at, mesh.received));
            }
            if complete.len() == rosters {
                break;
            }
        }
        let longest = complete.windows(2).map(|pair| pair[1].0.since(pair[0].0)).max();
        assert!(longest < Some(SECOND * 69), "{nodes}: {longest:?}");
        // The first two rosters did not wait.
        let ((from, before), (to, after)) = (complete[2], complete[rosters - 1]);
        let rate = (after - before) as f64 / to.since(from).as_secs_f64();
        assert!(rate <= 30_000.0, "{nodes}: {rate} bytes a second");
    }
}

#[test]
fn join_in_a_quiet_cluster_does_not_wait() {
    for nodes in [3, 3_000, 5_000] {
        let mut mesh = Mesh::new(nodes);
        // The cloud adds the address and the zone later.
        let registered = Member {
            addresses: Vec::new(),
            zone: String::new(),
            ..node(nodes, false)
        };
        for state in [registered, node(nodes, false)] {
            mesh.set(&state);
            mesh.run(SECOND);
        }
        mesh.set(&node(nodes, true));
        mesh.run(BATCH * 2);
        assert!(
            mesh.published()
                .values()
                .any(|member| *member == node(nodes, true)),
            "{nodes}"
        );
    }
}

#[test]
fn only_the_judge_keeps_the_published_members_while_a_write_waits() {
    let mut mesh = Mesh::new(1_000);
    mesh.use_up_the_pace();
    let published = mesh.published();
    mesh.delete(0);
    mesh.set(&node(1_000, true));
    assert_eq!(mesh.run(SECOND * 5), []);
    mesh.assert_judged(&published);
    let of_remediation = mesh.stewards[0].take_roster().unwrap().members;
    assert!(of_remediation != published);
    assert_eq!(mesh.run(SECOND * 60).len(), 1);
    assert!(mesh.published() == of_remediation);
    mesh.assert_judged(&of_remediation);
}

/// With the old key or address, observers would find the host dead.
#[test]
fn changed_key_or_address_never_waits() {
    let changes: [fn(&mut Member); 3] = [
        |member| member.key = Some(PublicKey([8; 32])),
        |member| member.key = None,
        |member| member.addresses = vec![[10, 0, 0, 2].into()],
    ];
    for change in changes {
        let mut mesh = Mesh::new(1_000);
        mesh.use_up_the_pace();
        let mut changed = node(0, true);
        change(&mut changed);
        mesh.set(&changed);
        let wanted = mesh.stewards[0].roster().members;
        mesh.assert_judged(&wanted);
        assert_eq!(mesh.run(BATCH).len(), 1);
        assert!(mesh.published() == wanted);
    }
}

#[test]
fn forged_member_is_removed_at_once_and_never_judged() {
    let mut mesh = Mesh::new(1_000);
    mesh.use_up_the_pace();
    let real = mesh.published();
    let forged = Roster::new(real.values().cloned().chain([node(1_000, true)]), Vec::new());
    mesh.show(names::ROSTER, shard::encode_members(&forged, 1).remove(0));
    mesh.assert_judged(&real);
    assert_eq!(mesh.run(BATCH).len(), 1);
    assert!(mesh.published() == real);
}

#[test]
fn second_steward_keeps_the_pace_of_one_that_has_died() {
    let mut mesh = Mesh::new(1_000);
    mesh.use_up_the_pace();
    mesh.stewards.remove(0);
    mesh.set(&node(1_000, true));
    assert_eq!(mesh.run(SECOND * 9), []);
    assert_eq!(mesh.run(SECOND * 5).len(), 1);
}

/// It has our taint until the judge hears it.
#[test]
fn node_that_returns_after_it_has_left_never_waits() {
    let mut mesh = Mesh::new(1_000);
    let id = MemberId::of_node(&node(0, true).uid);
    mesh.each(|publisher, now| publisher.handle_lost(id, true, now));
    mesh.stewards[0].retire(id, mesh.now);
    mesh.run(SECOND * 30);
    assert_eq!(mesh.published()[&id].key, None);
    mesh.use_up_the_pace();
    mesh.each(|publisher, now| publisher.handle_lost(id, false, now));
    assert_eq!(mesh.run(BATCH).len(), 1);
    assert_eq!(mesh.published()[&id], node(0, true));
}

/// Their silence would hold the verdicts about others.
#[test]
fn deleted_nodes_wait_only_while_they_are_few() {
    let mut mesh = Mesh::new(1_000);
    mesh.use_up_the_pace();
    (0..100).for_each(|number| mesh.delete(number));
    assert_eq!(mesh.run(SECOND), []);
    mesh.delete(100);
    assert_eq!(mesh.run(BATCH).len(), 1);
}

#[test]
fn second_steward_gives_a_slow_one_time_and_then_completes_the_roster() {
    let mut mesh = Mesh::new(5_000);
    let joined = node(5_000, true);
    mesh.set(&joined);
    mesh.now = mesh.now + BATCH;
    let first_write = mesh.stewards.remove(0).poll(mesh.now).unwrap();
    mesh.show(first_write.name, first_write.data.unwrap().1);
    assert_eq!(mesh.run(SECOND * 5), []);
    assert_eq!(mesh.run(SECOND * 5).len(), 1);
    assert!(mesh.published().values().any(|member| *member == joined));
}
