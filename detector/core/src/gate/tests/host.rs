use std::time::Duration;

use detector_common::gate::{GateMap, Order, Permit};
use detector_common::packet::{Packet, kind};
use detector_common::state::{PeerKey, PeerState};

use super::{BOOT, HOST, at, guard_id};
use crate::gate::{
    GateCommand, GateHost, GateInput, GateNotice, GateObserver, GateState, HookOrder, Label, NodeState,
    Obstacle,
};
use crate::identity::MemberId;
use crate::mode::Mode;
use crate::peer_states::PeerStates;
use crate::profile::Profile;
use crate::time::Instant;

const KEY: PeerKey = PeerKey { k0: 1, k1: 2, id: 3 };

/// The kernel of a host whose observers have all sent a grant at `heard_at`.
#[derive(Default)]
struct Kernel {
    map: GateMap,
    heard_at: Instant,
    /// The run id of each observer. One of an older version sends 0.
    run: u64,
}

impl Kernel {
    fn permit(&self, peer: u64) -> Permit {
        let mut guard = guard_id(peer);
        guard.run = self.run;
        Permit {
            guard,
            host: HOST.0,
            boot: BOOT.0,
            epoch: self.map.gate.epoch(),
            time: self.heard_at.0,
            order: Order::Grant,
        }
    }
}

impl PeerStates for Kernel {
    fn state(&self, _: MemberId) -> Option<PeerState> {
        let state = PeerState::default();
        state.heard_at.set(self.heard_at.0);
        Some(state)
    }

    fn last_probe(&self, peer: MemberId) -> Option<Packet> {
        let mut probe = Packet::new(kind::PROBE, 3);
        self.permit(peer.0).write(&mut probe);
        probe.seal(KEY.key());
        Some(probe)
    }

    fn gate_map(&self) -> Option<&GateMap> {
        Some(&self.map)
    }
}

fn observers() -> Vec<GateObserver> {
    let observer = |id| GateObserver {
        id: MemberId(id),
        zone: String::new(),
        is_control_plane: false,
        key: KEY,
    };
    [1, 2].map(observer).into()
}

struct Host {
    ms: u64,
    gate: GateHost,
    kernel: Kernel,
    node: NodeState,
    /// The modes of the stewards that send notices.
    stewards: Vec<Mode>,
    has_waiting_pod: bool,
    hooks: Result<(), Obstacle>,
    /// Whether neither probes nor results of calls arrive.
    is_cut_off: bool,
    reads: usize,
    orders: Vec<HookOrder>,
}

impl Host {
    fn new(profile: &Profile) -> Self {
        let mut gate = GateHost::new(HOST, BOOT, profile);
        gate.set_observers(String::new(), observers());
        Self {
            ms: 10_000,
            gate,
            kernel: Kernel {
                run: 1,
                ..Kernel::default()
            },
            node: NodeState {
                member: HOST,
                resource_version: String::new(),
                label: Label::Pause(Duration::ZERO),
                record: None,
                fenced: None,
            },
            stewards: vec![Mode::Enforce; 2],
            has_waiting_pod: true,
            hooks: Ok(()),
            is_cut_off: false,
            reads: 0,
            orders: Vec::new(),
        }
    }

    fn armed() -> Self {
        let mut host = Self::new(&Profile::LAN);
        assert_eq!(host.run(3_000), Some((GateState::Armed, None)));
        host
    }

    /// Lets this time pass, and returns the status.
    fn run(&mut self, ms: u64) -> Option<(GateState, Option<Obstacle>)> {
        for _ in 0..ms / 100 {
            self.ms += 100;
            let now = at(self.ms);
            if !self.is_cut_off {
                self.kernel.heard_at = now;
                self.kernel.map.gate.obey(&self.kernel.permit(1), now.0);
                for &mode in &self.stewards {
                    let (has_waiting_pod, digest) = (Some(self.has_waiting_pod), self.node.digest());
                    self.gate.handle_notice(
                        GateNotice {
                            mode,
                            has_waiting_pod,
                            digest,
                        },
                        now,
                    );
                }
            }
            self.gate.handle_timeout(&self.kernel, false, now);
            while let Some(command) = self.gate.poll_command() {
                if let Some(input) = self.execute(command) {
                    self.gate.handle_input(input, &self.kernel, now);
                }
            }
        }
        self.gate.status().map(|status| (status.state, status.obstacle))
    }

    fn execute(&mut self, command: GateCommand) -> Option<GateInput> {
        match command {
            GateCommand::Hooks(HookOrder::Check(number)) => {
                return Some(GateInput::Hooks(number, self.hooks));
            }
            GateCommand::Hooks(order) => self.orders.push(order),
            GateCommand::ReadNode if !self.is_cut_off => {
                self.reads += 1;
                return Some(GateInput::Node(Some(self.node.clone())));
            }
            GateCommand::WriteNode { record, .. } if !self.is_cut_off => {
                let (epoch, has_succeeded) = (self.node.record.insert(record).epoch, true);
                return Some(GateInput::Written { epoch, has_succeeded });
            }
            GateCommand::ReadNode | GateCommand::WriteNode { .. } | GateCommand::Changed(_) => {}
        }
        None
    }
}

#[test]
fn is_dormant_without_a_notice_and_again_without_the_label() {
    let mut host = Host::new(&Profile::LAN);
    host.stewards.clear();
    assert_eq!((host.run(5_000), host.reads), (None, 0));

    let mut host = Host::armed();
    host.node.label = Label::Off;
    assert_eq!(host.run(1_000), Some((GateState::Off, None)));
    host.stewards.clear();
    assert_eq!(
        (host.run(16_000), host.gate.poll_timeout()),
        (None, Instant::NEVER)
    );
    assert_eq!(host.orders, [HookOrder::Detach]);
}

#[test]
fn finds_without_a_notice_that_the_label_is_gone() {
    let mut host = Host::new(&Profile::LAN);
    host.has_waiting_pod = false;
    host.run(3_000);
    (host.node.label, host.stewards) = (Label::Off, Vec::new());
    assert_eq!(host.run(16_000), None);
    assert_eq!(host.orders, [HookOrder::Detach]);
}

#[test]
fn gate_that_only_counts_ends_with_its_node() {
    let mut host = Host::armed();
    host.stewards = vec![Mode::Observe];
    assert_eq!(host.run(1_000), Some((GateState::Observing, None)));
    host.node.member = MemberId(7);
    assert_eq!(host.run(2_000).map(|(state, _)| state), Some(GateState::Off));
    assert_eq!(host.orders, []);
}

#[test]
fn reads_an_unchanged_node_no_more() {
    let mut host = Host::armed();
    let reads = host.reads;
    host.run(60_000);
    assert_eq!(host.reads, reads);
}

#[test]
fn only_counts_unless_each_steward_has_said_enforce_recently() {
    for (stewards, within_ms) in [(vec![Mode::Enforce, Mode::Observe], 200), (vec![], 15_200)] {
        let mut host = Host::armed();
        host.stewards = stewards;
        assert_eq!(host.run(within_ms), Some((GateState::Observing, None)));
        (host.is_cut_off, host.node.fenced) = (true, Some(BOOT));
        host.run(5_000);
        assert!(!host.kernel.map.stops(|| at(host.ms).0, || false));
        assert_eq!(host.kernel.map.observed.total_ns.get(), at(3_000).0);
        host.is_cut_off = false;
        host.run(20_000);
        assert_eq!(host.orders, []);
    }
}

#[test]
fn names_each_obstacle_and_stays_off() {
    type Spoil = fn(&mut Host);
    let cases: [(Spoil, Obstacle); 8] = [
        (|host| host.node.label = Label::On, Obstacle::Hypervisor),
        (|host| host.node.label = Label::Invalid, Obstacle::InvalidLabel),
        (|host| *host = Host::new(&Profile::WAN), Obstacle::WanProfile),
        (|host| host.hooks = Err(Obstacle::NoTcx), Obstacle::NoTcx),
        (|host| host.has_waiting_pod = false, Obstacle::NoWaitingPod),
        (|host| host.kernel.run = 0, Obstacle::FewGuards),
        (
            |host| host.gate.set_observers("other".into(), observers()),
            Obstacle::OneZone,
        ),
        (|host| host.node.member = MemberId(7), Obstacle::NodeUnwritten),
    ];
    for (spoil, obstacle) in cases {
        let mut host = Host::new(&Profile::LAN);
        spoil(&mut host);
        assert_eq!(host.run(5_000), Some((GateState::Off, Some(obstacle))));
        assert_eq!(host.node.record, None);
    }
}

#[test]
fn physical_machine_needs_no_pause() {
    let mut host = Host::new(&Profile::LAN);
    host.gate.start(false, false, at(host.ms));
    host.node.label = Label::On;
    assert_eq!(host.run(3_000), Some((GateState::Armed, None)));
}

#[test]
fn shut_gate_flushes_once_and_keeps_its_hooks_until_a_call_is_answered() {
    for (fenced, state) in [(None, GateState::Armed), (Some(BOOT), GateState::Shut)] {
        let mut host = Host::armed();
        host.is_cut_off = true;
        assert_eq!(host.run(30_000).map(|(state, _)| state), Some(GateState::Shut));
        assert_eq!(host.orders, [HookOrder::Flush]);
        // The guards have voted, so their grants do not count.
        (host.is_cut_off, host.kernel.run, host.node.fenced) = (false, 2, fenced);
        assert_eq!(host.run(16_000).map(|(state, _)| state), Some(state));
        assert_eq!(host.orders.contains(&HookOrder::Reboot), fenced.is_some());
    }
}
