//! One mesh for all checks that need no special options, as each mesh takes seconds to start. Each step
//! leaves all members alive.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector::doctor::Level;
use detector_controller::incident::IncidentRecord;
use detector_core::message::Ability;
use detector_core::verdict::Verdict;
use detector_lab::mesh::{Mesh, STEWARDS, dead_evidence};
use detector_lab::progress::Progress;
use detector_lab::wait::until;
use rustix::process::Signal;

use crate::{FALSE_VERDICT_TIME, VERDICT_LIMIT, WAIT_LIMIT, cut_and_check_verdicts, options, slow_systemd};

type Step = fn(&mut Mesh) -> Result<()>;

const STEPS: [(&str, Step); 6] = [
    ("a healthy host is left as it is", healthy_host),
    ("a node dies and comes back", cut_and_heal),
    ("agents come and go", come_and_go),
    ("a busy node reboots", slow_systemd::reboot),
    ("a node hears nobody", hears_nobody),
    ("a node loses its hook over and over", loses_its_hook),
];

#[test]
fn each_steward_declares_each_death_once() -> Result<()> {
    let mut mesh = Mesh::up(&options(5)?, &mut Progress::terminal())?;
    for (name, step) in STEPS {
        let began = Instant::now();
        step(&mut mesh).context(name)?;
        mesh.await_ready(WAIT_LIMIT).context(name)?;
        assert_eq!(mesh.false_verdicts()?, [], "{name}");
        eprintln!("{name}: {:.1} s", began.elapsed().as_secs_f64());
    }
    let mut declared = BTreeMap::new();
    for entry in mesh
        .entries()?
        .iter()
        .filter(|entry| dead_evidence(entry).is_some())
    {
        *declared
            .entry((entry.node.clone(), entry.boot, entry.steward.clone()))
            .or_insert(0) += 1;
    }
    ensure!(
        declared.values().all(|times| *times == 1),
        "declared again: {declared:#?}"
    );

    // This step comes last, as it cuts off a node.
    without_a_link_or_a_route(&mesh)?;
    mesh.down()
}

/// Waits until the kernel of a host answers probes. Before its hook is attached, the agent answers them.
fn await_kernel_echo(mesh: &Mesh, node: &str) -> Result<()> {
    until(&format!("the kernel of {node} answers"), WAIT_LIMIT, || {
        Ok(mesh.agent(node)?.echo_mode != "user")
    })
}

/// `detector doctor` finds no problem on a healthy host, and changes nothing.
fn healthy_host(mesh: &mut Mesh) -> Result<()> {
    await_kernel_echo(mesh, "node-1")?;
    let before = mesh.agent("node-1")?;
    let pins = || -> Result<Vec<_>> {
        let directory = mesh.root("node-1")?.join("sys/fs/bpf/node-failure-detector");
        let entries = fs::read_dir(directory)?.filter_map(Result::ok);
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.sort();
        Ok(names)
    };
    let pinned = pins()?;
    let report = mesh.run_doctor("node-1")?;
    let problems = report
        .findings
        .iter()
        .filter(|(_, finding)| finding.level != Level::Fine);
    let problems: Vec<&str> = problems.map(|(feature, _)| feature.as_str()).collect();
    // A machine without performance counters has no such signals. This machine may be one.
    ensure!(
        problems.is_empty() || problems == ["kernel's signals"],
        "{report:#?}"
    );
    ensure!(
        report.code == Some(i32::from(!problems.is_empty())),
        "{report:#?}"
    );
    ensure!(pins()? == pinned, "{pinned:?}");
    ensure!(mesh.agent("node-1")?.echo_reason == before.echo_reason);
    Ok(())
}

fn cut_and_heal(mesh: &mut Mesh) -> Result<()> {
    let before = mesh.boot_id("node-4")?;
    let death = mesh.cut("node-4")?;
    let verdicts = mesh.await_verdicts(&death, VERDICT_LIMIT)?;
    ensure!(verdicts.len() == usize::from(STEWARDS), "{verdicts:#?}");
    for entry in verdicts.values() {
        let evidence = dead_evidence(entry).context("a verdict of Dead")?;
        // This is the rule for `Dead`, as far as the record shows it.
        ensure!(evidence.silent >= evidence.quorum, "{entry:#?}");
        ensure!(evidence.span_us >= 120_000, "{entry:#?}");
        ensure!(
            death.ms(entry) >= 120.0 - 20.0,
            "{} ms: {entry:#?}",
            death.ms(entry)
        );
    }
    assert_ne!(before, mesh.heal("node-4")?);
    Ok(())
}

fn come_and_go(mesh: &mut Mesh) -> Result<()> {
    let before = mesh.boot_id("node-1")?;
    let about = |mesh: &mut Mesh| -> Result<Vec<IncidentRecord>> {
        let entries = mesh.entries()?.iter().filter(|entry| entry.node == "node-1");
        Ok(entries.cloned().collect())
    };

    // One agent is stopped on `node-1`, and all processes are stopped on `node-2`. The kernels still answer.
    mesh.signal("node-1", Signal::STOP)?;
    mesh.pause("node-2", true)?;
    std::thread::sleep(FALSE_VERDICT_TIME);
    mesh.signal("node-1", Signal::CONT)?;
    mesh.pause("node-2", false)?;
    mesh.await_ready(WAIT_LIMIT)?;

    // If an agent restarts at once, no steward notices it.
    let entries = about(mesh)?;
    mesh.end("node-1", Signal::KILL)?;
    mesh.start("node-1")?;
    mesh.await_ready(WAIT_LIMIT)?;
    assert_eq!(about(mesh)?, entries);

    // The agent ends without a goodbye. Its kernel still answers, but the agent's time stamp in the echoes
    // gets old.
    mesh.end("node-1", Signal::KILL)?;
    // For the stewards, the node is still Alive. But the steps that follow a wait also ask its agent.
    ensure!(
        mesh.await_ready(Duration::ZERO).is_err(),
        "ready without an agent"
    );
    mesh.await_each("node-1", WAIT_LIMIT, |status| status.verdict == Verdict::Degraded)?;
    mesh.start("node-1")?;
    mesh.await_ready(WAIT_LIMIT)?;

    // The agent ends with a goodbye.
    mesh.end("node-1", Signal::TERM)?;
    mesh.await_each("node-1", WAIT_LIMIT, |status| status.verdict == Verdict::Away)?;
    mesh.start("node-1")?;
    assert_eq!(mesh.boot_id("node-1")?, before);
    Ok(())
}

/// Packets to one host are lost. Its own packets arrive.
fn hears_nobody(mesh: &mut Mesh) -> Result<()> {
    // This queue is too small for any frame. It only affects packets to this host.
    let small = "tc qdisc add dev node-4 root tbf rate 8bit burst 10 limit 10";
    mesh.hub().exec(&small.split(' ').collect::<Vec<_>>())?;
    mesh.await_each("node-4", WAIT_LIMIT, |status| status.verdict == Verdict::Deaf)?;
    std::thread::sleep(FALSE_VERDICT_TIME);
    mesh.hub()
        .exec(&["tc", "qdisc", "del", "dev", "node-4", "root"])?;
    Ok(())
}

/// Removes the hook of the kernel program from the interface of a host. Returns whether there was a hook.
fn take_hook(mesh: &Mesh, node: &str) -> Result<bool> {
    let network = mesh.network(node)?;
    if network
        .exec(&["tc", "qdisc", "del", "dev", "eth0", "clsact"])
        .is_ok()
    {
        return Ok(true);
    }
    let pins = fs::read_dir(mesh.root(node)?.join("sys/fs/bpf/node-failure-detector"))?;
    let is_link = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with("link-");
    let link = pins.filter_map(Result::ok).find(is_link);
    let Some(link) = link else { return Ok(false) };
    // A tcx link is detached when its pin is removed.
    fs::remove_file(link.path())?;
    Ok(true)
}

fn loses_its_hook(mesh: &mut Mesh) -> Result<()> {
    let started = Instant::now();
    let mut taken = 0;
    // The agent attaches the hook again each time. Three times are enough, but the loop lasts until every
    // wrong verdict would have come.
    while taken < 3 || started.elapsed() < FALSE_VERDICT_TIME {
        ensure!(
            started.elapsed() < WAIT_LIMIT,
            "the hook was only attached again {taken} times"
        );
        taken += usize::from(take_hook(mesh, "node-1")?);
        std::thread::sleep(Duration::from_millis(10));
    }
    await_kernel_echo(mesh, "node-1")?;
    cut_and_check_verdicts(mesh, "node-1")?;
    mesh.heal("node-1").map(drop)
}

/// An observer reports that it is not able while its link or its routes are gone.
fn without_a_link_or_a_route(mesh: &Mesh) -> Result<()> {
    let has_ability = |ability: Ability| {
        let subjects = mesh.agent("node-1")?.subjects;
        Ok(subjects.len() == 4 && subjects.iter().all(|subject| subject.ability == ability))
    };
    let cable = |state: &str| mesh.hub().exec(&["ip", "link", "set", "node-1", state]);
    until("it is able", WAIT_LIMIT, || has_ability(Ability::Able))?;
    cable("down")?;
    until("it reports that its link is down", WAIT_LIMIT, || {
        has_ability(Ability::LinkDown)
    })?;
    cable("up")?;
    until("it is able", WAIT_LIMIT, || has_ability(Ability::Able))?;

    // Its routes are removed, and another link changes. Then the routes come back without a change of a link.
    let ip = |words: &str| {
        let words: Vec<&str> = ["ip"].into_iter().chain(words.split_whitespace()).collect();
        mesh.network("node-1")?.exec(&words)
    };
    let route = ip("route show proto kernel")?;
    ip(&format!("route del {route}"))?;
    ip("link add another type veth peer name its-peer")?;
    until("it reports that its link is down", WAIT_LIMIT, || {
        has_ability(Ability::LinkDown)
    })?;
    ip(&format!("route add {route}"))?;
    until("it is able", WAIT_LIMIT, || has_ability(Ability::Able))
}
