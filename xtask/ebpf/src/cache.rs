//! The cache of this machine. All checkouts share its entries.

use std::env;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The folder for builds and downloads that all checkouts share: `$DETECTOR_CACHE`, else
/// `~/.cache/node-failure-detector`.
pub fn folder() -> Result<PathBuf> {
    if let Some(cache) = env::var_os("DETECTOR_CACHE").filter(|value| !value.is_empty()) {
        // Child processes run in other folders. There, a relative path would name another folder.
        return std::path::absolute(Path::new(&cache)).context("DETECTOR_CACHE");
    }
    let home = env::home_dir().context("set DETECTOR_CACHE or HOME: the cache needs a folder")?;
    Ok(home.join(".cache/node-failure-detector"))
}

/// An entry of the cache: a folder. It exists only when it is complete.
#[derive(Debug)]
pub struct Entry {
    folder: PathBuf,
}

impl Entry {
    /// The entry for this name and these inputs. Other inputs give another entry.
    pub fn new(cache: &Path, name: &str, inputs: &[&[u8]]) -> Self {
        let mut hasher = DefaultHasher::new();
        inputs.hash(&mut hasher);
        Self::at(cache.join(format!("{name}-{:016x}", hasher.finish())))
    }

    /// The entry in a folder whose name already depends on all its inputs.
    pub const fn at(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// The folder of the entry, if it is built.
    pub fn find(&self) -> Option<&Path> {
        self.folder.is_dir().then_some(&*self.folder)
    }

    /// The folder of the entry. `build` fills it if it does not exist. Another process that needs the same
    /// entry waits. A build that fails leaves no entry.
    pub fn find_or_build(&self, build: impl FnOnce(&Path) -> Result<()>) -> Result<&Path> {
        if self.find().is_none() {
            let _lock = lock(&self.folder)?;
            if self.find().is_none() {
                // A killed build leaves such a folder.
                let unfinished = self.folder.with_added_extension("unfinished");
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
pub fn lock(folder: &Path) -> Result<File> {
    if let Some(parent) = folder.parent() {
        fs::create_dir_all(parent).with_context(|| format!("cannot make {}", parent.display()))?;
    }
    let file = File::create(folder.with_added_extension("lock"))?;
    file.lock()
        .with_context(|| format!("cannot wait for another build in {}", folder.display()))?;
    Ok(file)
}

#[cfg(test)]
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
