//! Runs a guest whose kernel supports all signals, and reads what its processes measure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;

use crate::guest::{Device, Guest};
use crate::kernel::Kernel;
use crate::plan::{GuestMessage, Plan, Step};
use crate::rootfs::{Parts, Rootfs};

const DEADLINE: Duration = Duration::from_secs(900);
const MEMORY: u32 = 384;

/// Boots a guest with this kernel and these devices. There, `host`, the program `signals_host`, runs with
/// these arguments. Returns its result.
pub fn measure<T: DeserializeOwned>(
    arguments: [&str; 2],
    kernel: &Kernel,
    devices: Vec<Device>,
    init: &Path,
    host: &Path,
    folder: &Path,
) -> Result<T> {
    let program = host.display().to_string();
    let argv = [&[program.as_str()], &arguments[..]].concat();
    let argv = argv.into_iter().map(str::to_owned).collect();
    let rootfs = Rootfs::gather(&Parts {
        init: init.to_owned(),
        programs: vec![host.to_owned()],
        tools: &["busybox", "ip"],
        folders: Vec::new(),
    })?;
    let network = "ip link set lo up".split(' ').map(str::to_owned).collect();
    let step = |name: &str, argv: Vec<String>| Step {
        name: name.to_owned(),
        argv,
        env: BTreeMap::new(),
        folder: PathBuf::from("/"),
        limit_s: DEADLINE.as_secs(),
    };
    let plan = Plan {
        steps: vec![step("network", network), step("signals", argv)],
        ..Plan::default()
    };
    let scratch = tempfile::tempdir()?;
    let initramfs = scratch.path().join("initramfs");
    rootfs.write(kernel, &["veth"], &plan, &[], &initramfs)?;
    let guest = Guest {
        kernel,
        parameters: "",
        initramfs: &initramfs,
        memory: MEMORY,
        devices,
        folder,
    };
    let run = guest.run(DEADLINE)?;
    let result = run.messages.iter().rev().find_map(|message| match message {
        GuestMessage::Output(line) => serde_json::from_str(line).ok(),
        _ => None,
    });
    ensure!(
        run.in_time,
        "the guest did not end within {} s: {}",
        DEADLINE.as_secs(),
        run.console.display()
    );
    result.with_context(|| format!("the program printed no result: {}", run.console.display()))
}
