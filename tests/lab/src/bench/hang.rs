//! Series of clients whose server dies: when they learn of it, with refusals and without.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_bench::Report;
use detector_controller::incident::Step;

use super::failover::FailoverLab;
use crate::failover::callers::{Callers, Calls, REQUEST_LIMIT, Task, first_after};
use crate::failover::round::heal;
use crate::failover::timeline::ms;
use crate::options::{DetectorOptions, EnvVar};
use crate::pods::incidents;
use crate::wait::until;

/// Time limit of each wait.
const LIMIT: Duration = Duration::from_secs(120);
/// Power cuts with refusals. Without them, there is one.
const ROUNDS: usize = 3;
const WITH_REFUSALS: &str = "hang";

/// Measures both series. The stewards run in mode `enforce` before and after.
pub(super) fn measure(
    bench: &FailoverLab<'_>,
    detector: &Path,
    profile: &str,
    report: &mut Report,
) -> Result<()> {
    measure_cuts(bench, WITH_REFUSALS, ROUNDS, report)?;
    let options = DetectorOptions::new(detector, profile, "enforce");
    let mut without = options.clone();
    without
        .steward_env
        .push(EnvVar::new("DETECTOR_REFUSE_CONNECTIONS", "off"));
    bench.lab.reconfigure(&without)?;
    measure_cuts(bench, "hang_without_refusals", 1, report)?;
    bench.lab.reconfigure(&options)
}

fn measure_cuts(bench: &FailoverLab<'_>, name: &str, rounds: usize, report: &mut Report) -> Result<()> {
    let [mut refused, mut refused_udp, mut ended, mut learned] = [const { Vec::new() }; 4];
    for round in 0..rounds {
        bench.prepare()?;
        let victim = format!("node-{}", round % 3 + 1);
        let callers = Callers::start(bench.lab, &victim, &[Task::Connect, Task::SendUdp])?;
        let cut = bench.lab.cut(&victim)?.started;
        until("all clients know of the death", REQUEST_LIMIT * 2, || {
            Ok(callers.have_ended())
        })?;
        let (calls, udp_calls) = callers.stop()?;
        let records = incidents(bench.lab, &bench.lab.state()?, cut)?;
        heal(bench.lab, &victim, LIMIT)?;
        let at = |is: fn(&Step) -> bool| {
            let mut steps = records.iter().filter(|record| record.node == victim);
            steps
                .find(|record| is(&record.step))
                .map(|record| ms(cut, record))
        };
        let refuses = at(|step| matches!(step, Step::Connections { refused: 1.., .. }));
        let ends = at(|step| {
            matches!(
                step,
                Step::Connections { ended: 1.., .. } | Step::Connections { ports: Some(_), .. }
            )
        });
        let verdict = at(|step| matches!(step, Step::Verdict { verdict, .. } if verdict.needs_remediation()));
        let verdict = verdict.context("no verdict")?;
        for Calls {
            refused: new,
            ended: open,
            gave_up,
            ..
        } in &calls
        {
            let open = open.context("an open connection has not ended")?.ms_since(cut);
            learned.push(open);
            ensure!(
                *gave_up == refuses.is_none(),
                "a client gave up: {gave_up}, and refusals began at {refuses:?} ms"
            );
            if refuses.is_some() {
                refused.extend(first_after(new, cut).map(|at| at - verdict));
                ended.extend(ends.map(|at| open - at));
            }
        }
        let udp = udp_calls.iter().filter(|_| refuses.is_some());
        refused_udp.extend(udp.filter_map(|calls| Some(first_after(&calls.refused_udp, cut)? - verdict)));
    }
    report.add(format!("{name}/learned"), learned);
    if name == WITH_REFUSALS {
        report.add(format!("{name}/refused_after_verdict"), refused);
        report.add(format!("{name}/refused_udp_after_verdict"), refused_udp);
        report.add(format!("{name}/ended_after_phase"), ended);
    }
    Ok(())
}
