//! Paths of the programs and test programs that cargo built. cargo names them in its JSON messages.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::command::tool;
use crate::host::steps::Log;

/// All programs of one build.
#[derive(Default)]
pub(crate) struct Artifacts {
    pub(crate) tests: Vec<Program>,
    /// By name: the detector, and the programs that tests start.
    binaries: BTreeMap<String, PathBuf>,
    /// Compiled crates that cargo could use again.
    fresh_units: usize,
    units: usize,
}

/// A test program.
pub(crate) struct Program {
    pub(crate) package: String,
    pub(crate) name: String,
    folder: PathBuf,
    pub(crate) executable: PathBuf,
}

impl Program {
    pub(crate) fn title(&self) -> String {
        format!("{} {}", self.package, self.name)
    }

    /// Starts the program as cargo does: in the folder of its package.
    pub(crate) fn command(&self) -> Command {
        let mut command = tool(&self.executable);
        command
            .current_dir(&self.folder)
            .env("CARGO_MANIFEST_DIR", &self.folder);
        command
    }
}

impl Artifacts {
    /// Runs a `cargo build` that has selected its programs and tests.
    pub(crate) fn build(build: &mut Command, log: &Log) -> Result<Self> {
        build.args(["--locked", "--message-format=json-render-diagnostics"]);
        let mut artifacts = Self::default();
        for line in log.capture(build)?.lines() {
            artifacts.read_message(&serde_json::from_str(line).context("a message of cargo")?)?;
        }
        Ok(artifacts)
    }

    /// Reads one line of cargo's `--message-format=json`.
    fn read_message(&mut self, message: &Value) -> Result<()> {
        if message["reason"] != "compiler-artifact" {
            return Ok(());
        }
        self.units += 1;
        self.fresh_units += usize::from(message["fresh"] == true);
        let Some(executable) = message["executable"].as_str().map(PathBuf::from) else {
            return Ok(());
        };
        let text = |pointer: &str| {
            message
                .pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        let name = text("/target/name").to_owned();
        if message.pointer("/profile/test") == Some(&Value::Bool(true)) {
            let folder = Path::new(text("/manifest_path"))
                .parent()
                .context("a manifest has no folder")?
                .to_owned();
            self.tests.push(Program {
                package: package_name(text("/package_id")).to_owned(),
                name,
                folder,
                executable,
            });
        } else if text("/target/kind/0") == "bin" {
            self.binaries.insert(name, executable);
        }
        Ok(())
    }

    /// The share of the build that cargo did not have to compile.
    pub(crate) fn summary(&self) -> String {
        format!("{} of {} units fresh", self.fresh_units, self.units)
    }

    /// The path of a program.
    pub(crate) fn binary(&self, name: &str) -> Result<&Path> {
        let path = self.binaries.get(name);
        Ok(path.with_context(|| format!("cargo built no program {name}"))?)
    }

    /// The test program of this package and name.
    pub(crate) fn test(&self, package: &str, name: &str) -> Result<&Program> {
        self.tests
            .iter()
            .find(|test| test.package == package && test.name == name)
            .with_context(|| format!("cargo built no test program {name} of {package}"))
    }
}

/// The package in `path+file:///…/tests/lab#detector-lab@0.1.0`, or in `path+file:///…/detector#0.1.0`.
fn package_name(id: &str) -> &str {
    let (path, fragment) = id.split_once('#').unwrap_or((id, ""));
    match fragment.split_once('@') {
        Some((name, _version)) => name,
        None => path.rsplit('/').next().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Artifacts, package_name};

    #[test]
    fn package_id_gives_the_package_name() {
        assert_eq!(
            package_name("path+file:///w/tests/lab#detector-lab@0.1.0"),
            "detector-lab"
        );
        assert_eq!(package_name("path+file:///w/detector#0.1.0"), "detector");
    }

    #[test]
    fn artifacts_separate_tests_from_programs() {
        let artifact = |package: &str, kind: &str, name: &str, test: bool| {
            format!(
                r#"{{"reason":"compiler-artifact","package_id":"path+file:///w/{package}#0.1.0","manifest_path":"/w/{package}/Cargo.toml","target":{{"name":"{name}","kind":["{kind}"]}},"profile":{{"test":{test}}},"executable":"/t/{name}-{test}","fresh":{test}}}"#
            )
        };
        let mut artifacts = Artifacts::default();
        for line in [
            artifact("detector", "bin", "detector", false),
            artifact("detector", "bin", "detector", true),
            artifact("detector-lab", "test", "echo", true),
            r#"{"reason":"build-finished","success":true}"#.to_owned(),
        ] {
            artifacts
                .read_message(&serde_json::from_str(&line).unwrap())
                .unwrap();
        }
        assert_eq!(
            artifacts.binary("detector").unwrap().to_str(),
            Some("/t/detector-false")
        );
        assert_eq!(
            artifacts.test("detector-lab", "echo").unwrap().folder.to_str(),
            Some("/w/detector-lab")
        );
        assert!(artifacts.test("detector", "echo").is_err() && artifacts.binary("echo").is_err());
        assert_eq!(artifacts.summary(), "2 of 3 units fresh");
    }
}
