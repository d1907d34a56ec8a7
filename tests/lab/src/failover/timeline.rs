//! Computes the times of one cut in milliseconds, from the stewards' records, the watcher's changes and the
//! client's requests. This module does no IO.

use std::collections::{BTreeMap, BTreeSet};

use detector_controller::incident::{IncidentRecord, Step};
use detector_core::names::DEAD_TAINT;
use detector_core::verdict::{Evidence, Verdict};
use detector_k8s::call::WriteKind;
use serde::{Deserialize, Serialize};

use super::watcher::{Change, ObjectState};
use crate::client::{ErrorWindow, Request};
use crate::moment::Moment;

/// The node controller's taint for a node that it no longer hears.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Results of a cut. All times are in ms from its first action. `None` means that the step did not happen or
/// was not seen.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Timeline {
    /// The node that was cut.
    pub victim: String,
    /// Time at which the newest probe with an echo was sent. It is negative if this was before the cut.
    pub last_echo: Option<f64>,
    /// Time at which the first probe that counts as lost was sent.
    pub first_loss: Option<f64>,
    /// Time of the first steward's verdict.
    pub verdict: Option<f64>,
    /// Time at which the Node was seen as not Ready. This is the node controller's verdict.
    pub not_ready: Option<f64>,
    /// Evidence of the verdict.
    pub evidence: Option<Evidence>,
    /// Time at which the API server answered the write of our taint. Without such an answer, the time at which
    /// our taint or the node controller's was seen.
    pub tainted: Option<f64>,
    /// Time at which the node had no ready endpoint for the first time.
    pub endpoints_first: Option<f64>,
    /// Time from which the node had no ready endpoint any more. A controller may have made one ready again
    /// for a while.
    pub endpoints: Option<f64>,
    /// Time at which the confirmation found the node dead.
    pub confirmed: Option<f64>,
    /// Time at which the deletion of its last pod was seen.
    pub deleted: Option<f64>,
    /// Time at which as many new pods were seen as the node had.
    pub created: Option<f64>,
    /// Time at which all new pods had a node.
    pub scheduled: Option<f64>,
    /// Time at which all new pods were Ready.
    pub ready: Option<f64>,
    /// Number of pods that the node had.
    pub pods: usize,
    /// Failed requests of the client.
    pub client: ErrorWindow,
    /// Number of verdicts that call for a remediation, about other nodes or before the cut.
    pub false_verdicts: usize,
}

impl Timeline {
    /// Computes the timeline of a cut.
    #[must_use]
    pub fn new(
        victim: &str,
        cut: Moment,
        entries: &[IncidentRecord],
        changes: &[Change],
        requests: &[Request],
    ) -> Self {
        let mut timeline = Self {
            victim: victim.to_owned(),
            client: ErrorWindow::since(cut, requests),
            false_verdicts: false_verdicts(&[victim.to_owned()], cut, entries),
            ..Self::default()
        };
        timeline.read_entries(cut, entries);
        timeline.read_nodes(cut, changes);
        (timeline.endpoints_first, timeline.endpoints) = endpoints_gone(victim, cut, changes);
        timeline.read_pods(&[victim.to_owned()], cut, changes);
        timeline
    }

    /// The same for nodes that were cut together. Each time is that of the last of them.
    #[must_use]
    pub fn of_group(
        victims: &[String],
        cut: Moment,
        entries: &[IncidentRecord],
        changes: &[Change],
        requests: &[Request],
    ) -> Self {
        if let [victim] = victims {
            return Self::new(victim, cut, entries, changes, requests);
        }
        let each: Vec<Self> = victims
            .iter()
            .map(|victim| Self::new(victim, cut, entries, changes, &[]))
            .collect();
        let last = |of: fn(&Self) -> Option<f64>, needs_pods: bool| {
            let mut times = each.iter().filter(|one| one.pods > 0 || !needs_pods).map(of);
            times.try_fold(0.0, |last: f64, time| Some(last.max(time?)))
        };
        let mut timeline = Self {
            victim: victims.join(", "),
            verdict: last(|one| one.verdict, false),
            tainted: last(|one| one.tainted, false),
            endpoints_first: last(|one| one.endpoints_first, true),
            endpoints: last(|one| one.endpoints, true),
            client: ErrorWindow::since(cut, requests),
            false_verdicts: false_verdicts(victims, cut, entries),
            ..Self::default()
        };
        timeline.read_pods(victims, cut, changes);
        timeline
    }

    fn read_entries(&mut self, cut: Moment, entries: &[IncidentRecord]) {
        for entry in entries {
            let at = ms(cut, entry);
            match &entry.step {
                Step::Verdict {
                    verdict: Verdict::Dead,
                    evidence,
                    ..
                } if entry.node == self.victim && at >= 0.0 && self.verdict.is_none() => {
                    self.verdict = Some(at);
                    self.last_echo = evidence.last_echo_us.map(|ago| at - ago as f64 / 1e3);
                    self.first_loss = evidence.first_loss_us.map(|ago| at - ago as f64 / 1e3);
                    self.evidence = Some(evidence.clone());
                }
                Step::Written {
                    write: WriteKind::Taint,
                    ..
                } if entry.node == self.victim && at >= 0.0 => {
                    self.tainted.get_or_insert(at);
                }
                Step::Looked { dead: true, .. } if entry.node == self.victim && at >= 0.0 => {
                    self.confirmed.get_or_insert(at);
                }
                _ => {}
            }
        }
    }

    /// Reads the actions of the node controller. A taint that is seen counts only if no steward has recorded one.
    fn read_nodes(&mut self, cut: Moment, changes: &[Change]) {
        for Change { at, object } in changes {
            let at = at.ms_since(cut);
            let ObjectState::Node { name, taints, ready } = object else {
                continue;
            };
            if *name != self.victim || at < 0.0 {
                continue;
            }
            if !ready {
                self.not_ready.get_or_insert(at);
            }
            if self.tainted.is_none() && taints.iter().any(|key| key == UNREACHABLE || key == DEAD_TAINT) {
                self.tainted = Some(at);
            }
        }
    }

    fn read_pods(&mut self, victims: &[String], cut: Moment, changes: &[Change]) {
        let pods = || {
            changes.iter().filter_map(|Change { at, object }| match object {
                ObjectState::Pod(pod) => Some((at.ms_since(cut), pod)),
                _ => None,
            })
        };
        let before: BTreeSet<_> = pods()
            .filter(|(at, _)| *at < 0.0)
            .map(|(_, pod)| &pod.uid)
            .collect();
        let mine: BTreeSet<_> = pods()
            .filter(|(at, pod)| {
                *at < 0.0 && pod.node.as_ref().is_some_and(|node| victims.contains(node)) && !pod.leaving
            })
            .map(|(_, pod)| &pod.uid)
            .collect();
        self.pods = mine.len();
        let mut deleted = BTreeMap::new();
        let (mut created, mut scheduled, mut ready) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (at, pod) in pods().filter(|(at, _)| *at >= 0.0) {
            if mine.contains(&pod.uid) && pod.leaving {
                deleted.entry(&pod.uid).or_insert(at);
            }
            if before.contains(&pod.uid) {
                continue;
            }
            created.entry(&pod.uid).or_insert(at);
            if pod.node.is_some() {
                scheduled.entry(&pod.uid).or_insert(at);
            }
            if pod.ready {
                ready.entry(&pod.uid).or_insert(at);
            }
        }
        self.deleted = all_of(mine.len(), &deleted);
        self.created = all_of(mine.len(), &created);
        self.scheduled = all_of(mine.len(), &scheduled);
        self.ready = all_of(mine.len(), &ready);
    }
}

/// See [`Timeline::false_verdicts`].
pub(crate) fn false_verdicts(victims: &[String], cut: Moment, entries: &[IncidentRecord]) -> usize {
    let is_false = |entry: &&IncidentRecord| {
        matches!(entry.step, Step::Verdict { verdict, .. } if verdict.needs_remediation())
            && (!victims.contains(&entry.node) || ms(cut, entry) < 0.0)
    };
    entries.iter().filter(is_false).count()
}

/// Returns the time from the cut to an entry, in ms.
#[must_use]
pub fn ms(cut: Moment, entry: &IncidentRecord) -> f64 {
    (i128::from(entry.at_us) * 1_000 - i128::from(cut.monotonic_ns)) as f64 / 1e6
}

/// Returns the time at which `wanted` of the events had happened.
fn all_of(wanted: usize, times: &BTreeMap<&String, f64>) -> Option<f64> {
    let mut times: Vec<_> = times.values().copied().collect();
    times.sort_unstable_by(f64::total_cmp);
    times.get(wanted.checked_sub(1)?).copied()
}

/// Returns the times at which the node's last ready endpoint was seen to go: for the first time, and finally.
fn endpoints_gone(victim: &str, cut: Moment, changes: &[Change]) -> (Option<f64>, Option<f64>) {
    let mut now: BTreeMap<&String, usize> = BTreeMap::new();
    let (mut first, mut gone) = (None, None);
    let mut had = false;
    for Change { at, object } in changes {
        let ObjectState::Slice { name, ready } = object else {
            continue;
        };
        now.insert(name, ready.get(victim).copied().unwrap_or_default());
        if now.values().sum::<usize>() > 0 {
            (had, gone) = (true, None);
        } else if had && gone.is_none() {
            gone = Some(at.ms_since(cut));
            first = first.or(gone);
        }
    }
    (first, gone)
}

/// Counts how often an endpoint of these nodes became ready again after the cut.
pub(super) fn endpoint_returns(victims: &[String], cut: Moment, changes: &[Change]) -> usize {
    let (mut known, mut returns) = (BTreeMap::new(), 0);
    for Change { at, object } in changes {
        if let ObjectState::Slice { name, ready } = object {
            let now: usize = victims.iter().filter_map(|victim| ready.get(victim)).sum();
            let before = known.insert(name, now).filter(|_| at.ms_since(cut) > 0.0);
            returns += now.saturating_sub(before.unwrap_or(now));
        }
    }
    returns
}

#[cfg(test)]
mod tests {
    use detector_controller::incident::SCHEMA;
    use detector_core::identity::{BootId, IncidentId};
    use detector_core::verdict::Causes;

    use super::*;
    use crate::api::PodState;

    fn moment(ms: u64) -> Moment {
        Moment {
            monotonic_ns: ms * 1_000_000,
            boottime_ns: 0,
            unix_ns: 0,
        }
    }

    fn entry(ms: u64, node: &str, step: Step) -> IncidentRecord {
        IncidentRecord {
            v: SCHEMA,
            incident: IncidentId(1),
            node: node.to_owned(),
            boot: BootId(1),
            steward: "node-1".to_owned(),
            at_us: ms * 1_000,
            wall_ms: 0,
            step,
        }
    }

    fn verdict(verdict: Verdict) -> Step {
        Step::Verdict {
            verdict,
            causes: Causes::NONE,
            evidence: Evidence {
                last_echo_us: Some(150_000),
                ..Evidence::default()
            },
            heard_by: None,
            reports: Vec::new(),
            move_after: None,
        }
    }

    fn pod(ms: u64, uid: &str, node: Option<&str>, ready: bool, leaving: bool) -> Change {
        let pod = PodState {
            uid: uid.to_owned(),
            name: uid.to_owned(),
            node: node.map(str::to_owned),
            ready,
            leaving,
        };
        Change {
            at: moment(ms),
            object: ObjectState::Pod(pod),
        }
    }

    fn slice(ms: u64, ready: usize) -> Change {
        Change {
            at: moment(ms),
            object: ObjectState::Slice {
                name: "s".to_owned(),
                ready: BTreeMap::from([("node-2".to_owned(), ready), ("node-1".to_owned(), 2)]),
            },
        }
    }

    #[test]
    fn times_run_from_cut_to_last_of_several_events() {
        let entries = [
            entry(1_140, "node-2", verdict(Verdict::Dead)),
            entry(1_150, "node-2", verdict(Verdict::Dead)),
            entry(1_200, "node-3", verdict(Verdict::Dead)),
        ];
        let changes = [
            pod(500, "a", Some("node-2"), true, false),
            pod(500, "b", Some("node-2"), true, false),
            pod(500, "c", Some("node-1"), true, false),
            slice(600, 2),
            slice(1_150, 0),
            slice(1_400, 1), // recomputed from a pod that is still Ready
            slice(1_450, 0),
            pod(2_150, "a", Some("node-2"), false, true),
            pod(2_160, "b", Some("node-2"), false, true),
            pod(2_170, "d", None, false, false),
            pod(2_180, "d", Some("node-1"), false, false),
            pod(2_190, "e", Some("node-3"), false, false),
            pod(2_900, "d", Some("node-1"), true, false),
        ];
        let timeline = Timeline::new("node-2", moment(1_000), &entries, &changes, &[]);
        assert_eq!((timeline.verdict, timeline.last_echo), (Some(140.0), Some(-10.0)));
        assert_eq!(timeline.false_verdicts, 1);
        assert_eq!(
            (timeline.endpoints_first, timeline.endpoints),
            (Some(150.0), Some(450.0))
        );
        assert_eq!((timeline.pods, timeline.deleted), (2, Some(1_160.0)));
        assert_eq!(
            (timeline.created, timeline.scheduled, timeline.ready),
            (Some(1_190.0), Some(1_190.0), None)
        );
    }

    #[test]
    fn verdict_is_false_if_it_would_move_the_pods_of_a_node_without_a_fault() {
        let victims = ["node-2", "node-3"].map(String::from);
        let count =
            |ms, node, kind| false_verdicts(&victims, moment(1_000), &[entry(ms, node, verdict(kind))]);
        assert_eq!(count(1_100, "node-3", Verdict::Dead), 0);
        assert_eq!(count(1_100, "node-1", Verdict::Degraded), 0);
        assert_eq!(count(900, "node-3", Verdict::Dead), 1);
        assert_eq!(count(1_100, "node-1", Verdict::Deaf), 1);
    }

    #[test]
    fn timeline_shows_actions_of_node_controller() {
        let node = |ms, ready, taints: &[&str]| Change {
            at: moment(ms),
            object: ObjectState::Node {
                name: "node-2".to_owned(),
                taints: taints.iter().map(|key| (*key).to_owned()).collect(),
                ready,
            },
        };
        let changes = [
            node(900, true, &[]),
            node(41_000, false, &[]),
            node(41_007, false, &[UNREACHABLE]),
        ];
        let timeline = Timeline::new("node-2", moment(1_000), &[], &changes, &[]);
        assert_eq!(
            (timeline.not_ready, timeline.tainted),
            (Some(40_000.0), Some(40_007.0))
        );
    }
}
