//! Agent, steward, status and doctor report what a host lacks. No node is declared dead because of a missing
//! feature or a firewall.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use detector::doctor::Level;
use detector_core::identity::MemberId;
use detector_core::judge::SubjectStatus;
use detector_core::long_window::WindowReason;
use detector_core::verdict::{Cause, Verdict};
use detector_lab::mesh::load::Kind;
use detector_lab::mesh::{Delay, Family, Mesh, MeshOptions, MissingFeature};
use detector_lab::progress::Progress;
use detector_lab::skip::skipped;
use detector_lab::wait::until;

use crate::{VERDICT_LIMIT, WAIT_LIMIT, cut_and_check_verdicts, options};

/// Shell command that fills the state directory, but keeps the key.
const FULL: &str = "state=/var/lib/node-failure-detector && key=$(cat $state/key) \
    && mount -t tmpfs -o size=8k,mode=700 none $state && umask 77 \
    && echo \"$key\" >$state/key && head -c 4096 /dev/zero >$state/full";
/// Shell command that makes the state directory read-only.
const READ_ONLY: &str = "state=/var/lib/node-failure-detector && mount --bind $state $state \
    && mount -o remount,bind,ro $state";

/// The doctor's text about a feature. The doctor must find this feature degraded.
fn degraded(mesh: &Mesh, node: &str, feature: &str) -> Result<String> {
    let report = mesh.run_doctor(node)?;
    ensure!(report.code == Some(1), "{node}: {report:#?}");
    let finding = report.findings.get(feature);
    let finding = finding.with_context(|| format!("no {feature}: {report:#?}"))?;
    ensure!(finding.level == Level::Degraded, "{node}: {finding:?}");
    Ok(finding.found.clone())
}

/// Waits until the log of a host has these words. A process may answer with a status before it logs it.
fn await_log(mesh: &Mesh, host: &str, words: &str) -> Result<()> {
    until(&format!("{host} logs {words:?}"), WAIT_LIMIT, || {
        Ok(mesh.log(host)?.contains(words))
    })
}

/// This mesh also has IPv6 and slow links, so that no further mesh is needed for them.
#[test]
fn hosts_report_missing_features_and_work_without_them() -> Result<()> {
    let lacks = [
        ("node-1", MissingFeature::of_capabilities(&["bpf", "sys_admin"])),
        (
            "node-2",
            MissingFeature::by_flags(&["--bpffs=/proc/no-such-place"]),
        ),
        ("node-3", MissingFeature::of_capabilities(&["sys_nice"])),
        (
            "node-4",
            MissingFeature::after("mount -t tmpfs none /sys/kernel/btf"),
        ),
        ("node-5", MissingFeature::of_capabilities(&["ipc_lock"])),
        (
            "node-7",
            MissingFeature::after("mount -t tmpfs none /proc/1 && mount -t tmpfs none /sys/fs/cgroup"),
        ),
        ("steward-1", MissingFeature::after(FULL)),
        ("steward-2", MissingFeature::after(READ_ONLY)),
    ];
    let delay = Delay {
        mean: Duration::from_millis(1),
        jitter: Duration::from_micros(500),
    };
    // In a child of the cpu cgroup, the kernel refuses SCHED_FIFO.
    let without_fifo = Kind::Starved.is_possible();
    let wanted = MeshOptions {
        missing_features: lacks.map(|(host, lack)| (host.to_owned(), lack)).into(),
        has_cpu_group: without_fifo,
        family: Family::V6,
        delay: Some(delay),
        ..options(7)?
    };
    let mut mesh = Mesh::up(&wanted, &mut Progress::terminal())?;
    for (node, why) in [("node-1", "not permitted"), ("node-2", "no BPF file system")] {
        let agent = mesh.agent(node)?;
        ensure!(
            agent.echo_mode == "user" && agent.echo_reason.contains(why),
            "{agent:?}"
        );
        await_log(&mesh, node, &agent.echo_reason)?;
        degraded(&mesh, node, "agent's echo")?;
    }
    let missing = degraded(&mesh, "node-1", "capabilities")?;
    ensure!(missing == "missing: CAP_BPF, CAP_SYS_ADMIN", "{missing}");
    degraded(&mesh, "node-1", "kernel program")?;
    degraded(&mesh, "node-2", "bpffs")?;

    let ordinary = mesh.agent("node-3")?.scheduling;
    ensure!(ordinary.starts_with("normal"), "{ordinary}");
    for feature in ["capabilities", "real time", "agent's thread"] {
        degraded(&mesh, "node-3", feature)?;
    }
    if without_fifo {
        let nice = mesh.agent("node-6")?.scheduling;
        ensure!(
            nice.starts_with("nice -20") || nice.starts_with("SCHED_FIFO"),
            "{nice}"
        );
        if nice.starts_with("nice") {
            await_log(&mesh, "node-6", "SCHED_FIFO was refused")?;
            assert_eq!(degraded(&mesh, "node-6", "agent's thread")?, nice);
        }
    }

    ensure!(mesh.agent("node-4")?.echo_mode != "user", "it needs no BTF");
    let types = mesh.run_doctor("node-4")?.findings;
    ensure!(
        types
            .get("BTF")
            .is_some_and(|btf| btf.found.contains("no /sys/kernel/btf")),
        "{types:#?}"
    );

    await_log(&mesh, "node-5", "memory is not locked")?;
    degraded(&mesh, "node-5", "locked memory")?;

    until("the agent without cgroups reports it", WAIT_LIMIT, || {
        let signals = mesh.agent("node-7")?.signals_missing;
        let mut reasons = signals.iter().filter(|one| one.signal == "checks");
        Ok(reasons.any(|one| one.reason.contains("cgroups")))
    })?;

    let subjects = mesh.agent("node-6")?.subjects;
    ensure!(
        subjects
            .iter()
            .all(|subject| subject.rtt_ms.is_some_and(|rtt| rtt >= 1.0)),
        "no delay: {subjects:?}"
    );

    mesh.await_ready(WAIT_LIMIT)?;
    // Without SCHED_FIFO, the agent's test of its kernel can go on in the background. Until it ends, the window is 3 s, and
    // a busy hypervisor rarely leaves the observers without a pause for that long.
    mesh.await_each("node-6", WAIT_LIMIT, |status| {
        status.long_window.map(|window| window.reason) != Some(WindowReason::MayStall)
    })?;
    mesh.cut("node-6")?;
    // This asks the stewards for their status, as two of them cannot write the incident file.
    mesh.await_each("node-6", VERDICT_LIMIT, |status| status.verdict == Verdict::Dead)?;
    for (steward, words) in [
        ("steward-1", "No space left"),
        ("steward-2", "Read-only file system"),
    ] {
        until(&format!("{steward} logs it"), WAIT_LIMIT, || {
            let log = mesh.log(steward)?;
            ensure!(!log.contains("panicked"), "{log}");
            Ok(log.contains(words) && log.contains("node-6"))
        })?;
    }
    assert_eq!(mesh.false_verdicts()?, []);
    mesh.await_ready(WAIT_LIMIT)?;
    mesh.down()
}

fn has_lost_control_path(status: &SubjectStatus) -> bool {
    status.verdict == Verdict::Degraded && status.causes.iter().eq([Cause::ControlPath])
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn firewalls_on_the_port_are_reported_before_an_incident() -> Result<()> {
    let mut mesh = Mesh::up(&options(5)?, &mut Progress::terminal())?;
    let inside = |mesh: &Mesh, node: &str, words: &str| -> Result<()> {
        let words: Vec<&str> = words.split(' ').collect();
        mesh.network(node)?.exec(&words).map(|_| ())
    };
    inside(&mesh, "node-2", "nft add table inet wall")?;
    inside(
        &mesh,
        "node-2",
        "nft add chain inet wall input { type filter hook input priority 0 ; }",
    )?;
    inside(&mesh, "node-2", "nft add rule inet wall input udp dport 273 drop")?;
    inside(&mesh, "node-3", "iptables -A INPUT -p udp --dport 273 -j DROP")?;
    let closed = ["node-2", "node-3"];
    for node in closed {
        mesh.await_each(node, WAIT_LIMIT, has_lost_control_path)?;
    }
    let members = closed.map(MemberId::of_node);
    for steward in ["steward-1", "steward-2", "steward-3"] {
        let mut paths = Vec::new();
        until("three observers report each closed port", WAIT_LIMIT, || {
            paths = mesh.steward(steward)?.control_lost;
            let reports = |member| paths.iter().filter(|path| path.to == member).count();
            Ok(members.into_iter().all(|member| reports(member) >= 3))
        })
        .with_context(|| format!("{steward}: {paths:?}"))?;
    }
    // A node with a closed port gets no answers from any agent. The stewards do not blame the other nodes for
    // this.
    for node in ["node-1", "node-4", "node-5"] {
        mesh.await_each(node, Duration::ZERO, |status| status.verdict == Verdict::Alive)?;
        until(&format!("{node} reports both"), WAIT_LIMIT, || {
            let lost = mesh.agent(node)?.control_lost;
            Ok(members.iter().all(|member| lost.contains(member)))
        })?;
        ensure!(mesh.agent(node)?.control_lost.len() == 2, "{node}");
    }
    degraded(&mesh, "node-1", "control path")?;
    // The agent logs it with its next heartbeat, at most 1 s later.
    await_log(&mesh, "node-1", "does a firewall drop the mesh's port")?;
    for node in closed {
        ensure!(
            mesh.agent(node)?.echo_mode != "user",
            "{node}: its kernel does not answer"
        );
    }

    // The stewards still detect the death of such a node.
    cut_and_check_verdicts(&mut mesh, "node-3")?;
    inside(&mesh, "node-2", "nft delete table inet wall")?;
    mesh.await_ready(WAIT_LIMIT)?;
    assert_eq!(mesh.false_verdicts()?, []);
    mesh.down()
}

/// Shell command that starts two more pods with the name of our program. Only the first has the host's network.
const TWO_PODS: &str = r#"own=/sys/fs/cgroup/cpu$(grep -E '[:,]cpu[:,]' /proc/self/cgroup | cut -d: -f3) &&
    start() { pod=$own-$1; shift; mkdir $pod && echo 51 >$pod/cpu.shares && { "$@" sh -c \
        'echo $$ >$0/cgroup.procs; echo detector >/proc/$$/comm; echo; sleep 600; :' $pod & } | read -r ready; } &&
    start steward env && start stranger unshare --net"#;

#[test]
fn agent_without_real_time_priority_raises_the_weight_of_our_pods() -> Result<()> {
    let root = "/sys/fs/cgroup/cpu";
    if !Path::new(root).join("cpu.rt_runtime_us").exists() {
        return skipped("RT_GROUP_SCHED", "this needs it with cgroups of version 1");
    }
    let wanted = MeshOptions {
        missing_features: [("node-1".to_owned(), MissingFeature::after(TWO_PODS))].into(),
        has_cpu_group: true,
        request: Some(20),
        ..options(3)?
    };
    let mesh = Mesh::up(&wanted, &mut Progress::terminal())?;
    let scheduling = mesh.agent("node-1")?.scheduling;
    ensure!(scheduling.starts_with("nice -20"), "{scheduling}");
    let agent = mesh.agent_processes()?.remove("node-1").context("no agent")?;
    let groups = fs::read_to_string(format!("/proc/{}/cgroup", agent.as_raw_nonzero()))?;
    let mut groups = groups.lines().filter_map(|line| line.rsplit(':').next());
    let own = groups
        .find(|group| group.contains("kubepods-pod"))
        .context("no pod")?;
    for (pod, shares) in [("", "4096\n"), ("-steward", "4096\n"), ("-stranger", "51\n")] {
        assert_eq!(
            fs::read_to_string(format!("{root}{own}{pod}/cpu.shares"))?,
            shares,
            "{pod}"
        );
    }
    mesh.down()
}
