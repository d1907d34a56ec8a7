//! A cluster like that of a user. Each node is a guest with its own kernel. Agents and stewards come from `deploy/`. One
//! guest loses its power, its pods run on the others, and it boots again.

mod disk;
mod node;
pub mod sick;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use detector_core::names::DEAD_TAINT;
use detector_lab::api::{PodState, is_ready};
use detector_lab::detector::NAMESPACE;
use detector_lab::failover::round::all_alive;
use detector_lab::failover::watcher::{ObjectState, Watcher};
use detector_lab::lab::{Lab, Launcher};
use detector_lab::options::{DetectorOptions, EnvVar, Options};
use detector_lab::progress::{Event, Progress};
use detector_lab::topology::{Host, STEWARDS};
use detector_lab::wait::until;
use detector_lab::workload::{NGINX, NGINX_PODS};
use serde_json::Value;

use self::node::GuestNode;
use crate::kernel::Kernel;
use crate::rootfs::{Parts, Rootfs};

/// Where a steward answers, in its pod.
const STEWARD_SOCKET: &str = "/run/node-failure-detector/steward.sock";
/// Number of guests. Each runs an agent and a steward.
const GUESTS: u8 = 3;
/// The guest that loses its power.
const VICTIM: Host = Host(2);
/// The slots of this profile are long enough for emulated guests.
const PROFILE: &str = "wan";
/// Time limit of each step. An emulated node needs a minute until it is Ready.
const LIMIT: Duration = Duration::from_secs(420);
/// Pause before each check, as the checks also take CPU time from the guests.
const PAUSE: Duration = Duration::from_secs(2);

/// The programs of this checkout that the guests run.
#[derive(Debug)]
pub struct Programs {
    /// First process of the guests.
    pub init: PathBuf,
    /// The detector.
    pub detector: PathBuf,
    /// The program `lab`, the init of all nodes.
    pub lab: PathBuf,
}

/// Boots the cluster, and cuts the power of a guest. Consoles and disks are kept below `folder` until the next run.
///
/// # Errors
/// If one of the steps fails, or does not end in time.
pub fn run(kernel: &Kernel, programs: &Programs, folder: &Path, progress: &mut Progress) -> Result<()> {
    let mut detector = DetectorOptions::new(&programs.detector, PROFILE, "enforce");
    // Real-time threads would take the time that the kubelet needs on the only processor of a guest.
    for env in [&mut detector.agent_env, &mut detector.steward_env] {
        env.push(EnvVar::new("DETECTOR_REALTIME", "normal"));
    }
    // An emulated kubelet often exceeds the time limit of this check. Each time, conditions and Events would be written.
    detector
        .agent_env
        .push(EnvVar::new("DETECTOR_KUBELET_HEALTHZ", "off"));
    let options = Options {
        real: GUESTS,
        guests: GUESTS,
        detector: Some(detector),
        ..Options::new(&format!("guests-{}", std::process::id()))
    };
    let (lab, mut nodes) = boot(&options, kernel, programs, folder, progress)?;
    progress.stage("agents and stewards run, and find every node alive", |_| {
        await_detector(&lab, &mut nodes)
    })?;
    progress.stage("nginx: six pods Ready", |_| {
        lab.apply(NGINX)?;
        await_nginx(&lab, &mut nodes, |_| true)
    })?;

    let watcher = Watcher::start(&lab, "nginx")?;
    let victim = VICTIM.name();
    let cut = Instant::now();
    find(&mut nodes, VICTIM)?.power_off();
    let mut after = |what: &str| {
        progress.report(Event::Ends {
            stage: format!("power of {victim} cut: {what}"),
            seconds: cut.elapsed().as_secs_f64(),
        });
    };
    until("the dead node has its taint", LIMIT, || {
        Ok(tainted(&watcher).contains(&victim))
    })?;
    after("its Node has the taint");
    await_nginx(&lab, &mut nodes, |pod| pod.node.as_ref() != Some(&victim))?;
    after("six pods are Ready on the other nodes");

    progress.stage(&format!("{victim} boots again, and is back in use"), |_| {
        let node = find(&mut nodes, VICTIM)?;
        node.power_on(&lab)?;
        node.await_ready(&lab, LIMIT)?;
        wait_until("its taint is gone", &mut nodes, || {
            let taints = lab.kubectl(&["get", "node", &victim, "-o", "jsonpath={.spec.taints[*].key}"])?;
            Ok(!taints.contains(DEAD_TAINT))
        })?;
        // Three busy guests are too slow for a steward that finds every node healthy. But the stewards remove the taint only
        // from a node that they hear again.
        wait_until("its agent and steward run", &mut nodes, || {
            Ok(running_stewards(&lab)?.is_some())
        })
    })?;
    let tainted = tainted(&watcher);
    ensure!(
        tainted == BTreeSet::from([victim]),
        "only the guest without power may be declared dead: {tainted:?}"
    );
    watcher.stop()?;
    drop(nodes);
    lab.down()
}

/// Starts a lab, and boots its guests.
fn boot<'a>(
    options: &Options,
    kernel: &'a Kernel,
    programs: &Programs,
    folder: &Path,
    progress: &mut Progress,
) -> Result<(Lab, Vec<GuestNode<'a>>)> {
    let launcher = Launcher::program(programs.lab.to_str().context("a path in UTF-8")?);
    let lab = Lab::up(options, &launcher, progress)?;
    let rootfs = Rootfs::gather(&Parts {
        init: programs.init.clone(),
        programs: Vec::new(),
        tools: &["busybox", "ip"],
        folders: Vec::new(),
    })?;
    let mut nodes = progress.stage("disks of the nodes", |_| {
        let first = folder.join("disk");
        std::fs::create_dir_all(folder)?;
        let mut files = detector_lab::guest_node::files(&lab)?;
        files.push(programs.lab.clone());
        disk::write(&files, &first)?;
        let node = |host| GuestNode::new(&lab, host, kernel, &rootfs, &programs.lab, &first, folder);
        let guests = options
            .nodes()
            .filter(|host| host.0 + options.guests > options.real);
        let nodes = guests.map(node).collect::<Result<Vec<_>>>()?;
        std::fs::remove_file(&first)?;
        Ok(nodes)
    })?;
    // The guests boot one after the other. Each needs a whole CPU. With less, its kubelet exceeds its time limits.
    for node in &mut nodes {
        let name = node.host.name();
        progress.stage(&format!("{name} is a guest with {kernel}: Ready"), |_| {
            node.power_on(&lab)?;
            node.await_ready(&lab, LIMIT)
        })?;
    }
    Ok((lab, nodes))
}

fn find<'a, 'b>(nodes: &'a mut [GuestNode<'b>], host: Host) -> Result<&'a mut GuestNode<'b>> {
    let mut nodes = nodes.iter_mut();
    nodes.find(|node| node.host == host).context("no such guest")
}

/// Waits until this holds. Fails if a guest ends.
fn wait_until(
    what: &str,
    nodes: &mut [GuestNode<'_>],
    mut holds: impl FnMut() -> Result<bool>,
) -> Result<()> {
    until(what, LIMIT, || {
        std::thread::sleep(PAUSE);
        let mut on = nodes.iter_mut().filter(|node| node.is_on());
        on.try_for_each(GuestNode::check)?;
        holds()
    })
}

/// The Nodes that have ever had the taint of dead nodes.
fn tainted(watcher: &Watcher) -> BTreeSet<String> {
    let nodes = watcher
        .changes()
        .into_iter()
        .filter_map(|change| match change.object {
            ObjectState::Node { name, taints, .. } if taints.iter().any(|key| key == DEAD_TAINT) => {
                Some(name)
            }
            _ => None,
        });
    nodes.collect()
}

/// Waits until six pods of nginx are Ready on nodes that fit, and no others are left.
fn await_nginx(lab: &Lab, nodes: &mut [GuestNode<'_>], fits: impl Fn(&PodState) -> bool) -> Result<()> {
    let mut pods = Vec::new();
    wait_until("six pods of nginx are Ready", nodes, || {
        pods = lab.with_cluster(|cluster| cluster.pods("default"))?;
        let ready = pods.iter().filter(|pod| pod.ready && !pod.leaving && fits(pod));
        Ok(ready.count() == NGINX_PODS)
    })
    .with_context(|| format!("{pods:#?}"))
}

/// The pods of the stewards, if these and all agents are Ready.
fn running_stewards(lab: &Lab) -> Result<Option<Vec<String>>> {
    let pods = lab.with_cluster(|cluster| cluster.pods(NAMESPACE))?;
    let ready = |role: &str| -> Vec<String> {
        let pods = pods.iter().filter(|pod| pod.ready && !pod.leaving);
        let names = pods.map(|pod| pod.name.clone());
        names.filter(|name| name.starts_with(role)).collect()
    };
    let stewards = ready("steward-");
    let all_run = ready("agent-").len() == usize::from(GUESTS) && stewards.len() == STEWARDS;
    Ok(all_run.then_some(stewards))
}

/// Waits until each steward finds every node alive. The stewards are asked as in the manual, with `kubectl exec`.
fn await_detector(lab: &Lab, nodes: &mut [GuestNode<'_>]) -> Result<()> {
    let mut last = "not all agents and stewards are Ready".to_owned();
    wait_until("every steward finds every node alive", nodes, || {
        let Some(stewards) = running_stewards(lab)? else {
            return Ok(false);
        };
        let finds_all_alive = |pod: &String| {
            let command = ["detector", "status", "--json", "--socket", STEWARD_SOCKET];
            let status = lab.kubectl(&[&["-n", NAMESPACE, "exec", pod, "--"], &command[..]].concat());
            last = match &status {
                Ok(status) => status.clone(),
                Err(error) => format!("{error:#}"),
            };
            let status = status
                .ok()
                .and_then(|status| serde_json::from_str::<Value>(&status).ok());
            status.is_some_and(|status| all_alive(&status, usize::from(GUESTS), STEWARDS))
        };
        Ok(stewards.iter().all(finds_all_alive))
    })
    .with_context(|| last)
}

impl GuestNode<'_> {
    /// Waits until the kubelet of the present boot has reported that it is Ready.
    fn await_ready(&mut self, lab: &Lab, limit: Duration) -> Result<()> {
        let name = self.host.name();
        until(&format!("{name} is Ready"), limit, || {
            std::thread::sleep(PAUSE);
            self.check()?;
            let nodes = lab.with_cluster(|cluster| cluster.nodes())?;
            let mut nodes = nodes
                .iter()
                .filter(|node| node.metadata.name.as_ref() == Some(&name));
            Ok(self.boot_id.is_some() && nodes.any(|node| is_ready(node, self.boot_id.as_deref())))
        })
        .with_context(|| format!("its logs are on the disk {}", self.disk.display()))
    }
}
