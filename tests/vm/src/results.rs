//! Turns the messages of a guest into checks. Each check has a name and an outcome.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::guest::GuestRun;
use crate::kernel::Version;
use crate::plan::GuestMessage;

/// The outcome of a check on one kernel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "outcome", content = "why")]
pub enum Outcome {
    /// The check passed.
    Passed,
    /// The check failed for this reason.
    Failed(String),
    /// The kernel lacks a feature that the check needs.
    Skipped(String),
}

/// Features that a kernel must have from this version on. A check that is skipped there because of such a
/// feature has failed.
const MUST_HAVE: [(&str, (u32, u32)); 9] = [
    ("kprobes", (5, 10)),
    // This needs cgroups of version 2 and the kernel's BTF. Guests have both.
    ("sock_ops", (5, 10)),
    // Linux 6.6 added tcx ("net: tcx").
    ("tcx", (6, 6)),
    // All kernels that guests boot have this module.
    ("vlan", (5, 10)),
    ("bonding", (5, 10)),
    ("dummy", (5, 10)),
    ("tbf", (5, 10)),
    ("wireguard", (5, 10)),
    // Since 5.11, veth devices and bridges pass on merged UDP segments.
    ("merged", (6, 1)),
];

/// Longest text of a failure in bytes. The last line can exceed it.
const LONGEST_REASON: usize = 600;

/// The checks of a guest, sorted by name.
#[must_use]
pub fn checks(run: &GuestRun, version: &Version) -> BTreeMap<String, Outcome> {
    let mut checks = BTreeMap::new();
    let mut step = String::from("boot");
    let mut done = false;
    // The failed test whose output the next lines contain.
    let mut failed_test: Option<String> = None;
    for message in &run.messages {
        match message {
            GuestMessage::Booted { .. } => _ = checks.insert("boot".to_owned(), Outcome::Passed),
            GuestMessage::Problem(what) => {
                _ = checks.insert("boot".to_owned(), Outcome::Failed(what.clone()));
            }
            GuestMessage::Step(name) => step.clone_from(name),
            // After a test is renamed, a scene may still have its old name.
            GuestMessage::Output(line) if line == "running 0 tests" => {
                checks.insert(
                    step.clone(),
                    Outcome::Failed("its filter selects no test".to_owned()),
                );
            }
            GuestMessage::Output(line) => {
                if let Some((name, outcome)) = of_test(line) {
                    checks.insert(format!("{step}: {name}"), outcome);
                } else if let Some(name) = failure_of(line) {
                    failed_test = Some(format!("{step}: {name}"));
                } else if line == "failures:" {
                    failed_test = None;
                } else if let Some(Outcome::Failed(why)) =
                    failed_test.as_ref().and_then(|name| checks.get_mut(name))
                    && why.len() < LONGEST_REASON
                {
                    why.push_str(if why.is_empty() { "" } else { " " });
                    why.push_str(line.trim());
                }
            }
            GuestMessage::Skipped {
                check,
                feature,
                reason,
            } => {
                let must = MUST_HAVE
                    .iter()
                    .any(|(name, (major, minor))| name == feature && version.since(*major, *minor));
                let why = format!("no {feature}: {reason}");
                checks.insert(
                    format!("{step}: {check}"),
                    if must {
                        Outcome::Failed(why)
                    } else {
                        Outcome::Skipped(why)
                    },
                );
            }
            GuestMessage::Ended { succeeded, how } => {
                if !succeeded {
                    checks.insert(step.clone(), Outcome::Failed(how.clone()));
                }
            }
            GuestMessage::FileLine(_) => {}
            GuestMessage::Done => done = true,
        }
    }
    if !done {
        let how = if run.in_time {
            "ended"
        } else {
            "was stopped at its deadline"
        };
        let what = format!("the guest {how} in {step}, after {:.0} s", run.took.as_secs_f64());
        checks.insert("boot".to_owned(), Outcome::Failed(what));
    }
    checks
}

/// Reads a result line of libtest.
fn of_test(line: &str) -> Option<(&str, Outcome)> {
    let (name, outcome) = line.strip_prefix("test ")?.split_once(" ... ")?;
    let outcome = match outcome.trim() {
        "ok" => Outcome::Passed,
        // The output of the test comes after the last test.
        "FAILED" => Outcome::Failed(String::new()),
        other => Outcome::Skipped(other.to_owned()),
    };
    Some((name, outcome))
}

/// The name of a failed test, from the first line of its output: `---- name stdout ----`.
fn failure_of(line: &str) -> Option<&str> {
    line.strip_prefix("---- ")?.strip_suffix(" stdout ----")
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
mod tests {
    use std::time::Duration;

    use super::*;

    fn run(messages: Vec<GuestMessage>) -> GuestRun {
        GuestRun {
            messages,
            took: Duration::from_secs(9),
            in_time: true,
            console: "console".into(),
        }
    }

    fn output(line: &str) -> GuestMessage {
        GuestMessage::Output(line.to_owned())
    }

    fn skipped(feature: &str) -> GuestMessage {
        GuestMessage::Skipped {
            check: "a".to_owned(),
            feature: feature.to_owned(),
            reason: "EINVAL".to_owned(),
        }
    }

    fn checks_of(messages: Vec<GuestMessage>, release: &str) -> BTreeMap<String, Outcome> {
        let mut all = vec![
            GuestMessage::Booted {
                release: release.to_owned(),
                boot_id: String::new(),
            },
            GuestMessage::Step("echo".to_owned()),
        ];
        all.extend(messages);
        checks(&run(all), &Version::parse(release))
    }

    #[test]
    fn each_result_line_is_a_check() {
        let checks = checks_of(
            vec![
                output("running 2 tests"),
                output("test answers::a ... ok"),
                output("test b ... FAILED"),
                output("---- b stdout ----"),
                output("Error: no echo"),
                output("failures:"),
                output("    b"),
                GuestMessage::Done,
            ],
            "6.1.0",
        );
        assert_eq!(checks["echo: answers::a"], Outcome::Passed);
        assert_eq!(checks["echo: b"], Outcome::Failed("Error: no echo".to_owned()));
        assert_eq!(checks["boot"], Outcome::Passed);
        assert_eq!(checks.len(), 3);
    }

    #[test]
    fn skipped_check_fails_when_the_kernel_must_support_it() {
        let with = |feature: &str, release: &str| {
            checks_of(
                vec![output("test a ... ok"), skipped(feature), GuestMessage::Done],
                release,
            )["echo: a"]
                .clone()
        };
        assert!(matches!(with("tcx", "6.1.0-50"), Outcome::Skipped(_)));
        assert!(matches!(with("tcx", "6.12.1"), Outcome::Failed(_)));
        assert!(matches!(with("vlan", "5.10.0"), Outcome::Failed(_)));
    }

    #[test]
    fn guest_fails_when_it_ends_early() {
        let checks = checks_of(vec![output("test a ... ok")], "6.1.0");
        assert!(matches!(&checks["boot"], Outcome::Failed(why) if why.contains("echo")));
        let nothing = super::checks(&run(Vec::new()), &Version::parse("6.1"));
        assert!(matches!(nothing["boot"], Outcome::Failed(_)));
    }

    #[test]
    fn step_fails_when_its_filter_selects_no_test() {
        let checks = checks_of(vec![output("running 0 tests"), GuestMessage::Done], "6.1.0");
        assert!(matches!(checks["echo"], Outcome::Failed(_)));
    }

    #[test]
    fn step_fails_when_its_program_fails() {
        let checks = checks_of(
            vec![
                GuestMessage::Ended {
                    succeeded: false,
                    how: "killed after 5 s".to_owned(),
                },
                GuestMessage::Done,
            ],
            "6.1.0",
        );
        assert_eq!(checks["echo"], Outcome::Failed("killed after 5 s".to_owned()));
    }
}
