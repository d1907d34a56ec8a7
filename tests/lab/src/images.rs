//! Builds container images without a registry, from programs and packages of this machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use xtask_image::{FORMAT, Layer};

use crate::cache::{Cache, Key};
use crate::libraries::libraries;
use crate::progress::Progress;
use crate::{debian, process, requirements};

/// Image of every pod's sandbox.
pub const PAUSE: &str = "lab.local/pause:1";
/// Image of the web server that demo and tests deploy. It answers with its pod's name.
pub const NGINX: &str = "lab.local/nginx:1";
/// Image of the admission webhook of the tests.
pub const WEBHOOK: &str = "lab.local/webhook:1";

/// Time limit for a copy of a program.
const COPY_LIMIT: Duration = Duration::from_secs(60);
/// File name of an image in its entry of the cache.
pub(crate) const ARCHIVE: &str = "image.tar";

/// The content of an image. All these values are part of the cache key.
#[derive(Debug)]
pub(crate) struct Image {
    pub(crate) name: &'static str,
    pub(crate) command: &'static [&'static str],
    /// Whether it has the busybox of this machine, as `/bin/sh` and `/bin/sleep`.
    has_shell: bool,
    package: Option<Package>,
    /// Path and content of each text file.
    files: &'static [(&'static str, &'static str)],
    folders: &'static [&'static str],
}

/// The files that an image takes from a Debian package.
#[derive(Debug)]
struct Package {
    name: &'static str,
    /// The image also gets the libraries that these load, from this machine.
    programs: &'static [&'static str],
    /// Other files, and whole directories.
    data: &'static [&'static str],
}

/// The images that every node has.
pub(crate) const USUAL: [Image; 2] = [
    // As a container's first process, `sleep` ends only on SIGKILL. This costs no time, as kubelet gives a
    // sandbox no grace period.
    Image {
        name: PAUSE,
        command: &["/bin/sleep", "1000000000"],
        has_shell: true,
        package: None,
        files: &[],
        folders: &[],
    },
    Image {
        name: NGINX,
        command: &["/usr/sbin/nginx", "-e", "stderr"],
        has_shell: false,
        package: Some(Package {
            name: "nginx",
            programs: &["usr/sbin/nginx"],
            data: &[],
        }),
        files: &[
            ("etc/nginx/nginx.conf", NGINX_CONFIG),
            ("etc/passwd", "root:x:0:0:root:/:/sbin/nologin\n"),
            ("etc/group", "root:x:0:\n"),
        ],
        folders: &["run", "tmp", "var/lib/nginx", "var/log/nginx"],
    },
];

/// The image of a major version of PostgreSQL.
macro_rules! postgres {
    ($version:literal) => {
        Image {
            name: "lab.local/postgres:1",
            command: &["/bin/sh", "-ec"],
            has_shell: true,
            package: Some(Package {
                name: concat!("postgresql-", $version),
                programs: &[
                    concat!("usr/lib/postgresql/", $version, "/bin/initdb"),
                    concat!("usr/lib/postgresql/", $version, "/bin/postgres"),
                ],
                data: &[
                    concat!("usr/lib/postgresql/", $version, "/lib/dict_snowball.so"),
                    concat!("usr/lib/postgresql/", $version, "/lib/plpgsql.so"),
                    concat!("usr/share/postgresql/", $version),
                ],
            }),
            files: &[("etc/passwd", "postgres:x:999:999::/:/bin/sh\n")],
            folders: &["usr/share/zoneinfo"],
        }
    };
}

/// PostgreSQL. Its pod gives it a script.
pub(crate) fn postgres() -> Image {
    if debian::is_13() {
        postgres!(17)
    } else {
        postgres!(15)
    }
}

/// PostgreSQL's client. Its pod gives it a script.
pub(crate) fn psql() -> Image {
    let (name, programs): (_, &[_]) = if debian::is_13() {
        ("postgresql-client-17", &["usr/lib/postgresql/17/bin/psql"])
    } else {
        ("postgresql-client-15", &["usr/lib/postgresql/15/bin/psql"])
    };
    Image {
        name: "lab.local/psql:1",
        package: Some(Package {
            name,
            programs,
            data: &[],
        }),
        ..postgres()
    }
}

/// MariaDB. Its pod gives it a script.
pub(crate) fn mariadb() -> Image {
    Image {
        name: "lab.local/mariadb:1",
        command: &["/bin/sh", "-ec"],
        has_shell: true,
        package: Some(Package {
            name: "mariadb-server-core",
            programs: &["usr/sbin/mariadbd"],
            data: if debian::is_13() {
                &["usr/share/mariadb/english"]
            } else {
                &["usr/share/mysql/english"]
            },
        }),
        files: &[],
        folders: &[],
    }
}

/// The server ends at once on SIGTERM, writes no log, and runs in one process.
const NGINX_CONFIG: &str = "\
daemon off;
master_process off;
user root root;
error_log stderr crit;
pid /run/nginx.pid;
events { worker_connections 1024; }
http {
  access_log off;
  server { listen 80 backlog=1024; listen [::]:80 backlog=1024; location / { return 200 \"$hostname\\n\"; } }
}
";

impl Image {
    /// Returns the path of its archive, which it builds if the cache does not have it.
    pub(crate) fn cached(&self, cache: &Cache, progress: &mut Progress) -> Result<PathBuf> {
        let key = Key::default()
            .text(FORMAT)
            .text(&format!("{self:?}"))
            .file(&requirements::busybox()?)?;
        let folder = cache.entry("image", &key, |folder| {
            progress.stage(&format!("image {} made", self.name), |_| {
                self.build(&folder.join(ARCHIVE))
            })
        })?;
        Ok(folder.join(ARCHIVE))
    }

    fn build(&self, archive: &Path) -> Result<()> {
        let mut layer = Layer::default();
        let mut programs = Vec::new();
        if self.has_shell {
            let busybox = requirements::busybox()?;
            copy(&mut layer, &busybox, "bin/busybox")?;
            programs.push(busybox);
            layer.link("bin/sleep", "busybox")?;
            layer.link("bin/sh", "busybox")?;
        }
        let unpacked = tempfile::tempdir()?;
        if let Some(package) = &self.package {
            // An installation would start a server on this machine.
            debian::unpack(Command::new("apt-get"), package.name, unpacked.path())?;
            for path in package.programs.iter().chain(package.data) {
                copy(&mut layer, &unpacked.path().join(path), path)?;
            }
            programs.extend(package.programs.iter().map(|path| unpacked.path().join(path)));
        }
        copy_libraries(&mut layer, &programs)?;
        for (path, text) in self.files {
            layer.file(path, text.as_bytes(), 0o644)?;
        }
        for path in self.folders {
            layer.folder(path)?;
        }
        write(self.name, self.command, layer, archive)
    }
}

/// Adds a file, or a directory with all its files.
pub(crate) fn copy(layer: &mut Layer, from: &Path, to: &str) -> Result<()> {
    if !from.is_dir() {
        let content = fs::read(from).with_context(|| format!("reading {}", from.display()))?;
        return layer.file(to, &content, 0o755);
    }
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy(
            layer,
            &entry.path(),
            &format!("{to}/{}", entry.file_name().display()),
        )?;
    }
    Ok(())
}

/// Writes the image of the static program `webhook`, without its symbols. It is not cached, because cargo builds the
/// program.
pub(crate) fn webhook(program: &Path, archive: &Path) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let copy = folder.path().join("webhook");
    process::output(
        Command::new("strip").arg("-o").arg(&copy).arg(program),
        COPY_LIMIT,
    )?;
    let mut layer = Layer::default();
    layer.file("bin/webhook", &fs::read(copy)?, 0o755)?;
    write(WEBHOOK, &["/bin/webhook"], layer, archive)
}

/// Writes an image with one program, and the libraries that it loads.
pub(crate) fn of_program(name: &str, program: &Path, archive: &Path) -> Result<()> {
    let mut layer = Layer::default();
    copy(&mut layer, program, "bin/program")?;
    copy_libraries(&mut layer, &[program.to_owned()])?;
    write(name, &["/bin/program"], layer, archive)
}

/// Adds the libraries that these programs load.
pub(crate) fn copy_libraries(layer: &mut Layer, programs: &[PathBuf]) -> Result<()> {
    // A position-independent Go program needs the loader, although `ldd` lists nothing for it.
    let mut needed = libraries(Path::new("/bin/true"))?;
    for program in programs {
        needed.extend(libraries(program)?);
    }
    for library in needed {
        copy(layer, Path::new(&library), library.trim_start_matches('/'))?;
    }
    Ok(())
}

pub(crate) fn write(name: &str, command: &[&str], layer: Layer, archive: &Path) -> Result<()> {
    let image = xtask_image::Image {
        name,
        command,
        architecture: if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        },
        commit: None,
    };
    image.write(layer, archive)
}
