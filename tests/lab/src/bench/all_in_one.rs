//! `lab bench failover --all-in-one`: the series `all_in_one/SCENE/ours/*`, and `all_in_one/SCENE/stock/*` with the pause switch on.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use detector_bench::{Report, Unit};
use serde_json::json;
use xtask_options::FailoverOptions;

use crate::failover::all_in_one::database::{self, Database, Settings};
use crate::failover::all_in_one::{Machines, SHORT_ELECTIONS, outside};
use crate::failover::gap::Reaction;
use crate::failover::production::VICTIM;
use crate::lab::{Lab, Launcher};
use crate::moment::Moment;
use crate::topology::spare_client;

/// A round with a database takes minutes.
const DATABASE_FAULTS: u16 = 2;

#[derive(Clone, Copy)]
enum Fault {
    Outside(outside::Fault),
    Database(Settings, database::Fault),
}

/// Whether Kubernetes alone plays a scene too. It has no use for our annotation or our release of Leases.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sides {
    Both,
    Ours,
}

type Scene = (&'static str, Machines, Fault, Sides);

/// All scenes. Neighbours with the same machines share a lab, and those with the same settings a database.
#[rustfmt::skip]
const SCENES: [Scene; 19] = {
    use self::database::Fault::{Cut, CutWithNewOperator, Death, DeathWithOperator, ProvenDeath};
    use self::outside::Fault as Announcer;
    use self::{Fault::{Database, Outside}, Settings::{Default, Recipe, Unannotated}, Sides::{Both, Ours}};
    const PLAIN: Machines = Machines::PLAIN;
    const SHORT: Machines = Machines { elections: SHORT_ELECTIONS, ..PLAIN };
    const LEADER: Fault = Outside(Announcer::DeathOfLeader);
    [
        ("announcer", PLAIN, Outside(Announcer::Death), Both),
        ("gap", PLAIN, Outside(Announcer::Gap), Both),
        ("reboot", PLAIN, Outside(Announcer::Reboot), Both),
        ("leaders", PLAIN, LEADER, Both),
        ("quick_polls", Machines { elections: &["--leader-elect-retry-period=500ms"], ..PLAIN }, LEADER, Ours),
        ("short_elections", SHORT, LEADER, Ours),
        ("short_elections_released", Machines { releases: true, ..SHORT }, LEADER, Ours),
        ("keepalived", Machines { keepalived: true, ..PLAIN }, Outside(Announcer::Death), Ours),
        ("cut_5", PLAIN, Database(Default, Cut(5)), Both),
        ("cut_15", PLAIN, Database(Default, Cut(15)), Both),
        ("cut_30", PLAIN, Database(Default, Cut(30)), Both),
        ("cut_30_new_operator", PLAIN, Database(Default, CutWithNewOperator(30)), Both),
        ("death", PLAIN, Database(Default, Death), Both),
        ("recipe_death", PLAIN, Database(Recipe, Death), Ours),
        ("recipe_cut_5", PLAIN, Database(Recipe, Cut(5)), Ours),
        ("recipe_cut_15", PLAIN, Database(Recipe, Cut(15)), Ours),
        ("recipe_cut_30", PLAIN, Database(Recipe, Cut(30)), Ours),
        ("recipe_death_with_operator", PLAIN, Database(Recipe, DeathWithOperator), Ours),
        ("proof", Machines { forces: true, ..PLAIN }, Database(Unannotated, ProvenDeath), Ours),
    ]
};

/// Measures the scenes of `--only`, or all. If a lab fails, the others still run.
pub(super) fn run(wanted: &FailoverOptions, faults: u16, detector: &Path) -> Result<ExitCode> {
    let names = SCENES.map(|(name, ..)| name);
    for name in &wanted.only {
        ensure!(
            names.contains(&name.as_str()),
            "--only {name}: the scenes are {}",
            names.join(", ")
        );
    }
    let config = json!({"nodes": 3, "faults": faults, "profile": wanted.profile, "calls_per_second": 100});
    super::run_failover(config, wanted, |report| {
        let mut scenes = SCENES.to_vec();
        scenes.retain(|(name, ..)| {
            (wanted.only.is_empty() || wanted.only.iter().any(|only| only == name))
                && !report.has_finished(name)
        });
        let lab_of = |&(_, machines, fault, _): &Scene| (machines, matches!(fault, Fault::Outside(_)));
        let mut failures = 0;
        for scenes in scenes.chunk_by(|a, b| lab_of(a) == lab_of(b)) {
            if let Err(error) = measure_in_one_lab(scenes, wanted, (faults, detector), report) {
                eprintln!("error: {error:#}");
                failures += 1;
            }
        }
        ensure!(failures == 0, "{failures} labs failed");
        Ok(())
    })
}

fn measure_in_one_lab(
    scenes: &[Scene],
    wanted: &FailoverOptions,
    (faults, detector): (u16, &Path),
    report: &mut Report,
) -> Result<()> {
    let Some(&(_, machines, first, _)) = scenes.first() else {
        return Ok(());
    };
    let lab = machines.up(&Launcher::this(), detector, &wanted.profile)?;
    let (faults, mut running) = match first {
        Fault::Outside(_) => outside::deploy(&lab).map(|()| (faults, None))?,
        Fault::Database(..) => database::deploy(&lab).map(|()| (faults.min(DATABASE_FAULTS), None))?,
    };
    let mut rounds = 0;
    for &(name, _, fault, sides) in scenes {
        let has_stock = sides == Sides::Both && !wanted.skip_stock;
        report.part(name, |report| {
            // The sides take turns, so that they have the same share of other work on this machine.
            for is_stock in (0..faults)
                .flat_map(|_| [false, true])
                .filter(|is_stock| has_stock || !is_stock)
            {
                lab.set_paused(is_stock)?;
                lab.send_from(spare_client(rounds))?;
                rounds += 1;
                let series = format!("all_in_one/{name}/{}", if is_stock { "stock" } else { "ours" });
                let began = Moment::now();
                let figures = play(&lab, fault, is_stock, &mut running)?;
                report.false_verdicts += Reaction::since(&lab, VICTIM, began)?.timeline.false_verdicts;
                let words = figures
                    .iter()
                    .filter_map(|(step, _, value)| Some(format!("{step} {:.0}", (*value)?)));
                eprintln!("{series}: {}", Vec::from_iter(words).join(", "));
                for (step, unit, value) in figures {
                    report
                        .extend(format!("{series}/{step}"), unit, value)
                        .may_be_empty();
                }
            }
            Ok(())
        })?;
    }
    lab.down()
}

/// Causes one fault, and returns its figures. `running` is the database of the last one.
fn play<'a>(
    lab: &'a Lab,
    fault: Fault,
    is_stock: bool,
    running: &mut Option<(Settings, Database<'a>)>,
) -> Result<Vec<(String, Unit, Option<f64>)>> {
    let time = |step: &str, ms| (step.to_owned(), Unit::Ms, ms);
    let count = |step: &str, count: usize| (step.to_owned(), Unit::Count, Some(count as f64));
    Ok(match fault {
        Fault::Outside(fault) => {
            let outcome = outside::play(lab, fault, !is_stock)?;
            let mut figures = vec![
                count("moves", outcome.moved.is_some().into()),
                time("moved", outcome.moved),
                time("ready", outcome.ready),
                time("forwarded", outcome.forwarded),
                time("elected", outcome.elected),
                time("api_address", outcome.api_address),
            ];
            for (client, tally) in &outcome.clients {
                figures.extend([
                    count(&format!("{client}/failed"), tally.failed.len()),
                    count(&format!("{client}/failed_open"), tally.failed_open),
                    time(&format!("{client}/recovered"), tally.recovered),
                ]);
            }
            figures
        }
        Fault::Database(settings, fault) => {
            let database = match running.take() {
                Some((old, database)) if old == settings => database,
                _ => Database::create(lab, settings)?,
            };
            let outcome = running.insert((settings, database)).1.play(fault)?;
            vec![
                time("resumed", Some(outcome.resumed)),
                count("lost", outcome.lost),
                count("failovers", outcome.has_failed_over.into()),
                count("not_ready", outcome.was_not_ready.into()),
                time("heartbeat", outcome.heartbeat),
            ]
        }
    })
}
