//! A host that sends echoes from a process of its own. It does nothing else.

use std::io::{BufRead as _, BufReader, Lines};
use std::net::IpAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Stdio};

use anyhow::{Context, Result, bail, ensure};
use detector::clock;
use detector::datapath::{Config, Datapath, EchoChoice, EchoMode, Hooks};
use serde::{Deserialize, Serialize};

use super::pair_key;
use crate::netns::Namespace;
use crate::process::Running;

/// A host of these tests, with everything that `echo_host` needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EchoHost {
    /// Member id.
    pub id: u64,
    /// Boot id.
    pub boot: u64,
    /// The agent's incarnation.
    pub incarnation: u32,
    /// `auto`, `xdp`, `tc`, `clsact` or `user`.
    pub echo: String,
    /// UDP port.
    pub port: u16,
    /// The BPF file system.
    pub bpffs: PathBuf,
    /// The other members.
    pub members: Vec<(u64, IpAddr)>,
    /// Whether the host maintains its hooks as an agent does. It then prints its echo mode at each change.
    pub watch: bool,
}

/// A datapath and its hooks.
pub struct HostDatapath {
    /// The maps.
    pub datapath: Datapath,
    /// The hooks.
    pub hooks: Hooks,
}

impl HostDatapath {
    /// Opens the datapath and the hooks as an agent does.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let (datapath, hooks) = Datapath::open(config);
        Self { datapath, hooks }
    }

    /// The echo mode.
    #[must_use]
    pub fn mode(&self) -> EchoMode {
        self.hooks.mode()
    }

    /// The reason for the echo mode.
    #[must_use]
    pub fn reason(&self) -> String {
        self.hooks.reason()
    }

    /// Tells the hooks when the maps hold the members, as the agent's real-time thread does.
    pub fn follow(&mut self) {
        if self.datapath.knows_members() {
            self.hooks.allow_changes();
        }
    }
}

impl Deref for HostDatapath {
    type Target = Datapath;

    fn deref(&self) -> &Datapath {
        &self.datapath
    }
}

impl DerefMut for HostDatapath {
    fn deref_mut(&mut self) -> &mut Datapath {
        &mut self.datapath
    }
}

impl EchoHost {
    /// Opens the datapath as an agent does, in the calling thread's network namespace.
    pub fn open(&self) -> Result<HostDatapath> {
        let echo = match self.echo.as_str() {
            "auto" => EchoChoice::Auto,
            "tc" => EchoChoice::Tc,
            "xdp" => EchoChoice::Xdp,
            "clsact" => EchoChoice::Clsact,
            "user" => EchoChoice::User,
            other => bail!("echo {other:?}: auto, xdp, tc, clsact and user are allowed"),
        };
        let mut opened = HostDatapath::new(&Config {
            port: self.port,
            echo,
            bpffs: self.bpffs.clone(),
            members: self.members.iter().map(|(_, address)| *address).collect(),
        });
        ensure!(
            !opened.reason().contains("built without kernel programs"),
            "the detector was built without kernel programs: run `cargo xtask test`, which builds them first"
        );
        opened.stamp(clock::now().0)?;
        opened.set_local_node(self.id, self.boot, self.incarnation)?;
        let keys = self.members.iter().map(|(id, _)| (*id, pair_key(self.id, *id)));
        opened.set_peers(&keys.collect())?;
        opened.follow();
        Ok(opened)
    }

    /// Starts this host as a process of its own in a namespace, and waits until it sends echoes. Also returns
    /// its first line of output, which describes its echo mode.
    pub fn start(&self, program: &Path, namespace: &Namespace) -> Result<(Running, String)> {
        let (running, mut lines) = self.start_and_listen(program, namespace)?;
        let first = lines.next().context("the host printed no echo mode")??;
        Ok((running, first))
    }

    /// Starts the host like [`Self::start`], but returns all lines that it prints about its echo mode.
    pub fn start_and_listen(
        &self,
        program: &Path,
        namespace: &Namespace,
    ) -> Result<(Running, Lines<BufReader<ChildStdout>>)> {
        let mut running = self.spawn(program, namespace)?;
        let output = running.child().stdout.take().context("no pipe from the host")?;
        Ok((running, BufReader::new(output).lines()))
    }

    /// Starts this host and does not wait.
    pub fn spawn(&self, program: &Path, namespace: &Namespace) -> Result<Running> {
        let mut command = namespace.command(program);
        command.arg(serde_json::to_string(self)?).stdout(Stdio::piped());
        Running::start(command)
    }
}
