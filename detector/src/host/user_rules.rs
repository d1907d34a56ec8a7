//! Rules for the kernel's log that users add to the [table](super::log_rules). This file does no IO.
//!
//! They come as lines, or as the JSON of node-problem-detector's kernel monitor:
//!
//! ```text
//! SynFlood=Possible SYN flooding on port \d+
//! StorageReady/PathLost=multipath: .* Failing path
//! ```

use std::collections::VecDeque;

use regex::bytes::{Regex, RegexBuilder};
use serde::Deserialize;

use super::log_rules::{HOST, disk};
use super::mounts::Owner;
use super::rules::{HostPart, HostProblem, Problem, Severity};

const MAX_RULES: usize = 64;

/// A reason becomes part of the name of an Event.
const MAX_REASON: usize = 40;

/// Limit of one compiled pattern, in bytes. The time of a search is linear in this size and in that of the message.
const MAX_COMPILED: usize = 128 << 10;

/// Number of messages that a pattern of node-problem-detector sees at once: its default, and our limit.
const DEFAULT_WINDOW: usize = 10;
const MAX_WINDOW: usize = 100;

const ALLOWED: &str = "allowed: lines REASON=PATTERN or CONDITION/REASON=PATTERN, or the JSON of node-problem-detector's kernel monitor";

/// The rules of the user, and the last messages, as a pattern may span several.
#[derive(Clone, Debug, Default)]
pub struct UserRules {
    rules: Vec<UserRule>,
    /// Number of messages that a pattern sees.
    window: usize,
    recent: VecDeque<String>,
}

#[derive(Clone, Debug)]
struct UserRule {
    pattern: Regex,
    problem: Problem,
    effect: Effect,
}

/// What a match does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Event,
    /// The user has named one of our conditions.
    Condition(HostPart),
    /// The rule has a condition of node-problem-detector. An agent may write only its own four, so it takes `KernelReady`.
    /// Such a rule was not written to evict pods, so a disk that the node does not need gives only an Event.
    Imported,
}

/// The configuration of a log monitor of node-problem-detector. Its other fields have no effect here.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Monitor {
    plugin: Option<String>,
    #[serde(default)]
    source: String,
    buffer_size: Option<usize>,
    rules: Vec<MonitorRule>,
}

#[derive(Deserialize)]
struct MonitorRule {
    #[serde(rename = "type")]
    kind: MonitorRuleKind,
    #[serde(default)]
    condition: String,
    reason: String,
    #[serde(default)]
    pattern: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum MonitorRuleKind {
    Temporary,
    Permanent,
}

impl UserRules {
    /// Parses rules in either format.
    ///
    /// # Errors
    /// The first wrong rule, with its place and what is allowed.
    pub fn parse(text: &str) -> Result<Self, String> {
        // Text from a web page has no-break spaces, which no message of the kernel has.
        let text = &text.trim_start_matches('\u{feff}').replace('\u{a0}', " ");
        let parsed = if text.trim_start().starts_with('{') {
            Self::from_monitor(text)
        } else {
            Self::from_lines(text)
        };
        parsed.map_err(|error| error.replace(char::is_control, "\u{fffd}"))
    }

    fn from_lines(text: &str) -> Result<Self, String> {
        let mut rules = Self {
            window: 1,
            ..Self::default()
        };
        let text = text.replace("\r\n", "\n");
        for (line, number) in text.split(['\n', '\r']).map(str::trim).zip(1..) {
            if !line.is_empty() && !line.starts_with('#') {
                rules
                    .add_line(line)
                    .map_err(|error| format!("line {number}: {error}"))?;
            }
        }
        Ok(rules)
    }

    fn add_line(&mut self, line: &str) -> Result<(), String> {
        let (name, pattern) = line
            .split_once('=')
            .ok_or_else(|| format!("{line:?} is not a rule; {ALLOWED}"))?;
        let (effect, reason) = match name.split_once('/') {
            None => (Effect::Event, name),
            Some((condition, reason)) => {
                let part = part_of(condition).ok_or_else(|| {
                    let allowed = HostPart::ALL.map(HostPart::condition).join(", ");
                    format!("{condition:?} is not a condition; allowed: {allowed}")
                })?;
                (Effect::Condition(part), reason)
            }
        };
        self.add(reason.trim(), effect, compile(pattern.trim_start())?)
    }

    fn from_monitor(text: &str) -> Result<Self, String> {
        let monitor: Monitor = serde_json::from_str(text).map_err(|error| format!("{error}; {ALLOWED}"))?;
        if let Some(plugin) = monitor.plugin
            && plugin != "kmsg"
            && !monitor.source.contains("kernel")
        {
            return Err(format!(
                "the plugin {plugin:?} of {:?} does not read the kernel's log; allowed: kmsg",
                monitor.source
            ));
        }
        let window = match monitor.buffer_size {
            None | Some(0) => DEFAULT_WINDOW,
            Some(size @ ..=MAX_WINDOW) => size,
            Some(size) => return Err(format!("bufferSize is {size}; allowed: up to {MAX_WINDOW}")),
        };
        let mut rules = Self {
            window,
            ..Self::default()
        };
        for (rule, number) in monitor.rules.iter().zip(1..) {
            let effect = match rule.kind {
                MonitorRuleKind::Temporary => Effect::Event,
                MonitorRuleKind::Permanent => {
                    part_of(&rule.condition).map_or(Effect::Imported, Effect::Condition)
                }
            };
            // There, a match must reach the end of the newest message. The pattern alone is checked first, so that an
            // error names a place in the user's text.
            compile(&rule.pattern)
                .and_then(|_| compile(&format!(r"(?:{})\z", rule.pattern)))
                .and_then(|pattern| rules.add(&rule.reason, effect, pattern))
                .map_err(|error| format!("rule {number} ({:?}): {error}", rule.reason))?;
        }
        Ok(rules)
    }

    fn add(&mut self, reason: &str, effect: Effect, pattern: Regex) -> Result<(), String> {
        if !reason.starts_with(|first: char| first.is_ascii_alphabetic())
            || !reason.bytes().all(|byte| byte.is_ascii_alphanumeric())
            || reason.len() > MAX_REASON
        {
            return Err(format!(
                "{reason:?} is not a reason; allowed: up to {MAX_REASON} letters and digits, such as DeviceBusy"
            ));
        }
        if self.rules.len() == MAX_RULES {
            return Err(format!("too many rules; allowed: up to {MAX_RULES}"));
        }
        let condition = match effect {
            Effect::Event => None,
            Effect::Condition(part) => Some(part),
            Effect::Imported => Some(HostPart::Kernel),
        };
        // With one of our reasons, the rule adds a wording to that problem.
        let ours = Problem::of_reason(reason)
            .filter(|ours| condition.is_none() && ours.rule().severity == Severity::Event);
        let problem = ours.unwrap_or_else(|| Problem::OfUser {
            // A process reads its configuration once, and needs it until its end.
            reason: reason.to_owned().leak(),
            condition,
        });
        self.rules.push(UserRule {
            pattern,
            problem,
            effect,
        });
        Ok(())
    }

    /// Handles the next message of the kernel. `found` is the event that the table has found in it. Returns all events of
    /// the message, each problem once. `owner` tells whose disk a device is.
    pub fn handle_message(
        &mut self,
        message: &str,
        found: Option<HostProblem>,
        mut owner: impl FnMut(&str) -> Owner,
    ) -> Vec<HostProblem> {
        let mut events = Vec::from_iter(found);
        if self.rules.is_empty() {
            return events;
        }
        if self.recent.len() == self.window {
            self.recent.pop_front();
        }
        self.recent.push_back(message.to_owned());
        let text = self.recent.make_contiguous().join("\n");
        for rule in &self.rules {
            let Some(matched) = rule.pattern.find(text.as_bytes()) else {
                continue;
            };
            let lines = matched.as_bytes().split(|byte| *byte == b'\n').count();
            let named = || self.recent.iter().rev().take(lines).find_map(|line| disk(line));
            let (problem, about) = if rule.effect == Effect::Imported
                && let Some(disk) = named()
                && owner(disk) != Owner::Node
            {
                let reason = rule.problem.reason();
                (
                    Problem::OfUser {
                        reason,
                        condition: None,
                    },
                    disk,
                )
            } else {
                (rule.problem, HOST)
            };
            if events.iter().all(|event| event.problem != problem) {
                events.push(HostProblem {
                    problem,
                    about: about.to_owned(),
                    note: message.to_owned(),
                });
            }
        }
        events
    }
}

fn part_of(condition: &str) -> Option<HostPart> {
    let mut parts = HostPart::ALL.into_iter();
    parts.find(|part| part.condition().eq_ignore_ascii_case(condition.trim()))
}

/// Compiles a pattern. As in Go, `\w`, `\d` and `\s` know only ASCII.
fn compile(pattern: &str) -> Result<Regex, String> {
    let allowed = "allowed: a regular expression as in RE2, without look-around and backreferences";
    let compiled = RegexBuilder::new(pattern)
        .unicode(false)
        .multi_line(true)
        .size_limit(MAX_COMPILED)
        .dfa_size_limit(MAX_COMPILED)
        .build()
        .map_err(|error| format!("{pattern:?}{}; {allowed}", describe(&error.to_string())))?;
    if compiled.is_match(b"") {
        return Err(format!(
            "{pattern:?} matches without any text; allowed: a pattern with words of the message"
        ));
    }
    Ok(compiled)
}

/// Puts an error of the library on one line. It draws the pattern, indented by four spaces, and `^` below the fault.
fn describe(error: &str) -> String {
    let cause = error.lines().last().unwrap_or_default();
    let cause = cause.trim_start_matches("error: ").trim_end_matches('.');
    let column = error
        .lines()
        .nth(2)
        .and_then(|marks| marks.find('^')?.checked_sub(3));
    match column {
        Some(column) => format!(", character {column}: {cause}"),
        None => format!(": {cause}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{HostPart, Owner, Severity, UserRules};
    use crate::host::log_rules::meaning;

    /// The reasons of a message, each with the part whose condition it changes.
    fn found(rules: &mut UserRules, message: &str) -> Vec<(&'static str, Option<HostPart>)> {
        let events = rules.handle_message(message, meaning(message).event, |_| Owner::Other);
        let problems = events.into_iter().map(|event| event.problem);
        problems
            .map(|problem| {
                let is_condition = problem.rule().severity == Severity::Condition;
                (problem.reason(), is_condition.then_some(problem.part()))
            })
            .collect()
    }

    fn monitor(rules: &Value) -> String {
        json!({"plugin": "kmsg", "lookback": "5m", "bufferSize": 3, "conditions": [], "rules": rules})
            .to_string()
    }

    #[test]
    fn lines_add_events_and_conditions() {
        let text =
            "# ours\r\nDeviceBusy = waiting\u{a0}for \\w+\r\n\r\nStorageReady/PathLost=Failing path|a=b\r\n";
        let rules = &mut UserRules::parse(text).unwrap();
        let busy = "md0: waiting for sdb to become free";
        assert_eq!(found(rules, busy), [("DeviceBusy", None)]);
        assert_eq!(found(rules, "all is well"), []);
        assert_eq!(found(rules, "a=b"), [("PathLost", Some(HostPart::Storage))]);
    }

    #[test]
    fn monitor_matches_the_end_of_the_last_messages() {
        let text = monitor(&json!([
            {"type": "temporary", "reason": "TaskHung", "pattern": r"blocked for more than \w+ seconds\."},
            {"type": "permanent", "condition": "KernelDeadlock", "reason": "RuntimeHung", "pattern": r"task crio:.*"},
            {"type": "temporary", "reason": "Pair", "pattern": r"first\n(.*\n)*last"},
        ]));
        let rules = &mut UserRules::parse(&text).unwrap();
        assert_eq!(
            found(rules, "INFO: task crio:7 blocked for more than 120 seconds."),
            [("TaskHung", None), ("RuntimeHung", Some(HostPart::Kernel))]
        );
        let messages = ["first", "last but one", "last", "last"];
        assert_eq!(messages.map(|message| found(rules, message).len()), [0, 0, 1, 0]);
    }

    #[test]
    fn wrong_rule_is_refused_with_its_place() {
        let second = |pattern: &str| {
            let rule = |pattern| json!({"type": "temporary", "reason": "A", "pattern": pattern});
            monitor(&json!([rule("a"), rule(pattern)]))
        };
        for (text, expected) in [
            (
                "A=a\nB=ab(c".to_owned(),
                "line 2: \"ab(c\", character 3: unclosed group",
            ),
            ("A=(a)\\1".to_owned(), "character 4: backreferences"),
            ("A=(a{999}){999}".to_owned(), "size limit"),
            ("A=.*".to_owned(), "matches without any text"),
            ("a rule".to_owned(), "line 1: \"a rule\" is not a rule"),
            ("Disk full=a".to_owned(), "is not a reason"),
            ("Ready/A=a".to_owned(), "allowed: KernelReady, "),
            ("A=a\n".repeat(65), "line 65: too many rules"),
            (second("a)(b"), "rule 2 (\"A\"): \"a)(b\", character 2"),
            (second("a").replace("temporary", "\\n"), "at line 1 column"),
            (
                second("a").replace("kmsg", "custom"),
                "does not read the kernel's log",
            ),
            (second("a").replace(":3", ":101"), "bufferSize is 101"),
            ("{}".to_owned(), "missing field `rules`"),
        ] {
            let error = UserRules::parse(&text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
            assert!(error.contains("allowed: ") && !error.contains('\n'), "{error}");
        }
    }
}
