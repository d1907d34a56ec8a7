//! Tests with stewards that share the objects of one API server.
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]

mod force;
mod records;
mod replacements;
mod sick;
mod stewards;

use std::time::Duration;

use super::pod::PodPhase;
use super::{IncidentReporter, LabelSelector, NodeIncident, ReportCommand, ReportId, StoredIncident};
use crate::know::cache::Cache;
use crate::model::incident::{IncidentRecord, SCHEMA, Step};
use detector_core::identity::{BootId, IncidentId};
use detector_core::time::Instant;
use detector_core::verdict::{Causes, Evidence, Verdict};
use detector_k8s::call::WriteKind;
use detector_k8s::objects::lease::Lease;
use detector_k8s::objects::{Node, Owner, Pod, PodRef};
use detector_k8s::read::{Answer, Read};
use detector_k8s::reply::Outcome;

/// Date and time of the first lost probe, in ms since the epoch.
const START_MS: u64 = 1_000_000;

/// When the first verdict `Dead` comes.
const DEAD_MS: u64 = 137;

/// When the first write is due.
const WRITE_MS: u64 = DEAD_MS + 500;

fn at(ms: u64) -> Instant {
    Instant((START_MS + ms) * 1_000_000)
}

/// A reporter, and the commands that it has given.
struct Steward {
    reporter: IncidentReporter,
    is_first: bool,
    /// How far its wall clock is ahead.
    skew_ms: i64,
    /// What its next records are about.
    node: String,
    incident: u64,
    boot: u64,
    reads: Vec<(ReportId, Vec<Read>)>,
    watch: (ReportId, Vec<LabelSelector>),
    recovered: Vec<Duration>,
}

impl Steward {
    fn new(is_first: bool) -> Self {
        Self {
            reporter: IncidentReporter::default(),
            is_first,
            skew_ms: 0,
            node: "node-1".to_owned(),
            incident: 1,
            boot: 1,
            reads: Vec::new(),
            watch: Default::default(),
            recovered: Vec::new(),
        }
    }

    fn record(&mut self, ms: u64, step: Step) {
        let record = IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(self.incident),
            node: self.node.clone(),
            boot: BootId(self.boot),
            steward: "steward-1".to_owned(),
            at_us: (START_MS + ms) * 1_000,
            wall_ms: (START_MS + ms).saturating_add_signed(self.skew_ms),
            step,
        };
        self.reporter.handle_record(&record, self.is_first, at(ms));
    }

    /// A suspicion, and `Dead` at `ms` about a host that has been silent since `silent_ms`.
    fn see_death(&mut self, silent_ms: u64, ms: u64) {
        self.record(ms - 60, Step::Suspected);
        self.record(ms, verdict_after(Verdict::Dead, Some(ms - silent_ms)));
    }

    /// A death with these pods.
    fn death(&mut self, enforced: bool, pods: &[&str]) {
        self.see_death(0, DEAD_MS);
        self.record(140, decided(WriteKind::Taint, "node-1", enforced));
        for pod in pods {
            self.record(150, decided(WriteKind::HandOver, pod, enforced));
        }
    }

    /// The host is heard again in this boot.
    fn see_return(&mut self, boot: u64, ms: u64) {
        self.record(ms, Step::Revoked);
        let old_boot = std::mem::replace(&mut self.boot, boot);
        self.record(
            ms,
            verdict(if boot == old_boot {
                Verdict::Alive
            } else {
                Verdict::Unknown
            }),
        );
        self.boot = old_boot;
    }

    /// Ends a round of reads with these outcomes.
    fn answer(&mut self, id: ReportId, ms: u64, outcomes: impl IntoIterator<Item = (Read, Outcome)>) {
        let mut answers = Cache::default();
        for (read, outcome) in outcomes {
            answers.insert(read, outcome);
        }
        self.reporter.handle_answers(id, &answers, START_MS + ms);
    }

    /// Answers the last round of reads, which is about the host.
    fn answer_host(&mut self, ms: u64, node: &Node, pods: &[Pod], leases: &[Lease]) {
        let (id, reads) = self.reads.pop().unwrap();
        let outcomes = reads.into_iter().map(|read| {
            let answer = match &read {
                Read::Node { name } if *name == self.node => Answer::Node(Box::new(node.clone())),
                Read::PodsOn { node } if *node == self.node => Answer::Pods(pods.to_vec()),
                Read::CachedLeases => Answer::Leases(leases.to_vec()),
                other => panic!("{other:?}"),
            };
            (read, Outcome::Done(answer))
        });
        self.answer(id, ms, outcomes.collect::<Vec<_>>());
    }

    /// Executes all that is due. Returns whether there was a write.
    fn run(&mut self, objects: &mut Vec<StoredIncident>, ms: u64) -> bool {
        let mut has_written = false;
        while let Some(command) = self.reporter.poll(at(ms)) {
            match command {
                ReportCommand::Write(draft) => {
                    let before = objects.clone();
                    let stored = draft.plan(&before).map(|plan| {
                        objects
                            .retain(|object| object.name != plan.name && !plan.duplicates.contains(&object));
                        objects.push(StoredIncident {
                            name: plan.name.to_owned(),
                            version: String::new(),
                            report: plan.report.clone(),
                        });
                        (plan.name.to_owned(), plan.report)
                    });
                    self.reporter.handle_written(stored, at(ms));
                    has_written = true;
                }
                ReportCommand::Read(id, reads) => self.reads.push((id, reads)),
                ReportCommand::Watch(id, selectors) => self.watch = (id, selectors),
                ReportCommand::Recovered(after) => self.recovered.push(after),
            }
        }
        assert!(self.reporter.poll_timeout() > at(ms), "the steward would spin");
        has_written
    }
}

/// One steward, which is the first, and the stored objects.
struct World {
    steward: Steward,
    objects: Vec<StoredIncident>,
}

impl World {
    fn new() -> Self {
        Self {
            steward: Steward::new(true),
            objects: Vec::new(),
        }
    }

    /// The object that is written at this time.
    fn written(&mut self, ms: u64) -> Option<NodeIncident> {
        let has_written = self.steward.run(&mut self.objects, ms);
        has_written.then(|| self.objects.last().unwrap().report.clone())
    }
}

/// A pod in the namespace `shop` whose UID is its name. `created_ms` counts from the first lost probe.
fn pod_of((kind, owner): (&str, &str), name: &str, node: &str, created_ms: i64, phase: PodPhase) -> Pod {
    let mut pod = Pod {
        id: PodRef {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
            uid: name.to_owned(),
        },
        node: node.to_owned(),
        owner: Some(Owner {
            api_version: "apps/v1".to_owned(),
            kind: kind.to_owned(),
            name: owner.to_owned(),
            uid: owner.to_owned(),
        }),
        created_ms: START_MS.saturating_add_signed(created_ms),
        ..Pod::default()
    };
    match phase {
        PodPhase::Pending(obstacle) | PodPhase::Starting(obstacle) => pod.obstacle = obstacle,
        PodPhase::Ready(since_ms) => (pod.ready, pod.ready_ms) = (true, Some(since_ms)),
        PodPhase::Leaving => pod.terminating = true,
    }
    pod
}

fn verdict(verdict: Verdict) -> Step {
    verdict_after(verdict, None)
}

fn verdict_after(verdict: Verdict, silence_ms: Option<u64>) -> Step {
    Step::Verdict {
        verdict,
        causes: Causes::NONE,
        evidence: Evidence {
            first_loss_us: silence_ms.map(|ms| ms * 1_000 + 900),
            last_echo_us: silence_ms.map(|ms| (ms + 20) * 1_000),
            ..Evidence::default()
        },
        heard_by: None,
        reports: Vec::new(),
        move_after: None,
    }
}

fn decided(write: WriteKind, object: &str, enforced: bool) -> Step {
    Step::Decided {
        write,
        object: object.to_owned(),
        enforced,
    }
}

fn written(write: WriteKind, object: &str) -> Step {
    Step::Written {
        write,
        object: object.to_owned(),
        tries: 1,
    }
}

fn failed(write: WriteKind, object: &str, reason: &str) -> Step {
    Step::Failed {
        write,
        object: object.to_owned(),
        reason: reason.to_owned(),
    }
}

fn times(report: &NodeIncident) -> Vec<u64> {
    report.timeline.iter().map(|step| step.at_ms).collect()
}
