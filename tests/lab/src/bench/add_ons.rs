//! `lab bench failover --addons`: the series `addons/*`. One of four nodes dies beside real add-ons, with the option
//! `release-pods` and with Kubernetes alone. The series hold times from the fault, in ms.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;

use super::failover::phase;
use crate::failover::add_ons::{self, CutResults, GangTimes};
use crate::failover::await_alive;
use crate::lab::{Lab, Launcher};
use crate::progress::Progress;
use crate::workload::while_cordoned;

/// Time limit from the cut until the gangs run again.
const OURS_LIMIT: Duration = Duration::from_secs(60);
/// The same with Kubernetes alone, which evicts pods after about 350 s.
const STOCK_LIMIT: Duration = Duration::from_secs(390);
/// Time limit of a restart of the stewards.
const RESTART_LIMIT: Duration = Duration::from_secs(120);
/// Prefix of the series with Kubernetes alone, under which a gang may never run again.
const STOCK: &str = "addons/stock";

/// Measures this number of cuts, as many failures of pods on a living node, and one cut with Kubernetes alone.
pub(super) fn run(wanted: &FailoverOptions, rounds: usize, detector: &Path) -> Result<ExitCode> {
    let config = json!({"nodes": 4, "stewards": 3, "addons": rounds, "profile": wanted.profile, "request_limit_ms": 250,
        "requests_per_second": 100, "stock_limit_s": STOCK_LIMIT.as_secs(),
        "restart": "from the failure of the lost pod in the API until all pods of its run are Ready"});
    super::run_failover(config, wanted, |report| measure(wanted, rounds, detector, report))
}

fn measure(wanted: &FailoverOptions, rounds: usize, detector: &Path, report: &mut Report) -> Result<()> {
    let lab = Lab::up(
        &add_ons::options(detector, &wanted.profile),
        &Launcher::this(),
        &mut Progress::terminal(),
    )?;
    add_ons::install(&lab)?;
    for number in 0..rounds {
        add_gangs(report, "addons/living", &add_ons::fail_pods(&lab)?);
        let cut = add_ons::cut(&lab, phase(number), OURS_LIMIT)?;
        add_cut(report, "addons", &cut);
        add_ons::heal(&lab)?;
        // Stewards remember deaths, and the recovery time of a node doubles with each one. None may move to the victim.
        while_cordoned(&lab, &[&add_ons::victim()], || {
            lab.restart_stewards()?;
            await_alive(&lab, RESTART_LIMIT)
        })?;
    }
    if !wanted.skip_stock {
        lab.set_paused(true)?;
        add_cut(report, STOCK, &add_ons::cut(&lab, phase(0), STOCK_LIMIT)?);
    }
    lab.down()
}

fn add_gangs(report: &mut Report, prefix: &str, gangs: &BTreeMap<&str, GangTimes>) {
    for (run, times) in gangs {
        let steps = [
            ("failed", times.failed_ms),
            ("running", times.running_ms),
            ("restart", times.restart_ms()),
        ];
        eprintln!("{prefix}/{run}: {steps:.0?}");
        for (step, ms) in steps {
            report
                .extend(format!("{prefix}/{run}/{step}"), Unit::Ms, ms)
                .may_be_empty_if(prefix == STOCK);
        }
    }
}

fn add_cut(report: &mut Report, prefix: &str, cut: &CutResults) {
    report.false_verdicts += cut.false_verdicts;
    add_gangs(report, prefix, &cut.gangs);
    for (name, ms) in [
        ("traefik/client_window", cut.ingress.last_ms),
        ("traefik/error_window", cut.ingress_errors.last_ms),
        ("traefik/last_answer", Some(cut.last_answer_ms)),
        ("coredns/client_window", cut.lookups.last_ms),
    ] {
        report.push(format!("{prefix}/{name}"), Unit::Ms, ms.unwrap_or(0.0));
    }
}
