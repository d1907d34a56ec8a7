//! A member of the mesh in a guest: its agent, its busy loops, and its status.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use detector_lab::mesh::Mesh;
use rustix::process::Pid;
use serde::Deserialize;

use super::{DEFAULT_MODE, READY, StallTest};
use crate::guest::{CardModel, Device, Guest};
use crate::machine::Machine;
use crate::plan::{GuestMessage, InteractiveRun, Order, Plan, Step};
use crate::rootfs::{Content, Rootfs};

/// Memory of the guest in MiB. There must be room for the initramfs too, packed and unpacked.
const MEMORY: u32 = 384;
/// Number of busy loops.
const LOOPS: u32 = 16;
/// Pause after a request for the status has failed.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// Paths of the guest's files.
const ROSTER: &str = "/roster.toml";
const STATE: &str = "/var/lib/node-failure-detector";
const SOCKET: &str = "/run/node-failure-detector/agent.sock";
const CGROUPS: &str = "/sys/fs/cgroup";
/// Kernel modules for networks, beside that of the card.
const MODULES: [&str; 4] = ["virtio_pci", "sch_ingress", "cls_bpf", "af_packet"];

/// A running guest. It is killed when this value is dropped.
#[derive(Debug)]
pub(super) struct Member {
    machine: Machine,
    name: String,
    /// Path of the detector.
    detector: String,
    /// Arguments that start the agent.
    agent: String,
}

/// The parts of `detector status` that the measurement needs.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct MemberStatus {
    pub(super) softirqs: String,
    pub(super) softirq_fault: Option<String>,
    pub(super) stall_ms: f64,
}

/// CPU time of a guest since its boot, in ticks.
#[derive(Debug, Clone, Copy)]
pub(super) struct CpuTicks {
    /// Time in user space. The loops take nearly all of it.
    pub(super) user: u64,
    pub(super) all: u64,
}

impl Member {
    /// Boots the guest on the bridge of the mesh. It has these devices and a network card.
    pub(super) fn boot(
        test: &StallTest<'_>,
        rootfs: &Rootfs,
        mesh: &Mesh,
        name: &str,
        model: CardModel,
        devices: &[Device],
    ) -> Result<Self> {
        let folder = test.folder.join(name);
        fs::create_dir_all(&folder)?;
        let address = mesh.create_tap(name)?;
        // Init and its orders run before the loops and before ksoftirqd, as they would otherwise get no CPU time.
        let script = format!(
            "busybox ip link set lo up && busybox ip addr add {address} dev eth0 && busybox ip link set eth0 up && \
             chmod 0700 {STATE} && chrt -r -p 2 1"
        );
        let plan = Plan {
            steps: vec![Step {
                name: "setup".to_owned(),
                argv: shell(&script),
                env: BTreeMap::new(),
                folder: PathBuf::from("/"),
                limit_s: READY.as_secs(),
            }],
            interactive: Some(InteractiveRun::default()),
            ..Plan::default()
        };
        let initramfs = folder.join("initramfs");
        let modules = [MODULES.as_slice(), &[model.module()]].concat();
        rootfs.write(test.kernel, &modules, &plan, &files(mesh, name)?, &initramfs)?;
        let card = Device::Card {
            tap: name.to_owned(),
            last_byte: name.bytes().last().unwrap_or_default(),
            model,
        };
        let guest = Guest {
            kernel: test.kernel,
            parameters: "",
            initramfs: &initramfs,
            memory: MEMORY,
            devices: [devices, &[card]].concat(),
            folder: &folder,
        };
        let mut agent = format!(
            "agent --roster={ROSTER} --node-name={name} --profile={} --kubelet-healthz=off",
            test.profile
        );
        if test.mode != DEFAULT_MODE {
            agent.push_str(&format!(" --softirq={}", test.mode));
        }
        Ok(Self {
            machine: guest.start(|qemu| mesh.hub().enter_command(qemu))?,
            name: name.to_owned(),
            detector: test.programs.detector.display().to_string(),
            agent,
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Id of QEMU's process.
    pub(super) fn process(&self) -> Pid {
        self.machine.process()
    }

    /// Waits until the guest takes orders.
    pub(super) fn await_boot(&mut self) -> Result<()> {
        self.await_output()
            .map(drop)
            .with_context(|| format!("booting {}", self.name))
    }

    pub(super) fn start_agent(&mut self) -> Result<()> {
        let script = format!(
            "chrt -o 0 {} {} >/dev/console 2>&1 & echo $! >/tmp/agent",
            self.detector, self.agent
        );
        self.run(&script).map(drop)
    }

    /// Sends SIGKILL to the agent. Init does not reap it, so this may be repeated.
    pub(super) fn kill_agent(&mut self) -> Result<()> {
        self.run("kill -9 $(cat /tmp/agent)").map(drop)
    }

    /// Runs the detector with these words after it, and returns the output.
    pub(super) fn detector(&mut self, words: &str) -> Result<String> {
        self.run(&format!("{} {words}", self.detector))
    }

    pub(super) fn start_loops(&mut self) -> Result<()> {
        // The loops are forks of an ordinary shell, so they need no time to start.
        let script = format!(
            "chrt -o 0 sh -c 'for i in $(seq {LOOPS}); do while :; do :; done >/dev/null & echo $! >>/tmp/loops; done'"
        );
        self.run(&script).map(drop)
    }

    /// Moves the loops to one cgroup of the CPU controller, or back to the root.
    pub(super) fn move_loops(&mut self, into_cgroup: bool) -> Result<()> {
        let group = if into_cgroup { "kubepods" } else { "." };
        let script = format!(
            "cd {CGROUPS} && echo +cpu >cgroup.subtree_control && mkdir -p {group} && \
             for id in $(cat /tmp/loops); do echo $id >{group}/cgroup.procs || exit 1; done"
        );
        self.run(&script).map(drop)
    }

    pub(super) fn cpu_ticks(&mut self) -> Result<CpuTicks> {
        let line = self.run("read line </proc/stat; echo $line")?;
        let ticks: Vec<u64> = line.split(' ').filter_map(|word| word.parse().ok()).collect();
        Ok(CpuTicks {
            user: *ticks.first().with_context(|| format!("/proc/stat: {line:?}"))?,
            all: ticks.iter().sum(),
        })
    }

    /// The agent's status. An agent that starts or is starved may give no answer, so this asks again.
    pub(super) fn status(&mut self) -> Result<MemberStatus> {
        let deadline = Instant::now() + READY;
        loop {
            let answer = self.execute(&Order::Status(SOCKET.into()));
            let status = answer.and_then(|answer| Ok(serde_json::from_str(&answer)?));
            if status.is_ok() || Instant::now() > deadline {
                return status;
            }
            std::thread::sleep(ASK_AGAIN);
        }
    }

    /// Runs a script, and returns its output.
    pub(super) fn run(&mut self, script: &str) -> Result<String> {
        self.execute(&Order::Run(shell(script)))
    }

    fn execute(&mut self, order: &Order) -> Result<String> {
        self.machine.order(order)?;
        self.await_output()
            .with_context(|| format!("{}: {order:?}", self.name))
    }

    /// Waits until a step or an order has succeeded, and returns its output.
    fn await_output(&mut self) -> Result<String> {
        let deadline = Instant::now() + READY;
        let mut lines = Vec::new();
        loop {
            match self
                .machine
                .next(deadline)?
                .context("the guest has ended")?
                .message
            {
                GuestMessage::Output(line) => lines.push(line),
                GuestMessage::Ended { succeeded, how } => {
                    ensure!(succeeded, "{how}: {lines:?}");
                    return Ok(lines.join("\n"));
                }
                GuestMessage::Problem(problem) => bail!(problem),
                GuestMessage::Booted { .. }
                | GuestMessage::Step(_)
                | GuestMessage::Skipped { .. }
                | GuestMessage::FileLine(_)
                | GuestMessage::Done => {}
            }
        }
    }
}

fn shell(script: &str) -> Vec<String> {
    ["busybox", "sh", "-c", script].map(str::to_owned).into()
}

/// The roster and the key of this member.
fn files(mesh: &Mesh, name: &str) -> Result<[Content; 2]> {
    let (roster, state) = mesh.files_of(name)?;
    let content = |path: PathBuf, from: &Path| -> Result<Content> {
        Ok(Content {
            path,
            bytes: fs::read(from)?,
            mode: 0o600,
        })
    };
    Ok([
        content(PathBuf::from(ROSTER), &roster)?,
        content(Path::new(STATE).join("key"), &state.join("key"))?,
    ])
}
