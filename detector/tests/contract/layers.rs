//! The controller, the client, the daemon and xtask keep the structure that their documentation describes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;
use regex::Regex;

const CLIENT: &str = "client/src";
const CONTROLLER: &str = "controller/src";
const DAEMON: &str = "src";
const XTASK: &str = "../xtask/src";

/// Each uses only those before it.
const LAYERS: [&str; 8] = [
    "model",
    "know",
    "decide",
    "write",
    "context",
    "rules",
    "report",
    "remediator",
];
const CLIENT_LAYERS: [&str; 5] = ["terminal", "access", "read", "tell", "cluster"];
const XTASK_LAYERS: [&str; 7] = ["command", "host", "tools", "builds", "checks", "tasks", "main"];

type Module = Vec<String>;

/// Each module below this path with its code, without comments and tests.
fn sources(path: &Path, module: &Module) -> Result<Vec<(Module, String)>> {
    if path.is_file() {
        let text = fs::read_to_string(path)?;
        let lines = text.lines().take_while(|line| *line != "mod tests {");
        let code = Vec::from_iter(lines.filter(|line| !line.trim_start().starts_with("//")));
        return Ok(vec![(module.clone(), code.join("\n"))]);
    }
    let mut all = Vec::new();
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        match &*path.file_stem().unwrap_or_default().to_string_lossy() {
            "tests" | "double" | "lib" | "README" => {}
            "mod" => all.extend(sources(&path, module)?),
            name => all.extend(sources(&path, &[&module[..], &[name.to_owned()]].concat())?),
        }
    }
    Ok(all)
}

fn modules(directory: &str) -> Result<Vec<(Module, String)>> {
    sources(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join(directory),
        &Vec::new(),
    )
}

/// Each pair of modules with the same parent, of which the first uses the second.
fn uses(directory: &str) -> Result<BTreeSet<(String, String)>> {
    let path = Regex::new(r"\b(crate|super)::((?:\w+::)*)(\w+|\{[^}]*)")?;
    let mut uses = BTreeSet::new();
    for (module, code) in modules(directory)? {
        for (_, [root, middle, names]) in path.captures_iter(&code).map(|found| found.extract()) {
            let parent = module
                .iter()
                .take(if root == "super" { module.len() - 1 } else { 0 });
            let start = parent.map(String::as_str).chain(middle.split_terminator("::"));
            for name in names.split(['{', ',', ' ', '\n']).filter(|name| !name.is_empty()) {
                let (mut prefix, used) = (String::new(), start.clone().chain(name.split("::")));
                for (own, other) in module.iter().zip(used) {
                    if own != other {
                        uses.insert((format!("{prefix}{own}"), format!("{prefix}{other}")));
                        break;
                    }
                    prefix = format!("{prefix}{own}::");
                }
            }
        }
    }
    Ok(uses)
}

#[test]
fn each_layer_uses_only_those_below_it() -> Result<()> {
    for (directory, layers, example) in [
        (CONTROLLER, &LAYERS[..], ("rules", "context")),
        (CLIENT, &CLIENT_LAYERS, ("tell", "read")),
        (XTASK, &XTASK_LAYERS, ("tasks", "tools")),
    ] {
        let rank = |name: &str| layers.iter().position(|layer| *layer == name);
        let uses = uses(directory)?;
        assert!(uses.contains(&(example.0.into(), example.1.into())));
        for (from, to) in uses.iter().filter(|(from, _)| !from.contains("::")) {
            assert!(rank(to).is_some() && rank(to) < rank(from), "{from} uses {to}");
        }
    }
    Ok(())
}

#[test]
fn no_modules_use_each_other_in_a_circle() -> Result<()> {
    for directory in [CONTROLLER, CLIENT, DAEMON, XTASK] {
        let mut uses = uses(directory)?;
        assert!(!uses.is_empty(), "{directory}");
        while !uses.is_empty() {
            let (users, used): (BTreeSet<_>, BTreeSet<_>) = uses.iter().cloned().unzip();
            let before = uses.len();
            uses.retain(|(from, to)| used.contains(from) && users.contains(to));
            assert!(uses.len() < before, "a circle in {directory}: {uses:#?}");
        }
    }
    Ok(())
}

#[test]
fn no_rule_reads_the_mode_or_acts_past_the_context() -> Result<()> {
    let mode = r"dry_run|DryRun|settings\s*\.mode|is_paused|is_observed";
    let effects = r"Command::|queue\s*\.(send|ensure)|SendRefusalList|ProveGate";
    let forbidden = Regex::new(&format!("{mode}|{effects}"))?;
    for (module, code) in modules(CONTROLLER)? {
        let name = module.join("::");
        let found = forbidden.find(&code).filter(|_| name.starts_with("rules"));
        assert_eq!(found, None, "{name}");
    }
    Ok(())
}
