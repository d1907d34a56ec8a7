//! The files of a guest: programs of this machine at their usual paths, with the libraries that they load.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_lab::cache::{Cache, Key};
use detector_lab::libraries::libraries;
use detector_lab::{process, requirements};
use xtask_options::Arch;

use crate::archive::Archive;
use crate::debian::Suite;
use crate::kernel::Kernel;
use crate::modules::Modules;
use crate::plan::{MODULES, PLAN, Plan};

const LIMIT: Duration = Duration::from_secs(60);

/// Programs above this size are stripped. Debug tables make a program ten times as large, and a guest has
/// little memory.
const STRIPPED_ABOVE: u64 = 4 << 20;

/// The files that all guests of a run share.
#[derive(Debug)]
pub struct Rootfs {
    /// The first archive. The archive of a single guest follows it in the initramfs.
    shared: Vec<u8>,
}

/// The parts of a rootfs.
#[derive(Debug, Default)]
pub struct Parts<'a> {
    /// First process of the guests.
    pub init: PathBuf,
    /// Programs, given by their paths on this machine.
    pub programs: Vec<PathBuf>,
    /// Programs from the search path of this machine.
    pub tools: &'a [&'a str],
    /// Folders that must exist.
    pub folders: Vec<PathBuf>,
}

/// A file for a single guest.
#[derive(Debug, Clone)]
pub struct Content {
    /// Path in the guest.
    pub path: PathBuf,
    /// Content of the file.
    pub bytes: Vec<u8>,
    /// Permissions.
    pub mode: u32,
}

impl Rootfs {
    /// Reads all shared files once.
    pub fn gather(parts: &Parts<'_>) -> Result<Self> {
        let mut archive = own_files(parts, Arch::HOST)?;
        let find = |tool: &str| requirements::find(tool).with_context(|| format!("{tool} is not installed"));
        for tool in parts.tools {
            let program = find(tool)?;
            add_program(&mut archive, &program, &program, Arch::HOST)?;
        }
        // Some programs look for these tools at other paths.
        for (link, tool) in [("/bin/sh", "busybox"), ("/usr/sbin/ip", "ip")] {
            archive.link(Path::new(link), &find(tool)?.display().to_string())?;
        }
        Ok(Self {
            shared: archive.finish()?,
        })
    }

    /// The same for another architecture than that of this machine. The tools come from these packages of Debian 12.
    pub(crate) fn gather_foreign(
        parts: &Parts<'_>,
        arch: Arch,
        packages: &[&str],
        cache: &Cache,
    ) -> Result<Self> {
        let key = Key::default().text(arch.name()).text(&packages.join(" "));
        let root = cache.entry("tools", &key, |folder| {
            let apt = tempfile::tempdir_in(folder)?;
            Suite::open("bookworm", arch, apt.path())?.unpack_with_dependencies(packages, folder)
        })?;
        let mut archive = own_files(parts, arch)?;
        for folder in ["bin", "etc", "lib", "sbin", "usr/bin", "usr/lib", "usr/sbin"] {
            add_tree(&mut archive, &root.join(folder), &Path::new("/").join(folder))?;
        }
        archive.link(Path::new("/bin/sh"), "busybox")?;
        archive.link(Path::new("/usr/sbin/ip"), "/bin/ip")?;
        Ok(Self {
            shared: archive.finish()?,
        })
    }

    /// Writes an initramfs: the shared files, then the files of one guest. (A kernel unpacks archives that
    /// follow each other.) The modules are added to the plan.
    pub fn write(
        &self,
        kernel: &Kernel,
        modules: &[&str],
        plan: &Plan,
        files: &[Content],
        to: &Path,
    ) -> Result<()> {
        let mut out = BufWriter::new(File::create(to)?);
        out.write_all(&self.shared)?;
        // Each archive begins at a multiple of four bytes. Zeros may stand between two archives.
        out.write_all(&vec![
            0;
            self.shared.len().next_multiple_of(512) - self.shared.len()
        ])?;
        let mut archive = Archive::new(out);
        let mut plan = plan.clone();
        for (at, module) in Modules::below(&kernel.modules())?
            .closure(modules)?
            .into_iter()
            .enumerate()
        {
            let file = format!("{at:02}-{}.ko", module.name);
            archive.file(&Path::new(MODULES).join(&file), &module.bytes, 0o644)?;
            plan.modules.push(file);
        }
        archive.file(Path::new(PLAN), &serde_json::to_vec(&plan)?, 0o644)?;
        for Content { path, bytes, mode } in files {
            archive.file(path, bytes, *mode)?;
        }
        archive.finish()?;
        Ok(())
    }
}

/// Begins an archive with the folders and the programs of this checkout.
fn own_files(parts: &Parts<'_>, arch: Arch) -> Result<Archive<Vec<u8>>> {
    let mut archive = Archive::new(Vec::new());
    for folder in [
        "/dev", "/proc", "/run", "/sys", "/tmp", "/root", "/etc", "/var/lib", "/var/log",
    ] {
        archive.folder(Path::new(folder))?;
    }
    for folder in &parts.folders {
        archive.folder(folder)?;
    }
    add_program(&mut archive, &parts.init, Path::new("/init"), arch)?;
    for program in &parts.programs {
        add_program(&mut archive, program, program, arch)?;
    }
    Ok(archive)
}

fn add_tree(archive: &mut Archive<Vec<u8>>, from: &Path, at: &Path) -> Result<()> {
    if from.is_symlink() {
        return archive.link(at, &fs::read_link(from)?.to_string_lossy());
    }
    if from.is_file() {
        return archive.file(at, &fs::read(from)?, 0o755);
    }
    for entry in fs::read_dir(from).with_context(|| from.display().to_string())? {
        let entry = entry?;
        add_tree(archive, &entry.path(), &at.join(entry.file_name()))?;
    }
    Ok(())
}

fn add_program(archive: &mut Archive<Vec<u8>>, program: &Path, at: &Path, arch: Arch) -> Result<()> {
    archive.file(at, &stripped(program, arch)?, 0o755)?;
    for library in libraries(program)? {
        archive.file(Path::new(&library), &fs::read(&library)?, 0o755)?;
    }
    Ok(())
}

/// Reads a program. A large program is read without its symbols.
fn stripped(program: &Path, arch: Arch) -> Result<Vec<u8>> {
    let size = fs::metadata(program)
        .with_context(|| program.display().to_string())?
        .len();
    if size < STRIPPED_ABOVE {
        return Ok(fs::read(program)?);
    }
    let small = tempfile::NamedTempFile::new()?;
    let mut strip = Command::new(format!("{}-linux-gnu-strip", arch.rust()));
    strip.arg("-o").arg(small.path()).arg(program);
    process::output(&mut strip, LIMIT)
        .context("this needs the program `strip`, which binutils installs with gcc")?;
    Ok(fs::read(small.path())?)
}
