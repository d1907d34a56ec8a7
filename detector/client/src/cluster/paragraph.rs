//! Breaks text into lines for a terminal.

/// Width of the text, in characters.
const WIDTH: usize = 100;

/// Writes a paragraph after a mark. Its other lines are below its first word.
pub(super) fn hang(mark: &str, text: &str) -> String {
    let indent = " ".repeat(mark.chars().count());
    let paragraph = wrap(text, &indent);
    format!("{mark}{}", paragraph.strip_prefix(&indent).unwrap_or(&paragraph))
}

/// Breaks a paragraph into lines.
pub(super) fn wrap(text: &str, indent: &str) -> String {
    let mut lines = String::new();
    let mut length = 0;
    for word in text.split_whitespace() {
        let word_length = word.chars().count();
        if length == 0 || length + 1 + word_length > WIDTH {
            lines.push_str(if length == 0 { indent } else { "\n" });
            if length > 0 {
                lines.push_str(indent);
            }
            length = indent.len();
        } else {
            lines.push(' ');
            length += 1;
        }
        lines.push_str(word);
        length += word_length;
    }
    lines + "\n"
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
