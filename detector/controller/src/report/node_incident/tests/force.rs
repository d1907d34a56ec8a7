//! The forced move, and the replacements of forced pods.

use super::*;
use crate::report::node_incident::{PodChange, PodOutcome, ReplacementState, WriteReport};
use detector_k8s::objects::fence::Proof;

const DB: &str = "shop/db-0";

/// The pod of a StatefulSet. `created_ms` counts from the first lost probe.
fn db(uid: &str, node: &str, created_ms: i64, phase: PodPhase) -> Pod {
    let mut pod = pod_of(("StatefulSet", "db"), "db-0", node, created_ms, phase);
    pod.id.uid = uid.to_owned();
    pod.labels = [("statefulset.kubernetes.io/pod-name".to_owned(), "db-0".to_owned())].into();
    pod
}

fn proof(proof: Option<Proof>, waiting: &[&str], missing: &[&str]) -> Step {
    let owned = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect();
    Step::Proof {
        proof,
        waiting: owned(waiting),
        missing: owned(missing),
    }
}

fn spared() -> Step {
    Step::Spared {
        pod: DB.to_owned(),
        reason: "StatefulSet".to_owned(),
    }
}

const fn done(decided_ms: u64, written_ms: Option<u64>) -> Option<WriteReport> {
    Some(WriteReport {
        decided_ms,
        written_ms,
        why: None,
    })
}

impl World {
    /// A death in which `db-0` waits for a proof.
    fn with_waiting_pod(enforced: bool) -> Self {
        let mut world = Self::new();
        world.steward.death(enforced, &[]);
        world.steward.record(150, spared());
        world.list_db(437);
        world.steward.record(3_500, proof(None, &[DB], &["no taint"]));
        world.write(3_500, WriteKind::FenceWanted, enforced);
        world.written(3_600);
        world
    }

    fn list_db(&mut self, ms: u64) {
        self.written(ms);
        let old = db("old", "node-1", -100_000, PodPhase::Ready(0));
        self.steward.answer_host(ms, &Node::default(), &[old], &[]);
    }

    fn write(&mut self, ms: u64, write: WriteKind, enforced: bool) {
        let object = if write == WriteKind::Force { DB } else { "node-1" };
        self.steward.record(ms, decided(write, object, enforced));
        if enforced {
            self.steward.record(ms + 10, written(write, object));
        }
    }

    /// Forces the pod 100 ms after this time. Its replacement is Ready 4 s after this time.
    fn force_and_replace(&mut self, ms: u64) -> NodeIncident {
        self.write(ms, WriteKind::Fence, true);
        self.write(ms + 100, WriteKind::Force, true);
        self.written(ms + 200);
        let created_ms = i64::try_from(ms).unwrap();
        let new = db("new", "node-2", created_ms, PodPhase::Starting(None));
        self.change(
            ms + 300,
            PodChange::All(self.steward.watch.1[0].clone(), vec![new]),
        );
        self.written(ms + 3_000);
        let ready = db(
            "new",
            "node-2",
            created_ms,
            PodPhase::Ready(START_MS + ms + 4_000),
        );
        self.change(ms + 4_000, PodChange::Applied(ready.into()));
        self.written(ms + 10_000);
        assert_eq!(self.objects.len(), 1);
        self.objects[0].report.clone()
    }
}

#[test]
fn replacement_with_the_name_of_the_forced_pod_is_followed() {
    let mut world = World::with_waiting_pod(true);
    let force = world.objects[0].report.force.clone().unwrap();
    assert_eq!((force.proof, force.request), (None, done(3_500, Some(3_510))));
    assert_eq!([force.waiting, force.missing], [[DB], ["no taint"]]);

    world.steward.record(9_000, proof(Some(Proof::Off), &[DB], &[]));
    let report = world.force_and_replace(9_000);
    let (pod, workload) = (&report.pods[DB], &report.workloads[DB]);
    assert_eq!(
        (pod.outcome, &pod.force),
        (PodOutcome::Deleted, &done(9_100, Some(9_110)))
    );
    assert_eq!((workload.state, workload.forced), (ReplacementState::Ready, true));
    assert_eq!((report.pods_moved, report.recovered_ms), (1, Some(13_000)));
    let force = report.force.unwrap();
    assert_eq!((force.proof, force.checked_ms), (Some(Proof::Off), Some(9_000)));
    assert_eq!((force.fenced_ms(), force.missing.len()), (Some(9_010), 0));
}

#[test]
fn pod_that_its_owner_deletes_as_soon_as_it_has_failed_counts_as_forced() {
    let mut world = World::with_waiting_pod(true);
    world.steward.record(4_000, decided(WriteKind::FailPod, DB, true));
    world.steward.record(4_010, written(WriteKind::FailPod, DB));
    world.steward.record(4_010, decided(WriteKind::Force, DB, true));
    world.steward.record(4_020, failed(WriteKind::Force, DB, "404"));
    let report = world.written(10_000).unwrap();
    assert_eq!(
        (report.pods_moved, &report.pods[DB].force),
        (1, &done(4_000, Some(4_010)))
    );
}

#[test]
fn request_for_a_reboot_is_no_request_for_a_fence() {
    let mut world = World::new();
    world.steward.death(true, &[]);
    world.write(3_500, WriteKind::Fence, true);
    world.steward.see_return(1, 30_000);
    world.write(30_100, WriteKind::FenceWanted, true);
    assert_eq!(world.written(40_000).unwrap().force.unwrap().request, None);
}

#[test]
fn proof_after_an_hour_continues_the_stored_object() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::with_waiting_pod(true);
    world.written(HOUR_MS - 1);
    world.steward.record(HOUR_MS, proof(Some(Proof::Off), &[DB], &[]));
    world.list_db(HOUR_MS);
    let report = world.force_and_replace(HOUR_MS);
    assert_eq!(report.recovered_ms, Some(HOUR_MS + 4_000));
    let force = report.force.unwrap();
    assert_eq!(
        (force.proof, force.fenced_ms()),
        (Some(Proof::Off), Some(HOUR_MS + 10))
    );
    assert_eq!(force.request, done(3_500, Some(3_510)));
}

#[test]
fn observed_pod_would_have_been_forced_although_it_is_still_there() {
    let mut world = World::with_waiting_pod(false);
    world
        .steward
        .record(4_000, proof(Some(Proof::Storage), &[DB], &[]));
    world.write(4_000, WriteKind::Fence, false);
    world.write(4_100, WriteKind::Force, false);
    world.steward.record(5_000, spared());
    world.written(10_000);
    // A steward that has restarted finds the pod too.
    for _ in 0..2 {
        let report = &world.objects[0].report;
        assert_eq!(
            (report.pods_moved, &report.pods[DB].force),
            (1, &done(4_100, None))
        );
        assert_eq!(report.force.as_ref().unwrap().fence, done(4_000, None));
        world.steward = Steward::new(true);
        world.steward.see_death(0, 20_000);
        world.steward.record(20_010, spared());
        world.written(21_000);
    }
}

#[test]
fn failed_writes_have_their_reason_and_lists_are_bounded() {
    let mut world = World::with_waiting_pod(true);
    let long = "ü".repeat(1_000);
    world.steward.record(4_000, proof(None, &[DB; 100], &[&long]));
    world
        .steward
        .record(4_010, failed(WriteKind::Fence, "node-1", "403"));
    world.steward.record(4_020, failed(WriteKind::Force, DB, "409"));
    let report = world.written(10_000).unwrap();
    let force = report.force.unwrap();
    assert_eq!((force.waiting.len(), force.missing[0].chars().count()), (32, 400));
    assert_eq!(force.fence.unwrap().why.as_deref(), Some("403"));
    assert_eq!(
        report.pods[DB].force.as_ref().unwrap().why.as_deref(),
        Some("409")
    );
    assert_eq!(report.pods_moved, 0);
}
