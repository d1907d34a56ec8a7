//! Whether a cluster in mode `observe` is ready for mode `enforce`, as far as a program can tell.

use super::facts::Facts;
use super::finding::Finding;
use crate::cluster::score::windows::{WEEK_MS, option_value};
use crate::cluster::story::duration;
use detector_core::mode::Mode;
use detector_core::steward::silences::WindowAdvice;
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
    missing.extend(against_window(facts.window_advice.as_ref()));
    Some(if missing.is_empty() {
        let found = "all checks pass, and the window was safe for a week";
        let advice = "only you can judge the rest: `kubectl detector plan --all-nodes`, a drill, spare capacity and alerts";
        Finding::new(CHECK, Level::Fine, found, advice, DOCS)
    } else {
        Finding::pending(CHECK, missing.join("; "), DOCS)
    })
}

/// Why the silences so far do not show that the present window is safe.
fn against_window(advice: Option<&WindowAdvice>) -> Option<String> {
    let Some(advice) = advice else {
        return Some("there is no history of silences".to_owned());
    };
    let Some(safe_ms) = advice.safe_window_ms else {
        return Some("no window is safe, see `kubectl detector score`".to_owned());
    };
    if safe_ms > advice.window_ms {
        return Some(format!(
            "the window must be {}, see `kubectl detector score`",
            option_value(safe_ms)
        ));
    }
    // Under an earlier, slower profile, the stewards could not see silences as short as the present window.
    let usable = advice
        .windows
        .iter()
        .filter(|row| row.window_ms <= advice.window_ms);
    let watched_ms = usable.map(|row| row.watched_ms).max().unwrap_or_default();
    (watched_ms < WEEK_MS).then(|| {
        format!(
            "silences were watched for {}, and not for a week",
            duration(watched_ms)
        )
    })
}
