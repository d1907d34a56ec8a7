//! The proof Storage, if the detach fails. Kubernetes waits only until a detach has ended, and then attaches elsewhere.

use anyhow::{Result, ensure};
use detector_lab::database::{Database, Engine, FIRST_NODE, SECOND_NODE};
use detector_lab::failover::gap::Gap;
use detector_lab::failover::stateful::{self, Fence, LIMIT, Move};
use detector_lab::lab::{Lab, Launcher};
use detector_lab::moment::Moment;
use detector_lab::storage::{Driver, Storage};
use detector_lab::wait::until;

use crate::databases::{audit, in_lab};
use crate::{LAB, detector};

/// This is why the manual allows only drivers in `force-drivers` whose attach fails while the old host has access.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn kubernetes_attaches_after_a_failed_detach_and_makes_a_second_writer() -> Result<()> {
    let mut options = stateful::options(Some(&detector()));
    let values = options
        .detector
        .iter_mut()
        .flat_map(|detector| &mut detector.chart);
    for values in values {
        values.push(format!(
            "steward.options.force-drivers={}",
            Driver::Blocklisting.name()
        ));
    }
    let lab = stateful::up(&options, &Launcher::program(LAB))?;
    {
        let mut storage = Storage::start(&lab)?;
        let database = Database::deploy(&lab, &mut storage, Engine::Postgres, Driver::Blocklisting)?;
        storage.fail_detaches(true);
        Move::watch(&lab, &database)?.pull_cable(|| Ok(()))?;
        assert_eq!(Fence::read(&lab, FIRST_NODE)?.proof(), Some("storage"));
        assert_eq!(nodes_with(&lab, "detachError")?, FIRST_NODE);
        let writers = database.volume().writers()?;
        eprintln!("{writers:?}");
        assert_eq!(writers.mounts, [FIRST_NODE, SECOND_NODE]);
        ensure!(writers.second_writes > 0, "the old node has not written");
    }
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn driver_that_refuses_the_second_attach_is_safe_after_a_failed_detach() -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::Postgres, Driver::Revoking)?;
        storage.fail_detaches(true);
        let failure = Move::watch(lab, &database)?;
        Gap::make(lab, FIRST_NODE, |_| {
            until("the driver refuses the second attach", LIMIT, || {
                Ok(nodes_with(lab, "attachError")? == SECOND_NODE)
            })
        })?;
        // The old node still has access, and writes what it has.
        database.volume().await_disconnect(lab, FIRST_NODE, LIMIT)?;
        assert_eq!(nodes_with(lab, "detachError")?, FIRST_NODE);
        assert_eq!(database.volume().writers()?.mounts, [FIRST_NODE]);
        storage.fail_detaches(false);
        failure.finish(Moment::now())?;
        audit(database)
    })
}

/// The nodes whose VolumeAttachments have this error.
fn nodes_with(lab: &Lab, error: &str) -> Result<String> {
    let output = format!("--output=jsonpath={{.items[?(@.status.{error})].spec.nodeName}}");
    lab.kubectl(&["get", "volumeattachments", &output])
}
