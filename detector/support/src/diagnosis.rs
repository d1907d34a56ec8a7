//! What `check` and `detector doctor` share: the levels of findings, their text, and the limits of hosts.

use serde::{Deserialize, Serialize};

use detector_core::long_window::WindowReason;

use crate::text::printable;

/// The oldest supported kernel. Older kernels are not tested, and their verifiers refuse the kernel program.
pub const OLDEST_KERNEL: (u32, u32) = (5, 10);

/// Platforms that refuse privileged pods, by the first letters of their Nodes' names. A pod knows the name of its Node
/// without a request to the API server.
pub const UNPRIVILEGED_PLATFORMS: [(&str, &str); 2] =
    [("gk3-", "GKE Autopilot"), ("fargate-", "EKS Fargate")];

/// State of a feature. The discriminant is the exit code of `detector doctor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum Level {
    /// The feature has all that the agent uses.
    Fine = 0,
    /// Something is missing. The agent runs, and does something else instead.
    Degraded = 1,
    /// The agent cannot run.
    CannotRun = 2,
}

impl Level {
    /// The word in a table of findings.
    #[must_use]
    pub const fn mark(self) -> &'static str {
        match self {
            Self::Fine => "ok",
            Self::Degraded => "DEGRADED",
            Self::CannotRun => "CANNOT RUN",
        }
    }
}

/// Formats one finding: a line with its name and mark, and then these lines below what was found.
#[must_use]
pub fn format_finding(
    name: &str,
    width: usize,
    mark: &str,
    found: &str,
    below: impl IntoIterator<Item = String>,
) -> String {
    // The messages of an API server or of the verifier may have several lines.
    let in_one_line = |text: &str| printable(&text.replace('\n', " "));
    let found = in_one_line(found);
    let mut text = format!("{name:<width$}  {mark:<10}  {found}\n");
    for line in below.into_iter().map(|line| in_one_line(&line)) {
        text.push_str(&format!("{:width$}  {:10}  {line}\n", "", ""));
    }
    text
}

/// The first two numbers of a release, such as that of a kernel.
#[must_use]
pub fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// How bad a longer window is. One that shrinks again by itself is no problem.
#[must_use]
pub const fn window_level(reason: WindowReason) -> Level {
    match reason {
        WindowReason::MayStall => Level::Degraded,
        WindowReason::Stalled | WindowReason::Unreported => Level::Fine,
    }
}

#[cfg(test)]
mod tests {
    use super::format_finding;

    #[test]
    fn text_of_a_finding_starts_no_row() {
        assert_eq!(
            format_finding("dns", 3, "ok", "a\nb", ["c\n\u{1b}d".to_owned()]),
            "dns  ok          a b\n                 c \u{fffd}d\n"
        );
    }
}
