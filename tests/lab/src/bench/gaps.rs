//! `lab bench failover --gaps`: the series `gap/*`. The network loses a healthy node that runs the only pod of a
//! Service. Its twin runs on the same node, in a namespace that the stewards only observe. So each gap also shows what
//! it would have cost without them.

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;

use super::failover::phase;
use crate::client::{Client, ErrorWindow, await_pods};
use crate::control::HostState;
use crate::failover::gap::{Cost, Gap, Reaction, ServiceWatch, single_pod};
use crate::failover::round::{await_alive, await_recovery};
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::options::{DetectorOptions, EnvVar, Options};
use crate::progress::Progress;

/// Lengths of the gaps in ms: below the wait for the confirmation in profile `lan`, above it, and above all our waits.
const LENGTHS: [u32; 3] = [400, 3_000, 20_000];
/// Time limit of the waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);
/// Maximum number of gaps without a verdict. They prove nothing, and are repeated.
const MAX_REPEATED: usize = 5;
/// The namespace in which the stewards act.
const ENFORCED: &str = "default";
/// The namespace of the twins.
const OBSERVED: &str = "observed";

/// A node, and the NodePorts of its pod and of the twin.
struct Node {
    host: HostState,
    ports: [u16; 2],
}

/// What came of one gap.
struct Sample {
    gap: Gap,
    reaction: Reaction,
    cost: Cost,
    /// Failed requests to the pod, and to its twin.
    failed: [usize; 2],
}

/// Measures this number of gaps of each length. The report is written after each gap, because the user may stop a long run.
pub(super) fn run(wanted: &FailoverOptions, gaps: usize, detector: &Path) -> Result<ExitCode> {
    let config = json!({"nodes": 3, "stewards": 3, "gaps": gaps, "profile": wanted.profile,
        "request_limit_ms": 250, "requests_per_second": 100,
        "failed_requests": "a number of requests, and no time",
        "observe": "a twin of the pod on the same node, in a namespace that is only observed"});
    super::run_failover(config, wanted, |report| {
        measure_in_lab(wanted, gaps, detector, report)
    })
}

fn measure_in_lab(wanted: &FailoverOptions, gaps: usize, detector: &Path, report: &mut Report) -> Result<()> {
    let mut options = DetectorOptions::new(detector, &wanted.profile, "enforce");
    options.steward_env.push(EnvVar::new(
        "DETECTOR_ENFORCE_NAMESPACES",
        &format!("kubernetes.io/metadata.name={ENFORCED}"),
    ));
    let options = Options::unique("gaps").with_detector(options);
    let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
    measure(&lab, &deploy(&lab)?, gaps, report)?;
    lab.down()
}

/// Nodes take turns. Each has a steward, which forgets all deaths at its reboot, so the recovery time does not grow.
fn measure(lab: &Lab, nodes: &[Node], gaps: usize, report: &mut Report) -> Result<()> {
    let mut repeated = 0;
    for (number, victim) in (1..).zip(nodes.iter().cycle()) {
        let Some(length_ms) = next_length(report, gaps) else {
            break;
        };
        let began = Instant::now();
        await_idle(lab, nodes)?;
        // Up to 200 ms, which covers the periods of the probes.
        std::thread::sleep(phase(number) / 25);
        let sample = Sample::measure(lab, nodes, victim, length_ms)?;
        let line = sample.line();
        report.false_verdicts += sample.reaction.timeline.false_verdicts;
        if sample.reaction.timeline.verdict.is_some() {
            sample.add_to(report, length_ms);
        } else {
            repeated += 1;
        }
        ensure!(
            repeated <= MAX_REPEATED,
            "{repeated} gaps had no verdict: is the window of the profile longer than {length_ms} ms?"
        );
        report.save()?;
        let rebooted = reboot(lab, &victim.host.name);
        let took = began.elapsed().as_secs_f64();
        eprintln!("{number:>3} {line}; the round took {took:.0} s");
        rebooted?;
    }
    Ok(())
}

/// Starts a pod and its twin on each node.
fn deploy(lab: &Lab) -> Result<Vec<Node>> {
    lab.kubectl(&["create", "namespace", OBSERVED])?;
    let deploy_on = |host: HostState| {
        let port = |namespace| -> Result<u16> {
            lab.apply(&single_pod(namespace, &host.name, &host.zone))?;
            let path = "jsonpath={.spec.ports[0].nodePort}";
            let port = lab.kubectl(&["-n", namespace, "get", "service", &host.name, "-o", path])?;
            port.parse().with_context(|| format!("NodePort {port:?}"))
        };
        let ports = [port(ENFORCED)?, port(OBSERVED)?];
        Ok(Node { host, ports })
    };
    lab.state()?.hosts.into_iter().map(deploy_on).collect()
}

/// Waits until the stewards find all nodes alive, and each node forwards requests to all pods.
fn await_idle(lab: &Lab, nodes: &[Node]) -> Result<()> {
    await_alive(lab, LIMIT)?;
    let client = lab.client()?;
    for port in nodes.iter().flat_map(|node| node.ports) {
        for node in nodes {
            await_pods(&client, (node.host.address, port).into(), 1, LIMIT)?;
        }
    }
    Ok(())
}

/// Gives a node a new boot, because a host that was heard again gets longer waits in the same one.
fn reboot(lab: &Lab, node: &str) -> Result<()> {
    lab.cut(node)?;
    lab.heal(node)?;
    await_recovery(lab, node, LIMIT)
}

impl Sample {
    /// Makes a gap, while two clients send requests through the other nodes.
    fn measure(lab: &Lab, nodes: &[Node], victim: &Node, length_ms: u32) -> Result<Self> {
        let name = &victim.host.name;
        let watch = |namespace| ServiceWatch::start(lab, namespace, name, name, LIMIT);
        let watches = [watch(ENFORCED)?, watch(OBSERVED)?];
        let [client, twin_client] = victim.ports.map(|port| {
            let others = nodes.iter().filter(|node| node.host.name != *name);
            let targets: Vec<SocketAddr> = others.map(|node| (node.host.address, port).into()).collect();
            Client::start(lab.client()?, &targets)
        });
        let (client, twin_client) = (client?, twin_client?);
        let gap = Gap::make(lab, name, |began| {
            let left_ms = f64::from(length_ms) - Moment::now().ms_since(began);
            std::thread::sleep(Duration::from_secs_f64(left_ms.max(0.0) / 1e3));
            Ok(())
        })?;
        gap.settle(&watches, LIMIT)?;
        let failed = |client: Client| anyhow::Ok(ErrorWindow::since(gap.began, &client.stop()?).failed);
        let failed = [failed(client)?, failed(twin_client)?];
        let [watch, twin_watch] = watches;
        let (cost, twin_cost) = (watch.stop(&gap)?, twin_watch.stop(&gap)?);
        let reaction = gap.reaction(lab)?;
        // The two pods have the only addresses of the node that can be refused.
        let (writes, refused) = (reaction.writes_to(OBSERVED), reaction.refused_addresses());
        ensure!(
            twin_cost == Cost::default() && writes.is_empty() && refused <= 1,
            "the twin was not left alone: {twin_cost:?}, {refused} refused addresses, {writes:#?}"
        );
        Ok(Self {
            gap,
            reaction,
            cost,
            failed,
        })
    }

    fn length(&self) -> f64 {
        self.gap.ended.ms_since(self.gap.began)
    }

    /// Time from the end of the gap until the pod was in its Service for good. None: it never left.
    fn back_after_gap(&self) -> Option<f64> {
        Some(self.cost.back? - self.length())
    }

    fn add_to(&self, report: &mut Report, length_ms: u32) {
        let name = |step| format!("gap/{length_ms}/{step}");
        let timeline = &self.reaction.timeline;
        report.push(name("length"), Unit::Ms, self.length());
        report.extend(name("verdict"), Unit::Ms, timeline.verdict);
        report.extend(name("tainted"), Unit::Ms, timeline.tainted);
        report
            .extend(name("confirmed"), Unit::Ms, timeline.confirmed)
            .may_be_empty();
        report.push(name("out_of_service"), Unit::Ms, self.cost.out_of_service_ms);
        report
            .extend(name("back_after_gap"), Unit::Ms, self.back_after_gap())
            .may_be_empty();
        report.count(name("failed_requests"), self.failed[0]);
        report.count(name("failed_requests_observe"), self.failed[1]);
    }

    fn line(&self) -> String {
        let ms = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
        let [failed, twin_failed] = self.failed;
        format!(
            "{}: gap {:.0}, verdict {}, confirmed {}, out of its Service for {:.0}, back {} ms after the gap; \
             {failed} failed requests, observed {twin_failed}",
            self.gap.victim,
            self.length(),
            ms(self.reaction.timeline.verdict),
            ms(self.reaction.timeline.confirmed),
            self.cost.out_of_service_ms,
            ms(self.back_after_gap()),
        )
    }
}

/// The length of the next gap. Lengths take turns, so that they have the same share of other work on this machine.
/// The order shifts in each turn, so that each node gets each length.
fn next_length(report: &Report, gaps: usize) -> Option<u32> {
    let count = |length: &u32| {
        let series = report.get(&format!("gap/{length}/length"));
        series.map_or(0, |series| series.samples.len())
    };
    let turn = LENGTHS.iter().map(count).min().filter(|turn| *turn < gaps)?;
    let mut lengths = LENGTHS;
    lengths.rotate_left(turn % LENGTHS.len());
    lengths.into_iter().find(|length| count(length) == turn)
}
