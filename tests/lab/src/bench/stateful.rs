//! `lab bench stateful`: from the failure of a database's node to its next commit elsewhere.

mod gate;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::{StatefulOptions, StatefulPart as Part};

use super::failover::phase;
use crate::database::{Database, Engine};
use crate::failover::await_alive;
use crate::failover::gap::Reaction;
use crate::failover::stateful::{self, Fence, LIMIT, Move, boot, declare_off};
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::options::Options;
use crate::storage::{Driver, Storage};

/// How long the bench waits for Kubernetes without the detector.
const STOCK_LIMIT: Duration = Duration::from_mins(8);

/// Measures the parts. If one fails, the others still run.
pub(super) fn run(wanted: &StatefulOptions, detector: &Path) -> Result<ExitCode> {
    let config = json!({
        "nodes": 3, "stewards": 3, "profile": "lan", "kills": wanted.kills, "cables": wanted.cables,
        "stock_limit_s": STOCK_LIMIT.as_secs(),
        "legend": "off/forced, off/ready and off/answers count from the start of kubectl detector fence; \
            beyond_median is the longest time in answers less their median; \
            stock/answers has no sample if the database did not commit within the limit; \
            gate_cable has the lengths of its gaps; gate_switch/answers counts from the return of the links",
    });
    detector_bench::run("stateful", config, wanted.json.as_deref(), |report| {
        let mut failures = 0;
        let is_wanted = |part: &&Part| wanted.only.is_empty() || wanted.only.contains(part);
        for &part in Part::all().iter().filter(is_wanted) {
            if let Err(error) = report.part(&part.name(), |report| measure(part, wanted, detector, report)) {
                eprintln!("error: {error:#}");
                failures += 1;
            }
        }
        ensure!(failures == 0, "{failures} parts failed");
        Ok(())
    })
}

fn measure(part: Part, wanted: &StatefulOptions, detector: &Path, report: &mut Report) -> Result<()> {
    let (engine, driver, detector) = match part {
        Part::Control => (Engine::Postgres, Driver::Attaching, None),
        Part::Stock => (Engine::Postgres, Driver::Revoking, None),
        Part::Storage | Part::Cable | Part::DefaultKubelet => {
            (Engine::Postgres, Driver::Revoking, Some(detector))
        }
        Part::Off | Part::Gate | Part::GateCable | Part::GateSwitch => {
            (Engine::MariaDb, Driver::Plain, Some(detector))
        }
    };
    let options = Options {
        quick_node_status: part != Part::DefaultKubelet,
        ..stateful::options(detector)
    };
    let lab = stateful::up(&options, &Launcher::this())?;
    let mut storage = Storage::start(&lab)?;
    let database = Database::deploy(&lab, &mut storage, engine, driver)?;
    match part {
        Part::Control => {
            Move::watch(&lab, &database)?.force_without_proof()?;
            let second_writes = database.volume().writers()?.second_writes;
            report.count("control/second_writes", second_writes);
            ensure!(second_writes > 0, "the judge has missed the second writer");
            return Ok(());
        }
        Part::Stock => {
            let cut = lab.cut(&database.node()?)?;
            let deadline = Instant::now() + STOCK_LIMIT;
            while database.first_commit(cut.ended).is_none() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_secs(1));
            }
            let answers = database
                .first_commit(cut.ended)
                .map(|at| at.ms_since(cut.started));
            report.extend("stock/answers", Unit::Ms, answers).may_be_empty();
            return Ok(());
        }
        Part::GateCable => gate::pull_cables(&lab, &database, wanted.cables, report)?,
        Part::GateSwitch => gate::take_all_links(&lab, &database, report)?,
        Part::Storage | Part::Off | Part::Cable | Part::DefaultKubelet | Part::Gate => {
            if part == Part::Gate {
                report.push("gate/open_gate_ns", Unit::Ns, gate::cost(&lab, &database)? as f64);
            }
            for number in 1..=wanted.kills {
                fail(&lab, &database, part, number, report).with_context(|| format!("failure {number}"))?;
            }
            sum_up(&lab, part, report)?;
        }
    }
    let audit = database.audit()?;
    for (name, count) in [
        ("mounts", audit.mounts),
        ("second_writes", audit.second_writes),
        ("rows", audit.rows),
        ("lost_rows", audit.lost_rows),
    ] {
        report.count(format!("{}/{name}", part.name()), count);
    }
    audit.check()
}

/// Reports how far the slowest move was behind the median, and in how many moves a kubelet failed to get the volume.
fn sum_up(lab: &Lab, part: Part, report: &mut Report) -> Result<()> {
    let name = part.name();
    let answers = report.get(&format!("{name}/answers"));
    let excess = answers.and_then(|answers| Some(answers.max()? - answers.p50()?));
    report.extend(format!("{name}/beyond_median"), Unit::Ms, excess);
    let events = lab.kubectl(&[
        "get",
        "events",
        "--field-selector=reason=FailedMount",
        "--output=custom-columns=POD:.involvedObject.uid,MESSAGE:.message",
        "--no-headers",
    ])?;
    eprint!("{events}");
    let pods = BTreeSet::from_iter(events.lines().filter_map(|line| line.split(' ').next()));
    report.count(format!("{name}/failed_mounts"), pods.len());
    Ok(())
}

/// Lets the database's node fail once, and brings it back.
fn fail(lab: &Lab, database: &Database<'_>, part: Part, number: u8, report: &mut Report) -> Result<()> {
    let began = Instant::now();
    if part == Part::Gate {
        gate::arm(lab, database)?;
    }
    let failure = Move::watch(lab, database)?;
    let victim = &failure.victim;
    // This covers the period of the kubelet's status: 10 s by default, otherwise 1 s.
    let phase = phase(number.into());
    std::thread::sleep(if part == Part::DefaultKubelet {
        phase * 2
    } else {
        phase / 5
    });
    let (start, moved) = if part == Part::Cable {
        let rejected = database.volume().rejected_packets()?;
        let times = failure.pull_cable(|| Ok(()))?;
        ensure!(
            database.volume().rejected_packets()? > rejected,
            "{victim} has not tried to write"
        );
        lab.cut(victim)?;
        times
    } else {
        let cut = lab.cut(victim)?;
        let mut start = cut.started;
        if part == Part::Off {
            Fence::wait(lab, victim, "a fence is wanted", |fence| fence.is_wanted)?;
            start = Moment::now();
            report.push("off/wanted", Unit::Ms, start.ms_since(cut.started));
            declare_off(lab, victim)?;
        }
        (start, failure.finish(cut.ended)?)
    };
    let steps = [
        ("forced", moved.forced),
        ("ready", moved.ready),
        ("answers", moved.answers),
    ];
    let times = steps.map(|(step, at)| {
        report.push(format!("{}/{step}", part.name()), Unit::Ms, at.ms_since(start));
        format!("{step} {:.0} ms", at.ms_since(start))
    });
    boot(lab, victim)?;
    end_round(lab, victim, start, report)?;
    let took = began.elapsed().as_secs_f64();
    eprintln!(
        "{number:>3} {}: {}; the round took {took:.0} s",
        part.name(),
        times.join(", ")
    );
    Ok(())
}

fn end_round(lab: &Lab, victim: &str, start: Moment, report: &mut Report) -> Result<()> {
    report.false_verdicts += Reaction::since(lab, victim, start)?.timeline.false_verdicts;
    // Stewards remember deaths, and the recovery time of a node doubles with each one.
    lab.restart_stewards()?;
    await_alive(lab, LIMIT)
}
