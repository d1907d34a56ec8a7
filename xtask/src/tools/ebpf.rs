//! Builds the kernel programs, and puts them where the detector's build finds them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_ebpf::compiler::Compiler;
use xtask_ebpf::{Build, OBJECTS};
use xtask_options::Arch;

use crate::host::steps::Steps;
use crate::host::workspace::Workspace;
use crate::tools::linker::find_or_build;

/// Time of the first build, and of the next builds.
const EXPECTED: [Duration; 2] = [Duration::from_secs(90), Duration::from_secs(5)];

/// Builds the kernel programs for this architecture, and copies them to the folder from which the detector's build
/// includes them.
pub(crate) fn build(workspace: &Workspace, steps: &Steps, arch: Arch) -> Result<()> {
    with_build(workspace, steps, arch, |build| {
        let [first, again] = EXPECTED;
        let expected = if build.target.is_dir() { again } else { first };
        steps.run("kernel programs", expected, |log| log.run(&mut build.command()?))?;
        let published = workspace.kernel_programs().join(arch.rust());
        OBJECTS
            .iter()
            .try_for_each(|name| publish(&build.object(name), &published.join(format!("{name}.o"))))
    })
}

/// Builds `tests/bypass` for labs. The detector's build does not see this object.
pub(crate) fn build_double(workspace: &Workspace, steps: &Steps) -> Result<()> {
    const NAME: &str = "lab-bypass";
    with_build(workspace, steps, Arch::HOST, |build| {
        let [_, expected] = EXPECTED;
        steps.run("double of Cilium and Calico", expected, |log| {
            log.run(&mut build.command_for(NAME)?)
        })?;
        publish(
            &build.object(NAME),
            &workspace.root.join(format!("target/{NAME}.o")),
        )
    })
}

fn with_build(
    workspace: &Workspace,
    steps: &Steps,
    arch: Arch,
    body: impl FnOnce(&Build<'_>) -> Result<()>,
) -> Result<()> {
    let compiler = Compiler::choose()?;
    body(&Build {
        compiler: &compiler,
        linker: &find_or_build(workspace, steps, &compiler)?,
        root: &workspace.root,
        target: &workspace.target.join("ebpf").join(arch.rust()),
        arch: arch.rust(),
    })
}

/// Copies an object file only if it differs. After a new time stamp, cargo would build the detector again.
fn publish(built: &Path, published: &Path) -> Result<()> {
    let content = fs::read(built).with_context(|| format!("cannot read {}", built.display()))?;
    if fs::read(published).is_ok_and(|old| old == content) {
        return Ok(());
    }
    // In one step, as another build may read the file now.
    let partial = published.with_extension(format!("o.{}", std::process::id()));
    if let Some(folder) = published.parent() {
        fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    }
    fs::write(&partial, content).with_context(|| format!("cannot write {}", partial.display()))?;
    fs::rename(&partial, published).with_context(|| format!("cannot write {}", published.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::publish;

    #[test]
    fn unchanged_object_keeps_its_time_stamp() {
        let folder = tempfile::tempdir().unwrap();
        let (built, published) = (folder.path().join("built"), folder.path().join("sub/published.o"));
        fs::write(&built, b"one").unwrap();
        publish(&built, &published).unwrap();
        let long_ago = std::time::SystemTime::UNIX_EPOCH;
        fs::File::options()
            .write(true)
            .open(&published)
            .unwrap()
            .set_modified(long_ago)
            .unwrap();

        publish(&built, &published).unwrap();
        assert_eq!(fs::metadata(&published).unwrap().modified().unwrap(), long_ago);

        fs::write(&built, b"two").unwrap();
        publish(&built, &published).unwrap();
        assert_eq!(fs::read(&published).unwrap(), b"two");
        assert_ne!(fs::metadata(&published).unwrap().modified().unwrap(), long_ago);
    }
}
