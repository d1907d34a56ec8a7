//! `cargo xtask bench large-host`: what a real agent costs a very large host, at rest and while another node's pods are dead.
//!
//! | Scene | The agent |
//! |---|---|
//! | `control` | does not run |
//! | `start`, `rest` | starts, and then only probes and checks its host, as in mode `observe` |
//! | `tracked_by_pods` | redraws, rejects and ends connections, while another namespace fills the conntrack table |
//! | `tracked_by_host` | does the same, while the entries are the host's own |
//! | `bypass` | takes the host for one with Cilium, so it does not redraw, but also lists the sockets of each pod |

mod clients;

use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector::refusals::{RedrawStatus, RefusalStatus};
use detector_bench::{NEVER, Report, Unit};
use detector_core::message::refusal_list::RENEWAL;
use detector_core::message::refusal_list::RefusalScope::{All, New, Redraw};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::json;
use xtask_options::LargeHostOptions;

use self::clients::{Clients, PORT, mortal_pod, serve_health};
use super::signals::ms;
use crate::ballast::{self, POD_SOCKETS, POD_THREADS, Pod, RaisedLimit};
use crate::lab::Launcher;
use crate::mesh::{ListSteward, Mesh, MeshOptions};
use crate::netns::Namespace;
use crate::proc::Process;
use crate::progress::Progress;
use crate::stalls::{MAX_STALL, Waiter, longest_stall};
use crate::wait::until;

const HOST: &str = "node-1";
const STEWARD: &str = "steward-3";
const KUBELET: &str = "127.0.0.1:10248";
const KUBE_PROXY: &str = "127.0.0.1:10256";

/// The processes that the agent looks for. They come last in `/proc`.
const SERVICES: [&str; 3] = ["kubelet", "containerd", "flanneld"];

/// Length of a round without a death. It is the interval of the host's checks.
const ROUND: Duration = Duration::from_secs(10);
const LIMIT: Duration = Duration::from_secs(60);

/// The agent's limit in the chart.
const MEMORY_LIMIT_MIB: f64 = 96.0;

#[derive(Clone, Copy, Serialize)]
struct Size {
    tracked: u32,
    pods: u32,
    sockets: u32,
    threads: u32,
    services: u32,
    mounts: u32,
}

#[derive(Deserialize)]
struct Status {
    refusals: RefusalStatus,
    redraws: RedrawStatus,
}

pub(super) fn run(options: &LargeHostOptions, detector: &Path) -> Result<ExitCode> {
    let part = |whole: u32| whole * options.percent / 100;
    let pods = part(250);
    let size = Size {
        tracked: part(1_000_000),
        pods,
        sockets: pods * POD_SOCKETS,
        threads: pods * POD_THREADS,
        services: part(10_000),
        mounts: part(5_000),
    };
    let config = json!({ "size": size, "rounds": options.rounds, "memory_limit_mib": MEMORY_LIMIT_MIB });
    detector_bench::run("large-host", config, options.json.as_deref(), |report| {
        let _limits = [
            RaisedLimit::to("net.netfilter.nf_conntrack_max", size.tracked * 3)?,
            RaisedLimit::to("kernel.pid_max", size.threads * 2)?,
        ];
        let mesh_options = MeshOptions {
            nodes: 4,
            external: vec![STEWARD.to_owned()],
            kubelet_healthz: KUBELET.to_owned(),
            ..MeshOptions::new("large", detector.to_owned(), Launcher::this())
        };
        let mut mesh = Mesh::up(&mesh_options, &mut Progress::terminal())?;
        measure(&mesh, size, options.rounds, report)?;
        report.false_verdicts = mesh.false_verdicts()?.len();
        mesh.down()?;
        judge(report)
    })
}

fn measure(mesh: &Mesh, size: Size, rounds: u32, report: &mut Report) -> Result<()> {
    let (host, init, mut progress) = (mesh.network(HOST)?, mesh.init(HOST)?.id(), Progress::terminal());
    await_status(mesh, "the agent runs", |status| status.refusals.works)?;
    mesh.end(HOST, Signal::TERM)?;
    let clients = Clients::connect(host)?;
    serve_health(host, KUBELET)?;
    serve_health(host, KUBE_PROXY)?;
    let _pods = progress.stage("pods", |_| {
        let start = |number| {
            Pod::start(
                host,
                init,
                number,
                SERVICES.get(number as usize).unwrap_or(&"pod"),
            )
        };
        (0..size.pods).rev().map(start).collect::<Result<Vec<_>>>()
    })?;
    let busy_pod = Namespace::create("busy")?;
    progress.stage("mounts, Services and tracked connections", |_| {
        ballast::add_mounts(init, size.mounts)?;
        ballast::add_services(host, size.services)?;
        ballast::track(&busy_pod, size.tracked)
    })?;

    let idle = |_: &mut Report| {
        sleep(ROUND);
        Ok(())
    };
    progress.stage("control", |_| {
        (0..rounds).try_for_each(|_| watch(report, "control", idle))
    })?;
    watch(report, "start", |_| {
        mesh.start(HOST)?;
        await_status(mesh, "the agent runs again", |status| status.refusals.works)?;
        await_calm(&agent(mesh)?)
    })?;
    let scenes = Scenes {
        mesh,
        agent: agent(mesh)?,
        clients,
        flows: u16::try_from(size.tracked / 20)?,
    };
    progress.stage("rest", |_| {
        (0..rounds).try_for_each(|_| scenes.account(report, "rest", idle))
    })?;

    let mut steward = ListSteward::join(mesh, STEWARD, HOST)?;
    let mut deaths = |scene| {
        progress.stage(scene, |_| {
            (0..rounds).try_for_each(|_| scenes.death(&mut steward, report, scene))
        })
    };
    deaths("tracked_by_pods")?;
    drop(busy_pod);
    ballast::track(host, size.tracked)?;
    deaths("tracked_by_host")?;
    host.exec(&["ip", "link", "add", "cilium_host", "type", "bridge"])?;
    await_status(mesh, "the agent finds the plugin", |status| {
        status.refusals.bypassed_by.is_some()
    })?;
    deaths("bypass")
}

struct Scenes<'a> {
    mesh: &'a Mesh,
    agent: Process,
    clients: Clients,
    /// Number of further tracked connections that lead to a dead pod.
    flows: u16,
}

impl Scenes<'_> {
    /// A node with six pods dies. While their connections end, a second node dies.
    fn death(&self, steward: &mut ListSteward, report: &mut Report, scene: &str) -> Result<()> {
        let (pods, later_pod): (Vec<_>, _) = ((1..=6).map(mortal_pod).collect(), mortal_pod(7));
        let idle = self.clients.open_and_kill(&pods, self.flows)?;
        let redraws = self.mesh.status::<Status>(HOST)?.refusals.bypassed_by.is_none();
        self.account(report, scene, |report| {
            steward.tell("first", &pods, Redraw)?;
            let mut end_connections = || {
                let end_early = |steward: &mut ListSteward| {
                    steward.tell("first", &pods, New)?;
                    steward.end_port("first", &pods, PORT)
                };
                sleep(Duration::from_secs(1));
                end_early(steward)?;
                let began = Instant::now();
                sleep(Duration::from_millis(100));
                let told = Instant::now();
                steward.tell("second", &[later_pod], New)?;
                self.clients.await_rejection(later_pod)?;
                report.push(format!("{scene}/next_list"), Unit::Ms, ms(told.elapsed()));
                let mut renewed = began;
                until("the idle connections end", LIMIT, || {
                    if renewed.elapsed() >= RENEWAL {
                        end_early(steward)?;
                        renewed = Instant::now();
                    }
                    Ok(idle.iter().all(|(client, _)| client.peer_addr().is_err()))
                })?;
                report.push(
                    format!("{scene}/connections_ended"),
                    Unit::Ms,
                    ms(began.elapsed()),
                );
                await_calm(&self.agent)?;
                steward.tell("first", &pods, All)?;
                await_calm(&self.agent)
            };
            if redraws {
                await_status(self.mesh, "redraws begin", |status| status.redraws.addresses > 0)?;
                let times = self.clients.call_during(end_connections)?;
                report.add(format!("{scene}/redrawn_connect"), times);
            } else {
                end_connections()?;
            }
            for (node, scope) in [("first", Redraw), ("first", New), ("second", New)] {
                steward.tell(node, &[], scope)?;
            }
            await_status(self.mesh, "the lists end", |status| {
                status.refusals.refused + status.redraws.addresses == 0
            })
        })
    }

    /// Reports the stalls of a round, the agent's CPU time in it, and its peak memory so far.
    fn account(
        &self,
        report: &mut Report,
        scene: &str,
        round: impl FnOnce(&mut Report) -> Result<()>,
    ) -> Result<()> {
        let (began, before) = (Instant::now(), self.agent.stat()?.cpu);
        watch(report, scene, round)?;
        let used = self.agent.stat()?.cpu - before;
        report.push(format!("{scene}/cpu_time"), Unit::Ms, ms(used));
        report.push(
            format!("{scene}/cpu"),
            Unit::Percent,
            100.0 * used.div_duration_f64(began.elapsed()),
        );
        report.push(
            format!("{scene}/peak_memory"),
            Unit::MiB,
            self.agent.status("VmHWM")? as f64 / 1_024.0,
        );
        Ok(())
    }
}

/// Reports the longest stalls of a round.
fn watch(report: &mut Report, scene: &str, round: impl FnOnce(&mut Report) -> Result<()>) -> Result<()> {
    let (stall, (queued, (ordinary, ()))) = longest_stall(Waiter::Realtime, || {
        longest_stall(Waiter::Queued, || {
            longest_stall(Waiter::Ordinary, || round(report))
        })
    })?;
    for (name, time) in [
        ("stall", stall),
        ("run_queue_wait", queued),
        ("ordinary_wait", ordinary),
    ] {
        report.push(format!("{scene}/{name}"), Unit::Ms, ms(time));
    }
    Ok(())
}

fn agent(mesh: &Mesh) -> Result<Process> {
    mesh.agent_processes()?
        .remove(HOST)
        .map(Process::new)
        .context("the agent has ended")
}

fn await_status(mesh: &Mesh, what: &str, holds: impl Fn(&Status) -> bool) -> Result<()> {
    until(what, LIMIT, || {
        Ok(mesh.status(HOST).is_ok_and(|status| holds(&status)))
    })
}

/// Waits until the agent uses less than a sixth of a CPU.
fn await_calm(agent: &Process) -> Result<()> {
    const SAMPLE: Duration = Duration::from_millis(500);
    until("the agent has done its work", LIMIT, || {
        let before = agent.stat()?.cpu;
        sleep(SAMPLE);
        Ok(agent.stat()?.cpu - before < SAMPLE / 6)
    })
}

/// Fails if the agent has broken a promise. A stall counts if each round of a scene has one, which the single start cannot show.
fn judge(report: &Report) -> Result<()> {
    ensure!(report.false_verdicts == 0, "a living node was declared dead");
    for series in &report.series {
        let (name, samples) = (&series.name, &series.samples);
        match name.split_once('/') {
            Some(("control" | "start", _)) => {}
            Some((_, "stall")) => ensure!(
                samples.iter().any(|stall| *stall <= ms(MAX_STALL)),
                "{name} is over {MAX_STALL:?} in each round; control/stall shows this machine's own share"
            ),
            Some((_, "peak_memory")) => ensure!(
                series.max() < Some(MEMORY_LIMIT_MIB),
                "{name} is over the chart's limit"
            ),
            _ => ensure!(!samples.contains(&NEVER), "{name}: a connection has failed"),
        }
    }
    Ok(())
}
