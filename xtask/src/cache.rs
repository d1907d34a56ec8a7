//! The cache of this machine. All checkouts share its entries.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::command::cargo;
use crate::steps::Log;

/// An entry of the cache: a folder. It exists only when it is complete.
pub(crate) struct Entry {
    folder: PathBuf,
}

impl Entry {
    /// The entry for this name and these inputs. Other inputs give another entry.
    pub(crate) fn new(cache: &Path, name: &str, inputs: &[&[u8]]) -> Self {
        let mut hasher = DefaultHasher::new();
        inputs.hash(&mut hasher);
        Self {
            folder: cache.join(format!("{name}-{:016x}", hasher.finish())),
        }
    }

    /// The folder of the entry, if it is built.
    pub(crate) fn find(&self) -> Option<&Path> {
        self.folder.is_dir().then_some(&*self.folder)
    }

    /// The folder of the entry. `build` fills it if it does not exist. Another process that needs the same
    /// entry waits. A build that fails leaves no entry.
    pub(crate) fn find_or_build(&self, build: impl FnOnce(&Path) -> Result<()>) -> Result<&Path> {
        if self.find().is_none() {
            let _lock = lock(&self.folder)?;
            if self.find().is_none() {
                // A killed build leaves such a folder.
                let unfinished = self.folder.with_extension("unfinished");
                let _ = fs::remove_dir_all(&unfinished);
                fs::create_dir_all(&unfinished)?;
                build(&unfinished)?;
                fs::rename(&unfinished, &self.folder)?;
            }
        }
        Ok(&self.folder)
    }
}

/// Waits until no other process builds in this folder. The lock ends when the file is dropped.
fn lock(folder: &Path) -> Result<File> {
    if let Some(parent) = folder.parent() {
        fs::create_dir_all(parent).with_context(|| format!("cannot make {}", parent.display()))?;
    }
    let file = File::create(folder.with_extension("lock"))?;
    file.lock()
        .with_context(|| format!("cannot wait for another build in {}", folder.display()))?;
    Ok(file)
}

/// Runs `cargo install` for one version of a crate, into a folder of its own. The binary appears there when
/// it is complete. Another process that installs the same crate waits, because both would use one build folder.
pub(crate) fn install_crate(
    root: &Path,
    name: &str,
    version: &str,
    arguments: &[&str],
    environment: impl FnOnce(&mut Command),
    log: &Log,
) -> Result<()> {
    // On the same disk as the cache: /tmp may be small.
    let scratch = root.join("build");
    let _lock = lock(&scratch)?;
    fs::create_dir_all(&scratch).with_context(|| format!("cannot make {}", scratch.display()))?;
    let mut install = cargo();
    install
        .args(["install", name, "--version", version, "--locked", "--force"])
        .args(arguments)
        .arg("--root")
        .arg(root)
        .env("CARGO_TARGET_DIR", &scratch)
        // With its own release profile, cargo-deny took 358 s to build. With these settings it took 212 s,
        // and its checks take as long.
        .env("CARGO_PROFILE_RELEASE_LTO", "off")
        .env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16")
        .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1")
        .env("CARGO_PROFILE_RELEASE_DEBUG", "0")
        // Outside the checkout, so that the checkout's cargo configuration does not apply.
        .current_dir(root);
    environment(&mut install);
    log.run(&mut install)?;
    fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use std::fs;

    use anyhow::bail;

    use super::Entry;

    #[test]
    fn entry_is_built_once_and_only_completely() {
        let cache = tempfile::tempdir().unwrap();
        let entry = Entry::new(cache.path(), "thing", &[b"1"]);
        assert!(entry.find_or_build(|_| bail!("no")).is_err());
        assert_eq!(entry.find(), None);
        let built = entry
            .find_or_build(|folder| Ok(fs::write(folder.join("a"), "1")?))
            .unwrap();
        assert_eq!(fs::read(built.join("a")).unwrap(), b"1");
        assert_eq!(entry.find_or_build(|_| bail!("built twice")).unwrap(), built);
    }

    #[test]
    fn other_inputs_give_another_entry() {
        let cache = tempfile::tempdir().unwrap();
        let folder = |inputs: &[&[u8]]| Entry::new(cache.path(), "thing", inputs).folder;
        assert_eq!(folder(&[b"ab", b"c"]), folder(&[b"ab", b"c"]));
        assert_ne!(folder(&[b"ab", b"c"]), folder(&[b"a", b"bc"]));
    }
}
