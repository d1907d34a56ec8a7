//! A guest: QEMU with a kernel and an initramfs. It is stopped at its deadline.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use detector_lab::process::{Running, die_with_parent};
use xtask_options::Arch;

use crate::kernel::Kernel;
use crate::machine::Machine;
use crate::plan::GuestMessage;

/// Parameters that turn off slow features of the kernel. An emulated CPU leaks nothing, so the mitigations
/// only cost time. `khugepaged` has the lowest priority. On a busy CPU, it can delay RCU for a minute. The
/// removal of a kernel program then waits too. With random addresses, QEMU translates a program again at each start.
pub(crate) const SLOW_FEATURES_OFF: &str =
    "mitigations=off init_on_alloc=0 transparent_hugepage=never norandmaps";

/// The emulated hardware of an architecture.
struct Board {
    machine: &'static str,
    cpu: &'static str,
    /// The kernel's name for the first serial port.
    console: &'static str,
    /// QEMU's arguments for the second one.
    results: [&'static str; 2],
}

impl Board {
    const fn of(arch: Arch) -> Self {
        match arch {
            Arch::Amd64 => Self {
                machine: "pc",
                // With cx16, guests with 6.12 crash under QEMU 7.2. QEMU emulates AVX so slowly that programs are faster without it.
                cpu: "max,cx16=off,avx=off,avx2=off",
                console: "ttyS0",
                results: ["-serial", "chardev:results"],
            },
            Arch::Arm64 => Self {
                machine: "virt",
                // The core of Graviton2 and Ampere Altra. It has no pointer authentication, which is slow to emulate.
                cpu: "neoverse-n1",
                console: "ttyAMA0",
                results: ["-device", "pci-serial,chardev=results"],
            },
        }
    }
}

/// The configuration of a guest.
#[derive(Debug, Clone)]
pub struct Guest<'a> {
    /// The kernel that it boots.
    pub kernel: &'a Kernel,
    /// Additional parameters for this kernel.
    pub parameters: &'a str,
    /// The initramfs with all its files.
    pub initramfs: &'a Path,
    /// Memory in MiB.
    pub memory: u32,
    /// Devices in addition to the serial ports.
    pub devices: Vec<Device>,
    /// Folder for its console and its results.
    pub folder: &'a Path,
}

/// An optional device. The guest needs a kernel module for each.
#[derive(Debug, Clone)]
pub enum Device {
    /// A disk with the content of this file: `/dev/vda`. The guest's changes are written to the file.
    Disk(PathBuf),
    /// An empty qcow2 image for snapshots of the whole guest.
    Snapshots(PathBuf),
    /// A network card `eth0` at the end of a tap device. The tap device must exist in the network namespace
    /// in which QEMU starts.
    Card {
        /// Name of the tap device. QMP uses it for the card too.
        tap: String,
        /// Last byte of the MAC address. It must be unique on the network.
        last_byte: u8,
        /// The emulated hardware.
        model: CardModel,
    },
    /// A clock that counts instructions. Each takes one nanosecond, and waiting takes no time. So the
    /// measured cost of a program does not depend on other work on this machine.
    InstructionClock,
    /// A second CPU.
    SecondCpu,
}

/// The hardware of a network card.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CardModel {
    /// virtio-net, which keeps sending while softirqs wait.
    Virtio,
    /// Intel's 82574L. Like most real cards, it stops sending until a softirq has freed the sent packets.
    E1000e,
}

impl CardModel {
    /// Name of its kernel module.
    #[must_use]
    pub const fn module(self) -> &'static str {
        match self {
            Self::Virtio => "virtio_net",
            Self::E1000e => "e1000e",
        }
    }

    const fn qemu_device(self) -> &'static str {
        match self {
            Self::Virtio => "virtio-net-pci",
            Self::E1000e => "e1000e",
        }
    }
}

/// The results of a guest.
#[derive(Debug)]
pub struct GuestRun {
    /// The messages of init, in order.
    pub messages: Vec<GuestMessage>,
    /// Time that the guest ran.
    pub took: Duration,
    /// Whether the guest ended by itself, before its deadline.
    pub in_time: bool,
    /// File with its console output.
    pub console: PathBuf,
}

impl Guest<'_> {
    /// Boots the guest, and waits for its end or its deadline.
    pub fn run(&self, deadline: Duration) -> Result<GuestRun> {
        let started = Instant::now();
        let mut machine = self.start(|_| {})?;
        let mut messages = Vec::new();
        let in_time = loop {
            match machine.next(started + deadline) {
                Ok(Some(line)) => messages.push(line.message),
                Ok(None) => break true,
                Err(_) => break false,
            }
        };
        Ok(GuestRun {
            messages,
            took: started.elapsed(),
            in_time,
            console: self.console(),
        })
    }

    /// Boots the guest. `adjust` can change the command that starts QEMU.
    pub fn start(&self, adjust: impl FnOnce(&mut Command)) -> Result<Machine> {
        fs::create_dir_all(self.folder)?;
        let monitor = self.folder.join("qmp");
        // An earlier guest may have left this socket.
        let _ = fs::remove_file(&monitor);
        let mut command = self.command(&monitor);
        adjust(&mut command);
        let running =
            Running::start(command).context("guests need QEMU: `cargo xtask test --vm` installs it")?;
        Machine::new(running, monitor)
    }

    fn console(&self) -> PathBuf {
        self.folder.join("console")
    }

    fn command(&self, monitor: &Path) -> Command {
        let board = Board::of(self.kernel.arch);
        let mut qemu = Command::new(format!("qemu-system-{}", self.kernel.arch.rust()));
        die_with_parent(&mut qemu);
        // KVM may open and still hang a guest, but emulation always works.
        qemu.args(["-accel", "tcg", "-smp", "1"])
            .args(["-machine", board.machine, "-cpu", board.cpu])
            .args(["-m", &self.memory.to_string()])
            .args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"])
            .arg("-kernel")
            .arg(self.kernel.image())
            .arg("-initrd")
            .arg(self.initramfs)
            .arg("-append")
            .arg(format!(
                "console={} loglevel=5 panic=-1 rdinit=/init {SLOW_FEATURES_OFF} {}",
                board.console, self.parameters
            ));
        let file = |option: &str, path: &Path| format!("{option}{}", path.display());
        qemu.arg("-serial")
            .arg(file("file:", &self.console()))
            .arg("-chardev")
            .arg(file(
                "stdio,id=results,signal=off,logfile=",
                &self.folder.join("results"),
            ))
            .args(board.results)
            .arg("-qmp")
            .arg(format!("unix:{},server=on,wait=off", monitor.display()));
        for device in &self.devices {
            device.add_to(&mut qemu);
        }
        qemu.stdin(Stdio::piped()).stdout(Stdio::piped());
        qemu
    }
}

impl Device {
    fn add_to(&self, qemu: &mut Command) {
        match self {
            Self::Disk(file) => qemu
                .arg("-drive")
                .arg(format!("if=virtio,format=raw,file={}", file.display())),
            Self::Snapshots(file) => qemu.arg("-drive").arg(format!(
                "if=none,id=snapshots,format=qcow2,file={}",
                file.display()
            )),
            Self::Card {
                tap,
                last_byte,
                model,
            } => qemu
                .arg("-netdev")
                .arg(format!("tap,id=net-{tap},ifname={tap},script=no,downscript=no"))
                .arg("-device")
                .arg(format!(
                    "{},id={tap},netdev=net-{tap},mac=52:54:00:00:00:{last_byte:02x},romfile=",
                    model.qemu_device()
                )),
            Self::InstructionClock => qemu.args(["-icount", "shift=0,sleep=off"]),
            // The last option wins.
            Self::SecondCpu => qemu.args(["-smp", "2"]),
        };
    }
}
