//! Findings about a cluster, and their text for people.

use serde::Serialize;

use detector_support::diagnosis::{Level, format_finding};

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    /// Name of the check.
    pub(super) check: &'static str,
    /// How bad it is.
    pub(super) level: Level,
    /// Whether nothing is wrong, but the check has not passed either.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) pending: bool,
    /// What was found.
    pub(super) found: String,
    /// How to correct it, or advice if it is fine. Empty if there is nothing to do.
    pub(super) cure: String,
    /// Commands or lines of YAML that belong to the fix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) lines: Vec<String>,
    /// Page and heading in the repository that explain it.
    pub(super) docs: &'static str,
}

impl Finding {
    pub(super) fn new(
        check: &'static str,
        level: Level,
        found: impl Into<String>,
        cure: impl Into<String>,
        docs: &'static str,
    ) -> Self {
        Self {
            check,
            level,
            pending: false,
            found: found.into(),
            cure: cure.into(),
            lines: Vec::new(),
            docs,
        }
    }

    pub(super) fn fine(check: &'static str, found: impl Into<String>, docs: &'static str) -> Self {
        Self::new(check, Level::Fine, found, "", docs)
    }

    pub(super) fn pending(check: &'static str, found: impl Into<String>, docs: &'static str) -> Self {
        Self {
            pending: true,
            ..Self::fine(check, found, docs)
        }
    }
}

/// The worst level of all findings.
pub(super) fn worst(findings: &[Finding]) -> Level {
    let levels = findings.iter().map(|finding| finding.level);
    levels.max().unwrap_or(Level::Fine)
}

/// Text for people: one line for each check. The lines below a problem say how to correct it, and what explains it.
pub(super) fn render(findings: &[Finding]) -> String {
    let width = findings.iter().map(|finding| finding.check.len()).max();
    let width = width.unwrap_or_default();
    let mut text = String::new();
    for finding in findings {
        let word = if finding.level > Level::Fine {
            "fix"
        } else {
            "advice"
        };
        let below = std::iter::once(format!("{word}: {}", finding.cure))
            .chain(finding.lines.iter().map(|line| format!("  {line}")))
            .chain([format!("see {}", finding.docs)])
            .filter(|_| !finding.cure.is_empty());
        text.push_str(&format_finding(
            finding.check,
            width,
            if finding.pending {
                "not yet"
            } else {
                finding.level.mark()
            },
            &finding.found,
            below,
        ));
    }
    text
}
