//! The guests, their network, and their last known state.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use detector::clock;
use detector_controller::incident::IncidentRecord;
use detector_core::identity::BootId;
use detector_core::keys::HostKey;
use detector_core::keys::record::KeyRecord;
use detector_lab::mesh::{Role, RosterEntry, roster_text};
use detector_lab::netns::{Bridge, Namespace};
use detector_lab::process;

use super::driver::echo;
use crate::guest::{CardModel, Device, Guest};
use crate::kernel::Kernel;
use crate::machine::{GuestLine, Machine};
use crate::plan::{GuestMessage, InteractiveRun, Plan, Step};
use crate::rootfs::{Content, Rootfs};

/// Number of guests. All have an agent, and the first `STEWARDS` also have a steward. Each probes all others. So a
/// fifth guest would mean two thirds more work, which is too much for two processors.
pub(super) const GUESTS: u8 = 4;
pub(super) const STEWARDS: u8 = 3;

/// Memory of a guest in MiB. Snapshots are faster with less memory.
const MEMORY: u32 = 256;
/// Size limit for a guest's snapshots, in bytes.
const SNAPSHOTS: &str = "1G";
const LOCAL_LIMIT: Duration = Duration::from_secs(20);

/// Time limit for a boot. An emulated guest boots in seconds, but all at once on two busy cores need longer.
const BOOT_LIMIT: Duration = Duration::from_secs(300);

const MODULES: [&str; 6] = [
    "virtio_pci",
    "virtio_net",
    "ipv6",
    "sch_ingress",
    "cls_bpf",
    "af_packet",
];

const ROSTER: &str = "/etc/roster.toml";
const AGENT_STATE: &str = "/var/lib/agent";
const STEWARD_STATE: &str = "/var/lib/steward";
pub(super) const AGENT_SOCKET: &str = "/run/agent.sock";
pub(super) const STEWARD_SOCKET: &str = "/run/steward.sock";

/// All guests of a mesh.
pub(super) struct Guests<'a> {
    kernel: &'a Kernel,
    folder: &'a Path,
    scratch: tempfile::TempDir,
    pub(super) hub: Namespace,
    pub(super) all: Vec<MeshGuest>,
    /// All incident records of all stewards, in the order of their arrival.
    pub(super) entries: Vec<(Instant, IncidentRecord)>,
}

/// A guest of the mesh.
pub(super) struct MeshGuest {
    pub(super) number: u8,
    pub(super) name: String,
    /// The running guest. None if its power is off.
    pub(super) machine: Option<Machine>,
    /// Id of its last boot.
    pub(super) boot: Option<BootId>,
    /// Whether its services run. Only then does it execute orders.
    has_services: bool,
    /// The output of its last order, and how it ended.
    pub(super) output: Vec<String>,
    pub(super) ended: Option<(bool, String)>,
}

impl MeshGuest {
    pub(super) fn has_steward(&self) -> bool {
        self.number <= STEWARDS
    }

    pub(super) fn tap(&self) -> String {
        format!("tap-{}", self.number)
    }

    /// Returns the running guest. It is an error if the power is off.
    pub(super) fn on(&mut self) -> Result<&mut Machine> {
        self.machine
            .as_mut()
            .with_context(|| format!("{} is off", self.name))
    }

    fn handle_line(&mut self, line: GuestLine, entries: &mut Vec<(Instant, IncidentRecord)>) -> Result<()> {
        match line.message {
            GuestMessage::Booted { boot_id, .. } => {
                self.boot = Some(BootId::of(&boot_id));
                self.has_services = false;
            }
            GuestMessage::Problem(problem) => bail!("{}: {problem}", self.name),
            GuestMessage::Step(_) => self.output.clear(),
            GuestMessage::Output(text) => self.output.push(text),
            GuestMessage::Ended { succeeded, how } => {
                self.has_services = true;
                self.ended = Some((succeeded, how));
            }
            GuestMessage::FileLine(text) => {
                entries.push((line.at, serde_json::from_str(&text).context(text)?));
            }
            GuestMessage::Skipped { .. } | GuestMessage::Done => {}
        }
        Ok(())
    }
}

impl<'a> Guests<'a> {
    /// Creates the network, the keys and the roster, and boots all guests at once.
    pub(super) fn boot(
        kernel: &'a Kernel,
        rootfs: &Rootfs,
        detector: &Path,
        profile: &str,
        folder: &'a Path,
    ) -> Result<Self> {
        let hub = Namespace::create("guests")?;
        Bridge::create(&hub, "10.97.0.1/24")?;
        let mut guests = Self {
            kernel,
            folder,
            scratch: tempfile::tempdir()?,
            hub,
            all: Vec::new(),
            entries: Vec::new(),
        };
        let keys = |_| Ok((HostKey(clock::random_key()?), HostKey(clock::random_key()?)));
        let keys = (1..=GUESTS).map(keys).collect::<Result<Vec<_>>>()?;
        let names: Vec<_> = (1..=GUESTS).map(|number| format!("guest-{number}")).collect();
        let mut roster_entries = Vec::new();
        for ((number, name), (agent, steward)) in (1..).zip(&names).zip(&keys) {
            let roles = [(Role::Agent, agent), (Role::Steward, steward)];
            for (role, key) in roles.iter().take(if number <= STEWARDS { 2 } else { 1 }) {
                roster_entries.push(RosterEntry {
                    role: *role,
                    name,
                    address: address(number),
                    key: key.public(),
                });
            }
        }
        let roster = roster_text(&roster_entries);
        for ((number, name), (agent, steward)) in (1..).zip(&names).zip(keys) {
            let tap = format!("tap-{number}");
            guests.hub.exec(&["ip", "tuntap", "add", &tap, "mode", "tap"])?;
            guests
                .hub
                .exec(&["ip", "link", "set", &tap, "master", "br0", "up"])?;
            let key = |state: &str, key: HostKey| Content {
                path: Path::new(state).join("key"),
                bytes: KeyRecord {
                    node_uid: name.clone(),
                    key,
                }
                .encode()
                .into(),
                mode: 0o600,
            };
            let files = [
                Content {
                    path: ROSTER.into(),
                    bytes: roster.clone().into(),
                    mode: 0o644,
                },
                key(AGENT_STATE, agent),
                key(STEWARD_STATE, steward),
            ];
            let plan = plan(number, name, detector, profile);
            rootfs.write(kernel, &MODULES, &plan, &files, &guests.initramfs(name))?;
            let mut make = Command::new("qemu-img");
            make.args(["create", "-q", "-f", "qcow2"])
                .arg(guests.snapshots(name))
                .arg(SNAPSHOTS);
            process::output(&mut make, LOCAL_LIMIT)?;
            guests.all.push(MeshGuest {
                number,
                name: name.clone(),
                machine: None,
                boot: None,
                has_services: false,
                output: Vec::new(),
                ended: None,
            });
            guests.power_on(usize::from(number) - 1)?;
        }
        Ok(guests)
    }

    fn initramfs(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    fn snapshots(&self, name: &str) -> PathBuf {
        self.scratch.path().join(format!("{name}.qcow2"))
    }

    /// Gives a guest power again. It starts a new boot.
    pub(super) fn power_on(&mut self, at: usize) -> Result<()> {
        // After a halt or a kexec, the old QEMU still runs, and holds the tap device and the file of snapshots.
        self.guest(at)?.machine = None;
        let mesh_guest = self.all.get(at).context("no such guest")?;
        let guest = Guest {
            kernel: self.kernel,
            parameters: "",
            initramfs: &self.initramfs(&mesh_guest.name),
            memory: MEMORY,
            devices: vec![
                Device::Card {
                    tap: mesh_guest.tap(),
                    last_byte: mesh_guest.number,
                    model: CardModel::Virtio,
                },
                Device::Snapshots(self.snapshots(&mesh_guest.name)),
            ],
            folder: &self.folder.join(&mesh_guest.name),
        };
        let machine = guest.start(|qemu| self.hub.enter_command(qemu))?;
        if let Some(guest) = self.all.get_mut(at) {
            (guest.machine, guest.boot, guest.has_services) = (Some(machine), None, false);
        }
        Ok(())
    }

    pub(super) fn guest(&mut self, at: usize) -> Result<&mut MeshGuest> {
        self.all.get_mut(at).context("no such guest")
    }

    /// Handles the messages of all guests until this time.
    pub(super) fn listen(&mut self, until: Instant) -> Result<()> {
        loop {
            for guest in &mut self.all {
                while let Some(line) = guest.machine.as_mut().and_then(Machine::try_next) {
                    guest.handle_line(line, &mut self.entries)?;
                }
            }
            let now = Instant::now();
            if now >= until {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(5).min(until - now));
        }
    }

    /// Handles messages until `is_done` returns true.
    pub(super) fn await_that(
        &mut self,
        what: &str,
        limit: Duration,
        mut is_done: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + limit;
        while !is_done(self)? {
            ensure!(
                Instant::now() < deadline,
                "{what}: this did not happen within {} s",
                limit.as_secs()
            );
            self.listen(Instant::now() + Duration::from_millis(20))?;
        }
        Ok(())
    }

    /// Waits until a guest has booted and its services run.
    pub(super) fn await_boot(&mut self, at: usize) -> Result<()> {
        let name = self.guest(at)?.name.clone();
        self.await_that(&format!("{name} boots"), BOOT_LIMIT, |guests| {
            let guest = guests.guest(at)?;
            Ok(guest.boot.is_some() && guest.has_services)
        })
    }

    /// Forgets the boot of a guest that will boot again by itself.
    pub(super) fn forget_boot(&mut self, at: usize) -> Result<()> {
        let guest = self.guest(at)?;
        (guest.boot, guest.has_services) = (None, false);
        Ok(())
    }
}

/// Starts a process that has the name of a container runtime, and does nothing.
pub(super) const RUNTIME: &str = "/tmp/containerd <>/tmp/nothing >/dev/null 2>&1 & echo $! >/tmp/runtime";
/// Kills this process.
pub(super) const RUNTIME_KILLED: &str = "kill -9 $(cat /tmp/runtime)";

/// For three seconds, no process can be started: the limit is lower than the number of running processes. The
/// inner shell tries to start one, and ends. (This is not its last command, as a shell starts no process for
/// that one.) The outer shell already runs, and waits without a new process.
pub(super) const FULL: &str = "max=$(cat /proc/sys/kernel/threads-max); /bin/sh -c 'echo 20 >/proc/sys/kernel/threads-max; (:); :'; \
                               read -t 3 line <>/tmp/nothing; echo $max >/proc/sys/kernel/threads-max";

pub(super) fn address(number: u8) -> IpAddr {
    Ipv4Addr::new(10, 97, 0, 10 + number).into()
}

fn plan(number: u8, name: &str, detector: &Path, profile: &str) -> Plan {
    let step = |name: &str, argv: &[&str]| Step {
        name: name.to_owned(),
        argv: argv.iter().map(|&word| word.to_owned()).collect(),
        env: BTreeMap::new(),
        folder: PathBuf::from("/"),
        limit_s: LOCAL_LIMIT.as_secs(),
    };
    let address = address(number);
    // A guest that receives nothing is `Deaf` until it forgets the addresses of its neighbours. Then it is
    // silent. This setting makes it ask for these addresses for longer.
    let network = format!(
        "chmod 700 {AGENT_STATE} {STEWARD_STATE} && ip link set lo up && ip addr add {address}/24 dev eth0 && \
         ip link set eth0 up && echo 1000 >/proc/sys/net/ipv4/neigh/eth0/ucast_solicit && mkdir -p /tmp && mkfifo /tmp/nothing && printf '#!/bin/sh\nread line\n' >/tmp/containerd && \
         chmod 700 /tmp/containerd || exit 1; {RUNTIME}"
    );
    let role = |role: &str, more: &[&str]| {
        let detector = detector.display().to_string();
        let common = [
            &detector,
            role,
            &format!("--roster={ROSTER}"),
            &format!("--node-name={name}"),
            &format!("--profile={profile}"),
        ];
        step(role, &[&common, more].concat())
    };
    let state = |path: &str| format!("--state-dir={path}");
    let echo = format!("--echo={}", echo(number));
    let agent = [
        &state(AGENT_STATE),
        &format!("--status-socket={AGENT_SOCKET}"),
        &echo,
        "--kubelet-healthz=off",
        "--problem-rules=ForkFailedOutOfPIDs.calms=30",
    ];
    let mut services = vec![role("agent", &agent)];
    if number <= STEWARDS {
        let socket = format!("--status-socket={STEWARD_SOCKET}");
        services.push(role("steward", &[&state(STEWARD_STATE), &socket]));
    }
    Plan {
        steps: vec![step("network", &["/bin/sh", "-c", &network])],
        interactive: Some(InteractiveRun {
            services,
            watched_file: Path::new(STEWARD_STATE).join("incidents.jsonl"),
        }),
        ..Plan::default()
    }
}
