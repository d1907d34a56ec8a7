//! A cluster: agents on all hosts, three stewards, an API server, and a list of faults.
//!
//! ```text
//!  faults ─▶ world (agents, real-time parts of stewards) ─▶ judge events ─▶ remediation ─▶ writer ─▶ api
//!                        │                                       │                                    │
//!                        └─────────────── oracle ◀───────────────┘◀───────────── watch ◀──────────────┘
//! ```
//!
//! During the run, the simulation checks the rule for `Dead`, the limits of rates and queues, that a return settles the
//! pods, and that all which stewards put on a healthy node ends. A run that breaks one of them panics.

mod alive;
mod checks;
mod expiry;
mod fault;
mod gate;
mod kubernetes;
mod pod_ping;
mod processes;
mod program;
mod refusals;
mod remediation;
mod results;
mod returns;
mod rosters;
mod setup;
mod steward;
mod tcp_ping;
mod writer;

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use detector_controller::api::ApiEvent;
use detector_controller::verdicts::Verdicts;
use detector_core::identity::MemberId;
use detector_core::judge::JudgeEvent;
use detector_core::rings::Rings;
use detector_core::roster::{PublicKey, Roster};
use detector_core::verdict::Verdict;

use crate::api::{Api, Workload};
use crate::clock::HostClock;
use crate::host::Host;
use crate::members;
use crate::network::Network;
use crate::queue::Queue;
use crate::rng::Rng;
use crate::world::{ProcessEvent, World};

pub use fault::{Fault, StewardFault};
pub use gate::GateEvent;
pub use pod_ping::PodReach;
pub use program::{Program, ProgramEvent};
pub use results::{Results, VerdictRecord};
pub use setup::Setup;
pub use steward::StewardHost;

use gate::{GateAction, GatedHost};
use pod_ping::PodPingEnd;
use refusals::HostRefusals;
use tcp_ping::TcpPingAnswer;
use writer::{Attempt, CallStep, OpenCalls};

/// Nanoseconds in a millisecond.
pub const MS: u64 = 1_000_000;

/// Nanoseconds in a second.
pub const SECOND: u64 = 1_000 * MS;

/// A future action of the cluster. One for an earlier start of a steward is dropped.
enum ScheduledAction {
    Fault(Fault),
    StartAgent(u32),
    /// The roster drops the key of this member, or gets it back.
    SetRetired(MemberId, bool),
    Controllers,
    Gate(GateAction),
    WatchEvent {
        steward: usize,
        restarts: u32,
    },
    JudgeEvent {
        steward: usize,
        restarts: u32,
        event: JudgeEvent,
    },
    TcpPingAnswer(TcpPingAnswer),
    WriteAlive(alive::AliveWrite),
    PodPingEnd(PodPingEnd),
    Call(Box<Attempt>, Box<CallStep>),
    Answer {
        steward: usize,
        restarts: u32,
        answer: Box<ApiEvent>,
    },
    WriterTimeout(usize),
    RemediationTimeout {
        steward: usize,
        restarts: u32,
    },
}

/// A simulated cluster: hosts, network, agents, stewards and API server.
pub struct Cluster {
    setup: Setup,
    rng: Rng,
    world: World<Program>,
    schedule: Queue<ScheduledAction>,
    api: Option<Api>,
    api_open: bool,
    controllers_at: u64,
    roster: Rc<Roster>,
    rings: Rc<Rings>,
    stewards: Vec<StewardHost>,
    hosts_of: BTreeMap<MemberId, u32>,
    /// The key of each host's agent, by host.
    keys: Vec<PublicKey>,
    /// The packet filter of each host.
    refusals: Vec<HostRefusals>,
    /// The hosts that had a [`Fault::PodReach`].
    pod_reach: BTreeMap<u32, PodReach>,
    /// The hosts that had a [`Fault::FreezeConnections`].
    frozen_connections: Vec<u32>,
    /// The time from a change to its watch event, in nanoseconds.
    watch_lag: u64,
    /// The hosts of [`Setup::gated`].
    gated: BTreeMap<u32, GatedHost>,
    /// Whether the last step may have changed an object or the refusals of a host.
    has_changed: bool,
    traces: expiry::Traces,
    returns: returns::Returns,
    results: Results,
}

impl Cluster {
    /// Creates a cluster. The agents start at random times in the first second, the stewards at once.
    #[must_use]
    pub fn new(setup: Setup) -> Self {
        let mut rng = Rng::new(setup.seed, 0x636c);
        let count = setup
            .stewards
            .iter()
            .map(|host| host + 1)
            .max()
            .unwrap_or(0)
            .max(setup.nodes);
        let hosts: Vec<_> = (0..count)
            .map(|host| {
                let drift = rng.below(2 * setup.drift_ppm + 1) as i64 - setup.drift_ppm as i64;
                // Each host has already run for up to a month.
                let origin = SECOND + rng.below(2_600_000 * SECOND);
                let clock = HostClock::new(0, origin, drift);
                Host::new(
                    members::agent_id(host),
                    members::name(host),
                    members::boot(&mut rng),
                    clock,
                )
            })
            .collect();
        let network = Network::new(setup.seed, count as usize, setup.delay);
        let stewards: Vec<StewardHost> = setup
            .stewards
            .iter()
            .map(|host| StewardHost {
                host: *host,
                restarts: 0,
                id: members::steward_id(*host, 0),
                remediator: None,
                pending_events: VecDeque::new(),
                calls: OpenCalls::new(Verdicts::default()),
                writes: 0,
                pending_fault: None,
                wake: u64::MAX,
            })
            .collect();
        let entries: Vec<(u32, MemberId)> = stewards
            .iter()
            .map(|steward| (steward.host, steward.id))
            .collect();
        let roster = members::roster(setup.nodes, setup.zones, &entries);
        let api = setup.replicas.map(|replicas| {
            let nodes: Vec<(String, String)> = (0..setup.nodes)
                .map(|host| (members::name(host), members::uid(host)))
                .collect();
            let mut api = Api::new(&nodes);
            for ((name, _), host) in nodes.iter().zip(&hosts) {
                api.set_boot(name, host.boot);
            }
            api.report_boots();
            api.deploy(&Workload {
                controller: setup.controller,
                is_never_suspect: setup.is_never_suspect,
                ..Workload::new("web", replicas)
            });
            for workload in &setup.other_workloads {
                api.deploy(workload);
            }
            api.take_changes();
            api
        });
        let mut world = World::new(setup.seed, hosts, network, setup.profile.stall_limit());
        world.oracle.cover(&setup.profile);
        let mut cluster = Self {
            world,
            rng,
            schedule: Queue::default(),
            api,
            api_open: true,
            controllers_at: u64::MAX,
            rings: Rc::new(Rings::new(&roster)),
            roster: Rc::new(roster),
            hosts_of: (0..setup.nodes)
                .map(|host| (members::agent_id(host), host))
                .collect(),
            keys: (0..setup.nodes)
                .map(|host| members::first_key(members::agent_id(host)))
                .collect(),
            stewards,
            refusals: vec![HostRefusals::default(); count as usize],
            gated: setup
                .gated
                .clone()
                .map(|host| (host, GatedHost::new(host)))
                .collect(),
            pod_reach: BTreeMap::new(),
            frozen_connections: Vec::new(),
            watch_lag: kubernetes::WATCH,
            has_changed: false,
            returns: returns::Returns::default(),
            traces: expiry::Traces::default(),
            results: Results::default(),
            setup,
        };
        for steward in 0..cluster.stewards.len() {
            cluster.start_steward(steward);
        }
        for host in 0..cluster.setup.nodes {
            let at = cluster.rng.below(SECOND);
            cluster.schedule.push(at, ScheduledAction::StartAgent(host));
        }
        cluster.schedule_controllers();
        cluster.start_gate_ticks();
        cluster
    }

    /// Schedules a fault for this simulated time.
    pub fn at(&mut self, when: u64, fault: Fault) {
        self.schedule.push(when, ScheduledAction::Fault(fault));
    }

    /// Runs until this simulated time.
    pub fn run(&mut self, until: u64) {
        self.run_checked(until, |_| {});
    }

    /// Runs until this simulated time, and calls `check` after each step that may have changed an object or the
    /// refusals of a host.
    pub fn run_checked(&mut self, until: u64, mut check: impl FnMut(&Self)) {
        loop {
            if std::mem::take(&mut self.has_changed) {
                check(self);
            }
            self.check_expiry();
            self.check_returns();
            let next = self.schedule.next_at().unwrap_or(u64::MAX).min(until);
            if let Some(event) = self.world.run(next) {
                self.handle_process_event(event);
                continue;
            }
            let Some((at, action)) = self.schedule.pop(until) else {
                break;
            };
            self.run_action(action, at);
        }
        self.check_expiry();
        self.check_bounds();
    }

    /// Whether there is an API server.
    #[must_use]
    pub const fn has_api(&self) -> bool {
        self.api.is_some()
    }

    /// Runs only the API server and its controllers until this time. The mesh is no longer simulated, as all
    /// stewards are dead.
    ///
    /// # Panics
    /// If a steward still runs.
    pub fn run_kubernetes_alone(&mut self, until: u64) {
        assert!(
            self.stewards.iter().all(|steward| steward.remediator.is_none()),
            "a steward still runs"
        );
        while let Some(api) = &mut self.api
            && api.poll_timeout() <= until
        {
            let at = api.poll_timeout();
            api.handle_timeout(at);
            api.take_changes();
        }
    }

    /// The verdicts and other results so far.
    #[must_use]
    pub fn results(&self) -> &Results {
        &self.results
    }

    /// Hosts, network and oracle.
    #[must_use]
    pub fn world(&self) -> &World<Program> {
        &self.world
    }

    /// Access to the packets on the network. See [`World::start_recording`] and [`World::replay`].
    pub fn world_mut(&mut self) -> &mut World<Program> {
        &mut self.world
    }

    /// The API server.
    ///
    /// # Panics
    /// If the setup has no replicas.
    #[must_use]
    pub fn api(&self) -> &Api {
        self.api.as_ref().expect("the setup has replicas")
    }

    /// The stewards. Other methods take the index of a steward in this slice.
    #[must_use]
    pub fn stewards(&self) -> &[StewardHost] {
        &self.stewards
    }

    /// Schedules a fault for this steward. It happens right after the API server has executed the `nth` write
    /// from now on.
    pub fn after_write(&mut self, steward: usize, nth: u64, fault: StewardFault) {
        let writes = self.stewards[steward].writes;
        self.stewards[steward].pending_fault = Some((writes + nth, fault));
    }

    /// Whether the fault of [`Self::after_write`] has not happened yet, as the steward made fewer writes.
    #[must_use]
    pub fn has_pending_fault(&self, steward: usize) -> bool {
        self.stewards[steward].pending_fault.is_some()
    }

    /// The host of a member.
    #[must_use]
    pub fn host_of(&self, member: MemberId) -> Option<u32> {
        self.hosts_of.get(&member).copied()
    }

    /// The subjects of a host by the current roster.
    #[must_use]
    pub fn subjects_of(&self, host: u32) -> Vec<u32> {
        let subjects = self.rings.subjects(members::agent_id(host));
        subjects.iter().filter_map(|id| self.host_of(*id)).collect()
    }

    /// The observers of a host by the current roster.
    #[must_use]
    pub fn observers_of(&self, host: u32) -> Vec<u32> {
        let observers = self.rings.observers(members::agent_id(host));
        observers.iter().filter_map(|id| self.host_of(*id)).collect()
    }

    fn api_mut(&mut self) -> &mut Api {
        self.api.as_mut().expect("the setup has replicas")
    }

    fn run_action(&mut self, action: ScheduledAction, now: u64) {
        match action {
            ScheduledAction::Fault(fault) => self.cause_fault(fault),
            ScheduledAction::StartAgent(host) => self.start_agent(host),
            ScheduledAction::SetRetired(member, is_retired) => self.set_retired(member, is_retired),
            ScheduledAction::Controllers => self.run_controllers(now),
            ScheduledAction::Gate(action) => self.run_gate_action(action),
            ScheduledAction::WatchEvent { steward, restarts } => self.deliver_watch_event(steward, restarts),
            ScheduledAction::JudgeEvent {
                steward,
                restarts,
                event,
            } => self.deliver_judge_event(steward, restarts, event),
            ScheduledAction::TcpPingAnswer(answer) => self.deliver_tcp_ping_answer(answer),
            ScheduledAction::WriteAlive(write) => self.write_alive(write),
            ScheduledAction::PodPingEnd(end) => self.end_pod_ping(end),
            ScheduledAction::Call(attempt, step) => self.continue_call(attempt, *step, now),
            ScheduledAction::Answer {
                steward,
                restarts,
                answer,
            } => self.deliver_answer(steward, restarts, answer),
            ScheduledAction::WriterTimeout(steward) => self.handle_writer_timeout(steward, now),
            ScheduledAction::RemediationTimeout { steward, restarts } => {
                if self.stewards[steward].wake == now {
                    self.call_remediator(
                        steward,
                        restarts,
                        (),
                        |()| ScheduledAction::RemediationTimeout { steward, restarts },
                        |remediator, (), now| {
                            remediator.handle_timeout(now);
                        },
                    );
                }
            }
        }
    }

    fn handle_process_event(&mut self, process_event: ProcessEvent<ProgramEvent>) {
        let ProcessEvent { at, from, event } = process_event;
        match event {
            ProgramEvent::JudgeEvent(event) => {
                let mut stewards = self.stewards.iter();
                let Some(steward) = stewards.position(|steward| steward.process() == from) else {
                    return;
                };
                self.record_event(steward, &event, at);
                let restarts = self.stewards[steward].restarts;
                self.deliver_judge_event(steward, restarts, event);
            }
            ProgramEvent::RefuseConnections {
                steward,
                sent_at,
                list,
            } => self.refuse_connections(from.host, steward, sent_at, list),
            ProgramEvent::TcpPing(subject) => self.send_tcp_ping(from.host, subject),
            ProgramEvent::PingPod(subject, to) => self.ping_pod(from.host, subject, to),
            ProgramEvent::AnnounceAlive(announcement) => self.announce(from.host, announcement, at),
        }
    }

    fn record_event(&mut self, steward: usize, event: &JudgeEvent, at: u64) {
        match event {
            JudgeEvent::Changed {
                subject,
                boot,
                verdict,
                evidence,
                causes,
                ..
            } => {
                let Some(subject) = self.host_of(*subject) else {
                    return;
                };
                self.note_gate_verdict(steward, subject, (*verdict == Verdict::Dead).then_some(*boot));
                let truth = (*verdict == Verdict::Dead).then(|| self.find_truth(steward, subject, *boot, at));
                self.results.verdicts.push(VerdictRecord {
                    at,
                    steward,
                    subject,
                    boot: *boot,
                    verdict: *verdict,
                    causes: *causes,
                    evidence: evidence.clone(),
                    truth: truth.clone(),
                });
                self.check_rule(truth.as_ref(), steward, subject, at, evidence);
            }
            JudgeEvent::Held { hold, .. } => self.results.holds.push((at, steward, *hold)),
            _ => {}
        }
    }
}
