//! Builds Go programs from their modules into the cache. Labs find them by links in `target`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_ebpf::cache::Entry;

use crate::host::debian;
use crate::host::steps::{Log, Steps};
use crate::host::workspace::Workspace;
use crate::tools::go::{self, Go};

/// A Go program.
pub(crate) struct GoProgram {
    /// Its name, in the cache and in `target`.
    pub(crate) name: &'static str,
    /// Text for the terminal.
    pub(crate) step: &'static str,
    /// Build time on two cores.
    pub(crate) expected: Duration,
    /// Folder of its module in the checkout.
    pub(crate) source: &'static str,
    /// Files of the module that decide the result.
    pub(crate) files: &'static [&'static str],
    /// The package with its main function.
    pub(crate) package: &'static str,
    pub(crate) linker_flags: String,
}

impl GoProgram {
    /// Whether the program is built.
    pub(crate) fn is_built(&self, workspace: &Workspace) -> Result<bool> {
        Ok(self.entry(workspace)?.find().is_some())
    }

    /// Builds the program if the cache does not have it.
    pub(crate) fn build(&self, workspace: &Workspace, steps: &Steps) -> Result<()> {
        let entry = self.entry(workspace)?;
        if entry.find().is_none() && !Go::is_available(&workspace.cache) {
            debian::install(steps, &[go::APT])?;
        }
        let folder = entry.find_or_build(|folder| {
            let go = Go::find_or_fetch(&workspace.cache, steps)?;
            steps.run(self.step, self.expected, |log| {
                self.compile(&go, &self.source(workspace), folder, log)
            })
        })?;
        publish(&folder.join(self.name), &self.link(workspace))
    }

    /// The link by which labs find the program.
    pub(crate) fn link(&self, workspace: &Workspace) -> PathBuf {
        workspace.root.join("target").join(self.name)
    }

    fn source(&self, workspace: &Workspace) -> PathBuf {
        workspace.root.join(self.source)
    }

    fn entry(&self, workspace: &Workspace) -> Result<Entry> {
        let mut inputs = vec![
            go::EXACT.as_bytes().to_vec(),
            self.linker_flags.clone().into_bytes(),
        ];
        for name in self.files {
            let file = self.source(workspace).join(name);
            inputs.push(fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?);
        }
        let inputs: Vec<&[u8]> = inputs.iter().map(Vec::as_slice).collect();
        Ok(Entry::new(&workspace.cache, self.name, &inputs))
    }

    /// Runs `go build`. It needs no C compiler.
    fn compile(&self, go: &Go, source: &Path, folder: &Path, log: &Log) -> Result<()> {
        let mut command = go.command();
        command.current_dir(source).env("CGO_ENABLED", "0");
        // Less garbage collection saves a quarter of the compiler's time. The compiler then needs up to 640 MB
        // for each processor, not 500 MB.
        command.env("GOGC", "400").env("GOMEMLIMIT", "1GiB");
        command.args([
            "build",
            "-trimpath",
            "-buildvcs=false",
            // The linker would drop the debug information anyway.
            "-gcflags=all=-dwarf=false",
            "-ldflags",
            &self.linker_flags,
            "-o",
        ]);
        command.arg(folder.join(self.name)).arg(self.package);
        log.run(&mut command)
    }
}

/// Replaces the link in one step, as a lab that starts now may read it.
pub(crate) fn publish(built: &Path, link: &Path) -> Result<()> {
    if fs::read_link(link).is_ok_and(|target| target == built) {
        return Ok(());
    }
    let partial = link.with_extension(std::process::id().to_string());
    if let Some(folder) = link.parent() {
        fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    }
    symlink(built, &partial)
        .and_then(|()| fs::rename(&partial, link))
        .with_context(|| format!("cannot make {}", link.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::publish;

    #[test]
    fn link_points_to_the_newest_build() {
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join("target/program");
        for built in ["one", "two", "two"] {
            publish(built.as_ref(), &link).unwrap();
            assert_eq!(fs::read_link(&link).unwrap().to_str(), Some(built));
        }
        assert_eq!(fs::read_dir(folder.path().join("target")).unwrap().count(), 1);
    }
}
