//! `lab bench failover --addons`: the series `addons/*`. One of four nodes dies beside real add-ons, with the option
//! `release-pods` and with Kubernetes alone. The series hold times from the fault, in ms.
#![expect(clippy::print_stdout, reason = "a table for a terminal")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use detector_controller::incident::Step;
use serde_json::json;
use xtask_options::FailoverOptions;

use super::failover::phase;
use crate::detector::NAMESPACE;
use crate::failover::add_ons::{self, CutResults, GangTimes};
use crate::failover::await_alive;
use crate::lab::{Lab, Launcher};
use crate::pods::incidents;
use crate::progress::Progress;
use crate::report::Report;
use crate::workload::while_cordoned;

/// Time limit from the cut until the gangs run again.
const OURS_LIMIT: Duration = Duration::from_secs(60);
/// The same with Kubernetes alone, which evicts pods after about 350 s.
const STOCK_LIMIT: Duration = Duration::from_secs(390);
/// Time limit of a restart of the stewards.
const RESTART_LIMIT: Duration = Duration::from_secs(120);

/// The samples of each series.
#[derive(Default)]
struct Samples(BTreeMap<String, Vec<f64>>);

impl Samples {
    fn add(&mut self, name: String, sample: Option<f64>) {
        eprintln!("{name}: {sample:.0?}");
        self.0.entry(name).or_default().extend(sample);
    }

    fn add_gangs(&mut self, prefix: &str, gangs: &BTreeMap<&str, GangTimes>) {
        for (run, times) in gangs {
            self.add(format!("{prefix}/{run}/failed"), times.failed_ms);
            self.add(format!("{prefix}/{run}/running"), times.running_ms);
            self.add(format!("{prefix}/{run}/restart"), times.restart_ms());
        }
    }

    fn add_cut(&mut self, prefix: &str, cut: &CutResults) {
        self.add_gangs(prefix, &cut.gangs);
        self.add(
            format!("{prefix}/traefik/client_window"),
            cut.ingress.last_ms.or(Some(0.0)),
        );
        self.add(
            format!("{prefix}/traefik/error_window"),
            cut.ingress_errors.last_ms.or(Some(0.0)),
        );
        self.add(format!("{prefix}/traefik/last_answer"), Some(cut.last_answer_ms));
        self.add(
            format!("{prefix}/coredns/client_window"),
            cut.lookups.last_ms.or(Some(0.0)),
        );
    }
}

/// Measures this number of cuts, as many failures of pods on a living node, and one cut with Kubernetes alone. After a failure,
/// it reports the results until then.
pub(super) fn run(wanted: &FailoverOptions, rounds: usize, detector: &Path) -> Result<ExitCode> {
    let mut report = Report::new(
        "failover",
        json!({"nodes": 4, "stewards": 3, "addons": rounds, "profile": wanted.profile, "request_limit_ms": 250,
               "requests_per_second": 100, "stock_limit_s": STOCK_LIMIT.as_secs(),
               "restart": "from the failure of the lost pod in the API until all pods of its run are Ready"}),
    );
    let lab = Lab::up(
        &add_ons::options(detector, &wanted.profile),
        &Launcher::this(),
        &mut Progress::terminal(),
    )?;
    add_ons::install(&lab)?;
    let mut samples = Samples::default();
    let mut measure = || -> Result<()> {
        for number in 0..rounds {
            samples.add_gangs("addons/living", &add_ons::fail_pods(&lab)?);
            let cut = add_ons::cut(&lab, phase(number), OURS_LIMIT)?;
            samples.add_cut("addons", &cut);
            let records = incidents(&lab, &lab.state()?, cut.at)?;
            let others = records.iter().filter(|record| record.node != add_ons::victim());
            report.false_verdicts += others
                .filter(|record| matches!(record.step, Step::Verdict { verdict, .. } if verdict.needs_remediation()))
                .count();
            add_ons::heal(&lab)?;
            // Stewards remember deaths, and the recovery time of a node doubles with each one. None may move to the victim.
            while_cordoned(&lab, &[&add_ons::victim()], || {
                lab.restart_stewards()?;
                await_alive(&lab, RESTART_LIMIT)
            })?;
        }
        if !wanted.skip_stock {
            let pause = r#"--patch={"data":{"paused":"Kubernetes alone"}}"#;
            lab.kubectl(&[
                "-n",
                NAMESPACE,
                "patch",
                "configmap",
                NAMESPACE,
                "--type=merge",
                pause,
            ])?;
            samples.add_cut("addons/stock", &add_ons::cut(&lab, phase(0), STOCK_LIMIT)?);
        }
        Ok(())
    };
    let measured = measure();
    samples
        .0
        .into_iter()
        .for_each(|(name, samples)| _ = report.add(name, samples));
    println!("{}", report.table());
    if let Some(path) = &wanted.json {
        report.write(path)?;
    }
    measured?;
    lab.down()?;
    Ok(ExitCode::SUCCESS)
}
