//! `lab bench chaos --pauses`: after a short pause of a node, no client may be able to tell that the detector is installed.
//!
//! ```text
//!       ┌▶ stewards in mode observe ─▶ neighbours ─▶ calls of their clients ─┐
//! gaps ─┤                                                                    ├▶ judge
//!       └▶ stewards in mode enforce ─▶ neighbours ─▶ calls of their clients ─┘
//! ```
//! Both runs use one lab, so the same pods run on the same nodes. The module [`long`] has the gaps that move pods.

mod callers;
mod clients;
mod judge;
mod long;
mod neighbours;

use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use detector_bench::Report;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;
use xtask_options::ChaosOptions;

use self::clients::Client;
use self::judge::{Moves, Played, Run};
use self::neighbours::{DESCHEDULER, FIRST_VICTIM, NEIGHBOURS, Neighbour, VICTIMS};
use super::save_logs;
use crate::failover::gap::Gap;
use crate::failover::round::{await_idle_proxies, await_recovery};
use crate::failover::{Watcher, await_alive};
use crate::lab::{Lab, Launcher};
use crate::options::{DetectorOptions, Options};
use crate::progress::Progress;
use crate::topology::Host;

/// Time limit of each wait outside the gaps.
const LIMIT: Duration = Duration::from_secs(120);
/// The time for which clients call after a death. MetalLB notices it by itself before that.
const DEATH_TIME: Duration = Duration::from_secs(10);

/// A gap, as the seed has chosen it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Planned {
    victim: Host,
    length: Duration,
    /// The time until the next one. Silences that are less than 3 s apart would add up to `move-after`.
    rest: Duration,
}

/// The victims take turns, so two gaps reach each pod that a client can have.
fn gaps(seed: u64) -> impl Iterator<Item = Planned> {
    let mut dice = SmallRng::seed_from_u64(seed);
    VICTIMS.into_iter().cycle().map(move |victim| Planned {
        victim,
        length: Duration::from_millis(dice.random_range(150..=800)),
        rest: Duration::from_millis(dice.random_range(4_000..=5_000)),
    })
}

/// Plays all gaps in both modes, and fails if clients fare worse in mode `enforce`.
pub(super) fn run(wanted: &ChaosOptions, detector: &Path) -> Result<ExitCode> {
    let detector = if wanted.planned.previous {
        let previous = wanted.planned.previous_detector.as_deref();
        previous.context(
            "--previous needs --previous-detector: `cargo xtask` adds it, except in a shallow clone",
        )?
    } else {
        detector
    };
    if wanted.short.long {
        return long::run(wanted, detector);
    }
    let mut neighbours = Vec::from_iter(&NEIGHBOURS);
    neighbours.retain(|neighbour| neighbour.add_on.is_none() || !wanted.short.skip_add_ons);
    neighbours.extend((!wanted.short.skip_add_ons).then_some(&DESCHEDULER));
    let config = json!({
        "seed": wanted.seed, "gaps": wanted.short.gaps, "previous": wanted.planned.previous,
        "neighbours": Vec::from_iter(neighbours.iter().map(|neighbour| neighbour.name)),
    });
    detector_bench::run("chaos-pauses", config, wanted.json.as_deref(), |report| {
        let mut options =
            Options::unique("pauses").with_detector(DetectorOptions::new(detector, "lan", "observe"));
        // With its default of 1 s, kube-proxy would apply the change of one neighbour, and never see those of the others.
        options.proxy.min_sync_ms = 100;
        let lab = Lab::up(&options, &Launcher::this(), &mut Progress::terminal())?;
        let outcome = measure(&lab, wanted, detector, &neighbours, report);
        if outcome.is_err() {
            save_logs(&lab, wanted)?;
        }
        outcome.with_context(|| format!("seed {}", wanted.seed))?;
        println!("no lasting difference");
        lab.down()
    })
}

fn measure(
    lab: &Lab,
    wanted: &ChaosOptions,
    detector: &Path,
    neighbours: &[&Neighbour],
    report: &mut Report,
) -> Result<()> {
    Progress::terminal().stage("the neighbours run", |_| neighbours::deploy(lab, neighbours))?;
    let gaps = Vec::from_iter(gaps(wanted.seed).take(wanted.short.gaps.into()));
    let mut run_in = |mode| {
        lab.reconfigure(&DetectorOptions::new(detector, "lan", mode))?;
        let run = play(lab, mode, neighbours, &gaps).with_context(|| format!("mode {mode}"))?;
        add_figures(report, mode, &run);
        anyhow::Ok(run)
    };
    let (observe, enforce) = (run_in("observe")?, run_in("enforce")?);
    if wanted.short.death {
        for ((neighbour, client), ms) in play_death(lab, neighbours)? {
            report
                .add(format!("death/{neighbour}/{client}"), vec![ms])
                .may_be_empty();
        }
    }
    for difference in judge::differences(&observe, &enforce) {
        println!("DIFFERENCE {difference}");
        report.record(difference)?;
    }
    judge::conclude(&observe, &enforce)
}

/// Waits until the cluster is calm, and makes the clients of these neighbours.
fn prepare(lab: &Lab, neighbours: &[&Neighbour]) -> Result<Vec<(&'static str, Client)>> {
    await_alive(lab, LIMIT)?;
    await_idle_proxies(&Watcher::of_all_apps(lab, "default")?)?;
    let mut clients = Vec::new();
    for neighbour in neighbours {
        let own = (neighbour.clients)(lab).context(neighbour.name)?;
        clients.extend(own.into_iter().map(|client| (neighbour.name, client)));
    }
    Ok(clients)
}

fn play(lab: &Lab, mode: &str, neighbours: &[&Neighbour], gaps: &[Planned]) -> Result<Run> {
    let clients = prepare(lab, neighbours)?;
    let play_gap = |(number, planned): (usize, &Planned)| {
        let played = play_gap(lab, planned)?;
        println!("{mode}, gap {number}: {played}");
        Ok(played)
    };
    let (gaps, callers) = clients::during(clients, || (1..).zip(gaps).map(play_gap).collect())?;
    Ok(Run { gaps, callers })
}

fn play_gap(lab: &Lab, planned: &Planned) -> Result<Played> {
    // At the usual priority, a busy machine could stretch a gap beyond `move-after`. `enter` gives the gap a thread of its own.
    let gap = lab.hub()?.enter(|| {
        rustix::process::nice(-20)?;
        Gap::lasting(lab, &planned.victim.name(), planned.length)
    })??;
    sleep(planned.rest);
    let reaction = gap.reaction(lab)?;
    Ok(Played {
        has_verdict: reaction.timeline.verdict.is_some(),
        false_verdicts: reaction.timeline.false_verdicts,
        writes: reaction.writes_to("").len(),
        gap,
    })
}

/// Cuts the power of a victim, and returns when each client had moved.
fn play_death(lab: &Lab, neighbours: &[&Neighbour]) -> Result<Moves> {
    for victim in VICTIMS {
        await_recovery(lab, &victim.name(), LIMIT)?;
    }
    let (cut, callers) = clients::during(prepare(lab, neighbours)?, || {
        let cut = lab.cut(&FIRST_VICTIM.name())?;
        sleep(DEATH_TIME);
        Ok(cut.started)
    })?;
    Ok(judge::moves(cut, &callers))
}

fn add_figures(report: &mut Report, mode: &str, run: &Run) {
    report.add(
        format!("{mode}/gap"),
        run.gaps.iter().map(Played::length_ms).collect(),
    );
    report.count(format!("{mode}/verdicts"), run.verdicts());
    report.count(
        format!("{mode}/calls"),
        run.callers.iter().map(|caller| caller.calls.len()).sum(),
    );
    report.count(format!("{mode}/harms"), run.harms().values().map(Vec::len).sum());
    report.false_verdicts += run.gaps.iter().map(|played| played.false_verdicts).sum::<usize>();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_fixes_gaps_that_stay_below_move_after_and_do_not_add_up() {
        let of = |seed| Vec::from_iter(gaps(seed).take(1_000));
        assert_eq!(of(1), of(1));
        assert_ne!(of(1), of(2));
        for gap in of(1) {
            assert!((150..=800).contains(&gap.length.as_millis()), "{gap:?}");
            assert!(gap.rest >= Duration::from_secs(4), "{gap:?}");
        }
    }
}
