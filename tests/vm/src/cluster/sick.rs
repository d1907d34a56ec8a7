//! A guest beside three other nodes turns sick in ways that need a kernel of its own: its root disk stops answering, and its
//! memory runs out. Before that, it is only busy, and must keep its pods.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use detector_lab::failover::sickness::{diagnoses, evacuating};
use detector_lab::mesh::load::Flood;
use detector_lab::moment::Moment;
use detector_lab::options::DetectorOptions;
use detector_lab::progress::Progress;

use super::Programs;
use super::node::{GUEST, GuestNode};
use super::trials::Trials;
use crate::softirq::Load;

/// While its memory fills up, the emulated CPU can stall for seconds. The guest must not be declared dead for that.
const WINDOW: &str = "5s";

/// The loops of `bench softirq`, in a cgroup as those of pods are.
const START_LOOPS: &str = "mkdir /sys/fs/cgroup/busy && echo 0 >/sys/fs/cgroup/busy/cgroup.procs &&
for i in $(seq 16); do while :; do :; done & done";
const END_LOOPS: &str = "echo 1 >/sys/fs/cgroup/busy/cgroup.kill";
const BUSY_FOR: Duration = Duration::from_secs(45);

/// Reads the whole kubelet into the page cache. Otherwise it may need a further page while the disk hangs. With one CPU, that
/// stops all its goroutines, and the pods leave for the cause `kubelet` before the disk is found.
const CACHE_KUBELET: &str = "cat /usr/bin/kubelet >/dev/null";

/// Something uses the disk, as on each real node.
const WRITE: &str = "for i in $(seq 10); do dd if=/dev/zero of=/var/log/written bs=4k count=1 conv=fsync status=none; sleep 1; done";

/// Fills the memory with files, which the kernel can neither kill nor swap out. It stops short of the OOM killer, and leaves 16 MB
/// for the pages of all programs. Its own program is among these files, so that it does not wait for the disk itself.
///
/// QEMU writes very slowly to a page that has held code, as the pages of evicted programs have. Such writes block the only CPU
/// for seconds, and the guest would be a stalled kernel instead of a node without memory. So the script allocates the pages
/// without writing them, and switches off proactive compaction, which copies pages.
const FILL_MEMORY: &str = r#"echo 0 >/proc/sys/vm/compaction_proactiveness || exit
mkdir /full && mount -t tmpfs -o size=100% full /full && cp /usr/local/bin/busybox /full/sh || exit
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

/// Runs the three trials. The console is kept in `folder` until the next run.
///
/// # Errors
/// If the busy guest loses pods, or if the sick one keeps them.
pub fn run(programs: &Programs, folder: &Path, progress: &mut Progress) -> Result<()> {
    let detector = evacuating(DetectorOptions::new(&programs.detector, WINDOW, "enforce"));
    let guest = GuestNode::start(detector, programs, folder, progress)?;
    let mut trials = Trials::new(progress);
    if !trials.report("16 busy loops and a flood of packets", be_busy(&guest)) {
        guest.restore()?;
    }

    guest.run_script(CACHE_KUBELET)?;
    guest.start_script(WRITE)?;
    let began = Moment::now();
    guest.limit_disk(Some(1))?;
    trials.report("its root disk hangs", await_evacuation(&guest, "storage", began));
    guest.limit_disk(None)?;
    guest.restore()?;

    let began = Moment::now();
    guest.limit_disk(Some(SLOW_DISK))?;
    guest.start_script(FILL_MEMORY)?;
    trials.report("its memory fills up", await_evacuation(&guest, "kubelet", began));
    guest.down().and(trials.end())
}

fn be_busy(guest: &GuestNode) -> Result<String> {
    let began = Moment::now();
    guest.start_script(START_LOOPS)?;
    let flood = Flood::start(&guest.lab.hub()?, Load::HEAVY.rate)?;
    flood.set_target(Some(GUEST.address().into()));
    std::thread::sleep(BUSY_FOR);
    drop(flood);
    guest.run_script(END_LOOPS)?;
    guest.await_alive()?;
    let found = diagnoses(&guest.lab, began)?;
    ensure!(found.is_empty(), "{found:?}");
    Ok("it is not sick".to_owned())
}

/// Waits until all pods serve on the other nodes, for this cause and before Kubernetes notices. Returns what has happened.
fn await_evacuation(guest: &GuestNode, cause: &str, began: Moment) -> Result<String> {
    let seconds = guest.await_moved_pods(began)?;
    let path = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
    let ready = guest.lab.kubectl(&["get", "node", &GUEST.name(), "-o", path])?;
    let found = diagnoses(&guest.lab, began)?;
    let first = found
        .first()
        .filter(|(first, _)| *first == cause && ready == "True");
    let Some((_, evidence)) = first else {
        let records = guest.records(began)?;
        bail!("after {seconds:.1} s, Ready is {ready}: {found:?}\nThe stewards have recorded: {records:?}");
    };
    Ok(format!(
        "all pods serve elsewhere after {seconds:.1} s ({evidence})"
    ))
}
