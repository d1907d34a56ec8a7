//! `cargo xtask figures`: measures all that the README and the page of figures show, except for the pauses, the real
//! clients and the long runs.
//!
//! The samples collect in a folder of the commit, and replace the stored ones only when all benches have passed. So a run
//! can be resumed, and the page never mixes commits.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask_options::{Arch, FIGURES, SAMPLES};

use crate::builds::build;
use crate::command::{capture, run, with_time_limit};
use crate::host::stages::Table;
use crate::host::workspace::{Profile, Workspace};
use crate::tasks::{benches, docs};

const DEMO_LIMIT: Duration = Duration::from_mins(15);

/// Returns false if a bench has failed. The others still run.
pub(crate) fn measure(workspace: &Workspace) -> Result<bool> {
    let commit = clean_commit(workspace)?;
    let collected = workspace.target.join("figures").join(&commit);
    let mut table = Table::default();
    let has_all = collect(&collected, &mut table, |arguments, json| {
        ensure!(
            clean_commit(workspace)? == commit,
            "the checkout has left commit {commit:.7}"
        );
        run(benches::command(workspace, arguments, benches::LIMIT)
            .arg("--json")
            .arg(json))
    })?;
    if has_all {
        table.run_stage("pages", || {
            publish(workspace, &collected).map(|()| format!("commit {commit:.7}"))
        });
    }
    Ok(table.print())
}

/// The commit of the checkout. Only what this command writes may differ from it.
fn clean_commit(workspace: &Workspace) -> Result<String> {
    let status = [
        "status",
        "--porcelain",
        "-uno",
        ":!README.md",
        &format!(":!{SAMPLES}"),
    ];
    let changes = capture(workspace.git().args(status))?;
    ensure!(
        changes.is_empty(),
        "figures belong to a commit, so commit these changes first:\n{changes}"
    );
    Ok(capture(workspace.git().args(["rev-parse", "HEAD"]))?
        .trim()
        .to_owned())
}

/// Runs each bench whose file is not in the folder yet. Returns whether all are there now.
fn collect(
    folder: &Path,
    table: &mut Table,
    mut bench: impl FnMut(&str, &Path) -> Result<()>,
) -> Result<bool> {
    fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let mut has_all = true;
    for (file, arguments) in FIGURES {
        let finished = folder.join(file);
        // A bench resumes the parts in this file itself.
        let unfinished = finished.with_extension("unfinished");
        has_all &= table.run_stage(file, || {
            if finished.exists() {
                return Ok("from an earlier run".to_owned());
            }
            bench(arguments, &unfinished)?;
            fs::rename(&unfinished, &finished).context("the bench has left no samples")?;
            Ok(String::new())
        });
    }
    Ok(has_all)
}

/// Stores the samples, writes the tables, and draws the README's picture, which quotes the samples.
fn publish(workspace: &Workspace, collected: &Path) -> Result<()> {
    let stored = workspace.root.join(SAMPLES);
    for (file, _) in FIGURES {
        fs::copy(collected.join(file), stored.join(file)).with_context(|| format!("cannot store {file}"))?;
    }
    docs::write_figures(workspace)?;
    let detector = build::build_detector(workspace, &workspace.steps()?, Profile::Release, Arch::HOST)?;
    let mut demo = workspace.xtask("demo");
    demo.arg("--detector")
        .arg(detector)
        .arg("--svg")
        .arg(stored.join("demo.svg"));
    run(&mut with_time_limit(&demo, DEMO_LIMIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_run_repeats_only_the_bench_that_failed_and_hands_it_its_parts() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let (_, failing) = FIGURES[1];
        let has_all = collect(folder.path(), &mut Table::default(), |arguments, json| {
            fs::write(json, "parts")?;
            ensure!(arguments != failing, "a round has failed");
            Ok(())
        })?;
        assert!(!has_all);

        let mut repeated = Vec::new();
        let has_all = collect(folder.path(), &mut Table::default(), |arguments, json| {
            repeated.push((arguments.to_owned(), fs::read_to_string(json)?));
            Ok(())
        })?;
        assert!(has_all);
        assert_eq!(repeated, [(failing.to_owned(), "parts".to_owned())]);
        Ok(())
    }
}
