//! The pods of Jobs and gangs: with a proof, and without one on request.

use super::{BOOT, DISKS, SHARES, objects, out_of_service};
use crate::double::key;
use crate::model::api::ApiEvent;
use crate::tests::world::{RemediationHarness, ms, uid};
use detector_core::mode::Mode;
use detector_k8s::call::{Call, WriteKind};
use detector_k8s::objects::job::Job;
use detector_k8s::objects::{AddressRequest, HostContent, Pod, Releases, Toleration};
use detector_k8s::read::Read;
use detector_k8s::reply::Outcome;

type Change = fn(&mut RemediationHarness);

impl RemediationHarness {
    /// Adds the pod `n0-train` of a Job. Its finalizer keeps it.
    pub(in crate::tests) fn add_job(&mut self, awaits_pod_end: bool) -> &mut Pod {
        let job = Job {
            awaits_pod_end,
            ..Job::default()
        };
        self.api.jobs.insert(key("shop", "Job"), job);
        self.api.finalizers.insert(uid("n0-train"));
        let pod = self.add_pod("n0", "train", "Job");
        pod.owner.as_mut().unwrap().api_version = "batch/v1".into();
        pod.has_finalizer = true;
        pod
    }

    fn train(&mut self) -> &mut Pod {
        self.api.pods.get_mut(&uid("n0-train")).unwrap()
    }

    pub(in crate::tests) fn set_releases(&mut self, releases: Releases) {
        self.release_after = Some(ms(3_500));
        self.api.namespaces.get_mut("shop").unwrap().releases = releases;
    }
}

/// A cluster with the option `force`, in which only the pod of a Job could need it.
fn with_job(awaits_pod_end: bool, mode: Mode) -> RemediationHarness {
    let mut harness = objects(DISKS, mode);
    harness.db().finished = true;
    harness.add_job(awaits_pod_end);
    harness
}

/// The same with the option `release-pods` too, and with the annotation on the pod.
fn with_request(mode: Mode) -> RemediationHarness {
    let mut harness = with_job(true, mode);
    harness.set_releases(Releases::AnnotatedPods);
    harness.train().release = Some(true);
    harness
}

#[test]
fn only_a_job_that_would_hang_asks_for_a_fence_and_each_is_forced_by_one() {
    for (hangs, asks) in [(false, &[][..]), (true, &["ask"])] {
        let mut harness = with_job(hangs, Mode::Enforce).start();
        harness.kill_for(ms(10_000));
        assert_eq!((&*harness.forcing(), harness.endings_of("train")), (asks, vec![]));
        harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
        harness.run(ms(10_000));
        assert_eq!(harness.endings_of("train"), ["fail", "force"], "{hangs}");
    }
}

#[test]
fn job_blocks_no_proof_and_keeps_its_promise_of_no_overlap() {
    for (hangs, endings) in [(false, &["fail", "force"][..]), (true, &[])] {
        let mut harness = objects(DISKS, Mode::Enforce);
        let pod = harness.add_job(hangs);
        (pod.host_network, pod.host_content) = (true, HostContent::Data);
        let mut harness = harness.start();
        harness.kill_for(ms(10_000));
        assert!(!harness.has_pod("db"), "the proof Storage holds");
        assert_eq!(harness.endings_of("train"), endings);
    }
}

#[test]
fn job_that_cannot_be_read_raises_an_alarm_and_only_off_forces_its_pod() {
    let kill = |driver| {
        let mut harness = objects(driver, Mode::Enforce);
        harness.add_job(true);
        let mut harness = harness.start();
        harness.fault =
            |call, _| matches!(call, Call::Read(Read::Job { .. })).then(|| Outcome::Refused("403".into()));
        harness.kill_for(ms(100_000));
        harness
    };
    let harness = kill(DISKS);
    assert!(!harness.has_pod("db"), "the proof Storage holds");
    assert_eq!(harness.endings_of("train"), [""; 0]);

    let mut harness = kill(SHARES);
    let mut records = harness.stewards.iter().flat_map(|steward| &steward.records);
    assert!(records.any(|record| matches!(record.step, crate::model::incident::Step::Stalled { .. })));
    harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
    harness.run(ms(10_000));
    assert_eq!(harness.endings_of("train"), ["fail", "force"]);
}

#[test]
fn released_pod_fails_after_force_after_and_the_node_is_not_fenced() {
    for has_force in [false, true] {
        let mut harness = with_request(Mode::Enforce);
        harness.force.take_if(|_| !has_force);
        let mut harness = harness.start();
        harness.kill_for(ms(60_000));
        assert_eq!(harness.endings_of("train"), ["fail", "force"]);
        assert_eq!((harness.forcing(), harness.n0().fence), (vec!["force"], None));
        let failed = harness.times_of("fail")[0].as_millis();
        assert!((3_500..3_600).contains(&failed), "{failed}");
        assert_eq!(harness.endings_of("web-a"), [""; 0]);
    }
}

#[test]
fn only_what_the_request_covers_is_released() {
    fn share(harness: &mut RemediationHarness) {
        harness.add_writer("files", "StatefulSet", SHARES).finished = true;
        harness.api.claims.insert(key("shop", "files"), true);
        harness.train().claims = vec!["files".into()];
    }
    fn ambiguous(harness: &mut RemediationHarness) {
        harness.train().address_request = AddressRequest::Ambiguous;
    }
    fn by_namespace(harness: &mut RemediationHarness) {
        harness.set_releases(Releases::AllPods);
        harness.train().release = None;
    }
    let cases: [(&[Change], bool); 21] = [
        (
            &[|harness| harness.train().address_request = AddressRequest::Fixed("ip".into())],
            false,
        ),
        (&[ambiguous], true),
        (
            &[ambiguous, |harness| {
                harness.api.jobs.get_mut("shop/Job").unwrap().fixed_address = Some("ip".into());
            }],
            false,
        ),
        (
            &[|harness| harness.train().owner.as_mut().unwrap().kind = "StatefulSet".into()],
            true,
        ),
        (&[|harness| harness.train().terminating = true], true),
        (&[share], true),
        (&[|harness| harness.train().shared_volume = true], true),
        (&[by_namespace], true),
        (
            &[by_namespace, share, |harness| {
                harness.train().read_only_claims = vec!["files".into()];
            }],
            true,
        ),
        (&[|harness| harness.train().release = None], false),
        (&[|harness| harness.set_releases(Releases::Off)], false),
        (
            &[by_namespace, |harness| harness.train().release = Some(false)],
            false,
        ),
        (
            &[by_namespace, |harness| harness.train().moves_early = Some(false)],
            false,
        ),
        (&[by_namespace, share], false),
        (
            &[by_namespace, |harness| {
                harness.train().host_content = HostContent::Data;
            }],
            false,
        ),
        (&[|harness| harness.train().claims = vec!["db".into()]], false),
        (
            &[share, |harness| {
                harness.api.volumes.get_mut("shop/files").unwrap().is_block = true;
            }],
            false,
        ),
        (&[|harness| harness.train().has_inline_disk = true], false),
        (&[|harness| harness.train().opted_out = true], false),
        (
            &[|harness| harness.train().owner.as_mut().unwrap().kind = "DaemonSet".into()],
            false,
        ),
        (
            &[|harness| {
                harness.train().tolerations.push(Toleration {
                    operator: Some("Exists".into()),
                    ..Toleration::default()
                });
            }],
            false,
        ),
    ];
    for (case, (changes, is_released)) in cases.into_iter().enumerate() {
        let mut harness = with_request(Mode::Enforce);
        harness.force = None;
        changes.iter().for_each(|change| change(&mut harness));
        let mut harness = harness.start();
        harness.kill_for(ms(10_000));
        assert_eq!(harness.train().finished, is_released, "case {case}");
        assert_eq!(harness.endings_of("web-a"), [""; 0], "case {case}");
    }
}

#[test]
fn any_sign_of_life_prevents_the_release() {
    let cases: [Change; 5] = [
        RemediationHarness::hear,
        RemediationHarness::beat,
        RemediationHarness::boot,
        |harness| harness.silent.clear(),
        |harness| harness.show(&ApiEvent::Paused(Some("true".into()))),
    ];
    for (case, change) in cases.into_iter().enumerate() {
        let mut harness = with_request(Mode::Enforce).start();
        harness.kill_for(ms(3_000));
        change(&mut harness);
        harness.run(ms(10_000));
        assert_eq!(harness.endings_of("train"), [""; 0], "case {case}");
    }
}

#[test]
fn release_is_finished_after_failed_writes_and_finds_a_later_annotation() {
    let mut harness = with_request(Mode::Enforce);
    (harness.force, harness.train().release) = (None, None);
    let mut harness = harness.start();
    harness.kill_for(ms(10_000));
    harness.train().release = Some(true);
    harness.fault = |call, _| matches!(call, Call::Force { .. }).then(|| Outcome::GaveUp("503".into()));
    harness.run(ms(25_000));
    assert!(harness.train().finished && !harness.train().is_forced);
    harness.fault = |_, _| None;
    harness.replace_stewards();
    harness.run(ms(30_000));
    assert_eq!(harness.endings_of("train"), ["fail", "force"]);
    assert_eq!(harness.n0().boot, Some(BOOT));
}

#[test]
fn mode_observe_records_the_release_once() {
    let mut harness = with_request(Mode::Observe).start();
    harness.kill_for(ms(100_000));
    let is_ending = |step: &crate::model::incident::Step| {
        matches!(
            step,
            crate::model::incident::Step::Decided {
                write: WriteKind::Force,
                ..
            }
        )
    };
    let records = harness.stewards[0].records.iter();
    assert_eq!(records.filter(|record| is_ending(&record.step)).count(), 1);
    assert_eq!(harness.writes, []);
}

#[test]
fn pods_count_as_stranded_and_the_node_as_waiting_until_the_fence() {
    let counts = |harness: &RemediationHarness| {
        let stewards = harness.stewards.iter().map(|steward| &steward.remediator);
        let wanted = stewards.clone().map(|steward| steward.fences().1);
        (
            stewards.map(crate::Remediator::stranded_pods).sum::<usize>(),
            wanted.max().unwrap(),
        )
    };
    let mut harness = objects(SHARES, Mode::Enforce);
    harness.add_job(true).terminating = true;
    let mut harness = harness.start();
    harness.kill_for(ms(29_000));
    assert_eq!(counts(&harness), (0, 1));
    harness.run(ms(600_000));
    assert_eq!(counts(&harness), (2, 1));
    harness.change_n0(|node| node.taints.push(out_of_service("NoSchedule")));
    harness.run(ms(31_000));
    assert_eq!(counts(&harness), (0, 0));
    harness.tries.clear();
    harness.run(ms(600_000));
    assert_eq!(harness.tries, [], "nothing is left to count");
}

#[test]
fn stall_ends_in_each_steward_when_one_has_made_the_write() {
    let mut harness = with_job(false, Mode::Enforce).start();
    harness.kill_for(ms(5_000));
    harness.fault = |call, _| {
        matches!(call, Call::Taints { .. } | Call::Condition { .. }).then(|| Outcome::GaveUp("503".into()))
    };
    harness.hear();
    harness.recover();
    harness.run(ms(60_000));
    let open_stalls = |harness: &RemediationHarness| {
        let records = harness.stewards.iter().flat_map(|steward| &steward.records);
        let changes = records.filter_map(|record| match &record.step {
            crate::model::incident::Step::Stalled { reason, .. } => {
                Some(if reason.is_some() { 1 } else { -1 })
            }
            _ => None,
        });
        changes.sum::<i32>()
    };
    assert!(open_stalls(&harness) > 1);
    harness.fault = |_, _| None;
    harness.run(ms(45_000));
    assert!(!harness.n0().is_tainted());
    assert_eq!(open_stalls(&harness), 0);
}

#[test]
fn release_waits_for_move_after() {
    let mut harness = with_request(Mode::Enforce);
    harness.move_after = ms(20_000);
    let mut harness = harness.start();
    harness.kill_for(ms(19_870));
    assert!(harness.train().ready && !harness.train().finished);
    harness.run(ms(500));
    assert!(harness.train().finished);
}

#[test]
fn no_pod_is_released_on_a_tainted_control_plane() {
    let mut harness = with_request(Mode::Enforce).start();
    harness.reserve_n0();
    harness.kill_for(ms(30_000));
    assert_eq!(harness.count("hand over"), 2);
    assert_eq!(harness.endings_of("train"), [""; 0]);
}
