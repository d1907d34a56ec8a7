//! The scene `guest` of `bench failover --connections`: clients call through a node with Linux 6.1, while another node dies.

use std::path::Path;

use anyhow::Result;
use detector_bench::Report;
use detector_lab::bench::connections::Part;
use detector_lab::failover::connections::{Entry, Scene};
use detector_lab::kubeadm::GuestProxy;
use detector_lab::progress::Progress;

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
    let lab = &guest.lab;
    // An emulated CPU would be too slow for a steward, or for a replacement.
    lab.kubectl(&["cordon", &GUEST.name()])?;
    if Path::new("/proc/sys").join(LINEAR_TIMEOUTS).exists() {
        lab.client()?.sysctl(LINEAR_TIMEOUTS, "0")?;
    }
    let scene = Scene {
        entry: Entry::Guest(GUEST),
        ..Scene::BUSY
    };
    part.play(scene, lab, || guest.await_alive(), report)?;
    guest.down()
}
