//! Builds bpf-linker if this machine has none for the compiler of the kernel programs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_ebpf::compiler::Compiler;
use xtask_ebpf::linker::{self, VERSION};

use crate::host::steps::{Log, Steps};
use crate::host::workspace::Workspace;
use crate::tools::crates::install_crate;

const EXPECTED: Duration = Duration::from_secs(60);

/// Finds the linker. Otherwise builds one into the cache.
pub(crate) fn find_or_build(workspace: &Workspace, steps: &Steps, compiler: &Compiler) -> Result<PathBuf> {
    if let Some(linker) = linker::find(&workspace.cache, compiler)? {
        return Ok(linker);
    }
    let root = linker::cached(&workspace.cache, compiler);
    steps.run("bpf-linker", EXPECTED, |log| build(&root, compiler, log))?;
    Ok(root.join("bin/bpf-linker"))
}

/// Builds the linker with the compiler's own LLVM. Later the linker loads that library from
/// `<root>/llvm/lib`.
fn build(root: &Path, compiler: &Compiler, log: &Log) -> Result<()> {
    let library = compiler.find_libllvm()?;
    let lib = root.join("llvm/lib");
    fs::create_dir_all(&lib).with_context(|| format!("cannot make {}", lib.display()))?;
    // The build needs the first name. The dynamic loader needs the second one, the SONAME.
    let soname = library.file_name().context("the library has no name")?;
    for name in ["libLLVM.so".as_ref(), soname] {
        let link = lib.join(name);
        if fs::read_link(&link).ok().as_deref() != Some(&library) {
            let _ = fs::remove_file(&link);
            std::os::unix::fs::symlink(&library, &link)
                .with_context(|| format!("cannot make {}", link.display()))?;
        }
    }
    install_crate(
        root,
        "bpf-linker",
        VERSION,
        &[
            "--no-default-features",
            "--features",
            &format!("llvm-{}", compiler.version.llvm_major),
        ],
        |cargo| {
            cargo.env("LLVM_PREFIX", root.join("llvm"));
            // The linker spends its time in that library.
            cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0");
        },
        log,
    )
}
