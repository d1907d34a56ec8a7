//! Three all-in-one machines, with MetalLB in front or CloudNativePG behind. `bench failover --all-in-one` measures the times.

use anyhow::{Context, Result, bail, ensure};
use detector_core::names::WITHDRAWN;
use detector_lab::failover::all_in_one::Machines;
use detector_lab::failover::all_in_one::database::{self, Database, Settings};
use detector_lab::failover::all_in_one::outside::{self, ADDRESS, await_announcer};
use detector_lab::failover::await_alive;
use detector_lab::failover::production::{SURVIVORS, VICTIM};
use detector_lab::lab::{Lab, Launcher};
use detector_lab::wait::until;
use detector_lab::workload::deploy_nginx;

use crate::{LAB, LIMIT, detector};

/// MetalLB alone needs at least this time, in ms.
const MEMBERLIST_MS: f64 = 4_000.0;

fn up() -> Result<Lab> {
    Machines::PLAIN.up(&Launcher::program(LAB), &detector(), "lan")
}

/// Waits until exactly these nodes have the label.
pub(crate) fn await_withdrawn(lab: &Lab, nodes: &str) -> Result<()> {
    let mut found = Ok(String::new());
    let waited = until(&format!("{nodes:?} are withdrawn"), LIMIT * 2, || {
        found = lab.kubectl(&[
            "get",
            "nodes",
            "-l",
            WITHDRAWN,
            "-o=jsonpath={.items[*].metadata.name}",
        ]);
        Ok(found.as_ref().is_ok_and(|found| found == nodes))
    });
    waited.with_context(|| format!("{found:?}"))
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn address_leaves_a_dead_announcer_and_stays_in_a_gap() -> Result<()> {
    let lab = up()?;
    outside::deploy(&lab)?;
    let death = outside::play(&lab, outside::Fault::Death, true)?;
    let (_, new) = death.clients.first().context("no client")?;
    ensure!(
        death.moved.is_some_and(|ms| ms < MEMBERLIST_MS) && new.sent > 0 && new.failed.is_empty(),
        "{death:?}"
    );
    await_withdrawn(&lab, "")?;
    assert_eq!(outside::play(&lab, outside::Fault::Gap, true)?.moved, None);
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn address_keeps_an_announcer_through_an_outage_and_a_cold_start() -> Result<()> {
    let (lab, [first, second]) = (up()?, SURVIVORS);
    deploy_nginx(&lab, LIMIT)?;
    outside::balance(&lab, ADDRESS)?;
    let is_announced_by = |wanted: &str| await_announcer(&lab, ADDRESS, |node| node == wanted).map(drop);
    is_announced_by(VICTIM)?;
    await_alive(&lab, LIMIT)?;
    lab.cut(VICTIM)?;
    await_withdrawn(&lab, VICTIM)?;
    lab.cut(second)?;
    is_announced_by(first).context("without a control plane")?;

    // The withdrawn node is one of the two that come back.
    lab.cut(first)?;
    lab.switch_on(VICTIM)?;
    lab.switch_on(second)?;
    await_announcer(&lab, ADDRESS, |_| true).context("after the outage")?;
    lab.heal(first)?;
    await_withdrawn(&lab, "")?;
    await_alive(&lab, LIMIT)?;

    for node in [VICTIM, second, first] {
        lab.shut_down(node)?;
    }
    for node in [VICTIM, second, first] {
        lab.switch_on(node)?;
    }
    await_withdrawn(&lab, "")?;
    is_announced_by(VICTIM).context("after the cold start")?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn label_ends_despite_the_pause_switch_and_with_an_uninstall() -> Result<()> {
    let lab = up()?;
    await_alive(&lab, LIMIT)?;
    lab.cut(VICTIM)?;
    await_withdrawn(&lab, VICTIM)?;
    lab.set_paused(true)?;
    lab.heal(VICTIM)?;
    await_withdrawn(&lab, "")?;
    lab.set_paused(false)?;
    await_alive(&lab, LIMIT)?;
    lab.cut(VICTIM)?;
    await_withdrawn(&lab, VICTIM)?;
    lab.set_paused(true)?;
    lab.heal(VICTIM)?;
    lab.kubectl(&["detector", "uninstall", "--yes"])?;
    await_withdrawn(&lab, "")?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn recipe_fails_over_from_a_primary_that_is_cut_off_and_loses_no_commit() -> Result<()> {
    let lab = up()?;
    database::deploy(&lab)?;
    // The cut outlasts the primary's Lease of 15 s.
    let cut = Database::create(&lab, Settings::Recipe)?.play(database::Fault::Cut(22))?;
    eprintln!("{cut:?}");
    assert_eq!((cut.has_failed_over, cut.lost), (true, 0));
    lab.down()
}

/// A primary stops if its Lease is overdue while a replica does not answer.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn recipe_keeps_the_primary_when_a_replica_dies_with_the_leader_of_etcd() -> Result<()> {
    let lab = up()?;
    database::deploy(&lab)?;
    let database = Database::create(&lab, Settings::Recipe)?;
    if let Some(log) = database.lose_replica_with_etcd_leader()? {
        bail!("the primary has stopped:\n{log}");
    }
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn defaults_leave_a_primary_that_is_cut_off_to_kubernetes() -> Result<()> {
    let lab = up()?;
    database::deploy(&lab)?;
    // After 25 s, TCP's next try comes so late that etcd stalls until Kubernetes itself marks the pod.
    let cut = Database::create(&lab, Settings::Default)?.play(database::Fault::CutWithNewOperator(20))?;
    assert_eq!((cut.has_failed_over, cut.lost), (false, 0));
    lab.down()
}
