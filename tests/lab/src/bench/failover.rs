//! `lab bench failover`: makes many power cuts in one lab. The series hold times from the cut, in ms.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use detector_bench::Report;
use detector_core::names::MOVE_EARLY;
use serde_json::json;
use xtask_options::FailoverOptions;

use super::cuts::{self, Cuts};
use super::{gaps, groups, hang, returns, sick};
use crate::client::{Outcome, Request};
use crate::failover::connections::beside_changing_service;
use crate::failover::round::{Goal, Round, RoundResults, await_alive, heal};
use crate::failover::timeline::Timeline;
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, Options, ProxyOptions};
use crate::progress::Progress;
use crate::workload::{deploy_nginx, spread_nginx};

/// Time limit of waits for nodes, pods and stewards that are not measured.
const LIMIT: Duration = Duration::from_secs(120);
/// Time limit from the cut to Ready replacements, if the detector moves the pods.
const OURS_LIMIT: Duration = Duration::from_secs(30);
/// Time limit from the cut to not Ready, with the node controller's defaults (40 s, in steps of 5 s).
const STOCK_ENDPOINTS_LIMIT: Duration = Duration::from_secs(90);
/// Time limit from the cut to Ready replacements without the detector. `tolerationSeconds` is 300 s by
/// default.
const STOCK_WHOLE_LIMIT: Duration = Duration::from_secs(450);
/// Number of cuts without the detector that are measured only until the endpoints are gone.
const STOCK_ENDPOINTS_CUTS: usize = 5;
/// Requests that begin later than this should not fail because of the cut. In ms from the cut.
const LATE_MS: f64 = 350.0;
/// Number of late failures that a round prints. Kubernetes alone causes thousands.
const LATE_SHOWN: usize = 10;
/// Cuts in each busy series.
const BUSY_CUTS: usize = 5;
/// kube-proxy's `minSyncPeriod` by default, and in the series `busy100`, in ms.
const MIN_SYNC: (u64, u64) = (1_000, 100);

/// Runs all measurements.
pub(super) fn run(wanted: &FailoverOptions, detector: &Path) -> Result<ExitCode> {
    if let Some(count) = wanted.gaps {
        return gaps::run(wanted, count, detector);
    }
    if let Some(count) = wanted.groups {
        return groups::run(wanted, count, detector);
    }
    if let Some(count) = wanted.addons {
        return super::add_ons::run(wanted, count, detector);
    }
    if let Some(count) = wanted.all_in_one {
        return super::all_in_one::run(wanted, count, detector);
    }
    if let Some(count) = wanted.networks {
        return super::networks::run(wanted, count.into(), detector);
    }
    if let Some(count) = wanted.sick {
        return sick::run(wanted, count, detector);
    }
    let config = json!({"nodes": 3, "stewards": 3, "pods": 6, "kills": wanted.kills, "profile": wanted.profile,
        "stock": !wanted.skip_stock, "busy": !wanted.skip_busy, "returns": !wanted.skip_returns,
        "request_limit_ms": 250, "requests_per_second": 100,
        "cut": cuts::LEGEND, "stock_cut": "none is repeated: there it hardly matters"});
    super::run_failover(config, wanted, |report| {
        // As a part, it stays in the file when `--production` adds to it.
        report.part("failover", |report| measure_in_lab(wanted, detector, report))
    })
}

fn measure_in_lab(wanted: &FailoverOptions, detector: &Path, report: &mut Report) -> Result<()> {
    let options =
        Options::unique("bench").with_detector(DetectorOptions::new(detector, &wanted.profile, "enforce"));
    let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
    deploy_nginx(&lab, LIMIT)?;
    let mut bench = FailoverLab {
        lab: &lab,
        cuts: 0,
        false_verdicts: 0,
    };
    let measured = measure(wanted, detector, &mut bench, report);
    report.false_verdicts = bench.false_verdicts;
    measured?;
    lab.down()
}

fn measure(
    wanted: &FailoverOptions,
    detector: &Path,
    bench: &mut FailoverLab<'_>,
    report: &mut Report,
) -> Result<()> {
    // In turn, so that both have the same share of other work on this machine. Without `maxSurge`, pods are deleted
    // after a confirmation, and not handed over.
    let mut series = [("ours", 1), ("ours_by_delete", 0)]
        .map(|(name, surge)| (name, surge, Cuts::wanted(wanted.kills), Vec::new()));
    let mut outcome = Ok(());
    while outcome.is_ok() && series.iter().any(|(_, _, cuts, _)| !cuts.are_enough()) {
        for (_, surge, cuts, rounds) in series.iter_mut().filter(|(_, _, cuts, _)| !cuts.are_enough()) {
            outcome = bench
                .set_surge(*surge)
                .and_then(|()| bench.next_round(cuts, rounds));
            if outcome.is_err() {
                break;
            }
        }
    }
    for (name, _, cuts, rounds) in &series {
        if !rounds.is_empty() {
            add(report, name, rounds);
        }
        cuts.report(report, name);
    }
    outcome?;
    bench.set_surge(1)?;
    hang::measure(bench, detector, &wanted.profile, report)?;
    if !wanted.skip_returns {
        returns::measure(bench, report)?;
    }
    if !wanted.skip_busy && wanted.kills > 0 {
        for (name, min_sync) in [("busy", MIN_SYNC.0), ("busy100", MIN_SYNC.1)] {
            bench.lab.set_proxy(ProxyOptions {
                min_sync_ms: min_sync,
                ..ProxyOptions::default()
            })?;
            let (cuts, rounds) = bench.busy(BUSY_CUTS.min(wanted.kills))?;
            report.add(format!("{name}/client_window"), windows(&rounds));
            cuts.report(report, name);
        }
        bench.lab.set_proxy(ProxyOptions::default())?;
    }
    if !wanted.skip_stock {
        // Only Kubernetes acts from now on.
        bench
            .lab
            .reconfigure(&DetectorOptions::new(detector, &wanted.profile, "observe"))?;
        let mut goals = vec![(Goal::EndpointsGone, STOCK_ENDPOINTS_LIMIT); STOCK_ENDPOINTS_CUTS];
        goals.push((Goal::Replaced, STOCK_WHOLE_LIMIT));
        bench.stock("stock", &goals, report)?;
        bench.tolerate_nothing()?;
        bench.stock(
            "stock_toleration_0",
            &[(Goal::Replaced, STOCK_WHOLE_LIMIT)],
            report,
        )?;
    }
    Ok(())
}

/// A lab whose hosts are cut and healed repeatedly.
pub(super) struct FailoverLab<'a> {
    pub(super) lab: &'a Lab,
    cuts: usize,
    false_verdicts: usize,
}

impl FailoverLab<'_> {
    /// Cuts a host at a random phase of all periods, and heals it.
    fn round(&mut self, goal: Goal, limit: Duration) -> Result<RoundResults> {
        self.prepare()?;
        let victim = format!("node-{}", self.cuts % 3 + 1);
        self.cuts += 1;
        let round = Round::begin(self.lab, &victim)?;
        std::thread::sleep(phase(self.cuts));
        let found = round.cut(goal, limit)?;
        self.false_verdicts += found.timeline.false_verdicts;
        eprintln!("{:>3} {}", self.cuts, line(&found));
        print_late_failures(&found);
        heal(self.lab, &victim, LIMIT)?;
        Ok(found)
    }

    /// Runs rounds until enough cuts count. After a failure, `measured` holds the results until then.
    fn rounds(&mut self, cuts: &mut Cuts, measured: &mut Vec<Timeline>) -> Result<()> {
        while !cuts.are_enough() {
            self.next_round(cuts, measured)?;
        }
        Ok(())
    }

    /// Runs one round. It counts if the cut was fast enough.
    fn next_round(&mut self, cuts: &mut Cuts, measured: &mut Vec<Timeline>) -> Result<()> {
        let RoundResults { cut, timeline, .. } = self.round(Goal::Replaced, OURS_LIMIT)?;
        if cuts.note(cut.started, cut.ended, &mut Progress::terminal())? {
            measured.push(timeline);
        }
        Ok(())
    }

    /// Sets `maxSurge` of nginx. Without a surge, its pods need the annotation to move before Kubernetes sees the death.
    fn set_surge(&self, pods: u32) -> Result<()> {
        let update = json!({"maxSurge": pods, "maxUnavailable": 1});
        let patch = json!({
            "metadata": {"annotations": {MOVE_EARLY: "true"}},
            "spec": {"strategy": {"rollingUpdate": update}},
        });
        self.lab
            .kubectl(&["patch", "deployment", "nginx", "-p", &patch.to_string()])
            .map(drop)
    }

    /// Runs rounds without the detector. They take minutes, so each one counts, however long its cut took.
    fn stock(&mut self, name: &str, goals: &[(Goal, Duration)], report: &mut Report) -> Result<()> {
        let (mut took, mut measured) = (Vec::new(), Vec::new());
        for (goal, limit) in goals {
            let RoundResults { cut, timeline, .. } = self.round(*goal, *limit)?;
            took.push(cut.ended.ms_since(cut.started));
            measured.push(timeline);
        }
        add(report, name, &measured);
        report.add(format!("{name}/cut"), took);
        Ok(())
    }

    /// Restarts the stewards, so that they know of no earlier death: the recovery time of a node doubles with
    /// each death. Creates new pods, two on each node.
    pub(super) fn prepare(&self) -> Result<()> {
        self.lab.restart_stewards()?;
        spread_nginx(self.lab, LIMIT)?;
        await_alive(self.lab, LIMIT)
    }

    /// Lets pods leave a node as soon as the node controller taints it.
    fn tolerate_nothing(&self) -> Result<()> {
        let toleration = |key: &str| {
            json!({"key": format!("node.kubernetes.io/{key}"), "operator": "Exists",
            "effect": "NoExecute", "tolerationSeconds": 0})
        };
        let tolerations = [toleration("unreachable"), toleration("not-ready")];
        let patch = json!({"spec": {"template": {"spec": {"tolerations": tolerations}}}}).to_string();
        self.lab
            .kubectl(&["patch", "deployment", "nginx", "-p", &patch])
            .map(drop)
    }

    /// Runs rounds while another Service changes all the time.
    fn busy(&mut self, wanted: usize) -> Result<(Cuts, Vec<Timeline>)> {
        let (mut cuts, mut rounds) = (Cuts::wanted(wanted), Vec::new());
        beside_changing_service(self.lab, || self.rounds(&mut cuts, &mut rounds))?;
        Ok((cuts, rounds))
    }
}

/// Spreads the cuts over all phases of the periods of detector (20 to 160 ms), proxy (1 s) and node
/// controller (5 s), as a low-discrepancy sequence does.
pub(super) fn phase(cut: usize) -> Duration {
    const GOLDEN: f64 = 0.618_033_988_749_895;
    Duration::from_secs_f64(5.0 * (cut as f64 * GOLDEN).fract())
}

/// Start of the last failed request of each round, or 0 if no request failed.
fn windows(rounds: &[Timeline]) -> Vec<f64> {
    rounds
        .iter()
        .map(|round| round.client.last_ms.unwrap_or(0.0).max(0.0))
        .collect()
}

type Field = fn(&Timeline) -> Option<f64>;

/// Adds the series of some rounds. If stock Kubernetes acts alone, the verdict is the node controller's.
pub(crate) fn add(report: &mut Report, name: &str, rounds: &[Timeline]) {
    let verdict: Field = if name.starts_with("stock") {
        |round| round.not_ready
    } else {
        |round| round.verdict
    };
    let fields: [(&str, Field); 9] = [
        ("verdict", verdict),
        ("tainted", |round| round.tainted),
        ("endpoints_first", |round| round.endpoints_first),
        ("endpoints", |round| round.endpoints),
        ("deleted", |round| round.deleted),
        ("created", |round| round.created),
        ("scheduled", |round| round.scheduled),
        ("ready", |round| round.ready),
        // Time that scheduler, kubelet and container runtime need, whatever caused the new pods.
        ("ready_after_created", |round| Some(round.ready? - round.created?)),
    ];
    for (field, of) in fields {
        // A pod that is handed over is not deleted.
        report
            .add(format!("{name}/{field}"), rounds.iter().filter_map(of).collect())
            .may_be_empty_if(field == "deleted");
    }
    report.add(format!("{name}/client_window"), windows(rounds));
}

/// A late failure needs an explanation, so each one comes with the failed request before it from the same port.
fn print_late_failures(found: &RoundResults) {
    let began = |request: &Request| request.started.ms_since(found.cut.started);
    let failed = || {
        found
            .requests
            .iter()
            .filter(|request| request.outcome != Outcome::Answered)
    };
    let mut late = failed().filter(|request| began(request) > LATE_MS);
    for request in late.by_ref().take(LATE_SHOWN) {
        let before = failed().rfind(|other| {
            began(other) < began(request) && (other.port, other.target) == (request.port, request.target)
        });
        let same_port = before.map_or_else(String::new, |before| {
            format!(", from the port of one that failed at {:.0} ms", began(before))
        });
        eprintln!(
            "    began {:.0} ms after the cut, to {}: {:?} after {:.0} ms{same_port}",
            began(request),
            request.target,
            request.outcome,
            request.took_ms
        );
    }
    if let more @ 1.. = late.count() {
        eprintln!("    and {more} more");
    }
}

/// Formats a round as one line.
pub(super) fn line(found: &RoundResults) -> String {
    let round = &found.timeline;
    let ms = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
    format!(
        "{}: cut in {:.1}, verdict {}, not Ready {}, tainted {}, endpoints {} ({}), deleted {}, created {}, Ready {}, last failed request {} ms, {} failed",
        round.victim,
        found.cut.ended.ms_since(found.cut.started),
        ms(round.verdict),
        ms(round.not_ready),
        ms(round.tainted),
        ms(round.endpoints_first),
        ms(round.endpoints),
        ms(round.deleted),
        ms(round.created),
        ms(round.ready),
        ms(round.client.last_ms),
        round.client.failed
    )
}
