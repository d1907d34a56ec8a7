//! A guest with systemd restarts its services, crashes, and shuts down in each usual way.

use std::path::Path;

use anyhow::{Result, ensure};
use detector_controller::incident::Step;
use detector_core::verdict::Verdict;
use detector_lab::moment::Moment;
use detector_lab::options::DetectorOptions;
use detector_lab::progress::Progress;
use detector_lab::wait::until;
use detector_lab::workload::nginx_on;

use super::node::{GUEST, GuestNode};
use super::trials::Trials;
use super::{LIMIT, Programs, ipvs};

/// The slots of this profile are long enough for an emulated guest.
const PROFILE: &str = "wan";

/// Scripts, each with a part of what it must print.
const FACTS: [(&str, &str); 4] = [
    ("stat --file-system --format %T /sys/fs/cgroup", "cgroup2fs"),
    ("cat /proc/$(pidof detector)/cgroup", "0::/kubepods.slice/"),
    ("cat /proc/$(pidof -s nginx)/attr/current", "(enforce)"),
    ("ps -L -o class=,comm= -p $(pidof detector)", "FF  mesh"),
];

/// Waits until the kubelet works, and has asked the runtime for its pods again.
const AWAIT_KUBELET: &str = "until curl --silent --fail 127.0.0.1:10248/healthz; do sleep 1; done; sleep 15";

/// Switches the kubelet's graceful node shutdown on, and waits until it holds its lock.
const BE_GRACEFUL: &str = "sed -i 's/^shutdownGracePeriod:.*/shutdownGracePeriod: 40s/
s/^shutdownGracePeriodCriticalPods:.*/shutdownGracePeriodCriticalPods: 20s/' /var/lib/kubelet/config.yaml
systemctl restart kubelet";
const AWAIT_LOCK: &str = "until systemd-inhibit --list | grep -q kubelet; do sleep 1; done";

/// systemd leaves the containers alone during the next shutdown, as with k3s. They get SIGTERM after the network has gone.
const SPARE_CONTAINERS: &str = r"mkdir /run/systemd/system/cri-containerd-.scope.d &&
printf '[Scope]\nKillMode=none\n' >/run/systemd/system/cri-containerd-.scope.d/spare.conf && systemctl daemon-reload";

/// A way in which the guest goes down.
#[derive(Clone, Copy)]
enum End {
    PowerCut,
    Panic,
    /// This command of systemd.
    Shutdown(&'static str),
}

const SHUTDOWNS: [&str; 2] = ["systemctl reboot", "systemctl poweroff"];

/// Runs the trials. The console is kept in `folder` until the next run.
///
/// # Errors
/// If a restart costs the guest a pod, if its end does not, or if the stewards take a shutdown for a crash.
pub fn run(programs: &Programs, folder: &Path, progress: &mut Progress) -> Result<()> {
    let detector = DetectorOptions::new(&programs.detector, PROFILE, "enforce");
    let mut guest = GuestNode::start(detector, programs, folder, progress)?;
    let mut trials = Trials::new(progress);
    trials.report("cgroup v2, AppArmor and real-time priority", check_facts(&guest));
    for service in ["kubelet", "containerd"] {
        trials.report(&format!("systemctl restart {service}"), restart(&guest, service));
    }
    let mut go_down = |guest: &mut GuestNode, end, name: &str| {
        trials.report(name, go_down(guest, end));
        bring_back(guest)
    };
    for command in SHUTDOWNS {
        go_down(&mut guest, End::Shutdown(command), command)?;
    }
    guest.run_script(SPARE_CONTAINERS)?;
    let name = "systemctl reboot with containers that outlast the network";
    go_down(&mut guest, End::Shutdown("systemctl reboot"), name)?;
    go_down(&mut guest, End::PowerCut, "power cut")?;
    go_down(&mut guest, End::Panic, "kernel panic")?;
    guest.run_script(BE_GRACEFUL)?;
    for command in SHUTDOWNS {
        guest.run_script(AWAIT_LOCK)?;
        guest.await_alive()?;
        let name = format!("{command} with a graceful kubelet");
        go_down(&mut guest, End::Shutdown(command), &name)?;
    }
    trials.report("clients of IPVS", ipvs::lose_another_node(&guest));
    guest.down().and(trials.end())
}

fn check_facts(guest: &GuestNode) -> Result<String> {
    for (script, expected) in FACTS {
        let output = guest.run_script(script)?;
        ensure!(
            output.contains(expected),
            "`{script}` lacks {expected:?}: {output}"
        );
    }
    Ok("the node has them".to_owned())
}

fn restart(guest: &GuestNode, service: &str) -> Result<String> {
    let (began, pods) = (Moment::now(), nginx_on(&guest.lab, &GUEST.name())?);
    guest.run_script(&format!("systemctl restart {service} && {AWAIT_KUBELET}"))?;
    guest.await_alive()?;
    let verdicts = verdicts(guest, began)?;
    let is_alive = verdicts.iter().all(|verdict| *verdict <= Verdict::Degraded);
    let has_pods = nginx_on(&guest.lab, &GUEST.name())? == pods;
    ensure!(is_alive && has_pods, "{:?}", guest.records(began)?);
    Ok(format!("its pods stay; {verdicts:?}"))
}

/// Ends the guest, and waits until its pods serve elsewhere.
fn go_down(guest: &mut GuestNode, end: End) -> Result<String> {
    guest.run_script("sync")?;
    // The script waits, so that SSH ends first.
    match end {
        End::PowerCut => guest.power_off(),
        End::Panic => guest.start_script("sleep 1; echo c >/proc/sysrq-trigger")?,
        End::Shutdown(command) => guest.start_script(&format!("sleep 1; {command}"))?,
    }
    let began = Moment::now();
    let seconds = guest.await_moved_pods(began)?;
    let is_planned = matches!(end, End::Shutdown(_));
    if is_planned {
        guest.await_end()?;
    }
    let mut found = Vec::new();
    until("the guest is dead", LIMIT, || {
        found = verdicts(guest, began)?;
        Ok(found.contains(&Verdict::Dead))
    })?;
    let mut before_death = found.iter().take_while(|verdict| **verdict != Verdict::Dead);
    let was_announced = before_death.any(|verdict| *verdict == Verdict::Leaving);
    ensure!(was_announced == is_planned, "the verdicts are {found:?}");
    Ok(format!(
        "all pods serve elsewhere after {seconds:.1} s; {found:?}"
    ))
}

fn bring_back(guest: &mut GuestNode) -> Result<()> {
    guest.power_off();
    guest.power_on()?;
    guest.await_alive()?;
    // Kubernetes keeps the pods that a graceful kubelet has ended.
    for phase in ["Failed", "Succeeded"] {
        let selector = format!("--field-selector=status.phase={phase}");
        guest.lab.kubectl(&["delete", "pods", &selector])?;
    }
    guest.restore()
}

/// The verdicts about the guest since this moment, without repeats. Fails if another node has got one.
fn verdicts(guest: &GuestNode, since: Moment) -> Result<Vec<Verdict>> {
    let mut verdicts = Vec::new();
    for (node, step) in guest.records(since)? {
        if let Step::Verdict { verdict, .. } = step {
            ensure!(node == GUEST.name(), "{node} was found {verdict:?}");
            verdicts.push(verdict);
        }
    }
    verdicts.dedup();
    Ok(verdicts)
}
