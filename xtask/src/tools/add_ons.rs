//! The programs of the add-ons that labs can run: some from conda-forge, and the others from their Go modules in `tests`.
//! Labs find them by links in `target`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_ebpf::cache::Entry;

use crate::command::tool;
use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::go::Go;
use crate::tools::go_program::{GoProgram, publish};
use crate::tools::kubernetes::{create_environment, installer};

/// Debian has no Traefik and no CoreDNS, and its Prometheus cannot find pods.
const PACKAGES: [&str; 3] = ["traefik=3.7.1", "coredns=1.8.4", "prometheus=2.34.0"];

/// An add-on, its module, and the file or directory with its CustomResourceDefinitions there.
type Definition = (&'static str, &'static str, &'static str);

const GANG_DEFINITIONS: [Definition; 2] = [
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

/// Provides all add-ons but the descheduler, MetalLB and CloudNativePG, unless the cache has them. Without conda, those from conda-forge are left out, and their labs say so.
pub(crate) fn install(workspace: &Workspace, steps: &Steps) -> Result<()> {
    let gangs = GoProgram {
        name: "gangs",
        step: "JobSet and LeaderWorkerSet, built once",
        expected: Duration::from_secs(200),
        source: "tests/gangs",
        files: &["main.go", "go.mod", "go.sum"],
        package: ".",
        linker_flags: "-s -w".to_owned(),
    };
    gangs.build(workspace, steps)?;
    copy_definitions(workspace, steps, &gangs, "gang-definitions", &GANG_DEFINITIONS)?;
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

/// Provides the descheduler and its chart, unless the cache has them.
pub(crate) fn install_descheduler(workspace: &Workspace, steps: &Steps) -> Result<()> {
    let program = GoProgram {
        name: "descheduler",
        step: "the descheduler, built once",
        expected: Duration::from_mins(3),
        source: "tests/descheduler",
        files: &["go.mod", "go.sum"],
        package: "sigs.k8s.io/descheduler/cmd/descheduler",
        linker_flags: "-s -w".to_owned(),
    };
    program.build(workspace, steps)?;
    let chart = [("chart", "sigs.k8s.io/descheduler", "charts/descheduler")];
    copy_definitions(workspace, steps, &program, "descheduler-definitions", &chart)
}

/// Provides the speaker of MetalLB, unless the cache has it. `tests/metallb/go.mod` has its version.
pub(crate) fn install_metallb(workspace: &Workspace, steps: &Steps) -> Result<()> {
    let speaker = GoProgram {
        name: "metallb",
        step: "MetalLB, built once",
        expected: Duration::from_mins(4),
        source: "tests/metallb",
        files: &["go.mod", "go.sum"],
        package: "go.universe.tf/metallb/speaker",
        linker_flags: "-s -w".to_owned(),
    };
    speaker.build(workspace, steps)?;
    let definitions = [("metallb", "go.universe.tf/metallb", "config/crd/bases")];
    copy_definitions(workspace, steps, &speaker, "metallb-definitions", &definitions)
}

/// Provides the operator CloudNativePG and its manifests, unless the cache has them.
pub(crate) fn install_cloudnative_pg(workspace: &Workspace, steps: &Steps) -> Result<()> {
    const MODULE: &str = "github.com/cloudnative-pg/cloudnative-pg";
    let manager = GoProgram {
        name: "cloudnative-pg",
        step: "CloudNativePG, built once",
        expected: Duration::from_mins(4),
        source: "tests/cloudnative-pg",
        files: &["go.mod", "go.sum"],
        package: "github.com/cloudnative-pg/cloudnative-pg/cmd/manager",
        linker_flags: "-s -w".to_owned(),
    };
    manager.build(workspace, steps)?;
    let definitions = [("release.yaml", MODULE, "releases/cnpg-1.31.0.yaml")];
    copy_definitions(
        workspace,
        steps,
        &manager,
        "cloudnative-pg-definitions",
        &definitions,
    )
}

/// Takes CustomResourceDefinitions out of the modules that a program requires, and links them as `target/LINK`.
fn copy_definitions(
    workspace: &Workspace,
    steps: &Steps,
    program: &GoProgram,
    link: &str,
    definitions: &[Definition],
) -> Result<()> {
    let source = workspace.root.join(program.source);
    let entry = Entry::new(&workspace.cache, link, &[&fs::read(source.join("go.mod"))?]);
    let folder = entry.find_or_build(|folder| {
        let go = Go::find_or_fetch(&workspace.cache, steps)?;
        steps.run(link, Duration::from_secs(2), |log| {
            for &(name, module, path) in definitions {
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
                // Go's cache of modules is read-only, and ours must stay removable.
                let mut copy = tool("cp");
                copy.args(["--recursive", "--no-preserve=mode"]);
                log.run(copy.arg(Path::new(root.trim()).join(path)).arg(folder.join(name)))?;
            }
            Ok(())
        })
    })?;
    publish(folder, &workspace.root.join("target").join(link))
}
