//! The sentences about nodes, workloads and overdue pods. They fit on one screen, however many there are.

use super::nodes::{AffectedNode, State};
use super::workloads::{AffectedWorkload, GIVE_BACK};
use super::{Impact, Reason};
use crate::tell::story::{count, date, duration};
use crate::terminal::paragraph::hang;
use detector_core::verdict::Verdict;
use detector_support::text::list;

/// Number of nodes that get a line.
const MAX_NODES: usize = 3;

/// Number of reasons that get a paragraph.
const MAX_REASONS: usize = 4;

/// Limit of a cause, in characters. That of the scheduler grows with the cluster.
const MAX_WHY: usize = 300;

impl Impact {
    /// Names the overdue pods. None: there is none.
    pub(crate) fn overdue(&self) -> Option<String> {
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

    pub(crate) fn text(&self, now_ms: u64) -> String {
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
