use super::*;
use crate::bench::chaos::pauses::judge::Call;
use crate::bench::chaos::pauses::long::history::{Pod, Set};
use crate::bench::chaos::pauses::long::workloads::Workload;
use crate::moment::Moment;

const VICTIM: &str = "node-2";
/// The gap of each scene lasts from 20 s to this time, and its rest until 40 s.
const RETURN: u64 = 26_000;
const NONE: [Kind; 0] = [];

const fn ms(ms: u64) -> Time {
    Duration::from_millis(ms)
}

/// A workload with the pod `old` on the victim. It is handed over at 21 s, and the pod `new` starts.
struct Scene {
    workload: Workload,
    played: Played,
}

impl Scene {
    fn single_pause(workload: Workload) -> Self {
        Self::placed(workload)
            .gap(20_000, RETURN, 40_000)
            .hand_over(21_000)
    }

    /// An earlier gap has handed the old pod over too.
    fn flapping(workload: Workload) -> Self {
        let earlier = Self::placed(workload).gap(1_000, 5_000, 20_000).hand_over(2_000);
        earlier
            .give_back(6_000)
            .gap(20_000, RETURN, 40_000)
            .hand_over(21_000)
    }

    fn placed(workload: Workload) -> Self {
        let played = Played {
            victim: VICTIM.to_owned(),
            gaps: Vec::new(),
            history: History::default(),
            callers: Vec::new(),
        };
        Self { workload, played }
            .scale(0, "v1", 1)
            .create(0, "old", VICTIM)
            .ready(0, "old")
    }

    fn gap(mut self, began: u64, returned: u64, watched_until: u64) -> Self {
        self.played.gaps.push(PlayedGap {
            work: Work::Nothing,
            began: ms(began),
            returned: ms(returned),
            watched_until: ms(watched_until),
        });
        self
    }

    fn change(mut self, at: u64, change: impl FnOnce(&mut World)) -> Self {
        self.played.history.change(ms(at), change);
        self
    }

    fn scale(self, at: u64, version: &str, wanted: usize) -> Self {
        let set = Set {
            workload: self.workload,
            is_first: version == "v1",
            wanted,
        };
        self.change(at, |world| _ = world.sets.insert(version.to_owned(), set))
    }

    fn create(self, at: u64, name: &str, node: &str) -> Self {
        let pod = Pod {
            workload: self.workload,
            set: "v1".to_owned(),
            node: Some(node.to_owned()),
            is_running: true,
            is_ready: false,
            is_handed_over: false,
        };
        self.change(at, |world| _ = world.pods.insert(name.to_owned(), pod))
    }

    fn edit(self, at: u64, name: &str, edit: impl FnOnce(&mut Pod)) -> Self {
        self.change(at, |world| edit(world.pods.get_mut(name).unwrap()))
    }

    fn ready(self, at: u64, name: &str) -> Self {
        self.edit(at, name, |pod| pod.is_ready = true)
    }

    fn delete(self, at: u64, name: &str) -> Self {
        self.change(at, |world| _ = world.pods.remove(name))
    }

    fn hand_over(self, at: u64) -> Self {
        self.edit(at, "old", |pod| pod.is_handed_over = true)
            .create(at, "new", "node-3")
    }

    fn give_back(self, at: u64) -> Self {
        self.edit(at, "old", |pod| pod.is_handed_over = false)
            .delete(at, "new")
    }

    /// Each call has its start and its answer. An empty answer is a failure.
    fn calls(mut self, calls: &[(u64, &str)]) -> Self {
        let call = |&(at, answer): &(u64, &str)| {
            let at = Moment {
                monotonic_ns: at * 1_000_000,
                boottime_ns: 0,
                unix_ns: 0,
            };
            let answer = (!answer.is_empty()).then(|| answer.to_owned());
            Call {
                began: at,
                ended: at,
                outcome: answer.ok_or_else(|| "refused".to_owned()),
            }
        };
        self.played.callers.push(Journal {
            neighbour: self.workload.name(),
            client: "new connections",
            calls: calls.iter().map(call).collect(),
        });
        self
    }

    fn findings(&self) -> Findings {
        judge(&self.played).pop().unwrap()
    }

    fn missed(&self) -> Vec<Kind> {
        Vec::from_iter(self.findings().violations.iter().map(|violation| violation.kind))
    }
}

#[test]
fn surplus_must_be_gone_at_the_deadline_and_stay_so() {
    let until = |at| Scene::single_pause(Workload::Worker).give_back(at);
    assert_eq!(until(RETURN + 2_900).missed(), NONE);
    assert_eq!(until(RETURN + 2_900).findings().settled_ms, Some(2_900));
    assert_eq!(until(RETURN + 3_100).missed(), [Kind::SurplusPods]);
    let again = until(RETURN + 1_000).create(35_000, "third", "node-3");
    assert_eq!(again.missed(), [Kind::SurplusPods]);
    assert_eq!(again.findings().settled_ms, Some(1_000));
    assert_eq!(Scene::single_pause(Workload::Worker).findings().settled_ms, None);
}

#[test]
fn old_pod_of_flapping_node_may_stay_until_its_replacement_has_started() {
    let until = |at| {
        Scene::flapping(Workload::Slow)
            .ready(33_000, "new")
            .delete(at, "old")
    };
    assert_eq!(until(35_900).missed(), NONE);
    assert_eq!(until(36_100).missed(), [Kind::SurplusPods]);
}

#[test]
fn scale_down_gets_a_deadline_of_its_own_and_may_end_the_old_pod() {
    let until = |at| {
        let settled = Scene::single_pause(Workload::Worker).give_back(RETURN);
        settled.scale(30_000, "v1", 0).delete(at, "old")
    };
    assert_eq!(until(32_900).missed(), NONE);
    assert_eq!(until(33_100).missed(), [Kind::SurplusPods]);
}

#[test]
fn old_pod_survives_a_single_pause_and_the_slow_replacement_a_series() {
    let single = || Scene::single_pause(Workload::Slow);
    assert_eq!(single().give_back(RETURN).missed(), NONE);
    assert_eq!(single().delete(RETURN, "old").missed(), [Kind::OldPodsLost]);
    let flapping = Scene::flapping(Workload::Slow).give_back(RETURN);
    assert_eq!(flapping.missed(), [Kind::StartsOver]);
}

#[test]
fn gap_without_handovers_makes_no_node_flap() {
    let scene = Scene::placed(Workload::Slow).gap(1_000, 3_000, 20_000);
    let scene = scene.gap(20_000, RETURN, 40_000).hand_over(21_000);
    assert_eq!(scene.findings().situation, Situation::SinglePause);
}

#[test]
fn old_version_may_answer_until_the_deadline_of_both_return_and_rollout() {
    let missed = |rolled_out, answered| {
        let scene = Scene::single_pause(Workload::Web).scale(22_000, "v2", 1);
        let scene = scene.delete(22_000, "old").delete(22_000, "new");
        let calls = [(answered, "old v1"), (39_000, "next v2")];
        scene.scale(rolled_out, "v1", 0).calls(&calls).missed()
    };
    assert_eq!(missed(23_000, RETURN + 2_900), NONE);
    assert_eq!(missed(23_000, RETURN + 3_100), [Kind::OldAnswers]);
    assert_eq!(missed(30_000, 32_900), NONE);
    assert_eq!(missed(30_000, 33_100), [Kind::OldAnswers]);
}

#[test]
fn clients_may_go_to_the_replacement_and_back_once() {
    let missed = |calls: &[_]| {
        let scene = Scene::single_pause(Workload::Single).give_back(RETURN);
        scene.calls(calls).missed()
    };
    let once = [(19_000, "old v1"), (24_000, "new v1"), (27_000, "old v1")];
    assert_eq!(missed(&once), NONE);
    assert_eq!(
        missed(&[&once[..], &[(27_100, "new v1")]].concat()),
        [Kind::ClientChanges]
    );
}

#[test]
fn failures_belong_to_the_gap_only_until_the_service_has_a_pod_again() {
    let failed = |scene: Scene, calls: &[_]| {
        let findings = scene.give_back(RETURN + 1_000).calls(calls).findings();
        findings.figure(Kind::FailedConnections)
    };
    let alone = || Scene::single_pause(Workload::Slow);
    let outage = [(25_000, ""), (RETURN + 2_900, ""), (RETURN + 3_100, "")];
    assert_eq!(failed(alone(), &outage), 1);
    let relapse = |at| [(25_000, ""), (RETURN + 100, "old v1"), (at, "")];
    assert_eq!(failed(alone(), &relapse(RETURN + 1_900)), 0);
    assert_eq!(failed(alone(), &relapse(RETURN + 2_100)), 1);
    let replaced = alone().ready(23_000, "new");
    assert_eq!(
        failed(replaced, &[(21_000, ""), (25_000, "new v1"), (RETURN, "")]),
        1
    );
}

#[test]
fn autoscaler_may_take_one_step() {
    let once = || {
        Scene::single_pause(Workload::Cache)
            .give_back(RETURN)
            .scale(27_000, "v1", 2)
    };
    assert_eq!(once().missed(), NONE);
    assert_eq!(once().scale(32_000, "v1", 3).missed(), [Kind::AutoscalerSteps]);
}

#[test]
fn run_fails_with_each_missed_goal_and_without_handovers() {
    let error = |scene: Scene| conclude(&judge(&scene.played)).map_err(|error| error.to_string());
    assert_eq!(
        error(Scene::single_pause(Workload::Worker).give_back(RETURN)),
        Ok(())
    );
    let twins = Scene::flapping(Workload::Worker).ready(23_000, "new");
    assert!(
        error(twins)
            .unwrap_err()
            .ends_with("\n- surplus_pods, flapping: 1")
    );
    let unmoved = Scene::placed(Workload::Worker).gap(20_000, RETURN, 40_000);
    assert!(error(unmoved).unwrap_err().starts_with("only 0 of 1 gaps"));
}
