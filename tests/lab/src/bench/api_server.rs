//! `lab bench api-server`: measures memory of stewards, load of a real API server and time to the first write in a large cluster.
//!
//! Most Nodes are only objects. They have no agent, and so no key and no verdict. The stewards count only members with a
//! key, so the storm guard and the quorum work as in a cluster of the few real hosts.

mod figures;
mod kubelets;
mod objects;
mod processes;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::ApiServerOptions;

use self::figures::{Death, check_first_writes};
use self::kubelets::Kubelets;
use self::processes::{CpuMeter, steward_memory, stewards};
use crate::detector::NAMESPACE;
use crate::failover::round::{await_alive, heal};
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, Options};
use crate::pods::incidents;
use crate::progress::Progress;
use crate::topology::STEWARDS;
use crate::wait::until;

/// Number of real hosts. Each has an agent and a steward.
const HOSTS: u8 = 3;
/// Number of measurements with stewards, and of those without.
const WINDOWS: usize = 2;
/// Wait after the stewards have started or ended, until their lists and watches are done.
const SETTLE: Duration = Duration::from_secs(10);
/// Time limit of waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);
/// Time limit from a power cut to the taint.
const DEATH_LIMIT: Duration = Duration::from_secs(10);
/// Most Nodes for which the addresses are enough.
const MAX_NODES: u32 = 10_000;

/// Runs the bench. After a failure, it removes the whole cluster too.
pub(super) fn run(options: &ApiServerOptions, detector: &Path) -> Result<ExitCode> {
    ensure!(
        (1..=MAX_NODES).contains(&options.nodes),
        "--nodes {}: 1 to {MAX_NODES} are allowed",
        options.nodes
    );
    ensure!(options.kills > 0, "--kills 0: at least 1 is needed");
    let config = json!({"nodes": options.nodes, "pods": options.nodes, "endpoint_slices": objects::slices(options.nodes),
        "lease_seconds": options.lease_seconds, "kills": options.kills});
    detector_bench::run("api-server", config, options.json.as_deref(), |report| {
        measure(options, detector, report)
    })
}

fn measure(options: &ApiServerOptions, detector: &Path, report: &mut Report) -> Result<()> {
    let mut progress = Progress::terminal();
    let lab_options = Options::unique("bench")
        .with_nodes(HOSTS)
        .with_detector(DetectorOptions::new(detector, "lan", "enforce"));
    let lab = Lab::up(&lab_options, &Launcher::this(), &mut progress)?;
    // Without stewards, the objects are created faster: nobody writes the roster again for each group of new Nodes.
    scale_stewards(&lab, 0)?;
    let mut kubelets = Kubelets::start(&lab, options, &mut progress)?;
    let window = Duration::from_secs(options.seconds);
    for _ in 0..WINDOWS {
        for (word, stewards) in [("without", 0), ("with", STEWARDS)] {
            progress.stage(&format!("API server {word} stewards"), |_| {
                scale_stewards(&lab, stewards)?;
                let percent = measure_api_server(&lab, window)? * 100.0;
                report.push(format!("api_server/cpu/{word}_stewards"), Unit::Percent, percent);
                kubelets.check()
            })?;
        }
    }
    for memory in steward_memory(&lab.state()?)? {
        report.push("steward/memory", Unit::MiB, memory.now_mib);
        report.push("steward/peak_memory", Unit::MiB, memory.peak_mib);
    }
    for kill in 0..options.kills {
        let victim = format!("node-{}", kill % usize::from(HOSTS) + 1);
        progress.stage(&format!("{victim} lost its power and came back"), |_| {
            cut_power(&lab, &victim)?.add_to(report);
            kubelets.check()
        })?;
    }
    kubelets.stop()?;
    lab.down()?;
    check_first_writes(report)
}

/// Sets the number of stewards, and waits until they run and hear all hosts.
fn scale_stewards(lab: &Lab, count: usize) -> Result<()> {
    let replicas = format!("--replicas={count}");
    lab.kubectl(&["-n", NAMESPACE, "scale", "deployment", "steward", &replicas])?;
    if count > 0 {
        return await_alive(lab, LIMIT);
    }
    until("all stewards end", LIMIT, || {
        Ok(stewards(&lab.state()?)?.is_empty())
    })
}

/// Returns the share of one processor that the API server uses.
fn measure_api_server(lab: &Lab, window: Duration) -> Result<f64> {
    std::thread::sleep(SETTLE);
    let meter = CpuMeter::of_api_server(&lab.state()?)?;
    std::thread::sleep(window);
    meter.share()
}

/// Cuts the power of a host, waits for the taint, and boots the host again.
fn cut_power(lab: &Lab, victim: &str) -> Result<Death> {
    await_alive(lab, LIMIT)?;
    let cut = lab.cut(victim)?;
    let state = lab.state()?;
    let (mut entries, mut death) = (Vec::new(), None);
    until("a steward taints the dead node", DEATH_LIMIT, || {
        entries = incidents(lab, &state, cut.started)?;
        entries.retain(|entry| entry.node == victim);
        death = Death::new(cut.started, &entries);
        Ok(death.is_some())
    })
    .with_context(|| format!("{entries:#?}"))?;
    heal(lab, victim, LIMIT)?;
    death.context("no death")
}
