//! The files of an image.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Result;
use tar::{Builder, EntryType, Header};

/// The files of an image. An image has one layer.
pub struct Layer {
    tar: Builder<Vec<u8>>,
    folders: BTreeSet<PathBuf>,
}

impl Default for Layer {
    fn default() -> Self {
        Self {
            tar: Builder::new(Vec::new()),
            folders: BTreeSet::new(),
        }
    }
}

impl Layer {
    /// Adds a file, and the folders above it.
    pub fn file(&mut self, path: &str, bytes: &[u8], mode: u32) -> Result<()> {
        self.parents(path)?;
        Ok(self.tar.append_data(
            &mut header(EntryType::Regular, mode, bytes.len() as u64),
            path,
            bytes,
        )?)
    }

    /// Adds a symbolic link.
    pub fn link(&mut self, path: &str, target: &str) -> Result<()> {
        self.parents(path)?;
        Ok(self
            .tar
            .append_link(&mut header(EntryType::Symlink, 0o777, 0), path, target)?)
    }

    /// Adds a folder, unless the layer has it already.
    pub fn folder(&mut self, path: &str) -> Result<()> {
        self.parents(path)?;
        if self.folders.insert(path.into()) {
            let mut header = header(EntryType::Directory, 0o755, 0);
            self.tar
                .append_data(&mut header, format!("{path}/"), std::io::empty())?;
        }
        Ok(())
    }

    /// Adds each parent folder explicitly, as containerd creates a missing one with mode 0700.
    fn parents(&mut self, path: &str) -> Result<()> {
        match Path::new(path).parent().and_then(Path::to_str) {
            Some(parent) if !parent.is_empty() => self.folder(parent),
            _ => Ok(()),
        }
    }

    /// The layer as a tar file.
    pub(crate) fn into_bytes(self) -> Result<Vec<u8>> {
        Ok(self.tar.into_inner()?)
    }
}

/// Returns a header without times and owners, so that the same files give the same digest.
pub(crate) fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header
}

#[cfg(test)]
mod tests {
    use anyhow::Result;

    use super::Layer;

    #[test]
    fn layer_lists_all_folders_once() -> Result<()> {
        let mut layer = Layer::default();
        layer.file("a/b/file", b"text", 0o644)?;
        layer.link("a/b/link", "file")?;
        layer.folder("a")?;
        let names = tar::Archive::new(layer.into_bytes()?.as_slice())
            .entries()?
            .map(|entry| Ok(entry?.path()?.display().to_string()))
            .collect::<Result<Vec<_>>>()?;
        assert_eq!(names, ["a/", "a/b/", "a/b/file", "a/b/link"]);
        Ok(())
    }
}
