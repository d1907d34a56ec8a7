//! The scenes of `bench failover --connections` in which one node is a guest with Linux 6.1.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use detector_bench::Report;
use detector_lab::bench::connections::Part;
use detector_lab::failover::connections::{Entry, Scene};
use detector_lab::kubeadm::GuestProxy;
use detector_lab::progress::Progress;
use detector_lab::topology::Host;
use detector_lab::workload::{nginx_on, while_cordoned};
use xtask_options::scenes::Fault;

use super::Programs;
use super::node::{GUEST, GuestNode};

/// Since Linux 6.5, a client repeats its first SYNs every second. Before, it doubled each pause.
const LINEAR_TIMEOUTS: &str = "net/ipv4/tcp_syn_linear_timeouts";

/// Measures one part. The console is kept in `folder` until the next run.
pub(crate) fn measure(part: &Part, programs: &Programs, folder: &Path, report: &mut Report) -> Result<()> {
    let guest = GuestNode::join(
        part.detector.clone(),
        GuestProxy::Iptables,
        programs,
        folder,
        &mut Progress::terminal(),
    )?;
    guest.await_alive()?;
    if let Fault::Gap(length) = part.scene.fault {
        pause(part, length, &guest, report)?;
    } else {
        call_through(part, &guest, report)?;
    }
    guest.down()
}

/// QEMU pauses the guest, which has two of the six pods.
fn pause(part: &Part, length: Duration, guest: &GuestNode, report: &mut Report) -> Result<()> {
    let (lab, name) = (&guest.lab, GUEST.name());
    let scene = Scene {
        victims: vec![GUEST],
        // Three clients would overload the emulated CPU.
        entry: Entry::NodePorts(Host(1)),
        ..Scene::from(&part.scene)
    };
    scene.deploy(lab)?;
    for (round, phase) in part.rounds() {
        if nginx_on(lab, &name)?.len() != 2 {
            guest.restore()?;
        }
        // New stewards know of no earlier pause, nor of a stall while the guest started its pods.
        while_cordoned(lab, &[&name], || {
            lab.restart_stewards()?;
            guest.await_alive()
        })?;
        let results = scene.play_gap(lab, phase, || guest.pause(length))?;
        part.add(round, &results, &scene, report)?;
    }
    Ok(())
}

/// Clients call through the guest, while another node dies.
fn call_through(part: &Part, guest: &GuestNode, report: &mut Report) -> Result<()> {
    let lab = &guest.lab;
    // An emulated CPU would be too slow for a steward, or for a replacement.
    lab.kubectl(&["cordon", &GUEST.name()])?;
    if Path::new("/proc/sys").join(LINEAR_TIMEOUTS).exists() {
        lab.client()?.sysctl(LINEAR_TIMEOUTS, "0")?;
    }
    let scene = Scene {
        entry: Entry::NodePorts(GUEST),
        ..Scene::from(&part.scene)
    };
    part.play(scene, lab, || guest.await_alive(), report)
}
