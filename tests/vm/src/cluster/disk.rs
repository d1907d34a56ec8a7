//! A disk with Debian 12 and kubeadm, and the kernel that boots it.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_lab::cache::{Cache, Key};
use detector_lab::progress::Progress;
use detector_lab::{kubeadm, process, requirements};

use super::PROVISION;
use crate::kernel::Kernel;

/// The parameter with which the kernel finds the disk.
pub(super) const ROOT_PARAMETER: &str = "root=/dev/vda";
/// The directory from which `provision.sh` imports images.
pub(super) const IMAGES: &str = "/var/cache/images";

const RECIPE: &str = include_str!("box.sh");
const BUILD_LIMIT: Duration = Duration::from_mins(15);
/// Time limit of a copy of some hundred megabytes.
const COPY_LIMIT: Duration = Duration::from_secs(120);

/// A copy of the disk that `box.sh` makes. It is removed with this value.
pub(super) struct Disk {
    /// A raw ext4 file system.
    pub(super) file: PathBuf,
    /// The entry of the cache with the original.
    original: PathBuf,
}

impl Disk {
    /// Copies the original to this path, and makes it first if the cache lacks it.
    pub(super) fn create(file: PathBuf, cache: &Cache, progress: &mut Progress) -> Result<Self> {
        let programs = kubeadm::program_folder()?;
        let key = Key::default().text(RECIPE).file(Path::new(PROVISION))?;
        let original = cache.entry("box", &key.text(&programs.display().to_string()), |folder| {
            let mut make = Command::new("sh");
            process::die_with_parent(&mut make);
            make.args(["-ec", RECIPE, "box.sh", PROVISION]).arg(&programs);
            make.env("PATH", requirements::PATH).current_dir(folder);
            progress.stage("disk with Debian made", |_| {
                process::output(&mut make, BUILD_LIMIT).map(drop)
            })
        })?;
        let mut copy = Command::new("cp");
        copy.arg("--sparse=always").arg(original.join("disk")).arg(&file);
        process::output(&mut copy, COPY_LIMIT)?;
        Ok(Self { file, original })
    }

    pub(super) fn kernel(&self) -> Result<Kernel> {
        Kernel::in_folder(self.original.clone(), xtask_options::Arch::Amd64)
    }

    pub(super) fn initramfs(&self) -> PathBuf {
        self.original.join("initrd")
    }

    /// The private key with which root and `vagrant` log in.
    pub(super) fn ssh_key(&self) -> PathBuf {
        self.original.join("key")
    }

    /// Writes a file of this machine to the disk, in place of any file at that path. No guest may run.
    pub(super) fn add_file(&self, from: &Path, to: &str) -> Result<()> {
        let (folder, name) = to.rsplit_once('/').context("a relative path")?;
        let mut script = String::new();
        for part in folder.split('/').skip(1) {
            writeln!(script, "mkdir {part}\ncd {part}")?;
        }
        writeln!(script, "rm {name}\nwrite \"{}\" {name}", from.display())?;
        let commands = tempfile::NamedTempFile::new()?;
        fs::write(commands.path(), script)?;
        let mut debugfs = Command::new(requirements::find("debugfs").context("debugfs is not installed")?);
        debugfs.args(["-w", "-f"]).args([commands.path(), &self.file]);
        // It goes on after an error, such as a directory that exists, and always exits with 0.
        let output = process::output(&mut debugfs, COPY_LIMIT)?;
        ensure!(
            output.contains("Allocated inode"),
            "{to} was not written:\n{output}"
        );
        Ok(())
    }

    /// The same for a text.
    pub(super) fn add_text(&self, text: &str, to: &str) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(file.path(), text)?;
        self.add_file(file.path(), to)
    }

    /// The same for archives of images, which all have the same file name.
    pub(super) fn add_images(&self, archives: &[PathBuf], folder: &str) -> Result<()> {
        let mut numbered = archives.iter().enumerate();
        numbered.try_for_each(|(number, archive)| self.add_file(archive, &format!("{folder}/{number}.tar")))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The next run replaces a file that stays.
        let _ = fs::remove_file(&self.file);
    }
}
