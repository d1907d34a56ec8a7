//! Paragraphs and lists for a terminal.

use detector_support::text::printable;
use textwrap::{Options, WordSplitter};

/// Width of the text, in characters.
const WIDTH: usize = 100;

/// Writes a paragraph after a mark or an indent. Its other lines are below its first word.
pub(crate) fn hang(mark: &str, text: &str) -> String {
    let indent = " ".repeat(mark.chars().count());
    let options = Options::new(WIDTH)
        .initial_indent(mark)
        .subsequent_indent(&indent)
        // Names and commands stay whole, so that a user can copy them.
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    textwrap::fill(&Vec::from_iter(text.split_whitespace()).join(" "), options) + "\n"
}

/// A heading, and below it one indented line for each item. Empty: there is no item.
pub(crate) fn section(heading: &str, items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let lines = items
        .into_iter()
        .map(|item| format!("  {}\n", printable(item.as_ref())));
    let lines: String = lines.collect();
    if lines.is_empty() {
        lines
    } else {
        format!("{heading}\n{lines}")
    }
}

#[cfg(test)]
mod tests {
    use super::hang;

    #[test]
    fn long_paragraphs_are_broken_between_words() {
        let text = hang("  7 ms  ", &"word ".repeat(40));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3, "{text}");
        assert!(
            lines.iter().skip(1).all(|line| line.starts_with("        word")),
            "{text}"
        );
    }
}
