//! Runs `detector doctor` on a host of a mesh, in the same way as the host's agent.

use std::collections::BTreeMap;
use std::process::{Command, Output};

use anyhow::{Context, Result};
use detector::doctor::Level;
use serde::Deserialize;

use super::Mesh;

/// Output of `detector doctor`.
#[derive(Debug, Clone)]
pub struct DoctorReport {
    /// Its exit code.
    pub code: Option<i32>,
    /// Its findings, by feature.
    pub findings: BTreeMap<String, Finding>,
}

/// The finding about one feature, with the fields that are needed here.
#[derive(Debug, Clone, Deserialize)]
pub struct Finding {
    feature: String,
    /// Whether the feature is there, in whole or in part.
    pub level: Level,
    /// Text about what is there or what is missing.
    pub found: String,
}

impl DoctorReport {
    /// Reads the findings from the JSON output.
    pub fn of(output: &Output) -> Result<Self> {
        let findings: Vec<Finding> =
            serde_json::from_slice(&output.stdout).with_context(|| format!("the doctor: {output:?}"))?;
        let by_feature = findings
            .into_iter()
            .map(|finding| (finding.feature.clone(), finding));
        Ok(Self {
            code: output.status.code(),
            findings: by_feature.collect(),
        })
    }
}

impl Mesh {
    /// Runs `detector doctor` in the namespaces of a host, with the same capabilities and flags as its agent.
    pub fn run_doctor(&self, name: &str) -> Result<DoctorReport> {
        let host = self.host(name)?;
        let process = host.process()?.with_context(|| format!("{name} runs no agent"))?;
        let lack = self
            .options
            .missing_features
            .get(name)
            .cloned()
            .unwrap_or_default();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--target={}", process.as_raw_pid()))
            .args(["--mount", "--net", "--pid", "--"])
            .args(lack.before)
            .arg(self.files.detector())
            .args(["doctor", "--output=json", "--echo", &self.options.echo])
            .arg(format!("--roster={}", self.files.roster().display()))
            .arg(format!("--status-socket={}", self.files.socket(name).display()))
            .args(lack.flags);
        let output = command.output().context("starting nsenter")?;
        DoctorReport::of(&output).with_context(|| format!("on {name}"))
    }

    /// Returns everything that an agent or steward has logged so far.
    pub fn log(&self, name: &str) -> Result<String> {
        let path = self.files.log(name);
        std::fs::read_to_string(&path).with_context(|| path.display().to_string())
    }
}
