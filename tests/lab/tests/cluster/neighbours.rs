//! `bench chaos --pauses`, run as a user runs it.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::process;

use crate::detector;

/// A run takes about two minutes on an idle machine.
const LIMIT: Duration = Duration::from_mins(12);

/// The gaps of this seed last 0.42 to 0.58 s, so a slow machine neither misses one nor stretches one to `move-after`. The add-ons are left
/// to `cargo xtask test --all`, because MetalLB alone takes four minutes to compile.
#[test]
#[ignore = "required: .ci/run"]
fn short_pauses_leave_no_trace() -> Result<()> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_lab"));
    process::die_with_parent(&mut command);
    command.args([
        "bench",
        "chaos",
        "--pauses",
        "--skip-add-ons",
        "--gaps=4",
        "--seed=23",
    ]);
    let printed = process::output(command.arg("--detector").arg(detector()), LIMIT)?;
    eprintln!("{printed}");
    ensure!(printed.contains("no lasting difference"), "another bench has run");
    Ok(())
}
