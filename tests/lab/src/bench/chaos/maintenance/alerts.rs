//! The shipped alerts in a real Prometheus. It runs in the hub, so no operation can drain or reboot it.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::operator::retry;
use super::schedule::HOSTS;
use crate::add_on::{self, AddOn};
use crate::kubeconfig::write_json;
use crate::lab::Lab;
use crate::netns::Namespace;
use crate::process::Running;
use crate::service::Service;
use crate::topology::STEWARDS;

const ADDRESS: &str = "127.0.0.1:9090";
/// The chart's ports for the metrics of agents and stewards.
const PORTS: [u16; 2] = [9273, 9274];

pub(super) struct Prometheus {
    hub: Namespace,
    _running: Running,
}

impl Prometheus {
    pub(super) fn start(lab: &Lab, rules: &Path) -> Result<Self> {
        let (program, hub) = (add_on::program(AddOn::Prometheus)?, lab.hub()?);
        let config = lab.layout().root().join("prometheus.json");
        let targets = HOSTS.map(|host| PORTS.map(|port| format!("{}:{port}", host.address())));
        let settings = json!({
            "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
            // Prometheus would take a missing file for one without rules.
            "rule_files": [rules.canonicalize()?],
            "scrape_configs": [{"job_name": "detector", "static_configs": [{"targets": targets.concat()}]}],
        });
        write_json(&config, &settings)?;
        let argv = [
            program.display().to_string(),
            format!("--config.file={}", config.display()),
            format!("--storage.tsdb.path={}", config.with_extension("data").display()),
            format!("--web.listen-address={ADDRESS}"),
        ];
        let mut command = Service::new("prometheus", &lab.layout().log("prometheus"), argv).command()?;
        hub.enter_command(&mut command);
        Ok(Self {
            hub,

            _running: Running::start(command)?,
        })
    }

    /// Waits for the metrics of all stewards, without which no alert could fire.
    pub(super) fn await_stewards(&self, limit: Duration) -> Result<()> {
        let deadline = Instant::now() + limit;
        retry(&|| Instant::now() > deadline, || {
            let stewards = self.query(r#"node_failure_detector_build_info{role="steward"}"#)?;
            ensure!(
                stewards.len() == STEWARDS,
                "Prometheus finds only the stewards {stewards:?}"
            );
            Ok(())
        })
    }

    /// The critical alerts that fire, or will if their cause lasts.
    pub(super) fn active(&self) -> Result<BTreeSet<String>> {
        self.alerts(r#"ALERTS{severity="critical"}"#)
    }

    /// The critical alerts that have fired at any time since then.
    pub(super) fn fired(&self, since: Instant) -> Result<BTreeSet<String>> {
        let ms = since.elapsed().as_millis();
        self.alerts(&format!(
            r#"max_over_time(ALERTS{{severity="critical",alertstate="firing"}}[{ms}ms])"#
        ))
    }

    fn alerts(&self, series: &str) -> Result<BTreeSet<String>> {
        self.query(&format!("max without (alertstate, severity) ({series})"))
    }

    /// The labels of each result.
    fn query(&self, expression: &str) -> Result<BTreeSet<String>> {
        let results = add_on::query(self.hub.enter(|| TcpStream::connect(ADDRESS))??, expression)?;
        Ok(results
            .iter()
            .filter_map(|result| Some(result.get("metric")?.to_string()))
            .collect())
    }
}
