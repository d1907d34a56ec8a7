//! `lab bench failover --networks`: the series `networks/*`. They show when clients in pods learn of a death, under each pod
//! network.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum as _;
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;

use super::cuts::{self, Cuts};
use super::failover::phase;
use crate::failover::callers::{Route, Task};
use crate::failover::networks::{Death, END_AFTER, cut_under_calls, options};
use crate::failover::round::{await_alive, heal};
use crate::lab::{Lab, Launcher};
use crate::network::{self, Network};
use crate::progress::Progress;
use crate::workload::{deploy_nginx, spread_nginx};

/// Time limit of waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);

/// Measures this number of cuts under each network, in one lab after the other.
pub(super) fn run(wanted: &FailoverOptions, count: usize, detector: &Path) -> Result<ExitCode> {
    let config = json!({"nodes": 3, "stewards": 3, "pods": 6, "networks": count, "profile": wanted.profile, "cut": format!("until the link is down: {}", cuts::LEGEND),
        "end_connections_after_s": END_AFTER.as_secs(),
        "rejected": "the start of a client's first rejected connection to a dead pod; it starts one every 10 ms",
        "after_order": "from the steward's order to end open connections",
        "hung": "connections that did not end, and when their client gave up; never_rejected likewise"});
    super::run_failover(config, wanted, |report| {
        let all = Network::value_variants();
        all.iter().try_for_each(|one| network::program(*one).map(drop))?;
        all.iter().try_for_each(|&network| {
            let options = options(network, detector, &wanted.profile);
            let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
            let (prefix, mut cuts) = (format!("networks/{}", network.name()), Cuts::wanted(count));
            let measured = measure(&lab, &prefix, &mut cuts, report);
            cuts.report(report, &prefix);
            measured?;
            lab.down()
        })
    })
}

fn measure(lab: &Lab, prefix: &str, cuts: &mut Cuts, report: &mut Report) -> Result<()> {
    deploy_nginx(lab, LIMIT)?;
    for round in 0.. {
        let (began, victim) = (Instant::now(), format!("node-{}", round % 3 + 1));
        await_alive(lab, LIMIT)?;
        // This spreads the cuts over 200 ms, which is longer than the periods of probes and clients.
        let death = cut_under_calls(lab, &victim, phase(round) / 25)?;
        report.false_verdicts += death.false_verdicts;
        // Clients and observers see only the link, so it does not matter when the last process stops.
        if cuts.note(death.cut.started, death.cut.link_down, &mut Progress::terminal())? {
            add_death(report, prefix, &death);
        }
        if cuts.are_enough() {
            break;
        }
        heal(lab, &victim, LIMIT)?;
        // Stewards remember deaths, and the recovery time of a node doubles with each one. So none dies twice under the
        // same stewards.
        if round % 3 == 2 {
            lab.restart_stewards()?;
        }
        spread_nginx(lab, LIMIT)?;
        eprintln!(
            "{prefix}: cut {} took {:.0?} with its repair",
            round + 1,
            began.elapsed()
        );
    }
    Ok(())
}

fn add_death(report: &mut Report, prefix: &str, death: &Death) {
    let mut add = |name: &str, ms| report.push(format!("{prefix}/{name}"), Unit::Ms, ms);
    let cut = death.cut.started;
    add("verdict", death.verdict);
    for calls in &death.calls {
        let Some(ended) = calls.ended.map(|at| at.ms_since(cut)) else {
            continue;
        };
        let route = match calls.route {
            Route::Pod(_) => "direct",
            Route::Service(_) => "service",
            Route::NodePort(_) => "node_port",
        };
        let usage = if calls.task == Task::Idle { "idle" } else { "busy" };
        if calls.gave_up {
            add(&format!("{usage}_{route}_hung"), ended);
        } else {
            add(&format!("{usage}_{route}"), ended);
            if let Some(order) = death.end_ordered {
                add("ended_after_order", ended - order);
            }
        }
        if matches!((calls.task, calls.route), (Task::Connect, Route::Pod(_))) {
            match calls.first_refused_ms(cut) {
                Some(rejected) => {
                    add("rejected", rejected);
                    add("rejected_after_verdict", rejected - death.verdict);
                }
                None => add("never_rejected", ended),
            }
        }
    }
}
