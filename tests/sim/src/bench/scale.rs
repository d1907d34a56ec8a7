//! How verdicts, traffic and API requests depend on the size of the cluster.

use std::process::ExitCode;

use anyhow::{Result, bail};
use detector_bench::Unit;
use serde_json::json;
use xtask_options::ScaleOptions;

use crate::cluster::{Cluster, Fault, MS, SECOND, Setup};
use crate::rng::Rng;
use crate::scenario::settled;
use crate::stats::Series;

/// Time without faults in which traffic and requests are counted, in seconds.
const IDLE: u64 = 10;

/// Time from one death of a node to its next one, if the bench is long enough.
const NODE_LIFE: u64 = 150 * SECOND;

/// Time for which a dead host is off.
const OFF: u64 = 400 * MS;

/// Time after the last death. The stewards undo its remediation in this time.
const RETURN: u64 = 12 * SECOND;

/// The figures of one size.
#[derive(Clone, Debug)]
pub struct Point {
    /// Number of nodes.
    pub n: u32,
    /// Median of the time from a death to the first verdict.
    pub verdict_p50_ms: f64,
    /// 99th percentile of this time.
    pub verdict_p99_ms: f64,
    /// IP traffic that a node sends while nothing happens. It includes the share of the stewards.
    pub tx_kib_s: f64,
    /// `Dead` verdicts about living hosts that broke the rule.
    pub false_verdicts: usize,
    /// `Dead` verdicts about living hosts that kept the rule.
    pub mistaken_verdicts: usize,
    /// API requests in an hour for each node while nothing happens.
    pub api_requests_idle: f64,
    /// API requests for one death, until the host has returned. If each node dies equally often, this is also the
    /// number of requests for each node and death.
    pub api_requests_death: f64,
}

/// The largest difference between two sizes, as a share of the smaller figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    /// Of the traffic of a node.
    pub tx_kib_s: f64,
    /// Of the API requests for each node.
    pub api_requests_death: f64,
}

/// Measures each size.
pub fn run(options: &ScaleOptions) -> Result<ExitCode> {
    let config = json!({"kills": options.kills, "seed": options.seed});
    detector_bench::run("scale", config, options.json.as_deref(), |report| {
        let mut points = Vec::new();
        for &nodes in &options.nodes {
            let point = measure(nodes, options.kills, options.seed)?;
            let name = |figure| format!("{nodes}/{figure}");
            report.push(name("verdict_p50"), Unit::Ms, point.verdict_p50_ms);
            report.push(name("verdict_p99"), Unit::Ms, point.verdict_p99_ms);
            report.push(name("tx_kib_s"), Unit::KiBPerSecond, point.tx_kib_s);
            report.push(name("api_requests_idle"), Unit::PerHour, point.api_requests_idle);
            report.push(name("api_requests_death"), Unit::Count, point.api_requests_death);
            report.count(name("mistaken_verdicts"), point.mistaken_verdicts);
            report.count(name("false_verdicts"), point.false_verdicts);
            report.false_verdicts += point.false_verdicts;
            points.push(point);
        }
        let spread = spread(&points);
        report.push("spread/traffic", Unit::Percent, spread.tx_kib_s * 100.0);
        report.push(
            "spread/requests",
            Unit::Percent,
            spread.api_requests_death * 100.0,
        );
        Ok(())
    })
}

/// Measures one size: first without faults, then with this number of deaths.
pub fn measure(nodes: u32, kills: usize, seed: u64) -> Result<Point> {
    let setup = Setup {
        replicas: Some(nodes as usize),
        is_never_suspect: true,
        is_strict: false,
        has_small_rosters: true,
        ..Setup::new(seed, nodes)
    };
    let mut cluster = settled(setup, 0.0);
    let (sent, requests) = (cluster.world().network.traffic().bytes, cluster.api().requests());
    let now = cluster.world().now();
    cluster.run(now + IDLE * SECOND);
    let sent = cluster.world().network.traffic().bytes - sent;
    let idle = cluster.api().requests();
    let verdicts = cause_deaths(&mut cluster, seed, kills, nodes);
    if verdicts.len() < kills {
        bail!(
            "{nodes} nodes: {} of {kills} deaths were not found within 0.4 s",
            kills - verdicts.len()
        );
    }
    Ok(Point {
        n: nodes,
        verdict_p50_ms: verdicts.percentile_ms(0.5),
        verdict_p99_ms: verdicts.percentile_ms(0.99),
        tx_kib_s: sent as f64 / 1_024.0 / IDLE as f64 / f64::from(nodes),
        false_verdicts: cluster.results().false_count(),
        mistaken_verdicts: cluster.results().mistaken_count(),
        api_requests_idle: (idle - requests) as f64 * 3_600.0 / IDLE as f64 / f64::from(nodes),
        api_requests_death: (cluster.api().requests() - idle) as f64 / kills as f64,
    })
}

/// Turns hosts off, and on again after 0.4 s. Each node dies equally often, so a large cluster has more deaths in the
/// same time. Returns the times from the deaths to their first verdicts.
fn cause_deaths(cluster: &mut Cluster, seed: u64, kills: usize, nodes: u32) -> Series {
    let mut rng = Rng::new(seed, 0x7363);
    let gap = NODE_LIFE / u64::from(nodes);
    let victims = rng.choose(nodes as usize, nodes);
    let mut deaths = Vec::new();
    for (nth, victim) in (0..).zip(victims.into_iter().cycle().take(kills)) {
        let died = cluster.world().now() + nth * gap + rng.below(gap);
        cluster.at(died, Fault::Crash(victim));
        cluster.at(died + OFF, Fault::Boot(victim));
        for steward in 0..cluster.stewards().len() {
            if cluster.stewards()[steward].host == victim {
                cluster.at(died + OFF + SECOND / 2, Fault::StartSteward(steward));
            }
        }
        deaths.push((died, victim));
    }
    let last = deaths.iter().map(|(died, _)| *died).max().unwrap_or_default();
    cluster.run(last + RETURN);
    let mut verdicts = Series::default();
    for (died, victim) in deaths {
        let first = cluster.results().first_dead(victim, died);
        if let Some(first) = first.filter(|first| first.at < died + OFF) {
            verdicts.push(first.at - died);
        }
    }
    verdicts
}

/// Compares the sizes with each other.
#[must_use]
pub fn spread(points: &[Point]) -> Spread {
    let between = |figure: fn(&Point) -> f64| {
        let figures = || points.iter().map(figure);
        let least = figures().fold(f64::INFINITY, f64::min);
        let most = figures().fold(0.0, f64::max);
        if least > 0.0 && least < most {
            most / least - 1.0
        } else {
            0.0
        }
    };
    Spread {
        tx_kib_s: between(|point| point.tx_kib_s),
        api_requests_death: between(|point| point.api_requests_death),
    }
}
