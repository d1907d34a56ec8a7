//! Checks the Markdown pages of the repository: the target of each relative link exists, and each `cargo
//! xtask …` command exists. So does each page and heading to which the detector, an alert or a manifest refers users.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use anyhow::{Result, bail};
use clap::Parser as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::Cli;
use crate::command::{capture, tool};

/// The files whose text can send a user to a page: the programs, and the chart with its notes, alerts and examples.
const SOURCES: [&str; 6] = [
    "detector/*.rs",
    "deploy/*.yaml",
    "deploy/*.txt",
    "deploy/*.tpl",
    "deploy/*.json",
    "deploy/*Dockerfile",
];

/// Checks all pages that git knows. The error lists all problems.
pub(crate) fn check(root: &Path) -> Result<()> {
    let pages = texts(root, "*.md")?;
    let mut errors = Vec::new();
    for (page, text) in &pages {
        for (line, content) in (1..).zip(text.lines()) {
            let problems = links(content)
                .filter_map(|link| broken_link(root, page, link, &pages))
                .chain(commands(content).filter_map(|command| unknown_command(&command)));
            errors.extend(problems.map(|problem| format!("\n  {}:{line}: {problem}", page.display())));
        }
    }
    let mut sources = BTreeMap::new();
    for pattern in SOURCES {
        sources.extend(texts(root, pattern)?);
    }
    for (source, text) in sources {
        for (line, content) in (1..).zip(text.lines()) {
            let problems = references(content)
                .filter_map(|link| broken_link(root, Path::new("README.md"), link, &pages));
            errors.extend(problems.map(|problem| format!("\n  {}:{line}: {problem}", source.display())));
        }
    }
    if !errors.is_empty() {
        bail!("{} errors in pages:{}", errors.len(), errors.concat());
    }
    Ok(())
}

/// The files with this pattern that git knows.
fn texts(root: &Path, pattern: &str) -> Result<BTreeMap<PathBuf, String>> {
    let mut list = tool("git");
    list.args(["ls-files", "--cached", "--others", "--exclude-standard", pattern])
        .current_dir(root);
    // A file that was removed, but not committed, has no text.
    let read = |name: &str| Some((PathBuf::from(name), fs::read_to_string(root.join(name)).ok()?));
    Ok(capture(&mut list)?.lines().filter_map(read).collect())
}

/// The pages that a line of source code names, such as `deploy/docs/install.md#ports`.
fn references(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c))
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.starts_with("deploy/") && word.contains(".md"))
}

/// Targets of `[text](target)`.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](")
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(')')?.0))
}

/// The error of a link, if its target does not exist.
fn broken_link(root: &Path, page: &Path, link: &str, pages: &BTreeMap<PathBuf, String>) -> Option<String> {
    if link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() {
        page.to_owned()
    } else {
        normalized(&page.parent()?.join(file))
    };
    if !root.join(&target).exists() {
        return Some(format!("link to {link}: there is no {}", target.display()));
    }
    let text = pages.get(&target).filter(|_| !heading.is_empty())?;
    let has_heading = headings(text).any(|found| found == heading);
    (!has_heading).then(|| format!("link to {link}: {} has no such heading", target.display()))
}

/// The path without `..`.
fn normalized(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(component);
        }
    }
    normalized
}

/// Anchors of the headings, as GitHub makes them.
fn headings(text: &str) -> impl Iterator<Item = String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| {
        let text = line.trim_start_matches('#').trim().to_lowercase();
        let kept = text.chars().filter(|&c| c.is_alphanumeric() || " -_".contains(c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    })
}

/// The words after `cargo xtask`, up to the end of the code. Words in brackets count as well: `[--release]`.
fn commands(line: &str) -> impl Iterator<Item = Vec<String>> {
    line.split("cargo xtask").skip(1).map(|rest| {
        let end = rest
            .find(['`', '#', '|', ';', '&', ')', ','])
            .unwrap_or(rest.len());
        let words = rest.get(..end).unwrap_or_default().split_whitespace();
        let words = words.map(|word| word.trim_matches(['[', ']', '…', '.', '"']).to_owned());
        words.filter(|word| !word.is_empty()).collect()
    })
}

/// The error of xtask for a command, if it refuses it. Placeholders for values are in capitals: `--minutes
/// N`.
fn unknown_command(words: &[String]) -> Option<String> {
    let line = ["cargo xtask".to_owned()]
        .into_iter()
        .chain(words.iter().cloned());
    let error = Cli::try_parse_from(line).err()?;
    let is_placeholder = |value: Option<&ContextValue>| matches!(value, Some(ContextValue::String(value)) if value.chars().all(|c| c.is_ascii_uppercase()));
    let exists = match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::MissingSubcommand
        | ErrorKind::MissingRequiredArgument => true,
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            is_placeholder(error.get(ContextKind::InvalidValue))
        }
        _ => false,
    };
    let text = error.to_string();
    (!exists).then(|| {
        format!(
            "cargo xtask {}: {}",
            words.join(" "),
            text.lines().next().unwrap_or_default()
        )
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};

    use super::{broken_link, commands, headings, links, references, unknown_command};

    #[test]
    fn link_needs_an_existing_file_and_heading() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let pages = BTreeMap::from([(PathBuf::from("README.md"), "# One `two`, three\n".to_owned())]);
        let problem = |link| broken_link(root, Path::new("xtask/README.md"), link, &pages);
        for link in [
            "https://example.org/x",
            "../README.md",
            "../README.md#one-two-three",
            "src",
            "../deploy/",
        ] {
            assert_eq!(problem(link), None);
        }
        assert!(problem("missing.md").unwrap().contains("no xtask/missing.md"));
        assert!(problem("../README.md#four").unwrap().contains("no such heading"));
    }

    #[test]
    fn page_gives_all_links_and_headings() {
        let found: Vec<_> = links("see [a](b.md) and [c](d#e), f(x)").collect();
        assert_eq!(found, ["b.md", "d#e"]);
        assert_eq!(
            headings("# A b\ntext\n## `C`-d (e)").collect::<Vec<_>>(),
            ["a-b", "c-d-e"]
        );
    }

    #[test]
    fn source_line_gives_the_pages_that_it_names() {
        let line = r#"("see deploy/a.md#b-c\n", "deploy/base", "in deploy/d.md.")"#;
        assert_eq!(
            references(line).collect::<Vec<_>>(),
            ["deploy/a.md#b-c", "deploy/d.md"]
        );
    }

    #[test]
    fn command_needs_existing_name_and_options() {
        let problems = |line| commands(line).filter_map(|words| unknown_command(&words)).count();
        for line in [
            "run `cargo xtask build [--release]` or `cargo xtask fuzz [TARGET] [--minutes N]`",
            "cargo xtask lab up    # a cluster that stays",
            "`cargo xtask lab …`, `cargo xtask test --vm --kernel V`",
            "cargo xtask bench detection --json FILE",
        ] {
            assert_eq!(problems(line), 0, "{line}");
        }
        for line in [
            "`cargo xtask tset`",
            "cargo xtask build --relase",
            "cargo xtask test --kernel 1.0",
        ] {
            assert_eq!(problems(line), 1, "{line}");
        }
    }
}
