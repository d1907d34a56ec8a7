//! `lab bench failover --sick`: the series `sick/*`. One of four nodes turns sick, with the option `evacuate` and with
//! Kubernetes alone. The series hold times from the fault, in ms. Those with `few_ports` are of a second client, which reuses 32
//! source ports. Its `late_failures` are the requests that fail from 2 s after the pods have left their Service.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;

use super::failover::phase;
use crate::client::{ErrorWindow, Query};
use crate::failover::round::{await_alive, await_recovery};
use crate::failover::sickness::{Sickness, client_beside, evacuating, late_failures, serving};
use crate::failover::timeline::false_verdicts;
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::options::{DetectorOptions, Options};
use crate::pods::incidents;
use crate::progress::Progress;
use crate::topology::spare_client;
use crate::wait::until;
use crate::workload::{await_returned_pods, crowd_nginx, deploy_nginx};

/// It is always the same node, because those that have got evacuated pods are not evacuated.
const VICTIM: &str = "node-4";
/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);
/// A fault lasts until its pods are out of their Service, but at most for this time.
const LONGEST: Duration = Duration::from_secs(70);
/// The client goes on for this time afterwards, in which the pods are evicted.
const AFTER: Duration = Duration::from_secs(5);
/// Prefix of the series with Kubernetes alone, which never notices most faults.
const STOCK: &str = "sick/stock";

/// What came of one fault.
struct Sample {
    /// When no pod of the node was Ready any more.
    out_ms: Option<f64>,
    errors: ErrorWindow,
    few_ports: ErrorWindow,
    /// The [`late_failures`] of that client. None: the pods have stayed in their Service.
    late_failures: Option<usize>,
    /// Verdicts that call for a remediation. Each one is false, as all hosts answer.
    false_verdicts: usize,
}

/// Measures each fault, or those of `--only`, this often, and once with Kubernetes alone.
pub(super) fn run(wanted: &FailoverOptions, rounds: usize, detector: &Path) -> Result<ExitCode> {
    let names = Sickness::ALL.map(Sickness::name);
    for name in &wanted.only {
        ensure!(
            names.contains(&name.as_str()),
            "--only {name}: the faults are {}",
            names.join(", ")
        );
    }
    let config = json!({"nodes": 4, "stewards": 3, "pods": 6, "pods_on_the_node": 2, "sick": rounds, "profile": wanted.profile,
        "request_limit_ms": 250, "requests_per_second": 100, "longest_fault_s": LONGEST.as_secs(),
        "failed_requests": "a number of requests, and no time"});
    super::run_failover(config, wanted, |report| measure(wanted, rounds, detector, report))
}

fn measure(wanted: &FailoverOptions, rounds: usize, detector: &Path, report: &mut Report) -> Result<()> {
    let ours = evacuating(DetectorOptions::new(detector, &wanted.profile, "enforce"));
    let options = Options::unique("sick").with_nodes(4).with_detector(ours);
    let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
    deploy_nginx(&lab, LIMIT)?;
    let mut addresses = (0..).map(spare_client);
    let mut series =
        |prefix, sickness, rounds| series(&lab, prefix, sickness, (&mut addresses).take(rounds), report);
    let mut faults = Sickness::ALL.to_vec();
    faults.retain(|fault| wanted.only.is_empty() || wanted.only.iter().any(|only| only == fault.name()));
    for &sickness in &faults {
        series("sick", sickness, rounds)?;
    }
    if !wanted.skip_stock {
        lab.reconfigure(&DetectorOptions::new(detector, &wanted.profile, "observe"))?;
        for sickness in faults {
            series(STOCK, sickness, 1)?;
        }
    }
    lab.down()
}

/// Measures one round from each address.
fn series(
    lab: &Lab,
    prefix: &str,
    sickness: Sickness,
    addresses: impl Iterator<Item = Ipv4Addr>,
    report: &mut Report,
) -> Result<()> {
    let name = format!("{prefix}/{}", sickness.name());
    for (number, address) in addresses.enumerate() {
        lab.send_from(address)?;
        let sample = round(lab, sickness, number)?;
        eprintln!("{name}: out after {:.0?} ms; {:?}", sample.out_ms, sample.errors);
        report.false_verdicts += sample.false_verdicts;
        report
            .extend(format!("{name}/out"), Unit::Ms, sample.out_ms)
            .may_be_empty_if(prefix == STOCK);
        for (client, errors) in [("", sample.errors), ("/few_ports", sample.few_ports)] {
            let window = errors.last_ms.unwrap_or(0.0);
            report.push(format!("{name}{client}/client_window"), Unit::Ms, window);
            report.count(format!("{name}{client}/failed_requests"), errors.failed);
        }
        if let Some(failures) = sample.late_failures {
            report.count(format!("{name}/few_ports/late_failures"), failures);
        }
    }
    Ok(())
}

fn round(lab: &Lab, sickness: Sickness, number: usize) -> Result<Sample> {
    sickness.prepare(lab, VICTIM)?;
    crowd_nginx(lab, VICTIM, 2, LIMIT)?;
    await_alive(lab, LIMIT)?;
    sickness.settle();
    let client = client_beside(lab, VICTIM, Query::Get)?;
    let few_ports = client_beside(lab, VICTIM, Query::GetFromFewPorts)?;
    std::thread::sleep(phase(number));
    let began = Moment::now();
    let (out, requests, few_ports) = sickness.during(lab, VICTIM, || {
        let mut out = None;
        until("the fault is over", LIMIT, || {
            let is_out = serving(lab, "nginx-")?.iter().all(|node| node != VICTIM);
            let now = Moment::now();
            out = is_out.then_some(now);
            Ok(is_out || now.ms_since(began) >= LONGEST.as_secs_f64() * 1e3)
        })?;
        std::thread::sleep(AFTER);
        Ok((out, client.stop()?, few_ports.stop()?))
    })?;
    await_recovery(lab, VICTIM, LIMIT)?;
    await_returned_pods(lab, LIMIT)?;
    let records = incidents(lab, &lab.state()?, began)?;
    Ok(Sample {
        out_ms: out.map(|out| out.ms_since(began)),
        errors: ErrorWindow::since(began, &requests),
        few_ports: ErrorWindow::since(began, &few_ports),
        late_failures: out.map(|out| late_failures(&few_ports, out).len()),
        // A sick node lives, so no node is a victim.
        false_verdicts: false_verdicts(&[], began, &records),
    })
}
