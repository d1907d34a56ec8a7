//! IO: the part of a steward that runs in tokio. Watches inform the remediation and the publisher, and the
//! writer executes their calls.
#![expect(
    clippy::disallowed_methods,
    reason = "an IO file: each write of a ConfigMap is a task"
)]

mod pause_switch;
mod progress;
mod watches;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;

use crate::clock;
use crate::kube::client::Servers;
use crate::kube::config_map::{ConfigMapState, ConfigMapWrite};
use crate::kube::drill::DrillRequests;
use crate::kube::error::accepted;
use crate::kube::incident_objects::IncidentObjects;
use crate::kube::publisher::Publisher;
use crate::kube::rehearsal::Rehearsals;
use crate::kube::replicas;
use crate::kube::status_map::StatusMap;
use crate::kube::writer::Writer;
use detector_controller::api::{ApiEvent, Command};
use detector_controller::incident::IncidentRecord;
use detector_controller::ledger::history::Suspect;
use detector_controller::{Config, Remediator, Settings};
use detector_core::caps::CapCounts;
use detector_core::identity::MemberId;
use detector_core::judge::{JudgeEvent, JudgeRequest};
use detector_core::mesh_status::{self, MeshFacts, MeshStatus};
use detector_core::mode::Mode;
use detector_core::move_after::{self, Pauses};
use detector_core::names;
use detector_core::profile::Profile;
use detector_core::roster::shard::{MEMBERS, STEWARDS};
use detector_core::roster::shared_identity::SharedIdentities;
use detector_core::roster::{Roster, RosterRevision, StewardEntry};
use detector_core::steward::StewardStatus;
use detector_core::time::Instant;
use detector_core::verdict::Verdict;
use detector_k8s::objects::ledger;
use detector_k8s::scope::Scope;
use detector_k8s::view::{ConfigMapView, NodeView};
use pause_switch::PauseSwitch;
use progress::RosterProgress;
use watches::{WatchUpdate, watch_all};

/// Capacity of the channels for events of watches and for answers. If a channel is full, the senders wait.
const CHANNEL: usize = 4_096;

/// Maximum number of answers before the next look at the judge's events.
const ANSWERS_AT_ONCE: usize = 64;

/// Time limit for the write of a ConfigMap. A far or busy API server needs more time than a write of the remediation
/// has.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which [`StewardInput::Status`] is sent.
pub const STATUS_INTERVAL: Duration = mesh_status::WRITE_INTERVAL;

/// Receiver of the output: requests to the judge, new rosters, and records of incidents.
pub trait StewardOutput: Send {
    /// Sends a request to the judge.
    fn ask(&mut self, ask: JudgeRequest);
    /// Passes on a changed roster, and how far it follows the API server.
    fn roster(&mut self, roster: &Roster, revision: RosterRevision);
    /// The roster is the same, and follows the API server up to this revision.
    fn roster_revision(&mut self, revision: RosterRevision);
    /// Writes a record of an incident.
    fn record(&mut self, entry: &IncidentRecord);
    /// Tells the operator that something is broken.
    fn alarm(&mut self, text: &str);
    /// Sets the number of dead Nodes that use the budget.
    fn budget_used(&mut self, nodes: usize);
    /// Sets the numbers of Nodes that are fenced, and of Nodes whose pods wait for a proof.
    fn fences(&mut self, fenced: usize, wanted: usize);
    /// Sets the number of pods that dead nodes keep from running elsewhere.
    fn stranded_pods(&mut self, pods: usize);
    /// Sets the number of silent nodes, and the zones that have no other.
    fn outage(&mut self, nodes: usize, lost_zones: &[String]);
    /// Sets the longest `move-after` of a node.
    fn move_after(&mut self, longest: Duration);
    /// Sets how often each cap has left something out.
    fn caps(&mut self, counts: &CapCounts);
    /// The workloads that are suspect now.
    fn suspects(&mut self, suspects: Vec<Suspect>);
    /// All replacements of a workload were Ready after this time.
    fn recovered(&mut self, after: Duration);
}

/// Input from the thread of the judge.
#[derive(Clone, Debug)]
pub enum StewardInput {
    /// An event of the judge.
    JudgeEvent(Box<JudgeEvent>),
    /// Another steward sent a heartbeat.
    Steward(MemberId),
    /// The state of the judge, to be published. It is sent every [`STATUS_INTERVAL`].
    Status(Box<StewardStatus>),
}

/// Identity and settings of this steward.
#[derive(Clone, Debug)]
pub struct StewardIdentity {
    /// Its entry in the roster.
    pub entry: StewardEntry,
    /// Whether an option sets the address in this entry. Otherwise, it follows the Node.
    pub has_fixed_address: bool,
    /// Options of the remediation.
    pub settings: Settings,
    /// Profile with the times of a remediation, such as the time until the confirmation.
    pub profile: Profile,
}

impl StewardIdentity {
    /// The configuration of its remediation.
    ///
    /// # Errors
    /// The kernel has no random numbers yet.
    pub fn config(&self) -> std::io::Result<Config> {
        Ok(Config {
            own: self.entry.id,
            own_node: self.entry.node.clone(),
            profile: self.profile,
            settings: self.settings.clone(),
            seed: clock::random()?,
        })
    }
}

/// Runs until `inputs` is closed.
///
/// # Errors
/// The kernel has no random numbers yet.
pub async fn run(
    servers: Arc<Servers>,
    identity: StewardIdentity,
    mut inputs: mpsc::Receiver<StewardInput>,
    mut output: impl StewardOutput,
) -> std::io::Result<()> {
    let (update_sender, mut updates) = mpsc::channel(CHANNEL);
    let (answer_sender, mut answers) = mpsc::channel(CHANNEL);
    let instance = format!("{}/{}", identity.entry.node, identity.entry.id);
    let config = identity.config()?;
    let own_node = config.own_node.clone();
    let remediator = Remediator::new(config, clock::wall());
    let verdicts = remediator.verdicts().clone();
    let mut steward = RemediationLoop {
        remediator,
        identities: SharedIdentities::default(),
        publisher: Publisher::new(identity.entry, identity.has_fixed_address, identity.settings.mode),
        writer: Writer::new(
            Arc::clone(&servers),
            verdicts,
            instance,
            identity.settings.scope.clone(),
            answer_sender,
        ),
        rehearsals: Rehearsals::new(
            Arc::clone(&servers),
            identity.settings.scope.clone(),
            clock::now(),
        ),
        scope: identity.settings.scope,
        servers: Arc::clone(&servers),
        updates: update_sender.clone(),
        members: Arc::default(),
        progress: RosterProgress::default(),
        switch: PauseSwitch::default(),
        incidents: IncidentObjects::new(Arc::clone(&servers), update_sender.clone(), WatchUpdate::Incident),
        status_map: Arc::default(),
        drills: DrillRequests::default(),
        own_node,
        mode: identity.settings.mode,
        move_after: identity.settings.move_after,
        was_cut_off: false,
    };
    let warm = tokio::spawn(Arc::clone(&servers).keep_warm());
    let watches = watch_all(
        &servers,
        &update_sender,
        &steward.own_node,
        identity.settings.redraws,
    );
    loop {
        let now = clock::now();
        let at = steward
            .remediator
            .poll_timeout()
            .min(steward.publisher.poll_timeout(now))
            .min(steward.incidents.poll_timeout())
            .min(steward.rehearsals.rehearser.poll_timeout());
        tokio::select! {
            biased;
            // 1. Events of the judge. A host that is heard again must stop its remediation at once.
            input = inputs.recv() => match input {
                Some(input) => steward.handle_input(input, &mut output),
                None => break,
            },
            // 2. Answers to calls. The next step of a remediation waits for them, and one step serves all that are there.
            first = answers.recv() => {
                let waiting = std::iter::from_fn(|| answers.try_recv().ok());
                for answer in first.into_iter().chain(waiting).take(ANSWERS_AT_ONCE) {
                    let now = steward.read_clocks();
                    steward.remediator.handle_api(answer, now);
                }
            },
            // 3. Events of watches. All waiting ones are handled together. Otherwise, a long list would cause
            // a full round of work for each of its Nodes.
            first = updates.recv() => {
                let waiting = std::iter::from_fn(|| updates.try_recv().ok());
                for event in first.into_iter().chain(waiting).take(CHANNEL) {
                    steward.handle_update(event, &mut output);
                }
            },
            // 4. The reply to a rehearsal.
            reply = steward.rehearsals.reply() => steward.rehearsals.rehearser.handle_reply(reply, clock::now()),
            // 5. Timers.
            () = clock::sleep_until(at) => {},
        }
        steward.execute_commands(&mut output);
    }
    warm.abort();
    for watch in watches {
        watch.abort();
    }
    Ok(())
}

struct RemediationLoop {
    remediator: Remediator,
    identities: SharedIdentities,
    publisher: Publisher,
    writer: Arc<Writer>,
    scope: Scope,
    servers: Arc<Servers>,
    updates: mpsc::Sender<WatchUpdate>,
    members: Arc<Roster>,
    progress: RosterProgress,
    switch: PauseSwitch,
    incidents: IncidentObjects<WatchUpdate>,
    status_map: Arc<Mutex<StatusMap>>,
    rehearsals: Rehearsals,
    drills: DrillRequests,
    own_node: String,
    mode: Mode,
    move_after: Option<Duration>,
    /// As it was last logged.
    was_cut_off: bool,
}

impl RemediationLoop {
    /// Reads both clocks. The remediation needs the time before each event, as the wall clock may have been
    /// set. It compares this time with times in objects, and writes it into them.
    fn read_clocks(&mut self) -> Instant {
        let wall = self.servers.correct_clock(clock::wall());
        self.remediator.set_wall(wall);
        wall.at
    }

    fn handle_input(&mut self, input: StewardInput, output: &mut impl StewardOutput) {
        let now = self.read_clocks();
        match input {
            StewardInput::JudgeEvent(judgement) => {
                // This comes first. It changes the verdict that the writer checks before each try.
                self.remediator.handle_judge_event(&judgement, now);
                self.rehearsals.rehearser.handle_judge_event(&judgement, now);
                let is_cut_off = self.remediator.is_cut_off();
                if std::mem::replace(&mut self.was_cut_off, is_cut_off) != is_cut_off {
                    tracing::warn!(
                        is_cut_off,
                        "a steward that is cut off from the mesh leaves all work to the others"
                    );
                }
                if is_cut_off {
                    self.publisher.handle_cut_off(now);
                }
                if let JudgeEvent::Suspected { subject, .. }
                | JudgeEvent::Changed {
                    subject,
                    verdict: Verdict::Dead,
                    ..
                } = &*judgement
                    && let Some(member) = self.members.members.get(subject)
                {
                    self.servers.avoid(&member.addresses);
                }
            }
            StewardInput::Steward(steward) => self.publisher.handle_heard(steward, now),
            StewardInput::Status(status) => {
                let silent = status.subjects.iter().filter(|subject| subject.silent);
                // The judge keeps a deleted Node until the next roster is written.
                let silent = silent.filter(|subject| self.members.members.contains_key(&subject.subject));
                // The alert would fire before Kubernetes has lost the machines of a scale-down.
                let silent = silent.filter(|subject| !self.remediator.is_end_planned(subject.subject));
                output.outage(silent.count(), &mesh_status::lost_zones(&status, &self.members));
                let times = self.remediator.own_move_afters().map(|(_, time)| time.time());
                output.move_after(times.fold(self.usual_move_after(), Duration::max));
                output.caps(&self.remediator.caps().and(&self.writer.caps()).and(&status.caps));
                let nodes = self.members.members.len();
                if self.remediator.is_first() && replicas::may_differ(nodes, status.fellows.len() + 1) {
                    tokio::spawn(replicas::fit(self.servers.pick(0), nodes));
                }
                self.publish_status(status, now);
            }
        }
    }

    /// The `move-after` of the nodes without one of their own.
    fn usual_move_after(&self) -> Duration {
        self.move_after.unwrap_or(move_after::SHORTEST)
    }

    /// Writes the state of the mesh and the last rehearsal for operators. Only the first steward does so.
    fn publish_status(&self, status: Box<StewardStatus>, now: Instant) {
        if !self.remediator.is_first() {
            return;
        }
        let (own_node, mode, is_paused) = (self.own_node.clone(), self.mode, self.remediator.is_paused());
        let wall_ms = self.servers.correct_clock(clock::wall()).ms;
        let (members, status_map) = (Arc::clone(&self.members), Arc::clone(&self.status_map));
        let move_after_ms = u64::try_from(self.usual_move_after().as_millis()).ok();
        let learns_pauses = self.move_after.is_none();
        let own_times = self.remediator.own_move_afters().collect();
        let rehearsal = self.rehearsals.rehearser.report().cloned();
        let server = self.servers.pick(0);
        // With 10,000 members, the document takes 90 ms. No write of the remediation may wait for it.
        tokio::spawn(async move {
            let facts = MeshFacts {
                own_node: &own_node,
                mode,
                is_paused,
                wall_ms,
                own_times: &own_times,
            };
            let status = MeshStatus {
                move_after_ms,
                learns_pauses,
                ..MeshStatus::new(&status, &members, facts)
            };
            let request = status_map.lock().unwrap_or_else(PoisonError::into_inner).write(
                &status,
                rehearsal.as_ref(),
                now,
            );
            let Some(request) = request else {
                return;
            };
            let reply = server.send_within(&request, PUBLISH_TIMEOUT).await;
            if let Err(error) = reply.and_then(|reply| accepted(&request, reply)) {
                let problem = error.to_string();
                tracing::warn!(problem, "cannot write the state of the mesh; trying again later");
            }
        });
    }

    /// Starts a drill if an operator has asked for one.
    fn handle_drill(&mut self, view: &NodeView, now: Instant, output: &mut impl StewardOutput) {
        let wall_ms = self.servers.correct_clock(clock::wall()).ms;
        let drill = view
            .drill()
            .and_then(|text| self.drills.handle_annotation(text, wall_ms));
        let Some((drill, cause)) = drill else {
            return;
        };
        let (node, subject) = (&view.metadata.name, MemberId::of_node(&view.metadata.uid));
        let until = now + drill.length;
        self.incidents.handle_drill(node, cause, until);
        if let Some(cause) = cause {
            tracing::warn!(node, length = ?drill.length, cause = cause.name(), "an operator tests the evacuation");
            self.remediator.handle_drill(subject, cause, until, now);
        } else {
            tracing::warn!(node, length = ?drill.length, "an operator tests the detection: the host is silent for a while");
            output.ask(JudgeRequest::Drill {
                subject,
                drill,
                is_own_host: *node == self.own_node,
            });
        }
    }

    fn handle_update(&mut self, update: WatchUpdate, output: &mut impl StewardOutput) {
        let now = self.read_clocks();
        match update {
            WatchUpdate::Node(view) => {
                self.progress.note(view.metadata.revision());
                self.handle_drill(&view, now, output);
                let (node, id) = (view.node(&self.scope), MemberId::of_node(&view.metadata.uid));
                self.identities.handle_status(id, view.boot(), node.is_lost, now);
                self.publisher.handle_member(view.member(), now);
                self.publisher.handle_lost(id, node.is_lost, now);
                self.rehearsals.rehearser.handle_node(&node, now);
                self.remediator.handle_api(ApiEvent::Node(node), now);
            }
            WatchUpdate::NodeGone(uid) => {
                self.publisher.handle_member_gone(&uid, now);
                self.rehearsals.rehearser.handle_node_gone(&uid, now);
                self.remediator.handle_api(ApiEvent::NodeGone { uid }, now);
            }
            WatchUpdate::Namespace(view) => {
                let is_open = !view.opted_out() && !self.scope.observes_namespace(view.labels());
                let name = view.metadata.name;
                self.remediator
                    .handle_api(ApiEvent::Namespace { name, is_open }, now);
            }
            WatchUpdate::Synced => self.publisher.handle_synced(now),
            WatchUpdate::KnownAt(source, revision) => self.progress.handle_complete(source, revision),
            WatchUpdate::Restored => {
                self.change_switch(PauseSwitch::handle_restored, now);
                self.remediator.handle_api(ApiEvent::Restored, now);
            }
            WatchUpdate::Relisted => self.change_switch(PauseSwitch::handle_relisted, now),
            WatchUpdate::Api(event) => self.remediator.handle_api(event, now),
            WatchUpdate::Map(name, map) => self.handle_config_map(name, map.as_ref(), now),
            WatchUpdate::Published(name, done) => self.publisher.handle_written(name, done, now),
            WatchUpdate::Incident(answer) => self.incidents.handle_answer(answer, now),
        }
    }

    fn change_switch(&mut self, change: impl FnOnce(&mut PauseSwitch), now: Instant) {
        change(&mut self.switch);
        self.remediator
            .handle_api(ApiEvent::Paused(self.switch.value()), now);
        self.publisher.set_lost_pause(self.switch.write());
    }

    fn handle_config_map(&mut self, name: &'static str, map: Option<&ConfigMapView>, now: Instant) {
        let state = |key: &str| {
            map.map(|map| ConfigMapState {
                resource_version: map.metadata.resource_version.clone(),
                text: map.data.get(key).cloned(),
            })
        };
        match name {
            names::LEDGER => {
                self.publisher.handle_map(name, state(ledger::KEY), now);
                if let Some(map) = map {
                    self.remediator.handle_api(ApiEvent::Ledger(map.ledger()), now);
                }
            }
            names::SILENCES => {
                let pauses = map.map(|map| Pauses::decode(&map.data)).transpose();
                let pauses = pauses.unwrap_or_else(|error| {
                    tracing::warn!(%error, "the stored pauses are damaged; the nodes learn them anew");
                    None
                });
                self.remediator
                    .handle_api(ApiEvent::Pauses(pauses.unwrap_or_default()), now);
            }
            names::SETTINGS => self.change_switch(|switch| switch.handle_map(map), now),
            _ => {
                let key = if name == names::STEWARDS {
                    STEWARDS
                } else {
                    MEMBERS
                };
                self.publisher.handle_map(name, state(key), now);
                self.progress.note(map.map_or(0, |map| map.metadata.revision()));
                self.progress.is_half_written = !self.publisher.is_roster_whole();
            }
        }
    }

    /// Handles the timers that are due, and executes all commands.
    fn execute_commands(&mut self, output: &mut impl StewardOutput) {
        let now = self.read_clocks();
        if let Some(roster) = self.publisher.take_roster() {
            self.remediator.set_roster(&roster, now);
            self.identities.set_roster(&roster);
            self.members = Arc::new(roster);
        }
        if let Some(roster) = self.publisher.take_mesh_roster() {
            output.roster(roster, self.progress.handle_change());
        }
        // This comes after the changes that were known by then.
        if let Some(revision) = self.progress.take_complete() {
            output.roster_revision(revision);
        }
        if let Some(members) = self.identities.take_change(now) {
            output.ask(JudgeRequest::SharedIdentity(members));
        }
        if self.remediator.poll_timeout() <= now {
            self.remediator.handle_timeout(now);
        }
        while let Some(command) = self.remediator.poll_command() {
            match command {
                Command::Call(request) => self.writer.execute(request),
                Command::Cancel(id) => self.writer.cancel(id),
                Command::DryRun(request) => {
                    tracing::info!(incident = %request.incident, call = ?request.call, "dry run: this write is not sent");
                }
                Command::Ask(ask) => output.ask(ask),
                Command::Record(entry) => {
                    output.record(&entry);
                    self.incidents
                        .handle_record(&entry, self.remediator.is_first(), now);
                }
                Command::Alarm(alarm) => output.alarm(&alarm),
                Command::Retire(member) => self.publisher.retire(member, now),
            }
        }
        self.incidents
            .send(self.remediator.is_first(), now, |after| output.recovered(after));
        output.budget_used(self.remediator.budget_used());
        let (fenced, wanted) = self.remediator.fences();
        output.fences(fenced, wanted);
        output.stranded_pods(self.remediator.stranded_pods());
        output.suspects(self.remediator.suspects(now));
        if let Some(publish) = self.publisher.poll(now) {
            self.publish(publish);
        }
        let wall = self.servers.correct_clock(clock::wall());
        self.rehearsals.advance(&self.remediator, wall);
    }

    fn publish(&self, publish: ConfigMapWrite) {
        let (servers, updates) = (Arc::clone(&self.servers), self.updates.clone());
        tokio::spawn(async move {
            let reply = servers
                .pick(0)
                .send_within(&publish.http(), PUBLISH_TIMEOUT)
                .await;
            let done = matches!(&reply, Ok(reply) if (200..300).contains(&reply.code));
            match reply {
                // With 409, another steward was faster.
                Ok(reply) if done || reply.code == 409 => {}
                Ok(reply) => tracing::warn!(
                    name = publish.name,
                    code = reply.code,
                    "cannot write a ConfigMap; trying again"
                ),
                Err(reason) => tracing::warn!(
                    name = publish.name,
                    reason = reason.to_string(),
                    "cannot write a ConfigMap; trying again"
                ),
            }
            let _ended = updates.send(WatchUpdate::Published(publish.name, done)).await;
        });
    }
}
