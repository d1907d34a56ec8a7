//! `bench chaos`, run as a user runs it, and what it needs of the lab.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_bench::Report;
use detector_lab::database::{Database, Engine, FIRST_NODE};
use detector_lab::failover::stateful;
use detector_lab::moment::Moment;
use detector_lab::process;
use detector_lab::storage::Driver;
use detector_lab::wait::until;
use serde_json::Value;

use crate::databases::in_lab;
use crate::{LAB, detector, optimised_detector};

/// The start of the lab, the rounds, and the longest wait for the calm.
const LIMIT: Duration = Duration::from_mins(18);

/// Runs the bench. Returns what it printed, and the rounds of its report.
fn chaos(detector: &Path, arguments: &[&str]) -> Result<(Result<String>, Vec<Value>)> {
    let folder = tempfile::tempdir()?;
    let json = folder.path().join("chaos.json");
    let mut command = Command::new(LAB);
    process::die_with_parent(&mut command);
    command
        .args(["bench", "chaos"])
        .args(arguments)
        .arg("--json")
        .arg(&json)
        .arg("--detector")
        .arg(detector);
    let printed = process::output(&mut command, LIMIT);
    let report = Report::read(&json).with_context(|| format!("{printed:?}"))?;
    Ok((printed, report.records("")?))
}

#[test]
#[ignore = "required: .ci/run"]
fn three_minutes_of_random_faults() -> Result<()> {
    let (printed, rounds) = chaos(&detector(), &["--minutes=3", "--seed=1"])?;
    eprintln!("{}", printed?);
    let moves = rounds.iter().filter_map(|round| round.get("moves")?.as_array());
    ensure!(
        moves.flatten().count() > 0,
        "no database was forced, so this shows nothing"
    );
    Ok(())
}

/// The first five gaps are a node that flaps and a rollout after it, an emergency stop, and a stuck rollout.
///
/// The lab uses up two processors, so a host that is busy with other machines makes it miss its 3 s. The simulation has that time.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn return_from_a_long_gap_settles_the_pods() -> Result<()> {
    let (printed, gaps) = chaos(
        &optimised_detector(),
        &["--pauses", "--long", "--gaps=5", "--seed=1"],
    )?;
    eprintln!("{}", printed?);
    let situations = Vec::from_iter(gaps.iter().filter_map(|gap| gap.get("situation")?.as_str()));
    ensure!(
        situations
            == [
                "single_pause",
                "flapping",
                "flapping",
                "pause_switch",
                "single_pause"
            ],
        "the gaps were {situations:?}"
    );
    Ok(())
}

/// Without this, the test of random faults could pass because its judges see nothing.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn control_without_a_proof_fails_with_a_second_writer() -> Result<()> {
    let (printed, _) = chaos(&detector(), &["--control", "--seed=2"])?;
    let printed = format!("{:#}", printed.err().context("the control has passed")?);
    for text in [
        "seed 2",
        "fault Guess",
        "VIOLATION in round 1",
        "postgres has",
        "second writes",
    ] {
        ensure!(printed.contains(text), "no {text:?} in: {printed}");
    }
    Ok(())
}

/// Otherwise the bench would blame the detector for a volume that this host can neither mount nor release.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn driver_registers_although_its_host_boots_without_the_api_server() -> Result<()> {
    in_lab(None, |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        let log = lab.layout().log(&format!("{FIRST_NODE}/kubelet"));
        let failure = format!("{}.sock\" failed", Driver::Revoking.name());
        stateful::reboot_without_api_server(lab, FIRST_NODE, || {
            until("the registration has failed", stateful::LIMIT, || {
                Ok(std::fs::read_to_string(&log)?.contains(&failure))
            })
        })?;
        database.await_commit(Moment::now(), stateful::LIMIT).map(drop)
    })
}
