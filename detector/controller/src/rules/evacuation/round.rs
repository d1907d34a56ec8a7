//! One look at the pods of a sick node and at their replacements. It finds the writes that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::context::Context;
use crate::decide::action::StayReason;
use crate::decide::surplus::{self, serves};
use crate::decide::survey::Survey;
use crate::know::cache::{Fresh, Reading};
use crate::model::schedule::ANSWER_VALID;
use crate::model::sickness::Sickness;
use crate::model::task::{Incident, Moment};
use crate::rules::evacuation::diagnosis::is_reporting;
use crate::rules::evacuation::fate::{self, Fate, PodEnding, Stay};
use crate::rules::evacuation::signs;
use crate::rules::shared::planned::{self, Planned};
use crate::rules::shared::suspects;
use detector_core::time::Instant;
use detector_k8s::call::WriteKind;
use detector_k8s::objects::{Owner, Pod, PodRef, WorkloadKind};
use detector_k8s::read::Read;

/// Rounds look for the successor of a released pod for this time. Each look lists its whole namespace.
const FOLLOW_RELEASED: Duration = Duration::from_mins(1);

/// A cordoned host must be unable to end its pods for this time before stewards end any. An upgrade stops the kubelet, while the
/// containers run on.
const REPAIR_WAIT: Duration = Duration::from_mins(3);

/// The kind of write that stalls while these reads fail.
pub(super) const BLOCKS: Option<WriteKind> = Some(WriteKind::HandOver);

/// A pod that was created at most this long before the taint counts as a replacement, in ms. The API server has its own clock.
const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// A write to a pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    HandOver(Owner),
    /// Its replacement is Ready, and no kubelet overwrites a mark.
    Mark,
    /// Its replacement is Ready.
    Evict,
    /// Its successor starts when it has ended.
    EvictStateful,
    /// It is released, and its host can end it.
    EvictReleased,
    /// It is released, and its host cannot.
    End,
}

/// What a round has found.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) writes: Vec<(Pod, Action)>,
    /// The handed-over pods whose ReplicaSets want no pod any more. They run old code, so they also go during a stop.
    pub(super) unwanted: BTreeSet<PodRef>,
    /// The pods that have yet to go, or to run elsewhere.
    pub(super) open: BTreeSet<PodRef>,
    pub(super) stays: BTreeMap<PodRef, Stay>,
    /// The pods of StatefulSets whose successors the next round must look for.
    pub(super) stateful: BTreeSet<PodRef>,
    /// Namespace and name of the controllers whose pods were released, and until when rounds look for their successors.
    pub(super) released: BTreeMap<(String, String), Instant>,
    /// Names of the nodes that run replacements.
    pub(super) receivers: BTreeSet<String>,
    /// Since when all rounds have found that the host cannot end its pods.
    broken_since: Option<Instant>,
}

/// Why a round has no findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfinished {
    Waiting,
    Failed,
}

/// The reads of one round. Each list is requested after its start.
#[derive(Debug)]
pub(super) struct Round {
    start: Moment,
    survey: Option<Survey>,
}

/// The decisions of a round, when its survey is over.
struct Decisions<'a> {
    start: Moment,
    /// A pod that was created since then may be a replacement: wall clock in ms since the epoch.
    new_since_ms: u64,
    incident: &'a Incident,
    /// UIDs of the pods whose Services have no ready endpoint elsewhere.
    last_endpoints: BTreeSet<String>,
    findings: Findings,
}

impl Round {
    pub(super) const fn starting(start: Moment) -> Self {
        Self { start, survey: None }
    }

    /// Continues the reads. `last` has the findings of the last round.
    pub(super) fn step(
        &mut self,
        cause: Sickness,
        evacuated_at: Instant,
        last: &Findings,
        incident: &Incident,
        context: &mut Context,
    ) -> Result<Findings, Unfinished> {
        let (start, member) = (self.start, incident.subject);
        let survey = match &mut self.survey {
            Some(survey) => survey,
            none => {
                let own = list(&Read::pods_on(&incident.node), start, incident, context)?;
                none.insert(Survey::for_evacuation(own.pods().unwrap_or_default().to_vec()))
            }
        };
        let fresh = Fresh::Within {
            age: ANSWER_VALID,
            of: start.at,
        };
        survey.advance(|read| Some(context.read(read, fresh, BLOCKS, incident)?.outcome.clone()));
        if !survey.is_over() {
            return Err(Unfinished::Waiting);
        }
        let candidates = context.candidates(member).filter(|_| !survey.has_failed());
        let mut host = pod_ending(incident, context);
        let broken_since =
            matches!(host, PodEnding::Broken { .. }).then(|| last.broken_since.unwrap_or(context.now));
        if planned::of(member, context) == Planned::Cordoned
            && broken_since.is_some_and(|since| context.now < since + REPAIR_WAIT)
        {
            host = PodEnding::Unknown;
        }
        let fate_of = |pod| Some((pod, fate::of(pod, host, survey, candidates?)?));
        let fates: Option<Vec<_>> = survey.all_pods().iter().map(fate_of).collect();
        let mut decisions = Decisions {
            start,
            new_since_ms: context.wall_ms(evacuated_at).saturating_sub(CLOCK_TOLERANCE_MS),
            incident,
            last_endpoints: context.last_endpoints(incident).pods,
            findings: Findings {
                broken_since,
                ..Findings::default()
            },
        };
        let (mut handed_over, mut evictable) = (Vec::new(), Vec::new());
        let findings = &mut decisions.findings;
        for (pod, fate) in fates.ok_or(Unfinished::Failed)? {
            match fate {
                Fate::HandOver(_) | Fate::Evict | Fate::Release { .. }
                    if suspects::is_suspect(pod, context) =>
                {
                    findings
                        .stays
                        .insert(pod.id.clone(), Stay::Reason(StayReason::Suspect));
                }
                Fate::HandOver(deployment) => {
                    findings.open.insert(pod.id.clone());
                    findings.writes.push((pod.clone(), Action::HandOver(deployment)));
                }
                Fate::TakeOut { replicas } => handed_over.push((pod, replicas)),
                Fate::Evict if decisions.last_endpoints.contains(&pod.id.uid) => {
                    findings.stays.insert(pod.id.clone(), Stay::LastEndpoint);
                }
                Fate::Evict => evictable.push(pod),
                Fate::Release { .. } if pod.ready && decisions.last_endpoints.contains(&pod.id.uid) => {
                    findings.stays.insert(pod.id.clone(), Stay::LastEndpointOfRelease);
                }
                Fate::Release { is_graceful } => {
                    let action = if is_graceful {
                        Action::EvictReleased
                    } else {
                        Action::End
                    };
                    findings.open.insert(pod.id.clone());
                    findings.writes.push((pod.clone(), action));
                    if let Some(owner) = &pod.owner {
                        let key = (pod.id.namespace.clone(), owner.name.clone());
                        findings.released.insert(key, context.now + FOLLOW_RELEASED);
                    }
                }
                Fate::Stay(stay) => _ = findings.stays.insert(pod.id.clone(), stay),
                Fate::Ignore => {}
            }
        }
        decisions.take_out(&handed_over, cause, context)?;
        decisions.evict_stateful(&evictable, &last.stateful, context)?;
        decisions.follow_released(&last.released, context)?;
        // A steward that has just started does not know which pod was evicted last.
        let is_ending = |pod: &Pod| {
            pod.terminating
                && pod
                    .owner
                    .as_ref()
                    .is_some_and(|owner| owner.is(WorkloadKind::StatefulSet))
        };
        if survey.all_pods().iter().any(is_ending) {
            let writes = &mut decisions.findings.writes;
            writes.retain(|(_, action)| *action != Action::EvictStateful);
        }
        Ok(decisions.findings)
    }
}

/// Whether the host can end its pods. That does not depend on the causes that the option lists.
fn pod_ending(incident: &Incident, context: &Context) -> PodEnding {
    let is_broken =
        |cause: &Sickness| !cause.rules().ends_pods && signs::is_shown(*cause, incident.subject, context);
    let node = context.nodes.get(incident.subject);
    if Sickness::BUILT_IN.iter().any(is_broken) {
        let now_ms = context.wall_ms(context.now);
        PodEnding::Broken { now_ms }
    } else if node.is_some_and(|node| !node.is_lost && !node.is_not_ready)
        && is_reporting(incident.subject, context)
    {
        PodEnding::Works
    } else {
        PodEnding::Unknown
    }
}

/// A list of pods that was requested after `start`.
fn list(
    read: &Read,
    start: Moment,
    incident: &Incident,
    context: &mut Context,
) -> Result<Arc<Reading>, Unfinished> {
    let list = context.read(read, Fresh::After(start), BLOCKS, incident);
    let list = list.ok_or(Unfinished::Waiting)?;
    list.pods().is_some().then_some(list).ok_or(Unfinished::Failed)
}

fn sick_nodes(context: &Context) -> BTreeSet<&str> {
    let nodes = context
        .sick
        .iter()
        .filter_map(|(member, _)| context.nodes.get(member));
    nodes.map(|node| node.name.as_str()).collect()
}

impl Decisions<'_> {
    /// Takes out the handed-over pods that their ReplicaSets do not need any more. Each comes with the wanted number of pods.
    fn take_out(
        &mut self,
        pods: &[(&Pod, u32)],
        cause: Sickness,
        context: &mut Context,
    ) -> Result<(), Unfinished> {
        if pods.is_empty() {
            return Ok(());
        }
        let hashes = pods.iter().filter_map(|(pod, _)| pod.template_hash());
        let hashes = hashes.map(str::to_owned).collect();
        let running = list(&Read::RunningPods { hashes }, self.start, self.incident, context)?;
        let (doubtful, sick) = (context.doubtful_nodes(self.incident.subject), sick_nodes(context));
        let mut by_set: BTreeMap<(Option<&Owner>, u32), Vec<&Pod>> = BTreeMap::new();
        for (pod, replicas) in pods {
            by_set
                .entry((pod.own_controller(), *replicas))
                .or_default()
                .push(pod);
        }
        for ((set, replicas), old) in by_set {
            let is_of_set =
                |pod: &&Pod| pod.owner.as_ref().map(|owner| &owner.uid) == set.map(|set| &set.uid);
            let own = running.pods().unwrap_or_default().iter().filter(is_of_set);
            // This list may come from another API server, which has not seen a handover yet.
            let own = own.filter(|pod| !old.iter().any(|old| old.id == pod.id));
            // An old pod on a sick node counts, because the ReplicaSet starts none for it. A new one there replaces nothing.
            let counts = |pod: &&Pod| {
                serves(pod, &doubtful) && !(self.is_new(pod) && sick.contains(pod.node.as_str()))
            };
            let needed = surplus::still_needed(&old, own.clone().filter(counts).count(), replicas);
            own.for_each(|pod| self.note_receiver(pod));
            for pod in old {
                if replicas == 0 {
                    self.findings.unwanted.insert(pod.id.clone());
                }
                let action = if needed.contains(&pod.id) || self.last_endpoints.contains(&pod.id.uid) {
                    None
                } else if !cause.rules().is_kubelet_silent {
                    Some(Action::Evict)
                } else if pod.ready {
                    Some(Action::Mark)
                } else {
                    continue;
                };
                self.findings.open.insert(pod.id.clone());
                self.findings
                    .writes
                    .extend(action.map(|action| (pod.clone(), action)));
            }
        }
        Ok(())
    }

    /// Evicts the first of these pods of StatefulSets. Its successor cannot start before, so all other pods must have moved,
    /// the successors of `earlier` ones must be ready, and so must the rest of its set.
    fn evict_stateful(
        &mut self,
        pods: &[&Pod],
        earlier: &BTreeSet<PodRef>,
        context: &mut Context,
    ) -> Result<(), Unfinished> {
        let ids: BTreeSet<PodRef> = pods.iter().map(|pod| pod.id.clone()).collect();
        for gone in earlier.difference(&ids) {
            if self.findings.stays.contains_key(gone) {
                continue;
            }
            let namespace = self.pods_in(gone, context)?;
            let mut all = namespace.pods().unwrap_or_default().iter();
            match all.find(|pod| pod.id.name == gone.name) {
                Some(successor) if successor.id != *gone && successor.ready => self.note_receiver(successor),
                // Its set may have been scaled down. That must not keep other nodes from their turn.
                None if ids.is_empty() => {}
                // Its set may be unable to create a successor, and then must lose no further pod.
                _ => {
                    self.findings.open.insert(gone.clone());
                    self.findings.stateful.insert(gone.clone());
                }
            }
        }
        let next = pods.iter().min_by_key(|pod| &pod.id);
        if let Some(next) = next.filter(|_| self.findings.open.is_empty()) {
            let namespace = self.pods_in(&next.id, context)?;
            let doubtful = &context.doubtful_nodes(self.incident.subject) | &sick_nodes(context);
            let all = namespace.pods().unwrap_or_default().iter();
            let mut rest = all.filter(|pod| pod.owner == next.owner && pod.id != next.id);
            // The sickness may be the reason why those on the same node are not ready.
            if rest.all(|pod| serves(pod, &doubtful) || (pod.node == next.node && !pod.terminating)) {
                self.findings
                    .writes
                    .push((Pod::clone(next), Action::EvictStateful));
            }
        }
        self.findings.open.extend(ids.iter().cloned());
        self.findings.stateful.extend(ids);
        Ok(())
    }

    /// Finds the nodes that have got the successors of released pods. An operator creates their controllers anew, but with the
    /// same names.
    fn follow_released(
        &mut self,
        earlier: &BTreeMap<(String, String), Instant>,
        context: &mut Context,
    ) -> Result<(), Unfinished> {
        let now = context.now;
        for (key @ (namespace, owner), until) in earlier.iter().filter(|(_, until)| now < **until) {
            self.findings.released.entry(key.clone()).or_insert(*until);
            let all = list(&Read::pods_in(namespace), self.start, self.incident, context)?;
            let is_successor = |pod: &&Pod| pod.owner.as_ref().is_some_and(|own| own.name == *owner);
            all.pods()
                .unwrap_or_default()
                .iter()
                .filter(is_successor)
                .for_each(|pod| self.note_receiver(pod));
        }
        Ok(())
    }

    fn pods_in(&self, pod: &PodRef, context: &mut Context) -> Result<Arc<Reading>, Unfinished> {
        list(&Read::pods_in(&pod.namespace), self.start, self.incident, context)
    }

    const fn is_new(&self, pod: &Pod) -> bool {
        pod.created_ms >= self.new_since_ms
    }

    fn note_receiver(&mut self, pod: &Pod) {
        if self.is_new(pod) && pod.node != self.incident.node {
            self.findings.receivers.insert(pod.node.clone());
        }
    }
}
