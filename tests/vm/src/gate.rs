//! A guest with a gate, which writes to a volume through the kernel's own NBD client. It joins a lab as a Node without a
//! kubelet. Only a kernel of its own can show a real reboot, and a clock that a hypervisor stops.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use detector_core::gate::Record;
use detector_core::mode::Mode;
use detector_core::names::GATE;
use detector_lab::failover::gate::while_cut_off_from_cluster;
use detector_lab::failover::stateful::{self, Fence};
use detector_lab::lab::{Lab, Launcher};
use detector_lab::storage::{Driver, Storage, Volume};
use detector_lab::topology::{HUB, Host, on_lan};
use detector_lab::wait::until;
use serde_json::{Value, json};

use crate::cluster::Programs;
use crate::guest::{CardModel, Device, Guest};
use crate::kernel::Kernel;
use crate::machine::Machine;
use crate::plan::{GuestMessage, InteractiveRun, Plan, Step};
use crate::rootfs::{Content, Parts, Rootfs};

/// Name of the guest's Node, and of its port on the bridge.
const NODE: &str = "guest";
/// Its place in the lab's network.
const HOST: Host = Host(4);
/// The slowest profile that allows a gate.
const PROFILE: &str = "cloud";
const MEMORY: u32 = 256;
const MODULES: [&str; 4] = ["virtio_pci", "virtio_net", "ipv6", "nbd"];
const LIMIT: Duration = Duration::from_secs(180);

const LEASE: Duration = Duration::from_secs(2);
/// A write that has passed the gate is seen in the server's log within this time.
const LOG_DELAY: Duration = Duration::from_millis(800);

/// The fault that leads to the fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The guest reaches only its storage.
    CutOff,
    /// The same, and the hypervisor stops it for 4 s of the 6 s that its label declares.
    ShortPause,
    /// The hypervisor stops it until the commit, which is longer than the declared 2 s. This is the gate's known hole.
    LongPause,
}

impl Fault {
    pub(crate) const ALL: [Self; 3] = [Self::CutOff, Self::ShortPause, Self::LongPause];

    const fn label(self) -> &'static str {
        match self {
            Self::CutOff => "0s",
            Self::ShortPause => "6s",
            Self::LongPause => "2s",
        }
    }
}

/// Notes when the volume was last written to.
struct Writes<'a> {
    volume: &'a Volume,
    count: usize,
    last: Instant,
}

impl Writes<'_> {
    /// Follows the server's log until this holds.
    fn until(&mut self, what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
        until(what, LIMIT, || {
            let has_held = holds()?;
            let count = self.volume.writers()?.writes;
            if std::mem::replace(&mut self.count, count) != count {
                self.last = Instant::now();
            }
            Ok(has_held)
        })
    }
}

/// Causes the fault, and waits for the fence and the reboot. Returns what the storage has seen.
///
/// # Errors
/// If the guest writes for longer than the gate allows, or does not reboot.
pub(crate) fn run(fault: Fault, kernel: &Kernel, programs: &Programs, folder: &Path) -> Result<String> {
    let mut options = stateful::options(Some(&programs.detector));
    let values = options
        .detector
        .as_mut()
        .and_then(|detector| detector.chart.as_mut());
    values
        .context("no chart")?
        .push(format!("options.profile={PROFILE}"));
    let lab = stateful::up(
        &options,
        &Launcher::program(programs.lab.to_str().context("a path in UTF-8")?),
    )?;
    let mut storage = Storage::start(&lab)?;
    let volume = storage.create_volume(&lab, NODE, Driver::Plain)?;
    create_node(&lab, fault)?;
    let mut guest = boot(&lab, &volume, kernel, programs, folder)?;
    await_armed(&lab)?;

    let mut writes = Writes {
        volume: &volume,
        count: 0,
        last: Instant::now(),
    };
    let before = volume.writers()?.writes;
    writes.until("the guest writes", || Ok(volume.writers()?.writes > before))?;
    let mut await_commit = || {
        writes.until("the commit", || {
            Ok(Fence::read(&lab, NODE)?.proof() == Some("gate"))
        })?;
        Ok(Instant::now())
    };
    let monitor = |command| guest.monitor(command, &json!({})).map(drop);
    let committed = match fault {
        Fault::CutOff => while_cut_off_from_cluster(&lab, NODE, await_commit)?,
        Fault::ShortPause => while_cut_off_from_cluster(&lab, NODE, || {
            monitor("stop")?;
            std::thread::sleep(Duration::from_secs(4));
            monitor("cont")?;
            await_commit()
        })?,
        Fault::LongPause => {
            monitor("stop")?;
            await_commit()?;
            monitor("cont")?;
            Instant::now()
        }
    };
    writes.until("the guest reboots", || guest.has_ended())?;
    let console = String::from_utf8_lossy(&fs::read(folder.join("console"))?).into_owned();
    ensure!(
        console.contains("sysrq: Resetting"),
        "it has ended in another way:\n{console}"
    );
    let found = match writes.last.checked_duration_since(committed) {
        None if fault != Fault::LongPause => format!(
            "the last write came {:.1?} before the commit",
            committed - writes.last
        ),
        Some(leak) if fault == Fault::LongPause && leak <= LEASE + LOG_DELAY => {
            format!("it wrote for {leak:.1?} after the pause")
        }
        leak => bail!("its writes after the commit have lasted {leak:?}"),
    };
    drop((volume, storage));
    lab.down()?;
    Ok(found + ", and then it rebooted")
}

/// Creates the Node, and a pod on it that only a forced delete would move.
fn create_node(lab: &Lab, fault: Fault) -> Result<()> {
    let create = |path: &str, object: Value| {
        lab.with_cluster(|cluster| cluster.request("POST", path, "application/json", &object))
    };
    let addresses = json!([{"type": "InternalIP", "address": HOST.address()}]);
    let metadata = json!({"name": NODE, "labels": {GATE: fault.label()}});
    create(
        "/api/v1/nodes",
        json!({"metadata": metadata, "status": {"addresses": addresses}}),
    )?;
    let owner = create(
        "/api/v1/namespaces/default/configmaps",
        json!({"metadata": {"name": "operator"}}),
    )?;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "operator", "uid": owner.pointer("/metadata/uid"), "controller": true});
    let spec = json!({"nodeName": NODE, "automountServiceAccountToken": false, "containers": [{"name": "writer", "image": "none"}]});
    let pod = json!({"metadata": {"name": "writer", "ownerReferences": [owner]}, "spec": spec});
    create("/api/v1/namespaces/default/pods", pod).map(drop)
}

/// Boots the guest with an agent and a writer, and reports its boot as a kubelet would.
fn boot(lab: &Lab, volume: &Volume, kernel: &Kernel, programs: &Programs, folder: &Path) -> Result<Machine> {
    let rootfs = Rootfs::gather(&Parts {
        init: programs.init.clone(),
        programs: vec![programs.detector.clone()],
        tools: &["busybox", "ip", "nbd-client"],
        folders: Vec::new(),
    })?;
    let content = |path: PathBuf| {
        // The administrator's kubeconfig is made for the hub.
        let text = fs::read_to_string(&path)?.replace("127.0.0.1", &HUB.to_string());
        Ok(Content {
            path,
            bytes: text.into(),
            mode: 0o600,
        })
    };
    let kubeconfig = lab.layout().kubeconfig("admin");
    let keys = fs::read_dir(lab.layout().pki())?.map(|entry| content(entry?.path()));
    let files = keys
        .chain([content(kubeconfig.clone())])
        .collect::<Result<Vec<_>>>()?;
    fs::create_dir_all(folder)?;
    let initramfs = tempfile::NamedTempFile::new()?;
    rootfs.write(
        kernel,
        &MODULES,
        &plan(volume, &programs.detector, &kubeconfig),
        &files,
        initramfs.path(),
    )?;
    let hub = lab.hub()?;
    hub.exec(&["ip", "tuntap", "add", NODE, "mode", "tap"])?;
    hub.exec(&["ip", "link", "set", NODE, "master", "br0", "up"])?;
    let guest = Guest {
        kernel,
        parameters: "",
        initramfs: initramfs.path(),
        memory: MEMORY,
        devices: vec![Device::Card {
            tap: NODE.to_owned(),
            last_byte: HOST.0,
            model: CardModel::Virtio,
        }],
        folder,
    };
    let mut machine = guest.start(|qemu| hub.enter_command(qemu))?;
    let message = machine.next(Instant::now() + LIMIT)?.map(|line| line.message);
    let Some(GuestMessage::Booted { boot_id, .. }) = message else {
        bail!("the guest has not booted: {message:?}");
    };
    let patch = json!({"status": {"nodeInfo": {"bootID": boot_id}}}).to_string();
    lab.kubectl(&["patch", "node", NODE, "--subresource=status", "--patch", &patch])?;
    Ok(machine)
}

fn plan(volume: &Volume, detector: &Path, kubeconfig: &Path) -> Plan {
    let script = |name: &str, script: String| Step {
        name: name.to_owned(),
        argv: vec!["/bin/sh".to_owned(), "-c".to_owned(), script],
        env: BTreeMap::new(),
        folder: PathBuf::from("/"),
        limit_s: LIMIT.as_secs(),
    };
    let (address, server) = (on_lan(HOST.address()), volume.address());
    let network = format!(
        "ip link set lo up && ip addr add {address} dev eth0 && ip link set eth0 up && \
         nbd-client -N {NODE} -t {} {} {} /dev/nbd0",
        LIMIT.as_secs(),
        server.ip(),
        server.port()
    );
    let agent = format!(
        "mkdir /sys/fs/cgroup/agent && echo $$ >/sys/fs/cgroup/agent/cgroup.procs && \
         exec {} agent --node-name={NODE} --profile={PROFILE} --kubelet-healthz=off --kubeconfig={}",
        detector.display(),
        kubeconfig.display()
    );
    let writer =
        "while dd if=/dev/zero of=/dev/nbd0 bs=4k count=1 oflag=direct 2>/dev/null; do sleep 0.1; done";
    Plan {
        steps: vec![script("network", network)],
        interactive: Some(InteractiveRun {
            services: vec![script("agent", agent), script("writer", writer.to_owned())],
            watched_file: PathBuf::from("/nothing"),
        }),
        ..Plan::default()
    }
}

/// Waits until one epoch has lasted for a lease, so that all its guards know it.
fn await_armed(lab: &Lab) -> Result<()> {
    let (mut last, mut since) = (None, Instant::now());
    until("the gate is armed", LIMIT, || {
        let nodes = lab.with_cluster(|cluster| cluster.nodes())?;
        let mut annotations = nodes
            .iter()
            .filter_map(|node| node.metadata.annotations.as_ref()?.get(GATE));
        let record = annotations.next().and_then(|text| Record::parse(text));
        let armed = record.filter(|record| record.terms.is_on() && record.terms.mode == Mode::Enforce);
        if armed != last {
            (last, since) = (armed, Instant::now());
        }
        Ok(last.is_some() && since.elapsed() >= LEASE)
    })
}
