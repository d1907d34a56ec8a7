//! `cargo xtask demo`, `lab` and `bench`: builds the program that runs the command, and starts it with the
//! user's arguments.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xtask_options::scenes::RealClient;
use xtask_options::{
    AddOn, Arch, Bench, BenchOptions, ChaosOptions, DemoOptions, LabOptions, LabVerb, Operation,
};

use crate::builds::build;
use crate::builds::{comparison, previous};
use crate::command::{interactive_tool, tool};
use crate::host::steps::Steps;
use crate::host::workspace::{Profile, Workspace};
use crate::tools::setup::{self, Need};
use crate::tools::{control_plane, ebpf, kubernetes};

/// Time of a demo with nine hosts and without Kubernetes.
const FIRST_DEATH: std::time::Duration = std::time::Duration::from_secs(10);
/// Programs of a demo.
const PROGRAMS: [&str; 2] = ["lab", "detector"];

/// Shows the death of a node. If the control plane is not built yet, a demo without it runs while Go
/// compiles.
pub(crate) fn demo(workspace: &Workspace, options: &DemoOptions) -> Result<()> {
    let steps = workspace.steps()?;
    let release = demo_release(workspace, &steps, options)?;
    let (need, program, compiled) = match release {
        Some(version) => (Need::Release(version), control_plane::etcd(), "etcd"),
        None => (
            Need::Cluster,
            control_plane::program(),
            "the control plane of Kubernetes",
        ),
    };
    if options.needs_cluster() && !program.is_built(workspace)? {
        steps.print(&format!(
            "Go compiles {compiled}. Meanwhile, a host dies in a mesh without Kubernetes.\n"
        ));
        steps.run_both(
            || {
                show_first_death(workspace, &steps, options)?;
                build_demo(workspace, &steps)
            },
            || {
                setup::install_packages(&steps, &[Need::Mesh, need, Need::Databases, Need::KernelPrograms])?;
                program.build(workspace, &steps)
            },
        )?;
    }
    let needs: &[Need] = if options.needs_cluster() {
        &[need, Need::Databases]
    } else {
        &[Need::Mesh]
    };
    setup::install(workspace, &steps, needs)?;
    let lab = build_demo(workspace, &steps)?;
    drop(steps);
    let mut defaults = Vec::new();
    if options.detector.is_none() {
        defaults.push(("--detector", lab.with_file_name("detector")));
    }
    if options.report.is_none() && options.needs_cluster() {
        defaults.push(("--report", workspace.target.join("demo.html")));
    }
    if let Some(version) = release.filter(|_| options.kubernetes.is_none()) {
        defaults.push(("--kubernetes", version.into()));
    }
    start(&lab, &defaults)
}

/// Downloads the release that a demo runs: the user's, or one that saves the compilation of the control plane.
/// `None` means the compiled control plane, or no cluster.
fn demo_release<'a>(
    workspace: &Workspace,
    steps: &Steps,
    options: &'a DemoOptions,
) -> Result<Option<&'a str>> {
    let version = options
        .kubernetes
        .as_deref()
        .unwrap_or(xtask_options::DEFAULT_KUBERNETES);
    let is_wanted = options.kubernetes.is_some() || !control_plane::program().is_built(workspace)?;
    if !(options.needs_cluster() && is_wanted && kubernetes::is_available(workspace, version)) {
        return Ok(None);
    }
    match kubernetes::download(workspace, steps, version) {
        Ok(()) => Ok(Some(version)),
        Err(error) if options.kubernetes.is_some() => Err(error),
        Err(_) => {
            steps.print("The demo goes on with a compiled control plane.");
            Ok(None)
        }
    }
}

/// Builds the kernel programs, then the programs of a demo. The detector contains the kernel programs.
fn build_demo(workspace: &Workspace, steps: &Steps) -> Result<PathBuf> {
    setup::install_packages(steps, &[Need::KernelPrograms])?;
    ebpf::build(workspace, steps, Arch::HOST)?;
    build::build_programs(workspace, steps, &PROGRAMS, Profile::Dev)
}

/// Runs a short demo without Kubernetes. If the kernel programs are not built yet, the agents' sockets send
/// the echoes.
fn show_first_death(workspace: &Workspace, steps: &Steps, options: &DemoOptions) -> Result<()> {
    let lab = build::build_programs(workspace, steps, &PROGRAMS, Profile::Dev)?;
    setup::install_packages(steps, &[Need::Mesh])?;
    let mut demo = tool(&lab);
    demo.args([
        "demo",
        "--without-kubernetes",
        "--first",
        "--profile",
        &options.profile,
    ]);
    demo.arg("--detector");
    demo.arg(
        options
            .detector
            .clone()
            .unwrap_or_else(|| lab.with_file_name("detector")),
    );
    let text = steps.run("first death", FIRST_DEATH, |log| log.capture(&mut demo))?;
    steps.print(&text);
    Ok(())
}

/// Runs a command on a lab. Only `up` builds the programs again.
pub(crate) fn lab(workspace: &Workspace, options: &LabOptions) -> Result<()> {
    let lab = workspace.programs(Arch::HOST, Profile::Dev).join("lab");
    if lab.exists() && !matches!(options.verb, LabVerb::Up(_)) {
        return start(&lab, &[]);
    }
    let steps = workspace.steps()?;
    let release = match &options.verb {
        LabVerb::Up(up) if up.hollow == 0 => up.kubernetes.as_deref(),
        _ => None,
    };
    let needs: &[Need] = match release.filter(|version| kubernetes::is_available(workspace, version)) {
        Some(version) => &[Need::KernelPrograms, Need::Release(version)],
        None => &[Need::KernelPrograms, Need::Cluster, Need::Helm],
    };
    let mut needs = needs.to_vec();
    if let LabVerb::Up(up) = &options.verb {
        needs.extend(up.with.iter().map(|add_on| match add_on {
            AddOn::Traefik | AddOn::Coredns | AddOn::Prometheus => Need::PackagedAddOns,
            AddOn::Jobset | AddOn::Leaderworkerset => Need::AddOns,
            AddOn::Metallb => Need::MetalLb,
        }));
        needs.push(Need::Network(up.network));
    }
    setup::install(workspace, &steps, &needs)?;
    let lab = build_demo(workspace, &steps)?;
    drop(steps);
    start(&lab, &[])
}

/// Runs a bench with the optimised detector.
pub(crate) fn bench(workspace: &Workspace, options: &BenchOptions) -> Result<()> {
    let steps = workspace.steps()?;
    if options.bench.is_simulation() {
        let program = match options.bench {
            Bench::Papers(_) => comparison::build(workspace, &steps, "papers", Profile::Release)?,
            _ => build::build_programs(workspace, &steps, &["simulate"], Profile::Release)?,
        };
        drop(steps);
        return start(&program, &[]);
    }
    let mut needs = vec![Need::KernelPrograms, Need::Mesh];
    match &options.bench {
        Bench::Failover(failover) if failover.addons.is_some() => {
            needs.extend([Need::AnyCluster, Need::AddOns]);
        }
        Bench::Failover(failover) if failover.all_in_one.is_some() => {
            needs.push(Need::AnyCluster);
            needs.extend(Need::ALL_IN_ONE);
        }
        Bench::Failover(failover) if failover.connections.is_some() => {
            needs.push(Need::AnyCluster);
            for scene in failover.scenes() {
                needs.push(Need::Network(scene.network));
                needs.extend(scene.has_add_ons().then_some(Need::PackagedAddOns));
                needs.extend(scene.real.iter().map(|client| match client {
                    RealClient::Pools | RealClient::Api => Need::GoClients,
                    RealClient::Locks => Need::Databases,
                }));
                if scene.guest.is_some() {
                    needs.extend([Need::Kubeadm, Need::Release(xtask_options::DEFAULT_KUBERNETES)]);
                }
            }
        }
        Bench::Failover(failover) if failover.networks.is_some() => {
            needs.push(Need::AnyCluster);
            needs.extend(Need::NETWORKS);
        }
        Bench::Chaos(chaos) if chaos.planned.maintenance => {
            needs.extend([Need::AnyCluster, Need::PackagedAddOns]);
        }
        Bench::Chaos(chaos) if chaos.short.pauses && !chaos.short.skip_add_ons => {
            needs.extend([
                Need::AnyCluster,
                Need::Databases,
                Need::PackagedAddOns,
                Need::MetalLb,
                Need::Descheduler,
            ]);
        }
        Bench::Chaos(_) | Bench::Stateful(_) => needs.extend([Need::AnyCluster, Need::Databases]),
        _ => needs.extend(options.bench.needs_cluster().then_some(Need::AnyCluster)),
    }
    needs.extend(options.bench.needs_guests().then_some(Need::Guests));
    needs.extend(options.bench.needs_peers().then_some(Need::Peers));
    setup::install(workspace, &steps, &needs)?;
    if options.bench.needs_peers() {
        comparison::build_members(workspace, &steps)?;
    }
    ebpf::build(workspace, &steps, Arch::HOST)?;
    let (mut defaults, mut released) = (Vec::new(), None);
    if let Bench::Chaos(ChaosOptions { planned, short, .. }) = &options.bench
        && (planned.previous || planned.plays(Operation::Upgrade))
        && planned.previous_detector.is_none()
        && let Some(detector) = previous::build(
            workspace,
            &steps,
            if short.pauses {
                Profile::Release
            } else {
                Profile::Dev
            },
        )?
    {
        released = planned.previous.then(|| detector.clone());
        defaults.push(("--previous-detector", detector));
        defaults.push(("--previous-deploy", previous::deploy(workspace)?));
    }
    if let Bench::Failover(failover) = &options.bench
        && failover.connections.is_some()
        && !failover.skip_previous
        && failover.previous_detector.is_none()
        && let Some(detector) = previous::build(workspace, &steps, Profile::Release)?
    {
        defaults.push(("--previous-detector", detector));
        if failover.previous_deploy.is_none() {
            defaults.push(("--previous-deploy", previous::deploy(workspace)?));
        }
    }
    if options.detector.is_none() {
        let build = || build::build_programs(workspace, &steps, &["detector"], Profile::Release);
        defaults.push(("--detector", released.map_or_else(build, Ok)?));
    }
    let programs: &[&str] = if options.bench.needs_guests() {
        &["guests", "guest_init", "signals_host", "lab"]
    } else if matches!(options.bench, Bench::Chaos(_) | Bench::Failover(_)) {
        &["lab", "responder", "webhook"]
    } else {
        &["lab"]
    };
    let program = match options.bench {
        Bench::Peers(_) | Bench::Tradeoff(_) => comparison::build(workspace, &steps, "peers", Profile::Dev)?,
        _ => build::build_programs(workspace, &steps, programs, Profile::Dev)?,
    };
    drop(steps);
    start(&program, &defaults)
}

/// Replaces xtask by the program, with the same arguments. `defaults` are options that the user has not given.
fn start(program: &Path, defaults: &[(&str, PathBuf)]) -> Result<()> {
    let mut command = interactive_tool(program);
    command.args(env::args_os().skip(1));
    for (option, path) in defaults {
        command.arg(option).arg(path);
    }
    Err(command.exec()).with_context(|| format!("cannot start {}", program.display()))
}
