//! Requests to a running lab: one JSON line in each direction, over the supervisor's unix socket.

use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::lab::Programs;
use crate::layout::Layout;
use crate::machine::Power;
use crate::network::{self, Network};
use crate::options::{DetectorOptions, ProxyOptions};
use crate::progress::Event;

/// Time limit of a request. Every request takes less, even a heal with its clean-up.
const LIMIT: Duration = Duration::from_secs(90);

/// Requests to a lab.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// The answer is a [`State`].
    Status,
    /// Cuts the power of these hosts, one right after the other. The answer is a [`crate::machine::Cut`] that spans all.
    Cut(Vec<String>),
    /// Boots a host after a power cut. The answer is the new boot id.
    Heal(String),
    /// Stops all processes of a host. The answer is their number.
    Pause(String),
    /// Continues the processes of a paused host.
    Resume(String),
    /// Kills only the agents of a host, with SIGKILL. The answer is their number.
    KillAgent(String),
    /// Says whether the kubelet of a host runs in this boot.
    Kubelet(String, bool),
    /// Starts the components in the hub again that have ended.
    Revive,
    /// Copies the files of the hub's etcd.
    BackUpEtcd,
    /// Ends the control plane in the hub, puts that copy back, and starts it again.
    RestoreEtcd,
    /// Gives agents and stewards other settings.
    Detector(DetectorOptions),
    /// Gives every kube-proxy other settings.
    Proxy(ProxyOptions),
    /// Sets the round-trip time between the hub and the nodes.
    ApiDelay(Duration),
    /// Ends the lab. The answer comes before the end.
    Down,
}

/// Messages from the supervisor to the process that started it, one JSON line each.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Notice {
    /// Progress of the start.
    Progress(Event),
    /// All components run.
    Ready,
    /// The lab did not start, for this reason.
    Failed(String),
}

/// State of a lab.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    /// Process id of the supervisor; its network namespace is the control plane's.
    pub supervisor: u32,
    /// Every machine.
    pub hosts: Vec<HostState>,
    /// Components of the control plane and hollow nodes that ended unexpectedly.
    pub ended: Vec<String>,
    /// The client's network namespace, to be opened by [`crate::netns::Namespace::open`].
    pub client: PathBuf,
    /// The programs of Kubernetes.
    pub programs: Programs,
    /// The network between the pods of different nodes.
    #[serde(default, with = "network::by_name")]
    pub network: Network,
}

/// A machine of the lab.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostState {
    /// `node-1`.
    pub name: String,
    /// Primary address on the lab's network.
    pub address: IpAddr,
    /// Failure domain.
    pub zone: String,
    /// Roles of this host.
    pub roles: Vec<String>,
    /// Whether the host is on, off or paused.
    pub power: Power,
    /// Id of the present or last boot.
    pub boot_id: String,
    /// Time of that boot.
    pub booted: SystemTime,
    /// Process id of the host's first process, as seen from outside.
    pub init: u32,
    /// Its network namespace, to be opened by [`crate::netns::Namespace::open`].
    pub network: PathBuf,
}

/// Sends a request to a running lab and returns the answer.
pub(crate) fn send_request<T: DeserializeOwned>(layout: &Layout, request: &Request) -> Result<T> {
    let socket = layout.socket();
    let stream = UnixStream::connect(&socket).with_context(|| {
        format!(
            "no lab {:?} is running (start it by `cargo xtask lab up`)",
            layout.name()
        )
    })?;
    stream.set_read_timeout(Some(LIMIT))?;
    send(&stream, request)?;
    let answer: Result<serde_json::Value, String> = receive(&stream).context("the lab did not answer")?;
    Ok(serde_json::from_value(answer.map_err(|error| anyhow!(error))?)?)
}

/// Whether a supervisor listens on this socket.
pub(crate) fn is_up(socket: &Path) -> bool {
    UnixStream::connect(socket).is_ok()
}

/// Writes one line.
pub(crate) fn send(mut stream: &UnixStream, value: &impl Serialize) -> Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(stream.write_all(&line)?)
}

/// Reads one line.
pub(crate) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> Result<T> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
