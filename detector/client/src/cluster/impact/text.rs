//! The sentences about nodes, workloads and overdue pods. They fit on one screen, however many there are.

use super::nodes::{AffectedNode, State};
use super::workloads::AffectedWorkload;
use super::{Impact, Reason};
use crate::cluster::paragraph::hang;
use crate::cluster::story::{Advice, count, date, duration};
use detector_core::verdict::Verdict;
use detector_support::text::list;

/// Number of nodes that get a line.
const MAX_NODES: usize = 3;

/// Number of reasons that get a paragraph.
const MAX_REASONS: usize = 4;

/// Limit of a cause, in characters. That of the scheduler grows with the cluster.
const MAX_WHY: usize = 300;

/// The fix for an overdue pod.
pub(in crate::cluster) const GIVE_BACK: &str = "Run `kubectl detector give-back`. It also returns the pods of dead nodes, so wait until their replacements are Ready. If stewards run, their log says what stopped them.";

/// What can be said about a reason without the words of Kubernetes or of an incident.
pub(super) fn advice(reason: Reason) -> Advice {
    const WAIT: &str = "Nothing to do.";
    const EXPLAIN: &str = "If this lasts, `kubectl detector explain NODE` says why.";
    let (why, fix) = match reason {
        Reason::Paused => (
            "The pause switch is on, so its pod stays.",
            "Turn it off, or delete the pod.",
        ),
        Reason::Observed => (
            "The stewards only observe, so its pod stays.",
            "Delete the pod, or wait for Kubernetes.",
        ),
        Reason::Stays | Reason::Held | Reason::NotMoved => ("Its pod is not moved yet.", EXPLAIN),
        Reason::NotCreated => ("No replacement was found.", EXPLAIN),
        Reason::Pending => ("Its replacement waits for the scheduler.", EXPLAIN),
        Reason::Starting => ("Its replacement is starting.", WAIT),
        Reason::Overdue => ("Its old pod is overdue.", GIVE_BACK),
        Reason::NodeDown | Reason::Returning => ("Its old pod is about to return.", WAIT),
        Reason::Flapping => (
            "The node flaps, so the old pod goes when the new one is Ready.",
            WAIT,
        ),
        Reason::Recovery => ("Its old pod returns when the node has recovered.", WAIT),
        Reason::Evacuation => (
            "The old pod leaves the sick node when the new one is Ready.",
            WAIT,
        ),
    };
    Advice::new(why, fix)
}

impl Impact {
    /// Names the overdue pods. None: there is none.
    pub(in crate::cluster) fn overdue(&self) -> Option<String> {
        let overdue = self
            .handed_over
            .iter()
            .filter(|pod| pod.reason == Reason::Overdue);
        let pods = Vec::from_iter(overdue.map(|pod| format!("{} on {}", pod.pod, pod.node)));
        (!pods.is_empty()).then(|| {
            format!(
                "these pods are still handed over, so no rollout or scale-down ends them: {}",
                list(&pods)
            )
        })
    }

    pub(in crate::cluster) fn text(&self, now_ms: u64) -> String {
        let fix = |fix: &str| hang("    fix: ", fix);
        let nodes = &self.affected_nodes;
        let mut text = String::from_iter(
            nodes
                .iter()
                .take(MAX_NODES)
                .map(|node| hang("NODE     ", &node.text(now_ms))),
        );
        if nodes.len() > MAX_NODES {
            text += &format!("NODE     and {} more\n", nodes.len() - MAX_NODES);
        }
        let mut groups = self
            .workloads
            .chunk_by(|a, b| (a.reason, &a.fix) == (b.reason, &b.fix));
        for (first, group) in groups
            .by_ref()
            .take(MAX_REASONS)
            .filter_map(|group| Some((group.first()?, group)))
        {
            let mark = if first.missing > 0 {
                "SHORT    "
            } else {
                "SURPLUS  "
            };
            let names = list(&Vec::from_iter(group.iter().map(AffectedWorkload::text)));
            let is_common = group.iter().all(|other| other.why == first.why);
            let example = if is_common {
                String::new()
            } else {
                format!("For {}: ", first.name)
            };
            let why = String::from_iter(first.why.chars().take(MAX_WHY));
            text += &hang(mark, &format!("{names}. {example}{why}"));
            text.extend((first.reason != Reason::Overdue).then(|| fix(&first.fix)));
        }
        let others = Vec::from_iter(groups.flatten().map(AffectedWorkload::text));
        text.extend(
            (!others.is_empty())
                .then(|| hang("MORE     ", &format!("{}: see `--output json`", list(&others)))),
        );
        text.extend(
            self.overdue()
                .map(|pods| hang("OVERDUE  ", &pods) + &fix(GIVE_BACK)),
        );
        text.extend(self.unchecked.iter().map(|note| hang("NOTE     ", note)));
        text
    }
}

impl AffectedNode {
    fn text(&self, now_ms: u64) -> String {
        let state = match (self.state, self.verdict) {
            (State::Failed, Some(verdict @ (Verdict::Dead | Verdict::Deaf | Verdict::Leaving))) => {
                format!("{verdict:?}")
            }
            (State::Failed, _) => "silent".to_owned(),
            (State::Evacuated, _) => "being evacuated".to_owned(),
            (State::Back, _) => "back".to_owned(),
            (State::Unclear, _) => "not known to be back".to_owned(),
        };
        let since = |ms| {
            format!(
                " since {} ({} ago)",
                date(ms),
                duration(now_ms.saturating_sub(ms))
            )
        };
        format!(
            "{} is {state}{}",
            self.node,
            self.since_ms.map(since).unwrap_or_default()
        )
    }
}

impl AffectedWorkload {
    fn text(&self) -> String {
        let pods = match (self.missing, self.wanted) {
            (0, _) => format!("{} too many", count(self.surplus, "pod")),
            (missing, Some(wanted)) => format!("{} of {wanted} ready", wanted.saturating_sub(missing)),
            (missing, None) => format!("lacks {}", count(missing, "pod")),
        };
        let kind = self.kind.as_ref().map(|kind| format!("{kind} "));
        format!("{}{} ({pods})", kind.unwrap_or_default(), self.name)
    }
}
