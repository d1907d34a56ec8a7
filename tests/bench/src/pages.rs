//! The generated parts of the manual, and the tables of figures among them.
//!
//! A page marks a generated part with the lines `<!-- generated: NAME -->` and `<!-- end -->`.

mod all_in_one;
mod clients;
mod delays;
mod faults;
mod figures;
mod full_node;
mod outages;
mod pauses;
mod samples;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

const END: &str = "<!-- end -->";

/// Name of a generated part, and the function that writes it.
pub type Part = (&'static str, fn() -> Result<String>);

/// The pages that show the stored samples.
pub const FIGURES: [(&str, &[Part]); 4] = [
    (
        "README.md",
        &[("timeline", figures::timeline), ("headline", figures::headline)],
    ),
    ("tests/lab/measured/README.md", figures::PARTS),
    ("tests/bench/README.md", &[("runs", figures::runs)]),
    (
        "tests/lab/measured/scenarios.md",
        &[
            ("outages", outages::section),
            ("clients", clients::section),
            ("outside", all_in_one::outside),
            ("database", all_in_one::database),
            ("cilium", delays::cilium),
            ("learned", delays::learned),
            ("quota", delays::quota),
        ],
    ),
];

/// Compares a generated file with the text that it should have. Only `cargo xtask docs` sets the variable that writes it instead.
pub fn compare(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    let name = path.display();
    ensure!(
        std::env::var_os("DETECTOR_WRITE_DOCS").is_some(),
        "{name} is out of date: run `cargo xtask docs`"
    );
    eprintln!("writing {name}");
    fs::write(path, text).with_context(|| format!("writing {name}"))
}

/// The same for these parts of pages, whose paths start at the top of the repository.
pub fn compare_parts(pages: &[(&'static str, &[Part])]) -> Result<()> {
    pages.iter().try_for_each(|&(name, parts)| {
        let path = root().join(name);
        let old = fs::read_to_string(&path).context(name)?;
        compare(&path, &generate(&old, parts).context(name)?)
    })
}

/// Returns the page with these parts written anew.
fn generate(page: &str, parts: &[Part]) -> Result<String> {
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
    fn generated_tables_show_the_stored_samples() -> Result<()> {
        compare_parts(&FIGURES)
    }

    #[test]
    fn page_of_figures_stays_short() -> Result<()> {
        let (page, _) = FIGURES[1];
        let words = fs::read_to_string(root().join(page))?.split_whitespace().count();
        assert!(
            words <= 2_500,
            "{page} has {words} words: give a bench a line instead of a table"
        );
        Ok(())
    }

    #[test]
    fn file_that_differs_is_named_and_left_alone() -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        compare(file.path(), "")?;
        let error = compare(file.path(), "new").err().context("no error")?;
        assert!(error.to_string().ends_with("run `cargo xtask docs`"));
        compare(file.path(), "")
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
