//! The scenes of the matrix. A scene runs programs of this checkout in one guest, or in several that boot one
//! after the other.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use detector_lab::{process, requirements};

use crate::guest::{Device, Guest, GuestRun};
use crate::kernel::{Kernel, Line};
use crate::matrix::GuestPrograms;
use crate::plan::{Plan, SKIPPED, Step};
use crate::rootfs::Rootfs;

/// Memory of a guest in MiB. It also holds the initramfs, packed and unpacked.
const MEMORY: u32 = 768;
/// Time limits of a step and of a guest, which boots in seconds.
const STEP_LIMIT: Duration = Duration::from_secs(1_200);
const DEADLINE: Duration = Duration::from_secs(1_260);

/// Size of the disk for keys in bytes, and time limit for formatting it.
const DISK: u64 = 16 << 20;
const FORMAT_LIMIT: Duration = Duration::from_secs(30);
/// Folder in which a guest mounts this disk.
const DISK_FOLDER: &str = "/disk";

/// The key test that continues after the next boot.
const KEPT: &str = "key::key_survives_an_upgrade_a_cleanup_and_a_reboot";

/// Kernel modules for networks and disks.
const MODULES: [&str; 39] = [
    "tun",
    "macvlan",
    "wireguard",
    "vxlan",
    "veth",
    "bridge",
    "8021q",
    "bonding",
    "dummy",
    "sch_ingress",
    "cls_bpf",
    "cls_u32",
    "act_mirred",
    "nf_tables",
    "nft_reject_inet",
    "nft_chain_nat",
    "nft_nat",
    "nft_ct",
    "nft_limit",
    "nft_numgen",
    "nft_queue",
    "nfnetlink_queue",
    "br_netfilter",
    "nf_conntrack_netlink",
    "af_packet",
    "ipv6",
    "tcp_diag",
    "sch_netem",
    "sch_tbf",
    "virtio_pci",
    "virtio_blk",
    "ext4",
    "loop",
    "dm_mod",
    "dm_zero",
    "xfrm_user",
    "esp4",
    "crypto_null",
    "authenc",
];

/// Guests with the same kernel that boot one after the other.
#[derive(Debug, Clone)]
pub(crate) struct Scene {
    /// Name of the scene. The folders of the consoles begin with it.
    pub(crate) name: &'static str,
    /// The only kernel line that runs this scene. With None, all lines run it.
    only: Option<Line>,
    /// Additional parameters for the kernel.
    parameters: String,
    /// Whether the guests have a disk. They all use the same one.
    disk: bool,
    /// The steps of each guest.
    boots: Vec<Vec<Step>>,
}

impl Scene {
    /// All scenes of the matrix. Without `whole`, only the slow tests of the key run, which cover pins and boots.
    pub(crate) fn all(programs: &GuestPrograms, whole: bool) -> Vec<Self> {
        // The tests of signals see the events of the whole kernel, which can remove the namespaces of an earlier test
        // much later. They therefore run first.
        let names = programs.echo_names.iter().map(String::as_str);
        let (signals, others): (Vec<_>, Vec<_>) = names.partition(|name| name.starts_with("signals::"));
        // An emulated guest uses one CPU, so two guests share the work. They take turns, because slow tests have
        // similar names.
        let half = |first| others.iter().copied().skip(first).step_by(2).collect::<Vec<_>>();
        let echo = |name, steps: &[Vec<&str>]| {
            let step = |tests: &Vec<&str>| {
                let arguments = [tests, &["--exact", "--include-ignored", "--test-threads=1"][..]].concat();
                programs.step("echo", &programs.echo, &arguments)
            };
            Self {
                name,
                only: None,
                parameters: String::new(),
                disk: false,
                boots: vec![steps.iter().map(step).collect()],
            }
        };
        let mount = format!("mkdir -p {DISK_FOLDER} && mount -t ext4 /dev/vda {DISK_FOLDER}");
        let mount = Step {
            name: "disk".to_owned(),
            argv: ["/bin/sh", "-c", &mount].map(str::to_owned).into(),
            env: BTreeMap::new(),
            folder: PathBuf::from("/"),
            limit_s: STEP_LIMIT.as_secs(),
        };
        let tiers = if whole { "--include-ignored" } else { "--ignored" };
        let key = |filter, rebooted: bool| {
            let mut step = programs.step("key", &programs.mesh, &[filter, tiers, "--test-threads=1"]);
            step.env
                .insert("DETECTOR_DISKS".to_owned(), DISK_FOLDER.to_owned());
            if rebooted {
                step.env.insert("DETECTOR_REBOOTED".to_owned(), "1".to_owned());
            }
            step
        };
        let locked_down = |name, mode: &str| {
            let parameters = format!("lockdown={mode}");
            let mut step = programs.step(
                &parameters,
                &programs.echo,
                &["agent::kernel_answers_and_doctor_reports_it"],
            );
            step.env.insert("DETECTOR_LOCKDOWN".to_owned(), mode.to_owned());
            Self {
                name,
                only: Some(Line::V6_1),
                parameters,
                disk: false,
                boots: vec![vec![step]],
            }
        };
        vec![
            echo("echo-first-half", &[half(0)]),
            echo("echo-second-half", &[signals, half(1)]),
            locked_down("lockdown-integrity", "integrity"),
            locked_down("lockdown-confidentiality", "confidentiality"),
            Self {
                name: "key",
                only: None,
                parameters: String::new(),
                disk: true,
                boots: vec![
                    vec![mount.clone(), key("key::", false)],
                    vec![mount, key(KEPT, true)],
                ],
            },
        ]
    }

    /// Whether guests with a kernel of this line run the scene.
    pub(crate) fn is_for(&self, line: Line) -> bool {
        self.only.is_none_or(|only| only == line)
    }

    /// Boots the guests of the scene, one after the other.
    pub(crate) fn run(&self, kernel: &Kernel, rootfs: &Rootfs, folder: &Path) -> Result<Vec<GuestRun>> {
        let scratch = tempfile::tempdir()?;
        let mut devices = Vec::new();
        if self.disk {
            let disk = scratch.path().join("disk");
            format(&disk)?;
            devices.push(Device::Disk(disk));
        }
        let boot = |(number, steps): (usize, &Vec<Step>)| {
            let plan = Plan {
                steps: steps.clone(),
                ..Plan::default()
            };
            let initramfs = scratch.path().join("initramfs");
            rootfs.write(kernel, &MODULES, &plan, &[], &initramfs)?;
            let guest = Guest {
                kernel,
                parameters: &self.parameters,
                initramfs: &initramfs,
                memory: MEMORY,
                devices: devices.clone(),
                folder: &folder.join(format!("{}-{}", self.name, number + 1)),
            };
            guest.run(DEADLINE)
        };
        self.boots.iter().enumerate().map(boot).collect()
    }
}

/// Creates a disk with an empty file system.
fn format(disk: &Path) -> Result<()> {
    File::create(disk)?.set_len(DISK)?;
    let mut make = Command::new(requirements::busybox()?);
    make.args(["mke2fs", "-F"]).arg(disk);
    process::output(&mut make, FORMAT_LIMIT)?;
    Ok(())
}

impl GuestPrograms {
    /// A step that runs one of the test programs.
    fn step(&self, name: &str, program: &Path, arguments: &[&str]) -> Step {
        let env = [
            ("CARGO_MANIFEST_DIR", self.package.display().to_string()),
            ("DETECTOR_BIN", self.detector.display().to_string()),
            ("DETECTOR_SKIPPED", SKIPPED.to_owned()),
            ("DETECTOR_GUEST", "1".to_owned()),
            ("RUST_BACKTRACE", "0".to_owned()),
        ];
        let mut argv = vec![program.display().to_string()];
        argv.extend(arguments.iter().map(|&word| word.to_owned()));
        Step {
            name: name.to_owned(),
            argv,
            env: env.map(|(name, value)| (name.to_owned(), value)).into(),
            folder: self.package.clone(),
            limit_s: STEP_LIMIT.as_secs(),
        }
    }
}
