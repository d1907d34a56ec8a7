//! Tests of an agent with a problem in its environment: disk, key, descriptors or threads. The agent ends with
//! an error that names the place and the solution, or it runs without the missing part. It never panics.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use std::process::{Command, ExitStatus};

use anyhow::{Context, Result, ensure};
use detector_lab::mesh::{AgentView, read_status};
use detector_lab::mounts::in_own_mounts;
use detector_lab::netns::Namespace;
use detector_lab::wait::until;
use rustix::mount::{MountFlags, mount};

use crate::{WAIT_LIMIT, options};

/// Result of an agent's run.
struct Outcome {
    /// Exit status, if the agent ended by itself. `None`: it answered, and ran until the test killed it.
    early: Option<ExitStatus>,
    log: String,
}

impl Outcome {
    /// Checks that the agent ended with an error, and that its log has all these words.
    fn refuses(&self, words: &[&str]) -> Result<()> {
        ensure!(
            self.early.is_some_and(|status| !status.success()),
            "it runs: {}",
            self.log
        );
        self.logs(words)
    }

    /// Checks that the agent ran, and that its log has all these words.
    fn runs(&self, words: &[&str]) -> Result<()> {
        ensure!(self.early.is_none(), "{:?}: {}", self.early, self.log);
        self.logs(words)
    }

    fn logs(&self, words: &[&str]) -> Result<()> {
        ensure!(!self.log.contains("panicked"), "{}", self.log);
        // An abort or a segfault ends it by a signal.
        let is_orderly = self.early.is_none_or(|status| status.code() == Some(1));
        ensure!(is_orderly, "{:?}: {}", self.early, self.log);
        for word in words {
            ensure!(self.log.contains(word), "{word:?} is missing: {}", self.log);
        }
        Ok(())
    }
}

/// Runs an agent of a mesh of two, with its own state directory. `change` can first cause a problem there.
fn agent(change: impl FnOnce(&Path) -> Result<()> + Send, limits: &[&str]) -> Result<Outcome> {
    let detector = options(2)?.detector;
    in_own_mounts(|| {
        let folder = tempfile::tempdir()?;
        let at = |name: &str| folder.path().join(name);
        let state = at("state");
        fs::create_dir(&state)?;
        fs::set_permissions(&state, Permissions::from_mode(0o700))?;
        let keygen = |name: &str, state: &Path| -> Result<String> {
            let mut command = Command::new(&detector);
            command
                .args(["keygen", "--node-name", name, "--state-dir"])
                .arg(state);
            let output = command.output()?;
            ensure!(
                output.status.success(),
                "{}",
                String::from_utf8_lossy(&output.stderr)
            );
            Ok(String::from_utf8(output.stdout)?)
        };
        let own = keygen("n1", &state)?.replace("ADDRESS", "10.0.0.1");
        let other = keygen("n2", &at("other"))?.replace("ADDRESS", "10.0.0.2");
        fs::write(at("roster.toml"), format!("{own}\n{other}"))?;
        change(&state)?;
        let network = Namespace::create("surroundings")?;
        let mut command = Command::new("prlimit");
        command.args(limits).arg("--").arg(&detector);
        command
            .args([
                "agent",
                "--node-name=n1",
                "--echo=user",
                "--softirq=leave",
                "--kubelet-healthz=off",
                "--roster",
            ])
            .arg(at("roster.toml"))
            .arg("--state-dir")
            .arg(&state)
            .arg("--status-socket")
            .arg(at("status"))
            .stderr(File::create(at("log"))?);
        network.enter_command(&mut command);
        let mut child = command.spawn().context("prlimit")?;
        let mut early = None;
        let outcome = until("the agent ends or answers", WAIT_LIMIT, || {
            early = child.try_wait()?;
            Ok(early.is_some() || read_status::<AgentView>(&at("status")).is_ok())
        });
        if early.is_none() {
            child.kill()?;
            child.wait()?;
        }
        outcome?;
        let log = fs::read_to_string(at("log"))?;
        Ok(Outcome { early, log })
    })
}

#[test]
fn agent_replaces_a_damaged_key_file_and_refuses_an_exposed_one() -> Result<()> {
    let key = |state: &Path| state.join("key");
    agent(|_| Ok(()), &[])?.runs(&[]).context("nothing is wrong")?;
    for damage in [&b""[..], b"{\"version\":1", &[0xff; 10], &[0xff; 5_000]] {
        agent(|state| Ok(fs::write(key(state), damage)?), &[])?
            .runs(&["key file is damaged", "created a key"])
            .with_context(|| format!("{} bytes", damage.len()))?;
    }
    agent(
        |state| Ok(fs::set_permissions(key(state), Permissions::from_mode(0o644))?),
        &[],
    )?
    .refuses(&["/state/key", "0644", "chmod"])
    .context("world-readable")?;
    agent(|state| Ok(chown(key(state), Some(1), None)?), &[])?
        .refuses(&["/state/key", "user 1", "chown"])
        .context("another user's")?;
    let later = r#"{"version":2,"node_uid":"n","secret":""}"#;
    agent(|state| Ok(fs::write(key(state), later)?), &[])?
        .refuses(&["/state/key", "version 2", "restore it"])
        .context("the key of a later release")
}

#[test]
fn agent_reports_a_full_or_read_only_disk() -> Result<()> {
    let tiny = |state: &Path| -> Result<()> {
        mount(
            "tiny",
            state,
            "tmpfs",
            MountFlags::empty(),
            Some(c"size=4k,mode=700"),
        )?;
        Ok(fs::write(state.join("incidents.jsonl"), [0; 4_096])?)
    };
    agent(tiny, &[])?
        .refuses(&["/state/key", "No space left"])
        .context("a full disk, and no key on it")?;
    let read_only = |state: &Path| -> Result<()> {
        mount("tiny", state, "tmpfs", MountFlags::RDONLY, Some(c"mode=700"))?;
        Ok(())
    };
    agent(read_only, &[])?
        .refuses(&["/state/key", "Read-only file system"])
        .context("a read-only disk, and no key on it")?;
    let corrupt = |state: &Path| -> Result<()> {
        for name in ["roster.json", "incidents.jsonl"] {
            fs::write(state.join(name), "{\"half")?;
            fs::set_permissions(state.join(name), Permissions::from_mode(0o600))?;
        }
        Ok(())
    };
    agent(corrupt, &[])?.runs(&[]).context("half a roster's copy")
}

#[test]
fn short_subcommand_does_not_panic_without_descriptors() -> Result<()> {
    for descriptors in 4..=12 {
        let mut command = Command::new("prlimit");
        command.env_clear().arg(format!("--nofile={descriptors}"));
        let output = command.arg(options(2)?.detector).arg("give-back").output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(error.starts_with("error: "), "with {descriptors}: {error}");
    }
    Ok(())
}

#[test]
fn agent_does_not_panic_when_its_limits_are_too_small() -> Result<()> {
    for limit in (4..=12).map(|descriptors| format!("--nofile={descriptors}")) {
        agent(|_| Ok(()), &[&limit])?.logs(&[]).context(limit)?;
    }
    // Linux limits threads only for a real user other than root, and without these capabilities.
    let as_user = [
        "--",
        "setpriv",
        "--ruid=65533",
        "--bounding-set=-sys_admin,-sys_resource",
    ];
    agent(|_| Ok(()), &[&["--nproc=1"], &as_user[..]].concat())?
        .refuses(&["thread"])
        .context("one thread")?;
    agent(|_| Ok(()), &["--nofile=8"])?
        .refuses(&["Too many open files"])
        .context("eight descriptors")
}
