//! The commands of `detector cluster`, as a user runs them on a laptop: with a kubeconfig, and without access to a host.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use aya::programs::{ProgramInfo, loaded_programs};
use detector_lab::control::HostState;
use detector_lab::lab::Lab;
use detector_lab::options::Options;
use detector_lab::process;
use detector_lab::wait::until;

use crate::{LIMIT, agents_and_stewards, detector, eventually, up};

/// Time limit of one command. `uninstall` waits for pods on all hosts.
pub(crate) const COMMAND_LIMIT: Duration = Duration::from_secs(180);

/// Paths on a host at which an agent has files.
const FILES: [&str; 3] = [
    "sys/fs/bpf/node-failure-detector",
    "var/lib/node-failure-detector",
    "run/node-failure-detector",
];

/// Runs a subcommand in the network of the API server.
fn ask(lab: &Lab, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(detector());
    command
        .args(["cluster", "--kubeconfig"])
        .arg(lab.layout().kubeconfig("admin"))
        .args(arguments);
    lab.hub()?.enter_command(&mut command);
    let began = Instant::now();
    let output = process::output(&mut command, COMMAND_LIMIT)?;
    let seconds = began.elapsed().as_secs_f64();
    eprintln!(
        "$ detector cluster {}  # {seconds:.1} s\n{output}",
        arguments.join(" ")
    );
    Ok(output)
}

/// The files of an agent on this host.
pub(crate) fn files(host: &HostState) -> Vec<PathBuf> {
    let root = PathBuf::from(format!("/proc/{}/root", host.init));
    FILES
        .iter()
        .map(|path| root.join(path))
        .filter(|path| path.exists())
        .collect()
}

/// Ids of the kernel programs that agents have pinned on this host.
fn pinned_programs(host: &HostState) -> Result<Vec<u32>> {
    let [pins, ..] = FILES;
    let mut folders = vec![PathBuf::from(format!("/proc/{}/root/{pins}", host.init))];
    let mut ids = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else {
                // Maps and links are pinned there, too.
                ids.extend(ProgramInfo::from_pin(path).map(|program| program.id()));
            }
        }
    }
    Ok(ids)
}

/// All that Kubernetes still has of the detector. Events end by themselves.
pub(crate) fn objects(lab: &Lab) -> Result<String> {
    let kinds = "namespaces,secrets,nodes,clusterroles,clusterrolebindings,validatingadmissionpolicies,\
                 validatingadmissionpolicybindings,flowschemas,prioritylevelconfigurations,customresourcedefinitions,pods";
    let text = lab.kubectl(&["get", kinds, "-A", "-o", "yaml"])?;
    // Images stay in the cache of the container runtime.
    let ours = text
        .lines()
        .filter(|line| line.contains("node-failure-detector") && !line.contains("node-failure-detector:"));
    Ok(ours.collect::<Vec<_>>().join("\n"))
}

/// Records the installation as helm does, in another namespace.
fn record_helm_release(lab: &Lab) -> Result<()> {
    let role = "clusterrole/node-failure-detector-agent";
    let annotations = [
        "meta.helm.sh/release-name=release",
        "meta.helm.sh/release-namespace=default",
    ];
    lab.kubectl(&["annotate", role, annotations[0], annotations[1]])?;
    lab.apply(
        "{apiVersion: v1, kind: Secret, type: helm.sh/release.v1, metadata: {namespace: default, \
         name: sh.helm.release.v1.release.v1, labels: {owner: helm, name: release, of: node-failure-detector}}}",
    )
}

/// Starts a lab, and waits until the stewards have published that all nodes are healthy.
pub(crate) fn start(mode: &str) -> Result<Lab> {
    let lab = up(&Options::unique(mode).with_detector(agents_and_stewards(mode)))?;
    let mut last = None;
    until("status finds no problem", LIMIT, || {
        let status = ask(&lab, &["status"]);
        let is_fine = status.is_ok();
        last = Some(status);
        Ok(is_fine)
    })
    .with_context(|| format!("{last:#?}"))?;
    Ok(lab)
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn commands_answer_and_uninstall_leaves_nothing() -> Result<()> {
    let lab = start("observe")?;
    let check = ask(&lab, &["check"])?;
    ensure!(check.contains("all 8 are bound"), "{check}");
    ensure!(ask(&lab, &["plan", "node-2"])?.contains("ACTION"));

    let drill = ask(&lab, &["drill", "node-2", "--seconds", "2"])?;
    ensure!(
        drill.contains("node-2 was declared dead") && drill.ends_with("node-2 is Alive again\n"),
        "{drill}"
    );
    ensure!(ask(&lab, &["status"])?.contains("node-2"));

    let hosts = lab.state()?.hosts;
    let mut programs = Vec::new();
    for host in &hosts {
        ensure!(
            files(host).len() == FILES.len(),
            "{}: {:?}",
            host.name,
            files(host)
        );
        programs.extend(pinned_programs(host)?);
    }
    ensure!(programs.len() >= hosts.len(), "{programs:?}");
    ensure!(!objects(&lab)?.is_empty(), "no object is found before the end");

    record_helm_release(&lab)?;
    ask(&lab, &["uninstall", "--yes"])?;
    for host in &hosts {
        ensure!(files(host).is_empty(), "{}: {:?}", host.name, files(host));
    }
    // The kernel frees a program some time after its last user.
    eventually(|| {
        let loaded: Vec<u32> = loaded_programs()
            .filter_map(|program| Some(program.ok()?.id()))
            .collect();
        programs.retain(|program| loaded.contains(program));
        ensure!(
            programs.is_empty(),
            "these programs are still loaded: {programs:?}"
        );
        Ok(())
    })?;
    let left = objects(&lab)?;
    ensure!(left.is_empty(), "left behind:\n{left}");
    ask(&lab, &["uninstall", "--yes"]).context("a second time")?;
    lab.down()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn commands_ask_before_harm_and_name_a_host_that_is_off() -> Result<()> {
    let lab = start("enforce")?;
    let error = |arguments: &[&str]| match ask(&lab, arguments) {
        Ok(output) => anyhow::bail!("{arguments:?} did not fail: {output}"),
        Err(error) => Ok(format!("{error:#}")),
    };
    let refused = error(&["drill", "node-2"])?;
    ensure!(
        refused.contains("move the pods") && refused.contains("--yes"),
        "{refused}"
    );
    ask(&lab, &["drill", "node-2", "--yes"])?;

    lab.cut("node-3")?;
    until("Kubernetes knows that node-3 is off", LIMIT * 2, || {
        let path = "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
        Ok(lab.kubectl(&["get", "node", "node-3", "-o", path])? == "Unknown")
    })?;
    let refused = error(&["drill", "node-3"])?;
    ensure!(refused.contains("it is Dead, not Alive"), "{refused}");
    let left = error(&["uninstall", "--yes"])?;
    ensure!(
        left.contains("node-3 is not clean: its kubelet does not answer") && left.contains("of 2 hosts"),
        "{left}"
    );
    let left = objects(&lab)?;
    ensure!(left.is_empty(), "left behind:\n{left}");
    lab.down()
}
