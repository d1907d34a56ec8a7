//! Cache of build results, outside the checkout. The key of an entry is a hash of its inputs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};
use xtask_ebpf::cache::{self, Entry};

/// The folder `${DETECTOR_CACHE:-~/.cache/node-failure-detector}`.
#[derive(Debug, Clone)]
pub struct Cache {
    root: PathBuf,
}

/// A hash of all inputs of an entry.
#[derive(Debug, Clone, Default)]
pub struct Key(Sha256);

impl Key {
    /// Adds a text: a version, a list of flags.
    #[must_use]
    pub fn text(mut self, text: &str) -> Self {
        self.add(text.as_bytes());
        self
    }

    /// Adds a file's content.
    pub fn file(mut self, path: &Path) -> Result<Self> {
        self.add(&fs::read(path).with_context(|| format!("reading {}", path.display()))?);
        Ok(self)
    }

    /// The length comes first, so that two parts are never taken for one.
    fn add(&mut self, bytes: &[u8]) {
        self.0.update((bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
    }

    /// 16 hexadecimal digits.
    fn hex(&self) -> String {
        hex(self.0.clone().finalize().as_slice())
            .chars()
            .take(16)
            .collect()
    }
}

impl Cache {
    /// Opens the cache, and creates it if it does not exist.
    pub fn open() -> Result<Self> {
        let root = cache::folder()?;
        fs::create_dir_all(&root).with_context(|| format!("making the cache {}", root.display()))?;
        Ok(Self {
            root: root.canonicalize()?,
        })
    }

    /// Returns the folder of an entry, which `build` fills if it does not exist.
    pub fn entry(&self, name: &str, key: &Key, build: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
        let entry = Entry::at(self.root.join(format!("{name}-{}", key.hex())));
        let folder = entry.find_or_build(build);
        Ok(folder
            .with_context(|| format!("building {name} for the cache"))?
            .to_owned())
    }
}

/// Lower-case hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_separates_its_parts() {
        let one = Key::default().text("ab").text("c").hex();
        assert_ne!(one, Key::default().text("a").text("bc").hex());
        assert_eq!(one, Key::default().text("ab").text("c").hex());
        assert_eq!(one.len(), 16);
    }
}
