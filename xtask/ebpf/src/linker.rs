//! Finds bpf-linker, which links the kernel programs. It reads the compiler's bitcode, so both need the same LLVM.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Result, bail};

use crate::command::{succeeds, tool};
use crate::compiler::Compiler;

/// This version supports LLVM 21 to 23.
pub const VERSION: &str = "0.13.0";

/// The folder in the cache into which xtask installs tools.
#[must_use]
pub fn tools_folder(cache: &Path) -> PathBuf {
    cache.join("tools")
}

/// The folder in the cache for a linker that fits this compiler.
#[must_use]
pub fn cached(cache: &Path, compiler: &Compiler) -> PathBuf {
    tools_folder(cache).join(format!(
        "bpf-linker-{VERSION}-llvm{}-{}",
        compiler.version.llvm_major, compiler.version.commit
    ))
}

/// Finds a linker for this compiler: `$BPF_LINKER`, in the cache, or on PATH.
pub fn find(cache: &Path, compiler: &Compiler) -> Result<Option<PathBuf>> {
    if let Some(given) = env::var_os("BPF_LINKER")
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
    {
        if !succeeds(tool(&given).arg("--version")) {
            bail!("BPF_LINKER={}: this program does not run", given.display());
        }
        return Ok(Some(given));
    }
    let linker = cached(cache, compiler).join("bin/bpf-linker");
    if succeeds(tool(&linker).arg("--version")) {
        return Ok(Some(linker));
    }
    Ok(find_on_path(compiler.version.llvm_major))
}

/// Finds a fitting linker on PATH. A static linker contains a recent LLVM. A dynamic one names its LLVM
/// library.
fn find_on_path(major: u32) -> Option<PathBuf> {
    let found = env::split_paths(&env::var_os("PATH")?)
        .map(|folder| folder.join("bpf-linker"))
        .find(|file| succeeds(tool(file).arg("--version")))?;
    let llvm = llvm_major(&fs::read(&found).ok()?);
    llvm.is_none_or(|llvm| llvm >= major).then_some(found)
}

/// The major version in the first `libLLVM.so.N` or `libLLVM-N` in the file.
fn llvm_major(file: &[u8]) -> Option<u32> {
    let name = b"libLLVM";
    let at = file.windows(name.len()).position(|window| window == name)?;
    let suffix = file.get(at + name.len()..)?;
    let version = suffix
        .strip_prefix(b".so.")
        .or_else(|| suffix.strip_prefix(b"-"))?;
    let digits: String = version
        .iter()
        .map(|&byte| char::from(byte))
        .take_while(char::is_ascii_digit)
        .collect();
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::llvm_major;

    #[test]
    fn llvm_version_is_read_from_the_linker() {
        assert_eq!(llvm_major(b"\x7fELF\0libLLVM.so.22.1\0libc.so.6\0"), Some(22));
        assert_eq!(llvm_major(b"\x7fELF\0libLLVM-19.so.1\0"), Some(19));
        assert_eq!(llvm_major(b"\x7fELF\0libc.so.6\0"), None);
        assert_eq!(llvm_major(b"libLLVM"), None);
    }
}
