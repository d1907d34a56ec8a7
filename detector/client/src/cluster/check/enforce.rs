//! Whether a cluster in mode `observe` is ready for mode `enforce`, as far as a program can tell.

use super::facts::Facts;
use super::finding::Finding;
use crate::cluster::score::move_after;
use crate::cluster::score::windows::{WEEK_MS, option_value};
use crate::cluster::story::duration;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_support::diagnosis::Level;
use detector_support::text::list;

const CHECK: &str = "ready to remediate";
const DOCS: &str = "deploy/enforce.md#checklist-for-mode-enforce";

/// `others` are all other findings. Observing is no problem, so this one never changes the exit code.
pub(super) fn finding(facts: &Facts, others: &[Finding]) -> Option<Finding> {
    let mesh = facts.mesh.as_ref().filter(|mesh| mesh.mode == Mode::Observe)?;
    let mut missing = Vec::new();
    let open = others
        .iter()
        .filter(|other| other.level > Level::Fine || other.pending);
    let mut open: Vec<&str> = open.map(|other| other.check).collect();
    open.dedup();
    if !open.is_empty() {
        missing.push(format!("not passed: {}", list(&open)));
    }
    if facts.installation.paused.is_some() {
        missing.push("the pause switch is on".to_owned());
    }
    if facts
        .rehearsal
        .iter()
        .flatten()
        .any(|rehearsal| rehearsal.report.writes.is_empty())
    {
        missing.push("no write was rehearsed".to_owned());
    }
    let unwell = mesh
        .nodes
        .iter()
        .filter(|(_, node)| node.verdict != Verdict::Alive);
    let unwell: Vec<&String> = unwell.map(|(name, _)| name).collect();
    if !unwell.is_empty() {
        missing.push(format!("not Alive: {}", list(&unwell)));
    }
    missing.extend(against_history(facts, mesh.move_after_ms));
    Some(if missing.is_empty() {
        let found = "all checks pass, and no pause came close to moving pods for a week";
        let advice = "only you can judge the rest: `kubectl detector plan --all-nodes`, a drill, spare capacity and alerts";
        Finding::new(CHECK, Level::Fine, found, advice, DOCS)
    } else {
        Finding::pending(CHECK, missing.join("; "), DOCS)
    })
}

/// Why the silences so far do not show that the longer of `move-after` and the window is safe.
fn against_history(facts: &Facts, move_after_ms: Option<u64>) -> Option<String> {
    let Some(advice) = &facts.window_advice else {
        return Some("there is no history of silences".to_owned());
    };
    let problem = match (move_after_ms, advice.safe_window_ms) {
        (Some(ms), _) => (!move_after::covers(advice, facts.longest_outage_ms, ms)).then(|| {
            format!(
                "move-after must be {}",
                move_after::safe_seconds(advice, facts.longest_outage_ms)
            )
        }),
        (None, Some(ms)) => {
            (ms > advice.window_ms).then(|| format!("the window must be {}", option_value(ms)))
        }
        (None, None) => Some("no window is safe".to_owned()),
    };
    if let Some(problem) = problem {
        return Some(format!("{problem}, see `kubectl detector score`"));
    }
    // Under an earlier, slower profile, the stewards could not see silences as short as the present window.
    let usable = advice
        .windows
        .iter()
        .filter(|row| row.window_ms <= advice.window_ms.max(move_after_ms.unwrap_or_default()));
    let watched_ms = usable.map(|row| row.watched_ms).max().unwrap_or_default();
    (watched_ms < WEEK_MS).then(|| {
        format!(
            "silences were watched for {}, and not for a week",
            duration(watched_ms)
        )
    })
}
