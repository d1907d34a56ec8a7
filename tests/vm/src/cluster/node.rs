//! A guest that is a node of a lab.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use detector_lab::lab::Lab;
use detector_lab::topology::Host;
use detector_lab::{guest_node, process};
use serde_json::json;

use crate::guest::{CardModel, Device, Guest};
use crate::kernel::Kernel;
use crate::machine::Machine;
use crate::plan::{GuestMessage, Plan, Step};
use crate::rootfs::{Content, Rootfs};

/// Memory of a guest in MiB.
const MEMORY: u32 = 2_048;
/// The port at which a guest runs scripts. Only the lab's own network reaches it.
const SHELL_PORT: u16 = 7_000;
const COPY_LIMIT: Duration = Duration::from_secs(120);

/// Modules for the network card, the disk, pods and kube-proxy. A guest cannot load more later.
const MODULES: [&str; 30] = [
    "virtio_pci",
    "virtio_net",
    "virtio_blk",
    "ext4",
    "overlay",
    "ipv6",
    "tcp_diag",
    "af_packet",
    "veth",
    "bridge",
    "br_netfilter",
    "sch_ingress",
    "cls_bpf",
    "nf_conntrack",
    "nf_conntrack_netlink",
    "nf_nat",
    "nf_tables",
    "nft_chain_nat",
    "nft_ct",
    "nft_fib_ipv4",
    "nft_fib_ipv6",
    "nft_fib_inet",
    "nft_limit",
    "nft_log",
    "nft_masq",
    "nft_nat",
    "nft_numgen",
    "nft_reject_inet",
    "nft_reject_ipv4",
    "nft_reject_ipv6",
];

/// Makes the disk the root of all files, and runs the node's own script there.
///
/// ext4 would write new files only after half a minute. After a power cut, they would be empty. The shell starts its
/// built-in programs by `/proc`, so `/proc` moves last.
const START: &str =
    "mkdir /disk && mount -t ext4 -o nodelalloc,commit=1 /dev/vda /disk && cp /start-node /disk/etc || exit 1
for folder in dev sys proc; do mount -o move /$folder /disk/$folder || exit 1; done
exec busybox switch_root /disk /bin/sh /etc/start-node";

/// A guest, on or off.
pub(super) struct GuestNode<'a> {
    pub(super) host: Host,
    /// Its disk, which survives power cuts.
    pub(super) disk: PathBuf,
    /// Id of the present boot, once it is known.
    pub(super) boot_id: Option<String>,
    kernel: &'a Kernel,
    initramfs: PathBuf,
    /// Folder for its console.
    folder: PathBuf,
    machine: Option<Machine>,
}

impl<'a> GuestNode<'a> {
    /// Creates the guest with a copy of this disk, and its place in the lab's network. `lab_program` is the program `lab`.
    pub(super) fn new(
        lab: &Lab,
        host: Host,
        kernel: &'a Kernel,
        rootfs: &Rootfs,
        lab_program: &Path,
        first_disk: &Path,
        folder: &Path,
    ) -> Result<Self> {
        let name = host.name();
        let node = Self {
            host,
            disk: folder.join(format!("{name}.disk")),
            boot_id: None,
            kernel,
            initramfs: folder.join(format!("{name}.initramfs")),
            folder: folder.join(&name),
            machine: None,
        };
        let mut copy = Command::new("cp");
        copy.arg("--sparse=always").args([first_disk, &node.disk]);
        process::output(&mut copy, COPY_LIMIT)?;
        let start = Step {
            name: "node".to_owned(),
            argv: ["/bin/sh", "-c", START].map(str::to_owned).into(),
            env: BTreeMap::new(),
            folder: PathBuf::from("/"),
            limit_s: 0,
        };
        let plan = Plan {
            successor: Some(start),
            ..Plan::default()
        };
        let script = Content {
            path: "/start-node".into(),
            bytes: format!(
                "nc -ll -p {SHELL_PORT} -e /bin/sh &\n{}",
                guest_node::start_script(lab, host, lab_program)?
            )
            .into(),
            mode: 0o755,
        };
        rootfs.write(kernel, &MODULES, &plan, &[script], &node.initramfs)?;
        let hub = lab.hub()?;
        hub.exec(&["ip", "tuntap", "add", &name, "mode", "tap"])?;
        hub.exec(&["ip", "link", "set", &name, "master", "br0", "up"])?;
        Ok(node)
    }

    /// Boots the guest.
    pub(super) fn power_on(&mut self, lab: &Lab) -> Result<()> {
        let guest = Guest {
            kernel: self.kernel,
            parameters: "",
            initramfs: &self.initramfs,
            memory: MEMORY,
            devices: vec![
                Device::Card {
                    tap: self.host.name(),
                    last_byte: self.host.0,
                    model: CardModel::Virtio,
                },
                Device::Disk(self.disk.clone()),
            ],
            folder: &self.folder,
        };
        let hub = lab.hub()?;
        self.boot_id = None;
        let adjust = |qemu: &mut Command| {
            hub.enter_command(qemu);
            // Emulation uses all processors. The API server would answer the guests too late.
            process::lower_priority(qemu);
        };
        self.machine = Some(guest.start(adjust)?);
        Ok(())
    }

    pub(super) fn is_on(&self) -> bool {
        self.machine.is_some()
    }

    /// Starts a script in the guest, and does not wait for its end.
    pub(super) fn start_script(&self, lab: &Lab, script: &str) -> Result<()> {
        self.run_script(lab, &format!("({script}) </dev/null >/dev/console 2>&1 & true"))
    }

    /// Runs a script that prints nothing in the guest, and fails if the script does.
    pub(super) fn run_script(&self, lab: &Lab, script: &str) -> Result<()> {
        let address = (self.host.address(), SHELL_PORT);
        let mut shell = lab.hub()?.enter(|| TcpStream::connect(address))??;
        shell.set_read_timeout(Some(COPY_LIMIT))?;
        writeln!(shell, "{script}; printf $(($? != 0))")?;
        let mut status = [0];
        shell.read_exact(&mut status)?;
        ensure!(status == *b"0", "`{script}` has failed in {}", self.host.name());
        Ok(())
    }

    /// Lets its disk move this number of bytes a second. None: any number.
    pub(super) fn limit_disk(&self, bytes: Option<u64>) -> Result<()> {
        let limits = json!({"device": "virtio0", "bps": bytes.unwrap_or(0), "bps_rd": 0, "bps_wr": 0, "iops": 0, "iops_rd": 0, "iops_wr": 0});
        let machine = self.machine.as_ref().context("the guest is off")?;
        machine.monitor("block_set_io_throttle", &limits).map(drop)
    }

    /// Kills QEMU.
    pub(super) fn power_off(&mut self) {
        self.machine = None;
    }

    /// Reads the messages of the first process. Fails if the guest could not start, or has ended.
    pub(super) fn check(&mut self) -> Result<()> {
        let name = self.host.name();
        let Some(machine) = &mut self.machine else {
            bail!("{name} is off");
        };
        while let Some(line) = machine.try_next() {
            match line.message {
                GuestMessage::Booted { boot_id, .. } => self.boot_id = Some(boot_id),
                GuestMessage::Problem(problem) => bail!("{name}: {problem}"),
                _ => {}
            }
        }
        if machine.has_ended()? {
            let console = self.folder.join("console");
            let text = String::from_utf8_lossy(&fs::read(&console)?).into_owned();
            let lines: Vec<_> = text
                .lines()
                .take_while(|line| !line.contains("Kernel panic"))
                .collect();
            let end = lines.get(lines.len().saturating_sub(12)..).unwrap_or_default();
            bail!(
                "{name} has ended. Its console {}:\n{}",
                console.display(),
                end.join("\n")
            );
        }
        Ok(())
    }
}
