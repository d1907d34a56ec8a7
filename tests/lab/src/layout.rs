//! Paths of a lab's files. They are in one folder, which is removed with the lab.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

/// Folder of all labs on this machine. It is not below `/run` or `/var/lib`, as each node has its own `/run`
/// and `/var/lib`.
const ROOT: &str = "/tmp/detector-lab";
/// First part of the names of labs' cgroups. The name of the lab follows.
const CGROUP_PREFIX: &str = "detector-lab";
/// The same for meshes. They have their own folder, as they have no supervisor: `lab down --all` would take
/// them for dead labs.
const MESH_ROOT: &str = "/tmp/detector-mesh";
const MESH_CGROUP_PREFIX: &str = "detector-mesh";

/// The folder of one lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    name: String,
    root: PathBuf,
    cgroups: &'static str,
}

impl Layout {
    /// Paths of the lab with this name. A name has 1 to 24 lower-case letters, digits and hyphens, as it
    /// becomes part of paths.
    pub fn new(name: &str) -> Result<Self> {
        Self::under(ROOT, CGROUP_PREFIX, name)
    }

    /// Paths of the mesh with this name. The same names are allowed.
    pub fn mesh(name: &str) -> Result<Self> {
        Self::under(MESH_ROOT, MESH_CGROUP_PREFIX, name)
    }

    fn under(root: &str, cgroups: &'static str, name: &str) -> Result<Self> {
        let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        if name.is_empty() || name.len() > 24 || !name.bytes().all(fits) {
            bail!("lab name {name:?}: 1 to 24 of a-z, 0-9 and - are allowed");
        }
        Ok(Self {
            name: name.to_owned(),
            root: Path::new(root).join(name),
            cgroups,
        })
    }

    /// Every lab that has a folder, running or not.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let entries = std::fs::read_dir(ROOT)
            .into_iter()
            .flatten()
            .filter_map(Result::ok);
        entries
            .filter_map(|entry| Self::new(entry.file_name().to_str()?).ok())
            .collect()
    }

    /// The lab's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The lab's folder.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// File with the [`crate::options::Options`] of the lab.
    pub(crate) fn options(&self) -> PathBuf {
        self.root.join("options.json")
    }

    /// Unix socket of the supervisor.
    pub(crate) fn socket(&self) -> PathBuf {
        self.root.join("control.sock")
    }

    /// Certificates and keys.
    #[must_use]
    pub fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// A user's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self, user: &str) -> PathBuf {
        self.root.join("kubeconfig").join(user)
    }

    /// Log file of a component: of the control plane (`kube-apiserver`) or of a host (`node-1/kubelet`).
    #[must_use]
    pub fn log(&self, component: &str) -> PathBuf {
        self.root.join("logs").join(format!("{component}.log"))
    }

    /// Audit log of the API server in the hub (1), of the second one on a node (2), or of a stacked node (its
    /// number). It has JSON lines, and only for requests of our service accounts.
    #[must_use]
    pub fn audit_log(&self, server: u8) -> PathBuf {
        self.root.join(format!("audit-{server}.log"))
    }

    /// Disk of a host. It survives a power cut.
    #[must_use]
    pub fn disk(&self, host: &str) -> PathBuf {
        self.root.join("disks").join(host)
    }

    /// Configuration files of a host.
    pub(crate) fn config(&self, host: &str) -> PathBuf {
        self.root.join("config").join(host)
    }

    /// The cgroup of a host's pods, relative to each controller.
    pub(crate) fn cgroup(&self, host: &str) -> String {
        format!("{}{host}", self.cgroup_prefix())
    }

    /// First part of the names of all cgroups of the lab. It ends with a dot, which no lab name contains: so
    /// the cgroups of `a-b` stay when those of `a` are removed.
    pub(crate) fn cgroup_prefix(&self) -> String {
        format!("{}.{}.", self.cgroups, self.name)
    }
}
