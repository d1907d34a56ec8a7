//! `lab bench echo`: measures the cost of an echo in the kernel, and the round trip time, for each echo
//! route.

mod cost;
mod idle;
mod packet;
mod subject;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use detector_bench::{Report, Unit, percentile};
use serde_json::json;
use xtask_options::{Echo, EchoOptions};

use self::cost::Program;
use self::subject::{INTERVAL, Subject};
use crate::mesh::Echoes;
use crate::mesh::load::Load;
use crate::progress::Progress;

/// Measures round trips, then the programs that the agents leave.
pub(super) fn run(options: &EchoOptions, detector: &Path) -> Result<ExitCode> {
    ensure!(
        options.rounds > 0 && options.seconds > 0,
        "--rounds, --seconds: at least 1 is needed"
    );
    let config =
        json!({"rounds": options.rounds, "seconds": options.seconds, "probe_each_ms": INTERVAL.as_millis()});
    detector_bench::run("echo", config, options.json.as_deref(), |report| {
        let mut progress = Progress::terminal();
        let up = |echo| Subject::up(echo, detector, &mut progress);
        let routes = [Echo::Tc, Echo::Xdp, Echo::User].into_iter();
        let mut subjects = routes.map(up).collect::<Result<Vec<_>>>()?;
        progress.stage("round trips", |_| {
            measure_round_trips(options, &mut subjects, report)
        })?;
        progress.stage("packets", |_| run_programs(options.rounds, &subjects, report))
    })
}

fn measure_round_trips(options: &EchoOptions, subjects: &mut [Subject], report: &mut Report) -> Result<()> {
    let loads = [("idle", Load::default()), ("loops", Load::loops()?)];
    for _ in 0..options.rounds {
        for (background, load) in &loads {
            for subject in &mut *subjects {
                load.on(subject.address()?)?;
                let echoes = subject.probe_for(Duration::from_secs(options.seconds))?;
                load.off()?;
                add_echoes(report, &format!("{background}/{}", subject.echo.word()), &echoes)?;
            }
        }
    }
    Ok(())
}

/// Adds the percentiles of one round, and the number of probes that had no echo at its end.
fn add_echoes(report: &mut Report, name: &str, echoes: &Echoes) -> Result<()> {
    let unanswered = echoes.sent.checked_sub(echoes.round_trips.len());
    let unanswered = unanswered.with_context(|| format!("{name}: more echoes than probes"))?;
    ensure!(unanswered < echoes.sent, "{name}: nothing was answered");
    for (figure, percent) in [("p50_us", 50), ("p99_us", 99), ("max_us", 100)] {
        let us = percentile(&echoes.round_trips, percent).map(|ms| ms * 1e3);
        report.extend(format!("{name}/{figure}"), Unit::Us, us);
    }
    report.count(format!("{name}/unanswered"), unanswered);
    Ok(())
}

fn run_programs(rounds: usize, subjects: &[Subject], report: &mut Report) -> Result<()> {
    let in_kernel = subjects.iter().filter(|subject| subject.echo != Echo::User);
    let mut programs = in_kernel.map(Program::of).collect::<Result<Vec<_>>>()?;
    for _ in 0..rounds {
        for program in &mut programs {
            for (kind, ns) in program.measure()? {
                report.push(
                    format!("{}/{}_ns", program.echo.word(), kind.word()),
                    Unit::Ns,
                    ns,
                );
            }
        }
    }
    for (program, ns) in idle::measure(rounds)? {
        report.push(format!("none_dead/{program}_ns"), Unit::Ns, ns);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_counts_unless_it_has_no_echo_or_more_echoes_than_probes() {
        let mut report = Report::default();
        for (sent, round_trips, counts) in [
            (3, vec![], false),
            (1, vec![0.1, 0.1], false),
            (2, vec![0.0052], true),
        ] {
            let echoes = Echoes {
                sent,
                round_trips,
                gaps: Vec::new(),
            };
            assert_eq!(add_echoes(&mut report, "idle", &echoes).is_ok(), counts);
        }
        let medians = ["idle/p50_us", "idle/unanswered"].map(|name| report.get(name)?.p50());
        assert_eq!(medians, [Some(5.2), Some(1.0)]);
    }
}
