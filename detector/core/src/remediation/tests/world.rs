//! The test harness: stewards, a judge and an API server in virtual time. It records each write with its time
//! and its steward.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::MemberId;
use crate::incident::{IncidentRecord, Step};
use crate::profile::Profile;
use crate::remediation::api::objects::{
    Deployment, Endpoint, EndpointSlice, Node, OwnTaint, Owner, Pod, PodRef, ReplicaSet, Taint,
};
use crate::remediation::api::{Answer, ApiEvent, Call, Command, LedgerObject, Outcome, PodChange, Request};
use crate::remediation::ledger::{self, Ledger};
use crate::remediation::{Config, Mode, Remediator, Settings};
use crate::roster::{Member, PublicKey, Roster, StewardEntry};
use crate::time::{Instant, Wall};
use crate::verdict::{JudgeEvent, JudgeRequest};

pub(super) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Something that arrives later: an input for a steward, or one of its calls.
#[derive(Clone, Debug)]
pub(super) enum Post {
    Api(ApiEvent),
    Judgement(JudgeEvent),
    /// A call of the steward arrives at the API server.
    Arrive(Request),
}

pub(super) struct Steward {
    pub(super) remediator: Remediator,
    pub(super) alive: bool,
    pub(super) records: Vec<IncidentRecord>,
    pub(super) alarms: Vec<String>,
    pub(super) dry_runs: Vec<(Duration, Call)>,
    pub(super) asks: Vec<JudgeRequest>,
}

pub(super) struct RemediationHarness {
    pub(super) now: Instant,
    version: u64,
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) pods: BTreeMap<String, (String, Pod)>,
    pub(super) slices: BTreeMap<String, EndpointSlice>,
    /// The ReplicaSet of all pods. By default, it has no Deployment, so its pods are deleted and not handed over.
    pub(super) replica_set: ReplicaSet,
    pub(super) deployment: Deployment,
    pub(super) ledger: LedgerObject,
    pub(super) stewards: Vec<Steward>,
    posts: BTreeMap<(Instant, u64), (usize, Post)>,
    posted: u64,
    pub(super) members: Vec<Member>,
    /// Members that the judge finds silent.
    pub(super) silent: BTreeSet<MemberId>,
    /// When a confirmation last found the member silent.
    pub(super) confirmations: BTreeMap<MemberId, Instant>,
    pub(super) writes: Vec<(Duration, usize, Call)>,
    /// Gives the answer to a call that the API server does not execute.
    pub(super) fault: fn(&Call, usize) -> Option<Outcome>,
    /// The answer to marks of the pod with this name. They are not executed.
    pub(super) answer_marks_of: Option<(String, Outcome)>,
    /// Whether the watches show what is written.
    pub(super) watches: bool,
    pub(super) reads_of_ledger: usize,
    /// Whether the judge answers confirmation requests.
    pub(super) answers_looks: bool,
    /// Whether the watch of the pause switch shows nothing.
    pub(super) switch_fails: bool,
    /// The steward that makes this write (counted from 1) dies directly after it. The answer is lost.
    pub(super) kill_after: Option<usize>,
    pub(super) latency: Duration,
    /// Whether the next stewards rebalance.
    pub(super) rebalances: bool,
    /// Nodes that only this steward observes, as it has other options than the rest.
    pub(super) observed_by: BTreeSet<(usize, String)>,
    mode: Mode,
}

pub(super) const START: Instant = Instant(1_000_000_000_000);

pub(super) fn uid(name: &str) -> String {
    format!("uid-{name}")
}

pub(super) fn id(name: &str) -> MemberId {
    MemberId::of_node(&uid(name))
}

impl RemediationHarness {
    /// Makes the nodes `n0`… and runs the stewards on the last of them. Each node has two pods of a
    /// ReplicaSet and one DaemonSet pod.
    pub(super) fn new(nodes: usize, stewards: usize, mode: Mode) -> Self {
        let mut harness = Self {
            now: START,
            version: 100,
            nodes: BTreeMap::new(),
            pods: BTreeMap::new(),
            slices: BTreeMap::new(),
            replica_set: ReplicaSet {
                uid: "ReplicaSet".into(),
                replicas: 2,
                ..ReplicaSet::default()
            },
            deployment: Deployment::default(),
            ledger: LedgerObject {
                resource_version: "1".into(),
                text: None,
            },
            stewards: Vec::new(),
            posts: BTreeMap::new(),
            posted: 0,
            members: Vec::new(),
            silent: BTreeSet::new(),
            confirmations: BTreeMap::new(),
            writes: Vec::new(),
            fault: |_, _| None,
            answer_marks_of: None,
            watches: true,
            reads_of_ledger: 0,
            answers_looks: true,
            switch_fails: false,
            kill_after: None,
            latency: ms(5),
            rebalances: false,
            observed_by: BTreeSet::new(),
            mode,
        };
        for n in 0..nodes {
            harness.add_node(&format!("n{n}"));
        }
        for _ in 0..stewards {
            harness.add_steward();
        }
        harness
    }

    fn add_node(&mut self, name: &str) {
        self.members.push(Member {
            name: name.into(),
            uid: uid(name),
            addresses: Vec::new(),
            zone: String::new(),
            key: None,
            control_plane: false,
            leaving: false,
        });
        self.nodes.insert(
            name.into(),
            Node {
                name: name.into(),
                uid: uid(name),
                resource_version: "10".into(),
                taints: vec![Taint {
                    key: "other".into(),
                    value: None,
                    effect: "NoSchedule".into(),
                    time_added: None,
                }],
                ..Node::default()
            },
        );
        for (pod, kind) in [
            ("web-a", "ReplicaSet"),
            ("web-b", "ReplicaSet"),
            ("agent", "DaemonSet"),
        ] {
            self.add_pod(name, pod, kind);
        }
        let endpoints = ["web-a", "web-b"].map(|pod| {
            Some(Endpoint {
                node: name.into(),
                pod: Some(uid(&format!("{name}-{pod}"))),
                addresses: Vec::new(),
                ready: true,
                ending: false,
            })
        });
        let slice = EndpointSlice {
            namespace: "shop".into(),
            name: format!("web-{name}"),
            endpoints: endpoints.to_vec(),
        };
        self.slices.insert(slice.name.clone(), slice);
    }

    pub(super) fn add_pod(&mut self, node: &str, name: &str, kind: &str) {
        let name = format!("{node}-{name}");
        let pod = Pod {
            id: PodRef {
                namespace: "shop".into(),
                name: name.clone(),
                uid: uid(&name),
            },
            resource_version: "20".into(),
            node: node.into(),
            owner: Some(Owner {
                api_version: "apps/v1".into(),
                kind: kind.into(),
                name: kind.into(),
                uid: kind.into(),
            }),
            ready: true,
            ..Pod::default()
        };
        self.pods.insert(uid(&name), (node.into(), pod));
    }

    pub(super) fn roster(&self) -> Roster {
        let place = |n: usize| format!("n{}", self.nodes.len() - 1 - n);
        let steward = |n: usize| StewardEntry {
            id: MemberId(n as u64 + 1),
            node: place(n),
            address: ([127, 0, 0, 1], 1).into(),
            key: PublicKey([0; 32]),
        };
        Roster {
            members: self
                .members
                .iter()
                .map(|member| (MemberId::of_node(&member.uid), member.clone()))
                .collect(),
            stewards: (0..self.stewards.len()).map(steward).collect(),
        }
    }

    /// Starts a new steward. Its watches show the current objects.
    pub(super) fn add_steward(&mut self) -> usize {
        let n = self.stewards.len();
        let config = Config {
            own: MemberId(n as u64 + 1),
            own_node: format!("n{}", self.nodes.len().saturating_sub(1 + n)),
            profile: Profile::LAN,
            settings: Settings {
                mode: self.mode,
                rebalances: self.rebalances,
                end_connections_after: Some(Duration::from_secs(10)),
                ..Settings::default()
            },
            seed: n as u64,
        };
        let wall = Wall {
            at: START,
            ms: 1_767_225_600_000,
        };
        self.stewards.push(Steward {
            remediator: Remediator::new(config, wall),
            alive: true,
            records: Vec::new(),
            alarms: Vec::new(),
            dry_runs: Vec::new(),
            asks: Vec::new(),
        });
        let roster = self.roster();
        for steward in &mut self.stewards {
            steward.remediator.set_roster(&roster, self.now);
        }
        let mut events: Vec<ApiEvent> = self.nodes.values().cloned().map(ApiEvent::Node).collect();
        events.extend(self.slices.values().cloned().map(ApiEvent::Slice));
        let pods = self.pods.values().map(|(_, pod)| pod);
        let labelled = pods.filter(|pod| pod.handover.is_some() || pod.deletion_cost.is_some());
        events.extend(labelled.map(|pod| ApiEvent::HandedOverPod(Box::new(pod.clone()))));
        for event in events {
            self.post(n, Duration::ZERO, Post::Api(event));
        }
        self.post(n, Duration::ZERO, Post::Api(ApiEvent::Paused(None)));
        n
    }

    pub(super) fn post(&mut self, to: usize, after: Duration, post: Post) {
        self.posted += 1;
        self.posts.insert((self.now + after, self.posted), (to, post));
    }

    /// Shows an event to all stewards, as a watch does.
    pub(super) fn show(&mut self, event: &ApiEvent) {
        if !self.watches {
            return;
        }
        for n in 0..self.stewards.len() {
            self.post(n, ms(1), Post::Api(event.clone()));
        }
    }

    /// Lets time pass.
    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..200_000 {
            let post = self
                .posts
                .first_key_value()
                .map_or(Instant::NEVER, |(&(at, _), _)| at);
            let timers = self.stewards.iter().filter(|steward| steward.alive);
            let timer = timers
                .map(|steward| steward.remediator.poll_timeout().max(self.now))
                .min()
                .unwrap_or(Instant::NEVER);
            let next = post.min(timer);
            if next > end {
                self.now = end;
                return;
            }
            self.now = next;
            if post <= timer {
                if let Some((_, (to, post))) = self.posts.pop_first() {
                    self.deliver(to, post);
                }
            } else {
                for n in 0..self.stewards.len() {
                    self.with(n, |remedy, now| remedy.handle_timeout(now));
                }
            }
        }
        panic!("the stewards never become idle");
    }

    fn deliver(&mut self, to: usize, post: Post) {
        match post {
            Post::Api(ApiEvent::Paused(_)) if self.switch_fails => {}
            Post::Api(mut event) => {
                if let ApiEvent::Node(node)
                | ApiEvent::Answered {
                    outcome: Outcome::Done(Answer::Node(node)),
                    ..
                } = &mut event
                {
                    node.is_observed |= self.observed_by.contains(&(to, node.name.clone()));
                }
                self.with(to, |remedy, now| remedy.handle_api(event, now));
            }
            Post::Judgement(event) => {
                self.with(to, |remedy, now| remedy.handle_judge_event(&event, now));
            }
            Post::Arrive(request) => self.handle_arrival(to, &request),
        }
    }

    fn with(&mut self, n: usize, handle: impl FnOnce(&mut Remediator, Instant)) {
        let now = self.now;
        let Some(steward) = self.stewards.get_mut(n).filter(|steward| steward.alive) else {
            return;
        };
        handle(&mut steward.remediator, now);
        while let Some(command) = self
            .stewards
            .get_mut(n)
            .and_then(|steward| steward.remediator.poll_command())
        {
            self.execute_command(n, command);
        }
    }

    fn execute_command(&mut self, n: usize, command: Command) {
        let at = self.now - START;
        let half = self.latency / 2;
        let Some(steward) = self.stewards.get_mut(n) else {
            return;
        };
        match command {
            Command::Call(request) => self.post(n, half, Post::Arrive(request)),
            Command::DryRun(request) => steward.dry_runs.push((at, request.call)),
            Command::Record(entry) => steward.records.push(entry),
            Command::Alarm(alarm) => steward.alarms.push(alarm),
            Command::Ask(ask) => self.ask(n, &ask),
        }
    }

    fn handle_arrival(&mut self, n: usize, request: &Request) {
        let Some(steward) = self.stewards.get(n).filter(|steward| steward.alive) else {
            return;
        };
        let allowed = request
            .guard
            .is_none_or(|guard| steward.remediator.verdicts().allow(&guard, self.now));
        let outcome = if allowed {
            (self.fault)(&request.call, self.writes.len()).unwrap_or_else(|| self.carry_out(n, &request.call))
        } else {
            Outcome::Stale
        };
        let half = self.latency / 2;
        let answered = ApiEvent::Answered {
            id: request.id,
            tries: 1,
            outcome,
        };
        self.post(n, half, Post::Api(answered));
        if request.call.is_write() && allowed && self.kill_after == Some(self.writes.len()) {
            self.kill_after = None;
            if let Some(steward) = self.stewards.get_mut(n) {
                steward.alive = false;
            }
        }
    }

    /// Kubernetes has noticed the death of this node.
    pub(super) fn lose_node(&mut self, name: &str) {
        let version = self.next_version();
        let node = self.nodes.get_mut(name).unwrap();
        (node.is_lost, node.resource_version) = (true, version);
        let event = ApiEvent::Node(node.clone());
        self.show(&event);
    }

    pub(super) fn next_version(&mut self) -> String {
        self.version += 1;
        self.version.to_string()
    }

    pub(super) fn entries(&self) -> Vec<ledger::LedgerEntry> {
        Ledger::parse(self.ledger.text.as_deref())
            .map(|ledger| ledger.entries)
            .unwrap_or_default()
    }

    /// Names of the pods on this node that are being deleted.
    pub(super) fn terminating(&self, node: &str) -> Vec<&str> {
        let pods = self
            .pods
            .values()
            .filter(|(on, pod)| on == node && pod.terminating);
        pods.map(|(_, pod)| pod.id.name.as_str()).collect()
    }

    /// The kinds of all writes of the remediation, in their order.
    pub(super) fn kinds(&self) -> Vec<&'static str> {
        self.writes.iter().filter_map(|(.., call)| kind(call)).collect()
    }

    pub(super) fn count(&self, wanted: &str) -> usize {
        self.kinds().into_iter().filter(|&kind| kind == wanted).count()
    }
}

pub(super) fn kind(call: &Call) -> Option<&'static str> {
    match call {
        Call::Ledger { .. } => Some("ledger"),
        Call::Taints { taints, .. } if taints.iter().any(|taint| OwnTaint::Dead.is(taint)) => Some("taint"),
        Call::Taints { taints, .. } if taints.iter().any(Taint::is_ours) => Some("degraded"),
        Call::Taints { .. } => Some("untaint"),
        Call::Slice { .. } => Some("slice"),
        Call::Mark { .. } => Some("mark"),
        Call::ChangePod { change, .. } => Some(match change {
            PodChange::HandOver { .. } => "hand over",
            PodChange::GiveBack { .. } => "give back",
            PodChange::EndKeeping => "end keeping",
        }),
        Call::Delete { .. } => Some("delete"),
        Call::Evict { .. } => Some("evict"),
        _ => None,
    }
}

/// The steps of all incidents, without their times.
pub(super) fn steps(steward: &Steward) -> Vec<Step> {
    steward.records.iter().map(|entry| entry.step.clone()).collect()
}
