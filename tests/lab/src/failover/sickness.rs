//! Real faults that make a node of the lab sick, and leave it alive.

use std::io::Read as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Signal, kill_process};

use crate::client::Client;
use crate::lab::Lab;
use crate::workload::nginx_targets;
use crate::{process, processes};

/// A value of the option `evacuate` that covers all these faults.
pub const EVACUATE: &str = "all,GPUHealthy=False:0";

/// Time limit of a script.
const SCRIPT_LIMIT: Duration = Duration::from_secs(30);

/// Gives the node a disk at a directory of a container runtime. Its image is on another file system, which can be frozen.
const ADD_DISK: &str = "cd /var/lib
add() { mkdir -p $1; truncate -s $2 $3; mkfs.ext4 -q -F $3; mount -o loop,errors=remount-ro $3 $1; }
add below 64M below.img
add docker 16M below/docker.img";

const REMOVE_DISK: &str = "umount /var/lib/docker /var/lib/below";

const FAIL_DISK: &str = "disk=$(grep ' /var/lib/docker ' /proc/1/mounts | cut -d' ' -f1)
echo lab >/sys/fs/ext4/${disk#/dev/}/trigger_fs_error";

/// The disk hangs until standard input ends, so that no frozen file system outlives the lab. This script stays outside of
/// the node's PID namespace, which would end it too early.
const HANG_DISK: &str = "fsfreeze --freeze /var/lib/below
dd if=/dev/zero of=/var/lib/docker/file bs=4k count=1 conv=fsync status=none &
echo; cat; fsfreeze --unfreeze /var/lib/below; wait";

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// The network loses 30 % of the packets that the node sends.
    Link,
    /// All its processes stop.
    Frozen,
    /// Its kubelet stops.
    Kubelet,
    /// An error makes one of its file systems read-only.
    ReadOnly,
    /// One of its disks stops answering.
    HungDisk,
    /// Its Node gets the condition in [`EVACUATE`].
    Condition,
}

impl Sickness {
    /// All faults.
    pub const ALL: [Self; 6] = [
        Self::Link,
        Self::Frozen,
        Self::Kubelet,
        Self::ReadOnly,
        Self::HungDisk,
        Self::Condition,
    ];

    /// Its word in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Link => "link",
            Self::Frozen => "frozen",
            Self::Kubelet => "kubelet",
            Self::ReadOnly => "read_only",
            Self::HungDisk => "hung_disk",
            Self::Condition => "condition",
        }
    }

    /// Gives the node the disk that this fault needs, and restarts its agent, which then finds it.
    ///
    /// # Errors
    /// Fails if the machine has no loop devices.
    pub fn prepare(self, lab: &Lab, node: &str) -> Result<()> {
        if matches!(self, Self::ReadOnly | Self::HungDisk) {
            run(lab, node, ADD_DISK)?;
            let on_node = format!("--field-selector=spec.nodeName={node}");
            let agents = "--selector=app.kubernetes.io/component=agent";
            lab.kubectl(&["delete", "pods", "--all-namespaces", agents, &on_node])?;
        }
        Ok(())
    }

    /// Runs an action while the node has this fault.
    ///
    /// # Errors
    /// Fails if the action fails, or if the fault cannot be caused or ended.
    pub fn during<T>(self, lab: &Lab, node: &str, action: impl FnOnce() -> Result<T>) -> Result<T> {
        if self != Self::HungDisk {
            self.set(lab, node, true)?;
            let result = action();
            return self.set(lab, node, false).and(result);
        }
        let mut command = script(lab, node, &[], HANG_DISK)?;
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut output = shell.stdout.take().context("no output")?;
        let result = output
            .read_exact(&mut [0])
            .context("freezing")
            .and_then(|()| action());
        // This closes its standard input first.
        ensure!(shell.wait()?.success(), "the disk of {node} still hangs");
        self.set(lab, node, false).and(result)
    }

    fn set(self, lab: &Lab, node: &str, is_on: bool) -> Result<()> {
        match (self, is_on) {
            (Self::Link, true) => {
                let chain = "type filter hook prerouting priority 0";
                let rule = format!("iifname \"{node}\" ether type ip numgen random mod 100 < 30 drop");
                let table = format!("table bridge sick {{ chain lossy {{ {chain}; {rule}; }}; }}");
                lab.hub()?.exec(&["nft", &table]).map(drop)
            }
            (Self::Link, false) => lab.hub()?.exec(&["nft", "delete table bridge sick"]).map(drop),
            (Self::Frozen, true) => lab.pause(node).map(drop),
            (Self::Frozen, false) => lab.resume(node).map(drop),
            (Self::Kubelet, _) => {
                let kubelet = processes::find_program(init(lab, node)?, "kubelet")?;
                let signal = if is_on { Signal::STOP } else { Signal::CONT };
                Ok(kill_process(kubelet.context("no kubelet")?, signal)?)
            }
            (Self::ReadOnly | Self::HungDisk, _) => {
                run(lab, node, if is_on { FAIL_DISK } else { REMOVE_DISK })
            }
            (Self::Condition, _) => {
                let status = if is_on { "False" } else { "True" };
                let patch =
                    serde_json::json!({"status": {"conditions": [{"type": "GPUHealthy", "status": status}]}});
                lab.kubectl(&[
                    "patch",
                    "node",
                    node,
                    "--subresource=status",
                    "-p",
                    &patch.to_string(),
                ])
                .map(drop)
            }
        }
    }
}

fn init(lab: &Lab, node: &str) -> Result<u32> {
    let host = lab.state()?.hosts.into_iter().find(|host| host.name == node);
    Ok(host.with_context(|| format!("no host {node}"))?.init)
}

/// A command that runs a script among the mounts of the node, and in these further namespaces.
fn script(lab: &Lab, node: &str, more: &[&str], text: &str) -> Result<Command> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--target={}", init(lab, node)?));
    command.args(more).args(["--mount", "sh", "-ec", text]);
    Ok(command)
}

fn run(lab: &Lab, node: &str, text: &str) -> Result<()> {
    process::output(&mut script(lab, node, &["--pid"], text)?, SCRIPT_LIMIT).map(drop)
}

/// The nodes of the pods with this prefix that are Ready and not terminating.
///
/// # Errors
/// Fails if the pods cannot be listed.
pub fn serving(lab: &Lab, prefix: &str) -> Result<Vec<String>> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?.into_iter();
    let serving = pods.filter(|pod| pod.name.starts_with(prefix) && pod.ready && !pod.leaving);
    Ok(serving.filter_map(|pod| pod.node).collect())
}

/// A client that sends its requests to all other nodes.
pub(crate) fn client_beside(lab: &Lab, node: &str) -> Result<Client> {
    let mut state = lab.state()?;
    state.hosts.retain(|host| host.name != node);
    Client::start(lab.client()?, &nginx_targets(&state))
}
