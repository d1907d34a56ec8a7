//! Network volumes. Each node that mounts one has a page cache of its own, so a second writer does real damage.
//!
//! ```text
//! pod ─▶ ext4 ─▶ loop ─▶ nbdfuse ──the node's uplink──▶ nftables ─▶ nbdkit ─▶ a file
//!        └── tests/csi-driver ──┘                       attacher      └─▶ log ─▶ judge
//! ```

mod attacher;
mod judge;

use std::fs::{self, File};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

use self::attacher::Attacher;
pub use self::judge::Writers;
use crate::lab::Lab;
use crate::netns::{Bridge, Namespace};
use crate::process::{self, Running};
use crate::topology::{STORAGE, on_lan};
use crate::wait::until;

/// The user and group that own the root directory of a new volume.
const OWNER: u32 = 999;
/// Size of a volume, as in its manifest.
const BYTES: u64 = 256 << 20;
/// Port of the first volume. Each has a server of its own.
const FIRST_PORT: u16 = 10_809;
/// Time limit for the start of a server, and for a file system check.
const LIMIT: Duration = Duration::from_secs(60);

/// The CSI drivers of a lab.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Driver {
    /// It has no attach, like NFS.
    Plain,
    /// It attaches, but a detach leaves the old node its access.
    Attaching,
    /// Only attached nodes have access, and an attach fails while another node has it, as with a cloud disk.
    Revoking,
    /// A detach takes the access away, but an attach does not look at other nodes, as with Ceph's blocklist.
    Blocklisting,
}

impl Driver {
    pub(crate) const ALL: [Self; 4] = [Self::Plain, Self::Attaching, Self::Revoking, Self::Blocklisting];

    /// Its name in Kubernetes.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain.csi.lab.local",
            Self::Attaching => "attaching.csi.lab.local",
            Self::Revoking => "revoking.csi.lab.local",
            Self::Blocklisting => "blocklisting.csi.lab.local",
        }
    }

    /// Whether a detach takes the node's access away.
    const fn revokes(self) -> bool {
        matches!(self, Self::Revoking | Self::Blocklisting)
    }
}

/// A storage server on the network of a lab that has [`crate::options::Options::csi_driver`].
#[derive(Debug)]
pub struct Storage {
    network: Arc<Namespace>,
    next_port: u16,
    attacher: Attacher,
}

/// A volume with ext4. Its server ends with this value, or with the thread that created it.
#[derive(Debug)]
pub struct Volume {
    name: String,
    address: SocketAddrV4,
    file: PathBuf,
    log: PathBuf,
    network: Arc<Namespace>,
    _server: Running,
}

impl Storage {
    /// Connects the server, and starts to answer VolumeAttachments.
    pub fn start(lab: &Lab) -> Result<Self> {
        let network = Arc::new(Namespace::create("storage")?);
        Bridge::existing(&lab.hub()?).connect(&network, "storage", &on_lan(STORAGE))?;
        Ok(Self {
            attacher: Attacher::start(lab, Arc::clone(&network))?,
            network,
            next_port: FIRST_PORT,
        })
    }

    /// Lets all detaches fail, or work again. After a failed one, the VolumeAttachment has a `detachError` and keeps its
    /// finalizer, and its node keeps the access.
    pub fn fail_detaches(&self, fail: bool) {
        self.attacher.fail_detaches(fail);
    }

    /// Creates a volume, and its PersistentVolume and claim with the same name.
    pub fn create_volume(&mut self, lab: &Lab, name: &str, driver: Driver) -> Result<Volume> {
        let address = SocketAddrV4::new(STORAGE, self.next_port);
        self.next_port += 1;
        let (file, log) = (
            lab.layout().disk(name),
            lab.layout().log(&format!("nbdkit-{name}")),
        );
        File::create_new(&file)?.set_len(BYTES)?;
        let mut format = Command::new("mkfs.ext4");
        let features = format!("root_owner={OWNER}:{OWNER},lazy_itable_init=0,lazy_journal_init=0");
        process::output(
            format.args(["-q", "-b", "4096", "-E", &features]).arg(&file),
            LIMIT,
        )?;
        if driver.revokes() {
            attacher::restrict(&self.network, name, address.port())?;
        }
        // nbdkit changes the signal at its parent's end to SIGTERM, and then waits for the connections of dead nodes.
        // The end of a PID namespace kills it.
        let mut server = self.network.command("unshare");
        server
            .args(["--pid", "--kill-child", "sh", "-c", r#"nbdkit "$@" & wait"#, "sh"])
            .args(["--foreground", "--log=null", "--filter=log", "--port"])
            .args([&address.port().to_string(), "file"])
            .arg(&file)
            .arg(format!("logfile={}", log.display()));
        let server = Running::start(server)?;
        until("nbdkit is ready (`cargo xtask setup` installs it)", LIMIT, || {
            Ok(fs::read_to_string(&log).is_ok_and(|text| text.contains(" Ready ")))
        })?;
        let manifests = include_str!("../../manifests/volume.yaml")
            .replace("$NAME", name)
            .replace("$DRIVER", driver.name())
            .replace("$ATTACHES", &(driver != Driver::Plain).to_string())
            .replace("$SERVER", &address.to_string());
        lab.apply(&manifests)?;
        Ok(Volume {
            name: name.to_owned(),
            address,
            file,
            log,
            network: Arc::clone(&self.network),
            _server: server,
        })
    }
}

impl Volume {
    /// The address of its server.
    #[must_use]
    pub const fn address(&self) -> SocketAddrV4 {
        self.address
    }

    /// Who has used the volume so far, by the server's log.
    pub fn writers(&self) -> Result<Writers> {
        Writers::of(&fs::read_to_string(&self.log)?).with_context(|| self.log.display().to_string())
    }

    /// Number of packets that the server has rejected, because their node was not attached.
    ///
    /// # Errors
    /// Fails unless the driver revokes access.
    pub fn rejected_packets(&self) -> Result<u64> {
        attacher::rejected_packets(&self.network, &self.name)
    }

    /// Waits until a node has no connection to the volume. Nothing in its caches can reach the volume after that.
    pub fn await_disconnect(&self, lab: &Lab, node: &str, limit: Duration) -> Result<()> {
        let host = lab.state()?.hosts.into_iter().find(|host| host.name == node);
        let network = Namespace::open(&host.with_context(|| format!("no host {node:?}"))?.network)?;
        let address = self.address.to_string();
        let list = ["ss", "-Htn", "state", "established", "dst", &address];
        until(&format!("{node} disconnects from {}", self.name), limit, || {
            Ok(network.exec(&list)?.is_empty())
        })
    }

    /// Checks the file system, which no node may have mounted.
    pub fn check_file_system(&self) -> Result<()> {
        process::output(Command::new("e2fsck").arg("-fn").arg(&self.file), LIMIT).map(drop)
    }
}
