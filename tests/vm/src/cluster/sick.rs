//! A guest beside three other nodes turns sick in ways that need a kernel of its own: its root disk stops answering, and its
//! memory runs out. Before that, it is only busy, and must keep its pods.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use detector_lab::failover::round::{all_alive, await_recovery};
use detector_lab::failover::sickness::{diagnoses, evacuating, serving};
use detector_lab::lab::Lab;
use detector_lab::mesh::load::Flood;
use detector_lab::moment::Moment;
use detector_lab::options::{DetectorOptions, Options};
use detector_lab::pods::{incidents, steward_statuses};
use detector_lab::progress::Progress;
use detector_lab::topology::{Host, STEWARDS};
use detector_lab::wait::until;
use detector_lab::workload::{NGINX_PODS, await_returned_pods, crowd_nginx, deploy_nginx};

use super::node::GuestNode;
use super::{LIMIT, Programs, boot};
use crate::kernel::Kernel;
use crate::softirq::Load;

const GUEST: Host = Host(4);

/// While its memory fills up, the emulated CPU can stall for seconds. The guest must not be declared dead for that.
const WINDOW: &str = "5s";

/// The loops of `bench softirq`, in a cgroup as those of pods are.
const START_LOOPS: &str = "mkdir /sys/fs/cgroup/busy && echo 0 >/sys/fs/cgroup/busy/cgroup.procs &&
for i in $(seq 16); do while :; do :; done & done";
const END_LOOPS: &str = "echo 1 >/sys/fs/cgroup/busy/cgroup.kill";
const BUSY_FOR: Duration = Duration::from_secs(45);

/// Reads the whole program with the kubelet into the page cache. Otherwise the kubelet may need a further page while the disk hangs.
/// With one CPU, that stops all its goroutines, and the pods leave for the cause `kubelet` before the disk is found.
const CACHE_KUBELET: &str = "set -- $(pidof control-plane); cat /proc/$1/exe >/dev/null";

/// Something uses the disk, as on each real node.
const WRITE: &str =
    "for i in 1 2 3 4 5; do dd if=/dev/zero of=/var/log/written bs=4k count=1 conv=fsync 2>/dev/null; done";

/// Fills the memory with files, which the kernel can neither kill nor swap out. It stops short of the OOM killer, and leaves 16 MB
/// for the pages of all programs. Its own program is among these files, so that it does not wait for the disk itself.
///
/// QEMU writes very slowly to a page that has held code, as the pages of evicted programs have. Such writes block the only CPU
/// for seconds, and the guest would be a stalled kernel instead of a node without memory. So the script allocates the pages
/// without writing them, and switches off proactive compaction, which copies pages.
const FILL_MEMORY: &str = r#"echo 0 >/proc/sys/vm/compaction_proactiveness || exit
mkdir /full && mount -t tmpfs -o size=100% full /full && cp /bin/sh /full/sh || exit
ln -s sh /full/fallocate; ln -s sh /full/sleep
exec /full/sh -c 'size=0
grow() { /full/fallocate -o ${size}k -l ${1}k /full/file && size=$((size + $1)); }
while :; do
  cached=0
  while read -r name kb _; do
    case $name in MemAvailable:) available=$kb;; *ctive?file?:) cached=$((cached + kb));; esac
  done </proc/meminfo
  if [ $available -gt 300000 ]; then grow 102400
  elif [ $cached -gt 16000 ]; then grow $((cached / 8))
  else /full/sleep 1; fi
done'"#;

/// The speed of a network disk that has used up its credits, in bytes a second.
const SLOW_DISK: u64 = 1 << 20;

/// Runs the three trials. Consoles and disks are kept below `folder` until the next run.
///
/// # Errors
/// If the busy guest loses pods, or if the sick one keeps them.
pub fn run(kernel: &Kernel, programs: &Programs, folder: &Path, progress: &mut Progress) -> Result<()> {
    let detector = evacuating(DetectorOptions::new(&programs.detector, WINDOW, "enforce"));
    let options = Options {
        real: GUEST.0,
        guests: 1,
        detector: Some(detector),
        ..Options::new(&format!("sick-guest-{}", std::process::id()))
    };
    let (lab, mut nodes) = boot(&options, kernel, programs, folder, progress)?;
    let guest = nodes.pop().context("no guest")?;
    progress.stage("two pods of nginx run on the guest", |_| {
        deploy_nginx(&lab, LIMIT)?;
        give_pods(&lab)
    })?;
    // The other trials do not depend on this one, so its failure is reported after them.
    let busy = progress.stage("16 busy loops and a flood of packets: it is not sick", |_| {
        be_busy(&lab, &guest)
    });
    if let Err(error) = &busy {
        progress.print(format!("the busy guest counts as sick: {error:#}"));
    }
    restore(&lab)?;

    guest.run_script(&lab, CACHE_KUBELET)?;
    let began = Moment::now();
    guest.limit_disk(Some(1))?;
    guest.start_script(&lab, WRITE)?;
    progress.print(format!(
        "its root disk hangs: {}",
        await_evacuation(&lab, "storage", began)?
    ));
    guest.limit_disk(None)?;
    restore(&lab)?;

    let began = Moment::now();
    guest.limit_disk(Some(SLOW_DISK))?;
    guest.start_script(&lab, FILL_MEMORY)?;
    progress.print(format!(
        "its memory fills up: {}",
        await_evacuation(&lab, "kubelet", began)?
    ));
    drop(guest);
    lab.down().and(busy)
}

/// Waits until an evacuation is over, and gives the guest its pods again.
fn restore(lab: &Lab) -> Result<()> {
    await_recovery(lab, &GUEST.name(), LIMIT)?;
    await_returned_pods(lab, LIMIT)?;
    give_pods(lab)
}

fn give_pods(lab: &Lab) -> Result<()> {
    crowd_nginx(lab, &GUEST.name(), 2, LIMIT)?;
    await_alive(lab)
}

fn await_alive(lab: &Lab) -> Result<()> {
    let state = lab.state()?;
    until("every steward finds every node alive", LIMIT, || {
        let statuses = steward_statuses(lab, &state).into_iter().flatten();
        Ok(statuses
            .filter(|status| all_alive(status, GUEST.0.into(), STEWARDS))
            .count()
            == STEWARDS)
    })
}

fn be_busy(lab: &Lab, guest: &GuestNode<'_>) -> Result<()> {
    let began = Moment::now();
    guest.start_script(lab, START_LOOPS)?;
    let flood = Flood::start(&lab.hub()?, Load::HEAVY.rate)?;
    flood.set_target(Some(GUEST.address().into()));
    std::thread::sleep(BUSY_FOR);
    drop(flood);
    guest.start_script(lab, END_LOOPS)?;
    await_alive(lab)?;
    let found = diagnoses(lab, began)?;
    ensure!(found.is_empty(), "{found:?}");
    Ok(())
}

/// Waits until all pods serve on the other nodes, for this cause and before Kubernetes notices. Returns what has happened.
fn await_evacuation(lab: &Lab, cause: &str, began: Moment) -> Result<String> {
    let name = GUEST.name();
    until("all pods serve on the other nodes", LIMIT, || {
        let nodes = serving(lab, "nginx-")?;
        Ok(nodes.len() == NGINX_PODS && !nodes.contains(&name))
    })?;
    let seconds = Moment::now().ms_since(began) / 1e3;
    let path = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
    let ready = lab.kubectl(&["get", "node", &name, "-o", path])?;
    let found = diagnoses(lab, began)?;
    let first = found
        .first()
        .filter(|(first, _)| *first == cause && ready == "True");
    let Some((_, evidence)) = first else {
        let records = incidents(lab, &lab.state()?, began)?;
        let steps = Vec::from_iter(records.iter().map(|record| (&record.node, &record.step)));
        bail!("after {seconds:.1} s, Ready is {ready}: {found:?}\nThe stewards have recorded: {steps:?}");
    };
    Ok(format!(
        "all pods serve elsewhere after {seconds:.1} s ({evidence})"
    ))
}
