//! Agents and stewards repair their own state: after a restore of etcd, and after somebody has removed a part of it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_controller::incident::{IncidentRecord, Step};
use detector_core::mesh_status::{KEY, MeshStatus};
use detector_core::names::{DEAD_TAINT, LEDGER, NAMESPACE, PUBLIC_KEY, ROSTER, SETTINGS, STATUS, STEWARDS};
use detector_core::verdict::Verdict;
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::round::await_recovery;
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::options::{EnvVar, Options};
use detector_lab::pods::{agent_status, incidents};
use detector_lab::proc::Process;
use detector_lab::processes::find_role;
use detector_lab::wait::until;
use serde_json::json;

use crate::failover::taints;
use crate::{LIMIT, agents_and_stewards, eventually, up};

const VICTIM: &str = "node-2";

/// The time in which a repair must come.
const PROMISED: Duration = Duration::from_secs(10);

fn start(purpose: &str) -> Result<Lab> {
    let lab = up(&Options::unique(purpose).with_detector(agents_and_stewards("enforce")))?;
    await_alive(&lab, LIMIT)?;
    Ok(lab)
}

/// The text under a key of one of our ConfigMaps. It is empty if either is missing.
fn text(lab: &Lab, map: &str, key: &str) -> Result<String> {
    let output = format!("-o=jsonpath={{.data.{}}}", key.replace('.', "\\."));
    lab.kubectl(&[
        "-n",
        NAMESPACE,
        "get",
        "configmap",
        map,
        "--ignore-not-found",
        &output,
    ])
}

fn await_stewards(lab: &Lab, is_paused: bool) -> Result<()> {
    until("the stewards report the pause switch", LIMIT, || {
        let status = serde_json::from_str::<MeshStatus>(&text(lab, STATUS, KEY)?);
        Ok(status.is_ok_and(|status| status.paused == is_paused))
    })
}

/// Waits for a repair, and checks its time.
fn await_repair(what: &str, holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    until(what, LIMIT, holds)?;
    let time = began.elapsed();
    eprintln!("{what} after {time:.1?}");
    ensure!(time < PROMISED, "{what} only after {time:?}");
    Ok(())
}

/// Makes a gap, and returns whether the node got our taint within the time.
fn is_tainted_within(lab: &Lab, time: Duration) -> Result<bool> {
    let mut is_tainted = false;
    Gap::make(lab, VICTIM, |_| {
        let began = Instant::now();
        until("a taint or the end of the gap", time + LIMIT, || {
            is_tainted = taints(lab, VICTIM)?.contains(DEAD_TAINT);
            Ok(is_tainted || began.elapsed() > time)
        })
    })?;
    Ok(is_tainted)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pause_survives_a_restore_and_agents_get_the_restored_roster() -> Result<()> {
    let lab = start("restore")?;
    let hosts = lab.state()?.hosts;
    let await_members = |count: u64| {
        until("all agents have the roster", LIMIT * 2, || {
            let members = |host| anyhow::Ok(agent_status(&lab, host)?.get("members") == Some(&json!(count)));
            hosts
                .iter()
                .try_fold(true, |all, host| anyhow::Ok(all && members(host)?))
        })
    };
    lab.back_up_etcd()?;
    lab.raise_version(1_000)?;
    lab.apply("{apiVersion: v1, kind: Node, metadata: {name: later}}")?;
    lab.set_paused(true)?;
    await_stewards(&lab, true)?;
    await_members(4)?;

    lab.restore_etcd(LIMIT)?;
    await_repair("the pause is back", || {
        Ok(text(&lab, SETTINGS, "paused")? == "lab")
    })?;
    await_members(3)?;
    await_alive(&lab, LIMIT)?;
    ensure!(
        !is_tainted_within(&lab, Duration::from_secs(3))?,
        "the stewards act"
    );
    lab.set_paused(false)?;
    await_stewards(&lab, false)?;
    await_alive(&lab, LIMIT)?;
    ensure!(is_tainted_within(&lab, LIMIT)?, "the stewards stay paused");
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn pause_switch_works_after_a_restore_whose_versions_have_caught_up() -> Result<()> {
    let lab = start("caught-up")?;
    lab.back_up_etcd()?;
    lab.raise_version(300)?;
    // The watches of the switch are now at a version that the restore takes back.
    for is_paused in [true, false] {
        lab.set_paused(is_paused)?;
        await_stewards(&lab, is_paused)?;
    }
    // No steward sees the API server while its versions are lower.
    let hosts = lab.state()?.hosts;
    hosts
        .iter()
        .try_for_each(|host| lab.pause(&host.name).map(drop))?;
    lab.restore_etcd(LIMIT)?;
    lab.set_paused(true)?;
    lab.raise_version(900)?;
    hosts
        .iter()
        .try_for_each(|host| lab.resume(&host.name).map(drop))?;

    std::thread::sleep(PROMISED);
    await_alive(&lab, LIMIT)?;
    ensure!(
        !is_tainted_within(&lab, Duration::from_secs(3))?,
        "the stewards act"
    );
    await_stewards(&lab, true)?;
    lab.set_paused(false)?;
    await_stewards(&lab, false)?;
    await_alive(&lab, LIMIT)?;
    ensure!(is_tainted_within(&lab, LIMIT)?, "the stewards stay paused");
    await_recovery(&lab, VICTIM, LIMIT)?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn agent_publishes_its_key_again() -> Result<()> {
    let lab = start("keys")?;
    let output = format!(
        "-o=jsonpath={{.metadata.annotations.{}}}",
        PUBLIC_KEY.replace('.', "\\.")
    );
    let key_of = |node| lab.kubectl(&["get", "node", node, &output]);
    let (own, foreign) = (key_of(VICTIM)?, format!("{PUBLIC_KEY}={}", key_of("node-1")?));
    let annotate = |change: &str| lab.kubectl(&["annotate", "node", VICTIM, "--overwrite", change]);
    for change in [&format!("{PUBLIC_KEY}-"), &foreign] {
        annotate(change)?;
        await_repair("the key is back", || Ok(key_of(VICTIM)? == own))?;
        until("the roster has it", LIMIT, || {
            Ok(text(&lab, ROSTER, "members")?.contains(&own))
        })?;
        await_alive(&lab, LIMIT)?;
    }
    // Only another living agent would write the same key again so soon.
    annotate(&foreign)?;
    std::thread::sleep(PROMISED);
    ensure!(key_of(VICTIM)? != own, "the agent fights for its Node");
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn deleted_config_map_comes_back_or_is_named() -> Result<()> {
    let lab = start("maps")?;
    let delete = |names: &[&str]| {
        lab.kubectl(&[&["-n", NAMESPACE, "delete", "configmap", "--wait=false"], names].concat())
    };
    lab.set_paused(true)?;
    await_stewards(&lab, true)?;
    let all = [SETTINGS, LEDGER, ROSTER, STEWARDS, STATUS];
    delete(&all)?;
    await_repair("the pause is back", || {
        Ok(text(&lab, SETTINGS, "paused")? == "lab")
    })?;
    eventually(|| {
        lab.kubectl(&[&["-n", NAMESPACE, "get", "configmap"], &all[..]].concat())
            .map(drop)
    })?;
    lab.set_paused(false)?;
    await_stewards(&lab, false)?;

    delete(&[SETTINGS])?;
    for command in ["status", "check"] {
        let error = lab.detector_cluster(&[command]).err().context(command)?;
        ensure!(format!("{error:#}").contains("create configmap"), "{error:#}");
    }
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn graceful_restarts_of_an_agent_whose_socket_echoes_are_no_deaths() -> Result<()> {
    let mut detector = agents_and_stewards("enforce");
    detector.agent_env.push(EnvVar::new("DETECTOR_ECHO", "user"));
    let lab = up(&Options::unique("socket").with_detector(detector))?;
    await_alive(&lab, LIMIT)?;
    let began = Moment::now();
    let on_victim = format!("--field-selector=spec.nodeName={VICTIM}");
    for _ in 0..100 {
        lab.kubectl(&[
            "-n",
            NAMESPACE,
            "delete",
            "pods",
            "-l=app.kubernetes.io/component=agent",
            &on_victim,
        ])?;
        await_alive(&lab, LIMIT)?;
    }
    let records = incidents(&lab, &lab.state()?, began)?;
    let is_dead = |record: &&IncidentRecord| {
        matches!(
            record.step,
            Step::Verdict {
                verdict: Verdict::Dead,
                ..
            }
        )
    };
    assert_eq!(
        records.iter().filter(is_dead).count(),
        0,
        "verdicts of all stewards"
    );
    lab.down()
}

/// A steward keeps up to 100 incidents open and lists the stored ones, so its memory rises at first.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn half_an_hour_of_flapping_lets_neither_memory_nor_incidents_grow() -> Result<()> {
    let lab = start("flapping")?;
    // That of the victim is replaced, and sees no death.
    let hosts = lab.state()?.hosts;
    let hosts = Vec::from_iter(hosts.iter().filter(|host| host.name != VICTIM));
    let most_kilobytes = || -> Result<u64> {
        let mut most = 0;
        for host in &hosts {
            for steward in find_role(host.init, "detector", "steward")? {
                most = most.max(Process::new(steward).status("RssAnon")?);
            }
        }
        Ok(most)
    };
    let (mut samples, mut gaps) = (Vec::new(), 0);
    for _ in 0..6 {
        let began = Instant::now();
        while began.elapsed() < Duration::from_mins(5) {
            ensure!(is_tainted_within(&lab, LIMIT)?, "gap {gaps} has no taint");
            gaps += 1;
            await_recovery(&lab, VICTIM, LIMIT * 3)?;
        }
        let incidents = lab.kubectl(&["get", "nodeincidents", "-o=name"])?.lines().count();
        samples.push(most_kilobytes()?);
        eprintln!("{gaps} gaps, {incidents} incidents, private memory in kB: {samples:?}");
        // The limits are 50 deaths and 50 pauses, and the newest silences count for neither.
        ensure!(incidents <= 130);
    }
    let (half, end) = samples.get(2).zip(samples.last()).context("no samples")?;
    ensure!(*end < half + half / 10, "{samples:?}");
    lab.down()
}
