//! Keeps the output in the manual current.
//!
//! A page shows output in a code block below the line `<!-- output: NAME -->`. A line with only `…` stands for omitted lines.

use std::fs;
use std::path::Path;

/// Checks that the manual has a block of this name, and that `output` has all lines of each.
pub(crate) fn assert_shown(name: &str, output: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let paths = ["deploy/docs", "deploy/docs/reference"]
        .into_iter()
        .flat_map(|directory| fs::read_dir(root.join(directory)).unwrap())
        .map(|entry| entry.unwrap().path())
        .chain([root.join("README.md")]);
    let pages = paths.filter(|path| path.extension().is_some_and(|end| end == "md"));
    let text: String = pages.map(|path| fs::read_to_string(path).unwrap()).collect();
    let start = format!("<!-- output: {name} -->\n```text\n");
    assert!(text.contains(&start), "no page has {start}{output}");
    for rest in text.split(&start).skip(1) {
        let (block, _) = rest.split_once("```").unwrap();
        assert!(
            is_excerpt(block, output),
            "the manual shows\n{block}\nbut {name} prints\n{output}"
        );
    }
}

fn is_excerpt(block: &str, output: &str) -> bool {
    let output = format!("{}\n", output.trim_end());
    let mut parts = Vec::from_iter(block.split("…\n")).into_iter();
    let (first, last) = (parts.next().unwrap(), parts.next_back());
    let rest = parts.fold(output.strip_prefix(first), |rest, part| {
        Some(rest?.split_once(part)?.1)
    });
    rest.is_some_and(|rest| last.map_or(rest.is_empty(), |last| rest.ends_with(last)))
}

#[test]
fn excerpt_has_the_lines_in_order_and_shows_each_gap() {
    for block in ["a\nb\nc\n", "a\n…\n", "…\nb\n…\n", "a\n…\nc\n"] {
        assert!(is_excerpt(block, "a\nb\nc"), "{block}");
    }
    for block in ["a\nb\n", "b\n…\n", "a\nc\n", "…\nc\n…\nb\n…\n", "…\nb\n"] {
        assert!(!is_excerpt(block, "a\nb\nc"), "{block}");
    }
}
