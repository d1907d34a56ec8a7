//! The plan of a guest, and the messages that it sends. Both are JSON, and both sides use these types.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Path of the plan in the guest.
pub const PLAN: &str = "/plan.json";
/// Folder of the kernel modules. Each file name begins with its place in the load order.
pub const MODULES: &str = "/modules";
/// The second serial port. It carries only [`GuestMessage`]s, one on each line. On arm64, the first one has another driver.
pub const RESULTS: &str = if cfg!(target_arch = "aarch64") {
    "/dev/ttyS0"
} else {
    "/dev/ttyS1"
};
/// Tests append a line `CHECK<tab>FEATURE<tab>REASON` to this file for each check that this kernel cannot do.
pub const SKIPPED: &str = "/tmp/skipped";

/// Everything that a guest does between its boot and its end.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Plan {
    /// Files below [`MODULES`], in the order in which they are loaded.
    pub modules: Vec<String>,
    /// Programs that run one after the other. If one fails, the next ones still run.
    pub steps: Vec<Step>,
    /// A program that becomes the first process after the steps. Its time limit has no effect.
    pub successor: Option<Step>,
    /// Programs that run after the steps, as long as the guest runs. With None, the guest ends after its
    /// steps.
    pub interactive: Option<InteractiveRun>,
}

/// The endless part of a guest: programs that keep running, and orders that arrive.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct InteractiveRun {
    /// Programs that do not end by themselves. Their output goes to the console.
    pub services: Vec<Step>,
    /// The guest sends each line that is appended to this file.
    pub watched_file: PathBuf,
}

/// An order to a guest. Each order is one line.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Runs a program with its arguments.
    Run(Vec<String>),
    /// Reads the status of the agent or steward at this socket. Init does this itself. A new process for each
    /// request would take most of the CPU time of an emulated guest.
    Status(PathBuf),
    /// Replaces the kernel by one that does nothing, with kexec.
    Kexec,
}

/// A program that a guest runs to its end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Step {
    /// Name in the table of results.
    pub name: String,
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Environment variables, in addition to the search path.
    pub env: BTreeMap<String, String>,
    /// Working folder.
    pub folder: PathBuf,
    /// The guest kills the program after this number of seconds.
    pub limit_s: u64,
}

/// A message from a guest. Each message is one line.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuestMessage {
    /// Init runs on this kernel.
    Booted {
        /// `uname -r`.
        release: String,
        /// The boot id, a UUID. Each boot has a new one.
        boot_id: String,
    },
    /// A mount or a module that the guest needs has failed.
    Problem(String),
    /// A step begins.
    Step(String),
    /// A line that the step wrote to standard output.
    Output(String),
    /// A test in the step could not run a check on this kernel.
    Skipped {
        /// Name of the check.
        check: String,
        /// The feature that the kernel lacks.
        feature: String,
        /// How the test noticed this.
        reason: String,
    },
    /// The step has ended.
    Ended {
        /// Whether the exit code is zero.
        succeeded: bool,
        /// How it ended, as text.
        how: String,
    },
    /// A new line of [`InteractiveRun::watched_file`].
    FileLine(String),
    /// All steps have ended.
    Done,
}
