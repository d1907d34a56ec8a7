//! The forced move in [rounds](super::rounds): the proof that holds, the request for a fence, the commit and the deletes.

use std::time::Duration;

use thiserror::Error;

use crate::context::Context;
use crate::decide::action::StayReason;
use crate::decide::coverage::{AssessedPod, Blocker, Cover, Coverage, Role};
use crate::decide::survey::Survey;
use crate::decide::volumes::LeftVolumes;
use crate::model::api::RequiredVerdict;
use crate::model::incident::Step;
use crate::model::schedule::SLOW_TURN;
use crate::model::task::Incident;
use crate::rules::force::gate_proof::{GateProof, Poll};
use crate::rules::force::rounds::{Plan, Reads, Rounds, is_writing};
use crate::rules::force::{WAITING_LOOK, vacate_lease, write_due};
use crate::rules::rule::{Rule, Subject};
use crate::rules::shared::deletes::is_quorum_reduced;
use crate::rules::shared::ending::{self, Grounds};
use crate::rules::shared::failure::off::{self, OffTaint};
use crate::rules::shared::failure::{FailedNode, Notice};
use crate::rules::shared::planned;
use crate::rules::shared::suspects;
use crate::write::queue::{Event, Write};
use detector_core::names;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::change::NodeChange;
use detector_k8s::objects::fence::{BootTaint, Fence, FenceRequest, Proof};
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{Node, Pod};
use detector_k8s::read::Read;

/// Maximum number of pods, and of reasons, in a record.
const MAX_RECORDED: usize = 32;

/// Why no pod of a node is forced, whatever the pods are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
enum Obstacle {
    #[error("the roster lists no steward yet")]
    NoStewards,
    #[error("the Node shows another boot than the one that is dead")]
    OtherBoot,
    #[error("its kubelet has renewed its Lease since the verdict")]
    KubeletRuns,
    #[error("its observers are fewer than usual, so Kubernetes must notice the death first")]
    ReducedQuorum,
    #[error(
        "the taint that says that it is off may be older than its last sign of life: remove it, and set it anew"
    )]
    OldTaint,
    #[error("not all guards of its gate have voted: one may be down, or still hear the host")]
    NoVotes,
    #[error(
        "it has announced its shutdown, so a fence is asked for only after the time of the option shutdown-grace"
    )]
    ShutdownGrace,
}

/// What a round is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    /// The request for a fence.
    Ask,
    /// The commit with this proof, and the deletes.
    Force(Proof),
}

/// What a round has chosen.
#[derive(Clone, Debug)]
struct MovePlan {
    goal: Goal,
    pods: Coverage,
    volumes: LeftVolumes,
    /// The Leases that the host or its pods hold, in the namespaces of the option.
    leases: Vec<Lease>,
}

impl Plan for MovePlan {
    const GROUNDS: Grounds = Grounds::Fence;
    const BLOCKS: WriteKind = WriteKind::Fence;

    fn unmarked(&mut self) -> impl Iterator<Item = &mut Pod> {
        let (goal, pods) = (self.goal, self.pods.0.iter_mut());
        pods.filter(move |assessed| matches!(goal, Goal::Force(proof) if needs_mark(assessed, proof)))
            .map(|assessed| &mut assessed.pod)
    }
}

/// The facts whose change calls for a new round at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Situation {
    off_since: Option<Instant>,
    has_off_taint: bool,
    obstacle: Option<Obstacle>,
    /// Whether the host has shut down, and may still return by itself.
    is_in_grace: bool,
    is_first: bool,
}

/// The rule for the forced move of one dead boot.
#[derive(Debug, Default)]
pub(crate) struct ForcedMove {
    rounds: Rounds<MovePlan>,
    situation: Situation,
    gate: GateProof,
    recorded: Option<Step>,
}

impl Rule for ForcedMove {
    fn step(&mut self, subject: &mut Subject<'_>, context: &mut Context) -> bool {
        let Some(node) = subject.failure.as_deref_mut() else {
            return false;
        };
        let incident = &node.incident().clone();
        self.observe(node, incident, context);
        let after = context.config.settings.force.as_ref().map(|force| force.after);
        let due = write_due(after.unwrap_or_default(), self.situation.off_since, node, context);
        if self.rounds.is_next_due(due, context) {
            self.start_round(incident, context);
        }
        // A choice may call for further reads, whose answers may be there already.
        while let Some(survey) = self.rounds.survey(due, incident, context) {
            self.choose(survey, node, context);
        }
        self.write(node, context);
        if self.situation.obstacle == Some(Obstacle::KubeletRuns) && !is_writing(incident, context) {
            self.rounds.kubelet.check(incident, context);
        }
        false
    }
}

impl ForcedMove {
    /// Takes in what has ended. A change of the situation ends the round.
    fn observe(&mut self, node: &mut FailedNode, incident: &Incident, context: &mut Context) {
        let has_failed = self.rounds.observe(incident, context);
        for uid in self.rounds.ending.ended() {
            if node.handle_forced(uid) {
                // The remediation ends its connections, and has run before this rule.
                context.wake_at(context.now + Duration::from_millis(1));
            }
        }
        if let Some(at) = self.rounds.kubelet.renewed_after() {
            node.handle_life_after(at);
        }
        self.gate.note(node, context);
        let situation = self.situation_now(node.off_taint(), incident, context);
        let has_changed = std::mem::replace(&mut self.situation, situation) != situation;
        if has_changed {
            self.rounds.start_again(incident, context);
        }
        // A round that ends early needs neither its votes nor its reads any more.
        if has_failed || has_changed || self.rounds.has_expired(incident, context) {
            self.gate.stop();
            context.stop_reading(incident, |read, _| !matches!(read, Read::KubeletLease { .. }));
        }
    }

    fn situation_now(&self, off: OffTaint, incident: &Incident, context: &Context) -> Situation {
        let boot = context.nodes.get(incident.subject).and_then(|node| node.boot);
        let off_since = off.proves_since();
        let grace_end = planned::of(incident.subject, context).grace_end(context);
        let obstacles = [
            (!context.mesh.has_stewards(), Obstacle::NoStewards),
            (boot != Some(incident.boot), Obstacle::OtherBoot),
            (
                self.rounds.kubelet.renewed_after().is_some(),
                Obstacle::KubeletRuns,
            ),
            (
                off_since.is_none() && is_quorum_reduced(incident.subject, context),
                Obstacle::ReducedQuorum,
            ),
        ];
        Situation {
            off_since,
            has_off_taint: off::taints(incident, context).next().is_some(),
            obstacle: obstacles
                .into_iter()
                .find_map(|(holds, obstacle)| holds.then_some(obstacle)),
            is_in_grace: !context.reached(grace_end + SLOW_TURN * context.mesh.rank),
            is_first: context.mesh.rank == 0,
        }
    }

    fn start_round(&mut self, incident: &Incident, context: &Context) {
        let force = context.config.settings.force.as_ref();
        let has_namespaces = force.is_some_and(|force| !force.lease_namespaces.is_empty());
        let has_gate = self.gate.available_at() != Instant::NEVER;
        let with_leases = has_namespaces && (self.situation.off_since.is_some() || has_gate);
        let drivers = force.map_or(&[][..], |force| &force.drivers);
        let survey = Survey::for_proof(&incident.node, drivers, with_leases);
        self.rounds.start(Reads::Survey(survey), context);
    }

    /// The proof that holds now. A record of Off is not enough, as the host may have been heard since. Gate comes before
    /// Storage, because it also stops the answers of the old pods.
    fn proof(
        &self,
        pods: &Coverage,
        volumes: &LeftVolumes,
        fenced_by: Option<Proof>,
        now: Instant,
    ) -> Option<Proof> {
        if fenced_by == Some(Proof::Unknown) {
            None
        } else if self.situation.off_since.is_some() {
            (fenced_by.is_some() || pods.0.iter().any(AssessedPod::moves_by_force) || volumes.wait())
                .then_some(Proof::Off)
        } else if fenced_by == Some(Proof::Gate)
            || (fenced_by.is_none() && now >= self.gate.available_at() && volumes.allow_gate(pods))
        {
            Some(Proof::Gate)
        } else {
            (fenced_by == Some(Proof::Storage) || volumes.prove_storage(pods)).then_some(Proof::Storage)
        }
    }

    /// Chooses the plan of a round whose survey is over.
    fn choose(&mut self, mut survey: Survey, node: &mut FailedNode, context: &mut Context) {
        let incident = &node.incident().clone();
        let candidates = context.candidates(incident.subject);
        let (Some(candidates), Some(force)) = (candidates, &context.config.settings.force) else {
            return;
        };
        if context.now > self.rounds.valid_until() {
            return self.rounds.end(incident, context);
        }
        if (survey.all_pods().iter()).any(|pod| pod.finished && ending::has_begun(pod)) {
            node.post(Notice::HalfEndedPod);
        }
        let mut pods = Coverage::of(&survey, candidates, force);
        pods.0.retain(|assessed| !self.is_done_with(&assessed.pod));
        let volumes = LeftVolumes::of(&survey, force);
        hold_suspects(&mut pods, node, context);
        let fenced_by = fenced_by(incident, context);
        // The list of all attachments is expensive, so it is read only if it can cause a commit or prevent one.
        let volumes_decide =
            fenced_by.is_none() && (pods.waiting().next().is_none() || pods.proves_storage());
        if volumes_decide && survey.need_left_volumes() {
            return self.rounds.read_more(survey);
        }
        let proof = self.proof(&pods, &volumes, fenced_by, context.now);
        let leases = held_leases(&survey, proof, incident, context);
        // The proof Gate is recorded when its votes are there.
        if fenced_by.is_none() && (proof != Some(Proof::Gate) || self.situation.obstacle.is_some()) {
            self.record(proof, &pods, &volumes, incident, context);
        }
        let Some(goal) = self.goal(proof, fenced_by, &pods, &volumes, incident, context) else {
            let looks_again = self.situation.is_first && fenced_by.is_none() && is_concerned(&pods, &volumes);
            let at = if looks_again {
                let votes_at = Some(self.gate.available_at()).filter(|&at| at > context.now);
                votes_at.unwrap_or(Instant::NEVER).min(context.now + WAITING_LOOK)
            } else {
                Instant::NEVER
            };
            return self.rounds.rest_until(at, context);
        };
        let plan = MovePlan {
            goal,
            pods,
            volumes,
            leases,
        };
        self.rounds.adopt(plan, incident, context);
    }

    /// Whether this pod is the successor of a forced one, or has failed and is left to [`super::half_ended`].
    fn is_done_with(&self, pod: &Pod) -> bool {
        let forced = self.rounds.ending.ended_as(pod);
        forced.is_some_and(|uid| *uid != pod.id.uid || !pod.is_forced)
    }

    /// None: there is nothing to write.
    fn goal(
        &self,
        proof: Option<Proof>,
        fenced_by: Option<Proof>,
        pods: &Coverage,
        volumes: &LeftVolumes,
        incident: &Incident,
        context: &Context,
    ) -> Option<Goal> {
        let node = context.node_of(incident)?;
        if self.situation.obstacle.is_some() {
            return None;
        }
        if let Some(proof) = proof {
            let has_work = fenced_by.is_none()
                || pods.0.iter().any(|assessed| assessed.is_forced_by(proof))
                || may_set_ready_unknown(&node, pods);
            return has_work.then_some(Goal::Force(proof));
        }
        let is_asked = node.fence_wanted == request(incident, context);
        // The request is the record that the Node had no such taint.
        let may_ask =
            fenced_by.is_none() && !self.situation.has_off_taint && !self.situation.is_in_grace && !is_asked;
        (may_ask && (pods.0.iter().any(AssessedPod::wants_fence) || volumes.wait())).then_some(Goal::Ask)
    }

    /// Records who waits and what is missing, if that has changed.
    fn record(
        &mut self,
        proof: Option<Proof>,
        pods: &Coverage,
        volumes: &LeftVolumes,
        incident: &Incident,
        context: &mut Context,
    ) {
        let has_old_taint = self.situation.has_off_taint && proof.is_none();
        let obstacles = self
            .situation
            .obstacle
            .into_iter()
            .chain(has_old_taint.then_some(Obstacle::OldTaint))
            .chain((self.situation.is_in_grace && proof.is_none()).then_some(Obstacle::ShutdownGrace))
            .chain((self.gate.has_failed() && proof.is_none()).then_some(Obstacle::NoVotes));
        let has_gate = self.gate.available_at() != Instant::NEVER;
        let blockers = pods
            .0
            .iter()
            .filter_map(|assessed| match (&assessed.role, &assessed.cover) {
                (Role::Held(blocker), _) => Some(format!("{}: {blocker}", assessed.pod.id)),
                (_, Cover::Missing(blocker)) if proof.is_none() => {
                    Some(format!("{}: {blocker}", assessed.pod.id))
                }
                _ => None,
            });
        let at_gate = pods
            .0
            .iter()
            .filter(|assessed| has_gate && proof.is_none() && assessed.is_open);
        let at_gate =
            at_gate.filter_map(|assessed| Some(format!("{}: {}", assessed.pod.id, assessed.gate_blocker()?)));
        let waiting = pods
            .0
            .iter()
            .filter(|assessed| assessed.wants_fence() || (assessed.moves_by_force() && proof.is_some()));
        let waiting = waiting.map(|assessed| assessed.pod.id.to_string());
        let missing = obstacles
            .map(|obstacle| obstacle.to_string())
            .chain(at_gate)
            .chain(blockers)
            .chain(volumes.describe().filter(|_| proof.is_none()));
        let step = Step::Proof {
            proof: proof.filter(|_| self.situation.obstacle.is_none()),
            waiting: waiting.take(MAX_RECORDED).collect(),
            missing: missing.take(MAX_RECORDED).collect(),
        };
        if (is_concerned(pods, volumes) || proof.is_some()) && self.recorded.as_ref() != Some(&step) {
            self.recorded = Some(step.clone());
            context.record(incident, step);
        }
    }

    /// After the confirmation, it sends the next writes of the plan.
    fn write(&mut self, failed: &mut FailedNode, context: &mut Context) {
        let incident = &failed.incident().clone();
        // The confirmation starts without waiting for the kubelet's Lease.
        let confirmed = self.rounds.confirm(|_, _| true, incident, context);
        let Some(((plan, not_after), node)) = confirmed.zip(context.node_of(incident)) else {
            return;
        };
        let node = node.into_owned();
        let at_ms = context.wall_ms(context.now);
        let mut writes = Vec::new();
        match (plan.goal, fenced_by(incident, context)) {
            (Goal::Ask, _) => {
                let request = request(incident, context);
                let write = Write::new(
                    WriteKind::FenceWanted,
                    node.change(NodeChange::Request { request, at_ms }),
                );
                writes.push(write.then(Event::warning(
                    "FenceWanted",
                    "pods wait for a proof that this host is off",
                )));
            }
            (Goal::Force(proof), None)
                if plan.volumes.wait()
                    || plan.pods.0.iter().any(|assessed| {
                        assessed.moves_by_force()
                            && is_forcible(assessed, proof)
                            && (assessed.role == Role::Waits || proof == Proof::Off)
                    }) =>
            {
                if proof == Proof::Gate {
                    match self.gate.poll(&node, incident, context) {
                        Poll::Proven => {
                            self.record(Some(proof), &plan.pods, &plan.volumes, incident, context);
                        }
                        Poll::Pending => return,
                        Poll::Failed => return self.rounds.end(incident, context),
                    }
                }
                writes.push(commit(&node, incident, proof));
            }
            // The API server has refused the marks, and so would refuse the deletes.
            (Goal::Force(_), None) => {}
            (Goal::Force(proof), Some(_)) => {
                if may_set_ready_unknown(&node, &plan.pods) {
                    writes.push(Write::new(
                        WriteKind::NodeLost,
                        node.change(NodeChange::SetReadyUnknown { at_ms }),
                    ));
                }
                let pods = plan.pods.0.iter().filter(|assessed| is_forcible(assessed, proof));
                for assessed in pods.clone().filter(|assessed| assessed.moves_by_force()) {
                    suspects::note_move(&assessed.pod, failed, context);
                    failed.note_claims(&assessed.pod, context);
                }
                writes.extend(pods.filter_map(|assessed| {
                    // A pod with a replacement has no volume to itself.
                    let may_fail = assessed.moves_by_force();
                    self.rounds
                        .ending
                        .begin(&assessed.pod, may_fail, not_after, incident, context)
                }));
                writes.extend(plan.leases.iter().map(vacate_lease));
            }
        }
        // After a commit, the same round goes on to the deletes.
        let is_last = !writes.iter().any(|write| write.kind == WriteKind::Fence);
        for write in writes {
            context.ensure(
                incident,
                write.only_if(incident.requires(RequiredVerdict::Dead, not_after)),
            );
        }
        if is_last {
            self.rounds.end(incident, context);
        }
    }
}

/// The proof with which this boot is fenced.
fn fenced_by(incident: &Incident, context: &Context) -> Option<Proof> {
    let fence = context.node_of(incident)?.fence?;
    (fence.boot == incident.boot).then_some(fence.proof)
}

/// Whether `Ready` is to become `Unknown`, for which storage drivers wait. Kubernetes then never marks the pods, so
/// this is left to it if one of them is still ready.
fn may_set_ready_unknown(node: &Node, pods: &Coverage) -> bool {
    !node.is_lost && !pods.0.iter().any(|assessed| assessed.pod.ready)
}

/// Keeps the young pods of suspect workloads from being forced. A forced delete that has begun is finished.
fn hold_suspects(pods: &mut Coverage, node: &FailedNode, context: &mut Context) {
    let moving = pods.0.iter().filter(|assessed| assessed.moves_by_force());
    suspects::note_death(moving.map(|assessed| &assessed.pod), node, context);
    for assessed in &mut pods.0 {
        let may_hold = assessed.moves_by_force() && !assessed.pod.is_forced;
        if may_hold && suspects::held(&assessed.pod, node, context).is_some() {
            assessed.role = Role::Held(Blocker::Stays(StayReason::Suspect));
        }
    }
}

/// Whether anything on the node could move only with a proof.
fn is_concerned(pods: &Coverage, volumes: &LeftVolumes) -> bool {
    pods.0.iter().any(AssessedPod::is_concerned) || volumes.wait()
}

/// The request for a fence in this death.
fn request(incident: &Incident, context: &Context) -> Option<FenceRequest> {
    let entry = context.ledger.get(incident.subject)?;
    Some(FenceRequest::PodsWait(entry.incident))
}

/// The API server forces only a pod with our mark, and Kubernetes takes a part of it away after two minutes.
const fn needs_mark(assessed: &AssessedPod, proof: Proof) -> bool {
    assessed.is_open && (assessed.pod.ready || (!assessed.pod.marked && assessed.is_forced_by(proof)))
}

const fn is_forcible(assessed: &AssessedPod, proof: Proof) -> bool {
    assessed.is_forced_by(proof) && !needs_mark(assessed, proof)
}

/// The commit. It fails if anything has changed on the Node, such as its boot or the host's word that it lives.
fn commit(node: &Node, incident: &Incident, proof: Proof) -> Write {
    let boot = incident.boot;
    let mut taints = node.taints.clone();
    taints.retain(|taint| BootTaint::of(taint).is_none_or(|own| own.boot() == boot));
    if !taints
        .iter()
        .any(|taint| taint.key == names::OUT_OF_SERVICE && taint.effect == names::NO_SCHEDULE)
    {
        taints.push(BootTaint::Steward(boot).taint());
    }
    let fence = Some(Fence { boot, proof });
    let note = format!(
        "its pods are forced on the proof {proof:?}, and it gets new ones only after a reset without a clean shutdown"
    );
    Write::new(WriteKind::Fence, node.change(NodeChange::Fence { taints, fence }))
        .then(Event::warning("NodeFenced", note))
}

/// The Leases to release. The name of a pod is unique only in its namespace. Behind a gate, processes in the host's network
/// can still reach the API server, so they keep theirs.
fn held_leases(survey: &Survey, proof: Option<Proof>, incident: &Incident, context: &Context) -> Vec<Lease> {
    let (Some(node), Some(force)) = (
        context.nodes.get(incident.subject),
        &context.config.settings.force,
    ) else {
        return Vec::new();
    };
    let is_off = proof == Some(Proof::Off);
    let is_silenced = |pod: &&Pod| is_off || (proof == Some(Proof::Gate) && !pod.host_network);
    let held = survey.leases().iter().filter(|lease| {
        let pods = survey
            .pods()
            .filter(is_silenced)
            .filter(|pod| pod.id.namespace == lease.id.namespace);
        let names = node
            .host_names()
            .filter(|_| is_off)
            .chain(pods.map(|pod| pod.id.name.as_str()));
        force.lease_namespaces.contains(&lease.id.namespace)
            && !lease.is_coordinated
            && lease.is_held_by(names)
    });
    held.cloned().collect()
}
