//! The gate, with MariaDB on a volume that no driver can take away, and a client that commits all the time.
#![expect(clippy::disallowed_methods, reason = "the tests wait to cause faults")]

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector_core::gate::{GateState, Obstacle};
use detector_core::names::GATE;
use detector_lab::client::{Client, Outcome, PATIENCE, Query};
use detector_lab::database::{Database, Engine, FIRST_NODE};
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::all_in_one::outside::{await_announcer, balance};
use detector_lab::failover::await_alive;
use detector_lab::failover::gap::Gap;
use detector_lab::failover::gate::{
    await_record, await_state, await_status, host, hosts_off, opt_in, reboot_switch,
    while_cut_off_from_cluster, while_dropping,
};
use detector_lab::failover::stateful::{Fence, LIMIT, Move, boot};
use detector_lab::lab::Lab;
use detector_lab::moment::Moment;
use detector_lab::options::DetectorOptions;
use detector_lab::process;
use detector_lab::skip::skipped;
use detector_lab::storage::Driver;
use detector_lab::wait::until;
use detector_lab::workload::deploy_nginx;

use crate::all_in_one::await_withdrawn;
use crate::databases::{audit, in_lab};
use crate::detector;

/// Longer than a lease and the wait for the votes.
const LONG: Duration = Duration::from_secs(6);

/// Runs a test with a database on [`FIRST_NODE`], whose gate is armed.
fn with_gate(test: impl FnOnce(&Lab, Database<'_>) -> Result<()>) -> Result<()> {
    in_lab(Some(&detector()), |lab, storage| {
        let database = Database::deploy(lab, storage, Engine::MariaDb, Driver::Plain)?;
        opt_in(lab)?;
        await_state(lab, FIRST_NODE, GateState::Armed)?;
        test(lab, database)
    })
}

/// Checks that the database still commits on its first node, and that no host has rebooted.
fn check_unharmed(lab: &Lab, database: &Database<'_>) -> Result<()> {
    database.await_commit(Moment::now(), LIMIT)?;
    assert_eq!(database.volume().writers()?.mounts, [FIRST_NODE]);
    assert_eq!((hosts_off(lab)?, Fence::read(lab, FIRST_NODE)?.record), (0, None));
    Ok(())
}

fn wait(time: Duration) -> Result<()> {
    std::thread::sleep(time);
    Ok(())
}

/// Waits until a command of the plugin prints this text.
fn await_output(lab: &Lab, command: &str, text: &str) -> Result<()> {
    let mut output = String::new();
    let waited = until(&format!("{command} prints {text:?}"), LIMIT, || {
        output = lab
            .detector_cluster(&[command])
            .unwrap_or_else(|error| format!("{error:#}"));
        Ok(output.contains(text))
    });
    waited.with_context(|| output)
}

/// Runs a program on the first node, as over ssh.
fn on_host(lab: &Lab, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("nsenter");
    command.args([
        "--mount",
        "--net",
        "--target",
        &host(lab, FIRST_NODE)?.init.to_string(),
    ]);
    process::output(command.args(arguments), LIMIT)
}

fn has_hooks(lab: &Lab) -> Result<bool> {
    Ok(on_host(lab, &["find", "/sys/fs/bpf", "-name", "gate-*"])?.contains("gate-"))
}

fn roll(lab: &Lab, program: &Path) -> Result<()> {
    lab.install(&DetectorOptions::new(program, "lan", "enforce"))?;
    for workload in ["daemonset/agent", "deployment/steward"] {
        lab.kubectl(&["-n", NAMESPACE, "rollout", "restart", workload])?;
        lab.kubectl(&["-n", NAMESPACE, "rollout", "status", workload, "--timeout=110s"])?;
    }
    await_alive(lab, LIMIT)
}

#[test]
#[ignore = "required: .ci/run"]
fn host_that_still_reaches_storage_and_clients_stops_itself_and_reboots() -> Result<()> {
    with_gate(|lab, database| {
        let plan = lab.detector_cluster(&["plan", FIRST_NODE])?;
        ensure!(plan.contains("Forced on the proof Gate"), "{plan}");
        let failure = Move::watch(lab, &database)?;
        let aftermath = failure.survive(|| {
            while_cut_off_from_cluster(lab, FIRST_NODE, || {
                until("the commit", LIMIT, || Ok(failure.committed_at().is_some()))?;
                failure.finish(Moment::now()).map(drop)
            })
        })?;
        assert_eq!((aftermath.was_fenced, aftermath.late_answers), (true, 0));
        boot(lab, FIRST_NODE)?;
        audit(database)
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn woken_host_behind_a_shut_gate_draws_no_outside_client() -> Result<()> {
    // For this address, the database's node wins MetalLB's election.
    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 103);
    with_gate(|lab, database| {
        deploy_nginx(lab, LIMIT)?;
        balance(lab, ADDRESS)?;
        await_announcer(lab, ADDRESS, |node| node == FIRST_NODE)?;
        await_state(lab, FIRST_NODE, GateState::Armed)?;
        let failure = Move::watch(lab, &database)?;
        let mut client = None;
        lab.pause(FIRST_NODE)?;
        Gap::make(lab, FIRST_NODE, |_| {
            until("the commit", LIMIT, || Ok(failure.committed_at().is_some()))?;
            await_announcer(lab, ADDRESS, |node| node != FIRST_NODE)?;
            // The new announcer repeats its gratuitous ARP for 5 s, which would hide a wrong entry.
            wait(LONG)?;
            client = Some(Client::asking(
                lab.client()?,
                &[(ADDRESS, 80).into()],
                Query::PatientGet(PATIENCE),
            )?);
            Ok(())
        })?;
        lab.resume(FIRST_NODE)?;
        wait(LONG * 2)?;
        await_withdrawn(lab, FIRST_NODE)?;
        let requests = client.context("no client")?.stop()?;
        let failed = requests
            .iter()
            .filter(|request| !matches!(request.outcome, Outcome::Answered | Outcome::Late));
        assert_eq!(failed.count(), 0, "of {}", requests.len());
        Ok(())
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn outages_and_drills_leave_no_host_shut() -> Result<()> {
    with_gate(|lab, database| {
        let armed = || await_state(lab, FIRST_NODE, GateState::Armed);
        while_dropping(lab, ("ip", "input"), "iif != lo tcp dport 6443", || wait(LONG))?;
        ensure!(armed()?.enforced.is_empty(), "shut without the API server");

        // A drill needs the state that a steward publishes, which the outage has held up.
        until("the status shows no problem", LIMIT, || {
            Ok(lab.detector_cluster(&["status"]).is_ok())
        })?;
        lab.detector_cluster(&["drill", FIRST_NODE, "--yes", "--seconds=6"])?;
        ensure!(armed()?.enforced.is_empty(), "shut in a drill");

        lab.kill_agent(FIRST_NODE)?;
        wait(LONG)?;
        ensure!(armed()?.enforced.is_empty(), "shut without its agent");
        check_unharmed(lab, &database)?;

        // Both are part of the price: the gate shuts for a while.
        for host in lab.state()?.hosts {
            lab.kill_agent(&host.name)?;
        }
        wait(LONG)?;
        let lapses = armed()?.enforced.times;
        check_unharmed(lab, &database).context("all agents were killed")?;
        reboot_switch(lab, Duration::from_secs(30))?;
        ensure!(armed()?.enforced.times > lapses, "the gate has not shut");
        check_unharmed(lab, &database).context("the switch was away")?;
        database.audit()?.check()
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn upgrade_rollback_and_uninstall_leave_no_host_shut() -> Result<()> {
    let Some(previous) = std::env::var_os("DETECTOR_PREVIOUS").map(PathBuf::from) else {
        let reason = "`cargo xtask test` builds it and sets DETECTOR_PREVIOUS; a shallow clone needs `git fetch --unshallow`";
        return skipped("previous version", reason);
    };
    with_gate(|lab, database| {
        roll(lab, &detector())?;
        ensure!(
            await_state(lab, FIRST_NODE, GateState::Armed)?
                .enforced
                .is_empty(),
            "shut in the upgrade"
        );
        roll(lab, &previous)?;
        let gate = await_state(lab, FIRST_NODE, GateState::Armed)?;
        ensure!(
            gate.enforced.is_empty() && has_hooks(lab)?,
            "shut or without hooks after the rollback: {gate:?}"
        );
        wait(LONG)?;
        check_unharmed(lab, &database).context("rollback")?;

        roll(lab, &detector())?;
        ensure!(
            await_state(lab, FIRST_NODE, GateState::Armed)?
                .enforced
                .is_empty()
                && has_hooks(lab)?
        );
        lab.kubectl(&["detector", "uninstall", "--yes"])?;
        ensure!(!has_hooks(lab)?, "the gate's hooks are left");
        wait(LONG)?;
        check_unharmed(lab, &database).context("uninstall")?;
        database.audit()?.check()
    })
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn paused_stewards_let_the_gate_only_count_and_commands_explain_it() -> Result<()> {
    with_gate(|lab, database| {
        lab.set_paused(true)?;
        await_state(lab, FIRST_NODE, GateState::Observing)?;
        let writes = while_cut_off_from_cluster(lab, FIRST_NODE, || {
            wait(LONG)?;
            let before = database.volume().writers()?.writes;
            // The client's way through another node is cut, so the host writes by itself.
            on_host(
                lab,
                &[
                    "sh",
                    "-c",
                    "for data in /var/lib/kubelet/pods/*/volumes/*csi/*/mount; do date >$data/late && sync $data/late; done",
                ],
            )?;
            Ok(database.volume().writers()?.writes - before)
        })?;
        let gate = await_state(lab, FIRST_NODE, GateState::Observing)?;
        ensure!(
            writes > 0 && gate.enforced.is_empty(),
            "{writes} writes: {gate:?}"
        );
        ensure!(
            gate.observed.times == 1 && gate.observed.total_ms >= 3_000,
            "{gate:?}"
        );
        await_output(
            lab,
            "score",
            &format!("The gate of {FIRST_NODE} would have been shut 1 time,"),
        )?;

        on_host(lab, &["rm", "/run/unsafe-gate-in-container"])?;
        await_status(lab, FIRST_NODE, |gate| {
            (gate.state, gate.obstacle) == (GateState::Off, Some(Obstacle::Container))
        })?;

        lab.kubectl(&["label", "node", FIRST_NODE, "--overwrite", &format!("{GATE}=yes")])?;
        for command in ["status", "check"] {
            await_output(
                lab,
                command,
                &format!("the gate is off on {FIRST_NODE}, because the label"),
            )?;
        }
        until("the hooks are gone", LIMIT, || Ok(!has_hooks(lab)?))?;
        check_unharmed(lab, &database)
    })
}

#[test]
#[ignore = "required: .ci/run"]
fn gate_open_refuses_a_boot_that_may_be_fenced() -> Result<()> {
    with_gate(|lab, database| {
        let program = detector().display().to_string();
        let kubeconfig = lab.layout().kubeconfig(FIRST_NODE).display().to_string();
        let open = |more: &[&str]| {
            let command = [
                &program,
                "gate",
                "open",
                "--node-name",
                FIRST_NODE,
                "--kubeconfig",
                &kubeconfig,
            ];
            on_host(lab, &[&command, more].concat()).unwrap_or_else(|error| format!("{error:#}"))
        };
        let assert_says = |output: String, text: &str| assert!(output.contains(text), "{output}");
        assert_says(open(&[]), "the gate is off; an agent");
        // The agent reports the former gate until its next tick, but the command has ended the record.
        await_record(lab, FIRST_NODE)?;
        await_state(lab, FIRST_NODE, GateState::Armed)?;

        let failure = Move::watch(lab, &database)?;
        Gap::make(lab, FIRST_NODE, |began| {
            await_status(lab, FIRST_NODE, |gate| {
                gate.state == GateState::Shut && gate.obstacle == Some(Obstacle::FewGuards)
            })?;
            failure.finish(began)?;
            // Otherwise, the agent would reboot the host.
            lab.pause(FIRST_NODE)?;
            assert_says(open(&[]), "the Node cannot be read");
            Ok(())
        })?;
        assert_says(open(&[]), "the gate stays on, because this boot is fenced");
        assert_says(open(&["--force"]), "the gate is off by force");
        assert_says(open(&[]), "off already");
        lab.cut(FIRST_NODE).map(drop)
    })
}
