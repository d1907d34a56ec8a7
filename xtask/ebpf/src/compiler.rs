//! Finds the compiler for the kernel programs. It needs Rust's core library for BPF: compiled, or as sources.
//! Only a nightly compiler builds it from sources, or a stable one with `RUSTC_BOOTSTRAP`.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::command::{capture, cargo, tool};

/// Major versions of LLVM that bpf-linker supports.
const LLVM_MAJORS: std::ops::RangeInclusive<u32> = 21..=23;

/// Folder of the compiled library below the sysroot. Debian has a package with it.
const BPF_LIBRARY: &str = "lib/rustlib/bpfel-unknown-none/lib";

/// A file of the standard library's sources, below the sysroot.
const SOURCES: &str = "lib/rustlib/src/rust/library/Cargo.lock";

/// A compiler that can build the kernel programs.
#[derive(Debug)]
pub struct Compiler {
    /// Path of the compiler itself, not of rustup's proxy.
    pub rustc: PathBuf,
    /// Folder of its libraries.
    pub sysroot: PathBuf,
    /// Its version.
    pub version: Version,
}

/// The version of a compiler, as `rustc -vV` prints it.
#[derive(Debug, PartialEq, Eq)]
pub struct Version {
    /// For example `1.96.0` or `1.97.0-nightly`.
    pub release: String,
    /// First twelve digits of the commit, or `unknown`.
    pub commit: String,
    /// First number of the LLVM version.
    pub llvm_major: u32,
}

impl Version {
    /// Reads the output of `rustc -vV`.
    pub fn parse(text: &str) -> Result<Self> {
        let field = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
                .with_context(|| format!("rustc -vV has no `{name}`"))
        };
        let llvm = field("LLVM version")?;
        let llvm_major = llvm.split('.').next().unwrap_or_default();
        Ok(Self {
            release: field("release")?.to_owned(),
            commit: field("commit-hash")?.chars().take(12).collect(),
            llvm_major: llvm_major
                .parse()
                .with_context(|| format!("LLVM version `{llvm}`"))?,
        })
    }

    fn is_nightly(&self) -> bool {
        self.release.ends_with("-nightly") || self.release.ends_with("-dev")
    }
}

impl Compiler {
    /// Takes the first suitable compiler of these: `$EBPF_RUSTC`, the current one, `/usr/bin/rustc`, rustup's nightly.
    /// A nightly comes last, because no test has seen its code.
    pub fn choose() -> Result<Self> {
        if let Some(rustc) = env::var_os("EBPF_RUSTC").filter(|value| !value.is_empty()) {
            return Self::from_command(tool(&rustc))
                .with_context(|| format!("EBPF_RUSTC={}", rustc.display()));
        }
        let mut rustup_nightly = tool("rustup");
        rustup_nightly.args(["run", "nightly", "rustc"]);
        let candidates = [
            ("the current rustc", tool("rustc")),
            ("/usr/bin/rustc", tool("/usr/bin/rustc")),
            ("rustup's nightly", rustup_nightly),
        ];
        let mut refused = String::new();
        for (name, command) in candidates {
            match Self::from_command(command) {
                Ok(compiler) => return Ok(compiler),
                Err(error) => refused.push_str(&format!("\n  {name}: {error:#}")),
            }
        }
        bail!("no compiler here can build the kernel programs:{refused}")
    }

    /// Checks that this compiler is suitable.
    fn from_command(mut rustc: Command) -> Result<Self> {
        let program = rustc.get_program().to_owned();
        let arguments: Vec<_> = rustc.get_args().map(ToOwned::to_owned).collect();
        rustc
            .args(["--print", "sysroot"])
            .stderr(std::process::Stdio::null());
        let output = rustc.output().context("it does not exist")?;
        if !output.status.success() {
            bail!("it does not exist");
        }
        let sysroot = PathBuf::from(String::from_utf8(output.stdout)?.trim_end());
        if !sysroot.join(SOURCES).is_file() && !sysroot.join(BPF_LIBRARY).is_dir() {
            bail!("it has neither the core library for BPF nor its sources (component rust-src)");
        }
        let version = Version::parse(&capture(tool(program).args(arguments).arg("-vV"))?)?;
        if !LLVM_MAJORS.contains(&version.llvm_major) {
            bail!(
                "bpf-linker supports LLVM {} to {}, not {}",
                LLVM_MAJORS.start(),
                LLVM_MAJORS.end(),
                version.llvm_major
            );
        }
        let rustc = sysroot.join("bin/rustc");
        Ok(Self {
            rustc,
            sysroot,
            version,
        })
    }

    /// Whether the compiler has the compiled library for BPF. Otherwise cargo builds it from its sources.
    pub fn has_bpf_library(&self) -> bool {
        self.sysroot.join(BPF_LIBRARY).is_dir()
    }

    /// Whether cargo can build the standard library for other targets.
    #[must_use]
    pub fn has_sources(&self) -> bool {
        self.sysroot.join(SOURCES).is_file()
    }

    /// A cargo that builds with this compiler. It accepts unstable options.
    pub fn cargo(&self) -> Command {
        // A nightly's library has a lock file that an older cargo may be unable to read. So its own cargo
        // builds it. Some distributions package cargo separately: then the current cargo builds it.
        let beside = self.sysroot.join("bin/cargo");
        let mut cargo = if self.version.is_nightly() && beside.is_file() {
            tool(beside)
        } else {
            cargo()
        };
        cargo.env("RUSTC", &self.rustc);
        if !self.version.is_nightly() {
            cargo.env("RUSTC_BOOTSTRAP", "1");
        }
        cargo
    }

    /// The path of the LLVM library that this compiler uses.
    pub fn find_libllvm(&self) -> Result<PathBuf> {
        let major = self.version.llvm_major;
        let mut folders = vec![self.sysroot.join("lib")];
        folders.extend(subfolders(Path::new("/usr/lib")).filter(|folder| is_linux_gnu(folder)));
        folders.extend([
            format!("/usr/lib/llvm-{major}/lib").into(),
            "/usr/lib64".into(),
            "/usr/lib".into(),
        ]);
        folders
            .iter()
            .find_map(|folder| {
                let mut names: Vec<_> = std::fs::read_dir(folder).ok()?.flatten().collect();
                names.sort_by_key(std::fs::DirEntry::file_name);
                names
                    .iter()
                    .find(|name| is_libllvm(&name.file_name().to_string_lossy(), major))?
                    .path()
                    .into()
            })
            .with_context(|| format!("there is no libLLVM.so.{major}.* in {folders:?}"))
    }
}

fn subfolders(folder: &Path) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

fn is_linux_gnu(folder: &Path) -> bool {
    folder
        .file_name()
        .is_some_and(|name| name.to_string_lossy().ends_with("-linux-gnu"))
}

/// Whether a file is the library: `libLLVM.so.22.1`, or rustup's `libLLVM.so.22.1-rust-1.97.0-nightly`. In
/// the same folder there is a linker script with a similar name.
fn is_libllvm(name: &str, major: u32) -> bool {
    name.strip_prefix("libLLVM.so.")
        .and_then(|rest| rest.split(['.', '-']).next())
        == Some(&major.to_string())
}

#[cfg(test)]
mod tests {
    use super::{Version, is_libllvm};

    #[test]
    fn version_is_read_from_rustc() {
        let text = "rustc 1.97.0-nightly (e50aa6fba 2026-05-19)\nbinary: rustc\n\
            commit-hash: e50aa6fba0c7c0ac5ee3ae33e40c7a4f9a3b3f1c\nhost: x86_64-unknown-linux-gnu\n\
            release: 1.97.0-nightly\nLLVM version: 22.1.2\n";
        let version = Version::parse(text).unwrap();
        assert_eq!(version.release, "1.97.0-nightly");
        assert_eq!(version.commit, "e50aa6fba0c7");
        assert_eq!(version.llvm_major, 22);
        assert!(version.is_nightly());
    }

    #[test]
    fn version_error_names_the_missing_field() {
        let error = Version::parse("release: 1.96.0\ncommit-hash: unknown\n").unwrap_err();
        assert!(error.to_string().contains("LLVM version"), "{error}");
    }

    #[test]
    fn llvm_library_is_found_by_its_name() {
        assert!(is_libllvm("libLLVM.so.22.1", 22));
        assert!(is_libllvm("libLLVM.so.22.1-rust-1.97.0-nightly", 22));
        assert!(!is_libllvm("libLLVM.so.22.1", 2));
        assert!(!is_libllvm("libLLVM-22-rust-1.97.0-nightly.so", 22));
        assert!(!is_libllvm("libLLVM-14.so.1", 14));
    }
}
