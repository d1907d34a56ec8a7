//! A table of faults. Each fault has a row for each of its figures, and each side a column.

use std::mem::take;

use anyhow::Result;

use super::table;

/// A label, the part of the series' names for each side, and the title of each figure. A side that was not measured has no part.
pub(super) type Fault<F, const SIDES: usize> =
    (&'static str, [&'static str; SIDES], &'static [(&'static str, F)]);

/// `cell` gets a part and a figure.
pub(super) fn fault_table<F: Copy, const SIDES: usize>(
    sides: [&str; SIDES],
    faults: &[Fault<F, SIDES>],
    cell: impl Fn(&str, F) -> Result<String>,
) -> Result<String> {
    let mut lines = Vec::new();
    for &(mut label, parts, rows) in faults {
        for &(title, figure) in rows {
            let mut line = vec![take(&mut label).to_owned(), title.to_owned()];
            for part in parts {
                line.push(if part.is_empty() {
                    String::new()
                } else {
                    cell(part, figure)?
                });
            }
            lines.push(line);
        }
    }
    Ok(table(&[&["Fault", "Figure"][..], &sides].concat(), lines))
}
