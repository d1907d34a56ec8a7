//! The programs of the add-ons that labs can run: some from conda-forge, and `tests/gangs`. Labs find them by links in `target`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cache::Entry;
use crate::go::Go;
use crate::go_program::{GoProgram, publish};
use crate::kubernetes::{create_environment, installer};
use crate::steps::Steps;
use crate::workspace::Workspace;

/// Debian has no Traefik and no CoreDNS, and its Prometheus cannot find pods.
const PACKAGES: [&str; 3] = ["traefik=3.7.1", "coredns=1.8.4", "prometheus=2.34.0"];

const SOURCE: &str = "tests/gangs";

/// Each add-on of `tests/gangs`, its module, and the place of its CustomResourceDefinition there.
const DEFINITIONS: [(&str, &str, &str); 2] = [
    (
        "jobset",
        "sigs.k8s.io/jobset",
        "config/components/crd/bases/jobset.x-k8s.io_jobsets.yaml",
    ),
    (
        "leaderworkerset",
        "sigs.k8s.io/lws",
        "config/crd/bases/leaderworkerset.x-k8s.io_leaderworkersets.yaml",
    ),
];

/// Provides all add-ons, unless the cache has them. Without conda, those from conda-forge are left out, and their labs say so.
pub(crate) fn install(workspace: &Workspace, steps: &Steps) -> Result<()> {
    let gangs = GoProgram {
        name: "gangs",
        step: "JobSet and LeaderWorkerSet, built once",
        expected: Duration::from_secs(200),
        source: SOURCE,
        files: &["main.go", "go.mod", "go.sum"],
        package: ".",
        linker_flags: "-s -w".to_owned(),
    };
    gangs.build(workspace, steps)?;
    copy_definitions(workspace, steps)?;
    download(workspace, steps)
}

/// The same for only those from conda-forge.
pub(crate) fn download(workspace: &Workspace, steps: &Steps) -> Result<()> {
    let entry = Entry::new(&workspace.cache, "add-ons", &PACKAGES.map(str::as_bytes));
    if entry.find().is_none() && installer().is_none() {
        return Ok(());
    }
    let folder = entry.find_or_build(|folder| {
        let mut create = create_environment(installer().context("conda is gone")?, &folder.join("env"));
        steps.run("add-ons from conda-forge", Duration::from_secs(30), |log| {
            log.run(create.args(PACKAGES))
        })
    })?;
    publish(&folder.join("env"), &workspace.root.join("target/add-ons"))
}

/// Takes the CustomResourceDefinitions out of the modules.
fn copy_definitions(workspace: &Workspace, steps: &Steps) -> Result<()> {
    let source = workspace.root.join(SOURCE);
    let entry = Entry::new(
        &workspace.cache,
        "gang-definitions",
        &[&fs::read(source.join("go.mod"))?],
    );
    let folder = entry.find_or_build(|folder| {
        let go = Go::find_or_fetch(&workspace.cache, steps)?;
        steps.run(
            "definitions of JobSet and LeaderWorkerSet",
            Duration::from_secs(2),
            |log| {
                for (name, module, file) in DEFINITIONS {
                    log.run(
                        go.command()
                            .current_dir(&source)
                            .args(["mod", "download", module]),
                    )?;
                    let root = log.capture(
                        go.command()
                            .current_dir(&source)
                            .args(["list", "-m", "-f", "{{.Dir}}", module]),
                    )?;
                    let file = Path::new(root.trim()).join(file);
                    fs::copy(&file, folder.join(name))
                        .with_context(|| format!("cannot copy {}", file.display()))?;
                }
                Ok(())
            },
        )
    })?;
    publish(folder, &workspace.root.join("target/gang-definitions"))
}
