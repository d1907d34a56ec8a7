//! The advice on the window in the page.

use super::html::Html;
use crate::cluster::score::windows::{nodes, option_value, rows, sentences};
use crate::cluster::score::{Score, move_after};
use crate::tell::story::duration;

/// Writes the part about the windows.
pub(super) fn write(score: &Score) -> Html {
    let advice = score.advice.as_ref();
    let mut html = Html::default();
    html.add("<section>\n<h2>Which window is safe?</h2>\n<ul>\n", &[]);
    if let Some((sentence, command)) = move_after::advice(score) {
        html.add("<li>{} {}</li>\n", &[&sentence, &command.unwrap_or_default()]);
    }
    for sentence in sentences(advice) {
        html.add("<li>{}</li>\n", &[&sentence]);
    }
    html.add("</ul>\n", &[]);
    if let Some(advice) = advice {
        html.add(
            "<div class=\"scroll\"><table><tr><th class=\"n\">Window<th class=\"n\">Watched\
             <th class=\"n\">Mistaken verdicts<th>Nodes</tr>\n",
            &[],
        );
        for row in rows(advice) {
            let (window, watched) = (option_value(row.window_ms), duration(row.watched_ms));
            html.add(
                "<tr><td class=\"n\">{}<td class=\"n\">{}<td class=\"n\">{}<td>{}</tr>\n",
                &[&window, &watched, &row.mistaken_verdicts, &nodes(row)],
            );
        }
        html.add("</table></div>\n", &[]);
    }
    html.add("</section>\n", &[]);
    html
}
