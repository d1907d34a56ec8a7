//! Workers hold row locks in a PostgreSQL on another node. The one named `annotated` asks for the end of its connections.
#![expect(
    clippy::disallowed_methods,
    reason = "a test waits to show that nothing happens"
)]

use std::time::Duration;

use anyhow::{Result, ensure};
use detector_lab::database::{Engine, query};
use detector_lab::failover::await_alive;
use detector_lab::failover::connections::locks;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::production::{ControlPlane, Scenario};
use detector_lab::lab::Lab;
use detector_lab::topology::Host;
use detector_lab::wait::until;

use crate::{LIMIT, is_lost, up};

const VICTIM: &str = "node-2";

/// Lets workers on the victim take the locks. Returns the process of the server that holds each: `plain` and `annotated`.
fn take_locks(lab: &Lab) -> Result<[u32; 2]> {
    locks::arrange(lab, &[Host(2)])?;
    await_alive(lab, LIMIT)?;
    let holder = |table: &str| -> Result<u32> {
        let sql = format!("SELECT pid FROM pg_locks WHERE relation = '{table}'::regclass");
        Ok(query(lab, Engine::Postgres, &sql)?.trim().parse()?)
    };
    Ok([holder("plain")?, holder("annotated")?])
}

fn is_freed(lab: &Lab, holder: u32) -> Result<bool> {
    let sql = format!("SELECT count(*) FROM pg_locks WHERE pid = {holder}");
    Ok(query(lab, Engine::Postgres, &sql)?.trim() == "0")
}

/// The server sends a packet every 2 s, and would give up after four minutes.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn partition_frees_no_lock_of_a_living_holder() -> Result<()> {
    let lab = up(Scenario::new(ControlPlane::Near))?;
    locks::deploy(&lab)?;
    for setting in ["idle = 2", "interval = 2", "count = 120"] {
        query(
            &lab,
            Engine::Postgres,
            &format!("ALTER SYSTEM SET tcp_keepalives_{setting}"),
        )?;
    }
    query(&lab, Engine::Postgres, "SELECT pg_reload_conf()")?;
    let [plain, annotated] = take_locks(&lab)?;
    Gap::make(&lab, VICTIM, |_| {
        until("the annotation frees its lock", LIMIT, || {
            is_freed(&lab, annotated)
        })?;
        until("Kubernetes has lost the node", 2 * LIMIT, || {
            ensure!(!is_freed(&lab, plain)?, "the lock was freed while its holder ran");
            is_lost(&lab, VICTIM)
        })?;
        std::thread::sleep(Duration::from_secs(5));
        ensure!(
            !is_freed(&lab, plain)?,
            "the lock was freed when Kubernetes lost the node"
        );
        Ok(())
    })?;
    lab.down()
}

/// The server sends nothing, so it would keep these locks for two hours.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn new_boot_and_deleted_node_free_the_lock() -> Result<()> {
    let lab = up(Scenario::new(ControlPlane::Near))?;
    locks::deploy(&lab)?;
    let ends: [fn(&Lab) -> Result<String>; 2] = [
        |lab| lab.heal(VICTIM),
        |lab| lab.kubectl(&["delete", "node", VICTIM]),
    ];
    for end in ends {
        let [plain, annotated] = take_locks(&lab)?;
        lab.cut(VICTIM)?;
        until("the annotation frees its lock", LIMIT, || {
            is_freed(&lab, annotated)
        })?;
        ensure!(!is_freed(&lab, plain)?, "the lock was freed too early");
        end(&lab)?;
        until("the lock is free", LIMIT, || is_freed(&lab, plain))?;
    }
    lab.down()
}
