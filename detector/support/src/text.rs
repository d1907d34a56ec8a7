//! Text for a terminal. Names and messages come from files, kernels and API servers, so all output passes this module:
//! they must not move the cursor, add a row, or turn the direction of a line. This module does no IO.

use std::error::Error;
use std::io::Write as _;

use detector_core::verdict::Hold;
use tabwriter::TabWriter;

/// Maximum number of names in one line.
const MAX_NAMES: usize = 5;

/// About so many characters of an error stay in [`error_in_one_line`].
const MAX_ERROR: usize = 2_000;

/// Replaces characters that change what a terminal shows, but keeps the ends of lines.
#[must_use]
pub fn clean(text: &str) -> String {
    text.replace(|c| changes_terminal(c) && c != '\n', "\u{fffd}")
}

/// Replaces all such characters, for a text that stays in its line.
#[must_use]
pub fn printable(text: &str) -> String {
    text.replace(changes_terminal, "\u{fffd}")
}

/// Writes such characters of an encoded JSON document as `\u` escapes. A program still reads the same values.
#[must_use]
pub fn json(encoded: &str) -> String {
    let mut text = String::with_capacity(encoded.len());
    for c in encoded.chars() {
        // The encoder has escaped the line ends within strings, so these are its own.
        if changes_terminal(c) && c != '\n' {
            text.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            text.push(c);
        }
    }
    text
}

/// The text of an error and of its causes. Some libraries repeat the cause in their own text, and it then appears once.
#[must_use]
pub fn error_with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| {
        let cause = cause.to_string();
        if text.ends_with(&cause) {
            text
        } else {
            format!("{text}: {cause}")
        }
    })
}

/// The same for an error that may quote any text of a user's file. A long one loses its middle, as the cause comes last.
#[must_use]
pub fn error_in_one_line(error: &dyn Error) -> String {
    let mut text = error_with_causes(error);
    let places = || text.char_indices().map(|(place, _)| place);
    if let Some((start, end)) = places().nth(MAX_ERROR / 2).zip(places().nth_back(MAX_ERROR / 2))
        && start < end
    {
        text.replace_range(start..end, "…");
    }
    printable(&text)
}

/// The last words of a program that fails. Later lines are indented, so that a name cannot start a message of its own.
#[must_use]
pub fn failure(error: &dyn Error) -> String {
    format!(
        "error: {}",
        clean(&error_with_causes(error)).replace('\n', "\n  ")
    )
}

/// Whether a character moves the cursor, changes colours, or turns the direction of the text.
fn changes_terminal(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Aligns the cells of a table. The first row is the header.
#[must_use]
pub fn table(rows: &[impl AsRef<[String]>]) -> String {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(2);
    for row in rows {
        let cells = Vec::from_iter(row.as_ref().iter().map(|cell| printable(cell)));
        let _vector_cannot_fail = writeln!(writer, "{}", cells.join("\t"));
    }
    let aligned = writer.into_inner().unwrap_or_default();
    let aligned = String::from_utf8_lossy(&aligned);
    aligned.lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// The first names, and the number of the others.
#[must_use]
pub fn list<T: AsRef<str>>(names: &[T]) -> String {
    let shown: Vec<String> = names
        .iter()
        .take(MAX_NAMES)
        .map(|name| printable(name.as_ref()))
        .collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        others => format!("{} and {others} more", shown.join(", ")),
    }
}

/// Why a verdict is on hold, as part of a sentence.
#[must_use]
pub const fn explain_hold(hold: Hold) -> &'static str {
    match hold {
        Hold::Storm => "more than a third of the members have a problem at once",
        Hold::Minority => "the steward hears less than half of the members",
        Hold::LateTick => "the steward was late, as its host is busy",
        Hold::TooFewObservers => "there are too few observers",
        Hold::Answered => "a TCP ping was answered, so only the mesh port may be closed",
        Hold::Budget => "as many nodes as allowed are in remediation",
        Hold::ControlPlane => "the node belongs to the control plane",
        Hold::OptedOut => "the node has opted out, or another controller works on it",
        Hold::OwnNode => "the steward runs on this node",
        Hold::Ledger => "the ledger cannot be read",
        Hold::SharedIdentity => "another host has the same identity",
    }
}

#[cfg(test)]
mod tests {
    use super::{clean, failure, json, list, table};

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(
            clean("a\u{1b}[2J\u{9b}1m\u{202e}\nb"),
            "a\u{fffd}[2J\u{fffd}1m\u{fffd}\nb"
        );
    }

    #[test]
    fn json_keeps_its_values_and_has_no_control_character() -> serde_json::Result<()> {
        let value = serde_json::json!({"näme": "a\u{9b}31m\u{7f}\u{202e}\u{2028}\n\u{1b}b"});
        let text = json(&format!("{value:#}"));
        assert_eq!((clean(&text), text.lines().count()), (text.clone(), 3));
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text)?, value);
        Ok(())
    }

    #[test]
    fn failure_names_each_cause_once_and_starts_no_other_message() {
        let error = anyhow::anyhow!("too old")
            .context("invalid key: too old")
            .context("user a\nerror: \u{1b}b");
        assert_eq!(
            failure(error.as_ref()),
            "error: user a\n  error: \u{fffd}b: invalid key: too old"
        );
    }

    #[test]
    fn columns_are_aligned_and_cells_stay_in_their_row() {
        let rows = [["NODE", "STATE"], ["zürich-1", "ok"], ["b\nc", ""]].map(|row| row.map(str::to_owned));
        assert_eq!(table(&rows), "NODE      STATE\nzürich-1  ok\nb\u{fffd}c\n");
    }

    #[test]
    fn names_of_a_list_stay_in_their_line() {
        assert_eq!(list(&["a\nb", "c"]), "a\u{fffd}b, c");
    }

    #[test]
    fn long_list_is_cut() {
        assert_eq!(list(&["a", "b"]), "a, b");
        assert_eq!(
            list(&["a", "b", "c", "d", "e", "f", "g"]),
            "a, b, c, d, e and 2 more"
        );
    }
}
