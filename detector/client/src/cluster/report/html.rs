//! HTML that cannot hold foreign markup: only literals of this program get into it as they are.

use std::fmt::{Display, Write};

/// A piece of a page.
#[derive(Clone, Debug, Default)]
pub(super) struct Html(String);

impl Html {
    /// Adds markup. Each `{}` stands for the next value, which is escaped.
    pub(super) fn add(&mut self, markup: &'static str, values: &[&dyn Display]) {
        let mut values = values.iter();
        for (index, part) in markup.split("{}").enumerate() {
            if index > 0 {
                let value = values.next().map(ToString::to_string);
                escape(&value.unwrap_or_default(), &mut self.0);
            }
            self.0.push_str(part);
        }
        debug_assert!(values.next().is_none(), "too many values for {markup}");
    }

    /// Adds another piece.
    pub(super) fn append(&mut self, other: &Self) {
        self.0.push_str(&other.0);
    }

    /// The text of the page.
    pub(super) fn into_text(self) -> String {
        self.0
    }
}

/// Escapes a text for an element, and for an attribute in quotes.
fn escape(text: &str, html: &mut String) {
    for character in text.chars() {
        match character {
            '&' | '<' | '>' | '"' | '\'' => {
                let _infallible = write!(html, "&#{};", u32::from(character));
            }
            _ => html.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Html;

    #[test]
    fn values_are_escaped_and_markup_is_not() {
        let mut html = Html::default();
        html.add("<td title=\"{}\">{}</td>", &[&"\"' onload=x", &"<script>&"]);
        let wanted = "<td title=\"&#34;&#39; onload=x\">&#60;script&#62;&#38;</td>";
        assert_eq!(html.into_text(), wanted);
    }
}
