//! Whether a cluster in mode `observe` is ready for mode `enforce`, as far as a program can tell.

use super::facts::Facts;
use super::finding::Finding;
use detector_core::mode::Mode;
use detector_core::verdict::Verdict;
use detector_support::diagnosis::Level;
use detector_support::text::list;

const CHECK: &str = "ready to remediate";
const DOCS: &str = "deploy/docs/production.md#checklist";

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
    Some(if missing.is_empty() {
        let found = "all checks pass";
        let advice = "only you can judge the rest: `kubectl detector plan --all-nodes`, a drill, spare capacity and alerts";
        Finding::new(CHECK, Level::Fine, found, advice, DOCS)
    } else {
        Finding::pending(CHECK, missing.join("; "), DOCS)
    })
}
