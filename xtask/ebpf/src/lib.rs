//! Builds the kernel programs. They need a compiler, a target and a linker of their own.
//!
//! xtask uses this crate, and so does the detector's build script under plain cargo. Labs share its [`cache`].

pub mod cache;
pub mod command;
pub mod compiler;
pub mod linker;

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use self::compiler::Compiler;

/// Object files that the detector loads separately.
pub const OBJECTS: [&str; 4] = [
    "detector-ebpf",
    "detector-checks",
    "detector-signals",
    "detector-reject",
];

const TARGET: &str = "bpfel-unknown-none";

/// Everything that a build of the kernel programs needs.
#[derive(Debug)]
pub struct Build<'a> {
    /// The compiler.
    pub compiler: &'a Compiler,
    /// bpf-linker.
    pub linker: &'a Path,
    /// Top level of the sources.
    pub root: &'a Path,
    /// Target folder for this build alone.
    pub target: &'a Path,
    /// Architecture of the kernel: `x86_64` or `aarch64`. The programs read its registers.
    pub arch: &'a str,
}

impl Build<'_> {
    /// The cargo command that builds all objects.
    pub fn command(&self) -> Result<Command> {
        self.command_for("detector-ebpf")
    }

    /// The same for the objects of this package.
    pub fn command_for(&self, package: &str) -> Result<Command> {
        let mut cargo = self.compiler.cargo();
        cargo
            .args(["build", "--package", package, "--bins", "--release"])
            .args((!self.compiler.has_bpf_library()).then_some("-Zbuild-std=core"))
            .arg(format!("--target={TARGET}"))
            .arg("--target-dir")
            .arg(self.target)
            .current_dir(self.root)
            .env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_LINKER", self.linker)
            .env("CARGO_ENCODED_RUSTFLAGS", self.flags()?.join("\u{1f}"))
            .env_remove("CARGO_TARGET_DIR")
            // `cargo clippy` sets it for the build that called this one.
            .env_remove("RUSTC_WORKSPACE_WRAPPER");
        Ok(cargo)
    }

    /// The path of a built object.
    #[must_use]
    pub fn object(&self, name: &str) -> PathBuf {
        self.target.join(TARGET).join("release").join(name)
    }

    /// Flags for the architecture of the kernel (register names of `pt_regs`), debug lines, and type information
    /// (BTF). The debug lines do not depend on the folder of the sources.
    fn flags(&self) -> Result<Vec<String>> {
        let arch = match self.arch {
            "x86_64" | "aarch64" => self.arch,
            other => bail!("kernel programs are built for x86_64 and aarch64, not for {other}"),
        };
        let mut flags = vec![
            format!("--cfg=bpf_target_arch=\"{arch}\""),
            "-Cdebuginfo=2".to_owned(),
            "-Clink-arg=--btf".to_owned(),
        ];
        flags.extend(remap_paths(self.root));
        Ok(flags)
    }
}

/// Flags that replace the folders of this machine in debug lines and messages. So the same sources give the same
/// bytes in each folder.
#[must_use]
pub fn remap_paths(root: &Path) -> Vec<String> {
    let cargo = env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(env::home_dir()?.join(".cargo")));
    let folders = [(Some(root.to_owned()), "/detector"), (cargo, "/cargo")];
    let flag = |(folder, name): (Option<PathBuf>, &str)| {
        Some(format!("--remap-path-prefix={}={name}", folder?.display()))
    };
    folders.into_iter().filter_map(flag).collect()
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use super::Build;
    use super::compiler::{Compiler, Version};

    #[test]
    fn flags_refuse_unknown_architectures() {
        let compiler = Compiler {
            rustc: PathBuf::new(),
            sysroot: PathBuf::new(),
            version: Version {
                release: "1.96.0".to_owned(),
                commit: "unknown".to_owned(),
                llvm_major: 22,
            },
        };
        let flags = |arch| {
            let here = Path::new("/here");
            let build = Build {
                compiler: &compiler,
                linker: here,
                root: here,
                target: here,
                arch,
            };
            build.flags()
        };
        let known = flags("aarch64").unwrap();
        assert_eq!(known.first().unwrap(), "--cfg=bpf_target_arch=\"aarch64\"");
        assert!(
            known.contains(&"--remap-path-prefix=/here=/detector".to_owned()),
            "{known:?}"
        );
        assert!(flags("riscv64").unwrap_err().to_string().contains("riscv64"));
    }
}
