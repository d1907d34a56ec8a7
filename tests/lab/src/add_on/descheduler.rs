//! The descheduler, with the default policy of its chart. It runs in the lab's hub, so that it sees each node during that node's gap.
//!
//! It makes a dry run. Its other plugins would otherwise spread the pods that a test has placed, in each mode of the stewards.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::go_program;
use crate::lab::Lab;
use crate::process::{self, Running};
use crate::wait::until;

const LIMIT: Duration = Duration::from_secs(60);

/// The plugin that looks at taints.
const PLUGIN: &str = "RemovePodsViolatingNodeTaints";

/// A descheduler that runs until it is dropped.
#[derive(Debug)]
pub struct Descheduler {
    process: Running,
    log: PathBuf,
}

impl Descheduler {
    /// Starts it, and waits for its first round. The chart has a round every two minutes, but this one must meet each short taint.
    pub fn start(lab: &Lab) -> Result<Self> {
        let root = lab.layout().root();
        let (policy, log) = (root.join("descheduler.yaml"), root.join("descheduler.log"));
        fs::write(&policy, default_policy(lab)?)?;
        let mut command = lab.hub()?.command(go_program::find("descheduler")?);
        process::die_with_parent(&mut command);
        command.args([
            "--dry-run",
            "--descheduling-interval=250ms",
            "--secure-port=0",
            "--v=1",
        ]);
        command.arg("--policy-config-file").arg(policy);
        command
            .arg("--client-connection-kubeconfig")
            .arg(lab.layout().kubeconfig("admin"));
        command.stderr(File::create(&log)?);
        let mut started = Self {
            process: Running::start(command)?,
            log,
        };
        until("the descheduler has made a round", LIMIT, || {
            Ok(started.read_log()?.contains("Number of evictions"))
        })?;
        Ok(started)
    }

    /// The pods that it has chosen to evict because of a taint.
    pub fn evicted(&mut self) -> Result<BTreeSet<String>> {
        let log = self.read_log()?;
        let lines = log
            .lines()
            .filter(|line| line.contains("Evicted pod") && line.contains(PLUGIN));
        let pods = lines.filter_map(|line| line.split_once(" pod=\"")?.1.split('"').next());
        Ok(pods.map(str::to_owned).collect())
    }

    fn read_log(&mut self) -> Result<String> {
        let log = fs::read_to_string(&self.log)?;
        ensure!(
            self.process.child().try_wait()?.is_none(),
            "the descheduler has ended: {log}"
        );
        Ok(log)
    }
}

fn default_policy(lab: &Lab) -> Result<String> {
    let mut helm = lab.helm_command()?;
    helm.args([
        "template",
        "descheduler",
        "--namespace=default",
        "--show-only=templates/configmap.yaml",
    ]);
    let chart = go_program::find("descheduler-definitions/chart")?;
    lab.apply(&process::output(helm.arg(chart), LIMIT)?)?;
    let map: Value = serde_json::from_str(&lab.kubectl(&["get", "configmap/descheduler", "-o=json"])?)?;
    let policy = map.pointer("/data/policy.yaml").and_then(Value::as_str);
    let policy = policy.filter(|policy| policy.contains(PLUGIN));
    Ok(policy
        .with_context(|| format!("its chart does not enable {PLUGIN}: {map}"))?
        .to_owned())
}
