//! The lines of a log whose writer is not known. This file does no IO.
//!
//! The rules see such a line too, but only from its start. That is enough for `dmesg --notime`, and misses each problem behind
//! the header of an unknown collector.

use crate::host::log_rules::{FileSystemState, meaning};

/// Number of words of a line at which a message is looked for.
const MAX_WORDS: usize = 64;

/// With more such lines for each line of the kernel, the kernel's are an accident.
const MAX_RATIO: usize = 10;

/// What to do about the export of an unknown collector.
pub(super) const CONVERT: &str =
    "convert an export to one bare message on each line, as with `jq -r .FIELD` or `cut`";

#[derive(Debug, Default)]
pub(super) struct Strangers {
    count: usize,
    first: Option<usize>,
    /// The first one that has the words of a problem after its start.
    suspect: Option<usize>,
}

impl Strangers {
    pub(super) fn add(&mut self, line: usize, text: &str) {
        // A prompt, a mark of journalctl, or the structure of indented JSON.
        if text.starts_with("$ ")
            || text.starts_with("-- ")
            || text.ends_with(['{', '['])
            || !text.contains(char::is_alphabetic)
        {
            return;
        }
        self.count += 1;
        self.first.get_or_insert(line);
        let separators = text.match_indices([' ', '\t', '"', '\'', '=', ',', ';', '|', '>']);
        let rests = separators.filter_map(|(at, _)| text.get(at + 1..));
        let mut words = rests
            .filter(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '['))
            .take(MAX_WORDS);
        let is_problem = |rest: &str| {
            let meaning = meaning(rest);
            meaning.event.is_some()
                || meaning
                    .file_system
                    .is_some_and(|(_, state)| state != FileSystemState::Mounted)
        };
        if self.suspect.is_none() && words.any(is_problem) {
            self.suspect = Some(line);
        }
    }

    /// A line for the summary. None: there is no such line in the log.
    pub(super) fn summary(&self) -> Option<String> {
        let (count, first) = (self.count, self.first?);
        Some(format!(
            "lines that were not understood: {count}, the first is line {first}"
        ))
    }

    /// Why the problems that were found may not be all.
    pub(super) fn doubt(&self, kernel_lines: usize) -> Option<String> {
        let why = match self.suspect {
            Some(line) => format!("line {line} may have a problem behind an unknown header"),
            None if self.count / MAX_RATIO > kernel_lines => "most lines have an unknown form".to_owned(),
            None => return None,
        };
        Some(format!("{why}; {CONVERT}"))
    }
}
