//! Tables of figures for a terminal.

/// Formats a table with a line for each row. The first column is aligned left, and the others right.
pub(crate) fn format(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let header = header.iter().map(|&title| title.to_owned()).collect();
    let rows: Vec<Vec<String>> = std::iter::once(header).chain(rows).collect();
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let cell = |(column, text): (usize, &String)| match column {
        0 => format!("{text:<0$}", width(column)),
        _ => format!("  {text:>0$}", width(column)),
    };
    let line = |row: &Vec<String>| row.iter().enumerate().map(cell).collect::<String>() + "\n";
    rows.iter().map(line).collect()
}

/// Formats a figure with so many digits after the point, or a dash if it is missing.
#[must_use]
pub fn figure(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

#[cfg(test)]
mod tests {
    use super::{figure, format};

    #[test]
    fn column_is_as_wide_as_its_longest_cell() {
        let rows = [
            vec!["a".to_owned(), "1 → 2".to_owned(), figure(None, 1)],
            vec!["longer".to_owned(), "3".to_owned(), figure(Some(0.26), 1)],
        ];
        let lines = [
            "name        n  median",
            "a       1 → 2       -",
            "longer      3     0.3",
        ];
        assert_eq!(format(&["name", "n", "median"], rows), lines.join("\n") + "\n");
    }
}
