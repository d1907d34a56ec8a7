//! External members: another program boots them, and connects them to the bridge of the mesh.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use detector_core::identity::BootId;
use rustix::process::Pid;

use super::identity::HostIdentity;
use super::{Death, MemberProber, Mesh};
use crate::netns::{Bridge, Namespace};

impl Mesh {
    fn external(&self, name: &str) -> Result<&HostIdentity> {
        ensure!(
            self.options.external.iter().any(|external| external == name),
            "{name} is a host of this mesh"
        );
        self.identity(name)
    }

    /// Returns the roster, and a member's state directory with its key. The member's agent needs both.
    pub fn files_of(&self, name: &str) -> Result<(PathBuf, PathBuf)> {
        let identity = self.external(name)?;
        Ok((self.files.roster(), self.files.state(&identity.name)))
    }

    /// Creates a tap device on the bridge with the member's name. Returns the member's address, as `ip addr
    /// add` takes it.
    pub fn create_tap(&self, name: &str) -> Result<String> {
        let identity = self.external(name)?;
        for argv in [
            ["ip", "tuntap", "add", "dev", name, "mode", "tap"].as_slice(),
            &["ip", "link", "set", name, "master", "br0", "up"],
        ] {
            self.hub.exec(argv)?;
        }
        Ok(self.options.family.on_lan(identity.address))
    }

    /// Cuts the power of a member that runs in `process`: its link goes down, and the process is killed.
    pub fn cut_external(&mut self, name: &str, boot: BootId, process: Pid) -> Result<Death> {
        self.external(name)?;
        self.cut_now(name, boot, process)
    }

    /// Returns a prober that uses the key and the address of a member.
    pub fn prober(&self, name: &str, subject: &str) -> Result<MemberProber> {
        let identity = self.external(name)?;
        let namespace = Namespace::create(name)?;
        let address = self.options.family.on_lan(identity.address);
        Bridge::existing(&self.hub).connect(&namespace, name, &address)?;
        let to = self.address(subject)?;
        let state = |name: &str| self.files.state(name);
        MemberProber::bind(
            namespace,
            (name, &state(name), identity.address),
            (subject, &state(subject), to),
        )
    }
}
