//! The test harness: stewards, a judge and an API server in virtual time. It records each write with its time
//! and its steward.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::double::{Access, ApiServer, Effect, Namespace, TryEnd, key};
use crate::model::api::{ApiEvent, Command, Request, RequestId};
use crate::model::incident::{IncidentRecord, Step};
use crate::write::writer::permission::may_start;
use crate::{Config, Force, Remediator, Settings, Sickness};
use detector_core::identity::MemberId;
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::mode::Mode;
use detector_core::pod_ranges::PodRanges;
use detector_core::profile::Profile;
use detector_core::roster::{Member, PublicKey, Roster, StewardEntry};
use detector_core::time::{Instant, Wall};
use detector_k8s::call::Call;
use detector_k8s::change::{NodeChange, PodChange};
use detector_k8s::objects::lease::LeaseName;
use detector_k8s::objects::ledger::{self, Ledger};
use detector_k8s::objects::{
    Deployment, Endpoint, EndpointSlice, Node, OwnTaint, Owner, Pod, PodRef, ReplicaSet, TEMPLATE_HASH,
    Taint, Toleration, WorkloadKind,
};
use detector_k8s::read::Answer;
use detector_k8s::reply::{Outcome, TryResult};
use detector_k8s::tries::{Latency, MAX_TRIES, pause_before};

pub(super) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Something that arrives later: an input for a steward, or one of its calls.
#[derive(Clone, Debug)]
pub(super) enum Post {
    Api(ApiEvent),
    Judgement(JudgeEvent),
    /// A call of the steward arrives at the API server, after this number of failed tries.
    Arrive(Request, u32),
    /// A slow API server executes such a call, which has taken this time.
    Execute(Request, u32, Duration),
    /// The API server executes a call whose sender has hung up.
    ExecuteLate(Call),
}

pub(super) struct Steward {
    id: MemberId,
    pub(super) remediator: Remediator,
    pub(super) alive: bool,
    pub(super) records: Vec<IncidentRecord>,
    pub(super) alarms: Vec<String>,
    pub(super) retired: Vec<MemberId>,
    pub(super) dry_runs: Vec<(Duration, Call)>,
    pub(super) asks: Vec<JudgeRequest>,
    pub(super) latency: Latency,
}

pub(super) struct RemediationHarness {
    pub(super) now: Instant,
    pub(super) api: ApiServer,
    pub(super) stewards: Vec<Steward>,
    posts: BTreeMap<(Instant, u64), (usize, Post)>,
    posted: u64,
    pub(super) members: Vec<Member>,
    /// Members that the judge finds silent.
    pub(super) silent: BTreeSet<MemberId>,
    /// When a confirmation last found the member silent.
    pub(super) confirmations: BTreeMap<MemberId, Instant>,
    /// The writes that the API server has executed, with or without success.
    pub(super) writes: Vec<(Duration, usize, Call)>,
    /// Each try of a read or a write that has arrived at the API server.
    pub(super) tries: Vec<(Duration, usize, Call)>,
    /// Gives the answer to a call that the API server does not execute.
    pub(super) fault: fn(&Call, usize) -> Option<Outcome>,
    /// Whether the watches show what is written.
    pub(super) watches: bool,
    pub(super) reads_of_ledger: usize,
    /// Whether the judge answers confirmation requests.
    pub(super) answers_looks: bool,
    /// Whether all guards of a gate vote.
    pub(super) guards_vote: bool,
    /// Whether the watch of the pause switch shows nothing.
    pub(super) switch_fails: bool,
    /// The steward that makes this write (counted from 1) dies directly after it. The answer is lost.
    pub(super) kill_after: Option<usize>,
    pub(super) latency: Duration,
    /// The option `move-after` of the next stewards. With 0, a test sees the time that each step has of its own.
    pub(super) move_after: Duration,
    /// Whether that option is left out.
    pub(super) learns_pauses: bool,
    pub(super) delays_early_ends: bool,
    /// Whether the next stewards rebalance.
    pub(super) rebalances: bool,
    /// The Leases that the next stewards may release.
    pub(super) release_leases: Vec<LeaseName>,
    /// The option `hold-storms` of the next stewards.
    pub(super) holds_storms: bool,
    /// The option `pod-ranges` of the next stewards.
    pub(super) pod_ranges: PodRanges,
    /// The option `evacuate` of the next stewards.
    pub(super) evacuate: BTreeSet<Sickness>,
    /// Whether an evicted pod runs on another node at once.
    pub(super) reschedules: bool,
    /// The options `release-pods` and `force-after` of the next stewards.
    pub(super) release_after: Option<Duration>,
    /// The options of the forced move for the next stewards.
    pub(super) force: Option<Force>,
    /// Nodes that only this steward observes, as it has other options than the rest.
    pub(super) observed_by: BTreeSet<(usize, String)>,
    /// Whether the scene lets stewards work on a node without our taint.
    pub(super) waives_taints: bool,
    /// The mode of the next stewards.
    pub(super) mode: Mode,
}

/// The name of each ReplicaSet, and the hash with which its Deployment `web` has made it.
pub(super) const SET: &str = "web-h";
const HASH: &str = "h";

pub(super) const START: Instant = Instant(1_000_000_000_000);

pub(super) const WALL: Wall = Wall {
    at: START,
    ms: 1_767_225_600_000,
};

pub(super) fn uid(name: &str) -> String {
    format!("uid-{name}")
}

pub(super) fn id(name: &str) -> MemberId {
    MemberId::of_node(&uid(name))
}

fn steward_key(n: usize) -> PublicKey {
    PublicKey([u8::try_from(n + 1).unwrap(); 32])
}

impl RemediationHarness {
    /// Makes the nodes `n0`… and runs the stewards on the last of them. Each node has two pods of a
    /// ReplicaSet and one DaemonSet pod.
    pub(super) fn new(nodes: usize, stewards: usize, mode: Mode) -> Self {
        let mut harness = Self {
            now: START,
            api: ApiServer::default(),
            stewards: Vec::new(),
            posts: BTreeMap::new(),
            posted: 0,
            members: Vec::new(),
            silent: BTreeSet::new(),
            confirmations: BTreeMap::new(),
            writes: Vec::new(),
            tries: Vec::new(),
            fault: |_, _| None,
            watches: true,
            reads_of_ledger: 0,
            answers_looks: true,
            guards_vote: true,
            switch_fails: false,
            kill_after: None,
            latency: ms(5),
            move_after: Duration::ZERO,
            learns_pauses: false,
            delays_early_ends: false,
            rebalances: false,
            release_leases: Vec::new(),
            holds_storms: false,
            pod_ranges: PodRanges::default(),
            release_after: None,
            evacuate: BTreeSet::new(),
            reschedules: true,
            force: None,
            observed_by: BTreeSet::new(),
            waives_taints: false,
            mode,
        };
        harness.add_objects();
        for n in 0..nodes {
            harness.add_node(&format!("n{n}"));
        }
        for _ in 0..stewards {
            harness.add_steward();
        }
        harness
    }

    /// Adds namespaces, claims, and the ReplicaSet of `shop`. It has no Deployment, so its pods are deleted and not
    /// handed over.
    fn add_objects(&mut self) {
        self.api.version = 100;
        self.api.ledger.resource_version = "1".into();
        for name in ["shop", "quiet", "observed"] {
            let namespace = Namespace {
                opted_out: name == "quiet",
                is_observed: name == "observed",
                ..Namespace::default()
            };
            self.api.namespaces.insert(name.into(), namespace);
        }
        for name in ["shared", "mine", "disk"] {
            self.api.claims.insert(key("shop", name), name == "shared");
        }
        self.add_replica_set("shop", "ReplicaSet");
    }

    fn add_replica_set(&mut self, namespace: &str, uid: &str) {
        let set = ReplicaSet {
            uid: uid.into(),
            replicas: 2,
            ..ReplicaSet::default()
        };
        self.api.replica_sets.insert(key(namespace, SET), set);
    }

    /// The ReplicaSet of `shop`.
    pub(super) fn replica_set(&mut self) -> &mut ReplicaSet {
        self.api.replica_sets.get_mut(&key("shop", SET)).unwrap()
    }

    /// The Deployment of `shop`, after [`Self::set_deployment`].
    pub(super) fn deployment(&mut self) -> &mut Deployment {
        self.api.deployments.get_mut("shop/web").unwrap()
    }

    /// Gives the ReplicaSet of `shop` a Deployment, so that its pods are handed over.
    pub(super) fn set_deployment(&mut self) {
        self.add_deployment("shop", "web");
        for pod in self.api.pods.values_mut() {
            if pod
                .owner
                .as_ref()
                .is_some_and(|owner| owner.is(WorkloadKind::ReplicaSet))
            {
                pod.labels.insert(TEMPLATE_HASH.into(), HASH.into());
            }
        }
    }

    fn add_deployment(&mut self, namespace: &str, uid: &str) {
        let set = self.api.replica_sets.get_mut(&key(namespace, SET)).unwrap();
        set.owner = Some(Owner {
            api_version: "apps/v1".into(),
            kind: "Deployment".into(),
            name: "web".into(),
            uid: uid.into(),
        });
        let deployment = Deployment {
            uid: uid.into(),
            surges: true,
            is_complete: true,
            ..Deployment::default()
        };
        self.api.deployments.insert(key(namespace, "web"), deployment);
    }

    /// Adds a namespace with a Deployment, and its pods `NODE-NAMESPACE-0`… Its owners have the same names as those
    /// of `shop`.
    pub(super) fn add_workload(&mut self, namespace: &str, node: &str, pods: usize) {
        let set_uid = uid(&key(namespace, SET));
        self.api.namespaces.insert(namespace.into(), Namespace::default());
        self.add_replica_set(namespace, &set_uid);
        self.add_deployment(namespace, &uid(&key(namespace, "web")));
        for n in 0..pods {
            let pod = self.add_pod(node, &format!("{namespace}-{n}"), "ReplicaSet");
            pod.id.namespace = namespace.into();
            pod.labels.insert(TEMPLATE_HASH.into(), HASH.into());
            pod.owner.as_mut().unwrap().uid.clone_from(&set_uid);
        }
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
        self.api.nodes.insert(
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
                serving: true,
                ending: false,
            })
        });
        let slice = EndpointSlice {
            namespace: "shop".into(),
            name: format!("web-{name}"),
            port: None,
            tcp_ports: Vec::new(),
            has_hostnames: false,
            endpoints: endpoints.to_vec(),
            service: String::new(),
        };
        self.api.slices.insert(key("shop", &slice.name), slice);
    }

    pub(super) fn add_pod(&mut self, node: &str, name: &str, kind: &str) -> &mut Pod {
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
                name: if kind == "ReplicaSet" { SET } else { kind }.into(),
                uid: kind.into(),
            }),
            ready: true,
            // A pod that cannot be handed over is deleted after the confirmation, and fits on each Node.
            moves_early: Some(true),
            tolerations: vec![Toleration {
                key: Some("other".into()),
                ..Toleration::default()
            }],
            ..Pod::default()
        };
        self.api.pods.entry(uid(&name)).insert_entry(pod).into_mut()
    }

    pub(super) fn roster(&self) -> Roster {
        let place = |n: usize| format!("n{}", self.api.nodes.len() - 1 - n);
        let steward = |n: usize| StewardEntry {
            id: self.stewards[n].id,
            node: place(n),
            address: ([127, 0, 0, 1], 1).into(),
            key: steward_key(n),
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
        let id = StewardEntry::id_of(&steward_key(n));
        let config = Config {
            own: id,
            own_node: format!("n{}", self.api.nodes.len().saturating_sub(1 + n)),
            profile: Profile::LAN,
            settings: Settings {
                mode: self.mode,
                move_after: (!self.learns_pauses).then_some(self.move_after),
                delays_early_ends: self.delays_early_ends,
                rebalances: self.rebalances,
                holds_storms: self.holds_storms,
                pod_ranges: self.pod_ranges.clone(),
                evacuate: self.evacuate.clone(),
                release_leases: self.release_leases.clone(),
                release_after: self.release_after,
                force: self.force.clone(),
                shutdown_grace: Duration::from_mins(15),
                end_connections_after: Some(Duration::from_secs(10)),
                redraws: true,
                ..Settings::default()
            },
            seed: n as u64,
        };
        self.stewards.push(Steward {
            id,
            remediator: Remediator::new(config, WALL),
            alive: true,
            records: Vec::new(),
            alarms: Vec::new(),
            retired: Vec::new(),
            dry_runs: Vec::new(),
            asks: Vec::new(),
            latency: Latency::default(),
        });
        let roster = self.roster();
        for steward in &mut self.stewards {
            steward.remediator.set_roster(&roster, self.now);
        }
        for event in self.api.snapshot() {
            // The steward must read the ledger itself.
            if !matches!(event, ApiEvent::Ledger(_)) {
                self.post(n, Duration::ZERO, Post::Api(event));
            }
        }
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
                let node = match &mut event {
                    ApiEvent::Node(node) => Some(node),
                    ApiEvent::Answered {
                        outcome: Outcome::Done(Answer::Node(node)),
                        ..
                    } => Some(&mut **node),
                    _ => None,
                };
                if let Some(node) = node {
                    node.is_observed |= self.observed_by.contains(&(to, node.name.clone()));
                }
                self.with(to, |remedy, now| remedy.handle_api(event, now));
            }
            Post::Judgement(event) => {
                self.with(to, |remedy, now| remedy.handle_judge_event(&event, now));
            }
            Post::Arrive(request, tried) => self.handle_arrival(to, request, tried),
            Post::Execute(request, tried, took) => {
                self.stewards[to].latency.note(took, self.now);
                self.execute(to, &request, tried);
            }
            Post::ExecuteLate(call) => drop(self.carry_out(to, &call)),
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
            Command::Call(request) => self.post(n, half, Post::Arrive(request, 0)),
            Command::Cancel(id) => self.cancel(n, id),
            Command::DryRun(request) => steward.dry_runs.push((at, request.call)),
            Command::Record(entry) => steward.records.push(entry),
            Command::Alarm(alarm) => steward.alarms.push(alarm),
            Command::Retire(member) => steward.retired.push(member),
            Command::Ask(ask) => self.ask(n, &ask),
        }
    }

    /// Ends a call whose try is on its way or waits in the API server.
    fn cancel(&mut self, n: usize, id: RequestId) {
        let is_its_try = |_: &_, (to, post): &mut (usize, Post)| {
            *to == n
                && matches!(post, Post::Arrive(request, _) | Post::Execute(request, ..) if request.id == id)
        };
        let cancelled = self.posts.extract_if(.., is_its_try).next();
        if let Some((_, (_, Post::Arrive(request, tried) | Post::Execute(request, tried, _)))) = cancelled {
            self.answer(n, &request, tried, Outcome::Stale, Duration::ZERO);
        }
    }

    /// A try arrives at the API server after `tried` failed ones, and meets its faults.
    fn handle_arrival(&mut self, n: usize, request: Request, tried: u32) {
        let Some(steward) = self.stewards.get(n).filter(|steward| steward.alive) else {
            return;
        };
        if !may_start(&request, steward.remediator.verdicts(), self.now) {
            return self.answer(n, &request, tried, Outcome::Stale, Duration::ZERO);
        }
        let call = &request.call;
        self.tries.push((self.now - START, n, call.clone()));
        let scripted = (self.fault)(call, self.writes.len()).map(Effect::Answer);
        let effect = scripted.as_ref().or(self.api.faults.effect(&Access::of(call)));
        let TryEnd { takes, result, late } = TryEnd::of(call, tried, steward.latency.at(self.now), effect);
        let pause = pause_before(tried + 1, self.posted);
        if let Some(late) = late {
            self.post(n, late, Post::ExecuteLate(request.call.clone()));
        }
        match result {
            None if takes.is_zero() => self.execute(n, &request, tried),
            None => self.post(n, takes, Post::Execute(request, tried, takes)),
            Some(TryResult::Final(outcome)) => self.answer(n, &request, tried, outcome, takes),
            Some(TryResult::Again(_)) if tried + 1 < MAX_TRIES => {
                self.post(n, takes + pause + self.latency, Post::Arrive(request, tried + 1));
            }
            Some(TryResult::Again(reason)) => self.answer(n, &request, tried, Outcome::GaveUp(reason), takes),
        }
    }

    fn execute(&mut self, n: usize, request: &Request, tried: u32) {
        let outcome = self.carry_out(n, &request.call);
        self.answer(n, request, tried, outcome, Duration::ZERO);
        if request.call.is_write() && self.kill_after == Some(self.writes.len()) {
            self.kill_after = None;
            self.stewards[n].alive = false;
        }
    }

    /// Ends a call. Its answer leaves the API server after this time.
    fn answer(&mut self, n: usize, request: &Request, tried: u32, outcome: Outcome, after: Duration) {
        let answered = ApiEvent::Answered {
            id: request.id,
            tries: tried + 1,
            outcome,
        };
        self.post(n, after + self.latency / 2, Post::Api(answered));
    }

    /// Kubernetes has noticed the death of this node.
    pub(super) fn lose_node(&mut self, name: &str) {
        self.change_node(name, |node| node.is_lost = true);
    }

    pub(super) fn change_node(&mut self, name: &str, change: impl FnOnce(&mut Node)) {
        self.api.update_node(name, change).unwrap();
        self.show_changes();
    }

    /// An autoscaler announces the end of this node.
    pub(super) fn taint_for_removal(&mut self, name: &str) {
        let taint = Taint {
            key: "karpenter.sh/disrupted".into(),
            value: None,
            effect: "NoSchedule".into(),
            time_added: None,
        };
        self.change_node(name, |node| node.taints.push(taint));
    }

    pub(super) fn entries(&self) -> Vec<ledger::LedgerEntry> {
        Ledger::parse(self.api.ledger.text.as_deref())
            .map(|ledger| ledger.entries)
            .unwrap_or_default()
    }

    /// Names of the pods on this node that are being deleted.
    pub(super) fn terminating(&self, node: &str) -> Vec<&str> {
        let pods = self
            .api
            .pods
            .values()
            .filter(|pod| pod.node == node && pod.terminating);
        pods.map(|pod| pod.id.name.as_str()).collect()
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
        Call::Restore { .. } => Some("restore"),
        Call::ChangePod { change, .. } => Some(match change {
            PodChange::HandOver { .. } => "hand over",
            PodChange::GiveBack { .. } => "give back",
            PodChange::LowerCost => "lower cost",
            PodChange::RemoveCost => "remove cost",
            PodChange::Nudge { .. } => "nudge",
        }),
        Call::Delete { .. } => Some("delete"),
        Call::Evict { .. } => Some("evict"),
        Call::ChangeNode { change, .. } => Some(match change {
            // Like the condition, it is written beside the remediation.
            NodeChange::Label { .. } => return None,
            NodeChange::Fence { fence: Some(_), .. } => "commit",
            NodeChange::Fence { fence: None, .. } => "unfence",
            NodeChange::Untaint { .. } => "in service",
            NodeChange::Request { request: Some(_), .. } => "ask",
            NodeChange::Request { request: None, .. } => "withdraw",
            NodeChange::SetReadyUnknown { .. } => "lose",
        }),
        Call::Force { .. } => Some("force"),
        Call::FailPod { .. } => Some("fail"),
        _ => None,
    }
}

/// The steps of all incidents, without their times.
pub(super) fn steps(steward: &Steward) -> Vec<Step> {
    steward.records.iter().map(|entry| entry.step.clone()).collect()
}
