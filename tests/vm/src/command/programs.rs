//! The programs that cargo built into the folder of this one.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use detector_lab::lab::Launcher;

/// The output folder of cargo, and the path of the detector.
#[derive(Debug)]
pub(super) struct BuiltPrograms {
    folder: PathBuf,
    detector: PathBuf,
}

impl BuiltPrograms {
    /// Finds the programs in the folder of the running program. `detector` can name another detector.
    pub(super) fn beside_this(detector: Option<&Path>) -> Result<Self> {
        let this = std::env::current_exe().context("the path of this program")?;
        Self::in_folder(this.parent().context("this program has no folder")?, detector)
    }

    pub(super) fn in_folder(folder: &Path, detector: Option<&Path>) -> Result<Self> {
        let detector = match detector {
            // The path must be absolute. Guests have the detector at the same path, but start in another
            // folder.
            Some(given) => std::path::absolute(given)?,
            None => folder.join("detector"),
        };
        Ok(Self {
            folder: folder.to_owned(),
            detector: existing(detector)?,
        })
    }

    pub(super) fn detector(&self) -> &Path {
        &self.detector
    }

    /// Finds a program by its name.
    pub(super) fn find(&self, name: &str) -> Result<PathBuf> {
        existing(self.folder.join(name))
    }

    /// The first process of the guests.
    pub(super) fn init(&self) -> Result<PathBuf> {
        self.find("guest_init")
    }

    /// The program that starts the hosts of a mesh.
    pub(super) fn launcher(&self) -> Result<Launcher> {
        let lab = self.find("lab")?;
        Ok(Launcher::program(lab.to_str().context("a path in UTF-8")?))
    }
}

/// Returns the path if it is a file.
pub(super) fn existing(path: PathBuf) -> Result<PathBuf> {
    ensure!(
        path.is_file(),
        "{} is missing: `cargo xtask test` and `cargo xtask bench` build it",
        path.display()
    );
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use anyhow::Result;

    use super::BuiltPrograms;

    #[test]
    fn flag_selects_another_detector() -> Result<()> {
        let folder = tempfile::tempdir()?;
        let path = |name: &str| folder.path().join(name);
        assert!(BuiltPrograms::in_folder(folder.path(), None).is_err());
        for name in ["detector", "other", "lab"] {
            fs::write(path(name), "")?;
        }
        let own = BuiltPrograms::in_folder(folder.path(), None)?;
        assert_eq!(own.detector(), path("detector"));
        let other = BuiltPrograms::in_folder(folder.path(), Some(&path("other")))?;
        assert_eq!(other.detector(), path("other"));
        assert_eq!(other.find("lab")?, path("lab"));
        assert!(other.find("guest_init").is_err());
        Ok(())
    }
}
