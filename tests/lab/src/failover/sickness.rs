//! Real faults that make a node of the lab sick, and leave it alive.

use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_controller::incident::Step;
use rustix::process::{Signal, kill_process};

use crate::client::{Client, Outcome, Query, Request};
use crate::lab::Lab;
use crate::moment::Moment;
use crate::options::{DetectorOptions, EnvVar};
use crate::pods::incidents;
use crate::topology::HUB;
use crate::workload::nginx_targets;
use crate::{process, processes};

/// A value of the option `evacuate` that covers all these faults.
const EVACUATE: &str = "all,GPUHealthy=False:0";

/// Gives agents and stewards the option `evacuate`.
#[must_use]
pub fn evacuating(mut detector: DetectorOptions) -> DetectorOptions {
    for variables in [&mut detector.agent_env, &mut detector.steward_env] {
        variables.push(EnvVar::new("DETECTOR_EVACUATE", EVACUATE));
    }
    detector
}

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

/// No process of the node can start until standard input ends. Before Linux 6.14, this limit belongs to the whole machine. So the
/// script first makes a harmless change, and waits until the caller has seen that it stays in the node.
const EXHAUST_PIDS: &str = "limit=/proc/sys/kernel/pid_max; old=$(cat $limit); trap 'echo $old >$limit' EXIT
echo $((old - 1)) >$limit; echo; read -r go; echo 301 >$limit; echo; read -r end || :";

const PID_MAX: &str = "/proc/sys/kernel/pid_max";

/// Gives the node a second interface with its default route. The routes to the other nodes stay.
const ADD_UPLINK: &str = "ip link add uplink up type veth peer name switch; ip link set switch up
ip route replace default dev uplink";

/// Stewards and agents notice a new pod or interface within this time.
const NOTICED: Duration = Duration::from_secs(3);

/// A fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// The network loses 30 % of the packets that the node sends.
    Link,
    /// It forwards no packets to its pods.
    Pods,
    /// All its processes stop.
    Frozen,
    /// Its kubelet stops.
    Kubelet,
    /// Its container runtime ends, and cannot start again.
    Runtime,
    /// It has no room for new processes.
    NoPids,
    /// The interface of its default route is down.
    Interface,
    /// An error makes one of its file systems read-only.
    ReadOnly,
    /// One of its disks stops answering.
    HungDisk,
    /// Its Node gets a condition that [`evacuating`] names.
    Condition,
}

impl Sickness {
    /// All faults.
    pub const ALL: [Self; 10] = [
        Self::Pods,
        Self::Runtime,
        Self::NoPids,
        Self::Interface,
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
            Self::Pods => "pods",
            Self::Runtime => "runtime",
            Self::NoPids => "no_pids",
            Self::Interface => "interface",
            Self::Frozen => "frozen",
            Self::Kubelet => "kubelet",
            Self::ReadOnly => "read_only",
            Self::HungDisk => "hung_disk",
            Self::Condition => "condition",
        }
    }

    /// Gives the node the disk or the interface that this fault needs, and lets its agent find it.
    pub fn prepare(self, lab: &Lab, node: &str) -> Result<()> {
        match self {
            Self::ReadOnly | Self::HungDisk => {
                run(lab, node, ADD_DISK).and_then(|()| restart_agent(lab, node))
            }
            Self::Interface => run(lab, node, ADD_UPLINK),
            _ => Ok(()),
        }
    }

    /// Waits until the node has been seen healthy, as far as this fault needs that.
    pub fn settle(self) {
        if matches!(self, Self::Pods | Self::Interface) {
            std::thread::sleep(NOTICED);
        }
    }

    /// Runs an action while the node has this fault.
    pub fn during<T>(self, lab: &Lab, node: &str, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut command = match self {
            Self::Runtime => return without_program(lab, node, "containerd", action),
            Self::HungDisk => script(lab, node, &[], HANG_DISK)?,
            Self::NoPids => script(lab, node, &["--pid"], EXHAUST_PIDS)?,
            _ => {
                self.set(lab, node, true)?;
                let result = action();
                return self.set(lab, node, false).and(result);
            }
        };
        let machine_limit = fs::read(PID_MAX)?;
        let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let begin = |shell: &mut Child| {
            let (input, output) = shell
                .stdin
                .as_mut()
                .zip(shell.stdout.as_mut())
                .context("no pipes")?;
            output.read_exact(&mut [0])?;
            if self == Self::NoPids {
                ensure!(fs::read(PID_MAX)? == machine_limit, "this fault needs Linux 6.14");
                input.write_all(b"\n")?;
                output.read_exact(&mut [0])?;
                // On a real node, the program that has used them all up is the first to fail.
                let forks = script(lab, node, &["--pid"], "sleep 1 & sleep 1 & wait")?.output()?;
                ensure!(!forks.status.success(), "{node} can still start processes");
            }
            Ok(())
        };
        let result = begin(&mut shell).and_then(|()| action());
        // This closes its standard input first.
        let ended = shell.wait()?;
        let result = result?;
        ensure!(ended.success(), "{node} still has the fault {}", self.name());
        self.set(lab, node, false).map(|()| result)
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
            (Self::Pods, true) => run(lab, node, "echo 0 >/proc/sys/net/ipv4/ip_forward"),
            // The node has no pod left that could show the repair.
            (Self::Pods, false) => run(lab, node, "echo 1 >/proc/sys/net/ipv4/ip_forward")
                .and_then(|()| restart_agent(lab, node)),
            (Self::Runtime | Self::NoPids, _) => Ok(()),
            (Self::Interface, true) => run(lab, node, "ip link set uplink down"),
            (Self::Interface, false) => run(
                lab,
                node,
                &format!("ip link del uplink; ip route add default via {HUB}"),
            ),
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

fn restart_agent(lab: &Lab, node: &str) -> Result<()> {
    let on_node = format!("--field-selector=spec.nodeName={node}");
    let agents = "--selector=app.kubernetes.io/component=agent";
    lab.kubectl(&["delete", "pods", "--all-namespaces", agents, &on_node])
        .map(drop)
}

/// Ends a service of the node, and runs an action. Its file is covered meanwhile, so that init cannot start it again.
pub fn without_program<T>(
    lab: &Lab,
    node: &str,
    program: &str,
    action: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let process = processes::find_child(init(lab, node)?, program)?;
    let process = process.with_context(|| format!("{node} runs no {program}"))?;
    let file = fs::read_link(format!("/proc/{}/exe", process.as_raw_pid()))?;
    run(lab, node, &format!("mount --bind /dev/null {}", file.display()))?;
    kill_process(process, Signal::TERM)?;
    let result = action();
    run(lab, node, &format!("umount {}", file.display())).and(result)
}

/// The first process of a node.
pub(super) fn init(lab: &Lab, node: &str) -> Result<u32> {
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

/// Runs a script on the node.
pub fn run(lab: &Lab, node: &str, text: &str) -> Result<()> {
    process::output(&mut script(lab, node, &["--pid", "--net"], text)?, SCRIPT_LIMIT).map(drop)
}

/// The nodes of the pods with this prefix that are Ready and not terminating.
pub fn serving(lab: &Lab, prefix: &str) -> Result<Vec<String>> {
    let pods = lab.with_cluster(|cluster| cluster.pods("default"))?.into_iter();
    let serving = pods.filter(|pod| pod.name.starts_with(prefix) && pod.ready && !pod.leaving);
    Ok(serving.filter_map(|pod| pod.node).collect())
}

/// The cause and the evidence of each sickness that a steward has recorded since this moment.
pub fn diagnoses(lab: &Lab, since: Moment) -> Result<Vec<(&'static str, String)>> {
    let records = incidents(lab, &lab.state()?, since)?.into_iter();
    let sick = records.filter_map(|record| match record.step {
        Step::Sick { cause, evidence, .. } => Some((cause.name(), format!("{}: {evidence}", record.node))),
        _ => None,
    });
    Ok(sick.collect())
}

/// A client that sends its requests to all other nodes.
pub fn client_beside(lab: &Lab, node: &str, query: Query) -> Result<Client> {
    let mut state = lab.state()?;
    state.hosts.retain(|host| host.name != node);
    Client::asking(lab.client()?, &nginx_targets(&state), query)
}

/// The failed ones among the requests that began over 2 s after the pods had left their Service. kube-proxy has followed by then.
#[must_use]
pub fn late_failures(requests: &[Request], out: Moment) -> Vec<&Request> {
    let late = requests
        .iter()
        .filter(|request| request.started.ms_since(out) >= 2_000.0);
    late.filter(|request| request.outcome != Outcome::Answered)
        .collect()
}
