//! Databases on network volumes, whose pods move only on a proof.
#![expect(
    clippy::disallowed_methods,
    reason = "the tests wait to show that nothing happens"
)]

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::database::{Database, Engine, FIRST_NODE, SECOND_NODE};
use detector_lab::failover::stateful::{self, Fence, Move, OUT_OF_SERVICE, boot, declare_off};
use detector_lab::lab::{Lab, Launcher};
use detector_lab::storage::{Driver, Storage};

use crate::{LAB, detector};

/// The default of `force-after`, in ms.
const FORCE_AFTER_MS: f64 = 3_500.0;
/// Time in which a steward would have forced a pod, or removed a taint.
const PATIENCE: Duration = Duration::from_secs(6);

/// Runs a test in a lab with a storage server. The end of the lab fails if a process still waits for a volume.
pub(crate) fn in_lab(
    detector: Option<&Path>,
    test: impl FnOnce(&Lab, &mut Storage) -> Result<()>,
) -> Result<()> {
    let lab = stateful::up(&stateful::options(detector), &Launcher::program(LAB))?;
    test(&lab, &mut Storage::start(&lab)?)?;
    lab.down()
}

/// Checks that the data is intact after one move.
pub(crate) fn audit(database: Database<'_>) -> Result<()> {
    assert_eq!(database.volume().writers()?.mounts, [FIRST_NODE, SECOND_NODE]);
    let audit = database.audit()?;
    eprintln!("{audit:?}");
    audit.check()
}

/// Without this, the other tests could pass because the lab is unable to show a second writer.
#[test]
#[ignore = "required: .ci/run"]
fn force_without_a_proof_makes_a_second_writer() -> Result<()> {
    in_lab(None, |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Attaching)?;
        Move::watch(lab, &database)?.force_without_proof()?;
        let writers = database.volume().writers()?;
        eprintln!("{writers:?}");
        assert_eq!(writers.mounts, [FIRST_NODE, SECOND_NODE]);
        ensure!(
            writers.second_writes > 0,
            "the judge has missed the second writer"
        );
        Ok(())
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn revoking_driver_moves_a_database_after_a_power_cut() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        let failure = Move::watch(lab, &database)?;
        let cut = lab.cut(FIRST_NODE)?;
        let moved = failure.finish(cut.ended)?;
        let [forced, answers] = [moved.forced, moved.answers].map(|at| at.ms_since(cut.started));
        eprintln!("forced after {forced:.0} ms, commits after {answers:.0} ms");
        // The silence counts from the last echo, which is up to one probe before the cut.
        ensure!(forced > FORCE_AFTER_MS - 100.0, "forced after {forced:.0} ms");
        let fence = Fence::read(lab, FIRST_NODE)?;
        assert_eq!(fence.proof(), Some("storage"));
        ensure!(!fence.is_ready && !fence.is_wanted, "{fence:?}");
        ensure!(fence.taint.is_some_and(|value| value.starts_with("steward.")));
        boot(lab, FIRST_NODE)?;
        audit(database)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn node_that_was_only_cut_off_cannot_write_and_stays_fenced_until_it_boots() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        Move::watch(lab, &database)?.pull_cable(|| Ok(()))?;
        ensure!(
            database.volume().rejected_packets()? > 0,
            "the old node has not tried to write"
        );
        Fence::wait(lab, FIRST_NODE, "the node is back, and needs a reboot", |fence| {
            fence.is_ready && fence.is_wanted
        })?;
        std::thread::sleep(PATIENCE);
        let fence = Fence::read(lab, FIRST_NODE)?;
        ensure!(
            fence.proof() == Some("storage") && fence.taint.is_some(),
            "{fence:?}"
        );
        lab.cut(FIRST_NODE)?;
        boot(lab, FIRST_NODE)?;
        audit(database)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn volume_without_attach_blocks_the_move_until_the_operator_says_off() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let postgres = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        let mariadb = Database::deploy(lab, storage, Engine::MariaDb, Driver::Plain)?;
        let failures = [Move::watch(lab, &postgres)?, Move::watch(lab, &mariadb)?];
        ensure!(
            declare_off(lab, FIRST_NODE).is_err(),
            "a node that is heard was declared off"
        );
        assert_eq!(Fence::read(lab, FIRST_NODE)?.taint, None);

        let cut = lab.cut(FIRST_NODE)?;
        Fence::wait(lab, FIRST_NODE, "a fence is wanted", |fence| fence.is_wanted)?;
        std::thread::sleep(PATIENCE);
        let fence = Fence::read(lab, FIRST_NODE)?;
        ensure!(
            fence.record.is_none() && fence.taint.is_none() && fence.is_ready,
            "{fence:?}"
        );
        for failure in &failures {
            ensure!(failure.is_waiting()?, "a pod was deleted without a proof");
        }

        eprintln!("{}", declare_off(lab, FIRST_NODE)?);
        for failure in failures {
            failure.finish(cut.ended)?;
        }
        assert_eq!(Fence::read(lab, FIRST_NODE)?.proof(), Some("off"));
        boot(lab, FIRST_NODE)?;
        audit(postgres).and(audit(mariadb))
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn unlisted_driver_waits_for_a_fence_agent_whose_taint_stays() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Attaching)?;
        let failure = Move::watch(lab, &database)?;
        let cut = lab.cut(FIRST_NODE)?;
        Fence::wait(lab, FIRST_NODE, "a fence is wanted", |fence| fence.is_wanted)?;
        std::thread::sleep(PATIENCE);
        ensure!(failure.is_waiting()?, "the pod was deleted without a proof");

        let taint = format!("{OUT_OF_SERVICE}=nodeshutdown:NoExecute");
        lab.kubectl(&["taint", "node", FIRST_NODE, &taint])?;
        failure.finish(cut.ended)?;
        assert_eq!(Fence::read(lab, FIRST_NODE)?.proof(), Some("off"));

        lab.heal(FIRST_NODE)?;
        std::thread::sleep(PATIENCE);
        assert_eq!(
            Fence::read(lab, FIRST_NODE)?.taint.as_deref(),
            Some("nodeshutdown")
        );
        lab.kubectl(&["taint", "node", FIRST_NODE, &format!("{taint}-")])?;
        Fence::wait(lab, FIRST_NODE, "the fence is lifted", |fence| {
            fence.record.is_none() && fence.taint.is_none() && !fence.is_wanted
        })?;
        audit(database)
    })
}
