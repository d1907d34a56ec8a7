//! `lab bench detection`: measures the time from a power cut to the verdict on idle, loaded and starved
//! hosts.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_bench::Report;
use serde_json::json;
use xtask_options::{DetectionOptions, Echo};

use super::cuts;
use super::row::{Plan, Row};
use crate::mesh::load::Kind;
use crate::mesh::{Delay, STEWARDS};
use crate::progress::Progress;

/// Delay in each direction. One row is measured with it.
const DELAY: Delay = Delay {
    mean: Duration::from_millis(1),
    jitter: Duration::from_micros(500),
};
/// Rows with starved agents have fewer cuts, by this factor. Hardly any of these cuts leads to a verdict, and
/// all other work of the machine stops meanwhile.
const STARVED_PART: usize = 10;

/// Measures every row.
pub(super) fn run(options: &DetectionOptions, detector: &Path) -> Result<ExitCode> {
    ensure!(options.kills > 0, "--kills 0: at least 1 is needed");
    let rows = rows(options);
    ensure!(
        !rows.is_empty(),
        "--only {:?}: no row has a name that starts with this",
        options.only
    );
    detector_bench::run("detection", config(options), options.json.as_deref(), |report| {
        for row in rows {
            let (name, plan) = (row.name(), plan(options, detector, row.kind));
            if row.kind.is_possible() {
                report.part(&name, |report| measure(&row, plan, report))?;
            } else {
                eprintln!("{name}: left out, as this machine has no cpu cgroups of version 1");
            }
        }
        ensure!(report.false_verdicts == 0, "living hosts were declared dead");
        Ok(())
    })
}

fn measure(row: &Row, plan: Plan<'_>, report: &mut Report) -> Result<()> {
    let name = row.name();
    let samples = Progress::terminal().stage(&name, |progress| row.measure(plan, progress))?;
    let missed = plan.kills - samples.verdict.len();
    // Agents that get too little CPU may never report a death.
    let lacks_cpu = row.kind == Kind::Starved || row.request.is_some();
    for (step, times) in [
        ("first_loss", samples.first_loss),
        ("span", samples.span),
        ("after_span", samples.after_span),
        ("verdict", samples.verdict),
        ("verdict_last", samples.verdict_last),
    ] {
        report
            .add(format!("{name}/{step}"), times)
            .may_be_empty_if(lacks_cpu);
    }
    samples.cuts.report(report, &name);
    report.false_verdicts += samples.wrong.len();
    for entry in samples.wrong {
        eprintln!("FALSE VERDICT in {name}: {}", serde_json::to_string(&entry)?);
    }
    ensure!(
        missed == 0 || row.kind != Kind::Idle,
        "{missed} cuts got no verdict"
    );
    Ok(())
}

fn config(options: &DetectionOptions) -> serde_json::Value {
    json!({
        "nodes": options.nodes,
        "stewards": STEWARDS,
        "kills": options.kills,
        "profile": options.profile,
        "seed": options.seed,
        "busy": "32 busy loops, 20000 foreign packets a second to the subject",
        "starved": "agents in a cpu cgroup of shares 2 beside 8 of 65536 with a busy loop each; a tenth of the kills",
        "delayed": "1 ± 0.5 ms each way between every two hosts",
        "span": "from the first lost probe to the last one that the verdict needed; after_span: from there to the verdict",
        "verdict": "of the steward that acts first; verdict_last: of the last of the three",
        "cut": cuts::LEGEND,
    })
}

fn plan<'a>(options: &'a DetectionOptions, detector: &'a Path, kind: Kind) -> Plan<'a> {
    Plan {
        detector,
        nodes: options.nodes,
        kills: match kind {
            Kind::Starved => options.kills.div_ceil(STARVED_PART),
            Kind::Idle | Kind::Busy => options.kills,
        },
        profile: &options.profile,
        seed: options.seed,
        verbose: options.verbose,
    }
}

fn rows(options: &DetectionOptions) -> Vec<Row> {
    let kinds: &[Kind] = if options.load {
        &[Kind::Idle, Kind::Busy, Kind::Starved]
    } else {
        &[Kind::Idle]
    };
    let echoes = options
        .echo
        .map_or_else(|| vec![Echo::Tc, Echo::User], |only| vec![only]);
    let mut rows = Vec::new();
    let mut requests: Vec<_> = options.request.iter().copied().map(Some).collect();
    requests.extend(requests.is_empty().then_some(None));
    let schedulings = options
        .realtime
        .iter()
        .flat_map(|&realtime| requests.iter().map(move |&request| (realtime, request)));
    for (realtime, request) in schedulings {
        let row = |kind, echo, delay| Row {
            kind,
            echo,
            delay,
            realtime,
            request,
        };
        for &kind in kinds {
            rows.extend(echoes.iter().map(|&echo| row(kind, echo, None)));
        }
        rows.push(row(Kind::Idle, options.echo.unwrap_or(Echo::Tc), Some(DELAY)));
    }
    rows.retain(|row| row.name().starts_with(&options.only));
    rows
}
