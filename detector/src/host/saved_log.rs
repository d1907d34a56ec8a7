//! Finds problems in a kernel log that somebody saved: `detector diagnose`. This module opens no file.
//!
//! ```text
//!  lines ─▶ messages ─▶ header ─▶ the rules of the agent ─▶ mounts ─▶ SavedProblem
//! ```

mod console;
mod envelope;
mod header;
mod messages;
mod strangers;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};

use serde::Serialize;

use super::log_rules::{FileSystemState, meaning};
use super::mounts::{Mounts, Owner, Place, failure};
use super::rules::{HostProblem, Problem, Rule, Severity};
use super::user_rules::UserRules;
pub use messages::check_size;
use messages::{LineCounts, MAX_LINE, Message};
use strangers::{CONVERT, Strangers};

/// The messages about one fault are at most so many lines apart. An oops has about 50.
const SEQUEL_LINES: usize = 100;

/// Number of failed devices, and of series of events, that are remembered. With more, a device may be reported twice.
const MAX_FAILED: usize = 1024;

/// Number of remarks in the summary.
const MAX_REMARKS: usize = 10;

/// What an agent would report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SavedProblem {
    /// The reason in conditions and Events.
    pub reason: &'static str,
    /// The device, process or server. `host`: the whole host.
    pub object: String,
    /// `event`, or `condition` if the condition of a part of the host becomes False.
    pub severity: &'static str,
    /// Number of the line in the log, from 1. 0: only the mounts show the problem.
    pub line: usize,
    /// Description for people.
    pub message: String,
}

/// The search in one log.
#[derive(Debug, Default)]
pub struct Diagnosis {
    user_rules: UserRules,
    rules: BTreeMap<Problem, Rule>,
    /// None: each file system counts as one of the host.
    mounts: Option<Mounts>,
    /// Devices that are read-only, and were reported.
    failed: BTreeSet<String>,
    /// The last event of the table: its problem, object and line.
    last_event: Option<(Problem, String, usize)>,
    /// How often each problem has happened in this boot, of those that must repeat.
    series: BTreeMap<(Problem, String), u32>,
    /// The first line that has further messages inside.
    packed_line: Option<usize>,
    lines: LineCounts,
    strangers: Strangers,
    kernel_lines: usize,
    problems: usize,
    remarks: BTreeSet<String>,
}

impl Diagnosis {
    /// Takes the options of an agent, and the mounts of the host.
    #[must_use]
    pub fn new(user_rules: UserRules, rules: BTreeMap<Problem, Rule>, mounts: Option<Mounts>) -> Self {
        Self {
            user_rules,
            rules,
            mounts,
            ..Self::default()
        }
    }

    /// Reads the log, and passes each problem to `report` as soon as it is found.
    ///
    /// # Errors
    /// The log cannot be read, or `report` fails.
    pub fn read(
        &mut self,
        log: impl BufRead,
        mut report: impl FnMut(SavedProblem) -> io::Result<()>,
    ) -> io::Result<()> {
        self.lines = messages::read(log, |message| {
            self.handle_message(&message)
                .into_iter()
                .try_for_each(&mut report)
        })?;
        let shown = self
            .mounts
            .iter()
            .flat_map(|mounts| mounts.shown_failures(self.failed.iter()));
        let shown: Vec<_> = shown.filter_map(|found| self.report(found, 0)).collect();
        self.problems += shown.len();
        shown.into_iter().try_for_each(report)
    }

    /// Says what was read.
    ///
    /// # Errors
    /// No line was one of a kernel, or one was not understood. So the absence of problems says nothing about the host.
    pub fn summary(&self) -> Result<String, String> {
        let Self {
            lines: LineCounts { all, cut, is_open },
            kernel_lines,
            problems,
            ..
        } = self;
        let mut text = format!("lines read: {all}, of the kernel: {kernel_lines}, problems: {problems}");
        text.extend(self.strangers.summary().map(|line| format!("\n{line}")));
        if *is_open {
            text += "\nthe last line has no end, so the log may have been cut off";
        }
        if *cut > 0 {
            text += &format!("\nlines that were cut after {MAX_LINE} bytes: {cut}");
        }
        text.extend(self.remarks.iter().map(|remark| format!("\n{remark}")));
        let packed = self.packed_line.map(|line| {
            format!(
                "line {line} was not understood, because it holds several messages; allowed: one message on each line. \
                 Save a console log as plain text or as JSON"
            )
        });
        if let Some(why) =
            packed.or_else(|| self.strangers.doubt(*kernel_lines).filter(|_| *kernel_lines > 0))
        {
            return if *problems == 0 {
                Err(format!("{why} ({text})"))
            } else {
                Ok(format!("{text}\n{why}"))
            };
        }
        if *kernel_lines > 0 {
            return Ok(text);
        }
        let why = if *all == 0 {
            "the log is empty"
        } else {
            "no line has the tag `kernel:`, a time of dmesg, or known words of a kernel"
        };
        Err(format!(
            "{why} ({text}); allowed: the output of `dmesg`, `journalctl -k` or `talosctl dmesg`, a file of syslog, \
             a console log as text or JSON, or the export of a usual collector. Decode Base64 with `base64 -d`, and {CONVERT}"
        ))
    }

    fn handle_message(&mut self, message: &Message) -> Vec<SavedProblem> {
        if self.packed_line.is_none() && console::hides_messages(&message.text) {
            self.packed_line = Some(message.line);
        }
        if message.text.starts_with("Linux version ") || self.series.len() == MAX_FAILED {
            self.series.clear();
        }
        let meaning = meaning(&message.text);
        let mut repeated = None;
        if let Some(HostProblem { problem, about, .. }) = &meaning.event {
            let last = self.last_event.replace((*problem, about.clone(), message.line));
            let follows = last.is_some_and(|last| {
                (last.0, &last.1) == (*problem, about) && message.line.saturating_sub(last.2) <= SEQUEL_LINES
            });
            repeated = (meaning.is_sequel && follows).then_some(*problem);
        }
        let mut remark = None;
        let mut found = self.user_rules.handle_message(&message.text, meaning.event, |disk| {
            let owner = self.mounts.as_ref().map(|mounts| mounts.owner(disk));
            remark = match owner {
                None => Some(format!("{disk:?} is counted as a disk of the host; --mounts tells whether it is one")),
                Some(Owner::Unknown) => Some(format!("the mounts do not show whether the node needs {disk:?}; if so, an agent reports a condition")),
                Some(Owner::Node | Owner::Other) => None,
            };
            owner.unwrap_or(Owner::Node)
        });
        self.add_remark(remark);
        // A rule of the user may know a message that we do not.
        self.kernel_lines += message.kernel_lines.max(usize::from(!found.is_empty()));
        if message.kernel_lines == 0 && found.is_empty() {
            self.strangers.add(message.line, &message.text);
        }
        found.retain(|event| Some(event.problem) != repeated && self.completes_series(event));
        match meaning.file_system {
            // Each volume that is torn away logs this, so it takes the mounts to make more of it than an Event.
            Some((_, FileSystemState::Aborted)) if self.mounts.is_none() => {}
            Some((device, FileSystemState::Failed | FileSystemState::Aborted)) => {
                found.extend(self.handle_failure(device));
            }
            Some((device, FileSystemState::Mounted)) => _ = self.failed.remove(device),
            None => {}
        }
        let reported = found
            .into_iter()
            .filter_map(|found| self.report(found, message.line));
        let reported: Vec<_> = reported.collect();
        self.problems += reported.len();
        reported
    }

    /// Counts an event that is harmless alone, and returns whether to report it. Logs have no common format of time, so a
    /// series lasts for a whole boot.
    fn completes_series(&mut self, event: &HostProblem) -> bool {
        let usual = event.problem.rule();
        let times = self.rules.get(&event.problem).unwrap_or(&usual).times;
        if usual.times.min(times) <= 1 {
            return true;
        }
        let count = self
            .series
            .entry((event.problem, event.about.clone()))
            .or_default();
        *count = count.saturating_add(1);
        let (is_complete, reason) = (*count == times, event.problem.reason());
        self.add_remark(is_complete.then(|| {
            format!(
                "{reason} stands for {times} messages in one boot; an agent also needs them close together"
            )
        }));
        is_complete
    }

    /// Returns the problem of a file system that became read-only.
    fn handle_failure(&mut self, device: &str) -> Option<HostProblem> {
        if self.failed.len() == MAX_FAILED {
            self.failed.clear();
        }
        if !self.failed.insert(device.to_owned()) {
            return None;
        }
        let remark = match self.mounts.as_ref().map(|mounts| mounts.place(device)) {
            None => Some(
                "is counted as a file system of the host; --mounts tells whether it is a pod's volume"
                    .to_owned(),
            ),
            Some(Place::Known(_)) => None,
            Some(Place::Likely(mount)) => {
                Some(format!("is taken for {:?}, as no other mount fits", mount.device))
            }
            Some(Place::Ambiguous(_)) => {
                Some("may be one of several mounts; /proc/1/mountinfo has their device numbers".to_owned())
            }
            Some(Place::Nowhere) => Some("is not among the mounts, so it is not reported".to_owned()),
        };
        self.add_remark(remark.map(|remark| format!("{device:?} became read-only, and {remark}")));
        match &self.mounts {
            Some(mounts) => mounts.failure(device),
            None => Some(failure(device, Owner::Node, None)),
        }
    }

    fn add_remark(&mut self, remark: Option<String>) {
        if self.remarks.len() < MAX_REMARKS {
            self.remarks.extend(remark);
        }
    }

    fn report(&self, found: HostProblem, line: usize) -> Option<SavedProblem> {
        let rule = self.rules.get(&found.problem).copied();
        let severity = match rule.unwrap_or_else(|| found.problem.rule()).severity {
            Severity::Ignore => return None,
            Severity::Event => "event",
            Severity::Condition => "condition",
        };
        Some(SavedProblem {
            reason: found.problem.reason(),
            object: found.about,
            severity,
            line,
            message: found.note,
        })
    }
}

#[cfg(test)]
mod tests;
