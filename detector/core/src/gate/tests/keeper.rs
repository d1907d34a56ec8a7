use std::time::Duration;

use detector_common::gate::{Gate, OFF, Order, Permit};

use super::{BOOT, CONDITIONS, HOST, at, candidate, guard_id};
use crate::gate::{Candidate, Command, Conditions, Keeper, Label, NodeState};
use crate::identity::MemberId;
use crate::time::Instant;

/// A keeper with its kernel and its Node. Its observers grant, but never release.
struct Host {
    ms: u64,
    keeper: Keeper,
    gate: Gate,
    node: NodeState,
    conditions: Conditions<'static>,
    observers: Vec<Candidate<'static>>,
    /// Changes what the observer with the member id 1 sends.
    spoil: fn(&mut Candidate),
    /// When all observers sent their last probe. None: they still run.
    killed_at: Option<Instant>,
    is_api_up: bool,
    /// How long each call takes, and the one in flight with its end.
    call_ms: u64,
    call: Option<(u64, Command)>,
    /// For how long the gate was shut.
    shut_ms: u64,
    reads: usize,
    writes: usize,
    has_rebooted: bool,
}

impl Host {
    /// The observers have the member ids 1, 2 and so on.
    fn new(zones: &[&'static str]) -> Self {
        let observers = (1..).zip(zones).map(|(member, zone)| Candidate {
            zone,
            ..candidate(guard_id(member), BOOT, at(0))
        });
        Self {
            ms: 10_000,
            keeper: Keeper::new(HOST, BOOT, at(10_000)),
            gate: Gate::default(),
            node: NodeState {
                member: HOST,
                resource_version: "1".into(),
                label: Label::On,
                record: None,
                fenced: None,
            },
            conditions: CONDITIONS,
            observers: observers.collect(),
            spoil: |_| {},
            killed_at: None,
            is_api_up: true,
            call_ms: 0,
            call: None,
            shut_ms: 0,
            reads: 0,
            writes: 0,
            has_rebooted: false,
        }
    }

    fn armed() -> Self {
        let mut host = Self::new(&["a"; 4]);
        host.run(3_000);
        assert_eq!(
            (host.guards(), host.gate.epoch(), host.writes),
            (vec![1, 2, 3], 101, 1)
        );
        host
    }

    fn tick(&mut self) {
        self.ms += 100;
        let now = at(self.ms);
        let mut candidates = self.observers.clone();
        let heard_at = self.killed_at.unwrap_or(now);
        for candidate in &mut candidates {
            candidate.heard_at = heard_at;
            candidate.permit = Permit {
                epoch: self.gate.epoch(),
                time: heard_at.0,
                order: Order::Grant,
                ..candidate.permit
            };
            if candidate.permit.guard.member == 1 {
                (self.spoil)(candidate);
            }
            self.gate.obey(&candidate.permit, now.0);
        }
        self.keeper
            .handle_tick(&self.gate, &self.conditions, &candidates, now);
    }

    fn execute(&mut self) {
        let now = at(self.ms);
        loop {
            let ended = self.call.take_if(|(end, _)| *end <= self.ms);
            let command = match ended {
                Some((_, call)) => call,
                None => match self.keeper.poll_command() {
                    Some(call @ (Command::ReadNode | Command::WriteNode { .. })) => {
                        self.call = Some((self.ms + self.call_ms, call));
                        continue;
                    }
                    Some(command) => command,
                    None => return,
                },
            };
            match command {
                Command::Quit(epoch) => self.gate.quit(epoch),
                Command::ReadNode => {
                    self.reads += 1;
                    let node = self.is_api_up.then_some(&self.node);
                    self.keeper.handle_node(node, &self.gate, now);
                }
                Command::WriteNode { record, .. } => {
                    self.writes += 1;
                    self.keeper.handle_written(record.epoch, true, now);
                    self.node.record = Some(record);
                }
                Command::Set(setting) => self.gate.set(&setting, now.0),
                Command::Reboot => self.has_rebooted = true,
            }
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.tick();
            self.execute();
            self.shut_ms += 100 * u64::from(self.gate.is_shut(at(self.ms).0));
        }
    }

    /// Begins a round, and returns the epoch of its write.
    fn begin_write(&mut self) -> u32 {
        self.tick();
        assert_eq!(self.keeper.poll_command(), Some(Command::ReadNode));
        self.keeper.handle_node(Some(&self.node), &self.gate, at(self.ms));
        match self.keeper.poll_command() {
            Some(Command::WriteNode { record, .. }) => record.epoch,
            other => panic!("{other:?}"),
        }
    }

    /// The guards on the Node.
    fn guards(&self) -> Vec<u64> {
        let guards = self.node.record.iter().flat_map(|record| &record.terms.guards);
        guards.map(|guard| guard.member).collect()
    }

    fn quits(&self) -> bool {
        self.gate.quits(self.gate.epoch())
    }
}

#[test]
fn chooses_two_or_three_guards_in_other_zones() {
    for (zones, guards) in [
        (&["a", "b", "b", "c", "d"][..], &[2, 4, 5][..]),
        (&["a", "b", "b", "c"], &[2, 4, 3]),
        (&["b", "b", "b", "a"], &[1, 4, 2]),
        (&["a", "a"], &[1, 2]),
        (&["b"], &[]),
    ] {
        let mut host = Host::new(zones);
        host.run(5_000);
        assert_eq!(host.guards(), guards);
        assert_eq!((host.reads, host.writes), (1, guards.len().min(1)));
        assert_eq!(host.keeper.is_off(&host.gate), guards.is_empty());
    }
}

#[test]
fn one_guard_is_outside_the_control_plane() {
    for zones in [["a"; 4], ["b", "c", "d", "a"]] {
        let mut host = Host::new(&zones);
        let worker = host.observers.pop().unwrap();
        host.observers
            .iter_mut()
            .for_each(|observer| observer.is_control_plane = true);
        host.run(3_000);
        assert_eq!(host.guards(), [1, 2, 3]);
        host.observers.push(worker);
        host.run(10_000);
        assert_eq!((host.guards(), host.writes), (vec![4, 1, 2], 2));
    }
}

#[test]
fn guards_never_all_lie_in_one_other_zone() {
    let mut host = Host::new(&["b"; 3]);
    host.run(5_000);
    assert_eq!(host.guards(), [0; 0]);
    host.observers.push(candidate(guard_id(4), BOOT, at(0)));
    host.run(5_000);
    assert_eq!(host.guards(), [1, 4, 2]);
    host.observers.pop();
    host.run(5_000);
    assert!(host.keeper.is_off(&host.gate));
}

#[test]
fn new_epoch_takes_a_guard_of_a_second_zone() {
    let mut host = Host::armed();
    host.observers.push(Candidate {
        zone: "b",
        ..candidate(guard_id(5), BOOT, at(0))
    });
    host.run(10_000);
    assert_eq!((host.guards(), host.writes), (vec![5, 1, 2], 2));
}

/// This is part of the gate's price. The guards are missed after 0.7 s of the lease, and no release can come.
#[test]
fn host_without_guards_is_shut_while_the_api_server_is_slow() {
    for (call_ms, shut_ms) in [(600, 0), (900, 500)] {
        let mut host = Host::armed();
        (host.call_ms, host.killed_at) = (call_ms, Some(at(host.ms)));
        host.run(10_000);
        assert_eq!((host.shut_ms, host.gate.epoch()), (shut_ms, OFF));
    }
}

#[test]
fn pause_between_rounds_does_not_outlast_the_lease() {
    let mut host = Host::new(&["a"; 3]);
    host.is_api_up = false;
    host.run(10_000);
    host.is_api_up = true;
    while host.gate.epoch() == OFF {
        host.run(100);
    }
    host.killed_at = Some(at(host.ms));
    host.run(10_000);
    assert_eq!((host.shut_ms, host.gate.epoch()), (0, OFF));
}

#[test]
fn host_without_guards_and_api_server_tries_ever_more_slowly() {
    let mut host = Host::armed();
    (host.is_api_up, host.killed_at) = (false, Some(at(host.ms)));
    host.run(60_000);
    assert!((20..=25).contains(&host.reads), "{}", host.reads);
}

#[test]
fn replaces_a_guard_that_cannot_grant() {
    let faults: [fn(&mut Candidate); 4] = [
        |guard| guard.heard_at = guard.heard_at.before(Duration::from_millis(700)),
        |guard| guard.permit.time -= at(1_000).0,
        |guard| guard.permit.guard.run = 0,
        |guard| guard.permit.boot += 1,
    ];
    for spoil in faults {
        let mut host = Host::armed();
        host.spoil = spoil;
        host.run(100);
        assert_eq!(
            (host.guards(), host.gate.epoch(), host.quits()),
            (vec![2, 3, 4], 131, false)
        );
    }
}

#[test]
fn ends_an_epoch_in_which_a_guard_has_voted() {
    let mut host = Host::armed();
    host.spoil = |guard| guard.permit.order = Order::None;
    host.run(100);
    assert_eq!(host.gate.epoch(), 131);
}

#[test]
fn new_epoch_takes_a_third_guard_or_another_pause() {
    let mut host = Host::new(&["a"; 2]);
    host.run(3_000);
    host.observers.push(candidate(guard_id(3), BOOT, at(0)));
    host.run(3_000);
    assert_eq!(host.guards(), [1, 2, 3]);
    host.conditions.label = Some(Duration::from_secs(5));
    host.run(100);
    assert_eq!(host.node.record.unwrap().terms.pause, Duration::from_secs(5));
}

#[test]
fn switches_off_if_any_condition_fails() {
    let faults: [fn(&mut Host); 6] = [
        |host| host.conditions.label = None,
        |host| host.conditions.has_good_hooks = false,
        |host| host.conditions.has_waiting_pod = false,
        |host| host.conditions.is_wan = true,
        |host| host.conditions.is_withdrawn = true,
        |host| host.ms = u64::from(u32::MAX) * 100,
    ];
    for fault in faults {
        let mut host = Host::armed();
        fault(&mut host);
        host.tick();
        assert!(!host.keeper.is_off(&host.gate));
        host.run(5_000);
        assert!(host.keeper.is_off(&host.gate));
        assert_eq!((host.guards(), host.writes), (vec![], 2));
    }
}

#[test]
fn without_the_api_server_it_quits_and_tries_ever_more_slowly() {
    let mut host = Host::armed();
    (host.is_api_up, host.conditions.label) = (false, None);
    host.run(400);
    assert_eq!((host.quits(), host.reads), (true, 1 + 3));
    host.run(60_000);
    assert_eq!(host.reads, 1 + 23);
}

#[test]
fn late_answer_of_an_earlier_round_is_ignored() {
    let mut host = Host::new(&["a"; 3]);
    let first = host.begin_write();
    host.keeper.handle_written(first, false, at(host.ms));
    assert!(host.begin_write() > first);
    host.keeper.handle_written(first, true, at(host.ms));
    assert_eq!(host.keeper.poll_command(), None);
}

#[test]
fn stays_off_if_it_withdraws_during_the_write() {
    let mut host = Host::new(&["a"; 3]);
    let epoch = host.begin_write();
    host.conditions.is_withdrawn = true;
    host.tick();
    assert!(host.keeper.is_off(&host.gate));
    host.keeper.handle_written(epoch, true, at(host.ms));
    host.execute();
    assert_eq!(host.gate.epoch(), OFF);
}

#[test]
fn writes_again_only_if_the_node_differs() {
    let mut host = Host::armed();
    host.keeper.handle_node_change();
    host.run(1_000);
    assert_eq!((host.reads, host.writes), (2, 1));
    host.node.record = None;
    host.keeper.handle_node_change();
    host.run(1_000);
    assert_eq!((host.guards(), host.writes), (vec![1, 2, 3], 2));
}

#[test]
fn quits_and_writes_nothing_to_a_new_node() {
    let mut host = Host::armed();
    (host.node.member, host.node.record) = (MemberId(101), None);
    host.keeper.handle_node_change();
    host.run(5_000);
    assert_eq!((host.quits(), host.writes, host.has_rebooted), (true, 1, false));
    host.observers.clear();
    host.run(6_000);
    assert_eq!((host.writes, host.has_rebooted), (1, true));
}

#[test]
fn reboots_only_if_the_boot_is_fenced_and_the_gate_is_shut() {
    let mut host = Host::armed();
    host.node.fenced = Some(BOOT);
    host.keeper.handle_node_change();
    host.run(5_000);
    host.observers.clear();
    host.run(1_900);
    assert!(!host.has_rebooted);
    host.run(100);
    assert_eq!((host.has_rebooted, host.writes), (true, 1));

    let mut host = Host::armed();
    (host.is_api_up, host.observers) = (false, Vec::new());
    host.run(5_000);
    assert!(host.gate.is_shut(at(host.ms).0) && !host.has_rebooted);
}
