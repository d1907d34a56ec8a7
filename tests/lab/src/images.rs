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

/// The content of an image. All these values are part of the cache key.
#[derive(Debug)]
struct Image {
    /// File name of the archive.
    archive: &'static str,
    name: &'static str,
    command: &'static [&'static str],
    /// Path of the program in the image, and in its package. The image also has the libraries that it loads.
    program: &'static str,
    /// Debian package with the program. With None, the program is the busybox of this machine.
    package: Option<&'static str>,
    /// Path and target of each symbolic link.
    links: &'static [(&'static str, &'static str)],
    /// Path and content of each text file.
    files: &'static [(&'static str, &'static str)],
    folders: &'static [&'static str],
}

const IMAGES: [Image; 2] = [
    // As a container's first process, `sleep` ends only on SIGKILL. This costs no time, as kubelet gives a
    // sandbox no grace period.
    Image {
        archive: "pause.tar",
        name: PAUSE,
        command: &["/bin/sleep", "1000000000"],
        program: "bin/busybox",
        package: None,
        links: &[("bin/sleep", "busybox"), ("bin/sh", "busybox")],
        files: &[],
        folders: &[],
    },
    Image {
        archive: "nginx.tar",
        name: NGINX,
        command: &["/usr/sbin/nginx", "-e", "stderr"],
        program: "usr/sbin/nginx",
        package: Some("nginx"),
        links: &[],
        files: &[
            ("etc/nginx/nginx.conf", NGINX_CONFIG),
            ("etc/passwd", "root:x:0:0:root:/:/sbin/nologin\n"),
            ("etc/group", "root:x:0:\n"),
        ],
        folders: &["run", "tmp", "var/lib/nginx", "var/log/nginx"],
    },
];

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
  server { listen 80 backlog=1024; location / { return 200 \"$hostname\\n\"; } }
}
";

/// Returns the folder that holds `pause.tar` and `nginx.tar`. It builds them if the cache does not have them.
///
/// # Errors
/// Fails if busybox or nginx is not available from Debian's packages.
pub fn images(cache: &Cache, progress: &mut Progress) -> Result<PathBuf> {
    let key = Key::default()
        .text(FORMAT)
        .text(&format!("{IMAGES:?}"))
        .file(&requirements::busybox()?)?;
    cache.entry("images", &key, |folder| {
        progress.stage("container images made", |_| {
            IMAGES.iter().try_for_each(|image| image.build(folder))
        })
    })
}

impl Image {
    /// Writes the archive to `folder`. A package is unpacked but not installed, as the installation of nginx
    /// would start a server on this machine.
    fn build(&self, folder: &Path) -> Result<()> {
        let unpacked = tempfile::tempdir()?;
        let program = match self.package {
            Some(package) => {
                debian::unpack(Command::new("apt-get"), package, unpacked.path())?;
                unpacked.path().join(self.program)
            }
            None => requirements::busybox()?,
        };
        let content = fs::read(&program).with_context(|| format!("reading {}", program.display()))?;
        let mut layer = Layer::default();
        layer.file(self.program, &content, 0o755)?;
        for library in libraries(&program)? {
            layer.file(library.trim_start_matches('/'), &fs::read(&library)?, 0o755)?;
        }
        for (path, target) in self.links {
            layer.link(path, target)?;
        }
        for (path, text) in self.files {
            layer.file(path, text.as_bytes(), 0o644)?;
        }
        for path in self.folders {
            layer.folder(path)?;
        }
        write(self.name, self.command, layer, &folder.join(self.archive))
    }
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

fn write(name: &str, command: &[&str], layer: Layer, archive: &Path) -> Result<()> {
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
