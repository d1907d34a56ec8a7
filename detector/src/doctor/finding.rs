//! Findings of the doctor, and their text for people.

use serde::Serialize;

use detector_support::diagnosis::{Level, format_finding};

/// Result of the checks of one feature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the feature.
    pub feature: &'static str,
    /// State of the feature.
    pub level: Level,
    /// The available part, or the missing one.
    pub found: String,
    /// The agent's behaviour without this feature. Empty if nothing is missing.
    pub instead: &'static str,
    /// How to correct it. Empty if there is nothing to do.
    pub cure: String,
}

impl Finding {
    pub(super) fn fine(feature: &'static str, found: impl Into<String>) -> Self {
        Self {
            feature,
            level: Level::Fine,
            found: found.into(),
            instead: "",
            cure: String::new(),
        }
    }

    pub(super) fn degraded(
        feature: &'static str,
        found: impl Into<String>,
        instead: &'static str,
        cure: impl Into<String>,
    ) -> Self {
        Self {
            feature,
            level: Level::Degraded,
            found: found.into(),
            instead,
            cure: cure.into(),
        }
    }

    pub(super) fn cannot_run(
        feature: &'static str,
        found: impl Into<String>,
        cure: impl Into<String>,
    ) -> Self {
        Self {
            feature,
            level: Level::CannotRun,
            found: found.into(),
            instead: "the agent does not start",
            cure: cure.into(),
        }
    }

    /// Adds advice to a finding that is no problem.
    pub(super) fn with_advice(self, cure: &str) -> Self {
        Self {
            cure: cure.to_owned(),
            ..self
        }
    }
}

/// The worst level of all findings.
#[must_use]
pub fn worst(findings: &[Finding]) -> Level {
    let levels = findings.iter().map(|finding| finding.level);
    levels.max().unwrap_or(Level::Fine)
}

/// Text for people: one line for each feature. The lines below a problem say what the agent does instead, and
/// how to correct it.
#[must_use]
pub fn render(findings: &[Finding]) -> String {
    let width = findings.iter().map(|finding| finding.feature.len()).max();
    let width = width.unwrap_or(0);
    let mut text = String::new();
    for finding in findings {
        let below = [("instead", finding.instead), ("fix", &finding.cure)];
        let below = below.into_iter().filter(|(_, what)| !what.is_empty());
        let below = below.map(|(word, what)| format!("{word}: {what}"));
        text.push_str(&format_finding(
            finding.feature,
            width,
            finding.level.mark(),
            &finding.found,
            below,
        ));
    }
    text
}
