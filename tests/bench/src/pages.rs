//! The generated parts of the manual, and the tables of figures among them.
//!
//! A page marks a generated part with the lines `<!-- generated: NAME -->` and `<!-- end -->`.

mod figures;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

const END: &str = "<!-- end -->";

/// Name of a generated part, and the function that writes it.
pub type Part = (&'static str, fn() -> Result<String>);

const PAGES: [(&str, &[Part]); 2] = [
    ("README.md", &[("headline", figures::headline)]),
    ("tests/lab/measured/README.md", figures::PARTS),
];

/// Returns each page whose figures differ from the stored samples, with the text that it should have.
///
/// # Errors
/// Fails if a page, its marks or a series are missing.
pub fn stale() -> Result<Vec<(PathBuf, String)>> {
    let mut stale = Vec::new();
    for (name, parts) in PAGES {
        let path = root().join(name);
        let old = fs::read_to_string(&path).context(name)?;
        let new = generate(&old, parts).context(name)?;
        if new != old {
            stale.push((path, new));
        }
    }
    Ok(stale)
}

/// Returns the page with these parts written anew.
///
/// # Errors
/// Fails if a part cannot be written, or if the page lacks its marks.
pub fn generate(page: &str, parts: &[Part]) -> Result<String> {
    parts.iter().try_fold(page.to_owned(), |page, (name, write)| {
        write()
            .and_then(|content| with_part(&page, name, &content))
            .with_context(|| format!("part {name}"))
    })
}

/// A Markdown table. `header` has the titles of the columns.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let head = format!("| {} |\n{}|\n", header.join(" | "), "|---".repeat(header.len()));
    let rows = rows.into_iter().map(|row| format!("| {} |\n", row.join(" | ")));
    head + &rows.collect::<String>()
}

/// The page with `content` between the marks of this part.
fn with_part(page: &str, name: &str, content: &str) -> Result<String> {
    let start = format!("<!-- generated: {name} -->\n");
    let (before, rest) = page.split_once(&start).context("its first line is missing")?;
    let (old, after) = rest.split_once(END).context("its last line is missing")?;
    ensure!(!old.contains("<!-- generated"), "its last line is missing");
    Ok(format!("{before}{start}{content}{END}{after}"))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_show_the_stored_samples() -> Result<()> {
        let paths: Vec<_> = stale()?.into_iter().map(|(path, _)| path).collect();
        ensure!(paths.is_empty(), "{paths:?} are stale: run `cargo xtask docs`");
        Ok(())
    }

    #[test]
    fn part_without_its_end_does_not_swallow_the_next_one() {
        let page = "<!-- generated: a -->\nprose\n<!-- generated: b -->\nold\n<!-- end -->\nrest";
        assert!(with_part(page, "a", "new\n").is_err());
        assert_eq!(
            with_part(page, "b", "new\n").ok(),
            Some(page.replace("old", "new"))
        );
    }
}
