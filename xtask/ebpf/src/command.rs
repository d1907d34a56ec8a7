//! Child processes: their environment, and errors that name the command.

use std::env;
use std::ffi::OsStr;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

/// The cargo that runs this program.
pub fn cargo() -> Command {
    tool(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// A program without standard input, and without the variables that `cargo run` sets for xtask alone. Build
/// scripts (ring's) depend on those variables, and would run again each time. Other compilers have libraries
/// with the same names as those in `LD_LIBRARY_PATH`.
pub fn tool(program: impl AsRef<OsStr>) -> Command {
    let mut command = interactive_tool(program);
    command.stdin(Stdio::null());
    command
}

/// The same, with the standard input of xtask.
pub fn interactive_tool(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_remove("LD_LIBRARY_PATH");
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"]
            .iter()
            .any(|prefix| name.to_string_lossy().starts_with(prefix))
        {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command to its end. An error names the command and its exit status.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command
        .status()
        .with_context(|| format!("cannot start {}", command_line(command)))?;
    if !status.success() {
        bail!("{} failed ({status})", command_line(command));
    }
    Ok(())
}

/// Runs a command to its end, and gives its standard output.
pub fn capture(command: &mut Command) -> Result<String> {
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .with_context(|| format!("cannot start {}", command_line(command)))?;
    if !output.status.success() {
        bail!("{} failed ({})", command_line(command), output.status);
    }
    String::from_utf8(output.stdout).with_context(|| format!("output of {}", command_line(command)))
}

/// Whether a command starts and succeeds. Its output is discarded.
pub fn succeeds(command: &mut Command) -> bool {
    command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

/// The same command with a time limit. At the limit, `timeout` ends it and the processes that it started.
pub fn with_time_limit(command: &Command, limit: Duration) -> Command {
    // For `timeout`, zero means no limit.
    let seconds = limit.as_secs().max(1);
    wrapped("timeout", &["--kill-after=10", &seconds.to_string()], command)
}

/// A program that takes the command after its own arguments, and runs it.
pub fn wrapped(program: &str, arguments: &[&str], command: &Command) -> Command {
    let mut wrapper = tool(program);
    wrapper
        .args(arguments)
        .arg(command.get_program())
        .args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    if let Some(folder) = command.get_current_dir() {
        wrapper.current_dir(folder);
    }
    wrapper
}

/// Program and arguments, as a user would type them.
pub fn command_line(command: &Command) -> String {
    let mut line = command.get_program().to_string_lossy().into_owned();
    for argument in command.get_args() {
        line.push(' ');
        line.push_str(&argument.to_string_lossy());
    }
    line
}
