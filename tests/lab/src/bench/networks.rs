//! `lab bench failover --networks`: the series `networks/*`. They show when clients in pods learn of a death, under each pod
//! network.
#![expect(clippy::print_stdout, reason = "a table for a terminal")]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum as _;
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
use crate::report::Report;
use crate::workload::{deploy_nginx, spread_nginx};

/// Time limit of waits that are not measured.
const LIMIT: Duration = Duration::from_secs(120);

/// Measures this number of cuts under each network, in one lab after the other. After a failure, it reports the results until
/// then.
pub(super) fn run(wanted: &FailoverOptions, count: usize, detector: &Path) -> Result<ExitCode> {
    let mut report = Report::new(
        "failover",
        json!({"nodes": 3, "stewards": 3, "pods": 6, "networks": count, "profile": wanted.profile, "cut": format!("until the link is down: {}", cuts::LEGEND),
               "end_connections_after_s": END_AFTER.as_secs(),
               "rejected": "the start of a client's first rejected connection to a dead pod; it starts one every 10 ms",
               "after_order": "from the steward's order to end open connections",
               "hung": "connections that did not end, and when their client gave up; never_rejected likewise"}),
    );
    let all = Network::value_variants();
    all.iter().try_for_each(|one| network::program(*one).map(drop))?;
    let measured = all.iter().try_for_each(|&network| {
        let (mut cuts, mut deaths) = (Cuts::wanted(count), Vec::new());
        let options = options(network, detector, &wanted.profile);
        let outcome = Lab::up(&options, &Launcher::this(), &mut Progress::terminal()).and_then(|lab| {
            measure(&lab, network, &mut cuts, &mut deaths, &mut report.false_verdicts)?;
            lab.down()
        });
        let prefix = format!("networks/{}", network.name());
        for (name, samples) in series(&deaths) {
            report.add(format!("{prefix}/{name}"), samples);
        }
        cuts.report(&mut report, &prefix);
        outcome
    });
    println!("{}", report.table());
    if let Some(path) = &wanted.json {
        report.write(path)?;
    }
    measured.map(|()| ExitCode::SUCCESS)
}

fn measure(
    lab: &Lab,
    network: Network,
    cuts: &mut Cuts,
    deaths: &mut Vec<Death>,
    false_verdicts: &mut usize,
) -> Result<()> {
    deploy_nginx(lab, LIMIT)?;
    for round in 0.. {
        let (began, victim) = (Instant::now(), format!("node-{}", round % 3 + 1));
        await_alive(lab, LIMIT)?;
        // This spreads the cuts over 200 ms, which is longer than the periods of probes and clients.
        let death = cut_under_calls(lab, &victim, phase(round) / 25)?;
        *false_verdicts += death.false_verdicts;
        // Clients and observers see only the link, so it does not matter when the last process stops.
        if cuts.note(death.cut.started, death.cut.link_down, &mut Progress::terminal())? {
            deaths.push(death);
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
            "{}: cut {} took {:.0?} with its repair",
            network.name(),
            round + 1,
            began.elapsed()
        );
    }
    Ok(())
}

/// The samples of one network, by the last part of their names.
fn series(deaths: &[Death]) -> BTreeMap<String, Vec<f64>> {
    let mut series = BTreeMap::<_, Vec<_>>::new();
    let mut add = |name: &str, sample: f64| series.entry(name.to_owned()).or_default().push(sample);
    for death in deaths {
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
    series
}
